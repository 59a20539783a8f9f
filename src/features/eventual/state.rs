//! The CRDT state of one key, and its merge function.
//!
//! The newest `SET` or `DEL` wins. It discards the counter parts that started before it; parts that started after it
//! count. The last expiry change wins. Each component only grows, so merging is commutative, associative and
//! idempotent: nodes that receive the same updates, in any order and any number of times, reach the same state.

use std::cmp::Ordering;

use crate::net::resp::parse_int;

use super::Stamp;

/// A key's stamps and expiry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Times {
    /// The last `SET` or `DEL`. Counter parts that started earlier are discarded.
    pub written: Stamp,
    /// The last expiry change; never before `written`.
    pub expiry_changed: Stamp,
    /// The last change of any kind.
    pub newest: Stamp,
    /// Unix ms; 0: never.
    pub expires_at_ms: u64,
}

impl Times {
    /// When a key that no longer exists was deleted or expired.
    pub fn end(&self, now_ms: u64) -> Stamp {
        let end = self.written.max(self.expiry_changed);
        match self.expires_at_ms <= now_ms {
            true => end.max(Stamp::at(self.expires_at_ms)),
            false => end,
        }
    }
}

/// One node's increments to a counter since the counter was last reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Part {
    /// Chosen at random by that node, and never reused.
    pub id: u64,
    pub started: Stamp,
    pub changes: u64,
    pub amount: i64,
}

/// The CRDT state of a key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct State {
    pub times: Times,
    /// The value of the last `SET`. `None` if the key was deleted, or has expired and its value was dropped.
    pub value: Option<Vec<u8>>,
    /// Increments on top of `value` (or 0), sorted by id.
    pub parts: Vec<Part>,
}

impl State {
    /// A state that deletes everything that started before `stamp`.
    pub fn deleted_before(stamp: Stamp) -> State {
        State {
            times: Times {
                written: stamp,
                expiry_changed: stamp,
                newest: stamp,
                expires_at_ms: 0,
            },
            ..State::default()
        }
    }

    /// Whether there is a value or a counter part, expired or not.
    pub fn has_data(&self) -> bool {
        self.value.is_some() || !self.parts.is_empty()
    }

    /// Whether the key has data and has not expired.
    pub fn is_live(&self, now_ms: u64) -> bool {
        let expires_at_ms = self.times.expires_at_ms;
        self.has_data() && (expires_at_ms == 0 || expires_at_ms > now_ms)
    }

    /// The start stamps of the value and of each counter part.
    pub fn starts(&self) -> impl Iterator<Item = Stamp> {
        let value = self.value.is_some().then_some(self.times.written);
        value
            .into_iter()
            .chain(self.parts.iter().map(|part| part.started))
    }

    /// The value that clients see. A sum saturates at the `i64` limits, identically on every node.
    pub fn text(&self) -> Option<Vec<u8>> {
        if self.parts.is_empty() {
            return self.value.clone();
        }
        let base = match &self.value {
            None => 0,
            Some(value) => match parse_int(value) {
                Some(base) => base,
                None => return Some(value.clone()),
            },
        };
        let added: i128 = self.parts.iter().map(|part| i128::from(part.amount)).sum();
        let sum = i128::from(base) + added;
        let sum = sum.clamp(i64::MIN.into(), i64::MAX.into());
        Some(sum.to_string().into_bytes())
    }

    /// Merges another node's state into this one.
    pub fn merge(&mut self, other: &State) {
        // Two nodes that write in the same ms can produce equal stamps. The greater value breaks the tie.
        let (ours, theirs) = (self.times.written, other.times.written);
        let order = (theirs, &other.value).cmp(&(ours, &self.value));
        let (written, times, others) = (ours.max(theirs), &mut self.times, &other.times);
        let expiry = match others.expiry_changed.cmp(&times.expiry_changed) {
            // Keep the expiry that was set with the winning value.
            Ordering::Equal if times.expiry_changed == written && order.is_ne() => order,
            Ordering::Equal => others.expires_at_ms.cmp(&times.expires_at_ms),
            order => order,
        };
        if expiry.is_gt() {
            (times.expiry_changed, times.expires_at_ms) =
                (others.expiry_changed, others.expires_at_ms);
        }
        times.newest = times.newest.max(others.newest);
        if order.is_gt() {
            times.written = written;
            self.value.clone_from(&other.value);
        }
        for part in &other.parts {
            match self.parts.binary_search_by_key(&part.id, |one| one.id) {
                Ok(at) => self.parts[at] = self.parts[at].max(*part),
                Err(at) => self.parts.insert(at, *part),
            }
        }
        self.parts.retain(|part| part.started >= written);
    }

    /// [`State::merge`] on a node that has purged tombstones up to `purged_up_to`, and had all data up to then.
    /// Incoming data that old and unknown here must have been deleted, unless even older data survives here.
    pub fn merge_after_purge(&mut self, other: &State, purged_up_to: Stamp) {
        let first = self.starts().min().unwrap_or(Stamp::END);
        let deleted = other
            .starts()
            .filter(|one| *one <= purged_up_to && *one < first);
        if let Some(last) = deleted.max() {
            self.merge(&State::deleted_before(last.next()));
        }
        self.merge(other);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A random state that a real history could produce: parts with the same id are consistent across states.
    fn state(random: &mut impl FnMut(u64) -> u64) -> State {
        let written = Stamp(random(4));
        let expiry_changed = Stamp(written.0 + random(3));
        // A part's id determines its start stamp.
        let part = |id: u64, changes: u64| Part {
            id,
            started: Stamp(id),
            changes,
            amount: changes as i64 * (id as i64 - 2),
        };
        let parts = (1..5).map(|id| part(id, random(4)));
        let parts = parts.filter(|part| part.changes > 0 && part.started >= written);
        let parts: Vec<Part> = parts.collect();
        State {
            times: Times {
                written,
                expiry_changed,
                newest: Stamp(expiry_changed.0 + random(2)),
                expires_at_ms: random(3) * 100,
            },
            parts,
            value: [None, Some(&b"7"[..]), Some(b"x")][random(3) as usize].map(Vec::from),
        }
    }

    fn merged<'s>(states: impl IntoIterator<Item = &'s State>) -> State {
        let mut states = states.into_iter();
        let mut first = states.next().unwrap().clone();
        states.for_each(|one| first.merge(one));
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
            let mut states: Vec<State> = (0..2 + random(4)).map(|_| state(&mut random)).collect();
            let expected = merged(&states);
            // Grouping does not matter.
            let (left, right) = states.split_at(1 + random(states.len() as u64 - 1) as usize);
            assert_eq!(merged([&merged(right), &merged(left)]), expected);
            for at in (1..states.len()).rev() {
                states.swap(at, random(at as u64 + 1) as usize);
            }
            // Order and repetition do not matter.
            let twice = merged(states.iter().chain(&states).chain([&expected]));
            assert_eq!(twice, expected, "{states:?}");
            let newest = states.iter().map(|one| one.times.written).max();
            assert_eq!(Some(expected.times.written), newest);
        }
    }

    fn counter(started: u64, id: u64, amount: i64) -> State {
        let part = Part {
            id,
            started: Stamp(started),
            changes: 1,
            amount,
        };
        State {
            parts: vec![part],
            ..State::default()
        }
    }

    #[test]
    fn counter_parts_sum_and_a_delete_resets_them() {
        let mut one = counter(5, 1, 3);
        one.merge(&counter(7, 2, 4));
        assert_eq!(one.text(), Some(b"7".to_vec()));
        one.merge(&counter(7, 2, 4));
        assert_eq!(one.text(), Some(b"7".to_vec()));
        one.merge(&State::deleted_before(Stamp(6)));
        assert_eq!(one.text(), Some(b"4".to_vec()));
        one.merge(&State::deleted_before(Stamp(8)));
        assert!(!one.is_live(0));
        // A part that started before the delete is ignored.
        one.merge(&counter(7, 3, 9));
        assert_eq!(one.text(), None);
        one.merge(&counter(9, 1, i64::MAX));
        one.merge(&counter(9, 2, 1));
        assert_eq!(one.text(), Some(i64::MAX.to_string().into_bytes()));
    }

    #[test]
    fn tied_sets_resolve_to_one_value_with_its_expiry() {
        let set = |value: &str, expires_at_ms: u64| State {
            times: Times {
                expires_at_ms,
                ..State::deleted_before(Stamp(5)).times
            },
            value: Some(value.into()),
            parts: Vec::new(),
        };
        for (mut one, other) in [
            (set("x", 900), set("y", 100)),
            (set("y", 100), set("x", 900)),
        ] {
            one.merge(&other);
            assert_eq!(one, set("y", 100));
        }
    }

    #[test]
    fn deleted_data_stays_deleted_after_its_tombstone_is_purged() {
        // (local part's start, incoming part's start, purged up to, expected value)
        for (ours, theirs, purged_up_to, sum) in [
            (None, 5, 9, None),
            (None, 5, 4, Some("1000")),
            (Some(20), 5, 9, Some("1")),
            (Some(20), 15, 9, Some("1001")),
            // A delete of the newer part would also have removed the older one.
            (Some(3), 5, 9, Some("1001")),
        ] {
            let mut one = ours.map_or_else(State::default, |started| counter(started, 1, 1));
            one.merge_after_purge(&counter(theirs, 2, 1000), Stamp(purged_up_to));
            assert_eq!(
                one.text(),
                sum.map(Vec::from),
                "{ours:?} {theirs} {purged_up_to}"
            );
            // The stale node converges too.
            let mut stale = counter(theirs, 2, 1000);
            stale.merge(&one);
            assert_eq!(stale.text(), one.text());
        }
    }
}
