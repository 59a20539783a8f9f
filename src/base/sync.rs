//! Blocking primitives: locks that ignore poisoning, and a minimal `block_on` for futures.
//!
//! Holders of these locks keep the data consistent after each statement. So a panic on one thread, such as in an
//! application's callback, need not spread to the others.

use std::pin::pin;
use std::sync::{self, Arc, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;

/// [`std::sync::Mutex`] without poisoning.
#[derive(Debug, Default)]
pub struct Mutex<T>(sync::Mutex<T>);

impl<T> Mutex<T> {
    pub const fn new(value: T) -> Self {
        Mutex(sync::Mutex::new(value))
    }

    #[inline]
    pub fn lock(&self) -> MutexGuard<'_, T> {
        unpoisoned(self.0.lock())
    }
}

/// Unwraps a lock result, ignoring poisoning. Also use it for the result of a `Condvar` wait on the guard of a
/// [`Mutex`].
pub fn unpoisoned<T>(result: sync::LockResult<T>) -> T {
    result.unwrap_or_else(PoisonError::into_inner)
}

/// Unparks the thread that waits in `block_on`.
struct ThreadWaker(Thread);

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.0.unpark();
    }
}

/// Runs `future` to completion on this thread, parking the thread while the future is pending.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    let waker = Waker::from(Arc::new(ThreadWaker(std::thread::current())));
    let mut context = Context::from_waker(&waker);
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
            return output;
        }
        std::thread::park();
    }
}
