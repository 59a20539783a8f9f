//! Several nodes as one: real processes, real faults.
//!
//! - `lifecycle`: how a cluster begins, grows, shrinks and comes back.
//! - `roles`: a member stays the voter or learner that the operator made it.
//! - `unauthenticated`: who is not taken in, and what both sides say.
//! - `commands`: any node takes any command.
//! - `blocking`: clients that wait for keys, on any node.
//! - `pubsub`: what is published on one node is heard on all.
//! - `script_pubsub`, `gaps`: what scripts publish; no subscriber silently misses a message.
//! - `clients`: clients that people have follow the leader.
//! - `minority`: what is left of a cluster without a quorum, and who is refused.
//! - `log_lines`: what an operator reads of all this.
//! - `recover`: what an operator does when nodes are lost for good.
//! - `reboots`: who votes after a machine crash.
//! - `clocks`: a follower whose clock is wrong.
//! - `faults`: histories under everything that goes wrong, checked.
//! - `upgrade`: to the next release, node by node.
//! - `busy`: a node that has much to do is not lost, nor are the others to it.
//! - `rolling_restart`: nodes that are stopped on purpose, one after the other.
//! - `encryption`: what nodes say to each other, and who hears it.
//! - `flood`: strangers at the port of the nodes.
//! - `large`: values that others would have to wait for.
//! - `lagging`: a node that has much to catch up with.
//! - `disk_full`: a node without room on its disk.
//! - `disks`, `soak`: elections on full and stalled disks, and many such faults at once.
//! - `witness`: two nodes with data and a small third; and zones.
//! - `failover`, `heartbeats`: how long a cluster is without a leader, and that it is not without
//!   a reason.
//!
//! Not done here: lost power (`crash` and the simulation do), more than one machine.

mod appends;
mod architecture;
mod blocking;
mod busy;
mod client;
mod clients;
mod clocks;
mod commands;
mod discovery;
mod disk_full;
mod disks;
mod encryption;
mod failover;
mod faults;
mod flood;
mod gaps;
mod heartbeats;
mod lagging;
mod large;
mod lifecycle;
mod log_lines;
mod minority;
mod nemesis;
mod pubsub;
mod queues;
mod reboots;
mod recover;
mod registers;
mod roles;
mod rolling_restart;
mod script_pubsub;
mod soak;
mod transactions;
mod unauthenticated;
mod upgrade;
mod witness;
