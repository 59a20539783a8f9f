//! The future that `Map` operations return.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;

use crate::base::config::{Consistency, Durability};
use crate::base::sync::block_on;
use crate::server::inprocess::{Call, Error};

/// The options of one map operation.
#[derive(Clone, Default, Debug)]
pub(super) struct Options {
    pub levels: Levels,
    pub once: Option<Once>,
}

/// See [`Asked::once`].
#[derive(Clone, Debug)]
pub(super) struct Once {
    pub key: Vec<u8>,
    pub ttl: Duration,
}

/// Overrides of the node's consistency and durability levels.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub(super) struct Levels {
    consistency: Option<Consistency>,
    durability: Option<Durability>,
}

impl Levels {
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
/// The same as for a [`Call`]: a dropped write is applied whole or not at all, and holds up no other.
#[must_use = "nothing happens until it is awaited, or waited for"]
pub struct Asked<T> {
    options: Options,
    state: OperationState<T>,
}

type StartFn<T> = Box<dyn FnOnce(Options) -> BoxFuture<'static, Result<T, Error>> + Send>;

enum OperationState<T> {
    NotStarted(Option<StartFn<T>>),
    Running(BoxFuture<'static, Result<T, Error>>),
}

impl<T> Asked<T> {
    pub(super) fn new<F>(start: impl FnOnce(Options) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        Asked {
            options: Options::default(),
            state: OperationState::NotStarted(Some(Box::new(|options| Box::pin(start(options))))),
        }
    }

    /// Sets the consistency level of the operation's reads.
    pub fn at(mut self, consistency: Consistency) -> Self {
        self.options.levels.consistency = Some(consistency);
        self
    }

    /// Sets the durability level that the operation's writes must reach before it completes.
    pub fn with(mut self, durability: Durability) -> Self {
        self.options.levels.durability = Some(durability);
        self
    }

    /// Makes a write safe to repeat, as [`Call::once`] does: for `ttl`, the same operation with the same `key` changes
    /// nothing, and returns the first result. A repeated [`Map::update`](super::Map::update) still calls its closure,
    /// but discards the value. `key` is in the map's database. Reads ignore this option.
    pub fn once(mut self, key: impl AsRef<[u8]>, ttl: Duration) -> Self {
        let key = key.as_ref().to_vec();
        self.options.once = Some(Once { key, ttl });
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
        let options = std::mem::take(&mut self.options);
        if let OperationState::NotStarted(start) = &mut self.state
            && let Some(start) = start.take()
        {
            self.state = OperationState::Running(start(options));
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
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}
