//! The command runner: the only code that calls a command's handler.
//!
//! Reads, writes from the Raft log, commands nested in transactions and scripts, and each shard's subrequest of a
//! multi-shard command all pass through it. After each command it reports the changed keys to a [`Listener`].

use crate::base::metrics::{Timing, count_error_reply};
use crate::catalog::{Catalog, Feature};
use crate::data::acl::User;
use crate::data::keyspace::{Change, EventSet};
use crate::net::resp::{Args, Error, Reply};

use super::context::{ChangeOrigin, Context};
use super::families::pubsub::Fanout;
use super::growth::ScriptId;
use super::nested::run_nested;
use super::once::{self, ONCE_ID};
use super::permission::PermissionDenial;
use super::propagation::Propagation;
use super::script_calls::RunNested;
use super::script_data::reject_oversized_reply;
use super::script_stop::{LongScript, may_be_provisional};
use super::script_undo::hold_changes;
use super::side_effects::SideEffects;
use super::spec::{Flags, Group, Outcome, Spec};
use super::transaction::{EXEC_ID, run_transaction};
use super::{cross_group, cross_group_steps, eval, pops, replicaof};

/// Observes the effects of commands. By default it ignores everything.
pub trait Listener {
    /// The kinds of key event that this listener wants recorded; see `data/keyspace/change_sink.rs`. Called before each
    /// command, so it must be cheap.
    #[inline]
    fn wanted_events(&self) -> EventSet {
        EventSet::NONE
    }

    /// Executes a `PUBLISH` or `SPUBLISH` nested in a script or transaction.
    fn publish(&mut self, spec: &'static Spec, args: Args<'_>, fanout: Fanout) {
        let _ = (spec, args, fanout);
    }

    /// Called before a script runs this command in database `db`.
    fn on_script_call(&mut self, db: u8, spec: &Spec, args: Args<'_>) {
        let _ = (db, spec, args);
    }

    /// Called about once per millisecond while a long script runs. Returns the error with which to stop it, which is
    /// allowed only if it is killable.
    fn on_long_script(&mut self, _script: LongScript) -> Option<Error> {
        None
    }

    /// Called when such a script has ended, with its fingerprint if it has exceeded the work limit.
    fn on_long_script_end(&mut self, _exhausted: Option<u64>) {}

    /// Called when a script or a custom command that may write has run, with the memory that it has added to the keys
    /// beyond the size of its request.
    fn on_script_growth(&mut self, _script: ScriptId, _added_bytes: usize) {}

    /// Called when a script has touched a key outside the slot of its declared keys.
    fn on_cross_slot_access(&mut self) {}

    /// Called when a custom command has read a key directly, rather than through a nested command.
    fn on_direct_read(&mut self, _key: &[u8]) {}

    /// Receives the key changes that a command made, in order. Not called if there are none. Those of a script's calls
    /// come at its end, with values and unchanged keys left empty in `args` (`script_undo.rs`).
    fn on_changes(
        &mut self,
        origin: ChangeOrigin,
        spec: &Spec,
        args: Args<'_>,
        changes: Vec<Change>,
    ) {
        let _ = (origin, spec, args, changes);
    }

    /// Starts timing a command nested in a script or transaction. As in Redis, each one counts separately in the
    /// command statistics.
    fn start_nested(&mut self, spec: &Spec, args: Args<'_>) -> Timing {
        let _ = (spec, args);
        Timing::NONE
    }

    /// Called when a nested command has returned its reply.
    fn finish_nested(&mut self, spec: &Spec, args: Args<'_>, timing: Timing, reply: &Reply<'_>) {
        let _ = (spec, args, timing, reply);
    }

    /// Called when the ACL denies a script's call.
    fn on_acl_denial(
        &mut self,
        user: &User,
        denied: PermissionDenial,
        spec: &'static Spec,
        args: Args<'_>,
    ) {
        let _ = (user, denied, spec, args);
    }
}

/// The no-op listener.
impl Listener for () {}

/// Runs a command and passes its reply, which may borrow from the keyspace, to `on_reply`. Then reports the command's
/// key changes to `listener`.
#[inline]
pub fn run<L: Listener>(
    spec: &Spec,
    context: &mut Context<'_>,
    args: Args<'_>,
    listener: &mut L,
    on_reply: impl FnOnce(&mut L, &Reply<'_>),
) {
    context.sink.set_filter(listener.wanted_events());
    let effects = SideEffects::if_enabled(spec, context, args);
    let reply = call_handler(spec, context, args, listener).unwrap_or_else(Reply::Error);
    on_reply(listener, &reply);
    match effects {
        None => drop(reply),
        Some(mut effects) => {
            effects.record_reply(spec, &reply);
            drop(reply);
            effects.finish(spec, context, args);
        }
    }
    report_changes(spec, context, args, listener);
}

/// Like [`run`], but returns an owned reply.
pub fn run_with_owned_reply<L: Listener>(
    spec: &Spec,
    context: &mut Context<'_>,
    args: Args<'_>,
    listener: &mut L,
) -> Reply<'static> {
    context.sink.set_filter(listener.wanted_events());
    let effects = SideEffects::if_enabled(spec, context, args);
    let bytes_max = context.reply_bytes_max;
    let reply = call_handler(spec, context, args, listener).unwrap_or_else(Reply::Error);
    let reply = match bytes_max {
        Some(limit) => reject_oversized_reply(spec, reply, limit).into_owned(),
        None => reply.into_owned(),
    };
    if let Some(mut effects) = effects {
        effects.record_reply(spec, &reply);
        effects.finish(spec, context, args);
    }
    report_changes(spec, context, args, listener);
    reply
}

/// Runs one queued command of a transaction whose commands run in parallel, each on the shard that owns its keys.
pub fn run_queued_command<L: Listener>(
    context: &mut Context<'_>,
    spec: &'static Spec,
    db: u8,
    args: Args<'_>,
    listener: &mut L,
) -> Reply<'static> {
    NestedRunner(listener).run_queued(context, spec, db, args)
}

/// Runs a read-only command, which needs no listener.
#[inline]
pub fn run_read<'k>(spec: &Spec, context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    call_handler(spec, context, args, &mut ())
}

#[inline]
fn call_handler<'k, L: Listener>(
    spec: &Spec,
    context: &'k mut Context<'_>,
    args: Args<'_>,
    listener: &mut L,
) -> Outcome<'k> {
    // Admission cannot decide this, because a read may run at a later log position than its core has seen.
    if let Some(error) = context.catalog.incomplete_keys_error()
        && is_client_read(spec, context.catalog)
    {
        return Err(Error::from_static(error));
    }
    if context.tracks_accesses() {
        record_reads(spec, context, args);
    }
    match spec.handler {
        Some(handler) => handler(context, args),
        None => run_compound_command(spec, context, args, listener),
    }
}

#[cold]
fn is_client_read(spec: &Spec, catalog: &Catalog) -> bool {
    // Below that version, only the script's reads fail, because a logged `EVAL` also caches its script.
    let runs_script = may_be_provisional(spec) && catalog.supports(Feature::GuardedFullSync);
    (spec.flags.has(Flags::READONLY) || runs_script) && !spec.name.starts_with("__")
}

/// Records the keys that a read-only command accesses, for LRU and LFU eviction. Write commands record their accesses
/// when they write.
#[cold]
fn record_reads(spec: &Spec, context: &mut Context<'_>, args: Args<'_>) {
    let is_exempt =
        NO_TOUCH_COMMANDS.contains(&spec.name) || context.is_no_touch && spec.name != "touch";
    if !spec.flags.has(Flags::READONLY) || is_exempt {
        return;
    }
    let db = context.db;
    spec.for_each_key(args, |at| context.touch(args.get(at)));
    if context.sink.read_sample.is_enabled {
        let reads = &mut context.sink.read_sample;
        spec.for_each_key(args, |at| reads.record(db as u8, args.get(at)));
    }
}

/// Commands that read only metadata, and so do not update a key's LRU or LFU clock, as in Redis.
const NO_TOUCH_COMMANDS: [&str; 12] = [
    "exists",
    "expiretime",
    "memory|usage",
    "object|encoding",
    "object|freq",
    "object|idletime",
    "object|refcount",
    "pexpiretime",
    "pttl",
    "scan",
    "ttl",
    "type",
];

#[inline]
fn report_changes<L: Listener>(
    spec: &Spec,
    context: &mut Context<'_>,
    args: Args<'_>,
    listener: &mut L,
) {
    if context.sink.is_empty() {
        return;
    }
    match context.sink.undo.is_open() {
        true => hold_changes(context, spec, args),
        false => listener.on_changes(context.change_origin(), spec, args, context.sink.take()),
    }
}

/// Runs a *compound* command, such as a transaction or a script, which has no handler because it runs other commands.
/// Each nested command passes through the runner separately.
#[inline(never)]
fn run_compound_command<L: Listener>(
    spec: &Spec,
    context: &mut Context<'_>,
    args: Args<'_>,
    listener: &mut L,
) -> Outcome<'static> {
    let mut nested = NestedRunner(listener);
    match spec.group {
        _ if spec.id == EXEC_ID => Ok(run_transaction(context, args, |context, spec, db, args| {
            nested.run_queued(context, spec, db, args)
        })),
        _ if spec.id == ONCE_ID => once::run(context, args, &mut nested),
        _ if spec.id == super::fan_out::FLUSH_ID => {
            super::fan_out::flush(context, args, &mut nested)
        }
        _ if cross_group::is_step(spec.id) => {
            cross_group_steps::run_step(spec, context, args, |context, spec, db, args| {
                nested.run_queued(context, spec, db, args)
            })
        }
        _ if spec.id == pops::RETURN_ID => pops::return_pops(context, args, &mut nested),
        _ if spec.id == pops::REDELIVER_ID => pops::redeliver(context, args, &mut nested),
        _ if replicaof::is_replicaof_command(spec) => {
            replicaof::run(spec, context, args, |context, spec, db, args| {
                nested.run(context, spec, db, args)
            })
        }
        Group::Scripting => eval::run(spec, context, args, &mut nested),
        _ => Err(Error::from_static("ERR this command does not act on keys")),
    }
}

/// Runs nested commands with the outer command's listener.
struct NestedRunner<'l, L>(&'l mut L);

impl<L: Listener> NestedRunner<'_, L> {
    /// Runs a command of a transaction. Its error is inside the array of `EXEC`, where only this code sees it.
    fn run_queued(
        &mut self,
        context: &mut Context<'_>,
        spec: &'static Spec,
        db: u8,
        args: Args<'_>,
    ) -> Reply<'static> {
        let reply = self.run(context, spec, db, args);
        if let (Reply::Error(error), true) = (&reply, context.is_origin) {
            count_error_reply(&error.0);
        }
        reply
    }
}

impl<L: Listener> RunNested for NestedRunner<'_, L> {
    fn run(
        &mut self,
        context: &mut Context<'_>,
        spec: &'static Spec,
        db: u8,
        args: Args<'_>,
    ) -> Reply<'static> {
        let timing = self.0.start_nested(spec, args);
        let reply = run_nested(context, spec, db, args, self.0);
        self.0.finish_nested(spec, args, timing, &reply);
        reply
    }

    fn run_untimed(
        &mut self,
        context: &mut Context<'_>,
        spec: &'static Spec,
        db: u8,
        args: Args<'_>,
    ) -> Reply<'static> {
        run_nested(context, spec, db, args, self.0)
    }

    fn report_changes(&mut self, context: &mut Context<'_>, spec: &Spec, args: Args<'_>) {
        if context.sink.propagates() {
            Propagation::of_key_states().append_to_sink(spec, context, args);
        }
        report_changes(spec, context, args, self.0);
    }

    fn listener(&mut self) -> &mut dyn Listener {
        self.0
    }
}
