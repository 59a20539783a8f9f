//! The internal commands with which each Raft group runs its *part* of a keyspace-wide command, under
//! `keyspace-scope cluster`. `node/groups/fan_out/` sends them, and combines their replies.
//!
//! The first argument lists the requested slots, as text. A part runs in the group that serves the first of them, and
//! *covers* those that the group serves at that log position. Its reply is a flat array with three elements for each
//! shard: the covered slots, a number and a string. Binary fields are little-endian.

use bytes::{Buf, BufMut};

use crate::base::limits::DATABASES;
use crate::base::metrics::KeyspaceInfo;
use crate::base::slot::{Placement, slot_of};
use crate::base::slot_set::SlotSet;
use crate::catalog::{AttemptId, Catalog, version};
use crate::data::keyspace::{EntryRef, ScanOrderRange};
use crate::net::resp::{Args, Error, Reply, Token};
use crate::rt::stall_point;

use super::context::Context;
use super::families::keys::{ScanOptions, position_of_cursor, random_entry};
use super::group_split::parse_scan_range;
use super::long_scan::ScanProgress;
use super::mutation;
use super::script_calls::RunNested;
use super::spec::{Combine, Flags, Handler, KeyScope, Keys, Outcome, Route, Spec};
use super::transaction::decode_queued_command;

/// `__scan slots cursor option..`, with the options of `SCAN`. The number is the shard's next cursor, and the string
/// holds the keys; see [`merge_scan_parts`](super::merge_scan_parts).
pub const SCAN_ID: u16 = 690;
/// `__randomkey slots`. The string is a random key, and the number is its weight, or 0 if the shard has no key.
pub const RANDOM_KEY_ID: u16 = 691;
/// `__count slots slice`: counts the keys in a range of scan positions; see [`take_key_counts`]. If that would stall the
/// shard, the number is the prefix length that a slice needs. Otherwise it is 0.
pub const COUNT_ID: u16 = 692;
/// `__flush slots command`: runs an encoded `FLUSHDB` or `FLUSHALL`, or covers nothing if that could remove keys of
/// other slots. The whole group gives one reply, whose string is the slots that it owns. From cluster version 5 on, it
/// can be a group's part of a transaction, which then locks `slots`.
pub const FLUSH_ID: u16 = 693;
/// `__size slots`. The number counts the keys of the database, in O(slots). The string is the log position (8 bytes),
/// and the ids of the group's locks. As a group's part of a transaction, it locks `slots`, and is never run.
pub const SIZE_ID: u16 = 695;
/// `__bodies sha..` goes to all groups too, but names no slots. It replies with those of the scripts that the group has.
pub const SCRIPT_BODIES_ID: u16 = 696;
/// `__keys slots option..`: a `__scan` from cursor 0 whose `COUNT` reaches the end. The string is that of `__size`, whose
/// length is the number, and then that of `__scan`.
pub const KEYS_ID: u16 = 697;

const fn spec(id: u16, name: &'static str, arity: i32, handler: Option<Handler>) -> Spec {
    Spec {
        version: version::THIRD,
        handler,
        complexity: "That of the client's command.",
        summary: "One group's part of a keyspace-wide command. Internal.",
        ..super::group_split::spec(id, name, arity, Route::ReadAll(Combine::Concat))
    }
}

pub(super) const SPECS: &[Spec] = &[
    spec(SCAN_ID, "__scan", -3, Some(scan)),
    spec(RANDOM_KEY_ID, "__randomkey", 2, Some(random_key)),
    spec(COUNT_ID, "__count", 3, Some(count)),
    Spec {
        version: version::FIFTH,
        ..spec(SIZE_ID, "__size", 2, Some(size))
    },
    Spec {
        version: version::FIFTH,
        ..spec(KEYS_ID, "__keys", -2, Some(keys))
    },
    Spec {
        version: version::FIFTH,
        route: Route::Read,
        ..spec(SCRIPT_BODIES_ID, "__bodies", -2, Some(bodies))
    },
    Spec {
        keys: Keys::Custom(|_, _| KeyScope::All),
        flags: Flags::WRITE.or(Flags::NOSCRIPT),
        route: Route::Write,
        ..spec(FLUSH_ID, "__flush", 3, None)
    },
];

#[inline]
pub(super) fn is_part(spec: &Spec) -> bool {
    matches!(spec.id, SCAN_ID..=FLUSH_ID | SIZE_ID | KEYS_ID)
}

pub(super) fn placement_of_part(args: Args<'_>) -> Placement {
    let first = requested_slots(args).ok().and_then(|slots| slots.first());
    first.map_or(Placement::Anywhere, Placement::Slot)
}

pub(super) fn requested_slots(args: Args<'_>) -> Result<SlotSet, Error> {
    let text = args.try_get(1).and_then(|text| str::from_utf8(text).ok());
    text.and_then(|text| text.parse().ok()).ok_or(Error::SYNTAX)
}

fn covered_slots(context: &Context<'_>, args: Args<'_>) -> Result<SlotSet, Error> {
    let requested = requested_slots(args)?;
    Ok(requested.intersection(context.latest_catalog().active_slots()))
}

/// Tests whether a locally stored key lies in `slots`.
fn key_filter(context: &Context<'_>, slots: &SlotSet) -> impl Fn(&[u8]) -> bool + use<> {
    let (is_all, slots) = (context.latest_catalog().stores_only(slots), slots.clone());
    move |key| is_all || slots.contains(slot_of(key))
}

fn part_reply(covered: &SlotSet, number: u64, string: Vec<u8>) -> Outcome<'static> {
    Ok(Reply::Array(vec![
        Reply::bulk_owned(covered.to_string()),
        Reply::Int(number as i64),
        Reply::bulk_owned(string),
    ]))
}

fn scan<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let covered = covered_slots(context, args)?;
    let position = position_of_cursor(args.get(2))?;
    let options = ScanOptions::parse(context, args.skip(1))?;
    let local = (context.require_local_shard()?, context.now_ms);
    let (cursor, keys) = options.scan_part(local, position, key_filter(context, &covered))?;
    part_reply(&covered, cursor, keys)
}

fn keys<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (covered, mut string) = (covered_slots(context, args)?, encode_state(context));
    let (options, state_len) = (ScanOptions::parse(context, args)?, string.len());
    let local = (context.require_local_shard()?, context.now_ms);
    let progress = ScanProgress::default();
    stall_point(|| progress.check_elapsed_time());
    let (_, keys) = options.scan_part(local, 0, key_filter(context, &covered))?;
    string.extend(keys);
    part_reply(&covered, state_len as u64, string)
}

fn random_key<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let covered = covered_slots(context, args)?;
    let (rng, is_covered) = (context.fork_rng(), key_filter(context, &covered));
    let is_wanted =
        |entry: &EntryRef<'_>| !entry.is_expired(context.now_ms) && is_covered(entry.key());
    let local = context.require_local_shard()?;
    match random_entry(local, rng, is_wanted) {
        Some(entry) => part_reply(&covered, local.database.len() as u64, entry.key().into()),
        None => part_reply(&covered, 0, Vec::new()),
    }
}

fn count<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (covered, slice) = (covered_slots(context, args)?, parse_scan_range(args)?);
    let is_whole = slice == ScanOrderRange::ALL && context.latest_catalog().stores_only(&covered);
    let (now_ms, keyspace) = (context.now_ms, context.require_local_keyspace()?);
    let prefix_bits_min = keyspace.range_prefix_bits_min();
    let counts = if is_whole {
        std::array::from_fn(|db| keyspace.db(db).key_counts(db, now_ms))
    } else if slice.prefix_bits() >= prefix_bits_min {
        keyspace.key_counts_in_range(slice, &covered, now_ms)
    } else {
        return part_reply(&covered, prefix_bits_min.into(), Vec::new());
    };
    let mut bytes = Vec::new();
    for info in counts.iter().filter(|info| info.keys > 0) {
        bytes.put_u8(info.database as u8);
        for number in [info.keys, info.expires, info.volatile_hashes] {
            bytes.put_u64_le(number);
        }
        bytes.put_u128_le(info.ttl_ms_sum);
    }
    part_reply(&covered, 0, bytes)
}

fn size<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (covered, catalog) = (covered_slots(context, args)?, context.latest_catalog());
    let database = context.require_local_shard()?.database;
    let count = match catalog.stores_only(&covered) {
        true => database.len(),
        false => database.len_in(&covered),
    };
    part_reply(&covered, count as u64, encode_state(context))
}

fn encode_state(context: &Context<'_>) -> Vec<u8> {
    let mut state = context.version.to_le_bytes().to_vec();
    state.extend(context.latest_catalog().lock_ids().flatten());
    state
}

/// The ids of the locks in a string of `__size`.
pub fn lock_ids_in(state: &[u8]) -> &[AttemptId] {
    state
        .get(size_of::<u64>()..)
        .unwrap_or_default()
        .as_chunks()
        .0
}

fn bodies<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let catalog = context.latest_catalog();
    let scripts = args.iter_from(1).filter_map(|sha| catalog.script(sha));
    Ok(Reply::bulks(Vec::from_iter(
        scripts.map(|script| script.body.to_vec()),
    )))
}

/// The scripts in an encoded reply to `__bodies`.
pub fn script_bodies(mut reply: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || Token::take(&mut reply)).filter_map(|token| match token {
        Token::Bulk(body) => Some(body),
        _ => None,
    })
}

/// Takes the first database's counts off a string of `__count`.
pub fn take_key_counts(bytes: &mut &[u8]) -> Option<KeyspaceInfo> {
    let database = usize::from(bytes.try_get_u8().ok()?);
    Some(KeyspaceInfo {
        database: (database < DATABASES).then_some(database)?,
        keys: bytes.try_get_u64_le().ok()?,
        expires: bytes.try_get_u64_le().ok()?,
        volatile_hashes: bytes.try_get_u64_le().ok()?,
        ttl_ms_sum: bytes.try_get_u128_le().ok()?,
    })
}

/// Whether `spec` is a client's flush.
pub fn is_flush(spec: &Spec) -> bool {
    matches!(spec.name, "flushall" | "flushdb")
}

/// The id and the slots of the `__flush` or `__size` that a part of a transaction consists of, if it does.
pub(super) fn slots_of_part(part: Args<'_>) -> Option<(u16, SlotSet)> {
    let command = part.try_get(2)?;
    let header =
        mutation::parse_header(command).filter(|header| matches!(header.id, FLUSH_ID | SIZE_ID))?;
    let slots = requested_slots(mutation::parse_args(command, header, &mut Vec::new())?).ok()?;
    Some((header.id, slots))
}

/// Whether a group's reply to `__flush` says that it has run.
pub(super) fn has_flushed(mut reply: &[u8]) -> bool {
    matches!(Token::take(&mut reply), Some(Token::Array(_)))
        && matches!(Token::take(&mut reply), Some(Token::Bulk([_, ..])))
}

/// Whether the group can flush if it is asked for `slots`.
///
/// A flush empties whole databases. So it must wait while they hold keys that some group will serve but that this part
/// would not cover: those of a paused move, of an undecided split, or of an import that may be handed over as it is.
/// It aborts the attempt of any other move, whose source stays responsible for the slots.
pub(super) fn can_flush(catalog: &Catalog, slots: &SlotSet) -> bool {
    slots.intersection(catalog.active_slots()) == *catalog.owned_slots()
        && catalog.undecided_split().is_none()
        && !catalog.import().is_some_and(|import| import.is_ready)
}

pub(super) fn flush(
    context: &mut Context<'_>,
    args: Args<'_>,
    runner: &mut impl RunNested,
) -> Outcome<'static> {
    let (covered, catalog) = (covered_slots(context, args)?, context.latest_catalog());
    let owned = catalog.owned_slots().to_string().into_bytes();
    if !can_flush(catalog, &covered) {
        return part_reply(&SlotSet::empty(), 0, owned);
    }
    let mut spans = Vec::new();
    let (spec, db, args) = decode_queued_command(args.get(2), &mut spans).ok_or(Error::SYNTAX)?;
    match runner.run(context, spec, db, args) {
        Reply::Error(error) => Err(error),
        _ => part_reply(&covered, 0, owned),
    }
}

#[cfg(test)]
mod tests {
    use crate::command::golden::Fixture;
    use crate::command::{built_in_command, mutation};
    use crate::net::resp::{OwnedArgs, parse};

    /// Group 0 with the slots 0-8191, the key `b` in slot 3300, and the internal commands `steps` applied.
    fn group_after(steps: &[&str]) -> Fixture {
        let mut fixture = Fixture::new();
        for line in [
            "__release 8192",
            "__allowdrop 8192",
            "__dropped 8192",
            "SET b 1",
        ]
        .iter()
        .chain(steps)
        {
            assert_ne!(fixture.run_line(line)[0], b'-', "{line}");
        }
        fixture
    }

    fn covered(reply: &[u8]) -> String {
        parse(reply).unwrap().items()[0].as_str().unwrap().into()
    }

    const COPYING: [&str; 2] = ["__move begin 1 8192 0-4000", "__move restart 1 7 first"];
    const IMPORTING: &str = "__move import 8192 7 9000-9999";

    #[test]
    fn a_part_covers_the_requested_slots_that_are_served() {
        let mut fixture = group_after(&COPYING);
        assert_eq!(
            covered(&fixture.run_line("__scan 3000-9000 0")),
            "3000-8191"
        );
        fixture.run_line("__move pause 7");
        let reply = fixture.run_line("__scan 3000-9000 0");
        assert_eq!(reply, b"*3\r\n$9\r\n4001-8191\r\n:0\r\n$0\r\n\r\n");
    }

    #[test]
    fn a_flush_removes_nothing_unless_it_covers_all_that_it_would_remove() {
        let mut command = Vec::new();
        mutation::write_slices(
            &mut command,
            built_in_command("flushall").id,
            mutation::NO_SINGLE_SLOT,
            0,
            &[],
        );
        for (steps, requested, expected) in [
            (&[][..], "0-16383", "0-8191"),
            (&COPYING, "0-8191", "0-8191"),
            (&[IMPORTING], "0-8191", "0-8191"),
            (&[], "0-8190", ""),
            (&[COPYING[0], COPYING[1], "__move pause 7"], "0-8191", ""),
            (&[IMPORTING, "__take 7 1 true"], "0-8191", ""),
            (&["__freeze 4096 1"], "0-8191", ""),
        ] {
            let mut fixture = group_after(steps);
            let words = OwnedArgs::new([&b"__flush"[..], requested.as_bytes(), &command]);
            assert_eq!(covered(&fixture.run(words.args())), expected, "{steps:?}");
            assert_eq!(
                fixture.keyspace.db(0).len(),
                usize::from(expected.is_empty()),
                "{steps:?}"
            );
        }
    }
}
