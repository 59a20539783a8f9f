//! Parses time arguments: `EX`, `PXAT`, `EXPIRE` and the like.

use crate::base::limits::EXPIRY_MS_MAX;
use crate::catalog::Feature;
use crate::net::resp::{Error, parse_int};

use super::context::Context;

/// The unit and reference point of a time argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeUnit {
    /// Seconds from now.
    Seconds,
    Milliseconds,
    /// Seconds since the Unix epoch.
    UnixSeconds,
    UnixMilliseconds,
}

impl TimeUnit {
    /// Parses the option `EX`, `PX`, `EXAT` or `PXAT`, as in `SET` and `GETEX`.
    pub fn from_option(option: &[u8]) -> Option<TimeUnit> {
        let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
        if is(b"ex") {
            Some(TimeUnit::Seconds)
        } else if is(b"px") {
            Some(TimeUnit::Milliseconds)
        } else if is(b"exat") {
            Some(TimeUnit::UnixSeconds)
        } else if is(b"pxat") {
            Some(TimeUnit::UnixMilliseconds)
        } else {
            None
        }
    }

    /// Converts `time` to Unix ms, which may be in the past or negative. `None` on overflow.
    pub fn to_unix_ms(self, time: i64, now_ms: u64) -> Option<i64> {
        let time_ms = match self {
            TimeUnit::Seconds | TimeUnit::UnixSeconds => time.checked_mul(1000)?,
            TimeUnit::Milliseconds | TimeUnit::UnixMilliseconds => time,
        };
        match self {
            TimeUnit::Seconds | TimeUnit::Milliseconds => time_ms.checked_add_unsigned(now_ms),
            TimeUnit::UnixSeconds | TimeUnit::UnixMilliseconds => Some(time_ms),
        }
    }
}

/// The condition for replacing an expiry: `NX`, `XX`, `GT` or `LT`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExpiryCondition {
    /// `NX`: the key or field has no expiry.
    Absent,
    /// `XX`: the key or field has an expiry.
    Present,
    /// `GT`: the new expiry is later. Having no expiry counts as an infinite TTL.
    Later,
    /// `LT`: the new expiry is earlier.
    Earlier,
}

impl ExpiryCondition {
    /// Parses the option `NX`, `XX`, `GT` or `LT`.
    pub fn from_option(option: &[u8]) -> Option<ExpiryCondition> {
        let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
        if is(b"nx") {
            Some(ExpiryCondition::Absent)
        } else if is(b"xx") {
            Some(ExpiryCondition::Present)
        } else if is(b"gt") {
            Some(ExpiryCondition::Later)
        } else if is(b"lt") {
            Some(ExpiryCondition::Earlier)
        } else {
            None
        }
    }

    /// Whether the condition allows replacing the current expiry, `before`, with `after`.
    pub fn allows(self, before: Option<u64>, after: i64) -> bool {
        let before = before.map(|before| before as i64);
        match self {
            ExpiryCondition::Absent => before.is_none(),
            ExpiryCondition::Present => before.is_some(),
            ExpiryCondition::Later => before.is_some_and(|before| after > before),
            ExpiryCondition::Earlier => before.is_none_or(|before| after < before),
        }
    }
}

/// Parses a positive time argument of `command` into Unix ms, which may be in the past.
///
/// # Errors
/// Redis' errors if the time is not an integer, is not positive or is too large.
pub(super) fn parse_expiry_ms(
    time: &[u8],
    unit: TimeUnit,
    now_ms: u64,
    command: &str,
) -> Result<u64, Error> {
    let time = parse_int(time).ok_or(Error::NOT_INTEGER)?;
    Some(time)
        .filter(|time| *time > 0)
        .and_then(|time| unit.to_unix_ms(time, now_ms))
        .map(|at_ms| at_ms as u64)
        .ok_or_else(|| invalid_time_error(command))
}

/// A stored expiry as commands report and compare it: clamped to [`EXPIRY_MS_MAX`] from cluster version 2 on. At
/// cluster version 1, `RESTORE` could store a larger expiry, which commands then treated as negative.
pub(super) fn reported_expiry_ms(context: &Context<'_>, at_ms: u64) -> u64 {
    match context.supports(Feature::ClampedExpiry) {
        true => at_ms.min(EXPIRY_MS_MAX),
        false => at_ms,
    }
}

/// Parses the timeout of `WAIT`, `WAITAOF` or `CLIENT PAUSE`, in ms.
///
/// # Errors
/// Redis' errors if the timeout is not an integer, is negative, or its deadline overflows.
pub fn parse_timeout_ms(argument: &[u8], now_ms: u64) -> Result<u64, Error> {
    let text = "ERR timeout is not an integer or out of range";
    super::blocking::check_timeout_ms(parse_int(argument).ok_or(Error::from_static(text))?, now_ms)
}

/// Redis' error for an out-of-range expiry.
pub(super) fn invalid_time_error(command: &str) -> Error {
    Error::new(format!("ERR invalid expire time in '{command}' command"))
}
