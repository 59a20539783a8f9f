//! Appends clients' writes to this core's current batch. A batch collects the writes of one event-loop iteration, and
//! is submitted to the Raft log as a unit.

pub(super) mod wakeups;

use crate::base::config::Durability;
use crate::base::error::Unavailable;
use crate::catalog::Catalog;
use crate::client::{Client, Flow, Request, encode_client_command};
use crate::command::{
    CACHE_SCRIPT_ID, Flags, Group, Route, Spec, durability_floor, has_uncached_script,
    is_replicaof_command, mutation,
};
use crate::features::pubsub::Scripts;
use crate::net::resp::Args;
use crate::node::core::engine::Engine;
use crate::node::core::pop_tracker::PopTracker;
use crate::node::order::submission::internal_caller;
use crate::node::raft_status::RaftRole;
use crate::shard::{Caller, CallerPath};

use super::dispatch::ShardTarget;
use super::reserve::reserve_memory;
use super::scope::multi_shard_header_slot;

impl Engine {
    /// Appends a client's write to the current batch.
    #[inline]
    pub(super) fn write(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
        durability: Option<Durability>,
    ) -> Flow {
        let Request { id, spec, args, .. } = request;
        if !self.writes.has_capacity_for_client_write() || client.has_remote_request_in_flight() {
            return Flow::Retry;
        }
        let slot = match self.shard_target(request) {
            _ if matches!(spec.route, Route::WriteAll(_)) => {
                multi_shard_header_slot(self, client, spec)
            }
            ShardTarget::One(slot, _) => slot,
            ShardTarget::Many => mutation::NO_SINGLE_SLOT,
        };
        if spec.group == Group::Scripting
            && !self.count_subscribers(client, id, Scripts::Single(spec, args))
            || !reserve_memory(self, client, request)
        {
            return Flow::Retry;
        }
        match spec.flags.has(Flags::POP) {
            true => self.push_tracked_write(client, request, slot, durability),
            false => self.push_write(client, id, spec.id, slot, args, durability),
        }
        if is_replicaof_command(spec) {
            // It takes effect with the next entry, so a pipelined request must not share its own.
            client.hold_requests_until_answered();
        }
        Flow::Continue
    }

    #[inline]
    pub(super) fn push_write(
        &mut self,
        client: &mut Client,
        id: u64,
        command: u16,
        slot: u16,
        args: Args<'_>,
        durability: Option<Durability>,
    ) {
        let Some((caller, sync)) = self.reserve_write(client, id, command, args, durability) else {
            return;
        };
        let db = client.session.db;
        let is_memory_full = self.is_memory_full();
        self.writes.push(caller, sync, |commands| {
            let start = commands.len();
            encode_client_command(client, &self.catalog, commands, (command, slot, db), args);
            if is_memory_full {
                mutation::set_memory_full(&mut commands[start..]);
            }
        });
    }

    /// Like [`Engine::push_write`], for a pop or a blocking write, which the pop tracker follows.
    #[inline(never)]
    pub(super) fn push_tracked_write(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
        slot: u16,
        durability: Option<Durability>,
    ) {
        let Request { id, spec, args, .. } = request;
        if let Some((caller, sync)) = self.reserve_write(client, id, spec.id, args, durability) {
            let (pops, catalog) = (&mut self.outbox.pops, &self.catalog);
            self.writes.push(caller, sync, |commands| {
                let to = (client, &caller);
                encode_tracked(pops, catalog, to, (request, durability), slot, commands)
            });
        }
    }

    /// Makes room for a write in the batch and among its client's replies. Returns its caller and whether it needs an
    /// fsync, or `None` if it was refused.
    #[inline]
    fn reserve_write(
        &mut self,
        client: &mut Client,
        id: u64,
        command: u16,
        args: Args<'_>,
        durability: Option<Durability>,
    ) -> Option<(Caller, bool)> {
        // A request must join the batch that `must_wait_for_earlier_batch` has checked.
        if self.writes.would_overflow(args.wire_len())
            && self.may_join_batch(client, self.writes.batch_number() + 1)
        {
            self.submit_batch();
        }
        let level = self.write_durability(command, durability);
        let Some(needs_all_voters) = self.prepare_batch(level) else {
            client.reply_error(Unavailable::NoReplicas);
            return None;
        };
        client.last_write_batch = self.writes.batch_number();
        client.session.is_last_write_eventual = false;
        let seq = match needs_all_voters {
            true => client.reserve_reply_held_for_all_voters(),
            false => client.reserve_ordered_reply(),
        };
        client.order.on_batched(client.last_write_batch, seq);
        let caller = Caller {
            is_read: false,
            path: CallerPath::Ordered,
            ..client.caller(self.core, id, seq)
        };
        Some((caller, level >= Durability::High))
    }

    /// The durability level of `command`: the `requested` or default one, raised to the command's minimum.
    #[inline]
    pub(super) fn write_durability(
        &self,
        command: u16,
        requested: Option<Durability>,
    ) -> Durability {
        let floor = durability_floor(command, self.catalog.min_durability());
        requested
            .unwrap_or(self.default_guarantees.durability)
            .max(floor)
    }

    /// The durability level of an ordinary write to keys: the `requested` or default one, raised to the cluster's
    /// `min-durability`. No per-command minimum applies.
    pub(super) fn keyspace_write_durability(&self, requested: Option<Durability>) -> Durability {
        let level = requested.unwrap_or(self.default_guarantees.durability);
        level.max(self.catalog.min_durability())
    }

    /// Makes the current batch suitable for a write at durability `level`. Returns whether the batch's replies are held
    /// until every voter has it, or `None` if that is required but a voter is known to be unreachable.
    #[inline]
    pub(in crate::node) fn prepare_batch(&mut self, level: Durability) -> Option<bool> {
        let needs_all_voters = self.needs_all_voters(level);
        (needs_all_voters == self.writes.requires_all_voters()
            || self.start_batch(needs_all_voters))
        .then_some(needs_all_voters)
    }

    #[inline]
    fn needs_all_voters(&self, level: Durability) -> bool {
        level == Durability::All && self.status.raft.role != RaftRole::Standalone
    }

    /// Whether a request for the local group must wait for its connection's requests in an earlier batch.
    #[inline]
    pub(super) fn must_wait_for_earlier_batch(
        &self,
        client: &Client,
        (writes, durability): (bool, Option<Durability>),
    ) -> bool {
        if !self.outbox.routing.expects_locks {
            return false;
        }
        let starts_batch = self.writes.would_overflow(0)
            || writes
                && self.needs_all_voters(self.keyspace_write_durability(durability))
                    != self.writes.requires_all_voters();
        !self.may_join_batch(client, self.writes.batch_number() + u64::from(starts_batch))
    }

    #[inline]
    fn may_join_batch(&self, client: &Client, number: u64) -> bool {
        !self.outbox.routing.expects_locks
            || client.order.may_join_batch(number, client.in_flight())
    }

    /// Starts a new batch, whose replies are held until every voter has it if `needs_all_voters` is set. Writes at
    /// durability `all` get batches of their own, because the leader rejects such a batch if a voter is unreachable.
    /// Returns false if a voter is already known to be unreachable.
    #[cold]
    fn start_batch(&mut self, needs_all_voters: bool) -> bool {
        if needs_all_voters && self.status.degraded.voters_missing {
            return false;
        }
        if self.writes.has_writes() {
            self.submit_batch();
        }
        self.writes.set_requires_all_voters(needs_all_voters);
        true
    }

    /// Caches the script of an `EVAL_RO` on every shard, so that `EVALSHA_RO` finds it later.
    /// Returns whether it added a command to the batch for that.
    #[cold]
    pub(super) fn cache_script(&mut self, spec: &Spec, args: Args<'_>) -> bool {
        let is_new = self.has_capacity() && has_uncached_script(&self.catalog, spec, args);
        if is_new {
            self.writes.set_barrier();
            self.writes
                .push(internal_caller(self.core), false, |commands| {
                    let body = args.get(1);
                    mutation::write_slices(
                        commands,
                        CACHE_SCRIPT_ID,
                        mutation::NO_SINGLE_SLOT,
                        0,
                        &[body],
                    );
                });
        }
        is_new
    }
}

/// Appends a request to `commands`, with `slot` in its header, and has the pop tracker follow it.
#[inline]
pub(super) fn encode_tracked(
    tracker: &mut PopTracker,
    catalog: &Catalog,
    (client, caller): (&mut Client, &Caller),
    (Request { spec, args, .. }, durability): (Request<'_>, Option<Durability>),
    slot: u16,
    commands: &mut Vec<u8>,
) {
    let (start, header) = (commands.len(), (spec.id, slot, client.session.db));
    encode_client_command(client, catalog, commands, header, args);
    tracker.track(
        (client, caller),
        (spec, durability),
        (commands, start),
        catalog,
    );
}
