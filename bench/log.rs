//! Benchmarks of appends to the Raft log's segment files, with and without fsync.

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use criterion::{Criterion, Throughput};
use futures::channel::oneshot;
use quorate::rt::{self, Doorbell, Runtime};
use quorate::storage::log::{self, Backend, Log, Options, Position, Record};

/// The log is purged after this many appends.
const APPENDS_PER_PURGE: u64 = 4096;

/// Times `count` sequential appends, excluding purges.
fn time_appends(directory: &Path, count: u64, payload: &Bytes, sync: bool) -> Duration {
    let doorbell = Doorbell::new().expect("an eventfd");
    let runtime = Runtime::new(rt::Backend::Uring, doorbell);
    runtime.expect("io_uring is available").run(async |ring| {
        let opened = log::open(directory, Backend::Segment, Options::default(), &mut |_| {});
        let (log, _) = opened.expect("the log opens");
        // Not timed: the first append after opening also updates the log's clean-shutdown marker.
        ring.drive(append_records(&*log, 1, payload, sync)).await;
        let elapsed = ring
            .drive(append_records(&*log, count, payload, sync))
            .await;
        let closed = ring.drive(log.close()).await;
        closed.expect("the log closes");
        drop(log);
        elapsed
    })
}

/// Appends `count` records one at a time. Returns the time taken, excluding purges.
async fn append_records(log: &dyn Log, count: u64, payload: &Bytes, sync: bool) -> Duration {
    let first = log.last().map_or(1, |last| last.index + 1);
    let mut elapsed = Duration::ZERO;
    let mut started = Instant::now();
    for index in first..first + count {
        let position = Position {
            term: 1,
            leader: 1,
            index,
        };
        let record = Record {
            position,
            kind: 1,
            sync,
            payload: payload.clone(),
        };
        let (done, appended) = oneshot::channel();
        let notify = move |result| {
            // The send cannot fail, because the receiver is awaited below.
            let _ = done.send(result);
        };
        log.append(vec![record], Box::new(notify));
        let appended = appended.await.expect("the log answers");
        appended.expect("the append succeeds");
        if index % APPENDS_PER_PURGE == 0 {
            elapsed += started.elapsed();
            log.purge(position).await.expect("the log is purged");
            started = Instant::now();
        }
    }
    elapsed + started.elapsed()
}

pub fn run_benchmarks(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("log/append to segments");
    group.sample_size(10);
    for (level, sync) in [("low", false), ("high", true)] {
        for bytes in [100, 16 * 1024] {
            let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"));
            let directory = directory.expect("a directory for the log");
            let payload = Bytes::from(vec![b'v'; bytes]);
            group.throughput(Throughput::Bytes(bytes as u64));
            group.bench_function(format!("{level}, {bytes} bytes"), |bencher| {
                bencher.iter_custom(|count| time_appends(directory.path(), count, &payload, sync));
            });
        }
    }
    group.finish();
}
