//! Runs one command on a shard's keyspace, and passes its reply to the shard's [`Host`].

use std::sync::Arc;

use bytes::Bytes;

use crate::base::key_version::Version;
use crate::base::metrics::Timing;
use crate::base::slot::{shard_of, slot_of};
use crate::catalog::{Catalog, Feature};
use crate::command::mutation::Trailer;
use crate::command::wait_parts::ReadyKey;
use crate::command::{
    CATALOG_CHANGE_ID, ChangeOrigin, Context, Dataset, ERROR_REPLY_ID, Fanout, Listener,
    LongScript, PermissionDenial, Renames, Rng, ScriptId, ScriptMode, Spec, Visibility, mutation,
    pops, run, user_or_deny_all,
};
use crate::data::acl::User;
use crate::data::keyspace::{Change, ChangeSink, EventSet, KeyDigest, Keyspace, ScanOrderRange};
use crate::data::value::Digest;
use crate::data::value::chunk::PopInfo;
use crate::net::resp::{Args, CommandCost, Error, Failure, Protocol, Reply, encode, encode_bulk};

use super::delivery::{BatchOrigin, Caller, DeliveredBatch, Delivery, WaiterId};
use super::loan::{LoanId, ShardMessage};
use super::ownership::{ForwardedCommand, RemoteWait};
use super::worker::Shard;

/// The shard's interface to the core (event-loop thread) that runs it. Receives the shard's replies, messages to other
/// shards, key change events and statistics.
pub trait Host: Listener {
    /// Replies to `caller` of a batch that core `origin` proposed. `write` appends the encoded reply.
    fn reply(&mut self, origin: usize, caller: &Caller, write: &mut dyn FnMut(&mut Vec<u8>));

    /// Like [`Host::reply`], for a bulk string that may be sent without copying.
    fn reply_zero_copy(&mut self, origin: usize, caller: &Caller, value: &Bytes) {
        self.reply(origin, caller, &mut |out| encode_bulk(value, out));
    }

    /// Forwards a local client's command that did not run, because its slot is locked or another Raft group serves it.
    fn forward_misrouted(&mut self, _forward: ForwardedCommand) {}

    /// Runs a direct read in log order instead.
    fn resubmit_read(&mut self, _caller: Caller, _command: &[u8]) {
        unreachable!("this host sends no direct reads of expiring keys");
    }

    /// Takes over a blocking command that this shard cannot run.
    fn hand_back_wait(&mut self, _wait: RemoteWait) {}

    /// Reports a changed key; see [`Shard::set_has_remote_waiters`].
    fn on_key_ready(&mut self, _db: u8, _key: &[u8], _ready: ReadyKey) {}

    /// The same for all keys of a database.
    fn on_database_ready(&mut self) {}

    /// Called when a split or a move changes the owner of slots.
    fn on_slots_changed(&mut self, _at: ChangeOrigin, _before: &Catalog, _after: &Catalog) {}

    /// Called when the log entry of a forced recovery (after a loss of quorum) starts a new
    /// [generation](Catalog::generation), and when a restore begins.
    fn on_new_generation(&mut self, _at: ChangeOrigin, _after: &Catalog) {}

    /// Called before commands run under a catalog that may have changed, so that its settings apply from that log
    /// position on.
    fn follow_settings(&mut self, _catalog: &Catalog) {}

    /// Sends a message to another shard.
    fn send(&mut self, shard: usize, message: ShardMessage);

    /// Called before another shard can get keys other than by [`Host::send`].
    fn before_keys_move(&mut self) {}

    /// Receives the digest (checksum) of this shard's keys in the scan range `slice`, as of log `index`. Computing it
    /// took `us` microseconds.
    fn report_digest(&mut self, index: u64, slice: ScanOrderRange, digest: Digest, us: u64);

    /// Like [`Host::report_digest`], with a digest for each key.
    fn report_key_digests(&mut self, _index: u64, _slice: ScanOrderRange, _keys: Vec<KeyDigest>) {}

    /// Sets the delivery (committed entry or ordered reads) that subsequent commands belong to, if any.
    fn set_delivery(&mut self, _delivery: Option<&Delivery>) {}

    /// Whether the work budget of this event-loop iteration is spent, so that remaining work must wait for the next
    /// one.
    fn should_yield(&self) -> bool;

    /// Charges an estimated `ns` nanoseconds of untimed work to the work budget ([`Host::should_yield`]).
    fn charge_work_ns(&mut self, _ns: u64) {}

    /// Starts timing a command. Fast commands are sampled, so only some of them are timed.
    fn start_timing(&mut self, spec: &Spec, args: Args<'_>) -> Timing;

    /// As [`Listener::on_changes`], with the command's caller.
    fn on_changes_with_caller(
        &mut self,
        _caller: Option<&Caller>,
        origin: ChangeOrigin,
        spec: &Spec,
        args: Args<'_>,
        changes: Vec<Change>,
    ) {
        self.on_changes(origin, spec, args, changes);
    }

    /// As [`Listener::on_acl_denial`], with the script's caller.
    fn on_acl_denial_with_caller(
        &mut self,
        _caller: Option<&Caller>,
        user: &User,
        denied: PermissionDenial,
        spec: &'static Spec,
        args: Args<'_>,
    ) {
        self.on_acl_denial(user, denied, spec, args);
    }

    /// As [`Listener::on_direct_read`], with the command's caller.
    fn on_direct_read_with_caller(&mut self, _caller: &Caller, _key: &[u8]) {}

    /// Records statistics for a command that ran.
    fn record_command(
        &mut self,
        spec: &Spec,
        args: Args<'_>,
        caller: Option<&Caller>,
        timing: Timing,
        reply: &Reply<'_>,
    );

    /// Records that this shard ran a subrequest: a multi-shard command restricted to this shard's keys, which are in
    /// `args`. Returns the nanoseconds that it took.
    fn record_subrequest(
        &mut self,
        _spec: &Spec,
        _args: Args<'_>,
        _caller: Option<&Caller>,
        _timing: Timing,
    ) -> u64 {
        0
    }

    /// Records statistics for the multi-shard command at the start of `bytes`. Its execution time is the sum over
    /// all shards.
    fn record_multi_shard_command(
        &mut self,
        _spec: &Spec,
        _bytes: &[u8],
        _caller: Option<&Caller>,
        _cost: CommandCost,
    ) {
    }

    /// Charges reply bytes that did not go through [`Host::reply`] to the work budget ([`Host::should_yield`]).
    fn charge_reply_bytes(&mut self, _bytes: usize) {}

    /// Reports that `caller` is now blocked on this shard, under the id `waiter`. Returns false if the client has
    /// disconnected, and must not be queued. If `retries_immediately` is set, the command is retried immediately.
    fn on_blocked(
        &mut self,
        origin: usize,
        caller: &Caller,
        waiter: WaiterId,
        retries_immediately: bool,
    ) -> bool;

    /// Reports the log index of the write that served the blocked `caller`, just before its reply.
    fn on_waiter_served(&mut self, origin: usize, caller: &Caller, index: u64);

    /// Reports the result of a `CLIENT UNBLOCK` ([`UnblockReason::Unblocked`](super::UnblockReason::Unblocked)) to
    /// `requester`.
    fn on_unblock_result(&mut self, requester: (usize, u64), was_unblocked: bool);
}

/// A command with its log position and caller.
pub(super) struct Command<'d> {
    pub spec: &'static Spec,
    pub header: mutation::MutationHeader,
    pub bytes: &'d [u8],
    pub caller: Option<&'d Caller>,
    /// The core (event-loop thread) that submitted the command.
    pub origin: usize,
    /// The node-local information about the command's batch, if this node proposed the batch.
    pub local_batch: Option<&'d BatchOrigin>,
    pub id: LoanId,
    pub now_ms: u64,
    pub seed: u64,
    /// The key version that the command's writes get, derived from its log position.
    pub version: u64,
    /// Whether the legacy release wrote the command to the log; see [`Context::is_legacy`].
    pub is_legacy: bool,
}

/// The state that a command uses besides its keyspace.
pub(super) struct ExecResources<'c> {
    /// See [`Dataset::new`].
    pub others: &'c mut [Keyspace],
    pub catalog: &'c Catalog,
    pub changed_catalog: &'c mut Option<Arc<Catalog>>,
    pub sink: &'c mut ChangeSink,
}

/// Passes the events of a command and its nested commands to the host, together with the caller.
pub(super) struct CallerListener<'h, H> {
    pub host: &'h mut H,
    pub caller: Option<&'h Caller>,
}

impl<H: Host> Listener for CallerListener<'_, H> {
    #[inline]
    fn wanted_events(&self) -> EventSet {
        self.host.wanted_events()
    }

    fn publish(&mut self, spec: &'static Spec, args: Args<'_>, fanout: Fanout) {
        self.host.publish(spec, args, fanout);
    }

    fn on_script_call(&mut self, db: u8, spec: &Spec, args: Args<'_>) {
        // Every replica runs the script, but only the client's node shows it in MONITOR.
        if self.caller.is_some_and(|caller| !caller.is_shadow()) {
            self.host.on_script_call(db, spec, args);
        }
    }

    fn on_long_script(&mut self, script: LongScript) -> Option<Error> {
        self.host.on_long_script(script)
    }

    fn on_long_script_end(&mut self, exhausted: Option<u64>) {
        self.host.on_long_script_end(exhausted);
    }

    fn on_script_growth(&mut self, script: ScriptId, added_bytes: usize) {
        self.host.on_script_growth(script, added_bytes);
    }

    fn on_cross_slot_access(&mut self) {
        self.host.on_cross_slot_access();
    }

    fn on_direct_read(&mut self, key: &[u8]) {
        if let Some(caller) = self.caller {
            self.host.on_direct_read_with_caller(caller, key);
        }
    }

    fn on_changes(
        &mut self,
        origin: ChangeOrigin,
        spec: &Spec,
        args: Args<'_>,
        changes: Vec<Change>,
    ) {
        self.host
            .on_changes_with_caller(self.caller, origin, spec, args, changes);
    }

    fn start_nested(&mut self, spec: &Spec, args: Args<'_>) -> Timing {
        self.host.start_timing(spec, args)
    }

    fn finish_nested(&mut self, spec: &Spec, args: Args<'_>, timing: Timing, reply: &Reply<'_>) {
        self.host
            .record_command(spec, args, self.caller, timing, reply);
    }

    fn on_acl_denial(
        &mut self,
        user: &User,
        denied: PermissionDenial,
        spec: &'static Spec,
        args: Args<'_>,
    ) {
        self.host
            .on_acl_denial_with_caller(self.caller, user, denied, spec, args);
    }
}

impl<'d> Command<'d> {
    /// Builds a command from a delivery. `ordinal` is its index in the delivery; `writes` is the number of writes
    /// before it in the delivery.
    #[inline]
    pub fn from_delivery(
        delivery: &Delivery,
        batch: &'d DeliveredBatch,
        (ordinal, writes): (u32, u32),
        caller: Option<&'d Caller>,
        (header, spec, bytes): (mutation::MutationHeader, &'static Spec, &'d [u8]),
    ) -> Command<'d> {
        let local = batch.local.as_deref();
        Command {
            spec,
            header,
            bytes,
            caller,
            origin: local.map_or(0, |local| local.core),
            local_batch: local,
            id: (delivery.id, ordinal),
            now_ms: delivery.now_ms,
            is_legacy: crate::base::legacy::raft::is_legacy_entry(&delivery.payload),
            seed: delivery.seed ^ u64::from(writes) << 32,
            version: Version::new(delivery.index, writes.into()).0,
        }
    }

    /// Picks the command's random generator. A read uses `shard_rng`, so that successive reads differ. A write uses
    /// `log_rng`, seeded from the log entry, so that all replicas agree.
    #[inline]
    pub fn rng<'r>(&self, shard_rng: &'r mut Rng, log_rng: &'r mut Rng) -> &'r mut Rng {
        match self.caller {
            Some(caller) if caller.is_read => shard_rng,
            _ => log_rng,
        }
    }

    /// Describes the command, which is a pop that has taken elements.
    #[inline]
    fn pop_info(
        &self,
        (id, expires_at_ms): (u64, u64),
        args: Args<'_>,
        catalog: &Catalog,
    ) -> PopInfo {
        PopInfo {
            id,
            expires_at_ms,
            version: self.version,
            popped_ms: self.now_ms,
            db: self.header.db,
            source: pops::source(self.spec, args),
            is_redelivered: catalog.redelivers_pops(),
        }
    }

    /// Builds the command's context on `keyspace`. `shard_position` is the shard's id and the number of shards.
    #[inline]
    pub fn context<'c>(
        &'c self,
        keyspace: &'c mut Keyspace,
        resources: ExecResources<'c>,
        rng: &'c mut Rng,
        shard_position: (usize, usize),
    ) -> Context<'c> {
        let user = mutation::user(self.bytes, self.header);
        Context {
            user: user.map(|name| user_or_deny_all(resources.catalog, name)),
            dataset: Dataset::new(
                keyspace,
                resources.others,
                shard_position,
                Visibility::for_command(self.spec),
            ),
            catalog: resources.catalog,
            changed_catalog: resources.changed_catalog,
            sink: resources.sink,
            db: self.header.db as usize,
            now_ms: self.now_ms,
            expiry_cutoff_ms: self.now_ms,
            version: self.version,
            rng,
            resp3: self
                .caller
                .is_some_and(|caller| caller.protocol == Protocol::Resp3),
            is_memory_full: self.header.is_memory_full,
            is_legacy: self.is_legacy,
            is_origin: self.caller.is_some_and(|caller| !caller.is_shadow()),
            is_no_touch: self.header.is_no_touch(),
            is_map_write: self.header.is_map_write(),
            script_mode: ScriptMode {
                is_provisional: self.header.is_provisional(),
                // The reply to a shadow caller may reach the client, who then sends a provisional script again.
                skips_long_scripts: self
                    .caller
                    .is_none_or(|caller| caller.is_shadow() && self.header.is_provisional()),
                is_unlogged: false,
            },
            in_script: false,
            may_caller_write: false,
            renames: Renames::of_command(self.bytes, self.header),
            is_reply_stored: false,
            reply_bytes_max: None,
            subscriber_counts: mutation::trailer(
                self.bytes,
                self.header,
                Trailer::SubscriberCounts,
            ),
        }
    }
}

impl Shard {
    /// Runs a command on this keyspace and replies. `others` are the other shards' keyspaces, if the command may touch
    /// any key.
    #[inline]
    pub(super) fn execute(
        &mut self,
        command: &Command<'_>,
        others: &mut [Keyspace],
        host: &mut impl Host,
    ) {
        #[cfg(feature = "sim")]
        self.report_served_slot(command);
        let spec = command.spec;
        match spec.blocking.is_some()
            || (self.waiting.may_have_waiters() && self.may_unblock_waiters(command))
        {
            true => self.execute_with_waiters(command, others, host),
            false => self.run_command(command, others, host),
        }
    }

    #[inline]
    pub(super) fn run_command(
        &mut self,
        command: &Command<'_>,
        others: &mut [Keyspace],
        host: &mut impl Host,
    ) {
        let mut spans = std::mem::take(&mut self.spans);
        let Some(args) = mutation::parse_args(command.bytes, command.header, &mut spans) else {
            self.fatal_error = Some(
                "data corruption: the log contains a command with truncated arguments".to_string(),
            );
            return;
        };
        let shard_position = (self.id, self.shards);
        let timing = host.start_timing(command.spec, args);
        let pop_id = pops::pop_id(command.bytes, command.header);
        let is_cancelled = pop_id.is_some_and(|id| self.keyspace.unconfirmed_pops.is_cancelled(id));
        if matches!(command.spec.id, CATALOG_CHANGE_ID | ERROR_REPLY_ID) || is_cancelled {
            let reply = match command.spec.id {
                _ if is_cancelled => pops::cancelled_reply(),
                CATALOG_CHANGE_ID => self.change_catalog(args, command.version, host),
                // The leader has logged its refusal in place of a forwarded write.
                _ => Failure::from_text(&String::from_utf8_lossy(args.get(1))).into_reply(),
            };
            finish_command(command, args, timing, &reply, host);
            self.spans = spans;
            return;
        }
        let mut expiries = pops::KeyExpiries::default();
        if pop_id.is_some() {
            std::mem::swap(&mut self.detached_pops, &mut self.keyspace.unconfirmed_pops);
            if self.catalog.supports(Feature::PopExpiry) {
                expiries = pops::KeyExpiries::read(
                    self.keyspace.db(command.header.db.into()),
                    command.spec,
                    args,
                );
            }
        }
        let mut log_rng = Rng::new(command.seed);
        let rng = command.rng(&mut self.rng, &mut log_rng);
        let resources = ExecResources {
            others,
            catalog: &self.catalog,
            changed_catalog: &mut self.changed_catalog,
            sink: &mut self.sink,
        };
        let mut context = command.context(&mut self.keyspace, resources, rng, shard_position);
        let caller = command.caller;
        let mut listener = CallerListener { host, caller };
        run(
            command.spec,
            &mut context,
            args,
            &mut listener,
            |listener, reply| {
                finish_command(command, args, timing, reply, listener.host);
                if let Some(id) = pop_id {
                    let info =
                        |key: &[u8]| command.pop_info((id, expiries.of(key)), args, &self.catalog);
                    pops::keep_elements(&mut self.detached_pops, info, (command.spec, args), reply);
                }
            },
        );
        let version = context.version;
        if pop_id.is_some() {
            std::mem::swap(&mut self.detached_pops, &mut self.keyspace.unconfirmed_pops);
            if !others.is_empty() {
                self.hand_pop_to_owner(command, args, others);
            }
        }
        self.spans = spans;
        self.adopt_changed_catalog(version, host);
    }

    /// Moves a pop that has run on all keyspaces to the one that has its key.
    fn hand_pop_to_owner(
        &mut self,
        command: &Command<'_>,
        args: Args<'_>,
        others: &mut [Keyspace],
    ) {
        command.spec.for_each_key(args, |index| {
            let (key, pops) = (args.get(index), &mut self.keyspace.unconfirmed_pops);
            let owner = shard_of(slot_of(key), self.shards);
            if owner != self.id {
                pops.move_key_to(&mut others[owner].unconfirmed_pops, command.header.db, key);
            }
        });
    }
}

/// Sends a command's reply to its caller, if it has one, and records statistics.
#[inline]
pub(super) fn finish_command(
    command: &Command<'_>,
    args: Args<'_>,
    timing: Timing,
    reply: &Reply<'_>,
    host: &mut impl Host,
) {
    // The time to encode a large reply counts toward the command's duration.
    let timing = timing.ensure_started_if(reply.is_large_bulk());
    match (command.caller, reply) {
        (Some(caller), Reply::Shared(value)) => host.reply_zero_copy(command.origin, caller, value),
        (Some(caller), Reply::Error(error)) => host.reply(command.origin, caller, &mut |out| {
            error.encode_as_reply(out)
        }),
        (Some(caller), _) => host.reply(command.origin, caller, &mut |out| {
            encode(reply, caller.protocol, out)
        }),
        (None, _) => {}
    }
    host.record_command(command.spec, args, command.caller, timing, reply);
}
