//! Ordering and consistency guarantees, for one connection and for many.
//!
//! - `pipeline`: replies to one connection's random requests match a sequential model exactly.
//! - `session`: connection state changes in request order, and a restart loses nothing.
//! - `registers`: single keys under many connections are linearizable (checked by `porcupine`).
//! - `consumer_groups`: each stream entry is acknowledged once, by one consumer of its group.
//! - `histories`: cross-shard transactions under many connections are strictly serializable (checked by `adya`).
//!
//! `key` holds the workload and checker of `registers`, and `transaction` those of `histories`. The `cluster` tests
//! reuse both under faults.
//!
//! `registers` and `histories` also verify their checkers, which must reject a history with an injected stale read or
//! partial transaction.

mod consumer_groups;
mod histories;
pub mod key;
mod model;
mod pipeline;
mod registers;
mod session;
pub mod transaction;

use crate::kit::Server;

/// Runs `test` on three layouts: one shard; three shards and a dedicated Raft core; four shards, one of which shares
/// its core with Raft.
fn on_each_layout(args: &[&str], test: impl Fn(&Server)) {
    for (cores, placement) in [(1, "auto"), (4, "dedicated"), (4, "shared")] {
        let mut args = args.to_vec();
        if placement != "auto" {
            args.extend(["--raft-core", placement]);
        }
        test(&Server::start(cores, &args));
    }
}
