//! Parses a time as people type it or copy it from a log. Anything that could mean two instants is refused.

use chrono::{DateTime, FixedOffset, NaiveDate, NaiveDateTime, NaiveTime, Utc};
use jiff::Timestamp;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};

use crate::base::duration;

const DATE_FORMATS: [&str; 8] = [
    "%Y-%m-%d",
    "%Y/%m/%d",
    "%Y%m%d",
    "%d %B %Y",
    "%B %d %Y",
    "%A %d %B %Y",
    "%A %B %d %Y",
    "%d.%m.%Y",
];
const TIME_FORMATS: [&str; 5] = [
    "%H:%M:%S%.f",
    "%H:%M",
    "%H%M%S",
    "%I:%M:%S%.f %p",
    "%I:%M %p",
];

/// The outputs of `date`, whose zone is taken out first.
const YEAR_LAST_FORMATS: [&str; 2] = ["%A %B %d %H:%M:%S %Y", "%A %B %d %I:%M:%S %p %Y"];

/// Earlier times are mistakes, such as a year of two digits.
const YEAR_2001_MS: i64 = 978_307_200_000;

const INVALID_ERROR: &str = "not a valid time";
const NO_ZONE_ERROR: &str =
    "it is ambiguous without a zone; add UTC, an offset such as +01:00, or local";

/// Returns Unix ms.
pub fn parse(text: &str, now_ms: u64) -> Result<u64, &'static str> {
    let text = Vec::from_iter(text.split_whitespace()).join(" ");
    let lower = text
        .to_lowercase()
        .replace(", ", " ")
        .replace(',', ".")
        .replace('\u{2212}', "-");
    let now = DateTime::from_timestamp_millis(now_ms as i64).ok_or(INVALID_ERROR)?;
    let time_ms = if lower == "now" {
        now_ms as i64
    } else if let Some(span) = lower.strip_suffix(" ago").or(lower.strip_prefix('-')) {
        if has_thousands_separator(&text) {
            return Err("it is ambiguous; write the number without a comma");
        }
        let span = duration::parse(span, None).ok_or("expected a span such as '90 seconds ago'")?;
        now_ms as i64 - i64::try_from(span.as_millis()).map_err(|_| INVALID_ERROR)?
    } else if let Some(time_ms) = parse_unix_time(lower.trim_start_matches('@')) {
        time_ms
    } else {
        parse_calendar_time(&lower, now)?
    };
    if time_ms < YEAR_2001_MS {
        Err("it is ambiguous, or too early; write the date as YYYY-MM-DD")
    } else {
        Ok(time_ms as u64)
    }
}

/// Whether a comma may group thousands, as in `1,200`. In `1,5` it can only be a decimal comma.
fn has_thousands_separator(text: &str) -> bool {
    let mut after_commas = text.split(',').skip(1);
    after_commas.any(|rest| rest.bytes().take_while(u8::is_ascii_digit).count() == 3)
}

/// The zone of `TZ`, or else the machine's. chrono would silently replace one that it does not know.
fn local_zone() -> Result<TimeZone, &'static str> {
    let is_set = std::env::var_os("TZ").is_some();
    match TimeZone::try_system() {
        Ok(zone) if !zone.is_unknown() => Ok(zone),
        _ if is_set => {
            Err("TZ names no zone that this machine knows; correct it, or give an offset")
        }
        // Without /etc/localtime, as in many containers, the machine's clock shows UTC.
        _ => Ok(TimeZone::UTC),
    }
}

/// The number of digits gives the unit.
fn parse_unix_time(text: &str) -> Option<i64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = format!("{whole}{fraction}000");
    let is_valid = matches!(whole.len(), 10 | 13 | 16 | 19)
        && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_valid.then(|| digits[..13].parse().ok())?
}

fn parse_calendar_time(text: &str, now: DateTime<Utc>) -> Result<i64, &'static str> {
    if let Some(rest) = text.strip_suffix(" local") {
        return in_zone(rest, &local_zone()?, now);
    }
    let text = text.replace("gmt", "utc");
    // The offset wins in `UTC+2`, and in `+0000 UTC` as Go prints it.
    let without_utc = text.replace(" utc", "").replace("utc", "");
    let offset = without_utc
        .rfind(['+', '-'])
        .map(|at| without_utc.split_at(at));
    if let Some((rest, offset)) = offset.filter(|(rest, _)| rest.contains([':', 't']))
        && let Some(offset) = parse_offset(offset)
    {
        return in_zone(rest, &offset, now);
    }
    if let Some(rest) = text
        .strip_suffix('z')
        .or((without_utc != text).then_some(&without_utc))
    {
        return in_zone(rest, &TimeZone::UTC, now);
    }
    let is_valid = |rest| parse_without_zone(rest, now.date_naive()).is_ok();
    match text.rsplit_once(' ') {
        _ if is_valid(&text) => Err(NO_ZONE_ERROR),
        Some((rest, _)) if is_valid(rest) => {
            Err("names of zones are ambiguous; use UTC, an offset such as +01:00, or local")
        }
        _ => parse_without_zone(&text, now.date_naive()).and(Err(INVALID_ERROR)),
    }
}

fn parse_offset(text: &str) -> Option<TimeZone> {
    let (sign, digits) = (&text[..1], text[1..].replace(':', ""));
    let padded = match digits.len() {
        1 | 2 => format!("{sign}{digits:0>2}00"),
        3 | 4 => format!("{sign}{digits:0>4}"),
        _ => return None,
    };
    let seconds = padded.parse::<FixedOffset>().ok()?.local_minus_utc();
    Some(Offset::from_seconds(seconds).ok()?.to_time_zone())
}

fn in_zone(text: &str, zone: &TimeZone, now: DateTime<Utc>) -> Result<i64, &'static str> {
    let timestamp = |ms| Timestamp::from_millisecond(ms).map_err(|_| INVALID_ERROR);
    let offset_now = zone.to_offset(timestamp(now.timestamp_millis())?);
    let today = (now + chrono::Duration::seconds(offset_now.seconds().into())).date_naive();
    let wall_ms = parse_without_zone(text.trim(), today)?
        .and_utc()
        .timestamp_millis();
    match zone
        .to_ambiguous_timestamp(Offset::UTC.to_datetime(timestamp(wall_ms)?))
        .offset()
    {
        AmbiguousOffset::Unambiguous { offset } => Ok(wall_ms - i64::from(offset.seconds()) * 1000),
        AmbiguousOffset::Fold { .. } => {
            Err("it is ambiguous: this zone's clocks showed it twice; give an offset")
        }
        AmbiguousOffset::Gap { .. } => Err("this zone's clocks skipped it"),
    }
}

fn parse_without_zone(text: &str, today: NaiveDate) -> Result<NaiveDateTime, &'static str> {
    let date = |text: &str| match text {
        "today" => Some(today),
        "yesterday" => today.pred_opt(),
        _ => DATE_FORMATS
            .iter()
            .find_map(|format| NaiveDate::parse_from_str(text, format).ok()),
    };
    let time = |text: &str| {
        TIME_FORMATS
            .iter()
            .find_map(|format| NaiveTime::parse_from_str(text, format).ok())
    };
    let mut separators = text.match_indices([' ', 't', '_']);
    let found =
        separators.find_map(|(at, _)| Some(date(&text[..at])?.and_time(time(&text[at + 1..])?)));
    match found.or_else(|| {
        YEAR_LAST_FORMATS
            .iter()
            .find_map(|format| NaiveDateTime::parse_from_str(text, format).ok())
    }) {
        Some(found) => Ok(found),
        None if date(text).is_some() => Err("it is ambiguous without a time of day"),
        None if time(text).is_some() => Err("it is ambiguous without a date; add one, or today"),
        None if text.matches('/').count() == 2 => {
            Err("it is ambiguous; write the date as YYYY-MM-DD")
        }
        None => Err(INVALID_ERROR),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2027-01-05T14:03:00Z, and ninety minutes later.
    const TIME_MS: u64 = 1_799_157_780_000;
    const NOW_MS: u64 = TIME_MS + 90 * 60_000;

    #[test]
    fn common_spellings_give_the_same_time() {
        let spellings = "2027-01-05T14:03:00Z|2027-01-05t14:03z| 2027-01-05  14:03 UTC |2027-01-05\u{a0}14:03:00 GMT|\
            2027-01-05T15:03:00+01:00|2027-01-05 09:03 -0500|2027-01-05 09:03\u{2212}05|2027-01-05 19:33 UTC+5:30|\
            2027-1-5 16:03 GMT+2|2027-01-05 14:03:00 +0000 UTC|20270105T140300Z|2027/01/05 14:03 UTC|\
            Tue, 05 Jan 2027 14:03:00 GMT|Tue Jan  5 14:03:00 UTC 2027|Tue Jan  5 02:03:00 PM UTC 2027|\
            5 January 2027 14:03 UTC|Jan 5, 2027, 2:03 PM UTC|05.01.2027 15:03 +01|today 14:03 UTC|\
            yesterday 23:03 +09:00|1799157780|@1799157780|1799157780000|1799157780000999|90 minutes ago|1h 30m ago|1,5 hours ago|-90m";
        for text in spellings.split('|') {
            assert_eq!(parse(text, NOW_MS), Ok(TIME_MS), "{text}");
        }
        for text in [
            "2027-01-05T14:03:00.25Z",
            "2027-01-05 14:03:00,250999 UTC",
            "1799157780.25",
        ] {
            assert_eq!(parse(text, NOW_MS), Ok(TIME_MS + 250), "{text}");
        }
    }

    #[test]
    fn ambiguous_and_invalid_times_are_refused() {
        let ambiguous = "2027-01-05 14:03|2027-01-05T14:03:00|2027-01-05|2027-01-05 UTC|14:03|14:03 UTC|yesterday|\
            01/05/2027 14:03 UTC|27-01-05 14:03 UTC|2027-01-05 14:03 CST|20270105|1,200 seconds ago|-1,200s";
        for text in ambiguous.split('|') {
            assert!(
                parse(text, NOW_MS).unwrap_err().contains("ambiguous"),
                "{text}"
            );
        }
        for text in "|soon|81234|2027-02-30 14:03Z|2027-01-05 25:00Z|2027-01-05 14:03+ü|5 ago|999999999y ago".split('|') {
            assert!(parse(text, NOW_MS).is_err(), "{text}");
        }
    }
}
