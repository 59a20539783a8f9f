//! The errors of a call (an in-process command), classified by whether a retry is safe.

use std::fmt;

/// The error of a call. Each variant holds the message that a Redis client would see, starting with the error code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Error {
    /// The command's error reply (`WRONGTYPE ..`, `ERR syntax error`), from validating or executing it.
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
            Error::Command(text) => text.starts_with("NOREPLICAS ") || text.starts_with("LOADING "),
            // A write that was in flight during an I/O error may be in the log.
            Error::Unavailable(text) => !text.starts_with("MISCONF the log cannot be written"),
            Error::Uncertain(_) => false,
            Error::Stopped(_) => true,
        }
    }

    /// Classifies an error reply by its code.
    pub(crate) fn from_reply(text: String) -> Error {
        match text.split(' ').next().unwrap_or_default() {
            "CLUSTERDOWN" | "LOADING" | "TRYAGAIN" | "BUSY" | "MOVED" | "MISCONF" => {
                Error::Unavailable(text)
            }
            "UNCERTAIN" => Error::Uncertain(text),
            "SHUTDOWN" => Error::Stopped(text),
            _ => Error::Command(text),
        }
    }

    /// The error for a call that was not dispatched before shutdown.
    pub(crate) fn stopped() -> Error {
        Error::from_reply(crate::base::error::Unavailable::Stopping.to_string())
    }

    /// The error for a call that was in flight when its event-loop thread exited.
    pub(crate) fn stopped_in_flight() -> Error {
        Error::Uncertain("UNCERTAIN the node stopped while the command was in flight".into())
    }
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
    fn a_refusal_is_safe_to_retry_exactly_if_it_had_no_effect() {
        let not_leader = NotLeader {
            leader: 1,
            address: "a".into(),
        };
        let others = [
            NoLeader,
            VotesWithheld,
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
            let error = Error::from_reply(refusal.to_string());
            assert_eq!(error.is_safe_to_retry(), refusal.had_no_effect(), "{error}");
        }
        assert!(!Error::from_reply("ERR syntax error".into()).is_safe_to_retry());
    }
}
