//! Benchmarks of the overhead of Lua scripts, excluding the Redis commands that they call.

use std::hint::black_box;

use criterion::{Criterion, Throughput};
use quorate::command::lua::{Input, Limits, Server, run};
use quorate::net::resp::{Args, Error, Protocol, Reply};

/// A server whose commands return immediately.
struct NoopServer;

impl Server for NoopServer {
    fn call(&mut self, _: Args<'_>, _: Protocol) -> Reply<'static> {
        Reply::Ok
    }

    fn may_call(&mut self, _: Args<'_>) -> Result<bool, Error> {
        Ok(true)
    }

    fn log(&mut self, _: u8, _: &[u8]) {}
}

pub fn run_benchmarks(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("lua");
    group.throughput(Throughput::Elements(1));
    let input = Input {
        keys: &[b"key"],
        args: &[b"value"],
        seed: 1,
        protocol: Protocol::Resp2,
        limits: Limits::default(),
    };
    for (name, script) in [
        ("nothing", "return 1"),
        ("one_call", "return redis.call('set', KEYS[1], ARGV[1])"),
        (
            "fifty_calls",
            "for i = 1, 50 do redis.call('hset', KEYS[1], 'f' .. i, i) end",
        ),
        (
            "loop_of_1000",
            "local s = 0 for i = 1, 1000 do s = s + i % 7 end return s",
        ),
        (
            "json",
            "return cjson.encode(cjson.decode('{\"a\":[1,2,3],\"b\":\"text\"}'))",
        ),
    ] {
        group.bench_function(name, |bencher| {
            bencher.iter(|| run(name, script.as_bytes(), black_box(&input), &mut NoopServer));
        });
    }
    group.finish();
}
