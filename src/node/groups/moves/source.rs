//! The source's leader takes a move from the phase that its log shows to its end.

use std::rc::Rc;
use std::time::Instant;

use crate::catalog::{Move, MovePhase};
use crate::command::moves::{MOVE_DIGEST_ID, MOVE_STATE_ID};
use crate::net::resp::owned::Reply;
use crate::node::groups::local_node::retryable_error;
use crate::node::groups::walk::KeyspaceWalk;
use crate::rt;

use super::Moves;
use super::calls::LoggedState;
use super::{MoveResult, run_move_step};
use crate::node::groups::leader_calls::Request;

impl Moves {
    pub(super) async fn run_move(self: &Rc<Self>) -> MoveResult<()> {
        let term = self.node.group().status().term;
        let mut state =
            LoggedState::from_reply(self.node.run_internal_command(MOVE_STATE_ID, &[]).await?)?;
        while let Some(outgoing) = state.outgoing {
            self.node.check_still_leader(term)?;
            state = match outgoing.phase {
                MovePhase::Copying | MovePhase::Paused => self.copy_slots(&outgoing, term).await?,
                MovePhase::Decided => self.hand_over(&outgoing).await?,
                MovePhase::Verifying => self.verify_copy(&outgoing, term).await?,
                MovePhase::Diverged | MovePhase::Done | MovePhase::Aborted => break,
            };
        }
        Ok(())
    }

    async fn hand_over(self: &Rc<Self>, outgoing: &Move) -> MoveResult<LoggedState> {
        let Move {
            id,
            target,
            attempt,
            epoch,
            slots,
            ..
        } = outgoing;
        rt::failpoint("move-decided");
        let own = Request::step("own", &[attempt, &outgoing.piece_count, epoch]);
        let owners =
            LoggedState::from_reply(self.leader_calls.call_leader(*target, &own).await?)?.owners;
        if !slots.is_subset(&owners.slots_where(|claim| claim.epoch >= *epoch)) {
            tracing::error!("move {id} aborted: group {target} has lost its copy of slots {slots}");
            return run_move_step(&self.node, "reclaim", &[attempt]).await;
        }
        rt::failpoint("move-owned");
        tracing::info!("move {id}: slots {slots} now belong to group {target}");
        self.node.map_mut().merge_owners(&owners);
        self.node.on_map_change();
        run_move_step(&self.node, "finish", &[attempt]).await
    }

    /// Compares the keys, which have not changed since the pause, with what the target had when it was ready.
    async fn verify_copy(&self, outgoing: &Move, term: u64) -> MoveResult<LoggedState> {
        let (mut walk, mut sum, mut is_flushed) =
            (KeyspaceWalk::new(&self.node.usage()), 0u64, false);
        while let Some(slice) = walk.current_slice().filter(|_| !is_flushed) {
            self.node.check_still_leader(term)?;
            let (started, words) = (
                Instant::now(),
                [outgoing.attempt, slice.to_u64()].map(|number| number.to_string()),
            );
            let reply = self
                .node
                .run_internal_command(MOVE_DIGEST_ID, &words.each_ref().map(String::as_bytes))
                .await?;
            let Reply::Array(items) = reply else {
                return retryable_error("unexpected reply");
            };
            let mut keys = 0;
            for shard in items.chunks(2) {
                let [Reply::Int(digest), Reply::Int(visited)] = *shard else {
                    return retryable_error("unexpected reply");
                };
                (sum, keys) = (
                    sum.wrapping_add(digest as u64),
                    keys + visited.max(0) as u64,
                );
                is_flushed |= visited < 0;
            }
            walk.advance(keys);
            // Nobody waits for this, so clients get at least half of the time.
            if keys > 0 {
                rt::sleep(started.elapsed()).await;
            }
        }
        let is_equal = is_flushed || sum == outgoing.digest;
        if !is_equal {
            tracing::error!(
                "move {}: the digest of slots {} differs from that of group {}, so this group keeps its copy",
                outgoing.id,
                outgoing.slots,
                outgoing.target
            );
        }
        run_move_step(&self.node, "verified", &[&outgoing.attempt, &is_equal]).await
    }
}
