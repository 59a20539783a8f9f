//! Parsing and formatting of directive values.

use std::time::Duration;

use super::cluster::parse_addresses;
use super::directive::{Directive, ValueKind};
use super::keyspace_events::KeyspaceEvents;
use super::level::{Consistency, Durability};
use super::output_limit::OutputLimits;
use super::words;
use crate::base::duration;
use crate::base::limits::DATABASES;

/// The value of one setting.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Value {
    /// An integer, or a size in bytes.
    Int(i64),
    Flag(bool),
    /// Milliseconds, and the text as it was given.
    Duration(u64, String),
    /// A percentage of the available memory.
    Percent(u8),
    /// One of the directive's keywords.
    Word(&'static str),
    Text(String),
    /// A password that is not UTF-8.
    Bytes(Vec<u8>),
    List(Vec<String>),
    Durability(Durability),
    Consistency(Consistency),
    OutputLimits(OutputLimits),
    KeyspaceEvents(KeyspaceEvents),
}

impl Value {
    /// Formats the value as `CONFIG GET` does.
    pub fn format(&self) -> String {
        match self {
            Value::Int(value) => value.to_string(),
            Value::Flag(value) => yes_no(*value).into(),
            Value::Percent(share) => format!("{share}%"),
            Value::Word(word) => (*word).into(),
            Value::Text(text) | Value::Duration(_, text) => text.clone(),
            Value::Bytes(bytes) => words::to_text(bytes),
            Value::List(items) => items.join(" "),
            Value::Durability(level) => level.to_string(),
            Value::Consistency(level) => level.to_string(),
            Value::OutputLimits(limits) => limits.to_string(),
            Value::KeyspaceEvents(events) => events.to_string(),
        }
    }

    /// Formats the value for the configuration file: one string of arguments per line, without the directive's name.
    /// Most values need one line.
    pub fn config_file_lines(&self, kind: ValueKind) -> Vec<String> {
        match self {
            Value::Int(bytes)
                if matches!(kind, ValueKind::Memory { .. } | ValueKind::MemoryOrPercent) =>
            {
                vec![format_memory(*bytes as u64)]
            }
            Value::Text(text) | Value::Duration(_, text) => vec![words::quote(text)],
            Value::Bytes(bytes) => vec![words::quote(bytes)],
            Value::KeyspaceEvents(events) => vec![words::quote(events.to_string())],
            Value::List(lines) if matches!(kind, ValueKind::Lines) => lines.clone(),
            Value::List(items) if items.is_empty() => vec!["\"\"".into()],
            // Quote twice: the parser splits a single argument of a list directive into words again.
            Value::List(items) if items.len() == 1 => vec![words::quote(words::quote(&items[0]))],
            Value::List(items) => {
                let quoted: Vec<String> = items.iter().map(words::quote).collect();
                vec![quoted.join(" ")]
            }
            Value::OutputLimits(limits) => limits.config_file_lines(),
            other => vec![other.format()],
        }
    }
}

fn yes_no(yes: bool) -> &'static str {
    if yes { "yes" } else { "no" }
}

impl Directive {
    /// Parses the directive's arguments. Directives whose lines accumulate (`user` and `client-output-buffer-limit`)
    /// build on the `current` value.
    ///
    /// # Errors
    /// Returns why the value is invalid, in Redis' words if Redis has a message for it.
    pub(super) fn parse(&self, words: &[String], current: &Value) -> Result<Value, String> {
        match (self.kind, words) {
            (ValueKind::List, words) => Ok(Value::List(
                words
                    .iter()
                    .filter(|word| !word.is_empty())
                    .cloned()
                    .collect(),
            )),
            (ValueKind::Lines, line) => {
                let mut lines = match current {
                    Value::List(lines) => lines.clone(),
                    _ => Vec::new(),
                };
                let line = line.iter().filter(|word| !word.is_empty());
                let line: Vec<String> = line.map(words::quote).collect();
                lines.extend((!line.is_empty()).then(|| line.join(" ")));
                Ok(Value::List(lines))
            }
            (ValueKind::Addresses(count_max), words) => {
                let addresses = parse_addresses(words)?;
                match addresses.len() <= count_max {
                    true => Ok(Value::List(addresses)),
                    false if count_max == 1 => Err("only one address is allowed".into()),
                    false => Err(format!("more than {count_max} addresses")),
                }
            }
            (ValueKind::Databases, words) => parse_databases(words),
            (ValueKind::SavePoints, words) => parse_save_points(words),
            (ValueKind::OutputLimits, words) => match current {
                Value::OutputLimits(limits) => {
                    limits.updated_from_args(words).map(Value::OutputLimits)
                }
                other => Ok(other.clone()),
            },
            (ValueKind::Consistency, words) => Consistency::parse(words)
                .map(Value::Consistency)
                .ok_or_else(|| choices_error(&Consistency::NAMES)),
            (kind, [word]) => parse_single_argument(kind, word),
            _ => Err("wrong number of arguments".into()),
        }
    }
}

/// Parses `host:port`. IPv6 addresses are refused, because not all client libraries can parse them.
pub(super) fn parse_endpoint(word: &str) -> Option<(&str, u16)> {
    let (host, port) = word.split_once(':')?;
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    let port = port.parse().ok().filter(|port| *port != 0)?;
    (!host.is_empty() && host.bytes().all(is_valid)).then_some((host, port))
}

/// Parses database numbers, then sorts and deduplicates them.
fn parse_databases(words: &[String]) -> Result<Value, String> {
    let words = words.iter().flat_map(|word| word.split([' ', ',']));
    let mut numbers = Vec::new();
    for word in words.filter(|word| !word.is_empty()) {
        match word.parse::<usize>() {
            Ok(number) if number < DATABASES => numbers.push(number),
            _ => {
                return Err(format!(
                    "argument must be databases from 0 to {}",
                    DATABASES - 1
                ));
            }
        }
    }
    numbers.sort_unstable();
    numbers.dedup();
    let numbers = numbers.iter().map(ToString::to_string);
    Ok(Value::List(numbers.collect()))
}

fn parse_single_argument(kind: ValueKind, word: &str) -> Result<Value, String> {
    match kind {
        ValueKind::Int { min, max } => {
            let value = word
                .parse()
                .map_err(|_| "argument couldn't be parsed into an integer")?;
            check_range(value, min, max)
        }
        ValueKind::Time { unit, min, max } => check_range(parse_time(word, unit)?, min, max),
        ValueKind::Memory { min, max } => {
            let bytes = parse_memory(word)
                .and_then(|bytes| i64::try_from(bytes).ok())
                .ok_or("argument must be a memory value")?;
            check_range(bytes, min, max)
        }
        ValueKind::MemoryOrPercent => match word.strip_suffix('%') {
            None => parse_single_argument(
                ValueKind::Memory {
                    min: 0,
                    max: i64::MAX,
                },
                word,
            ),
            Some(share) => match share.parse() {
                Ok(share @ 0..=100) => Ok(Value::Percent(share)),
                _ => Err("argument must be a memory or percent value".into()),
            },
        },
        ValueKind::Probability => match word.parse::<f64>() {
            Ok(number) if number > 0.0 && number < 1.0 => Ok(Value::Text(number.to_string())),
            _ => Err("argument must be a number above 0 and below 1".into()),
        },
        ValueKind::Flag => match word.to_ascii_lowercase().as_str() {
            "yes" => Ok(Value::Flag(true)),
            "no" => Ok(Value::Flag(false)),
            _ => Err("argument must be 'yes' or 'no'".into()),
        },
        ValueKind::Word(choices) => choices
            .iter()
            .find(|choice| choice.eq_ignore_ascii_case(word))
            .map(|choice| Value::Word(choice))
            .ok_or_else(|| choices_error(choices)),
        ValueKind::Durability => Durability::parse(word)
            .map(Value::Durability)
            .ok_or_else(|| choices_error(&Durability::NAMES)),
        ValueKind::KeyspaceEvents => word.parse().map(Value::KeyspaceEvents),
        ValueKind::CoreList => match parse_core_list(word) {
            Some(_) => Ok(Value::Text(word.into())),
            None => Err("argument must be a list of CPUs, such as 0-3,8".into()),
        },
        ValueKind::Endpoint if !word.is_empty() && parse_endpoint(word).is_none() => {
            Err("argument must be host:port, with a host name or an IPv4 address".into())
        }
        ValueKind::Duration {
            ms_min,
            default_unit,
        } => match parse_duration_ms(word, default_unit) {
            Some(ms) if ms >= ms_min => Ok(Value::Duration(ms, word.into())),
            Some(_) => Err(format!("argument must be at least {ms_min}ms")),
            None => Err("argument must be a duration with a unit, such as 30s, 12h or 7d".into()),
        },
        ValueKind::Permissions => match u32::from_str_radix(word, 8) {
            Ok(0..=0o777) => Ok(Value::Text(word.into())),
            _ => Err("argument must be an octal value between 0 and 777".into()),
        },
        _ => Ok(Value::Text(word.into())),
    }
}

fn parse_duration_ms(word: &str, default_unit: Option<Duration>) -> Option<u64> {
    duration::parse(word, default_unit)?
        .as_millis()
        .try_into()
        .ok()
}

fn parse_time(word: &str, unit: Duration) -> Result<i64, String> {
    if let Ok(count) = word.parse() {
        return Ok(count);
    }
    let given =
        duration::parse_unambiguous(word).ok_or("argument couldn't be parsed into an integer")?;
    let count = duration::count_of(given, unit).and_then(|count| count.try_into().ok());
    count.ok_or_else(|| {
        format!(
            "argument must be a multiple of {}",
            humantime::format_duration(unit)
        )
    })
}

fn check_range(value: i64, min: i64, max: i64) -> Result<Value, String> {
    if (min..=max).contains(&value) {
        Ok(Value::Int(value))
    } else {
        Err(format!(
            "argument must be between {min} and {max} inclusive"
        ))
    }
}

fn choices_error(choices: &[&str]) -> String {
    format!(
        "argument(s) must be one of the following: {}",
        choices.join(", ")
    )
}

/// Validates the `seconds changes` pairs of `save`.
fn parse_save_points(words: &[String]) -> Result<Value, String> {
    let words: Vec<&String> = words.iter().filter(|word| !word.is_empty()).collect();
    let valid = words
        .chunks(2)
        .all(|pair| pair.len() == 2 && pair.iter().all(|word| word.parse::<u32>().is_ok()));
    if valid {
        let words: Vec<&str> = words.iter().map(|word| word.as_str()).collect();
        Ok(Value::Text(words.join(" ")))
    } else {
        Err("Invalid save parameters".into())
    }
}

/// Parses a size with a case-insensitive unit: none or `b`, `k` `m` `g` (decimal), `kb` `mb` `gb` (binary). Returns
/// `None` if it is invalid or overflows.
pub fn parse_memory(word: &str) -> Option<u64> {
    let digits = word.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = word.split_at(digits);
    let factor: u64 = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" => 1000,
        "kb" => 1 << 10,
        "m" => 1_000_000,
        "mb" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" => 1 << 30,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(factor)
}

/// Formats a size in the largest binary unit that divides it.
pub(super) fn format_memory(bytes: u64) -> String {
    for (shift, unit) in [(30, "gb"), (20, "mb"), (10, "kb")] {
        if bytes != 0 && bytes.trailing_zeros() >= shift {
            return format!("{}{unit}", bytes >> shift);
        }
    }
    bytes.to_string()
}

/// Parses a CPU list such as `0-3,8`, keeping its order. `None` if it is malformed, names a CPU twice, or has a number
/// above 1023 (the limit of the kernel's affinity mask).
pub(super) fn parse_core_list(text: &str) -> Option<Vec<usize>> {
    let mut cores = Vec::new();
    for range in text.split(',').filter(|range| !range.is_empty()) {
        let (low, high) = range.split_once('-').unwrap_or((range, range));
        let (low, high) = (low.trim().parse().ok()?, high.trim().parse().ok()?);
        if low > high || high > 1023usize {
            return None;
        }
        for core in low..=high {
            if cores.contains(&core) {
                return None;
            }
            cores.push(core);
        }
    }
    Some(cores)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_units_parse_and_round_trip() {
        for (text, bytes) in [
            ("0", Some(0)),
            ("100b", Some(100)),
            ("1k", Some(1000)),
            ("1KB", Some(1024)),
            ("64mb", Some(64 << 20)),
            ("1G", Some(1_000_000_000)),
            ("2gb", Some(2 << 30)),
            ("-1", None),
            ("1x", None),
            ("mb", None),
            ("", None),
            ("99999999999gb", None),
        ] {
            assert_eq!(parse_memory(text), bytes, "{text}");
        }
        for bytes in [0, 1, 1000, 1024, 1536, 64 << 20, 3 << 30] {
            assert_eq!(parse_memory(&format_memory(bytes)), Some(bytes));
        }
    }

    #[test]
    fn core_lists_are_parsed_and_validated() {
        assert_eq!(parse_core_list("0-3,8"), Some(vec![0, 1, 2, 3, 8]));
        assert_eq!(parse_core_list("5,1"), Some(vec![5, 1]));
        assert_eq!(parse_core_list(""), Some(vec![]));
        for bad in ["a", "3-1", "1,1", "0-2,2", "1024", "1-"] {
            assert_eq!(parse_core_list(bad), None, "{bad}");
        }
    }
}
