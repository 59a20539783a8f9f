//! A command inside another one: queued in a transaction, or called by a script. Its keys may lie on
//! any shard.
//!
//! Where the outer command has every shard's keyspace at hand ([`Context::others`]), the keys that the
//! inner one names come together for it and go home behind it. One that names keys only while it
//! runs looks for them itself ([`Context::entry_anywhere`], [`Context::at`]).

use crate::catalog::version;
use crate::keyspace::Lent;
use crate::resp::{Args, Reply, parse_int};
use crate::slot::{shard_of, slot_of};
use crate::value::{DIGEST_BYTES, Digest};

use super::context::{Context, Rng};
use super::families::keys::cursor_shard;
use super::families::pubsub::Fanout;
use super::runner::{Listener, run_owned};
use super::spec::{Combine, Reach, Route, Spec};
use super::transaction::each_place;

/// A database, a key, and the key's shard.
type Place = (u8, Vec<u8>, usize);

/// Runs a command inside the one that has `context`: the same reply, and the same changes, on any
/// number of shards. `listener` hears of them, once for each shard that it runs on.
///
/// `PUBLISH` answers 0, however many hear it. That of a script does not come here.
pub fn run_nested(
    context: &mut Context<'_>,
    spec: &'static Spec,
    db: u8,
    args: Args<'_>,
    listener: &mut impl Listener,
) -> Reply<'static> {
    if spec.publishes() {
        let is_origin = context.publishes;
        if context.is_from_source() && context.since(version::SECOND) {
            // Each node delivers it when it has applied the writes before it.
            listener.publish(spec, args, Fanout::Replica { is_origin });
        } else if is_origin {
            listener.publish(spec, args, Fanout::Cluster);
        }
        return Reply::Int(0);
    }
    // One draw for each command, however many shards it runs on.
    let seed = context.rng.number();
    let mut run = |context: &mut Context<'_>| {
        let mut inner = Context {
            keyspace: context.keyspace,
            others: context.others,
            revised: context.revised,
            user: context.user.clone(),
            sink: context.sink,
            db: db as usize,
            rng: &mut Rng::new(seed),
            ..*context
        };
        run_owned(spec, &mut inner, args, listener)
    };
    if context.others.is_empty() {
        return run(context);
    }
    let shards = context.shards;
    match spec.route {
        Route::WriteAll(Combine::Catalog) => run(context),
        Route::ReadAll(Combine::Cursor) => {
            let cursor = args.at(1).and_then(parse_int).unwrap_or(0);
            context.on_shard(cursor_shard(cursor as u64, shards), &mut run)
        }
        Route::ReadAll(combine) | Route::WriteAll(combine) => {
            let shares = (0..shards).map(|shard| context.on_shard(shard, &mut run));
            combined(combine, shares.collect(), &mut Rng::new(seed))
        }
        _ => {
            let mut places: Vec<Place> = Vec::new();
            let catalog = context.latest_catalog();
            let reach = each_place(catalog, spec, db, args, &mut |db, key| {
                places.push((db, key.to_vec(), shard_of(slot_of(key), shards)));
            });
            let first = places.first().map_or(context.shard, |place| place.2);
            context.on_shard(first, |context| match reach {
                Reach::Named => with_keys(context, &places, run),
                Reach::Slot | Reach::All => run(context),
            })
        }
    }
}

/// Runs `act` with these keys in the context's own keyspace, and no other keyspace at hand.
fn with_keys<R>(
    context: &mut Context<'_>,
    places: &[Place],
    act: impl FnOnce(&mut Context<'_>) -> R,
) -> R {
    let own = context.shard;
    let foreign = || places.iter().filter(|place| place.2 != own);
    for (db, key, shard) in foreign() {
        Lent::take(&mut context.others[*shard], *db, key).put(context.keyspace);
    }
    let result = act(&mut Context {
        keyspace: context.keyspace,
        others: &mut [],
        revised: context.revised,
        user: context.user.clone(),
        sink: context.sink,
        rng: context.rng,
        ..*context
    });
    for (db, key, shard) in foreign() {
        Lent::take(context.keyspace, *db, key).put(&mut context.others[*shard]);
    }
    result
}

/// Makes one reply of the shards' replies. An error of any shard is the reply.
pub fn combined(
    combine: Combine,
    mut shares: Vec<Reply<'static>>,
    rng: &mut Rng,
) -> Reply<'static> {
    if let Some(error) = shares
        .iter()
        .position(|share| matches!(share, Reply::Error(_)))
    {
        return shares.swap_remove(error);
    }
    match combine {
        Combine::Sum => Reply::Int(
            shares
                .iter()
                .map(|share| {
                    if let Reply::Int(value) = share {
                        *value
                    } else {
                        0
                    }
                })
                .sum(),
        ),
        Combine::Concat => Reply::Array(
            shares
                .into_iter()
                .flat_map(|share| match share {
                    Reply::Array(items) | Reply::Set(items) => items,
                    _ => Vec::new(),
                })
                .collect(),
        ),
        Combine::First | Combine::Catalog | Combine::Cursor => {
            shares.into_iter().next().unwrap_or(Reply::Null)
        }
        Combine::Digest => {
            let mut sum = Digest::default();
            for share in &shares {
                if let Reply::Bulk(bytes) = share
                    && let Ok(bytes) = <&[u8; DIGEST_BYTES]>::try_from(&bytes[..])
                {
                    sum += Digest::from_bytes(bytes);
                }
            }
            Reply::Raw(format!("+{sum}\r\n").into_bytes().into())
        }
        Combine::Pick => picked(shares, rng),
    }
}

/// One of the shards' candidates, each with the number of keys that it stands for.
fn picked(shares: Vec<Reply<'static>>, rng: &mut Rng) -> Reply<'static> {
    let mut candidates = Vec::with_capacity(shares.len());
    let mut total = 0;
    for share in shares {
        if let Reply::Array(mut pair) = share
            && let Some(Reply::Int(keys)) = pair.pop()
        {
            total += keys as usize;
            candidates.extend(pair.pop().map(|candidate| (total, candidate)));
        }
    }
    let drawn = rng.below(total);
    let found = candidates.into_iter().find(|(upto, _)| drawn < *upto);
    found.map_or(Reply::Null, |(_, candidate)| candidate)
}
