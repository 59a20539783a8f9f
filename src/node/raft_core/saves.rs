//! Checkpoints that clients ask for, one at a time. Who may wait for the one under way gets another one
//! behind it, which holds all that was acknowledged before.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use crate::checkpoint::Store;
use crate::psync::Checkpoints;
use crate::rt;

use super::Raft;

/// Who asks for a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Save {
    /// SAVE: answered when it is complete.
    Foreground,
    /// SHUTDOWN SAVE, RAFT SNAPSHOT: the same, whatever else is under way.
    Queued,
    /// BGSAVE: answered when it has begun; with SCHEDULE, also where it begins later.
    Background { schedule: bool },
    /// BGREWRITEAOF: the same.
    Rewrite,
}

/// Hears of a checkpoint once it is complete, or why there is none.
type SaveCallback = Box<dyn FnOnce(Result<(), String>)>;

/// Checkpoints that clients asked for. On the Raft core.
#[derive(Default)]
pub struct Saves {
    /// Those who share the next one.
    callbacks: RefCell<Vec<SaveCallback>>,
    /// What the checkpoint under way is, if a client asked for it.
    running: Cell<Option<Save>>,
    /// One is to follow it, whoever asks again.
    is_scheduled: Cell<bool>,
}

impl Saves {
    /// The checkpoint under way has ended.
    pub fn on_checkpoint_done(&self) {
        self.running.set(None);
    }

    /// Whether the log is being rewritten because a client asked for that.
    pub fn is_rewriting(&self) -> bool {
        self.running.get() == Some(Save::Rewrite)
    }

    /// Whether a checkpoint is to follow the one under way.
    pub fn is_scheduled(&self) -> bool {
        self.is_scheduled.get()
    }

    /// What is answered at once, if anything is, and whether a checkpoint is to begin. `is_writing`: one
    /// is under way, a client's or the node's own, which stands for the rewriting of the log.
    fn admit(
        &self,
        kind: Save,
        is_writing: bool,
    ) -> Result<(Option<&'static str>, bool), &'static str> {
        let running = match self.running.get() {
            None if is_writing => Some(Save::Rewrite),
            running => running,
        };
        let scheduled = match (kind, running) {
            (Save::Foreground, Some(Save::Background { .. }))
            | (Save::Background { .. }, Some(Save::Background { .. })) => {
                return Err("Background save already in progress");
            }
            (Save::Rewrite, Some(Save::Rewrite)) => {
                return Err("Background append only file rewriting already in progress");
            }
            (Save::Background { schedule: false }, Some(Save::Rewrite)) => {
                return Err(
                    "Another child process is active (AOF?): can't BGSAVE right now. Use BGSAVE \
                     SCHEDULE in order to schedule a BGSAVE whenever possible.",
                );
            }
            (Save::Background { .. }, Some(Save::Rewrite)) => "Background saving scheduled",
            (Save::Rewrite, Some(Save::Background { .. })) => {
                "Background append only file rewriting scheduled"
            }
            (Save::Foreground | Save::Queued, _) => return Ok((None, true)),
            // SAVE holds up all others in Redis: they begin behind it.
            (Save::Background { .. }, _) => return Ok((Some("Background saving started"), true)),
            (Save::Rewrite, _) => {
                return Ok((Some("Background append only file rewriting started"), true));
            }
        };
        Ok((Some(scheduled), !self.is_scheduled.replace(true)))
    }
}

impl Raft {
    /// Takes the checkpoint that a client asks for. `respond` is called once: at once with what is
    /// answered at the beginning, with `None` once one that is awaited is complete, or with why there is
    /// none.
    pub fn save(
        &self,
        kind: Save,
        respond: impl FnOnce(Result<Option<&'static str>, String>) + 'static,
    ) {
        let saves = &self.state_machine.saves;
        let (status, starts) = match saves.admit(kind, self.state_machine.is_writing()) {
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
        if !self.state_machine.is_writing() {
            saves.running.set(Some(kind));
        }
        let is_awaited = respond.is_some();
        let on_start = move |saves: &Saves| {
            if !is_awaited {
                saves.is_scheduled.set(false);
            }
        };
        self.spawn_checkpoint(kind, on_start, move |(), result| {
            // What became of one that nobody waits for was logged.
            if let Some(respond) = respond {
                respond(result.map(|()| None));
            }
        });
    }

    /// Takes a checkpoint once the one under way has ended. `on_start` is called right before, and `on_done` behind it
    /// with what that has answered.
    fn spawn_checkpoint<T>(
        &self,
        kind: Save,
        on_start: impl FnOnce(&Saves) -> T + 'static,
        on_done: impl FnOnce(T, Result<(), String>) + 'static,
    ) {
        let (group, state_machine) = (self.group.clone(), self.state_machine.clone());
        rt::spawn(async move {
            state_machine.wait_for_local_checkpoint().await;
            let saves = &state_machine.saves;
            let started = on_start(saves);
            saves.running.set(Some(kind));
            let result = group.checkpoint().await;
            if !state_machine.is_writing() {
                // It may not even have begun.
                saves.on_checkpoint_done();
            }
            on_done(started, result.map(drop).map_err(|error| error.to_string()));
        });
    }
}

impl Checkpoints for Raft {
    fn is_witness(&self) -> bool {
        self.group.is_witness()
    }

    fn store(&self) -> Arc<Store> {
        self.state_machine.store.clone()
    }

    /// Takes a checkpoint that begins from now on, one for all who ask before it does.
    fn save(&self, callback: impl FnOnce(Result<(), String>) + 'static) {
        let callbacks = &self.state_machine.saves.callbacks;
        callbacks.borrow_mut().push(Box::new(callback));
        if callbacks.borrow().len() > 1 {
            return;
        }
        let on_start = |saves: &Saves| saves.callbacks.take();
        self.spawn_checkpoint(Save::Queued, on_start, |callbacks, result| {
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
    fn one_checkpoint_at_a_time() {
        let background = Save::Background { schedule: false };
        let schedule = Save::Background { schedule: true };
        // What runs, what is asked for, how the answer at once begins (empty: there is none), whether a
        // checkpoint begins.
        for (running, kind, status, starts) in [
            (None, background, "Background saving started", true),
            (None, Save::Foreground, "", true),
            (Some(Save::Rewrite), Save::Foreground, "", true),
            (Some(Save::Rewrite), background, "Another child", false),
            (Some(Save::Rewrite), schedule, "Background saving sch", true),
            (
                Some(Save::Rewrite),
                Save::Rewrite,
                "Background append",
                false,
            ),
            (Some(background), Save::Rewrite, "Background append", true),
            (Some(background), schedule, "Background save already", false),
            (
                Some(background),
                Save::Foreground,
                "Background save al",
                false,
            ),
            (Some(background), Save::Queued, "", true),
            (
                Some(Save::Foreground),
                Save::Rewrite,
                "Background app",
                true,
            ),
        ] {
            let saves = Saves::default();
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
        // The node's own counts, and one that waits is enough.
        let saves = Saves::default();
        assert!(saves.admit(background, true).is_err());
        let again = [(); 2].map(|()| saves.admit(schedule, true).map(|(_, starts)| starts));
        assert_eq!(again, [Ok(true), Ok(false)]);
    }
}
