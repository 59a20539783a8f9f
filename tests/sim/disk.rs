//! A model of the log on disk: the guarantees of `log::Log`, and what survives a crash.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::LocalBoxFuture;

use quorate::rt::sim::storage::{Device, Health};
use quorate::rt::{self, sim};
use quorate::storage::log::{AppendCallback, Log, Position, Record};

use crate::durability::EntryTracker;

/// A log's records, and the position up to which it was purged.
#[derive(Clone, Default)]
struct LogContent {
    records: VecDeque<Record>,
    purged: Option<Position>,
}

#[derive(Clone)]
enum Change {
    Append(Vec<Record>),
    Truncate(Option<Position>),
    Purge(Position),
}

impl LogContent {
    fn last(&self) -> Option<Position> {
        let last = self.records.back().map(|record| record.position);
        last.or(self.purged)
    }

    fn apply(&mut self, change: &Change) {
        match change {
            Change::Append(records) => {
                for record in records {
                    if let Some(last) = self.last() {
                        assert_eq!(record.position.index, last.index + 1, "a hole in the log");
                    }
                    self.records.push_back(record.clone());
                }
            }
            Change::Truncate(last) => {
                let keep = last.map_or(0, |last| last.index + 1);
                self.records.retain(|record| record.position.index < keep);
            }
            Change::Purge(through) => {
                if self.purged.is_none_or(|old| old.index < through.index) {
                    self.purged = Some(*through);
                    let is_retained = |record: &Record| record.position.index > through.index;
                    self.records.retain(is_retained);
                }
            }
        }
    }
}

/// A log change that is not durable yet.
struct UnsyncedChange {
    change: Change,
    /// The change is in the page cache, so only a power failure can lose it.
    is_in_page_cache: bool,
}

/// A machine's disk. It outlives processes.
#[derive(Default)]
pub struct Disk {
    durable: RefCell<LogContent>,
    unsynced: RefCell<VecDeque<UnsyncedChange>>,
    /// Models the log's shutdown marker file, which records that entries were recently acknowledged without a sync.
    has_unsynced_acks: Cell<bool>,
    /// Acknowledged records may have been lost, and no process has persisted that fact yet.
    may_have_lost: Cell<bool>,
    /// How long a sync takes at most, in us.
    pub sync_us_max: Cell<u64>,
    /// While set, no sync completes.
    pub is_stalled: Cell<bool>,
    /// While set, every write fails.
    pub is_broken: Cell<bool>,
    /// A write has failed since the last start.
    has_failed: Cell<bool>,
    /// Entries that were written and not truncated, and whether they were synced. Entries removed by a purge, crash or
    /// wipe stay here, because their acknowledgements may still be in flight.
    stored: RefCell<BTreeMap<Position, bool>>,
    truncated: RefCell<BTreeSet<Position>>,
    pub entries: Rc<EntryTracker>,
    /// How many written entries a log keeps in memory; older ones are read from disk.
    cache_entries: usize,
}

impl Disk {
    pub fn new(entries: Rc<EntryTracker>, cache_entries: usize) -> Rc<Disk> {
        let disk = Disk {
            entries,
            cache_entries,
            ..Disk::default()
        };
        disk.sync_us_max.set(2000);
        Rc::new(disk)
    }

    /// Whether the entry reached the operating system or, with `synced`, the disk itself.
    pub fn has_entry(&self, position: Position, synced: bool) -> bool {
        self.stored.borrow().get(&position) >= Some(&synced)
    }

    /// Whether the entry reached the disk and was truncated later.
    pub fn has_truncated(&self, position: Position) -> bool {
        self.truncated.borrow().contains(&position)
    }

    fn track(&self, change: &Change, synced: bool) {
        let mut stored = self.stored.borrow_mut();
        match change {
            Change::Append(records) => {
                for record in records {
                    *stored.entry(record.position).or_default() |= synced;
                }
            }
            Change::Truncate(last) => {
                let keep = last.map_or(0, |last| last.index + 1);
                for record in &self.durable.borrow().records {
                    if record.position.index >= keep {
                        stored.remove(&record.position);
                        self.truncated.borrow_mut().insert(record.position);
                    }
                }
            }
            Change::Purge(_) => {}
        }
    }

    fn persist(&self, change: &Change) {
        self.track(change, true);
        self.durable.borrow_mut().apply(change);
    }

    /// Models a killed process: a random suffix of the changes that had not reached the page cache is lost.
    pub fn on_process_kill(&self) {
        let unsynced = self.unsynced.take();
        let written_count = unsynced
            .iter()
            .rposition(|pending| pending.is_in_page_cache);
        let written_count = written_count.map_or(0, |last| last + 1);
        let kept = written_count + sim::below((unsynced.len() - written_count) as u64 + 1) as usize;
        let mut changes = Vec::from(unsynced);
        let torn = changes.split_off(kept);
        let mut kept: VecDeque<UnsyncedChange> = changes.into();
        if let Some(UnsyncedChange {
            change: Change::Append(records),
            ..
        }) = torn.into_iter().next()
        {
            kept.push_back(torn_append(records));
        }
        kept.iter_mut()
            .for_each(|pending| pending.is_in_page_cache = true);
        *self.unsynced.borrow_mut() = kept;
    }

    /// The last position that a newly opened log would have.
    pub fn last_position(&self) -> Option<Position> {
        self.content_with_unsynced().last()
    }

    /// The last position that would survive a power failure.
    pub fn last_synced_position(&self) -> Option<Position> {
        self.durable.borrow().last()
    }

    /// Models a power failure: a random suffix of the unsynced changes is lost.
    pub fn on_power_loss(&self) {
        let unsynced = self.unsynced.take();
        let kept = sim::below(unsynced.len() as u64 + 1) as usize;
        for (index, pending) in unsynced.into_iter().enumerate() {
            if index < kept {
                self.persist(&pending.change);
            } else if let (true, Change::Append(records)) = (index == kept, pending.change) {
                self.persist(&torn_append(records).change);
            }
        }
        self.may_have_lost
            .set(self.may_have_lost.get() | self.has_unsynced_acks.replace(false));
    }

    /// Whether a newly opened log reports that acknowledged records may be lost.
    pub fn may_have_lost(&self) -> bool {
        self.may_have_lost.get()
    }

    /// Whether a write has failed since the last start.
    pub fn has_failed(&self) -> bool {
        self.has_failed.get()
    }

    /// Erases the log.
    pub fn wipe(&self) {
        self.durable.take();
        self.unsynced.take();
        self.has_unsynced_acks.set(false);
        self.may_have_lost.set(false);
    }

    fn content_with_unsynced(&self) -> LogContent {
        let mut content = self.durable.borrow().clone();
        for pending in &*self.unsynced.borrow() {
            content.apply(&pending.change);
        }
        content
    }
}

/// Models a torn write by keeping a random prefix of `records`.
fn torn_append(mut records: Vec<Record>) -> UnsyncedChange {
    records.truncate(sim::below(records.len() as u64 + 1) as usize);
    UnsyncedChange {
        change: Change::Append(records),
        is_in_page_cache: true,
    }
}

/// The log that one process has open on a [`Disk`].
pub struct DiskLog(Rc<Inner>);

struct Inner {
    disk: Rc<Disk>,
    /// The content that readers see, including unsynced changes.
    visible: RefCell<LogContent>,
    /// Callbacks that wait for a given number of changes to be synced.
    sync_waiters: RefCell<VecDeque<SyncWaiter>>,
    change_count: Cell<u64>,
    synced_changes: Cell<u64>,
    synced_index: Cell<u64>,
    sync_target: Cell<u64>,
    /// The first index that this process appended. Earlier entries count as read from disk, not from the cache.
    cache_start: Cell<u64>,
    is_full: Cell<bool>,
    writer: RefCell<Option<Waker>>,
    poison: RefCell<Option<String>>,
    log_write_done: Rc<Cell<bool>>,
}

struct SyncWaiter {
    change_count: u64,
    done: AppendCallback,
}

impl DiskLog {
    /// Opens the log on `disk`. `log_write_done` is set whenever a sync completes.
    pub fn open(disk: &Rc<Disk>, log_write_done: Rc<Cell<bool>>) -> Rc<DiskLog> {
        let content = disk.content_with_unsynced();
        // Recovery makes everything that it finds durable.
        for pending in disk.unsynced.take() {
            disk.persist(&pending.change);
        }
        disk.has_unsynced_acks.set(false);
        disk.has_failed.set(false);
        let inner = Rc::new(Inner {
            disk: disk.clone(),
            synced_index: Cell::new(content.last().map_or(0, |last| last.index)),
            visible: RefCell::new(content),
            sync_waiters: RefCell::default(),
            change_count: Cell::new(0),
            synced_changes: Cell::new(0),
            sync_target: Cell::new(0),
            cache_start: Cell::new(u64::MAX),
            is_full: Cell::new(false),
            writer: RefCell::new(None),
            poison: RefCell::new(None),
            log_write_done,
        });
        rt::spawn(inner.clone().run_writer());
        Rc::new(DiskLog(inner))
    }
}

impl Inner {
    fn poison_error(&self) -> Option<io::Error> {
        let poison = self.poison.borrow();
        poison
            .as_ref()
            .map(|reason| io::Error::other(reason.clone()))
    }

    fn push(&self, change: Change, is_in_page_cache: bool) {
        self.visible.borrow_mut().apply(&change);
        if is_in_page_cache {
            self.disk.track(&change, false);
        }
        let mut unsynced = self.disk.unsynced.borrow_mut();
        unsynced.push_back(UnsyncedChange {
            change,
            is_in_page_cache,
        });
        self.change_count.set(self.change_count.get() + 1);
    }

    fn request_sync(&self, done: AppendCallback) {
        let change_count = self.change_count.get();
        self.sync_waiters
            .borrow_mut()
            .push_back(SyncWaiter { change_count, done });
        self.sync_target.set(change_count);
        if let Some(writer) = self.writer.take() {
            writer.wake();
        }
    }

    /// The writer task: syncs the accumulated changes, one sync at a time.
    async fn run_writer(self: Rc<Self>) {
        loop {
            poll_fn(|context| {
                if self.sync_target.get() > self.synced_changes.get() {
                    return Poll::Ready(());
                }
                *self.writer.borrow_mut() = Some(context.waker().clone());
                Poll::Pending
            })
            .await;
            let change_count = self.change_count.get();
            let us = 30 + sim::below(self.disk.sync_us_max.get());
            rt::sleep(Duration::from_micros(us)).await;
            while self.disk.is_stalled.get() {
                rt::sleep(Duration::from_millis(1)).await;
            }
            if Device::Log.writable().await.is_err() {
                self.is_full.set(true);
                Device::Log.healthy().await;
                self.is_full.set(false);
            }
            if self.disk.is_broken.get() {
                self.disk.has_failed.set(true);
                *self.poison.borrow_mut() = Some("input/output error".to_string());
                for waiting in self.sync_waiters.take() {
                    (waiting.done)(Err(io::Error::other("input/output error")));
                }
                return;
            }
            self.complete_sync(change_count);
        }
    }

    fn complete_sync(&self, change_count: u64) {
        for _ in self.synced_changes.get()..change_count {
            let pending = self.disk.unsynced.borrow_mut().pop_front();
            let pending = pending.expect("every change is there until it is synced");
            self.disk.persist(&pending.change);
        }
        self.synced_changes.set(change_count);
        let last = self.disk.durable.borrow().last();
        self.synced_index.set(last.map_or(0, |last| last.index));
        self.log_write_done.set(true);
        loop {
            let mut waiting = self.sync_waiters.borrow_mut();
            match waiting.front() {
                Some(front) if front.change_count <= change_count => {
                    let front = waiting.pop_front().expect("the queue is not empty");
                    drop(waiting);
                    (front.done)(Ok(()));
                }
                _ => return,
            }
        }
    }

    fn push_and_sync(&self, change: Option<Change>) -> LocalBoxFuture<'static, io::Result<()>> {
        if let Some(error) = self.poison_error() {
            return Box::pin(async { Err(error) });
        }
        if let Some(change) = change {
            self.push(change, false);
        }
        if self.synced_changes.get() == self.change_count.get() {
            return Box::pin(async { Ok(()) });
        }
        let (sender, receiver) = oneshot::channel();
        self.request_sync(Box::new(move |result| drop(sender.send(result))));
        Box::pin(async move { receiver.await.map_err(io::Error::other)? })
    }
}

impl Log for DiskLog {
    /// The simulated disk is in memory, so there is no separate cache.
    fn recent_bytes(&self) -> usize {
        0
    }

    fn set_cache_limit(&self, _bytes_max: usize) {}

    fn append(&self, records: Vec<Record>, done: AppendCallback) {
        let log = &self.0;
        if let Some(error) = log.poison_error() {
            return done(Err(error));
        }
        let sync = records.iter().any(|record| record.sync);
        log.disk.entries.record_append(self.last(), &records);
        log.cache_start
            .update(|start| start.min(records[0].position.index));
        let acks_immediately =
            !sync && log.sync_waiters.borrow().is_empty() && Device::Log.health() != Health::Full;
        log.push(Change::Append(records), acks_immediately);
        if acks_immediately {
            log.disk.has_unsynced_acks.set(true);
            return done(Ok(()));
        }
        log.request_sync(done);
    }

    fn truncate_after(&self, last: Option<Position>) -> LocalBoxFuture<'_, io::Result<()>> {
        self.0.push_and_sync(Some(Change::Truncate(last)))
    }

    fn purge(&self, through: Position) -> LocalBoxFuture<'_, io::Result<()>> {
        self.0.push_and_sync(Some(Change::Purge(through)))
    }

    fn read(
        &self,
        range: Range<u64>,
        bytes_max: usize,
    ) -> LocalBoxFuture<'_, io::Result<Vec<Record>>> {
        let visible = self.0.visible.borrow();
        let first = visible.records.front().map_or(0, |one| one.position.index);
        let skip = range.start.saturating_sub(first) as usize;
        let evicted = (self.synced() + 1).saturating_sub(self.0.disk.cache_entries as u64);
        let cache_start = self.0.cache_start.get().max(evicted);
        let (mut bytes, mut read) = (0, Vec::new());
        for record in visible.records.iter().skip(skip) {
            bytes += record.payload.len();
            let past = record.position.index >= range.end;
            if past || (bytes > bytes_max && !read.is_empty()) {
                break;
            }
            // As in both real log backends, the disk does not store the sync flag. An entry that is read from disk has
            // it set, unless the planted bug is active.
            let sync = match record.position.index < cache_start {
                true => !sim::has_bug(sim::Bug::ColdEntriesUnsynced),
                false => record.sync,
            };
            read.push(Record {
                sync,
                ..record.clone()
            });
        }
        Box::pin(async move {
            if sim::below(4) == 0 {
                rt::sleep(Duration::from_micros(sim::below(300))).await;
            }
            Ok(read)
        })
    }

    fn last(&self) -> Option<Position> {
        self.0.visible.borrow().last()
    }

    fn purged(&self) -> Option<Position> {
        self.0.visible.borrow().purged
    }

    fn synced(&self) -> u64 {
        self.0.synced_index.get()
    }

    fn sync(&self) -> LocalBoxFuture<'_, io::Result<()>> {
        self.0.push_and_sync(None)
    }

    /// Clears the shutdown marker at once. The real log first waits for a period without unsynced writes, which only
    /// widens the window in which a crash counts as a possible loss.
    fn report_synced(&self) {
        if self.0.disk.unsynced.borrow().is_empty() {
            self.0.disk.has_unsynced_acks.set(false);
        }
    }

    fn disk_full_reason(&self) -> Option<String> {
        let is_full = self.0.is_full.get();
        is_full.then(|| "no space left on device".to_string())
    }

    fn acknowledge_loss(&self) -> io::Result<()> {
        self.0.disk.may_have_lost.set(false);
        Ok(())
    }

    fn bytes(&self) -> u64 {
        let visible = self.0.visible.borrow();
        let bytes = visible
            .records
            .iter()
            .map(|record| record.payload.len() as u64);
        bytes.sum()
    }
}
