//! The future that `Map` operations return.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::future::BoxFuture;

use crate::base::config::{Consistency, Durability};
use crate::base::sync::block_on;
use crate::server::inprocess::{Call, Error};

/// One map operation's overrides of the node's consistency and durability levels.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct LevelOverrides {
    consistency: Option<Consistency>,
    durability: Option<Durability>,
}

impl LevelOverrides {
    /// Applies the overrides to `call`.
    pub fn apply(self, mut call: Call) -> Call {
        if let Some(level) = self.consistency {
            call = call.at(level);
        }
        if let Some(level) = self.durability {
            call = call.with(level);
        }
        call
    }
}

/// The future of a [`Map`](super::Map) operation. Await it on any executor, or block with [`wait`](Asked::wait).
/// Nothing is sent until it is first polled.
///
/// # Errors
/// The same as for a [`Call`], and `WRONGTYPE` if the stored data does not match the map's types.
///
/// # Cancel safety
/// The same as for a [`Call`].
#[must_use = "nothing happens until it is awaited, or waited for"]
pub struct Asked<T> {
    overrides: LevelOverrides,
    state: OperationState<T>,
}

type StartFn<T> = Box<dyn FnOnce(LevelOverrides) -> BoxFuture<'static, Result<T, Error>> + Send>;

enum OperationState<T> {
    NotStarted(Option<StartFn<T>>),
    Running(BoxFuture<'static, Result<T, Error>>),
}

impl<T> Asked<T> {
    pub(super) fn new<F>(start: impl FnOnce(LevelOverrides) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        Asked {
            overrides: LevelOverrides::default(),
            state: OperationState::NotStarted(Some(Box::new(|overrides| {
                Box::pin(start(overrides))
            }))),
        }
    }

    /// Sets the consistency level of the operation's reads.
    pub fn at(mut self, consistency: Consistency) -> Self {
        self.overrides.consistency = Some(consistency);
        self
    }

    /// Sets the durability level that the operation's writes must reach before it completes.
    pub fn with(mut self, durability: Durability) -> Self {
        self.overrides.durability = Some(durability);
        self
    }

    /// Blocks until the operation completes. Do not call it from async code.
    ///
    /// # Errors
    /// See [`Asked`].
    pub fn wait(self) -> Result<T, Error> {
        block_on(self)
    }
}

impl<T> Future for Asked<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let overrides = self.overrides;
        if let OperationState::NotStarted(start) = &mut self.state
            && let Some(start) = start.take()
        {
            self.state = OperationState::Running(start(overrides));
        }
        match &mut self.state {
            OperationState::Running(future) => future.as_mut().poll(context),
            OperationState::NotStarted(_) => unreachable!("the call has started"),
        }
    }
}

impl<T> fmt::Debug for Asked<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Asked")
            .field("levels", &self.overrides)
            .finish_non_exhaustive()
    }
}
