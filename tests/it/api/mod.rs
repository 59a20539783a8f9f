//! Integration tests of the embedding API and the HTTP interface.

mod application;
pub mod embedded;
pub mod http;
mod redis_crate;
