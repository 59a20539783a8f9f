//! The internal commands that change what the catalog says about clients (`catalog/clients.rs`), and the commands that
//! `CLIENT PAUSE WRITE` stops.

use crate::base::config::KeyspaceEvents;
use crate::catalog::{Catalog, PauseStep, version};
use crate::net::resp::{Args, Error};

use super::cross_group::{DECIDE_ID, PREPARE_ID};
use super::fan_out::FLUSH_ID;
use super::group_split::{self, CATALOG_WRITE_ROUTE, parse_first_arg};
use super::handover::apply_catalog_change;
use super::move_step::words;
use super::pops::{REDELIVER_ID, RETURN_ID};
use super::spec::Spec;
use super::{
    EVICT_FIELDS_ID, EVICT_ID, EXEC_ID, EXPIRE_ID, ONCE_ID, SOURCE_BATCH_ID, declares_no_writes,
    decode_queued_command, mutation,
};

/// `__pause hold is-all | freeze timeout-ms is-all | thaw | release`: a [`PauseStep`].
pub const PAUSE_STEP_ID: u16 = 770;
/// `__notify bits`: the cluster inherits a node's classes of keyspace notifications.
pub const INHERIT_EVENTS_ID: u16 = 771;

pub(super) const SPECS: &[Spec] = &[
    Spec {
        version: version::FIFTH,
        summary: "A step of CLIENT PAUSE or CLIENT UNPAUSE. Internal.",
        handler: Some(|context, args| {
            let (step, now_ms) = (parse_step(args)?, context.now_ms);
            apply_catalog_change(context, |catalog| {
                catalog.change_to_step_pause(step, now_ms)
            })
        }),
        ..group_split::spec(PAUSE_STEP_ID, "__pause", -2, CATALOG_WRITE_ROUTE)
    },
    Spec {
        version: version::FIFTH,
        summary: "Adds a node's keyspace notifications to those of the cluster. Internal.",
        handler: Some(|context, args| {
            let own = KeyspaceEvents::from_bits(parse_first_arg(args)?);
            apply_catalog_change(context, |catalog| catalog.change_to_inherit_events(own))
        }),
        ..group_split::spec(INHERIT_EVENTS_ID, "__notify", 2, CATALOG_WRITE_ROUTE)
    },
];

/// The arguments of `__pause`.
pub fn pause_arguments(step: PauseStep) -> Vec<Vec<u8>> {
    match step {
        PauseStep::Hold { pauses_all } => words("hold", &[&pauses_all]),
        PauseStep::Freeze {
            timeout_ms,
            pauses_all,
        } => words("freeze", &[&timeout_ms, &pauses_all]),
        PauseStep::Thaw => words("thaw", &[]),
        PauseStep::Release => words("release", &[]),
    }
}

fn parse_step(args: Args<'_>) -> Result<PauseStep, Error> {
    Ok(match (args.get(1), args.len()) {
        (b"hold", 3) => PauseStep::Hold {
            pauses_all: args.is(2, "true"),
        },
        (b"freeze", 4) => PauseStep::Freeze {
            timeout_ms: parse_first_arg(args.skip(1))?,
            pauses_all: args.is(3, "true"),
        },
        (b"thaw", 2) => PauseStep::Thaw,
        (b"release", 2) => PauseStep::Release,
        _ => return Err(Error::SYNTAX),
    })
}

/// Whether a client's command may change data. The script cache is replicated, but is no data, and a reader needs it
/// for `EVALSHA`.
pub fn may_change_data(catalog: &Catalog, spec: &Spec, args: Args<'_>) -> bool {
    spec.writes()
        && !matches!(spec.name, "script|load" | "script|flush")
        && !declares_no_writes(catalog, spec, args)
}

/// Whether `command`, encoded for the log, is refused while the data is frozen. A slot move goes on, since it changes
/// nothing that a client sees. So does the `__finish` of a transaction, for which the pause waits.
pub fn is_refused_while_frozen(catalog: &Catalog, spec: &Spec, command: &[u8]) -> bool {
    let (mut spans, mut inner) = (Vec::new(), Vec::new());
    let header = mutation::parse_header(command);
    let Some(args) = header.and_then(|header| mutation::parse_args(command, header, &mut spans))
    else {
        return true;
    };
    let is_refused = |spec: &Spec, args: Args<'_>| match spec.id {
        ONCE_ID | SOURCE_BATCH_ID | FLUSH_ID | EXPIRE_ID | EVICT_ID | EVICT_FIELDS_ID
        | RETURN_ID | REDELIVER_ID => true,
        _ => !spec.name.starts_with("__") && may_change_data(catalog, spec, args),
    };
    let first_queued = match spec.id {
        EXEC_ID => 2,
        PREPARE_ID | DECIDE_ID => 3,
        _ => return is_refused(spec, args),
    };
    args.iter_from(first_queued).any(|queued| {
        decode_queued_command(queued, &mut inner)
            .is_some_and(|(spec, _, args)| is_refused(spec, args))
    })
}
