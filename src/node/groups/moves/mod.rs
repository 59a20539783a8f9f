//! Moves slots between Raft groups. `catalog/moves.rs` has the protocol and its invariants.
//!
//! | file | what it does |
//! |---|---|
//! | `command` | `RAFT MOVE`, `RAFT RETIRE` and `RAFT SLOTSIZES`, on the client's node |
//! | `calls` | serves the requests by which any node asks a group's leader for its part |
//! | `source` | decides what the source's leader does next, without I/O |
//! | `task`, `copy`, `window` | perform those actions; `copy` sends the keys, as fast as `window` allows |
//! | this file | what else a leader does: it ends an orphaned import, and adopts what others know of slot owners |
//!
//! Every task derives its next step from the log, so a new leader continues where the last one stopped.

mod calls;
mod command;
mod copy;
mod source;
#[cfg(test)]
mod source_tests;
mod task;
mod window;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use crate::base::clock;
use crate::base::limits::{GOSSIP_INTERVAL_MS, SPLIT_WAIT_MS};
use crate::catalog::{Catalog, Feature, Import, MovePhase};
use crate::command::move_step::MoveStep;
use crate::command::moves::{ADOPT_OWNERS_ID, MOVE_STEP_ID};
use crate::node::groups::gossip::Gossip;
use crate::node::groups::leader_calls::LeaderCalls;
use crate::node::groups::local_node::LocalNode;
use crate::node::groups::move_error::MoveResult;
use crate::node::groups::move_status::MoveStatus;
use crate::node::groups::task_lock::TaskLock;
use crate::node::groups::transactions::{Locks, Resolver};
use crate::rt;

use super::leader_calls::{RETRY_INTERVAL, Request};
use calls::LoggedState;

pub use command::{MoveCommand, MoveCommands};

/// A leader's part in moves, as their source or their target.
pub struct Moves {
    node: Rc<LocalNode>,
    gossip: Rc<Gossip>,
    leader_calls: Rc<LeaderCalls>,
    locks: Rc<Locks>,
    resolver: Rc<Resolver>,
    status: Rc<MoveStatus>,
    /// Held during a split, which excludes the start of a move.
    split_lock: TaskLock,
    source: RefCell<source::MoveSource>,
    source_lock: TaskLock,
    target_lock: TaskLock,
    owners_lock: TaskLock,
    /// When the target next asks the source about its import.
    next_import_check_ms: Cell<u64>,
}

/// Logs a step in this node's group, and returns the state after it.
async fn run_move_step(node: &LocalNode, step: impl Into<Request>) -> MoveResult<LoggedState> {
    let request = step.into();
    LoggedState::from_reply(
        node.run_internal_command(MOVE_STEP_ID, &request.arguments())
            .await?,
    )
}

impl Moves {
    pub fn new(
        node: &Rc<LocalNode>,
        gossip: &Rc<Gossip>,
        leader_calls: &Rc<LeaderCalls>,
        resolver: &Rc<Resolver>,
        locks: &Rc<Locks>,
        status: Rc<MoveStatus>,
        split_lock: TaskLock,
    ) -> Rc<Moves> {
        Rc::new(Moves {
            node: node.clone(),
            gossip: gossip.clone(),
            leader_calls: leader_calls.clone(),
            locks: locks.clone(),
            resolver: resolver.clone(),
            status,
            split_lock,
            source: RefCell::default(),
            source_lock: TaskLock::default(),
            target_lock: TaskLock::default(),
            owners_lock: TaskLock::default(),
            next_import_check_ms: Cell::new(0),
        })
    }

    /// On a leader: starts the tasks that are due. Returns whether other maintenance must wait, because this group's
    /// slots are about to change.
    pub fn run_move_maintenance(self: &Rc<Self>, catalog: &Catalog) -> bool {
        if !catalog.supports(Feature::SlotMoves) {
            return false;
        }
        let phase = catalog.outgoing_move().map(|outgoing| outgoing.phase);
        if phase.is_some_and(|phase| phase != MovePhase::Diverged) {
            self.spawn_move_task(&self.source_lock, async |moves| moves.run_move().await);
        }
        if let Some(import) = catalog.import().cloned()
            && clock::monotonic_ms() >= self.next_import_check_ms.get()
        {
            self.next_import_check_ms
                .set(clock::monotonic_ms() + GOSSIP_INTERVAL_MS);
            self.spawn_move_task(&self.target_lock, async move |moves| {
                moves.cancel_if_orphaned(import).await
            });
        }
        // After a decision the move itself adopts the target's claim.
        if phase != Some(MovePhase::Decided) && self.lacks_known_owners(catalog) {
            self.spawn_move_task(&self.owners_lock, async |moves| moves.adopt_owners().await);
            return true;
        }
        let is_alone = self.node.map().ids().all(|id| id == 0);
        if is_alone && catalog.has_seen_moves() && catalog.change_to_unify().is_some() {
            self.spawn_move_task(&self.owners_lock, async |moves| {
                run_move_step(&moves.node, MoveStep::Unify).await.map(drop)
            });
        }
        false
    }

    fn spawn_move_task(
        self: &Rc<Self>,
        lock: &TaskLock,
        task: impl AsyncFnOnce(Rc<Moves>) -> MoveResult<()> + 'static,
    ) {
        let Some(guard) = lock.try_lock() else {
            return;
        };
        let moves = self.clone();
        rt::spawn(async move {
            if let Err(reason) = task(moves).await {
                tracing::debug!("a slot move will be continued: {reason}");
                rt::sleep(RETRY_INTERVAL).await;
            }
            drop(guard);
        });
    }

    /// Ends an import whose attempt is over in the source's log.
    async fn cancel_if_orphaned(self: &Rc<Self>, import: Import) -> MoveResult<()> {
        let mut is_live = !self.node.map().owners().is_retired(import.source);
        if is_live {
            let state = LoggedState::from_reply(
                self.leader_calls
                    .call_leader(import.source, &Request::state())
                    .await?,
            )?;
            is_live = state
                .outgoing
                .is_some_and(|outgoing| outgoing.attempt == import.attempt);
        }
        #[cfg(feature = "sim")]
        let is_live =
            is_live && !(import.is_ready && rt::sim::has_bug(rt::sim::Bug::CancelReadyImport));
        if !is_live {
            run_move_step(
                &self.node,
                MoveStep::Cancel {
                    attempt: import.attempt,
                },
            )
            .await?;
        }
        Ok(())
    }

    /// Whether other groups know of moves of this group's slots that its log lacks, as after a forced recovery, or of
    /// retired groups.
    fn lacks_known_owners(&self, catalog: &Catalog) -> bool {
        let (map, local) = (self.node.map(), catalog.slot_owners());
        if map.owners() == local {
            return false;
        }
        let (merged, home) = (local.merged(map.owners()), catalog.home_range());
        let has_retired = merged
            .retired_groups()
            .any(|group| !local.is_retired(group));
        // Until a split is decided, its new group's claims may be ahead of this group's log.
        catalog.undecided_split().is_none()
            && (merged.slots_of(home) != local.slots_of(home)
                || has_retired && !catalog.has_unowned_keys())
    }

    async fn adopt_owners(&self) -> MoveResult<()> {
        // This node's catalog may merely lag behind its log.
        self.node
            .wait_until(GOSSIP_INTERVAL_MS / 10, || {
                !self.lacks_known_owners(&self.node.catalog())
            })
            .await;
        let before = self.node.catalog();
        if !self.lacks_known_owners(&before) {
            return Ok(());
        }
        let owners = self.node.map().owners().to_string();
        self.node
            .run_internal_command(ADOPT_OWNERS_ID, &[owners.as_bytes()])
            .await?;
        self.node
            .wait_until(SPLIT_WAIT_MS, || {
                !self.lacks_known_owners(&self.node.catalog())
            })
            .await;
        let after = self.node.catalog();
        if after.generation() > 0 && after.owned_slots() != before.owned_slots() {
            tracing::error!(
                "this group has slots {} instead of {}, by moves that its recovery did not know of: what was written here to \
                 the lost slots since is dropped, and the gained ones lack their keys",
                after.owned_slots(),
                before.owned_slots()
            );
        }
        Ok(())
    }
}
