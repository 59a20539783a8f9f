//! Recovery from permanent quorum loss: creates a new Raft group from the disk of one surviving member.
//!
//! The survivor becomes the only voter, under a new node id, through a membership entry appended in a new term. Old
//! members keep addressing the old id and cannot reach it: whatever they still commit is a separate history.
//!
//! The caller decides whether this is safe. Writes acknowledged without this member are lost.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;

use crate::base::limits::{APPLY_READ_BYTES, PROPOSAL_PART_BYTES};
use crate::storage::log::{Log, Position, Record};

use super::applier::{CheckpointMeta, VoteStore};
use super::codec;
use super::group::{Member, append_offline, write_membership};
use super::lineage::{SplitTarget, encode_term, epoch_of, group_of};
use super::types::{
    KIND_FIRST_FRAGMENT, KIND_LAST_FRAGMENT, KIND_MEMBERSHIP, KIND_MIDDLE_FRAGMENT, KIND_NORMAL,
    LeaderId, StoredMembership, Vote,
};

/// The Raft state on one member's disk.
#[derive(Debug, Clone)]
pub struct SurvivorState {
    /// The last entry in the log or the checkpoint; `None` if there never was one.
    pub last_position: Option<Position>,
    /// The last proposed payload, if the log still has it.
    pub last_payload: Option<Bytes>,
    membership: StoredMembership,
    /// The addresses of all nodes that have been members, as far back as the log goes.
    pub addresses: BTreeSet<String>,
}

/// The initial state of a recovered group.
pub struct RecoveryPlan {
    pub group: u16,
    /// The epoch of the recovered group, which distinguishes its history from earlier ones with the same group id (see
    /// `lineage.rs`). Must not be lower than the epoch in the log.
    pub epoch: u32,
    /// The payload of an entry to append after the new membership. It is applied before any client is served.
    pub payload: Option<Bytes>,
}

impl SurvivorState {
    /// Scans the entire log. The group must not be running.
    ///
    /// # Errors
    /// On an I/O error or malformed data.
    pub async fn read(
        log: &dyn Log,
        checkpoint: Option<&CheckpointMeta>,
    ) -> io::Result<SurvivorState> {
        let stored = checkpoint.map(|meta| codec::decode_stored_membership(&meta.membership));
        let mut state = SurvivorState {
            last_position: log.last().max(checkpoint.map(|meta| meta.position)),
            last_payload: None,
            membership: stored.transpose()?.unwrap_or_default(),
            addresses: BTreeSet::new(),
        };
        let nodes = state.membership.nodes();
        state.addresses = nodes.map(|(_, node)| node.addr.to_string()).collect();
        let mut next = log.last_purged().map_or(0, |purged| purged.index + 1);
        let end_index = log.last().map_or(0, |last| last.index + 1);
        while next < end_index {
            let records = log.read(next..end_index, APPLY_READ_BYTES).await?;
            let hole = || io::Error::other(format!("the log has a gap at {next}"));
            next = records.last().ok_or_else(hole)?.position.index + 1;
            for record in records {
                match record.kind {
                    KIND_NORMAL => state.last_payload = Some(record.payload),
                    KIND_MEMBERSHIP => {
                        let log_id = record.position.into();
                        let membership = codec::decode_membership(&record.payload)?;
                        state
                            .addresses
                            .extend(membership.nodes().map(|(_, node)| node.addr.to_string()));
                        // The checkpoint's membership may be newer, if the log ends before the checkpoint.
                        let known = *state.membership.log_id();
                        if known.is_none_or(|known| known < log_id) {
                            state.membership = StoredMembership::new(Some(log_id), membership);
                        }
                    }
                    _ => {}
                }
            }
        }
        Ok(state)
    }

    /// The voters of the last membership.
    pub fn voters(&self) -> Vec<Member> {
        let voters = self.membership.voter_ids().map(|id| {
            let node = self.membership.get_node(&id);
            node.map_or_else(|| Member::new(id, ""), |node| node.to_member(id))
        });
        voters.collect()
    }

    /// The learners, each with the new Raft group that it is about to join in a group split, if any.
    pub fn learners(&self) -> Vec<(Member, Option<SplitTarget>)> {
        let is_learner = |id: u64| self.membership.voter_ids().all(|voter| voter != id);
        let learners = self.membership.nodes().filter(|(id, _)| is_learner(**id));
        learners
            .map(|(id, node)| (node.to_member(*id), node.split_target))
            .collect()
    }

    /// Whether the `present` nodes can elect a leader.
    pub fn is_quorum(&self, present: &BTreeSet<u64>) -> bool {
        let configs = self.membership.get_joint_config();
        let has_majority =
            |config: &BTreeSet<u64>| config.intersection(present).count() > config.len() / 2;
        !configs.is_empty() && configs.iter().all(has_majority)
    }

    /// Makes `member`, which must have a new id, the only voter of a group with all of this node's data. If
    /// interrupted, it can be repeated with another id.
    ///
    /// # Errors
    /// On an I/O error, or if the node's term already belongs to a later group or epoch than that of `plan` (a term
    /// encodes both).
    pub async fn force_new_cluster(
        &self,
        log: &dyn Log,
        votes: &dyn VoteStore,
        member: &Member,
        plan: RecoveryPlan,
    ) -> io::Result<()> {
        if let Some(end) = self.last_position
            && log.last() < Some(end)
        {
            log.purge(end).await?;
        }
        let vote = votes.read().await?;
        let vote = vote.map(|bytes| codec::decode_vote(&bytes)).transpose()?;
        let voted = vote.map_or(0, |vote| vote.leader_id.term);
        let last = self.last_position.map_or(0, |end| end.term).max(voted);
        let term = 1 + encode_term(plan.group, plan.epoch, last);
        if term <= last {
            return Err(io::Error::other(format!(
                "this node has begun to follow group {} in epoch {}: use another one",
                group_of(last),
                epoch_of(last)
            )));
        }
        let position = Position {
            term,
            leader: member.id,
            index: self.last_position.map_or(0, |end| end.index + 1),
        };
        // Persist the same state as a newly elected leader would: a committed vote, and one entry of its term.
        let vote = Vote {
            leader_id: LeaderId {
                term,
                node_id: member.id,
            },
            committed: true,
        };
        votes.save(codec::encode_vote(&vote)).await?;
        write_membership(log, position, std::slice::from_ref(member)).await?;
        match plan.payload {
            Some(payload) => append_payload(log, position, payload).await,
            None => Ok(()),
        }
    }
}

/// Appends `payload` after `position`. A large payload is divided over several entries, as in `Group::propose`.
async fn append_payload(log: &dyn Log, position: Position, payload: Bytes) -> io::Result<()> {
    let count = payload.len().div_ceil(PROPOSAL_PART_BYTES);
    let record = |(index, part): (usize, &[u8])| Record {
        position: Position {
            index: position.index + 1 + index as u64,
            ..position
        },
        kind: match (index == 0, index + 1 == count) {
            (true, true) => KIND_NORMAL,
            (true, false) => KIND_FIRST_FRAGMENT,
            (false, false) => KIND_MIDDLE_FRAGMENT,
            (false, true) => KIND_LAST_FRAGMENT,
        },
        sync: true,
        payload: payload.slice_ref(part),
    };
    append_offline(
        log,
        payload
            .chunks(PROPOSAL_PART_BYTES)
            .enumerate()
            .map(record)
            .collect(),
    )
    .await
}
