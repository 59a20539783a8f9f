//! Proposals: through openraft, or on the [fast path](crate::raft::fast_path) of a group's only member.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use openraft::EntryPayload;

use crate::base::error::Unavailable;
use crate::base::limits::{FAST_PATH_ANNOUNCE_ENTRIES, FAST_PATH_LEAD_MAX, PROPOSAL_PART_BYTES};
use crate::raft::proposals::Proposals;
use crate::raft::runtime::JoinError;
use crate::raft::types::{self, Entry, LeaderId, PayloadPart, Proposal, ProposalResponder, Vote};
use crate::storage::log::Log;

use super::Group;
use super::handle::{RaftHandle, Refusal};

impl Group {
    /// Proposes `payload` without waiting.
    ///
    /// After `Ok`, either the applier's `apply` or `on_proposal_failed` is called with `tag`, possibly before this
    /// returns. The tag must be unique among the proposals in flight. Proposals are logged in order. With `sync`, this
    /// node counts towards the commit quorum only once the entry is on its disk. A payload larger than
    /// [`PROPOSAL_PART_BYTES`] is divided over several entries, so that no single disk write or RPC has to carry all of
    /// it.
    ///
    /// # Errors
    /// Nothing was proposed and the applier will not see `tag`. [`Unavailable::Busy`] when too many are in flight,
    /// [`Unavailable::NoLeader`] while leadership is transferred, [`Unavailable::Poisoned`] after a storage failure,
    /// [`Unavailable::Stopping`] during shutdown.
    pub fn propose(&self, tag: u64, payload: Bytes, sync: bool) -> Result<(), Unavailable> {
        self.propose_in_term(self.leadership().term, tag, payload, sync)?;
        self.apply_committed();
        Ok(())
    }

    /// As [`propose`](Group::propose), but the entry is logged in `term` or not at all, and the applier is not called
    /// meanwhile. The caller must call [`apply_committed`](Group::apply_committed) afterwards.
    ///
    /// # Errors
    /// As [`propose`](Group::propose).
    pub fn propose_in_term(
        &self,
        term: u64,
        tag: u64,
        payload: Bytes,
        sync: bool,
    ) -> Result<(), Unavailable> {
        if self.is_stopping.get() {
            return Err(Unavailable::Stopping);
        }
        if self.proposals.is_poisoned() {
            return Err(self.stop_reason());
        }
        if self.vote_state.is_transferring.get() {
            return Err(Unavailable::NoLeader);
        }
        let fast_path = &self.proposals.fast_path;
        if fast_path.is_open_in(term)
            && fast_path.lead() < FAST_PATH_LEAD_MAX
            && payload.len() <= PROPOSAL_PART_BYTES
            && let Some(log) = self.log.upgrade()
        {
            self.append_on_fast_path(&*log, tag, payload, sync);
            return Ok(());
        }
        self.propose_to_openraft(term, tag, payload, sync)
    }

    /// Applies the entries that were committed while they were proposed.
    pub fn apply_committed(&self) {
        apply_committed(&self.raft, &self.proposals);
    }

    fn propose_to_openraft(
        &self,
        term: u64,
        tag: u64,
        mut payload: Bytes,
        sync: bool,
    ) -> Result<(), Unavailable> {
        self.raft.close_fast_path();
        let node_id = *self.raft.node_id();
        let submit = |payload, part, responder| {
            let proposal = Proposal {
                payload,
                sync,
                part,
            };
            let submitted = self
                .raft
                .submit(LeaderId { term, node_id }, proposal, responder);
            submitted.map_err(|refusal| match refusal {
                Refusal::Stopped(fatal) => self.map_fatal(&fatal),
                Refusal::QueueFull => Unavailable::Busy("too many proposals in flight"),
            })
        };
        let (mut fragment, mut last) = (PayloadPart::First, PayloadPart::Whole);
        while payload.len() > PROPOSAL_PART_BYTES {
            submit(payload.split_to(PROPOSAL_PART_BYTES), fragment, None)?;
            (fragment, last) = (PayloadPart::Middle, PayloadPart::Last);
        }
        let responder = ProposalResponder::new(tag, self.proposals.clone());
        submit(payload, last, Some(responder))?;
        self.proposals.fast_path.on_proposed_to_openraft(tag);
        Ok(())
    }

    fn append_on_fast_path(&self, log: &dyn Log, tag: u64, payload: Bytes, sync: bool) {
        self.raft.announce(FAST_PATH_ANNOUNCE_ENTRIES);
        let proposal = Proposal {
            payload,
            sync,
            part: PayloadPart::Whole,
        };
        let fast_path = &self.proposals.fast_path;
        let log_id = fast_path.push(tag, proposal.clone());
        let records = vec![types::entry_to_record(Entry {
            log_id,
            payload: EntryPayload::Normal(proposal),
        })];
        let (raft, proposals) = (self.raft.clone(), self.proposals.clone());
        let (pending_io, weak_log) = (self.pending_io.clone(), self.log.clone());
        let done = move |result: io::Result<()>| {
            proposals.check_append(&result, &weak_log, if sync { log_id.index } else { 0 });
            proposals.fast_path.on_append_done(log_id.index, &result);
            pending_io.complete_append(log_id);
            if result.is_err() {
                raft.close_fast_path();
            } else if !proposals.is_submitting() {
                apply_committed(&raft, &proposals);
            }
        };
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::FastPathCommitsPendingAppend) {
            log.append(records, Box::new(drop));
            return fast_path.on_append_done(log_id.index, &Ok(()));
        }
        let append = AssertUnwindSafe(|| log.append(records, Box::new(done)));
        if let Err(panic) = self.proposals.while_submitting(|| catch_unwind(append)) {
            self.proposals.poison(&JoinError::from_panic(panic));
            self.raft.close_fast_path();
        }
        if !fast_path.is_written(log_id.index) && !self.proposals.is_poisoned() {
            let LeaderId { term, node_id } = log_id.leader_id;
            let vote = Vote::new_committed(term, node_id);
            self.pending_io.register_append(Some(vote), log_id);
        }
    }
}

/// Applies the fast path's written entries.
fn apply_committed(raft: &RaftHandle, proposals: &Proposals) {
    while proposals.fast_path.has_committed_entry() {
        let applier = proposals.applier();
        if !applier.has_capacity() || proposals.is_poisoned() {
            // openraft's state machine task waits for capacity, or reports the failure.
            return raft.close_fast_path();
        }
        let (id, tag, proposal) = proposals.fast_path.take_committed();
        #[cfg(feature = "sim")]
        crate::raft::probe::report(crate::raft::probe::Guarantee::Committed(id.into()));
        proposals.last_complete_entry.set(Some(id));
        let apply = || applier.apply(id.into(), Some(tag), proposal.payload);
        if let Err(panic) = catch_unwind(AssertUnwindSafe(apply)) {
            proposals.poison(&JoinError::from_panic(panic));
            proposals.report_failure(tag, Unavailable::Uncertain);
            return raft.close_fast_path();
        }
    }
}
