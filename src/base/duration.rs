//! Durations as people type them, in settings and in the tools' options: `90s`, `1.5h`, `1h 30m`, `7d`.

use std::time::Duration;

pub const MICROSECOND: Duration = Duration::from_micros(1);
pub const MILLISECOND: Duration = Duration::from_millis(1);
pub const SECOND: Duration = Duration::from_secs(1);
pub const MINUTE: Duration = Duration::from_secs(60);
pub const DAY: Duration = Duration::from_secs(86_400);

/// A bare number counts in `default_unit`. Without one, the only bare number is 0.
pub fn parse(text: &str, default_unit: Option<Duration>) -> Option<Duration> {
    match (text.parse::<f64>(), default_unit) {
        (Ok(number), Some(unit)) => Duration::try_from_secs_f64(number * unit.as_secs_f64()).ok(),
        _ => humantime::parse_duration(text).ok(),
    }
}

/// `None` if `duration` is not a whole number of `unit`.
pub fn count_of(duration: Duration, unit: Duration) -> Option<u64> {
    let (nanos, unit) = (duration.as_nanos(), unit.as_nanos());
    nanos
        .is_multiple_of(unit)
        .then(|| (nanos / unit).try_into().ok())?
}

/// As [`parse`] without a default unit, but refuses `M`. That means months, and people who type `30M` mean minutes.
pub fn parse_unambiguous(text: &str) -> Option<Duration> {
    let mut units = text.split(|letter: char| !letter.is_alphabetic());
    parse(text, None).filter(|_| !units.any(|unit| unit == "M"))
}

/// An integer, or a duration that is a whole number of `unit`.
pub fn parse_count(text: &str, unit: Duration) -> Option<u64> {
    (text.parse().ok()).or_else(|| count_of(parse_unambiguous(text)?, unit))
}
