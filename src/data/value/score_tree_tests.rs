use super::super::members::Record;
use super::*;

/// A member of the reference model. It owns the record that the tree's item points to.
struct ModelMember {
    score: f64,
    record: Record<true>,
}

impl ModelMember {
    fn new(score: f64, name: &str) -> Self {
        let record = Record::new(name.as_bytes(), b"");
        ModelMember { score, record }
    }

    fn item(&self) -> Item {
        // SAFETY: the tests take a member out of the tree before they drop it.
        let member = unsafe { self.record.name_ptr() };
        Item {
            score: self.score,
            member,
        }
    }

    fn matches(&self, item: &Item) -> bool {
        item.score == self.score && item.member.name() == self.record.name()
    }
}

/// Checks a subtree's item counts, node sizes and number of separators. Returns its depth and its allocated bytes.
fn check_invariants(node: &Node, root: bool) -> (usize, usize) {
    assert!(node.width() <= NODE_WIDTH_MAX && (root || node.width() >= NODE_WIDTH_MIN));
    match node {
        Node::Leaf(items) => {
            assert!(
                items.is_sorted_by(|a, b| (a.score, a.member.name()) < (b.score, b.member.name()))
            );
            (1, node.shallow_bytes())
        }
        Node::Inner(inner) => {
            assert_eq!(inner.separators.len() + 1, inner.children.len());
            let below = inner.children.iter().map(|child| {
                assert_eq!(child.count, child.node.count());
                check_invariants(&child.node, false)
            });
            let below: Vec<(usize, usize)> = below.collect();
            assert!(below.iter().all(|(depth, _)| *depth == below[0].0));
            let bytes = below.iter().map(|(_, bytes)| bytes).sum::<usize>();
            (below[0].0 + 1, bytes + node.shallow_bytes())
        }
    }
}

#[test]
fn tree_matches_a_sorted_vector_model() {
    let mut rng_state = 3u64;
    let mut below = |bound: usize| {
        rng_state = rng_state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (rng_state >> 33) as usize % bound
    };
    let mut order = ScoreTree::new();
    let mut model: Vec<ModelMember> = Vec::new();
    let search = |model: &[ModelMember], score: f64, name: &str| {
        model.binary_search_by(|other| {
            let by_score = other.score.total_cmp(&score);
            by_score.then_with(|| other.record.name().cmp(name.as_bytes()))
        })
    };
    for step in 0..40_000 {
        let growing = step % 20_000 < 12_000;
        if below(10) < if growing { 8 } else { 2 } {
            let long = if step % 3 == 0 {
                "with a longer name"
            } else {
                ""
            };
            let (score, name) = (below(50) as f64, format!("m{}{long}", below(20_000)));
            if let Err(index) = search(&model, score, &name) {
                model.insert(index, ModelMember::new(score, &name));
                order.insert(model[index].item());
            }
        } else if !model.is_empty() {
            let rank = below(model.len());
            let (score, name) = (model[rank].score, model[rank].record.name());
            assert_eq!(order.rank_of(score, name), rank);
            assert!(!order.remove(score + 0.5, name));
            assert!(order.remove(score, name));
            model.remove(rank);
        }
        if step % 500 == 0 {
            assert_eq!(check_invariants(&order.root, true).1, order.heap_bytes());
            let (a, b) = (below(model.len() + 1), below(model.len() + 1));
            let (a, b) = (a.min(b), a.max(b));
            let forward: Vec<_> = order.range(a, b).collect();
            assert_eq!(forward.len(), b - a);
            assert!(
                forward
                    .iter()
                    .zip(&model[a..b])
                    .all(|(item, m)| m.matches(item))
            );
            let back = order.range(a, b).rev();
            assert!(
                back.zip(model[a..b].iter().rev())
                    .all(|(item, m)| m.matches(item))
            );
            let middle = below(50) as f64;
            let below = model.partition_point(|member| member.score < middle);
            assert_eq!(order.partition_point(|_, score| score < middle), below);
        }
    }
    while let Some(first) = model.first() {
        assert!(order.remove(first.score, first.record.name()));
        model.remove(0);
    }
    assert_eq!(order.range(0, 9).count(), 0);
}

/// Timestamps are a common case of ascending scores.
#[test]
fn ascending_inserts_keep_the_leaves_densely_filled() {
    let members: Vec<_> = (0..20_000)
        .map(|n| ModelMember::new(f64::from(n), "m"))
        .collect();
    let mut order = ScoreTree::new();
    members
        .iter()
        .for_each(|member| order.insert(member.item()));
    let bytes_per_member = order.heap_bytes() / members.len();
    assert!(bytes_per_member <= 24, "{bytes_per_member} bytes");
}
