//! Reads of followers' clients, told to the leader: it chooses which keys are to make room.
//!
//! | first byte of a call | then | answer |
//! |---|---|---|
//! | 13 touched | `__touch` commands, as `command::mutation` lays them out | 0 |
//!
//! It is a sample, ten times a second at most, and nobody waits for it: one that is lost is missed by nobody.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::{BufMut, Bytes, BytesMut};

use crate::limits::TOUCHES_WAITING_MAX;
use crate::rt;

use super::rpc;
use super::rpc::Rpc;

pub const TOUCHED: u8 = 13;

/// What is on its way, in both directions; on the Raft core.
#[derive(Default)]
pub struct Touches {
    /// The leader has not answered the last call.
    is_telling: Cell<bool>,
    /// What followers told, for the main task.
    heard: RefCell<Vec<Bytes>>,
}

impl Touches {
    /// What followers told since the last call.
    pub fn take(&self) -> Vec<Bytes> {
        self.heard.take()
    }
}

impl Rpc {
    /// Tells the leader what clients of this node have read, unless it is still at the last call.
    pub fn tell_touches(self: &Rc<Self>, commands: &[u8]) {
        let leader = self
            .group
            .leader()
            .and_then(|leader| leader.address.parse().ok());
        let Some(leader) = leader.filter(|_| !self.touches.is_telling.get()) else {
            return;
        };
        let mut request = BytesMut::from(&[TOUCHED][..]);
        request.put_slice(commands);
        self.touches.is_telling.set(true);
        let rpc = self.clone();
        rt::spawn(async move {
            // Whatever became of it: the next ones are newer.
            let _ = rpc.transport.call(&leader, request.freeze()).await;
            rpc.touches.is_telling.set(false);
        });
    }

    /// Takes what a follower tells.
    pub(super) fn take_touches(&self, commands: Bytes) -> Bytes {
        let mut heard = self.touches.heard.borrow_mut();
        if heard.len() < TOUCHES_WAITING_MAX {
            heard.push(commands);
        }
        rpc::ok()
    }
}
