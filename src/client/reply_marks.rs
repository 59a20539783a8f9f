//! Follows the replies to a connection's pops to the byte, so that a broken connection returns exactly the elements that
//! its client cannot have read (`node/core/pop_tracker/`).
//!
//! A *position* is an offset in the connection's stream of replies, before encryption. A reply is *sent* once the kernel
//! has accepted its last byte.

use std::collections::VecDeque;

use crate::base::limits::POP_SEND_BYTES_SOFT;
use crate::storage::pop_journal::PopJournal;

use super::request::is_seq_before;

/// How far a client's replies to pops have got. Each number is the sequence number of the first that is not sent; `None`
/// if all are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputProgress {
    Open(Option<u32>),
    Closed(Option<u32>),
    /// An in-process client has gone, with the replies that were waiting for it.
    Dropped,
}

/// A pop whose reply holds elements.
#[derive(Debug, Clone, Copy)]
pub struct AnsweredPop {
    pub id: u64,
    /// The slot of the key that they are from.
    pub slot: u16,
    pub reply_bytes: usize,
}

/// Where the reply to a pop is once a front end has taken it over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Takeover {
    /// The application may read it at any time.
    HandedOut,
    /// The front end says so before it sends its end. Until then, a crash returns the elements.
    Unsent,
}

#[derive(Default)]
pub struct ReplyMarks {
    /// The client's replies go to a socket. Only then are they marked.
    pub has_socket: bool,
    /// The connection has ever had a reply with popped elements.
    pub has_popped: bool,
    /// The position up to which the transport has taken the output.
    taken: u64,
    /// Allocated for a connection's first pop.
    unsent: Option<Box<UnsentMarks>>,
}

struct UnsentMarks {
    journal: PopJournal,
    /// In the order of the replies.
    marks: VecDeque<Mark>,
    /// How many of the first `marks` have been part of a send, and are no longer in the journal.
    offered_count: usize,
}

struct Mark {
    seq: u32,
    pop_id: u64,
    /// The position after the reply; `u64::MAX` while that waits in its slot.
    end: u64,
}

impl ReplyMarks {
    /// The position after `buffered_bytes` of output that the transport has not taken.
    #[inline]
    pub fn position(&self, buffered_bytes: usize) -> u64 {
        self.taken + buffered_bytes as u64
    }

    /// Marks the reply `seq`, which ends at `end` if it is in the output.
    #[inline]
    pub fn mark(&mut self, (seq, pop_id): (u32, u64), end: Option<u64>, journal: &PopJournal) {
        self.has_popped = true;
        let unsent = self.unsent.get_or_insert_with(|| {
            Box::new(UnsentMarks {
                journal: journal.clone(),
                marks: VecDeque::new(),
                offered_count: 0,
            })
        });
        let (index, end) = (unsent.index_of(seq), end.unwrap_or(u64::MAX));
        unsent.marks.insert(index, Mark { seq, pop_id, end });
    }

    /// Records that the reply `seq` has left its slot, and is the last of `buffered_bytes` of output.
    #[inline]
    pub(super) fn on_output(&mut self, seq: u32, buffered_bytes: usize) {
        if let Some(unsent) = &mut self.unsent
            && let index = unsent.index_of(seq)
            && let Some(mark) = unsent.marks.get_mut(index).filter(|mark| mark.seq == seq)
        {
            mark.end = self.taken + buffered_bytes as u64;
        }
    }

    #[inline]
    pub fn on_taken(&mut self, bytes: usize) {
        self.taken += bytes as u64;
    }

    /// How many of the transport's last `remaining_bytes` the next send should have.
    #[inline]
    pub fn send_length(&self, remaining_bytes: usize) -> usize {
        let Some(unsent) = self
            .unsent
            .as_ref()
            .filter(|_| remaining_bytes > POP_SEND_BYTES_SOFT)
        else {
            return remaining_bytes;
        };
        let start = self.taken - remaining_bytes as u64;
        let near =
            (unsent.marks).partition_point(|mark| mark.end <= start + POP_SEND_BYTES_SOFT as u64);
        let limit = unsent.marks.get(near).map_or(u64::MAX, |far| far.end - 1);
        (limit.min(self.taken) - start) as usize
    }

    /// Call it before a send that leaves `left_bytes` of the taken output for later.
    #[inline]
    pub fn before_send(&mut self, left_bytes: usize) {
        let end = self.taken - left_bytes as u64;
        if let Some(unsent) = &mut self.unsent {
            while let Some(mark) = unsent
                .marks
                .get(unsent.offered_count)
                .filter(|mark| mark.end <= end)
            {
                unsent.journal.remove(mark.pop_id);
                unsent.offered_count += 1;
            }
            unsent.journal.flush();
        }
    }

    /// Records that the kernel has accepted all but `left_bytes` of the taken output.
    #[inline]
    pub fn on_sent(&mut self, left_bytes: usize) {
        let end = self.taken - left_bytes as u64;
        if let Some(unsent) = &mut self.unsent {
            while unsent.marks.pop_front_if(|mark| mark.end <= end).is_some() {
                unsent.offered_count = unsent
                    .offered_count
                    .checked_sub(1)
                    .expect("a reply is offered before it is sent");
            }
        }
    }

    pub fn first_unsent_seq(&self) -> Option<u32> {
        Some(self.unsent.as_ref()?.marks.front()?.seq)
    }

    pub fn release_if_empty(&mut self) {
        self.unsent.take_if(|unsent| unsent.marks.is_empty());
    }
}

impl UnsentMarks {
    #[inline]
    fn index_of(&self, seq: u32) -> usize {
        self.marks
            .partition_point(|mark| is_seq_before(mark.seq, seq))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_sent_with_its_last_byte() {
        let (mut marks, journal, far) = (
            ReplyMarks::default(),
            PopJournal::default(),
            3 * POP_SEND_BYTES_SOFT,
        );
        marks.mark((0, 2), None, &journal);
        marks.on_output(0, far);
        marks.mark((u32::MAX, 1), Some(10), &journal);
        marks.on_taken(far);
        assert_eq!(marks.send_length(far), far - 1);
        marks.before_send(1);
        for (sent, expected) in [(9, u32::MAX), (10, 0), (far - 1, 0)] {
            marks.on_sent(far - sent);
            assert_eq!(marks.first_unsent_seq(), Some(expected));
        }
        assert_eq!(marks.send_length(1), 1);
        marks.before_send(0);
        marks.on_sent(0);
        assert_eq!(marks.first_unsent_seq(), None);
    }
}
