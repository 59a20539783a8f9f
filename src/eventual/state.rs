//! What is known of one key, and how what two nodes know becomes one.
//!
//! The newest `SET` or `DEL` wins. What began to be added to a counter before that is gone with what it was added to;
//! what began behind it counts. The last change of an expiry holds. Each of these only ever grows, so merging is
//! commutative, associative and idempotent: whoever has heard the same, in any order and however often, has the same.

use std::cmp::Ordering;

use crate::resp::parse_int;

use super::Stamp;

/// When what happened to a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Times {
    /// It was set or deleted last: what began before that is gone.
    pub written: Stamp,
    /// Its expiry was changed last; not before `written`.
    pub expiry_changed: Stamp,
    /// It was changed last.
    pub newest: Stamp,
    /// Unix ms; 0: never.
    pub expires_at_ms: u64,
}

impl Times {
    /// Of a key that is gone, when it went: it was deleted, or its time had come.
    pub fn end(&self, now_ms: u64) -> Stamp {
        let end = self.written.max(self.expiry_changed);
        match self.expires_at_ms <= now_ms {
            true => end.max(Stamp::at(self.expires_at_ms)),
            false => end,
        }
    }
}

/// What one life of a counter on one node has added to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Part {
    /// Drawn by that node, never used again.
    pub id: u64,
    pub started: Stamp,
    pub changes: u64,
    pub amount: i64,
}

/// What is known of a key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct State {
    pub times: Times,
    /// What it was set to. `None`: it was deleted, or is past its expiry and its value forgotten.
    pub value: Option<Vec<u8>>,
    /// What was added to that, or to 0, by their ids.
    pub parts: Vec<Part>,
}

impl State {
    /// What began before this is gone.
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

    /// Whether there is something, expired or not.
    pub fn has_data(&self) -> bool {
        self.value.is_some() || !self.parts.is_empty()
    }

    /// Whether there is something that has not expired.
    pub fn is_live(&self, now_ms: u64) -> bool {
        let expires_at_ms = self.times.expires_at_ms;
        self.has_data() && (expires_at_ms == 0 || expires_at_ms > now_ms)
    }

    /// When each of what it consists of began.
    pub fn starts(&self) -> impl Iterator<Item = Stamp> {
        let value = self.value.is_some().then_some(self.times.written);
        value
            .into_iter()
            .chain(self.parts.iter().map(|part| part.started))
    }

    /// What clients see. What goes beyond 64 bits stays at their end, on every node alike.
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

    /// Learns what another node knows.
    pub fn merge(&mut self, other: &State) {
        // Two values have one stamp where two nodes wrote within one ms: one of the two, on every node.
        let (ours, theirs) = (self.times.written, other.times.written);
        let order = (theirs, &other.value).cmp(&(ours, &self.value));
        let (written, times, others) = (ours.max(theirs), &mut self.times, &other.times);
        let expiry = match others.expiry_changed.cmp(&times.expiry_changed) {
            // The one that came with the value.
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

    /// As [`State::merge`], on a node that has forgotten deletes up to `purged_up_to`, and has known all that was there
    /// then. What is so old and not known here was deleted, unless something older is still there.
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

    /// A state as histories make them: what two have in common, they have from one place.
    fn state(random: &mut impl FnMut(u64) -> u64) -> State {
        let written = Stamp(random(4));
        let expiry_changed = Stamp(written.0 + random(3));
        // Of one id, it began once.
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
            // In groups, as nodes hear of each other.
            let (left, right) = states.split_at(1 + random(states.len() as u64 - 1) as usize);
            assert_eq!(merged([&merged(right), &merged(left)]), expected);
            for at in (1..states.len()).rev() {
                states.swap(at, random(at as u64 + 1) as usize);
            }
            // Again and again changes nothing.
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
        // What was added to what is gone changes nothing.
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
        // (what is here, what comes, deletes forgotten up to, what is there then)
        for (ours, theirs, purged_up_to, sum) in [
            (None, 5, 9, None),
            (None, 5, 4, Some("1000")),
            (Some(20), 5, 9, Some("1")),
            (Some(20), 15, 9, Some("1001")),
            // Nobody deletes the later one alone.
            (Some(3), 5, 9, Some("1001")),
        ] {
            let mut one = ours.map_or_else(State::default, |started| counter(started, 1, 1));
            one.merge_after_purge(&counter(theirs, 2, 1000), Stamp(purged_up_to));
            assert_eq!(
                one.text(),
                sum.map(Vec::from),
                "{ours:?} {theirs} {purged_up_to}"
            );
            // Whoever still had it learns that.
            let mut stale = counter(theirs, 2, 1000);
            stale.merge(&one);
            assert_eq!(stale.text(), one.text());
        }
    }
}
