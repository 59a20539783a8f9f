//! Simulated parking and waking of a core: the API of `rt/park.rs`, without a kernel.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

use futures::task::AtomicWaker;

/// A handle with which other cores wake a core.
#[derive(Clone)]
pub struct Doorbell(Arc<DoorbellState>);

#[derive(Default)]
struct DoorbellState {
    was_signalled: AtomicBool,
    waker: AtomicWaker,
}

impl Doorbell {
    /// # Errors
    /// Never fails; the signature matches the real implementation.
    pub fn new() -> io::Result<Doorbell> {
        Ok(Doorbell(Arc::default()))
    }

    pub fn ring(&self) {
        self.0.was_signalled.store(true, Ordering::Relaxed);
        self.0.waker.wake();
    }

    /// Wakes the core without queueing the task id: a simulation has no other threads, so its tasks are woken directly.
    pub(in crate::rt) fn wake_task(&self, _task_id: u64) {
        self.ring();
    }

    pub(in crate::rt) fn has_task_wakes(&self) -> bool {
        false
    }

    pub(in crate::rt) fn take_task_wakes(&self) -> Vec<u64> {
        Vec::new()
    }
}

impl AsRawFd for Doorbell {
    fn as_raw_fd(&self) -> RawFd {
        -1
    }
}

/// Suspends a core's event loop until it is notified or its [`Doorbell`] is signalled.
#[derive(Clone)]
pub struct Parker(Rc<ParkerState>);

struct ParkerState {
    doorbell: Doorbell,
    notified: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl Parker {
    pub fn new(doorbell: Doorbell) -> Parker {
        Parker(Rc::new(ParkerState {
            doorbell,
            notified: Cell::new(false),
            waker: RefCell::new(None),
        }))
    }

    pub fn doorbell(&self) -> &Doorbell {
        &self.0.doorbell
    }

    pub fn notify(&self) {
        if !self.0.notified.replace(true)
            && let Some(waker) = self.0.waker.borrow_mut().take()
        {
            waker.wake();
        }
    }

    pub(in crate::rt) fn is_notified(&self) -> bool {
        self.0.notified.get()
    }

    pub(in crate::rt) fn start_iteration(&self) {
        self.0.notified.set(false);
    }

    pub async fn park(&self) {
        poll_fn(|context| {
            let bell = &self.0.doorbell.0;
            bell.waker.register(context.waker());
            if self.0.notified.get() || bell.was_signalled.swap(false, Ordering::Relaxed) {
                return Poll::Ready(());
            }
            *self.0.waker.borrow_mut() = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    pub fn arm(&self) {
        self.0.notified.set(false);
        self.0
            .doorbell
            .0
            .was_signalled
            .store(false, Ordering::Relaxed);
    }

    pub fn disarm(&self) {}
}
