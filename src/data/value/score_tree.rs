//! Keeps the members of a large sorted set in score order: a B+ tree with subtree counts for rank queries.

use crate::rt::memory::round_up_to_size_class;

use super::members::NamePtr;
use super::{Relocator, Text};

/// The maximum width of a node: the number of items in a leaf, or of children in an inner node. A node that falls below
/// a quarter of this width is merged with a neighbour.
const NODE_WIDTH_MAX: usize = 64;
const NODE_WIDTH_MIN: usize = NODE_WIDTH_MAX / 4;

/// A node's vectors grow by this many elements at a time.
const CAPACITY_INCREMENT: usize = 16;

/// A member with its score. The order is by score, then by the member's bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Item {
    pub(super) score: f64,
    pub(super) member: NamePtr<true>,
}

/// A separator key between two children. It owns a copy of the member's name, since the member may be removed.
#[derive(Debug)]
struct Separator {
    score: f64,
    member: Text,
}

impl Separator {
    fn new(item: &Item) -> Self {
        Separator {
            score: item.score,
            member: Text::from_bytes(item.member.name()),
        }
    }

    #[inline]
    fn member(&self) -> &[u8] {
        self.member.bytes().unwrap_or_default()
    }

    /// Whether (score, member) sorts before this separator.
    #[inline]
    fn sorts_after_key(&self, score: f64, member: &[u8]) -> bool {
        score < self.score || (score == self.score && member < self.member())
    }

    fn heap_bytes(&self) -> usize {
        self.member
            .heap_slice()
            .map_or(0, |bytes| round_up_to_size_class(bytes.len()))
    }
}

/// How many of the items come before (score, member).
#[inline]
fn lower_bound(items: &[Item], score: f64, member: &[u8]) -> usize {
    let lower = items.partition_point(|item| item.score < score);
    let tied = items[lower..].partition_point(|item| item.score == score);
    match tied {
        0 => lower,
        _ => lower + lower_bound_by_name(&items[lower..lower + tied], member),
    }
}

/// How many of the items, which all have the same score, come before `member`.
///
/// Reading a member's name costs a cache miss. So instead of a binary search, each iteration prefetches 8 evenly spaced
/// names together and then compares them.
fn lower_bound_by_name(items: &[Item], member: &[u8]) -> usize {
    const PROBES: usize = 8;
    let (mut start, mut end) = (0, items.len());
    while start < end {
        let step = (end - start).div_ceil(PROBES);
        let probes = items[start..end].iter().step_by(step);
        probes.clone().for_each(|item| item.member.prefetch());
        let before = probes
            .take_while(|item| item.member.name() < member)
            .count();
        if before == 0 {
            break;
        }
        end = end.min(start + before * step);
        start += (before - 1) * step + 1;
    }
    start
}

/// A B+ tree of items. Insertion, removal and rank are O(log n). A range query is O(log n + its length).
#[derive(Debug)]
pub(super) struct ScoreTree {
    root: Node,
    len: usize,
    /// The bytes allocated for the nodes: the sum of [`Node::shallow_bytes`].
    heap_bytes: usize,
}

#[derive(Debug)]
enum Node {
    Leaf(Vec<Item>),
    Inner(InnerNode),
}

/// `separators[i]` is greater than every item of `children[i]`, and at most every item of `children[i + 1]`.
#[derive(Debug)]
struct InnerNode {
    separators: Vec<Separator>,
    children: Vec<Child>,
}

#[derive(Debug)]
struct Child {
    /// The number of items in the subtree.
    count: usize,
    node: Box<Node>,
}

/// Inserts into a vector that grows by [`CAPACITY_INCREMENT`].
#[inline]
fn insert_and_grow<T>(items: &mut Vec<T>, index: usize, item: T) {
    if items.len() == items.capacity() {
        items.reserve_exact(CAPACITY_INCREMENT - items.len() % CAPACITY_INCREMENT);
    }
    items.insert(index, item);
}

/// Appends `more`, rounding the capacity up to a multiple of [`CAPACITY_INCREMENT`].
fn append<T>(items: &mut Vec<T>, mut more: Vec<T>) {
    let len = items.len() + more.len();
    items.reserve_exact(len.next_multiple_of(CAPACITY_INCREMENT) - items.len());
    items.append(&mut more);
}

#[inline]
fn vec_bytes<T>(items: &Vec<T>) -> usize {
    match items.capacity() {
        0 => 0,
        capacity => round_up_to_size_class(capacity * size_of::<T>()),
    }
}

impl ScoreTree {
    pub(super) fn new() -> Self {
        ScoreTree {
            root: Node::Leaf(Vec::new()),
            len: 0,
            heap_bytes: 0,
        }
    }

    /// Inserts an item, which must be absent.
    pub(super) fn insert(&mut self, item: Item) {
        self.len += 1;
        if let Some((separator, right)) = self.root.insert(item, &mut self.heap_bytes) {
            let left = std::mem::replace(&mut self.root, Node::Leaf(Vec::new()));
            self.root = Node::Inner(InnerNode {
                separators: vec![separator],
                children: vec![Child::new(left), Child::new(right)],
            });
            self.heap_bytes += self.root.shallow_bytes();
        }
    }

    /// Removes an item. Returns whether it existed.
    pub(super) fn remove(&mut self, score: f64, member: &[u8]) -> bool {
        let removed = self.root.remove(score, member, &mut self.heap_bytes);
        if removed {
            self.len -= 1;
            self.collapse_root();
        }
        removed
    }

    /// Replaces the item that has the same score and name, after the member has moved.
    pub(super) fn replace(&mut self, item: Item) {
        let (score, name) = (item.score, item.member.name());
        let mut node = &mut self.root;
        loop {
            match node {
                Node::Leaf(items) => {
                    let index = lower_bound(items, score, name);
                    assert!(
                        items[index].member.name() == name,
                        "a member is in the tree"
                    );
                    return items[index] = item;
                }
                Node::Inner(inner) => {
                    let index = inner.child_index(score, name);
                    node = &mut inner.children[index].node;
                }
            }
        }
    }

    /// Defragments the nodes on the path to `rank`. Only every few ranks do any work, but at least one in each leaf.
    pub(super) fn defrag(&mut self, mut rank: usize, relocator: &mut Relocator<'_>) {
        if !rank.is_multiple_of(NODE_WIDTH_MIN) {
            return;
        }
        let mut node = &mut self.root;
        loop {
            let inner = match node {
                Node::Leaf(items) => return relocator.relocate_vec(items),
                Node::Inner(inner) => inner,
            };
            if rank < NODE_WIDTH_MIN {
                relocator.relocate_vec(&mut inner.separators);
                relocator.relocate_vec(&mut inner.children);
            }
            let Some(child) = inner.children.iter_mut().find(|child| {
                let is_inside = rank < child.count;
                rank -= if is_inside { 0 } else { child.count };
                is_inside
            }) else {
                return;
            };
            if rank < NODE_WIDTH_MIN {
                relocator.relocate_box(&mut child.node);
            }
            node = &mut child.node;
        }
    }

    /// Replaces a root that has a single child with that child.
    fn collapse_root(&mut self) {
        if let Node::Inner(inner) = &mut self.root
            && inner.children.len() == 1
        {
            self.heap_bytes -= inner.shallow_bytes();
            if let Some(only) = inner.children.pop() {
                self.root = *only.node;
            }
        }
    }

    /// The number of leading items that satisfy `before`, which must be true only for a prefix.
    #[inline]
    pub(super) fn partition_point(&self, before: impl Fn(&[u8], f64) -> bool) -> usize {
        self.find_rank(
            |items| items.partition_point(|item| before(item.member.name(), item.score)),
            |separator| before(separator.member(), separator.score),
        )
    }

    /// How many items come before (score, member).
    pub(super) fn rank_of(&self, score: f64, member: &[u8]) -> usize {
        self.find_rank(
            |items| lower_bound(items, score, member),
            |separator| !separator.sorts_after_key(score, member),
        )
    }

    /// Descends to a leaf and returns a rank. `left` says whether a separator is left of the target, and `leaf_index`
    /// finds the target within the leaf.
    #[inline]
    fn find_rank(
        &self,
        leaf_index: impl Fn(&[Item]) -> usize,
        left: impl Fn(&Separator) -> bool,
    ) -> usize {
        let mut node = &self.root;
        let mut rank = 0;
        loop {
            match node {
                Node::Leaf(items) => return rank + leaf_index(items),
                Node::Inner(inner) => {
                    let index = inner.separators.partition_point(&left);
                    rank += inner.children[..index]
                        .iter()
                        .map(|c| c.count)
                        .sum::<usize>();
                    node = &inner.children[index].node;
                }
            }
        }
    }

    /// The items of the ranks `start..end`.
    pub(super) fn range(
        &self,
        start: usize,
        end: usize,
    ) -> impl DoubleEndedIterator<Item = &Item> + use<'_> {
        let mut slices = Vec::new();
        let end = end.min(self.len);
        if start < end {
            self.root.collect_leaf_slices(start, end, &mut slices);
        }
        // Each name is a separate allocation, so prefetch all of a leaf's names before reading the first.
        slices.into_iter().flat_map(|slice: &[Item]| {
            slice.iter().for_each(|item| item.member.prefetch());
            slice
        })
    }

    /// The bytes allocated for the nodes. O(1).
    pub(super) fn heap_bytes(&self) -> usize {
        self.heap_bytes
    }
}

impl Child {
    fn new(node: Node) -> Self {
        Child {
            count: node.count(),
            node: Box::new(node),
        }
    }
}

impl Node {
    fn count(&self) -> usize {
        match self {
            Node::Leaf(items) => items.len(),
            Node::Inner(inner) => inner.children.iter().map(|child| child.count).sum(),
        }
    }

    /// The number of items (in a leaf) or children (in an inner node).
    fn width(&self) -> usize {
        match self {
            Node::Leaf(items) => items.len(),
            Node::Inner(inner) => inner.children.len(),
        }
    }

    /// The bytes allocated by this node alone, including its children's boxes.
    fn shallow_bytes(&self) -> usize {
        match self {
            Node::Leaf(items) => vec_bytes(items),
            Node::Inner(inner) => inner.shallow_bytes(),
        }
    }

    /// Inserts an item and updates `bytes`, the tree's heap size. If the node splits, returns the separator and the
    /// right half.
    fn insert(&mut self, item: Item, bytes: &mut usize) -> Option<(Separator, Node)> {
        match self {
            Node::Leaf(items) => {
                *bytes -= vec_bytes(items);
                let split = insert_into_leaf(items, item);
                *bytes += vec_bytes(items);
                *bytes += split.as_ref().map_or(0, |(_, right)| right.shallow_bytes());
                split
            }
            Node::Inner(inner) => {
                let index = inner.child_index(item.score, item.member.name());
                let child = &mut inner.children[index];
                child.count += 1;
                let (separator, right) = child.node.insert(item, bytes)?;
                *bytes -= inner.shallow_bytes();
                inner.insert_split_child(index, separator, right);
                let split = (inner.children.len() > NODE_WIDTH_MAX).then(|| self.split());
                *bytes += self.shallow_bytes();
                *bytes += split.as_ref().map_or(0, |(_, right)| right.shallow_bytes());
                split
            }
        }
    }

    /// Splits off the right half.
    fn split(&mut self) -> (Separator, Node) {
        match self {
            Node::Leaf(items) => {
                let right = items.split_off(items.len() / 2);
                (Separator::new(&right[0]), Node::Leaf(right))
            }
            Node::Inner(inner) => {
                let half = inner.children.len() / 2;
                let children = inner.children.split_off(half);
                let mut separators = inner.separators.split_off(half - 1);
                let separator = separators.remove(0);
                (
                    separator,
                    Node::Inner(InnerNode {
                        separators,
                        children,
                    }),
                )
            }
        }
    }

    /// Removes an item and updates `bytes`, the tree's heap size. Returns whether it existed.
    fn remove(&mut self, score: f64, member: &[u8], bytes: &mut usize) -> bool {
        match self {
            Node::Leaf(items) => {
                let index = lower_bound(items, score, member);
                let found = items.get(index);
                let exists =
                    found.is_some_and(|item| item.score == score && item.member.name() == member);
                if exists {
                    items.remove(index);
                }
                exists
            }
            Node::Inner(inner) => {
                let index = inner.child_index(score, member);
                let child = &mut inner.children[index];
                let removed = child.node.remove(score, member, bytes);
                child.count -= removed as usize;
                if child.node.width() < NODE_WIDTH_MIN {
                    inner.rebalance(index, bytes);
                }
                removed
            }
        }
    }

    fn collect_leaf_slices<'o>(&'o self, start: usize, end: usize, out: &mut Vec<&'o [Item]>) {
        match self {
            Node::Leaf(items) => out.push(&items[start..end.min(items.len())]),
            Node::Inner(inner) => {
                let mut first = 0;
                for child in &inner.children {
                    let child_end = first + child.count;
                    if start < child_end && first < end {
                        let from = start.saturating_sub(first);
                        child
                            .node
                            .collect_leaf_slices(from, (end - first).min(child.count), out);
                    }
                    first = child_end;
                }
            }
        }
    }
}

/// Inserts an item into a leaf. If the leaf splits, returns the separator and the right part.
#[inline]
fn insert_into_leaf(items: &mut Vec<Item>, item: Item) -> Option<(Separator, Node)> {
    let index = lower_bound(items, item.score, item.member.name());
    if items.len() < NODE_WIDTH_MAX {
        insert_and_grow(items, index, item);
        return None;
    }
    // An insertion at the end is usually followed by more (ascending scores), so keep the left leaf fuller.
    let half = match index {
        NODE_WIDTH_MAX => NODE_WIDTH_MAX - NODE_WIDTH_MIN,
        _ => NODE_WIDTH_MAX / 2,
    };
    let mut right = items.split_off(half);
    if index > half {
        insert_and_grow(&mut right, index - half, item);
    } else {
        insert_and_grow(items, index, item);
    }
    Some((Separator::new(&right[0]), Node::Leaf(right)))
}

impl InnerNode {
    fn shallow_bytes(&self) -> usize {
        let boxes = self.children.len() * round_up_to_size_class(size_of::<Node>());
        let members = self
            .separators
            .iter()
            .map(Separator::heap_bytes)
            .sum::<usize>();
        boxes + members + vec_bytes(&self.separators) + vec_bytes(&self.children)
    }

    /// The index of the child that covers (score, member). A key equal to a separator is in the right-hand child.
    #[inline]
    fn child_index(&self, score: f64, member: &[u8]) -> usize {
        self.separators
            .partition_point(|separator| !separator.sorts_after_key(score, member))
    }

    /// Inserts the node that was split off child `index`.
    fn insert_split_child(&mut self, index: usize, separator: Separator, right: Node) {
        let right = Child::new(right);
        self.children[index].count -= right.count;
        insert_and_grow(&mut self.separators, index, separator);
        insert_and_grow(&mut self.children, index + 1, right);
    }

    /// Merges the underfull child `index` with a neighbour, and splits the result if it is too large. Updates `bytes`,
    /// the tree's heap size.
    fn rebalance(&mut self, index: usize, bytes: &mut usize) {
        let left = if index + 1 < self.children.len() {
            index
        } else {
            index.saturating_sub(1)
        };
        if left + 1 >= self.children.len() {
            return;
        }
        let affected_bytes = |inner: &InnerNode, children: usize| {
            let children = &inner.children[left..left + children];
            let child_bytes = children.iter().map(|child| child.node.shallow_bytes());
            inner.shallow_bytes() + child_bytes.sum::<usize>()
        };
        *bytes -= affected_bytes(self, 2);
        let separator = self.separators.remove(left);
        let right = self.children.remove(left + 1);
        let child = &mut self.children[left];
        child.count += right.count;
        match (&mut *child.node, *right.node) {
            (Node::Leaf(items), Node::Leaf(more)) => append(items, more),
            (Node::Inner(inner), Node::Inner(more)) => {
                inner.separators.push(separator);
                append(&mut inner.separators, more.separators);
                append(&mut inner.children, more.children);
            }
            _ => unreachable!("all leaves are at the same depth"),
        }
        let mut children = 1;
        if child.node.width() > NODE_WIDTH_MAX {
            let (separator, right) = child.node.split();
            self.insert_split_child(left, separator, right);
            children = 2;
        }
        *bytes += affected_bytes(self, children);
    }
}

#[cfg(test)]
#[path = "score_tree_tests.rs"]
mod tests;
