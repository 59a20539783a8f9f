//! Reclaims memory: expiry, eviction and defragmentation.
//!
//! The leader's shards choose the keys, and the log removes them. Followers report their clients' reads to the leader,
//! for the LRU and LFU policies.

use crate::client::Commands;
use crate::command::{EXPIRE, TOUCH, mutation};
use crate::keyspace::Victims;
use crate::limits::{DATABASES, HOLES_BYTES_MIN};
use crate::node::core::engine::Engine;
use crate::node::core::message::Message;
use crate::node::order::submission::nobodys;
use crate::node::raft_status::Authority;
use crate::rt::memory;
use crate::shard::{Caller, Shard};
use crate::slot::{SLOTS, shard_of, slot_of};

/// Holes are looked for where they are more than so large a part of what is in use: 1 in 16.
const HOLES_SHARE_MIN: u64 = 16;

impl Engine {
    /// Raft core: has the shards look, where memory runs short. Once a turn.
    pub(super) fn look_for_room(&mut self) {
        let Some(raft) = &self.raft else { return };
        let may = self.startup.is_serving && self.stand.standing.leads() && !self.is_paused();
        let Some(bytes) = raft.sequencer.wants_victims().filter(|_| may) else {
            return;
        };
        let shards = self.layout.shards;
        raft.sequencer.ask_for_victims(shards);
        for shard in 0..shards {
            let wanted = bytes.div_ceil(shards as u64);
            let message = Message::FindVictims(wanted);
            self.out.send(self.layout.core_of(shard), message);
        }
    }

    /// Moves keys together where holes between them take much memory.
    #[inline]
    pub(super) fn fill_holes(&mut self, parts: usize) {
        let wasted = memory::wasted();
        if wasted > HOLES_BYTES_MIN
            && wasted > memory::in_use() / HOLES_SHARE_MIN
            && let Some(shard) = &mut self.shard
        {
            shard.compact(self.now_ms, parts);
        }
    }

    /// The maintenance that had to wait while the keyspace was lent. The next command may lend it again at once.
    pub(super) fn catch_up_maintenance(&mut self) {
        self.publish_memory();
        if let Some(bytes) = self.left.eviction_bytes.take() {
            self.find_victims(bytes);
        }
        self.expire_logged();
        self.scan_slot();
        self.drop_turn();
        self.fill_holes(1);
    }

    /// Looks for keys that may go, and tells the Raft core.
    pub(super) fn find_victims(&mut self, bytes: u64) {
        if self.shard.as_ref().is_some_and(Shard::is_lent) {
            *self.left.eviction_bytes.get_or_insert(0) += bytes;
            return;
        }
        // The Raft core must see the earlier evictions before it gets more candidates.
        self.publish_memory();
        let found = self
            .shard
            .as_mut()
            .map(|shard| shard.find_victims(bytes, self.now_ms));
        let message = Message::Victims(found.unwrap_or_default().into());
        self.out.send(self.layout.raft_core, message);
    }

    /// Has accesses recorded as the policy needs them, and on a follower tells the leader of reads. About ten
    /// times a second.
    pub(super) fn report_reads(&mut self) {
        let follows = matches!(self.stand.standing.authority, Authority::Follower { .. });
        if let Some(shard) = &mut self.shard {
            shard.record_accesses();
            let mut commands = Vec::new();
            for (db, key) in shard.take_reads(follows) {
                mutation::write_slices(&mut commands, TOUCH, slot_of(&key), db, &[&key]);
            }
            if follows && !commands.is_empty() {
                self.out
                    .send(self.layout.raft_core, Message::Touched(commands));
            }
        }
        self.take_touches();
    }

    /// Raft core of a follower: tells the leader what clients have read.
    pub(super) fn tell_touches(&self, commands: &[u8]) {
        let cluster = self.raft.as_ref().and_then(|raft| raft.cluster.as_ref());
        if let Some(cluster) = cluster {
            cluster.rpc.tell_touches(commands);
        }
    }

    /// Raft core: has the shards note what followers' clients have read.
    fn take_touches(&mut self) {
        let cluster = self.raft.as_ref().and_then(|raft| raft.cluster.as_ref());
        let heard = cluster.map(|cluster| cluster.rpc.touches.take());
        let mut reads: Vec<Commands> = (0..self.layout.cores)
            .map(|_| Commands::default())
            .collect();
        for commands in heard.unwrap_or_default() {
            let mut rest = &commands[..];
            while let Some(head) = mutation::head(rest) {
                let (command, others) = rest.split_at(head.length);
                rest = others;
                if head.id != TOUCH || head.db as usize >= DATABASES {
                    // Not one of these: whoever sent it speaks something else.
                    break;
                }
                let shard = shard_of(head.slot.min(SLOTS as u16 - 1), self.layout.shards);
                let reads = &mut reads[self.layout.core_of(shard)];
                reads.commands.extend_from_slice(command);
                reads.callers.push(Caller {
                    read: true,
                    ..nobodys(self.core)
                });
            }
        }
        for (core, reads) in reads.into_iter().enumerate() {
            if !reads.callers.is_empty() {
                self.out.send(core, Message::Reads(reads.into()));
            }
        }
    }

    /// Raft core: takes what a shard has found.
    pub(super) fn take_victims(&mut self, victims: Victims) {
        if let Some(raft) = &self.raft {
            raft.sequencer.add_victims(victims);
        }
    }

    /// Proposes the removal of keys that are past their expiry: one batch at a time, so that
    /// requests and heartbeats have their turns in between, however many are due. Answers whether
    /// there were any.
    pub fn expire_turn(&mut self) -> bool {
        let is_busy = self.eventual.is_on() && self.eventual().maintain();
        self.expire_logged() | is_busy
    }

    fn expire_logged(&mut self) -> bool {
        // The leader alone decides what is due, by its clock; of a server that is followed, that one does.
        let may =
            self.left.removals.are_due() && self.startup.is_serving && !self.catalog.follows();
        if !may || !self.leads() || !self.has_room() || self.is_paused() {
            return false;
        }
        if self.shard.as_ref().is_some_and(Shard::is_lent) {
            return false;
        }
        let number = self.writes.number();
        let (any, more) = self.propose_expired();
        self.left.removals.proposed(any.then_some(number), more);
        any || more
    }

    /// Puts the removal of keys that are past their expiry into the batch. Answers whether there
    /// were any, and whether there may be more.
    pub fn propose_expired(&mut self) -> (bool, bool) {
        let Some(shard) = &mut self.shard else {
            return (false, false);
        };
        let commands = self.metrics.counters.commands_processed;
        let (mut looks, mut any) = (self.left.removals.budget(commands), false);
        for db in 0..DATABASES {
            let database = shard.keyspace_mut().db_mut(db);
            for key in database.take_due(self.now_ms, &mut looks) {
                any = true;
                let key = key.bytes().unwrap_or_default();
                self.writes.push(nobodys(self.core), false, |commands| {
                    mutation::write_slices(commands, EXPIRE, slot_of(key), db as u8, &[key]);
                });
            }
        }
        (any, looks == 0)
    }
}
