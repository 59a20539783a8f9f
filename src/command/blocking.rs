//! Commands that wait for their keys, and how a family of commands uses what does the waiting.
//!
//! A command waits where its table entry says how ([`Spec::waits`](super::Spec::waits), and the flag
//! `BLOCKING`). For that the family gives:
//! - **a handler that does not wait.** It does what can be done now. Where there is nothing it answers null,
//!   which is also the reply in a transaction and in a script, and changes nothing but a mark that it was there
//!   ([`BlockingSpec::writes_when_empty`]). It checks all arguments, the timeout among them ([`parse_timeout_s`], [`check_timeout_ms`]), before it
//!   looks at a key.
//! - **a [`BlockingSpec`]**: for how long a request waits, for which of its keys, and how many waiting
//!   requests a value may serve.
//!
//! The rest follows. A client whose request answered null waits from that place of the log on
//! (`shard/waiting`). Once a key that it waits for has a value that may serve it, the same request runs
//! again, a write through the log and a read at a position of it, until it answers anything but null.
//! Timeouts, `CLIENT UNBLOCK`, `CLIENT LIST`, clients that leave, and pipelines need nothing from the
//! family.

use crate::resp::{Args, Error, parse_double};
use crate::value::ValueRef;

use super::context::Context;

/// How the requests of a command wait.
#[derive(Debug)]
pub struct BlockingSpec {
    /// For how long a request waits, in ms; 0: for ever. `None`: it does not wait (`XREAD` without
    /// `BLOCK`). Asked only of requests that the handler took.
    pub timeout_ms: fn(Args<'_>) -> Option<u64>,
    /// It waits for so many of its keys, from the first one on.
    pub keys: usize,
    /// How many of the requests that wait for a key in one line may come to an end with this value, `None`
    /// where the key is gone: no more are run.
    pub serves: fn(Option<ValueRef<'_>>, &[u8]) -> usize,
    /// The name of the line in which a request waits: those of a family that do not take from each other
    /// have different ones.
    pub queue: fn(Args<'_>) -> Vec<u8>,
    /// Whether a request that finds nothing leaves a mark all the same. Then it always goes through the log;
    /// else one that comes again and again may be a read.
    pub writes_when_empty: bool,
    /// The arguments with which the request runs again, where they are others than it came with: what
    /// they mean at its own place in the log (the id `$` of `XREAD`). The name is left out.
    pub retry_args: Option<RetryArgsFn>,
    /// What else ends the wait of a consumer of a group.
    pub group_reader: Option<GroupReader>,
}

/// See [`BlockingSpec::retry_args`].
pub type RetryArgsFn = fn(&Context<'_>, Args<'_>) -> Vec<Vec<u8>>;

/// See [`GroupReader::error`].
pub type QueueErrorFn = fn(Option<ValueRef<'_>>, &[u8], &[u8]) -> Option<Error>;

/// A consumer's wait also ends when its group is gone, and when a pending entry has been idle for long enough.
#[derive(Debug)]
pub struct GroupReader {
    /// The error for the requests of a line, given the value, the key and the line's name. It is their reply
    /// even if the group is back by the time that they run again and find nothing.
    pub error: QueueErrorFn,
    /// When a request that has found nothing may find something though nobody changes its keys, in Unix ms:
    /// then it runs again.
    pub retry_at_ms: fn(&Context<'_>, Args<'_>) -> Option<u64>,
    /// For how long an entry has to be idle before the request claims it; `None`: it claims nothing.
    pub min_idle_ms: fn(Args<'_>) -> Option<u64>,
    /// No entry of a line's group was delivered before this time, in Unix ms.
    pub pending_since_ms: fn(Option<ValueRef<'_>>, &[u8]) -> Option<u64>,
}

/// A timeout in seconds and parts of them, as ms.
///
/// # Errors
/// As in Redis, where it is no number, or not [`check_timeout_ms`].
pub fn parse_timeout_s(argument: &[u8], now_ms: u64) -> Result<u64, Error> {
    let text = "ERR timeout is not a float or out of range";
    let ms = parse_double(argument).ok_or(Error::fixed(text))? * 1000.0;
    match ms > i64::MAX as f64 {
        true => Err(OUT_OF_RANGE),
        false => check_timeout_ms(ms.ceil() as i64, now_ms),
    }
}

/// A timeout of so many ms.
///
/// # Errors
/// As in Redis, where it is negative or ends past all time.
pub fn check_timeout_ms(ms: i64, now_ms: u64) -> Result<u64, Error> {
    match u64::try_from(ms) {
        Err(_) => Err(Error::fixed("ERR timeout is negative")),
        Ok(ms) if ms > i64::MAX as u64 - now_ms => Err(OUT_OF_RANGE),
        Ok(ms) => Ok(ms),
    }
}

const OUT_OF_RANGE: Error = Error::fixed("ERR timeout is out of range");
