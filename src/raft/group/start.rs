//! Starts a Raft group member from its log, vote and checkpoint (Raft snapshot).

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;

use futures::channel::oneshot;
use openraft::errors::{Fatal as RaftFatal, RaftError};
use openraft::{AsyncRuntime, EntryPayload, Raft};

use crate::base::error::Fatal;
use crate::raft::applier::{Applier, VoteStore};
use crate::raft::peers::{ClientFactory, MemberAddresses, RaftTransport};
use crate::raft::proposals::Proposals;
use crate::raft::runtime::Glommio;
use crate::raft::state_machine::StateMachine;
use crate::raft::store::LogStore;
use crate::raft::types::{self, Entry, Membership, Node};
use crate::storage::log::{Log, Position, Record};

use super::confirm_leader::VoterClient;
use super::handle::RaftHandle;
use super::vote_state::VoteState;
use super::{Group, GroupOptions, Member};

impl Group {
    /// Starts this member on the calling executor, in the same task queue as the caller. It reaches other nodes through
    /// `peers`.
    ///
    /// A sole voter starts an election immediately. The applier's state must be that of its checkpoint; the log after
    /// it is applied again before [`wait_leader_and_recovered`](Group::wait_leader_and_recovered) resolves.
    ///
    /// # Errors
    /// [`Fatal::Corrupt`] if the log, vote and checkpoint are inconsistent; [`Fatal::Setup`] if the options are
    /// invalid.
    pub(in crate::raft) async fn start_with(
        options: GroupOptions,
        log: Rc<dyn Log>,
        votes: Rc<dyn VoteStore>,
        applier: Rc<dyn Applier>,
        peers: Rc<dyn RaftTransport>,
    ) -> Result<Group, Fatal> {
        let proposals = Proposals::new(applier.clone());
        let is_witness = options.is_witness;
        let store = LogStore::open(log.clone(), votes, proposals.clone(), is_witness).await;
        let store = store.map_err(|error| corruption_error("the vote", &error))?;
        let empty = check_no_gap_after_checkpoint(&*log, &*applier)?;
        if empty && !options.initial_voters.is_empty() {
            if store.vote().is_some() {
                let what = "the log is empty although this node has voted: its log was lost".into();
                return Err(Fatal::Corrupt { what });
            }
            let first = Position::default();
            let written = write_membership(&*log, first, &options.initial_voters).await;
            written.map_err(|error| Fatal::Setup(format!("cannot write the log: {error}")))?;
        }
        let machine = StateMachine::open(applier.clone(), proposals.clone(), store.clone())
            .map_err(|error| corruption_error("the checkpoint's membership", &error))?;

        let has_voted = store.vote().is_some();
        let term = store.vote().map_or(0, |vote| vote.leader_id.term);
        let vote_state = VoteState::new(&options, has_voted, term);
        let config = options.to_openraft_config(vote_state.is_voting() && !is_witness)?;
        let addresses = MemberAddresses::default();
        let voter_client = VoterClient::new(peers.clone(), addresses.clone(), store.saved_vote());
        let read_lease = store.lease();
        let network = ClientFactory {
            peers,
            addresses: addresses.clone(),
            acks: vote_state.acks.clone(),
            in_sync: vote_state.in_sync.clone(),
            lease: read_lease.clone(),
            heartbeat_timeout: options.lease(),
        };
        let (log, pending_io) = (Rc::downgrade(&log), store.pending_io());
        let raft = Raft::new(options.node_id, config, network, store, machine).await;
        let raft = raft.map_err(|fatal| match fatal {
            RaftError::Fatal(RaftFatal::StorageError(error)) => corruption_error("the log", &error),
            other => Fatal::Setup(format!("cannot start raft: {other}")),
        })?;
        vote_state.in_sync.start(raft.metrics(), log.clone());
        let group = Group {
            raft: RaftHandle::new(raft, proposals.clone()),
            applier,
            proposals,
            log,
            pending_io,
            read_lease,
            is_stopping: Rc::new(Cell::new(false)),
            vote_state,
            voter_client,
        };
        group.restore_split_state().await;
        group.elect_if_sole_voter().await;
        group.spawn_watcher(addresses);
        Ok(group)
    }

    /// Starts an election immediately if this node is the only voter. Otherwise a restarted node neither votes nor
    /// campaigns for a while, since a leader may still rely on a promise that this node gave before its restart.
    async fn elect_if_sole_voter(&self) {
        let id = *self.raft.node_id();
        let is_sole_voter = self.raft.core().with_raft_state(move |state| {
            let effective = state.membership_state.effective();
            effective.voter_ids().eq([id])
        });
        if is_sole_voter.await == Ok(true) {
            self.vote_state.abstain_until.set(None);
            // An error means that openraft has stopped, which the first proposal will report.
            self.raft.core().trigger().elect(false).await.ok();
        } else if let Some(until) = self.vote_state.abstain_until.get() {
            let group = self.clone();
            drop(Glommio::spawn(async move {
                if group.sleep_until(until).await.is_err() {
                    return;
                }
                group.vote_state.abstain_until.set(None);
                group.update_candidacy();
            }));
        }
    }
}

fn corruption_error(what: &str, error: &dyn std::fmt::Display) -> Fatal {
    Fatal::Corrupt {
        what: format!("{what}: {error}"),
    }
}

/// Fails if entries are missing between the checkpoint and the log. Returns whether nothing was ever logged.
fn check_no_gap_after_checkpoint(log: &dyn Log, applier: &dyn Applier) -> Result<bool, Fatal> {
    let checkpoint = applier.checkpoint().map(|meta| meta.position);
    let purged = log.last_purged();
    if purged > checkpoint {
        let what = format!(
            "the log starts after {purged:?}, but the newest checkpoint ends at {checkpoint:?}: the entries \
             between are missing"
        );
        return Err(Fatal::Corrupt { what });
    }
    Ok(log.last().is_none() && purged.is_none() && checkpoint.is_none())
}

/// Writes and syncs the membership entry that starts a group with `voters`. At index 0 it is identical on every voter,
/// so their logs agree.
pub(in crate::raft) async fn write_membership(
    log: &dyn Log,
    position: Position,
    voters: &[Member],
) -> io::Result<()> {
    let ids: BTreeSet<u64> = voters.iter().map(|member| member.id).collect();
    let nodes = voters.iter().map(|member| (member.id, Node::from(member)));
    let nodes: BTreeMap<u64, Node> = nodes.collect();
    let membership = Membership::new(vec![ids], nodes).map_err(io::Error::other)?;
    let entry = Entry {
        log_id: position.into(),
        payload: EntryPayload::Membership(membership),
    };
    append_offline(log, vec![types::entry_to_record(entry)]).await
}

/// Appends to the log of a group that is not running.
pub(in crate::raft) async fn append_offline(log: &dyn Log, records: Vec<Record>) -> io::Result<()> {
    let (done, written) = oneshot::channel();
    let done = move |result| {
        // Cannot fail: the receiver is awaited below.
        let _ = done.send(result);
    };
    log.append(records, Box::new(done));
    written
        .await
        .map_err(|_| io::Error::other("the log dropped the write"))?
}
