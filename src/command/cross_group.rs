//! Atomic commands and transactions over several Raft groups, under `keyspace-scope cluster`: two-phase commit, with the
//! decision in the log of the last group. The client's node is the *coordinator* (`node/groups/transactions/`), and
//! keeps nothing on disk. `cross_group_division.rs` gives each group its *part*, and `cross_group_steps.rs` applies
//! these internal commands:
//!
//! | step | group | effect |
//! |---|---|---|
//! | `__prepare head part..` | each *participant* | locks the part's slots, and stores it |
//! | `__decide head part..` | the last one, the *decider* | runs its part, and records the commit |
//! | `__finish id is-commit [causes]` | each participant | runs or drops its part, and unlocks |
//! | `__resolve attempt..` | the decider | records an abort for each attempt that it has not decided |
//! | `__forget ids [causes]` | the decider | drops decisions |
//! | `__collect is-first part..` | all, if nothing is written | a read: runs the part, and hashes its keys' versions |
//!
//! A part has the arguments of `__exec`. If a watched key has changed, the step replies with null and does nothing.
//! Prepares go in ascending order of the groups, or all at once if they are *eager*: those do not wait for locks.
//! For `head`, see [`StepHead`], and for `causes`, `catalog/causes.rs`.
//!
//! Invariants
//! - The first of `__decide` and `__resolve` in the decider's log is the decision. The transaction takes effect there.
//!   Only a [revocable](Attempt::is_revocable) part is dropped without it.
//! - No other command runs on a locked slot, except a read that may be stale (`shard/ownership.rs`). Nor does the slot
//!   move.
//! - A commit is forgotten only once no participant holds its lock. An abort is forgotten only by raising the epoch
//!   that an attempt needs. So no clock affects an outcome.

use crate::base::slot::slot_of;
use crate::base::slot_set::SlotSet;
use crate::catalog::{Attempt, version};
use crate::net::resp::Args;

use super::fan_out::{FLUSH_ID, is_part, slots_of_part};
use super::move_step::MoveStep;
use super::moves::MOVE_STEP_ID;
use super::mutation;
use super::spec::{Flags, KeyScope, Keys, Route, Spec};
use super::transaction::{EXEC_ID, EXEC_SPEC, for_each_db_key_without_catalog};

pub use super::cross_group_division::{Division, Part, is_divisible};

/// Replies `OK`.
pub const PREPARE_ID: u16 = 750;
/// Replies with the array of the part's replies. If the attempt is aborted, the reply is the epoch that the next needs.
pub const DECIDE_ID: u16 = 751;
/// Replies with the array of the part's replies, or with null if it does not run the part.
pub const FINISH_ID: u16 = 752;
/// Replies with a string of one byte for each attempt: 1 if it has committed, else 0.
pub const RESOLVE_ID: u16 = 753;
pub const FORGET_ID: u16 = 754;
/// Replies with an array of the hash and, in the first round, the part's replies.
pub const COLLECT_ID: u16 = 755;
/// `__locks [slots]`: a read that returns the ids of the attempts that hold locks, as one string.
pub const LIST_LOCKS_ID: u16 = 756;
/// `__yield`: stands in for a `__prepare` that must let others go first, and replies with [`LOCKED_REPLY`].
pub const YIELD_ID: u16 = 757;
/// `__cut groups`: a read that returns the group's slots, the number of its locks whose decider is one of `groups`, and
/// the number of those in which it is the first participant.
pub const CUT_STATE_ID: u16 = 758;

/// What another node gets for a command that has not run because a slot is locked. It is not RESP, so no script can
/// return it.
pub const LOCKED_REPLY: &[u8] = b"L";
/// The same for a command over several slots, if the group does not serve them all.
pub const MISROUTED_REPLY: &[u8] = b"M";
/// Stands for the reply to a deferrable read, once the earlier replies of its call are large.
pub const DEFERRED_REPLY: &[u8] = b"D";

/// A step that changes the catalog, and so needs all shards.
const fn write_step(id: u16, name: &'static str, arity: i32) -> Spec {
    Spec {
        id,
        name,
        arity,
        keys: Keys::Custom(|_, _| KeyScope::All),
        version: version::THIRD,
        summary: "A step of a transaction over several Raft groups. Internal.",
        ..EXEC_SPEC
    }
}

const fn read_step(id: u16, name: &'static str, arity: i32) -> Spec {
    Spec {
        keys: Keys::None,
        flags: Flags::READONLY.or(Flags::NOSCRIPT),
        route: Route::Read,
        ..write_step(id, name, arity)
    }
}

pub(super) const SPECS: &[Spec] = &[
    write_step(PREPARE_ID, "__prepare", -3),
    write_step(DECIDE_ID, "__decide", -3),
    write_step(FINISH_ID, "__finish", -3),
    write_step(RESOLVE_ID, "__resolve", -2),
    write_step(FORGET_ID, "__forget", -2),
    read_step(COLLECT_ID, "__collect", -3),
    read_step(LIST_LOCKS_ID, "__locks", -1),
    read_step(YIELD_ID, "__yield", 1),
    Spec {
        version: version::FOURTH,
        ..read_step(CUT_STATE_ID, "__cut", 2)
    },
];

/// The first argument of `__prepare` and `__decide`: its fields in order. Earlier releases send only the attempt, and
/// groups below cluster version 4 ignore the rest.
pub struct StepHead<'a> {
    pub attempt: Attempt,
    /// The coordinator's hash of the users and libraries that the part's scripts need. 8 bytes, little-endian.
    pub script_fingerprint: Option<u64>,
    /// A `__prepare` has none. It has [`EAGER_MARK`] here if it is eager.
    pub causes: &'a [u8],
}

pub const EAGER_MARK: &[u8] = b"e";

/// Whether an encoded command is a `__prepare` whose coordinator gets [`LOCKED_REPLY`] instead of a retry.
pub fn is_eager_prepare(command: &[u8]) -> bool {
    let head = || mutation::first_argument(command).and_then(StepHead::decode);
    mutation::parse_header(command).is_some_and(|header| header.id == PREPARE_ID)
        && head().is_some_and(|head| head.causes == EAGER_MARK)
}

impl<'a> StepHead<'a> {
    pub fn encode(attempt: &Attempt, script_fingerprint: u64, causes: &[u8]) -> Vec<u8> {
        [
            &attempt.to_bytes()[..],
            &script_fingerprint.to_le_bytes(),
            causes,
        ]
        .concat()
    }

    pub fn decode(mut bytes: &'a [u8]) -> Option<StepHead<'a>> {
        let attempt = Attempt::take(&mut bytes)?;
        let (fingerprint, causes) = bytes.split_first_chunk().unzip();
        Some(StepHead {
            attempt,
            script_fingerprint: fingerprint.copied().map(u64::from_le_bytes),
            causes: causes.unwrap_or_default(),
        })
    }
}

/// The encoded causes of the command `id`; empty unless it is a step of a transaction or a move.
pub fn causes_of<'a>(id: u16, args: Args<'a>) -> &'a [u8] {
    let causes = match id {
        DECIDE_ID => StepHead::decode(args.get(1)).map(|head| head.causes),
        FINISH_ID => args.try_get(3),
        FORGET_ID => args.try_get(2),
        MOVE_STEP_ID => MoveStep::parse(&Vec::from_iter(args.iter_from(1)))
            .and_then(|step| args.try_get(1 + step.to_words().len())),
        _ => None,
    };
    causes.unwrap_or_default()
}

#[inline]
pub fn is_step(id: u16) -> bool {
    (PREPARE_ID..=CUT_STATE_ID).contains(&id)
}

#[inline]
pub fn carries_part(id: u16) -> bool {
    matches!(id, PREPARE_ID | DECIDE_ID | COLLECT_ID)
}

/// The slots of a command's keys, or those that its part flushes or holds, in ascending order.
pub fn key_slots(spec: &Spec, args: Args<'_>) -> Vec<u16> {
    let mut slots = unsorted_key_slots(spec, args);
    slots.sort_unstable();
    slots.dedup();
    slots
}

/// Like [`key_slots`], in any order and with repetitions.
pub fn unsorted_key_slots(spec: &Spec, args: Args<'_>) -> Vec<u16> {
    let part = match spec.id {
        EXEC_ID => Some(args),
        id => carries_part(id).then(|| args.skip(1)),
    };
    if let Some((_, slots)) = part.and_then(slots_of_part) {
        return slots.iter().collect();
    }
    let mut slots = Vec::new();
    for_each_db_key_without_catalog(spec, 0, args, &mut |_, key| slots.push(slot_of(key)));
    slots
}

/// Whether a command that is routed by `slot` must wait while the slots `locked` are locked. Scans and counts need not.
#[inline]
pub fn waits_for_lock(spec: &Spec, slot: u16, locked: &SlotSet) -> bool {
    spec.id == FLUSH_ID || locked.contains(slot) && !is_part(spec)
}

#[cfg(test)]
#[path = "cross_group_tests.rs"]
mod tests;
