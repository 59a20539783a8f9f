//! The errors of moves, and of the requests to leaders that they make.

use std::fmt;

use crate::base::error::{ErrorCode, Unavailable};
use crate::net::resp::{Error, Failure};
use crate::raft::MembershipChangeError;

const TARGET_FULL_MESSAGE: &str = "the target is out of memory";

pub type MoveResult<T> = Result<T, MoveError>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MoveError {
    /// This group accepts no slots any more.
    TargetRetired(u16),
    TargetFull,
    KeyTooLarge,
    /// The request cannot succeed in the current state.
    Invalid(String),
    /// The same request may succeed later.
    Temporary(String),
    /// This node's own log has refused a step, or its outcome is unknown.
    Unavailable(Unavailable),
}

impl MoveError {
    /// Decodes the error of an internal command or of the RPC `MoveSlots`. Their released formats have only text.
    pub fn from_text(text: &str) -> MoveError {
        let reason = match (text.strip_prefix("ERR "), ErrorCode::split(text)) {
            (Some(reason), _) => reason,
            (None, Some((ErrorCode::TryAgain, reason))) => {
                return MoveError::Temporary(reason.into());
            }
            (None, _) => return MoveError::Temporary(text.into()),
        };
        let retired = || {
            reason
                .strip_prefix("group ")?
                .strip_suffix(" is being retired")?
                .parse()
                .ok()
        };
        match retired() {
            Some(group) => MoveError::TargetRetired(group),
            None if reason == TARGET_FULL_MESSAGE => MoveError::TargetFull,
            None => MoveError::Invalid(reason.into()),
        }
    }

    /// The text without an error code.
    pub fn reason(&self) -> String {
        match self {
            MoveError::TargetRetired(group) => format!("group {group} is being retired"),
            MoveError::TargetFull => TARGET_FULL_MESSAGE.into(),
            MoveError::KeyTooLarge => "a key is too large for one log entry".into(),
            MoveError::Invalid(reason) | MoveError::Temporary(reason) => reason.clone(),
            MoveError::Unavailable(reason) => reason.message().into_owned(),
        }
    }
}

pub fn invalid<T>(reason: impl Into<String>) -> MoveResult<T> {
    Err(MoveError::Invalid(reason.into()))
}

pub fn temporary<T>(reason: impl Into<String>) -> MoveResult<T> {
    Err(MoveError::Temporary(reason.into()))
}

impl From<MoveError> for Failure {
    fn from(error: MoveError) -> Failure {
        match error {
            MoveError::Unavailable(reason) => reason.into(),
            MoveError::Temporary(reason) => ErrorCode::TryAgain.with(reason).into(),
            other => Error::new(format!("ERR {}", other.reason())).into(),
        }
    }
}

impl From<Failure> for MoveError {
    fn from(failure: Failure) -> MoveError {
        match failure {
            Failure::Command(error) => MoveError::from_text(&error.0),
            Failure::Unavailable(reason) => MoveError::Unavailable(reason),
        }
    }
}

impl From<MembershipChangeError> for MoveError {
    fn from(error: MembershipChangeError) -> MoveError {
        match error {
            MembershipChangeError::Invalid(reason) => MoveError::Invalid(reason),
            MembershipChangeError::Timeout(reason) => MoveError::Temporary(reason),
            MembershipChangeError::Unavailable(reason) => MoveError::Unavailable(reason),
        }
    }
}

impl fmt::Display for MoveError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Failure::from(self.clone()).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_keep_their_released_text_and_their_kind() {
        for (error, text) in [
            (MoveError::TargetRetired(7), "ERR group 7 is being retired"),
            (MoveError::TargetFull, "ERR the target is out of memory"),
            (
                MoveError::Invalid("the retired key".into()),
                "ERR the retired key",
            ),
            (MoveError::Temporary("later".into()), "TRYAGAIN later"),
        ] {
            assert_eq!(
                (error.to_string(), MoveError::from_text(text)),
                (text.into(), error)
            );
        }
    }
}
