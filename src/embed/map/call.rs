//! One typed call.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::future::BoxFuture;

use crate::config::{Consistency, Durability};
use crate::inprocess::{Call, Error};
use crate::sync::block_on;

/// Levels of a call, where they differ from the node's.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Levels {
    consistency: Option<Consistency>,
    durability: Option<Durability>,
}

impl Levels {
    /// The call, at these levels.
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

/// A question to a [`Map`](super::Map) on its way. A future of any executor, or
/// [waited for](Asked::wait) by a thread. Nothing is sent before it is polled for the first time.
///
/// # Errors
/// Those of a [`Call`], and `WRONGTYPE` where what is stored is not of the map's types.
///
/// # Cancel safety
/// That of a [`Call`].
#[must_use = "nothing happens until it is awaited, or waited for"]
pub struct Asked<T> {
    levels: Levels,
    stage: Stage<T>,
}

type StartFn<T> = Box<dyn FnOnce(Levels) -> BoxFuture<'static, Result<T, Error>> + Send>;

enum Stage<T> {
    New(Option<StartFn<T>>),
    Running(BoxFuture<'static, Result<T, Error>>),
}

impl<T> Asked<T> {
    pub(super) fn new<F>(start: impl FnOnce(Levels) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        Asked {
            levels: Levels::default(),
            stage: Stage::New(Some(Box::new(|levels| Box::pin(start(levels))))),
        }
    }

    /// How fresh what it reads must be.
    pub fn at(mut self, consistency: Consistency) -> Self {
        self.levels.consistency = Some(consistency);
        self
    }

    /// How durable what it writes must be before it is answered.
    pub fn with(mut self, durability: Durability) -> Self {
        self.levels.durability = Some(durability);
        self
    }

    /// Waits for the answer on this thread. Not for threads that run an executor.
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
        let levels = self.levels;
        if let Stage::New(start) = &mut self.stage
            && let Some(start) = start.take()
        {
            self.stage = Stage::Running(start(levels));
        }
        match &mut self.stage {
            Stage::Running(future) => future.as_mut().poll(context),
            Stage::New(_) => unreachable!("it has begun"),
        }
    }
}

impl<T> fmt::Debug for Asked<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Asked")
            .field("levels", &self.levels)
            .finish_non_exhaustive()
    }
}
