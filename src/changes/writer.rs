//! The feed writer: the thread that merges the shards' changes, writes the files and serves consumers.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, unbounded};

use crate::sync::Mutex;

use super::buffer::{ChangeBuffer, Part};
use super::consumer::{Asked, Consumer};
use super::files::Files;
use super::merge::Join;
use super::position::Lineage;

/// How often what was written is brought to the disk.
const SYNC_EVERY: Duration = Duration::from_secs(1);

/// What the thread is told.
pub(super) enum Message {
    Part(Part),
    Asked(Asked),
    End,
}

/// A node's feed, for all who write and follow it.
#[derive(Clone)]
pub struct FeedWriter {
    sender: Sender<Message>,
    waiting: Arc<AtomicUsize>,
    /// The number of consumers.
    consumers: Arc<AtomicUsize>,
    thread: Arc<Mutex<Option<JoinHandle<()>>>>,
}

impl FeedWriter {
    /// Begins to keep the changes of `shards` shards in `folder`, in some `bytes_max` bytes.
    ///
    /// # Errors
    /// The folder cannot be used, or the system has no thread.
    pub fn start(folder: &Path, bytes_max: u64, shards: usize) -> io::Result<FeedWriter> {
        let (sender, receiver) = unbounded();
        let waiting = Arc::<AtomicUsize>::default();
        let thread = Thread {
            files: Files::open(folder, bytes_max)?,
            join: Join::new(shards),
            lineage: Lineage::default(),
            asked: Vec::new(),
            has_begun: false,
            lost: 0,
            has_failed: false,
            waiting: waiting.clone(),
        };
        let builder = std::thread::Builder::new().name("changes".into());
        let thread = builder.spawn(move || thread.run(&receiver))?;
        Ok(FeedWriter {
            sender,
            waiting,
            consumers: Arc::default(),
            thread: Arc::new(Mutex::new(Some(thread))),
        })
    }

    /// What shard `shard` writes with.
    pub fn change_buffer(&self, shard: usize) -> ChangeBuffer {
        ChangeBuffer::new(
            shard,
            self.sender.clone(),
            self.waiting.clone(),
            self.consumers.clone(),
        )
    }

    /// Follows what comes behind a log index, or from now on.
    pub fn follow(&self, behind: Option<u64>) -> Consumer {
        Consumer::new(self.sender.clone(), behind, self.consumers.clone())
    }

    /// Every core has ended. Waits until all is written.
    pub fn end(&self) {
        // It may have ended by itself.
        let _ = self.sender.send(Message::End);
        let thread = self.thread.lock();
        if let Some(thread) = { thread }.take() {
            // A panic was reported by the thread itself.
            let _ = thread.join();
        }
    }
}

struct Thread {
    files: Files,
    join: Join,
    /// Turns the log indexes of `join` into the positions of `files`.
    lineage: Lineage,
    /// Those who wait for more.
    asked: Vec<Asked>,
    /// Every shard has said from where on it tells.
    has_begun: bool,
    /// What stands up to this index is missing.
    lost: u64,
    /// The disk gave an error last time.
    has_failed: bool,
    waiting: Arc<AtomicUsize>,
}

impl Thread {
    fn run(mut self, receiver: &Receiver<Message>) {
        let (mut synced, mut has_ended) = (Instant::now(), false);
        while !has_ended {
            match receiver.recv_timeout(SYNC_EVERY) {
                Ok(first) => {
                    for message in std::iter::once(first).chain(receiver.try_iter()) {
                        match message {
                            Message::Part(part) => self.take(part),
                            Message::Asked(mut asked) => {
                                // What was told before this is not from now on.
                                let behind = &mut asked.cursor.behind;
                                let now = self.join.complete();
                                *behind = behind.or(now.map(|now| self.lineage.position(now)));
                                self.asked.push(asked);
                            }
                            Message::End => has_ended = true,
                        }
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                // The node has not started.
                Err(RecvTimeoutError::Disconnected) => return,
            }
            let is_due = has_ended || synced.elapsed() >= SYNC_EVERY;
            if is_due {
                synced = Instant::now();
            }
            // After an error it is tried again as seldom as that.
            if !self.has_failed || is_due {
                self.has_failed = match self.step(is_due) {
                    Ok(()) => false,
                    Err(error) => {
                        if !self.has_failed {
                            tracing::error!("change feed stalled: {error}");
                        }
                        true
                    }
                };
            }
        }
    }

    fn take(&mut self, part: Part) {
        self.lost = self.lost.max(part.lost.unwrap_or(0));
        for (since, history) in &part.entered {
            self.lineage.enter(*since, *history);
        }
        self.join.add(part);
    }

    /// Writes what is complete, and answers.
    fn step(&mut self, is_due: bool) -> io::Result<()> {
        let (Some(first), Some(complete)) = (self.join.first(), self.join.complete()) else {
            return Ok(());
        };
        if !self.has_begun {
            self.files.begin(self.lineage.position(first))?;
            self.has_begun = true;
        }
        // What was taken out before an error is missing.
        let lost = self.lineage.position(match self.has_failed {
            true => self.lost.max(complete),
            false => self.lost,
        });
        if lost > self.files.complete() || self.has_failed {
            self.files.begin_anew(lost)?;
            tracing::warn!(
                "change feed reset: changes up to index {lost} are lost; consumers must resync"
            );
        }
        let mut joined = self.join.take(complete);
        for one in &mut joined {
            one.index = self.lineage.position(one.index);
        }
        let freed = std::mem::take(&mut self.join.freed);
        self.waiting.fetch_sub(freed, Ordering::Relaxed);
        self.files.write(&joined, self.lineage.position(complete))?;
        if is_due {
            self.files.sync()?;
        }
        self.answer();
        Ok(())
    }

    /// Answers those for whom there is something, and those who do not wait.
    fn answer(&mut self) {
        for mut asked in std::mem::take(&mut self.asked) {
            if asked.answer.is_canceled() {
                continue;
            }
            let came = self.files.read(&mut asked.cursor);
            if asked.may_wait && matches!(&came, Ok(sets) if sets.is_empty()) {
                self.asked.push(asked);
                continue;
            }
            // He has gone since.
            let _ = asked.answer.send((came, asked.cursor));
        }
    }
}
