//! `SCAN` before cluster version 4, which visits a node's shards one after another. Scripts in old log entries replay
//! with it. Clients get it until the version rises, so that their cursors work on the nodes of the previous release.
//!
//! | bits of the cursor | meaning |
//! |---|---|
//! | 14-51 | scan position within the shard |
//! | 7-13 | shard index |
//! | 0-6 | shard count minus 1 |
//!
//! A cursor that was issued for another shard count restarts the scan.

use std::sync::OnceLock;

use crate::catalog::Feature;
use crate::command::context::Context;
use crate::command::spec::{Combine, Outcome, Route, Spec};
use crate::net::resp::{Args, Reply, parse_int};

use super::super::scan::reply as page_reply;
use super::scan::{ScanOptions, cursor_at, parse_cursor, position_in};

/// The spec with which a command runs on a replicated database at a cluster version.
#[inline]
pub fn spec_at_version(spec: &'static Spec, cluster_version: u16) -> &'static Spec {
    static SHARD_SCAN: OnceLock<Spec> = OnceLock::new();
    match spec.route == Route::ReadAll(Combine::ScanPage)
        && !Feature::ShardlessScanCursor.is_in(cluster_version)
    {
        true => SHARD_SCAN.get_or_init(|| Spec {
            handler: Some(scan),
            route: Route::ReadAll(Combine::ShardInCursor),
            ..*spec
        }),
        false => spec,
    }
}

/// The shard and the scan position at which a scan resumes.
fn decode(cursor: u64, shards: usize) -> (usize, u64) {
    let shard = (cursor >> 7 & 127) as usize;
    match (cursor & 127) as usize + 1 == shards && shard < shards {
        true => (shard, position_in(cursor)),
        false => (0, 0),
    }
}

fn encode((shard, position): (usize, u64), shards: usize) -> u64 {
    cursor_at(position) | (shard as u64) << 7 | (shards as u64 - 1)
}

/// The shard, in `0..shards`, on which the `SCAN` in `args` resumes.
pub fn shard_for_cursor(args: Args<'_>, shards: usize) -> usize {
    let cursor = args.try_get(1).and_then(parse_int).unwrap_or(0);
    decode(cursor as u64, shards).0
}

fn scan<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let cursor = parse_cursor(args.get(1))?;
    let options = ScanOptions::parse(context, args)?;
    let (context, mut found) = (&*context, Vec::new());
    let local = context.require_local_shard()?;
    let (shard, position) = decode(cursor, local.shard_count);
    // If the cursor names another shard, it was misrouted: scan this shard from the start.
    let position = if shard == local.index { position } else { 0 };
    let is_owned = |key: &[u8]| !context.catalog.is_unowned_key(key);
    let next = options.scan_shard((local, context.now_ms), position, is_owned, |key| {
        found.push(Reply::bulk(key))
    })?;
    let next = match next {
        0 if local.index + 1 >= local.shard_count => 0,
        0 => encode((local.index + 1, 0), local.shard_count),
        position => encode((local.index, position), local.shard_count),
    };
    Ok(page_reply(next, found))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_round_trip_within_52_bits() {
        for shards in [1, 2, 5, 128] {
            for shard in [0, shards - 1] {
                for position in [1 << 26, 12345 << 26, u64::MAX << 26] {
                    let number = encode((shard, position), shards);
                    assert!(number > 0 && number < 1 << 52);
                    assert_eq!(decode(number, shards), (shard, position));
                    // A different shard count restarts the scan.
                    assert_eq!(decode(number, shards % 128 + 1), (0, 0));
                }
            }
        }
        assert_eq!(decode(0, 4), (0, 0));
        assert_eq!(decode(u64::MAX, 4), (0, 0));
    }
}
