//! Replies that wait until those that their commands called are answered.

use std::collections::HashMap;

use crate::resp::{Error, encode_error};
use crate::shard::delivery::{Caller, CommandId};

use super::HoldId;

/// A reply on its way to a client.
pub struct HeldReply {
    pub origin: usize,
    pub caller: Caller,
    pub bytes: Vec<u8>,
    /// Where in the log that was written which ended a wait.
    pub index: Option<u64>,
    /// Who waits until it has left.
    pub holds: Vec<HoldId>,
}

/// What follows once all are answered.
pub enum OnRelease {
    Reply(HeldReply),
    /// The shard that waits for it is told.
    Notify(usize),
}

struct Hold {
    count: usize,
    on_release: Option<OnRelease>,
}

/// What waits, by the command's place; of a waiter's command, by that of its first.
#[derive(Default)]
pub struct Holds(HashMap<CommandId, Hold>);

impl Holds {
    /// One more is waited for with what follows the command at `id`.
    pub fn add(&mut self, id: CommandId) {
        let hold = self.0.entry(id).or_insert(Hold {
            count: 0,
            on_release: None,
        });
        hold.count += 1;
    }

    /// Says what follows, while something is waited for.
    pub fn set_on_release(&mut self, id: CommandId, on_release: OnRelease) {
        if let Some(hold) = self.0.get_mut(&id) {
            hold.on_release = Some(on_release);
        }
    }

    /// One that was waited for is answered. Behind the last, gives what follows.
    pub fn release(&mut self, id: CommandId) -> Option<OnRelease> {
        let hold = self.0.get_mut(&id)?;
        hold.count -= 1;
        if hold.count > 0 {
            return None;
        }
        self.0.remove(&id)?.on_release
    }

    pub fn has(&self, id: CommandId) -> bool {
        self.0.contains_key(&id)
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Has the reply that waits at `id` be an error.
    pub fn fail(&mut self, id: CommandId, error: &Error) {
        let hold = self.0.get_mut(&id);
        if let Some(OnRelease::Reply(reply)) = hold.and_then(|hold| hold.on_release.as_mut()) {
            reply.bytes.clear();
            encode_error(error, &mut reply.bytes);
        }
    }
}
