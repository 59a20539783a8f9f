//! The CRDT state of one key, and its merge function.
//!
//! The newest `SET` or `DEL` wins, by timestamp ([`Stamp`]). A counter has one *contribution* per incrementing node.
//! The winning write discards the increments before it, and later ones are added to its value.
//! The last expiry change wins. Each of these components is monotonic, so merging is commutative, associative and
//! idempotent: nodes that receive the same updates, in any order and any number of times, reach the same state.

use std::cmp::Ordering;

use crate::net::resp::parse_int;

use super::{CounterContribution, Stamp};

/// A key's timestamps and expiry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeyStamps {
    /// The timestamp of the last `SET` or `DEL`. Earlier increments are discarded.
    pub write_stamp: Stamp,
    /// The timestamp of the last expiry change; never before `write_stamp`.
    pub expiry_stamp: Stamp,
    /// The timestamp of the last change of any kind.
    pub newest_stamp: Stamp,
    /// The expiry time in Unix ms, or 0 if the key does not expire.
    pub expires_at_ms: u64,
}

impl KeyStamps {
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_at_ms != 0 && self.expires_at_ms <= now_ms
    }

    /// For a key that no longer exists, the timestamp at which it was deleted or expired.
    pub fn deletion_stamp(&self, now_ms: u64) -> Stamp {
        let end = self.write_stamp.max(self.expiry_stamp);
        match self.expires_at_ms <= now_ms {
            true => end.max(Stamp::from_unix_ms(self.expires_at_ms)),
            false => end,
        }
    }
}

/// The CRDT state of a key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CrdtState {
    pub stamps: KeyStamps,
    /// The value of the last `SET`. `None` if the key was deleted, or has expired and its value was dropped.
    pub value: Option<Vec<u8>>,
    /// Increments on top of `value` (or 0), sorted by id.
    pub contributions: Vec<CounterContribution>,
}

impl CrdtState {
    /// A state that, when merged, deletes the value and all increments that are older than `stamp`.
    pub fn from_deletion_stamp(stamp: Stamp) -> CrdtState {
        CrdtState {
            stamps: KeyStamps {
                write_stamp: stamp,
                expiry_stamp: stamp,
                newest_stamp: stamp,
                expires_at_ms: 0,
            },
            ..CrdtState::default()
        }
    }

    /// Whether there is a value or a counter contribution, expired or not.
    pub fn has_data(&self) -> bool {
        self.value.is_some() || !self.contributions.is_empty()
    }

    /// Whether the key has data and has not expired.
    pub fn is_live(&self, now_ms: u64) -> bool {
        self.has_data() && !self.stamps.has_expired(now_ms)
    }

    /// Whether an increment was made at `stamp` or later.
    pub fn has_increment_since(&self, stamp: Stamp) -> bool {
        (self.contributions.iter()).any(|contribution| contribution.end_stamp() >= stamp)
    }

    /// Whether merging `self` would tell a node that has `other` anything that its clients can see.
    pub fn differs_from(&self, other: &CrdtState, now_ms: u64) -> bool {
        let stamps = KeyStamps {
            newest_stamp: other.stamps.newest_stamp,
            ..self.stamps
        };
        let [ours, theirs] =
            [self, other].map(|state| state.contributions.iter().map(CounterContribution::summary));
        stamps != other.stamps
            || self.is_live(now_ms) && (self.value != other.value || ours.ne(theirs))
    }

    /// The timestamp at which the value was written, if there is one, and the start timestamp of each counter
    /// contribution.
    pub fn start_stamps(&self) -> impl Iterator<Item = Stamp> {
        let value = self.value.is_some().then_some(self.stamps.write_stamp);
        value.into_iter().chain(
            self.contributions
                .iter()
                .map(|contribution| contribution.start_stamp),
        )
    }

    /// The value that clients see. A sum saturates at the `i64` limits, identically on every node.
    pub fn visible_value(&self) -> Option<Vec<u8>> {
        if self.contributions.is_empty() {
            return self.value.clone();
        }
        let base = match &self.value {
            None => 0,
            Some(value) => match parse_int(value) {
                Some(base) => base,
                None => return Some(value.clone()),
            },
        };
        let added: i128 = self
            .contributions
            .iter()
            .map(|contribution| i128::from(contribution.increment_sum))
            .sum();
        let sum = i128::from(base) + added;
        let sum = sum.clamp(i64::MIN.into(), i64::MAX.into());
        Some(sum.to_string().into_bytes())
    }

    /// Merges another node's state into this one.
    pub fn merge(&mut self, other: &CrdtState) {
        // Two nodes that write in the same ms can produce equal timestamps. The greater value breaks the tie.
        let (ours, theirs) = (self.stamps.write_stamp, other.stamps.write_stamp);
        let order = (theirs, &other.value).cmp(&(ours, &self.value));
        let (written, stamps, others) = (ours.max(theirs), &mut self.stamps, &other.stamps);
        let expiry = match others.expiry_stamp.cmp(&stamps.expiry_stamp) {
            // Keep the expiry that was set with the winning value.
            Ordering::Equal if stamps.expiry_stamp == written && order.is_ne() => order,
            Ordering::Equal => others.expires_at_ms.cmp(&stamps.expires_at_ms),
            order => order,
        };
        if expiry.is_gt() {
            (stamps.expiry_stamp, stamps.expires_at_ms) =
                (others.expiry_stamp, others.expires_at_ms);
        }
        stamps.newest_stamp = stamps.newest_stamp.max(others.newest_stamp);
        if order.is_gt() {
            stamps.write_stamp = written;
            self.value.clone_from(&other.value);
        }
        self.contributions
            .retain_mut(|contribution| contribution.discard_before(written));
        for mut contribution in other.contributions.iter().cloned() {
            if contribution.discard_before(written) {
                self.add_contribution(contribution);
            }
        }
    }

    /// Adds a counter contribution, or replaces an earlier state of it.
    fn add_contribution(&mut self, contribution: CounterContribution) {
        let all = &mut self.contributions;
        match all.binary_search_by_key(&contribution.id, |existing| existing.id) {
            Ok(index) if all[index] < contribution => all[index] = contribution,
            Ok(_) => {}
            Err(index) => all.insert(index, contribution),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A random state that a real history could produce: contributions with the same id are consistent across states.
    fn random_state(random: &mut impl FnMut(u64) -> u64) -> CrdtState {
        let write_stamp = Stamp(random(4));
        let expiry_stamp = Stamp(write_stamp.0 + random(3));
        // A contribution's id determines its increments, of which the state has some.
        let contribution = |id: u64| {
            let increments = (0..random(4)).map(|n| (Stamp(id - 1 + n), id as i64 - 2));
            let increments = Vec::from_iter(increments);
            increments.first()?;
            let mut contribution = CounterContribution::of(id, &increments, Stamp::default());
            contribution
                .discard_before(write_stamp)
                .then_some(contribution)
        };
        let contributions = Vec::from_iter((1..5).filter_map(contribution));
        CrdtState {
            stamps: KeyStamps {
                write_stamp,
                expiry_stamp,
                newest_stamp: Stamp(expiry_stamp.0 + random(2)),
                expires_at_ms: random(3) * 100,
            },
            contributions,
            value: [None, Some(&b"7"[..]), Some(b"x")][random(3) as usize].map(Vec::from),
        }
    }

    fn merged<'s>(states: impl IntoIterator<Item = &'s CrdtState>) -> CrdtState {
        let mut states = states.into_iter();
        let mut first = states.next().unwrap().clone();
        states.for_each(|next| first.merge(next));
        first
    }

    #[test]
    fn merge_is_commutative_associative_and_idempotent() {
        let mut rng_state = 1u64;
        let mut random = |bound: u64| {
            rng_state = rng_state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (rng_state >> 33) % bound
        };
        for _ in 0..20_000 {
            let mut states: Vec<CrdtState> = (0..2 + random(4))
                .map(|_| random_state(&mut random))
                .collect();
            let expected = merged(&states);
            // Grouping does not matter.
            let (left, right) = states.split_at(1 + random(states.len() as u64 - 1) as usize);
            assert_eq!(merged([&merged(right), &merged(left)]), expected);
            for index in (1..states.len()).rev() {
                states.swap(index, random(index as u64 + 1) as usize);
            }
            // Order and repetition do not matter.
            let twice = merged(states.iter().chain(&states).chain([&expected]));
            assert_eq!(twice, expected, "{states:?}");
            let newest = states.iter().map(|input| input.stamps.write_stamp).max();
            assert_eq!(Some(expected.stamps.write_stamp), newest);
        }
    }

    fn counter(started: u64, id: u64, increment_sum: i64) -> CrdtState {
        let increments = [(Stamp(started), increment_sum)];
        let contribution = CounterContribution::of(id, &increments, Stamp::default());
        CrdtState {
            contributions: vec![contribution],
            ..CrdtState::default()
        }
    }

    #[test]
    fn counter_contributions_are_summed_and_a_delete_discards_older_ones() {
        let mut local = counter(5, 1, 3);
        local.merge(&counter(7, 2, 4));
        assert_eq!(local.visible_value(), Some(b"7".to_vec()));
        local.merge(&counter(7, 2, 4));
        assert_eq!(local.visible_value(), Some(b"7".to_vec()));
        local.merge(&CrdtState::from_deletion_stamp(Stamp(6)));
        assert_eq!(local.visible_value(), Some(b"4".to_vec()));
        local.merge(&CrdtState::from_deletion_stamp(Stamp(8)));
        assert!(!local.is_live(0));
        // A contribution that started before the delete is ignored.
        local.merge(&counter(7, 3, 9));
        assert_eq!(local.visible_value(), None);
        local.merge(&counter(9, 1, i64::MAX));
        local.merge(&counter(9, 2, 1));
        assert_eq!(
            local.visible_value(),
            Some(i64::MAX.to_string().into_bytes())
        );
    }

    #[test]
    fn writes_with_equal_timestamps_merge_to_the_greater_value_and_its_expiry() {
        let set = |value: &str, expires_at_ms: u64| CrdtState {
            stamps: KeyStamps {
                expires_at_ms,
                ..CrdtState::from_deletion_stamp(Stamp(5)).stamps
            },
            value: Some(value.into()),
            contributions: Vec::new(),
        };
        for (mut local, other) in [
            (set("x", 900), set("y", 100)),
            (set("y", 100), set("x", 900)),
        ] {
            local.merge(&other);
            assert_eq!(local, set("y", 100));
        }
    }
}
