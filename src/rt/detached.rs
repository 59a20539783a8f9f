//! Cancellation of detached tasks.
//!
//! When an executor exits, it leaks its pending tasks and everything that they own. Unless it is cancelled, a task that
//! waits for a stopped event loop would keep the node's data directory locked for the life of the process.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::Poll;

type Task = Pin<Box<dyn Future<Output = ()>>>;

/// Holds a task, or `None` once it is cancelled.
type TaskSlot = RefCell<Option<Task>>;

thread_local! {
    /// The cancellable tasks of this thread. Finished ones are pruned when the vector reaches its capacity.
    static CANCELLABLE_TASKS: RefCell<Vec<Weak<TaskSlot>>> = const { RefCell::new(Vec::new()) };
}

/// Wraps `task` in a future that runs it until it returns or [`cancel_spawned`] drops it.
#[cfg_attr(feature = "sim", allow(dead_code))]
pub(super) fn make_cancellable(task: Task) -> impl Future<Output = ()> {
    let slot = Rc::new(RefCell::new(Some(task)));
    CANCELLABLE_TASKS.with_borrow_mut(|tasks| {
        if tasks.len() == tasks.capacity() {
            tasks.retain(|task| task.strong_count() > 0);
            // Leave room for as many tasks again, so that pruning costs amortized O(1) per task.
            tasks.reserve(tasks.len());
        }
        tasks.push(Rc::downgrade(&slot));
    });
    poll_fn(move |context| match &mut *slot.borrow_mut() {
        Some(task) => task.as_mut().poll(context),
        None => Poll::Ready(()),
    })
}

/// Drops every task that [`spawn`](super::spawn) has started on this thread.
///
/// # Panics
/// If called from one of those tasks.
pub fn cancel_spawned() {
    // Pop one task at a time, because dropping a task may spawn another.
    while let Some(task) = CANCELLABLE_TASKS.with_borrow_mut(Vec::pop) {
        drop(task.upgrade().and_then(|slot| slot.take()));
    }
}

#[cfg(test)]
mod tests {
    use futures::channel::oneshot;

    use super::*;
    use crate::rt::executor::Executor;
    use crate::rt::{self, Backend};

    #[test]
    fn cancel_spawned_drops_a_task_that_waits_forever() {
        for backend in [Backend::Uring, Backend::Epoll] {
            Executor::new(backend).unwrap().run(async {
                let (sender, receiver) = oneshot::channel::<()>();
                let mailbox = Rc::new(sender);
                let held = Rc::downgrade(&mailbox);
                rt::spawn(async move { drop((receiver.await, mailbox)) });
                (0..1000).for_each(|_| rt::spawn(async {}));
                assert!(CANCELLABLE_TASKS.with_borrow(Vec::len) < 10);
                assert_eq!(held.strong_count(), 1);
                cancel_spawned();
                assert_eq!(held.strong_count(), 0);
                rt::yield_now().await;
            });
        }
    }
}
