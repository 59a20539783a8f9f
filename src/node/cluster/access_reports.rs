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

use crate::limits::READ_REPORTS_QUEUED_MAX;
use crate::rt;

use super::rpc;
use super::rpc::Rpc;

pub const ACCESS_REPORT: u8 = 13;

/// What is on its way, in both directions; on the Raft core.
#[derive(Default)]
pub struct AccessReports {
    /// The leader has not answered the last call.
    is_in_flight: Cell<bool>,
    /// What followers told, for the main task.
    received: RefCell<Vec<Bytes>>,
}

impl AccessReports {
    /// What followers told since the last call.
    pub fn take(&self) -> Vec<Bytes> {
        self.received.take()
    }
}

impl Rpc {
    /// Tells the leader what clients of this node have read, unless it is still at the last call.
    pub fn report_accesses(self: &Rc<Self>, commands: &[u8]) {
        let leader = self
            .group
            .leader()
            .and_then(|leader| leader.address.parse().ok());
        let Some(leader) = leader.filter(|_| !self.access_reports.is_in_flight.get()) else {
            return;
        };
        let mut request = BytesMut::from(&[ACCESS_REPORT][..]);
        request.put_slice(commands);
        self.access_reports.is_in_flight.set(true);
        let rpc = self.clone();
        rt::spawn(async move {
            // Whatever became of it: the next ones are newer.
            let _ = rpc.transport.call(&leader, request.freeze()).await;
            rpc.access_reports.is_in_flight.set(false);
        });
    }

    /// Takes what a follower tells.
    pub(super) fn handle_access_report(&self, commands: Bytes) -> Bytes {
        let mut received = self.access_reports.received.borrow_mut();
        if received.len() < READ_REPORTS_QUEUED_MAX {
            received.push(commands);
        }
        rpc::ok()
    }
}
