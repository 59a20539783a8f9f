//! Messages between clients, in a turn: what came from other cores and nodes, and what this core writes to
//! its own connections.

use crate::client::Clients;
use crate::node::core::engine::Engine;
use crate::node::core::message::Message;
use crate::node::core::scatter_gather::{Purpose, Question};
use crate::node::order::submission::NOBODY;
use crate::pubsub::{Asker, Heard, PeersBatch, Published};
use crate::resp::encode_int;

impl Engine {
    /// Lets go of what was kept for connections that are gone. Answers whether there is more to do.
    pub(super) fn forget_gone(&mut self, clients: &mut impl Clients) -> bool {
        for id in clients.take_gone() {
            self.out.pubsub.forget(id);
            self.out.tracking.end(id);
            if self.out.monitors.own.contains(&id) {
                self.end_watch(id);
            }
        }
        self.out.pubsub.clear_up() | self.out.tracking.clear_up()
    }

    /// Takes what core `from` published.
    pub(super) fn take_published(&mut self, from: usize, published: &Published) {
        let heard = self.out.pubsub.take(published);
        self.out.send(from, Message::Heard(heard.into()));
    }

    /// Takes how many heard what this core published, and tells those who wait for it.
    pub(super) fn take_heard(&mut self, heard: &Heard, clients: &mut impl Clients) {
        self.out.pubsub.heard(heard, |asker, count| match asker {
            Asker::Client { id, seq } => {
                if let Some(client) = clients.client(id) {
                    client.complete(seq, false, &mut |out| encode_int(count as i64, out));
                }
            }
            Asker::Peer { batch, place } => batch.heard(place, count),
        });
    }

    /// Raft core: sends what `core` published to the other nodes.
    pub(super) fn send_abroad(&mut self, core: usize, published: Published) {
        match self.raft.as_ref().and_then(|raft| raft.relay()) {
            Some(relay) => relay.publish(core, published),
            None => {
                let numbers = published.numbers.iter().filter(|number| **number > 0);
                let heard = Heard {
                    counts: numbers.map(|number| (*number, 0)).collect(),
                    peer_bytes: published.commands.len(),
                    ..Heard::default()
                };
                self.out.send(core, Message::Heard(heard.into()));
            }
        }
    }

    /// Hands on what this core published for other nodes. Once a turn.
    pub(super) fn hand_abroad(&mut self) {
        for published in self.out.pubsub.take_for_peers().into_iter().flatten() {
            match self.raft {
                Some(_) => self.send_abroad(self.core, published),
                None => {
                    let message = Message::Relay(published.into());
                    self.out.mesh.send(self.layout.raft_core, message);
                }
            }
        }
    }

    /// Raft core: takes what came from other nodes. Answers whether anything did.
    pub(super) fn take_from_abroad(&mut self) -> bool {
        let Some(relay) = self.raft.as_ref().and_then(|raft| raft.relay()) else {
            return false;
        };
        if !relay.has_mail() {
            return false;
        }
        let inbox = relay.take_inbox();
        for (core, heard) in inbox.outcomes.heard {
            self.out.send(core, Message::Heard(heard.into()));
        }
        self.metrics.counters.messages_dropped += inbox.outcomes.dropped;
        for gap in inbox.gaps {
            self.out.announce_gap(gap);
        }
        for (commands, answer) in inbox.published {
            // One that is cut is not answered: whoever sent it speaks something else.
            if let Some(messages) = PeersBatch::messages_in(&commands) {
                let batch = PeersBatch::new(messages, answer);
                self.out.pubsub.take_peers(&commands, &batch);
            }
        }
        for (query, answer) in inbox.asked {
            let purpose = Purpose::AudienceForPeer(answer);
            let cores = self.layout.cores;
            let number = self.gathers.begin(NOBODY, 0, purpose, cores);
            for core in 0..cores {
                let question = Question::Audience(query.clone());
                self.out.ask(core, number, question);
            }
        }
        true
    }

    /// Raft core: tells who listens here that another member leads, as Redis' Sentinel does.
    pub(super) fn tell_new_leader(&mut self) {
        let Some([before, now]) = self.raft.as_ref().and_then(|raft| raft.new_leader()) else {
            return;
        };
        let name = crate::escape::field(self.config.sentinel_master_name());
        let message = format!(
            "{name} {} {} {} {}",
            before.host, before.port, now.host, now.port
        );
        self.out.pubsub.tell(b"+switch-master", message.as_bytes());
    }

    /// Writes messages to those of this core who listen, watch or track. Answers whether there were any.
    pub(super) fn write_messages(&mut self, clients: &mut impl Clients) -> bool {
        let out = &mut self.out;
        if let Some(lines) = out.monitors.take(self.core) {
            out.show(&lines);
        }
        let has_told = out.tracking.tell(clients);
        self.metrics.counters.messages_dropped += std::mem::take(&mut out.pubsub.dropped);
        if out.pubsub.pushes.is_empty() && out.pubsub.to_disconnect.is_empty() {
            return has_told;
        }
        let mut pushes = std::mem::take(&mut out.pubsub.pushes);
        pushes.each(|id, message| {
            if let Some(client) = clients.listener(id, message.len()) {
                client.push(message);
            }
        });
        pushes.clear();
        out.pubsub.pushes = pushes;
        let missing = std::mem::take(&mut out.pubsub.to_disconnect);
        if !missing.is_empty() {
            let count = missing.len();
            tracing::warn!("disconnected {count} subscribers that have missed pub/sub messages");
            self.metrics.counters.subscribers_disconnected += count as u64;
            missing.into_iter().for_each(|id| clients.kill(id));
        }
        true
    }
}
