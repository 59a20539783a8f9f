//! Integration tests with the real binary, real sockets and real clients.
//!
//! All tests are in one binary, because linking dominates the build time. Each test uses `kit` to start its own servers
//! on free loopback ports, in its own directory, and to stop them by process id. Most tests run with one core and with
//! four shards (unpinned if the machine has fewer CPUs). Slow tests are ignored; `scripts/test --long` runs them.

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
