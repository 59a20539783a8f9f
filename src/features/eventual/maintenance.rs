//! A core's background work on its replica of the eventually consistent databases: key expiry, eviction, tombstone
//! garbage collection, pushing changed keys to other nodes, and serving those nodes' sync requests.

use std::cell::RefCell;
use std::rc::Rc;

use crate::base::clock;
use crate::base::limits::{
    EVENTUAL_BACKLOG_MEMORY_DIVISOR, EVENTUAL_HEARTBEAT_MS, EVENTUAL_MEMORY_RESERVE_DIVISOR,
    EVENTUAL_REPLICATION_STEP_BYTES, EVENTUAL_TOMBSTONE_BYTES_MAX,
    EVENTUAL_TOMBSTONE_MEMORY_DIVISOR, EXPIRE_SCAN_KEYS,
};
use crate::client::INTERNAL_CLIENT;
use crate::rt::memory;

use super::databases::EventualRunner;
use super::host::{Host, Message, ReplicaRequest, ResponseJoin};
use super::merging::SyncRequest;
use super::model::Stamp;
use super::sync::CoreChanges;

/// Eviction starts when less than `maxmemory` divided by this is free. Thus the keys of eventually consistent databases
/// are evicted before Raft-replicated keys.
const EVICTION_HEADROOM_DIVISOR: u64 = 64;

impl<H: Host> EventualRunner<'_, H> {
    /// Does a bounded amount of expiry, eviction and pushing of changed keys. Called once per event-loop iteration.
    /// Returns whether work remains.
    pub fn run_maintenance(&mut self) -> bool {
        let now_ms = self.now_ms;
        let (events, mut budget) = (self.host.wanted_events(), EXPIRE_SCAN_KEYS);
        let limit = self.config.memory_bytes_max(memory::total_bytes());
        let in_use = self.host.used_bytes(|| self.state.stats().bytes);
        let is_nearly_full = limit > 0 && in_use > limit - limit / EVICTION_HEADROOM_DIVISOR;
        let lowest_limit = self.state.lowest_limit(limit);
        self.update_backlog(lowest_limit);
        let Some(replica) = &mut self.state.replica else {
            return false;
        };
        let share = lowest_limit.unwrap_or(u64::MAX) / EVENTUAL_TOMBSTONE_MEMORY_DIVISOR;
        let tombstone_bytes = (share as usize).min(EVENTUAL_TOMBSTONE_BYTES_MAX);
        replica.set_tombstone_budget(tombstone_bytes, is_nearly_full);
        let is_collecting = replica.collect_tombstones(now_ms);
        let mut changes = replica.expire(now_ms, &mut budget, events);
        let (swept, is_sweeping) = replica.sweep(now_ms, events);
        changes.extend(swept);
        self.host.notify_changes(&changes);
        self.state.is_memory_full = false;
        let is_evicting = limit > 0 && self.evict(limit, in_use);
        let is_push_due = clock::monotonic_ms() >= self.state.next_push_ms;
        let has_unsent = is_push_due && self.send_changed_keys();
        budget == 0 || is_collecting || is_sweeping || is_evicting || has_unsent
    }

    /// Decides whether the node is overrun by tombstones.
    fn update_backlog(&mut self, lowest_limit: Option<u64>) {
        let memory_bytes = lowest_limit.unwrap_or_else(memory::total_bytes);
        self.state.smallest_memory_bytes = memory_bytes;
        let bytes_max = (memory_bytes / EVENTUAL_BACKLOG_MEMORY_DIVISOR) as usize;
        let replica = self.state.replica.as_ref();
        let bytes = replica.map_or(0, |replica| replica.collector.backlog_bytes());
        self.state.set_backlog(bytes, bytes_max);
    }

    /// Evicts the oldest keys, if memory is short and `maxmemory-policy` allows it. Returns whether any was freed.
    fn evict(&mut self, limit: u64, in_use: u64) -> bool {
        let (policy, shards) = (self.catalog.eviction().policy, self.state.layout.shards);
        let Some(replica) = &mut self.state.replica else {
            return false;
        };
        let for_node = |bytes: usize| (bytes * shards) as u64;
        let is_volatile = policy.is_some_and(|policy| policy.volatile);
        let (spare, excess) = (
            replica.collector.spare_bytes,
            replica.collector.excess_bytes,
        );
        let backlog_max = limit / EVENTUAL_BACKLOG_MEMORY_DIVISOR;
        let with_backlog_max =
            (in_use + for_node(spare) + backlog_max).saturating_sub(for_node(excess));
        let counted = match replica.has_peers {
            // Each evicted key leaves a tombstone, which must not cause the next eviction.
            true if is_volatile => with_backlog_max,
            // Without a bound on the tombstones, they would displace all keys.
            true if !replica.peers_read_history => with_backlog_max.min(in_use),
            _ => in_use,
        };
        let headroom = limit / EVICTION_HEADROOM_DIVISOR;
        let wanted = counted.saturating_sub(limit - headroom);
        if wanted == 0 || is_volatile && for_node(excess) > backlog_max && replica.has_small_keys()
        {
            // A backlog ends by itself, and delays the writes meanwhile.
            self.state.is_memory_full =
                in_use > limit + for_node(replica.collector.backlog_bytes());
            return false;
        }
        if policy.is_some()
            && for_node(replica.stats().bytes) <= limit / EVENTUAL_MEMORY_RESERVE_DIVISOR
        {
            // Raft-replicated keys use most of the memory, so let those be evicted instead.
            return false;
        }
        let (share, events) = (
            wanted.min(headroom) / shards as u64 + 1,
            self.host.wanted_events(),
        );
        let evicted = policy.map(|_| replica.evict(share, is_volatile, self.now_ms, events));
        let freed = evicted.as_ref().map_or(0, |(_, freed)| *freed);
        self.state.is_memory_full = freed == 0 && in_use > limit;
        if let Some((changes, _)) = evicted {
            self.host.notify_changes(&changes);
        }
        freed > 0
    }

    /// Sends a batch of changed keys to the core that runs Raft, which pushes them to the other nodes. Returns whether
    /// the next batch is due at once, and not after `eventual-sync-ms`.
    fn send_changed_keys(&mut self) -> bool {
        let has_peers = self.state.status.has_peers;
        let Some(replica) = self.state.replica.as_mut().filter(|_| has_peers) else {
            return false;
        };
        let mut records = Vec::new();
        let mut has_floors = std::mem::take(&mut replica.has_new_floor);
        // A round sends the keys that had changed when it started.
        if replica.unsent_keys.is_empty() {
            self.state.round_start = Stamp::from_unix_ms(self.now_ms);
        }
        let has_more = replica.encode_changed_keys(EVENTUAL_REPLICATION_STEP_BYTES, &mut records);
        if !has_more {
            let monotonic_ms = clock::monotonic_ms();
            let interval_ms = match self.state.is_overrun {
                true => self.config.eventual_sync_ms().min(EVENTUAL_HEARTBEAT_MS),
                false => self.config.eventual_sync_ms(),
            };
            self.state.next_push_ms = monotonic_ms + interval_ms;
            // Resend each database's floor (the timestamp up to which it was flushed or evicted) once per heartbeat
            // interval, in case a peer has missed it.
            has_floors |= monotonic_ms / EVENTUAL_HEARTBEAT_MS
                != self.state.next_push_ms / EVENTUAL_HEARTBEAT_MS;
        }
        if has_floors {
            replica.encode_floors(&mut records);
        }
        let changed = CoreChanges {
            records,
            purge_watermark: replica.purge_watermark,
            sent_until: match has_more {
                true => Stamp::default(),
                false => self.state.round_start,
            },
            needs_comparison: replica.collector.needs_comparison(),
            is_over_budget: replica.collector.excess_bytes > 0,
            is_memory_full: self.state.is_memory_full,
            is_overrun: self.state.is_overrun,
        };
        let message = Message::ChangedKeys(changed.into());
        self.host.send(self.state.layout.raft_core, message);
        has_more
    }

    /// Serves a sync request from this core's replica.
    pub(super) fn serve_sync_request(&mut self, request: &SyncRequest) -> Vec<u8> {
        let now_ms = self.now_ms;
        let mut response = Vec::new();
        let Some(replica) = &mut self.state.replica else {
            return response;
        };
        match request {
            SyncRequest::ListSummaries(slice, since) => {
                replica.list_summaries(*slice, *since, now_ms, &mut response)
            }
            SyncRequest::FetchRecords(positions) => replica.fetch_records(positions, &mut response),
            SyncRequest::PushChanges => {
                replica.has_new_floor = true;
                self.send_changed_keys();
                let replica = self.state.replica.as_ref();
                response.extend(
                    replica
                        .is_some_and(|one| one.has_changed_keys())
                        .then_some(1),
                );
            }
            SyncRequest::MergeRecords(records, sender_current_until) => {
                self.merge(records, *sender_current_until);
            }
        }
        response
    }

    /// Merges the records of a peer, which has all deletes up to `sender_current_until`.
    fn merge(&mut self, records: &[u8], sender_current_until: Stamp) {
        let (now_ms, replica) = (self.now_ms, self.state.replica.as_ref());
        let records = match replica.map(|replica| replica.decode_records(records)) {
            Some(Ok(records)) => records,
            Some(Err(error)) => {
                return tracing::error!(
                    "eventual databases: malformed record from a peer: {}",
                    error.0
                );
            }
            None => return,
        };
        let all = records.iter().map(|record| record.state.stamps);
        let stamps = all.map(|one| (one.newest_stamp.max(one.write_stamp)).unless_ahead_of(now_ms));
        // A merge may add a delete just after those timestamps or after an expiry, and then an expiry change.
        let newest = (stamps.fold(Stamp::from_unix_ms(now_ms), Stamp::max).next()).next();
        self.take_turn(|_| newest);
        if let Some(replica) = &mut self.state.replica {
            let events = self.host.wanted_events();
            let changes = replica.merge_records(records, sender_current_until, now_ms, events);
            self.host.notify_changes(&changes);
        }
    }

    /// On the core that runs Raft: forwards the pending sync requests to all cores, and gathers their responses.
    pub fn serve_peer_sync_requests(&mut self) {
        let Some(sync) = &self.state.sync else { return };
        for (request, response) in sync.take_requests() {
            let join = ResponseJoin::PeerSync(Rc::new(RefCell::new(Some(response))));
            let requests = (0..self.state.layout.cores)
                .map(|core| (core, ReplicaRequest::PeerSync(request.clone())));
            self.host
                .scatter((INTERNAL_CLIENT, 0), join, None, requests.collect());
        }
    }
}
