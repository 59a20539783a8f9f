//! Benchmarks of key lookups and writes, both with data that fits in the CPU caches and with data that does not.

use std::hint::black_box;

use criterion::Criterion;
use quorate::data::keyspace::{ChangeSink, Keyspace, WriteHandle};

/// Two key counts: one that fits in the L2 cache, and one that fits in no CPU cache.
const KEY_COUNTS: [(&str, usize); 2] = [("1k keys", 1_000), ("1M keys", 1_000_000)];

const NOW_MS: u64 = 1_700_000_000_000;

fn numbered_key(number: usize) -> [u8; 16] {
    let mut key = *b"key:000000000000";
    let mut rest = number;
    for digit in key[4..].iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    key
}

/// Returns a generator of indexes below `count`, in an order that the CPU's prefetcher cannot predict.
fn random_indexes(count: usize) -> impl FnMut() -> usize {
    let mut state = 0x9E37_79B9_7F4A_7C15_u64;
    move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state % count as u64) as usize
    }
}

pub fn run_benchmarks(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("keyspace");
    for (name, count) in KEY_COUNTS {
        let (mut keyspace, mut sink) = (Keyspace::new(1), ChangeSink::default());
        let database = keyspace.db_mut(0);
        for number in 0..count {
            WriteHandle::new(database, &mut sink, 0, NOW_MS, 1)
                .set_string(&numbered_key(number), &[b'v'; 32]);
        }
        let mut next = random_indexes(count);
        group.bench_function(format!("get, {name}"), |bencher| {
            bencher.iter(|| {
                database
                    .get(&numbered_key(next()), NOW_MS)
                    .map(|entry| entry.version())
            });
        });
        group.bench_function(format!("get 16 asked for ahead, {name}"), |bencher| {
            bencher.iter(|| {
                let keys: [[u8; 16]; 16] = std::array::from_fn(|_| numbered_key(next()));
                let hashes = keys.map(|key| database.prefetch_bucket(&key));
                hashes
                    .iter()
                    .for_each(|hash| database.prefetch_entry(*hash));
                for key in &keys {
                    black_box(database.get(key, NOW_MS));
                }
            });
        });
        group.bench_function(format!("set, {name}"), |bencher| {
            bencher.iter(|| {
                let mut handle = WriteHandle::new(database, &mut sink, 0, NOW_MS, 2);
                handle.set_string(&numbered_key(next()), &[b'w'; 32]);
            });
        });
        group.bench_function(format!("set and remove, {name}"), |bencher| {
            bencher.iter(|| {
                let mut handle = WriteHandle::new(database, &mut sink, 0, NOW_MS, 2);
                handle.set_string(b"another", &[b'w'; 32]);
                black_box(handle.remove(b"another"))
            });
        });
    }
    group.finish();
}
