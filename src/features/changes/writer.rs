//! The change feed's writer: the thread that merges the shards' changes, writes the files and serves consumers.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, unbounded};

use crate::base::merge::RoutedIndexes;
use crate::base::sync::Mutex;
use crate::rt;

use super::buffer::{ChangeBuffer, ShardReport};
use super::consumer::{Consumer, FeedRequest};
use super::files::FeedFiles;
use super::merge::{ChangeMerger, MergedRecord};
use super::position::HistoryTimeline;
use super::queue::FeedQueue;

const FSYNC_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the node serves its feed. It writes the feed in any case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FeedService {
    Open,
    /// The node is quarantined, so its changes may be wrong. Consumers get a gap, and then the end.
    Withheld,
    /// The node was removed from its cluster, so no change will follow. Consumers get the remaining ones, and then the
    /// end.
    Ended,
}

/// A message to the writer thread.
pub(super) enum WriterMessage {
    Report(ShardReport),
    Request(FeedRequest),
    SetService(FeedService),
    Shutdown,
}

/// A handle to the node's feed, shared by shards and consumers.
#[derive(Clone)]
pub struct FeedWriter {
    sender: Sender<WriterMessage>,
    pub queue: Arc<FeedQueue>,
    consumer_count: Arc<AtomicUsize>,
    thread: Arc<Mutex<Option<JoinHandle<()>>>>,
    pub routed_indexes: RoutedIndexes,
}

impl FeedWriter {
    /// Starts the writer for `shards` shards. It retains about `bytes_max` bytes in `folder`.
    ///
    /// # Errors
    /// The folder is unusable, or the thread cannot be spawned.
    pub fn start(folder: &Path, bytes_max: u64, shards: usize) -> io::Result<FeedWriter> {
        let (sender, receiver) = unbounded();
        let queue = Arc::<FeedQueue>::default();
        let thread = WriterThread {
            files: FeedFiles::open(folder, bytes_max)?,
            merger: ChangeMerger::new(shards),
            timeline: HistoryTimeline::default(),
            pending_requests: Vec::new(),
            has_resumed_files: false,
            last_lost_index: 0,
            has_io_error: false,
            service: FeedService::Open,
            queue: queue.clone(),
        };
        let routed_indexes = thread.merger.routed_indexes();
        let thread = rt::spawn_thread("changes", move || thread.run(&receiver))?;
        Ok(FeedWriter {
            sender,
            queue,
            consumer_count: Arc::default(),
            thread: Arc::new(Mutex::new(Some(thread))),
            routed_indexes,
        })
    }

    /// Creates the change buffer of `shard`.
    pub fn change_buffer(&self, shard: usize) -> ChangeBuffer {
        ChangeBuffer::new(
            shard,
            self.sender.clone(),
            self.queue.clone(),
            self.consumer_count.clone(),
        )
    }

    /// Creates a consumer of the changes after a log index, or from now on.
    pub fn consumer(&self, after: Option<u64>) -> Consumer {
        Consumer::new(self.sender.clone(), after, self.consumer_count.clone())
    }

    /// Flushes the feed and joins the thread. Call after all cores have stopped.
    pub fn shutdown(&self) {
        // The thread may have exited already.
        let _ = self.sender.send(WriterMessage::Shutdown);
        let thread = self.thread.lock();
        if let Some(thread) = { thread }.take() {
            // A panic was reported by the thread itself.
            let _ = thread.join();
        }
    }
}

struct WriterThread {
    files: FeedFiles,
    merger: ChangeMerger,
    /// Converts log indexes, which `merger` uses, to feed positions, which `files` uses.
    timeline: HistoryTimeline,
    /// Requests that wait for changes.
    pending_requests: Vec<FeedRequest>,
    /// `FeedFiles::resume` has succeeded. It runs once every shard has sent its first report.
    has_resumed_files: bool,
    /// The highest log index for which a shard has reported lost changes.
    last_lost_index: u64,
    /// The last call of `write_and_respond` failed with an I/O error.
    has_io_error: bool,
    service: FeedService,
    queue: Arc<FeedQueue>,
}

impl WriterThread {
    fn run(mut self, receiver: &Receiver<WriterMessage>) {
        let (mut last_sync, mut is_shutdown) = (Instant::now(), false);
        let queue = self.queue.clone();
        while !is_shutdown {
            match receiver.recv_timeout(FSYNC_INTERVAL) {
                Ok(first) => {
                    for message in std::iter::once(first).chain(receiver.try_iter()) {
                        match message {
                            WriterMessage::Report(report) => self.add_report(report),
                            WriterMessage::Request(mut request) => {
                                // A consumer without a start position skips the changes already reported.
                                let after = &mut request.cursor.after;
                                let now = self.merger.min_reported_index();
                                *after = after.or(now.map(|now| self.timeline.position(now)));
                                self.pending_requests.push(request);
                            }
                            WriterMessage::SetService(service) => self.service = service,
                            WriterMessage::Shutdown => is_shutdown = true,
                        }
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                // All handles were dropped without a shutdown, because the node failed to start.
                Err(RecvTimeoutError::Disconnected) => return,
            }
            let sync_due = is_shutdown || last_sync.elapsed() >= FSYNC_INTERVAL;
            if sync_due {
                last_sync = Instant::now();
            }
            // Taken after an error too, so that they do not fill the memory. The next reset reports them as lost.
            let records = self.take_complete_records();
            // After an error, retry only once per sync interval.
            if !self.has_io_error || sync_due {
                let result = queue.while_writing(|| self.write_and_respond(&records, sync_due));
                self.has_io_error = match result {
                    Ok(()) => false,
                    Err(error) => {
                        if !self.has_io_error {
                            tracing::error!("change feed stalled: {error}");
                        }
                        true
                    }
                };
            }
        }
    }

    fn add_report(&mut self, report: ShardReport) {
        self.last_lost_index = self
            .last_lost_index
            .max(report.last_lost_index.unwrap_or(0));
        for (start_index, history) in &report.history_changes {
            self.timeline.push(*start_index, *history);
        }
        self.merger.add(report);
    }

    /// Takes the changes up to the highest log index that all shards have reported.
    fn take_complete_records(&mut self) -> Vec<MergedRecord> {
        let Some(complete) = self.merger.min_reported_index() else {
            return Vec::new();
        };
        let buffered_bytes = self.merger.buffered_bytes();
        let mut records = self.merger.take_records(complete);
        for record in &mut records {
            record.index = self.timeline.position(record.index);
        }
        let freed = buffered_bytes - self.merger.buffered_bytes();
        self.queue.bytes.fetch_sub(freed, Ordering::Relaxed);
        records
    }

    /// Writes the `records` that were just taken, then responds to consumers.
    fn write_and_respond(&mut self, records: &[MergedRecord], sync_due: bool) -> io::Result<()> {
        let (Some(first), Some(complete)) =
            (self.merger.start_index(), self.merger.min_reported_index())
        else {
            return Ok(());
        };
        if !self.has_resumed_files {
            self.files.resume(self.timeline.position(first))?;
            self.has_resumed_files = true;
        }
        // If the previous call failed, the changes taken from the merger since are lost.
        let lost = self.timeline.position(match self.has_io_error {
            true => self.last_lost_index.max(complete),
            false => self.last_lost_index,
        });
        if lost > self.files.last_covered_index() || self.has_io_error {
            self.files.reset(lost)?;
            tracing::warn!(
                "change feed reset: changes up to index {lost} are lost; consumers must resync"
            );
        }
        self.files
            .write(records, self.timeline.position(complete))?;
        if sync_due {
            self.files.sync()?;
        }
        self.respond();
        Ok(())
    }

    /// Responds to the consumers' requests. A request that may wait stays queued while there are no changes for it.
    fn respond(&mut self) {
        for mut request in std::mem::take(&mut self.pending_requests) {
            if request.response.is_canceled() || request.cursor.is_closed {
                continue;
            }
            let end = self.files.last_covered_index();
            let result = match request.cursor.after {
                _ if self.service == FeedService::Withheld => Err(request.cursor.close(end)),
                Some(after) if self.timeline.is_of_replaced_cluster(after, end) => {
                    Err(request.cursor.skip_to(end))
                }
                _ => self.files.read(&mut request.cursor),
            };
            if request.may_wait && matches!(&result, Ok(sets) if sets.is_empty()) {
                // Dropping the request ends the consumer's feed.
                if self.service == FeedService::Open {
                    self.pending_requests.push(request);
                }
                continue;
            }
            // The consumer may have been dropped.
            let _ = request.response.send((result, request.cursor));
        }
    }
}
