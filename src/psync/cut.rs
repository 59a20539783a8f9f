//! How a snapshot joins those of the other Raft groups in a *cut*: the state of the whole cluster at one instant.
//! `node/groups/cuts/` takes the cut.
//!
//! A tool connects to one node of each group, and sends `REPLCONF quorate-cut TOKEN:COUNT` and `SYNC`. The token is
//! random. The count is 0, except on the last connection, where it is the number of all connections. That node
//! coordinates. `REPLCONF quorate-cut ?` returns 1 if the cluster is partitioned, and the node's group supports this.

use crate::base::slot_set::SlotSet;
use crate::storage::checkpoint::CheckpointReader;

pub const REPLCONF_CUT_OPTION: &str = "quorate-cut";

/// The code of the error that takes the place of a snapshot if there is no cut.
pub const CUT_ERROR_CODE: &str = "TRYAGAIN";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CutTicket {
    pub token: u64,
    pub group_count: u16,
}

/// One group's checkpoint in a cut.
pub struct CutCheckpoint {
    pub reader: CheckpointReader,
    pub slots: SlotSet,
    /// The cut's id.
    pub cut: u64,
}

/// A connection that waits for its checkpoint.
pub struct CutCallback {
    pub is_wanted: Box<dyn Fn() -> bool>,
    pub on_done: Box<dyn FnOnce(Result<CutCheckpoint, String>)>,
}
