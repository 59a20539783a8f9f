//! An in-memory Raft log and vote store for tests. The log fails and stalls on demand.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::{FutureExt, LocalBoxFuture, ready};

use crate::raft::VoteStore;
use crate::storage::log::{AppendCallback, Log, Position, Record};

/// An in-memory log. It outlives the Raft group that uses it, so starting a new group on the same log simulates a
/// restart.
#[derive(Default)]
pub struct MemoryLog {
    records: RefCell<VecDeque<Record>>,
    purged: Cell<Option<Position>>,
    /// The error that every write fails with, if set.
    write_error: RefCell<Option<String>>,
    /// Makes the next append panic, to simulate a bug in openraft's core task.
    pub panics_on_append: Cell<bool>,
    /// If set, the next purge takes effect at once, but completes with the result that is sent here.
    pub purge_result: Cell<Option<oneshot::Receiver<io::Result<()>>>>,
    /// The completion callbacks deferred by a simulated disk stall; `None` if not stalled.
    stalled_completions: RefCell<Option<Vec<AppendCallback>>>,
    /// The last durable log index, which stays frozen during a stall; `None` if not stalled.
    synced_index_during_stall: Cell<Option<u64>>,
}

impl MemoryLog {
    pub fn new() -> Rc<Self> {
        Rc::new(Self::default())
    }

    /// Makes every write from now on fail with `reason`.
    pub fn poison(&self, reason: &str) {
        *self.write_error.borrow_mut() = Some(reason.to_string());
    }

    /// Simulates a disk stall: appends and syncs do not complete until [`resume`](Self::resume).
    pub fn stall(&self) {
        self.synced_index_during_stall
            .set(Some(self.synced_index()));
        *self.stalled_completions.borrow_mut() = Some(Vec::new());
    }

    /// Ends the stall and runs the deferred completions.
    pub fn resume(&self) {
        self.synced_index_during_stall.take();
        for done in self.stalled_completions.take().unwrap_or_default() {
            done(self.check_failure());
        }
    }

    /// Simulates a machine crash that loses all entries after `index`, as if they had not been synced.
    pub fn lose_entries_after(&self, index: u64) {
        self.records
            .borrow_mut()
            .retain(|record| record.position.index <= index);
    }

    pub fn records(&self) -> Vec<Record> {
        self.records.borrow().iter().cloned().collect()
    }

    fn check_failure(&self) -> io::Result<()> {
        match &*self.write_error.borrow() {
            None => Ok(()),
            Some(reason) => Err(io::Error::other(reason.clone())),
        }
    }
}

impl Log for MemoryLog {
    fn append(&self, appended: Vec<Record>, done: AppendCallback) {
        assert!(!self.panics_on_append.get(), "injected panic");
        if let Err(error) = self.check_failure() {
            return done(Err(error));
        }
        let mut records = self.records.borrow_mut();
        for record in appended {
            let last = records
                .back()
                .map(|last| last.position)
                .or(self.purged.get());
            if let Some(last) = last {
                assert!(
                    record.position > last,
                    "{:?} after {last:?}",
                    record.position
                );
                assert_eq!(record.position.index, last.index + 1, "a hole in the log");
            }
            records.push_back(record);
        }
        drop(records);
        if let Some(stalled) = &mut *self.stalled_completions.borrow_mut() {
            return stalled.push(done);
        }
        done(Ok(()));
    }

    fn truncate_after(&self, last: Option<Position>) -> LocalBoxFuture<'_, io::Result<()>> {
        let keep = last.map_or(0, |last| last.index + 1);
        let result = self.check_failure();
        if result.is_ok() {
            self.records
                .borrow_mut()
                .retain(|record| record.position.index < keep);
        }
        ready(result).boxed_local()
    }

    fn purge(&self, through: Position) -> LocalBoxFuture<'_, io::Result<()>> {
        let result = self.check_failure();
        if result.is_ok() {
            self.purged.set(self.purged.get().max(Some(through)));
            self.records
                .borrow_mut()
                .retain(|record| record.position.index > through.index);
        }
        match self.purge_result.take() {
            Some(later) => later.map(Result::unwrap).boxed_local(),
            None => ready(result).boxed_local(),
        }
    }

    fn read(
        &self,
        range: Range<u64>,
        bytes_max: usize,
    ) -> LocalBoxFuture<'_, io::Result<Vec<Record>>> {
        let records = self.records.borrow();
        let first = records.front().map_or(0, |record| record.position.index);
        let start = range.start.saturating_sub(first) as usize;
        let mut bytes = 0;
        let mut read = Vec::new();
        for record in records.iter().skip(start) {
            bytes += record.payload.len();
            let index = record.position.index;
            if index >= range.end || (bytes > bytes_max && !read.is_empty()) {
                break;
            }
            read.push(record.clone());
        }
        ready(Ok(read)).boxed_local()
    }

    fn last(&self) -> Option<Position> {
        let records = self.records.borrow();
        records
            .back()
            .map(|record| record.position)
            .or(self.purged.get())
    }

    fn last_purged(&self) -> Option<Position> {
        self.purged.get()
    }

    fn synced_index(&self) -> u64 {
        let last = self.last().map_or(0, |last| last.index);
        self.synced_index_during_stall.get().unwrap_or(last)
    }

    fn sync(&self) -> LocalBoxFuture<'_, io::Result<()>> {
        let (done, synced) = oneshot::channel();
        match &mut *self.stalled_completions.borrow_mut() {
            Some(stalled) => stalled.push(Box::new(|result| drop(done.send(result)))),
            None => drop(done.send(self.check_failure())),
        }
        async { synced.await.map_err(io::Error::other)? }.boxed_local()
    }

    fn acknowledge_loss(&self) -> io::Result<()> {
        Ok(())
    }

    fn disk_bytes(&self) -> u64 {
        let records = self.records.borrow();
        records
            .iter()
            .map(|record| record.payload.len() as u64)
            .sum()
    }

    fn cached_bytes(&self) -> usize {
        let records = self.records.borrow();
        records.iter().map(|record| record.payload.len()).sum()
    }

    fn set_cache_limit(&self, _: usize) {}
}

/// Keeps a vote in memory.
#[derive(Default)]
pub struct MemoryVotes(RefCell<Option<Bytes>>);

impl MemoryVotes {
    pub fn new() -> Rc<Self> {
        Rc::new(Self::default())
    }
}

impl VoteStore for MemoryVotes {
    fn save(&self, vote: Bytes) -> LocalBoxFuture<'_, io::Result<()>> {
        *self.0.borrow_mut() = Some(vote);
        ready(Ok(())).boxed_local()
    }

    fn read(&self) -> LocalBoxFuture<'_, io::Result<Option<Bytes>>> {
        ready(Ok(self.0.borrow().clone())).boxed_local()
    }
}
