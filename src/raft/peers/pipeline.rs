//! Appends in flight: the next one leaves before the last is answered.
//!
//! After every entry, openraft sends an append without entries, which says that the entry is committed. The
//! next entry's append says it too, so this one is held back for that, for [`PEER_COMMIT_WORD_MS`] at most.
//! Under load that halves the number of appends and answers. A node that waits for a commit is told at once.
//!
//! What goes to a witness, and whose answers count, may have to wait for others: see `in_sync`.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::LocalBoxFuture;
use futures::{FutureExt, Stream, StreamExt};
use openraft::AsyncRuntime;
use openraft::errors::RPCError;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, StreamAppendError, StreamAppendResult,
};

use crate::limits::{
    PEER_ANSWERS_HELD, PEER_APPEND_BYTES_IN_FLIGHT, PEER_APPENDS_IN_FLIGHT, PEER_COMMIT_WORD_MS,
};
use crate::raft::runtime::Glommio;
use crate::raft::types::{self, LogId, Types};
use crate::raft::wire;

use super::answered::Sent;
use super::in_sync::Question;
use super::{Answer, Line, Peer, unreachable};

/// The answers to the appends of `input`, in their order. Ends with the input, or behind the first
/// answer that is no success.
pub(super) struct Pipeline<S> {
    line: Line,
    to: Peer,
    /// `None` once it has ended.
    input: Option<S>,
    in_flight: VecDeque<InFlight>,
    bytes_in_flight: usize,
    /// A heartbeat comes alone: its stream says that it holds one item.
    is_heartbeat: bool,
    /// The last entry of what was sent; `None` before anything was.
    sent_last: Option<Option<LogId>>,
    word: Option<CommitWord>,
    /// Entries that a witness is not told of yet, and what is waited for.
    kept_back: Option<(AppendEntriesRequest<Types>, LocalBoxFuture<'static, ()>)>,
    /// Up to where the other side has the log, by answers that do not count yet; and what the first of them
    /// waits for.
    held: VecDeque<Option<LogId>>,
    held_for: Option<LocalBoxFuture<'static, ()>>,
}

/// An append that says nothing but what is committed, and until when it waits for one with entries.
struct CommitWord {
    request: AppendEntriesRequest<Types>,
    due: <Glommio as AsyncRuntime>::Sleep,
}

struct InFlight {
    sent: Sent,
    previous: Option<LogId>,
    last: Option<LogId>,
    bytes: usize,
    answer: Answer<AppendEntriesResponse<Types>>,
}

impl<S: Stream<Item = AppendEntriesRequest<Types>> + Unpin> Pipeline<S> {
    pub(super) fn new(line: Line, to: Peer, input: S) -> Self {
        let is_heartbeat = input.size_hint() == (1, Some(1));
        Pipeline {
            line,
            to,
            input: Some(input),
            in_flight: VecDeque::new(),
            bytes_in_flight: 0,
            is_heartbeat,
            sent_last: None,
            word: None,
            kept_back: None,
            held: VecDeque::new(),
            held_for: None,
        }
    }

    fn has_room(&self) -> bool {
        self.in_flight.len() < PEER_APPENDS_IN_FLIGHT
            && self.bytes_in_flight < PEER_APPEND_BYTES_IN_FLIGHT
            && self.kept_back.is_none()
            && self.held.len() < PEER_ANSWERS_HELD
    }

    /// Whether the other side learns nothing from `request` but what is committed, and can wait for
    /// that.
    fn can_wait(&self, request: &AppendEntriesRequest<Types>) -> bool {
        let is_word = request.entries.is_empty() && self.sent_last == Some(request.prev_log_id);
        is_word && !self.line.peers.awaits_commits(self.to.id)
    }

    fn take(&mut self, mut request: AppendEntriesRequest<Types>) {
        if request.entries.is_empty() && request.prev_log_id < request.leader_commit {
            // The next entries were purged, and the input would repeat this request for ever.
            // openraft switches to its current plan for this peer only when the stream ends.
            self.input = None;
            return self.begin(request);
        }
        if self.line.is_witness
            && let Some(last) = request.entries.last()
        {
            let index = last.log_id.index;
            request.entries.iter_mut().for_each(types::without_data);
            self.kept_back = Some((request, self.wait(Question::MayBeTold, index)));
            return;
        }
        if !self.can_wait(&request) {
            return self.begin(request);
        }
        match &mut self.word {
            Some(word) => word.request = request,
            None => {
                let due = Glommio::sleep(Duration::from_millis(PEER_COMMIT_WORD_MS));
                self.word = Some(CommitWord { request, due });
            }
        }
    }

    fn wait(&self, question: Question, index: u64) -> LocalBoxFuture<'static, ()> {
        let (in_sync, peers) = (&self.line.in_sync, self.line.peers.clone());
        in_sync.wait(question, index, peers)
    }

    /// Takes what is to be sent, as far as there is room.
    fn poll_input(&mut self, context: &mut Context<'_>) {
        loop {
            if let Some((_, waits)) = &mut self.kept_back {
                match waits.poll_unpin(context) {
                    Poll::Ready(()) => {}
                    Poll::Pending => return,
                }
            }
            if let Some((request, _)) = self.kept_back.take() {
                self.begin(request);
            }
            let has_room = self.has_room();
            let Some(input) = self.input.as_mut().filter(|_| has_room) else {
                return;
            };
            match input.poll_next_unpin(context) {
                Poll::Ready(Some(request)) => self.take(request),
                Poll::Ready(None) => {
                    self.input = None;
                    self.begin_word();
                }
                Poll::Pending => return,
            }
        }
    }

    /// The first answer that was held and counts by now.
    fn poll_held(&mut self, context: &mut Context<'_>) -> Poll<Option<LogId>> {
        let Some(first) = self.held.front().copied() else {
            return Poll::Pending;
        };
        if let Some(index) = first.map(|id| id.index) {
            let question = Question::Counts(self.to.id);
            let waits = self.held_for.take();
            let mut waits = waits.unwrap_or_else(|| self.wait(question, index));
            if waits.poll_unpin(context).is_pending() {
                self.held_for = Some(waits);
                return Poll::Pending;
            }
        }
        self.held.pop_front();
        Poll::Ready(first)
    }

    /// Sends the word that was kept back, where nothing came that brings it.
    fn begin_word(&mut self) {
        if let Some(word) = self.word.take() {
            self.begin(word.request);
        }
    }

    fn begin(&mut self, request: AppendEntriesRequest<Types>) {
        // What is committed by now is said here, too.
        self.word = None;
        let sent = self.line.answered.count();
        let previous = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id);
        let bytes = request.entries.iter().map(wire::entry_bytes).sum();
        let answer = match self.is_heartbeat && request.entries.is_empty() {
            true => self.line.peers.heartbeat(&self.to, request),
            false => self.line.peers.append(&self.to, request),
        };
        let last = last.or(previous);
        self.sent_last = Some(last);
        self.bytes_in_flight += bytes;
        self.in_flight.push_back(InFlight {
            sent,
            previous,
            last,
            bytes,
            answer,
        });
    }
}

impl<S: Stream<Item = AppendEntriesRequest<Types>> + Unpin> Stream for Pipeline<S> {
    type Item = Result<StreamAppendResult<Types>, RPCError<Types>>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        loop {
            this.poll_input(context);
            if let Some(word) = &mut this.word
                && word.due.poll_unpin(context).is_ready()
            {
                this.begin_word();
            }
            if let Poll::Ready(last) = this.poll_held(context) {
                return Poll::Ready(Some(Ok(Ok(last))));
            }
            let Some(first) = this.in_flight.front_mut() else {
                let is_over = this.input.is_none() && this.held.is_empty();
                return match is_over && this.kept_back.is_none() {
                    false => Poll::Pending,
                    true => Poll::Ready(None),
                };
            };
            let Poll::Ready(answer) = first.answer.poll_unpin(context) else {
                return Poll::Pending;
            };
            let (sent, previous, last) = (first.sent, first.previous, first.last);
            this.bytes_in_flight -= first.bytes;
            this.in_flight.pop_front();
            let result = match answer {
                Ok(answer) => outcome(answer, previous, last),
                Err(error) => Err(unreachable(error)),
            };
            match result {
                Ok(Ok(last)) => {
                    this.line.answered.note(this.to.id, sent);
                    this.line.in_sync.note(this.to.id);
                    let counts = this.is_heartbeat || !this.line.in_sync.has_zones();
                    if counts && this.held.is_empty() {
                        return Poll::Ready(Some(Ok(Ok(last))));
                    }
                    this.held.push_back(last);
                }
                other => {
                    // What follows was made in the belief that this one would do.
                    this.input = None;
                    this.in_flight.clear();
                    this.word = None;
                    this.kept_back = None;
                    this.held.clear();
                    this.held_for = None;
                    return Poll::Ready(Some(other));
                }
            }
        }
    }
}

fn outcome(
    answer: AppendEntriesResponse<Types>,
    previous: Option<LogId>,
    last: Option<LogId>,
) -> Result<StreamAppendResult<Types>, RPCError<Types>> {
    match (answer, previous) {
        (AppendEntriesResponse::Success, _) => Ok(Ok(last)),
        (AppendEntriesResponse::PartialSuccess(upto), _) if upto >= previous && upto <= last => {
            Ok(Ok(upto))
        }
        (AppendEntriesResponse::Conflict, Some(previous)) => {
            Ok(Err(StreamAppendError::Conflict(previous)))
        }
        (AppendEntriesResponse::HigherVote(vote), _) => {
            Ok(Err(StreamAppendError::HigherVote(vote)))
        }
        // Nothing precedes the first entry, so nothing can conflict with it.
        (AppendEntriesResponse::Conflict | AppendEntriesResponse::PartialSuccess(_), _) => {
            let text = "the reply does not match the request";
            Err(unreachable(std::io::Error::other(text)))
        }
    }
}

#[cfg(test)]
#[path = "pipeline_tests.rs"]
mod tests;
