//! The interface between blocking commands and the wait queues.
//!
//! A command can block if its spec has [`Spec::blocking`](super::Spec::blocking) and the `BLOCKING` flag. Its command
//! family (lists, streams and so on) provides:
//! - **a non-blocking handler.** If it finds no data it returns null, which is also the reply in a transaction or
//!   script, and it changes nothing but metadata ([`BlockingSpec::writes_when_empty`]). It validates all arguments,
//!   including the timeout ([`parse_timeout_s`], [`check_timeout_ms`]), before it reads a key.
//! - **a [`BlockingSpec`]**: a request's timeout, the keys that it waits on, and how many waiters a value can serve.
//!
//! A client whose request returned null is blocked, starting at that request's log position (`shard/waiting`). Whenever
//! one of its keys has a value that may satisfy the request, the request is retried, until it returns something other
//! than null. A write is retried through the Raft log; a read is ordered among the log entries, but not logged.
//! Timeouts, `CLIENT UNBLOCK`, `CLIENT LIST`, disconnects and pipelines need no support from the command family.

use crate::command::floats::FloatSyntax;
use crate::data::value::ValueRef;
use crate::net::resp::{Args, Error};

use super::context::Context;

/// How a command's requests block.
#[derive(Debug)]
pub struct BlockingSpec {
    /// A request's timeout in ms; 0 means no limit. `None` if the request does not block (`XREAD` without `BLOCK`).
    /// Called only for requests that the handler accepted.
    pub timeout_ms: fn(Args<'_>) -> Option<u64>,
    /// Checks the arguments without the keys, before a request is divided among slots (`wait_parts.rs`). Takes the time.
    pub validate: fn(Args<'_>, u64) -> Result<(), Error>,
    /// A request waits on its first `key_count` keys.
    pub key_count: usize,
    /// Given a key's value (`None` if deleted) and the name of a wait queue, returns how many of that queue's waiters
    /// the value can unblock at most. Only that many are retried.
    pub max_waiters_to_unblock: fn(Option<ValueRef<'_>>, &[u8]) -> usize,
    /// The name of the queue in which a request waits. Requests that do not compete for the same data use different
    /// queues.
    pub queue_name: fn(Args<'_>) -> Vec<u8>,
    /// Whether a request that finds no data still changes state, and so always goes through the log. Otherwise, when a
    /// client repeats a request that blocked last time, the first attempt may run as a read.
    pub writes_when_empty: bool,
    /// Computes the arguments for retries, without the command name, if the original ones depend on the request's log
    /// position (the id `$` of `XREAD`).
    pub retry_args: Option<RetryArgsFn>,
    /// Additional wake-up conditions for a blocked `XREADGROUP`.
    pub consumer_group_wakeups: Option<ConsumerGroupWakeups>,
}

impl BlockingSpec {
    /// Whether a request has the id `$` or `+` of `XREAD`, which means the end of the stream at the time of the request.
    pub fn has_relative_ids(&self, args: Args<'_>) -> bool {
        self.retry_args.is_some() && args.iter_from(1).any(|arg| matches!(arg, b"$" | b"+"))
    }
}

/// See [`BlockingSpec::retry_args`].
pub type RetryArgsFn = fn(&Context<'_>, Args<'_>) -> Vec<Vec<u8>>;

/// See [`ConsumerGroupWakeups::error`].
pub type QueueErrorFn = fn(Option<ValueRef<'_>>, &[u8], &[u8]) -> Option<Error>;

/// Extra wake-up conditions of a blocked `XREADGROUP`: it is also woken when its consumer group is deleted, and when a
/// pending entry has been idle for long enough.
#[derive(Debug)]
pub struct ConsumerGroupWakeups {
    /// Returns the error, if any, with which to unblock a queue's waiters, given the value, the key and the queue's
    /// name. A waiter whose retry finds no data gets this error, even if the group has been recreated meanwhile.
    pub error: QueueErrorFn,
    /// When to retry a request even if its keys do not change, in Unix ms.
    pub retry_at_ms: fn(&Context<'_>, Args<'_>) -> Option<u64>,
    /// The idle time after which the request claims a pending stream entry; `None` without `CLAIM`.
    pub min_idle_ms: fn(Args<'_>) -> Option<u64>,
    /// A lower bound on the delivery times of a consumer group's pending entries, in Unix ms. Takes the key's value and
    /// the name of the group's wait queue.
    pub pending_since_ms: fn(Option<ValueRef<'_>>, &[u8]) -> Option<u64>,
}

/// Parses a timeout in fractional seconds, and returns it in ms.
///
/// # Errors
/// Redis' errors if the argument is not a number or fails [`check_timeout_ms`].
pub fn parse_timeout_s(argument: &[u8], now_ms: u64, floats: FloatSyntax) -> Result<u64, Error> {
    let text = "ERR timeout is not a float or out of range";
    let ms = floats.double(argument).ok_or(Error::from_static(text))? * 1000.0;
    match ms > i64::MAX as f64 {
        true => Err(TIMEOUT_OUT_OF_RANGE),
        false => check_timeout_ms(ms.ceil() as i64, now_ms),
    }
}

/// Validates a timeout in ms.
///
/// # Errors
/// Redis' errors if the timeout is negative or its deadline overflows.
pub fn check_timeout_ms(ms: i64, now_ms: u64) -> Result<u64, Error> {
    match u64::try_from(ms) {
        Err(_) => Err(Error::from_static("ERR timeout is negative")),
        Ok(ms) if ms > i64::MAX as u64 - now_ms => Err(TIMEOUT_OUT_OF_RANGE),
        Ok(ms) => Ok(ms),
    }
}

const TIMEOUT_OUT_OF_RANGE: Error = Error::from_static("ERR timeout is out of range");
