//! Parses the parameters with which `BF.RESERVE` and `BF.INSERT` create a filter.

use crate::base::limits::{BLOOM_CAPACITY_MAX, BLOOM_EXPANSION_MAX};
use crate::data::value::BloomParameters;
use crate::net::resp::{Args, Error, parse_double, parse_int};

/// `BF.RESERVE key error_rate capacity [EXPANSION expansion] [NONSCALING]`
pub(super) fn parse_reserve(
    args: Args<'_>,
    defaults: BloomParameters,
) -> Result<BloomParameters, Error> {
    let mut parameters = BloomParameters {
        error_rate: parse_error_rate(args.get(2))?,
        capacity: parse_capacity(args.get(3))?,
        ..defaults
    };
    let (mut index, mut expands) = (4, false);
    while index < args.len() {
        if args.is(index, "nonscaling") {
            parameters.is_scaling = false;
        } else if args.is(index, "expansion") {
            index += 1;
            let text = args
                .try_get(index)
                .ok_or(Error::from_static("ERR no expansion"))?;
            parameters.expansion = parse_expansion(text)?;
            expands = parameters.expansion > 0;
        } else {
            return Err(Error::SYNTAX);
        }
        index += 1;
    }
    match expands && !parameters.is_scaling {
        true => Err(Error::from_static("ERR nonscaling filters cannot expand")),
        false => Ok(parameters),
    }
}

/// `BF.INSERT key [CAPACITY capacity] [ERROR error] [EXPANSION expansion] [NOCREATE] [NONSCALING] ITEMS item ..`
///
/// Returns the parameters, or `None` for `NOCREATE`, and the index of the first item.
pub(super) fn parse_insert(
    args: Args<'_>,
    mut parameters: BloomParameters,
) -> Result<(Option<BloomParameters>, usize), Error> {
    let (mut index, mut may_create) = (2, true);
    // Every option, and `ITEMS`, has an argument after it.
    while let Some(value) = args.try_get(index + 1) {
        let mut length = 2;
        if args.is(index, "items") {
            return Ok((may_create.then_some(parameters), index + 1));
        } else if args.is(index, "capacity") {
            parameters.capacity = parse_capacity(value)?;
        } else if args.is(index, "error") {
            parameters.error_rate = parse_error_rate(value)?;
        } else if args.is(index, "expansion") {
            parameters.expansion = parse_expansion(value)?;
        } else if args.is(index, "nocreate") {
            (may_create, length) = (false, 1);
        } else if args.is(index, "nonscaling") {
            (parameters.is_scaling, length) = (false, 1);
        } else {
            return Err(Error::SYNTAX);
        }
        index += length;
    }
    Err(Error::arity("bf.insert"))
}

fn parse_error_rate(text: &[u8]) -> Result<f64, Error> {
    let rate = parse_double(text).ok_or(Error::from_static("ERR bad error rate"))?;
    match rate > 0.0 && rate < 1.0 {
        true => Ok(rate),
        false => Err(Error::from_static(
            "ERR error rate must be in the range (0, 1)",
        )),
    }
}

fn parse_capacity(text: &[u8]) -> Result<u64, Error> {
    parse_in_range("capacity", text, 1, BLOOM_CAPACITY_MAX)
}

fn parse_expansion(text: &[u8]) -> Result<u32, Error> {
    parse_in_range("expansion", text, 0, BLOOM_EXPANSION_MAX.into()).map(|number| number as u32)
}

fn parse_in_range(name: &str, text: &[u8], min: u64, max: u64) -> Result<u64, Error> {
    let number = parse_int(text).ok_or_else(|| Error::new(format!("ERR bad {name}")))?;
    let number = u64::try_from(number)
        .ok()
        .filter(|number| (min..=max).contains(number));
    number.ok_or_else(|| Error::new(format!("ERR {name} must be in the range [{min}, {max}]")))
}
