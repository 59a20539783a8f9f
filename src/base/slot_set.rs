//! A set of hash slots.

use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, LazyLock};

use super::slot::{SLOTS, SlotRange};

const WORD_BITS: usize = u64::BITS as usize;

type Bitmap = [u64; SLOTS / WORD_BITS];

/// An immutable set of slots, as a shared bitmap: a lookup and a clone are O(1).
#[derive(Clone, PartialEq, Eq)]
pub struct SlotSet(Arc<Bitmap>);

impl SlotSet {
    pub fn all() -> SlotSet {
        static ALL: LazyLock<SlotSet> = LazyLock::new(|| SlotRange::ALL.into());
        ALL.clone()
    }

    pub fn empty() -> SlotSet {
        SlotSet(Arc::new([0; _]))
    }

    pub fn from_slots(slots: impl IntoIterator<Item = u16>) -> SlotSet {
        slots
            .into_iter()
            .map(|start| SlotRange {
                start,
                end: start.saturating_add(1),
            })
            .collect()
    }

    #[inline]
    pub fn contains(&self, slot: u16) -> bool {
        let slot = usize::from(slot);
        let word = self.0.get(slot / WORD_BITS);
        word.is_some_and(|word| word >> (slot % WORD_BITS) & 1 == 1)
    }

    pub fn count(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    pub fn is_all(&self) -> bool {
        self.0.iter().all(|word| *word == u64::MAX)
    }

    pub fn first(&self) -> Option<u16> {
        self.ranges().next().map(|range| range.start)
    }

    pub fn overlaps(&self, other: &SlotSet) -> bool {
        self.0.iter().zip(&*other.0).any(|(a, b)| a & b != 0)
    }

    pub fn is_subset(&self, other: &SlotSet) -> bool {
        self.0.iter().zip(&*other.0).all(|(a, b)| a & !b == 0)
    }

    pub fn union(&self, other: &SlotSet) -> SlotSet {
        self.combine(other, |a, b| a | b)
    }

    pub fn intersection(&self, other: &SlotSet) -> SlotSet {
        self.combine(other, |a, b| a & b)
    }

    pub fn difference(&self, other: &SlotSet) -> SlotSet {
        self.combine(other, |a, b| a & !b)
    }

    fn combine(&self, other: &SlotSet, operation: fn(u64, u64) -> u64) -> SlotSet {
        let word = |index: usize| operation(self.0[index], other.0[index]);
        SlotSet(Arc::new(std::array::from_fn(word)))
    }

    /// The maximal ranges, in ascending order.
    pub fn ranges(&self) -> impl Iterator<Item = SlotRange> {
        let mut end = 0;
        std::iter::from_fn(move || {
            let start = self.next_slot(end, true);
            end = self.next_slot(start, false);
            (start < end).then_some(SlotRange {
                start: start as u16,
                end: end as u16,
            })
        })
    }

    pub fn iter(&self) -> impl Iterator<Item = u16> {
        self.ranges().flat_map(|range| range.start..range.end)
    }

    /// The first slot from `slot` on that is a member, or that is not; [`SLOTS`] if there is none.
    fn next_slot(&self, mut slot: usize, is_member: bool) -> usize {
        while let Some(word) = self.0.get(slot / WORD_BITS) {
            let rest = if is_member { *word } else { !word } >> (slot % WORD_BITS);
            if rest != 0 {
                return slot + rest.trailing_zeros() as usize;
            }
            slot = (slot / WORD_BITS + 1) * WORD_BITS;
        }
        SLOTS
    }

    /// The text form with `;` between the ranges, for a record of `INFO`, in which commas separate the fields.
    pub fn to_info_value(&self) -> String {
        self.to_string().replace(',', ";")
    }
}

impl Default for SlotSet {
    fn default() -> Self {
        SlotSet::all()
    }
}

impl From<SlotRange> for SlotSet {
    fn from(range: SlotRange) -> SlotSet {
        SlotSet::from_iter([range])
    }
}

impl FromIterator<SlotRange> for SlotSet {
    fn from_iter<I: IntoIterator<Item = SlotRange>>(ranges: I) -> SlotSet {
        let mut bitmap: Bitmap = [0; _];
        for range in ranges {
            let (mut slot, end) = (usize::from(range.start), usize::from(range.end).min(SLOTS));
            while slot < end {
                let bits = (WORD_BITS - slot % WORD_BITS).min(end - slot);
                bitmap[slot / WORD_BITS] |= u64::MAX >> (WORD_BITS - bits) << (slot % WORD_BITS);
                slot += bits;
            }
        }
        SlotSet(Arc::new(bitmap))
    }
}

/// The ranges, separated by commas: `0-99,200`. Empty for the empty set.
impl fmt::Display for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ranges: Vec<String> = self.ranges().map(|range| range.to_string()).collect();
        f.write_str(&ranges.join(","))
    }
}

impl fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{{self}}}")
    }
}

impl FromStr for SlotSet {
    type Err = String;

    /// Accepts `,` or `;` between the ranges.
    fn from_str(text: &str) -> Result<SlotSet, String> {
        if text.is_empty() {
            return Ok(SlotSet::empty());
        }
        let parse = |part: &str| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let (start, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
            (start <= last && usize::from(last) < SLOTS).then(|| SlotRange {
                start,
                end: last + 1,
            })
        };
        let slots: Option<SlotSet> = text.split([',', ';']).map(parse).collect();
        slots.ok_or_else(|| format!("invalid slot range '{}'", text.escape_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_round_trip_through_text_and_combine_across_word_boundaries() {
        let set = |text: &str| text.parse::<SlotSet>().unwrap();
        for text in ["", "0", "63-64", "0-16383", "1-127,129,16320-16383"] {
            assert_eq!(set(text).to_string(), text);
            assert_eq!(set(text).iter().count(), set(text).count());
            assert_eq!(set(&set(text).to_info_value()), set(text));
        }
        let (a, b) = (set("0-99,200-299"), set("50-249"));
        assert_eq!(a.union(&b), set("0-299"));
        assert_eq!(a.intersection(&b), set("50-99,200-249"));
        assert_eq!(a.difference(&b), set("0-49,250-299"));
        assert!(a.overlaps(&b) && !a.is_subset(&b) && !a.contains(u16::MAX));
        for text in ["5-4", "0-16384", "0-65535", "1-2-3", "1,", "x"] {
            text.parse::<SlotSet>().unwrap_err();
        }
    }
}
