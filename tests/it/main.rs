//! The server as its users meet it: the real binary, real sockets, real clients.
//!
//! One binary holds every test (linking is what costs). Each test starts its own servers on free
//! ports of the loopback, in a directory of its own, and ends them by process id; `kit` does that.
//! Most run at one core and at four shards (unpinned where the machine has fewer CPUs). Tests that
//! take long are ignored; `scripts/test --long` runs them.

mod kit;

mod acl;
mod application;
mod apps;
mod backpressure;
mod blocking;
mod clients;
mod cluster;
mod cluster_commands;
mod cluster_guarantees;
mod command_line;
mod config_files;
mod connections;
mod crash;
mod differences;
mod differential;
mod embedded;
mod eventual;
mod every_command;
mod expiry;
mod failure;
mod groups;
#[path = "../history/mod.rs"]
mod history;
mod http;
mod installs;
mod large_values;
mod later_releases;
mod lifecycle;
mod many_arguments;
mod memory;
mod memory_freed;
mod migration;
mod min_durability;
mod order;
mod packages;
mod pause;
mod protocol;
mod pubsub;
mod reads;
mod redaction;
mod redis_crate;
mod releases;
mod replay_memory;
mod script_diagnostics;
mod script_limits;
mod scripts;
mod service;
mod settings;
mod shards;
mod sort;
mod streams;
mod time_limits;
mod tls;
mod tracking;
mod transactions;
mod unix_socket;
mod user_text;
