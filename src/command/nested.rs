//! Runs a nested command: one queued in a transaction or called by a script. Its keys may be on any shard (the
//! partition of a node's keys that one core owns).
//!
//! If the outer command has borrowed every shard's keyspace, the nested command's keys
//! are moved into one keyspace while it runs, and moved back afterwards. A command whose keys are known only at run
//! time accesses the other shards itself ([`Context::entry_on_any_shard`], [`Context::on_shard_of`]).

use std::collections::BTreeMap;

use crate::catalog::Feature;
use crate::data::keyspace::LoanKey;
use crate::data::value::{DIGEST_BYTES, Digest};
use crate::net::resp::{Args, Reply};

use super::context::{Context, Rng};
use super::families::keys::{combine_scan_parts, shard_for_cursor, spec_at_version};
use super::families::pubsub::Fanout;
use super::runner::{Listener, run_with_owned_reply};
use super::spec::{Combine, KeyScope, Route, Spec};
use super::transaction::for_each_db_key;

/// Runs a nested command; `context` is that of the outer command. The reply and the data changes do not depend on the
/// number of shards. `listener` is notified of the changes once for each shard that the command runs on.
///
/// A nested `PUBLISH` returns 0; a transaction replaces that with the logged count. A script's `PUBLISH` does not take
/// this path.
pub fn run_nested(
    context: &mut Context<'_>,
    spec: &'static Spec,
    db: u8,
    args: Args<'_>,
    listener: &mut impl Listener,
) -> Reply<'static> {
    if spec.is_publish_command() {
        let is_origin = context.is_origin;
        if context.is_from_source() && context.supports(Feature::SourceFidelity)
            || context.supports(Feature::LoggedMessages)
        {
            // Each node delivers the message to its own subscribers once it has applied the preceding writes.
            listener.publish(spec, args, Fanout::Replica { is_origin });
        } else if is_origin {
            listener.publish(spec, args, Fanout::Cluster);
        }
        return Reply::Int(0);
    }
    let spec = spec_at_version(spec, context.catalog.version());
    // Consume one random number per command, however many shards it runs on.
    let seed = context.rng.next_u64();
    if !context.dataset.has_other_shards() {
        return context.nested(spec, (db, seed), |inner| {
            run_with_owned_reply(spec, inner, args, listener)
        });
    }
    context.nested(spec, (db, seed), |inner| {
        run_across_shards(inner, spec, args, seed, listener)
    })
}

/// Runs a nested command on the shards that have its keys; `context` is its own, and holds all keyspaces.
fn run_across_shards(
    context: &mut Context<'_>,
    spec: &'static Spec,
    args: Args<'_>,
    seed: u64,
    listener: &mut impl Listener,
) -> Reply<'static> {
    let mut run = |context: &mut Context<'_>| run_with_owned_reply(spec, context, args, listener);
    match (spec.route, context.local_shard()) {
        (Route::WriteAll(Combine::Catalog), _) => run(context),
        // The logical forms of these commands read all shards at once.
        (Route::ReadAll(Combine::Concat | Combine::RandomPick | Combine::ScanPage), None) => {
            run(context)
        }
        (Route::ReadAll(Combine::ShardInCursor), Some(local)) => {
            let shard = shard_for_cursor(args, local.shard_count);
            context.on_shard(shard, run)
        }
        (Route::ReadAll(combine) | Route::WriteAll(combine), _) => {
            let mut replies = Vec::new();
            context.for_each_shard(|one| {
                *one.rng = Rng::new(seed);
                replies.push(run(one));
            });
            combine_replies(combine, replies, &mut Rng::new(seed))
        }
        _ => {
            let (mut first, mut remote_keys) = (None, BTreeMap::<_, Vec<_>>::new());
            let (catalog, db) = (context.latest_catalog(), context.db as u8);
            let scope = for_each_db_key(catalog, spec, db, args, &mut |db, key| {
                let shard = context.dataset.shard_of(key);
                if shard != *first.get_or_insert(shard) {
                    remote_keys
                        .entry(shard)
                        .or_default()
                        .push(LoanKey::new(db, key));
                }
            });
            context.on_shard(first, |context| match scope {
                KeyScope::Named => context.with_borrowed_keys(remote_keys, run),
                KeyScope::Slot | KeyScope::All => run(context),
            })
        }
    }
}

/// Merges the shards' replies into one. If any shard failed, returns its error.
pub fn combine_replies(
    combine: Combine,
    mut replies: Vec<Reply<'static>>,
    rng: &mut Rng,
) -> Reply<'static> {
    if let Some(error) = replies
        .iter()
        .position(|reply| matches!(reply, Reply::Error(_)))
    {
        return replies.swap_remove(error);
    }
    match combine {
        Combine::Sum => Reply::Int(
            replies
                .iter()
                .map(|reply| {
                    if let Reply::Int(value) = reply {
                        *value
                    } else {
                        0
                    }
                })
                .sum(),
        ),
        Combine::Concat => Reply::Array(
            replies
                .into_iter()
                .flat_map(|reply| match reply {
                    Reply::Array(items) | Reply::Set(items) => items,
                    _ => Vec::new(),
                })
                .collect(),
        ),
        Combine::First | Combine::Catalog | Combine::Unsynchronized | Combine::ShardInCursor => {
            replies.into_iter().next().unwrap_or(Reply::Null)
        }
        Combine::Digest => {
            let mut sum = Digest::default();
            for reply in &replies {
                if let Reply::Bulk(bytes) = reply
                    && let Ok(bytes) = <&[u8; DIGEST_BYTES]>::try_from(&bytes[..])
                {
                    sum += Digest::from_bytes(bytes);
                }
            }
            Reply::Raw(format!("+{sum}\r\n").into_bytes().into())
        }
        Combine::ScanPage => combine_scan_parts(&replies),
        Combine::RandomPick => pick_weighted_by_key_count(replies, rng),
    }
}

/// Picks one shard's randomly chosen key, with a probability proportional to the shard's key count. Each reply is a
/// pair of that key and the key count.
fn pick_weighted_by_key_count(replies: Vec<Reply<'static>>, rng: &mut Rng) -> Reply<'static> {
    let mut candidates = Vec::with_capacity(replies.len());
    let mut total = 0;
    for reply in replies {
        if let Reply::Array(mut pair) = reply
            && let Some(Reply::Int(keys)) = pair.pop()
        {
            total += keys as usize;
            candidates.extend(pair.pop().map(|candidate| (total, candidate)));
        }
    }
    let sample = rng.below(total);
    let found = candidates
        .into_iter()
        .find(|(cumulative, _)| sample < *cumulative);
    found.map_or(Reply::Null, |(_, candidate)| candidate)
}
