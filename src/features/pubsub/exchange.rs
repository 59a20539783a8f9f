//! One core's pub/sub state, and the fan-out of a message to its subscribers, the other cores and the other nodes.
//!
//! A *gap* lists the channels on which messages were dropped. Their subscribers are disconnected.

use std::rc::Rc;
use std::time::Instant;

use crate::base::layout::Layout;
use crate::base::limits::{CLEANUP_PER_ITERATION_MAX, PUBSUB_IN_FLIGHT_BYTES_MAX};
use crate::base::slot::slot_of;
use crate::command::subscriber_counts::PublishDetector;
use crate::command::{Fanout, SPUBLISH_ID, Spec};
use crate::net::resp::Args;

use super::channel_counts::{ChannelCounts, CountsQuery, SubscriptionStats};
use super::gap::Gap;
use super::notifications::Notifications;
use super::pending::{PeerBatch, PendingPublishes, Publisher};
use super::progress::{EntryAge, PublishProgress};
use super::publish_batch::{PublishAck, PublishBatch, each_command};
use super::pushes::PushQueue;
use super::relay::Relay;
use super::subscriber_filter::SubscriberFilter;
use super::subscriptions::Subscriptions;

/// Where a message is delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PublishScope {
    Cluster,
    /// Only to this node's subscribers.
    Node,
}

/// The pub/sub state that a node's cores share.
#[derive(Clone)]
pub struct Shared {
    filter: SubscriberFilter,
    progress: PublishProgress,
}

impl Shared {
    pub fn new(cores: usize) -> Shared {
        Shared {
            filter: SubscriberFilter::new(cores),
            progress: PublishProgress::default(),
        }
    }
}

/// One core's pub/sub state.
pub struct PubSub {
    pub(super) core: usize,
    pub(super) raft_core: usize,
    /// The link to the other nodes. Only the Raft core of a cluster has one.
    pub(super) relay: Option<Rc<Relay>>,
    pub(super) notifications: Notifications,
    /// Detects which stored scripts and functions may publish.
    pub(super) detector: PublishDetector,
    pub(super) subscriptions: Subscriptions,
    /// Messages for this core's connections, written once per iteration.
    pub(super) pushes: PushQueue,
    /// Outgoing messages for each other core.
    pub(super) for_cores: Vec<PublishBatch>,
    /// Outgoing messages for the other nodes.
    for_peers: PublishBatch,
    /// Messages published by scripts of this node's clients. They go only to nodes that do not apply this node's log:
    /// witnesses and the nodes of other Raft groups.
    for_nodes_without_log: PublishBatch,
    pending: PendingPublishes,
    /// Bytes sent to other cores and not yet acknowledged. `peer_in_flight_bytes` is the same for other nodes.
    in_flight_bytes: usize,
    peer_in_flight_bytes: usize,
    has_peers: bool,
    pub(super) progress: PublishProgress,
    /// Whether the log entry that the shard is applying is live or replayed.
    entry_age: EntryAge,
    entry_index: u64,
    /// Log index of the last script that published in this iteration, or 0.
    script_index: u64,
    /// The channels on which this core dropped messages in this iteration, and which other cores may have subscribers
    /// for.
    pub(super) gap: Option<Gap>,
    /// Subscribers that have missed a message. They get what is in `pushes`, and are then disconnected.
    pub(super) to_disconnect: Vec<u64>,
    /// Messages that were dropped and are not in the metrics yet.
    pub(super) dropped_count: u64,
}

impl PubSub {
    /// Creates the state of `core`, with no subscribers. `relay` is `Some` only on the Raft core of a cluster.
    pub fn new(core: usize, layout: Layout, shared: Shared, relay: Option<Rc<Relay>>) -> PubSub {
        let Shared { filter, progress } = shared;
        if let Some(relay) = &relay {
            relay.attach(filter.clone(), progress.clone());
        }
        PubSub {
            core,
            raft_core: layout.raft_core,
            relay,
            notifications: Notifications::default(),
            detector: PublishDetector::default(),
            subscriptions: Subscriptions::new(core, filter),
            pushes: PushQueue::default(),
            for_cores: (0..layout.cores).map(|_| PublishBatch::default()).collect(),
            for_peers: PublishBatch::default(),
            for_nodes_without_log: PublishBatch::default(),
            pending: PendingPublishes::default(),
            in_flight_bytes: 0,
            peer_in_flight_bytes: 0,
            has_peers: false,
            progress,
            entry_age: EntryAge::Live,
            entry_index: 0,
            script_index: 0,
            gap: None,
            to_disconnect: Vec::new(),
            dropped_count: 0,
        }
    }

    /// Sets whether there are other nodes to publish to.
    pub fn set_has_peers(&mut self, has_peers: bool) {
        self.has_peers = has_peers;
    }

    /// Whether connections may publish, because the bytes in flight are below the limit.
    #[inline]
    pub(super) fn has_capacity(&self) -> bool {
        self.has_local_capacity() && self.peer_in_flight_bytes < PUBSUB_IN_FLIGHT_BYTES_MAX
    }

    /// Like `has_capacity`, for messages that stay on this node. False until a pending gap is announced, because no
    /// later message may overtake the announcement.
    #[inline]
    fn has_local_capacity(&self) -> bool {
        self.in_flight_bytes.max(self.pushes.queued_bytes()) < PUBSUB_IN_FLIGHT_BYTES_MAX
            && self.gap.is_none()
    }

    /// Sets the index and timestamp of the log entry that subsequent messages come from, if any.
    #[inline]
    pub fn set_entry(&mut self, entry: Option<(u64, u64)>) {
        (self.entry_age, self.entry_index) = match entry {
            Some((index, stamp_ms)) => (self.progress.age(index, stamp_ms), index),
            None => (EntryAge::Live, 0),
        };
    }

    /// Marks the entries up to `index` as replayed. Their messages predate this node's start and are not delivered.
    pub fn end_replay(&self, index: u64) {
        self.progress.end_replay(index);
    }

    /// Unsubscribes connection `id`. Its subscriptions are removed later by [`PubSub::clean_up`].
    pub fn remove_client(&mut self, id: u64) {
        self.subscriptions.remove_client(id);
    }

    /// Removes all subscriptions of a connection that stays open, immediately.
    pub fn unsubscribe_all(&mut self, id: u64) {
        self.subscriptions.remove_client(id);
        self.subscriptions.clean_up(usize::MAX);
    }

    /// Removes a bounded number of closed connections' subscriptions. Returns whether more remain.
    pub fn clean_up(&mut self) -> bool {
        self.subscriptions.clean_up(CLEANUP_PER_ITERATION_MAX)
    }

    /// Whether the next iteration has messages to write or subscriptions to remove.
    pub fn has_work(&self) -> bool {
        !self.pushes.is_empty()
            || !self.to_disconnect.is_empty()
            || self.subscriptions.needs_cleanup()
    }

    /// This core's subscriber counts for a query.
    pub fn channel_counts(&self, query: &CountsQuery) -> ChannelCounts {
        self.subscriptions.channel_counts(query)
    }

    /// This core's subscription statistics.
    pub fn stats(&self) -> SubscriptionStats {
        self.subscriptions.stats()
    }

    /// Executes a `PUBLISH` or `SPUBLISH`. Returns the receiver count if it is known at once, or if there is no
    /// `publisher`. Otherwise [`PubSub::on_ack`] reports it later.
    #[inline]
    pub(super) fn publish(
        &mut self,
        spec: &Spec,
        args: Args<'_>,
        scope: PublishScope,
        publisher: Option<impl FnOnce() -> Publisher>,
    ) -> Option<u64> {
        let sequence = match publisher {
            Some(_) => self.pending.next_sequence(),
            None => 0,
        };
        let parts = (spec.id == SPUBLISH_ID, args.get(1), args.get(2));
        let (receivers, missing) = self.fan_out(parts, scope, |published| {
            published.add(sequence, spec, args);
        });
        match publisher {
            Some(publisher) if missing > 0 => {
                self.pending.register(publisher(), receivers, missing);
                None
            }
            _ => Some(receivers),
        }
    }

    /// Publishes a message generated by the node to its own subscribers.
    pub fn publish_local(&mut self, channel: &[u8], message: &[u8]) {
        self.fan_out_or_drop((false, channel, message), |published| {
            published.add_internal(channel, message);
        });
    }

    /// Executes a `PUBLISH` or `SPUBLISH` from a script or from the replication source.
    pub fn publish_nested(&mut self, spec: &Spec, args: Args<'_>, fanout: Fanout) {
        let add = |published: &mut PublishBatch| published.add(0, spec, args);
        self.fan_out_or_drop((spec.id == SPUBLISH_ID, args.get(1), args.get(2)), add);
        if matches!(fanout, Fanout::Replica { .. }) && self.script_index != self.entry_index {
            self.script_index = self.entry_index;
            self.progress.record_published(self.entry_index);
        }
        let is_for_peers = fanout != Fanout::Replica { is_origin: false };
        if !self.has_peers || !is_for_peers {
            return;
        }
        let published = match fanout {
            Fanout::Cluster => &mut self.for_peers,
            Fanout::Replica { .. } => &mut self.for_nodes_without_log,
        };
        // Above the limit only the channel name is sent, so that the other nodes learn of the gap.
        match self.peer_in_flight_bytes < 2 * PUBSUB_IN_FLIGHT_BYTES_MAX {
            true => self.peer_in_flight_bytes += add_and_measure(published, add),
            false => {
                published.add_dropped(spec.id == SPUBLISH_ID, args.get(1));
                self.dropped_count += 1;
            }
        }
    }

    /// Like [`PubSub::fan_out`] within this node, for a publisher that cannot be throttled: the message is dropped if
    /// there is no capacity.
    fn fan_out_or_drop(&mut self, parts: (bool, &[u8], &[u8]), add: impl Fn(&mut PublishBatch)) {
        match self.entry_age {
            EntryAge::Replayed => {}
            EntryAge::Live if self.has_local_capacity() => {
                self.fan_out(parts, PublishScope::Node, add);
            }
            EntryAge::Live | EntryAge::Uncertain => self.drop_message(parts.0, parts.1),
        }
    }

    #[cold]
    fn drop_message(&mut self, is_shard: bool, channel: &[u8]) {
        let mut missing = Vec::new();
        self.subscriptions
            .for_each_match(is_shard, channel, |_, ids| missing.extend(ids));
        let (filter, slot) = (self.subscriptions.filter(), slot_of(channel));
        let is_subscribed = |core| core != self.core && filter.may_match(core, slot, is_shard);
        let has_remote_subscribers = (0..self.for_cores.len()).any(is_subscribed);
        if has_remote_subscribers {
            let now = Instant::now();
            let gap = self.gap.get_or_insert_with(|| Gap::new(now));
            gap.add(is_shard, channel, now);
        }
        self.dropped_count += u64::from(has_remote_subscribers || !missing.is_empty());
        self.disconnect(missing);
    }

    /// Disconnects this core's subscribers that have missed a message of `gap`.
    pub(super) fn disconnect_affected(&mut self, gap: &Gap) {
        self.disconnect(self.subscriptions.affected_by(gap));
    }

    fn disconnect(&mut self, ids: impl IntoIterator<Item = u64>) {
        for id in ids {
            if self.subscriptions.is_subscribed(id) {
                self.subscriptions.remove_client(id);
                self.to_disconnect.push(id);
            }
        }
        if !self.to_disconnect.is_empty() {
            self.subscriptions.clean_up(usize::MAX);
        }
    }

    /// Records that this iteration's messages have reached the other cores' queues.
    #[inline]
    pub fn mark_flushed(&mut self) {
        if self.script_index != 0 {
            self.progress
                .record_delivered(std::mem::take(&mut self.script_index));
        }
    }

    /// Queues a message for this core's subscribers, and uses `add` to batch it for other cores and nodes that may have
    /// subscribers. Returns the local receiver count and the number of other destinations.
    #[inline]
    fn fan_out(
        &mut self,
        (is_shard, channel, message): (bool, &[u8], &[u8]),
        scope: PublishScope,
        add: impl Fn(&mut PublishBatch),
    ) -> (u64, usize) {
        let receivers = self.queue_for_subscribers(is_shard, channel, message);
        let mut others = 0;
        if self.for_cores.len() > 1 {
            let slot = slot_of(channel);
            for core in 0..self.for_cores.len() {
                if core != self.core && self.subscriptions.filter().may_match(core, slot, is_shard)
                {
                    self.in_flight_bytes += add_and_measure(&mut self.for_cores[core], &add);
                    others += 1;
                }
            }
        }
        if self.has_peers && scope == PublishScope::Cluster {
            self.peer_in_flight_bytes += add_and_measure(&mut self.for_peers, &add);
            others += 1;
        }
        (receivers, others)
    }

    /// Queues a message for this core's subscribers, and returns their number.
    #[inline]
    fn queue_for_subscribers(&mut self, is_shard: bool, channel: &[u8], message: &[u8]) -> u64 {
        let (pushes, mut receivers) = (&mut self.pushes, 0);
        self.subscriptions
            .for_each_match(is_shard, channel, |pattern, ids| {
                receivers += ids.len() as u64;
                let ids = ids.iter().copied();
                match pattern {
                    Some(pattern) => pushes.add(&[b"pmessage", pattern, channel, message], ids),
                    None if is_shard => pushes.add(&[b"smessage", channel, message], ids),
                    None => pushes.add(&[b"message", channel, message], ids),
                }
            });
        receivers
    }

    /// Delivers another core's messages, and returns the receiver counts.
    pub(super) fn receive_from_core(&mut self, published: &PublishBatch) -> PublishAck {
        let mut ack = PublishAck {
            core_bytes: published.commands.len(),
            ..PublishAck::default()
        };
        let mut sequences = published.sequences.iter();
        each_command(&published.commands, |spec, args| {
            let count =
                self.queue_for_subscribers(spec.id == SPUBLISH_ID, args.get(1), args.get(2));
            if let Some(sequence @ 1..) = sequences.next() {
                ack.counts.push((*sequence, count));
            }
        });
        ack
    }

    /// Delivers another node's messages to all cores.
    pub(super) fn receive_peer_batch(&mut self, commands: &[u8], batch: &Rc<PeerBatch>) {
        let mut index = 0;
        each_command(commands, |spec, args| {
            let publisher = || Publisher::Peer {
                batch: batch.clone(),
                index,
            };
            if let Some(receivers) = self.publish(spec, args, PublishScope::Node, Some(publisher)) {
                batch.set_count(index, receivers);
            }
            index += 1;
        });
    }

    /// Handles the receiver counts from another core or from the other nodes. Calls `on_complete` for each message
    /// whose total is now known.
    pub(super) fn on_ack(&mut self, ack: &PublishAck, mut on_complete: impl FnMut(Publisher, u64)) {
        self.in_flight_bytes = self.in_flight_bytes.saturating_sub(ack.core_bytes);
        self.peer_in_flight_bytes = self.peer_in_flight_bytes.saturating_sub(ack.peer_bytes);
        for (sequence, count) in &ack.counts {
            if let Some((publisher, count)) = self.pending.add_count(*sequence, *count) {
                on_complete(publisher, count);
            }
        }
    }

    /// Takes this iteration's batches for the other nodes, in sending order.
    #[inline]
    pub(super) fn take_for_peers(&mut self) -> [Option<PublishBatch>; 2] {
        let witnesses =
            take_if_nonempty(&mut self.for_nodes_without_log).map(|published| PublishBatch {
                is_for_nodes_without_log: true,
                ..published
            });
        [witnesses, take_if_nonempty(&mut self.for_peers)]
    }
}

#[inline]
fn add_and_measure(published: &mut PublishBatch, add: impl Fn(&mut PublishBatch)) -> usize {
    let before = published.commands.len();
    add(published);
    published.commands.len() - before
}

#[inline]
pub(super) fn take_if_nonempty(published: &mut PublishBatch) -> Option<PublishBatch> {
    (!published.is_empty()).then(|| std::mem::take(published))
}
