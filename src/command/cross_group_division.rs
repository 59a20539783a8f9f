//! Divides a command or a transaction into one part for each group, and combines the parts' replies.

use std::collections::BTreeMap;

use crate::base::slot::slot_of;
use crate::base::slot_set::SlotSet;
use crate::catalog::Catalog;
use crate::net::resp::{Args, Error, Token, parse_int, reply_len};

use super::cross_group_scripts::PartScripts;
use super::fan_out::{FLUSH_ID, has_flushed, is_flush};
use super::multi_shard::MultiShardKind;
use super::mutation::{self, MutationHeader, NO_SINGLE_SLOT, Trailer};
use super::session::WatchedKey;
use super::spec::{KeyScope, Spec};
use super::transaction::{
    ERROR_REPLY_ID, EXEC_ID, decode_queued_command, encode_watched_keys, for_each_watched_key,
};

/// How a command divides by key, if it does.
fn kind_of(spec: &Spec) -> Option<MultiShardKind> {
    match spec.name {
        "msetnx" => Some(MultiShardKind::KeyValuePairs),
        _ => MultiShardKind::for_command(spec),
    }
}

/// Whether a command's keys may lie in several slots under `keyspace-scope cluster`.
pub fn is_divisible(spec: &Spec) -> bool {
    kind_of(spec).is_some()
}

/// What one group runs.
#[derive(Default)]
pub struct Part {
    /// The slot of each key.
    pub slots: Vec<u16>,
    watched_keys: Vec<WatchedKey>,
    commands: Vec<Vec<u8>>,
}

impl Part {
    /// See [`StepHead::script_fingerprint`](super::cross_group::StepHead::script_fingerprint).
    pub fn script_fingerprint(&self, catalog: &Catalog) -> u64 {
        PartScripts::new(catalog, self.commands.iter().map(Vec::as_slice)).fingerprint()
    }
}

/// Where the reply to one of the client's commands comes from.
enum ReplySource {
    Group(u16),
    /// Holds the group of each key.
    Divided(MultiShardKind, Vec<u16>),
    /// Every group flushes its slots.
    Flush,
}

/// A request, divided by the owners of its slots.
pub struct Division<'c> {
    request: &'c [u8],
    header: MutationHeader,
    /// By group.
    pub parts: BTreeMap<u16, Part>,
    sources: Vec<ReplySource>,
    pub is_only_if_absent: bool,
    /// The commands read their declared keys and do nothing else, so they can be repeated and validated.
    pub is_plain_read: bool,
}

impl<'c> Division<'c> {
    /// Divides an encoded `__exec`, flush or [divisible](is_divisible) command. Commands without keys go to `last_group`,
    /// which must own one of the keys. Returns `None` if the request is malformed. O(bytes).
    pub fn new(
        request: &'c [u8],
        owner_of: &dyn Fn(u16) -> u16,
        last_group: u16,
    ) -> Option<Division<'c>> {
        let mut spans = Vec::new();
        let (spec, _, args) = decode_queued_command(request, &mut spans)?;
        let mut division = Division {
            request,
            header: mutation::parse_header(request)?,
            parts: BTreeMap::new(),
            sources: Vec::new(),
            is_only_if_absent: spec.name == "msetnx" && !args.len().is_multiple_of(2),
            is_plain_read: true,
        };
        if is_flush(spec) {
            division.add_flush(owner_of);
            return Some(division);
        }
        if spec.id != EXEC_ID {
            division.add_command(request, owner_of, last_group)?;
            return Some(division);
        }
        for_each_watched_key(args.get(1), |db, key, version| {
            let slot = slot_of(key);
            let part = division.parts.entry(owner_of(slot)).or_default();
            part.slots.push(slot);
            part.watched_keys.push(WatchedKey {
                db,
                version,
                key: key.to_vec(),
            });
        });
        for command in args.iter_from(2) {
            division.add_command(command, owner_of, last_group)?;
        }
        Some(division)
    }

    fn add_command(
        &mut self,
        command: &[u8],
        owner_of: &dyn Fn(u16) -> u16,
        last_group: u16,
    ) -> Option<()> {
        let (mut spans, mut owners) = (Vec::new(), Vec::new());
        let (spec, db, args) = decode_queued_command(command, &mut spans)?;
        if spec.is_publish_command() {
            self.is_plain_read = false;
            self.add_to_group(last_group, command.to_vec());
            return Some(());
        }
        let scope = spec.for_each_key(args, |index| {
            let slot = slot_of(args.get(index));
            let owner = owner_of(slot);
            self.parts.entry(owner).or_default().slots.push(slot);
            owners.push(owner);
        });
        self.is_plain_read &=
            !spec.writes() && scope == KeyScope::Named && MultiShardKind::affects_only_keys(spec);
        let first = owners.first().copied().unwrap_or(last_group);
        if owners.iter().all(|owner| *owner == first) {
            self.add_to_group(first, command.to_vec());
            return Some(());
        }
        let kind = kind_of(spec)?;
        let (_, step) = kind.item_layout();
        let items_end = MultiShardKind::items_end(spec, args);
        if items_end != 1 + owners.len() * step {
            self.add_to_group(
                first,
                encode(ERROR_REPLY_ID, db, &[Error::arity(spec.name).0.as_bytes()]),
            );
            return Some(());
        }
        for (group, mut arguments) in arguments_by_group(args, &owners, step) {
            arguments.extend(args.iter_from(items_end));
            self.parts
                .get_mut(&group)?
                .commands
                .push(encode(spec.id, db, &arguments));
        }
        self.sources.push(ReplySource::Divided(kind, owners));
        Some(())
    }

    fn add_flush(&mut self, owner_of: &dyn Fn(u16) -> u16) {
        for slot in SlotSet::all().iter() {
            self.parts
                .entry(owner_of(slot))
                .or_default()
                .slots
                .push(slot);
        }
        for part in self.parts.values_mut() {
            let slots = SlotSet::from_slots(part.slots.iter().copied()).to_string();
            let arguments = [slots.as_bytes(), self.request];
            part.commands
                .push(encode(FLUSH_ID, self.header.db, &arguments));
        }
        self.sources.push(ReplySource::Flush);
        self.is_plain_read = false;
    }

    fn add_to_group(&mut self, group: u16, command: Vec<u8>) {
        self.parts.entry(group).or_default().commands.push(command);
        self.sources.push(ReplySource::Group(group));
    }

    /// Encodes the step `id`, whose arguments are `first` and then `part`.
    pub fn encode_step(&self, id: u16, first: &[u8], part: &Part) -> Vec<u8> {
        let watched = encode_watched_keys(&part.watched_keys);
        let arguments = [first, &watched]
            .into_iter()
            .chain(part.commands.iter().map(Vec::as_slice));
        let mut step = encode(id, self.header.db, &Vec::from_iter(arguments));
        if self.header.is_no_touch() {
            mutation::set_no_touch(&mut step);
        }
        for trailer in [Trailer::SubscriberCounts, Trailer::Renames] {
            if let Some(bytes) = mutation::trailer(self.request, self.header, trailer) {
                mutation::add_trailer(&mut step, 0, trailer, bytes);
            }
        }
        step
    }

    /// Builds the client's reply. `replies` has, for each part in order, the encoded replies to its commands. Returns
    /// `None` if one is missing.
    pub fn combine<'r>(&self, replies: impl Iterator<Item = &'r [u8]>) -> Option<Vec<u8>> {
        let mut unread = BTreeMap::from_iter(self.parts.keys().copied().zip(replies));
        let mut out = match self.header.id {
            EXEC_ID => format!("*{}\r\n", self.sources.len()).into_bytes(),
            _ => Vec::new(),
        };
        for source in &self.sources {
            match source {
                ReplySource::Group(group) => {
                    out.extend_from_slice(take_reply(unread.get_mut(group)?)?)
                }
                ReplySource::Flush => match unread.values().find(|reply| !has_flushed(reply)) {
                    None => out.extend_from_slice(b"+OK\r\n"),
                    Some(error) if error.starts_with(b"-") => out.extend_from_slice(error),
                    Some(_) => return None,
                },
                ReplySource::Divided(kind, owners) => {
                    let mut by_group = BTreeMap::new();
                    for group in owners {
                        if !by_group.contains_key(group) {
                            by_group.insert(*group, take_reply(unread.get_mut(group)?)?);
                        }
                    }
                    combine_divided(*kind, owners, by_group, &mut out)?;
                }
            }
        }
        Some(out)
    }
}

fn encode(id: u16, db: u8, arguments: &[&[u8]]) -> Vec<u8> {
    let mut command = Vec::new();
    mutation::write_slices(&mut command, id, NO_SINGLE_SLOT, db, arguments);
    command
}

fn arguments_by_group<'a>(
    args: Args<'a>,
    owners: &[u16],
    step: usize,
) -> BTreeMap<u16, Vec<&'a [u8]>> {
    let mut by_group: BTreeMap<u16, Vec<&[u8]>> = BTreeMap::new();
    for (index, argument) in args.iter_from(1).take(owners.len() * step).enumerate() {
        by_group
            .entry(owners[index / step])
            .or_default()
            .push(argument);
    }
    by_group
}

fn take_reply<'r>(replies: &mut &'r [u8]) -> Option<&'r [u8]> {
    replies.split_off(..reply_len(replies)?)
}

fn combine_divided(
    kind: MultiShardKind,
    owners: &[u16],
    mut replies: BTreeMap<u16, &[u8]>,
    out: &mut Vec<u8>,
) -> Option<()> {
    if let Some(error) = replies.values().find(|reply| reply.starts_with(b"-")) {
        out.extend_from_slice(error);
        return Some(());
    }
    match kind {
        MultiShardKind::ValuePerKey => {
            for reply in replies.values_mut() {
                Token::take(reply)?;
            }
            out.extend_from_slice(format!("*{}\r\n", owners.len()).as_bytes());
            for group in owners {
                out.extend_from_slice(take_reply(replies.get_mut(group)?)?);
            }
        }
        MultiShardKind::SumOfCounts => {
            let count = |mut reply| match Token::take(&mut reply)? {
                Token::Int(digits) => parse_int(digits),
                _ => None,
            };
            let sum: i64 = replies.into_values().map(count).sum::<Option<_>>()?;
            out.extend_from_slice(format!(":{sum}\r\n").as_bytes());
        }
        MultiShardKind::KeyValuePairs => out.extend_from_slice(replies.values().next()?),
        MultiShardKind::Transaction => unreachable!("transactions do not nest"),
    }
    Some(())
}
