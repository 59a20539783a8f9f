//! The three kinds of failure other than command errors: unavailable (safe to retry), uncertain (may or may not have
//! been applied) and fatal (the node cannot start, or stops acknowledging writes).
//!
//! A command error (`WRONGTYPE ..`) is none of these: it is the deterministic result of applying the command, and is
//! returned as a reply.

use std::fmt;
use std::io;
use std::path::PathBuf;

/// Explains why a voter withholds its vote, and what the operator can do. Error replies, the server log and the tools
/// all use this text.
pub const WITHHELD_VOTE_MESSAGE: &str = "a machine crash may have lost writes acknowledged at low or medium, so the \
    rebooted nodes do not vote until every voter is back. Start the missing voters, or restart the rebooted nodes \
    with --cluster-vote-after-loss yes, which gives up those writes";

/// Why a node that is no longer a member refuses commands.
pub const REMOVED_MESSAGE: &str = "this node was removed from its cluster: connect to a member";

/// Why a quarantined node refuses to serve its data.
pub const DIVERGED_MESSAGE: &str =
    "this node's data differs from the majority's: use another node, and see RAFT DIFF";

/// Why a proposal or a read could not be served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unavailable {
    /// This node knows no leader, or is the leader but reaches no quorum. Nothing was done.
    NoLeader,
    /// Like [`Unavailable::NoLeader`], for the reason that [`WITHHELD_VOTE_MESSAGE`] gives.
    VotesWithheld,
    /// Another node is the leader: retry there. Nothing was done.
    NotLeader {
        /// The leader's node id.
        leader: u64,
        /// The leader's address in the membership.
        address: String,
    },
    /// The node cannot serve the request right now, for the given reason, such as too many proposals in flight. Nothing
    /// was done.
    Busy(&'static str),
    /// Durability `all` was requested, but a voter is unreachable. Nothing was done.
    NoReplicas,
    /// The node is stopping; nothing was done.
    Stopping,
    /// The write may or may not be committed eventually. This is the only outcome that must not be retried blindly.
    Uncertain,
    /// The Raft log can no longer be written, for the given reason. No further write is acknowledged.
    Poisoned(String),
    /// The disk is full, and the log is waiting for free space. Holds the I/O error. Nothing was done.
    DiskFull(String),
    /// The node is still catching up with the writes that it missed. Nothing was done.
    Loading,
    /// The node is a witness, which votes but stores no data. Nothing was done.
    Witness,
    /// The node's data differs from the majority's, so it does not serve it. Nothing was done.
    Diverged,
}

impl Unavailable {
    /// Whether the request certainly had no effect, so that it can be retried later or on another node.
    pub fn had_no_effect(&self) -> bool {
        !matches!(self, Unavailable::Uncertain | Unavailable::Poisoned(_))
    }
}

impl fmt::Display for Unavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unavailable::NoLeader => f.write_str("CLUSTERDOWN no leader is known"),
            Unavailable::VotesWithheld => write!(f, "{}: {WITHHELD_VOTE_MESSAGE}", Unavailable::NoLeader),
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
            Unavailable::Diverged => write!(f, "CLUSTERDOWN {DIVERGED_MESSAGE}"),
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

/// If `text` refuses a command for lack of a leader or a quorum, returns it without its code. The refusals about "this
/// node", such as a witness's, are excluded: waiting does not end them.
pub fn no_quorum_message(text: &str) -> Option<&str> {
    let message = text.strip_prefix("CLUSTERDOWN ")?;
    (!message.starts_with("this node")).then_some(message)
}

/// An error that prevents a node from starting or stops it. Its message says how to fix the problem.
#[derive(Debug)]
pub enum Fatal {
    /// An operating system call on `path` failed. `doing` describes the operation, such as "reading".
    Io {
        doing: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// Data on disk fails its checksum or is out of order. `what` names the file, the record and the byte offset.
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
                f.write_str(os_error_hint(source))
            }
            Fatal::Corrupt { what } => write!(f, "data corruption: {what}"),
            Fatal::Setup(what) => f.write_str(what),
        }
    }
}

/// Finds the OS error in the source chain of `error`, if any.
pub fn find_os_error(error: &(dyn std::error::Error + 'static)) -> Option<io::Error> {
    let mut cause = Some(error);
    while let Some(current) = cause {
        let code = current
            .downcast_ref::<io::Error>()
            .and_then(io::Error::raw_os_error);
        if let Some(code) = code {
            return Some(io::Error::from_raw_os_error(code));
        }
        cause = current.source();
    }
    None
}

/// A hint to append to an OS error's message; empty if there is none.
pub fn os_error_hint(error: &io::Error) -> &'static str {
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
    /// Wraps an I/O error with the operation and the path.
    pub fn io(doing: &'static str, path: impl Into<PathBuf>, source: io::Error) -> Self {
        Fatal::Io {
            doing,
            path: path.into(),
            source,
        }
    }
}
