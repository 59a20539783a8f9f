//! Runs a nested command: one queued in a transaction or called by a script. Its keys may be on any shard (the
//! partition of a node's keys that one core owns).
//!
//! If the outer command has borrowed every shard's keyspace ([`Context::other_keyspaces`]), the nested command's keys
//! are moved into one keyspace while it runs, and moved back afterwards. A command whose keys are known only at run
//! time accesses the other shards itself ([`Context::entry_on_any_shard`], [`Context::on_shard_of`]).

use std::collections::BTreeMap;

use crate::base::slot::{shard_of, slot_of};
use crate::catalog::version;
use crate::data::keyspace::LoanKey;
use crate::data::value::{DIGEST_BYTES, Digest};
use crate::net::resp::{Args, Reply, parse_int};

use super::context::{Context, Rng};
use super::families::keys::shard_for_cursor;
use super::families::pubsub::Fanout;
use super::runner::{Listener, run_with_owned_reply};
use super::spec::{Combine, KeyScope, Route, Spec};
use super::transaction::for_each_db_key;

/// Runs a nested command; `context` is that of the outer command. The reply and the data changes do not depend on the
/// number of shards. `listener` is notified of the changes once for each shard that the command runs on.
///
/// A nested `PUBLISH` returns 0 regardless of the number of receivers. A script's `PUBLISH` does not take this path.
pub fn run_nested(
    context: &mut Context<'_>,
    spec: &'static Spec,
    db: u8,
    args: Args<'_>,
    listener: &mut impl Listener,
) -> Reply<'static> {
    if spec.is_publish_command() {
        let is_origin = context.is_origin;
        if context.is_from_source() && context.version_at_least(version::SECOND) {
            // The message comes from the `REPLICAOF` source. Each node delivers it to its own subscribers once it has
            // applied the preceding writes.
            listener.publish(spec, args, Fanout::Replica { is_origin });
        } else if is_origin {
            listener.publish(spec, args, Fanout::Cluster);
        }
        return Reply::Int(0);
    }
    // Consume one random number per command, however many shards it runs on.
    let seed = context.rng.next_u64();
    let mut run = |context: &mut Context<'_>| {
        let mut inner = Context {
            keyspace: context.keyspace,
            other_keyspaces: context.other_keyspaces,
            changed_catalog: context.changed_catalog,
            user: context.user.clone(),
            sink: context.sink,
            db: db as usize,
            rng: &mut Rng::new(seed),
            ..*context
        };
        run_with_owned_reply(spec, &mut inner, args, listener)
    };
    if context.other_keyspaces.is_empty() {
        return run(context);
    }
    let shards = context.shard_count;
    match spec.route {
        Route::WriteAll(Combine::Catalog) => run(context),
        Route::ReadAll(Combine::ShardInCursor) => {
            let cursor = args.try_get(1).and_then(parse_int).unwrap_or(0);
            context.on_shard(shard_for_cursor(cursor as u64, shards), &mut run)
        }
        Route::ReadAll(combine) | Route::WriteAll(combine) => {
            let replies = (0..shards).map(|shard| context.on_shard(shard, &mut run));
            combine_replies(combine, replies.collect(), &mut Rng::new(seed))
        }
        _ => {
            let (mut first, mut remote_keys) = (None, BTreeMap::<_, Vec<_>>::new());
            let catalog = context.latest_catalog();
            let scope = for_each_db_key(catalog, spec, db, args, &mut |db, key| {
                let shard = shard_of(slot_of(key), shards);
                if shard != *first.get_or_insert(shard) {
                    remote_keys
                        .entry(shard)
                        .or_default()
                        .push(LoanKey::new(db, key));
                }
            });
            context.on_shard(first.unwrap_or(context.shard), |context| match scope {
                KeyScope::Named => with_borrowed_keys(context, remote_keys, run),
                KeyScope::Slot | KeyScope::All => run(context),
            })
        }
    }
}

/// Runs `action` with these keys of other shards in the context's keyspace, and without access to other keyspaces.
fn with_borrowed_keys<R>(
    context: &mut Context<'_>,
    keys_by_shard: BTreeMap<usize, Vec<LoanKey>>,
    action: impl FnOnce(&mut Context<'_>) -> R,
) -> R {
    let mut loans = Vec::with_capacity(keys_by_shard.len());
    for (shard, keys) in keys_by_shard {
        let loan = context.other_keyspaces[shard].lend(keys, context.shard);
        loans.push((shard, context.keyspace.attach_loan(loan)));
    }
    let result = action(&mut Context {
        keyspace: context.keyspace,
        other_keyspaces: &mut [],
        changed_catalog: context.changed_catalog,
        user: context.user.clone(),
        sink: context.sink,
        rng: context.rng,
        ..*context
    });
    for (shard, loan) in loans {
        context
            .keyspace
            .return_loan_to(&mut context.other_keyspaces[shard], loan);
    }
    result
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
