//! Runs one command on one keyspace, and passes its reply to the shard's host.

use std::sync::Arc;

use bytes::Bytes;

use crate::base::key_version::Version;
use crate::base::metrics::Timing;
use crate::base::slot::SlotRange;
use crate::catalog::Catalog;
use crate::command::mutation::Trailer;
use crate::command::{
    CATALOG, ChangeOrigin, Context, Denied, Fanout, Listener, Rng, Spec, mutation, run,
    user_or_deny_all,
};
use crate::data::acl::User;
use crate::data::keyspace::{Change, ChangeSink, Events, Keyspace, OrderSlice};
use crate::data::value::Digest;
use crate::net::resp::{Args, Protocol, Reply, encode, encode_bulk};

use super::delivery::{BatchOrigin, Caller, Delivery, Part, WaiterId};
use super::loan::{LoanId, ShardMessage};
use super::ownership::Forward;
use super::worker::Shard;

/// A shard's environment, which receives its replies, messages, changes and statistics.
pub trait Host: Listener {
    /// Replies to `caller` of a batch that core `origin` proposed. `write` appends the encoded reply.
    fn reply(&mut self, origin: usize, caller: &Caller, write: &mut dyn FnMut(&mut Vec<u8>));

    /// As [`Host::reply`], with a bulk string that may be sent by reference.
    fn reply_shared(&mut self, origin: usize, caller: &Caller, value: &Bytes) {
        self.reply(origin, caller, &mut |out| encode_bulk(value, out));
    }

    /// A command has not run, because another group serves its slot. The reply will come from there.
    fn misrouted(&mut self, _origin: usize, _forward: Forward) {}

    /// A step of a split has changed the slots that this node serves.
    fn slots_changed(&mut self, _at: ChangeOrigin, _before: SlotRange, _after: SlotRange) {}

    /// The entry of a forced recovery has started this [generation](Catalog::generation).
    fn recovered(&mut self, _at: ChangeOrigin, _generation: u32) {}

    /// Sends to another shard.
    fn send(&mut self, shard: usize, message: ShardMessage);

    /// Receives this shard's part of the digest of `slice` after log `index`, which took `us` microseconds to compute.
    fn digested(&mut self, index: u64, slice: OrderSlice, digest: Digest, us: u64);

    /// Sets the delivery that subsequent commands belong to, if any.
    fn set_delivery(&mut self, _delivery: Option<&Delivery>) {}

    /// Whether this iteration's budget is spent, so that remaining work must wait for the next one.
    fn should_yield(&self) -> bool;

    /// Counts untimed work of about `ns` nanoseconds toward [`Host::should_yield`].
    fn charge(&mut self, _ns: u64) {}

    /// Starts timing a command, unless it is short.
    fn time(&mut self, spec: &Spec, args: Args<'_>) -> Timing;

    /// As [`Listener::changed`], with the command's caller.
    fn changed_by(
        &mut self,
        _caller: Option<&Caller>,
        at: ChangeOrigin,
        spec: &Spec,
        args: Args<'_>,
        changes: Vec<Change>,
    ) {
        self.changed(at, spec, args, changes);
    }

    /// As [`Listener::denied`], with the script's caller.
    fn denied_to(
        &mut self,
        _caller: Option<&Caller>,
        user: &User,
        denied: Denied,
        spec: &'static Spec,
        args: Args<'_>,
    ) {
        self.denied(user, denied, spec, args);
    }

    /// Records statistics for a command that ran.
    fn record_command(
        &mut self,
        spec: &Spec,
        args: Args<'_>,
        caller: Option<&Caller>,
        timing: Timing,
        reply: &Reply<'_>,
    );

    /// This shard has run its piece of a command, with these arguments. Returns the nanoseconds that it took.
    fn ran_piece(
        &mut self,
        _spec: &Spec,
        _args: Args<'_>,
        _caller: Option<&Caller>,
        _timing: Timing,
    ) -> u64 {
        0
    }

    /// Counts the command at the start of `bytes`, whose pieces took `ns` together.
    fn ran_split(&mut self, _spec: &Spec, _bytes: &[u8], _caller: Option<&Caller>, _ns: u64) {}

    /// Counts reply bytes that did not go through [`Host::reply`] toward [`Host::should_yield`].
    fn wrote_bytes(&mut self, _bytes: usize) {}

    /// Reports that `caller` is now blocked, as `waiter` of this shard. Returns false if the client has disconnected,
    /// and must not be queued. `may_end_now`: the command is retried immediately.
    fn blocked(
        &mut self,
        origin: usize,
        caller: &Caller,
        waiter: WaiterId,
        may_end_now: bool,
    ) -> bool;

    /// Reports the log index of the write that served the blocked `caller`, just before its reply.
    fn served_at(&mut self, origin: usize, caller: &Caller, index: u64);

    /// Reports the result of a `CLIENT UNBLOCK` ([`UnblockReason::Unblocked`](super::UnblockReason::Unblocked)) to
    /// `requester`.
    fn unblocked(&mut self, requester: (usize, u64), was_unblocked: bool);
}

/// A command with its log position and caller.
pub(super) struct Command<'d> {
    pub spec: &'static Spec,
    pub head: mutation::Head,
    pub bytes: &'d [u8],
    pub caller: Option<&'d Caller>,
    pub origin: usize,
    /// The command's batch, if this node proposed it.
    pub local: Option<&'d BatchOrigin>,
    pub id: LoanId,
    pub now_ms: u64,
    pub seed: u64,
    pub version: u64,
    /// See [`Context::is_legacy`].
    pub is_legacy: bool,
}

/// The state that a command uses besides its keyspace.
pub(super) struct ExecResources<'c> {
    /// See [`Context::others`].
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
    fn wanted_events(&self) -> Events {
        self.host.wanted_events()
    }

    fn publish(&mut self, spec: &'static Spec, args: Args<'_>, fanout: Fanout) {
        self.host.publish(spec, args, fanout);
    }

    fn script_calls(&mut self, db: u8, spec: &Spec, args: Args<'_>) {
        // Every replica runs the script, but only the client's node shows it in MONITOR.
        if self.caller.is_some() {
            self.host.script_calls(db, spec, args);
        }
    }

    fn crosses_slots(&mut self) {
        self.host.crosses_slots();
    }

    fn changed(&mut self, at: ChangeOrigin, spec: &Spec, args: Args<'_>, changes: Vec<Change>) {
        self.host.changed_by(self.caller, at, spec, args, changes);
    }

    fn start_nested(&mut self, spec: &Spec, args: Args<'_>) -> Timing {
        self.host.time(spec, args)
    }

    fn finish_nested(&mut self, spec: &Spec, args: Args<'_>, timing: Timing, reply: &Reply<'_>) {
        self.host
            .record_command(spec, args, self.caller, timing, reply);
    }

    fn denied(&mut self, user: &User, denied: Denied, spec: &'static Spec, args: Args<'_>) {
        self.host.denied_to(self.caller, user, denied, spec, args);
    }
}

impl<'d> Command<'d> {
    /// A command of a delivery, after `ordinal` others of which `writes` are in the log.
    #[inline]
    pub fn logged(
        delivery: &Delivery,
        part: &'d Part,
        (ordinal, writes): (u32, u32),
        caller: Option<&'d Caller>,
        (head, spec, bytes): (mutation::Head, &'static Spec, &'d [u8]),
    ) -> Command<'d> {
        let local = part.local.as_deref();
        Command {
            spec,
            head,
            bytes,
            caller,
            origin: local.map_or(0, |local| local.origin),
            local,
            id: (delivery.id, ordinal),
            now_ms: delivery.now_ms,
            is_legacy: crate::base::legacy::raft::is_entry(&delivery.payload),
            seed: delivery.seed ^ u64::from(writes) << 32,
            version: Version::new(delivery.index, writes.into()).0,
        }
    }

    /// Picks the command's random generator. A read uses `shard_rng`, so that successive reads differ. A write uses
    /// `log_rng`, seeded from the entry, so that all replicas agree.
    #[inline]
    pub fn rng<'r>(&self, shard_rng: &'r mut Rng, log_rng: &'r mut Rng) -> &'r mut Rng {
        match self.caller {
            Some(caller) if caller.read => shard_rng,
            _ => log_rng,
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
        let user = mutation::user(self.bytes, self.head);
        Context {
            user: user.map(|name| user_or_deny_all(resources.catalog, name)),
            keyspace,
            others: resources.others,
            catalog: resources.catalog,
            changed_catalog: resources.changed_catalog,
            sink: resources.sink,
            db: self.head.db as usize,
            now_ms: self.now_ms,
            expiry_cutoff_ms: self.now_ms,
            version: self.version,
            rng,
            shard: shard_position.0,
            shards: shard_position.1,
            resp3: self
                .caller
                .is_some_and(|caller| caller.protocol == Protocol::Resp3),
            is_memory_full: self.head.is_memory_full,
            is_legacy: self.is_legacy,
            is_origin: self.caller.is_some(),
            in_script: false,
            reply_bytes_max: None,
            subscriber_counts: mutation::trailer(self.bytes, self.head, Trailer::SubscriberCounts),
        }
    }
}

impl Shard {
    /// Runs a command on this keyspace and replies. `others` are the other shards' keyspaces, if the command may touch
    /// any key ([`Context::others`]).
    #[inline]
    pub(super) fn execute(
        &mut self,
        command: &Command<'_>,
        others: &mut [Keyspace],
        host: &mut impl Host,
    ) {
        #[cfg(feature = "sim")]
        self.report_served(command);
        let spec = command.spec;
        match spec.waits.is_some()
            || (self.waiting.may_have_waiters() && self.may_end_waits(command))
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
        let Some(args) = mutation::args(command.bytes, command.head, &mut spans) else {
            self.fault = Some(
                "data corruption: the log contains a command with truncated arguments".to_string(),
            );
            return;
        };
        let shard_position = (self.id, self.shards);
        let timing = host.time(command.spec, args);
        if command.spec.id == CATALOG {
            let reply = self.change_catalog(args);
            finish_command(command, args, timing, &reply, host);
            self.spans = spans;
            return;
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
            },
        );
        let version = context.version;
        self.spans = spans;
        self.adopt_changed_catalog(version, host);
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
    // Encoding a long reply counts toward the command's duration.
    let timing = timing.or_now(reply.is_long());
    match (command.caller, reply) {
        (Some(caller), Reply::Shared(value)) => host.reply_shared(command.origin, caller, value),
        (Some(caller), _) => host.reply(command.origin, caller, &mut |out| {
            encode(reply, caller.protocol, out)
        }),
        (None, _) => {}
    }
    host.record_command(command.spec, args, command.caller, timing, reply);
}
