//! Checks that redis-benchmark's default suite runs without errors. Speed is not measured.

use std::path::Path;

use crate::kit::{Server, for_each_core_count};

use super::run_program;

/// Tests of the default suite, by the names that `-q` prints.
const DEFAULT_SUITE_TESTS: &[&str] = &[
    "PING_INLINE",
    "PING_MBULK",
    "SET",
    "GET",
    "INCR",
    "LPUSH",
    "RPUSH",
    "LPOP",
    "RPOP",
    "SADD",
    "HSET",
    "SPOP",
    "ZADD",
    "ZPOPMIN",
    "LRANGE_100",
    "LRANGE_300",
    "LRANGE_500",
    "LRANGE_600",
    "MSET",
];

fn run_default_suite(server: &Server, args: &[&str]) {
    let port = server.port().to_string();
    let mut all: Vec<String> = ["-p", &port, "-q"].map(String::from).into();
    all.extend(args.iter().map(ToString::to_string));
    let output = run_program(Path::new("redis-benchmark"), &all, None);
    for name in DEFAULT_SUITE_TESTS {
        let line = output
            .split(['\r', '\n'])
            .rev()
            .find(|line| line.trim_start().starts_with(name));
        let line = line.unwrap_or_else(|| panic!("{name} is missing in {output}"));
        assert!(line.contains("requests per second"), "{line}");
    }
    assert!(!output.to_lowercase().contains("error"), "{output}");
}

#[test]
fn redis_benchmark_succeeds_without_pipelining() {
    for_each_core_count(|server| {
        run_default_suite(&server, &["-n", "2000", "-c", "50", "-P", "1"])
    });
}

#[test]
fn redis_benchmark_succeeds_with_pipeline_depth_16() {
    for_each_core_count(|server| {
        run_default_suite(
            &server,
            &["-n", "4000", "-c", "50", "-P", "16", "-r", "1000"],
        )
    });
}

#[test]
fn redis_benchmark_succeeds_with_pipeline_depth_64() {
    for_each_core_count(|server| {
        run_default_suite(
            &server,
            &["-n", "8000", "-c", "20", "-P", "64", "-r", "1000"],
        )
    });
}

#[test]
fn redis_benchmark_succeeds_with_a_thousand_clients() {
    for_each_core_count(|server| {
        run_default_suite(&server, &["-n", "3000", "-c", "1000", "-P", "1"])
    });
}
