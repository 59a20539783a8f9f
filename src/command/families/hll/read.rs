//! Read-only HyperLogLog commands: `PFCOUNT` and `PFSELFTEST`.

use std::cell::RefCell;
use std::hash::{BuildHasher, RandomState};

use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::command::context::Context;
use crate::command::spec::Outcome;
use crate::data::value::StringRef;
use crate::net::resp::{Args, Error, Reply};

use super::estimate::{self, Histogram};
use super::simd;
use super::sketch::{self, HllEncoding, REGISTER_COUNT, RegisterUpdate, Sketch};

const CARDINALITY_CACHE_ENTRIES: usize = 1024;

/// The number of elements that `PFSELFTEST` adds, and its tolerance in standard errors.
const SELFTEST_ELEMENTS: u64 = 100_000;
const SELFTEST_TOLERANCE_STD_ERRORS: f64 = 5.0;

pub(super) fn pfcount<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    if args.len() == 2 {
        let string = context.read_string(args.get(1))?;
        let bytes = string.map(StringRef::as_bytes);
        let count = bytes.map(|bytes| Sketch::parse(&bytes).map(|sketch| cardinality(&sketch)));
        return Ok(Reply::Int(count.transpose()?.unwrap_or(0) as i64));
    }
    let mut values = [0; REGISTER_COUNT];
    for key in args.iter_from(1) {
        let string = context.read_string(key)?;
        if let Some(bytes) = string.map(StringRef::as_bytes) {
            Sketch::parse(&bytes)?.merge_into(&mut values);
        }
    }
    Ok(Reply::Int(cardinality_from_registers(&values) as i64))
}

fn cardinality(sketch: &Sketch<'_>) -> u64 {
    sketch.cached_count().unwrap_or_else(|| {
        if sketch.encoding == HllEncoding::Dense {
            return dense_cardinality(sketch);
        }
        let mut registers: Histogram = [0; _];
        sketch.for_each_run(|value, length| registers[usize::from(value)] += length as u32);
        estimate::cardinality(&registers)
    })
}

/// Estimates the cardinality of a dense HyperLogLog. Redis caches the result in the stored string, but here a read must
/// not modify stored data, so each thread has its own cache, keyed by a hash of the registers.
fn dense_cardinality(sketch: &Sketch<'_>) -> u64 {
    thread_local! {
        /// The hash seed is secret, so that clients cannot construct a collision.
        static SEED: u64 = RandomState::new().hash_one(0);
        static CARDINALITY_CACHE: RefCell<Vec<(u128, u64)>> = RefCell::new(vec![(0, 0); CARDINALITY_CACHE_ENTRIES]);
    }
    let hash = xxh3_128_with_seed(sketch.registers(), SEED.with(|seed| *seed));
    CARDINALITY_CACHE.with_borrow_mut(|counts| {
        let cached = &mut counts[hash as usize % CARDINALITY_CACHE_ENTRIES];
        if cached.0 != hash {
            let mut values = [0; REGISTER_COUNT];
            sketch.merge_into(&mut values);
            *cached = (hash, cardinality_from_registers(&values));
        }
        cached.1
    })
}

fn cardinality_from_registers(values: &[u8; REGISTER_COUNT]) -> u64 {
    estimate::cardinality(&simd::histogram(values))
}

/// `PFSELFTEST`: checks that both encodings give the same estimate, and that it is close to the true count.
pub(super) fn pfselftest<'k>(context: &'k mut Context<'_>, _args: Args<'_>) -> Outcome<'k> {
    let sparse_bytes_max = context.catalog.encodings().hll_sparse_bytes_max;
    let (mut one, mut other) = (sketch::empty(), sketch::empty());
    sketch::make_dense(&mut other);
    let error = 1.04 / (REGISTER_COUNT as f64).sqrt();
    let mut next_check = 1;
    for number in 1..=SELFTEST_ELEMENTS {
        let update = RegisterUpdate::for_element(&number.to_le_bytes());
        sketch::add(&mut one, update, sparse_bytes_max);
        sketch::add(&mut other, update, sparse_bytes_max);
        if number != next_check {
            continue;
        }
        next_check = (next_check * 10).min(SELFTEST_ELEMENTS);
        let [one, other] =
            [Sketch::parse(&one)?, Sketch::parse(&other)?].map(|one| cardinality(&one));
        let tolerance = (SELFTEST_TOLERANCE_STD_ERRORS * error * number as f64).ceil() as u64;
        if one != other || one.abs_diff(number) > tolerance {
            let string = format!("ERR TESTFAILED {number} elements count as {one} and {other}");
            return Err(Error::new(string));
        }
    }
    Ok(Reply::Ok)
}
