//! A *hold* is a reference count that delays a command's reply until the blocked clients (*waiters*) that it woke have
//! been served.

use std::collections::HashMap;

use crate::base::error::Unavailable;
use crate::net::resp::encode_unavailable;
use crate::shard::delivery::{Caller, CommandId};

use super::HoldId;

/// An encoded reply that has not been sent yet.
pub struct HeldReply {
    /// The core that submitted the command.
    pub origin: usize,
    pub caller: Caller,
    pub bytes: Vec<u8>,
    /// For the reply to a blocked client: the log index of the write that served it.
    pub index: Option<u64>,
    /// The holds to release once this reply is sent.
    pub holds: Vec<HoldId>,
}

/// The action to take when a hold's count reaches zero.
pub enum OnRelease {
    Reply(HeldReply),
    /// Decrements the same command's hold on the shard with this id.
    Notify(usize),
}

struct Hold {
    count: usize,
    on_release: Option<OnRelease>,
}

/// Reference-counted holds by command id. When a woken waiter's command is run again, its hold is keyed by the waiter's
/// id.
#[derive(Default)]
pub struct Holds(HashMap<CommandId, Hold>);

impl Holds {
    /// Increments the hold `id`, creating it if needed.
    pub fn acquire(&mut self, id: CommandId) {
        let hold = self.0.entry(id).or_insert(Hold {
            count: 0,
            on_release: None,
        });
        hold.count += 1;
    }

    /// Sets the action to take when the count of the hold `id` reaches zero. Does nothing if there is no such hold.
    pub fn set_on_release(&mut self, id: CommandId, on_release: OnRelease) {
        if let Some(hold) = self.0.get_mut(&id) {
            hold.on_release = Some(on_release);
        }
    }

    /// Decrements the hold `id`. Returns its action when the count reaches zero.
    pub fn release(&mut self, id: CommandId) -> Option<OnRelease> {
        let hold = self.0.get_mut(&id)?;
        hold.count -= 1;
        if hold.count > 0 {
            return None;
        }
        self.0.remove(&id)?.on_release
    }

    pub fn contains(&self, id: CommandId) -> bool {
        self.0.contains_key(&id)
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Replaces the reply that the hold `id` delays with `error`.
    pub fn replace_reply_with_error(&mut self, id: CommandId, error: &Unavailable) {
        let hold = self.0.get_mut(&id);
        if let Some(OnRelease::Reply(reply)) = hold.and_then(|hold| hold.on_release.as_mut()) {
            reply.bytes.clear();
            encode_unavailable(error, &mut reply.bytes);
        }
    }
}
