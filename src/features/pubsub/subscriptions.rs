//! The pub/sub subscriptions of one core's connections. A *name* is a channel name or a subscribed pattern.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Instant;

use indexmap::IndexSet;

use crate::base::glob::{self, PatternError};
use crate::base::shrink::ShrinkIfSparse;
use crate::base::slot::slot_of;
use crate::command::subscriber_counts::{Listing, SubscriberCountKind};

use super::channel_counts::{ChannelCounts, CountsQuery, NameFilter, SubscriptionStats};
use super::gap::Gap;
use super::late_starts::LateStarts;
use super::patterns::Patterns;
use super::subscriber_filter::{FilterWriter, SubscriberFilter};

/// Subscribers by their ids in [`Clients`](crate::client::Clients), in insertion order.
pub(super) type SubscriberIds = IndexSet<u64>;

/// The kind of a subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubscriptionKind {
    /// `SUBSCRIBE`
    Channel,
    /// `PSUBSCRIBE`
    Pattern,
    /// `SSUBSCRIBE`
    ShardChannel,
}

/// The channels and patterns that one connection is subscribed to, indexed by [`SubscriptionKind`].
type SubscribedNames = [IndexSet<Arc<[u8]>>; 3];

pub(super) struct Subscriptions {
    channels: HashMap<Arc<[u8]>, SubscriberIds>,
    shard_channels: HashMap<Arc<[u8]>, SubscriberIds>,
    patterns: Patterns,
    names_by_client: HashMap<u64, SubscribedNames>,
    /// When each connection first subscribed.
    subscribed_at: HashMap<u64, Instant>,
    /// Subscriptions of closed connections that are still in the maps above.
    pending_removal: Vec<(u64, SubscribedNames)>,
    filter: FilterWriter,
    pub late_starts: LateStarts,
    /// The number of subscriptions that may receive keyspace notifications.
    pub notification_subscriptions: usize,
}

/// Whether a subscription may match a channel of the keyspace notifications.
pub fn may_match_keyspace_notifications(kind: SubscriptionKind, name: &[u8]) -> bool {
    let wildcard = name.iter().position(|byte| b"*?[\\".contains(byte));
    let wildcard = wildcard.filter(|_| kind == SubscriptionKind::Pattern);
    let matches = |prefix: &[u8]| {
        name.starts_with(prefix) || wildcard.is_some_and(|at| prefix.starts_with(&name[..at]))
    };
    kind != SubscriptionKind::ShardChannel
        && (matches(b"__keyspace@") || matches(b"__keyevent@") || matches(b"__subkey"))
}

impl Subscriptions {
    pub fn new(core: usize, filter: SubscriberFilter) -> Subscriptions {
        Subscriptions {
            channels: HashMap::new(),
            shard_channels: HashMap::new(),
            patterns: Patterns::default(),
            names_by_client: HashMap::new(),
            subscribed_at: HashMap::new(),
            pending_removal: Vec::new(),
            filter: filter.writer(core),
            late_starts: LateStarts::default(),
            notification_subscriptions: 0,
        }
    }

    pub fn filter(&self) -> &SubscriberFilter {
        self.filter.filter()
    }

    fn channel_map_mut(
        &mut self,
        kind: SubscriptionKind,
    ) -> &mut HashMap<Arc<[u8]>, SubscriberIds> {
        match kind {
            SubscriptionKind::ShardChannel => &mut self.shard_channels,
            _ => &mut self.channels,
        }
    }

    /// Subscribes connection `id`. Returns whether the subscription is new.
    ///
    /// # Errors
    /// The pattern is too long or too complex.
    pub fn subscribe(
        &mut self,
        id: u64,
        kind: SubscriptionKind,
        name: &[u8],
    ) -> Result<bool, PatternError> {
        let subscribed = self.names_by_client.get(&id);
        if subscribed.is_some_and(|subscribed| subscribed[kind as usize].contains(name)) {
            return Ok(false);
        }
        let name: Arc<[u8]> = name.into();
        if kind == SubscriptionKind::Pattern {
            self.patterns.subscribe(&name, id)?;
            self.filter.set_has_patterns(true);
        } else {
            let subscribers = self.channel_map_mut(kind).entry(name.clone()).or_default();
            subscribers.insert(id);
            if subscribers.len() == 1 {
                self.filter.add_channel(slot_of(&name));
            }
        }
        self.notification_subscriptions +=
            usize::from(may_match_keyspace_notifications(kind, &name));
        self.names_by_client.entry(id).or_default()[kind as usize].insert(name);
        self.subscribed_at.entry(id).or_insert_with(Instant::now);
        Ok(true)
    }

    /// Unsubscribes connection `id`. Returns whether it was subscribed.
    pub fn unsubscribe(&mut self, id: u64, kind: SubscriptionKind, name: &[u8]) -> bool {
        let Some(subscribed) = self.names_by_client.get_mut(&id) else {
            return false;
        };
        let was_subscribed = subscribed[kind as usize].swap_remove(name);
        subscribed[kind as usize].shrink_if_sparse();
        if subscribed.iter().all(IndexSet::is_empty) {
            self.names_by_client.remove(&id);
            self.subscribed_at.remove(&id);
        }
        if was_subscribed {
            self.remove_from_index(id, kind, name);
        }
        was_subscribed
    }

    fn remove_from_index(&mut self, id: u64, kind: SubscriptionKind, name: &[u8]) {
        self.late_starts.remove(id, kind, name);
        self.notification_subscriptions -=
            usize::from(may_match_keyspace_notifications(kind, name));
        if kind == SubscriptionKind::Pattern {
            self.patterns.unsubscribe(name, id);
            self.filter.set_has_patterns(!self.patterns.is_empty());
            return;
        }
        let exact = self.channel_map_mut(kind);
        if let Some(subscribers) = exact.get_mut(name) {
            subscribers.swap_remove(&id);
            subscribers.shrink_if_sparse();
            if subscribers.is_empty() {
                exact.remove(name);
                exact.shrink_if_sparse();
                self.filter.remove_channel(slot_of(name));
            }
        }
    }

    /// Removes connection `id`. Its subscriptions are removed later by [`Subscriptions::clean_up`].
    pub fn remove_client(&mut self, id: u64) {
        self.subscribed_at.remove(&id);
        self.pending_removal
            .extend(self.names_by_client.remove(&id).map(|names| (id, names)));
        self.names_by_client.shrink_if_sparse();
        self.subscribed_at.shrink_if_sparse();
    }

    /// Removes up to `names_max` subscriptions of closed connections. Returns whether more remain.
    pub fn clean_up(&mut self, names_max: usize) -> bool {
        let kinds = [
            SubscriptionKind::Channel,
            SubscriptionKind::Pattern,
            SubscriptionKind::ShardChannel,
        ];
        for _ in 0..names_max {
            let Some((id, names)) = self.pending_removal.last_mut() else {
                return false;
            };
            let id = *id;
            let mut left = kinds.into_iter().zip(names);
            match left.find_map(|(kind, names)| Some((kind, names.pop()?))) {
                Some((kind, name)) => self.remove_from_index(id, kind, &name),
                None => drop(self.pending_removal.pop()),
            }
        }
        !self.pending_removal.is_empty()
    }

    pub fn is_subscribed(&self, id: u64) -> bool {
        self.names_by_client.contains_key(&id)
    }

    pub fn needs_cleanup(&self) -> bool {
        !self.pending_removal.is_empty()
    }

    /// The names that connection `id` is subscribed to.
    pub fn subscribed_names(&self, id: u64, kind: SubscriptionKind) -> Vec<Arc<[u8]>> {
        let names = self
            .names_by_client
            .get(&id)
            .map(|names| &names[kind as usize]);
        names.into_iter().flatten().cloned().collect()
    }

    /// Calls `found` with a channel's direct subscribers, and then with those of each matching pattern.
    #[inline]
    pub fn for_each_match(
        &self,
        is_shard_channel: bool,
        channel: &[u8],
        mut found: impl FnMut(Option<&[u8]>, &SubscriberIds),
    ) {
        let exact = if is_shard_channel {
            &self.shard_channels
        } else {
            &self.channels
        };
        if let Some(ids) = exact.get(channel) {
            found(None, ids);
        }
        if !is_shard_channel && !self.patterns.is_empty() {
            for (pattern, ids) in self.patterns.matching(channel) {
                found(Some(pattern), ids);
            }
        }
    }

    /// The connections that may receive keyspace notifications, in ascending order. O(subscriptions).
    pub fn notification_subscribers(&self) -> BTreeSet<u64> {
        let has_match = |names: &SubscribedNames| {
            [SubscriptionKind::Channel, SubscriptionKind::Pattern]
                .into_iter()
                .any(|kind| {
                    names[kind as usize]
                        .iter()
                        .any(|name| may_match_keyspace_notifications(kind, name))
                })
        };
        let clients = self.names_by_client.iter();
        clients
            .filter_map(|(id, names)| has_match(names).then_some(*id))
            .collect()
    }

    /// The connections that have missed one of the dropped messages that `gap` records.
    pub fn subscribers_affected_by_gap(&self, gap: &Gap) -> SubscriberIds {
        let mut found = SubscriberIds::new();
        match gap.channels() {
            None => found.extend(self.subscribed_at.keys()),
            Some(channels) => {
                for (is_shard_channel, channel) in channels {
                    self.for_each_match(*is_shard_channel, channel, |_, ids| found.extend(ids));
                }
            }
        }
        found.retain(|id| {
            self.subscribed_at
                .get(id)
                .is_some_and(|since| *since <= gap.last_published_at)
        });
        found
    }

    /// Counts the subscribers of `channels`, to which a script may publish, and records whether there are subscriptions
    /// to any other channel or pattern. `channels` must not contain duplicates.
    fn counts_for_script(&self, channels: &[Vec<u8>]) -> ChannelCounts {
        let mut counts = ChannelCounts::default();
        let mut add = |kind: SubscriberCountKind, channel: &[u8], count: usize| {
            if count > 0 {
                counts.add(&kind.key(channel), count as u64);
            }
        };
        for (exact, kind, others) in [
            (
                &self.channels,
                SubscriberCountKind::Channel,
                SubscriberCountKind::UncountedChannels,
            ),
            (
                &self.shard_channels,
                SubscriberCountKind::ShardChannel,
                SubscriberCountKind::UncountedShardChannels,
            ),
        ] {
            let mut uncounted = exact.len();
            for (channel, ids) in channels
                .iter()
                .filter_map(|one| exact.get_key_value(&one[..]))
            {
                add(kind, channel, ids.len());
                uncounted = uncounted.saturating_sub(1);
            }
            add(others, b"", uncounted);
        }
        if !self.patterns.is_empty() {
            add(SubscriberCountKind::UncountedPatterns, b"", 1);
            for channel in channels {
                for (_, ids) in self.patterns.matching(channel) {
                    add(SubscriberCountKind::Pattern, channel, ids.len());
                }
            }
        }
        counts
    }

    /// Like [`Subscriptions::counts_for_script`], and lists the subscriptions of each kind that `listing` holds.
    fn counts_with_listing(&self, channels: &[Vec<u8>], listing: Listing) -> ChannelCounts {
        fn list<'s, N: Iterator<Item = (&'s Arc<[u8]>, &'s SubscriberIds)>>(
            counts: &mut ChannelCounts,
            listing: Listing,
            kind: SubscriberCountKind,
            names: impl Fn() -> N,
        ) {
            if !listing.holds(names().map(|(name, _)| &**name)) {
                return counts.set(&SubscriberCountKind::ListingIncomplete.key(b""), 1);
            }
            counts.remove(&kind.uncounted_kind().key(b""));
            for (name, ids) in names().filter(|(_, ids)| !ids.is_empty()) {
                counts.set(&kind.listed_kind().key(name), ids.len() as u64);
            }
        }
        use SubscriberCountKind::{Channel, Pattern, ShardChannel};
        let mut counts = self.counts_for_script(channels);
        list(&mut counts, listing, Channel, || self.channels.iter());
        list(&mut counts, listing, Pattern, || self.patterns.iter());
        list(&mut counts, listing, ShardChannel, || {
            self.shard_channels.iter()
        });
        counts
    }

    pub fn stats(&self) -> SubscriptionStats {
        let mut stats = SubscriptionStats {
            clients: self.names_by_client.len(),
            ..SubscriptionStats::default()
        };
        let patterns = self.patterns.iter().map(|(name, _)| name);
        patterns.for_each(|name| stats.add(SubscriptionKind::Pattern, name));
        let channels = self.channels.keys();
        channels.for_each(|name| stats.add(SubscriptionKind::Channel, name));
        let shards = self.shard_channels.keys();
        shards.for_each(|name| stats.add(SubscriptionKind::ShardChannel, name));
        stats
    }

    /// The subscriber count of each name that the query covers.
    pub fn channel_counts(&self, query: &CountsQuery) -> ChannelCounts {
        let mut counts = ChannelCounts::default();
        let mut add = |name: &[u8], ids: &SubscriberIds| counts.set(name, ids.len() as u64);
        let exact = match query.kind {
            SubscriptionKind::Pattern => {
                let all = self.patterns.iter();
                all.for_each(|(name, ids)| add(name, ids));
                return counts;
            }
            SubscriptionKind::ShardChannel => &self.shard_channels,
            SubscriptionKind::Channel => &self.channels,
        };
        match &query.filter {
            NameFilter::ForScript(channels) => return self.counts_for_script(channels),
            NameFilter::WithListing(channels, listing) => {
                return self.counts_with_listing(channels, *listing);
            }
            NameFilter::All => exact.iter().for_each(|(name, ids)| add(name, ids)),
            NameFilter::Glob(pattern) => {
                let Ok(pattern) = glob::Pattern::new(pattern, false) else {
                    return counts;
                };
                let matching = exact
                    .iter()
                    .filter(|(name, _)| pattern.matches(name) == Ok(true));
                matching.for_each(|(name, ids)| add(name, ids));
            }
            NameFilter::ChannelList(names) => {
                for name in names {
                    if let Some(ids) = exact.get(&name[..]) {
                        add(name, ids);
                    }
                }
            }
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receivers(
        subscriptions: &Subscriptions,
        is_shard_channel: bool,
        channel: &str,
    ) -> Vec<(String, Vec<u64>)> {
        let mut found = Vec::new();
        subscriptions.for_each_match(is_shard_channel, channel.as_bytes(), |pattern, ids| {
            let pattern = pattern.map(|text| text.escape_ascii().to_string());
            found.push((pattern.unwrap_or_default(), ids.iter().copied().collect()));
        });
        found
    }

    #[test]
    fn channels_patterns_and_shard_channels_are_independent() {
        let filter = SubscriberFilter::new(1);
        let mut subscriptions = Subscriptions::new(0, filter.clone());
        for (id, kind, name) in [
            (1, SubscriptionKind::Channel, "a"),
            (2, SubscriptionKind::Channel, "a"),
            (2, SubscriptionKind::Pattern, "a*"),
            (3, SubscriptionKind::ShardChannel, "a"),
        ] {
            assert_eq!(subscriptions.subscribe(id, kind, name.as_bytes()), Ok(true));
            assert_eq!(
                subscriptions.subscribe(id, kind, name.as_bytes()),
                Ok(false)
            );
        }
        let expected = [(String::new(), vec![1, 2]), ("a*".into(), vec![2])];
        assert_eq!(receivers(&subscriptions, false, "a"), expected);
        assert_eq!(
            receivers(&subscriptions, true, "a"),
            [(String::new(), vec![3])]
        );
        assert!(subscriptions.unsubscribe(1, SubscriptionKind::Channel, b"a"));
        assert!(!subscriptions.unsubscribe(1, SubscriptionKind::Channel, b"a"));
        assert!(!subscriptions.unsubscribe(9, SubscriptionKind::Pattern, b"a*"));
        assert_eq!(subscriptions.stats().clients, 2);
        // A closed connection's subscriptions are removed incrementally.
        for name in 0..10u8 {
            subscriptions
                .subscribe(2, SubscriptionKind::Channel, &[name])
                .unwrap();
        }
        subscriptions.remove_client(2);
        assert!(subscriptions.clean_up(5));
        assert!(!subscriptions.clean_up(20));
        assert_eq!(receivers(&subscriptions, false, "a"), []);
        let slot = slot_of(b"a");
        assert!(filter.may_match(0, slot, true), "the shard channel remains");
        assert!(subscriptions.unsubscribe(3, SubscriptionKind::ShardChannel, b"a"));
        assert!(!filter.may_match(0, slot, false));
        assert!(subscriptions.names_by_client.is_empty() && subscriptions.channels.is_empty());
    }

    #[test]
    fn a_rejected_pattern_leaves_no_subscription() {
        let mut subscriptions = Subscriptions::new(0, SubscriberFilter::new(1));
        let long = vec![b'a'; 2 << 20];
        assert!(
            subscriptions
                .subscribe(1, SubscriptionKind::Pattern, &long)
                .is_err()
        );
        assert_eq!(subscriptions.stats().clients, 0);
    }
}
