//! `PUBLISH` replies that wait for the receiver counts of other cores and nodes. A message's *receiver count* is the
//! number of subscribers that it reached.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;

use bytes::{BufMut, Bytes, BytesMut};
use futures::channel::oneshot;

use super::publish_batch::for_each_publish_command;

/// The publisher of a message, to which its total receiver count is reported.
pub enum Publisher {
    /// A connection of this core, and the sequence number of its reply.
    Client { id: u64, seq: u32 },
    /// Another node, and the message's index in its batch.
    Peer { batch: Rc<PeerBatch>, index: usize },
}

struct PendingPublish {
    publisher: Publisher,
    receivers: u64,
    /// The number of receiver counts not yet received: one per other core, and one for all other nodes together.
    missing_counts: usize,
}

/// One core's messages that wait for receiver counts.
#[derive(Default)]
pub(super) struct PendingPublishes {
    last_sequence: u64,
    messages: HashMap<u64, PendingPublish>,
}

impl PendingPublishes {
    pub fn next_sequence(&self) -> u64 {
        self.last_sequence + 1
    }

    /// Registers the next message, which has `receivers` on this core and waits for `missing_counts` more counts.
    pub fn register(&mut self, publisher: Publisher, receivers: u64, missing_counts: usize) {
        self.last_sequence += 1;
        let pending = PendingPublish {
            publisher,
            receivers,
            missing_counts,
        };
        self.messages.insert(self.last_sequence, pending);
    }

    /// Adds one core's or the other nodes' receiver count to the message with this sequence number. If no more counts
    /// are missing, returns the message's publisher and its total receiver count.
    pub fn add_count(&mut self, sequence: u64, count: u64) -> Option<(Publisher, u64)> {
        let pending = self.messages.get_mut(&sequence)?;
        pending.receivers += count;
        pending.missing_counts -= 1;
        if pending.missing_counts > 0 {
            return None;
        }
        let pending = self.messages.remove(&sequence)?;
        Some((pending.publisher, pending.receivers))
    }
}

/// A batch of messages from another node. Once the receivers of all its messages are counted, that node gets a response
/// with each message's receiver count, as a little-endian u32.
pub struct PeerBatch {
    counts: RefCell<Vec<u64>>,
    missing_counts: Cell<usize>,
    response: Cell<Option<oneshot::Sender<Bytes>>>,
}

impl PeerBatch {
    /// The number of messages in `commands`. `None` if it is empty or malformed.
    pub fn count_messages(commands: &[u8]) -> Option<usize> {
        let mut count = 0;
        let is_valid = for_each_publish_command(commands, |_, _| count += 1);
        (is_valid && count > 0).then_some(count)
    }

    pub fn new(messages: usize, response: oneshot::Sender<Bytes>) -> Rc<PeerBatch> {
        Rc::new(PeerBatch {
            counts: RefCell::new(vec![0; messages]),
            missing_counts: Cell::new(messages),
            response: Cell::new(Some(response)),
        })
    }

    /// Records this node's receiver count for the message at `index`.
    pub fn set_count(&self, index: usize, count: u64) {
        if let Some(receivers) = self.counts.borrow_mut().get_mut(index) {
            *receivers = count;
        }
        self.missing_counts.set(self.missing_counts.get() - 1);
        if self.missing_counts.get() == 0
            && let Some(response) = self.response.take()
        {
            let mut bytes = BytesMut::new();
            for count in self.counts.borrow().iter() {
                bytes.put_u32_le(u32::try_from(*count).unwrap_or(u32::MAX));
            }
            // The sender may have timed out.
            let _ = response.send(bytes.freeze());
        }
    }
}
