//! `EVAL`, `EVALSHA`, `FCALL` and their read-only forms.
//!
//! A script runs on every replica when its log entry is applied, in the interpreter in `lua/`. Its result depends only
//! on that entry and the replicated state. The script cache is replicated too, so `EVALSHA` finds a script on any node.
//!
//! A script may touch undeclared keys, unless `script-undeclared-keys` forbids it ([`UndeclaredKeys`]). All other
//! shards therefore pause at its log position ([`key_scope`]), unless static analysis shows that it keeps to its keys
//! (`confinement.rs`). They also pause if `EVAL` carries a new script, which every shard must cache.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::base::key_version::Version;
use crate::catalog::{Catalog, Feature, UndeclaredKeys};
use crate::command::lua::{self, Input};
use crate::net::resp::{Args, Error, GARBLED_NAN, Protocol, Reply, parse_int};

use super::context::Context;
use super::custom;
use super::families::script::effective_script_limits;
use super::families::script::functions::decode_flags;
use super::families::script::scripts::Sha;
use super::families::scripting::EVAL_RO_ID;
use super::growth::ScriptId;
use super::replicaof::READ_ONLY;
use super::script_calls::{AllowedKeys, RunNested, ScriptCallHandler};
use super::spec::{Flags, KeyScope, Keys, Outcome, Spec};

pub(super) const NO_FUNCTION: Error = Error::from_static("ERR Function not found");
pub(super) const NO_SCRIPT: Error =
    Error::from_static("NOSCRIPT No matching script. Please use EVAL.");

/// The index of the log entry whose scripts are skipped (`skip-scripts-of-entry`); 0 for none.
static SKIPPED_ENTRY_INDEX: AtomicU64 = AtomicU64::new(0);

/// Makes the scripts in the entry at `index` return an error instead of running. This lets an operator recover from a
/// script that crashes the process on every replay. All nodes must use the same index.
pub fn skip_scripts_in_entry(index: u64) {
    SKIPPED_ENTRY_INDEX.store(index, Ordering::Relaxed);
}

/// Whether an `EVAL` or `EVAL_RO` carries a script that is not cached. `EVAL_RO` cannot write, so the caller must cache
/// its script with [`CACHE_SCRIPT_ID`](super::families::scripting::CACHE_SCRIPT_ID).
pub fn has_uncached_script(catalog: &Catalog, spec: &Spec, args: Args<'_>) -> bool {
    matches!(spec.name, "eval" | "eval_ro")
        && catalog
            .script(Sha::from_body(args.get(1)).as_bytes())
            .is_none()
}

/// Whether an `EVALSHA` or `EVALSHA_RO` names a script that is not cached.
pub fn names_unknown_script(catalog: &Catalog, spec: &Spec, args: Args<'_>) -> bool {
    matches!(spec.name, "evalsha" | "evalsha_ro")
        && Sha::parse(args.get(1)).is_none_or(|sha| catalog.script(sha.as_bytes()).is_none())
}

/// Whether a script or function declares `no-writes`. False if it is not known.
pub fn declares_no_writes(catalog: &Catalog, spec: &Spec, args: Args<'_>) -> bool {
    match spec.name {
        "eval" => has_shebang_flag(args.get(1), b"no-writes"),
        "evalsha" => Sha::parse(args.get(1))
            .and_then(|sha| catalog.script(sha.as_bytes()))
            .is_some_and(|script| has_shebang_flag(script.body, b"no-writes")),
        "fcall" => catalog
            .function(args.get(1))
            .is_some_and(|(name, library)| {
                let functions = catalog
                    .library(library)
                    .into_iter()
                    .flat_map(|source| source.functions);
                let mut named = functions.filter(|function| function.name == name);
                named.any(|function| decode_flags(function.flags).no_writes)
            }),
        _ => false,
    }
}

/// Which undeclared keys a built-in scripting command may touch.
pub(super) fn key_scope(catalog: &Catalog, spec: &Spec, args: Args<'_>) -> KeyScope {
    // `SCRIPT` and `FUNCTION` touch no keys.
    if matches!(spec.keys, Keys::None) {
        return KeyScope::Named;
    }
    match catalog.undeclared_keys() {
        UndeclaredKeys::All => KeyScope::All,
        // Every shard must cache the new script.
        _ if spec.id != EVAL_RO_ID && has_uncached_script(catalog, spec, args) => KeyScope::All,
        UndeclaredKeys::Slot => KeyScope::Slot,
        UndeclaredKeys::None => KeyScope::Named,
    }
}

/// Runs the script of a request. `inner` runs each command that it calls.
///
/// # Errors
/// The script's error reply, an invalid request, or `NOSCRIPT`.
pub(super) fn run(
    spec: &Spec,
    context: &mut Context<'_>,
    args: Args<'_>,
    inner: &mut dyn RunNested,
) -> Outcome<'static> {
    let (resolved, resolved_args) = custom::resolve_placeholder(spec, args);
    // While memory is full, a run tells nothing about the next.
    let script = ScriptId::of(resolved, resolved_args).filter(|_| !context.is_memory_full);
    let Some(script) = script else {
        return run_unmeasured(spec, context, args, inner);
    };
    let db = context.db;
    let expected_bytes = context.dataset.entry_bytes(db) + args.wire_len();
    let outcome = run_unmeasured(spec, context, args, inner);
    if !outcome.as_ref().is_err_and(|error| error.0 == NO_SCRIPT.0) {
        let added_bytes = context
            .dataset
            .entry_bytes(db)
            .saturating_sub(expected_bytes);
        inner.listener().on_script_growth(script, added_bytes);
    }
    outcome
}

fn run_unmeasured(
    spec: &Spec,
    context: &mut Context<'_>,
    args: Args<'_>,
    inner: &mut dyn RunNested,
) -> Outcome<'static> {
    // Below cluster version 5, the text of a NaN is garbled wherever it can reach the data.
    let garbled = match (context.in_script, context.resp3) {
        _ if context.supports(Feature::NanReplies) => None,
        (false, _) if !context.is_reply_stored => None,
        (true, true) => None,
        (false, true) => Some(Reply::Raw(
            format!(",{GARBLED_NAN}\r\n").into_bytes().into(),
        )),
        (_, false) => Some(Reply::bulk_owned(GARBLED_NAN)),
    };
    let mut reply = run_script_or_custom_command(spec, context, args, inner)?;
    if let Some(garbled) = garbled {
        replace_nans(&mut reply, &garbled);
    }
    Ok(reply)
}

fn replace_nans(reply: &mut Reply<'static>, replacement: &Reply<'static>) {
    match reply {
        Reply::Double(value) if value.is_nan() => *reply = replacement.clone(),
        Reply::Array(items) | Reply::Set(items) | Reply::Map(items) | Reply::Push(items) => {
            (items.iter_mut()).for_each(|item| replace_nans(item, replacement));
        }
        _ => {}
    }
}

fn run_script_or_custom_command(
    spec: &Spec,
    context: &mut Context<'_>,
    args: Args<'_>,
    inner: &mut dyn RunNested,
) -> Outcome<'static> {
    let index = Version(context.version).index();
    check_not_skipped(index)?;
    if let Some(outcome) = custom::run(spec, context, args, inner) {
        return outcome;
    }
    let is_function = spec.name.starts_with("fcall");
    let is_read_only = spec.flags.has(Flags::READONLY);
    let count = parse_numkeys(args, is_function)?;
    let words: Vec<&[u8]> = args.iter_from(3).collect();
    let (keys, rest) = words.split_at(count);
    let input = Input {
        keys,
        args: rest,
        seed: context.rng.next_u64(),
        protocol: protocol(context),
        limits: effective_script_limits(context.catalog),
    };
    // The script's body is borrowed from the catalog. Hold a reference to that catalog, because a command that the
    // script calls may replace it.
    let changed_catalog = context.changed_catalog.clone();
    let catalog = changed_catalog.as_deref().unwrap_or(context.catalog);
    let allowed = AllowedKeys::for_script(catalog, context, keys);
    tracing::debug!("running a script at entry {index}");
    if is_function {
        let found = catalog.function(args.get(1));
        let found =
            found.and_then(|(name, library)| Some((name, library, catalog.library(library)?)));
        let Some((name, library, source)) = found else {
            return Err(NO_FUNCTION);
        };
        let function = source
            .functions
            .iter()
            .find(|candidate| candidate.name == name);
        let flags = function.map_or(Default::default(), |candidate| {
            decode_flags(candidate.flags)
        });
        if !flags.no_writes {
            check_writes_allowed(context, is_read_only)?;
        }
        let allows_full_memory = flags.allow_oom || flags.no_writes;
        if context.is_memory_full && !allows_full_memory {
            return Err(OOM_ERROR);
        }
        let no_writes = flags.no_writes;
        let calls =
            ScriptCallHandler::new(context, inner, args, allowed, no_writes, allows_full_memory);
        let library = String::from_utf8_lossy(library);
        return calls.run_lua(catalog, true, |calls| {
            lua::call_function(&library, source.code, name, &input, calls)
        });
    }
    let is_evalsha = spec.name.starts_with("evalsha");
    let sha = match is_evalsha {
        true => Sha::parse(args.get(1)).ok_or(NO_SCRIPT)?,
        false => Sha::from_body(args.get(1)),
    };
    let cached = catalog.script(sha.as_bytes());
    let body = match cached {
        Some(script) => script.body,
        None if is_evalsha => return Err(NO_SCRIPT),
        None => {
            // Only a script that compiles is cached.
            lua::check_script(args.get(1), input.limits.version)?;
            if !is_read_only {
                cache_script(context, catalog, sha, args.get(1))?;
            }
            args.get(1)
        }
    };
    let no_writes = is_read_only || has_shebang_flag(body, b"no-writes");
    if !no_writes && body.starts_with(b"#!") {
        check_writes_allowed(context, is_read_only)?;
    }
    let allows_full_memory = no_writes || has_shebang_flag(body, b"allow-oom");
    if context.is_memory_full && !allows_full_memory && body.starts_with(b"#!") {
        return Err(OOM_ERROR);
    }
    let calls =
        ScriptCallHandler::new(context, inner, args, allowed, no_writes, allows_full_memory);
    calls.run_lua(catalog, false, |calls| {
        lua::run(sha.as_str(), body, &input, calls)
    })
}

/// Fails if the operator has asked to skip the scripts of the log entry at `index`.
fn check_not_skipped(index: u64) -> Result<(), Error> {
    if index != 0 && index == SKIPPED_ENTRY_INDEX.load(Ordering::Relaxed) {
        return Err(Error::from_static(
            "ERR script skipped: skip-scripts-of-entry names its log entry",
        ));
    }
    Ok(())
}

/// Adds a script to the replicated script cache in the catalog, which may evict other scripts.
fn cache_script(
    context: &mut Context<'_>,
    catalog: &Catalog,
    sha: Sha,
    body: &[u8],
) -> Result<(), Error> {
    if let Some(change) = catalog.change_to_store_script(sha.as_bytes(), body, false) {
        let evicted = change.rows.iter().filter(|row| row.value.is_none()).count() as u64;
        context.change_catalog(change)?;
        context.count_evicted_scripts(evicted);
    }
    Ok(())
}

/// Checks that writes are allowed, before running a function or `#!` script that lacks the `no-writes` flag.
///
/// # Errors
/// The command is an `_RO` variant, or the cluster is replicating from Redis.
fn check_writes_allowed(context: &Context<'_>, is_read_only: bool) -> Result<(), Error> {
    if is_read_only {
        return Err(Error::from_static(
            "ERR Can not execute a script with write flag using *_ro command.",
        ));
    }
    let is_on_replica = context.latest_catalog().has_active_source()
        && context.supports(Feature::SourceTransactions)
        && !context.is_from_source()
        && !context.catalog.is_eventually_consistent(context.db);
    match is_on_replica {
        true => Err(READ_ONLY),
        false => Ok(()),
    }
}

fn protocol(context: &Context<'_>) -> Protocol {
    match context.resp3 {
        true => Protocol::Resp3,
        false => Protocol::Resp2,
    }
}

const OOM_ERROR: Error = Error::from_static(
    "OOM allow-oom flag is not set on the script, can not run it when used memory > 'maxmemory'",
);

/// Whether a script's shebang line, such as `#!lua flags=no-writes`, lists the flag `name`. The `lua` module validates
/// the line's syntax.
pub(super) fn has_shebang_flag(body: &[u8], name: &[u8]) -> bool {
    let mut lines = body.split(|byte| *byte == b'\n');
    let first = lines.next().filter(|line| line.starts_with(b"#!"));
    let mut words = first.unwrap_or_default().split(|byte| *byte == b' ');
    let flags = words.find_map(|word| word.strip_prefix(b"flags="));
    let mut flags = flags.unwrap_or_default().split(|byte| *byte == b',');
    flags.any(|flag| flag.trim_ascii() == name)
}

/// Parses and validates `numkeys`.
fn parse_numkeys(args: Args<'_>, is_function: bool) -> Result<usize, Error> {
    let count = parse_int(args.get(2)).ok_or(match is_function {
        true => Error::from_static("ERR Bad number of keys provided"),
        false => Error::NOT_INTEGER,
    })?;
    let message = match count {
        ..0 => "ERR Number of keys can't be negative",
        _ if count > args.len() as i64 - 3 => {
            "ERR Number of keys can't be greater than number of args"
        }
        _ => return Ok(count as usize),
    };
    Err(Error::from_static(message))
}
