//! The task that performs the actions of `MoveSource` on the source's leader.

use std::rc::Rc;
use std::time::Instant;

use crate::base::clock;
use crate::base::slot_set::SlotSet;
use crate::catalog::Move;
use crate::command::move_step::MoveStep;
use crate::command::moves::{MOVE_DIGEST_ID, MOVE_STATE_ID};
use crate::net::resp::owned::Reply;
use crate::node::cluster::move_report::MoveProgress;
use crate::node::groups::leader_calls::Request;
use crate::node::groups::move_error::{MoveResult, temporary};
use crate::node::groups::walk::KeyspaceWalk;
use crate::rt;

use super::calls::LoggedState;
use super::copy::Attempt;
use super::source::{MoveAction, MoveEvent};
use super::{Moves, run_move_step};

struct Task<'m> {
    moves: &'m Moves,
    term: u64,
    attempt: Option<Attempt<'m>>,
    /// Keeps new locks off the slots until the pause is logged.
    drain: Option<Rc<SlotSet>>,
}

impl Moves {
    /// Takes the group's outgoing move from the phase that its log shows to its end.
    pub(super) async fn run_move(&self) -> MoveResult<()> {
        let mut task = Task {
            moves: self,
            term: self.node.group().status().term,
            attempt: None,
            drain: None,
        };
        let mut event = MoveEvent::Started;
        loop {
            let action = self.source.borrow_mut().step(event, clock::monotonic_ms());
            if let MoveAction::Stop(result) = action {
                return result;
            }
            task.attempt.take_if(|_| !self.source.borrow().is_copying());
            event = task.perform(action).await.unwrap_or_else(MoveEvent::Failed);
        }
    }

    /// Compares the keys, which have not changed since the pause, with what the target had when it was ready.
    /// Returns whether they are equal.
    async fn verify_copy(&self, outgoing: &Move, term: u64) -> MoveResult<bool> {
        let mut walk = KeyspaceWalk::new(&self.node.usage());
        let mut sum = 0u64;
        let mut is_flushed = false;
        while let Some(slice) = walk.current_slice().filter(|_| !is_flushed) {
            self.node.check_still_leader(term)?;
            let started = Instant::now();
            let words = [outgoing.attempt, slice.to_u64()].map(|number| number.to_string());
            let reply = self
                .node
                .run_internal_command(MOVE_DIGEST_ID, &words.each_ref().map(String::as_bytes))
                .await?;
            let Reply::Array(items) = reply else {
                return temporary("unexpected reply");
            };
            let mut keys = 0;
            for shard in items.chunks(2) {
                let [Reply::Int(digest), Reply::Int(visited)] = *shard else {
                    return temporary("unexpected reply");
                };
                sum = sum.wrapping_add(digest as u64);
                keys += visited.max(0) as u64;
                is_flushed |= visited < 0;
            }
            walk.advance(keys);
            // Nobody waits for this, so clients get at least half of the time.
            if keys > 0 {
                rt::sleep(started.elapsed()).await;
            }
        }
        Ok(is_flushed || sum == outgoing.digest)
    }
}

impl<'m> Task<'m> {
    fn attempt(&mut self) -> &mut Attempt<'m> {
        self.attempt.as_mut().expect("an attempt has begun")
    }

    async fn perform(&mut self, action: MoveAction) -> MoveResult<MoveEvent> {
        let moves = self.moves;
        let node = &moves.node;
        Ok(match action {
            MoveAction::ReadState => {
                let reply = node.run_internal_command(MOVE_STATE_ID, &[]).await?;
                MoveEvent::Logged(LoggedState::from_reply(reply)?)
            }
            MoveAction::Log(step) => MoveEvent::Logged(self.log(step).await?),
            MoveAction::CopyAllKeys(outgoing) => {
                let attempt = Attempt::new(moves, outgoing, self.term);
                self.attempt.insert(attempt).copy_all_keys().await?;
                MoveEvent::Done
            }
            MoveAction::CopyChangedKeys => {
                self.attempt().copy_changed_keys(None).await?;
                let pause_ms_max = node.catalog().move_limits().pause_ms_max;
                MoveEvent::CaughtUp { pause_ms_max }
            }
            MoveAction::DrainLocks => {
                self.drain = Some(self.attempt().drain_locks().await?);
                MoveEvent::Done
            }
            MoveAction::CompleteCopy(deadline) => {
                rt::failpoint("move-paused");
                match self.attempt().copy_changed_keys(Some(deadline)).await? {
                    true => self.attempt().completion(),
                    false => MoveEvent::PauseExpired,
                }
            }
            MoveAction::LogInTarget(target, step) => {
                node.check_still_leader(self.term)?;
                rt::failpoint("move-decided");
                // The target inherits this group's causes, which a restore would miss once this group is retired.
                let (catalog, own) = (node.catalog(), node.applied_position());
                let inherited = catalog.causes().filter(|cause| cause.group != target);
                let request = Request::after(step, &Vec::from_iter(inherited.chain([own])));
                let reply = moves.leader_calls.call_leader(target, &request).await?;
                MoveEvent::Logged(LoggedState::from_reply(reply)?)
            }
            MoveAction::RouteBy(owners) => {
                rt::failpoint("move-owned");
                node.map_mut().merge_owners(&owners);
                node.on_map_change();
                MoveEvent::Done
            }
            MoveAction::CompareDigests(outgoing) => MoveEvent::Compared {
                is_equal: moves.verify_copy(&outgoing, self.term).await?,
            },
            MoveAction::Stop(_) => unreachable!("the task has ended"),
        })
    }

    async fn log(&mut self, step: MoveStep) -> MoveResult<LoggedState> {
        let moves = self.moves;
        let _drain = self.drain.take();
        match &step {
            MoveStep::Restart { id, .. } => {
                moves.node.check_still_leader(self.term)?;
                moves
                    .status
                    .progress
                    .replace((*id, MoveProgress::default()));
            }
            MoveStep::Decide { .. } => {
                rt::failpoint("move-ready");
                #[cfg(feature = "sim")]
                if rt::sim::has_bug(rt::sim::Bug::OwnSlotsBeforeDecision) {
                    self.attempt().hand_over_undecided().await?;
                }
            }
            MoveStep::Finish { .. } => {
                if let Some(target) = moves.node.catalog().outgoing_move().map(|one| one.target) {
                    let claim = moves.leader_calls.fetch_position(target).await?;
                    return run_move_step(&moves.node, Request::after(step, claim.as_slice()))
                        .await;
                }
            }
            _ => {}
        }
        run_move_step(&moves.node, step).await
    }
}
