//! Spawns openraft's tasks on the current thread's executor.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use super::JoinError;
use crate::rt::Backend;
use crate::rt::executor::{self, Executor};

/// openraft's runtime on the calling task's executor: a glommio executor on the io_uring backend, or this crate's
/// substitute for it on the epoll backend.
///
/// An instance of this type is needed only to run an executor from synchronous code
/// ([`AsyncRuntime::block_on`](openraft::AsyncRuntime::block_on)). Code inside an executor uses only the associated
/// functions.
pub(in crate::raft) struct Glommio(Executor);

impl fmt::Debug for Glommio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Glommio")
    }
}

impl Glommio {
    /// # Panics
    /// If an io_uring instance cannot be created.
    pub(super) fn with_own_executor() -> Self {
        Glommio(Executor::new(Backend::Uring).expect("an executor for a test"))
    }

    pub(super) fn run_to_completion<T>(&mut self, future: impl Future<Output = T>) -> T {
        self.0.run(future)
    }
}

/// Waits for a spawned task's value. Dropping it leaves the task running.
pub(in crate::raft) struct JoinHandle<T>(executor::JoinHandle<Result<T, JoinError>>);

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let value = ready!(Pin::new(&mut self.0).poll(cx));
        Poll::Ready(value.unwrap_or(Err(JoinError::Cancelled)))
    }
}

/// Spawns a task. The future must catch its own panics.
pub(super) fn spawn<T: 'static>(
    future: impl Future<Output = Result<T, JoinError>> + 'static,
) -> JoinHandle<T> {
    JoinHandle(executor::spawn_joinable(future))
}

/// Yields to other tasks if this one has used its time slice.
pub(in crate::raft) async fn yield_if_needed() {
    executor::yield_if_needed().await;
}
