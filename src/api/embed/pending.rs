//! A future that a thread can also block on.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::future::BoxFuture;

use crate::base::sync::block_on;
use crate::server::inprocess::Error;

/// A result that is not there yet. Await it on any executor, or block with [`wait`](Pending::wait). Nothing happens
/// until it is first polled. The method that returns it describes its errors, and what dropping it does.
#[must_use = "nothing happens until it is awaited, or waited for"]
pub struct Pending<'a, T>(BoxFuture<'a, Result<T, Error>>);

impl<'a, T> Pending<'a, T> {
    pub(super) fn new(future: impl Future<Output = Result<T, Error>> + Send + 'a) -> Self {
        Pending(Box::pin(future))
    }

    /// Blocks until the result is there. Do not call it from async code.
    ///
    /// # Errors
    /// The same as when it is awaited.
    pub fn wait(self) -> Result<T, Error> {
        block_on(self)
    }
}

impl<T> Future for Pending<'_, T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.as_mut().poll(context)
    }
}

impl<T> fmt::Debug for Pending<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").finish_non_exhaustive()
    }
}
