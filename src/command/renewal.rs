//! Which writes can *renew* a key or field: keep it, or its contents, beyond its expiry.
//!
//! A write runs at the time with which the leader stamped it, but becomes visible only when it commits. A read in
//! between may find a key expired that the write will find alive. That is harmless if the write ignores what the key
//! held. If it leaves the key expired, the read can follow it, but must then see the writes before it. For any other
//! write, the read must wait (`node/order/renewals.rs`).

use std::sync::LazyLock;

use crate::net::resp::{Args, Span};

use super::mutation::{self, MutationHeader};
use super::replicaof::is_replicaof_command;
use super::spec::{Group, Route, Spec};
use super::table::table;

#[derive(Clone, Copy)]
enum Renews {
    /// Neither its effect nor its reply depends on an expiry.
    IgnoresExpiry,
    Never,
    /// `DEL` and `UNLINK`, whose reply ties an expiring key to the others.
    WithSeveralKeys,
    /// `SET`
    WithCondition,
    Always,
}

/// The commands that overwrite or remove their keys unread.
const IGNORING_EXPIRY: [&str; 6] = ["__evict", "__expire", "__hevict", "mset", "psetex", "setex"];

/// The string commands that keep their key's expiry, or delete the key.
const NEVER_RENEWING: [&str; 10] = [
    "append",
    "decr",
    "decrby",
    "delex",
    "getdel",
    "incr",
    "incrby",
    "incrbyfloat",
    "setnx",
    "setrange",
];

/// The options of `SET` that make its effect or its reply depend on the old value.
const SET_CONDITIONS: [&str; 6] = ["xx", "get", "ifeq", "ifne", "ifdeq", "ifdne"];

/// Its other options that depend on the old key. They leave that key's expiry as it is.
const SET_OPTIONS_KEEPING_EXPIRY: [&str; 2] = ["nx", "keepttl"];

static RENEWS_BY_ID: LazyLock<Vec<Renews>> = LazyLock::new(|| {
    let specs = table()
        .iter()
        .flat_map(|spec| std::iter::once(*spec).chain(spec.subcommands));
    let mut by_id = Vec::new();
    for spec in specs {
        let id = usize::from(spec.id);
        by_id.resize(by_id.len().max(id + 1), Renews::Always);
        by_id[id] = classify(spec);
    }
    by_id
});

fn classify(spec: &Spec) -> Renews {
    use Group::{Bitmap, Geo, HyperLogLog, Json, List, Set, SortedSet, Stream};
    match (spec.name, spec.group) {
        // These ignore expiry: flushes, catalog changes, and the writes of a `REPLICAOF` source.
        _ if spec.route != Route::Write || is_replicaof_command(spec) => Renews::IgnoresExpiry,
        // Reads already wait for the lock that these end.
        ("__finish" | "__resolve" | "__forget", _) => Renews::IgnoresExpiry,
        ("set", _) => Renews::WithCondition,
        ("del" | "unlink", _) => Renews::WithSeveralKeys,
        (name, _) if IGNORING_EXPIRY.contains(&name) => Renews::IgnoresExpiry,
        (name, _) if NEVER_RENEWING.contains(&name) => Renews::Never,
        // Hashes are missing, because their fields have expiries too.
        (_, Bitmap | Geo | HyperLogLog | Json | List | Set | SortedSet | Stream)
            if spec.is_single_key() =>
        {
            Renews::Never
        }
        _ => Renews::Always,
    }
}

/// Whether the logged command at the start of `bytes` can renew one of its keys.
#[inline]
pub fn may_renew(bytes: &[u8], header: MutationHeader, spans: &mut Vec<Span>) -> bool {
    match RENEWS_BY_ID.get(usize::from(header.id)) {
        Some(Renews::IgnoresExpiry | Renews::Never) => false,
        Some(Renews::WithSeveralKeys) => header.argument_count > 1,
        Some(Renews::WithCondition) => has_set_option(bytes, header, spans, &SET_CONDITIONS),
        Some(Renews::Always) | None => true,
    }
}

/// Whether the effect or the reply of the logged command at the start of `bytes` can show that a key was alive.
#[inline]
pub fn depends_on_expiry(bytes: &[u8], header: MutationHeader, spans: &mut Vec<Span>) -> bool {
    match RENEWS_BY_ID.get(usize::from(header.id)) {
        Some(Renews::IgnoresExpiry) => false,
        Some(Renews::WithCondition) => {
            has_set_option(bytes, header, spans, &SET_CONDITIONS)
                || has_set_option(bytes, header, spans, &SET_OPTIONS_KEEPING_EXPIRY)
        }
        _ => true,
    }
}

#[inline]
fn has_set_option(
    bytes: &[u8],
    header: MutationHeader,
    spans: &mut Vec<Span>,
    names: &[&str],
) -> bool {
    let has_option =
        |args: Args<'_>| (3..args.len()).any(|index| names.iter().any(|name| args.is(index, name)));
    header.argument_count > 2 && mutation::parse_args(bytes, header, spans).is_none_or(has_option)
}

/// Whether a read's reply can depend on which keys have expired. Internal reads of all shards and `DBSIZE` include the
/// expired keys.
pub fn observes_expiry(spec: &Spec) -> bool {
    !matches!(spec.route, Route::ReadAll(_))
        || matches!(
            spec.name,
            "keys" | "scan" | "randomkey" | "__keys" | "__scan" | "__randomkey"
        )
}
