//! Takes a checkpoint in each group, so that together they hold the cluster's state at one instant: a *cut*. Backups and
//! exports are made from cuts.
//!
//! Any node can be the *coordinator*. In each group, one member *records* the checkpoint, and the leader pauses writes.
//!
//! | request | to | effect |
//! |---|---|---|
//! | `offer` | all members | says whether the node leads, and whether it wants the checkpoint |
//! | `reserve` | the recorders | prepares a checkpoint up to the choice of its log position |
//! | `drain` | the leaders | admits no new transaction over several groups, and awaits those that began here |
//! | `hold` | the leaders | awaits the other locks, stops proposing, and returns the end of the log |
//! | `start` | the recorders | starts the checkpoint at exactly that position |
//! | `release` | the leaders | resumes, and confirms that the log has not grown |
//! | `commit` | the recorders | hands the checkpoint over once it is written |
//!
//! Invariants
//! - Each log has ended at its position from before the last `hold` returned until after. So the cut holds every write
//!   that was acknowledged by then, and no entry without its causes.
//! - No slot is locked at a position, so each transaction is in the cut wholly or not at all.
//! - Nothing is logged, and a leader resumes by its own timer. A late or lost request only fails the attempt.

mod coordinator;
mod pause;
mod recorder;
mod request;

pub use recorder::{BackupSchedule, CheckpointGate, GatedCheckpoints, ScheduledSnapshot};

use std::rc::Rc;

use bytes::Bytes;

use crate::catalog::Feature;
use crate::node::cluster::rpc;
use crate::psync::{CutCallback, CutTicket};
use crate::rt;

use super::local_node::{LocalNode, ok_response};
use super::transactions::Locks;
use coordinator::Coordinator;
pub use coordinator::CutError;
use pause::Pauses;
use recorder::Recorder;
use request::{CutRequest, Offer, Purpose};

pub struct Cuts {
    node: Rc<LocalNode>,
    pauses: Rc<Pauses>,
    pub recorder: Rc<Recorder>,
}

impl Cuts {
    pub fn new(node: &Rc<LocalNode>, locks: &Rc<Locks>) -> Rc<Cuts> {
        Rc::new(Cuts {
            node: node.clone(),
            pauses: Pauses::new(node, locks),
            recorder: Recorder::new(node),
        })
    }

    /// Records this group's checkpoint in a tool's cut, and coordinates that cut if the ticket says so.
    pub fn join(self: &Rc<Self>, ticket: CutTicket, callback: CutCallback) {
        let CutTicket { token, group_count } = ticket;
        self.recorder.add_tool(token, callback);
        if group_count == 0 {
            return;
        }
        let cuts = self.clone();
        rt::spawn(async move {
            let is_wanted = || cuts.recorder.has_tool(token);
            let coordinator = Coordinator::new(&cuts.node, Purpose::Tool(token), Some(group_count));
            if let Err(error) = coordinator.run(is_wanted).await {
                cuts.recorder.fail_tool(token, error.to_string());
            }
        });
    }

    /// Returns once this node records a scheduled backup, in a cut that it or another node has coordinated.
    ///
    /// # Errors
    /// There is no such cut.
    pub async fn take_scheduled_cut(&self) -> Result<(), CutError> {
        let recorder = &self.recorder;
        if recorder.is_writing_scheduled() {
            return Ok(());
        }
        let before = recorder.last_scheduled_ms();
        let is_wanted = || recorder.last_scheduled_ms() == before;
        let coordinator = Coordinator::new(&self.node, Purpose::Schedule, None);
        coordinator.run(is_wanted).await
    }

    /// Serves the RPC `BackupCut`.
    pub async fn serve_cut_request(self: Rc<Self>, body: Bytes) -> Bytes {
        let request = str::from_utf8(&body).ok().and_then(CutRequest::parse);
        let result = match request {
            _ if !self.node.catalog().supports(Feature::BackupCuts) => {
                Err("the group is below cluster version 4".into())
            }
            Some(request) => self.serve(request).await,
            None => Err("unknown request".into()),
        };
        result.map_or_else(
            |reason| rpc::error(&reason),
            |text| ok_response(text.as_bytes()),
        )
    }

    async fn serve(&self, request: CutRequest) -> Result<String, String> {
        let (pauses, recorder, done) = (&self.pauses, &self.recorder, |()| String::new());
        match request {
            CutRequest::Offer { purpose } => Ok(Offer {
                is_leader: self.node.is_leader_with_quorum(),
                has_slots: !self.node.catalog().owned_slots().is_empty(),
                interest: recorder.interest(purpose),
            }
            .to_string()),
            CutRequest::Reserve { id } => recorder
                .reserve(id)
                .await
                .map(|is_ready| is_ready.to_string()),
            CutRequest::Drain {
                id,
                pause_ms,
                groups,
            } => pauses.drain(id, pause_ms, groups).await.map(done),
            CutRequest::Hold { id } => pauses.hold(id).await.map(|end| end.to_string()),
            CutRequest::Start { id, index } => recorder.start(id, index).await.map(done),
            CutRequest::Release { id, term, index } => {
                pauses.release(id, term, index).await.map(done)
            }
            CutRequest::Commit {
                id,
                purpose,
                started_s,
                slots,
                all_slots,
            } => recorder
                .commit(id, purpose, started_s, slots, all_slots)
                .map(done),
            CutRequest::Resume { id } => {
                pauses.resume(id);
                Ok(String::new())
            }
            CutRequest::Cancel { id } => {
                recorder.cancel(id);
                Ok(String::new())
            }
        }
    }
}
