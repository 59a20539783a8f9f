//! A single-threaded task executor: for the epoll backend, because glommio cannot start without io_uring, and for the
//! cores that do not run Raft.
//!
//! It schedules as glommio does: a new task runs at once, and woken tasks run in FIFO order.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::thread::{self, Thread};
use std::time::Instant;

use async_task::{Runnable, Task};

use super::timer;
use crate::base::sync::Mutex;

/// The executor state through which other threads wake tasks.
struct RemoteWakeQueue {
    thread: Thread,
    /// The tasks that other threads have woken. `None` once the executor has ended.
    woken_tasks: Mutex<Option<Vec<Runnable>>>,
    has_woken_tasks: AtomicBool,
}

struct ExecutorState {
    remote: Arc<RemoteWakeQueue>,
    ready_tasks: VecDeque<Runnable>,
}

thread_local! {
    static CURRENT_EXECUTOR: RefCell<Option<ExecutorState>> = const { RefCell::new(None) };
}

/// Whether this executor runs on the calling thread.
#[inline]
pub(super) fn is_current() -> bool {
    CURRENT_EXECUTOR.with_borrow(Option::is_some)
}

/// Runs `future`, and the tasks that it spawns, until `future` completes.
pub(super) fn run<T>(future: impl Future<Output = T>) -> T {
    let remote = Arc::new(RemoteWakeQueue {
        thread: thread::current(),
        woken_tasks: Mutex::new(Some(Vec::new())),
        has_woken_tasks: AtomicBool::new(false),
    });
    assert!(!is_current(), "this thread already runs an executor");
    CURRENT_EXECUTOR.set(Some(ExecutorState {
        remote: remote.clone(),
        ready_tasks: VecDeque::new(),
    }));
    let _running = ExecutorGuard(remote.clone());
    let mut future = pin!(future);
    // The root future is not `'static`, so it cannot be a task. A placeholder task represents it in the ready queue.
    let root_waker = std::rc::Rc::new(RefCell::new(None::<Waker>));
    let shared_waker = root_waker.clone();
    let _placeholder = spawn(std::future::poll_fn(move |context| {
        shared_waker.replace(Some(context.waker().clone()));
        Poll::<()>::Pending
    }));
    loop {
        if let Some(waker) = root_waker.take()
            && let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker))
        {
            return output;
        }
        match next_runnable(&remote) {
            Some(runnable) => drop(runnable.run()),
            None => park_until_ready(),
        }
    }
}

/// Starts a task and runs it until it first waits. Dropping the handle cancels it.
///
/// # Panics
/// Outside of [`run`].
pub(super) fn spawn<T: 'static>(future: impl Future<Output = T> + 'static) -> Task<T> {
    let remote = CURRENT_EXECUTOR.with_borrow(|local| Some(local.as_ref()?.remote.clone()));
    let remote = remote.expect("an executor is running on this thread");
    let (runnable, task) =
        async_task::spawn_local(future, move |runnable| schedule(&remote, runnable));
    runnable.run();
    task
}

fn schedule(remote: &Arc<RemoteWakeQueue>, runnable: Runnable) {
    let mut runnable = Some(runnable);
    // The thread-local may already be destroyed during thread exit.
    let _ = CURRENT_EXECUTOR.try_with(|local| match &mut *local.borrow_mut() {
        Some(local) if Arc::ptr_eq(&local.remote, remote) => {
            local.ready_tasks.extend(runnable.take())
        }
        _ => {}
    });
    let Some(runnable) = runnable else { return };
    if let Some(woken) = &mut *remote.woken_tasks.lock() {
        woken.push(runnable);
        remote.has_woken_tasks.store(true, Ordering::Release);
        return remote.thread.unpark();
    }
    // The executor has exited. As with glommio, the task is leaked: the caller may be another thread, or hold a borrow
    // that the task's destructors need.
    std::mem::forget(runnable);
}

fn next_runnable(remote: &RemoteWakeQueue) -> Option<Runnable> {
    CURRENT_EXECUTOR.with_borrow_mut(|local| {
        let ready = &mut local.as_mut()?.ready_tasks;
        if remote.has_woken_tasks.load(Ordering::Acquire) {
            let mut woken = remote.woken_tasks.lock();
            remote.has_woken_tasks.store(false, Ordering::Relaxed);
            ready.extend(woken.iter_mut().flat_map(std::mem::take));
        }
        ready.pop_front()
    })
}

/// Parks the thread while no task is ready. Reached only on a thread without an I/O queue ([`Ring`](super::Ring)). On a
/// core thread, the event-loop task is always ready, and blocks in epoll itself when it is idle.
fn park_until_ready() {
    match timer::next_deadline() {
        Some(due) => thread::park_timeout(due - Instant::now()),
        None => thread::park(),
    }
    timer::fire_due_timers();
}

/// Shuts down the executor when dropped, even after a panic, and drops the tasks that are ready.
struct ExecutorGuard(Arc<RemoteWakeQueue>);

impl Drop for ExecutorGuard {
    fn drop(&mut self) {
        // Dropping one task may wake others.
        while let Some(runnable) = next_runnable(&self.0) {
            drop(runnable);
        }
        let late = self.0.woken_tasks.lock().take();
        drop((CURRENT_EXECUTOR.take(), late));
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;
    use std::time::Duration;

    use futures::channel::oneshot;

    use super::*;
    use crate::rt::executor::Executor;
    use crate::rt::{self, Backend};

    #[test]
    fn both_executors_run_tasks_in_the_same_order() {
        let order = |backend| {
            let order = Rc::new(RefCell::new(String::new()));
            Executor::new(backend).unwrap().run(async {
                for name in ['a', 'b'] {
                    let order = order.clone();
                    rt::spawn(async move {
                        for _ in 0..2 {
                            order.borrow_mut().push(name);
                            rt::yield_now().await;
                        }
                    });
                }
                for _ in 0..3 {
                    order.borrow_mut().push('m');
                    rt::yield_now().await;
                }
            });
            order.take()
        };
        assert_eq!(order(Backend::Uring), "abmabmm");
        assert_eq!(order(Backend::Epoll), "abmabmm");
    }

    #[test]
    fn timers_and_other_threads_wake_an_executor_that_has_no_event_loop() {
        let (sender, receiver) = oneshot::channel();
        let sum = run(async {
            let task = spawn(receiver);
            rt::sleep(Duration::from_millis(2)).await;
            thread::spawn(move || sender.send(1));
            task.await.unwrap() + rt::file::blocking(|| 2).await
        });
        assert_eq!(sum, 3);
    }

    #[test]
    fn a_task_that_outlives_the_executor_is_not_dropped_by_its_waker() {
        let held = Rc::new(());
        let wait = |receiver: oneshot::Receiver<()>| {
            let held = held.clone();
            rt::spawn(async move { drop((receiver.await, held)) });
        };
        let ((near, first), (far, second)) = (oneshot::channel(), oneshot::channel());
        run(async { [first, second].map(wait) });
        drop(near);
        thread::spawn(move || drop(far)).join().unwrap();
        assert_eq!(Rc::strong_count(&held), 3);
    }
}
