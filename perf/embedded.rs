//! Compares the throughput of commands sent in process to an embedded node with that of its network clients. See
//! `perf/README.md`.
//!
//! `cargo bench --bench embedded` prints a Markdown table. The node runs on CPU 0 and the caller on CPU 1, unless a
//! table row says otherwise. Needs `redis-benchmark`.

use std::error::Error;
use std::pin::pin;
use std::process::Command;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::{Duration, Instant};

use futures::future::join_all;
use quorate::{Consistency, Durability, Node};

const KEY_COUNT: usize = 100_000;
const VALUE: &str = "0123456789abcdef0123456789abcdef";
const ROUNDS: usize = 5;
const COMMANDS_PER_BATCH: usize = 100;

/// How long each row of the table is measured in each round.
const MEASUREMENT_WINDOW: Duration = Duration::from_secs(1);

fn main() -> Result<(), Box<dyn Error>> {
    // `cargo test --benches` only checks that this builds and starts.
    if !std::env::args().any(|word| word == "--bench") {
        return Ok(());
    }
    let folder = tempfile::tempdir()?;
    let port = std::net::TcpListener::bind("127.0.0.1:0")?
        .local_addr()?
        .port();
    let builder = Node::builder().dir(folder.path()).port(port).cores(1);
    let builder = builder
        .setting("core-list", "0")
        .durability(Durability::Low);
    let node = builder.start()?;
    node.ready().wait()?;
    let keys: Vec<String> = (0..KEY_COUNT)
        .map(|number| format!("key:{number:012}"))
        .collect();
    for chunk in keys.chunks(1000) {
        let sets = chunk.iter().map(|key| node.execute(["SET", key, VALUE]));
        block_on(join_all(sets))
            .into_iter()
            .collect::<Result<Vec<_>, _>>()?;
    }
    let bench = Bench { node, keys, port };
    let rows: [(&str, &dyn Fn() -> f64); 8] = [
        ("GET at `stale`, one after the other", &|| {
            bench.sequential_get_rate(1)
        }),
        ("the same from a thread on the node's own CPU", &|| {
            bench.sequential_get_rate(0)
        }),
        ("100 GET at `stale` at a time", &|| {
            bench.batch_rate("GET", 1)
        }),
        ("8 times 100 of them", &|| bench.batch_rate("GET", 8)),
        ("GET by 50 connections at P=16", &|| {
            bench.redis_benchmark_rate("get")
        }),
        ("100 SET at `low` at a time", &|| bench.batch_rate("SET", 1)),
        ("8 times 100 of them", &|| bench.batch_rate("SET", 8)),
        ("SET by 50 connections at P=16", &|| {
            bench.redis_benchmark_rate("set")
        }),
    ];
    let mut rates = vec![Vec::new(); rows.len()];
    for _ in 0..ROUNDS {
        for (row, (_, measure)) in rows.iter().enumerate() {
            rates[row].push(measure());
        }
    }
    println!("| | a second, median | lowest and highest | us each |\n|---|---|---|---|");
    for ((name, _), mut rates) in rows.iter().zip(rates) {
        rates.sort_by(f64::total_cmp);
        let [low, median, high] = [0, ROUNDS / 2, ROUNDS - 1].map(|at| rates[at]);
        println!(
            "| {name} | {median:.0} | {low:.0} to {high:.0} | {:.2} |",
            1e6 / median
        );
    }
    bench.node.stop().wait()?;
    Ok(())
}

struct ThreadWaker(Thread);

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Waits for a future on this thread, which sleeps meanwhile.
fn block_on<F: Future>(future: F) -> F::Output {
    let waker = Waker::from(Arc::new(ThreadWaker(std::thread::current())));
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        std::thread::park();
    }
}

struct Bench {
    node: Node,
    keys: Vec<String>,
    port: u16,
}

/// Pins this thread to one CPU.
fn pin_to_cpu(cpu: usize) {
    // SAFETY: the set is a plain value that outlives the call. If the CPU does not exist, nothing changes.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        libc::CPU_SET(cpu, &mut set);
        libc::sched_setaffinity(0, size_of_val(&set), &raw const set);
    }
}

/// Calls `work` repeatedly for `MEASUREMENT_WINDOW`, and returns the operations per second. `work` receives the number
/// of operations done so far, and returns how many more it has done.
fn measure_rate(mut work: impl FnMut(usize) -> usize) -> f64 {
    let (started, mut done) = (Instant::now(), 0);
    while started.elapsed() < MEASUREMENT_WINDOW {
        done += work(done);
    }
    done as f64 / started.elapsed().as_secs_f64()
}

impl Bench {
    /// Picks keys in a cache-unfriendly order.
    fn key(&self, number: usize) -> &str {
        &self.keys[number.wrapping_mul(7_919) % KEY_COUNT]
    }

    fn sequential_get_rate(&self, cpu: usize) -> f64 {
        pin_to_cpu(cpu);
        let rate = measure_rate(|done| {
            let get = self.node.execute(["GET", self.key(done)]);
            let reply = block_on(get.at(Consistency::Stale));
            usize::from(reply.is_ok())
        });
        pin_to_cpu(1);
        rate
    }

    /// Operations per second with `count` batches in flight.
    fn batch_rate(&self, command: &str, count: usize) -> f64 {
        measure_rate(|done| {
            let batches = (0..count).map(|batch| {
                let from = done + batch * COMMANDS_PER_BATCH;
                let key = |number| self.key(number);
                match command {
                    "GET" => {
                        let gets =
                            (from..from + COMMANDS_PER_BATCH).map(|number| ["GET", key(number)]);
                        self.node.execute_all(gets).at(Consistency::Stale)
                    }
                    _ => {
                        let sets = (from..from + COMMANDS_PER_BATCH)
                            .map(|number| ["SET", key(number), VALUE]);
                        self.node.execute_all(sets)
                    }
                }
            });
            let replies = block_on(join_all(batches));
            replies
                .iter()
                .flatten()
                .filter(|reply| reply.is_ok())
                .count()
        })
    }

    /// The rate that `redis-benchmark` reports, or 0 if it is unavailable.
    fn redis_benchmark_rate(&self, command: &str) -> f64 {
        let port = self.port.to_string();
        let words = [
            "-c",
            "1",
            "redis-benchmark",
            "-c",
            "50",
            "-P",
            "16",
            "-n",
            "1000000",
            "-d",
            "32",
        ];
        let more = ["-r", "100000", "--csv", "-p", &port, "-t", command];
        let output = Command::new("taskset").args(words).args(more).output();
        let stdout = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
        let stdout = stdout.unwrap_or_default();
        let line = stdout.lines().last().unwrap_or_default();
        let rate = line.split(',').nth(1).unwrap_or_default();
        rate.trim_matches('"').parse().unwrap_or(0.0)
    }
}
