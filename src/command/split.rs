//! Commands whose keys do not depend on each other, so that each shard can run its own part.

use crate::net::resp::Args;

use super::replicaof::is_replicaof_command;
use super::spec::{Group, Route, Spec};
use super::transaction::EXEC;

/// How a command divides into parts, and how their replies combine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Split {
    /// `MGET`: an array with one element per key.
    Values,
    /// `DEL`, `UNLINK`, `EXISTS`, `TOUCH`: the sum of the counts.
    Sum,
    /// `MSET`: pairs of a key and a value; `OK`.
    Pairs,
    /// A transaction without `WATCH`: an array with one element per queued command.
    Queued,
}

impl Split {
    /// `None` if the command needs all its keys at once, or is malformed. A transaction also needs every queued
    /// command to be [independent](Split::is_independent).
    pub fn of(spec: &Spec, args: Args<'_>) -> Option<Split> {
        match spec.name {
            "mget" => Some(Split::Values),
            "del" | "unlink" | "exists" | "touch" => Some(Split::Sum),
            "mset" if !args.len().is_multiple_of(2) => Some(Split::Pairs),
            _ if spec.id == EXEC && args.at(1)?.is_empty() => Some(Split::Queued),
            _ => None,
        }
    }

    /// Whether a queued command affects nothing but keys.
    pub fn is_independent(spec: &Spec) -> bool {
        matches!(spec.route, Route::Read | Route::Write)
            && spec.id != EXEC
            && !is_replicaof_command(spec)
            && spec.group != Group::Scripting
    }

    /// The position of the first unit among the arguments, and the arguments per unit.
    pub fn units(self) -> (usize, usize) {
        match self {
            Split::Values | Split::Sum => (1, 1),
            Split::Pairs => (1, 2),
            Split::Queued => (2, 1),
        }
    }
}
