//! Moves slots between Raft groups. `catalog/moves.rs` has the protocol and its invariants.
//!
//! | file | what it does |
//! |---|---|
//! | `command` | `RAFT MOVE`, `RAFT RETIRE` and `RAFT SLOTSIZES`, on the client's node |
//! | `calls` | the RPC by which any node asks a group's leader for its part |
//! | `source` | the source's leader takes a move from its log to its end |
//! | `copy` | one attempt at the copy, up to the decision |
//! | this file | what else a leader does: it ends an orphaned import, and adopts what others know of slot owners |
//!
//! Every task derives its next step from the log, so a new leader continues where the last one stopped.

mod calls;
mod command;
mod copy;
mod source;

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::rc::Rc;
use std::time::Duration;

use crate::base::clock;
use crate::base::limits::{GOSSIP_INTERVAL_MS, SPLIT_WAIT_MS};
use crate::catalog::{Catalog, Import, MovePhase, version};
use crate::command::moves::{ADOPT_OWNERS_ID, MOVE_STEP_ID};
use crate::node::cluster::move_report::{MoveProgress, MoveReport};
use crate::raft::MembershipChangeError;
use crate::rt;

use super::{Groups, TaskLock};
use calls::LoggedState;
pub(super) use calls::Request;
pub use command::MoveCommand;

type MoveResult<T> = Result<T, MembershipChangeError>;

/// The delay before a failed step is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(super) struct MoveState {
    source_lock: TaskLock,
    target_lock: TaskLock,
    owners_lock: TaskLock,
    /// The id of the move that this leader runs, and its progress.
    progress: RefCell<(u64, MoveProgress)>,
    /// What ended this leader's last attempt, or what it waits for.
    last_failure: RefCell<Option<String>>,
    /// When the target next asks the source about its import.
    next_import_check_ms: Cell<u64>,
}

impl Groups {
    /// Logs a step of `__move` in this group, and returns the state after it.
    pub(super) async fn run_move_step(
        &self,
        step: &str,
        arguments: &[&dyn Display],
    ) -> MoveResult<LoggedState> {
        let request = Request::step(step, arguments);
        LoggedState::from_reply(
            self.run_internal_command(MOVE_STEP_ID, &request.arguments())
                .await?,
        )
    }

    pub(super) fn outgoing_move_report(&self, catalog: &Catalog) -> Option<MoveReport> {
        let mut record = catalog.outgoing_move()?.clone();
        let (id, progress) = self.moves.progress.borrow().clone();
        let progress = match record.phase.is_undecided() {
            true if id == record.id => progress,
            true => MoveProgress::default(),
            false => MoveProgress {
                bytes: record.bytes,
                percent: 100,
                remaining_ms: Some(0),
                is_waiting: false,
            },
        };
        if progress.is_waiting
            && let Some(reason) = &*self.moves.last_failure.borrow()
        {
            record.reason.clone_from(reason);
        }
        Some(MoveReport {
            source: catalog.group_id(),
            progress,
            record,
        })
    }

    /// On a leader: starts the tasks that are due. Returns whether other maintenance must wait, because this group's
    /// slots are about to change.
    pub(super) fn run_move_maintenance(self: &Rc<Self>, catalog: &Catalog) -> bool {
        if catalog.version() < version::THIRD {
            return false;
        }
        let phase = catalog.outgoing_move().map(|outgoing| outgoing.phase);
        if phase.is_some_and(|phase| phase != MovePhase::Diverged) {
            self.spawn_move_task(&self.moves.source_lock, async |groups| {
                groups.run_move().await
            });
        }
        if let Some(import) = catalog.import().cloned()
            && clock::monotonic_ms() >= self.moves.next_import_check_ms.get()
        {
            self.moves
                .next_import_check_ms
                .set(clock::monotonic_ms() + GOSSIP_INTERVAL_MS);
            self.spawn_move_task(&self.moves.target_lock, async move |groups| {
                groups.cancel_if_orphaned(import).await
            });
        }
        // After a decision the move itself adopts the target's claim.
        if phase != Some(MovePhase::Decided) && self.lacks_known_owners(catalog) {
            self.spawn_move_task(&self.moves.owners_lock, async |groups| {
                groups.adopt_owners().await
            });
            return true;
        }
        let is_alone = self.cluster.group_map.borrow().ids().all(|id| id == 0);
        if is_alone && catalog.has_seen_moves() && catalog.change_to_unify().is_some() {
            self.spawn_move_task(&self.moves.owners_lock, async |groups| {
                groups.run_move_step("unify", &[]).await.map(drop)
            });
        }
        false
    }

    fn spawn_move_task(
        self: &Rc<Self>,
        lock: &TaskLock,
        task: impl AsyncFnOnce(Rc<Groups>) -> MoveResult<()> + 'static,
    ) {
        let Some(guard) = lock.try_lock() else {
            return;
        };
        let groups = self.clone();
        rt::spawn(async move {
            if let Err(reason) = task(groups).await {
                tracing::debug!("a slot move will be continued: {reason}");
                rt::sleep(RETRY_INTERVAL).await;
            }
            drop(guard);
        });
    }

    /// Ends an import whose attempt is over in the source's log.
    async fn cancel_if_orphaned(self: &Rc<Self>, import: Import) -> MoveResult<()> {
        let mut is_live = !self
            .cluster
            .group_map
            .borrow()
            .owners()
            .is_retired(import.source);
        if is_live {
            let state =
                LoggedState::from_reply(self.call_leader(import.source, &Request::state()).await?)?;
            is_live = state
                .outgoing
                .is_some_and(|outgoing| outgoing.attempt == import.attempt);
        }
        #[cfg(feature = "sim")]
        let is_live =
            is_live && !(import.is_ready && rt::sim::has_bug(rt::sim::Bug::CancelReadyImport));
        if !is_live {
            self.run_move_step("cancel", &[&import.attempt]).await?;
        }
        Ok(())
    }

    /// Whether other groups know of moves of this group's slots that its log lacks, as after a forced recovery, or of
    /// retired groups.
    fn lacks_known_owners(&self, catalog: &Catalog) -> bool {
        let (map, local) = (self.cluster.group_map.borrow(), catalog.slot_owners());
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
        self.wait_until(GOSSIP_INTERVAL_MS / 10, || {
            !self.lacks_known_owners(&self.catalog())
        })
        .await;
        let before = self.catalog();
        if !self.lacks_known_owners(&before) {
            return Ok(());
        }
        let owners = self.cluster.group_map.borrow().owners().to_string();
        self.run_internal_command(ADOPT_OWNERS_ID, &[owners.as_bytes()])
            .await?;
        self.wait_until(SPLIT_WAIT_MS, || !self.lacks_known_owners(&self.catalog()))
            .await;
        let after = self.catalog();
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
