//! Subscriber counts by channel, which `PUBSUB` collects from every core of every node.
//!
//! The encoding between nodes is little-endian:
//!
//! | request | |
//! |---|---|
//! | u8 | 0 channels, 1 patterns, 2 shard channels |
//! | u8 | 0 all, 1 those matching the pattern that follows, 2 the names that follow, 3 those names for a script |
//! | .. | each name: its length u32, then its bytes |
//!
//! The response has, for each name: its count u64, its length u32, and its bytes.

use std::collections::{BTreeMap, HashSet};
use std::hash::{DefaultHasher, Hasher};

use bytes::{Buf, BufMut};

use crate::net::resp::Reply;

use super::subscriptions::Kind;

/// A request for subscriber counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Query {
    pub kind: Kind,
    pub filter: NameFilter,
}

/// The names that a query covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NameFilter {
    All,
    /// Not for patterns.
    Matching(Vec<u8>),
    /// Not for patterns.
    Named(Vec<Vec<u8>>),
    /// These channels of any kind, for a script. The response is keyed by
    /// [`Tally::key`](crate::command::census::CountKind::key).
    ForScript(Vec<Vec<u8>>),
}

/// The number of subscribers of each channel or pattern.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ChannelCounts(BTreeMap<Vec<u8>, u64>);

/// Subscription statistics of one core, or merged from several.
#[derive(Debug, Default)]
pub struct SubscriptionStats {
    pub clients: usize,
    /// Name hashes by [`Kind`], so that a name subscribed on several cores counts once.
    pub names: [HashSet<u64>; 3],
}

impl SubscriptionStats {
    /// Adds a name.
    pub fn add(&mut self, kind: Kind, name: &[u8]) {
        // An unseeded hasher, so that all cores agree.
        let mut hasher = DefaultHasher::new();
        hasher.write(name);
        self.names[kind as usize].insert(hasher.finish());
    }

    /// Adds another core's statistics.
    pub fn merge(&mut self, other: &SubscriptionStats) {
        self.clients += other.clients;
        for (own, names) in self.names.iter_mut().zip(&other.names) {
            own.extend(names);
        }
    }
}

pub(super) fn put_name(out: &mut Vec<u8>, name: &[u8]) {
    out.put_u32_le(name.len() as u32);
    out.put_slice(name);
}

pub(super) fn take_name(bytes: &mut &[u8]) -> Option<Vec<u8>> {
    let length = bytes.try_get_u32_le().ok()? as usize;
    let (name, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some(name.to_vec())
}

impl Query {
    pub fn write(&self, out: &mut Vec<u8>) {
        out.put_u8(self.kind as u8);
        match &self.filter {
            NameFilter::All => out.put_u8(0),
            NameFilter::Matching(pattern) => {
                out.put_u8(1);
                put_name(out, pattern);
            }
            NameFilter::Named(names) | NameFilter::ForScript(names) => {
                out.put_u8(2 + u8::from(matches!(self.filter, NameFilter::ForScript(_))));
                names.iter().for_each(|name| put_name(out, name));
            }
        }
    }

    /// Decodes a query. `None` if it is malformed.
    pub fn read(mut bytes: &[u8]) -> Option<Query> {
        let kind = match bytes.try_get_u8().ok()? {
            0 => Kind::Channel,
            1 => Kind::Pattern,
            2 => Kind::Shard,
            _ => return None,
        };
        let filter = match bytes.try_get_u8().ok()? {
            0 => NameFilter::All,
            1 => NameFilter::Matching(take_name(&mut bytes)?),
            code @ (2 | 3) => {
                let mut names = Vec::new();
                while !bytes.is_empty() {
                    names.push(take_name(&mut bytes)?);
                }
                match code {
                    2 => NameFilter::Named(names),
                    _ => NameFilter::ForScript(names),
                }
            }
            _ => return None,
        };
        Some(Query { kind, filter })
    }
}

impl ChannelCounts {
    /// Sets a name's count on one core. It overwrites, since a query may list a name twice.
    pub fn set(&mut self, name: &[u8], count: u64) {
        self.0.insert(name.to_vec(), count);
    }

    /// The names with their counts.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], u64)> {
        self.0.iter().map(|(name, count)| (&name[..], *count))
    }

    pub fn add(&mut self, name: &[u8], count: u64) {
        match self.0.get_mut(name) {
            Some(sum) => *sum += count,
            None => drop(self.0.insert(name.to_vec(), count)),
        }
    }

    /// Adds the counts of another core or node.
    pub fn merge(&mut self, other: &ChannelCounts) {
        for (name, count) in &other.0 {
            self.add(name, *count);
        }
    }

    /// The `PUBSUB` reply: the channel names, the number of patterns, or the subscriber count of each named channel.
    pub fn to_reply(&self, query: &Query) -> Reply<'static> {
        match &query.filter {
            _ if query.kind == Kind::Pattern => Reply::count(self.0.len()),
            NameFilter::All | NameFilter::Matching(_) => Reply::bulks(self.0.keys().cloned()),
            NameFilter::Named(names) | NameFilter::ForScript(names) => {
                let pairs = names.iter().flat_map(|name| {
                    let count = self.0.get(name).copied().unwrap_or(0);
                    [Reply::bulk_owned(name.clone()), Reply::Int(count as i64)]
                });
                Reply::Array(pairs.collect())
            }
        }
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        for (name, count) in &self.0 {
            out.put_u64_le(*count);
            put_name(out, name);
        }
    }

    /// Decodes a response. `None` if it is malformed.
    pub fn read(mut bytes: &[u8]) -> Option<ChannelCounts> {
        let mut counts = ChannelCounts::default();
        while !bytes.is_empty() {
            let count = bytes.try_get_u64_le().ok()?;
            counts.add(&take_name(&mut bytes)?, count);
        }
        Some(counts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_and_counts_round_trip_unless_truncated() {
        let names = vec![b"a".to_vec(), Vec::new(), b"long enough".to_vec()];
        for (kind, filter) in [
            (Kind::Channel, NameFilter::All),
            (Kind::Pattern, NameFilter::All),
            (Kind::Shard, NameFilter::Matching(b"a*".to_vec())),
            (Kind::Channel, NameFilter::Named(names.clone())),
            (Kind::Channel, NameFilter::ForScript(names.clone())),
        ] {
            let query = Query { kind, filter };
            let mut bytes = Vec::new();
            query.write(&mut bytes);
            assert_eq!(Query::read(&bytes), Some(query.clone()));
            for length in 0..bytes.len() {
                assert_ne!(Query::read(&bytes[..length]), Some(query.clone()));
            }
        }
        let mut counts = ChannelCounts::default();
        names.iter().for_each(|name| counts.add(name, 3));
        let mut bytes = Vec::new();
        counts.write(&mut bytes);
        let mut sum = ChannelCounts::read(&bytes).unwrap();
        sum.merge(&counts);
        let named = Query {
            kind: Kind::Channel,
            filter: NameFilter::Named(vec![b"a".to_vec(), b"b".to_vec()]),
        };
        let expected = [
            Reply::bulk(b"a"),
            Reply::Int(6),
            Reply::bulk(b"b"),
            Reply::Int(0),
        ];
        assert_eq!(sum.to_reply(&named), Reply::Array(expected.to_vec()));
        assert_eq!(ChannelCounts::read(&bytes[..bytes.len() - 1]), None);
        assert_eq!(Query::read(&[7, 0]), None);
    }
}
