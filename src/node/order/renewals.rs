//! Keeps expiry final: once a read has found a key expired, no write that is still in flight may find it alive.
//!
//! A read checks expiry against a fixed *read time*, taken from the leader's clock after the read arrived. Later entries
//! get later stamps. An entry in flight has an earlier one, so the read waits for it if it can renew a key
//! ([`may_renew`]) in one of the read's slots. The leader checks that for its own reads, and before it answers a
//! follower's request for a read index. A read that bypasses the log comes here only if it meets an expired key.
//!
//! A command that finds a key alive precedes a read that finds it expired, and so do the writes before that command. So
//! the read also waits for any command on its slots that [depends on an expiry](depends_on_expiry) and follows another
//! write in flight. That includes the reads that are pipelined with an entry's writes, which run at its stamp.

use std::cell::OnceCell;
use std::sync::Arc;

use bytes::{BufMut, Bytes};

use crate::base::payload::Payload;
use crate::base::slot::{SLOTS, slot_of};
use crate::command::mutation::{self, MutationHeader};
use crate::command::{
    KeyScope, Spec, by_id, depends_on_expiry, for_each_db_key_without_catalog, may_renew,
    observes_expiry,
};
use crate::net::resp::Span;
use crate::shard::BatchOrigin;

use super::call_id::CallMarker;
use super::entry;

const FILTER_WORDS: usize = 64;

/// A superset of some hash slots: one bit stands for four of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotFilter([u64; FILTER_WORDS]);

impl SlotFilter {
    pub const EMPTY: SlotFilter = SlotFilter([0; FILTER_WORDS]);
    pub const ALL: SlotFilter = SlotFilter([u64::MAX; FILTER_WORDS]);

    /// The slots in which the encoded `reads` can find a key expired.
    pub fn of_reads(reads: &[u8]) -> SlotFilter {
        let mut filter = SlotFilter::EMPTY;
        filter.add_reads(reads);
        filter
    }

    pub fn add_reads(&mut self, reads: &[u8]) {
        self.add_commands(reads, |_, header, _| {
            by_id(header.id).is_some_and(observes_expiry)
        });
    }

    fn add_commands(
        &mut self,
        mut commands: &[u8],
        mut is_wanted: impl FnMut(&[u8], MutationHeader, &mut Vec<Span>) -> bool,
    ) {
        let mut spans = Vec::new();
        while let Some(header) = mutation::parse_header(commands) {
            if is_wanted(commands, header, &mut spans)
                && let Some(spec) = by_id(header.id)
            {
                self.add_command(spec, commands, header, &mut spans);
            }
            commands = &commands[header.length..];
        }
    }

    fn add_command(
        &mut self,
        spec: &Spec,
        bytes: &[u8],
        header: MutationHeader,
        spans: &mut Vec<Span>,
    ) {
        if spec.is_single_key() && usize::from(header.slot) < SLOTS {
            return self.insert(header.slot);
        }
        let scope = mutation::parse_args(bytes, header, spans).map(|args| {
            let mut insert = |_, key: &[u8]| self.insert(slot_of(key));
            for_each_db_key_without_catalog(spec, header.db, args, &mut insert)
        });
        if scope.is_none_or(|scope| scope == KeyScope::All) {
            *self = SlotFilter::ALL;
        }
    }

    fn insert(&mut self, slot: u16) {
        self.0[usize::from(slot) / 64 % FILTER_WORDS] |= 1 << (slot % 64);
    }

    pub fn extend(&mut self, other: &SlotFilter) {
        self.0.iter_mut().zip(&other.0).for_each(|(a, b)| *a |= b);
    }

    fn overlaps(&self, other: &SlotFilter) -> bool {
        self.0.iter().zip(&other.0).any(|(a, b)| a & b != 0)
    }

    /// Appends a bitmap of the words that are not zero, and those words (u64 each).
    pub fn encode(&self, out: &mut impl BufMut) {
        let bits = self.0.iter().rev().map(|word| u64::from(*word != 0));
        out.put_u64_le(bits.fold(0, |bitmap, bit| bitmap << 1 | bit));
        for word in self.0.iter().filter(|word| **word != 0) {
            out.put_u64_le(*word);
        }
    }

    /// `None` if `bytes` is truncated.
    pub fn decode(mut bytes: &[u8]) -> Option<SlotFilter> {
        let (bitmap, mut filter) = (bytes.read_u64()?, SlotFilter::EMPTY);
        for index in (0..FILTER_WORDS).filter(|index| bitmap >> index & 1 != 0) {
            filter.0[index] = bytes.read_u64()?;
        }
        Some(filter)
    }
}

/// The encoded commands of each batch of an entry. `None` if the entry is malformed.
pub fn commands_of_batches(payload: &[u8]) -> Option<impl Iterator<Item = &[u8]>> {
    let batches = entry::decode_batches(payload)?.into_iter();
    let batches = batches.filter(|(id, _)| id.node != entry::DIGEST_REQUEST_NODE_ID);
    Some(batches.map(|(_, range)| {
        let commands = &payload[range];
        &commands[CallMarker::decode(commands).map_or(0, |(_, length)| length)..]
    }))
}

/// The reads that run with an entry, but are not in it.
#[derive(Default)]
pub struct PipelinedReads {
    /// This node's batches that have any.
    pub local: Vec<Arc<BatchOrigin>>,
    /// The slots of those of other nodes.
    pub forwarded: Option<Box<SlotFilter>>,
}

/// The slots in which a read that finds a key expired must see an entry in flight.
pub struct Renewals {
    payload: Bytes,
    reads: PipelinedReads,
    /// Another entry was in flight when this one was proposed.
    follows_entry: bool,
    /// Computed when the first read asks. `None` inside if there are no such slots.
    slots: OnceCell<Option<Box<SlotFilter>>>,
}

impl Renewals {
    pub fn new(payload: Bytes, reads: PipelinedReads, follows_entry: bool) -> Renewals {
        Renewals {
            payload,
            reads,
            follows_entry,
            slots: OnceCell::new(),
        }
    }

    pub fn payload(&self) -> &[u8] {
        &self.payload
    }

    /// The entry's stamp.
    pub fn time_ms(&self) -> u64 {
        entry::time_and_seed(&self.payload).0
    }

    /// Whether a read of `slots` at `read_ms` must wait for the entry.
    pub fn conflict_with<'f>(&self, read_ms: u64, slots: impl FnOnce() -> &'f SlotFilter) -> bool {
        self.time_ms() < read_ms && { self.slots.get_or_init(|| self.find_slots()).as_ref() }
            .is_some_and(|renewed| renewed.overlaps(slots()))
    }

    fn find_slots(&self) -> Option<Box<SlotFilter>> {
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::ReadIgnoresRenewals) {
            return None;
        }
        let forwarded = self.reads.forwarded.as_deref();
        let mut filter = forwarded.unwrap_or(&SlotFilter::EMPTY).clone();
        for batch in &self.reads.local {
            filter.add_reads(&batch.reads);
        }
        let mut follows_write = self.follows_entry;
        for commands in commands_of_batches(&self.payload)? {
            filter.add_commands(commands, |bytes, header, spans| {
                match std::mem::replace(&mut follows_write, true) {
                    true => depends_on_expiry(bytes, header, spans),
                    false => may_renew(bytes, header, spans),
                }
            });
        }
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::ExpiryOvertakesWrite) {
            filter = SlotFilter::EMPTY;
            commands_of_batches(&self.payload)?.for_each(|one| filter.add_commands(one, may_renew));
        }
        (filter != SlotFilter::EMPTY).then(|| Box::new(filter))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::command::resolve;
    use crate::net::resp::OwnedArgs;

    pub fn encode(line: &str) -> Vec<u8> {
        let (words, mut bytes) = (OwnedArgs::new(line.split(' ')), Vec::new());
        let id = resolve(words.args()).unwrap().id;
        mutation::write(&mut bytes, id, mutation::NO_SINGLE_SLOT, 0, words.args());
        bytes
    }

    #[test]
    fn a_read_conflicts_with_earlier_writes_that_can_renew_its_keys() {
        for (write, read, conflicts) in [
            ("PEXPIRE a 9", "GET a", true),
            ("PEXPIRE a 9", "MGET b a", true),
            ("PEXPIRE a 9", "SCAN 0", true),
            ("PEXPIRE a 9", "EVAL_RO x 0", true),
            ("PEXPIRE a 9", "GET b", false),
            ("PEXPIRE a 9", "DBSIZE", false),
            ("SET a 1 PX 9 xx", "TTL a", true),
            ("SET a 1 PX 9 NX", "TTL a", false),
            ("SET a get", "GET a", false),
            ("RPUSH a 1", "KEYS *", false),
            ("LMOVE a b LEFT LEFT", "LLEN a", true),
            ("HPERSIST a FIELDS 1 f", "HGET a f", true),
            ("EVAL x 1 b", "GET a", true),
        ] {
            let payload = entry::of_internal_commands(&encode(write), 5);
            let renewals = Renewals::new(payload, PipelinedReads::default(), false);
            let slots = SlotFilter::of_reads(&encode(read));
            assert_eq!(
                renewals.conflict_with(6, || &slots),
                conflicts,
                "{write}, {read}"
            );
            assert!(!renewals.conflict_with(5, || &slots));
        }
    }

    #[test]
    fn a_read_conflicts_with_a_command_that_finds_its_key_alive_after_another_write() {
        let slots = SlotFilter::of_reads(&encode("GET a"));
        let conflicts = |lines: &[&str], reads, follows_entry| {
            let commands = Vec::from_iter(lines.iter().flat_map(|line| encode(line)));
            let payload = entry::of_internal_commands(&commands, 5);
            Renewals::new(payload, reads, follows_entry).conflict_with(6, || &slots)
        };
        for (write, expected) in [
            ("DELEX a IFEQ 1", true),
            ("DEL a", true),
            ("INCR a", true),
            ("SET a 1 NX", true),
            ("SET a 1 KEEPTTL", true),
            ("SET a 1 PX 9", false),
            ("MSET a 1", false),
            ("INCR c", false),
        ] {
            let none = PipelinedReads::default;
            assert!(!conflicts(&[write, "SET b 1"], none(), false), "{write}");
            assert_eq!(conflicts(&["SET b 1", write], none(), false), expected);
            assert_eq!(conflicts(&[write], none(), true), expected, "{write}");
        }
        let local = PipelinedReads {
            local: vec![Arc::new(BatchOrigin {
                reads: encode("EXISTS a"),
                ..BatchOrigin::default()
            })],
            forwarded: None,
        };
        let forwarded = PipelinedReads {
            local: Vec::new(),
            forwarded: Some(Box::new(slots.clone())),
        };
        for reads in [local, forwarded] {
            assert!(conflicts(&["SET b 1"], reads, false));
        }
    }

    #[test]
    fn filters_round_trip() {
        let some = SlotFilter::of_reads(&encode("MGET a b c"));
        for (filter, words) in [(SlotFilter::EMPTY, 1), (some, 3), (SlotFilter::ALL, 65)] {
            let mut bytes = Vec::new();
            filter.encode(&mut bytes);
            assert_eq!(bytes.len(), 8 * words);
            assert_eq!(SlotFilter::decode(&bytes[..bytes.len() - 1]), None);
            assert_eq!(SlotFilter::decode(&bytes), Some(filter));
        }
    }
}
