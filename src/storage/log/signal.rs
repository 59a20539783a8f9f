//! A single-threaded wake-up notification: one task waits for a flag, which other tasks on the same executor set.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::task::{Poll, Waker};

#[derive(Default)]
pub(crate) struct WakeSignal {
    raised: Cell<bool>,
    waiter: RefCell<Option<Waker>>,
}

impl WakeSignal {
    /// Wakes the waiting task, or makes the next `wait` return immediately.
    pub(crate) fn raise(&self) {
        self.raised.set(true);
        let waiter = self.waiter.borrow_mut().take();
        if let Some(waiter) = waiter {
            waiter.wake();
        }
    }

    /// Waits until the flag is set, then clears it. Only one task may wait at a time.
    pub(crate) async fn wait(&self) {
        poll_fn(|context| {
            if self.raised.replace(false) {
                return Poll::Ready(());
            }
            *self.waiter.borrow_mut() = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }
}
