//! Replication acknowledgements, awaited by `WAIT`, `WAITAOF` and writes with durability `all`.
//!
//! A write with durability `all` is proposed and applied like any other. Only its reply is delayed, in order with the
//! other replies of its connection.
//!
//! The leader knows each member's Raft match index. An entry up to that index is on the member's disk if the entry
//! required fsync. Each pending wait on this node is an `AckWaiter`. While there are any, one task polls the leader's
//! replication progress: locally on the leader, otherwise with one RPC at a time, which the leader answers as soon as a
//! waiter's requirement is met (long polling).
//!
//! Invariants
//! - Only replies wait here. Proposing and applying entries, and other connections' replies, are not delayed.
//! - Every waiter has a deadline.
//! - A witness (a member that votes but stores no data) is never waited for.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::channel::oneshot;
use futures::stream::{FuturesUnordered, StreamExt};

use crate::base::limits::{
    ACK_LONG_POLL_MS, ACK_REQUEST_ENTRIES_MAX, LEADER_REQUEST_RETRY_MS, PEER_FSYNC_RETRY_MS,
    WAIT_LONG_POLL_MS,
};
use crate::base::payload::Payload;
use crate::node::raft_status::{RaftRole, RaftStatus};
use crate::raft::{Group, MemberProgress, PeerCall, Transport};
use crate::rt::{self, net};
use crate::storage::log::Log;

use super::rpc;

/// The acknowledgements that a waiter requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AckRequirement {
    /// Every voter has the entry on disk.
    AllVoters,
    /// This many members other than the leader have the entry.
    Followers(u8),
}

/// A log index, and the acknowledgements required for all entries up to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AckTarget {
    pub index: u64,
    pub required: AckRequirement,
}

/// The state of a pending `WAIT` or `WAITAOF`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaWait {
    /// Log index of the connection's last write.
    pub index: u64,
    /// Number of other nodes that must have the write.
    pub replicas: u8,
    /// Set for `WAITAOF`: the write must be on those nodes' disks and on this node's disk.
    pub on_disk: bool,
    /// The deadline, on the monotonic clock.
    pub deadline_ms: u64,
    /// Number of nodes that have acknowledged so far.
    pub ack_count: usize,
    /// When the wait started, this cluster was not replicating from another server with `REPLICAOF`. The wait ends if
    /// the cluster begins to do so.
    pub started_on_primary: bool,
}

/// The outcome of a wait for acknowledgements.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AckOutcome {
    pub is_satisfied: bool,
    /// Number of members other than the leader that have the entry.
    pub follower_acks: usize,
    /// The id of the Raft group whose leader reported this outcome.
    pub group: u16,
}

/// Replication progress as the leader sees it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ReplicationProgress {
    /// The last index synced to the leader's disk.
    synced_index: u64,
    /// For each other member except witnesses: whether it is a voter, and its match index.
    followers: Vec<(bool, Option<u64>)>,
}

struct AckWaiter {
    target: AckTarget,
    /// The highest acknowledgement count so far, reported if the last poll fails.
    follower_acks: usize,
    deadline: Instant,
    sender: oneshot::Sender<AckOutcome>,
}

/// Tracks the pending waits for replication acknowledgements. Owned by the core that runs Raft.
pub struct AckWaiters {
    group: Group,
    log: Rc<dyn Log>,
    transport: Option<Transport>,
    waiters: RefCell<Vec<AckWaiter>>,
    is_polling: Cell<bool>,
    /// This node is the leader and cannot reach some voter.
    has_unreachable_voter: Cell<bool>,
    /// The term in which this node leads, and when that was first observed.
    leader_since: Cell<Option<(u64, Instant)>>,
}

/// A voter that has not responded for this long counts as unreachable.
const VOTER_TIMEOUT: Duration = Duration::from_secs(1);

/// Extra time allowed for the response of a busy leader.
const RESPONSE_GRACE: Duration = Duration::from_millis(200);

impl AckWaiters {
    pub fn new(group: Group, log: Rc<dyn Log>, transport: Option<Transport>) -> AckWaiters {
        AckWaiters {
            group,
            log,
            transport,
            waiters: RefCell::default(),
            is_polling: Cell::new(false),
            has_unreachable_voter: Cell::new(false),
            leader_since: Cell::new(None),
        }
    }

    /// On the leader, records whether any voter has stopped responding. Called about ten times a second.
    pub fn check_voters(&self, raft_status: RaftStatus) {
        let is_leader = matches!(raft_status.role, RaftRole::Leader { .. });
        let now = Instant::now();
        let before = self.leader_since.get();
        let since = match before {
            _ if !is_leader => None,
            Some((term, since)) if term == raft_status.term => Some((term, since)),
            _ => Some((raft_status.term, now)),
        };
        self.leader_since.set(since);
        let missing = since.is_some_and(|(_, since)| {
            let members = self.group.progress().unwrap_or_default();
            let mut voters = members
                .iter()
                .filter(|member| member.is_voter && !member.is_witness);
            // For a voter that never responded, count from when this node became leader.
            voters.any(|member| now - member.last_acked.unwrap_or(since).min(now) > VOTER_TIMEOUT)
        });
        self.has_unreachable_voter.set(missing);
    }

    /// Whether this node is the leader and cannot reach some voter.
    pub fn has_unreachable_voter(&self) -> bool {
        self.has_unreachable_voter.get()
    }

    /// Waits until `target` is reached or `timeout` has passed.
    pub async fn wait(self: &Rc<Self>, target: AckTarget, timeout: Duration) -> AckOutcome {
        let (sender, receiver) = oneshot::channel();
        self.waiters.borrow_mut().push(AckWaiter {
            target,
            follower_acks: 0,
            deadline: Instant::now() + timeout,
            sender,
        });
        if !self.is_polling.replace(true) {
            rt::spawn(self.clone().poll_progress());
        }
        receiver.await.unwrap_or_default()
    }

    /// Waits for the acknowledgements that `WAIT` or `WAITAOF` requires, for about `timeout` at most. Returns the
    /// number of other nodes that acknowledged.
    ///
    /// # Errors
    /// If the local log had to be synced and that failed.
    pub async fn wait_for_replicas(
        self: &Rc<Self>,
        wait: ReplicaWait,
        timeout: Duration,
    ) -> io::Result<usize> {
        if !wait.on_disk {
            let target = AckTarget {
                index: wait.index,
                required: AckRequirement::Followers(wait.replicas),
            };
            return Ok(self.wait(target, timeout).await.follower_acks);
        }
        self.sync_local_log(wait.index).await?;
        Ok(self.sync_peer_logs(&wait, timeout).await)
    }

    /// Makes this node's log durable up to `index`. This node must already have applied that entry.
    ///
    /// # Errors
    /// If the log cannot be synced.
    pub async fn sync_local_log(&self, index: u64) -> io::Result<()> {
        if self.log.synced_index() < index {
            self.log.sync().await?;
        }
        Ok(())
    }

    /// Asks the other nodes to fsync their logs up to `wait.index`. Returns how many did.
    async fn sync_peer_logs(&self, wait: &ReplicaWait, timeout: Duration) -> usize {
        let wanted = usize::from(wait.replicas);
        if wanted == 0 {
            return 0;
        }
        let deadline = Instant::now() + timeout;
        let mut request = BytesMut::new();
        request.put_u8(PeerCall::SyncLog as u8);
        request.put_u64_le(wait.index);
        let request = request.freeze();
        let state = self.group.state();
        let others = state
            .members
            .iter()
            .map(|member_state| &member_state.member);
        let others = others.filter(|member| member.id != state.node_id && !member.is_witness);
        let mut calls: FuturesUnordered<_> = others
            .filter_map(|other| {
                let to = other.address.parse().ok()?;
                Some(self.transport.as_ref()?.call(&to, request.clone()))
            })
            .collect();
        let mut synced = 0;
        while synced < wanted {
            let remaining = deadline.saturating_duration_since(Instant::now());
            match net::with_timeout(remaining, calls.next()).await {
                Some(Some(response)) => {
                    let is_done = response.is_ok_and(|response| rpc::parse_ok(&response).is_some());
                    synced += usize::from(is_done);
                }
                // All peers responded, but too few synced. Pause before the caller retries.
                Some(None) => {
                    rt::sleep(remaining.min(Duration::from_millis(PEER_FSYNC_RETRY_MS))).await;
                    break;
                }
                None => break,
            }
        }
        synced
    }

    /// Serves `PeerCall::SyncLog`: syncs the local log once the requested index is applied.
    pub async fn handle_sync_request(self: Rc<Self>, request: Bytes) -> Bytes {
        let index = request.get(1..).and_then(|mut rest| rest.read_u64());
        let Some(index) = index else {
            return rpc::error("truncated request");
        };
        let deadline = Instant::now() + Duration::from_millis(WAIT_LONG_POLL_MS);
        if let Err(reason) = self.group.wait_applied(index, deadline).await {
            return rpc::error(&reason.to_string());
        }
        if let Err(error) = self.sync_local_log(index).await {
            return rpc::error(&error.to_string());
        }
        rpc::ok()
    }

    /// Polls the leader's replication progress while there are waiters.
    async fn poll_progress(self: Rc<Self>) {
        while let Some(deadline) = self.earliest_deadline() {
            let long_poll = Instant::now() + Duration::from_millis(ACK_LONG_POLL_MS);
            let deadline = deadline.min(long_poll);
            let group = self.group.leader_group_id();
            let progress = if self.group.is_leader() {
                self.wait_for_progress(deadline, || self.waiter_targets())
                    .await
            } else {
                self.query_leader_progress(deadline).await
            };
            let is_known = progress.is_some();
            self.complete_waiters(&progress.unwrap_or_default(), group);
            if !is_known {
                rt::sleep(Duration::from_millis(LEADER_REQUEST_RETRY_MS)).await;
            }
        }
        self.is_polling.set(false);
    }

    fn earliest_deadline(&self) -> Option<Instant> {
        self.waiters.borrow().iter().map(|wait| wait.deadline).min()
    }

    fn waiter_targets(&self) -> Vec<AckTarget> {
        self.waiters
            .borrow()
            .iter()
            .map(|wait| wait.target)
            .collect()
    }

    /// Sends the outcome to each waiter whose requirement is met or whose deadline has passed.
    fn complete_waiters(&self, progress: &ReplicationProgress, group: u16) {
        let now = Instant::now();
        let mut waiters = self.waiters.borrow_mut();
        for mut wait in std::mem::take(&mut *waiters) {
            let mut outcome = progress.evaluate(wait.target);
            wait.follower_acks = wait.follower_acks.max(outcome.follower_acks);
            (outcome.follower_acks, outcome.group) = (wait.follower_acks, group);
            if outcome.is_satisfied || wait.deadline <= now {
                // The receiver may have been dropped.
                let _ = wait.sender.send(outcome);
            } else {
                waiters.push(wait);
            }
        }
    }

    /// On the leader: returns the progress once one of `targets` is reached, or at `deadline`.
    async fn wait_for_progress(
        &self,
        deadline: Instant,
        targets: impl Fn() -> Vec<AckTarget>,
    ) -> Option<ReplicationProgress> {
        let progress = |members: &[MemberProgress]| ReplicationProgress {
            synced_index: self.log.synced_index(),
            followers: members
                .iter()
                .filter(|member| !member.is_witness)
                .map(|member| (member.is_voter, member.matched_index))
                .collect(),
        };
        let enough = |members: &[MemberProgress]| {
            let progress = progress(members);
            targets()
                .into_iter()
                .any(|target| progress.evaluate(target).is_satisfied)
        };
        let members = self.group.wait_for_progress(deadline, enough).await.ok()?;
        Some(progress(&members))
    }

    async fn query_leader_progress(&self, deadline: Instant) -> Option<ReplicationProgress> {
        let leader = self.group.leader()?.address.parse().ok()?;
        let long_poll = deadline.saturating_duration_since(Instant::now());
        let mut request = BytesMut::new();
        request.put_u8(PeerCall::ReplicationProgress as u8);
        request.put_u16_le(long_poll.as_millis() as u16);
        for target in self
            .waiter_targets()
            .into_iter()
            .take(ACK_REQUEST_ENTRIES_MAX)
        {
            request.put_u64_le(target.index);
            request.put_u8(match target.required {
                AckRequirement::AllVoters => u8::MAX,
                AckRequirement::Followers(count) => count,
            });
        }
        let call = self.transport.as_ref()?.call(&leader, request.freeze());
        let response = net::with_timeout(long_poll + RESPONSE_GRACE, call).await?;
        ReplicationProgress::decode(rpc::parse_ok(&response.ok()?)?)
    }

    /// Serves another node's query for replication progress.
    pub async fn handle_progress_query(self: Rc<Self>, mut request: Bytes) -> Bytes {
        let mut decode = || -> Option<(u64, Vec<AckTarget>)> {
            request.advance(1);
            let hold_ms = request.read_u16()?;
            let mut targets = Vec::new();
            while request.has_remaining() && targets.len() < ACK_REQUEST_ENTRIES_MAX {
                let index = request.read_u64()?;
                let required = match request.read_u8()? {
                    u8::MAX => AckRequirement::AllVoters,
                    count => AckRequirement::Followers(count),
                };
                targets.push(AckTarget { index, required });
            }
            Some((u64::from(hold_ms).min(ACK_LONG_POLL_MS), targets))
        };
        let Some((hold_ms, targets)) = decode() else {
            return rpc::error("truncated request");
        };
        let deadline = Instant::now() + Duration::from_millis(hold_ms);
        match self.wait_for_progress(deadline, || targets.clone()).await {
            Some(progress) => progress.encode(),
            None => rpc::not_leader(None),
        }
    }
}

impl ReplicationProgress {
    fn evaluate(&self, target: AckTarget) -> AckOutcome {
        let has_entry = |matched: &Option<u64>| *matched >= Some(target.index);
        let follower_acks = self
            .followers
            .iter()
            .filter(|(_, matched)| has_entry(matched));
        let follower_acks = follower_acks.count();
        let is_satisfied = match target.required {
            AckRequirement::Followers(count) => follower_acks >= usize::from(count),
            AckRequirement::AllVoters => {
                let mut voters = self.followers.iter().filter(|(is_voter, _)| *is_voter);
                self.synced_index >= target.index && voters.all(|(_, matched)| has_entry(matched))
            }
        };
        AckOutcome {
            is_satisfied,
            follower_acks,
            ..AckOutcome::default()
        }
    }

    fn encode(&self) -> Bytes {
        let mut response = BytesMut::from(&rpc::ok()[..]);
        response.put_u64_le(self.synced_index);
        for (is_voter, matched) in &self.followers {
            response.put_u8(u8::from(*is_voter) | u8::from(matched.is_some()) << 1);
            response.put_u64_le(matched.unwrap_or(0));
        }
        response.freeze()
    }

    fn decode(mut response: &[u8]) -> Option<ReplicationProgress> {
        let synced_index = response.read_u64()?;
        let mut followers = Vec::new();
        while !response.is_empty() {
            let flags = response.read_u8()?;
            let matched = response.read_u64()?;
            followers.push((flags & 1 != 0, (flags & 2 != 0).then_some(matched)));
        }
        Some(ReplicationProgress {
            synced_index,
            followers,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_satisfies_only_targets_with_enough_acks() {
        let progress = ReplicationProgress {
            synced_index: 7,
            followers: vec![(true, Some(9)), (true, Some(7)), (false, None)],
        };
        let read = ReplicationProgress::decode(rpc::parse_ok(&progress.encode()).unwrap());
        assert_eq!(read.as_ref(), Some(&progress));
        let find = |index, required| progress.evaluate(AckTarget { index, required });
        for (index, required, is_satisfied, others) in [
            (7, AckRequirement::AllVoters, true, 2),
            (8, AckRequirement::AllVoters, false, 1),
            (8, AckRequirement::Followers(1), true, 1),
            (9, AckRequirement::Followers(2), false, 1),
            (0, AckRequirement::Followers(3), false, 2),
        ] {
            let found = find(index, required);
            assert_eq!(
                (found.is_satisfied, found.follower_acks),
                (is_satisfied, others)
            );
        }
        // `AllVoters` is not satisfied if the leader has not synced the entry, or if no progress is known.
        let unsynced = ReplicationProgress {
            synced_index: 6,
            ..progress
        };
        let target = AckTarget {
            index: 7,
            required: AckRequirement::AllVoters,
        };
        assert!(!unsynced.evaluate(target).is_satisfied);
        assert!(!ReplicationProgress::default().evaluate(target).is_satisfied);
        assert_eq!(ReplicationProgress::decode(&[0; 12]), None);
    }
}
