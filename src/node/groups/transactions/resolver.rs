//! A leader's background work for transactions over several groups. It follows from the catalog alone, so a new leader
//! resumes it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{LocalBoxFuture, Shared, join_all};

use crate::base::clock;
use crate::base::config::Durability;
use crate::base::limits::{
    ABORT_RETENTION_MS, DECISION_CLEANUP_COUNT, DECISION_CLEANUP_MS, LOCK_WARNING_MS,
    RESOLVED_REPLY_RETENTION_MS,
};
use crate::base::slot_set::SlotSet;
use crate::catalog::{Attempt, AttemptId, Decision, GroupPosition};
use crate::command::cross_group::{FORGET_ID, LIST_LOCKS_ID, RESOLVE_ID};
use crate::net::resp::Protocol;
use crate::net::resp::owned::Reply;
use crate::node::groups::leader_calls::{LeaderCalls, LeaderRequest, Request};
use crate::node::groups::local_node::LocalNode;
use crate::node::groups::task_lock::TaskLock;
use crate::node::order::remote::{RemoteRequest, decode_replies};
use crate::rt;

use super::Locks;
use super::coordinator::{Verdict, encode_finish};

type FinishReply = Shared<LocalBoxFuture<'static, Option<Bytes>>>;

#[derive(Default)]
struct ResolverState {
    /// When this leader first saw each lock, on the monotonic clock.
    locks_seen_ms: BTreeMap<AttemptId, u64>,
    /// One for each decider, so that a group that is down holds up no other.
    task_locks: BTreeMap<u16, TaskLock>,
    /// The replies to the parts that this leader has run without their coordinator, which may only be slow. Each has the
    /// time at which it is dropped.
    replies: BTreeMap<AttemptId, (u64, FinishReply)>,
    /// The deciders whose silence has been logged.
    reported_deciders: BTreeSet<u16>,
    cleanup_lock: TaskLock,
    last_cleanup_ms: u64,
}

pub struct Resolver {
    node: Rc<LocalNode>,
    leader_calls: Rc<LeaderCalls>,
    locks: Rc<Locks>,
    state: RefCell<ResolverState>,
}

impl Resolver {
    pub fn new(
        node: &Rc<LocalNode>,
        leader_calls: &Rc<LeaderCalls>,
        locks: &Rc<Locks>,
    ) -> Rc<Resolver> {
        Rc::new(Resolver {
            node: node.clone(),
            leader_calls: leader_calls.clone(),
            locks: locks.clone(),
            state: RefCell::default(),
        })
    }

    /// Called about ten times a second.
    pub fn tick_transactions(self: &Rc<Self>) {
        let now_ms = clock::monotonic_ms();
        self.state
            .borrow_mut()
            .replies
            .retain(|_, (until_ms, _)| now_ms < *until_ms);
        // A new group's catalog is its parent's until it has applied the fork.
        if !self.node.is_leader_with_quorum()
            || self.node.catalog().group_id() != self.node.group().id()
        {
            self.state.borrow_mut().locks_seen_ms.clear();
            return self.locks.tick(None, now_ms);
        }
        let (overdue, slots) = self.find_overdue_locks(now_ms);
        self.locks.tick(slots, now_ms);
        for (decider, attempts) in overdue {
            let guard = self
                .state
                .borrow_mut()
                .task_locks
                .entry(decider)
                .or_default()
                .try_lock();
            if let Some(guard) = guard {
                let resolver = self.clone();
                rt::spawn(async move {
                    resolver.resolve(decider, &attempts).await;
                    drop(guard);
                });
            }
        }
        self.clean_up_decisions_when_due(now_ms);
    }

    /// On the leader: the groups whose silence keeps slots of this group locked.
    pub fn silent_lock_holders(&self) -> Vec<u16> {
        let deciders = &self.state.borrow().reported_deciders;
        deciders
            .iter()
            .copied()
            .filter(|_| self.node.is_leader_with_quorum())
            .collect()
    }

    /// The attempts whose locks have timed out, by decider, and their slots.
    fn find_overdue_locks(&self, now_ms: u64) -> (BTreeMap<u16, Vec<Attempt>>, Option<SlotSet>) {
        let (catalog, mut resolver) = (self.node.catalog(), self.state.borrow_mut());
        let (mut overdue, mut slots): (BTreeMap<u16, Vec<Attempt>>, Option<SlotSet>) =
            Default::default();
        let seen_before = std::mem::take(&mut resolver.locks_seen_ms);
        for lock in catalog.locks() {
            let Attempt {
                id,
                decider,
                timeout_ms,
                ..
            } = lock.attempt;
            let seen_ms = seen_before.get(&id).copied().unwrap_or(now_ms);
            resolver.locks_seen_ms.insert(id, seen_ms);
            if now_ms >= seen_ms + timeout_ms + LOCK_WARNING_MS
                && !lock.attempt.is_hold()
                && resolver.reported_deciders.insert(decider)
            {
                tracing::warn!(
                    "group {decider} does not respond: the slots that its transactions have locked here are unavailable until it does"
                );
            }
            if now_ms >= seen_ms + timeout_ms {
                slots = Some(slots.map_or(lock.slots.clone(), |slots| slots.union(&lock.slots)));
                overdue.entry(decider).or_default().push(lock.attempt);
            }
        }
        resolver
            .reported_deciders
            .retain(|decider| overdue.contains_key(decider));
        (overdue, slots)
    }

    async fn fetch_string(self: &Rc<Self>, group: u16, request: Request) -> Option<Vec<u8>> {
        match self.leader_calls.call_leader(group, &request).await {
            Ok(Reply::Bytes(string)) => Some(string),
            _ => None,
        }
    }

    async fn resolve(self: &Rc<Self>, decider: u16, attempts: &[Attempt]) {
        let request = Request::new(RESOLVE_ID, attempts.iter().map(Attempt::to_bytes).collect());
        // A group retires only once all its commits are confirmed.
        let are_aborted = self.node.is_retired(decider) || attempts.iter().all(Attempt::is_hold);
        let outcomes = match are_aborted {
            true => vec![0; attempts.len()],
            #[cfg(feature = "sim")]
            false if rt::sim::has_bug(rt::sim::Bug::UnlockWithoutDecision) => {
                vec![0; attempts.len()]
            }
            false => self
                .fetch_string(decider, request)
                .await
                .unwrap_or_default(),
        };
        let mut decision = None;
        if outcomes.contains(&1) {
            let Ok(position) = self.leader_calls.fetch_position(decider).await else {
                return;
            };
            decision = position;
        }
        let finish = |(index, attempt): (usize, &Attempt)| match outcomes.get(index) {
            Some(1) => Some(self.finish_locally(attempt, Verdict::Commit(decision))),
            None if !attempt.is_revocable => None,
            _ => Some(self.finish_locally(attempt, Verdict::Abort)),
        };
        let finished = attempts.iter().enumerate().filter_map(finish);
        self.node.unless_stopped(join_all(finished)).await;
    }

    fn finish_locally(&self, attempt: &Attempt, verdict: Verdict) -> FinishReply {
        let (command, mut request) = (
            encode_finish(attempt, verdict),
            RemoteRequest::with_durability(Durability::High),
        );
        request.push(
            &command,
            false,
            if attempt.is_resp3 {
                Protocol::Resp3
            } else {
                Protocol::Resp2
            },
        );
        let submitted = self
            .node
            .rpc()
            .sequencer
            .submit_proxied_request(request.to_bytes(), None);
        let reply = async { decode_replies(submitted?.await.ok()??)?.replies.pop() }
            .boxed_local()
            .shared();
        if matches!(verdict, Verdict::Commit(_)) {
            let until_ms = clock::monotonic_ms() + RESOLVED_REPLY_RETENTION_MS;
            self.state
                .borrow_mut()
                .replies
                .entry(attempt.id)
                .or_insert((until_ms, reply.clone()));
        }
        reply
    }

    /// Asks the leader of `group` for the reply to a part that it has run without the coordinator.
    pub(super) async fn fetch_resolved_reply(
        self: &Rc<Self>,
        group: u16,
        id: &AttemptId,
    ) -> Option<Bytes> {
        let request = LeaderRequest::Resolved(*id).into();
        self.fetch_string(group, request).await.map(Bytes::from)
    }

    pub async fn serve_resolved_reply(&self, id: AttemptId) -> Option<Bytes> {
        let (_, reply) = self.state.borrow_mut().replies.remove(&id)?;
        self.node.unless_stopped(reply).await?
    }

    fn clean_up_decisions_when_due(self: &Rc<Self>, now_ms: u64) {
        let (catalog, mut resolver) = (self.node.catalog(), self.state.borrow_mut());
        let skipped = match now_ms >= resolver.last_cleanup_ms + DECISION_CLEANUP_MS {
            true => 0,
            false => DECISION_CLEANUP_COUNT,
        };
        if catalog.decisions().nth(skipped).is_some()
            && let Some(guard) = resolver.cleanup_lock.try_lock()
        {
            resolver.last_cleanup_ms = now_ms;
            drop(resolver);
            let resolver = self.clone();
            rt::spawn(async move {
                resolver.clean_up_decisions().await;
                drop(guard);
            });
        }
    }

    /// Forgets the commits whose locks have all ended. A lock precedes its commit, so one that a later read does not
    /// find has ended.
    pub async fn clean_up_decisions(self: &Rc<Self>) {
        let (commits, aborts): (Vec<Decision>, Vec<Decision>) = self
            .node
            .catalog()
            .decisions()
            .partition(|one| one.is_commit);
        let participants = BTreeSet::from_iter(
            commits
                .iter()
                .flat_map(|one| &one.attempt.participants)
                .copied(),
        );
        let locks = join_all(participants.iter().map(|group| self.fetch_lock_ids(*group))).await;
        let causes = GroupPosition::encode_list(locks.iter().flatten().flat_map(|(_, at)| at));
        let locks = BTreeMap::from_iter(participants.into_iter().zip(locks));
        let is_confirmed = |commit: &&Decision| {
            let Attempt {
                id, participants, ..
            } = &commit.attempt;
            participants.iter().all(|group| {
                locks[group]
                    .as_ref()
                    .is_some_and(|(ids, _)| !ids.contains(id))
            })
        };
        // Forgetting aborts makes every node repeat its attempts in flight, so they go together.
        let are_aborts_due = aborts
            .iter()
            .any(|one| clock::now_ms().abs_diff(one.decided_ms) > ABORT_RETENTION_MS);
        let forgotten = commits
            .iter()
            .filter(is_confirmed)
            .chain(aborts.iter().filter(|_| are_aborts_due));
        let ids = Vec::from_iter(forgotten.map(|one| one.attempt.id));
        for ids in ids.chunks(4 * DECISION_CLEANUP_COUNT) {
            if self
                .node
                .run_internal_command(FORGET_ID, &[ids.as_flattened(), &causes])
                .await
                .is_err()
            {
                return;
            }
        }
    }

    /// Returns the ids of a group's locks, and a position in its log by which all earlier ones have ended.
    async fn fetch_lock_ids(
        self: &Rc<Self>,
        group: u16,
    ) -> Option<(BTreeSet<AttemptId>, Option<GroupPosition>)> {
        #[cfg(feature = "sim")]
        if rt::sim::has_bug(rt::sim::Bug::ForgetUnconfirmedCommits) {
            return Some(Default::default());
        }
        if self.node.is_retired(group) {
            return Some(Default::default());
        }
        let ids = self
            .fetch_string(group, Request::new(LIST_LOCKS_ID, Vec::new()))
            .await?;
        let position = self.leader_calls.fetch_position(group).await.ok()?;
        Some((ids.as_chunks().0.iter().copied().collect(), position))
    }
}
