//! Checkpoints that clients request with `SAVE`, `BGSAVE` and similar commands. Only one runs at a time. A request that
//! is allowed to wait gets a new checkpoint after the running one, so that its checkpoint covers all writes
//! acknowledged before the request.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use futures::channel::oneshot;
use futures::future::LocalBoxFuture;

use crate::node::groups::cuts::{CheckpointGate, GatedCheckpoints};
use crate::psync::{CheckpointProvider, CutCallback, CutTicket};
use crate::raft::Group;
use crate::rt;
use crate::storage::checkpoint::{CheckpointReader, Store};

use super::{RaftCore, StateMachine};

/// The kind of checkpoint request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SaveKind {
    /// `SAVE`: replies when the checkpoint is complete.
    Foreground,
    /// `SHUTDOWN SAVE`, `RAFT SNAPSHOT`: like `SAVE`, but waits for any running checkpoint instead of failing.
    Queued,
    /// `BGSAVE`: replies when the checkpoint has started or, with `SCHEDULE`, is scheduled.
    Background { schedule: bool },
    /// `BGREWRITEAOF`: replies when the checkpoint has started or is scheduled.
    Rewrite,
}

/// Receives a checkpoint's result.
type SaveCallback = Box<dyn FnOnce(Result<(), String>)>;

/// The state of the checkpoints that clients have requested. Lives on the Raft core.
#[derive(Default)]
pub struct SaveRequests {
    /// The callbacks that all wait for the next checkpoint.
    callbacks: RefCell<Vec<SaveCallback>>,
    /// The kind of the running checkpoint, if a client requested it.
    running: Cell<Option<SaveKind>>,
    /// Another checkpoint is scheduled. Further requests share that checkpoint.
    is_scheduled: Cell<bool>,
    /// `BGSAVE CANCEL` has stopped the running checkpoint.
    is_cancelled: Cell<bool>,
    /// The gate of the checkpoint that is starting, if that is for a cut.
    gate: Cell<Option<CheckpointGate>>,
}

impl SaveRequests {
    pub fn on_checkpoint_done(&self) {
        self.running.set(None);
        self.is_cancelled.set(false);
        self.gate.take();
    }

    pub fn take_gate(&self) -> Option<CheckpointGate> {
        self.gate.take()
    }

    pub fn cancel(&self) {
        self.is_cancelled.set(true);
    }

    pub fn is_cancelled(&self) -> bool {
        self.is_cancelled.get()
    }

    /// Whether the running checkpoint was requested by `BGREWRITEAOF`.
    pub fn is_aof_rewrite_running(&self) -> bool {
        self.running.get() == Some(SaveKind::Rewrite)
    }

    /// Whether a checkpoint is scheduled after the running one.
    pub fn is_scheduled(&self) -> bool {
        self.is_scheduled.get()
    }

    /// Returns the immediate reply, if any, and whether to start a checkpoint. `is_writing_checkpoint` is true if a
    /// checkpoint is already running; an automatic checkpoint counts as an AOF rewrite.
    fn admit(
        &self,
        kind: SaveKind,
        is_writing_checkpoint: bool,
    ) -> Result<(Option<&'static str>, bool), &'static str> {
        let running = match self.running.get() {
            None if is_writing_checkpoint => Some(SaveKind::Rewrite),
            running => running,
        };
        let scheduled = match (kind, running) {
            (SaveKind::Foreground, Some(SaveKind::Background { .. }))
            | (SaveKind::Background { .. }, Some(SaveKind::Background { .. })) => {
                return Err("Background save already in progress");
            }
            (SaveKind::Rewrite, Some(SaveKind::Rewrite)) => {
                return Err("Background append only file rewriting already in progress");
            }
            (SaveKind::Background { schedule: false }, Some(SaveKind::Rewrite)) => {
                return Err(
                    "Another child process is active (AOF?): can't BGSAVE right now. Use BGSAVE \
                     SCHEDULE in order to schedule a BGSAVE whenever possible.",
                );
            }
            (SaveKind::Background { .. }, Some(SaveKind::Rewrite)) => "Background saving scheduled",
            (SaveKind::Rewrite, Some(SaveKind::Background { .. })) => {
                "Background append only file rewriting scheduled"
            }
            (SaveKind::Foreground | SaveKind::Queued, _) => return Ok((None, true)),
            // In Redis, `SAVE` blocks other commands, so `BGSAVE` and `BGREWRITEAOF` start after it rather than fail.
            (SaveKind::Background { .. }, _) => {
                return Ok((Some("Background saving started"), true));
            }
            (SaveKind::Rewrite, _) => {
                return Ok((Some("Background append only file rewriting started"), true));
            }
        };
        Ok((Some(scheduled), !self.is_scheduled.replace(true)))
    }
}

impl RaftCore {
    /// Handles a client's checkpoint request. Calls `respond` once: immediately with a status for a background request,
    /// with `None` when a foreground checkpoint completes, or with an error.
    pub fn save(
        &self,
        kind: SaveKind,
        respond: impl FnOnce(Result<Option<&'static str>, String>) + 'static,
    ) {
        let saves = &self.state_machine.saves;
        let (status, starts) = match saves.admit(kind, self.state_machine.is_writing_checkpoint()) {
            Ok(started) => started,
            Err(reason) => return respond(Err(reason.to_string())),
        };
        let mut respond = Some(respond);
        if status.is_some()
            && let Some(respond) = respond.take()
        {
            respond(Ok(status));
        }
        if !starts {
            return;
        }
        if !self.state_machine.is_writing_checkpoint() {
            saves.running.set(Some(kind));
        }
        let was_scheduled = status.is_some_and(|status| status.ends_with("scheduled"));
        let on_start = move |saves: &SaveRequests| {
            (!was_scheduled || saves.is_scheduled.replace(false)).then_some(())
        };
        self.checkpoints().spawn(kind, on_start, move |(), result| {
            // A background checkpoint's result is only logged.
            if let Some(respond) = respond {
                respond(result.map(|()| None));
            }
        });
    }

    /// Cancels the running or scheduled `BGSAVE`, and returns the status reply.
    ///
    /// # Errors
    /// There is none, or all its keys are already written.
    pub fn cancel_save(&self) -> Result<&'static str, &'static str> {
        let saves = &self.state_machine.saves;
        if !matches!(saves.running.get(), Some(SaveKind::Background { .. })) {
            return match saves.is_scheduled.replace(false) {
                true => Ok("Scheduled background saving cancelled"),
                false => Err("Background saving is currently not in progress or scheduled"),
            };
        }
        if self.state_machine.is_finishing_checkpoint() {
            return Err("Background saving has written all keys and can no longer be cancelled");
        }
        saves.cancel();
        self.state_machine.abort_shard_snapshots();
        Ok("Background saving cancelled")
    }

    pub(super) fn checkpoints(&self) -> Checkpoints {
        Checkpoints {
            group: self.group.clone(),
            state_machine: self.state_machine.clone(),
        }
    }
}

/// Takes requested checkpoints, one after another.
pub(super) struct Checkpoints {
    group: Group,
    state_machine: Rc<StateMachine>,
}

impl Checkpoints {
    /// Takes a checkpoint once the running one has ended. Calls `on_start` just before it starts, and does not start if
    /// that returns `None`. When it ends, calls `on_done` with the value from `on_start` and the checkpoint's result.
    fn spawn<T>(
        &self,
        kind: SaveKind,
        on_start: impl FnOnce(&SaveRequests) -> Option<T> + 'static,
        on_done: impl FnOnce(T, Result<(), String>) + 'static,
    ) {
        let (group, state_machine) = (self.group.clone(), self.state_machine.clone());
        rt::spawn(async move {
            state_machine.wait_for_local_checkpoint().await;
            if group.wait_noticed_applied().await {
                state_machine.wait_for_local_checkpoint().await;
            }
            let saves = &state_machine.saves;
            let Some(started) = on_start(saves) else {
                return;
            };
            saves.running.set(Some(kind));
            let result = group.checkpoint().await;
            if !state_machine.is_writing_checkpoint() {
                // The checkpoint may have failed before it started.
                saves.on_checkpoint_done();
            }
            on_done(started, result.map(drop).map_err(|error| error.to_string()));
        });
    }
}

impl GatedCheckpoints for Checkpoints {
    fn take_and_pin(
        &self,
        gate: Option<CheckpointGate>,
    ) -> LocalBoxFuture<'static, Result<CheckpointReader, String>> {
        let ((done, pinned), store) = (oneshot::channel(), self.state_machine.store.clone());
        let on_start = |saves: &SaveRequests| {
            saves.gate.set(gate);
            Some(())
        };
        self.spawn(SaveKind::Queued, on_start, move |(), result| {
            let pin = |()| {
                store
                    .newest_checkpoint_reader()
                    .ok_or("there is no checkpoint to read".into())
            };
            drop(done.send(result.and_then(pin)));
        });
        Box::pin(async { pinned.await.unwrap_or(Err("the node is stopping".into())) })
    }
}

impl CheckpointProvider for RaftCore {
    fn join_cut(&self, ticket: CutTicket, callback: CutCallback) {
        match &self.groups {
            Some(groups) => groups.cuts.join(ticket, callback),
            None => (callback.on_done)(Err("this node has no peer port".into())),
        }
    }

    fn is_witness(&self) -> bool {
        self.group.is_witness()
    }

    fn is_quarantined(&self) -> bool {
        RaftCore::is_quarantined(self)
    }

    fn is_removed(&self) -> bool {
        RaftCore::is_removed(self)
    }

    fn cluster_id(&self) -> u64 {
        self.cluster_id.get()
    }

    fn store(&self) -> Arc<Store> {
        self.state_machine.store.clone()
    }

    /// Takes a checkpoint that starts after this call. All requests made before it starts share it.
    fn save(&self, callback: impl FnOnce(Result<(), String>) + 'static) {
        let callbacks = &self.state_machine.saves.callbacks;
        callbacks.borrow_mut().push(Box::new(callback));
        if callbacks.borrow().len() > 1 {
            return;
        }
        let on_start = |saves: &SaveRequests| Some(saves.callbacks.take());
        self.checkpoints()
            .spawn(SaveKind::Queued, on_start, |callbacks, result| {
                callbacks
                    .into_iter()
                    .for_each(|callback| callback(result.clone()));
            });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn save_request_during_a_checkpoint_is_started_scheduled_or_rejected_as_in_redis() {
        let background = SaveKind::Background { schedule: false };
        let schedule = SaveKind::Background { schedule: true };
        // The running checkpoint, the request, a prefix of the immediate reply (empty if none), and whether a
        // checkpoint starts.
        for (running, kind, status, starts) in [
            (None, background, "Background saving started", true),
            (None, SaveKind::Foreground, "", true),
            (Some(SaveKind::Rewrite), SaveKind::Foreground, "", true),
            (Some(SaveKind::Rewrite), background, "Another child", false),
            (
                Some(SaveKind::Rewrite),
                schedule,
                "Background saving sch",
                true,
            ),
            (
                Some(SaveKind::Rewrite),
                SaveKind::Rewrite,
                "Background append",
                false,
            ),
            (
                Some(background),
                SaveKind::Rewrite,
                "Background append",
                true,
            ),
            (Some(background), schedule, "Background save already", false),
            (
                Some(background),
                SaveKind::Foreground,
                "Background save al",
                false,
            ),
            (Some(background), SaveKind::Queued, "", true),
            (
                Some(SaveKind::Foreground),
                SaveKind::Rewrite,
                "Background app",
                true,
            ),
        ] {
            let saves = SaveRequests::default();
            saves.running.set(running);
            let started = saves.admit(kind, running.is_some());
            let (text, started) = started.unwrap_or_else(|reason| (Some(reason), false));
            let is_expected = match text {
                Some(text) => !status.is_empty() && text.starts_with(status),
                None => status.is_empty(),
            };
            assert!(is_expected, "{running:?} {kind:?}: {text:?}");
            assert_eq!(started, starts, "{running:?} {kind:?}");
        }
        // An automatic checkpoint counts as running, and at most one is scheduled.
        let saves = SaveRequests::default();
        assert!(saves.admit(background, true).is_err());
        let again = [(); 2].map(|()| saves.admit(schedule, true).map(|(_, starts)| starts));
        assert_eq!(again, [Ok(true), Ok(false)]);
    }
}
