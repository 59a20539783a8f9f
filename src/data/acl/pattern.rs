//! ACL key and channel patterns, with fast paths for literals and for the common form `prefix*`.

use crate::base::glob;

use super::RuleError;

/// A compiled glob pattern, with its source text.
#[derive(Debug, Clone)]
pub struct Pattern {
    text: Box<[u8]>,
    kind: PatternKind,
}

#[derive(Debug, Clone)]
enum PatternKind {
    /// No special characters.
    Literal,
    /// A literal followed by one `*`.
    Prefix,
    Glob(Box<glob::Pattern>),
}

impl Pattern {
    /// # Errors
    /// [`RuleError::Syntax`] if the pattern contains whitespace or NUL, or is too long.
    pub fn new(text: &[u8]) -> Result<Pattern, RuleError> {
        if has_whitespace_or_nul(text) {
            return Err(RuleError::Syntax);
        }
        let special = text.iter().position(|byte| b"*?[\\".contains(byte));
        let kind = match special {
            None => PatternKind::Literal,
            Some(index) if text[index] == b'*' && index + 1 == text.len() => PatternKind::Prefix,
            Some(_) => {
                let pattern = glob::Pattern::new(text, false).map_err(|_| RuleError::Syntax)?;
                PatternKind::Glob(pattern.into())
            }
        };
        Ok(Pattern {
            text: text.into(),
            kind,
        })
    }

    pub fn text(&self) -> &[u8] {
        &self.text
    }

    /// The literal part of a prefix pattern.
    #[inline]
    fn prefix(&self) -> &[u8] {
        &self.text[..self.text.len().saturating_sub(1)]
    }

    /// Whether `name` matches. If glob matching exceeds its work limit, the result is false.
    #[inline]
    pub fn matches(&self, name: &[u8]) -> bool {
        match &self.kind {
            PatternKind::Prefix => name.starts_with(self.prefix()),
            PatternKind::Literal => *self.text == *name,
            PatternKind::Glob(pattern) => pattern.matches(name) == Ok(true),
        }
    }

    /// Whether every name that starts with `prefix` matches. Conservative: true only for patterns of the form
    /// `literal*`.
    pub fn matches_all_with_prefix(&self, prefix: &[u8]) -> bool {
        matches!(self.kind, PatternKind::Prefix) && prefix.starts_with(self.prefix())
    }
}

/// Whether `text` contains whitespace or NUL, which user names and patterns must not.
pub(super) fn has_whitespace_or_nul(text: &[u8]) -> bool {
    // The bytes of C's `isspace`, and NUL.
    text.iter().any(|byte| matches!(byte, 0 | 9..=13 | b' '))
}
