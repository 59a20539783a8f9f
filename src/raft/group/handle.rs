//! The handle to openraft. It keeps requests from overtaking the entries of the [fast path](crate::raft::fast_path).

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use openraft::Raft;
use openraft::errors::{Fatal as RaftFatal, ForwardToLeader};
use openraft::metrics::{RaftMetrics, RaftServerMetrics, Wait};
use openraft::raft::RuntimeConfigHandle;
use openraft::type_config::alias::WatchReceiverOf;

use crate::base::error::Unavailable;
use crate::raft::proposals::Proposals;
use crate::raft::state_machine::StateMachine;
use crate::raft::types::{LeaderId, PayloadPart, Proposal, ProposalResponder, TypeConfig};
use crate::rt;

/// Why openraft did not take a proposal.
pub(super) enum Refusal {
    QueueFull,
    Stopped(RaftFatal<TypeConfig>),
}

#[derive(Clone)]
pub(in crate::raft) struct RaftHandle {
    raft: Raft<TypeConfig, StateMachine>,
    proposals: Rc<Proposals>,
}

impl RaftHandle {
    pub(super) fn new(raft: Raft<TypeConfig, StateMachine>, proposals: Rc<Proposals>) -> Self {
        RaftHandle { raft, proposals }
    }

    /// For a request to openraft's core task. The caller must send it without awaiting anything else first.
    pub(in crate::raft) fn core(&self) -> &Raft<TypeConfig, StateMachine> {
        self.close_fast_path();
        &self.raft
    }

    /// Tells openraft of all entries of the fast path. Later proposals go through openraft, until the path reopens.
    pub(super) fn close_fast_path(&self) {
        self.announce(1);
        for (tag, proposal) in self.proposals.fast_path.close() {
            let responder = ProposalResponder::new(tag, self.proposals.clone());
            if !self.submit_appended(proposal, Some(responder)) {
                let proposals = self.proposals.clone();
                rt::spawn(async move {
                    // The proposer may be the caller, and must not be re-entered.
                    rt::yield_now().await;
                    proposals.report_failure(tag, Unavailable::Uncertain);
                });
            }
        }
    }

    /// Tells openraft of the entries that the fast path has applied, if there are at least `count_min`.
    pub(super) fn announce(&self, count_min: u64) {
        for _ in 0..self.proposals.fast_path.take_announcements(count_min) {
            let placeholder = Proposal {
                payload: Bytes::new(),
                sync: false,
                part: PayloadPart::Whole,
            };
            self.submit_appended(placeholder, None);
        }
    }

    /// Submits an entry that the fast path has appended. Returns false if openraft has stopped.
    fn submit_appended(&self, proposal: Proposal, responder: Option<ProposalResponder>) -> bool {
        match self.submit(self.proposals.fast_path.leader(), proposal, responder) {
            Ok(()) => true,
            Err(Refusal::Stopped(_)) => false,
            Err(Refusal::QueueFull) => unreachable!("the fast path's lead fits into the queue"),
        }
    }

    /// Puts one entry into the queue of openraft's core task. If that fails, `responder` reports nothing.
    pub(super) fn submit(
        &self,
        leader: LeaderId,
        proposal: Proposal,
        responder: Option<ProposalResponder>,
    ) -> Result<(), Refusal> {
        // The future only queues the proposal: it is ready at its first poll, or the queue is full.
        let submitted = self.proposals.while_submitting(|| {
            let mut write = self.raft.write(proposal).with_leader(leader);
            if let Some(responder) = responder {
                write = write.responder(responder);
            }
            write.into_future().now_or_never()
        });
        submitted
            .ok_or(Refusal::QueueFull)?
            .map_err(Refusal::Stopped)
    }

    /// The last, committed and applied indexes in these metrics lag behind the fast path's.
    pub(in crate::raft) fn metrics(&self) -> WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>> {
        self.raft.metrics()
    }

    pub(in crate::raft) fn server_metrics(
        &self,
    ) -> WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>> {
        self.raft.server_metrics()
    }

    /// Waits for a condition on the [`metrics`](Self::metrics).
    pub(in crate::raft) fn wait(&self, timeout: Option<Duration>) -> Wait<TypeConfig> {
        self.raft.wait(timeout)
    }

    pub(in crate::raft) fn node_id(&self) -> &u64 {
        self.raft.node_id()
    }

    pub(super) fn is_leader(&self) -> bool {
        self.raft.is_leader()
    }

    pub(super) fn require_leader(&self) -> Result<(), ForwardToLeader<TypeConfig>> {
        self.raft.as_leader().map(drop)
    }

    pub(in crate::raft) fn runtime_config(&self) -> RuntimeConfigHandle<'_, TypeConfig> {
        self.raft.runtime_config()
    }
}
