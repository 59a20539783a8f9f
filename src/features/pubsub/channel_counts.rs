//! Subscriber counts by channel, which `PUBSUB` collects from every core of every node. A *name* is a channel name or a
//! subscribed pattern.
//!
//! The encoding between nodes is little-endian:
//!
//! | request field | meaning |
//! |---|---|
//! | kind (u8) | 0: channels, 1: patterns, 2: shard channels |
//! | filter (u8) | [`NameFilter`]: 0 is `All`, 1 `Glob`, 2 `ChannelList`, 3 `ForScript`, 4 and 5 `WithListing` |
//! | names | the filter's glob pattern or channel names, each as a length (u32) followed by its bytes |
//!
//! The response has, for each name: the subscriber count (u64), the name's length (u32), and the name.

use std::collections::{BTreeMap, HashSet};
use std::hash::{DefaultHasher, Hasher};

use bytes::BufMut;

use crate::base::payload::Payload;
use crate::command::subscriber_counts::Listing;
use crate::net::resp::Reply;

use super::subscriptions::SubscriptionKind;

/// A request for subscriber counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CountsQuery {
    pub kind: SubscriptionKind,
    pub filter: NameFilter,
}

/// Selects the channels or patterns whose subscribers a query counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NameFilter {
    All,
    /// The channels that match this glob. Not valid in a query for pattern subscriptions.
    Glob(Vec<u8>),
    /// The listed channels. Not valid in a query for pattern subscriptions.
    ChannelList(Vec<Vec<u8>>),
    /// The listed channels, to which a script may publish. All kinds of subscription are counted, and the keys of the
    /// response are built by [`SubscriberCountKind::key`](crate::command::subscriber_counts::SubscriberCountKind::key).
    ForScript(Vec<Vec<u8>>),
    /// Like `ForScript`, and all subscriptions if the listing holds them. From cluster version 5.
    WithListing(Vec<Vec<u8>>, Listing),
}

/// The number of subscribers of each channel or pattern.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ChannelCounts(BTreeMap<Vec<u8>, u64>);

/// Subscription statistics of one core, or merged from several.
#[derive(Debug, Default)]
pub struct SubscriptionStats {
    pub clients: usize,
    /// The hashes of the subscribed channels and patterns, indexed by [`SubscriptionKind`]. They are sets so that a
    /// name that is subscribed on several cores counts once.
    pub name_hashes: [HashSet<u64>; 3],
}

impl SubscriptionStats {
    /// Records that a channel or pattern has a subscriber.
    pub fn add(&mut self, kind: SubscriptionKind, name: &[u8]) {
        // The hasher has no random seed, so that all cores compute the same hash.
        let mut hasher = DefaultHasher::new();
        hasher.write(name);
        self.name_hashes[kind as usize].insert(hasher.finish());
    }

    /// Adds another core's statistics.
    pub fn merge(&mut self, other: &SubscriptionStats) {
        self.clients += other.clients;
        for (merged, names) in self.name_hashes.iter_mut().zip(&other.name_hashes) {
            merged.extend(names);
        }
    }
}

pub(super) fn put_length_prefixed(out: &mut Vec<u8>, name: &[u8]) {
    out.put_u32_le(name.len() as u32);
    out.put_slice(name);
}

pub(super) fn take_length_prefixed(bytes: &mut &[u8]) -> Option<Vec<u8>> {
    let length = bytes.read_u32()? as usize;
    let (name, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some(name.to_vec())
}

impl CountsQuery {
    pub fn is_for_script(&self) -> bool {
        matches!(
            self.filter,
            NameFilter::ForScript(_) | NameFilter::WithListing(..)
        )
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.kind as u8);
        match &self.filter {
            NameFilter::All => out.put_u8(0),
            NameFilter::Glob(pattern) => {
                out.put_u8(1);
                put_length_prefixed(out, pattern);
            }
            NameFilter::ChannelList(names)
            | NameFilter::ForScript(names)
            | NameFilter::WithListing(names, _) => {
                out.put_u8(match self.filter {
                    NameFilter::ChannelList(_) => 2,
                    NameFilter::ForScript(_) => 3,
                    NameFilter::WithListing(_, Listing::Short) => 4,
                    _ => 5,
                });
                names.iter().for_each(|name| put_length_prefixed(out, name));
            }
        }
    }

    /// Decodes a query. `None` if it is malformed.
    pub fn decode(mut bytes: &[u8]) -> Option<CountsQuery> {
        let kind = match bytes.read_u8()? {
            0 => SubscriptionKind::Channel,
            1 => SubscriptionKind::Pattern,
            2 => SubscriptionKind::ShardChannel,
            _ => return None,
        };
        let filter = match bytes.read_u8()? {
            0 => NameFilter::All,
            1 => NameFilter::Glob(take_length_prefixed(&mut bytes)?),
            code @ 2..=5 => {
                let mut names = Vec::new();
                while !bytes.is_empty() {
                    names.push(take_length_prefixed(&mut bytes)?);
                }
                match code {
                    2 => NameFilter::ChannelList(names),
                    3 => NameFilter::ForScript(names),
                    4 => NameFilter::WithListing(names, Listing::Short),
                    _ => NameFilter::WithListing(names, Listing::Full),
                }
            }
            _ => return None,
        };
        Some(CountsQuery { kind, filter })
    }
}

impl ChannelCounts {
    /// Sets the subscriber count of a channel or pattern. It overwrites rather than adds, since a query may list the
    /// same channel twice.
    pub fn set(&mut self, name: &[u8], count: u64) {
        self.0.insert(name.to_vec(), count);
    }

    pub fn contains(&self, name: &[u8]) -> bool {
        self.0.contains_key(name)
    }

    pub fn remove(&mut self, name: &[u8]) {
        self.0.remove(name);
    }

    /// The names with their counts.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], u64)> + Clone {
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
    pub fn to_reply(&self, query: &CountsQuery) -> Reply<'static> {
        match &query.filter {
            _ if query.kind == SubscriptionKind::Pattern => Reply::count(self.0.len()),
            NameFilter::All | NameFilter::Glob(_) => Reply::bulks(self.0.keys().cloned()),
            NameFilter::ChannelList(names)
            | NameFilter::ForScript(names)
            | NameFilter::WithListing(names, _) => {
                let pairs = names.iter().flat_map(|name| {
                    let count = self.0.get(name).copied().unwrap_or(0);
                    [Reply::bulk_owned(name.clone()), Reply::Int(count as i64)]
                });
                Reply::Array(pairs.collect())
            }
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        for (name, count) in &self.0 {
            out.put_u64_le(*count);
            put_length_prefixed(out, name);
        }
    }

    /// Decodes a response. `None` if it is malformed.
    pub fn decode(mut bytes: &[u8]) -> Option<ChannelCounts> {
        let mut counts = ChannelCounts::default();
        while !bytes.is_empty() {
            let count = bytes.read_u64()?;
            counts.add(&take_length_prefixed(&mut bytes)?, count);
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
            (SubscriptionKind::Channel, NameFilter::All),
            (SubscriptionKind::Pattern, NameFilter::All),
            (
                SubscriptionKind::ShardChannel,
                NameFilter::Glob(b"a*".to_vec()),
            ),
            (
                SubscriptionKind::Channel,
                NameFilter::ChannelList(names.clone()),
            ),
            (
                SubscriptionKind::Channel,
                NameFilter::ForScript(names.clone()),
            ),
            (
                SubscriptionKind::Channel,
                NameFilter::WithListing(names.clone(), Listing::Full),
            ),
        ] {
            let query = CountsQuery { kind, filter };
            let mut bytes = Vec::new();
            query.encode(&mut bytes);
            assert_eq!(CountsQuery::decode(&bytes), Some(query.clone()));
            for length in 0..bytes.len() {
                assert_ne!(CountsQuery::decode(&bytes[..length]), Some(query.clone()));
            }
        }
        let mut counts = ChannelCounts::default();
        names.iter().for_each(|name| counts.add(name, 3));
        let mut bytes = Vec::new();
        counts.encode(&mut bytes);
        let mut sum = ChannelCounts::decode(&bytes).unwrap();
        sum.merge(&counts);
        let named = CountsQuery {
            kind: SubscriptionKind::Channel,
            filter: NameFilter::ChannelList(vec![b"a".to_vec(), b"b".to_vec()]),
        };
        let expected = [
            Reply::bulk(b"a"),
            Reply::Int(6),
            Reply::bulk(b"b"),
            Reply::Int(0),
        ];
        assert_eq!(sum.to_reply(&named), Reply::Array(expected.to_vec()));
        assert_eq!(ChannelCounts::decode(&bytes[..bytes.len() - 1]), None);
        assert_eq!(CountsQuery::decode(&[7, 0]), None);
    }
}
