//! Compares the throughput of commands sent in process to an embedded node with that of its network clients. See
//! `perf/README.md`.
//!
//! `cargo bench --bench embedded` prints a Markdown table. The node runs on CPU 0 and the caller on CPU 1, as does
//! `redis-benchmark`, which drives the connections. The two alternate.

use std::error::Error;
use std::pin::pin;
use std::process::Command;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::{Duration, Instant};

use futures::future::join_all;
use quorate::{Durability, Node};

const KEY_COUNT: usize = 100_000;
const VALUE: &str = "0123456789abcdef0123456789abcdef";
const ROUNDS: usize = 5;

/// The commands in a batch or a pipeline, and how many of those are in flight.
const SHAPES: [(usize, usize); 4] = [(1, 1), (16, 50), (100, 1), (1000, 8)];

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
    pin_to_cpu(1);
    println!("| command | batch | in flight | calls/s | connections' commands/s | ratio |");
    println!("|---|---|---|---|---|---|");
    for command in ["GET", "SET"] {
        for (size, count) in SHAPES {
            let measure = |_| {
                let calls = bench.batch_rate(command, size, count);
                Ok([calls, bench.connection_rate(command, size, count, calls)?])
            };
            let rounds: Result<Vec<_>, Box<dyn Error>> = (0..ROUNDS).map(measure).collect();
            let rounds = rounds?;
            let [calls, connections] = [0, 1].map(|at| spread(&rounds, |round| round[at])[1]);
            let [low, ratio, high] = spread(&rounds, |[calls, connections]| calls / connections);
            println!(
                "| {command} | {size} | {count} | {calls:.0} | {connections:.0} | {ratio:.2} ({low:.2} to {high:.2}) |"
            );
        }
    }
    bench.node.stop().wait()?;
    Ok(())
}

/// The lowest, the median and the highest `figure` of the rounds.
fn spread(rounds: &[[f64; 2]], figure: impl Fn([f64; 2]) -> f64) -> [f64; 3] {
    let mut figures = Vec::from_iter(rounds.iter().copied().map(figure));
    figures.sort_by(f64::total_cmp);
    [0, ROUNDS / 2, ROUNDS - 1].map(|at| figures[at])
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

impl Bench {
    /// Picks keys in a cache-unfriendly order.
    fn key(&self, number: usize) -> &str {
        &self.keys[number.wrapping_mul(7_919) % KEY_COUNT]
    }

    /// Commands per second with `count` batches of `size` in flight.
    fn batch_rate(&self, command: &str, size: usize, count: usize) -> f64 {
        let word_count = if command == "GET" { 2 } else { 3 };
        let batch = |from: usize| {
            let words = |number| {
                [command, self.key(number), VALUE]
                    .into_iter()
                    .take(word_count)
            };
            self.node.execute_all((from..from + size).map(words))
        };
        let started = Instant::now();
        let client = async |client: usize| {
            let mut done = 0;
            while started.elapsed() < MEASUREMENT_WINDOW {
                let replies = batch(client * KEY_COUNT / count + done).await;
                done += replies.iter().filter(|reply| reply.is_ok()).count();
            }
            done
        };
        let done: usize = block_on(join_all((0..count).map(client))).iter().sum();
        done as f64 / started.elapsed().as_secs_f64()
    }

    /// The same over `count` connections, for about as long if their rate is `expected`.
    fn connection_rate(
        &self,
        command: &str,
        size: usize,
        count: usize,
        expected: f64,
    ) -> Result<f64, Box<dyn Error>> {
        let requests = expected * MEASUREMENT_WINDOW.as_secs_f64();
        let (port, bytes) = (self.port, VALUE.len());
        let line = format!(
            "-c {count} -P {size} -n {requests:.0} -d {bytes} -r {KEY_COUNT} --csv -p {port} -t {command}"
        );
        let output = Command::new("redis-benchmark")
            .args(line.split(' '))
            .output()?;
        let stdout = String::from_utf8(output.stdout)?;
        let rate = stdout
            .lines()
            .last()
            .and_then(|line| line.split(',').nth(1));
        Ok(rate
            .ok_or("redis-benchmark printed no rate")?
            .trim_matches('"')
            .parse()?)
    }
}
