//! The internal commands that move slots between Raft groups. `catalog/moves.rs` describes the protocol.
//!
//! Numbers are decimal. Slots, tables of owners and records are in their text forms.

use std::ops::Range;
use std::str::FromStr;

use crate::base::limits::{MOVE_SHORT_STEPS, MOVE_STEP_KEYS};
use crate::base::slot::{SlotRange, slot_of, slots_of};
use crate::base::slot_set::SlotSet;
use crate::catalog::{Catalog, CatalogChange, Feature, Import, MovePhase, version};
use crate::data::keyspace::{ExportFormat, ExportStep};
use crate::data::value::chunk::{self, ChunkReader, PopInfo, Record};
use crate::data::value::{DeserializeError, is_module_type};
use crate::net::resp::{Args, Error, Reply};

use super::context::Context;
use super::cross_group::causes_of;
use super::group_split::{CATALOG_WRITE_ROUTE, parse_scan_range};
use super::move_step::MoveStep;
use super::spec::{Combine, Flags, Handler, KeyScope, Keys, Outcome, Route, Spec};

/// `__move step argument.. [causes]`: applies a step that changes only the catalog. Returns the group's outgoing move and its
/// import, each null if there is none, and its table of owners.
pub const MOVE_STEP_ID: u16 = 680;
/// `__owners table`: merges a table of owners into the group's. A shard that is dropping keys finishes first, because
/// the group may regain their slots.
pub const ADOPT_OWNERS_ID: u16 = 681;
/// `__export attempt step`: one step of the export on each shard: `start` or `start-patches`, `scan`,
/// `short-scan`, `pass`, `resend` or `continue`; `status` exports nothing.
/// Returns for each shard a chunk and the four numbers of its progress.
pub const EXPORT_ID: u16 = 682;
/// `__take attempt number is-last chunk..`: stores a piece, if it is the next one. Returns the import.
pub const TAKE_ID: u16 = 683;
/// `__movedigest attempt slice`: returns for each shard the digest of the moved keys in the slice, and the number of keys
/// visited. A flush since the pause gives -1 for the latter.
pub const MOVE_DIGEST_ID: u16 = 684;
/// `__moves`: a read that returns the same as `__move`.
pub const MOVE_STATE_ID: u16 = 685;

const ATTEMPT_ENDED: Error = Error::from_static("ERR the attempt has ended");

const fn spec(id: u16, name: &'static str, arity: i32, route: Route, handler: Handler) -> Spec {
    Spec {
        version: version::THIRD,
        handler: Some(handler),
        ..super::group_split::spec(id, name, arity, route)
    }
}

pub(super) const SPECS: &[Spec] = &[
    spec(
        MOVE_STEP_ID,
        "__move",
        -2,
        CATALOG_WRITE_ROUTE,
        |context, args| {
            let step = MoveStep::parse(&Vec::from_iter(args.iter_from(1))).ok_or(Error::SYNTAX)?;
            let (catalog, causes) = (context.latest_catalog(), causes_of(MOVE_STEP_ID, args));
            let change = step.change(catalog, context.version);
            let change = change.map(|change| catalog.with_causes(change, causes));
            apply_step(context, change)
        },
    ),
    spec(
        ADOPT_OWNERS_ID,
        "__owners",
        2,
        CATALOG_WRITE_ROUTE,
        |context, args| {
            let change = context
                .latest_catalog()
                .change_to_adopt_owners(&parse(args, 1)?);
            apply_step(context, change)
        },
    ),
    spec(
        EXPORT_ID,
        "__export",
        3,
        Route::ReadAll(Combine::Concat),
        export,
    ),
    Spec {
        keys: Keys::Custom(|_, _| KeyScope::All),
        flags: Flags::WRITE.or(Flags::NOSCRIPT),
        ..spec(TAKE_ID, "__take", -4, Route::Write, take)
    },
    spec(
        MOVE_DIGEST_ID,
        "__movedigest",
        3,
        Route::ReadAll(Combine::Concat),
        digest,
    ),
    spec(MOVE_STATE_ID, "__moves", 1, Route::Read, |context, _| {
        Ok(state_reply(context.latest_catalog()))
    }),
];

fn parse<T: FromStr>(args: Args<'_>, index: usize) -> Result<T, Error> {
    let text = args
        .try_get(index)
        .and_then(|bytes| str::from_utf8(bytes).ok());
    text.and_then(|text| text.parse().ok()).ok_or(Error::SYNTAX)
}

fn apply_step(context: &mut Context<'_>, change: Option<CatalogChange>) -> Outcome<'static> {
    if let Some(change) = change {
        context.change_catalog(change)?;
    }
    let outgoing = context.latest_catalog().outgoing_move();
    let attempt = outgoing
        .filter(|one| one.phase.is_undecided())
        .map(|one| one.attempt);
    context.dataset.stop_export_unless(attempt);
    Ok(state_reply(context.latest_catalog()))
}

fn state_reply(catalog: &Catalog) -> Reply<'static> {
    let text = |text: Option<String>| text.map_or(Reply::Null, Reply::bulk_owned);
    Reply::Array(vec![
        text(catalog.outgoing_move().map(ToString::to_string)),
        text(catalog.import().map(ToString::to_string)),
        Reply::bulk_owned(catalog.slot_owners().to_string()),
    ])
}

fn export<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let attempt: u64 = parse(args, 1)?;
    let outgoing = context.catalog.outgoing_move();
    let outgoing = outgoing
        .filter(|one| one.attempt == attempt && one.phase.is_undecided())
        .ok_or(ATTEMPT_ENDED)?;
    let local = context.require_local_shard()?;
    let (shard, shard_count) = (local.index, local.shard_count);
    let now_ms = context.now_ms;
    let keyspace = context.require_local_keyspace()?;
    let step = match args.get(2) {
        word @ (b"start" | b"start-patches") => {
            let format = match word {
                b"start" => ExportFormat::WholeValues,
                _ => ExportFormat::Patches,
            };
            // A key that this shard borrows and returns must not be exported as removed.
            let own =
                slots_of(shard, shard_count).map(|Range { start, end }| SlotRange { start, end });
            keyspace.start_export(
                attempt,
                &outgoing.slots.intersection(&own.collect()),
                format,
            );
            (ExportStep::Scan, MOVE_STEP_KEYS)
        }
        b"scan" => (ExportStep::Scan, MOVE_STEP_KEYS),
        b"short-scan" => (ExportStep::Scan, MOVE_STEP_KEYS / MOVE_SHORT_STEPS),
        b"pass" => (ExportStep::StartPass, MOVE_STEP_KEYS),
        b"resend" => (ExportStep::ResendSmallKeys, MOVE_STEP_KEYS),
        b"continue" => (ExportStep::ContinuePass, MOVE_STEP_KEYS),
        b"status" => (ExportStep::ContinuePass, 0),
        _ => return Err(Error::SYNTAX),
    };
    let mut out = Vec::new();
    chunk::start_chunk(&mut out);
    let interrupted = Error::from_static(
        "ERR the source was flushed, or too many keys changed while the target lagged",
    );
    let progress = keyspace
        .export_step((attempt, now_ms), step, &mut out)
        .ok_or(interrupted)?;
    if outgoing.phase == MovePhase::Paused && progress.pass_keys == 0 {
        let pops = &keyspace.unconfirmed_pops;
        for pop in pops
            .iter()
            .filter(|pop| outgoing.slots.contains(slot_of(pop.key)))
        {
            chunk::put_unconfirmed_pop(&mut out, pop);
        }
        pops.write_cancellations(&mut out);
    }
    let numbers = [
        progress.unscanned_keys,
        progress.key_count,
        progress.pass_keys,
        progress.changed_bytes,
    ];
    let numbers = numbers.map(|number| Reply::Int(number as i64));
    Ok(Reply::Array(
        [Reply::bulk_owned(out)]
            .into_iter()
            .chain(numbers)
            .collect(),
    ))
}

fn take<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let mut import = context
        .latest_catalog()
        .import_of(parse(args, 1)?)
        .ok_or(ATTEMPT_ENDED)?
        .clone();
    if parse::<u64>(args, 2)? == import.piece_count + 1 {
        if context.dataset.last_flush_version() > import.started_version {
            return Err(Error::from_static("ERR the target was flushed"));
        }
        (import.piece_count, import.is_ready) = (import.piece_count + 1, parse(args, 3)?);
        let stored = store_piece(context, &mut import, args);
        stored.map_err(|error| {
            Error::new(format!("ERR the target cannot read a key: {}", error.0))
        })?;
        context.change_catalog(CatalogChange::update_import(&import))?;
    }
    Ok(Reply::bulk_owned(import.to_string()))
}

fn store_piece(
    context: &mut Context<'_>,
    import: &mut Import,
    args: Args<'_>,
) -> Result<(), DeserializeError> {
    let (mut scratch, mut pops, at) = (Vec::new(), Vec::new(), (context.version, context.now_ms));
    for chunk in args.iter_from(4) {
        let mut reader = ChunkReader::new(chunk)?;
        while let Some((record, _)) = reader.next_record()? {
            let change = match record {
                Record::Entry(entry)
                    if is_module_type(entry.value) && !context.supports(Feature::ModuleTypes) =>
                {
                    return Err(DeserializeError("unknown kind"));
                }
                Record::Entry(entry) => context.on_shard_of(entry.key, |one| {
                    one.dataset.import_entry(&entry, at, &mut scratch)
                })?,
                Record::Patch(..) if !context.supports(Feature::MovePatches) => {
                    return Err(DeserializeError("unknown record type"));
                }
                Record::Patch(head, patch) => context.on_shard_of(head.key, |one| {
                    one.dataset.import_patch((head, patch), at, &mut scratch)
                })?,
                Record::RemovedKey { db, key } => context
                    .on_shard_of(key, |one| one.dataset.import_removal(db, key, &mut scratch))?,
                _ => {
                    pops.push(record);
                    0
                }
            };
            import.digest = import.digest.wrapping_add(change);
        }
    }
    if import.is_ready {
        replace_pops(context, &import.slots, pops);
    }
    Ok(())
}

/// Replaces the unconfirmed pops of `slots`, and adds the source's cancellations.
fn replace_pops(context: &mut Context<'_>, slots: &SlotSet, mut records: Vec<Record<'_>>) {
    context.for_each_shard(|one| {
        let pops = one.dataset.unconfirmed_pops();
        pops.remove(|pop| slots.contains(slot_of(pop.key)));
        for record in &records {
            if let Record::CancelledPop(pop) = record {
                pops.cancel(*pop);
            }
        }
    });
    records.sort_by_key(|record| match record {
        Record::UnconfirmedPop(pop) => (pop.info.version, pop.info.id),
        _ => (u64::MAX, 0),
    });
    // Versions order the pops of a key. These get the lowest, since they precede all that will run here.
    for (version, record) in (0..).zip(records) {
        if let Record::UnconfirmedPop(pop) = record {
            let info = PopInfo {
                version,
                ..pop.info
            };
            context.on_shard_of(pop.key, |one| {
                one.dataset
                    .unconfirmed_pops()
                    .push(info, pop.key, |out| out.extend_from_slice(pop.elements));
            });
        }
    }
}

fn digest<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let attempt: u64 = parse(args, 1)?;
    let outgoing = context
        .catalog
        .outgoing_move()
        .filter(|one| one.attempt == attempt)
        .ok_or(ATTEMPT_ENDED)?;
    let (sum, visited) = context
        .require_local_keyspace()?
        .move_digest(parse_scan_range(args)?, &outgoing.slots);
    let is_flushed = context.dataset.last_flush_version() > outgoing.paused_version;
    let visited = if is_flushed { -1 } else { visited as i64 };
    Ok(Reply::Array(vec![
        Reply::Int(sum as i64),
        Reply::Int(visited),
    ]))
}
