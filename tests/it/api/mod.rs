//! The embedding API and HTTP.

mod application;
pub mod embedded;
pub mod http;
mod redis_crate;
