//! One core's pub/sub state, and the fan-out of a message to its subscribers, the other cores and the other nodes.
//!
//! A *gap* lists the channels on which messages were dropped. Their subscribers are disconnected. A message's *receiver
//! count* is the number of subscribers that it reached, which is the reply to `PUBLISH`.

use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use crate::base::hint::unlikely;
use crate::base::layout::Layout;
use crate::base::limits::{
    BACKLOG_SHARE, CLEANUP_ITEMS_PER_ITERATION_MAX, PUBSUB_IN_FLIGHT_BYTES_MAX,
    WRITES_IN_FLIGHT_SHARE,
};
use crate::base::slot::{ShardSet, slot_of};
use crate::command::subscriber_counts::PublishDetector;
use crate::command::{Fanout, SPUBLISH_ID, Spec};
use crate::net::resp::Args;
use crate::rt::per_core::PerCore;

use super::channel_counts::{ChannelCounts, CountsQuery, SubscriptionStats};
use super::gap::Gap;
use super::late_starts::LogPoint;
use super::notifications::NotificationSettings;
use super::pending::{PeerBatch, PendingPublishes, Publisher};
use super::progress::{PublishProgress, ReplayStatus};
use super::publish_batch::{PublishAck, PublishBatch, for_each_publish_command};
use super::pushes::PushQueue;
use super::relay::Relay;
use super::subscriber_filter::SubscriberFilter;
use super::subscriptions::{SubscriptionKind, Subscriptions};

/// Where a message is delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PublishScope {
    /// To the subscribers of all nodes.
    Cluster,
    /// Only to this node's subscribers.
    Node,
}

/// What has published a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// A `PUBLISH` of a client or another node, whose reply waits for the delivery.
    Command,
    /// A script, a transaction or a notification, with the index of its Raft log entry, or 0. Its reply may leave at
    /// once, so this core's subscribers get it at once.
    Node { log_index: u64 },
}

/// The pub/sub state that a node's cores share.
#[derive(Clone)]
pub struct Shared {
    filter: SubscriberFilter,
    progress: PublishProgress,
    batch_order: Arc<Mutex<()>>,
}

impl Shared {
    pub fn new(cores: usize) -> Shared {
        Shared {
            filter: SubscriberFilter::new(cores),
            progress: PublishProgress::default(),
            batch_order: Arc::default(),
        }
    }
}

/// One core's pub/sub state.
pub struct PubSub {
    pub(super) core: usize,
    pub(super) raft_core: usize,
    /// Exchanges messages with the other nodes. `None` except on the core that runs Raft, in a cluster.
    pub(super) relay: Option<Rc<Relay>>,
    pub(super) notifications: NotificationSettings,
    /// Detects which stored scripts and functions may publish.
    pub(super) publish_detector: PublishDetector,
    pub(super) subscriptions: Subscriptions,
    /// Messages for this core's connections, written to their output buffers once per event-loop iteration.
    pub(super) pushes: PushQueue,
    /// Outgoing messages for each core.
    pub(super) batches_for_cores: PerCore<PublishBatch>,
    /// Held by the core that is sending its batches.
    pub(super) batch_order: Arc<Mutex<()>>,
    /// Outgoing messages for the other nodes.
    batch_for_peers: PublishBatch,
    /// Messages published by scripts of this node's clients. Each replica runs the script itself, so these go only to
    /// nodes that do not apply this node's Raft log: witnesses and the nodes of other Raft groups.
    batch_for_non_replicas: PublishBatch,
    pending_publishes: PendingPublishes,
    /// Bytes sent to other cores and not yet acknowledged.
    core_in_flight_bytes: usize,
    /// The value of `core_in_flight_bytes` or `peer_in_flight_bytes` at which `PUBLISH` waits.
    publish_bytes_max: usize,
    /// How far scripts, which cannot wait, may exceed that with their messages for other nodes.
    backlog_bytes_max: usize,
    /// Bytes sent to other nodes and not yet acknowledged.
    peer_in_flight_bytes: usize,
    has_peers: bool,
    pub(super) progress: PublishProgress,
    /// Whether the Raft log entry that the shard is applying is new, or is replayed after a restart.
    entry_replay_status: ReplayStatus,
    entry_index: u64,
    /// The Raft log index of the last script that published a message in this event-loop iteration, or 0.
    script_log_index: u64,
    /// The channels on which this core dropped messages in this iteration, and which other cores may have subscribers
    /// for.
    pub(super) unannounced_gap: Option<Gap>,
    /// Subscribers that have missed a message. They receive the messages already in `pushes`, and are then
    /// disconnected.
    pub(super) clients_to_disconnect: Vec<u64>,
    /// The number of dropped messages that have not yet been added to the metrics.
    pub(super) dropped_count: u64,
}

impl PubSub {
    /// Creates the state of `core`, with no subscribers. `relay` is `Some` only in a cluster, on the core that runs
    /// Raft.
    pub fn new(core: usize, layout: Layout, shared: Shared, relay: Option<Rc<Relay>>) -> PubSub {
        let Shared {
            filter,
            progress,
            batch_order,
        } = shared;
        if let Some(relay) = &relay {
            relay.attach_shared_state(filter.clone(), progress.clone());
        }
        PubSub {
            core,
            raft_core: layout.raft_core,
            relay,
            notifications: NotificationSettings::default(),
            publish_detector: PublishDetector::default(),
            subscriptions: Subscriptions::new(core, filter),
            pushes: PushQueue::default(),
            batches_for_cores: PerCore::new(layout.cores),
            batch_order,
            batch_for_peers: PublishBatch::default(),
            batch_for_non_replicas: PublishBatch::default(),
            pending_publishes: PendingPublishes::default(),
            core_in_flight_bytes: 0,
            publish_bytes_max: WRITES_IN_FLIGHT_SHARE.bytes_max,
            backlog_bytes_max: BACKLOG_SHARE.bytes_max,
            peer_in_flight_bytes: 0,
            has_peers: false,
            progress,
            entry_replay_status: ReplayStatus::Live,
            entry_index: 0,
            script_log_index: 0,
            unannounced_gap: None,
            clients_to_disconnect: Vec::new(),
            dropped_count: 0,
        }
    }

    /// Sets whether there are other nodes to publish to.
    pub fn set_has_peers(&mut self, has_peers: bool) {
        self.has_peers = has_peers;
    }

    /// Applies the effective `maxmemory`.
    pub fn set_memory_limit(&mut self, limit_bytes: u64, shards: usize) {
        self.publish_bytes_max = WRITES_IN_FLIGHT_SHARE.per_core(limit_bytes, shards);
        self.backlog_bytes_max = BACKLOG_SHARE.per_core(limit_bytes, shards);
        if let Some(relay) = &self.relay {
            relay.limit_bytes.set(limit_bytes);
        }
    }

    pub fn in_flight_bytes(&self) -> usize {
        let backlog_bytes = self.relay.as_deref().map_or(0, Relay::backlog_bytes);
        self.core_in_flight_bytes + self.peer_in_flight_bytes + backlog_bytes
    }

    /// Whether connections may publish, because the bytes in flight are below the limit.
    #[inline]
    pub fn has_publish_capacity(&self) -> bool {
        self.has_local_capacity()
            && self.core_in_flight_bytes.max(self.peer_in_flight_bytes) < self.publish_bytes_max
    }

    /// Like `has_publish_capacity`, for messages that stay on this node. It is false while a gap has yet to be
    /// announced to the other cores, because no later message may overtake that announcement.
    #[inline]
    fn has_local_capacity(&self) -> bool {
        self.core_in_flight_bytes.max(self.pushes.queued_bytes()) < PUBSUB_IN_FLIGHT_BYTES_MAX
            && self.unannounced_gap.is_none()
    }

    /// Sets the index and Unix time (ms) of the Raft log entry that subsequent messages come from, or `None` if they
    /// come from no entry.
    #[inline]
    pub fn set_current_log_entry(&mut self, entry: Option<(u64, u64)>) {
        (self.entry_replay_status, self.entry_index) = match entry {
            Some((index, stamp_ms)) => (self.progress.replay_status(index, stamp_ms), index),
            None => (ReplayStatus::Live, 0),
        };
    }

    /// Marks the Raft log entries up to `index` as replayed. Their messages predate this node's start and are not
    /// delivered.
    pub fn set_replay_end_index(&self, index: u64) {
        self.progress.set_replay_end_index(index);
    }

    pub fn knows_replay_end(&self) -> bool {
        self.progress.knows_replay_end()
    }

    /// Called when this core's shard follows a split into another Raft group.
    pub fn on_group_change(&self) {
        self.progress.record_group_change();
    }

    /// A number that changes with the node's Raft group.
    pub fn group_changes(&self) -> u64 {
        self.progress.group_changes()
    }

    /// Unsubscribes connection `id`. Its subscriptions are removed later by [`PubSub::clean_up`].
    pub fn remove_client(&mut self, id: u64) {
        self.subscriptions.remove_client(id);
    }

    /// Immediately removes all subscriptions of a connection that stays open.
    pub fn unsubscribe_all(&mut self, id: u64) {
        self.subscriptions.remove_client(id);
        self.subscriptions.clean_up(usize::MAX);
    }

    /// Removes a bounded number of closed connections' subscriptions. Returns whether more remain.
    #[inline]
    pub fn clean_up(&mut self) -> bool {
        unlikely(self.subscriptions.needs_cleanup())
            && self.subscriptions.clean_up(CLEANUP_ITEMS_PER_ITERATION_MAX)
    }

    /// Whether the next iteration has messages to write or subscriptions to remove.
    pub fn has_work(&self) -> bool {
        !self.pushes.is_empty()
            || !self.clients_to_disconnect.is_empty()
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
            Some(_) => self.pending_publishes.next_sequence(),
            None => 0,
        };
        let parts = (spec.id == SPUBLISH_ID, args.get(1), args.get(2));
        let (receivers, missing) = self.fan_out(parts, Origin::Command, scope, |published| {
            published.add(sequence, spec, args);
        });
        match publisher {
            Some(publisher) if missing > 0 => {
                self.pending_publishes
                    .register(publisher(), receivers, missing);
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

    /// Executes a `PUBLISH` or `SPUBLISH` in a script or a logged transaction, or from the Redis primary of `REPLICAOF`.
    pub fn publish_nested(&mut self, spec: &Spec, args: Args<'_>, fanout: Fanout) {
        let add = |published: &mut PublishBatch| published.add(0, spec, args);
        self.fan_out_or_drop((spec.id == SPUBLISH_ID, args.get(1), args.get(2)), add);
        if matches!(fanout, Fanout::Replica { .. }) && self.script_log_index != self.entry_index {
            self.script_log_index = self.entry_index;
            self.progress.record_script_published(self.entry_index);
        }
        self.send_to_peers_or_drop(fanout, (spec.id == SPUBLISH_ID, args.get(1)), add);
    }

    /// Publishes a `keymiss` event to the subscribers of all other nodes.
    pub(super) fn publish_miss_to_peers(&mut self, channel: &[u8], message: &[u8]) {
        self.send_to_peers_or_drop(Fanout::Cluster, (false, channel), |published| {
            published.miss_count += 1;
            published.add_internal(channel, message);
        });
    }

    fn send_to_peers_or_drop(
        &mut self,
        fanout: Fanout,
        (is_shard_channel, channel): (bool, &[u8]),
        add: impl Fn(&mut PublishBatch),
    ) {
        let is_for_peers = fanout != Fanout::Replica { is_origin: false };
        if !self.has_peers || !is_for_peers {
            return;
        }
        let published = match fanout {
            Fanout::Cluster => &mut self.batch_for_peers,
            Fanout::Replica { .. } => &mut self.batch_for_non_replicas,
        };
        // With too many bytes in flight, the message is dropped. Only its channel name is sent, so that the other nodes
        // learn of the gap.
        match self.peer_in_flight_bytes < self.publish_bytes_max + self.backlog_bytes_max {
            true => self.peer_in_flight_bytes += add_and_count_bytes(published, add),
            false => {
                published.add_dropped(is_shard_channel, channel);
                self.dropped_count += 1;
            }
        }
    }

    /// Like [`PubSub::fan_out`] within this node, for a publisher that cannot be throttled: the message is dropped if
    /// there is no capacity.
    fn fan_out_or_drop(&mut self, parts: (bool, &[u8], &[u8]), add: impl Fn(&mut PublishBatch)) {
        match self.entry_replay_status {
            ReplayStatus::Replayed => {}
            ReplayStatus::Live if self.has_local_capacity() => {
                let log_index = self.entry_index;
                self.fan_out(parts, Origin::Node { log_index }, PublishScope::Node, add);
            }
            ReplayStatus::Live | ReplayStatus::Uncertain => self.drop_message(parts.0, parts.1),
        }
    }

    #[cold]
    fn drop_message(&mut self, is_shard_channel: bool, channel: &[u8]) {
        let mut missing = Vec::new();
        self.subscriptions
            .for_each_match(is_shard_channel, channel, |_, ids| missing.extend(ids));
        let cores = self.cores_for(is_shard_channel, channel);
        let has_remote_subscribers = cores.iter().any(|core| core != self.core);
        if has_remote_subscribers {
            let now = Instant::now();
            let gap = self.unannounced_gap.get_or_insert_with(|| Gap::new(now));
            gap.add(is_shard_channel, channel, now);
        }
        self.dropped_count += u64::from(has_remote_subscribers || !missing.is_empty());
        self.disconnect(missing);
    }

    /// Disconnects this core's subscribers that have missed one of the dropped messages that `gap` records.
    pub(super) fn disconnect_affected_subscribers(&mut self, gap: &Gap) {
        self.disconnect(self.subscriptions.subscribers_affected_by_gap(gap));
    }

    pub fn disconnect_all_subscribers(&mut self) {
        self.disconnect_affected_subscribers(&Gap::all_channels());
    }

    /// Called when notifications of another Raft group may be missing.
    pub fn disconnect_notification_subscribers(&mut self) {
        if self.has_notification_subscribers() {
            self.disconnect(self.subscriptions.notification_subscribers());
        }
    }

    fn disconnect(&mut self, ids: impl IntoIterator<Item = u64>) {
        for id in ids {
            if self.subscriptions.is_subscribed(id) {
                self.subscriptions.remove_client(id);
                self.clients_to_disconnect.push(id);
            }
        }
        if !self.clients_to_disconnect.is_empty() {
            self.subscriptions.clean_up(usize::MAX);
        }
    }

    /// Records that this iteration's messages have reached the other cores' queues.
    #[inline]
    pub fn mark_sent_to_cores(&mut self) {
        if self.script_log_index != 0 {
            self.progress
                .record_script_delivered(std::mem::take(&mut self.script_log_index));
        }
    }

    /// Queues a message for this core's subscribers, and calls `add` to append it to the batch of each other core that
    /// may have subscribers, and to the batch for other nodes. Returns this core's receiver count and the number of
    /// batches that the message was added to.
    #[inline]
    fn fan_out(
        &mut self,
        (is_shard_channel, channel, message): (bool, &[u8], &[u8]),
        origin: Origin,
        scope: PublishScope,
        add: impl Fn(&mut PublishBatch),
    ) -> (u64, usize) {
        let log_index = match origin {
            Origin::Command => 0,
            Origin::Node { log_index } => log_index,
        };
        let mut cores = match self.batches_for_cores.core_count() {
            1 => ShardSet::default(),
            _ => self.cores_for(is_shard_channel, channel),
        };
        // This core's subscribers must get a command's message in the order in which the other cores do, and behind
        // this core's earlier ones.
        let is_contested = || self.core_in_flight_bytes > 0 || cores.iter().nth(1).is_some();
        let mut receivers = 0;
        if !(origin == Origin::Command && cores.contains(self.core) && is_contested()) {
            cores.remove(self.core);
            receivers = self.queue_for_subscribers(is_shard_channel, channel, message, log_index);
        }
        let mut others = 0;
        for core in cores.iter() {
            let batch = self.batches_for_cores.add_to(core);
            self.core_in_flight_bytes += add_and_count_bytes(batch, &add);
            batch.set_log_index(log_index);
            others += 1;
        }
        if self.has_peers && scope == PublishScope::Cluster {
            self.peer_in_flight_bytes += add_and_count_bytes(&mut self.batch_for_peers, &add);
            others += 1;
        }
        (receivers, others)
    }

    /// The cores that may have a subscriber for `channel`.
    #[inline]
    fn cores_for(&self, is_shard_channel: bool, channel: &[u8]) -> ShardSet {
        let filter = self.subscriptions.filter();
        filter.matching_cores(slot_of(channel), is_shard_channel)
    }

    /// Queues a message for this core's subscribers, and returns their number.
    #[inline]
    fn queue_for_subscribers(
        &mut self,
        is_shard_channel: bool,
        channel: &[u8],
        message: &[u8],
        log_index: u64,
    ) -> u64 {
        let (pushes, mut receivers) = (&mut self.pushes, 0);
        let (subscriptions, progress) = (&self.subscriptions, &self.progress);
        subscriptions.for_each_match(is_shard_channel, channel, |pattern, ids| {
            receivers += ids.len() as u64;
            let (kind, parts): (_, &[&[u8]]) = match pattern {
                Some(pattern) => (
                    SubscriptionKind::Pattern,
                    &[b"pmessage", pattern, channel, message],
                ),
                None if is_shard_channel => (
                    SubscriptionKind::ShardChannel,
                    &[b"smessage", channel, message],
                ),
                None => (SubscriptionKind::Channel, &[b"message", channel, message]),
            };
            let starts = (log_index > 0).then(|| subscriptions.late_starts.get(kind, parts[1]));
            let Some(starts) = starts.flatten() else {
                return pushes.add(parts, ids.iter().copied());
            };
            let entry = LogPoint {
                group_changes: progress.group_changes(),
                index: log_index,
            };
            let is_due = |id: &u64| !starts.get(id).is_some_and(|start| start.covers(entry));
            pushes.add(parts, ids.iter().copied().filter(is_due));
        });
        receivers
    }

    /// Delivers another core's messages, and returns the receiver counts.
    pub(super) fn receive_from_core(&mut self, published: &PublishBatch) -> PublishAck {
        let mut ack = PublishAck {
            acked_core_bytes: published.commands.len(),
            ..PublishAck::default()
        };
        let mut sequences = published.sequences.iter();
        let mut log_indexes = published.log_indexes.iter().copied();
        for_each_publish_command(&published.commands, |spec, args| {
            let count = self.queue_for_subscribers(
                spec.id == SPUBLISH_ID,
                args.get(1),
                args.get(2),
                log_indexes.next().unwrap_or(0),
            );
            if let Some(sequence @ 1..) = sequences.next() {
                ack.counts.push((*sequence, count));
            }
        });
        ack
    }

    /// Delivers another node's messages to the subscribers on all cores of this node.
    pub(super) fn receive_peer_batch(&mut self, commands: &[u8], batch: &Rc<PeerBatch>) {
        let mut index = 0;
        for_each_publish_command(commands, |spec, args| {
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
        self.core_in_flight_bytes = self
            .core_in_flight_bytes
            .saturating_sub(ack.acked_core_bytes);
        self.peer_in_flight_bytes = self
            .peer_in_flight_bytes
            .saturating_sub(ack.acked_peer_bytes);
        for (sequence, count) in &ack.counts {
            if let Some((publisher, count)) = self.pending_publishes.add_count(*sequence, *count) {
                on_complete(publisher, count);
            }
        }
    }

    #[inline]
    pub(super) fn has_batches_for_peers(&self) -> bool {
        !self.batch_for_peers.is_empty() || !self.batch_for_non_replicas.is_empty()
    }

    /// Takes this iteration's batches for the other nodes, in sending order.
    #[inline]
    pub(super) fn take_batches_for_peers(&mut self) -> [Option<PublishBatch>; 2] {
        let witnesses =
            take_if_nonempty(&mut self.batch_for_non_replicas).map(|published| PublishBatch {
                is_for_non_replicas: true,
                ..published
            });
        [witnesses, take_if_nonempty(&mut self.batch_for_peers)]
    }
}

#[inline]
fn add_and_count_bytes(published: &mut PublishBatch, add: impl Fn(&mut PublishBatch)) -> usize {
    let before = published.commands.len();
    add(published);
    published.commands.len() - before
}

#[inline]
fn take_if_nonempty(published: &mut PublishBatch) -> Option<PublishBatch> {
    (!published.is_empty()).then(|| std::mem::take(published))
}
