//! Followers report their clients' reads to the leader, which chooses the keys to evict by LRU or LFU.
//!
//! The request is the byte 13 (`PeerCall::AccessReport`), followed by one internal `__touch` command for each key that
//! was read, encoded by `command::mutation`. The response is the byte 0, for success.
//!
//! Reports are best-effort samples, sent at most ten times a second. A lost one is not resent.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::{BufMut, Bytes, BytesMut};

use crate::base::limits::READ_REPORTS_QUEUED_MAX;
use crate::raft::PeerCall;
use crate::rt;

use super::rpc;
use super::rpc::Rpc;

/// The state of outgoing and incoming access reports. Owned by the core that runs Raft.
#[derive(Default)]
pub struct AccessReports {
    /// The leader has not responded to the last report yet.
    is_in_flight: Cell<bool>,
    /// Reports from followers, queued until this core's event loop takes them.
    received: RefCell<Vec<Bytes>>,
}

impl AccessReports {
    /// Takes the reports received since the last call.
    pub fn take(&self) -> Vec<Bytes> {
        self.received.take()
    }
}

impl Rpc {
    /// Sends the leader `commands`, the encoded `__touch` commands for the keys read on this node. Does nothing if the
    /// previous report is still in flight.
    pub fn report_accesses(self: &Rc<Self>, commands: &[u8]) {
        let leader = self
            .group
            .leader()
            .and_then(|leader| leader.address.parse().ok());
        let Some(leader) = leader.filter(|_| !self.access_reports.is_in_flight.get()) else {
            return;
        };
        let mut request = BytesMut::from(&[PeerCall::AccessReport as u8][..]);
        request.put_slice(commands);
        self.access_reports.is_in_flight.set(true);
        let rpc = self.clone();
        rt::spawn(async move {
            // Ignore a failure: the next report supersedes this one.
            let _ = rpc.transport.call(&leader, request.freeze()).await;
            rpc.access_reports.is_in_flight.set(false);
        });
    }

    /// Queues a follower's report, or drops it if the queue is full.
    pub fn handle_access_report(&self, commands: Bytes) -> Bytes {
        let mut received = self.access_reports.received.borrow_mut();
        if received.len() < READ_REPORTS_QUEUED_MAX {
            received.push(commands);
        }
        rpc::ok()
    }
}
