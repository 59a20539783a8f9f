//! Wakes tasks from other threads.
//!
//! glommio delivers cross-thread wakes through its reactor, which never runs on a core that sleeps in our ring. So the
//! other thread only queues a task id and rings the core's doorbell, and the core's main task wakes the task.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use super::park::Doorbell;
use super::ring::Ring;

#[derive(Default)]
struct Tasks {
    waiting: BTreeMap<u64, Waker>,
    next_number: u64,
}

thread_local! {
    static TASKS: RefCell<Tasks> = RefCell::default();
}

/// The waker that another thread holds.
struct RemoteWaker {
    number: u64,
    doorbell: Doorbell,
}

impl Wake for RemoteWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.doorbell.wake_task(self.number);
    }
}

/// A task's registration for cross-thread wakes. The task owns it.
#[derive(Default)]
pub struct WakeRegistration(Option<(u64, Waker)>);

impl WakeRegistration {
    /// Returns a waker with which another thread can wake the task of `context`. Every call returns the same waker.
    pub fn waker(&mut self, context: &Context<'_>) -> Waker {
        let Some(ring) = Ring::current() else {
            // Without a ring, the executor handles cross-thread wakes itself.
            return context.waker().clone();
        };
        let (number, waker) = self.0.get_or_insert_with(|| {
            let number = TASKS.with_borrow_mut(|tasks| {
                tasks.next_number += 1;
                tasks.next_number
            });
            let doorbell = ring.doorbell().clone();
            (
                number,
                Waker::from(Arc::new(RemoteWaker { number, doorbell })),
            )
        });
        let task = context.waker().clone();
        let before = TASKS.with_borrow_mut(|tasks| tasks.waiting.insert(*number, task));
        drop(before);
        waker.clone()
    }
}

impl Drop for WakeRegistration {
    fn drop(&mut self) {
        if let Some((number, _)) = self.0.take() {
            // The thread-local may already be destroyed during thread exit.
            let removed = TASKS.try_with(|tasks| tasks.borrow_mut().waiting.remove(&number));
            drop(removed);
        }
    }
}

/// Wakes the tasks for which other threads have queued a wake.
pub(super) fn wake_queued(doorbell: &Doorbell) {
    for number in doorbell.take_task_wakes() {
        let waker = TASKS.with_borrow(|tasks| tasks.waiting.get(&number).cloned());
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
    fn a_thread_wakes_a_core_that_sleeps() {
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
                    sender.send(Instant::now()).expect("somebody waits");
                });
                let sent = ended.await.expect("the task ends").expect("it was sent");
                latency = latency.min(sent.elapsed());
                thread.join().expect("the thread ends");
            }
            latency
        });
        // The wake must not wait for the core's sleep timeout.
        assert!(latency < Duration::from_millis(50), "{latency:?}");
    }
}
