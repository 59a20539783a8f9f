//! Pipelined replication: sends the next append (AppendEntries request) before the previous one is acknowledged.
//!
//! After each commit, openraft sends a *commit notice*: an empty append with the new commit index. The next entry's
//! append carries that index too, so the notice is delayed for up to [`PEER_COMMIT_DELAY_MS`]. Under load that halves
//! the number of messages. A node that waits for a commit gets the notice immediately.
//!
//! Two things may be held back until other voters have the entry (see `in_sync`): an append to a *witness*, which is a
//! voter that stores no data, and an ack from a follower in the leader's zone (failure domain).

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{FutureExt, Stream, StreamExt};
use openraft::AsyncRuntime;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};

use crate::base::limits::{
    PEER_APPEND_BYTES_IN_FLIGHT, PEER_APPENDS_IN_FLIGHT, PEER_COMMIT_DELAY_MS,
    PEER_HELD_RESPONSES_MAX, WITNESS_PROBE_AFTER_MS,
};
use crate::raft::runtime::Glommio;
use crate::raft::types::{self, AppendResponse, LogId, TypeConfig, Vote};
use crate::raft::wire;

use super::acks::SentAppend;
use super::in_sync::{ConditionFuture, EntryCondition};
use super::{Peer, PeerContext, RpcFuture, unreachable_error};

/// The stream of responses to the appends of `input`, in order. It ends once the input has ended and all responses are
/// returned, or after the first failure.
pub(super) struct Pipeline<S> {
    peer_context: PeerContext,
    target: Peer,
    /// The appends to send; `None` once the input stream has ended.
    input: Option<S>,
    /// Whether the input may be in the middle of a read. It then holds a lock for which openraft's purges wait, so it is
    /// polled even if the pipeline has filled up since.
    is_input_pending: bool,
    in_flight: VecDeque<InFlightAppend>,
    bytes_in_flight: usize,
    /// Set if this pipeline carries a heartbeat, which openraft passes as an input stream of exactly one item. openraft
    /// sends no further heartbeat until this one has ended, and a follower may hold it for as long as its disk stalls.
    heartbeat_timeout: Option<Duration>,
    /// The log id at which the last sent append ended; the outer `None` means that no append was sent yet.
    last_sent_id: Option<Option<LogId>>,
    delayed_commit_notice: Option<CommitNotice>,
    /// An append that must not be sent to a witness yet, and a future that resolves once it may be sent.
    deferred_append: Option<(AppendEntriesRequest<TypeConfig>, ConditionFuture)>,
    /// The acks that are withheld from openraft until a voter in another zone has the entry: the leader's vote, and
    /// the entry.
    withheld_acks: VecDeque<(Vote, Option<LogId>)>,
    /// Resolves when the first withheld ack may be reported to openraft.
    first_ack_releasable: Option<ConditionFuture>,
}

/// A delayed append that carries only the commit index, and the timer that ends the delay.
struct CommitNotice {
    request: AppendEntriesRequest<TypeConfig>,
    timer: <Glommio as AsyncRuntime>::Sleep,
}

struct InFlightAppend {
    sent: SentAppend,
    vote: Vote,
    prev_log_id: Option<LogId>,
    last_log_id: Option<LogId>,
    bytes: usize,
    response: RpcFuture<AppendResponse>,
}

impl<S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin> Pipeline<S> {
    pub(super) fn new(peer: PeerContext, to: Peer, input: S, timeout: Duration) -> Self {
        let is_heartbeat = input.size_hint() == (1, Some(1));
        Pipeline {
            peer_context: peer,
            target: to,
            input: Some(input),
            is_input_pending: false,
            in_flight: VecDeque::new(),
            bytes_in_flight: 0,
            heartbeat_timeout: is_heartbeat.then_some(timeout),
            last_sent_id: None,
            delayed_commit_notice: None,
            deferred_append: None,
            withheld_acks: VecDeque::new(),
            first_ack_releasable: None,
        }
    }

    fn has_capacity(&self) -> bool {
        self.in_flight.len() < PEER_APPENDS_IN_FLIGHT
            && self.bytes_in_flight < PEER_APPEND_BYTES_IN_FLIGHT
            && self.deferred_append.is_none()
            && self.withheld_acks.len() < PEER_HELD_RESPONSES_MAX
    }

    /// Whether `request` is a commit notice that the peer does not need immediately.
    fn is_delayable_commit_notice(&self, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        let is_notice =
            request.entries.is_empty() && self.last_sent_id == Some(request.prev_log_id);
        is_notice
            && !self
                .peer_context
                .peers
                .may_be_waiting_for_commit(self.target.id)
    }

    fn send_or_defer(&mut self, mut request: AppendEntriesRequest<TypeConfig>) {
        if self.peer_context.is_witness
            && let Some(last) = request.entries.last()
        {
            let index = last.log_id.index;
            request.entries.iter_mut().for_each(types::strip_payload);
            let gate =
                self.wait_for_condition(EntryCondition::MaySendToWitness, request.vote, index);
            self.deferred_append = Some((request, self.probe_while_waiting(gate)));
            return;
        }
        if !self.is_delayable_commit_notice(&request) {
            return self.send(request);
        }
        match &mut self.delayed_commit_notice {
            Some(notice) => notice.request = request,
            None => {
                let timer = Glommio::sleep(Duration::from_millis(PEER_COMMIT_DELAY_MS));
                self.delayed_commit_notice = Some(CommitNotice { request, timer });
            }
        }
    }

    /// Queues a probe for the witness if `gate` takes long. A data voter may lack the entry because this node cannot
    /// send large packets. The witness must not get ahead of that voter then, or neither node could lead.
    fn probe_while_waiting(&self, mut gate: ConditionFuture) -> ConditionFuture {
        let (peers, witness) = (self.peer_context.peers.clone(), self.target.clone());
        Box::pin(async move {
            let delay = Duration::from_millis(WITNESS_PROBE_AFTER_MS);
            if let Ok(result) = Glommio::timeout(delay, &mut gate).await {
                return result;
            }
            peers.queue_probe(&witness);
            gate.await
        })
    }

    fn wait_for_condition(
        &self,
        condition: EntryCondition,
        vote: Vote,
        index: u64,
    ) -> ConditionFuture {
        let (in_sync, peers) = (&self.peer_context.in_sync, self.peer_context.peers.clone());
        in_sync.wait_for_condition(condition, vote, index, peers)
    }

    /// Takes requests from the input while the pipeline has capacity.
    ///
    /// # Errors
    /// If a deferred append can never be sent.
    fn poll_input(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        loop {
            if let Some((_, gate)) = &mut self.deferred_append
                && gate.poll_unpin(context)?.is_pending()
            {
                return Ok(());
            }
            if let Some((request, _)) = self.deferred_append.take() {
                self.send(request);
            }
            let may_poll = self.is_input_pending || self.has_capacity();
            let Some(input) = self.input.as_mut().filter(|_| may_poll) else {
                return Ok(());
            };
            let next = input.poll_next_unpin(context);
            self.is_input_pending = next.is_pending();
            match next {
                Poll::Ready(Some(request)) => self.send_or_defer(request),
                Poll::Ready(None) => {
                    self.input = None;
                    self.flush_commit_notice();
                }
                Poll::Pending => return Ok(()),
            }
        }
    }

    /// Removes and returns the first withheld ack, once it may count toward committing its entry.
    ///
    /// # Errors
    /// If it can never count.
    fn poll_withheld_acks(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Option<LogId>>> {
        let Some((vote, first)) = self.withheld_acks.front().copied() else {
            return Poll::Pending;
        };
        if let Some(index) = first.map(|id| id.index) {
            let condition = EntryCondition::MayCountAckOfVoter(self.target.id);
            let gate = self.first_ack_releasable.take();
            let mut gate = gate.unwrap_or_else(|| self.wait_for_condition(condition, vote, index));
            if gate.poll_unpin(context)?.is_pending() {
                self.first_ack_releasable = Some(gate);
                return Poll::Pending;
            }
        }
        self.withheld_acks.pop_front();
        Poll::Ready(Ok(first))
    }

    /// Ends the stream with `failure`, because all later requests assumed that the failed one would succeed.
    fn end_with<T>(&mut self, failure: T) -> Poll<Option<T>> {
        self.input = None;
        self.in_flight.clear();
        self.delayed_commit_notice = None;
        self.deferred_append = None;
        self.withheld_acks.clear();
        self.first_ack_releasable = None;
        Poll::Ready(Some(failure))
    }

    /// Sends the delayed commit notice, if no append has replaced it.
    fn flush_commit_notice(&mut self) {
        if let Some(notice) = self.delayed_commit_notice.take() {
            self.send(notice.request);
        }
    }

    fn send(&mut self, request: AppendEntriesRequest<TypeConfig>) {
        // This request carries the current commit index too.
        self.delayed_commit_notice = None;
        self.peer_context.lease.expose(request.leader_commit);
        let sent = self.peer_context.acks.record_send();
        let vote = request.vote;
        let prev_log_id = request.prev_log_id;
        let last_log_id = request.entries.last().map(|entry| entry.log_id);
        let bytes = request.entries.iter().map(wire::entry_bytes).sum();
        let peers = &self.peer_context.peers;
        let response = match self.heartbeat_timeout {
            Some(timeout) if request.entries.is_empty() => {
                let response = Glommio::timeout(timeout, peers.heartbeat(&self.target, request));
                let timed_out = |_| Err(io::ErrorKind::TimedOut.into());
                Box::pin(response.map(move |response| response.unwrap_or_else(timed_out)))
            }
            _ => {
                if self.peer_context.in_sync.start_probe(self.target.id, vote) {
                    peers.queue_probe(&self.target);
                }
                peers.append(&self.target, request)
            }
        };
        let last_log_id = last_log_id.or(prev_log_id);
        self.last_sent_id = Some(last_log_id);
        self.bytes_in_flight += bytes;
        self.in_flight.push_back(InFlightAppend {
            sent,
            vote,
            prev_log_id,
            last_log_id,
            bytes,
            response,
        });
    }
}

impl<S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin> Stream for Pipeline<S> {
    type Item = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        loop {
            if let Err(error) = this.poll_input(context) {
                return this.end_with(Err(unreachable_error(error)));
            }
            if let Some(notice) = &mut this.delayed_commit_notice
                && notice.timer.poll_unpin(context).is_ready()
            {
                this.flush_commit_notice();
            }
            match this.poll_withheld_acks(context) {
                Poll::Ready(Ok(last)) => return Poll::Ready(Some(Ok(Ok(last)))),
                Poll::Ready(Err(error)) => return this.end_with(Err(unreachable_error(error))),
                Poll::Pending => {}
            }
            let Some(first) = this.in_flight.front_mut() else {
                let is_over = this.input.is_none() && this.withheld_acks.is_empty();
                return match is_over && this.deferred_append.is_none() {
                    false => Poll::Pending,
                    true => Poll::Ready(None),
                };
            };
            let Poll::Ready(response) = first.response.poll_unpin(context) else {
                return Poll::Pending;
            };
            let (sent, previous, last) = (first.sent, first.prev_log_id, first.last_log_id);
            let vote = first.vote;
            this.bytes_in_flight -= first.bytes;
            this.in_flight.pop_front();
            let result = match response {
                Ok(response) => to_append_result(response, previous, last),
                Err(error) => Err(unreachable_error(error)),
            };
            match result {
                Ok(Ok(last)) => {
                    this.peer_context.acks.record_ack(this.target.id, sent);
                    this.peer_context.in_sync.record_response(this.target.id);
                    let counts = this.heartbeat_timeout.is_some()
                        || !this.peer_context.in_sync.spans_multiple_zones();
                    if counts && this.withheld_acks.is_empty() {
                        return Poll::Ready(Some(Ok(Ok(last))));
                    }
                    this.withheld_acks.push_back((vote, last));
                }
                failure => return this.end_with(failure),
            }
        }
    }
}

pub(super) fn to_append_result(
    response: AppendResponse,
    previous: Option<LogId>,
    last: Option<LogId>,
) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
    match (response, previous) {
        (AppendResponse::Success, _) => Ok(Ok(last)),
        (AppendResponse::PartialSuccess(upto), _) if upto >= previous && upto <= last => {
            Ok(Ok(upto))
        }
        (AppendResponse::Conflict, Some(previous)) => Ok(Err(AppendError::Conflict {
            log_id: previous,
            hint: None,
        })),
        (AppendResponse::HigherVote(vote), _) => Ok(Err(AppendError::HigherVote(vote))),
        // An invalid response: a conflict although the request had no `prev_log_id`, or an ack outside the range that
        // was sent.
        (AppendResponse::Conflict | AppendResponse::PartialSuccess(_), _) => {
            let text = "the reply does not match the request";
            Err(unreachable_error(io::Error::other(text)))
        }
    }
}

#[cfg(test)]
#[path = "pipeline_tests.rs"]
mod tests;
