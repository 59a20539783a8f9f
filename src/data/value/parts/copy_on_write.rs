//! A container that its owner can share with one snapshot, and whose changes one move can track. The owner reads without a lock.

use std::cell::UnsafeCell;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use crate::base::sync::Mutex;
use crate::rt::discard;

use super::changes::{ChangeTracker, Changes, Trackable, TrackerLink};
use super::{Indivisible, PartWriter, Section, ValueSnapshot};

/// A container `T`. While a snapshot reads it, `P` tracks which parts are written.
pub struct CopyOnWrite<T, P>(State<T, P>);

enum State<T, P> {
    Exclusive(T),
    /// The container returns to `Exclusive` at the first change after the snapshot and the tracking have ended.
    Shared(Owner<T, P>),
}

/// Only the owner changes `content`, and only while it holds the lock of `walk`. The snapshot reads `content` only
/// while it holds that lock.
struct Shared<T, P> {
    content: UnsafeCell<T>,
    /// `None` once the snapshot has ended.
    walk: Mutex<Option<Walk<P>>>,
}

// SAFETY: the lock orders the owner's changes and the snapshot's reads. Both may read at once, hence `T: Sync`, and
// either may drop the content, hence `T: Send`.
unsafe impl<T: Send + Sync, P: Send> Sync for Shared<T, P> {}

/// The state of a snapshot's pass over a container.
pub(super) struct Walk<P> {
    pub progress: P,
    pub writer: PartWriter,
}

/// The owner's reference. There is exactly one for each [`Shared`].
struct Owner<T, P> {
    shared: Arc<Shared<T, P>>,
    tracker: Option<TrackerLink>,
}

/// The snapshot's reference.
struct Reader<T: Send + 'static, P: Send + 'static> {
    /// `None` only while the reader is dropped.
    shared: Option<Arc<Shared<T, P>>>,
    finished_walk: Option<Walk<P>>,
}

/// Tracks the parts of a container `T` that a snapshot has written.
pub(super) trait Progress<T>: Send + Sized + 'static {
    /// Writes unwritten parts; see [`Section::write`].
    fn write(walk: &mut Walk<Self>, content: &T, limit: usize, out: &mut Vec<u8>) -> Option<u32>;
}

impl<T, P> CopyOnWrite<T, P> {
    pub const fn new(content: T) -> Self {
        CopyOnWrite(State::Exclusive(content))
    }
}

impl<T: Default, P> CopyOnWrite<T, P> {
    /// The content, unless a snapshot reads it. This ends any tracking.
    #[inline]
    pub fn get_mut(&mut self) -> Option<&mut T> {
        if matches!(self.0, State::Shared(_)) {
            self.take_tracker();
            self.try_unshare();
        }
        match &mut self.0 {
            State::Exclusive(content) => Some(content),
            State::Shared(_) => None,
        }
    }

    #[cold]
    fn try_unshare(&mut self) {
        if let State::Shared(owner) = &mut self.0
            && owner
                .tracker
                .as_ref()
                .is_none_or(|link| link.strong_count() == 0)
            && let Some(shared) = Arc::get_mut(&mut owner.shared)
        {
            self.0 = State::Exclusive(std::mem::take(shared.content.get_mut()));
        }
    }

    #[inline]
    pub fn is_read_by_snapshot(&self) -> bool {
        matches!(&self.0, State::Shared(owner) if Arc::strong_count(&owner.shared) > 1)
    }

    /// Runs `record` if the container is tracked.
    #[inline]
    pub(super) fn record_change(&self, record: impl FnOnce(&mut Changes)) {
        if let State::Shared(owner) = &self.0 {
            owner.record_change(record);
        }
    }

    /// Runs `relocate`, which may move the content's allocations but must not change what a snapshot writes.
    pub fn relocate<R>(&mut self, relocate: impl FnOnce(&mut T) -> R) -> R {
        self.modify(|content, _| relocate(content))
    }

    /// Runs `change` on the content. If it gets a walk, it must first save the unwritten parts that it alters.
    #[inline]
    pub(super) fn modify<R>(
        &mut self,
        change: impl FnOnce(&mut T, Option<&mut Walk<P>>) -> R,
    ) -> R {
        match &mut self.0 {
            State::Exclusive(content) => change(content, None),
            State::Shared(_) => self.modify_shared(change),
        }
    }

    #[cold]
    #[inline(never)]
    fn modify_shared<R>(&mut self, change: impl FnOnce(&mut T, Option<&mut Walk<P>>) -> R) -> R {
        self.try_unshare();
        match &mut self.0 {
            State::Exclusive(content) => change(content, None),
            State::Shared(owner) => {
                let mut walk = owner.shared.walk.lock();
                // SAFETY: the lock excludes the snapshot, and the mutable borrow of `self` excludes the owner's reads.
                change(unsafe { &mut *owner.shared.content.get() }, walk.as_mut())
            }
        }
    }

    /// Appends the content to `snapshot` as one section. `content_bytes` is its estimated size.
    pub(super) fn share(
        &mut self,
        snapshot: &mut ValueSnapshot,
        content_bytes: usize,
        progress: P,
    ) -> Result<(), Indivisible>
    where
        T: Send + Sync + 'static,
        P: Progress<T>,
    {
        if self.is_read_by_snapshot() {
            return Err(Indivisible);
        }
        let tracker = self.take_tracker();
        let content = std::mem::take(self.get_mut().ok_or(Indivisible)?);
        let writer = snapshot.part_writer(content_bytes);
        let shared = Arc::new(Shared {
            content: UnsafeCell::new(content),
            walk: Mutex::new(Some(Walk { progress, writer })),
        });
        self.0 = State::Shared(Owner {
            shared: shared.clone(),
            tracker,
        });
        snapshot.sections.push_back(Box::new(Reader {
            shared: Some(shared),
            finished_walk: None,
        }));
        Ok(())
    }
}

impl<T, P> Owner<T, P> {
    #[cold]
    #[inline(never)]
    fn record_change(&self, record: impl FnOnce(&mut Changes)) {
        if let Some(tracker) = self.tracker.as_ref().and_then(TrackerLink::upgrade) {
            record(&mut tracker.lock());
        }
    }
}

impl<T: Default, P> Trackable for CopyOnWrite<T, P> {
    fn set_tracker(&mut self, tracker: TrackerLink) {
        let tracker = Some(tracker);
        match &mut self.0 {
            State::Shared(owner) => owner.tracker = tracker,
            State::Exclusive(content) => {
                let shared = Arc::new(Shared {
                    content: UnsafeCell::new(std::mem::take(content)),
                    walk: Mutex::new(None),
                });
                self.0 = State::Shared(Owner { shared, tracker });
            }
        }
    }

    fn take_tracker(&mut self) -> Option<TrackerLink> {
        match &mut self.0 {
            State::Shared(owner) => owner.tracker.take(),
            State::Exclusive(_) => None,
        }
    }

    fn is_tracked_by(&self, tracker: &ChangeTracker) -> bool {
        let State::Shared(Owner {
            tracker: Some(link),
            ..
        }) = &self.0
        else {
            return false;
        };
        link.as_ptr() == Arc::as_ptr(tracker)
    }
}

impl<T, P> Deref for CopyOnWrite<T, P> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        match &self.0 {
            State::Exclusive(content) => content,
            // SAFETY: only `modify_shared` changes the content, and it needs `self` mutably.
            State::Shared(owner) => unsafe { &*owner.shared.content.get() },
        }
    }
}

impl<T, P> Drop for Owner<T, P> {
    fn drop(&mut self) {
        if let Some(walk) = &mut *self.shared.walk.lock() {
            walk.writer.retain(usize::MAX);
        }
    }
}

impl<T: Send + Sync + 'static, P: Progress<T>> Section for Reader<T, P> {
    fn write(&mut self, limit: usize, out: &mut Vec<u8>) -> Option<u32> {
        let shared = self.shared.as_ref()?;
        let mut walk = shared.walk.lock();
        // SAFETY: the owner changes the content only under the lock.
        let content = unsafe { &*shared.content.get() };
        let end_number = P::write(walk.as_mut()?, content, limit, out)?;
        // End the walk under the lock, so that the owner saves no part after the last one.
        self.finished_walk = walk.take();
        Some(end_number)
    }
}

impl<T: Send + 'static, P: Send + 'static> Drop for Reader<T, P> {
    /// Frees the walk, and the content if its owner is gone, on another thread.
    fn drop(&mut self) {
        if let Some(shared) = self.shared.take() {
            let mut walk = shared.walk.lock().take().or(self.finished_walk.take());
            if let Some(walk) = &mut walk {
                walk.writer.set_retained_bytes(0);
            }
            // The walk is dropped last, because it exempts the content from `maxmemory`.
            discard((Arc::into_inner(shared), walk));
        }
    }
}

impl<T: Default, P> Default for CopyOnWrite<T, P> {
    fn default() -> Self {
        CopyOnWrite::new(T::default())
    }
}

impl<T: Clone, P> Clone for CopyOnWrite<T, P> {
    fn clone(&self) -> Self {
        CopyOnWrite::new(T::clone(self))
    }
}

impl<T: fmt::Debug, P> fmt::Debug for CopyOnWrite<T, P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        T::fmt(self, f)
    }
}
