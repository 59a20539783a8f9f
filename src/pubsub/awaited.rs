//! `PUBLISH` replies that wait for the subscriber counts of other cores and nodes.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;

use bytes::{BufMut, Bytes, BytesMut};
use futures::channel::oneshot;

use super::published::each_command;

/// Who wants to know.
pub enum Asker {
    /// A connection of this core, and the place of its reply.
    Client { id: u64, seq: u32 },
    /// Another node, and the message's place in what it sent.
    Peer { batch: Rc<PeersBatch>, place: usize },
}

struct One {
    asker: Asker,
    heard: u64,
    /// Cores, and the other nodes as one, that have not said it.
    missing: usize,
}

/// What one core waits for.
#[derive(Default)]
pub(super) struct Awaited {
    last: u64,
    messages: HashMap<u64, One>,
}

impl Awaited {
    /// The number of the next message.
    pub fn next(&self) -> u64 {
        self.last + 1
    }

    /// The next message was heard by so many here, and `missing` others are asked.
    pub fn begin(&mut self, asker: Asker, heard: u64, missing: usize) {
        self.last += 1;
        let one = One {
            asker,
            heard,
            missing,
        };
        self.messages.insert(self.last, one);
    }

    /// Takes a count. With the last one of a message, gives back who asked, and how many heard it.
    pub fn heard(&mut self, number: u64, count: u64) -> Option<(Asker, u64)> {
        let one = self.messages.get_mut(&number)?;
        one.heard += count;
        one.missing -= 1;
        if one.missing > 0 {
            return None;
        }
        let one = self.messages.remove(&number)?;
        Some((one.asker, one.heard))
    }
}

/// Messages that came from another node at a time. It is answered once each was counted: a u32 for
/// each, little-endian.
pub struct PeersBatch {
    counts: RefCell<Vec<u64>>,
    missing: Cell<usize>,
    answer: Cell<Option<oneshot::Sender<Bytes>>>,
}

impl PeersBatch {
    /// How many messages there are in `commands`; `None` where there is none, or they are cut.
    pub fn messages_in(commands: &[u8]) -> Option<usize> {
        let mut count = 0;
        let is_whole = each_command(commands, |_, _| count += 1);
        (is_whole && count > 0).then_some(count)
    }

    pub fn new(messages: usize, answer: oneshot::Sender<Bytes>) -> Rc<PeersBatch> {
        Rc::new(PeersBatch {
            counts: RefCell::new(vec![0; messages]),
            missing: Cell::new(messages),
            answer: Cell::new(Some(answer)),
        })
    }

    /// So many here heard the message at this place.
    pub fn heard(&self, place: usize, count: u64) {
        if let Some(heard) = self.counts.borrow_mut().get_mut(place) {
            *heard = count;
        }
        self.missing.set(self.missing.get() - 1);
        if self.missing.get() == 0
            && let Some(answer) = self.answer.take()
        {
            let mut bytes = BytesMut::new();
            for count in self.counts.borrow().iter() {
                bytes.put_u32_le(u32::try_from(*count).unwrap_or(u32::MAX));
            }
            // Who asked may have given up.
            let _ = answer.send(bytes.freeze());
        }
    }
}
