//! Multi-shard commands whose keys are independent of each other, so that each shard can run a subrequest for its own
//! keys. A shard is the partition of a node's keys that one core owns.

use crate::data::value::json::Path;
use crate::net::resp::Args;

use super::replicaof::is_replicaof_command;
use super::spec::{Group, Route, Spec};
use super::transaction::EXEC_ID;

/// How a multi-shard command divides into per-shard subrequests, and how their replies are combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MultiShardKind {
    /// `MGET`, `JSON.MGET`: the reply is an array with one element per key.
    ValuePerKey,
    /// `DEL`, `UNLINK`, `EXISTS`, `TOUCH`: the reply is the sum of the shards' counts.
    SumOfCounts,
    /// `MSET`: the arguments are key-value pairs, and the reply is `OK`.
    KeyValuePairs,
    /// A transaction without `WATCH`: the reply is an array with one element per queued command.
    Transaction,
}

impl MultiShardKind {
    /// Returns how to divide a request among the shards, or `None` if it needs all its keys at once or is malformed. A
    /// transaction can be divided only if [`Self::affects_only_keys`] also holds for every queued command.
    pub fn for_request(spec: &Spec, args: Args<'_>) -> Option<MultiShardKind> {
        match MultiShardKind::for_command(spec) {
            Some(MultiShardKind::KeyValuePairs) if args.len().is_multiple_of(2) => None,
            Some(_)
                if spec.group == Group::Json && Path::parse(args.get(args.len() - 1)).is_err() =>
            {
                None
            }
            None if spec.id == EXEC_ID && args.try_get(1)?.is_empty() => {
                Some(MultiShardKind::Transaction)
            }
            kind => kind,
        }
    }

    /// How a command divides, if its keys are independent.
    pub fn for_command(spec: &Spec) -> Option<MultiShardKind> {
        match spec.name {
            "mget" => Some(MultiShardKind::ValuePerKey),
            // An application's command may have this name too.
            "json.mget" if spec.group == Group::Json => Some(MultiShardKind::ValuePerKey),
            "del" | "unlink" | "exists" | "touch" => Some(MultiShardKind::SumOfCounts),
            "mset" => Some(MultiShardKind::KeyValuePairs),
            _ => None,
        }
    }

    /// Whether a queued command affects nothing but keys.
    pub fn affects_only_keys(spec: &Spec) -> bool {
        matches!(spec.route, Route::Read | Route::Write)
            && spec.id != EXEC_ID
            && !is_replicaof_command(spec)
            && spec.group != Group::Scripting
    }

    /// The index after the last item. Every subrequest repeats the arguments from there on: the path of `JSON.MGET`.
    #[inline]
    pub fn items_end(spec: &Spec, args: Args<'_>) -> usize {
        args.len() - usize::from(spec.group == Group::Json)
    }

    /// The request is distributed among the shards in items: keys, key-value pairs or queued commands. Returns the
    /// argument index of the first item, and the number of arguments per item.
    pub fn item_layout(self) -> (usize, usize) {
        match self {
            MultiShardKind::ValuePerKey | MultiShardKind::SumOfCounts => (1, 1),
            MultiShardKind::KeyValuePairs => (1, 2),
            MultiShardKind::Transaction => (2, 1),
        }
    }
}
