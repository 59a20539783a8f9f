//! Cluster tests with real processes and real faults.
//!
//! - `lifecycle`, `discovery`: how a cluster bootstraps, grows, shrinks and restarts.
//! - `roles`: a member keeps the role, voter or learner, that the operator gave it.
//! - `unauthenticated`: which peers are rejected, and what both sides log.
//! - `peer_access`: without a secret, a peer needs what a client needs.
//! - `rejoin`: a node that started alone finds its cluster after losing its data.
//! - `commands`: every node accepts every command.
//! - `reads`: linearizable reads under a lease, and with five voters.
//! - `replica_settings`: `readonly-consistency` and `reported-role`.
//! - `blocking`: blocking commands on any node.
//! - `pubsub`: a message published on one node is delivered on all.
//! - `script_pubsub`, `pubsub_gaps`: publishing from scripts; no subscriber silently misses a message.
//! - `clients`: real client libraries follow the leader.
//! - `minority`: what a node without a quorum serves and rejects.
//! - `broken_links`: links that lose large packets, block a port, or are slow.
//! - `outages`: how long commands and pipelines wait for a quorum.
//! - `abandoned`: writes whose clients have given up.
//! - `log_lines`: diagnostic log messages for cluster events.
//! - `recover`: forced recovery after nodes are permanently lost.
//! - `reboots`: voting after a machine crash.
//! - `clocks`: a follower whose clock is wrong.
//! - `faults`: client histories that are recorded under injected faults, and checked for consistency.
//! - `divergence`: a node whose data differs from the majority's.
//! - `upgrade`: rolling upgrades.
//! - `busy`: a busy node causes no spurious election.
//! - `rolling_restart`: nodes that are stopped cleanly, one after the other.
//! - `handoff`: a stopping node sends its clients to another one.
//! - `sentinel`: Sentinel clients during an election and after a transfer.
//! - `encryption`: confidentiality of the traffic between nodes.
//! - `flood`: unauthenticated connections to the peer port.
//! - `large`: large values that could delay other traffic.
//! - `checkpoints`: voters take turns.
//! - `lagging`: a node that restarts far behind the leader.
//! - `disk_full`: a node whose disk is full.
//! - `disks`: elections while disks are full or stalled.
//! - `soak`: a long run with overlapping disk, pause and partition faults.
//! - `witness`: two data nodes and a witness (a voter without data); clusters that span availability zones.
//! - `failover`, `heartbeats`: a dead leader is replaced, and a healthy one is not.
//!
//! Not covered here: power loss (see `failure::crash` and the simulation), and clusters that span machines.

pub mod abandoned;
mod access;
pub mod appends;
mod architecture;
mod blocking;
pub mod broken_links;
mod busy;
mod certificates;
mod checkpoints;
pub mod client;
mod clients;
mod clocks;
mod commands;
mod discovery;
mod disk_full;
mod disks;
pub mod divergence;
mod encryption;
pub mod failover;
mod faults;
mod flood;
mod forming;
mod guarantees;
mod handoff;
pub mod heartbeats;
mod lagging;
mod large;
mod lifecycle;
mod log_lines;
mod minority;
mod nemesis;
pub mod outages;
pub mod peer_access;
mod pops;
mod pubsub;
mod pubsub_gaps;
mod queues;
mod reads;
mod reboots;
mod recover;
pub mod refusals;
pub mod registers;
mod rejoin;
mod replica_settings;
mod roles;
mod rolling_restart;
mod script_pubsub;
mod sentinel;
mod single_node;
mod soak;
mod transactions;
mod unauthenticated;
mod upgrade;
mod witness;
