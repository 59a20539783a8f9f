//! Tracks the newest append (AppendEntries request) that each node has acknowledged, and when it was sent.
//!
//! ReadIndex rounds rely on this tracker, because openraft's clock pauses while the event loop is stalled. A round
//! compares the appends' sequence numbers instead of their send times, since two appends may be sent at the same instant.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Instant;

use openraft_rt::{Watch as _, WatchReceiver, WatchSender};

use crate::raft::runtime::watch::{Receiver, Sender, Watch};

/// Records the last append that each node accepted. The leader can conclude that the node had not voted in a later term
/// when that append was sent.
#[derive(Clone)]
pub(in crate::raft) struct AckTracker(Rc<AckState>);

/// The state that all clones of an [`AckTracker`] share.
struct AckState {
    /// The number of appends sent to all nodes.
    sent_count: Cell<u64>,
    last_accepted: RefCell<BTreeMap<u64, SentAppend>>,
    /// Signalled on every ack.
    notifier: Sender<()>,
}

/// The sequence number and send time of an append.
#[derive(Clone, Copy)]
pub(super) struct SentAppend {
    sequence: u64,
    sent_at: Instant,
}

/// A point in the sequence of sent appends; see [`AckTracker::send_watermark`].
#[derive(Clone, Copy)]
pub(in crate::raft) struct SendWatermark(u64);

impl Default for AckTracker {
    fn default() -> Self {
        let (notifier, _) = Watch::channel(());
        AckTracker(Rc::new(AckState {
            sent_count: Cell::new(0),
            last_accepted: RefCell::default(),
            notifier,
        }))
    }
}

impl AckTracker {
    /// Records that an append is sent now.
    pub(super) fn record_send(&self) -> SentAppend {
        let sequence = self.0.sent_count.get() + 1;
        self.0.sent_count.set(sequence);
        let sent_at = Instant::now();
        SentAppend { sequence, sent_at }
    }

    /// Records that `node` accepted the append `sent`.
    pub(super) fn record_ack(&self, node: u64, sent: SentAppend) {
        {
            let mut acked = self.0.last_accepted.borrow_mut();
            let last = acked.entry(node).or_insert(sent);
            if last.sequence < sent.sequence {
                *last = sent;
            }
        }
        self.0.notifier.send_if_modified(|()| true);
    }

    /// The send time of the last append that `node` accepted.
    pub(in crate::raft) fn last_acked_send_time(&self, node: u64) -> Option<Instant> {
        Some(self.last_accepted(node)?.sent_at)
    }

    /// Marks the boundary between the appends sent so far and later ones.
    pub(in crate::raft) fn send_watermark(&self) -> SendWatermark {
        SendWatermark(self.0.sent_count.get())
    }

    /// Whether `node` has accepted an append that was sent after `mark`.
    pub(in crate::raft) fn has_acked_after(&self, node: u64, mark: SendWatermark) -> bool {
        self.last_accepted(node)
            .is_some_and(|last| last.sequence > mark.0)
    }

    /// Subscribes to future acks.
    pub(in crate::raft) fn subscribe(&self) -> AckEvents {
        AckEvents(self.0.notifier.subscribe())
    }

    fn last_accepted(&self, node: u64) -> Option<SentAppend> {
        self.0.last_accepted.borrow().get(&node).copied()
    }
}

/// A subscription to acks, from [`AckTracker::subscribe`].
pub(in crate::raft) struct AckEvents(Receiver<()>);

impl AckEvents {
    /// Resolves when an ack was recorded since the last call. Stays pending if the tracker is dropped.
    pub(in crate::raft) async fn next(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending().await
        }
    }
}
