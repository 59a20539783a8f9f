//! `BF.SCANDUMP` and `BF.LOADCHUNK`, which copy a filter in chunks.
//!
//! The chunk with the iterator 1 is the filter's outline; loading it replaces any filter at the key. The others are
//! ranges of the bitmaps, and their iterator is the position at which they end, plus 1.

use crate::command::context::Context;
use crate::command::spec::Outcome;
use crate::data::value::{Bloom, BloomOutline, ValueVariant};
use crate::net::resp::{Args, Error, Reply, parse_int};

use super::{NOT_FOUND, SizeLimit};

const BAD_DATA: Error = Error::from_static("ERR received bad data");
const BAD_ITERATOR: Error = Error::from_static("ERR invalid iterator");

fn parse_iterator(text: &[u8]) -> Result<usize, Error> {
    let number =
        parse_int(text).ok_or(Error::from_static("ERR Second argument must be numeric"))?;
    number.try_into().map_err(|_| BAD_ITERATOR)
}

pub(super) fn scandump<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let filter = context.read::<Bloom>(args.get(1))?.ok_or(NOT_FOUND)?;
    let (next, chunk) = match parse_iterator(args.get(2))? {
        0 => (1, Reply::bulk_owned(filter.outline().to_bytes())),
        iterator => match filter.chunk_at(iterator - 1) {
            [] => (0, Reply::bulk(b"")),
            chunk => (iterator + chunk.len(), Reply::bulk(chunk)),
        },
    };
    Ok(Reply::Array(vec![Reply::count(next), chunk]))
}

pub(super) fn loadchunk<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (key, iterator, chunk) = (args.get(1), parse_iterator(args.get(2))?, args.get(3));
    match context.peek::<Bloom>(key)? {
        _ if iterator == 1 => {
            let outline = BloomOutline::from_bytes(chunk).map_err(|_| BAD_DATA)?;
            SizeLimit::of(context).check(outline.bitmap_bytes())?;
            context.set(key, Bloom::from_outline(outline).into_value(), 0);
        }
        None => return Err(NOT_FOUND),
        Some(filter) => {
            let start = iterator.checked_sub(chunk.len() + 1).ok_or(BAD_DATA)?;
            // As in Redis, a chunk lies within one layer.
            let first = filter.outline().spans(start..iterator - 1).next();
            first
                .filter(|(_, range)| range.len() == chunk.len())
                .ok_or(BAD_ITERATOR)?;
            let mut filter = context.change::<Bloom>(key)?.ok_or(NOT_FOUND)?;
            filter.write_at(start, chunk).map_err(|_| BAD_ITERATOR)?;
        }
    }
    Ok(Reply::Ok)
}
