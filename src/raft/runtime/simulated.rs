//! Spawns openraft's tasks in the deterministic simulator (feature `sim`). Replaces `tasks.rs` there.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::channel::oneshot;

use crate::rt;

use super::JoinError;

/// openraft's runtime in a simulation. It does not use glommio, but has the same name as the type in `tasks.rs` that it
/// replaces.
#[derive(Debug)]
pub(in crate::raft) struct Glommio;

impl Glommio {
    pub(super) fn with_own_executor() -> Self {
        Glommio
    }

    /// Blocks on `future`, which must not depend on other tasks.
    pub(super) fn run_to_completion<T>(&mut self, future: impl Future<Output = T>) -> T {
        crate::base::sync::block_on(future)
    }
}

/// Waits for a spawned task's value. Dropping it leaves the task running.
pub(in crate::raft) struct JoinHandle<T>(oneshot::Receiver<Result<T, JoinError>>);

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
    let (sender, receiver) = oneshot::channel();
    rt::spawn(async move {
        // The handle may have been dropped.
        let _ = sender.send(future.await);
    });
    JoinHandle(receiver)
}

/// Yields to other tasks.
pub(in crate::raft) async fn yield_if_needed() {
    rt::yield_now().await;
}
