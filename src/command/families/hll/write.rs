//! HyperLogLog commands that may write: `PFADD`, `PFMERGE` and `PFDEBUG`.

use crate::command::context::Context;
use crate::command::spec::Outcome;
use crate::data::value::{StringRef, Text, Value};
use crate::net::resp::{Args, Error, Reply};

use super::sketch::{self, HllEncoding, REGISTER_COUNT, RegisterUpdate, Sketch};
use super::{dense, sparse};

pub(super) fn pfadd<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (key, sparse_bytes_max) = (
        args.get(1),
        context.catalog.encodings().hll_sparse_bytes_max,
    );
    let add = |bytes: &mut Vec<u8>, from: usize| {
        let updates = args.iter_from(from).map(RegisterUpdate::for_element);
        updates.for_each(|update| sketch::add(bytes, update, sparse_bytes_max));
    };
    let Some(string) = context.peek_string(key)? else {
        let mut string = Text::from_bytes(b"");
        *string.make_mut() = sketch::empty();
        add(string.make_mut(), 2);
        context.set(key, Value::String(string), 0);
        return Ok(Reply::Int(1));
    };
    let bytes = string.as_bytes();
    let sketch = Sketch::parse(&bytes)?;
    let mut updates = args.iter_from(2).map(RegisterUpdate::for_element);
    let first = updates.position(|update| sketch.register_value(update.register) < update.value);
    let Some(first) = first else {
        return Ok(Reply::Int(0));
    };
    if let Some(mut string) = context.change_string(key)? {
        add(string.make_mut(), 2 + first);
    }
    Ok(Reply::Int(1))
}

pub(super) fn pfmerge<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let sparse_bytes_max = context.catalog.encodings().hll_sparse_bytes_max;
    let (mut values, mut may_be_sparse) = ([0; REGISTER_COUNT], true);
    for key in args.iter_from(1) {
        let string = context.read_string(key)?;
        if let Some(bytes) = string.map(StringRef::as_bytes) {
            let sketch = Sketch::parse(&bytes)?;
            may_be_sparse &= sketch.encoding == HllEncoding::Sparse;
            sketch.merge_into(&mut values);
        }
    }
    let mut string = context.change_or_create_string(args.get(1))?;
    *string.make_mut() = sketch::encode(&values, may_be_sparse, sparse_bytes_max);
    Ok(Reply::Ok)
}

/// `PFDEBUG GETREG|DECODE|ENCODING|TODENSE key`
pub(super) fn pfdebug<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let key = args.get(2);
    let string = context.peek_string(key)?;
    let string = string.ok_or(Error::from_static("ERR The specified key does not exist"))?;
    let bytes = string.as_bytes();
    let sketch = Sketch::parse(&bytes)?;
    let is_sparse = sketch.encoding == HllEncoding::Sparse;
    match args.get(1).to_ascii_lowercase().as_slice() {
        b"decode" if is_sparse => return Ok(Reply::bulk_owned(format_runs(&sketch))),
        b"decode" => return Err(Error::from_static("ERR HLL encoding is not sparse")),
        b"encoding" => return Ok(Reply::Simple(if is_sparse { "sparse" } else { "dense" })),
        b"getreg" | b"todense" => {}
        _ => {
            return Err(Error::new(format!(
                "ERR Unknown PFDEBUG subcommand '{}'",
                args.get(1).escape_ascii()
            )));
        }
    }
    if is_sparse && let Some(mut string) = context.change_string(key)? {
        sketch::make_dense(string.make_mut());
    }
    if args.is(1, "todense") {
        return Ok(Reply::int_from_bool(is_sparse));
    }
    let string = context.peek_string(key)?;
    let registers = string.and_then(StringRef::bytes).unwrap_or_default();
    let registers = &registers[sketch::HEADER_BYTES..];
    let values = dense::register_values(registers).map(|value| Reply::Int(i64::from(value)));
    Ok(Reply::Array(values.collect()))
}

/// Formats a sparse HyperLogLog as Redis' `PFDEBUG DECODE` does: `z:length` for a one-byte run of zeros, `Z:length` for
/// a two-byte run of zeros, and `v:value,length` for a run of a nonzero value.
fn format_runs(sketch: &Sketch<'_>) -> String {
    let runs = sparse::runs(sketch.registers());
    let runs = runs.map(|(_, run)| match run.value {
        0 if run.is_long_zero_run() => format!("Z:{}", run.length),
        0 => format!("z:{}", run.length),
        value => format!("v:{value},{}", run.length),
    });
    runs.collect::<Vec<_>>().join(" ")
}
