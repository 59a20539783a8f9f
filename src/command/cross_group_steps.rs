//! Applies the steps of a transaction over several groups.

use std::sync::Arc;

use xxhash_rust::xxh3::Xxh3;

use crate::base::slot_set::SlotSet;
use crate::catalog::{Attempt, Catalog, CatalogChange, Decision, Feature, Lock};
use crate::net::resp::{Args, Error, Reply};
#[cfg(feature = "sim")]
use crate::rt::sim::{Bug, has_bug};

use super::context::Context;
use super::context::Renames;
use super::cross_group::{
    COLLECT_ID, CUT_STATE_ID, DECIDE_ID, FINISH_ID, FORGET_ID, LIST_LOCKS_ID, LOCKED_REPLY,
    MISROUTED_REPLY, PREPARE_ID, RESOLVE_ID, StepHead, YIELD_ID, causes_of, unsorted_key_slots,
};
use super::cross_group_scripts::PartScripts;
use super::fan_out::{FLUSH_ID, can_flush, requested_slots, slots_of_part};
use super::mutation::{self, Trailer};
use super::spec::{Outcome, Spec};
use super::transaction::{
    EXEC_SPEC, RunQueued, are_watched_keys_unchanged, for_each_db_key_without_catalog,
    run_queued_commands,
};

pub fn run_step(
    spec: &Spec,
    context: &mut Context<'_>,
    args: Args<'_>,
    run: impl RunQueued,
) -> Outcome<'static> {
    match spec.id {
        PREPARE_ID => prepare(context, args),
        DECIDE_ID => decide(context, args, run),
        FINISH_ID => finish(context, args, run),
        RESOLVE_ID => resolve(context, args),
        FORGET_ID => {
            let catalog = context.catalog;
            let change = catalog.change_to_forget_decisions(args.get(1).as_chunks().0);
            context.change_catalog(catalog.with_causes(change, causes_of(FORGET_ID, args)))?;
            Ok(Reply::Ok)
        }
        COLLECT_ID => Ok(collect(context, args, run)),
        LIST_LOCKS_ID => list_locks(context, args),
        CUT_STATE_ID => cut_state(context.catalog, args),
        YIELD_ID => Ok(Reply::Raw(LOCKED_REPLY.into())),
        id => unreachable!("command {id} is not a step"),
    }
}

fn parse_attempt(mut bytes: &[u8]) -> Result<Attempt, Error> {
    Attempt::take(&mut bytes).ok_or(Error::SYNTAX)
}

/// Checks a part's conditions: its watched keys, and for `MSETNX` that no key exists.
fn may_run(context: &mut Context<'_>, attempt: &Attempt, part: Args<'_>) -> bool {
    let mut has_key = false;
    if attempt.is_only_if_absent {
        for_each_db_key_without_catalog(&EXEC_SPEC, 0, part, &mut |_, key| {
            has_key |= context.on_shard_of(key, |context| context.peek_entry(key).is_some());
        });
    }
    !has_key && are_watched_keys_unchanged(context, part)
}

fn is_unable_to_flush(catalog: &Catalog, part: Args<'_>) -> bool {
    slots_of_part(part).is_some_and(|(id, slots)| id == FLUSH_ID && !can_flush(catalog, &slots))
}

/// Checks that a part's scripts can run. Returns `None` if this group's users or libraries are not the coordinator's, so
/// that the attempt must be repeated.
fn check_scripts<'c>(
    catalog: &'c Catalog,
    head: &StepHead<'_>,
    part: Args<'_>,
    is_memory_full: bool,
) -> Result<Option<PartScripts<'c>>, Error> {
    if !catalog.supports(Feature::PreparedScripts) {
        return Ok(Some(PartScripts::default()));
    }
    let scripts = PartScripts::new(catalog, part.iter_from(2));
    let expected = head.script_fingerprint;
    if expected.is_some_and(|expected| expected != scripts.fingerprint()) {
        return Ok(None);
    }
    scripts.check(is_memory_full).map(|()| Some(scripts))
}

fn prepare(context: &mut Context<'_>, args: Args<'_>) -> Outcome<'static> {
    let head = StepHead::decode(args.get(1)).ok_or(Error::SYNTAX)?;
    let (attempt, part, catalog) = (&head.attempt, args.skip(1), context.catalog);
    let slots = SlotSet::from_slots(unsorted_key_slots(&EXEC_SPEC, part));
    // The shard has checked the slots as of the entry's start, but a lock outlasts a pause in the same entry.
    if !catalog
        .served_slots()
        .is_some_and(|served| slots.is_subset(&served.slots))
        || !attempt.participants.contains(&catalog.group_id())
        || catalog.lock(&attempt.id).is_some()
        || is_unable_to_flush(catalog, part)
    {
        return Ok(Reply::Raw(MISROUTED_REPLY.into()));
    }
    if catalog.is_any_locked(&slots) || !catalog.has_room_for_lock() {
        return Ok(Reply::Raw(LOCKED_REPLY.into()));
    }
    if !may_run(context, attempt, part) {
        return Ok(Reply::NullArray);
    }
    let Some(scripts) = check_scripts(catalog, &head, part, context.is_memory_full)? else {
        return Ok(Reply::Raw(MISROUTED_REPLY.into()));
    };
    let header = mutation::parse_header(args.buffer()).ok_or(Error::SYNTAX)?;
    let lock = Lock {
        locked_ms: context.now_ms,
        attempt: head.attempt,
        slots,
        command: &args.buffer()[..header.length],
        script_rows: &scripts.into_encoded_rows(),
    };
    context.change_catalog(CatalogChange::add_lock(&lock))?;
    Ok(Reply::Ok)
}

fn decide(context: &mut Context<'_>, args: Args<'_>, run: impl RunQueued) -> Outcome<'static> {
    let head = StepHead::decode(args.get(1)).ok_or(Error::SYNTAX)?;
    let (attempt, part, catalog) = (&head.attempt, args.skip(1), context.catalog);
    if attempt.decider != catalog.group_id()
        || catalog.is_closed()
        || is_unable_to_flush(catalog, part)
    {
        return Ok(Reply::Raw(MISROUTED_REPLY.into()));
    }
    let is_aborted =
        catalog.decision(&attempt.id).is_some() || attempt.epoch < catalog.attempt_epoch_min();
    #[cfg(feature = "sim")]
    let is_aborted = is_aborted && !has_bug(Bug::CommitAfterAbort);
    if is_aborted {
        return Ok(Reply::Int(catalog.attempt_epoch_min() as i64));
    }
    if !may_run(context, attempt, part) {
        return Ok(Reply::NullArray);
    }
    if check_scripts(catalog, &head, part, context.is_memory_full)?.is_none() {
        return Ok(Reply::Raw(MISROUTED_REPLY.into()));
    }
    let commit = CatalogChange::add_decision(&Decision {
        decided_ms: context.now_ms,
        attempt: head.attempt,
        is_commit: true,
    });
    context.change_catalog(catalog.with_causes(commit, head.causes))?;
    Ok(Reply::Array(run_queued_commands(context, part, run)))
}

fn finish(context: &mut Context<'_>, args: Args<'_>, run: impl RunQueued) -> Outcome<'static> {
    let Some(lock) = context.catalog.lock(args.get(1)) else {
        return Ok(Reply::NullArray);
    };
    let unlock = CatalogChange::remove_lock(&lock.attempt.id);
    context.change_catalog(
        context
            .catalog
            .with_causes(unlock, causes_of(FINISH_ID, args)),
    )?;
    if args.get(2) != [1] {
        return Ok(Reply::NullArray);
    }
    if !lock.slots.is_subset(context.catalog.owned_slots()) {
        return Err(Error::from_static(
            "ERR a forced recovery has given the locked slots to another group",
        ));
    }
    let (header, mut spans) = (
        mutation::parse_header(lock.command).ok_or(Error::SYNTAX)?,
        Vec::new(),
    );
    let part = mutation::parse_args(lock.command, header, &mut spans)
        .ok_or(Error::SYNTAX)?
        .skip(1);
    // The part runs at the time of its check, so that no watched key has expired since.
    (context.now_ms, context.expiry_cutoff_ms) = (lock.locked_ms, lock.locked_ms);
    (context.is_memory_full, context.is_no_touch) = (header.is_memory_full, header.is_no_touch());
    context.subscriber_counts = mutation::trailer(lock.command, header, Trailer::SubscriberCounts);
    context.renames = Renames::of_command(lock.command, header);
    let as_checked = context.latest_catalog().with_script_rows(lock.script_rows);
    let as_checked = as_checked.map_err(|reason| Error::new(format!("ERR {reason}")))?;
    let current = as_checked.and_then(|catalog| context.changed_catalog.replace(Arc::new(catalog)));
    let replies = run_queued_commands(context, part, run);
    if current.is_some() {
        *context.changed_catalog = current;
    }
    Ok(Reply::Array(replies))
}

fn resolve(context: &mut Context<'_>, args: Args<'_>) -> Outcome<'static> {
    let mut outcomes = Vec::new();
    for attempt in args.iter_from(1) {
        let attempt = parse_attempt(attempt)?;
        let known = context.latest_catalog().decision(&attempt.id);
        if known.is_none() {
            let abort = Decision {
                decided_ms: context.now_ms,
                attempt,
                is_commit: false,
            };
            context.change_catalog(CatalogChange::add_decision(&abort))?;
        }
        outcomes.push(u8::from(known.is_some_and(|decision| decision.is_commit)));
    }
    Ok(Reply::bulk_owned(outcomes))
}

fn collect(context: &mut Context<'_>, args: Args<'_>, run: impl RunQueued) -> Reply<'static> {
    let (part, mut versions) = (args.skip(1), Xxh3::new());
    if !are_watched_keys_unchanged(context, part) {
        return Reply::NullArray;
    }
    for_each_db_key_without_catalog(&EXEC_SPEC, 0, part, &mut |db, key| {
        let version = context
            .dataset
            .version_of(db.into(), key, context.now_ms, false);
        versions.update(
            &context
                .catalog
                .client_visible_version(key, version)
                .to_le_bytes(),
        );
    });
    let mut replies = vec![Reply::Int(versions.digest() as i64)];
    if args.get(1) == [1] {
        replies.extend(run_queued_commands(context, part, run));
    }
    Reply::Array(replies)
}

fn list_locks(context: &Context<'_>, args: Args<'_>) -> Outcome<'static> {
    let slots = (args.len() > 1)
        .then(|| requested_slots(args))
        .transpose()?;
    let locks = context.catalog.locks().filter(|lock| {
        slots
            .as_ref()
            .is_none_or(|slots| slots.overlaps(&lock.slots))
    });
    Ok(Reply::bulk_owned(Vec::from_iter(
        locks.flat_map(|lock| lock.attempt.id),
    )))
}

fn cut_state(catalog: &Catalog, args: Args<'_>) -> Outcome<'static> {
    let groups = requested_slots(args)?;
    #[cfg(feature = "sim")]
    let groups = if has_bug(Bug::CutPastLocks) {
        SlotSet::empty()
    } else {
        groups
    };
    let attempts = catalog.locks().map(|lock| lock.attempt);
    let attempts = Vec::from_iter(attempts.filter(|attempt| groups.contains(attempt.decider)));
    let is_first = |attempt: &&Attempt| attempt.participants.first() == Some(&catalog.group_id());
    Ok(Reply::Array(vec![
        Reply::bulk_owned(catalog.owned_slots().to_string()),
        Reply::Int(attempts.len() as i64),
        Reply::Int(attempts.iter().filter(is_first).count() as i64),
    ]))
}
