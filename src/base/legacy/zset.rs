//! Reproduces how the legacy release `1d47c92` searched a sorted set for a lexicographic range, so that its log entries
//! replay with the same results.
//!
//! If the members' scores differ, the members in a lexicographic range are not contiguous. The result then depends on
//! the path that the binary search takes, and therefore on the shape of the B+ tree.

const LEAF_MEMBERS_MAX: usize = 64;

/// The member count up to which the tree has at most two levels.
pub const MEMBERS_MAX: usize = LEAF_MEMBERS_MAX * LEAF_MEMBERS_MAX / 2;

/// The B+ tree leaves that the legacy release built when it inserted or loaded a sorted set's members.
pub struct LegacyTreeLeaves<'a>(Vec<Vec<(f64, &'a [u8])>>);

impl<'a> LegacyTreeLeaves<'a> {
    /// Builds the leaves by inserting `members` in the given order. There must be at most [`MEMBERS_MAX`] of them.
    pub fn new(members: impl Iterator<Item = (&'a [u8], f64)>) -> Self {
        let mut leaves: Vec<Vec<(f64, &[u8])>> = vec![Vec::new()];
        for (member, score) in members {
            let item = (score, member);
            let leaf_index = leaves[1..].partition_point(|leaf| leaf[0] <= item);
            let leaf = &mut leaves[leaf_index];
            leaf.insert(leaf.partition_point(|other| *other < item), item);
            if leaf.len() > LEAF_MEMBERS_MAX {
                let right = leaf.split_off(leaf.len() / 2);
                leaves.insert(leaf_index + 1, right);
            }
        }
        LegacyTreeLeaves(leaves)
    }

    /// The rank at which the legacy binary search finds the first member for which `before` is false.
    pub fn partition_point(&self, before: impl Fn(&[u8]) -> bool) -> usize {
        let leaf_index = self.0[1..].partition_point(|leaf| before(leaf[0].1));
        let skipped: usize = self.0[..leaf_index].iter().map(Vec::len).sum();
        skipped + self.0[leaf_index].partition_point(|item| before(item.1))
    }
}
