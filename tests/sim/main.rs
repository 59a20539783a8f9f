//! Deterministic simulation of a whole cluster, in one thread and from one seed.
//!
//! Three or five nodes run the server's code (boot, event loop, transport, openraft, write ordering and forwarding,
//! shards, checkpoints, commands) on a virtual clock, network and disk. Clients use every node, while a nemesis (fault
//! injector) partitions, slows and kills nodes and fills their disks. A seed always gives the same run, down to the
//! order in which tasks are polled. At the end all faults are healed, and these properties must hold:
//!
//! - every node serves one write and a read of every key, and a running node has replied to every request, even if the
//!   reply only says that the outcome is unknown;
//! - single keys are linearizable (`porcupine`), including the final reads on every node;
//! - queues are linearizable: no element is lost, popped twice or popped out of order, and a pop returns nothing only
//!   if the queue was empty at some time during the pop; see the module `queues` for outages;
//! - transactions over several keys are strictly serializable (`adya`);
//! - the checkpoints of a backup hold one instant of the history (`cuts.rs`);
//! - every node has the same dataset at the same log index;
//! - therefore no acknowledged write was lost, within the guarantee of its durability level;
//! - under a last network fault that stays, a majority serves and the verdict is true; see the module `broken_links`.
//!
//! During the run, the module `durability` checks every acknowledgement against the simulated disks, and `ownership`
//! checks that every command runs in the Raft group that owns its hash slot. `disasters` has separate runs, in which a
//! group loses its quorum and is recovered by force.
//!
//! `cargo test --features sim --test sim` runs the default seeds. For a long run, starting at `QUORATE_SIM_SEED`:
//! `QUORATE_SIM_STEPS=5000000 cargo test --features sim --test sim -- --ignored long_run`.
//! For one seed with the nodes' logs:
//! `QUORATE_SIM_SEED=17 QUORATE_SIM_LOG=debug cargo test --features sim --test sim -- --ignored replay_one_seed`.
//! Add `QUORATE_SIM_SWARM=1`, `QUORATE_SIM_SPLITS=1`, `QUORATE_SIM_MOVES=1`, `QUORATE_SIM_SCOPE=1` or
//! `QUORATE_SIM_DISASTERS=1` to run the seed as the module `swarm`, `splits`, `moving`, `scope` or `disasters` does.
//!
//! Some real code does not run here: the log's files and the fjall storage engine (the module `disk` models their
//! guarantees), the kernel's TCP (replaced by `rt::sim::net`), and the event loop's I/O on io_uring or epoll and client
//! sockets (replaced by `src/node/event_loop/simulated.rs` and the module `client`). All simulated cores share one
//! thread.

mod bad_disk;
mod broken_links;
mod check;
mod client;
mod cluster;
mod convergence;
mod cuts;
mod disasters;
mod disk;
mod durability;
#[allow(
    clippy::double_ended_iterator_last,
    reason = "exempt: older than this check"
)]
mod eventual;
mod failover;
mod global_clients;
#[path = "../history/mod.rs"]
mod history;
mod listeners;
#[path = "../model/mod.rs"]
mod model;
mod moving;
mod nemesis;
mod one_server;
mod outages;
mod ownership;
mod pipelines;
mod planted_bugs;
mod queues;
mod record;
mod reply;
#[allow(
    clippy::manual_is_multiple_of,
    reason = "exempt: older than this check"
)]
mod run;
mod scaling;
mod scenarios;
mod scope;
mod seeds;
mod splits;
mod splitting;
mod swarm;
mod system;
mod transactions;
#[allow(
    clippy::cloned_ref_to_slice_refs,
    reason = "exempt: older than this check"
)]
mod workload;
