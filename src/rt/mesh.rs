//! Message passing between cores: each core has one bounded inbox queue, to which all other cores push.

use std::collections::VecDeque;
use std::sync::Arc;

use crossbeam::queue::ArrayQueue;

use super::park::Doorbell;

/// A core's queue capacity per sending core. Each message carries a whole batch of work, so this is enough for many
/// event-loop iterations.
const MESSAGES_PER_SENDER: usize = 128;

/// A FIFO of messages, each with its sending core.
type Queue<M> = Arc<ArrayQueue<(usize, M)>>;

/// Sends messages of type `M` to any core of this node, including the sending core. Messages to one core keep their
/// order.
pub trait Outbox<M> {
    fn send(&mut self, core: usize, message: M);
}

/// One core's endpoint in the all-to-all mesh of queues: its own inbox, and a sender for the inbox of each other core.
pub struct Mesh<M> {
    core: usize,
    senders: Vec<Option<Sender<M>>>,
    inbox: Queue<M>,
    sent_count: u64,
    /// The messages since a [`Mesh::fence`], with their destinations, while earlier ones are in an overflow queue.
    /// An entry of `None` is a further fence.
    fenced: Option<VecDeque<Option<(usize, M)>>>,
}

struct Sender<M> {
    queue: Queue<M>,
    /// Messages that did not fit in the queue, oldest first. Their number is bounded, because each client connection
    /// has a limit on requests in flight, and is not read while its requests wait here.
    overflow: VecDeque<M>,
    /// The eventfd that wakes the receiving core.
    doorbell: Doorbell,
    needs_flush: bool,
}

/// Creates the mesh and returns one endpoint per core. `doorbells` has, for each core, the eventfd that wakes it.
pub fn create_mesh<M>(doorbells: &[Doorbell]) -> Vec<Mesh<M>> {
    let count = doorbells.len();
    let capacity = MESSAGES_PER_SENDER * count.saturating_sub(1).max(1);
    let queues: Vec<Queue<M>> = (0..count)
        .map(|_| Arc::new(ArrayQueue::new(capacity)))
        .collect();
    let sender = |to: usize| Sender {
        queue: queues[to].clone(),
        overflow: VecDeque::new(),
        doorbell: doorbells[to].clone(),
        needs_flush: false,
    };
    (0..count)
        .map(|core| Mesh {
            core,
            senders: (0..count)
                .map(|to| (to != core).then(|| sender(to)))
                .collect(),
            inbox: queues[core].clone(),
            sent_count: 0,
            fenced: None,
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

    /// Queues `message` for core `to`, which sees it after [`Mesh::flush`].
    ///
    /// # Panics
    /// When `to` is this core.
    pub fn send(&mut self, to: usize, message: M) {
        self.sent_count += 1;
        match &mut self.fenced {
            Some(fenced) => fenced.push_back(Some((to, message))),
            None => self.push(to, message),
        }
    }

    /// Keeps later messages from reaching any core before the earlier ones are in their cores' queues. So whatever a
    /// later message causes its receiver to send arrives after the earlier ones.
    pub fn fence(&mut self) {
        let has_overflow = self.has_full_queue();
        match &mut self.fenced {
            Some(fenced) => fenced.push_back(None),
            None => self.fenced = has_overflow.then(VecDeque::new),
        }
    }

    fn push(&mut self, to: usize, message: M) {
        let sender = self.senders[to]
            .as_mut()
            .expect("a core does not send to itself");
        sender.needs_flush = true;
        if !sender.overflow.is_empty() {
            sender.overflow.push_back(message);
        } else if let Err((_, message)) = sender.queue.push((self.core, message)) {
            sender.overflow.push_back(message);
        }
    }

    /// Retries the messages that did not fit in their queue, and wakes every core that has new messages.
    pub fn flush(&mut self) {
        self.flush_senders();
        if self.fenced.is_some() && !self.has_full_queue() {
            for entry in self.fenced.take().into_iter().flatten() {
                match (entry, &mut self.fenced) {
                    (entry, Some(fenced)) => fenced.push_back(entry),
                    (Some((to, message)), None) => self.push(to, message),
                    (None, None) => self.fence(),
                }
            }
            self.flush_senders();
        }
    }

    fn flush_senders(&mut self) {
        for sender in self
            .senders
            .iter_mut()
            .flatten()
            .filter(|sender| sender.needs_flush)
        {
            while let Some(message) = sender.overflow.pop_front() {
                if let Err((_, message)) = sender.queue.push((self.core, message)) {
                    sender.overflow.push_front(message);
                    break;
                }
            }
            sender.needs_flush = !sender.overflow.is_empty();
            sender.doorbell.ring();
        }
    }

    /// Whether some messages still do not fit in their queue, so that [`Mesh::flush`] must be called again.
    pub fn has_overflow(&self) -> bool {
        self.fenced.is_some() || self.has_full_queue()
    }

    fn has_full_queue(&self) -> bool {
        self.senders
            .iter()
            .flatten()
            .any(|sender| !sender.overflow.is_empty())
    }

    /// The next message from any core, with its sender.
    #[inline]
    pub fn receive(&mut self) -> Option<(usize, M)> {
        self.inbox.pop()
    }

    /// How many messages this core's queue holds at most.
    pub fn capacity(&self) -> usize {
        self.inbox.capacity()
    }

    #[inline]
    pub fn has_messages(&self) -> bool {
        !self.inbox.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fenced_message_waits_for_an_earlier_one_to_another_core() {
        let doorbells = [(); 3].map(|()| Doorbell::new().unwrap());
        let [mut sender, mut crowded, mut other] = create_mesh(&doorbells).try_into().ok().unwrap();
        for number in 0..=crowded.capacity() {
            sender.send(1, number);
        }
        sender.fence();
        sender.send(2, 7);
        sender.flush();
        assert!(other.receive().is_none() && sender.has_overflow());
        assert_eq!(crowded.receive(), Some((0, 0)));
        sender.flush();
        assert!(other.receive() == Some((0, 7)) && !sender.has_overflow());
    }
}
