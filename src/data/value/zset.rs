//! Sorted sets: members with scores, ordered by score and then lexicographically.

use crate::base::limits::INLINE_FREE_ELEMENTS_MAX;
use crate::rt::discard;

use super::encoding::EncodingLimits;
use super::field::{put_count, put_field};
use super::members::{Members, Record, scan_step};
use super::packed::{
    Block, BlockFull, CollectionPtr, Either, PACKED_BYTES_MAX, View, ViewMut, scored,
    should_try_repack,
};
use super::parts::{Indivisible, Trackable, ValueSnapshot};
use super::recording;
use super::score_tree::{Item, ScoreTree};
use super::type_tag::TYPE_SORTED_SET;
use super::undo::{self, Edit};
use super::{Relocator, Text, Value, ValueVariant};

/// A sorted set: members with scores, none of which is NaN.
///
/// Besides rank order, the members have a storage order, which scans and serialization use: a new member is appended,
/// and a removal moves the last member into the gap.
#[derive(Debug, Clone)]
pub struct SortedSet(CollectionPtr<LargeSortedSet>);

/// A sorted set that is too large to be packed into one block: a hash table from member to score, and a tree in rank
/// order that points to the member names in that table.
#[derive(Debug)]
struct LargeSortedSet {
    scores: Members<true>,
    score_tree: ScoreTree,
    reports_skiplist: bool,
}

/// A flag in the header of a packed block: Redis would have converted this sorted set to a skiplist, so
/// `OBJECT ENCODING` reports `skiplist`. As in Redis, the encoding never changes back.
const FLAG_REPORTS_SKIPLIST: u8 = 1;

impl Default for SortedSet {
    fn default() -> Self {
        SortedSet(CollectionPtr::packed(Block::new(0)))
    }
}

impl SortedSet {
    #[inline]
    pub fn len(&self) -> usize {
        match self.0.view() {
            View::Packed(block) => block.count(),
            View::Large(large) => large.scores.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The score of a member. O(1).
    #[inline]
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        match self.0.view() {
            View::Packed(block) => scored::score(block, member),
            View::Large(large) => large.scores.get(member).map(record_score),
        }
    }

    /// Adds a member or updates its score. Returns the previous score. O(log n).
    ///
    /// # Panics
    /// `score` is NaN. Callers must check that.
    pub fn insert(&mut self, member: &[u8], score: f64, limits: &EncodingLimits) -> Option<f64> {
        assert!(!score.is_nan(), "a score must not be NaN");
        // Normalizes -0.0 to 0.0.
        let score = score + 0.0;
        recording::record(self, |set| set.state_of(member));
        let before = match self.0.view_mut() {
            ViewMut::Packed(block) => scored::insert(block, member, score),
            ViewMut::Large(large) => Ok(large.insert(member, score)),
        };
        let before =
            before.unwrap_or_else(|BlockFull| self.convert_to_large().insert(member, score));
        if before.is_none()
            && (self.len() > limits.zset_listpack_entries_max
                || member.len() > limits.zset_listpack_value_len_max)
        {
            self.set_reports_skiplist(true);
        }
        before
    }

    /// Removes a member and returns its score. O(log n).
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        recording::record(self, |set| set.state_of(member));
        match self.0.view_mut() {
            ViewMut::Packed(block) => scored::remove(block, member),
            ViewMut::Large(large) => {
                let score = large.remove(member)?;
                self.maybe_repack();
                Some(score)
            }
        }
    }

    /// Removes the member at `rank`. O(log n).
    pub fn remove_at(&mut self, rank: usize) -> Option<(Text, f64)> {
        let (member, score) = self.range(rank, rank + 1).next()?;
        let member = Text::from_bytes(member);
        recording::record(self, |set| set.state_of(&member.as_bytes()));
        match self.0.view_mut() {
            ViewMut::Packed(block) => scored::remove_at_rank(block, rank),
            ViewMut::Large(large) => {
                large.remove(&member.as_bytes());
                self.maybe_repack();
            }
        }
        Some((member, score))
    }

    /// The rank of a member (0 is the lowest) and its score. O(log n).
    pub fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        match self.0.view() {
            View::Packed(block) => scored::rank(block, member),
            View::Large(large) => {
                let score = record_score(large.scores.get(member)?);
                Some((large.score_tree.rank_of(score, member), score))
            }
        }
    }

    /// Counts the members that satisfy `before`, which must hold for a prefix of the rank order and no other member.
    /// O(log n).
    pub fn partition_point(&self, before: impl Fn(&[u8], f64) -> bool) -> usize {
        match self.0.view() {
            View::Packed(block) => scored::partition_point(block, before),
            View::Large(large) => large.score_tree.partition_point(before),
        }
    }

    /// Members and scores of the ranks `start..end`.
    pub fn range(
        &self,
        start: usize,
        end: usize,
    ) -> impl DoubleEndedIterator<Item = (&[u8], f64)> + use<'_> {
        match self.0.view() {
            View::Packed(block) => {
                let end = end.min(block.count());
                Either::Packed(scored::range(block, start.min(end), end))
            }
            View::Large(large) => {
                let items = large.score_tree.range(start, end);
                Either::Large(items.map(|item| (item.member.name(), item.score)))
            }
        }
    }

    /// The member and score at `index` in storage order. O(1).
    pub fn get_index(&self, index: usize) -> Option<(&[u8], f64)> {
        match self.0.view() {
            View::Packed(block) => scored::get(block, index),
            View::Large(large) => {
                let record = large.scores.get_index(index);
                record.map(|record| (record.name(), record_score(record)))
            }
        }
    }

    /// Members and scores in storage order, which scans use.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], f64)> {
        match self.0.view() {
            View::Packed(block) => Either::Packed(scored::iter(block)),
            View::Large(large) => {
                let records = large.scores.iter();
                Either::Large(records.map(|record| (record.name(), record_score(record))))
            }
        }
    }

    /// One `ZSCAN` call: returns the next cursor (0 at the end) and the members visited.
    pub fn scan(&self, cursor: u64, count: usize) -> (u64, impl Iterator<Item = (&[u8], f64)>) {
        let count = match self.reports_skiplist() {
            true => count,
            false => self.len(),
        };
        let (next, indexes) = scan_step(self.len(), cursor, count);
        (next, indexes.filter_map(|index| self.get_index(index)))
    }

    #[inline]
    pub(super) fn reports_skiplist(&self) -> bool {
        match self.0.view() {
            View::Packed(block) => block.flags() & FLAG_REPORTS_SKIPLIST != 0,
            View::Large(large) => large.reports_skiplist,
        }
    }

    fn set_reports_skiplist(&mut self, reports_skiplist: bool) {
        match self.0.view_mut() {
            ViewMut::Packed(block) => {
                block.set_flags(reports_skiplist as u8 * FLAG_REPORTS_SKIPLIST)
            }
            ViewMut::Large(large) => large.reports_skiplist = reports_skiplist,
        }
    }

    pub(super) fn encoding(&self) -> &'static str {
        match self.reports_skiplist() {
            true => "skiplist",
            false => "listpack",
        }
    }

    pub(super) fn large_members(&mut self) -> Option<&mut dyn Trackable> {
        match self.0.view_mut() {
            ViewMut::Packed(_) => None,
            ViewMut::Large(large) => Some(large.scores.container()),
        }
    }

    fn serialize_header(&self, out: &mut Vec<u8>) {
        out.push(self.reports_skiplist() as u8);
        put_count(self.len(), out);
    }

    pub(super) fn serialize(&self, out: &mut Vec<u8>) {
        self.serialize_header(out);
        for (member, score) in self.iter() {
            serialize_member(member, score, out);
        }
    }

    pub(super) fn with_serialized_flags(mut self, flags: u8) -> SortedSet {
        self.set_reports_skiplist(flags != 0);
        self
    }

    /// See [`undo::header`].
    pub(super) fn undo_header(&self) -> Option<Edit> {
        matches!(self.0.view(), View::Large(_)).then(|| Edit::Flags(self.reports_skiplist().into()))
    }

    fn state_of(&self, member: &[u8]) -> Edit {
        let state = match self.0.view() {
            View::Packed(_) => {
                let mut members = self.iter().enumerate();
                members
                    .find_map(|(index, (name, score))| (name == member).then_some((index, score)))
            }
            View::Large(large) => {
                let found = large.scores.get_with_index(member);
                found.map(|(index, record)| (index, record_score(record)))
            }
        };
        Edit::Score(Text::from_bytes(member), state)
    }

    pub(super) fn undo(&mut self, edit: Edit) {
        match edit {
            Edit::Flags(flags) => self.set_reports_skiplist(flags != 0),
            Edit::Score(name, None) => drop(self.remove(&name.as_bytes())),
            Edit::Score(name, Some((position, score))) => {
                let large = match self.0.view_mut() {
                    ViewMut::Large(large) => large,
                    ViewMut::Packed(_) => self.convert_to_large(),
                };
                if large.insert(&name.as_bytes(), score).is_none() {
                    large.scores.swap_with_last(position);
                }
            }
            _ => undo::mismatch(),
        }
    }

    /// Converts to the large form.
    #[cold]
    fn convert_to_large(&mut self) -> &mut LargeSortedSet {
        let mut large = LargeSortedSet {
            scores: Members::new(),
            score_tree: ScoreTree::new(),
            reports_skiplist: self.reports_skiplist(),
        };
        for (member, score) in self.iter() {
            large.insert(member, score);
        }
        self.0 = CollectionPtr::large(large);
        match self.0.view_mut() {
            ViewMut::Large(large) => large,
            ViewMut::Packed(_) => unreachable!("converted to the large form above"),
        }
    }

    /// Converts back to the packed form if the remaining members are few and short enough.
    #[inline]
    fn maybe_repack(&mut self) {
        if should_try_repack(self.len()) {
            self.try_repack();
        }
    }

    #[cold]
    fn try_repack(&mut self) {
        let mut block = Block::new(self.reports_skiplist() as u8 * FLAG_REPORTS_SKIPLIST);
        for (member, score) in self.iter() {
            let added = scored::insert(&mut block, member, score);
            if added.is_err() || block.bytes().len() > PACKED_BYTES_MAX / 2 {
                return;
            }
        }
        self.0 = CollectionPtr::packed(block);
    }
}

#[inline]
fn serialize_member(member: &[u8], score: f64, out: &mut Vec<u8>) {
    put_field(member, out);
    out.extend_from_slice(&score.to_le_bytes());
}

#[inline]
fn record_score(record: &Record<true>) -> f64 {
    record
        .value()
        .first_chunk()
        .map_or(0.0, |score| f64::from_le_bytes(*score))
}

impl LargeSortedSet {
    /// Sets a member's score. Returns the previous score.
    fn insert(&mut self, member: &[u8], score: f64) -> Option<f64> {
        let (index, is_new) = self.scores.find_or_push(member, &score.to_le_bytes());
        let record = &self.scores[index];
        if is_new {
            self.score_tree.insert(tree_item(record));
            return None;
        }
        let before = record_score(record);
        if before != score {
            self.scores.set_value(index, &score.to_le_bytes());
            let item = tree_item(&self.scores[index]);
            self.score_tree.remove(before, member);
            self.score_tree.insert(item);
        }
        Some(before)
    }

    fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let score_tree = &mut self.score_tree;
        // Remove from the tree first, because it points into the record.
        let record = self.scores.inspect_and_remove(member, |record| {
            score_tree.remove(record_score(record), member);
        });
        record.as_ref().map(record_score)
    }
}

/// The tree item for a member.
fn tree_item(record: &Record<true>) -> Item {
    Item {
        score: record_score(record),
        // SAFETY: every score has 8 bytes, and a member is removed from the tree before its record is freed.
        member: unsafe { record.name_ptr() },
    }
}

impl Clone for LargeSortedSet {
    fn clone(&self) -> Self {
        let scores = self.scores.clone();
        let mut score_tree = ScoreTree::new();
        scores
            .iter()
            .for_each(|record| score_tree.insert(tree_item(record)));
        LargeSortedSet {
            scores,
            score_tree,
            reports_skiplist: self.reports_skiplist,
        }
    }
}

impl Drop for LargeSortedSet {
    /// Frees a large sorted set on another thread.
    fn drop(&mut self) {
        if self.scores.len() > INLINE_FREE_ELEMENTS_MAX {
            let scores = std::mem::replace(&mut self.scores, Members::new());
            discard((
                std::mem::replace(&mut self.score_tree, ScoreTree::new()),
                scores,
            ));
        }
    }
}

impl ValueVariant for SortedSet {
    fn add_to_snapshot(&mut self, snapshot: &mut ValueSnapshot) -> Result<(), Indivisible> {
        snapshot.literal().push(TYPE_SORTED_SET);
        self.serialize_header(snapshot.literal());
        let ViewMut::Large(large) = self.0.view_mut() else {
            return Err(Indivisible);
        };
        large.scores.add_to_snapshot(snapshot, |record, out| {
            serialize_member(record.name(), record_score(record), out);
        })
    }

    fn defrag(&mut self, cursor: usize, relocator: &mut Relocator<'_>) -> Option<usize> {
        let large = self.0.defrag(cursor, relocator)?;
        relocator.step(cursor, large.scores.len(), |relocator, position| {
            // The tree points into the old record until it is updated.
            if let Some(_old) = large.scores.defrag(position, relocator) {
                large.score_tree.replace(tree_item(&large.scores[position]));
            }
            large.score_tree.defrag(position, relocator);
        })
    }

    fn into_value(self) -> Value {
        Value::SortedSet(self)
    }

    fn heap_bytes(&self) -> usize {
        match self.0.view() {
            View::Packed(block) => block.heap_bytes(),
            View::Large(large) => {
                CollectionPtr::<LargeSortedSet>::LARGE_BOX_BYTES
                    + large.scores.heap_bytes()
                    + large.score_tree.heap_bytes()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::value::{ByteReader, ValueRef};

    #[test]
    fn ranks_match_score_order_and_survive_serialization() {
        let mut set = SortedSet::default();
        for number in 0..2000u64 {
            let score = (number * 7919 % 101) as f64;
            let member = format!("member number {}", number % 700);
            set.insert(member.as_bytes(), score, &EncodingLimits::default());
            if number % 5 == 0 {
                set.remove(format!("member number {}", number / 3).as_bytes());
            }
        }
        let by_rank: Vec<_> = set.range(0, set.len()).collect();
        assert_eq!(by_rank.len(), set.len());
        for (rank, (member, score)) in by_rank.iter().enumerate() {
            assert_eq!(set.rank(member), Some((rank, *score)));
        }
        assert!(by_rank.is_sorted_by(|a, b| (a.1, a.0) < (b.1, b.0)));

        let mut serialized = Vec::new();
        ValueRef::SortedSet(&set).serialize(&mut serialized);
        let Ok(Value::SortedSet(restored)) = Value::deserialize(&mut ByteReader::new(&serialized))
        else {
            panic!("expected a sorted set");
        };
        assert!(set.iter().eq(restored.iter()));
        assert!(
            set.range(0, set.len())
                .eq(restored.range(0, restored.len()))
        );
        assert_eq!(restored.encoding(), "skiplist");

        let (lowest, score) = set.remove_at(0).unwrap();
        assert_eq!(set.score(&lowest.as_bytes()), None);
        assert_eq!(score, lowest_score(&restored));
    }

    fn lowest_score(set: &SortedSet) -> f64 {
        set.range(0, 1).next().unwrap().1
    }
}
