//! A member's part in a cut: it takes a checkpoint at the position that the coordinator names, and hands it to a tool's
//! connection or to the backup schedule.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::LocalBoxFuture;

use crate::base::clock;
use crate::base::limits::{
    BACKUP_CLOCK_SKEW_S_MAX, CUT_CALL_TIMEOUT_MS, CUT_RESERVATION_MS, CUT_TOOL_IDLE_MS,
};
use crate::base::retry::Deadline;
use crate::base::slot_set::SlotSet;
use crate::command::moves::MOVE_STATE_ID;
use crate::node::groups::local_node::LocalNode;
use crate::psync::{CutCallback, CutCheckpoint, Pipe, origin_of, stream_backup};
use crate::rt;
use crate::storage::backup_store::Origin;
use crate::storage::checkpoint::CheckpointReader;

use super::request::{Interest, Purpose};

const LOST_REASON: &str = "its checkpoint was cancelled, or is reserved for another backup";

/// How long `reserve` waits for the checkpoint to become ready.
const READY_WAIT_MS: u64 = 50;

/// Backups are named by the second, and clocks differ a little.
const SCHEDULED_SPACING_MS: u64 = 1100;

type CheckpointResult = Result<CheckpointReader, String>;

/// Holds a checkpoint back just before it chooses its log position.
pub struct CheckpointGate {
    /// The checkpoint sets this when it begins to wait.
    pub is_reached: Rc<Cell<bool>>,
    /// Yields where to report the position. If it is cancelled, so is the checkpoint.
    pub opened: oneshot::Receiver<oneshot::Sender<u64>>,
}

pub trait GatedCheckpoints {
    /// Takes a checkpoint after any running one, and pins it.
    fn take_and_pin(
        &self,
        gate: Option<CheckpointGate>,
    ) -> LocalBoxFuture<'static, CheckpointResult>;
}

/// A group's file of a scheduled backup.
pub struct ScheduledSnapshot {
    pub rdb: Pipe,
    pub origin: Origin,
    /// In Unix seconds. It names the files of all groups.
    pub started_s: u64,
    pub slots: SlotSet,
    /// The slots of each file of the backup; empty unless it is part of a cut.
    pub all_slots: Vec<SlotSet>,
}

/// This node's backup scheduler.
pub trait BackupSchedule {
    /// Whether this period still lacks its backup; `None` if the node makes no backups.
    fn is_due(&self) -> Option<bool>;

    /// Passes on a snapshot, which another group may have asked for.
    fn deliver(&self, snapshot: Result<ScheduledSnapshot, String>);
}

enum Progress {
    Gated(oneshot::Sender<oneshot::Sender<u64>>),
    Starting,
    /// At this log index.
    Started(u64),
}

struct Reservation {
    id: u64,
    expiry: Deadline,
    is_ready: Rc<Cell<bool>>,
    progress: Progress,
    result: oneshot::Receiver<CheckpointResult>,
}

struct WaitingTool {
    callback: CutCallback,
    expiry: Deadline,
}

pub struct Recorder {
    node: Rc<LocalNode>,
    checkpoints: OnceCell<Box<dyn GatedCheckpoints>>,
    schedule: OnceCell<Arc<dyn BackupSchedule>>,
    /// By token.
    tools: RefCell<BTreeMap<u64, WaitingTool>>,
    reservation: RefCell<Option<Reservation>>,
    /// When the last cut for the schedule was committed, on the monotonic clock.
    last_scheduled_ms: Cell<Option<u64>>,
    is_writing_scheduled: Cell<bool>,
}

impl Recorder {
    pub fn new(node: &Rc<LocalNode>) -> Rc<Recorder> {
        Rc::new(Recorder {
            node: node.clone(),
            checkpoints: OnceCell::new(),
            schedule: OnceCell::new(),
            tools: RefCell::default(),
            reservation: RefCell::default(),
            last_scheduled_ms: Cell::new(None),
            is_writing_scheduled: Cell::new(false),
        })
    }

    pub fn attach_checkpoints(&self, checkpoints: impl GatedCheckpoints + 'static) {
        self.checkpoints.get_or_init(|| Box::new(checkpoints));
    }

    pub fn attach_schedule(&self, schedule: &Arc<impl BackupSchedule + 'static>) {
        self.schedule.get_or_init(|| schedule.clone());
    }

    pub(super) fn last_scheduled_ms(&self) -> Option<u64> {
        self.last_scheduled_ms.get()
    }

    pub(super) fn is_writing_scheduled(&self) -> bool {
        self.is_writing_scheduled.get()
    }

    pub(super) fn add_tool(&self, token: u64, callback: CutCallback) {
        let expiry = Deadline::in_ms(CUT_TOOL_IDLE_MS);
        self.tools
            .borrow_mut()
            .insert(token, WaitingTool { callback, expiry });
    }

    pub(super) fn has_tool(&self, token: u64) -> bool {
        self.tools.borrow().contains_key(&token)
    }

    pub(super) fn fail_tool(&self, token: u64, reason: String) {
        let tool = self.tools.borrow_mut().remove(&token);
        if let Some(tool) = tool {
            (tool.callback.on_done)(Err(reason));
        }
    }

    /// Ends what a coordinator or a tool has left behind. Called about ten times a second.
    pub fn tick(&self) {
        let mut reservation = self.reservation.borrow_mut();
        reservation.take_if(|one| one.expiry.has_passed());
        let is_over = |tool: &WaitingTool| tool.expiry.has_passed() || !(tool.callback.is_wanted)();
        let over = Vec::from_iter(
            self.tools
                .borrow_mut()
                .extract_if(.., |_, tool| is_over(tool)),
        );
        for (_, tool) in over {
            (tool.callback.on_done)(Err("the node that coordinates the groups is silent".into()));
        }
    }

    pub(super) fn interest(&self, purpose: Purpose) -> Interest {
        let is_due = match purpose {
            Purpose::Tool(token) => self.tools.borrow_mut().get_mut(&token).map(|tool| {
                tool.expiry = Deadline::in_ms(CUT_TOOL_IDLE_MS);
                true
            }),
            Purpose::Schedule => self.schedule.get().and_then(|schedule| schedule.is_due()),
        };
        let has_data = !self.node.is_bootstrapping()
            && !self.node.group().is_witness()
            && !self.node.rpc().sequencer.is_quarantined();
        match is_due.filter(|_| has_data) {
            None => Interest::None,
            Some(false) => Interest::Willing,
            Some(true) => Interest::Due,
        }
    }

    /// Returns whether the checkpoint is ready for [`Recorder::start`]. Of two cuts, the one with the lower id takes the
    /// reservation over, so they cannot wait for each other.
    pub(super) async fn reserve(&self, id: u64) -> Result<bool, String> {
        let is_recent = |ms| clock::monotonic_ms() < ms + SCHEDULED_SPACING_MS;
        if self.last_scheduled_ms.get().is_some_and(is_recent) {
            return Ok(false);
        }
        let Some(is_ready) = self.renew_reservation(id)? else {
            return Ok(false);
        };
        Ok(self.node.wait_until(READY_WAIT_MS, || is_ready.get()).await)
    }

    fn renew_reservation(&self, id: u64) -> Result<Option<Rc<Cell<bool>>>, String> {
        let (mut slot, expiry) = (
            self.reservation.borrow_mut(),
            Deadline::in_ms(CUT_RESERVATION_MS),
        );
        if let Some(held) = &mut *slot {
            let is_gated = matches!(held.progress, Progress::Gated(_));
            if held.id != id && (held.id < id || !is_gated) {
                return Ok(None);
            }
            if is_gated {
                if let Ok(Some(Err(reason))) = held.result.try_recv() {
                    *slot = None;
                    return Err(reason);
                }
                (held.id, held.expiry) = (id, expiry);
                return Ok(Some(held.is_ready.clone()));
            }
        }
        let ((open, opened), (done, result)) = (oneshot::channel(), oneshot::channel());
        let is_ready = Rc::<Cell<bool>>::default();
        let checkpoints = self.checkpoints.get().ok_or("the node is starting")?;
        let checkpoint = checkpoints.take_and_pin(Some(CheckpointGate {
            is_reached: is_ready.clone(),
            opened,
        }));
        rt::spawn(async move { drop(done.send(checkpoint.await)) });
        *slot = Some(Reservation {
            id,
            expiry,
            is_ready: is_ready.clone(),
            progress: Progress::Gated(open),
            result,
        });
        Ok(Some(is_ready))
    }

    fn set_progress(&self, id: u64, progress: Progress) -> Result<Progress, String> {
        let mut slot = self.reservation.borrow_mut();
        let held = slot
            .as_mut()
            .filter(|held| held.id == id)
            .ok_or(LOST_REASON)?;
        held.expiry = Deadline::in_ms(CUT_RESERVATION_MS);
        Ok(std::mem::replace(&mut held.progress, progress))
    }

    pub(super) async fn start(&self, id: u64, index: u64) -> Result<(), String> {
        let position = || self.node.rpc().sequencer.position().index;
        if position() < index {
            // A read tells a follower of the last commits.
            let read = self.node.run_internal_command(MOVE_STATE_ID, &[]);
            rt::net::with_timeout(Duration::from_millis(CUT_CALL_TIMEOUT_MS), read).await;
        }
        if position() != index {
            return Err("the member that writes the backup lags, or the pause has ended".into());
        }
        let Progress::Gated(open) = self.set_progress(id, Progress::Starting)? else {
            return Err(LOST_REASON.into());
        };
        let (report, started) = oneshot::channel();
        open.send(report).map_err(|_| LOST_REASON)?;
        if started.await != Ok(index) {
            return Err("its checkpoint has not started within the pause".into());
        }
        self.set_progress(id, Progress::Started(index)).map(drop)
    }

    pub(super) fn commit(
        self: &Rc<Self>,
        id: u64,
        purpose: Purpose,
        started_s: u64,
        slots: SlotSet,
        all_slots: Vec<SlotSet>,
    ) -> Result<(), String> {
        let held = self.reservation.borrow_mut().take_if(|held| held.id == id);
        let Some(Reservation {
            progress: Progress::Started(index),
            result,
            ..
        }) = held
        else {
            return Err(LOST_REASON.into());
        };
        let on_done: Box<dyn FnOnce(Result<CutCheckpoint, String>)> = match purpose {
            Purpose::Tool(token) => {
                let tool = self.tools.borrow_mut().remove(&token);
                tool.ok_or("the tool has disconnected")?.callback.on_done
            }
            // Retention would take the name for the present, and remove the backups before it.
            Purpose::Schedule if started_s > clock::now_ms() / 1000 + BACKUP_CLOCK_SKEW_S_MAX => {
                tracing::warn!(
                    "another group has started a backup that is dated in the future: check the clocks"
                );
                return Err("the backup is dated in the future".into());
            }
            Purpose::Schedule => {
                let schedule = self
                    .schedule
                    .get()
                    .ok_or("the node makes no backups")?
                    .clone();
                self.last_scheduled_ms.set(Some(clock::monotonic_ms()));
                self.is_writing_scheduled.set(true);
                let recorder = self.clone();
                Box::new(move |checkpoint| {
                    let (cluster_id, catalog) = (
                        recorder.node.cluster.cluster_id.get(),
                        recorder.node.catalog(),
                    );
                    schedule.deliver(checkpoint.and_then(
                        |CutCheckpoint { reader, slots, cut }| {
                            Ok(ScheduledSnapshot {
                                origin: origin_of(cluster_id, &reader),
                                rdb: stream_backup(
                                    reader,
                                    slots.clone(),
                                    Some(cut),
                                    cluster_id,
                                    &catalog,
                                )?,
                                started_s,
                                slots,
                                all_slots,
                            })
                        },
                    ));
                    recorder.is_writing_scheduled.set(false);
                })
            }
        };
        rt::spawn(async move {
            let reader = result.await.unwrap_or(Err("the node is stopping".into()));
            on_done(reader.and_then(|reader| match reader.index() == index {
                true => Ok(CutCheckpoint {
                    reader,
                    slots,
                    cut: id,
                }),
                false => Err("the checkpoint has failed its verification".into()),
            }));
        });
        Ok(())
    }

    pub(super) fn cancel(&self, id: u64) {
        self.reservation.borrow_mut().take_if(|held| held.id == id);
    }
}
