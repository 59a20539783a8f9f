//! Lets the pipelines of several connections share a transaction, as they would share a log entry in one group. Each on
//! its own would take commits of its own, and wait for the others' locks.
//!
//! A *lane* has the pipelines that need the same groups, so a group that is down holds up only its own clients. It starts
//! a transaction with all that wait, as soon as the previous one is decided. The attempts of blocked clients share lanes of
//! their own, one for each list of guards.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use futures::channel::oneshot;

use crate::base::error::Unavailable;
use crate::base::limits::{SHARED_COMMAND_BYTES_MAX, SHARED_TRANSACTION_WAIT_MS};
use crate::base::slot::slot_of;
use crate::command::cross_group::{is_divisible, key_slots};
use crate::command::decode_queued_command;
use crate::net::resp::is_null_reply;
use crate::node::groups::ForwardedCommandReply;
use crate::rt::{self, net};
use crate::shard::ForwardedCommand;

use super::Transactions;
use super::coordinator::Purpose;
use super::merge::{Room, Terms, merge, unmerge};

/// The lanes that have a task.
pub type Lanes = BTreeMap<LaneId, VecDeque<Waiting>>;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LaneId {
    terms: Terms,
    groups: BTreeSet<u16>,
    /// Set for the attempts of blocked clients.
    guards: Option<Vec<u8>>,
}

/// Consecutive requests of a connection that wait in a lane.
pub struct Waiting {
    run: Rc<[ForwardedCommand]>,
    outcome: oneshot::Sender<Shared>,
}

/// What has become of a connection's requests.
pub(super) enum Shared {
    Replies(Vec<ForwardedCommandReply>),
    /// They have not run.
    Returned {
        has_timed_out: bool,
    },
    /// They have not run, because a guard does not hold.
    Conflict,
}

const UNSENT: Shared = Shared::Returned {
    has_timed_out: false,
};

impl Transactions {
    /// Runs requests that can be merged in a shared transaction, if they qualify. A blocked client's have `guards`.
    pub(super) async fn share(
        self: &Rc<Self>,
        run: &Rc<[ForwardedCommand]>,
        guards: Option<&[u8]>,
    ) -> Shared {
        let Some(id) = self.lane_of(run, guards) else {
            return UNSENT;
        };
        let (outcome, receiver) = oneshot::channel();
        let waiting = Waiting {
            run: run.clone(),
            outcome,
        };
        let is_new = !self.lanes.borrow().contains_key(&id);
        (self.lanes.borrow_mut().entry(id.clone()).or_default()).push_back(waiting);
        if is_new {
            rt::spawn(self.clone().run_lane(id));
        }
        // The lane's tasks end early only with the node.
        receiver.await.unwrap_or_else(|_| {
            let fail = |one: &ForwardedCommand| {
                ForwardedCommandReply::failed(one.caller, Unavailable::Uncertain)
            };
            Shared::Replies(run.iter().map(fail).collect())
        })
    }

    /// Only requests that lock can gain. A shared transaction names no client, so its commands must be unlikely to appear
    /// in the command logs.
    fn lane_of(&self, run: &[ForwardedCommand], guards: Option<&[u8]>) -> Option<LaneId> {
        let first = run.first().filter(|first| !first.caller.is_read)?;
        let (mut groups, mut spans) = (BTreeSet::new(), Vec::new());
        for request in run {
            let (spec, _, args) = decode_queued_command(&request.command, &mut spans)?;
            let is_small = request.command.len() <= SHARED_COMMAND_BYTES_MAX;
            let is_cheap =
                guards.is_some() || spec.is_cheap(args, usize::MAX) || is_divisible(spec);
            if !is_small || !is_cheap {
                return None;
            }
            let map = self.node.map();
            spec.for_each_key(args, |index| {
                groups.insert(map.owner_of(slot_of(args.get(index))));
            });
        }
        if let Some(guards) = guards {
            let (transaction, map) = (merge(guards, run.iter()), self.node.map());
            let (spec, _, args) = decode_queued_command(&transaction.command, &mut spans)?;
            groups.extend(key_slots(spec, args).iter().map(|slot| map.owner_of(*slot)));
        }
        (groups.len() > 1 && groups.iter().all(|group| self.is_up(*group))).then(|| LaneId {
            terms: Terms::of(first),
            groups,
            guards: guards.map(<[u8]>::to_vec),
        })
    }

    async fn run_lane(self: Rc<Self>, id: LaneId) {
        let timeout = Duration::from_millis(SHARED_TRANSACTION_WAIT_MS);
        while let Some(pipelines) = self.take_waiting(&id) {
            let (undecided, decision) = oneshot::channel();
            rt::spawn(
                self.clone()
                    .run_shared(pipelines, id.guards.clone(), undecided),
            );
            if net::with_timeout(timeout, decision).await.is_none() {
                break;
            }
        }
        let rest = self.lanes.borrow_mut().remove(&id);
        for waiting in rest.into_iter().flatten() {
            drop(waiting.outcome.send(UNSENT));
        }
    }

    /// Takes the first pipelines of a lane, as many as fit into a transaction.
    fn take_waiting(&self, id: &LaneId) -> Option<Vec<Waiting>> {
        let mut lanes = self.lanes.borrow_mut();
        let lane = lanes.get_mut(id)?;
        let mut room = Room::new(&lane.front()?.run[0]);
        let fits = |waiting: &&Waiting| waiting.run.iter().all(|request| room.take(request));
        let count = lane.iter().take_while(fits).count().max(1);
        Some(lane.drain(..count).collect())
    }

    async fn run_shared(
        self: Rc<Self>,
        pipelines: Vec<Waiting>,
        guards: Option<Vec<u8>>,
        undecided: oneshot::Sender<()>,
    ) {
        let requests = pipelines.iter().flat_map(|waiting| waiting.run.iter());
        let clients = Vec::from_iter(pipelines.iter().map(|waiting| waiting.run[0].caller));
        let parts = &self.forwarding.pending_parts;
        let transaction = ForwardedCommand {
            caller: parts.register_clients(clients),
            ..merge(guards.as_deref().unwrap_or_default(), requests.clone())
        };
        let purpose = guards.map_or(Purpose::Request, |_| Purpose::Wait);
        let merged = self
            .coordinate(&transaction, purpose, false, Some(undecided))
            .await;
        parts.forget_clients(&transaction.caller);
        let mut replies = unmerge(requests, &merged).map(Vec::into_iter);
        for Waiting { run, outcome } in pipelines {
            drop(outcome.send(match &mut replies {
                Some(replies) => Shared::Replies(replies.take(run.len()).collect()),
                None if is_null_reply(merged.bytes()) => Shared::Conflict,
                None => Shared::Returned {
                    has_timed_out: merged.has_timed_out,
                },
            }));
        }
    }
}
