//! The errors of a call (an in-process command), classified by whether a retry is safe.

use std::fmt;

use crate::base::error::{ErrorCode, Unavailable};

/// The error of a call. Each variant holds the message that a Redis client would see, starting with the error code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Error {
    /// The command's error reply (`WRONGTYPE ..`, `ERR syntax error`), from validating or executing it. An error that a
    /// script returns is of this kind, whatever its code.
    Command(String),
    /// The command was not executed: there is no leader or quorum, or too many requests are in flight. Safe to retry.
    Unavailable(String),
    /// The command may or may not have been executed, and may still be executed later. Do not retry it blindly. Also
    /// returned for reads that were in flight when the node stopped.
    Uncertain(String),
    /// The command was not executed: the node has stopped or failed, and serves no more calls.
    Stopped(String),
}

impl Error {
    /// The message, starting with the error code.
    pub fn text(&self) -> &str {
        match self {
            Error::Command(text)
            | Error::Unavailable(text)
            | Error::Uncertain(text)
            | Error::Stopped(text) => text,
        }
    }

    /// Whether the command is known not to have been executed, because of the node's state, so that it may be sent again.
    pub fn is_safe_to_retry(&self) -> bool {
        match self {
            Error::Command(text) => is_no_replicas(text),
            Error::Unavailable(_) | Error::Stopped(_) => true,
            Error::Uncertain(_) => false,
        }
    }

    /// The error for a refusal or an unknown outcome.
    pub(crate) fn from_unavailable(reason: &Unavailable) -> Error {
        let text = reason.to_string();
        match reason.code() {
            _ if !reason.had_no_effect() => Error::Uncertain(text),
            ErrorCode::Shutdown => Error::Stopped(text),
            // Applications match this refusal as a `Command`.
            ErrorCode::NoReplicas => Error::Command(text),
            _ => Error::Unavailable(text),
        }
    }

    /// The error that a command has returned as its result.
    pub(crate) fn from_result(text: String) -> Error {
        match is_no_replicas(&text) {
            // As a `Command`, a script's copy of this text would count as safe to retry.
            true => Error::Uncertain(text),
            false => Error::Command(text),
        }
    }

    /// The error for the calls of a transaction after one of them was dropped.
    pub(crate) fn transaction_cancelled() -> Error {
        let text = "EXECABORT the transaction was discarded, because one of its calls was dropped: send DISCARD, or \
                    start it again";
        Error::Command(text.into())
    }

    pub(crate) fn killed() -> Error {
        Error::Command("ERR the session was ended by CLIENT KILL".into())
    }

    /// The error for a call that was not dispatched before shutdown.
    pub(crate) fn stopped() -> Error {
        Error::from_unavailable(&Unavailable::Stopping)
    }

    /// The error for a call whose reply does not fit in its memory budget.
    pub(crate) fn reply_discarded() -> Error {
        let text = "the command ran, but its reply exceeds the free HTTP buffer memory";
        Error::from_unavailable(&ErrorCode::Uncertain.with(text))
    }

    /// The error for a command that comes after too many bytes of replies.
    pub(crate) fn after_large_replies() -> Error {
        let text = "ERR not executed: the replies to the preceding commands are too large";
        Error::Command(text.into())
    }

    /// The error for a call whose encoded reply cannot be parsed.
    pub(crate) fn unreadable_reply(bytes: &[u8]) -> Error {
        let preview = bytes[..bytes.len().min(64)].escape_ascii();
        let reason = ErrorCode::Uncertain.with(format!("an unreadable reply: {preview}"));
        Error::from_unavailable(&reason)
    }

    /// The error for a call that was in flight when its event-loop thread exited.
    pub(crate) fn stopped_in_flight() -> Error {
        let reason = ErrorCode::Uncertain.with("the node stopped while the command was in flight");
        Error::from_unavailable(&reason)
    }
}

/// Whether `text` is that of the only refusal that is an [`Error::Command`].
fn is_no_replicas(text: &str) -> bool {
    ErrorCode::split(text) == Some((ErrorCode::NoReplicas, &Unavailable::NoReplicas.message()))
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

impl std::error::Error for Error {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::error::Unavailable::*;

    #[test]
    fn a_refusal_is_safe_to_retry_exactly_if_it_had_no_effect_and_a_result_never() {
        let not_leader = NotLeader {
            leader: 1,
            address: "a".into(),
        };
        let others = [
            NoLeader,
            VotesWithheld,
            ClocksDisagree,
            Busy("now"),
            NoReplicas,
            Stopping,
            Uncertain,
            Loading,
            Witness,
        ];
        for refusal in others.into_iter().chain([
            not_leader,
            Poisoned("EIO".into()),
            DiskFull("ENOSPC".into()),
        ]) {
            assert!(!Error::from_result(refusal.to_string()).is_safe_to_retry());
            let error = Error::from_unavailable(&refusal);
            assert_eq!(error.is_safe_to_retry(), refusal.had_no_effect(), "{error}");
        }
        assert!(!Error::from_result("ERR syntax error".into()).is_safe_to_retry());
    }
}
