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
    Awaited,
    /// SHUTDOWN SAVE, RAFT SNAPSHOT: the same, whatever else is under way.
    Behind,
    /// BGSAVE: answered when it has begun; with SCHEDULE, also where it begins later.
    Background { schedule: bool },
    /// BGREWRITEAOF: the same.
    Rewrite,
}

/// Hears of a checkpoint once it is complete, or why there is none.
type Told = Box<dyn FnOnce(Result<(), String>)>;

/// Checkpoints that clients asked for. On the Raft core.
#[derive(Default)]
pub struct Saves {
    /// Those who share the next one.
    sharing: RefCell<Vec<Told>>,
    /// What the checkpoint under way is, if a client asked for it.
    running: Cell<Option<Save>>,
    /// One is to follow it, whoever asks again.
    is_scheduled: Cell<bool>,
}

impl Saves {
    /// The checkpoint under way has ended.
    pub fn ended(&self) {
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
    fn begin(
        &self,
        asked: Save,
        is_writing: bool,
    ) -> Result<(Option<&'static str>, bool), &'static str> {
        let running = match self.running.get() {
            None if is_writing => Some(Save::Rewrite),
            running => running,
        };
        let scheduled = match (asked, running) {
            (Save::Awaited, Some(Save::Background { .. }))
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
            (Save::Awaited | Save::Behind, _) => return Ok((None, true)),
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
    /// Takes the checkpoint that a client asks for. `said` is called once: at once with what is
    /// answered at the beginning, with `None` once one that is awaited is complete, or with why there is
    /// none.
    pub fn save(
        &self,
        asked: Save,
        said: impl FnOnce(Result<Option<&'static str>, String>) + 'static,
    ) {
        let saves = &self.state_machine.saves;
        let (status, begins) = match saves.begin(asked, self.state_machine.is_writing()) {
            Ok(begun) => begun,
            Err(why) => return said(Err(why.to_string())),
        };
        let mut said = Some(said);
        if status.is_some()
            && let Some(said) = said.take()
        {
            said(Ok(status));
        }
        if !begins {
            return;
        }
        if !self.state_machine.is_writing() {
            saves.running.set(Some(asked));
        }
        let is_awaited = said.is_some();
        let begin = move |saves: &Saves| {
            if !is_awaited {
                saves.is_scheduled.set(false);
            }
        };
        self.take_next(asked, begin, move |(), result| {
            // What became of one that nobody waits for was logged.
            if let Some(said) = said {
                said(result.map(|()| None));
            }
        });
    }

    /// Takes a checkpoint once the one under way has ended. `begin` is called right before, and `end` behind it
    /// with what that has answered.
    fn take_next<T>(
        &self,
        asked: Save,
        begin: impl FnOnce(&Saves) -> T + 'static,
        end: impl FnOnce(T, Result<(), String>) + 'static,
    ) {
        let (group, state_machine) = (self.group.clone(), self.state_machine.clone());
        rt::spawn(async move {
            state_machine.own_end().await;
            let saves = &state_machine.saves;
            let begun = begin(saves);
            saves.running.set(Some(asked));
            let result = group.checkpoint().await;
            if !state_machine.is_writing() {
                // It may not even have begun.
                saves.ended();
            }
            end(begun, result.map(drop).map_err(|error| error.to_string()));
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
    fn save(&self, told: impl FnOnce(Result<(), String>) + 'static) {
        let sharing = &self.state_machine.saves.sharing;
        sharing.borrow_mut().push(Box::new(told));
        if sharing.borrow().len() > 1 {
            return;
        }
        let begin = |saves: &Saves| saves.sharing.take();
        self.take_next(Save::Behind, begin, |sharing, result| {
            sharing.into_iter().for_each(|told| told(result.clone()));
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
        for (running, asked, status, begins) in [
            (None, background, "Background saving started", true),
            (None, Save::Awaited, "", true),
            (Some(Save::Rewrite), Save::Awaited, "", true),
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
            (Some(background), Save::Awaited, "Background save al", false),
            (Some(background), Save::Behind, "", true),
            (Some(Save::Awaited), Save::Rewrite, "Background app", true),
        ] {
            let saves = Saves::default();
            saves.running.set(running);
            let begun = saves.begin(asked, running.is_some());
            let (text, begun) = begun.unwrap_or_else(|why| (Some(why), false));
            let is_expected = match text {
                Some(text) => !status.is_empty() && text.starts_with(status),
                None => status.is_empty(),
            };
            assert!(is_expected, "{running:?} {asked:?}: {text:?}");
            assert_eq!(begun, begins, "{running:?} {asked:?}");
        }
        // The node's own counts, and one that waits is enough.
        let saves = Saves::default();
        assert!(saves.begin(background, true).is_err());
        let again = [(); 2].map(|()| saves.begin(schedule, true).map(|(_, begins)| begins));
        assert_eq!(again, [Ok(true), Ok(false)]);
    }
}
