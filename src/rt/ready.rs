//! Counts a thread's ready tasks, so that the event loop yields only if there are any, and only once for a chain of tasks
//! that wake each other. Neither executor exposes its run queue.
//!
//! Invariant: the event loop waits in [`run_tasks`] only while a counted task is in the executor's queue. Otherwise
//! glommio would sleep in its own reactor, which nothing wakes.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};

/// The number of task polls after which the event loop is queued again, even if tasks are still ready. Committing one
/// entry takes about half as many.
const POLLS_PER_YIELD_MAX: u32 = 16;

thread_local! {
    /// The id of this thread's latest executor; 0 if it has had none.
    static EXECUTOR_ID: Cell<u64> = const { Cell::new(0) };
    static READY_COUNT: Cell<usize> = const { Cell::new(0) };
    /// The event loop, while it waits in [`run_tasks`].
    static EVENT_LOOP: Cell<Option<Waker>> = const { Cell::new(None) };
    static POLLS_LEFT: Cell<u32> = const { Cell::new(0) };
}

/// Starts the count for a new executor on this thread. The tasks that an earlier one has left behind never run again.
pub(super) fn on_executor_start() {
    static LAST_ID: AtomicU64 = AtomicU64::new(0);
    EXECUTOR_ID.set(LAST_ID.fetch_add(1, Relaxed) + 1);
    READY_COUNT.set(0);
}

struct TaskWaker {
    executor_waker: Waker,
    executor_id: u64,
    /// Whether the task is in `READY_COUNT`, or has ended. Only its own thread uses this.
    is_counted: AtomicBool,
}

impl TaskWaker {
    fn uncount(&self) {
        if self.is_counted.load(Relaxed) && self.executor_id == EXECUTOR_ID.get() {
            self.is_counted.store(false, Relaxed);
            READY_COUNT.set(READY_COUNT.get() - 1);
        }
    }
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.executor_id == EXECUTOR_ID.get() {
            if self.is_counted.load(Relaxed) {
                return;
            }
            self.is_counted.store(true, Relaxed);
            READY_COUNT.set(READY_COUNT.get() + 1);
        }
        self.executor_waker.wake_by_ref();
    }
}

/// A spawned future that is counted from each wake until its next poll. It holds its own waker, so its executor
/// does not drop it when all other wakers are gone.
pub(super) struct CountedTask<T> {
    future: Pin<Box<dyn Future<Output = T>>>,
    /// Made at the first poll, which both executors do when they spawn the task.
    waker: Option<(Arc<TaskWaker>, Waker)>,
}

impl<T> CountedTask<T> {
    pub(super) fn new(future: Pin<Box<dyn Future<Output = T>>>) -> CountedTask<T> {
        CountedTask {
            future,
            waker: None,
        }
    }
}

impl<T> Future for CountedTask<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let CountedTask { future, waker } = self.get_mut();
        let (state, waker) = waker.get_or_insert_with(|| {
            let state = Arc::new(TaskWaker {
                executor_waker: context.waker().clone(),
                executor_id: EXECUTOR_ID.get(),
                is_counted: AtomicBool::new(false),
            });
            (state.clone(), Waker::from(state))
        });
        state.uncount();
        let polled = future.as_mut().poll(&mut Context::from_waker(waker));
        POLLS_LEFT.set(POLLS_LEFT.get().saturating_sub(1));
        // A task that wakes itself wants to let the event loop run.
        if !has_tasks() || POLLS_LEFT.get() == 0 || state.is_counted.load(Relaxed) {
            resume_event_loop();
        }
        polled
    }
}

impl<T> Drop for CountedTask<T> {
    fn drop(&mut self) {
        if let Some((state, _)) = &self.waker {
            state.uncount();
            state.is_counted.store(true, Relaxed);
            if !has_tasks() {
                resume_event_loop();
            }
        }
    }
}

/// Whether a task of this thread has been woken and not polled since.
#[inline]
pub(super) fn has_tasks() -> bool {
    READY_COUNT.get() > 0
}

/// Ends [`run_tasks`] once the tasks that are ready now have run.
#[inline]
pub(super) fn resume_event_loop() {
    // The thread-local may already be destroyed during thread exit.
    if let Ok(Some(event_loop)) = EVENT_LOOP.try_with(Cell::take) {
        event_loop.wake();
    }
}

/// Lets the ready tasks run, and those that they wake. Some may still be ready afterwards.
pub(super) async fn run_tasks() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if has_yielded || !has_tasks() {
            EVENT_LOOP.take();
            return Poll::Ready(());
        }
        has_yielded = true;
        POLLS_LEFT.set(POLLS_PER_YIELD_MAX);
        EVENT_LOOP.set(Some(context.waker().clone()));
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use futures::FutureExt;
    use futures::channel::oneshot;

    use super::*;
    use crate::rt::executor::Executor;
    use crate::rt::{self, Backend};

    fn on_each_executor(test: impl AsyncFn()) {
        for backend in [Backend::Uring, Backend::Epoll] {
            Executor::new(backend).unwrap().run(test());
        }
    }

    /// Spawns tasks that each wake the next, and wakes the first. Returns the number of those that have ended.
    fn start_chain(length: u32) -> Rc<Cell<u32>> {
        let ended = Rc::new(Cell::new(0));
        let (first, mut previous) = oneshot::channel::<()>();
        for _ in 0..length {
            let (sender, receiver) = oneshot::channel();
            let (woken, ended) = (std::mem::replace(&mut previous, receiver), ended.clone());
            rt::spawn(async move {
                let _ = woken.await;
                ended.update(|count| count + 1);
                drop(sender);
            });
        }
        assert!(!has_tasks());
        drop(first);
        ended
    }

    #[test]
    fn one_yield_runs_a_chain_of_tasks() {
        on_each_executor(async || {
            let ended = start_chain(POLLS_PER_YIELD_MAX / 2);
            assert!(has_tasks());
            run_tasks().await;
            assert_eq!((ended.get(), has_tasks()), (POLLS_PER_YIELD_MAX / 2, false));
        });
    }

    #[test]
    fn a_long_chain_does_not_starve_the_event_loop() {
        on_each_executor(async || {
            let ended = start_chain(100);
            run_tasks().await;
            assert!(ended.get() <= POLLS_PER_YIELD_MAX + 1 && has_tasks());
            while has_tasks() {
                run_tasks().await;
            }
            assert_eq!(ended.get(), 100);
        });
    }

    #[test]
    fn a_task_that_yields_resumes_the_event_loop() {
        on_each_executor(async || {
            let polls = Rc::new(Cell::new(0));
            let counted = polls.clone();
            rt::spawn(async move {
                for _ in 0..10 {
                    counted.update(|count| count + 1);
                    rt::yield_now().await;
                }
            });
            while has_tasks() {
                let before = polls.get();
                run_tasks().await;
                assert!(polls.get() <= before + 1);
            }
            assert_eq!(polls.get(), 10);
        });
    }

    #[test]
    fn a_task_of_an_earlier_executor_is_not_counted() {
        let (sender, receiver) = oneshot::channel::<()>();
        let first = Executor::new(Backend::Epoll).unwrap();
        first.run(async { rt::spawn(receiver.map(drop)) });
        drop(sender);
        on_each_executor(async || assert!(!has_tasks()));
    }

    #[test]
    fn a_task_that_has_ended_is_not_counted() {
        on_each_executor(async || {
            let kept = Rc::new(Cell::new(None));
            let keep = kept.clone();
            rt::spawn(poll_fn(move |context| {
                context.waker().wake_by_ref();
                keep.set(Some(context.waker().clone()));
                Poll::Ready(())
            }));
            kept.take().unwrap().wake();
            assert!(!has_tasks());
        });
    }
}
