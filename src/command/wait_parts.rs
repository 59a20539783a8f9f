//! Divides a blocking command into *parts* that each keep to one slot, for a client that waits on a node of another Raft
//! group or on several slots (`node/groups/waits/`). A *probe* tells whether a part would be served, without writing to
//! the log.
//!
//! A pop takes from a later key in a transaction whose *guards* are the earlier keys. A guard is a watched key with a
//! reserved version, and holds while the key has nothing to pop.

use crate::base::limits::{REMOTE_WAIT_KEYS_MAX, REMOTE_WAIT_OPTION_BYTES_MAX};
use crate::base::slot::{Placement, slot_of};
use crate::catalog::version;
use crate::data::value::ValueRef;
use crate::net::resp::{Args, Error, Protocol, Reply, Token, encode_array_header};

use super::context::Context;
use super::mutation::{self, NO_SINGLE_SLOT};
use super::placement::HASH_TAG_ADVICE;
use super::session::WatchedKey;
use super::spec::{Group, Keys, Outcome, Route, Spec};
use super::transaction::{decode_queued_command, encode_watched_keys};

/// `__probe part key..`: replies with a [`Readiness`], and with the part to send from now on, in which ids such as `$`
/// are resolved. Fails if a consumer group is missing.
pub const PROBE_ID: u16 = 694;

pub(super) const SPECS: &[Spec] = &[Spec {
    keys: Keys::Range {
        first: 2,
        last: -1,
        step: 1,
    },
    version: version::THIRD,
    handler: Some(probe),
    complexity: "O(N) where N is the number of keys.",
    summary: "Tells whether a blocking command would be served. Internal.",
    ..super::group_split::spec(PROBE_ID, "__probe", -3, Route::Read)
}];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Readiness {
    Missing,
    /// A key exists, but has nothing for the command. It may be of the wrong type.
    Exists,
    Ready,
}

/// A changed key, as far as it matters to blocked clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadyKey {
    /// The family of the commands that it may unblock.
    pub family: Group,
    /// The length of a list or sorted set. 1 for a stream, or for a key that may have been one.
    pub elements: u16,
}

const FAMILIES: [Group; 3] = [Group::List, Group::SortedSet, Group::Stream];

impl ReadyKey {
    pub fn of(value: Option<ValueRef<'_>>) -> ReadyKey {
        let (family, elements) = match value {
            Some(ValueRef::List(list)) => (Group::List, list.len()),
            Some(ValueRef::SortedSet(set)) => (Group::SortedSet, set.len()),
            _ => (Group::Stream, 1),
        };
        ReadyKey {
            family,
            elements: elements.try_into().unwrap_or(u16::MAX),
        }
    }

    /// The elements in the low half, and the index in [`FAMILIES`] above them.
    pub fn to_bits(self) -> u32 {
        let family = FAMILIES.iter().position(|family| *family == self.family);
        (family.expect("a family that blocks") as u32) << 16 | u32::from(self.elements)
    }

    pub fn from_bits(bits: u32) -> Option<ReadyKey> {
        Some(ReadyKey {
            family: *FAMILIES.get(bits as usize >> 16)?,
            elements: bits as u16,
        })
    }
}

/// The watched versions that make a key a guard, for the pops of each family.
const GUARD_VERSIONS: [(Group, u64); 2] = [
    (Group::List, u64::from_le_bytes(*b"no list\xff")),
    (Group::SortedSet, u64::from_le_bytes(*b"no zset\xff")),
];

/// The family whose type a key must not have, if it is watched as a guard.
#[inline]
pub(super) fn guarded_family(version: u64) -> Option<Group> {
    let found = GUARD_VERSIONS.iter().find(|(_, one)| *one == version);
    found.map(|(family, _)| *family)
}

/// Encodes `keys` as the watched keys of a transaction that pops with a command of `family`.
///
/// # Panics
/// That family has no pops.
pub fn encode_guards<'k>(
    family: Group,
    db: u8,
    keys: impl Iterator<Item = &'k Vec<u8>>,
) -> Vec<u8> {
    let found = GUARD_VERSIONS.iter().find(|(one, _)| *one == family);
    let version = found.expect("a family with pops").1;
    let guard = |key: &Vec<u8>| WatchedKey {
        db,
        version,
        key: key.clone(),
    };
    encode_watched_keys(&Vec::from_iter(keys.map(guard)))
}

/// Whether a blocking command with this placement can run as parts. One that moves an element needs one slot.
pub fn can_run_as_parts(spec: &Spec, placement: Placement) -> bool {
    spec.blocking.is_some_and(|blocking| match placement {
        Placement::Slot(_) => true,
        Placement::CrossSlot => blocking.key_count == usize::MAX,
        _ => false,
    })
}

/// Checks a request over several slots, since no group will see all of it.
///
/// # Errors
/// An argument is invalid, or the parts would be too many or too large.
pub fn check_divisible(spec: &Spec, args: Args<'_>, now_ms: u64) -> Result<(), Error> {
    (spec.blocking.expect("a blocking command").validate)(args, now_ms)?;
    let mut keys = Vec::new();
    spec.for_each_key(args, |index| keys.push(index));
    let ids = if spec.group == Group::Stream {
        keys.len()
    } else {
        0
    };
    let options = (1..keys[0]).chain(keys[0] + keys.len() + ids..args.len());
    let option_bytes: usize = options
        .map(|index| args.get(index).len() + size_of::<u32>())
        .sum();
    match keys.len() <= REMOTE_WAIT_KEYS_MAX
        && keys.len() * option_bytes <= REMOTE_WAIT_OPTION_BYTES_MAX
    {
        true => Ok(()),
        false => Err(Error::new(format!(
            "ERR too many keys in different slots: use fewer, or {HASH_TAG_ADVICE}"
        ))),
    }
}

pub struct WaitPart {
    pub slot: u16,
    /// The keys that it waits on.
    pub keys: Vec<Vec<u8>>,
    /// Encoded as a mutation without trailers.
    pub command: Vec<u8>,
}

/// Returns the whole command if its keys share a slot, and otherwise one part for each key, in order. That needs
/// [`check_divisible`].
pub fn divide(spec: &Spec, db: u8, args: Args<'_>) -> Vec<WaitPart> {
    let (words, mut indexes) = (Vec::from_iter(args.iter_from(0)), Vec::new());
    spec.for_each_key(args, |index| indexes.push(index));
    indexes.truncate(spec.blocking.expect("a blocking command").key_count);
    let (before, rest) = words[1..].split_at(indexes[0] - 1);
    let (keys, after) = rest.split_at(indexes.len());
    let part = |keys: &[&[u8]], arguments: &[&[u8]]| {
        let mut command = Vec::new();
        mutation::write_slices(&mut command, spec.id, NO_SINGLE_SLOT, db, arguments);
        WaitPart {
            slot: slot_of(keys[0]),
            keys: keys.iter().map(|key| key.to_vec()).collect(),
            command,
        }
    };
    if keys.iter().all(|key| slot_of(key) == slot_of(keys[0])) {
        return vec![part(keys, &words[1..])];
    }
    let part_for_key = |(index, key): (usize, &[&[u8]])| {
        let arguments = match spec.keys {
            Keys::Counted { .. } => [&before[..before.len() - 1], &[b"1"], key, after].concat(),
            _ if spec.group == Group::Stream => {
                [before, key, after.get(index..=index).unwrap_or_default()].concat()
            }
            _ => [before, key, after].concat(),
        };
        part(key, &arguments)
    };
    keys.chunks(1).enumerate().map(part_for_key).collect()
}

/// Joins the replies, none of them null, to the parts of a stream read.
pub fn join_stream_replies(replies: &[impl AsRef<[u8]>], protocol: Protocol) -> Vec<u8> {
    let mut out = Vec::new();
    encode_array_header(replies.len(), &mut out);
    if protocol == Protocol::Resp3 {
        out[0] = b'%';
    }
    for reply in replies {
        let mut stream = reply.as_ref();
        let header = Token::take(&mut stream);
        debug_assert!(matches!(header, Some(Token::Array(1) | Token::Map(1))));
        out.extend_from_slice(stream);
    }
    out
}

impl WaitPart {
    pub fn encode_probe(&self, db: u8) -> Vec<u8> {
        let arguments = [&self.command].into_iter().chain(&self.keys);
        let (arguments, mut probe) = (Vec::from_iter(arguments.map(Vec::as_slice)), Vec::new());
        mutation::write_slices(&mut probe, PROBE_ID, NO_SINGLE_SLOT, db, &arguments);
        mutation::set_no_touch(&mut probe);
        probe
    }

    /// Adopts the resolved command in the reply to a probe. Returns `None` if the reply is an error.
    pub fn apply_probe_reply(&mut self, mut reply: &[u8]) -> Option<Readiness> {
        let mut take = || Token::take(&mut reply);
        let (Token::Array(2), Token::Int(readiness), Token::Bulk(command)) =
            (take()?, take()?, take()?)
        else {
            return None;
        };
        self.command = command.to_vec();
        Some(match readiness {
            b"0" => Readiness::Missing,
            b"1" => Readiness::Exists,
            _ => Readiness::Ready,
        })
    }
}

fn probe<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (mut spans, mut command) = (Vec::new(), args.get(1).to_vec());
    let (spec, db, part) = decode_queued_command(args.get(1), &mut spans).ok_or(Error::SYNTAX)?;
    let blocking = spec.blocking.ok_or(Error::SYNTAX)?;
    let (queue, mut readiness) = ((blocking.queue_name)(part), Readiness::Missing);
    let group_reader = blocking.consumer_group_wakeups.as_ref();
    for key in args.iter_from(2) {
        let entry = context.dataset.peek(context.db, key, context.now_ms);
        let value = entry.map(|entry| entry.value());
        if let Some(error) = group_reader.and_then(|reader| (reader.error)(value, key, &queue)) {
            return Err(error);
        }
        readiness = readiness.max(match (blocking.max_waiters_to_unblock)(value, &queue) {
            1.. => Readiness::Ready,
            0 if value.is_some() => Readiness::Exists,
            0 => Readiness::Missing,
        });
    }
    let claim_ms = group_reader.and_then(|reader| (reader.retry_at_ms)(context, part));
    if claim_ms.is_some_and(|ms| ms <= context.now_ms) {
        readiness = Readiness::Ready;
    }
    if let Some(retry_args) = blocking.retry_args {
        let words = retry_args(context, part);
        let words = Vec::from_iter(words.iter().map(Vec::as_slice));
        command.clear();
        mutation::write_slices(&mut command, spec.id, NO_SINGLE_SLOT, db, &words);
    }
    Ok(Reply::Array(vec![
        Reply::Int(readiness as i64),
        Reply::bulk_owned(command),
    ]))
}
