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

    /// Whether the command is known not to have been executed, so that it may be sent again.
    pub fn is_safe_to_retry(&self) -> bool {
        matches!(self, Error::Unavailable(_) | Error::Stopped(_))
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
