//! Concurrent bootstrap in any interleaving: a model of `bootstrap.rs` that uses its real decision logic.

use super::*;

/// A node's disk, and what it is about to do.
#[derive(Clone, Default)]
struct Node {
    promised: u64,
    told: u64,
    /// Whose cluster it is in.
    member_of: u64,
    tries: u32,
    /// Of the round under way: whom it was promised to and what it had told when that began, whom it asks still,
    /// and what was answered.
    round: Option<(u64, u64, Vec<usize>, Vec<Other>)>,
}

struct World {
    nodes: Vec<Node>,
    expected: usize,
    random: u64,
    /// Of a hundred steps, so many fail: a call is lost, or a node starts again.
    faults: u64,
    begun: Vec<u64>,
}

const fn id(at: usize) -> u64 {
    at as u64 + 1
}

impl World {
    fn below(&mut self, bound: u64) -> u64 {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.random >> 33) % bound
    }

    fn step(&mut self) {
        let count = self.nodes.len();
        let at = self.below(count as u64) as usize;
        let is_lost = self.below(100) < self.faults;
        if self.nodes[at].member_of != 0 {
            return;
        }
        let Some((promised, told, mut left, mut answers)) = self.nodes[at].round.take() else {
            let node = &self.nodes[at];
            let mut others: Vec<usize> = (0..count).filter(|other| *other != at).collect();
            let (promised, told) = (node.promised, node.told);
            let turn = self.below(count as u64) as usize;
            others.rotate_left(turn % (count - 1).max(1));
            self.nodes[at].round = Some((promised, told, others, Vec::new()));
            return;
        };
        if let Some(other) = left.pop() {
            let asks = if promised == id(at) { promised } else { 0 };
            if !is_lost {
                let answer = self.answer(other, asks);
                // The answer may be lost as well.
                if self.below(100) >= self.faults {
                    answers.push(answer);
                }
            }
            self.nodes[at].round = Some((promised, told, left, answers));
            return;
        }
        self.nodes[at].tries += 1;
        if is_lost {
            // It starts again, with what its disk has.
            return;
        }
        let step = next(
            id(at),
            promised,
            &answers,
            self.expected,
            self.nodes[at].tries,
        );
        self.carry_out(at, promised, told, step);
    }

    fn answer(&mut self, at: usize, founder: u64) -> Other {
        let node = &mut self.nodes[at];
        if founder != 0 && node.member_of == 0 && node.promised == 0 {
            node.promised = founder;
        }
        if founder != 0 && node.promised == founder {
            node.told += 1;
        }
        Other {
            node: Member::new(id(at), ""),
            is_member: node.member_of != 0,
            promised: node.promised,
        }
    }

    fn carry_out(&mut self, at: usize, promised: u64, told: u64, step: Step) {
        let may_change = self.nodes[at].promised == promised && self.nodes[at].told == told;
        match step {
            Step::Promise if may_change => self.nodes[at].promised = id(at),
            Step::Release if may_change => self.nodes[at].promised = 0,
            Step::Wait | Step::Promise | Step::Release => {}
            Step::Begin(others) => {
                self.begun.push(id(at));
                self.nodes[at].member_of = id(at);
                for other in others {
                    let other = &mut self.nodes[other.node.id as usize - 1];
                    assert_eq!(
                        other.member_of, 0,
                        "node {} is in two clusters",
                        other.promised
                    );
                    other.member_of = id(at);
                }
            }
            Step::Join(_) if promised == 0 && !may_change => {}
            Step::Join(members) => {
                if promised == 0 {
                    self.nodes[at].promised = JOINS;
                }
                let cluster = self.nodes[members[0].node.id as usize - 1].member_of;
                self.nodes[at].member_of = cluster;
            }
        }
    }
}

/// With fewer than twice the nodes expected there is one cluster, whatever fails; with more, no node is in two.
#[test]
fn no_node_counts_for_two_clusters() {
    for seed in 0..3000u64 {
        let mut world = World {
            nodes: Vec::new(),
            expected: 0,
            random: seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1,
            faults: [0, 5, 30][seed as usize % 3],
            begun: Vec::new(),
        };
        world.expected = 1 + world.below(4) as usize;
        let count = world.expected + world.below(world.expected as u64 + 2) as usize;
        world.nodes = vec![Node::default(); count];
        for _ in 0..100_000 {
            world.step();
            if world.nodes.iter().all(|node| node.member_of != 0) {
                break;
            }
        }
        let is_one = count < 2 * world.expected;
        assert!(
            !is_one || world.begun.len() == 1,
            "seed {seed}: {:?}",
            world.begun
        );
        let are_in = world.nodes.iter().all(|node| node.member_of != 0);
        assert!(
            are_in,
            "seed {seed}: {count} nodes, {} expected: somebody waits for ever",
            world.expected
        );
    }
}

#[test]
fn answers_are_whole_or_none() {
    let node = Member::new(7, "a:1@2");
    let mut answer = rpc::ok().to_vec();
    answer.push(1);
    answer.extend(9u64.to_le_bytes());
    let head = answer.len() + candidacy(&node, true, Default::default()).len() - node.address.len();
    answer.extend(&candidacy(&node, true, Default::default())[..]);
    let other = Other::read(&answer).unwrap();
    assert_eq!((other.is_member, other.promised), (true, 9));
    assert_eq!(other.node, node);
    for cut in 0..=head {
        assert!(Other::read(&answer[..cut]).is_none(), "{cut}");
    }
}
