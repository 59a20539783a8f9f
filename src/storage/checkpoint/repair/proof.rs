//! Decides which hidden entries are live, by counting.
//!
//! Each layer records how many keys each database had in memory. The keys that its rows lack are the hidden entries
//! that were still live then. If that number is the lowest that the tombstones allow, every other removal was real; if
//! it is the highest, none was. The same holds for its change from one layer to the next.

use std::ops::Range;

use crate::base::limits::{CHECKPOINT_LAYERS_MAX, DATABASES};

use super::{Damage, HiddenKey};

/// In place of the layer before which a key was deleted: it was not.
pub(super) const NEVER: usize = u32::BITS as usize - 1;

const _: () = assert!(CHECKPOINT_LAYERS_MAX + 2 < NEVER);

/// An entry that a removal row hides.
pub(super) struct Suspect {
    pub key: HiddenKey,
    /// The layers from its first removal row until the key is written again.
    pub hidden_in: Range<usize>,
    /// Bit n is set if layer n may have the first real removal of the key. See also [`NEVER`].
    pub possible_deletions: u32,
}

/// The entry counts of each database, as of one layer.
#[derive(Default)]
pub(super) struct Counts {
    /// What the shards had in memory.
    pub recorded: [u64; DATABASES],
    /// What a load would find.
    pub visible: [u64; DATABASES],
}

#[derive(Default)]
pub(super) struct History {
    pub counts: Vec<Counts>,
    pub suspects: Vec<Suspect>,
}

/// No choice of deletions gives the recorded counts.
struct Contradiction;

impl Counts {
    fn missing(&self, db: u8) -> i64 {
        self.recorded[usize::from(db)] as i64 - self.visible[usize::from(db)] as i64
    }
}

impl Suspect {
    fn deletions(&self) -> impl Iterator<Item = usize> + use<> {
        let mut remaining = self.possible_deletions;
        std::iter::from_fn(move || {
            let layer = remaining.checked_ilog2()?;
            remaining ^= 1 << layer;
            Some(layer as usize)
        })
    }

    /// 1 if the key is missing as of `layer`, given that `deletion` has its first real removal.
    fn missing(&self, layer: usize, deletion: usize) -> i64 {
        i64::from(self.hidden_in.contains(&layer) && layer < deletion)
    }
}

/// `None` if hidden entries cannot account for the keys that the checkpoint lacks.
pub(super) fn assess(History { counts, suspects }: History) -> Option<Damage> {
    let newest = counts.last()?;
    let mut damage = Damage {
        live_keys: Vec::new(),
        doubtful_keys: Vec::new(),
        live_doubtful_count: 0,
        visible_counts: newest.visible,
    };
    let mut by_db: [Vec<Suspect>; DATABASES] = Default::default();
    for suspect in suspects {
        by_db[usize::from(suspect.key.db)].push(suspect);
    }
    for (db, mut suspects) in (0..).zip(by_db) {
        let mut missing = u64::try_from(newest.missing(db)).ok()?;
        if missing == 0 {
            continue;
        }
        let is_consistent = deduce(&mut suspects, &counts, db).is_ok();
        suspects.retain(|suspect| suspect.hidden_in.end == counts.len());
        if missing > suspects.len() as u64 {
            return None;
        }
        suspects.sort_unstable_by(|a, b| a.key.key.cmp(&b.key.key));
        for suspect in suspects {
            if is_consistent && suspect.possible_deletions == 1 << NEVER {
                damage.live_keys.push(suspect.key);
                missing -= 1;
            } else if !is_consistent || suspect.possible_deletions >> NEVER == 1 {
                damage.doubtful_keys.push(suspect.key);
            }
        }
        damage.live_doubtful_count += missing;
    }
    Some(damage)
}

/// Applies the counts of every layer to the suspects of `db`, until nothing more follows.
fn deduce(suspects: &mut [Suspect], counts: &[Counts], db: u8) -> Result<(), Contradiction> {
    let mut has_narrowed = true;
    while std::mem::take(&mut has_narrowed) {
        for layer in 1..counts.len() {
            let (before, after) = (counts[layer - 1].missing(db), counts[layer].missing(db));
            has_narrowed |= narrow(suspects, after, |one, deletion| {
                one.missing(layer, deletion)
            })?;
            has_narrowed |= narrow(suspects, after - before, |one, deletion| {
                one.missing(layer, deletion) - one.missing(layer - 1, deletion)
            })?;
        }
    }
    Ok(())
}

/// Rules out the deletions with which the suspects' terms cannot add up to `sum`. Returns whether there were any.
fn narrow(
    suspects: &mut [Suspect],
    sum: i64,
    term: impl Fn(&Suspect, usize) -> i64,
) -> Result<bool, Contradiction> {
    let bounds = |suspect: &Suspect| {
        let terms = suspect.deletions().map(|deletion| term(suspect, deletion));
        terms.fold((i64::MAX, i64::MIN), |(min, max), term| {
            (min.min(term), max.max(term))
        })
    };
    let all_bounds = suspects.iter().map(bounds);
    let (sum_min, sum_max) = all_bounds.fold((0, 0), |sums, one| (sums.0 + one.0, sums.1 + one.1));
    if !(sum_min..=sum_max).contains(&sum) {
        return Err(Contradiction);
    }
    if (sum == sum_min) == (sum == sum_max) {
        return Ok(false);
    }
    for suspect in suspects {
        let (min, max) = bounds(suspect);
        let required = if sum == sum_min { min } else { max };
        for deletion in suspect.deletions() {
            if term(suspect, deletion) != required {
                suspect.possible_deletions ^= 1 << deletion;
            }
        }
    }
    Ok(true)
}
