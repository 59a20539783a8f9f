//! A leader's part in a cut: it pauses the group at a position where no slot is locked.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use crate::base::slot_set::SlotSet;
use crate::command::cross_group::CUT_STATE_ID;
use crate::net::resp::owned::Reply;
use crate::node::groups::local_node::{CONDITION_POLL_INTERVAL, LocalNode};
use crate::node::groups::transactions::Locks;
use crate::rt;

use super::request::LogEnd;

const EXPIRED_REASON: &str = "its writes or locks have outlasted the pause";

struct Pause {
    id: u64,
    /// The deciders whose locks must end.
    groups: SlotSet,
    /// Keeps new transactions out while it lives.
    _barrier: Rc<()>,
}

/// The reply to `__cut`.
struct CutState {
    slots: SlotSet,
    has_locks: bool,
    /// Whether this group is the first participant of one of them.
    has_first_locks: bool,
}

pub struct Pauses {
    node: Rc<LocalNode>,
    locks: Rc<Locks>,
    /// One at a time, so that two cuts do not add up to a longer pause.
    current: RefCell<Option<Rc<Pause>>>,
}

impl Pauses {
    pub fn new(node: &Rc<LocalNode>, locks: &Rc<Locks>) -> Rc<Pauses> {
        Rc::new(Pauses {
            node: node.clone(),
            locks: locks.clone(),
            current: RefCell::default(),
        })
    }

    /// Starts a pause of at most `pause_ms`. Once all leaders have returned from this, every transaction is decided.
    pub async fn drain(
        self: &Rc<Self>,
        id: u64,
        pause_ms: u64,
        groups: SlotSet,
    ) -> Result<(), String> {
        if self.current.borrow().is_some() {
            return Err("it is paused for another backup".into());
        }
        let pause = Rc::new(Pause {
            id,
            groups,
            _barrier: self.locks.bar_new_transactions(),
        });
        let (pauses, started) = (self.clone(), Rc::downgrade(&pause));
        self.current.replace(Some(pause));
        rt::spawn(async move {
            rt::sleep(Duration::from_millis(pause_ms)).await;
            if started.strong_count() > 0 {
                pauses.resume(id);
            }
        });
        let admitted = self.locks.await_admitted_prepares().await;
        admitted.map_err(|error| error.to_string())?;
        while self.read_state(id).await?.has_first_locks {
            rt::sleep(CONDITION_POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub async fn hold(&self, id: u64) -> Result<LogEnd, String> {
        let sequencer = &self.node.rpc().sequencer;
        loop {
            self.groups_of(id)?;
            sequencer.set_proposals_held(true);
            while sequencer.is_proposing() {
                rt::sleep(CONDITION_POLL_INTERVAL).await;
                self.groups_of(id)?;
            }
            let (term, index) = (self.node.group().status().term, sequencer.position().index);
            let CutState {
                slots, has_locks, ..
            } = self.read_state(id).await?;
            self.check_log_end(term, index)?;
            if !has_locks {
                return Ok(LogEnd { term, index, slots });
            }
            self.groups_of(id)?;
            sequencer.set_proposals_held(false);
            rt::sleep(CONDITION_POLL_INTERVAL).await;
        }
    }

    /// Resumes, and checks that the log has ended at `index` until now.
    pub async fn release(&self, id: u64, term: u64, index: u64) -> Result<(), String> {
        let is_unchanged = self.check_log_end(term, index);
        self.resume(id);
        is_unchanged?;
        // A deposed leader would not know of its successor's entries.
        let confirmed = self.node.group().read_index().await;
        confirmed.map_err(|error| error.to_string())?;
        self.node
            .check_still_leader(term)
            .map_err(|error| error.to_string())
    }

    pub fn resume(&self, id: u64) {
        if self
            .current
            .borrow_mut()
            .take_if(|pause| pause.id == id)
            .is_some()
        {
            self.node.rpc().sequencer.set_proposals_held(false);
        }
    }

    fn check_log_end(&self, term: u64, index: u64) -> Result<(), String> {
        self.node
            .check_still_leader(term)
            .map_err(|error| error.to_string())?;
        let sequencer = &self.node.rpc().sequencer;
        match !sequencer.is_proposing() && sequencer.position().index == index {
            true => Ok(()),
            false => Err(EXPIRED_REASON.into()),
        }
    }

    /// Fails once the pause has ended.
    fn groups_of(&self, id: u64) -> Result<String, String> {
        let current = self.current.borrow();
        let pause = current.as_ref().filter(|pause| pause.id == id);
        Ok(pause.ok_or(EXPIRED_REASON)?.groups.to_string())
    }

    async fn read_state(&self, id: u64) -> Result<CutState, String> {
        let groups = self.groups_of(id)?;
        let reply = self
            .node
            .run_internal_command(CUT_STATE_ID, &[groups.as_bytes()])
            .await;
        if let Reply::Array(items) = reply.map_err(|error| error.into_error().0.to_string())?
            && let [
                Reply::Bytes(slots),
                Reply::Int(locks),
                Reply::Int(first_locks),
            ] = &items[..]
        {
            return Ok(CutState {
                slots: String::from_utf8_lossy(slots).parse()?,
                has_locks: *locks > 0,
                has_first_locks: *first_locks > 0,
            });
        }
        Err("unexpected reply".into())
    }
}
