//! A simulated disk for the Raft log. It implements the guarantees of the `Log` trait, and models what survives a
//! killed process or a power failure.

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

use quorate::node::simulated::LogWriteSignal;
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
enum LogChange {
    Append(Vec<Record>),
    Truncate(Option<Position>),
    Purge(Position),
}

impl LogContent {
    fn last(&self) -> Option<Position> {
        let last = self.records.back().map(|record| record.position);
        last.or(self.purged)
    }

    fn apply(&mut self, change: &LogChange) {
        match change {
            LogChange::Append(records) => {
                for record in records {
                    if let Some(last) = self.last() {
                        assert_eq!(record.position.index, last.index + 1, "a hole in the log");
                    }
                    self.records.push_back(record.clone());
                }
            }
            LogChange::Truncate(last) => {
                let keep = last.map_or(0, |last| last.index + 1);
                self.records.retain(|record| record.position.index < keep);
            }
            LogChange::Purge(through) => {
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
    change: LogChange,
    /// The change is in the page cache, so only a power failure can lose it.
    is_in_page_cache: bool,
}

/// A machine's disk. It outlives processes.
#[derive(Default)]
pub struct Disk {
    durable_content: RefCell<LogContent>,
    unsynced_changes: RefCell<VecDeque<UnsyncedChange>>,
    /// Whether entries were recently acknowledged without a sync. The real log records this in its shutdown marker
    /// file, so that it can detect a possible loss after a power failure.
    has_unsynced_acks: Cell<bool>,
    /// A power failure may have lost acknowledged records, and no process has called `acknowledge_loss` yet.
    may_have_lost_acked_entries: Cell<bool>,
    /// The maximum latency of a sync, in microseconds.
    pub sync_us_max: Cell<u64>,
    /// How long each read of the log takes, if not zero.
    pub read_delay: Cell<Duration>,
    /// While set, no sync completes.
    pub is_stalled: Cell<bool>,
    /// While set, every write fails.
    pub is_broken: Cell<bool>,
    /// A write has failed since the last start.
    has_failed: Cell<bool>,
    /// For each entry that was written and not truncated, whether it was synced. Entries removed by a purge, power
    /// failure or wipe stay in this map, because their acknowledgements may still be in flight.
    written_entries: RefCell<BTreeMap<Position, bool>>,
    truncated_entries: RefCell<BTreeSet<Position>>,
    pub entry_tracker: Rc<EntryTracker>,
    /// How many written entries a log keeps in memory; older ones are read from disk.
    cached_entries_max: usize,
}

impl Disk {
    pub fn new(entry_tracker: Rc<EntryTracker>, cached_entries_max: usize) -> Rc<Disk> {
        let disk = Disk {
            entry_tracker,
            cached_entries_max,
            ..Disk::default()
        };
        disk.sync_us_max.set(2000);
        Rc::new(disk)
    }

    /// Whether the entry has reached the page cache or, if `synced` is set, the disk itself.
    pub fn has_entry(&self, position: Position, synced: bool) -> bool {
        self.written_entries.borrow().get(&position) >= Some(&synced)
    }

    /// Whether the entry reached the disk and was truncated later.
    pub fn has_truncated_entry(&self, position: Position) -> bool {
        self.truncated_entries.borrow().contains(&position)
    }

    /// Updates `written_entries` and `truncated_entries` for a change that has reached the page cache or, if `synced`
    /// is set, the disk.
    fn track_written_entries(&self, change: &LogChange, synced: bool) {
        let mut written_entries = self.written_entries.borrow_mut();
        match change {
            LogChange::Append(records) => {
                for record in records {
                    *written_entries.entry(record.position).or_default() |= synced;
                }
            }
            LogChange::Truncate(last) => {
                let keep = last.map_or(0, |last| last.index + 1);
                for record in &self.durable_content.borrow().records {
                    if record.position.index >= keep {
                        written_entries.remove(&record.position);
                        self.truncated_entries.borrow_mut().insert(record.position);
                    }
                }
            }
            LogChange::Purge(_) => {}
        }
    }

    fn persist(&self, change: &LogChange) {
        self.track_written_entries(change, true);
        self.durable_content.borrow_mut().apply(change);
    }

    /// Models a killed process: a random suffix of the changes that had not reached the page cache is lost.
    pub fn on_process_kill(&self) {
        let unsynced_changes = self.unsynced_changes.take();
        let written_count = unsynced_changes
            .iter()
            .rposition(|pending| pending.is_in_page_cache);
        let written_count = written_count.map_or(0, |last| last + 1);
        let kept = written_count
            + sim::below((unsynced_changes.len() - written_count) as u64 + 1) as usize;
        let mut changes = Vec::from(unsynced_changes);
        let torn = changes.split_off(kept);
        let mut kept: VecDeque<UnsyncedChange> = changes.into();
        if let Some(UnsyncedChange {
            change: LogChange::Append(records),
            ..
        }) = torn.into_iter().next()
        {
            kept.push_back(torn_append(records));
        }
        kept.iter_mut()
            .for_each(|pending| pending.is_in_page_cache = true);
        *self.unsynced_changes.borrow_mut() = kept;
    }

    /// The last position that a newly opened log would have.
    pub fn last_position(&self) -> Option<Position> {
        self.content_with_unsynced().last()
    }

    /// The last position that would survive a power failure.
    pub fn last_synced_position(&self) -> Option<Position> {
        self.durable_content.borrow().last()
    }

    /// Models a power failure: a random suffix of the unsynced changes is lost.
    pub fn on_power_loss(&self) {
        let unsynced_changes = self.unsynced_changes.take();
        let kept = sim::below(unsynced_changes.len() as u64 + 1) as usize;
        for (index, pending) in unsynced_changes.into_iter().enumerate() {
            if index < kept {
                self.persist(&pending.change);
            } else if let (true, LogChange::Append(records)) = (index == kept, pending.change) {
                self.persist(&torn_append(records).change);
            }
        }
        self.may_have_lost_acked_entries
            .set(self.may_have_lost_acked_entries.get() | self.has_unsynced_acks.replace(false));
    }

    /// Whether a newly opened log reports that acknowledged records may be lost.
    pub fn may_have_lost_acked_entries(&self) -> bool {
        self.may_have_lost_acked_entries.get()
    }

    /// Whether a write has failed since the last start.
    pub fn has_failed(&self) -> bool {
        self.has_failed.get()
    }

    /// Erases the log.
    pub fn wipe(&self) {
        self.durable_content.take();
        self.unsynced_changes.take();
        self.has_unsynced_acks.set(false);
        self.may_have_lost_acked_entries.set(false);
    }

    fn content_with_unsynced(&self) -> LogContent {
        let mut content = self.durable_content.borrow().clone();
        for pending in &*self.unsynced_changes.borrow() {
            content.apply(&pending.change);
        }
        content
    }
}

/// Models a torn write by keeping a random prefix of `records`.
fn torn_append(mut records: Vec<Record>) -> UnsyncedChange {
    records.truncate(sim::below(records.len() as u64 + 1) as usize);
    UnsyncedChange {
        change: LogChange::Append(records),
        is_in_page_cache: true,
    }
}

/// The log that one process has open on a [`Disk`].
pub struct DiskLog(Rc<DiskLogState>);

struct DiskLogState {
    disk: Rc<Disk>,
    /// The content that readers see, including unsynced changes.
    visible_content: RefCell<LogContent>,
    /// Callbacks that run once `synced_change_count` reaches their `change_count`.
    sync_waiters: RefCell<VecDeque<SyncWaiter>>,
    change_count: Cell<u64>,
    synced_change_count: Cell<u64>,
    synced_index: Cell<u64>,
    /// The writer task keeps syncing until `synced_change_count` reaches this count.
    sync_target_count: Cell<u64>,
    /// The first index that this process appended. Earlier entries count as read from disk, not from the cache.
    first_cached_index: Cell<u64>,
    is_full: Cell<bool>,
    writer_waker: RefCell<Option<Waker>>,
    /// The error of a failed write. Once it is set, all later writes fail with it.
    poison: RefCell<Option<String>>,
    log_write_done: Rc<LogWriteSignal>,
}

thread_local! {
    /// The logs of this thread's simulation that have not been dropped. Most of a node refers to its log.
    pub static LIVE_LOG_COUNT: Cell<u64> = const { Cell::new(0) };
}

impl Drop for DiskLogState {
    fn drop(&mut self) {
        LIVE_LOG_COUNT.set(LIVE_LOG_COUNT.get() - 1);
    }
}

struct SyncWaiter {
    change_count: u64,
    done: AppendCallback,
}

impl DiskLog {
    /// Opens the log on `disk`. `log_write_done` is raised whenever a sync completes.
    pub fn open(disk: &Rc<Disk>, log_write_done: Rc<LogWriteSignal>) -> Rc<DiskLog> {
        let content = disk.content_with_unsynced();
        // Like the real log, opening syncs all records that it finds.
        for pending in disk.unsynced_changes.take() {
            disk.persist(&pending.change);
        }
        disk.has_unsynced_acks.set(false);
        disk.has_failed.set(false);
        LIVE_LOG_COUNT.set(LIVE_LOG_COUNT.get() + 1);
        let inner = Rc::new(DiskLogState {
            disk: disk.clone(),
            synced_index: Cell::new(content.last().map_or(0, |last| last.index)),
            visible_content: RefCell::new(content),
            sync_waiters: RefCell::default(),
            change_count: Cell::new(0),
            synced_change_count: Cell::new(0),
            sync_target_count: Cell::new(0),
            first_cached_index: Cell::new(u64::MAX),
            is_full: Cell::new(false),
            writer_waker: RefCell::new(None),
            poison: RefCell::new(None),
            log_write_done,
        });
        rt::spawn(inner.clone().run_writer());
        Rc::new(DiskLog(inner))
    }
}

impl DiskLogState {
    fn poison_error(&self) -> Option<io::Error> {
        let poison = self.poison.borrow();
        poison
            .as_ref()
            .map(|reason| io::Error::other(reason.clone()))
    }

    fn push_change(&self, change: LogChange, is_in_page_cache: bool) {
        self.visible_content.borrow_mut().apply(&change);
        if is_in_page_cache {
            self.disk.track_written_entries(&change, false);
        }
        let mut unsynced_changes = self.disk.unsynced_changes.borrow_mut();
        unsynced_changes.push_back(UnsyncedChange {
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
        self.sync_target_count.set(change_count);
        if let Some(writer_waker) = self.writer_waker.take() {
            writer_waker.wake();
        }
    }

    /// The writer task: syncs the accumulated changes, one sync at a time.
    async fn run_writer(self: Rc<Self>) {
        loop {
            poll_fn(|context| {
                if self.sync_target_count.get() > self.synced_change_count.get() {
                    return Poll::Ready(());
                }
                *self.writer_waker.borrow_mut() = Some(context.waker().clone());
                Poll::Pending
            })
            .await;
            let change_count = self.change_count.get();
            let us = 30 + sim::below(self.disk.sync_us_max.get());
            rt::sleep(Duration::from_micros(us)).await;
            while self.disk.is_stalled.get() {
                rt::sleep(Duration::from_millis(1)).await;
            }
            if Device::Log.wait_until_writable().await.is_err() {
                self.is_full.set(true);
                Device::Log.wait_until_healthy().await;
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
        for _ in self.synced_change_count.get()..change_count {
            let pending = self.disk.unsynced_changes.borrow_mut().pop_front();
            let pending = pending.expect("a change stays in the queue until it is synced");
            self.disk.persist(&pending.change);
        }
        self.synced_change_count.set(change_count);
        let last = self.disk.durable_content.borrow().last();
        self.synced_index.set(last.map_or(0, |last| last.index));
        self.log_write_done.raise();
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

    fn push_and_sync(&self, change: Option<LogChange>) -> LocalBoxFuture<'static, io::Result<()>> {
        if let Some(error) = self.poison_error() {
            return Box::pin(async { Err(error) });
        }
        if let Some(change) = change {
            self.push_change(change, false);
        }
        if self.synced_change_count.get() == self.change_count.get() {
            return Box::pin(async { Ok(()) });
        }
        let (sender, receiver) = oneshot::channel();
        self.request_sync(Box::new(move |result| drop(sender.send(result))));
        Box::pin(async move { receiver.await.map_err(io::Error::other)? })
    }
}

impl Log for DiskLog {
    /// The simulated disk is in memory, so there is no separate cache.
    fn cached_bytes(&self) -> usize {
        0
    }

    fn set_cache_limit(&self, _bytes_max: usize) {}

    fn append(&self, records: Vec<Record>, done: AppendCallback) {
        let log = &self.0;
        if let Some(error) = log.poison_error() {
            return done(Err(error));
        }
        let sync = records.iter().any(|record| record.sync);
        log.disk.entry_tracker.record_append(self.last(), &records);
        log.first_cached_index
            .update(|start| start.min(records[0].position.index));
        let acks_immediately =
            !sync && log.sync_waiters.borrow().is_empty() && Device::Log.health() != Health::Full;
        log.push_change(LogChange::Append(records), acks_immediately);
        if acks_immediately {
            log.disk.has_unsynced_acks.set(true);
            return done(Ok(()));
        }
        log.request_sync(done);
    }

    fn truncate_after(&self, last: Option<Position>) -> LocalBoxFuture<'_, io::Result<()>> {
        self.0.push_and_sync(Some(LogChange::Truncate(last)))
    }

    fn purge(&self, through: Position) -> LocalBoxFuture<'_, io::Result<()>> {
        self.0.push_and_sync(Some(LogChange::Purge(through)))
    }

    fn read(
        &self,
        range: Range<u64>,
        bytes_max: usize,
    ) -> LocalBoxFuture<'_, io::Result<Vec<Record>>> {
        let visible_content = self.0.visible_content.borrow();
        let first = visible_content
            .records
            .front()
            .map_or(0, |one| one.position.index);
        let skip = range.start.saturating_sub(first) as usize;
        let evicted =
            (self.synced_index() + 1).saturating_sub(self.0.disk.cached_entries_max as u64);
        let first_cached_index = self.0.first_cached_index.get().max(evicted);
        let (mut bytes, mut read) = (0, Vec::new());
        for record in visible_content.records.iter().skip(skip) {
            bytes += record.payload.len();
            let past = record.position.index >= range.end;
            if past || (bytes > bytes_max && !read.is_empty()) {
                break;
            }
            // As in both real log backends, the disk does not store a record's `sync` flag. An entry that is read from
            // disk therefore has the flag set, unless the test has injected the bug of leaving it clear.
            let sync = match record.position.index < first_cached_index {
                true => !sim::has_bug(sim::Bug::NoFsyncForEntriesReadFromDisk),
                false => record.sync,
            };
            read.push(Record {
                sync,
                ..record.clone()
            });
        }
        let delay = self.0.disk.read_delay.get();
        Box::pin(async move {
            if !delay.is_zero() {
                rt::sleep(delay).await;
            } else if sim::below(4) == 0 {
                rt::sleep(Duration::from_micros(sim::below(300))).await;
            }
            Ok(read)
        })
    }

    fn last(&self) -> Option<Position> {
        self.0.visible_content.borrow().last()
    }

    fn last_purged(&self) -> Option<Position> {
        self.0.visible_content.borrow().purged
    }

    fn synced_index(&self) -> u64 {
        self.0.synced_index.get()
    }

    fn sync(&self) -> LocalBoxFuture<'_, io::Result<()>> {
        self.0.push_and_sync(None)
    }

    /// Clears `has_unsynced_acks` as soon as everything is synced. The real log first waits for a period without
    /// unsynced writes, which only lengthens the time in which a power failure counts as a possible loss.
    fn on_sync_tick(&self) {
        if self.0.disk.unsynced_changes.borrow().is_empty() {
            self.0.disk.has_unsynced_acks.set(false);
        }
    }

    fn disk_full_reason(&self) -> Option<String> {
        let is_full = self.0.is_full.get();
        is_full.then(|| "no space left on device".to_string())
    }

    fn acknowledge_loss(&self) -> io::Result<()> {
        self.0.disk.may_have_lost_acked_entries.set(false);
        Ok(())
    }

    fn disk_bytes(&self) -> u64 {
        let visible_content = self.0.visible_content.borrow();
        let bytes = visible_content
            .records
            .iter()
            .map(|record| record.payload.len() as u64);
        bytes.sum()
    }
}
