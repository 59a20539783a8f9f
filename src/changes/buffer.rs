//! Buffers one shard's changes on its core, and hands them to the feed writer.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crossbeam::channel::Sender;

use crate::limits::{CHANGES_PROGRESS_QUEUED_MAX, CHANGES_WAITING_BYTES_MAX};
use crate::slot::SlotRange;
use crate::version::Version;

use super::position::History;
use super::writer::Message;

/// Of a database as a whole.
pub(super) const WHOLE: u8 = 1 << 7;

/// Bytes before a change: its place in the log, and how many follow.
pub(super) const PLACE_BYTES: usize = 12;

/// What a shard has changed since the last time, and how far it is.
#[derive(Debug, Default)]
pub(super) struct Part {
    pub shard: usize,
    /// Changes, each with its place before it, in the order of the log.
    pub noted: Vec<u8>,
    /// Everything up to this index has run.
    pub reached: u64,
    /// Of what stands up to this index, something was not noted.
    pub lost: Option<u64>,
    /// The histories that the node has entered, each with its first log index there.
    pub entered: Vec<(u64, History)>,
}

/// One shard's.
pub struct ChangeBuffer {
    part: Part,
    sender: Sender<Message>,
    /// Bytes that the thread has not taken up, of all shards.
    waiting: Arc<AtomicUsize>,
    /// The number of the feed's consumers.
    consumers: Arc<AtomicUsize>,
    lost: u64,
    told: Option<u64>,
    history: History,
}

impl ChangeBuffer {
    pub(super) fn new(
        shard: usize,
        sender: Sender<Message>,
        waiting: Arc<AtomicUsize>,
        consumers: Arc<AtomicUsize>,
    ) -> ChangeBuffer {
        ChangeBuffer {
            part: Part {
                shard,
                ..Part::default()
            },
            sender,
            waiting,
            consumers,
            lost: 0,
            told: None,
            history: History::default(),
        }
    }

    pub fn has_consumers(&self) -> bool {
        self.consumers.load(Ordering::Relaxed) > 0
    }

    /// Records a change of a key, or of a whole database, with its [`Version`] and the shard that owns the key.
    pub fn note(&mut self, (version, shard): (u64, usize), db: u8, name: &str, key: Option<&[u8]>) {
        let index = Version(version).index();
        // Each shard tells of its part of a database: one will do.
        if index <= self.lost || (key.is_none() && shard != 0) {
            return;
        }
        let waiting = self.waiting.load(Ordering::Relaxed);
        if waiting + self.part.noted.len() > CHANGES_WAITING_BYTES_MAX {
            return self.lose(index);
        }
        let (whole, key) = match key {
            Some(key) => (0, key),
            None => (WHOLE, &b""[..]),
        };
        // No event has a longer name, but commands of an application may.
        let name = &name.as_bytes()[..name.len().min(usize::from(u8::MAX))];
        let noted = &mut self.part.noted;
        let bytes = 1 + 1 + 4 + name.len() + key.len();
        noted.extend_from_slice(&version.to_le_bytes());
        noted.extend_from_slice(&(bytes as u32).to_le_bytes());
        noted.extend_from_slice(&[db | whole, name.len() as u8]);
        noted.extend_from_slice(&(key.len() as u32).to_le_bytes());
        noted.extend_from_slice(name);
        noted.extend_from_slice(key);
    }

    /// Records a step of a split, which has changed the slots that this node serves.
    pub fn note_split(&mut self, at: (u64, usize), before: SlotRange, after: SlotRange) {
        let name = match (after.start == before.start, after.end < before.end) {
            (false, _) => format!("group:{}", after.start),
            (true, true) => format!("split:{}", after.end),
            // A new group begins to serve.
            (true, false) if before.count() == 0 => return,
            (true, false) => format!("split-aborted:{}", before.end),
        };
        self.enter(Version(at.0).index(), after.start, self.history.generation);
        self.note(at, 0, &name, None);
    }

    /// Records a forced recovery as a gap: any consumer may have read writes that it has lost.
    pub fn note_recovery(&mut self, at: (u64, usize), generation: u32) {
        let index = Version(at.0).index();
        self.enter(index, self.history.group, generation);
        self.lose(index);
    }

    /// Sets the group and the generation of the shard's state, which a checkpoint may have changed. Precedes `reached`.
    pub fn set_history(&mut self, group: u16, generation: u32) {
        self.enter(self.lost, group, generation);
    }

    fn enter(&mut self, index: u64, group: u16, generation: u32) {
        let history = History { group, generation };
        if history > self.history {
            self.history = history;
            self.part.entered.push((index, history));
        }
    }

    /// Not all is known of what happened up to this index.
    pub fn lose(&mut self, index: u64) {
        if index > self.lost {
            self.lost = index;
            self.part.lost = Some(index);
            self.part.noted = Vec::new();
        }
    }

    /// Everything up to this index has run. Hands over what was noted. While the thread lags, a report without
    /// changes is left to a later call.
    pub fn reached(&mut self, index: u64) {
        if self.told == Some(index) && self.part.noted.is_empty() && self.part.lost.is_none() {
            return;
        }
        let is_progress_only = self.told.is_some() && self.part.noted.is_empty();
        if is_progress_only && self.sender.len() >= CHANGES_PROGRESS_QUEUED_MAX {
            return;
        }
        self.told = Some(index);
        self.part.reached = index;
        let next = Part {
            shard: self.part.shard,
            ..Part::default()
        };
        let part = std::mem::replace(&mut self.part, next);
        self.waiting.fetch_add(part.noted.len(), Ordering::Relaxed);
        // The thread has ended where nobody takes it: the node stops, or its disk has failed.
        let _ = self.sender.send(Message::Part(part));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_reports_do_not_pile_up_while_the_writer_stalls() {
        let (sender, receiver) = crossbeam::channel::unbounded();
        let mut change_buffer = ChangeBuffer::new(0, sender, Arc::default(), Arc::default());
        let last = 10 * CHANGES_PROGRESS_QUEUED_MAX as u64;
        (1..=last).for_each(|index| change_buffer.reached(index));
        assert_eq!(receiver.try_iter().count(), CHANGES_PROGRESS_QUEUED_MAX);
        change_buffer.reached(last);
        assert!(matches!(receiver.try_recv(), Ok(Message::Part(part)) if part.reached == last));
    }
}
