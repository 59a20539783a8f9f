//! Ordering and consistency guarantees, for one connection and for many.
//!
//! - `pipeline`: replies to one connection's random requests match a sequential model exactly.
//! - `session`: connection state changes in request order, and a restart loses nothing.
//! - `registers`: single keys under many connections are linearizable (checked by `porcupine`).
//! - `consumer_groups`: each stream entry is acknowledged once, by one consumer of its group.
//! - `histories`: cross-shard transactions under many connections are strictly serializable (checked by `adya`).
//!
//! The modules `key` and `transaction` hold the workloads and checkers of `registers` and `histories`, respectively.
//! The `cluster` tests reuse both while they inject faults.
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

/// Runs `test` on a server with each of three core layouts: one shard; three shards and a dedicated Raft core; four
/// shards, one of which shares its core with Raft.
fn for_each_core_layout(args: &[&str], test: impl Fn(&Server)) {
    for (cores, placement) in [(1, "auto"), (4, "dedicated"), (4, "shared")] {
        let mut args = args.to_vec();
        if placement != "auto" {
            args.extend(["--raft-core", placement]);
        }
        test(&Server::with_cores(cores, &args));
    }
}
