//! Encodes and runs a `MULTI` .. `EXEC` transaction as one *mutation*: a command in the binary encoding of the Raft log
//! (`mutation.rs`).
//!
//! The node handles the client's `EXEC` and appends the internal command [`EXEC_ID`] to the log. That command's first
//! argument lists the watched keys; the others are the queued commands, encoded as mutations.

use std::sync::Arc;

use crate::base::legacy::FIXED_REPLY_COMMAND_ID;
use crate::catalog::{Catalog, version};
use crate::command::session::WatchedKey;
use crate::data::acl::User;
use crate::data::keyspace::PREFETCH_BATCH_LEN;
use crate::data::value::ByteReader;
use crate::net::resp::{Args, Error, Reply, Span};

use super::context::Context;
use super::once::{ONCE_ID, RECEIPT_ARGUMENT_COUNT};
use super::spec::{Category, Combine, Flags, Group, KeyScope, Keys, Outcome, Route, Spec};
use super::subscriber_counts::{SubscriberCounts, receiver_kinds};
use super::table::by_id;
use super::user_names::user_or_deny_all;
use super::{cross_group, custom, eval, mutation, pops, replicaof, wait_parts};

/// Id of `__exec`, the mutation that carries a transaction.
pub const EXEC_ID: u16 = 330;

/// Id of `__version`, the internal read that returns a key's version for `WATCH`.
pub const KEY_VERSION_ID: u16 = 332;

/// Id of `__digest`, the internal read that returns the dataset's digest (`DEBUG DIGEST`).
pub const DIGEST_ID: u16 = 333;

/// Id of `__catalog`, whose only argument is a change to the catalog (the replicated state other than keys). The shard
/// applies the change directly.
pub const CATALOG_CHANGE_ID: u16 = 334;

/// Id of `__refused`, which takes the place of a queued command that was denied at `EXEC`. It returns its argument as
/// an error.
pub const ERROR_REPLY_ID: u16 = 339;

pub const EXEC_SPEC: Spec = Spec {
    id: EXEC_ID,
    name: "__exec",
    arity: -2,
    flags: Flags::WRITE.or(Flags::NOSCRIPT),
    keys: Keys::None,
    category: Category::NONE,
    group: Group::Transactions,
    route: Route::Write,
    // The command runner (`runner.rs`) calls `run_transaction` instead.
    handler: None,
    blocking: None,
    since: "7.2.0",
    version: version::FIRST,
    complexity: "That of the queued commands.",
    summary: "Runs a transaction as one mutation. Internal.",
    subcommands: &[],
};

pub(super) const SPECS: &[Spec] = &[
    EXEC_SPEC,
    Spec {
        id: KEY_VERSION_ID,
        name: "__version",
        arity: 2,
        flags: Flags::READONLY,
        keys: Keys::Range {
            first: 1,
            last: 1,
            step: 1,
        },
        route: Route::Read,
        handler: Some(key_version),
        complexity: "O(1)",
        summary: "Returns the version of a key. Internal.",
        ..EXEC_SPEC
    },
    Spec {
        id: DIGEST_ID,
        name: "__digest",
        arity: 1,
        flags: Flags::READONLY,
        route: Route::ReadAll(Combine::Digest),
        handler: Some(digest),
        complexity: "O(N) where N is the size of the data.",
        summary: "Returns the digest of the data. Internal.",
        ..EXEC_SPEC
    },
    Spec {
        id: CATALOG_CHANGE_ID,
        name: "__catalog",
        arity: 2,
        route: Route::WriteAll(Combine::Catalog),
        handler: None,
        complexity: "O(N) where N is the size of the catalog.",
        summary: "Changes the catalog. Internal.",
        ..EXEC_SPEC
    },
    Spec {
        id: ERROR_REPLY_ID,
        name: "__refused",
        arity: 2,
        flags: Flags::READONLY,
        route: Route::Read,
        handler: Some(error_reply),
        complexity: "O(1)",
        summary: "Returns its argument as an error. Internal.",
        ..EXEC_SPEC
    },
];

/// Whether the command `id` has [`transaction_args`].
#[inline]
pub(super) fn carries_transaction(id: u16) -> bool {
    matches!(id, EXEC_ID | ONCE_ID) || cross_group::carries_part(id)
}

/// The arguments of the transaction that a command carries, laid out as those of `__exec`. `None` for a command other
/// than `__exec`, `__once` and the steps that carry a part.
#[inline]
pub fn transaction_args<'a>(spec: &Spec, args: Args<'a>) -> Option<Args<'a>> {
    match spec.id {
        EXEC_ID => Some(args),
        ONCE_ID => Some(args.skip(RECEIPT_ARGUMENT_COUNT)),
        id if cross_group::carries_part(id) => Some(args.skip(1)),
        _ => None,
    }
}

/// Encodes the watched keys as one argument.
pub fn encode_watched_keys(watched: &[WatchedKey]) -> Vec<u8> {
    let mut out = Vec::new();
    for watch in watched {
        out.push(watch.db);
        out.extend_from_slice(&watch.version.to_le_bytes());
        out.extend_from_slice(&(watch.key.len() as u32).to_le_bytes());
        out.extend_from_slice(&watch.key);
    }
    out
}

/// Calls `visit` with the database, name and version of every watched key.
pub(super) fn for_each_watched_key(list: &[u8], mut visit: impl FnMut(u8, &[u8], u64)) {
    let mut reader = ByteReader::new(list);
    while let (Ok(db), Ok(version)) = (reader.byte(), reader.u64()) {
        match reader.field() {
            Ok(key) => visit(db, key, version),
            Err(_) => break,
        }
    }
}

/// Calls `visit` with the database and name of every key of the command, including watched keys and those of queued
/// commands. Returns which other keys the command may touch. `catalog` is the catalog as of the command's log position.
pub fn for_each_db_key(
    catalog: &Catalog,
    spec: &Spec,
    db: u8,
    args: Args<'_>,
    visit: &mut dyn FnMut(u8, &[u8]),
) -> KeyScope {
    visit_keys(Some(catalog), spec, db, args, visit)
}

/// Like [`for_each_db_key`], for a command whose log position is not known yet. A script is then assumed to touch any
/// key.
pub fn for_each_db_key_without_catalog(
    spec: &Spec,
    db: u8,
    args: Args<'_>,
    visit: &mut dyn FnMut(u8, &[u8]),
) -> KeyScope {
    visit_keys(None, spec, db, args, visit)
}

fn visit_keys(
    catalog: Option<&Catalog>,
    spec: &Spec,
    db: u8,
    args: Args<'_>,
    visit: &mut dyn FnMut(u8, &[u8]),
) -> KeyScope {
    if replicaof::is_replicaof_command(spec) {
        return KeyScope::All;
    }
    let Some(transaction) = transaction_args(spec, args) else {
        let scope = spec.for_each_key(args, |arg_index| visit(db, args.get(arg_index)));
        // `COPY` and `MOVE` can also touch a key in another database.
        let other = match spec.name {
            "copy" => {
                let option = (3..args.len().saturating_sub(1))
                    .rev()
                    .find(|&arg_index| args.is(arg_index, "db"));
                option.map(|arg_index| (2, arg_index + 1))
            }
            "move" => Some((1, 2)),
            _ => None,
        };
        if let Some((key, number)) = other
            && let Some(number) = args.try_get(number).and_then(crate::net::resp::parse_int)
            && let Ok(other) = u8::try_from(number)
            && (other as usize) < crate::base::limits::DATABASES
        {
            visit(other, args.get(key));
        }
        return match spec.route {
            Route::ReadAll(_) | Route::WriteAll(_) => KeyScope::All,
            _ if spec.group == Group::Scripting => custom::key_scope(spec, args)
                .or_else(|| Some(eval::key_scope(catalog?, spec, args)))
                .unwrap_or(KeyScope::All),
            _ => scope,
        };
    };
    if spec.id == ONCE_ID {
        visit(db, args.get(1));
    }
    for_each_watched_key(transaction.get(1), |db, key, _| visit(db, key));
    let mut spans = Vec::new();
    let mut scope = spec.for_each_key(args, |_| {});
    for queued in transaction.iter_from(2) {
        scope = scope.max(match decode_queued_command(queued, &mut spans) {
            // Messages keep the order of the log only if no shard runs ahead.
            Some((spec, ..)) if spec.is_publish_command() => KeyScope::All,
            Some((spec, db, args)) => visit_keys(catalog, spec, db, args, visit),
            None => continue,
        });
    }
    scope
}

/// Decodes a queued command into its spec, database and arguments.
pub fn decode_queued_command<'a>(
    bytes: &'a [u8],
    spans: &'a mut Vec<Span>,
) -> Option<(&'static Spec, u8, Args<'a>)> {
    let header = mutation::parse_header(bytes)?;
    let spec = by_id(header.id)?;
    let (spec, args) =
        custom::resolve_placeholder(spec, mutation::parse_args(bytes, header, spans)?);
    Some((spec, header.db, args))
}

/// Runs one queued command, given its spec, database and arguments.
pub trait RunQueued:
    FnMut(&mut Context<'_>, &'static Spec, u8, Args<'_>) -> Reply<'static>
{
}

impl<F: FnMut(&mut Context<'_>, &'static Spec, u8, Args<'_>) -> Reply<'static>> RunQueued for F {}

/// Runs a transaction. Returns null if a watched key has changed, and otherwise the replies of `run` to each queued
/// command in order. As in Redis, a failing command does not stop the others.
pub fn run_transaction(
    context: &mut Context<'_>,
    args: Args<'_>,
    run: impl RunQueued,
) -> Reply<'static> {
    match are_watched_keys_unchanged(context, args) {
        true => Reply::Array(run_queued_commands(context, args, run)),
        false => Reply::NullArray,
    }
}

pub(super) fn are_watched_keys_unchanged(context: &Context<'_>, args: Args<'_>) -> bool {
    let mut unchanged = true;
    for_each_watched_key(args.get(1), |db, key, version| {
        let dataset = &context.dataset;
        if let Some(family) = wait_parts::guarded_family(version) {
            let entry = dataset.peek(db.into(), key, context.now_ms);
            unchanged &= wait_parts::ReadyKey::of(entry.map(|one| one.value())).family != family;
            return;
        }
        let current = dataset.version_of(db.into(), key, context.now_ms, context.is_legacy);
        let (catalog, database) = (context.catalog, dataset.database_of(db.into(), key));
        unchanged &= catalog.client_visible_version(key, current) == version
            || catalog.has_stayed_absent(database, (key, version), context.now_ms);
    });
    unchanged
}

pub(super) fn run_queued_commands(
    context: &mut Context<'_>,
    args: Args<'_>,
    mut run: impl RunQueued,
) -> Vec<Reply<'static>> {
    let (mut spans, mut counts) = (Vec::new(), None);
    let replies = args.iter_from(2).enumerate().map(|(index, queued)| {
        if index.is_multiple_of(PREFETCH_BATCH_LEN) && args.len() > index + 4 {
            context
                .dataset
                .prefetch(args.iter_from(2 + index).filter_map(db_and_first_argument));
        }
        match decode_queued_command(queued, &mut spans) {
            Some((spec, db, args)) => {
                context.user = acl_user(queued, context.latest_catalog());
                let header = mutation::parse_header(queued);
                let reply = match header.and_then(|header| pops::pop_id(queued, header)) {
                    Some(id) => pops::run_queued_pop(context, id, (spec, db, args), &mut run),
                    None => run(context, spec, db, args),
                };
                match context.subscriber_counts {
                    Some(bytes) if spec.is_publish_command() => {
                        let counts = counts.get_or_insert_with(|| SubscriberCounts::decode(bytes));
                        Reply::Int(counts.of_counted(args.get(1), receiver_kinds(spec)))
                    }
                    _ => reply,
                }
            }
            None if mutation::parse_header(queued)
                .is_some_and(|header| header.id == FIXED_REPLY_COMMAND_ID) =>
            {
                // The legacy release (commit `1d47c92`) logged this placeholder for a queued connection command. No
                // client waits for the reply, but the RNG must advance so that later commands replay to the same
                // results.
                context.rng.next_u64();
                Reply::Ok
            }
            None => Reply::Error(Error::from_static(
                "ERR unreadable command in a transaction",
            )),
        }
    });
    replies.collect()
}

fn db_and_first_argument(command: &[u8]) -> Option<(u8, &[u8])> {
    let db = mutation::parse_header(command)?.db;
    Some((db, mutation::first_argument(command).unwrap_or_default()))
}

/// The user whose ACL applies to a command's nested calls, from the catalog at its log position.
fn acl_user(command: &[u8], catalog: &Catalog) -> Option<Arc<User>> {
    let name = mutation::user(command, mutation::parse_header(command)?)?;
    Some(user_or_deny_all(catalog, name))
}

fn error_reply<'k>(_: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let text = String::from_utf8_lossy(args.get(1)).into_owned();
    Err(Error::new(text))
}

fn key_version<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let key = args.get(1);
    let database = context.dataset.database_of(context.db, key);
    let token = context.catalog.watch_token(database, key, context.now_ms);
    Ok(Reply::Int(token as i64))
}

fn digest<'k>(context: &'k mut Context<'_>, _args: Args<'_>) -> Outcome<'k> {
    let slots = context.latest_catalog().digest_slots();
    let local = context.require_local_shard()?;
    let digest = local.keyspace.digest_of_slots(&slots);
    Ok(match local.shard_count {
        1 => Reply::Raw(format!("+{digest}\r\n").into_bytes().into()),
        _ => Reply::bulk_owned(digest.to_bytes()),
    })
}
