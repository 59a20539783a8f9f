//! A lock that keeps a periodic job from starting again while it still runs.

use std::cell::Cell;
use std::rc::Rc;

/// A non-blocking lock that admits one task at a time. Clones share the lock.
#[derive(Clone, Default)]
pub struct TaskLock(Rc<Cell<bool>>);

pub struct TaskLockGuard(Rc<Cell<bool>>);

impl TaskLock {
    pub fn is_locked(&self) -> bool {
        self.0.get()
    }

    /// Returns `None` if another task holds the lock.
    pub fn try_lock(&self) -> Option<TaskLockGuard> {
        (!self.0.replace(true)).then(|| TaskLockGuard(self.0.clone()))
    }
}

impl Drop for TaskLockGuard {
    fn drop(&mut self) {
        self.0.set(false);
    }
}
