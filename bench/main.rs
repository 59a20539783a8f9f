//! Microbenchmarks of the request path, with one file for each hot module.
//!
//! `cargo bench -- --quick` runs all of them briefly; `cargo bench -- keyspace` runs one for longer. They show where to
//! optimize, not how fast the server is: those figures come from `perf/`. Nothing asserts a time.

mod command;
mod keyspace;
mod log;
mod lua;
mod mesh;
mod resp;
mod shard;

use std::time::Duration;

use criterion::Criterion;

fn main() {
    let mut criterion = Criterion::default()
        .without_plots()
        .warm_up_time(Duration::from_millis(300))
        .measurement_time(Duration::from_secs(1))
        .sample_size(20)
        .configure_from_args();
    resp::measure(&mut criterion);
    command::measure(&mut criterion);
    keyspace::measure(&mut criterion);
    shard::measure(&mut criterion);
    mesh::measure(&mut criterion);
    log::measure(&mut criterion);
    lua::measure(&mut criterion);
    criterion.final_summary();
}

/// Encodes a request in RESP, as clients send it.
fn encode_request(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}
