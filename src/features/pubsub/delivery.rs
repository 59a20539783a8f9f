//! Moves pub/sub messages between cores, to and from other nodes, and into the subscribers' output buffers. Only the
//! core that runs Raft (the *Raft core*) talks to other nodes, through its relay.
//!
//! A [`Gap`] lists the channels on which messages were dropped. Their subscribers are disconnected.

use std::sync::Arc;

use crate::base::hint::unlikely;
use crate::base::metrics::Counters;
use crate::client::Clients;
use crate::net::resp::encode_int;
use crate::rt::mesh::Outbox;

use super::channel_counts::CountsQuery;
use super::exchange::PubSub;
use super::gap::Gap;
use super::pending::{PeerBatch, Publisher};
use super::progress::ReplayStatus;
use super::publish_batch::{PublishAck, PublishBatch};
use super::relay::PeerResponder;

/// Pub/sub traffic between two cores.
pub enum Message {
    /// Published messages for the subscribers on the receiving core.
    Published(Box<PublishBatch>),
    /// Sent to the Raft core: published messages to relay to the other nodes.
    ForPeers(Box<PublishBatch>),
    /// Acknowledges messages that the receiving core published, with the number of subscribers that each one reached.
    Ack(Box<PublishAck>),
    /// Some published messages were dropped. In the message order, the gap follows everything that the sending core has
    /// sent so far.
    Gap(Arc<Gap>),
}

impl PubSub {
    /// Handles a message from core `from`.
    pub fn receive(
        &mut self,
        from: usize,
        message: Message,
        clients: &mut impl Clients,
        out: &mut impl Outbox<Message>,
    ) {
        match message {
            Message::Published(published) => {
                out.send(
                    from,
                    Message::Ack(self.receive_from_core(&published).into()),
                );
            }
            Message::ForPeers(published) => self.relay_to_peers(from, *published, out),
            Message::Ack(ack) => self.on_ack(&ack, |publisher, count| match publisher {
                Publisher::Client { id, seq } => {
                    if let Some(client) = clients.client(id) {
                        client.complete(seq, false, &mut |out| encode_int(count as i64, out));
                    }
                }
                Publisher::Peer { batch, index } => batch.set_count(index, count),
            }),
            Message::Gap(gap) => self.disconnect_affected_subscribers(&gap),
        }
    }

    /// On the Raft core, sends the messages of `core` to the other nodes.
    fn relay_to_peers(
        &mut self,
        core: usize,
        published: PublishBatch,
        out: &mut impl Outbox<Message>,
    ) {
        if let Some(relay) = &self.relay {
            return relay.publish(core, published);
        }
        let sequences = published.sequences.iter().filter(|sequence| **sequence > 0);
        let ack = PublishAck {
            counts: sequences.map(|sequence| (*sequence, 0)).collect(),
            acked_peer_bytes: published.commands.len(),
            ..PublishAck::default()
        };
        out.send(core, Message::Ack(ack.into()));
    }

    /// Whether [`PubSub::receive_from_peers`] has anything to do.
    #[inline]
    pub fn has_peer_messages(&self) -> bool {
        self.relay.as_ref().is_some_and(|relay| relay.has_work())
    }

    /// On the Raft core, handles everything that the other nodes have sent. Returns their `PUBSUB` queries, which the
    /// caller must pass to all cores.
    #[inline]
    pub fn receive_from_peers(
        &mut self,
        out: &mut impl Outbox<Message>,
    ) -> Option<Vec<(CountsQuery, PeerResponder)>> {
        let inbox = self
            .relay
            .as_ref()
            .filter(|relay| relay.has_work())?
            .take_inbox();
        for (core, ack) in inbox.outcomes.acks {
            out.send(core, Message::Ack(ack.into()));
        }
        self.dropped_count += inbox.outcomes.dropped_count;
        for gap in inbox.gaps {
            self.announce_gap(gap, out);
        }
        for (commands, response) in inbox.peer_batches {
            // A malformed batch gets no response: its sender uses a different protocol.
            if let Some(messages) = PeerBatch::count_messages(&commands) {
                self.receive_peer_batch(&commands, &PeerBatch::new(messages, response));
            }
        }
        drop(inbox.barriers);
        Some(inbox.queries)
    }

    /// Sends the messages published in this event-loop iteration to the other nodes, through the Raft core.
    #[inline]
    pub fn send_to_peers(&mut self, out: &mut impl Outbox<Message>) {
        if !unlikely(self.has_batches_for_peers()) {
            return;
        }
        for published in self.take_batches_for_peers().into_iter().flatten() {
            match self.core == self.raft_core {
                true => self.relay_to_peers(self.core, published, out),
                false => out.send(self.raft_core, Message::ForPeers(published.into())),
            }
        }
    }

    /// Sends the messages published in this event-loop iteration to the other cores. The caller must then call
    /// [`PubSub::mark_sent_to_cores`].
    pub fn send_to_cores(&mut self, out: &mut impl Outbox<Message>) {
        if let Some(gap) = self.unannounced_gap.take() {
            self.announce_gap(gap, out);
        }
        self.send_batches(out);
    }

    /// Puts this core's batches into all inboxes as one step, so that every core gets those of two cores in one order.
    fn send_batches(&mut self, out: &mut impl Outbox<Message>) {
        let has_several = self
            .batches_for_cores
            .pending_cores()
            .iter()
            .nth(1)
            .is_some();
        // The lock guards no data, so a poisoned one serves as well.
        let _turn = has_several.then(|| self.batch_order.lock());
        for (core, published) in self.batches_for_cores.drain() {
            out.send_through_inbox(core, Message::Published(published.into()));
        }
    }

    /// Called when a Raft snapshot installation has skipped the log entries up to `index`. This node never sees their
    /// messages, so a gap on all channels is announced, unless the entries predate the node's start.
    pub fn on_entries_skipped(&mut self, index: u64, out: &mut impl Outbox<Message>) {
        if self.progress.replay_status(index, u64::MAX) != ReplayStatus::Replayed {
            self.announce_gap(Gap::all_channels(), out);
        }
    }

    /// Makes every core disconnect the subscribers affected by `gap`, after delivering the messages that precede it.
    #[cold]
    fn announce_gap(&mut self, gap: Gap, out: &mut impl Outbox<Message>) {
        self.disconnect_affected_subscribers(&gap);
        self.send_batches(out);
        let gap = Arc::new(gap);
        for core in (0..self.batches_for_cores.core_count()).filter(|core| *core != self.core) {
            out.send(core, Message::Gap(gap.clone()));
        }
    }

    /// Queues already encoded bytes for the connections `ids` of this core, behind the messages queued for them so far.
    pub fn push_encoded(&mut self, bytes: &[u8], ids: impl Iterator<Item = u64>) {
        self.pushes.add_encoded(bytes, ids);
    }

    /// Writes queued messages to this core's connections. Returns whether there were any.
    #[inline]
    pub fn deliver(&mut self, clients: &mut impl Clients, counters: &mut Counters) -> bool {
        counters.pubsub_messages_dropped += std::mem::take(&mut self.dropped_count);
        if !unlikely(!self.pushes.is_empty() || !self.clients_to_disconnect.is_empty()) {
            return false;
        }
        self.pushes.for_each(|id, message| {
            if let Some(client) = clients.client_for_push(id, message.len()) {
                client.push(message);
            }
        });
        self.pushes.clear();
        let affected = std::mem::take(&mut self.clients_to_disconnect);
        if !affected.is_empty() {
            let count = affected.len();
            tracing::warn!("disconnected {count} subscribers that have missed pub/sub messages");
            counters.subscribers_disconnected += count as u64;
            affected.into_iter().for_each(|id| clients.kill(id));
        }
        true
    }
}
