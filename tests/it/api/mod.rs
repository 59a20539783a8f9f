//! Integration tests of the embedding API and the HTTP interface.

mod application;
mod custom_commands;
pub mod embedded;
mod eventual_commands;
pub mod http;
mod library;
mod redis_crate;
mod unsent_pops;
