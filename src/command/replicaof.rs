//! `REPLICAOF` and its Raft log entries. Commands from the *source*, the Redis server being replicated, are appended to
//! the log in batches. Each batch is one logged command that also sets the replication offset, so a new leader resumes
//! at exactly that offset.
//!
//! | argument of [`SOURCE_BATCH_ID`] | meaning |
//! |---|---|
//! | 1 | id of the replication session |
//! | 2 | replication offset before the batch; if the cluster is at another offset, the batch is not applied |
//! | 3 | replication offset after the batch |
//! | 4.. | the commands, each encoded as in `mutation.rs` |
//!
//! A write from the source that cannot be logged (a *dropped write*) is represented by an [`ERROR_REPLY_ID`] command
//! with a reason and a count, which every cluster version can apply. From cluster version 2 on, the catalog (the
//! replicated state other than keys) counts dropped writes, including the commands that fail when applied.
//!
//! Keys do not expire in this cluster while it replicates: the source sends the deletions, and may just have extended a
//! TTL.

use crate::base::limits::DATABASES;
use crate::catalog::{CatalogChange, DroppedWrites, Feature, SourcePhase, SourcePosition, version};
use crate::net::resp::{Args, Error, Reply, parse_int};

use super::context::{Context, Renames};
use super::eventual::is_db_independent;
use super::families::bloom::replay_error;
use super::families::connection::{HELP_FLAGS, session_command_spec};
use super::mutation;
use super::once::ONCE_ID;
use super::spec::{Category, Flags, Group, Keys, Outcome, Route, Spec};
use super::transaction::{ERROR_REPLY_ID, EXEC_ID, decode_queued_command};

/// Id of `__follow`, which applies one batch from the source.
pub const SOURCE_BATCH_ID: u16 = 794;

const REPLICAOF_ID: u16 = 790;
const SLAVEOF_ID: u16 = 791;

/// A `REPLICAOF` that would replace keys, or end a full sync or a transaction halfway, must be repeated within this time.
const CONFIRM_WINDOW_MS: u64 = 60_000;

/// The host and port under which an unconfirmed `REPLICAOF NO ONE` is recorded. No source has port 0.
const NO_ONE: (&str, u16) = ("-", 0);

/// The error code for a batch that another leader's batch has superseded.
pub const STALE_BATCH_CODE: &str = "OVERTAKEN";

const REPLICAOF_FLAGS: Flags = Flags::ADMIN
    .or(Flags::NOSCRIPT)
    .or(Flags::STALE)
    .or(Flags::NO_ASYNC_LOADING);

const fn replicaof_spec(id: u16, name: &'static str, since: &'static str) -> Spec {
    Spec {
        keys: Keys::None,
        category: Category::NONE,
        route: Route::Write,
        since,
        summary: "Replicates from another server, or stops replicating.",
        ..Spec::for_single_key(Group::Server, id, name, 3, REPLICAOF_FLAGS)
    }
}

pub(super) const SPECS: &[Spec] = &[
    replicaof_spec(REPLICAOF_ID, "replicaof", "5.0.0"),
    replicaof_spec(SLAVEOF_ID, "slaveof", "1.0.0"),
    Spec {
        complexity: "O(N) where N is the size of the data.",
        summary: "Sends the dataset as an RDB stream.",
        ..session_spec(792, "sync", 1, Flags::NO_ASYNC_LOADING.or(Flags::NO_MULTI))
    },
    Spec {
        since: "2.8.0",
        complexity: "O(N) where N is the size of the data, or of what was missed.",
        summary: "Starts a full or partial resync, then streams changes.",
        ..session_spec(
            799,
            "psync",
            -3,
            Flags::NO_ASYNC_LOADING.or(Flags::NO_MULTI),
        )
    },
    Spec {
        since: "3.0.0",
        summary: "Sets the options of a replication connection.",
        ..session_spec(793, "replconf", -1, HELP_FLAGS.or(Flags::ALLOW_BUSY))
    },
    Spec {
        id: SOURCE_BATCH_ID,
        name: "__follow",
        arity: -4,
        flags: Flags::WRITE.or(Flags::NOSCRIPT),
        version: version::FIRST,
        complexity: "That of the commands.",
        summary: "Applies a batch of commands from the replication source. Internal.",
        ..replicaof_spec(SOURCE_BATCH_ID, "__follow", "7.2.0")
    },
];

/// The spec of a replication command that runs on the connection's core rather than on a shard.
const fn session_spec(id: u16, name: &'static str, arity: i32, flags: Flags) -> Spec {
    session_command_spec(
        id,
        name,
        arity,
        flags.or(Flags::ADMIN).or(Flags::NOSCRIPT),
        Group::Server,
        "",
    )
}

/// Whether the command is `REPLICAOF`, `SLAVEOF` or `__follow`, which run with access to the keyspaces of all shards.
pub fn is_replicaof_command(spec: &Spec) -> bool {
    matches!(spec.id, SOURCE_BATCH_ID | REPLICAOF_ID | SLAVEOF_ID)
}

/// Whether a write may enter the Raft log while the cluster replicates from a source. Expiry and eviction deletions
/// need no special case, because they are not proposed while replicating.
pub fn may_write_while_replicating(spec: &Spec) -> bool {
    is_replicaof_command(spec)
        || spec.name.starts_with("__") && !matches!(spec.id, EXEC_ID | ONCE_ID)
}

/// Whether a client's `command`, encoded for the log, is rejected without running while the cluster replicates from a
/// source.
pub fn is_rejected_while_replicating(spec: &Spec, command: &[u8], cluster_version: u16) -> bool {
    if spec.id != EXEC_ID || !Feature::SourceTransactions.is_in(cluster_version) {
        return spec.flags.has(Flags::WRITE) && !may_write_while_replicating(spec);
    }
    // A script is rejected only when it attempts a write, inside a transaction as well as outside.
    let (mut spans, mut inner) = (Vec::new(), Vec::new());
    let args = mutation::parse_header(command)
        .and_then(|header| mutation::parse_args(command, header, &mut spans));
    args.is_none_or(|args| {
        args.iter_from(2).any(|queued| {
            decode_queued_command(queued, &mut inner)
                .is_some_and(|(spec, ..)| spec.flags.has(Flags::WRITE))
        })
    })
}

/// The reply to a command for which [`is_rejected_while_replicating`] is true.
pub fn read_only_error(spec: &Spec, cluster_version: u16) -> Error {
    match spec.id == EXEC_ID && Feature::SourceTransactions.is_in(cluster_version) {
        true => Error::new(format!(
            "EXECABORT Transaction discarded because of: {}",
            READ_ONLY.0
        )),
        false => READ_ONLY,
    }
}

/// Encodes the placeholder command that represents dropped writes in a batch.
pub fn encode_dropped_writes(reason: &str, count: u64) -> Vec<u8> {
    let (mut command, count) = (Vec::new(), count.to_string());
    let arguments = [reason.as_bytes(), count.as_bytes()];
    mutation::write_slices(
        &mut command,
        ERROR_REPLY_ID,
        mutation::NO_SINGLE_SLOT,
        0,
        &arguments,
    );
    command
}

/// The reply to a client's write while the cluster replicates from a source.
pub const READ_ONLY: Error =
    Error::from_static("READONLY You can't write against a read only replica.");

/// Runs `REPLICAOF`, `SLAVEOF` or `__follow`. `run` executes the nested commands.
pub(super) fn run(
    spec: &Spec,
    context: &mut Context<'_>,
    args: Args<'_>,
    run: impl FnMut(&mut Context<'_>, &'static Spec, u8, Args<'_>) -> Reply<'static>,
) -> Outcome<'static> {
    match spec.id {
        SOURCE_BATCH_ID => apply_batch(context, args, run),
        _ => run_replicaof(context, args),
    }
}

fn run_replicaof(context: &mut Context<'_>, args: Args<'_>) -> Outcome<'static> {
    let source = context.latest_catalog().source().cloned();
    let is_in_transaction =
        { source.as_ref() }.is_some_and(|source| source.position.is_in_transaction);
    let is_incomplete = context.supports(Feature::GuardedFullSync)
        && source
            .as_ref()
            .is_some_and(|source| source.position.phase == SourcePhase::Loading);
    if args.is(1, "no") && args.is(2, "one") {
        if is_incomplete && !confirm(context, NO_ONE)? {
            return Err(Error::new(format!(
                "ERR the full sync is unfinished, and has loaded only {} of the source's keys: repeat the command \
                 within a minute to serve them",
                key_count(context)
            )));
        }
        if is_in_transaction && !confirm(context, NO_ONE)? {
            return Err(Error::from_static(
                "ERR a large transaction of the source is unfinished: repeat the command within a minute to serve \
                 a part of it",
            ));
        }
        if let Some(source) = source.filter(|source| source.is_active()) {
            let position = SourcePosition {
                phase: SourcePhase::Detached,
                is_in_transaction: false,
                ..source.position
            };
            context.change_catalog(CatalogChange::set_source_position(&position))?;
        }
        return Ok(Reply::Ok);
    }
    let port = parse_int(args.get(2)).and_then(|port| u16::try_from(port).ok());
    let port = port.filter(|port| *port != 0);
    let port = port.ok_or(Error::from_static("ERR Invalid master port"))?;
    let host = std::str::from_utf8(args.get(1)).ok();
    let host = host.filter(|host| !host.is_empty() && !host.contains(char::is_whitespace));
    let host = host.ok_or(Error::from_static("ERR Invalid master host"))?;
    if source
        .is_some_and(|current| current.is_active() && current.host == host && current.port == port)
    {
        return Ok(Reply::Simple("OK Already connected to specified master"));
    }
    let keys = key_count(context);
    if keys > 0 && !confirm(context, (host, port))? {
        return Err(Error::new(format!(
            "ERR this would replace the {keys} existing keys with the dataset of {host}:{port}: repeat the \
             command within a minute to confirm"
        )));
    }
    // This command's log position (`context.version`) is unique, so it serves as the id of the replication session.
    context.change_catalog(match is_incomplete || is_in_transaction {
        true => CatalogChange::replace_source(host, port, context.version),
        false => CatalogChange::set_source(host, port, context.version),
    })?;
    Ok(Reply::Ok)
}

fn key_count(context: &Context<'_>) -> usize {
    (0..DATABASES).map(|db| context.dataset.key_count(db)).sum()
}

/// Whether this `REPLICAOF` repeats a recent one. If not, records it, so that the next one does.
fn confirm(context: &mut Context<'_>, (host, port): (&str, u16)) -> Result<bool, Error> {
    let is_confirmed = context
        .latest_catalog()
        .unconfirmed_source()
        .is_some_and(|request| {
            (request.0, request.1) == (host, port) && context.now_ms < request.2 + CONFIRM_WINDOW_MS
        });
    if !is_confirmed {
        context.change_catalog(CatalogChange::set_unconfirmed_source(
            host,
            port,
            context.now_ms,
        ))?;
    }
    Ok(is_confirmed)
}

/// Applies a batch from the source. Returns the number of failed commands and the first error. From cluster version 2
/// on, it also returns the catalog's record of dropped writes, if there is one.
fn apply_batch(
    context: &mut Context<'_>,
    args: Args<'_>,
    mut run: impl FnMut(&mut Context<'_>, &'static Spec, u8, Args<'_>) -> Reply<'static>,
) -> Outcome<'static> {
    let source = context.latest_catalog().source().filter(|source| {
        let number = parse_int(args.get(1)).map(|number| number as u64);
        source.is_active()
            && Some(source.session_id) == number
            && source.position.to_string().as_bytes() == args.get(2)
    });
    let Some(source) = source else {
        return Err(Error::new(format!(
            "{STALE_BATCH_CODE} the cluster's replication offset has changed"
        )));
    };
    let position = SourcePosition::parse(args.get(3));
    let position = position.ok_or(Error::from_static(
        "ERR invalid replication offset of the source",
    ))?;
    let counts_dropped = context.supports(Feature::SourceFidelity);
    let starts_full_sync = position.phase == SourcePhase::Loading && position != source.position;
    let (mut dropped, offset) = match counts_dropped && starts_full_sync {
        true => (Some(DroppedWrites::default()), 0),
        false => (source.dropped_writes.clone(), source.position.offset),
    };
    let mut count = |reason: &str, writes: u64| {
        if let Some(dropped) = &mut dropped {
            dropped.add(reason, writes, offset);
        }
    };
    let (mut failed, mut first_error, mut spans) = (0, None, Vec::new());
    let now_ms = context.now_ms;
    context.expiry_cutoff_ms = 0;
    if context.supports(Feature::LoggedRenames) {
        // No node has accepted the source's scripts, so no node's names apply.
        context.renames = Renames::NONE;
    }
    for command in args.iter_from(4) {
        let Some((spec, db, args)) = decode_queued_command(command, &mut spans) else {
            return Err(Error::from_static("ERR malformed command from the source"));
        };
        if counts_dropped && spec.id == ERROR_REPLY_ID {
            let writes = args.try_get(2).and_then(parse_int).unwrap_or(1);
            count(&String::from_utf8_lossy(args.get(1)), writes as u64);
            continue;
        }
        // Drop writes to an eventually consistent database. Such a database is not updated from the Raft log, so
        // clients would never see the keys.
        let uses_selected_db = || match spec.is_custom() {
            true => spec.has_keys() || context.supports(Feature::EventualCustomCommands),
            false => !spec.is_publish_command() && !is_db_independent(spec),
        };
        if counts_dropped
            && context.latest_catalog().is_eventually_consistent(db.into())
            && uses_selected_db()
        {
            count(&format!("database {db} is eventual here"), 1);
            continue;
        }
        // Commands run at time 0, so that nothing expires. Only stream commands get the real time, for consumer
        // timestamps.
        let needs_real_time = spec.group == Group::Stream;
        context.now_ms = if needs_real_time { now_ms } else { 0 };
        if let Some(error) = replay_error(spec, &run(context, spec, db, args)) {
            failed += 1;
            first_error.get_or_insert_with(|| format!("{}: {}", spec.name, error.0));
            // The rest of the error may quote keys, which INFO must not show.
            let code = error.0.split(' ').next().unwrap_or_default();
            count(&format!("'{}' failed with {code}", spec.name), 1);
        }
    }
    (context.now_ms, context.expiry_cutoff_ms) = (now_ms, now_ms);
    let mut change = CatalogChange::set_source_position(&position);
    let mut reply = vec![
        Reply::Int(failed),
        first_error.map_or(Reply::Null, Reply::bulk_owned),
    ];
    if let Some(dropped) = &dropped {
        change = change.with_dropped_writes(dropped);
        reply.push(Reply::bulk_owned(dropped.to_string()));
    }
    context.change_catalog(change)?;
    Ok(Reply::Array(reply))
}
