//! Benchmarks how fast a shard (one core's partition of the keys) applies a Raft log entry of `SET`s and encodes their
//! replies.

use std::hint::black_box;
use std::sync::Arc;

use criterion::{Criterion, Throughput};
use quorate::base::metrics::{CoreMetrics, Timing, short_request_bytes_max};
use quorate::base::slot::slot_of;
use quorate::command::{Listener, Spec, by_name, mutation};
use quorate::data::keyspace::ScanOrderRange;
use quorate::data::value::Digest;
use quorate::net::resp::{Args, Protocol, Reply};
use quorate::shard::{
    BatchOrigin, Caller, CallerPath, DeliveredBatch, Delivery, Host, Shard, ShardMessage, WaiterId,
};

/// A stand-in for the event loop that hosts a shard. It buffers replies and records command metrics like the real one.
#[derive(Default)]
struct BenchHost {
    reply_buffer: Vec<u8>,
    metrics: CoreMetrics,
}

impl Listener for BenchHost {}

impl Host for BenchHost {
    fn reply(&mut self, _origin: usize, _caller: &Caller, write: &mut dyn FnMut(&mut Vec<u8>)) {
        write(&mut self.reply_buffer);
    }

    fn send(&mut self, _shard: usize, _message: ShardMessage) {}

    fn report_digest(&mut self, _index: u64, _slice: ScanOrderRange, _digest: Digest, _us: u64) {}

    fn should_yield(&self) -> bool {
        false
    }

    fn start_timing(&mut self, spec: &Spec, args: Args<'_>) -> Timing {
        self.metrics
            .start_timing(spec.is_cheap(args, short_request_bytes_max(10_000)))
    }

    fn record_command(
        &mut self,
        spec: &Spec,
        _args: Args<'_>,
        _caller: Option<&Caller>,
        timing: Timing,
        _reply: &Reply<'_>,
    ) {
        self.metrics.record_call(spec.id, timing, false);
    }

    fn on_blocked(
        &mut self,
        _origin: usize,
        _caller: &Caller,
        _waiter: WaiterId,
        _may_end_now: bool,
    ) -> bool {
        false
    }

    fn on_waiter_served(&mut self, _origin: usize, _caller: &Caller, _index: u64) {}

    fn on_unblock_result(&mut self, _requester: (usize, u64), _was_blocked: bool) {}
}

/// Builds a committed log entry of `count` `SET`s, as a `Delivery`: the form in which a shard receives it.
fn delivery_of_sets(count: usize) -> Arc<Delivery> {
    let set = by_name(b"set").expect("SET is in the table").id;
    let mut payload = Vec::new();
    let mut callers = Vec::new();
    for number in 0..count {
        let key = format!("key:{:012}", number * 7919 % 100_000);
        let slot = slot_of(key.as_bytes());
        mutation::write_slices(&mut payload, set, slot, 0, &[key.as_bytes(), &[b'v'; 32]]);
        callers.push(Caller {
            client: 0,
            seq: number as u32,
            core: 0,
            is_read: false,
            path: CallerPath::Ordered,
            protocol: Protocol::Resp2,
        });
    }
    let batch = DeliveredBatch::new(
        0..payload.len(),
        Some(Arc::new(BatchOrigin {
            callers,
            ..BatchOrigin::default()
        })),
    );
    Arc::new(Delivery {
        id: 1,
        index: 1,
        now_ms: 1_700_000_000_000,
        seed: 1,
        payload: payload.into(),
        batches: vec![batch],
        snapshot_sink: None,
        digest: None,
        snapshot_to_install: None,
    })
}

pub fn run_benchmarks(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("shard/apply");
    for count in [64, 1024] {
        let delivery = delivery_of_sets(count);
        let (mut shard, mut host) = (Shard::new(0, 1, 1), BenchHost::default());
        group.throughput(Throughput::Elements(count as u64));
        group.bench_function(format!("{count} SETs"), |bencher| {
            bencher.iter(|| {
                host.reply_buffer.clear();
                shard.deliver(delivery.clone());
                shard.run(&mut host);
                black_box(host.reply_buffer.len())
            });
        });
        assert_eq!(shard.fatal_error(), None);
    }
    group.finish();
}
