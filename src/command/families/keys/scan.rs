//! Finding keys: `KEYS`, `SCAN`, `RANDOMKEY`.
//!
//! `SCAN` visits the node's shards (partitions of its keys) one after another. Its cursor has only 52 bits, so that
//! clients can store it in a double:
//!
//! | bits | meaning |
//! |---|---|
//! | 14-51 | scan position within the shard |
//! | 7-13 | shard index |
//! | 0-6 | shard count minus 1 |
//!
//! Cursor 0 starts and ends a scan. A key that exists during the whole scan is returned exactly once, unless the shard
//! count changes: a cursor issued for a different shard count restarts the scan.
//!
//! A scan of a whole partitioned cluster advances through all shards at once, so its cursor is that of a single shard.

use crate::base::glob;
use crate::catalog::version;
use crate::command::context::{Context, Rng};
use crate::command::spec::Outcome;
use crate::data::keyspace::{EntryRef, SCAN_POSITION_BITS};
use crate::net::resp::{Args, Error, Reply, parse_int};

use super::super::scan::NOVALUES_UNSUPPORTED_ERROR;

/// The default `COUNT` of `SCAN`.
const DEFAULT_COUNT: usize = 10;

/// The number of random keys that `RANDOMKEY` tries before it falls back to a linear search for an unexpired key.
const RANDOM_PICKS_MAX: usize = 100;

/// The position at which a scan resumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Cursor {
    /// The scan position in the shard's hash table.
    position: u64,
    shard: usize,
}

impl Cursor {
    fn decode(cursor: u64, shards: usize) -> Cursor {
        let shard = (cursor >> 7 & 127) as usize;
        if (cursor & 127) as usize + 1 != shards || shard >= shards {
            return Cursor {
                position: 0,
                shard: 0,
            };
        }
        let position = cursor >> 14 << (64 - SCAN_POSITION_BITS);
        Cursor { position, shard }
    }

    fn encode(self, shards: usize) -> u64 {
        self.position >> (64 - SCAN_POSITION_BITS) << 14
            | (self.shard as u64) << 7
            | (shards as u64 - 1)
    }
}

/// The shard, in `0..shards`, on which a `SCAN` cursor resumes.
pub fn shard_for_cursor(cursor: u64, shards: usize) -> usize {
    Cursor::decode(cursor, shards).shard
}

/// The scan position at which a scan of all shards at once resumes.
///
/// # Errors
/// `cursor` is not a number.
pub fn position_of_cursor(cursor: &[u8]) -> Result<u64, Error> {
    Ok(Cursor::decode(parse_cursor(cursor)?, 1).position)
}

/// The inverse of [`position_of_cursor`].
pub fn cursor_at(position: u64) -> u64 {
    Cursor { position, shard: 0 }.encode(1)
}

fn parse_cursor(cursor: &[u8]) -> Result<u64, Error> {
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
    let context = &*context;
    let mut found = Vec::new();
    for entry in context.database().table().iter() {
        let key = entry.key();
        if is_visible(context, entry) && pattern.matches(key)? {
            found.push(Reply::bulk(key));
        }
    }
    Ok(Reply::Array(found))
}

pub(in crate::command) struct ScanOptions<'a> {
    pattern: Option<glob::Pattern>,
    pub count: usize,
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
            if args.is(arg_index, "novalues") && context.version_at_least(version::SECOND) {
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

    /// Visits about `count` entries from `position` on, and passes the unexpired keys that match the filters and
    /// `is_wanted` to `found`. Returns the next position, or 0 at the end.
    pub fn scan<'k>(
        &self,
        context: &'k Context<'_>,
        position: u64,
        is_wanted: impl Fn(&[u8]) -> bool,
        mut found: impl FnMut(&'k [u8]),
    ) -> Result<u64, Error> {
        let mut failure = None;
        let next = context
            .database()
            .table()
            .scan(position, self.count, |entry| {
                let key = entry.key();
                if entry.is_expired(context.now_ms) || !is_wanted(key) || failure.is_some() {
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

pub(super) fn scan<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let cursor = parse_cursor(args.get(1))?;
    let options = ScanOptions::parse(context, args)?;
    let context = &*context;
    let Cursor { position, shard } = Cursor::decode(cursor, context.shard_count);
    // If the cursor names another shard, it was misrouted: scan this shard from the start.
    let position = if shard == context.shard { position } else { 0 };
    let mut found = Vec::new();
    let is_owned = |key: &[u8]| !context.catalog.is_unowned_key(key);
    let next = options.scan(context, position, is_owned, |key| {
        found.push(Reply::bulk(key))
    })?;
    let next = match next {
        0 if context.shard + 1 >= context.shard_count => 0,
        0 => Cursor {
            position: 0,
            shard: context.shard + 1,
        }
        .encode(context.shard_count),
        position => Cursor {
            position,
            shard: context.shard,
        }
        .encode(context.shard_count),
    };
    Ok(Reply::Array(vec![
        Reply::bulk_owned(next.to_string()),
        Reply::Array(found),
    ]))
}

/// A random entry of the selected database for which `is_wanted` is true.
pub(in crate::command) fn random_entry<'k>(
    context: &'k Context<'_>,
    mut rng: Rng,
    is_wanted: impl Fn(&EntryRef<'_>) -> bool,
) -> Option<EntryRef<'k>> {
    let table = context.database().table();
    (0..RANDOM_PICKS_MAX)
        .find_map(|_| table.random_entry(rng.next_u64()).filter(&is_wanted))
        .or_else(|| table.iter().find(&is_wanted))
}

pub(super) fn randomkey<'k>(context: &'k mut Context<'_>, _args: Args<'_>) -> Outcome<'k> {
    let rng = context.fork_rng();
    let context = &*context;
    let Some(entry) = random_entry(context, rng, |entry| is_visible(context, *entry)) else {
        return Ok(Reply::Null);
    };
    let key = Reply::bulk(entry.key());
    Ok(match context.shard_count {
        1 => key,
        // Each shard returns one candidate, and one of those becomes the reply. The shard's key count is the weight of
        // its candidate in that choice.
        _ => Reply::Array(vec![key, Reply::count(context.database().len())]),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;
    use crate::base::slot::{shard_of, slot_of};
    use crate::command::golden::Fixture;

    /// Runs one `SCAN` on the shard encoded in the cursor. Returns the next cursor and the keys.
    fn scan_once(fixtures: &mut [Fixture], cursor: u64, count: usize) -> (u64, Vec<String>) {
        let fixture = &mut fixtures[shard_for_cursor(cursor, fixtures.len())];
        let reply = fixture.run_line(&format!("SCAN {cursor} COUNT {count}"));
        let reply = String::from_utf8(reply).unwrap();
        let mut bulks = reply
            .split("\r\n")
            .filter(|line| !line.starts_with(['*', '$']));
        let next = bulks.next().unwrap().parse().unwrap();
        let keys = bulks.filter(|line| !line.is_empty());
        (next, keys.map(str::to_string).collect())
    }

    #[test]
    fn scan_returns_unchanged_keys_exactly_once_while_other_keys_are_written() {
        for (shards, count) in [(1, 10), (3, 1), (3, 100), (4, 1_000_000)] {
            let mut fixtures: Vec<Fixture> = (0..shards).map(|_| Fixture::new()).collect();
            for (shard, fixture) in fixtures.iter_mut().enumerate() {
                (fixture.shard, fixture.shard_count) = (shard, shards);
            }
            let owner = |key: &str| shard_of(slot_of(key.as_bytes()), shards);
            let run = |fixtures: &mut [Fixture], command: &str, key: String| {
                fixtures[owner(&key)].run_line(&format!("{command} {key} v"));
            };
            (0..3000).for_each(|n| run(&mut fixtures, "SET", format!("stay:{n}")));
            let mut seen: HashMap<String, usize> = HashMap::new();
            let (mut cursor, mut calls) = (0, 0);
            loop {
                let (next, keys) = scan_once(&mut fixtures, cursor, count);
                keys.into_iter()
                    .for_each(|key| *seen.entry(key).or_default() += 1);
                for n in 0..5 {
                    run(&mut fixtures, "SET", format!("new:{calls}:{n}"));
                    if calls > 500 {
                        run(&mut fixtures, "DEL", format!("new:{}:{n}", calls - 500));
                    }
                }
                cursor = next;
                calls += 1;
                if cursor == 0 {
                    break;
                }
            }
            for n in 0..3000 {
                assert_eq!(
                    seen.get(&format!("stay:{n}")),
                    Some(&1),
                    "key stay:{n} with {shards} shards"
                );
            }
            assert!(calls >= shards && calls >= 3000 / count / 4);
        }
    }

    #[test]
    fn cursors_round_trip_within_52_bits() {
        for shards in [1, 2, 5, 128] {
            for shard in [0, shards - 1] {
                for position in [1 << 26, 12345 << 26, u64::MAX << 26] {
                    let cursor = Cursor { position, shard };
                    let number = cursor.encode(shards);
                    assert!(number > 0 && number < 1 << 52);
                    assert_eq!(Cursor::decode(number, shards), cursor);
                    assert_eq!(shard_for_cursor(number, shards), shard);
                    // A different shard count restarts the scan.
                    assert_eq!(shard_for_cursor(number, shards % 128 + 1), 0);
                }
            }
        }
        assert_eq!(shard_for_cursor(0, 4), 0);
        assert_eq!(shard_for_cursor(u64::MAX, 4), 0);
    }
}
