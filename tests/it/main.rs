//! The server as its users meet it: the real binary, real sockets, real clients.
//!
//! One binary holds every test (linking is what costs). Each test starts its own servers on free
//! ports of the loopback, in a directory of its own, and ends them by process id; `kit` does that.
//! Most run at one core and at four shards (unpinned where the machine has fewer CPUs). Tests that
//! take long are ignored; `scripts/test --long` runs them.

mod kit;

mod acl;
mod alike;
mod application;
mod apps;
mod blocking;
mod clients;
mod cluster;
mod cluster_commands;
mod cluster_levels;
mod command_line;
mod config_files;
mod connections;
mod crash;
mod differences;
mod embedded;
mod eventual;
mod every_command;
mod expiry;
mod failure;
mod flow;
mod groups;
#[path = "../history/mod.rs"]
mod history;
mod http;
mod installs;
mod large_values;
mod later_releases;
mod lifecycle;
mod local;
mod many_arguments;
mod memory;
mod memory_freed;
mod min_durability;
mod moving;
mod order;
mod packages;
mod pause;
mod protocol;
mod pubsub;
mod reads;
mod redaction;
mod releases;
mod replay_memory;
mod script_diagnostics;
mod script_limits;
mod scripts;
mod secured;
mod service;
mod settings;
mod shards;
mod sort;
mod streams;
mod time_limits;
mod tracking;
mod transactions;
mod typed;
mod user_text;
