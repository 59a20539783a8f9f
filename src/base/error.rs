//! The three kinds of failure other than command errors: unavailable (safe to retry), uncertain (may or may not have
//! been applied) and fatal (the node cannot start, or stops acknowledging writes).
//!
//! A command error (`WRONGTYPE ..`) is none of these: it is the deterministic result of applying the command, and is
//! returned as a reply.

use std::borrow::Cow;
use std::path::PathBuf;
use std::{fmt, io};

/// Explains why a voter withholds its vote, and what the operator can do. Error replies, the server log and the tools
/// all use this text.
pub const WITHHELD_VOTE_MESSAGE: &str = "a machine crash may have lost writes acknowledged at low or medium, so the \
    rebooted nodes do not vote until every voter is back. Start the missing voters, or restart the rebooted nodes \
    with --cluster-vote-after-loss yes, which gives up those writes";

/// Why a restarted cluster serves nothing although it has a quorum.
pub const CLOCKS_DISAGREE_MESSAGE: &str = "the voters' clocks disagree, so the time is unknown: correct them, or start the missing voters";

/// Why a node that is no longer a member refuses commands.
pub const REMOVED_MESSAGE: &str = "this node was removed from its cluster: connect to a member";

/// Why a quarantined node refuses to serve its data.
pub const DIVERGED_MESSAGE: &str =
    "this node's data differs from the majority's: use another node, and see RAFT DIFF";

/// Why a write to an eventual database waits no longer.
pub const OVERRUN_MESSAGE: &str = "the command has not run: the eventual databases cannot collect the tombstones of \
    deleted and expired keys fast enough, see INFO eventual";

/// Why a proposal or a read could not be served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unavailable {
    /// This node knows no leader, or is the leader but reaches no quorum. Nothing was done.
    NoLeader,
    /// Like [`Unavailable::NoLeader`], for the reason that [`WITHHELD_VOTE_MESSAGE`] gives.
    VotesWithheld,
    /// Like [`Unavailable::NoLeader`], for the reason that [`CLOCKS_DISAGREE_MESSAGE`] gives.
    ClocksDisagree,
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
    /// A reason that no caller needs to tell apart from others, or one that another node has reported.
    Other {
        code: ErrorCode,
        message: Cow<'static, str>,
        had_no_effect: bool,
    },
}

/// The first word of an [`Unavailable`] error reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorCode {
    Busy,
    ClusterDown,
    Loading,
    Misconf,
    Moved,
    NoReplicas,
    Shutdown,
    TryAgain,
    Uncertain,
}

const ERROR_CODES: [(ErrorCode, &str); 9] = [
    (ErrorCode::Busy, "BUSY"),
    (ErrorCode::ClusterDown, "CLUSTERDOWN"),
    (ErrorCode::Loading, "LOADING"),
    (ErrorCode::Misconf, "MISCONF"),
    (ErrorCode::Moved, "MOVED"),
    (ErrorCode::NoReplicas, "NOREPLICAS"),
    (ErrorCode::Shutdown, "SHUTDOWN"),
    (ErrorCode::TryAgain, "TRYAGAIN"),
    (ErrorCode::Uncertain, "UNCERTAIN"),
];

impl ErrorCode {
    /// Splits an error's text into its code and its message. The code does not tell whether a command has run, because a
    /// script can return any text.
    pub fn split(text: &str) -> Option<(ErrorCode, &str)> {
        let (word, message) = text.split_once(' ')?;
        let (code, _) = ERROR_CODES.iter().find(|(_, name)| *name == word)?;
        Some((*code, message))
    }

    /// An error with this code. Only [`ErrorCode::Uncertain`] leaves open whether the command has run.
    pub fn with(self, message: impl Into<Cow<'static, str>>) -> Unavailable {
        Unavailable::Other {
            code: self,
            message: message.into(),
            had_no_effect: self != ErrorCode::Uncertain,
        }
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(ERROR_CODES[*self as usize].1)
    }
}

/// How the message of [`Unavailable::Poisoned`] starts.
pub const POISONED_MESSAGE: &str = "the log cannot be written";

impl Unavailable {
    /// Redirects the client to the node at `address`.
    pub fn moved(slot: u16, address: impl fmt::Display) -> Unavailable {
        ErrorCode::Moved.with(format!("{slot} {address}"))
    }

    /// The error for a write that has waited behind a refused one.
    pub fn behind_refused_write() -> Unavailable {
        ErrorCode::TryAgain
            .with("the command has not run: an earlier write of its connection was refused")
    }

    /// Whether the request certainly had no effect, so that it can be retried later or on another node.
    pub fn had_no_effect(&self) -> bool {
        match self {
            Unavailable::Uncertain | Unavailable::Poisoned(_) => false,
            Unavailable::Other { had_no_effect, .. } => *had_no_effect,
            _ => true,
        }
    }

    /// Whether the cause is the lack of a leader or a quorum. A refusal about "this node", such as a witness's, is
    /// not: waiting does not end it.
    pub fn is_for_lack_of_quorum(&self) -> bool {
        self.code() == ErrorCode::ClusterDown
            && self.had_no_effect()
            && !self.message().starts_with("this node")
    }

    pub fn code(&self) -> ErrorCode {
        match self {
            Unavailable::NoLeader
            | Unavailable::VotesWithheld
            | Unavailable::ClocksDisagree
            | Unavailable::NotLeader { .. }
            | Unavailable::Witness
            | Unavailable::Diverged => ErrorCode::ClusterDown,
            Unavailable::Busy(_) => ErrorCode::Busy,
            Unavailable::NoReplicas => ErrorCode::NoReplicas,
            Unavailable::Stopping => ErrorCode::Shutdown,
            Unavailable::Uncertain => ErrorCode::Uncertain,
            Unavailable::Poisoned(_) | Unavailable::DiskFull(_) => ErrorCode::Misconf,
            Unavailable::Loading => ErrorCode::Loading,
            Unavailable::Other { code, .. } => *code,
        }
    }

    /// The text of the error reply, without its code.
    pub fn message(&self) -> Cow<'static, str> {
        match self {
            Unavailable::NoLeader => "no leader is known".into(),
            Unavailable::VotesWithheld => format!("no leader is known: {WITHHELD_VOTE_MESSAGE}").into(),
            Unavailable::ClocksDisagree => CLOCKS_DISAGREE_MESSAGE.into(),
            Unavailable::NotLeader { leader, address } => {
                format!("not the leader: the leader is node {leader} at {address}").into()
            }
            Unavailable::Busy(what) => (*what).into(),
            Unavailable::NoReplicas => {
                "a voter is unreachable and durability 'all' requires every voter; nothing was written".into()
            }
            Unavailable::Stopping => "the node is stopping".into(),
            Unavailable::DiskFull(reason) => {
                format!("disk full on this node; it resumes when space is available: {reason}").into()
            }
            Unavailable::Loading => "Redis is loading the dataset in memory".into(),
            Unavailable::Witness => "this node is a witness and stores no data".into(),
            Unavailable::Diverged => DIVERGED_MESSAGE.into(),
            Unavailable::Uncertain => "the write may or may not have been applied".into(),
            Unavailable::Poisoned(reason) => format!("{POISONED_MESSAGE}, writes are refused: {reason}").into(),
            Unavailable::Other { message, .. } => message.clone(),
        }
    }
}

impl fmt::Display for Unavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.code(), self.message())
    }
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
