//! Error replies that say whether their command has run.
//!
//! An error's text cannot say that, because a script or an application's command may return any text. So inside a node,
//! the first byte of an encoded error is a *tag*:
//!
//! | first byte | the command |
//! |---|---|
//! | `-` | has run, or is invalid; the error is its result |
//! | `R` | was refused, and may be sent again |
//! | `U` | may have run |
//!
//! Invariants
//! - No RESP type starts with `R` or `U`, so no command can return such a reply.
//! - A socket never gets a tag: [`Client`](crate::client::Client) replaces it with `-`.
//! - Only [`Failure::from_text`] infers an outcome from text.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;

use crate::base::error::{ErrorCode, POISONED_MESSAGE, Unavailable};

use super::{Error, Reply, Token, encode_error};

const TAG_REFUSED: u8 = b'R';
const TAG_UNKNOWN: u8 = b'U';

/// An error reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// The command's result. Sending the command again may repeat its effects.
    Command(Error),
    /// The command was refused, or its outcome is unknown.
    Unavailable(Unavailable),
}

impl Failure {
    /// Decodes an error from a released format that has only text: a peer's response, a log entry, or a connection. The
    /// text must not come from a script or an application's command.
    pub fn from_text(text: &str) -> Failure {
        let Some((code, message)) = ErrorCode::split(text) else {
            return Error::new(text).into();
        };
        let is_poisoned = code == ErrorCode::Misconf && message.starts_with(POISONED_MESSAGE);
        Failure::Unavailable(Unavailable::Other {
            code,
            message: message.to_string().into(),
            had_no_effect: code != ErrorCode::Uncertain && !is_poisoned,
        })
    }

    /// Appends the error with its tag.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Failure::Command(error) => encode_error(error, out),
            Failure::Unavailable(reason) => encode_unavailable(reason, out),
        }
    }

    /// The error with its tag, as a whole reply. It must not become an element of an array.
    pub fn into_reply(self) -> Reply<'static> {
        match self {
            Failure::Command(error) => Reply::Error(error),
            Failure::Unavailable(reason) => {
                let mut bytes = Vec::new();
                encode_unavailable(&reason, &mut bytes);
                Reply::Raw(bytes.into())
            }
        }
    }

    /// The error without its tag, for use inside another reply.
    pub fn into_error(self) -> Error {
        match self {
            Failure::Command(error) => error,
            Failure::Unavailable(reason) => Error::new(reason.to_string()),
        }
    }

    /// Whether the outcome of the command is unknown.
    pub fn is_uncertain(&self) -> bool {
        matches!(self, Failure::Unavailable(reason) if !reason.had_no_effect())
    }
}

impl Error {
    /// The refusal that this error of a command stands for, if the runner has not let the command run. No script can
    /// produce it, because its text is a constant of this program.
    #[inline]
    pub fn as_refusal(&self) -> Option<Failure> {
        match self.0 {
            Cow::Borrowed(text) if text.starts_with("LOADING ") => Some(Failure::from_text(text)),
            _ => None,
        }
    }

    /// Appends the error as a command's whole reply.
    pub fn encode_as_reply(&self, out: &mut Vec<u8>) {
        match self.as_refusal() {
            Some(refusal) => refusal.encode(out),
            None => encode_error(self, out),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Command(error)
    }
}

impl From<Unavailable> for Failure {
    fn from(reason: Unavailable) -> Failure {
        Failure::Unavailable(reason)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Command(error) => f.write_str(&error.0),
            Failure::Unavailable(reason) => reason.fmt(f),
        }
    }
}

/// Appends an error with its tag.
pub fn encode_unavailable(reason: &Unavailable, out: &mut Vec<u8>) {
    let start = out.len();
    encode_error(&Error::new(reason.to_string()), out);
    out[start] = match reason.had_no_effect() {
        true => TAG_REFUSED,
        false => TAG_UNKNOWN,
    };
}

/// Whether an encoded reply is a refusal, or reports an unknown outcome.
#[inline]
pub fn is_tagged(reply: &[u8]) -> bool {
    matches!(reply.first(), Some(&(TAG_REFUSED | TAG_UNKNOWN)))
}

/// Decodes the first reply in `bytes`, if it has a tag.
#[inline]
pub fn decode_unavailable(bytes: &[u8]) -> Option<Unavailable> {
    is_tagged(bytes).then(|| decode_tagged(bytes[0] == TAG_REFUSED, &bytes[1..]))
}

#[cold]
fn decode_tagged(had_no_effect: bool, rest: &[u8]) -> Unavailable {
    let line = rest.split(|byte| *byte == b'\r').next();
    let text = String::from_utf8_lossy(line.unwrap_or_default());
    // A later release may have more codes.
    let fallback = match had_no_effect {
        true => ErrorCode::TryAgain,
        false => ErrorCode::Uncertain,
    };
    let (code, message) = ErrorCode::split(&text).unwrap_or((fallback, &text));
    Unavailable::Other {
        code,
        message: message.to_string().into(),
        had_no_effect,
    }
}

/// Separates a command's encoded result from the errors with a tag.
///
/// # Errors
/// The reply has a tag.
pub fn into_result(reply: Bytes) -> Result<Bytes, Unavailable> {
    decode_unavailable(&reply).map_or(Ok(reply), Err)
}

/// Makes the first reply in `bytes` plain RESP, and returns its length; `None` if it is incomplete. The replies of node
/// commands in a transaction can have tags inside the array.
pub fn remove_tags(bytes: &mut [u8]) -> Option<usize> {
    let (mut length, mut missing) = (0, 1usize);
    while missing > 0 {
        if is_tagged(&bytes[length..]) {
            bytes[length] = b'-';
        }
        let mut rest = &bytes[length..];
        missing = (missing - 1).saturating_add(Token::take(&mut rest)?.element_count());
        length = bytes.len() - rest.len();
    }
    Some(length)
}

impl Reply<'_> {
    /// Whether this is an error, with or without a tag.
    #[inline]
    pub(crate) fn is_failure(&self) -> bool {
        match self {
            Reply::Error(_) => true,
            Reply::Raw(bytes) => is_tagged(bytes),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::error::Unavailable::*;

    fn all_reasons() -> Vec<Unavailable> {
        let not_leader = NotLeader {
            leader: 1,
            address: "a".into(),
        };
        vec![
            NoLeader,
            VotesWithheld,
            ClocksDisagree,
            not_leader,
            Busy("now"),
            NoReplicas,
            Stopping,
            Uncertain,
            Poisoned("EIO".into()),
            DiskFull("ENOSPC".into()),
            Loading,
            Witness,
            Diverged,
            Unavailable::moved(7, "a:1"),
            ErrorCode::TryAgain.with("later"),
            ErrorCode::Uncertain.with("lost"),
        ]
    }

    fn encoded(failure: impl Into<Failure>) -> Vec<u8> {
        let mut bytes = Vec::new();
        failure.into().encode(&mut bytes);
        bytes
    }

    #[test]
    fn tags_and_released_text_keep_the_code_and_the_outcome() {
        for reason in all_reasons() {
            let Failure::Unavailable(from_text) = Failure::from_text(&reason.to_string()) else {
                panic!("{reason}");
            };
            let from_tag = decode_unavailable(&encoded(reason.clone())).unwrap();
            for decoded in [from_text, from_tag] {
                assert_eq!(
                    (decoded.to_string(), decoded.code(), decoded.had_no_effect()),
                    (reason.to_string(), reason.code(), reason.had_no_effect())
                );
            }
        }
    }

    #[test]
    fn result_with_the_text_of_a_refusal_is_no_refusal() {
        for reason in all_reasons() {
            let bytes = Bytes::from(encoded(Error::new(reason.to_string())));
            assert_eq!(into_result(bytes.clone()), Ok(bytes));
        }
    }

    #[test]
    fn tags_are_removed_from_one_reply_but_not_from_its_strings() {
        let mut bytes = b"*3\r\n$1\r\nR\r\nRBUSY a\r\nUUNCERTAIN b\r\nRBUSY c\r\n".to_vec();
        let length = remove_tags(&mut bytes).unwrap();
        assert_eq!(
            bytes.split_at(length),
            (
                &b"*3\r\n$1\r\nR\r\n-BUSY a\r\n-UNCERTAIN b\r\n"[..],
                &b"RBUSY c\r\n"[..]
            )
        );
        assert_eq!(remove_tags(&mut b"*2\r\nRBUSY a\r\n".to_vec()), None);
    }
}
