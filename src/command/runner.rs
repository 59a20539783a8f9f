//! The runner: the one place that calls a command's handler.
//!
//! Reads, applied entries, the commands of a transaction and of a script, and what a command does on
//! each of several shards all go through it. Behind a command it tells the listener what changed.

use crate::acl::User;
use crate::keyspace::{Change, Events};
use crate::metrics::Timing;
use crate::resp::{Args, Error, Reply};

use super::context::Context;
use super::families::pubsub::Fanout;
use super::nested::run_nested;
use super::permission::Denied;
use super::script_calls::RunNested;
use super::script_data::limit_reply;
use super::side_effects::SideEffects;
use super::spec::{Flags, Group, Outcome, Spec};
use super::transaction::{EXEC, run_transaction};
use super::{eval, replicaof};

/// Where a change was made: its place in the log ([`Context::version`]), and the shard whose keyspace it is in.
pub type ChangeOrigin = (u64, usize);

/// Who hears what commands do: nothing, unless it asks.
pub trait Listener {
    /// The events that it wants to hear of. Asked before each command, so it is to be cheap. What may be
    /// asked for, and what it means, stands in `keyspace/change_sink.rs`.
    #[inline]
    fn wanted_events(&self) -> Events {
        Events::NONE
    }

    /// Carries out a `PUBLISH` or `SPUBLISH` that stands inside another command.
    fn publish(&mut self, spec: &'static Spec, args: Args<'_>, fanout: Fanout) {
        let _ = (spec, args, fanout);
    }

    /// A script is about to run this command in database `db`.
    fn script_calls(&mut self, db: u8, spec: &Spec, args: Args<'_>) {
        let _ = (db, spec, args);
    }

    /// A script has touched a key outside the slot of its declared keys.
    fn crosses_slots(&mut self) {}

    /// Takes what a command changed, in order. Called only where there is something.
    fn changed(&mut self, at: ChangeOrigin, spec: &Spec, args: Args<'_>, changes: Vec<Change>) {
        let _ = (at, spec, args, changes);
    }

    /// Begins to time a command that runs inside another one: Redis counts each by itself.
    fn start_nested(&mut self, spec: &Spec, args: Args<'_>) -> Timing {
        let _ = (spec, args);
        Timing::NONE
    }

    /// A command that runs inside another one has answered.
    fn finish_nested(&mut self, spec: &Spec, args: Args<'_>, timing: Timing, reply: &Reply<'_>) {
        let _ = (spec, args, timing, reply);
    }

    /// A script has called what its user may not do.
    fn denied(&mut self, user: &User, denied: Denied, spec: &'static Spec, args: Args<'_>) {
        let _ = (user, denied, spec, args);
    }
}

/// Nobody listens.
impl Listener for () {}

/// Runs a command and lets `on_reply` see its reply, which may borrow from the keyspace; then tells
/// `listener` what changed.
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
    let reply = call(spec, context, args, listener).unwrap_or_else(Reply::Error);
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

/// As [`run`], for a reply that is wanted later.
pub fn run_owned<L: Listener>(
    spec: &Spec,
    context: &mut Context<'_>,
    args: Args<'_>,
    listener: &mut L,
) -> Reply<'static> {
    context.sink.set_filter(listener.wanted_events());
    let effects = SideEffects::if_enabled(spec, context, args);
    let bytes_max = context.reply_bytes_max;
    let reply = call(spec, context, args, listener).unwrap_or_else(Reply::Error);
    let reply = match bytes_max {
        Some(limit) => limit_reply(spec, reply, limit).into_owned(),
        None => reply.into_owned(),
    };
    if let Some(mut effects) = effects {
        effects.record_reply(spec, &reply);
        effects.finish(spec, context, args);
    }
    report_changes(spec, context, args, listener);
    reply
}

/// Runs one queued command of a transaction whose commands run on their own shards.
pub fn run_queued<L: Listener>(
    context: &mut Context<'_>,
    spec: &'static Spec,
    db: u8,
    args: Args<'_>,
    listener: &mut L,
) -> Reply<'static> {
    NestedRunner(listener).run(context, spec, db, args)
}

/// Runs a command that changes nothing, so that there is nothing to tell.
#[inline]
pub fn run_read<'k>(spec: &Spec, context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    call(spec, context, args, &mut ())
}

#[inline]
fn call<'k, L: Listener>(
    spec: &Spec,
    context: &'k mut Context<'_>,
    args: Args<'_>,
    listener: &mut L,
) -> Outcome<'k> {
    if context.database().records_accesses() {
        record_reads(spec, context, args);
    }
    match spec.handler {
        Some(handler) => handler(context, args),
        None => run_outer(spec, context, args, listener),
    }
}

/// Notes that a read touches its keys, for an eviction policy. Writes note it by themselves.
#[cold]
fn record_reads(spec: &Spec, context: &mut Context<'_>, args: Args<'_>) {
    if !spec.flags.has(Flags::READONLY) || NO_TOUCH.contains(&spec.name) {
        return;
    }
    let (now_ms, db) = (context.now_ms, context.db);
    let database = context.keyspace.db_mut(db);
    spec.each_key(args, |at| database.touch(args.get(at), now_ms));
    if context.sink.reads.is_enabled {
        let (reads, rng) = (&mut context.sink.reads, &mut context.rng);
        spec.each_key(args, |at| {
            reads.record(db as u8, args.get(at), rng.number())
        });
    }
}

/// Reads that say something of a key and do not use it, as in Redis.
const NO_TOUCH: [&str; 12] = [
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
    if !context.sink.is_empty() {
        let at = (context.version, context.shard);
        listener.changed(at, spec, args, context.sink.take());
    }
}

/// Runs a command that has no handler since it runs others: a transaction, a script. The runner hears of
/// each of them by itself.
#[inline(never)]
fn run_outer<L: Listener>(
    spec: &Spec,
    context: &mut Context<'_>,
    args: Args<'_>,
    listener: &mut L,
) -> Outcome<'static> {
    let mut nested = NestedRunner(listener);
    match spec.group {
        _ if spec.id == EXEC => Ok(run_transaction(context, args, |context, spec, db, args| {
            nested.run(context, spec, db, args)
        })),
        _ if replicaof::is_replicaof_command(spec) => {
            replicaof::run(spec, context, args, |context, spec, db, args| {
                nested.run(context, spec, db, args)
            })
        }
        Group::Scripting => eval::run(spec, context, args, &mut nested),
        _ => Err(Error::fixed("ERR this command does not act on keys")),
    }
}

/// Runs commands inside another one, whose listener hears of them.
struct NestedRunner<'l, L>(&'l mut L);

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

    fn changed(&mut self, context: &mut Context<'_>, spec: &Spec, args: Args<'_>) {
        report_changes(spec, context, args, self.0);
    }

    fn listener(&mut self) -> &mut dyn Listener {
        self.0
    }
}
