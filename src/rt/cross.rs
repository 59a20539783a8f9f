//! Wakes tasks from other threads.
//!
//! glommio delivers cross-thread wakes through its reactor, which never runs on a core thread, because that thread
//! blocks in quorate's own io_uring or epoll instance ([`Ring`]). So the other thread only queues a task id and signals
//! the core's doorbell (an eventfd), and the core's event loop wakes the task.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use super::park::Doorbell;
use super::ring::Ring;

#[derive(Default)]
struct WaitingTasks {
    wakers: BTreeMap<u64, Waker>,
    last_task_id: u64,
}

thread_local! {
    static WAITING_TASKS: RefCell<WaitingTasks> = RefCell::default();
}

/// The waker that another thread holds.
struct RemoteWaker {
    task_id: u64,
    doorbell: Doorbell,
}

impl Wake for RemoteWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.doorbell.wake_task(self.task_id);
    }
}

/// A task's registration for cross-thread wakes. The task owns it.
#[derive(Default)]
pub struct WakeRegistration(Option<(u64, Waker)>);

impl WakeRegistration {
    /// Returns a waker with which another thread can wake the task of `context`. Every call returns the same waker.
    pub fn waker(&mut self, context: &Context<'_>) -> Waker {
        let Some(ring) = Ring::current() else {
            // On a thread without a `Ring`, the executor handles cross-thread wakes itself.
            return context.waker().clone();
        };
        let (task_id, waker) = self.0.get_or_insert_with(|| {
            let task_id = WAITING_TASKS.with_borrow_mut(|tasks| {
                tasks.last_task_id += 1;
                tasks.last_task_id
            });
            let doorbell = ring.doorbell().clone();
            (
                task_id,
                Waker::from(Arc::new(RemoteWaker { task_id, doorbell })),
            )
        });
        let task = context.waker().clone();
        let before = WAITING_TASKS.with_borrow_mut(|tasks| tasks.wakers.insert(*task_id, task));
        drop(before);
        waker.clone()
    }
}

impl Drop for WakeRegistration {
    fn drop(&mut self) {
        if let Some((task_id, _)) = self.0.take() {
            // The thread-local may already be destroyed during thread exit.
            let removed =
                WAITING_TASKS.try_with(|tasks| tasks.borrow_mut().wakers.remove(&task_id));
            drop(removed);
        }
    }
}

/// Wakes the tasks for which other threads have queued a wake.
pub(super) fn wake_queued(doorbell: &Doorbell) {
    for task_id in doorbell.take_task_wakes() {
        let waker = WAITING_TASKS.with_borrow(|tasks| tasks.wakers.get(&task_id).cloned());
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// Awaits a future that another thread may wake.
pub async fn cross_thread<F: Future>(future: F) -> F::Output {
    let mut future = std::pin::pin!(future);
    let mut registration = WakeRegistration::default();
    poll_fn(|context| {
        let waker = registration.waker(context);
        future.as_mut().poll(&mut Context::from_waker(&waker))
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use futures::channel::oneshot;

    use super::*;
    use crate::rt::net::run_test;

    #[test]
    fn a_wake_from_another_thread_reaches_a_sleeping_core_promptly() {
        let latency = run_test(async {
            let mut latency = Duration::MAX;
            for _ in 0..20 {
                let (sender, receiver) = oneshot::channel();
                let (awake, ended) = oneshot::channel();
                crate::rt::spawn(async move {
                    let _ = awake.send(cross_thread(receiver).await);
                });
                let thread = std::thread::spawn(move || {
                    std::thread::sleep(Duration::from_millis(10));
                    sender.send(Instant::now()).expect("the receiver is alive");
                });
                let sent = ended
                    .await
                    .expect("the task ends")
                    .expect("the thread sends its timestamp");
                latency = latency.min(sent.elapsed());
                thread.join().expect("the thread ends");
            }
            latency
        });
        // The wake must not wait for the core's sleep timeout.
        assert!(latency < Duration::from_millis(50), "{latency:?}");
    }
}
