//! Streams the newest image to the shards of a running node: reader threads produce chunks, and each
//! shard's core takes them without blocking.
//!
//! A shard sees the end of the image only after every shard has loaded its part and the whole image
//! is verified. So no shard serves the new state while another serves the old one, provided that
//! none serves in between.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::sync::{Arc, Condvar};
use std::task::{Poll, Waker};

use crate::error::Fatal;
use crate::limits::CHECKPOINT_SUPPLY_CHUNKS;
use crate::rt::cross_thread;
use crate::sync::{Mutex, unpoisoned};

/// An image shared by all shards. Dropping it stops the reading.
pub struct SnapshotReader {
    shared: Arc<Shared>,
}

/// What a shard gets.
#[derive(Debug)]
pub enum SnapshotPart {
    Chunk(Vec<u8>),
    /// The next chunk is not there yet, or another shard is not through: wait for
    /// [`SnapshotReader::ready`].
    NotYet,
    /// Every shard has all of its part.
    Whole,
    /// The image is damaged, or a shard could not take it in. What was taken must not be shown.
    Failed(String),
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    taken: Condvar,
}

#[derive(Default)]
struct State {
    lanes: Vec<Lane>,
    /// The image was read to its end and is whole.
    read: bool,
    failed: Option<String>,
    /// Nobody takes chunks any more.
    dropped: bool,
    waiting: Vec<Waker>,
}

#[derive(Default)]
struct Lane {
    chunks: VecDeque<Vec<u8>>,
    /// The shard came back for more when there was none.
    through: bool,
}

#[cfg(not(feature = "sim"))]
impl super::Store {
    /// Reads the newest checkpoint for the shards of a node, each its part. Does not block.
    ///
    /// # Errors
    /// When there is no checkpoint, or no thread for it.
    pub fn supply(&self, shards: usize) -> io::Result<SnapshotReader> {
        let (meta, images) = self
            .checkpoint_db()
            .pinned()
            .ok_or_else(|| io::Error::other("there is no checkpoint to read"))?;
        let shared = Arc::<Shared>::default();
        shared.state.lock().lanes.resize_with(shards, Lane::default);
        let (checkpoint_db, to) = (self.checkpoint_db().clone(), shared.clone());
        let read = move || {
            let sink = |shard| {
                let to = &to;
                move |chunk| to.put(shard, chunk)
            };
            let result = super::load::read(&checkpoint_db, &meta, &images, shards, sink, |_, _| {});
            let mut state = to.state.lock();
            match result {
                Ok(()) => state.read = true,
                Err(error) => state.fail(error.to_string()),
            }
            state.wake_all();
        };
        std::thread::Builder::new()
            .name("checkpoint-supply".into())
            .spawn(read)?;
        Ok(SnapshotReader { shared })
    }
}

impl SnapshotReader {
    /// An image that is in memory already, as one chunk for each shard.
    #[cfg(feature = "sim")]
    pub(super) fn of(parts: Vec<Vec<u8>>) -> SnapshotReader {
        let shared = Arc::<Shared>::default();
        let lanes = parts.into_iter().map(|part| Lane {
            chunks: [part].into(),
            through: false,
        });
        shared.state.lock().lanes = lanes.collect();
        shared.state.lock().read = true;
        SnapshotReader { shared }
    }

    /// What is there for `shard`. To come back means that it has taken in all it was given.
    pub fn take(&self, shard: usize) -> SnapshotPart {
        let mut state = self.shared.state.lock();
        if let Some(why) = &state.failed {
            return SnapshotPart::Failed(why.clone());
        }
        if let Some(chunk) = state.lanes[shard].chunks.pop_front() {
            self.shared.taken.notify_all();
            return SnapshotPart::Chunk(chunk);
        }
        if state.read && !state.lanes[shard].through {
            state.lanes[shard].through = true;
            if state.is_whole() {
                state.wake_all();
            }
        }
        if state.is_whole() {
            SnapshotPart::Whole
        } else {
            SnapshotPart::NotYet
        }
    }

    /// A shard cannot take in what it was given: nobody may show any of it.
    pub fn fail(&self, why: String) {
        let mut state = self.shared.state.lock();
        state.fail(why);
        state.wake_all();
        self.shared.taken.notify_all();
    }

    /// Resolves when `shard` would not be told [`SnapshotPart::NotYet`]. Cancel-safe.
    pub async fn ready(&self, shard: usize) {
        self.shared
            .wait(|state| {
                let lane = &state.lanes[shard];
                let news = !lane.chunks.is_empty() || (state.read && !lane.through);
                (news || state.is_whole() || state.failed.is_some()).then_some(())
            })
            .await;
    }

    /// Resolves when every shard has all of its part.
    ///
    /// # Errors
    /// When the image is damaged, or a shard could not take it in.
    pub async fn whole(&self) -> io::Result<()> {
        let wait = self.shared.wait(|state| match &state.failed {
            Some(why) => Some(Err(io::Error::other(why.clone()))),
            None => state.is_whole().then_some(Ok(())),
        });
        wait.await
    }
}

impl Drop for SnapshotReader {
    fn drop(&mut self) {
        self.shared.state.lock().dropped = true;
        self.shared.taken.notify_all();
    }
}

impl Shared {
    /// Hands a chunk over, waiting for room.
    fn put(&self, shard: usize, chunk: Vec<u8>) -> Result<(), Fatal> {
        let mut state = self.state.lock();
        let over = |state: &State| state.dropped || state.failed.is_some();
        while state.lanes[shard].chunks.len() >= CHECKPOINT_SUPPLY_CHUNKS && !over(&state) {
            state = unpoisoned(self.taken.wait(state));
        }
        if over(&state) {
            return Err(Fatal::Setup(
                "the shards stopped reading the checkpoint".into(),
            ));
        }
        state.lanes[shard].chunks.push_back(chunk);
        state.wake_all();
        Ok(())
    }

    async fn wait<T>(&self, news: impl Fn(&State) -> Option<T>) -> T {
        let found = poll_fn(|context| {
            let mut state = self.state.lock();
            if let Some(news) = news(&state) {
                return Poll::Ready(news);
            }
            let waker = context.waker();
            if !state.waiting.iter().any(|other| other.will_wake(waker)) {
                state.waiting.push(waker.clone());
            }
            Poll::Pending
        });
        cross_thread(found).await
    }
}

impl State {
    fn is_whole(&self) -> bool {
        self.failed.is_none() && self.read && self.lanes.iter().all(|lane| lane.through)
    }

    /// The first reason counts.
    fn fail(&mut self, why: String) {
        self.failed.get_or_insert(why);
    }

    fn wake_all(&mut self) {
        self.waiting.drain(..).for_each(Waker::wake);
    }
}
