//! The checkpoint [`Store`], and the background thread that writes its checkpoints. A checkpoint consists of *layers*
//! (a full base and any incremental ones), and is *published* by recording these in the manifest.

use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded};

use crate::base::disk;
use crate::base::error::Fatal;
use crate::base::limits::CHECKPOINT_STORE_RETRY_MS;
use crate::base::sync::Mutex;
use crate::data::value::{CustomType, Digest};
use crate::rt::{self, cross_thread};
use crate::storage::lsm::fatal_to_io_error;

use super::custom_values::CustomValueCheck;
use super::database::CheckpointDb;
use super::layer_pool::LayerKeyspace;
use super::load::read_checkpoint;
use super::meta::{CheckpointMeta, CheckpointPosition, VERIFICATION_FAILED};
use super::queue::{Queue, WorkItem};
use super::run_writer::{LayerSummary, SortedRunWriter};
use super::writer::Writer;

/// A node's checkpoints. Thread-safe; only one checkpoint is written at a time.
pub struct Store {
    checkpoint_db: Arc<CheckpointDb>,
    jobs: Option<Sender<WriteJob>>,
    busy: Arc<BusyState>,
    /// The queue of the checkpoint being written, if any.
    current_queue: Mutex<Weak<Queue>>,
    use_packed_rows: AtomicBool,
    thread: Option<JoinHandle<()>>,
}

/// Where a checkpoint's content comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CheckpointKind {
    /// From this node's shards.
    Local,
    /// From another node. Always a full base.
    Import,
    /// From older layers (`repair/`). Always incremental.
    Repair,
}

/// A request to the checkpoint thread to write one checkpoint.
struct WriteJob {
    origin: CheckpointPosition,
    is_import: bool,
    use_packed_rows: bool,
    queue: Arc<Queue>,
}

/// Tracks whether a checkpoint is being written or cleaned up, and the tasks waiting for that to end.
#[derive(Default)]
struct BusyState {
    is_busy: AtomicBool,
    /// The last checkpoint did not fit on the disk.
    ran_out_of_space: AtomicBool,
    wakers: Mutex<Vec<Waker>>,
}

impl BusyState {
    fn set_idle(&self) {
        self.is_busy.store(false, Ordering::Release);
        self.wakers.lock().drain(..).for_each(Waker::wake);
    }
}

impl Store {
    /// Opens or creates the store in `dir`, deletes unfinished checkpoints and starts the thread. Blocks.
    ///
    /// # Errors
    /// `dir` is unusable or locked, or its manifest is corrupt or references a missing layer.
    pub fn open(dir: &Path) -> Result<Store, Fatal> {
        let checkpoint_db = Arc::new(CheckpointDb::open(dir)?);
        let busy = Arc::<BusyState>::default();
        let (jobs, queue) = bounded(1);
        let thread = {
            let (checkpoint_db, busy) = (checkpoint_db.clone(), busy.clone());
            rt::spawn_thread("checkpoint", move || {
                run_jobs(&checkpoint_db, &queue, &busy)
            })
            .map_err(|error| Fatal::io("starting a thread for", dir, error))?
        };
        Ok(Store {
            checkpoint_db,
            jobs: Some(jobs),
            busy,
            current_queue: Mutex::default(),
            use_packed_rows: AtomicBool::new(false),
            thread: Some(thread),
        })
    }

    /// Lets future full checkpoints pack several small keys into one storage row (`row.rs`). Releases that support only
    /// cluster version 1 cannot read such rows.
    pub fn allow_packed_rows(&self) {
        self.use_packed_rows.store(true, Ordering::Relaxed);
    }

    /// Starts a checkpoint of the state at `origin`. Does not block.
    ///
    /// # Errors
    /// `WouldBlock` while another checkpoint is being written or cleaned up.
    pub fn start(&self, origin: CheckpointPosition) -> io::Result<Writer> {
        self.start_of_kind(origin, CheckpointKind::Local)
    }

    /// Like [`Store::start`], for any kind.
    pub(super) fn start_of_kind(
        &self,
        origin: CheckpointPosition,
        kind: CheckpointKind,
    ) -> io::Result<Writer> {
        if self.busy.is_busy.swap(true, Ordering::AcqRel) {
            let reason = "another checkpoint is being written";
            return Err(io::Error::new(io::ErrorKind::WouldBlock, reason));
        }
        let newest = self.newest().filter(|newest| match kind {
            CheckpointKind::Local => newest.allows_incremental(),
            CheckpointKind::Import => false,
            CheckpointKind::Repair => true,
        });
        let queue = Arc::new(Queue::new(newest.map(|newest| newest.origin.index)));
        let job = WriteJob {
            origin,
            is_import: kind == CheckpointKind::Import,
            use_packed_rows: queue.previous_checkpoint_index().is_none()
                && self.use_packed_rows.load(Ordering::Relaxed),
            queue: queue.clone(),
        };
        // The channel is empty: the thread clears `busy` only when it is about to wait for the next job.
        if let Some(jobs) = &self.jobs
            && jobs.try_send(job).is_ok()
        {
            let mut current = self.current_queue.lock();
            *current = Arc::downgrade(&queue);
            return Ok(Writer::new(queue));
        }
        Err(io::Error::other("the checkpoint thread has exited"))
    }

    /// Resolves when no checkpoint is being written or cleaned up. Another task may still start a checkpoint before the
    /// caller does. Cancel-safe.
    pub async fn wait_idle(&self) {
        let idle = poll_fn(|context| {
            let mut waiting = self.busy.wakers.lock();
            // Check under the lock, so that the wakeup from `BusyState::set_idle` cannot be missed.
            if !self.busy.is_busy.load(Ordering::Acquire) {
                return Poll::Ready(());
            }
            if !waiting.iter().any(|waker| waker.will_wake(context.waker())) {
                waiting.push(context.waker().clone());
            }
            Poll::Pending
        });
        cross_thread(idle).await;
    }

    /// Whether the last checkpoint failed because the disk was full.
    pub fn ran_out_of_space(&self) -> bool {
        self.busy.ran_out_of_space.load(Ordering::Relaxed)
    }

    /// Whether a reader, such as the transfer to a follower, has found the newest checkpoint corrupt.
    pub fn is_newest_corrupt(&self) -> bool {
        self.checkpoint_db.is_newest_corrupt()
    }

    /// The newest complete checkpoint.
    pub fn newest(&self) -> Option<CheckpointMeta> {
        self.checkpoint_db.newest()
    }

    pub(super) fn checkpoint_db(&self) -> &Arc<CheckpointDb> {
        &self.checkpoint_db
    }
}

/// Aborts the current checkpoint and joins the thread, which releases the directory.
impl Drop for Store {
    fn drop(&mut self) {
        self.jobs = None;
        let current = self.current_queue.lock();
        if let Some(queue) = current.upgrade() {
            queue.abort();
        }
        drop(current);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// The checkpoint thread: runs one job at a time until the store is dropped.
fn run_jobs(checkpoint_db: &CheckpointDb, jobs: &Receiver<WriteJob>, busy: &BusyState) {
    rt::defer_to_cores();
    while let Some(job) = next_job(checkpoint_db, jobs) {
        // Closes the job's queue and wakes all tasks that wait for the job, even on a panic.
        let _guard = JobGuard {
            queue: &job.queue,
            busy,
        };
        let result = write_checkpoint(checkpoint_db, &job);
        let is_full = result.as_ref().is_err_and(disk::is_full);
        busy.ran_out_of_space.store(is_full, Ordering::Relaxed);
        match result {
            Ok(()) => {}
            // The storage engine is still usable in these two cases. The node reports the first.
            Err(error) if error.kind() == VERIFICATION_FAILED && !job.is_import => {
                checkpoint_db.require_full_checkpoint();
                job.queue.fail(&error);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted && job.queue.is_aborted() => {}
            Err(error) => {
                // Do not log a full disk for a local checkpoint: the node retries the checkpoint, and logs the first
                // failure itself.
                if !is_full || job.is_import {
                    tracing::warn!(%error, "cannot write the checkpoint; keeping the previous one");
                }
                job.queue.fail(&error);
                checkpoint_db.close();
            }
        }
        if let Err(error) = checkpoint_db.remove_unreferenced_layers() {
            tracing::warn!(%error, "cannot remove a superseded checkpoint");
            checkpoint_db.close();
        }
    }
}

/// Waits for a job. Meanwhile it reopens the database if an error has closed it, since followers may need its
/// checkpoint, and removes the superseded layers that readers have released.
fn next_job(checkpoint_db: &CheckpointDb, jobs: &Receiver<WriteJob>) -> Option<WriteJob> {
    while checkpoint_db.needs_cleanup() {
        match jobs.recv_timeout(Duration::from_millis(CHECKPOINT_STORE_RETRY_MS)) {
            Ok(job) => return Some(job),
            Err(RecvTimeoutError::Disconnected) => return None,
            Err(RecvTimeoutError::Timeout) => checkpoint_db
                .remove_unreferenced_layers()
                .unwrap_or_else(|_| checkpoint_db.close()),
        }
    }
    jobs.recv().ok()
}

struct JobGuard<'j> {
    queue: &'j Queue,
    busy: &'j BusyState,
}

impl Drop for JobGuard<'_> {
    fn drop(&mut self) {
        self.queue
            .fail(&io::Error::other("the checkpoint was aborted"));
        self.busy.set_idle();
    }
}

/// Writes one checkpoint, verifies it and publishes it in the manifest.
fn write_checkpoint(checkpoint_db: &CheckpointDb, job: &WriteJob) -> io::Result<()> {
    let (number, keyspace) = checkpoint_db.start_layer()?;
    let mut run_writer = SortedRunWriter::new(&keyspace, number, job.use_packed_rows);
    let outcome = loop {
        match job.queue.take() {
            WorkItem::Chunk(chunk) => run_writer.add_chunk(chunk)?,
            WorkItem::SyncAndVerify(request) => {
                let verified =
                    sync_and_verify(&mut run_writer, request.digest).and_then(|summary| {
                        job.read_back(
                            checkpoint_db,
                            &job.assemble(checkpoint_db, &keyspace, summary)?,
                        )
                    });
                let failure = clone_error(&verified);
                // A caller that dropped the receiver also aborts the checkpoint.
                let _ = request.result_sender.send(verified);
                failure.map_or(Ok(()), Err)?;
            }
            WorkItem::Finish(outcome) => break outcome,
            WorkItem::Abort => return Ok(()),
        }
    };
    let summary = run_writer.complete();
    drop(run_writer);
    let result = summary.and_then(|summary| {
        let checkpoint = job.assemble(checkpoint_db, &keyspace, summary.clone())?;
        // A received checkpoint was read back before Raft accepted it.
        if !job.is_import {
            job.read_back(checkpoint_db, &checkpoint)?;
        }
        let mut result = checkpoint_db.publish(checkpoint);
        drop(keyspace);
        // Raft has already accepted a checkpoint that was received from another node, so an error would stop the node
        // until a restart. Retry instead.
        if let (Err(error), true) = (&result, job.is_import) {
            tracing::error!(%error, "cannot publish the received checkpoint; retrying");
            while result.is_err() && !job.queue.is_aborted() {
                std::thread::sleep(Duration::from_millis(CHECKPOINT_STORE_RETRY_MS));
                result = checkpoint_db.republish(job.origin.clone(), summary.clone());
            }
        }
        result
    });
    let failure = clone_error(&result);
    let _ = outcome.send(result);
    failure.map_or(Ok(()), Err)
}

impl WriteJob {
    fn assemble(
        &self,
        checkpoint_db: &CheckpointDb,
        keyspace: &LayerKeyspace,
        summary: LayerSummary,
    ) -> io::Result<(CheckpointMeta, Vec<LayerKeyspace>)> {
        let origin = (
            self.origin.clone(),
            self.is_import || self.queue.is_ahead_of_log(),
        );
        checkpoint_db.assemble(
            keyspace,
            origin,
            self.queue.previous_checkpoint_index(),
            summary,
        )
    }

    /// Reads all layers as a starting node would, which verifies their rows and the number of entries.
    fn read_back(
        &self,
        checkpoint_db: &CheckpointDb,
        (meta, keyspaces): &(CheckpointMeta, Vec<LayerKeyspace>),
    ) -> io::Result<()> {
        // The node that sends a checkpoint has decoded its values.
        let decodes = !self.is_import && CustomType::count() > 0;
        let sink = |_| {
            let mut values = CustomValueCheck::default();
            move |chunk: Vec<u8>| match self.queue.is_aborted() {
                true => Err(Fatal::Setup("the checkpoint was aborted".into())),
                false if decodes => values.check_chunk(&chunk).map_err(Fatal::Setup),
                false => Ok(()),
            }
        };
        let read = read_checkpoint(checkpoint_db, meta, keyspaces, 1, sink, |_, _| {});
        read.map_err(|error| match fatal_to_io_error(error) {
            error if self.queue.is_aborted() => io::Error::new(io::ErrorKind::Interrupted, error),
            error if disk::is_resource_exhausted(&error) => error,
            error => io::Error::new(
                VERIFICATION_FAILED,
                format!("the new checkpoint failed its verification: {error}"),
            ),
        })
    }
}

/// Makes a received checkpoint's data durable and verifies it against the sending node's digest.
fn sync_and_verify(
    run_writer: &mut SortedRunWriter<'_>,
    digest: Digest,
) -> io::Result<LayerSummary> {
    let summary = run_writer.complete()?;
    if summary.digest == digest {
        return Ok(summary);
    }
    let message = format!(
        "the received checkpoint has {} entries with digest {}, expected {} with {digest}",
        summary.digest.entry_count(),
        summary.digest,
        digest.entry_count()
    );
    Err(io::Error::new(io::ErrorKind::InvalidData, message))
}

fn clone_error<T>(result: &io::Result<T>) -> Option<io::Error> {
    let error = result.as_ref().err()?;
    Some(io::Error::new(error.kind(), error.to_string()))
}
