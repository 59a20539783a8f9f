//! HyperLogLog reads.

use std::cell::RefCell;
use std::hash::{BuildHasher, RandomState};

use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::command::context::Context;
use crate::command::spec::Outcome;
use crate::data::value::StringRef;
use crate::net::resp::{Args, Error, Reply};

use super::estimate::{self, Histogram};
use super::simd;
use super::sketch::{self, HllEncoding, REGISTERS, RegisterUpdate, Sketch};

const COUNT_CACHE_SLOTS: usize = 1024;

/// The number of elements that `PFSELFTEST` adds, and its tolerance in standard errors.
const SELFTEST_ELEMENTS: u64 = 100_000;
const SELFTEST_TOLERANCE: f64 = 5.0;

pub(super) fn pfcount<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    if args.len() == 2 {
        let string = context.read_string(args.get(1))?;
        let bytes = string.map(StringRef::as_bytes);
        let count = bytes.map(|bytes| Sketch::parse(&bytes).map(|sketch| count(&sketch)));
        return Ok(Reply::Int(count.transpose()?.unwrap_or(0) as i64));
    }
    let mut values = [0; REGISTERS];
    for key in args.iter_from(1) {
        let string = context.read_string(key)?;
        if let Some(bytes) = string.map(StringRef::as_bytes) {
            Sketch::parse(&bytes)?.merge_into(&mut values);
        }
    }
    Ok(Reply::Int(count_from_registers(&values) as i64))
}

fn count(sketch: &Sketch<'_>) -> u64 {
    sketch.cached_count().unwrap_or_else(|| {
        if sketch.encoding == HllEncoding::Dense {
            return count_dense(sketch);
        }
        let mut registers: Histogram = [0; _];
        sketch.for_each_run(|value, length| registers[usize::from(value)] += length as u32);
        estimate::cardinality(&registers)
    })
}

/// Estimates the cardinality of a dense HyperLogLog. Redis caches the count in the value, but here a read may not
/// change it, so each thread has a cache keyed by a hash of the registers.
fn count_dense(sketch: &Sketch<'_>) -> u64 {
    thread_local! {
        /// The hash seed is secret, so that clients cannot construct a collision.
        static SEED: u64 = RandomState::new().hash_one(0);
        static COUNTS: RefCell<Vec<(u128, u64)>> = RefCell::new(vec![(0, 0); COUNT_CACHE_SLOTS]);
    }
    let hash = xxh3_128_with_seed(sketch.registers(), SEED.with(|seed| *seed));
    COUNTS.with_borrow_mut(|counts| {
        let cached = &mut counts[hash as usize % COUNT_CACHE_SLOTS];
        if cached.0 != hash {
            let mut values = [0; REGISTERS];
            sketch.merge_into(&mut values);
            *cached = (hash, count_from_registers(&values));
        }
        cached.1
    })
}

fn count_from_registers(values: &[u8; REGISTERS]) -> u64 {
    estimate::cardinality(&simd::histogram(values))
}

/// `PFSELFTEST`: checks that both encodings give the same estimate, and that it is close to the true count.
pub(super) fn pfselftest<'k>(context: &'k mut Context<'_>, _args: Args<'_>) -> Outcome<'k> {
    let sparse_bytes_max = context.catalog.encodings().hll_sparse_bytes;
    let (mut one, mut other) = (sketch::empty(), sketch::empty());
    sketch::make_dense(&mut other);
    let error = 1.04 / (REGISTERS as f64).sqrt();
    let mut next_check = 1;
    for number in 1..=SELFTEST_ELEMENTS {
        let update = RegisterUpdate::for_element(&number.to_le_bytes());
        sketch::add(&mut one, update, sparse_bytes_max);
        sketch::add(&mut other, update, sparse_bytes_max);
        if number != next_check {
            continue;
        }
        next_check = (next_check * 10).min(SELFTEST_ELEMENTS);
        let [one, other] = [Sketch::parse(&one)?, Sketch::parse(&other)?].map(|one| count(&one));
        let tolerance = (SELFTEST_TOLERANCE * error * number as f64).ceil() as u64;
        if one != other || one.abs_diff(number) > tolerance {
            let string = format!("ERR TESTFAILED {number} elements count as {one} and {other}");
            return Err(Error::new(string));
        }
    }
    Ok(Reply::Ok)
}
