//! Multi-shard commands whose keys are independent of each other, so that each shard can run a subrequest for its own
//! keys. A shard is the partition of a node's keys that one core owns.

use crate::net::resp::Args;

use super::replicaof::is_replicaof_command;
use super::spec::{Group, Route, Spec};
use super::transaction::EXEC_ID;

/// How a multi-shard command divides into per-shard subrequests, and how their replies are combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MultiShardKind {
    /// `MGET`: the reply is an array with one element per key.
    Values,
    /// `DEL`, `UNLINK`, `EXISTS`, `TOUCH`: the reply is the sum of the shards' counts.
    Sum,
    /// `MSET`: the arguments are key-value pairs, and the reply is `OK`.
    Pairs,
    /// A transaction without `WATCH`: the reply is an array with one element per queued command.
    Queued,
}

impl MultiShardKind {
    /// Returns how to divide a request among the shards, or `None` if it needs all its keys at once or is malformed. A
    /// transaction can be divided only if [`Self::is_independent`] also holds for every queued command.
    pub fn for_request(spec: &Spec, args: Args<'_>) -> Option<MultiShardKind> {
        match spec.name {
            "mget" => Some(MultiShardKind::Values),
            "del" | "unlink" | "exists" | "touch" => Some(MultiShardKind::Sum),
            "mset" if !args.len().is_multiple_of(2) => Some(MultiShardKind::Pairs),
            _ if spec.id == EXEC_ID && args.try_get(1)?.is_empty() => Some(MultiShardKind::Queued),
            _ => None,
        }
    }

    /// Whether a queued command affects nothing but keys.
    pub fn is_independent(spec: &Spec) -> bool {
        matches!(spec.route, Route::Read | Route::Write)
            && spec.id != EXEC_ID
            && !is_replicaof_command(spec)
            && spec.group != Group::Scripting
    }

    /// The request is distributed among the shards in items: keys, key-value pairs or queued commands. Returns the
    /// argument index of the first item, and the number of arguments per item.
    pub fn unit_layout(self) -> (usize, usize) {
        match self {
            MultiShardKind::Values | MultiShardKind::Sum => (1, 1),
            MultiShardKind::Pairs => (1, 2),
            MultiShardKind::Queued => (2, 1),
        }
    }
}
