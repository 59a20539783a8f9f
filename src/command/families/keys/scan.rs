//! Finding keys: `KEYS`, `SCAN`, `RANDOMKEY`.
//!
//! A `SCAN` cursor is a position in the scan order, which all shards of all nodes share. The position is in bits 14 to
//! 51, so that clients can store a cursor in a double. Cursor 0 starts and ends a scan, and one with any lower bit set
//! restarts it (`shard_scan.rs`). A key that exists during the whole scan is returned exactly once.
//!
//! Each command has two forms. For a client, the shards search their own tables in parallel, and their replies are
//! combined. For a script that may write, one call reads all shards, and the reply depends only on which keys exist.

use bytes::{Buf, BufMut};

use crate::base::glob;
use crate::base::limits::SCAN_SHARD_KEYS_MIN;
use crate::catalog::Feature;
use crate::command::context::{Context, LocalShard, Rng};
use crate::command::long_scan::ScanProgress;
use crate::command::spec::Outcome;
use crate::data::keyspace::{EntryRef, SCAN_POSITION_BITS};
use crate::net::resp::{Args, Error, Reply, parse_int};

use super::super::scan::{NOVALUES_UNSUPPORTED_ERROR, reply as page_reply};

/// The default `COUNT` of `SCAN`.
const DEFAULT_COUNT: usize = 10;

/// The number of random keys that `RANDOMKEY` tries before it falls back to a linear search for an unexpired key.
const RANDOM_PICKS_MAX: usize = 100;

/// The number of consecutive keys among which the logical `RANDOMKEY` picks. With one, a key's chance would be
/// proportional to the gap before it.
const RANDOM_PAGE_KEYS: usize = 16;

/// The bits of a cursor below its scan position.
const CURSOR_LOW_BITS: u32 = 14;

/// The scan position at which a scan resumes.
///
/// # Errors
/// `cursor` is not a number.
pub fn position_of_cursor(cursor: &[u8]) -> Result<u64, Error> {
    Ok(match parse_cursor(cursor)? {
        cursor if cursor.trailing_zeros() < CURSOR_LOW_BITS => 0,
        cursor => position_in(cursor),
    })
}

pub(super) fn position_in(cursor: u64) -> u64 {
    cursor >> CURSOR_LOW_BITS << (64 - SCAN_POSITION_BITS)
}

/// The inverse of [`position_of_cursor`].
pub fn cursor_at(position: u64) -> u64 {
    position >> (64 - SCAN_POSITION_BITS) << CURSOR_LOW_BITS
}

pub(super) fn parse_cursor(cursor: &[u8]) -> Result<u64, Error> {
    let number = str::from_utf8(cursor)
        .ok()
        .and_then(|text| text.parse().ok());
    number.ok_or(Error::from_static("ERR invalid cursor"))
}

/// Whether a key is unexpired and in a slot that this Raft group owns.
#[inline]
fn is_visible(context: &Context<'_>, entry: EntryRef<'_>) -> bool {
    !entry.is_expired(context.now_ms) && !context.catalog.is_unowned_key(entry.key())
}

pub(super) fn keys<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let pattern = glob::Pattern::new(args.get(1), false)?;
    let (context, progress) = (&*context, ScanProgress::default());
    let is_wanted = |entry: EntryRef<'_>| -> Result<bool, Error> {
        progress.on_key(entry.key());
        Ok(is_visible(context, entry) && pattern.matches(entry.key())?)
    };
    let Some(local) = context.local_shard() else {
        let keys = context.dataset.sorted_keys(context.db, is_wanted)?;
        return Ok(Reply::Array(keys.into_iter().map(Reply::bulk).collect()));
    };
    let mut found = Vec::new();
    for entry in local.database.table().iter() {
        if is_wanted(entry)? {
            found.push(Reply::bulk(entry.key()));
        }
    }
    Ok(Reply::Array(found))
}

pub(in crate::command) struct ScanOptions<'a> {
    pattern: Option<glob::Pattern>,
    count: usize,
    type_name: Option<&'a [u8]>,
}

impl<'a> ScanOptions<'a> {
    /// Parses the arguments from index 2 on.
    pub fn parse(context: &Context<'_>, args: Args<'a>) -> Result<ScanOptions<'a>, Error> {
        let mut options = ScanOptions {
            pattern: None,
            count: DEFAULT_COUNT,
            type_name: None,
        };
        for arg_index in (2..args.len()).step_by(2) {
            if args.is(arg_index, "novalues") && context.supports(Feature::ExtendedCommands) {
                return Err(NOVALUES_UNSUPPORTED_ERROR);
            }
            let value = args.try_get(arg_index + 1).ok_or(Error::SYNTAX)?;
            if args.is(arg_index, "count") {
                let count = parse_int(value).ok_or(Error::NOT_INTEGER)?;
                options.count = usize::try_from(count.max(0)).unwrap_or(usize::MAX);
                if count < 1 {
                    return Err(Error::SYNTAX);
                }
            } else if args.is(arg_index, "match") {
                options.pattern = Some(glob::Pattern::new(value, false)?);
            } else if args.is(arg_index, "type") {
                options.type_name = Some(value);
            } else {
                return Err(Error::SYNTAX);
            }
        }
        Ok(options)
    }

    /// Visits about `count` of a shard's entries from `position` on, and passes the unexpired keys that match the
    /// filters and `is_wanted` to `found`. Returns the next position, or 0 at the end.
    pub(super) fn scan_shard<'k>(
        &self,
        (local, now_ms): (LocalShard<'k>, u64),
        position: u64,
        is_wanted: impl Fn(&[u8]) -> bool,
        mut found: impl FnMut(&'k [u8]),
    ) -> Result<u64, Error> {
        let (mut failure, progress) = (None, ScanProgress::default());
        let next = local.database.table().scan(position, self.count, |entry| {
            let key = entry.key();
            progress.on_key(key);
            if entry.is_expired(now_ms) || !is_wanted(key) || failure.is_some() {
                return;
            }
            match self.matches_filters(entry, key) {
                Ok(true) => found(key),
                Ok(false) => {}
                Err(error) => failure = Some(error),
            }
        });
        failure.map_or(Ok(next), Err)
    }

    /// Scans a shard's share of a page. Returns its next cursor, and its keys for [`take_scanned_key`].
    pub fn scan_part(
        mut self,
        (local, now_ms): (LocalShard<'_>, u64),
        position: u64,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<(u64, Vec<u8>), Error> {
        let share = self.count.div_ceil(local.shard_count);
        self.count = share.max(self.count.min(SCAN_SHARD_KEYS_MIN));
        let (table, mut keys) = (local.database.table(), Vec::new());
        let next = self.scan_shard((local, now_ms), position, is_wanted, |key| {
            keys.put_u64_le(cursor_at(table.hash(key).scan_position()));
            keys.put_u32_le(key.len() as u32);
            keys.put_slice(key);
        })?;
        Ok((cursor_at(next), keys))
    }

    fn matches_filters(&self, entry: EntryRef<'_>, key: &[u8]) -> Result<bool, Error> {
        let is_wanted =
            |name: &[u8]| name.eq_ignore_ascii_case(entry.value().type_name().as_bytes());
        Ok(self.type_name.is_none_or(is_wanted)
            && match &self.pattern {
                Some(pattern) => pattern.matches(key)?,
                None => true,
            })
    }
}

/// Takes the first key off the result of [`ScanOptions::scan_part`]. It comes with the last cursor from which a scan
/// still finds it.
fn take_scanned_key<'k>(keys: &mut &'k [u8]) -> Option<(u64, &'k [u8])> {
    let (cursor, length) = (keys.try_get_u64_le().ok()?, keys.try_get_u32_le().ok()?);
    Some((cursor, keys.split_off(..length as usize)?))
}

/// Merges the shards' results of `ScanOptions::scan_part`. Returns the lowest cursor that any shard has reached, or 0
/// if all are at their end, and the keys before it. The next page finds the other keys again.
pub fn merge_scan_parts<'k>(
    parts: impl Iterator<Item = (u64, &'k [u8])> + Clone,
) -> (u64, impl Iterator<Item = &'k [u8]>) {
    let cursors = parts.clone().map(|(cursor, _)| cursor);
    let next = cursors.filter(|cursor| *cursor != 0).min().unwrap_or(0);
    let keys = parts
        .flat_map(|(_, mut keys)| std::iter::from_fn(move || take_scanned_key(&mut keys)))
        .filter(move |(cursor, _)| next == 0 || *cursor < next)
        .map(|(_, key)| key);
    (next, keys)
}

/// Builds the reply to `SCAN` from those of several shards.
pub(in crate::command) fn combine_scan_parts(replies: &[Reply<'_>]) -> Reply<'static> {
    let parts = replies.iter().map(|reply| match reply {
        Reply::Array(pair) if let [Reply::Int(cursor), Reply::Bulk(keys)] = &pair[..] => {
            (*cursor as u64, &keys[..])
        }
        _ => unreachable!("a shard's part of a scan is a cursor and its keys"),
    });
    let (next, keys) = merge_scan_parts(parts);
    page_reply(next, keys.map(Reply::bulk_owned).collect())
}

pub(super) fn scan<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let position = position_of_cursor(args.get(1))?;
    let options = ScanOptions::parse(context, args)?;
    let (context, mut found) = (&*context, Vec::new());
    let is_owned = |key: &[u8]| !context.catalog.is_unowned_key(key);
    let next = match context.local_shard() {
        Some(local) if local.shard_count > 1 => {
            let (cursor, keys) = options.scan_part((local, context.now_ms), position, is_owned)?;
            let part = vec![Reply::Int(cursor as i64), Reply::bulk_owned(keys)];
            return Ok(Reply::Array(part));
        }
        Some(local) => options.scan_shard((local, context.now_ms), position, is_owned, |key| {
            found.push(Reply::bulk(key))
        })?,
        None => {
            let page = context
                .dataset
                .scan_page(context.db, position, options.count);
            for entry in page.entries {
                if is_visible(context, entry) && options.matches_filters(entry, entry.key())? {
                    found.push(Reply::bulk(entry.key()));
                }
            }
            page.next_position
        }
    };
    Ok(page_reply(cursor_at(next), found))
}

/// A random entry of a shard's selected database for which `is_wanted` is true.
pub(in crate::command) fn random_entry<'k>(
    local: LocalShard<'k>,
    mut rng: Rng,
    is_wanted: impl Fn(&EntryRef<'_>) -> bool,
) -> Option<EntryRef<'k>> {
    let table = local.database.table();
    (0..RANDOM_PICKS_MAX)
        .find_map(|_| table.random_entry(rng.next_u64()).filter(&is_wanted))
        .or_else(|| table.iter().find(&is_wanted))
}

/// Picks among the unexpired keys that follow a random scan position, continuing at the start after the last key.
fn logical_random_key<'k>(context: &'k Context<'_>, mut rng: Rng) -> Option<&'k [u8]> {
    let start = position_in(rng.next_u64());
    let (mut position, mut has_wrapped, mut keys) = (start, false, Vec::new());
    while keys.len() < RANDOM_PAGE_KEYS {
        let dataset = &context.dataset;
        let page = dataset.scan_page(context.db, position, RANDOM_PAGE_KEYS);
        for entry in page.entries {
            if is_visible(context, entry) && !keys.contains(&entry.key()) {
                keys.push(entry.key());
            }
        }
        position = page.next_position;
        if has_wrapped && (position == 0 || position >= start) {
            break;
        }
        has_wrapped |= position == 0;
    }
    keys.get(rng.below(keys.len())).copied()
}

pub(super) fn randomkey<'k>(context: &'k mut Context<'_>, _args: Args<'_>) -> Outcome<'k> {
    let rng = context.fork_rng();
    let context = &*context;
    let Some(local) = context.local_shard() else {
        return Ok(logical_random_key(context, rng).map_or(Reply::Null, Reply::bulk));
    };
    let Some(entry) = random_entry(local, rng, |entry| is_visible(context, *entry)) else {
        return Ok(Reply::Null);
    };
    let key = Reply::bulk(entry.key());
    Ok(match local.shard_count {
        1 => key,
        // Each shard returns one candidate, and one of those becomes the reply. The shard's key count is the weight of
        // its candidate in that choice.
        _ => Reply::Array(vec![key, Reply::count(local.database.len())]),
    })
}

#[cfg(test)]
#[path = "scan_tests.rs"]
mod tests;
