//! The sequencer on a follower: when it forwards or proxies its batches to the leader, and what follows from the outcome.

use std::cell::RefMut;
use std::time::Duration;

use crate::base::clock;
use crate::base::error::Unavailable;
use crate::base::limits::LEADER_REQUEST_RETRY_MS;
use crate::node::order::abandoned::AbandonedRequests;
use crate::node::order::forward::{CallPipelining, ForwardCall, ForwardCallResult, Readiness};
use crate::node::order::proxy::{Proxy, must_proxy};
use crate::node::order::remote::{Outcome, RemoteReplies};
use crate::node::raft_status::{RaftRole, RaftStatus};

use super::{Sequencer, SequencerState};

impl Sequencer {
    /// Keeps the abandoned writes from being proposed, forwarded or proxied.
    pub fn abandon(&self, requests: AbandonedRequests) {
        self.state.borrow_mut().queue.abandon(requests);
    }

    pub fn set_call_pipelining(&self, pipelining: CallPipelining) {
        self.state.borrow_mut().forwarder.pipelining = pipelining;
    }

    pub fn allow_sync_notices(&self) {
        self.state.borrow_mut().proposals.allows_sync_notices = true;
    }

    /// Records how long a forward call took, and how much of that the leader needed.
    pub fn record_call_time(&self, call_time: Duration, at_leader: Duration) {
        let timing = &mut self.state.borrow_mut().forwarder.timing;
        timing.record(call_time, at_leader);
    }

    /// Takes the forward call that is ready to be sent.
    pub fn take_forward_call(&self) -> Option<ForwardCall> {
        self.state.borrow_mut().take_forward_call()
    }

    pub fn on_forward_done(&self, call: u64, outcome: Outcome<ForwardCallResult>) {
        self.state
            .borrow_mut()
            .on_forward_done(call, outcome, clock::monotonic_ms());
        self.parker.notify();
    }

    /// The proxy, whose calls the caller sends. It reports their outcomes with [`Sequencer::on_proxy_done`].
    pub fn proxy(&self) -> RefMut<'_, Proxy> {
        RefMut::map(self.state.borrow_mut(), |state| &mut state.proxy)
    }

    pub fn on_proxy_done(&self, call: u64, outcome: Outcome<RemoteReplies>) {
        let now_ms = clock::monotonic_ms();
        self.state.borrow_mut().on_proxy_done(call, outcome, now_ms);
        self.parker.notify();
    }

    /// Returns the leader's id if it is time to ask the leader what is delaying this node's batches.
    pub fn leader_due_for_busy_check(&self) -> Option<u64> {
        let state = &mut *self.state.borrow_mut();
        let (role, now_ms) = (state.raft_status.role, clock::monotonic_ms());
        state
            .timeouts
            .leader_due_for_busy_check(&state.queue, role, now_ms)
    }

    /// Whether this node cannot serve every request, as with a full disk.
    pub fn is_degraded(&self) -> bool {
        self.state.borrow().degraded_reason.is_some()
    }

    /// Records that the leader runs a long script.
    pub fn on_leader_busy(&self) {
        let now_ms = clock::monotonic_ms();
        self.state.borrow_mut().timeouts.on_leader_busy(now_ms);
    }

    /// Records whether the leader, which this node still hears from, has a quorum.
    pub fn on_leader_quorum(&self, has_quorum: bool) {
        let timeouts = &mut self.state.borrow_mut().timeouts;
        match has_quorum {
            true => timeouts.on_quorum(),
            false => timeouts.on_leader_without_quorum(clock::monotonic_ms()),
        }
    }
}

impl SequencerState {
    /// Builds a forward or proxy call from the waiting batches, if a leader is known and the calls in flight allow it.
    pub(super) fn prepare_call_to_leader(&mut self, now_ms: u64) {
        // A witness stores no payloads, so it could never learn a batch's outcome.
        if self.degraded_reason == Some(Unavailable::Witness) {
            return self.fail_all_batches(&Unavailable::Witness);
        }
        let RaftStatus { term, role } = self.raft_status;
        let RaftRole::Follower { leader } = role else {
            return;
        };
        let proxies = must_proxy(role, self.degraded_reason.as_ref());
        let may_send = match proxies {
            true => self.proxy.is_idle(),
            false => !self.is_admission_paused() && self.may_forward(),
        };
        if !may_send {
            return;
        }
        if now_ms < self.schedule.send_after_ms {
            // It retries on the next timer tick at the latest.
            self.schedule.needs_poll = false;
        } else if !proxies {
            self.forwarder.prepare(&mut self.queue, leader, term);
        } else if let Some(empty_call) = self.proxy.prepare(&mut self.queue, leader, term) {
            self.on_proxy_done(empty_call, Outcome::Done(RemoteReplies::default()), now_ms);
        }
    }

    /// Whether a forward call may be sent now. If only its spacing prevents that, schedules the next attempt.
    fn may_forward(&mut self) -> bool {
        let readiness = self.forwarder.readiness(&self.queue);
        if let Readiness::At(at) = readiness
            && self.queue.commands_waiting() > 0
        {
            self.proposals.delay_until(at);
        }
        readiness == Readiness::Now
    }

    pub(super) fn take_forward_call(&mut self) -> Option<ForwardCall> {
        let call = self.forwarder.take_call()?;
        // Batches that did not fit into this call may follow it.
        self.schedule.needs_poll |= call.sequence.is_some() && self.queue.commands_waiting() > 0;
        self.counts.forward_calls += 1;
        Some(call)
    }

    pub(super) fn on_forward_done(
        &mut self,
        call: u64,
        outcome: Outcome<ForwardCallResult>,
        now_ms: u64,
    ) {
        self.forwarder
            .on_done(call, outcome, &mut self.queue, &mut self.output);
        self.schedule.needs_poll = true;
        if outcome != Outcome::Done(ForwardCallResult::Applied) {
            self.schedule.status_polled_ms = 0;
        }
        // Do not repeat a fence at once, because this node may not have applied it yet.
        if !matches!(outcome, Outcome::Done(_)) || self.forwarder.is_fence(call) {
            self.schedule.send_after_ms = now_ms + LEADER_REQUEST_RETRY_MS;
            self.requeue_batches_in_doubt(self.applied.position.term);
        }
    }

    pub(super) fn on_proxy_done(
        &mut self,
        call: u64,
        outcome: Outcome<RemoteReplies>,
        now_ms: u64,
    ) {
        let reason = self.degraded_reason.as_ref();
        let reason = reason.unwrap_or(&Unavailable::Loading);
        let (queue, output) = (&mut self.queue, &mut self.output);
        let Some(has_replied) = self.proxy.finish(call, outcome, reason, queue, output) else {
            return;
        };
        self.schedule.needs_poll = true;
        if !has_replied {
            self.schedule.send_after_ms = now_ms + LEADER_REQUEST_RETRY_MS;
        }
    }
}
