//! Benchmarks of command lookup, ACL checks and slot hashing.

use std::hint::black_box;

use criterion::Criterion;
use quorate::base::config::Config;
use quorate::base::slot::slot_of;
use quorate::command::{by_name, check_permission, resolve, rule_options};
use quorate::data::acl::User;
use quorate::net::resp::{Args, Decoder};

use crate::encode_request;

pub fn run_benchmarks(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("command/find");
    for name in ["get", "SET", "zrangebyscore", "nonesuch"] {
        group.bench_function(name, |bencher| {
            bencher.iter(|| by_name(black_box(name.as_bytes())));
        });
    }
    let requests = [
        ("GET key", encode_request(&[b"GET", b"key"])),
        ("CONFIG GET x", encode_request(&[b"CONFIG", b"GET", b"x"])),
    ];
    for (name, bytes) in &requests {
        let mut decoder = Decoder::default();
        decoder.decode(bytes).expect("the request is complete");
        let args = Args::new(bytes, decoder.spans());
        group.bench_function(format!("resolve {name}"), |bencher| {
            bencher.iter(|| resolve(black_box(args)).is_ok());
        });
    }
    group.finish();

    let mut group = criterion.benchmark_group("command/permits");
    let options = rule_options(&Config::default());
    let request = encode_request(&[b"GET", b"shop:basket:000000012345"]);
    let mut decoder = Decoder::default();
    decoder.decode(&request).expect("the request is complete");
    let args = Args::new(&request, decoder.spans());
    let get = resolve(args).expect("a command");
    for (name, rules) in [
        ("GET, one prefix", "~shop:* +@all"),
        (
            "GET, the last of ten",
            "~a* ~b* ~c* ~d* ~e* ~f* ~g* ~h* ~i* ~shop:* +get",
        ),
        ("GET, a pattern", "~*basket* +@read"),
    ] {
        let mut user = User::new(b"shop", 0, false);
        for rule in rules.split(' ') {
            user.apply(rule.as_bytes(), &options).expect("a rule");
        }
        group.bench_function(name, |bencher| {
            bencher.iter(|| check_permission(black_box(&user), get, black_box(args)).is_ok());
        });
    }
    group.finish();

    let mut group = criterion.benchmark_group("slot");
    for key in ["key:000000012345", "user:{12345}:name"] {
        group.bench_function(key, |bencher| {
            bencher.iter(|| slot_of(black_box(key.as_bytes())))
        });
    }
    group.finish();
}
