//! Moves messages between cores, to and from other nodes (through the relay), and into the subscribers' output buffers.

use std::sync::Arc;

use crate::base::metrics::Counters;
use crate::client::Clients;
use crate::net::resp::encode_int;
use crate::rt::mesh::Outbox;

use super::channel_counts::CountsQuery;
use super::exchange::{PubSub, take_if_nonempty};
use super::gap::Gap;
use super::pending::{PeerBatch, Publisher};
use super::progress::EntryAge;
use super::publish_batch::{PublishAck, PublishBatch};
use super::relay::PeerResponder;

/// Pub/sub traffic between two cores.
pub enum Message {
    /// Messages for the receiver's subscribers.
    Published(Box<PublishBatch>),
    /// To the Raft core: messages for the other nodes.
    ForPeers(Box<PublishBatch>),
    /// The receiver counts for the messages that the destination core published.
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
            Message::ForPeers(published) => self.relay(from, *published, out),
            Message::Ack(ack) => self.on_ack(&ack, |publisher, count| match publisher {
                Publisher::Client { id, seq } => {
                    if let Some(client) = clients.client(id) {
                        client.complete(seq, false, &mut |out| encode_int(count as i64, out));
                    }
                }
                Publisher::Peer { batch, index } => batch.set_count(index, count),
            }),
            Message::Gap(gap) => self.disconnect_affected(&gap),
        }
    }

    /// On the Raft core, sends the messages of `core` to the other nodes.
    fn relay(&mut self, core: usize, published: PublishBatch, out: &mut impl Outbox<Message>) {
        if let Some(relay) = &self.relay {
            return relay.publish(core, published);
        }
        let sequences = published.sequences.iter().filter(|sequence| **sequence > 0);
        let ack = PublishAck {
            counts: sequences.map(|sequence| (*sequence, 0)).collect(),
            peer_bytes: published.commands.len(),
            ..PublishAck::default()
        };
        out.send(core, Message::Ack(ack.into()));
    }

    /// Raft core: handles anything that other nodes have sent. Returns their `PUBSUB` queries, which need responses
    /// from all cores.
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
        self.dropped_count += inbox.outcomes.dropped;
        for gap in inbox.gaps {
            self.announce_gap(gap, out);
        }
        for (commands, response) in inbox.published {
            // A malformed batch gets no response: its sender uses a different protocol.
            if let Some(messages) = PeerBatch::count_messages(&commands) {
                self.receive_peer_batch(&commands, &PeerBatch::new(messages, response));
            }
        }
        Some(inbox.queries)
    }

    /// Sends what this iteration published for the other nodes.
    #[inline]
    pub fn send_to_peers(&mut self, out: &mut impl Outbox<Message>) {
        for published in self.take_for_peers().into_iter().flatten() {
            match self.core == self.raft_core {
                true => self.relay(self.core, published, out),
                false => out.send(self.raft_core, Message::ForPeers(published.into())),
            }
        }
    }

    /// Sends this iteration's messages to the other cores. The caller must then call [`PubSub::mark_flushed`].
    pub fn send_to_cores(&mut self, out: &mut impl Outbox<Message>) {
        if let Some(gap) = self.gap.take() {
            self.announce_gap(gap, out);
        }
        for (core, published) in self.for_cores.iter_mut().enumerate() {
            if let Some(published) = take_if_nonempty(published) {
                out.send(core, Message::Published(published.into()));
            }
        }
    }

    /// Announces a gap after a snapshot has replaced the entries up to `index`, whose messages this node never sees.
    pub fn on_entries_skipped(&mut self, index: u64, out: &mut impl Outbox<Message>) {
        if self.progress.age(index, u64::MAX) != EntryAge::Replayed {
            self.announce_gap(Gap::all_channels(), out);
        }
    }

    /// Makes every core disconnect the subscribers affected by `gap`, after delivering the messages that precede it.
    #[cold]
    fn announce_gap(&mut self, gap: Gap, out: &mut impl Outbox<Message>) {
        self.disconnect_affected(&gap);
        let gap = Arc::new(gap);
        for core in (0..self.for_cores.len()).filter(|core| *core != self.core) {
            if let Some(published) = take_if_nonempty(&mut self.for_cores[core]) {
                out.send(core, Message::Published(published.into()));
            }
            out.send(core, Message::Gap(gap.clone()));
        }
    }

    /// Queues encoded output for connections of this core, in order with their messages.
    pub fn push_encoded(&mut self, bytes: &[u8], ids: impl Iterator<Item = u64>) {
        self.pushes.add_encoded(bytes, ids);
    }

    /// Writes queued messages to this core's connections. Returns whether there were any.
    #[inline]
    pub fn deliver(&mut self, clients: &mut impl Clients, counters: &mut Counters) -> bool {
        counters.messages_dropped += std::mem::take(&mut self.dropped_count);
        if self.pushes.is_empty() && self.to_disconnect.is_empty() {
            return false;
        }
        self.pushes.for_each(|id, message| {
            if let Some(client) = clients.push_target(id, message.len()) {
                client.push(message);
            }
        });
        self.pushes.clear();
        let affected = std::mem::take(&mut self.to_disconnect);
        if !affected.is_empty() {
            let count = affected.len();
            tracing::warn!("disconnected {count} subscribers that have missed pub/sub messages");
            counters.subscribers_disconnected += count as u64;
            affected.into_iter().for_each(|id| clients.kill(id));
        }
        true
    }
}
