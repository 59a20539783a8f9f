//! Integration tests with the real binary, real sockets and real clients.
//!
//! All tests are in one binary, because linking dominates the build time. Each test uses `kit` to start its own servers
//! on free loopback ports, in its own directory, and to stop them by process id. Nodes have several shards, and those
//! of a cluster have different numbers of cores, unless a test asks otherwise. Slow tests are ignored; `scripts/test --long` runs them.

mod kit;

mod api;
mod apps;
mod archive;
mod clients;
mod cluster;
mod command;
mod failure;
mod features;
mod groups;
#[path = "../history/mod.rs"]
mod history;
#[path = "../model/mod.rs"]
mod model;
mod node;
mod one_server;
mod packages;
mod releases;
mod server;
mod tools;
