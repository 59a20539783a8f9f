//! HyperLogLog reads.

use crate::command::context::Context;
use crate::command::spec::Outcome;
use crate::resp::{Args, Error, Reply};
use crate::value::StringRef;

use super::estimate::{self, Histogram};
use super::sketch::{self, Mark, REGISTERS, Sketch};

/// Elements that the test counts, and by how many standard errors it may be off.
const TESTED: u64 = 100_000;
const ERRORS_MAX: f64 = 5.0;

pub(super) fn pfcount<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    if args.len() == 2 {
        let text = context.read_string(args.get(1))?;
        let bytes = text.map(StringRef::as_bytes);
        let count = bytes.map(|bytes| Sketch::read(&bytes).map(|sketch| count(&sketch)));
        return Ok(Reply::Int(count.transpose()?.unwrap_or(0) as i64));
    }
    let mut values = [0; REGISTERS];
    for key in args.iter_from(1) {
        let text = context.read_string(key)?;
        if let Some(bytes) = text.map(StringRef::as_bytes) {
            Sketch::read(&bytes)?.merge_into(&mut values);
        }
    }
    Ok(Reply::Int(count_of(&values) as i64))
}

fn count(sketch: &Sketch<'_>) -> u64 {
    sketch.kept_count().unwrap_or_else(|| {
        let mut registers: Histogram = [0; _];
        sketch.each(|value, length| registers[usize::from(value)] += length as u32);
        estimate::count(&registers)
    })
}

fn count_of(values: &[u8; REGISTERS]) -> u64 {
    let mut registers: Histogram = [0; _];
    let values = values.iter().map(|value| usize::from(*value));
    values.for_each(|value| registers[value] += 1);
    estimate::count(&registers)
}

/// Counts elements whose number is known, in both forms: they hold the same, and are not far off.
pub(super) fn pfselftest<'k>(context: &'k mut Context<'_>, _args: Args<'_>) -> Outcome<'k> {
    let sparse_bytes_max = context.catalog.encodings().hll_sparse_bytes;
    let (mut one, mut other) = (sketch::empty(), sketch::empty());
    sketch::make_dense(&mut other);
    let error = 1.04 / (REGISTERS as f64).sqrt();
    let mut checked = 1;
    for number in 1..=TESTED {
        let mark = Mark::of(&number.to_le_bytes());
        sketch::add(&mut one, mark, sparse_bytes_max);
        sketch::add(&mut other, mark, sparse_bytes_max);
        if number != checked {
            continue;
        }
        checked = (checked * 10).min(TESTED);
        let [one, other] = [Sketch::read(&one)?, Sketch::read(&other)?].map(|one| count(&one));
        let most = (ERRORS_MAX * error * number as f64).ceil() as u64;
        if one != other || one.abs_diff(number) > most {
            let text = format!("ERR TESTFAILED {number} elements count as {one} and {other}");
            return Err(Error::new(text));
        }
    }
    Ok(Reply::Ok)
}
