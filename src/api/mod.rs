//! The interfaces other than RESP: the embedding API, and the HTTP server that is built on it.

pub mod embed;
pub mod http;
