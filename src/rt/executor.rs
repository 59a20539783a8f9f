//! Task executors and task spawning.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use glommio::{LocalExecutor, LocalExecutorBuilder};
use io_uring::IoUring;

use super::backend::Backend;
use super::ready::{self, CountedTask};
use super::{cpus, local};

/// The size of glommio's registered buffers. They are unused, so this is the minimum.
const GLOMMIO_IO_MEMORY_BYTES: usize = 64 * 1024;

/// The depth of glommio's three io_uring instances, which count as locked memory.
const GLOMMIO_RING_DEPTH: usize = 128;

/// Effectively disables glommio's preemption. If its timer fires between being armed and first checked, glommio treats
/// its ready queue as empty and sleeps. (On a loaded machine this happens in one run of five with an interval of 1 ms,
/// and never with 100 ms or more.) Preemption is not needed: a core's event-loop task always yields or blocks by
/// itself, so glommio never sleeps while that task exists.
const GLOMMIO_PREEMPT_INTERVAL: Duration = Duration::from_secs(3600);

/// The task executor of one thread.
pub struct Executor(Option<LocalExecutor>);

impl Executor {
    /// quorate's own executor (`local.rs`), which needs no kernel resources.
    pub(super) const LOCAL: Executor = Executor(None);

    /// Creates glommio's executor for io_uring, or [`Executor::LOCAL`] for epoll.
    ///
    /// # Errors
    /// When the kernel has no io_uring, forbids it, or memory may not be locked.
    pub fn new(backend: Backend) -> io::Result<Executor> {
        if backend == Backend::Epoll {
            return Ok(Executor::LOCAL);
        }
        // Probe first: glommio panics if it cannot create a ring.
        drop(IoUring::new(2)?);
        // glommio starts a thread for blocking calls.
        let _unpinned = cpus::unpin();
        let made = LocalExecutorBuilder::default()
            .io_memory(GLOMMIO_IO_MEMORY_BYTES)
            .ring_depth(GLOMMIO_RING_DEPTH)
            .preempt_timer(GLOMMIO_PREEMPT_INTERVAL)
            .make()?;
        Ok(Executor(Some(made)))
    }

    /// Runs `future`, and the tasks that it spawns, until `future` completes.
    pub fn run<T>(&self, future: impl Future<Output = T>) -> T {
        ready::on_executor_start();
        // Erase the future's type, so that its code is not compiled once for each executor.
        let future: Pin<&mut dyn Future<Output = T>> = std::pin::pin!(future);
        match &self.0 {
            Some(glommio) => glommio.run(future),
            None => local::run(future),
        }
    }
}

/// Spawns a detached task in the caller's task queue. It runs until it returns or
/// [`cancel_spawned`](super::cancel_spawned) drops it. It may be polled before this function returns, so the caller
/// must hold no borrow that the task needs.
pub fn spawn(future: impl Future<Output = ()> + 'static) {
    #[cfg(not(feature = "sim"))]
    let future = super::detached::make_cancellable(Box::pin(future));
    spawn_uncancellable(future);
}

/// Like [`spawn`], but for a task that must not be dropped while it waits, such as one that owns a descriptor on which
/// a [`file`](super::file) operation is in flight.
pub fn spawn_uncancellable(future: impl Future<Output = ()> + 'static) {
    #[cfg(feature = "sim")]
    return super::sim::spawn(future);
    #[cfg(not(feature = "sim"))]
    drop(spawn_joinable(future));
}

/// Like [`spawn_uncancellable`], but returns a handle for the task's output.
pub fn spawn_joinable<T: 'static>(future: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    spawn_boxed(Box::pin(future))
}

/// Takes a box, so that neither executor's task code is compiled again for each kind of future.
fn spawn_boxed<T: 'static>(future: Pin<Box<dyn Future<Output = T>>>) -> JoinHandle<T> {
    let task = CountedTask::new(future);
    JoinHandle(match local::is_current() {
        true => BackendTask::Local(Some(local::spawn(task).fallible())),
        false => BackendTask::Glommio(glommio::spawn_local(task).detach()),
    })
}

/// A future for a task's output, which is `None` if the executor dropped the task. Dropping the handle leaves the task
/// running.
pub struct JoinHandle<T>(BackendTask<T>);

enum BackendTask<T> {
    Glommio(glommio::task::JoinHandle<T>),
    Local(Option<async_task::FallibleTask<T>>),
}

impl<T> Future for JoinHandle<T> {
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        match &mut self.0 {
            BackendTask::Glommio(task) => Pin::new(task).poll(context),
            BackendTask::Local(Some(task)) => Pin::new(task).poll(context),
            BackendTask::Local(None) => {
                unreachable!("the task is taken only when its handle is dropped")
            }
        }
    }
}

impl<T> Drop for JoinHandle<T> {
    fn drop(&mut self) {
        if let BackendTask::Local(task) = &mut self.0
            && let Some(task) = task.take()
        {
            task.detach();
        }
    }
}

/// Yields if glommio asks for it. quorate's own executor never does.
pub async fn yield_if_needed() {
    if !local::is_current() {
        glommio::yield_if_needed().await;
    }
}

/// Lets every other task that is ready on this executor run once.
pub async fn yield_now() {
    let mut yielded = false;
    poll_fn(|context| {
        if yielded {
            return Poll::Ready(());
        }
        yielded = true;
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Sleeps for `duration`. May overshoot by one event-loop iteration.
pub async fn sleep(duration: Duration) {
    #[cfg(feature = "sim")]
    super::sim::Sleep::new(duration).await;
    #[cfg(not(feature = "sim"))]
    super::timer::Sleep::new(duration).await;
}
