//! Message passing between cores: each core has one inbox queue, to which all other cores push.
//!
//! A queue takes memory only for the messages in it. Their number is bounded by the senders: a client connection has a
//! limit on requests in flight, and the Raft core delivers nothing while a receiver [lags](Mesh::has_lagging_receiver).
//!
//! A message is in its queue when [`Mesh::send`] returns. So whatever a later message causes its receiver to send
//! arrives after the earlier ones.

use std::sync::Arc;

use crossbeam::queue::SegQueue;

use super::park::Doorbell;

/// The messages per sending core that a queue holds before its receiver counts as lagging. Each message carries a whole
/// batch of work, so this is enough for many event-loop iterations.
const BACKLOG_PER_SENDER_MAX: usize = 128;

/// A sender reads a queue's length once in this many messages, because that takes a cache line from the receiver.
const MESSAGES_PER_LENGTH_CHECK: u8 = 16;

/// Sends messages of type `M` to any core of this node, including the sending core. Messages to one core keep their
/// order.
pub trait Outbox<M> {
    fn send(&mut self, core: usize, message: M);

    /// Like `send`, but a message to the sending core also keeps its order with those of other cores.
    fn send_through_inbox(&mut self, core: usize, message: M) {
        self.send(core, message);
    }
}

struct Inbox<M> {
    /// The messages, each with its sending core.
    queue: SegQueue<(usize, M)>,
    /// The eventfd that wakes the receiving core.
    doorbell: Doorbell,
}

/// One core's endpoint in the all-to-all mesh of queues. No method takes longer with more cores.
pub struct Mesh<M> {
    core: usize,
    inboxes: Arc<[Inbox<M>]>,
    links: Vec<Link>,
    /// The cores that have got a message since the last flush.
    to_wake: Vec<usize>,
    /// The cores whose queue was found too long, and has not been found shorter since.
    lagging: Vec<usize>,
    sent_count: u64,
}

/// A sender's state for one receiver.
#[derive(Clone, Default)]
struct Link {
    is_to_wake: bool,
    messages_since_length_check: u8,
}

/// Creates the mesh and returns one endpoint per core. `doorbells` has, for each core, the eventfd that wakes it.
pub fn create_mesh<M>(doorbells: &[Doorbell]) -> Vec<Mesh<M>> {
    let inbox = |doorbell: &Doorbell| Inbox {
        queue: SegQueue::new(),
        doorbell: doorbell.clone(),
    };
    let inboxes: Arc<[Inbox<M>]> = doorbells.iter().map(inbox).collect();
    (0..inboxes.len())
        .map(|core| Mesh {
            core,
            inboxes: inboxes.clone(),
            links: vec![Link::default(); inboxes.len()],
            to_wake: Vec::new(),
            lagging: Vec::new(),
            sent_count: 0,
        })
        .collect()
}

impl<M> Mesh<M> {
    /// This core's number.
    pub fn core(&self) -> usize {
        self.core
    }

    /// The number of messages sent since the last call.
    pub fn take_sent_count(&mut self) -> u64 {
        std::mem::take(&mut self.sent_count)
    }

    /// Queues `message` for core `to`, which [`Mesh::flush`] wakes.
    ///
    /// # Panics
    /// When `to` is this core.
    pub fn send(&mut self, to: usize, message: M) {
        self.send_without_waking(to, message);
        self.wake(to);
    }

    /// Queues `message` for this core, behind those that other cores have sent it.
    pub fn send_to_self(&mut self, message: M) {
        self.inboxes[self.core].queue.push((self.core, message));
    }

    /// Has [`Mesh::flush`] wake core `to`.
    #[inline]
    pub fn wake(&mut self, to: usize) {
        if !std::mem::replace(&mut self.links[to].is_to_wake, true) {
            self.to_wake.push(to);
        }
    }

    /// Like [`Mesh::send`], but a sleeping receiver gets the message only when something else wakes it.
    pub fn send_without_waking(&mut self, to: usize, message: M) {
        assert!(to != self.core, "a core does not send to itself");
        self.sent_count += 1;
        let backlog_max = self.backlog_max();
        let (queue, link) = (&self.inboxes[to].queue, &mut self.links[to]);
        queue.push((self.core, message));
        link.messages_since_length_check += 1;
        if link.messages_since_length_check == MESSAGES_PER_LENGTH_CHECK {
            link.messages_since_length_check = 0;
            if queue.len() > backlog_max && !self.lagging.contains(&to) {
                self.lagging.push(to);
            }
        }
    }

    /// Wakes every core that has new messages, and checks which receivers still lag.
    pub fn flush(&mut self) {
        for to in self.to_wake.drain(..) {
            self.links[to].is_to_wake = false;
            self.inboxes[to].doorbell.ring();
        }
        let backlog_max = self.backlog_max();
        self.lagging
            .retain(|to| self.inboxes[*to].queue.len() > backlog_max);
    }

    /// Whether a core to which this one has sent is far behind. Only [`Mesh::flush`] notices that it has caught up.
    pub fn has_lagging_receiver(&self) -> bool {
        !self.lagging.is_empty()
    }

    /// The next message from any core, with its sender.
    #[inline]
    pub fn receive(&mut self) -> Option<(usize, M)> {
        self.inboxes[self.core].queue.pop()
    }

    /// The length of a queue above which its receiver lags.
    pub fn backlog_max(&self) -> usize {
        BACKLOG_PER_SENDER_MAX * self.inboxes.len().saturating_sub(1).max(1)
    }

    #[inline]
    pub fn has_messages(&self) -> bool {
        !self.inboxes[self.core].queue.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receiver_lags_until_it_has_taken_its_backlog_and_gets_every_message_in_order() {
        let doorbells = [(); 3].map(|()| Doorbell::new().unwrap());
        let [mut sender, mut crowded, mut other] = create_mesh(&doorbells).try_into().ok().unwrap();
        let (backlog_max, excess) = (sender.backlog_max(), usize::from(MESSAGES_PER_LENGTH_CHECK));
        for number in 0..backlog_max + excess {
            assert!(!sender.has_lagging_receiver());
            sender.send(1, number);
        }
        sender.send(2, 7);
        sender.flush();
        assert!(sender.has_lagging_receiver());
        assert_eq!(other.receive(), Some((0, 7)));
        // All earlier messages precede one that the message to `other` has caused.
        other.send(1, 0);
        for number in 0..backlog_max + excess {
            assert_eq!(crowded.receive(), Some((0, number)));
        }
        assert_eq!(crowded.receive(), Some((2, 0)));
        sender.flush();
        assert!(!sender.has_lagging_receiver() && !crowded.has_messages());
    }
}
