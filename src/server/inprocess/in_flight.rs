//! The dispatched commands of one slot, and the calls that await their replies.
//!
//! Replies arrive in the order of the commands. Only the last call may have commands that are not dispatched yet.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use crate::base::limits::SESSION_OUTPUT_BYTES_RETAINED;
use crate::client::{Client, is_seq_before};
use crate::net::resp::{decode_unavailable, parse_first_line, remove_tags};

use super::answers::{Answers, Place, Ticketed};
use super::call::{DequeuedCall, PendingCall};
use super::error::Error;
use super::memory_budget::Reservation;
use super::pop_tickets::PopTicket;

/// Replies this short are never discarded, so a value that fills the whole budget can have its metadata.
const UNCOUNTED_REPLY_BYTES_MAX: usize = 64;

#[derive(Default)]
pub(super) struct InFlight {
    calls: VecDeque<CallInFlight>,
    commands: VecDeque<CommandInFlight>,
}

struct CallInFlight {
    pending: Arc<PendingCall>,
    answers: Answers,
    /// The number of commands without a result, dispatched or not.
    unanswered_count: usize,
    reply_reservation: Option<Arc<Reservation>>,
}

pub(super) struct CommandInFlight {
    /// The sequence numbers of the reply slots that it has reserved.
    seqs: Range<u32>,
    pub is_for_remote_client: bool,
    pub ticket: Option<PopTicket>,
}

impl InFlight {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    #[inline]
    pub fn calls(&self) -> impl DoubleEndedIterator<Item = &PendingCall> {
        self.calls.iter().map(|call| &*call.pending)
    }

    /// Records that the next command of `dequeued` has been dispatched.
    #[inline]
    pub fn push(&mut self, dequeued: &mut DequeuedCall, seqs: Range<u32>) {
        let request = &dequeued.request;
        if dequeued.dispatched_count == 0 {
            let mut answers = Answers::default();
            answers.places.reserve_exact(request.commands.len());
            self.calls.push_back(CallInFlight {
                pending: dequeued.call.clone(),
                answers,
                unanswered_count: request.commands.len(),
                reply_reservation: request.reply_reservation.clone(),
            });
        }
        self.commands.push_back(CommandInFlight {
            seqs,
            is_for_remote_client: request.is_for_remote_client,
            ticket: None,
        });
        dequeued.dispatched_count += 1;
        dequeued.is_retry = false;
    }

    /// Fails the commands of `dequeued` that are not dispatched. The others keep their results.
    pub fn refuse_rest(&mut self, dequeued: &DequeuedCall, error: Error) {
        if dequeued.dispatched_count == 0 {
            return dequeued.call.complete(Answers::refused(error));
        }
        let call = self.calls.back_mut().expect("a call that has started");
        assert!(Arc::ptr_eq(&call.pending, &dequeued.call));
        call.answers.refusal = Some(error);
        call.unanswered_count -= dequeued.undispatched_count();
        self.complete_first_if_answered();
    }

    /// The command that has reserved the reply slot `seq`.
    pub fn command_at(&mut self, seq: u32) -> Option<&mut CommandInFlight> {
        let commands = &mut self.commands;
        let index = commands.partition_point(|command| !is_seq_before(seq, command.seqs.end));
        let command = commands.get_mut(index);
        command.filter(|command| !is_seq_before(seq, command.seqs.start))
    }

    /// Moves the client's complete replies to their calls. Returns how many bytes have left its buffer, if it keeps that.
    pub fn deliver(&mut self, client: &mut Client) -> usize {
        let out = &mut client.out;
        let mut shared = client.zero_copy_values.drain().peekable();
        // The bytes from `start` to `end` belong to the first call, and are moved together.
        let (mut start, mut end) = (0, 0);
        while !self.commands.is_empty() {
            let is_next = |(offset, _): &(usize, _)| {
                parse_first_line(&out[end..]).is_some_and(|(.., used)| end + used == *offset)
            };
            let value = shared.next_if(is_next);
            let unavailable = decode_unavailable(&out[end..]);
            let length = match &value {
                Some((offset, _)) => offset - end + b"\r\n".len(),
                None if let Some(length) = remove_tags(&mut out[end..]) => length,
                None => break,
            };
            let command = self.commands.pop_front().expect("checked above");
            let call = self.calls.front_mut().expect("the command's call");
            let (bytes, size) = (
                &mut call.answers.bytes,
                length + value.as_ref().map_or(0, |(_, value)| value.len()),
            );
            let result = match (unavailable, &call.reply_reservation, value) {
                (Some(reason), ..) => Err(Error::from_unavailable(&reason)),
                (_, Some(reservation), _)
                    if size > UNCOUNTED_REPLY_BYTES_MAX && !reservation.grow(size) =>
                {
                    bytes.extend_from_slice(&out[start..end]);
                    start = end + length;
                    Err(Error::reply_discarded())
                }
                (.., Some((_, value))) => Ok((Place::Shared(value), command.ticket)),
                (.., None) => {
                    let offset = bytes.len() + end - start;
                    Ok((Place::Encoded(offset..offset + length), command.ticket))
                }
            };
            end += length;
            if call.unanswered_count == 1 {
                move_replies(out, (&mut start, &mut end), bytes);
            }
            self.answer(result);
        }
        if let Some(call) = self.calls.front_mut() {
            move_replies(out, (&mut start, &mut end), &mut call.answers.bytes);
        }
        assert!(shared.next().is_none(), "a shared value is a whole reply");
        out.drain(..end);
        end
    }

    /// Fails the dispatched commands, whose replies will never arrive.
    pub fn fail_all(&mut self, error: impl Fn() -> Error) {
        while self.commands.pop_front().is_some() {
            self.answer(Err(error()));
        }
    }

    #[inline]
    fn answer(&mut self, result: Ticketed<Place>) {
        let call = self.calls.front_mut().expect("the command's call");
        call.answers.places.push_back(result);
        call.unanswered_count -= 1;
        self.complete_first_if_answered();
    }

    #[inline]
    fn complete_first_if_answered(&mut self) {
        if let Some(call) = self.calls.pop_front_if(|call| call.unanswered_count == 0) {
            // The application's thread may resize the reservation once it has the answers.
            drop(call.reply_reservation);
            call.pending.complete(call.answers);
        }
    }
}

/// Appends `out[start..end]` to `bytes`, and empties that range. All of a large buffer moves without a copy.
#[inline]
fn move_replies(out: &mut Vec<u8>, (start, end): (&mut usize, &mut usize), bytes: &mut Vec<u8>) {
    if (*start, *end) == (0, out.len()) && *end > SESSION_OUTPUT_BYTES_RETAINED && bytes.is_empty()
    {
        (*bytes, *end) = (std::mem::take(out), 0);
    } else {
        bytes.extend_from_slice(&out[*start..*end]);
        *start = *end;
    }
}
