//! Benchmarks of round trips over the mesh (the message queues between cores), with the cores spinning or sleeping
//! between messages.

use std::time::{Duration, Instant};

use criterion::Criterion;
use quorate::rt::mesh::{Mesh, create_mesh};
use quorate::rt::{self, Backend, Doorbell, Ring, Runtime};

const SLEEP_TIMEOUT: Duration = Duration::from_secs(1);

/// The message that stops the echoing core.
const STOP_MESSAGE: u64 = u64::MAX;

fn uring_runtime(doorbell: Doorbell) -> Runtime {
    Runtime::new(Backend::Uring, doorbell).expect("io_uring is available")
}

/// Waits for the next message, by sleeping or by polling.
async fn receive(mesh: &mut Mesh<u64>, ring: &Ring, sleeps: bool) -> u64 {
    loop {
        if let Some((_, message)) = mesh.receive() {
            return message;
        }
        if !sleeps {
            rt::yield_now().await;
            continue;
        }
        let (mut completions, has_messages) = (Vec::new(), || mesh.has_messages());
        let waited = ring.submit_and_wait(&mut completions, false, SLEEP_TIMEOUT, has_messages);
        waited.await.expect("the ring works");
    }
}

/// Echoes every message until it receives `STOP_MESSAGE`.
fn echo(mut mesh: Mesh<u64>, doorbell: Doorbell, sleeps: bool) {
    uring_runtime(doorbell).run(async move |ring| {
        loop {
            let message = receive(&mut mesh, &ring, sleeps).await;
            mesh.send(0, message);
            mesh.flush();
            if message == STOP_MESSAGE {
                return;
            }
        }
    });
}

/// Times `count` sequential round trips.
fn time_round_trips(count: u64, sleeps: bool) -> Duration {
    let doorbells: Vec<Doorbell> = (0..2)
        .map(|_| Doorbell::new().expect("an eventfd"))
        .collect();
    let mut ends = create_mesh::<u64>(&doorbells);
    let (remote, mut local) = (ends.pop().expect("two ends"), ends.pop().expect("two ends"));
    let bells = doorbells.clone();
    let thread = std::thread::spawn(move || echo(remote, bells[1].clone(), sleeps));
    let elapsed = uring_runtime(doorbells[0].clone()).run(async move |ring| {
        // The first round trip is not timed, because it waits for the other core to start.
        let mut started = Instant::now();
        for message in 0..=count {
            local.send(1, message);
            local.flush();
            receive(&mut local, &ring, sleeps).await;
            if message == 0 {
                started = Instant::now();
            }
        }
        let elapsed = started.elapsed();
        local.send(1, STOP_MESSAGE);
        local.flush();
        receive(&mut local, &ring, sleeps).await;
        elapsed
    });
    thread.join().expect("the other core ends");
    elapsed
}

pub fn run_benchmarks(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("mesh/round trip");
    group.sample_size(10);
    for (name, sleeps) in [("awake", false), ("asleep", true)] {
        group.bench_function(name, |bencher| {
            bencher.iter_custom(|count| time_round_trips(count, sleeps));
        });
    }
    group.finish();
}
