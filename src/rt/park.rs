//! Going to sleep and being woken.

use std::cell::Cell;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};

use crate::sync::Mutex;

/// How other threads wake a core.
#[derive(Clone)]
pub struct Doorbell(Arc<DoorbellState>);

struct DoorbellState {
    eventfd: OwnedFd,
    parked: AtomicBool,
    /// Tasks of the core that other threads called, and whether there are any.
    wakes: Mutex<Vec<u64>>,
    has_wakes: AtomicBool,
}

impl Doorbell {
    /// # Errors
    /// When the process has no file descriptor left.
    pub fn new() -> io::Result<Doorbell> {
        // SAFETY: eventfd(2) with plain arguments; the result is checked and owned here alone.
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
            wakes: Mutex::default(),
            has_wakes: AtomicBool::new(false),
        })))
    }

    /// Wakes the core if it sleeps. Call after pushing to a queue that it reads.
    #[inline]
    pub fn ring(&self) {
        // Orders the push before the look at `parked`; pairs with the fence in `Parker::arm`.
        fence(Ordering::SeqCst);
        if self.0.parked.load(Ordering::Relaxed) && self.0.parked.swap(false, Ordering::Relaxed) {
            let one = 1u64.to_ne_bytes();
            // SAFETY: eight bytes to an eventfd that is open as long as `self`. It blocks where its
            // counter is full: after 2^64 wakes that the core did not read.
            unsafe { libc::write(self.0.eventfd.as_raw_fd(), one.as_ptr().cast(), one.len()) };
        }
    }

    /// Asks the core to wake one of its tasks, by its number.
    pub(super) fn wake_task(&self, number: u64) {
        self.0.wakes.lock().push(number);
        self.0.has_wakes.store(true, Ordering::Release);
        self.ring();
    }

    /// Whether there are calls.
    pub(super) fn has_task_wakes(&self) -> bool {
        self.0.has_wakes.load(Ordering::Relaxed)
    }

    /// The calls since the last time.
    pub(super) fn take_task_wakes(&self) -> Vec<u64> {
        if !self.has_task_wakes() {
            return Vec::new();
        }
        self.0.has_wakes.store(false, Ordering::Relaxed);
        std::mem::take(&mut *self.0.wakes.lock())
    }
}

impl AsRawFd for Doorbell {
    fn as_raw_fd(&self) -> RawFd {
        self.0.eventfd.as_raw_fd()
    }
}

/// What keeps a core's main task from sleeping. Not `Send`.
#[derive(Clone)]
pub struct Parker(Rc<State>);

struct State {
    doorbell: Doorbell,
    notified: Cell<bool>,
}

impl Parker {
    pub fn new(doorbell: Doorbell) -> Parker {
        let notified = Cell::new(false);
        Parker(Rc::new(State { doorbell, notified }))
    }

    pub fn doorbell(&self) -> &Doorbell {
        &self.0.doorbell
    }

    /// Has the main task make another turn before it sleeps. From the same core.
    #[inline]
    pub fn notify(&self) {
        self.0.notified.set(true);
    }

    /// Whether something was notified since the last call of [`Parker::start_iteration`].
    pub(super) fn is_notified(&self) -> bool {
        self.0.notified.get()
    }

    /// The main task looks at everything from here on.
    pub(super) fn start_iteration(&self) {
        self.0.notified.set(false);
    }

    /// Announces that the core is about to sleep. Whoever calls it looks at every queue once more
    /// before the core does.
    pub(super) fn arm(&self) {
        self.0.doorbell.0.parked.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// The core is awake.
    pub(super) fn disarm(&self) {
        self.0.doorbell.0.parked.store(false, Ordering::Relaxed);
    }
}
