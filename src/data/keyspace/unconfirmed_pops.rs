//! The pops whose delivery to a client is not confirmed yet, by the key that they took their elements from.
//!
//! They are replicated state like the keys, and go wherever their key goes: to the shard that borrows it, into
//! checkpoints, and to a new Raft group. No client's command sees or changes them. `command/pops.rs` has the protocol.

use std::collections::BTreeMap;

use crate::base::limits::DATABASES;
use crate::base::slot::{SlotRange, slot_of};
use crate::data::value::DeserializeError;
use crate::data::value::chunk::{self, PopRecord};

/// Where a pop took its elements. The discriminants are stored in checkpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum PopSource {
    ListHead = 0,
    ListTail = 1,
    SortedSet = 2,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnconfirmedPop {
    /// Chosen by the client's node. The retries of a blocked client share one id.
    pub id: u64,
    /// The timestamp of the pop's log entry.
    pub popped_ms: u64,
    pub source: PopSource,
    /// RESP bulk strings, in the order in which they were popped. Each member of a sorted set is followed by its score.
    pub elements: Vec<u8>,
}

/// One shard's unconfirmed pops.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct UnconfirmedPops {
    /// Each key's pops in log order; never an empty list. The vector is empty until the first pop.
    by_db: Vec<BTreeMap<Vec<u8>, Vec<UnconfirmedPop>>>,
}

impl UnconfirmedPops {
    pub const fn new() -> UnconfirmedPops {
        UnconfirmedPops { by_db: Vec::new() }
    }

    /// Adds the newest pop of a key.
    pub fn push(&mut self, db: usize, key: &[u8], pop: UnconfirmedPop) {
        self.by_db.resize_with(DATABASES, BTreeMap::new);
        match self.by_db[db].get_mut(key) {
            Some(pops) => pops.push(pop),
            None => drop(self.by_db[db].insert(key.to_vec(), vec![pop])),
        }
    }

    /// Removes and returns all pops of a key.
    #[inline]
    pub(super) fn take_all(&mut self, db: usize, key: &[u8]) -> Vec<UnconfirmedPop> {
        let pops = self.by_db.get_mut(db).and_then(|keys| keys.remove(key));
        pops.unwrap_or_default()
    }

    /// Removes the newest pop with each of `ids`: an older one is an attempt whose reply was never sent. O(pops of the
    /// key + N log N) for N ids.
    pub fn confirm(&mut self, db: usize, key: &[u8], ids: impl Iterator<Item = u64>) {
        let mut ids: Vec<(u64, bool)> = ids.map(|id| (id, false)).collect();
        ids.sort_unstable();
        let (Some(&(first, _)), Some(&(last, _))) = (ids.first(), ids.last()) else {
            return;
        };
        self.change(db, key, |pops| {
            pops.reverse();
            pops.retain(|pop| {
                let found = (first..=last)
                    .contains(&pop.id)
                    .then(|| ids.binary_search_by_key(&pop.id, |(id, _)| *id).ok());
                found
                    .flatten()
                    .is_none_or(|index| std::mem::replace(&mut ids[index].1, true))
            });
            pops.reverse();
        });
    }

    /// Removes and returns a key's pops from `cutoff_ms` or earlier, in log order.
    pub fn take_overdue(&mut self, db: usize, key: &[u8], cutoff_ms: u64) -> Vec<UnconfirmedPop> {
        let mut overdue = Vec::new();
        self.change(db, key, |pops| {
            overdue.extend(pops.extract_if(.., |pop| pop.popped_ms <= cutoff_ms));
        });
        overdue
    }

    /// The keys that have a pop from `cutoff_ms` or earlier, with their databases. O(pops).
    pub fn overdue_keys(&self, cutoff_ms: u64) -> impl Iterator<Item = (u8, &[u8])> {
        self.iter()
            .filter(move |(_, _, pops)| pops.iter().any(|pop| pop.popped_ms <= cutoff_ms))
            .map(|(db, key, _)| (db, key))
    }

    /// Drops the pops of keys that now belong to another Raft group, which has its own copy of them.
    pub fn retain_slots(&mut self, slots: SlotRange) {
        for keys in &mut self.by_db {
            keys.retain(|key, _| slots.contains(slot_of(key)));
        }
    }

    /// Appends all pops to a checkpoint chunk. O(bytes).
    pub fn write_records(&self, out: &mut Vec<u8>) {
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::CheckpointOmitsUnconfirmedPops) {
            return;
        }
        for (db, key, pops) in self.iter() {
            for pop in pops {
                let record = PopRecord {
                    db,
                    id: pop.id,
                    popped_ms: pop.popped_ms,
                    source: pop.source as u8,
                    key,
                    elements: &pop.elements,
                };
                chunk::put_unconfirmed_pop(out, record);
            }
        }
    }

    /// Adds a pop from a checkpoint.
    pub(super) fn load(
        &mut self,
        db: usize,
        record: PopRecord<'_>,
    ) -> Result<(), DeserializeError> {
        let sources = [
            PopSource::ListHead,
            PopSource::ListTail,
            PopSource::SortedSet,
        ];
        let source = sources
            .into_iter()
            .find(|source| *source as u8 == record.source);
        let pop = UnconfirmedPop {
            id: record.id,
            popped_ms: record.popped_ms,
            source: source.ok_or(DeserializeError("unknown source of a pop"))?,
            elements: record.elements.to_vec(),
        };
        self.push(db, record.key, pop);
        Ok(())
    }

    fn iter(&self) -> impl Iterator<Item = (u8, &[u8], &[UnconfirmedPop])> {
        let databases = self.by_db.iter().zip(0..);
        databases.flat_map(|(keys, db)| {
            keys.iter()
                .map(move |(key, pops)| (db, &key[..], &pops[..]))
        })
    }

    fn change(&mut self, db: usize, key: &[u8], change: impl FnOnce(&mut Vec<UnconfirmedPop>)) {
        if let Some(keys) = self.by_db.get_mut(db)
            && let Some(pops) = keys.get_mut(key)
        {
            change(pops);
            if pops.is_empty() {
                keys.remove(key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Keyspace, LentKey};
    use super::*;

    /// Three pops of `q` in database 2, at the times 10, 20 and 30. The first two have the same id.
    fn keyspace_with_pops() -> Keyspace {
        let mut keyspace = Keyspace::new(0);
        for (id, popped_ms) in [(7, 10), (7, 20), (8, 30)] {
            let pop = UnconfirmedPop {
                id,
                popped_ms,
                source: PopSource::ListTail,
                elements: b"$1\r\nx\r\n".to_vec(),
            };
            keyspace.unconfirmed_pops.push(2, b"q", pop);
        }
        keyspace
    }

    fn take_times(keyspace: &mut Keyspace, cutoff_ms: u64) -> Vec<u64> {
        let pops = keyspace.unconfirmed_pops.take_overdue(2, b"q", cutoff_ms);
        pops.iter().map(|pop| pop.popped_ms).collect()
    }

    #[test]
    fn confirmation_removes_only_the_newest_pop_with_its_id() {
        let mut keyspace = keyspace_with_pops();
        keyspace
            .unconfirmed_pops
            .confirm(2, b"q", [9, 7].into_iter());
        assert_eq!(take_times(&mut keyspace, 29), [10]);
        assert_eq!(take_times(&mut keyspace, 30), [30]);
        assert_eq!(keyspace.unconfirmed_pops.iter().count(), 0);
    }

    #[test]
    fn pops_survive_a_checkpoint_and_follow_a_lent_key() {
        let (mut bytes, mut loaded, mut borrower) =
            (Vec::new(), Keyspace::new(0), Keyspace::new(0));
        chunk::start_chunk(&mut bytes);
        keyspace_with_pops()
            .unconfirmed_pops
            .write_records(&mut bytes);
        loaded.install_chunk(&bytes).unwrap();
        LentKey::take_from(&mut loaded, 2, b"q").put_into(&mut borrower);
        assert_eq!(loaded.unconfirmed_pops.iter().count(), 0);
        assert_eq!(
            borrower.unconfirmed_pops,
            keyspace_with_pops().unconfirmed_pops
        );
    }
}
