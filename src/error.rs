//! The three kinds of failure that are not a command's own reply: unavailable (safe to retry),
//! uncertain (may or may not have happened), fatal (the node stops acknowledging).
//!
//! A command's own error (`WRONGTYPE ..`) is none of these: it is the deterministic, applied
//! result and travels as a reply.

use std::fmt;
use std::io;
use std::path::PathBuf;

/// Why a voter withholds its vote, and what to do. Errors, the log and the tools all use this text.
pub const WITHHELD_VOTE: &str = "a machine crash may have lost writes acknowledged at low or medium, so the \
    rebooted nodes do not vote until every voter is back. Start the missing voters, or restart the rebooted nodes \
    with --cluster-vote-after-loss yes, which gives up those writes";

/// Why a proposal or a read could not be served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unavailable {
    /// This node does not lead and knows no leader, or leads and reaches no quorum. Nothing was
    /// done.
    NoLeader,
    /// As [`Unavailable::NoLeader`], for the reason [`WITHHELD_VOTE`].
    VotesWithheld,
    /// Another node leads: ask that one. Nothing was done.
    NotLeader {
        /// The leader's node id.
        leader: u64,
        /// Where clients and peers reach it, as the membership has it.
        address: String,
    },
    /// Too much is in flight; nothing was done.
    Busy(&'static str),
    /// Every voter was to have the write on its disk, and one cannot be reached. Nothing was done.
    NoReplicas,
    /// The node is stopping; nothing was done.
    Stopping,
    /// The entry may or may not come to be committed: the one outcome that must not be retried
    /// blindly.
    Uncertain,
    /// The log can no longer be written (text says why). Nothing is acknowledged from here on.
    Poisoned(String),
    /// The disk is full, and the log waits for room (text says what the disk says). Nothing was done.
    DiskFull(String),
    /// The node has not caught up with what was written while it was away. Nothing was done.
    Loading,
    /// The node is a witness. Nothing was done.
    Witness,
}

impl Unavailable {
    /// Whether nothing was done, for certain, and another node or a later time may take it.
    pub fn is_refusal(&self) -> bool {
        !matches!(self, Unavailable::Uncertain | Unavailable::Poisoned(_))
    }
}

impl fmt::Display for Unavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unavailable::NoLeader => f.write_str("CLUSTERDOWN no leader is known"),
            Unavailable::VotesWithheld => write!(f, "{}: {WITHHELD_VOTE}", Unavailable::NoLeader),
            Unavailable::NotLeader { leader, address } => {
                write!(
                    f,
                    "CLUSTERDOWN not the leader: the leader is node {leader} at {address}"
                )
            }
            Unavailable::Busy(what) => write!(f, "BUSY {what}"),
            Unavailable::NoReplicas => f.write_str(
                "NOREPLICAS a voter is unreachable and durability 'all' requires every voter; nothing was written",
            ),
            Unavailable::Stopping => f.write_str("SHUTDOWN the node is stopping"),
            Unavailable::DiskFull(reason) => write!(
                f,
                "MISCONF disk full on this node; it resumes when space is available: {reason}"
            ),
            Unavailable::Loading => f.write_str("LOADING Redis is loading the dataset in memory"),
            Unavailable::Witness => {
                f.write_str("CLUSTERDOWN this node is a witness and stores no data")
            }
            Unavailable::Uncertain => {
                f.write_str("UNCERTAIN the write may or may not have been applied")
            }
            Unavailable::Poisoned(reason) => {
                write!(
                    f,
                    "MISCONF the log cannot be written, writes are refused: {reason}"
                )
            }
        }
    }
}

/// An error that keeps a node from starting or makes it stop. Its text says what to do.
#[derive(Debug)]
pub enum Fatal {
    /// An operating system call on `path` failed while `doing`.
    Io {
        doing: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// What lies on disk contradicts its checksums or its order. `what` names the file, the
    /// record and the byte offset.
    Corrupt { what: String },
    /// A setting or the environment makes a start impossible; the text says what to change.
    Setup(String),
}

impl fmt::Display for Fatal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fatal::Io {
                doing,
                path,
                source,
            } => {
                write!(f, "{doing} {}: {source}", path.display())?;
                f.write_str(advice(source))
            }
            Fatal::Corrupt { what } => write!(f, "data corruption: {what}"),
            Fatal::Setup(what) => f.write_str(what),
        }
    }
}

/// The operating system's own error behind `error`, where there is one.
pub fn system_error(error: &(dyn std::error::Error + 'static)) -> Option<io::Error> {
    let mut cause = Some(error);
    while let Some(one) = cause {
        let code = one
            .downcast_ref::<io::Error>()
            .and_then(io::Error::raw_os_error);
        if let Some(code) = code {
            return Some(io::Error::from_raw_os_error(code));
        }
        cause = one.source();
    }
    None
}

/// What to do about an error of the operating system, behind its text; empty where that is all
/// there is to say.
pub fn advice(error: &io::Error) -> &'static str {
    match error.raw_os_error() {
        Some(libc::EMFILE | libc::ENFILE) => ": too few file descriptors, raise ulimit -n",
        Some(libc::ENOSPC | libc::EDQUOT) => ": the disk is full, free some space",
        Some(libc::EACCES | libc::EPERM | libc::EROFS) => {
            ": it must be writable by the user that runs quorate"
        }
        _ => "",
    }
}

impl std::error::Error for Fatal {}

impl Fatal {
    /// Wraps an I/O error with what was being done to which file.
    pub fn io(doing: &'static str, path: impl Into<PathBuf>, source: io::Error) -> Self {
        Fatal::Io {
            doing,
            path: path.into(),
            source,
        }
    }
}
