//! The exit status of a tool, and its *omissions*: data that it could not transfer. The status is 0 only if nothing was
//! omitted, or if `--allow-partial` was given.

use std::collections::BTreeMap;
use std::process::ExitCode;

use super::arguments::Arguments;
use super::output::errln;

/// The flag that makes a tool exit with status 0 despite omissions.
pub const ALLOW_PARTIAL: &str = "--allow-partial";

/// The maximum number of examples printed for each reason for an omission.
const EXAMPLES_MAX: usize = 10;

/// Maximum number of distinct reasons. Error replies may quote a key, so the number would otherwise be unbounded.
const REASONS_MAX: usize = 100;

/// The length to which a key is truncated in messages.
const PRINTED_KEY_BYTES_MAX: usize = 128;

/// Why a tool's exit status is not 0.
#[derive(Debug)]
pub enum Failure {
    /// Status 1: the tool failed, or refused to start.
    Error(String),
    /// Status 3: the tool ran to the end, but left something out.
    Incomplete(String),
    /// Exit with this status. The tool has already printed the reason.
    AlreadyReported(u8),
}

impl Failure {
    pub fn message(&self) -> Option<&str> {
        match self {
            Failure::Error(text) | Failure::Incomplete(text) => Some(text),
            Failure::AlreadyReported(_) => None,
        }
    }

    pub fn status(&self) -> ExitCode {
        match self {
            Failure::Error(_) => ExitCode::FAILURE,
            Failure::Incomplete(_) => ExitCode::from(3),
            Failure::AlreadyReported(status) => ExitCode::from(*status),
        }
    }
}

impl From<String> for Failure {
    fn from(text: String) -> Failure {
        Failure::Error(text)
    }
}

impl From<&str> for Failure {
    fn from(text: &str) -> Failure {
        Failure::Error(text.into())
    }
}

/// The data that a tool has omitted: a count and the first examples for each reason.
#[derive(Debug, Default)]
pub struct Omissions {
    reasons: BTreeMap<String, (u64, Vec<String>)>,
}

impl Omissions {
    /// Records one omission. `example` is called only for the first `EXAMPLES_MAX` omissions with this reason.
    pub fn add(&mut self, reason: &str, example: impl FnOnce() -> String) {
        let is_kept = self.reasons.len() < REASONS_MAX || self.reasons.contains_key(reason);
        let reason = if is_kept { reason } else { "other reasons" };
        let (count, examples) = self.reasons.entry(reason.into()).or_default();
        *count += 1;
        if examples.len() < EXAMPLES_MAX {
            examples.extend(Some(example()).filter(|text| !text.is_empty()));
        }
    }

    /// Records an omission with a count of 1 and no example, unless this reason is already recorded.
    pub fn add_once(&mut self, reason: &str) {
        self.reasons.entry(reason.into()).or_insert((1, Vec::new()));
    }

    pub fn is_empty(&self) -> bool {
        self.reasons.is_empty()
    }

    /// Records a key that is left out.
    pub fn add_key(&mut self, reason: &str, db: u64, key: &[u8]) {
        self.add(reason, || format_key(db, key));
    }

    /// Prints the omissions on standard error.
    pub fn print(&self) {
        for (reason, (count, examples)) in &self.reasons {
            errln!("left out: {count} x {reason}");
            for example in examples {
                errln!("  {example}");
            }
        }
    }

    /// Prints the omissions, and returns the tool's outcome.
    ///
    /// # Errors
    /// [`Failure::Incomplete`] if there are any omissions, unless [`ALLOW_PARTIAL`] was given.
    pub fn finish(&self, arguments: &Arguments) -> Result<(), Failure> {
        self.print();
        let total: u64 = self.reasons.values().map(|(count, _)| count).sum();
        match total == 0 || arguments.has(ALLOW_PARTIAL) {
            true => Ok(()),
            false => Err(Failure::Incomplete(format!(
                "incomplete: {total} left out; {ALLOW_PARTIAL} accepts that"
            ))),
        }
    }
}

/// Formats a key for a message: truncated, with control characters and invalid UTF-8 escaped.
pub fn format_key(db: u64, key: &[u8]) -> String {
    let mut text = String::new();
    for chunk in key[..key.len().min(PRINTED_KEY_BYTES_MAX)].utf8_chunks() {
        for character in chunk.valid().chars() {
            match character.is_control() {
                true => text.extend(character.escape_default()),
                false => text.push(character),
            }
        }
        text.push_str(&chunk.invalid().escape_ascii().to_string());
    }
    let more = if key.len() > PRINTED_KEY_BYTES_MAX {
        "..."
    } else {
        ""
    };
    format!("database {db}: '{text}{more}'")
}
