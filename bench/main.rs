//! Microbenchmarks of the request path, with one file for each performance-critical module.
//!
//! `cargo bench -- --quick` runs all of them briefly; `cargo bench -- keyspace` runs one group of them for longer. They
//! show where to optimize; the server's end-to-end performance is measured by `perf/`. No benchmark fails for being
//! slow.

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
    resp::run_benchmarks(&mut criterion);
    command::run_benchmarks(&mut criterion);
    keyspace::run_benchmarks(&mut criterion);
    shard::run_benchmarks(&mut criterion);
    mesh::run_benchmarks(&mut criterion);
    log::run_benchmarks(&mut criterion);
    lua::run_benchmarks(&mut criterion);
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
