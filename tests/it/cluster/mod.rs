//! Several nodes as one: real processes, real faults.
//!
//! - `start`: how a cluster begins, grows, shrinks and comes back.
//! - `roles`: a member stays the voter or learner that the operator made it.
//! - `strangers`: who is not taken in, and what both sides say.
//! - `commands`: any node takes any command.
//! - `blocking`: clients that wait for keys, on any node.
//! - `messages`: what is published on one node is heard on all.
//! - `script_messages`, `gaps`: what scripts publish; no subscriber silently misses a message.
//! - `clients`: clients that people have follow the leader.
//! - `minority`: what is left of a cluster without a quorum, and who is refused.
//! - `log_lines`: what an operator reads of all this.
//! - `recover`: what an operator does when nodes are lost for good.
//! - `reboots`: who votes after a machine crash.
//! - `clocks`: a follower whose clock is wrong.
//! - `faults`: histories under everything that goes wrong, checked.
//! - `upgrade`: to the next release, node by node.
//! - `busy`: a node that has much to do is not lost, nor are the others to it.
//! - `handover`: nodes that are stopped on purpose, one after the other.
//! - `secrets`: what nodes say to each other, and who hears it.
//! - `flood`: strangers at the port of the nodes.
//! - `large`: values that others would have to wait for.
//! - `behind`: a node that has much to catch up with.
//! - `full`: a node without room on its disk.
//! - `disks`, `soak`: elections on full and stalled disks, and many such faults at once.
//! - `witness`: two nodes with data and a small third; and zones.
//! - `failover`, `heartbeats`: how long a cluster is without a leader, and that it is not without
//!   a reason.
//!
//! Not done here: lost power (`crash` and the simulation do), more than one machine.

mod architecture;
mod behind;
mod blocking;
mod busy;
mod client;
mod clients;
mod clocks;
mod commands;
mod disks;
mod failover;
mod faults;
mod flood;
mod found;
mod full;
mod gaps;
mod handover;
mod heartbeats;
mod large;
mod ledger;
mod log_lines;
mod messages;
mod minority;
mod nemesis;
mod queues;
mod reboots;
mod recover;
mod registers;
mod roles;
mod script_messages;
mod secrets;
mod soak;
mod start;
mod strangers;
mod transactions;
mod upgrade;
mod witness;
