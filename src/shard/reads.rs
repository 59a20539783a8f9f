//! Direct reads, which bypass the log. Such a read waits until the shard has passed its *fence*: the id of the last
//! *delivery* (a committed entry, or ordered reads) that must be applied first, so that writes appear in log order
//! (`router.rs`). A read also waits while any of its slots is *lent* to another shard for a cross-shard command. It goes
//! through the log's order after all if it meets an expired key that a write in flight could renew.
//!
//! A read that may see more than the state at its [`ReadStart`] is answered as *late*, so that its connection repeats the
//! reads behind it (`client/direct_reads.rs`).

use crate::base::key_version::Version;
use crate::command::{Group, KeyScope, Spec, for_each_db_key, mutation, observes_expiry};
use crate::data::keyspace::Database;
use crate::net::resp::Args;

use super::delivery::{Caller, CallerPath};
use super::execute::{Command, Host};
use super::ownership::{Decline, placement_of};
use super::worker::Shard;

/// The state that a direct read was sent at. No read that is sent later can see an earlier one.
#[derive(Debug, Clone, Copy, Default)]
pub struct ReadStart {
    /// The log index that had been routed to the shards.
    index: u64,
    now_ms: u64,
}

/// A direct read that waits for a fence or a lent slot.
pub(super) struct DeferredRead {
    caller: Caller,
    bytes: Vec<u8>,
    start: ReadStart,
    now_ms: u64,
}

impl Shard {
    /// The start of the direct reads that this shard's core sends now.
    #[inline]
    pub fn read_start(&self, now_ms: u64) -> ReadStart {
        ReadStart {
            index: self.fences.routed_index(),
            now_ms,
        }
    }

    /// Whether a new read must wait for a delivery, or queue behind earlier reads that are still waiting for one.
    #[inline]
    pub fn must_wait_for_fence(&self) -> bool {
        self.fences.get(self.id) > self.finished_delivery_id || !self.fenced_reads.is_empty()
    }

    /// The id of the delivery that a read which starts now must wait for.
    pub fn fence(&self) -> u64 {
        self.fences.get(self.id)
    }

    pub fn has_passed_fence(&self, fence: u64) -> bool {
        fence <= self.finished_delivery_id
    }

    /// Whether this shard's core may send a linearizable read directly to a shard: its catalog is that of the routed
    /// log. A node's only shard has no fence, so it must have applied all of that log.
    #[inline]
    pub fn is_current_for_direct_reads(&self) -> bool {
        match self.fences.catalog() {
            Some(fence) => self.has_passed_fence(fence),
            None => self.backlog() == 0,
        }
    }

    /// Defers a read until the shard has passed its current fence. Call it only if [`Shard::must_wait_for_fence`].
    pub fn defer_read_until_fence(
        &mut self,
        caller: Caller,
        bytes: Vec<u8>,
        start: ReadStart,
        now_ms: u64,
    ) {
        let read = DeferredRead {
            caller,
            bytes,
            start,
            now_ms,
        };
        self.fenced_reads
            .push_back((self.fences.get(self.id), read));
    }

    /// Runs a direct read immediately, or defers it until its fence is passed and none of its slots is lent.
    pub fn read(
        &mut self,
        caller: Caller,
        bytes: &[u8],
        (start, now_ms): (ReadStart, u64),
        host: &mut impl Host,
    ) {
        let now_ms = now_ms.max(start.now_ms);
        match self.must_wait_for_fence() {
            true => self.defer_read_until_fence(caller, bytes.to_vec(), start, now_ms),
            false => self.read_past_fence(caller, bytes, (start, now_ms), host),
        }
    }

    /// Whether the reply to a read can differ from the one at `start`.
    #[inline]
    fn may_differ_from_start(&self, read: &Command<'_>, start: ReadStart) -> bool {
        let database = self.keyspace.db(read.header.db.into());
        let may_be_written = self.fences.routed_index() != start.index;
        let may_have_expired = read.now_ms > start.now_ms && database.has_expiries();
        if !may_be_written && !may_have_expired {
            return false;
        }
        // The state of a consumer group changes without the key's version.
        let has_version = read.spec.is_single_key() && read.spec.group != Group::Stream;
        let Some(key) = mutation::first_argument(read.bytes).filter(|_| has_version) else {
            return true;
        };
        may_be_written && Version(database.version_of(key, read.now_ms)).index() > start.index
            || may_have_expired && database.has_expired_since(key, start.now_ms, read.now_ms)
    }

    /// Whether a read at `now_ms` might find a key or field expired that an entry in flight will find alive.
    #[inline]
    pub fn may_see_tentative_expiry(
        &self,
        spec: &Spec,
        db: u8,
        args: Args<'_>,
        now_ms: u64,
    ) -> bool {
        let database = self.keyspace.db(db.into());
        if spec.is_single_key() {
            return database.has_expiries()
                && now_ms > self.applied_ms
                && database.has_expired_since(args.get(1), self.applied_ms, now_ms);
        }
        now_ms > self.applied_ms && self.may_any_key_have_expired(spec, db, args, now_ms)
    }

    fn may_any_key_have_expired(&self, spec: &Spec, db: u8, args: Args<'_>, now_ms: u64) -> bool {
        if !observes_expiry(spec) || !self.keyspace.databases().any(Database::has_expiries) {
            return false;
        }
        let mut has_expired = false;
        let scope = for_each_db_key(&self.catalog, spec, db, args, &mut |db, key| {
            let database = self.keyspace.db(db.into());
            has_expired |= database.has_expired_since(key, self.applied_ms, now_ms);
        });
        has_expired || scope > KeyScope::Named
    }

    /// [`Shard::may_see_tentative_expiry`] for an encoded read.
    #[inline]
    fn must_read_in_log_order(&mut self, read: &Command<'_>) -> bool {
        let db = read.header.db;
        if read.spec.is_single_key() && !self.keyspace.db(db.into()).has_expiries() {
            return false;
        }
        let mut spans = std::mem::take(&mut self.spans);
        let is_tentative = mutation::parse_args(read.bytes, read.header, &mut spans)
            .is_some_and(|args| self.may_see_tentative_expiry(read.spec, db, args, read.now_ms));
        self.spans = spans;
        is_tentative
    }

    /// Runs the reads whose fence the shard has passed.
    #[inline]
    pub(super) fn run_fenced_reads(&mut self, host: &mut impl Host) {
        while let Some((fence, _)) = self.fenced_reads.front()
            && *fence <= self.finished_delivery_id
            && let Some((_, read)) = self.fenced_reads.pop_front()
        {
            self.read_past_fence(read.caller, &read.bytes, (read.start, read.now_ms), host);
        }
    }

    /// Runs the reads that were waiting for lent slots, if those have been returned.
    pub(super) fn run_reads_awaiting_lent_slots(&mut self, now_ms: u64, host: &mut impl Host) {
        for _ in 0..self.held_reads.len() {
            if let Some(read) = self.held_reads.pop_front() {
                self.read_past_fence(read.caller, &read.bytes, (read.start, now_ms), host);
            }
        }
    }

    #[inline]
    fn read_past_fence(
        &mut self,
        caller: Caller,
        bytes: &[u8],
        (start, now_ms): (ReadStart, u64),
        host: &mut impl Host,
    ) {
        if !self.can_read_any_key() && self.touches_lent_slot(bytes) {
            self.held_reads.push_back(DeferredRead {
                caller,
                bytes: bytes.to_vec(),
                // Later reads overtake it on this shard, where no fence keeps them from missing what it sees.
                start: ReadStart { index: 0, ..start },
                now_ms,
            });
            return;
        }
        let Some((header, spec)) = self.decode(bytes) else {
            return;
        };
        let late = Caller {
            path: CallerPath::Late,
            ..caller
        };
        let mut command = Command {
            spec,
            header,
            bytes,
            caller: Some(&late),
            origin: caller.origin(),
            local_batch: None,
            id: (0, 0),
            now_ms,
            seed: 0,
            is_legacy: false,
            version: 0,
        };
        if let Some(served) = self.catalog.served_slots()
            && let Some(placement) = placement_of(&command, false, &mut self.spans)
            && !served.can_run(placement)
        {
            return self.reject_or_forward(
                &command,
                Decline {
                    placement,
                    is_locked: false,
                },
                host,
            );
        }
        if self.must_read_in_log_order(&command) {
            return host.resubmit_read(caller, &bytes[..header.length]);
        }
        if !self.may_differ_from_start(&command, start) {
            command.caller = Some(&caller);
        }
        self.execute(&command, &mut [], host);
    }
}
