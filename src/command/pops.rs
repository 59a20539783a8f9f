//! Returning popped elements that reached no client.
//!
//! Elements always go back through an ordinary `LPUSH`, `RPUSH` or `ZADD NX` ([`put_back_command`]), so blocked
//! clients, notifications, the change feed and Redis replicas see a push like any other. There are two triggers:
//!
//! - By default, the client's node logs that command when it has a reply that it cannot deliver.
//! - With `pop-redelivery`, the node logs the pop with an id ([`Trailer::PopId`]), and every replica keeps the elements
//!   (`data/keyspace/unconfirmed_pops.rs`). Once the reply is sent, the node logs `__confirm`. The leader logs
//!   `__redeliver` for the pops that stay unconfirmed. Nobody else returns the elements of such a pop.
//!
//! Only top-level commands with [`Flags::POP`] are covered. A transaction or script may already have acted on an
//! element.

use crate::base::limits::POP_RETURN_BYTES_MAX;
use crate::catalog::version;
use crate::data::keyspace::PopSource;
use crate::data::value::Text;
use crate::net::resp::{
    Args, Error, OwnedArgs, Protocol, Reply, Token, encode, encode_bulk, parse_int,
};

use super::context::Context;
use super::mutation::{self, MutationHeader, Trailer};
use super::resolve::built_in_command;
use super::script_calls::RunNested;
use super::spec::{Flags, Group, Outcome, Spec};

/// Id of `__confirm key ids`. The second argument holds the pops' ids, of 8 bytes each.
pub const CONFIRM_ID: u16 = 148;

/// Id of `__redeliver key cutoff-ms`.
pub const REDELIVER_ID: u16 = 149;

pub(super) const SPECS: &[Spec] = &[
    Spec {
        handler: Some(confirm),
        version: version::THIRD,
        complexity: "O(N) for N unconfirmed pops of the key",
        summary: "Records that popped elements were sent to their clients. Internal.",
        ..Spec::for_single_key(Group::Generic, CONFIRM_ID, "__confirm", 3, Flags::WRITE)
    },
    Spec {
        version: version::THIRD,
        complexity: "O(N) for N unconfirmed pops of the key",
        summary: "Puts back the elements of unconfirmed pops; proposed by the leader.",
        ..Spec::for_single_key(Group::Generic, REDELIVER_ID, "__redeliver", 3, Flags::WRITE)
    },
];

/// What one pop has taken.
#[derive(Debug)]
pub struct Popped {
    pub key: Text,
    pub source: PopSource,
    /// See [`UnconfirmedPop::elements`](crate::data::keyspace::UnconfirmedPop::elements).
    pub elements: Vec<u8>,
}

impl Popped {
    /// Reads the elements from a pop's reply. `None` if there are none, or too many to put back. O(bytes).
    pub fn from_reply(spec: &Spec, args: Args<'_>, reply: &Reply<'_>) -> Option<Popped> {
        let (key, items) = match reply {
            _ if spec.is_single_key() => (args.get(1), std::slice::from_ref(reply)),
            Reply::Array(items) => match items.split_first()? {
                (Reply::Bulk(key), items) => (&key[..], items),
                _ => return None,
            },
            _ => return None,
        };
        let mut elements = Vec::new();
        append_strings(items, &mut elements);
        Popped::new(spec, args, key, elements)
    }

    /// Like [`Popped::from_reply`], for a reply in RESP2 or RESP3.
    pub fn from_encoded_reply(spec: &Spec, args: Args<'_>, reply: &[u8]) -> Option<Popped> {
        let key = popped_key(spec, args.get(1), reply)?;
        let mut elements = Vec::new();
        for string in strings(reply).skip(usize::from(!spec.is_single_key())) {
            encode_bulk(string, &mut elements);
        }
        Popped::new(spec, args, key, elements)
    }

    fn new(spec: &Spec, args: Args<'_>, key: &[u8], elements: Vec<u8>) -> Option<Popped> {
        debug_assert!(spec.flags.has(Flags::POP));
        let is_valid = (1..=POP_RETURN_BYTES_MAX).contains(&elements.len());
        is_valid.then(|| Popped {
            key: Text::from_bytes(key),
            source: source(spec, args),
            elements,
        })
    }
}

/// The key from which a pop with this encoded reply took elements, if it took any.
#[inline]
pub fn popped_key<'a>(spec: &Spec, first_argument: &'a [u8], reply: &'a [u8]) -> Option<&'a [u8]> {
    let first = strings(reply).next()?;
    Some(if spec.is_single_key() {
        first_argument
    } else {
        first
    })
}

/// The id under which the pop at the start of `bytes` awaits confirmation, if it has one.
#[inline]
pub fn pop_id(bytes: &[u8], header: MutationHeader) -> Option<u64> {
    let id = mutation::trailer(bytes, header, Trailer::PopId)?;
    Some(u64::from_le_bytes(id.try_into().ok()?))
}

/// The command that undoes a pop. A member that was added again meanwhile keeps its new score.
pub fn put_back_command(
    key: &[u8],
    source: PopSource,
    elements: &[u8],
) -> (&'static Spec, OwnedArgs) {
    let (name, option) = match source {
        PopSource::ListHead => ("lpush", None),
        PopSource::ListTail => ("rpush", None),
        PopSource::SortedSet => ("zadd", Some(&b"NX"[..])),
    };
    // Reversing restores the order of a list, and puts each score before its member.
    let strings: Vec<&[u8]> = strings(elements).collect();
    let head = [name.as_bytes(), key].into_iter().chain(option);
    (
        built_in_command(name),
        OwnedArgs::new(head.chain(strings.into_iter().rev())),
    )
}

/// Where a pop with valid arguments takes its elements.
pub(super) fn source(spec: &Spec, args: Args<'_>) -> PopSource {
    let is_left_after_keys = |numkeys_index: usize| {
        let keys = parse_int(args.get(numkeys_index)).unwrap_or(0);
        args.is(numkeys_index + 1 + keys as usize, "left")
    };
    match spec.name {
        _ if spec.group == Group::SortedSet => PopSource::SortedSet,
        "lpop" | "blpop" => PopSource::ListHead,
        "lmpop" if is_left_after_keys(1) => PopSource::ListHead,
        "blmpop" if is_left_after_keys(2) => PopSource::ListHead,
        _ => PopSource::ListTail,
    }
}

fn confirm<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let ids = args
        .get(2)
        .as_chunks()
        .0
        .iter()
        .map(|id| u64::from_le_bytes(*id));
    context
        .keyspace
        .unconfirmed_pops
        .confirm(context.db, args.get(1), ids);
    Ok(Reply::Ok)
}

/// Puts back the elements of a key's pops from the cutoff time or earlier, the newest first. They are dropped if the
/// key now holds another type.
pub(super) fn redeliver(
    context: &mut Context<'_>,
    args: Args<'_>,
    nested: &mut impl RunNested,
) -> Outcome<'static> {
    let (db, key) = (context.db, args.get(1));
    let cutoff_ms = parse_int(args.get(2)).ok_or(Error::NOT_INTEGER)? as u64;
    let pops = context
        .keyspace
        .unconfirmed_pops
        .take_overdue(db, key, cutoff_ms);
    for pop in pops.iter().rev() {
        let (spec, args) = put_back_command(key, pop.source, &pop.elements);
        nested.run(context, spec, db as u8, args.args());
    }
    Ok(Reply::count(pops.len()))
}

/// Appends the strings and scores in `items` as bulk strings, however they are nested.
fn append_strings(items: &[Reply<'_>], out: &mut Vec<u8>) {
    for item in items {
        match item {
            Reply::Array(items) => append_strings(items, out),
            Reply::Bulk(_) | Reply::Double(_) => encode(item, Protocol::Resp2, out),
            _ => {}
        }
    }
}

/// The strings and scores in encoded replies, however they are nested.
fn strings(mut encoded: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || Token::take(&mut encoded)).filter_map(|token| match token {
        Token::Bulk(string) | Token::Double(string) => Some(string),
        _ => None,
    })
}
