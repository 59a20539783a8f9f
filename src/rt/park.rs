//! Parking (putting to sleep) and waking of core threads. Other threads wake a core through its [`Doorbell`]; tasks on
//! the core itself keep it awake through its [`Parker`].

use std::cell::Cell;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};

use crate::base::sync::Mutex;

/// An eventfd through which other threads wake a core.
#[derive(Clone)]
pub struct Doorbell(Arc<DoorbellState>);

struct DoorbellState {
    eventfd: OwnedFd,
    parked: AtomicBool,
    /// The ids of the tasks that other threads have asked to wake.
    task_ids_to_wake: Mutex<Vec<u64>>,
    /// Lets the core check `task_ids_to_wake` without taking the lock.
    has_tasks_to_wake: AtomicBool,
}

impl Doorbell {
    /// # Errors
    /// When the process has no file descriptor left.
    pub fn new() -> io::Result<Doorbell> {
        // SAFETY: eventfd(2) takes no pointers. The result is checked, and has no other owner.
        let eventfd = unsafe {
            let fd = libc::eventfd(0, libc::EFD_CLOEXEC);
            if fd < 0 {
                return Err(io::Error::last_os_error());
            }
            OwnedFd::from_raw_fd(fd)
        };
        Ok(Doorbell(Arc::new(DoorbellState {
            eventfd,
            parked: AtomicBool::new(false),
            task_ids_to_wake: Mutex::default(),
            has_tasks_to_wake: AtomicBool::new(false),
        })))
    }

    /// Wakes the core if it sleeps. Call after pushing to a queue that it reads.
    #[inline]
    pub fn ring(&self) {
        // Orders the push before the load of `parked`; pairs with the fence in `Parker::arm`.
        fence(Ordering::SeqCst);
        if self.0.parked.load(Ordering::Relaxed) && self.0.parked.swap(false, Ordering::Relaxed) {
            let one = 1u64.to_ne_bytes();
            // SAFETY: writes eight bytes to an eventfd that `self` keeps open. The write would block only after 2^64
            // unread wakes.
            unsafe { libc::write(self.0.eventfd.as_raw_fd(), one.as_ptr().cast(), one.len()) };
        }
    }

    /// Queues a wake for the task with this id, and wakes the core.
    pub(super) fn wake_task(&self, task_id: u64) {
        self.0.task_ids_to_wake.lock().push(task_id);
        self.0.has_tasks_to_wake.store(true, Ordering::Release);
        self.ring();
    }

    /// Whether any task wakes are queued.
    pub(super) fn has_task_wakes(&self) -> bool {
        self.0.has_tasks_to_wake.load(Ordering::Relaxed)
    }

    /// Removes and returns the queued task ids.
    pub(super) fn take_task_wakes(&self) -> Vec<u64> {
        if !self.has_task_wakes() {
            return Vec::new();
        }
        self.0.has_tasks_to_wake.store(false, Ordering::Relaxed);
        std::mem::take(&mut *self.0.task_ids_to_wake.lock())
    }
}

impl AsRawFd for Doorbell {
    fn as_raw_fd(&self) -> RawFd {
        self.0.eventfd.as_raw_fd()
    }
}

/// Tracks whether a core's event loop may sleep. Not `Send`.
#[derive(Clone)]
pub struct Parker(Rc<ParkerState>);

struct ParkerState {
    doorbell: Doorbell,
    notified: Cell<bool>,
}

impl Parker {
    pub fn new(doorbell: Doorbell) -> Parker {
        let notified = Cell::new(false);
        Parker(Rc::new(ParkerState { doorbell, notified }))
    }

    pub fn doorbell(&self) -> &Doorbell {
        &self.0.doorbell
    }

    /// Makes the event loop run another iteration before it sleeps. Must be called from the same core.
    #[inline]
    pub fn notify(&self) {
        self.0.notified.set(true);
        super::ready::resume_event_loop();
    }

    /// Whether [`Parker::notify`] was called during this iteration.
    pub(super) fn is_notified(&self) -> bool {
        self.0.notified.get()
    }

    /// Clears the notification, because the new iteration polls all sources of work.
    pub(super) fn start_iteration(&self) {
        self.0.notified.set(false);
    }

    /// Marks the core as parked, so that [`Doorbell::ring`] writes to the eventfd from now on. The caller must then
    /// check every queue once more before sleeping.
    pub(super) fn arm(&self) {
        self.0.doorbell.0.parked.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// Marks the core as awake.
    pub(super) fn disarm(&self) {
        self.0.doorbell.0.parked.store(false, Ordering::Relaxed);
    }
}
