//! The thread that preallocates segments and recycles purged ones, so that async executors never block on filling a
//! file with zeros. A purged segment file that is kept for reuse is called a *spare*.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use crossbeam::channel::{Receiver, Sender, bounded};
use futures::channel::oneshot;

use crate::base::disk;
use crate::base::limits;
use crate::rt;
use crate::rt::file::BLOCK_BYTES;
use crate::storage::log::fault::{self, DiskAccess, FaultHook};

use super::file::{self, Preallocation, SegmentFile};

/// The job queue's capacity. Callers await their jobs, so it normally holds at most one preallocation and a few jobs
/// for purged segments.
const JOBS_MAX: usize = 64;

enum Job {
    Prepare {
        sequence: u64,
        mode: Preallocation,
        reply: oneshot::Sender<io::Result<Arc<SegmentFile>>>,
    },
    Retire {
        segments: Vec<Arc<SegmentFile>>,
        reply: oneshot::Sender<io::Result<()>>,
    },
    DeleteSpares,
}

/// Creates and recycles segment files. Owned by the preallocator thread, and used directly while the log opens.
pub(super) struct SegmentPool {
    pub(super) directory: PathBuf,
    /// The directory, kept open so that syncing it after a purge needs no new file descriptor.
    pub(super) directory_file: File,
    pub(super) segment_bytes: u64,
    pub(super) spares: VecDeque<PathBuf>,
    pub(super) fault_hook: Option<FaultHook>,
}

impl SegmentPool {
    /// Creates segment number `sequence`, reusing a spare file if there is one. The file gets its final name only once
    /// its header and zeros are on disk.
    pub(super) fn prepare(
        &mut self,
        sequence: u64,
        mode: Preallocation,
        should_continue: &mut dyn FnMut() -> bool,
    ) -> io::Result<Arc<SegmentFile>> {
        fault::run_hook(&self.fault_hook, DiskAccess::Preallocate)?;
        let bytes = match self.spares.is_empty() {
            true => self.new_segment_bytes(),
            false => self.segment_bytes,
        };
        if self.spares.is_empty() {
            disk::require_free(&self.directory, bytes + limits::LOG_RESERVE_BYTES)?;
        }
        let new_path = file::spare_path(&self.directory, sequence);
        let spare = self.spares.pop_front().unwrap_or_else(|| new_path.clone());
        let header = match file::initialise(&spare, sequence, bytes, mode, should_continue) {
            Ok(header) => header,
            Err(error) => {
                // Delete a new, partly written file, which would keep the disk full. Keep a recycled spare for the
                // retry.
                if spare == new_path {
                    let _ = fs::remove_file(&spare);
                } else {
                    self.spares.push_front(spare);
                }
                return Err(error);
            }
        };
        let path = file::segment_path(&self.directory, sequence);
        fs::rename(&spare, &path)?;
        self.directory_file.sync_all()?;
        // If `open` fails, the empty segment stays, and a retry replaces it by renaming another file to its name.
        Ok(Arc::new(SegmentFile::open(path, header)?))
    }

    /// The size of a new segment: the configured one, or less if disk space is low.
    fn new_segment_bytes(&self) -> u64 {
        let share = disk::free_bytes(&self.directory) / limits::SEGMENT_FREE_SPACE_DIVISOR;
        let share = share - share % BLOCK_BYTES as u64;
        share.max(limits::SEGMENT_BYTES_MIN).min(self.segment_bytes)
    }

    /// Truncates a segment that has grown, and was just renamed to `spare`, to the usual size.
    fn shorten_spare(&self, spare: &Path) -> io::Result<()> {
        // After a crash, the file must not be short under its old name.
        self.directory_file.sync_all()?;
        let file = File::options().write(true).open(spare)?;
        file.set_len(self.segment_bytes)
    }

    fn delete_spares(&mut self) {
        for path in self.spares.drain(..) {
            remove_spare(&path);
        }
    }

    /// Removes the files of segments that the log no longer needs, oldest first, so that a crash midway leaves no gap.
    /// Renames a few to spares instead of deleting them, unless disk space is low. Each segment is given as its path,
    /// sequence number and size.
    pub(super) fn retire(&mut self, segments: &[(PathBuf, u64, u64)]) -> io::Result<()> {
        let is_low_on_space = self.new_segment_bytes() < self.segment_bytes;
        if is_low_on_space {
            self.delete_spares();
        }
        for (path, sequence, bytes) in segments {
            let is_wanted = !is_low_on_space && self.spares.len() < limits::LOG_SPARE_SEGMENTS_MAX;
            if is_wanted && *bytes >= self.segment_bytes {
                let spare = file::spare_path(&self.directory, *sequence);
                fs::rename(path, &spare)?;
                match *bytes == self.segment_bytes || self.shorten_spare(&spare).is_ok() {
                    true => self.spares.push_back(spare),
                    false => remove_spare(&spare),
                }
            } else {
                fs::remove_file(path)?;
            }
        }
        self.directory_file.sync_all()
    }
}

/// Handle to the preallocator thread. Dropping it ends the thread, abandoning a segment that is being filled.
pub(super) struct Preallocator {
    jobs: Option<Sender<Job>>,
    is_stopping: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Preallocator {
    pub(super) fn start(pool: SegmentPool) -> io::Result<Self> {
        let (jobs, inbox) = bounded(JOBS_MAX);
        let is_stopping = Arc::new(AtomicBool::new(false));
        let thread = rt::spawn_thread("log-segments", {
            let is_stopping = is_stopping.clone();
            move || run_jobs(pool, &inbox, &is_stopping)
        })?;
        Ok(Preallocator {
            jobs: Some(jobs),
            is_stopping,
            thread: Some(thread),
        })
    }

    fn send(&self, job: Job) {
        // If the queue is full or closed, the job is dropped together with its reply sender, which the caller sees as a
        // failure.
        if let Some(jobs) = &self.jobs {
            let _ = jobs.try_send(job);
        }
    }

    /// Asks the thread to create segment number `sequence`.
    pub(super) fn prepare(
        &self,
        sequence: u64,
        mode: Preallocation,
    ) -> oneshot::Receiver<io::Result<Arc<SegmentFile>>> {
        let (reply, receiver) = oneshot::channel();
        self.send(Job::Prepare {
            sequence,
            mode,
            reply,
        });
        receiver
    }

    /// Asks the thread to delete all spare files, to free their disk space.
    pub(super) fn delete_spares(&self) {
        self.send(Job::DeleteSpares);
    }

    /// Recycles or deletes segments that the log no longer needs, oldest first.
    pub(super) async fn retire(&self, segments: Vec<Arc<SegmentFile>>) -> io::Result<()> {
        let (reply, receiver) = oneshot::channel();
        self.send(Job::Retire { segments, reply });
        rt::file::receive_from_thread(receiver)
            .await
            .unwrap_or_else(|| Err(thread_exited_error()))
    }
}

/// The error for a job that was dropped without a result.
pub(super) fn thread_exited_error() -> io::Error {
    io::Error::other("the segment preallocator thread has exited")
}

impl Drop for Preallocator {
    fn drop(&mut self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            // A panic in the thread has already failed the pending jobs.
            let _ = thread.join();
        }
    }
}

fn run_jobs(mut pool: SegmentPool, inbox: &Receiver<Job>, is_stopping: &AtomicBool) {
    let mut has_retire_failed = false;
    while let Ok(job) = inbox.recv() {
        // A send fails only while the log is being dropped, which is harmless.
        match job {
            Job::Prepare {
                sequence,
                mode,
                reply,
            } => {
                let result =
                    pool.prepare(sequence, mode, &mut || !is_stopping.load(Ordering::Relaxed));
                let _ = reply.send(result);
            }
            Job::Retire { segments, reply } => {
                let files: Vec<_> = segments
                    .iter()
                    .map(|segment| (segment.path.clone(), segment.sequence, segment.size_bytes()))
                    .collect();
                drop(segments);
                let result = match has_retire_failed {
                    // Removing later segments would leave a gap.
                    true => Err(io::Error::other("an earlier segment was not removed")),
                    false => pool.retire(&files),
                };
                has_retire_failed = result.is_err();
                let _ = reply.send(result);
            }
            Job::DeleteSpares => pool.delete_spares(),
        }
    }
}

/// Returns the spare files that can be reused, and deletes the rest, such as those of an interrupted preallocation.
pub(super) fn retain_usable_spares(
    spares: Vec<(u64, PathBuf)>,
    segment_bytes: u64,
) -> VecDeque<PathBuf> {
    let mut kept = VecDeque::new();
    for (_, path) in spares {
        let usable = kept.len() < limits::LOG_SPARE_SEGMENTS_MAX
            && fs::metadata(&path).is_ok_and(|data| data.len() == segment_bytes);
        if usable {
            kept.push_back(path);
        } else {
            remove_spare(&path);
        }
    }
    kept
}

fn remove_spare(path: &Path) {
    if let Err(error) = fs::remove_file(path) {
        tracing::warn!(file = %path.display(), "cannot remove a spare segment: {error}");
    }
}
