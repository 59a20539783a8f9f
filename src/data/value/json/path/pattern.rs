//! The regular expressions of filters. Matching takes time in proportion to the subject times the compiled pattern.

use regex_lite::{Regex, RegexBuilder};

use crate::base::limits::JSON_REGEX_BYTES_MAX;

use super::{Budget, PathError};

/// The patterns that one evaluation keeps compiled.
const CACHED_PATTERNS_MAX: usize = 8;

/// A pattern is compiled under each of these size limits until it fits, since the library does not tell its size.
const SIZE_LIMITS: [usize; 4] = [
    JSON_REGEX_BYTES_MAX / 64,
    JSON_REGEX_BYTES_MAX / 16,
    JSON_REGEX_BYTES_MAX / 4,
    JSON_REGEX_BYTES_MAX,
];

/// The bytes of a compiled pattern that cost one step for each byte of a subject.
const COMPILED_BYTES_PER_STEP: usize = 1024;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PatternSyntax {
    /// `=~`, which matches anywhere.
    Redis,
    /// `search()`: an I-Regexp (RFC 9485) that matches anywhere.
    Search,
    /// `match()`: an I-Regexp that matches the whole subject.
    Match,
}

pub(super) struct Pattern {
    regex: Regex,
    steps_per_byte: usize,
}

impl Pattern {
    fn compile(text: &[u8], syntax: PatternSyntax) -> Option<Pattern> {
        let text = str::from_utf8(text).ok()?;
        let text = match syntax {
            PatternSyntax::Redis => text.to_string(),
            PatternSyntax::Search => format!("(?R){text}"),
            PatternSyntax::Match => format!(r"(?R)\A(?:{text})\z"),
        };
        SIZE_LIMITS.into_iter().find_map(|bytes| {
            Some(Pattern {
                regex: RegexBuilder::new(&text).size_limit(bytes).build().ok()?,
                steps_per_byte: bytes / COMPILED_BYTES_PER_STEP,
            })
        })
    }

    pub fn is_match(&self, subject: &[u8], budget: &mut Budget) -> Result<bool, PathError> {
        budget.charge((subject.len() + 1) * self.steps_per_byte)?;
        Ok(str::from_utf8(subject).is_ok_and(|subject| self.regex.is_match(subject)))
    }
}

#[derive(Default)]
pub(super) struct PatternCache(Vec<(Vec<u8>, PatternSyntax, Option<Pattern>)>);

impl PatternCache {
    /// `None` if the pattern is invalid or too large.
    pub fn get(
        &mut self,
        text: &[u8],
        syntax: PatternSyntax,
        budget: &mut Budget,
    ) -> Result<Option<&Pattern>, PathError> {
        budget.charge(text.len() / 16)?;
        let mut cached = self.0.iter();
        let index = match cached.position(|entry| (&entry.0[..], entry.1) == (text, syntax)) {
            Some(index) => index,
            None => {
                budget.charge(32 * text.len())?;
                let pattern = Pattern::compile(text, syntax);
                let steps_per_byte = pattern.as_ref().map(|pattern| pattern.steps_per_byte);
                let compiled_bytes = steps_per_byte.map_or(JSON_REGEX_BYTES_MAX, |steps| {
                    steps * COMPILED_BYTES_PER_STEP
                });
                budget.charge(compiled_bytes / 16)?;
                self.0.truncate(CACHED_PATTERNS_MAX - 1);
                self.0.insert(0, (text.to_vec(), syntax, pattern));
                0
            }
        };
        Ok(self.0[index].2.as_ref())
    }
}
