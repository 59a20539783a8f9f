//! Patterns of keys and channels. Most are a text with one `*` behind it: those are compared as such.

use crate::glob;

use super::RuleError;

/// A pattern with its text.
#[derive(Debug, Clone)]
pub struct Pattern {
    text: Box<[u8]>,
    form: Form,
}

#[derive(Debug, Clone)]
enum Form {
    /// Nothing in it stands for anything else.
    Literal,
    /// Whatever begins as the text does without its last byte, a `*`.
    Prefix,
    Glob(Box<glob::Pattern>),
}

impl Pattern {
    /// # Errors
    /// [`RuleError::Syntax`] where it has blanks or NUL, or is too long.
    pub fn new(text: &[u8]) -> Result<Pattern, RuleError> {
        if has_blanks(text) {
            return Err(RuleError::Syntax);
        }
        let special = text.iter().position(|byte| b"*?[\\".contains(byte));
        let form = match special {
            None => Form::Literal,
            Some(at) if text[at] == b'*' && at + 1 == text.len() => Form::Prefix,
            Some(_) => {
                let pattern = glob::Pattern::new(text, false).map_err(|_| RuleError::Syntax)?;
                Form::Glob(pattern.into())
            }
        };
        Ok(Pattern {
            text: text.into(),
            form,
        })
    }

    pub fn text(&self) -> &[u8] {
        &self.text
    }

    /// The bytes before the last `*`, where nothing else in the pattern is special.
    #[inline]
    fn prefix(&self) -> &[u8] {
        &self.text[..self.text.len().saturating_sub(1)]
    }

    /// Whether a name matches. One that takes too long to compare does not.
    #[inline]
    pub fn matches(&self, name: &[u8]) -> bool {
        match &self.form {
            Form::Prefix => name.starts_with(self.prefix()),
            Form::Literal => *self.text == *name,
            Form::Glob(pattern) => pattern.matches(name) == Ok(true),
        }
    }

    /// Whether every name that begins so is known to match.
    pub fn covers(&self, prefix: &[u8]) -> bool {
        matches!(self.form, Form::Prefix) && prefix.starts_with(self.prefix())
    }
}

/// Whether a text has blanks or NUL: no name of a user and no pattern has.
pub(super) fn has_blanks(text: &[u8]) -> bool {
    // As C's `isspace`.
    text.iter().any(|byte| matches!(byte, 0 | 9..=13 | b' '))
}
