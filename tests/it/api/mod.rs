//! Integration tests of the embedding API and the HTTP interface.

mod application;
mod custom_commands;
pub mod embedded;
pub mod http;
mod redis_crate;
mod unsent_pops;
