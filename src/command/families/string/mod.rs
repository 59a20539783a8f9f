//! String commands, except the bit operations (`bitmap/`).
//!
//! Invariants
//! - A string that is modified in place keeps its expiry. One that is replaced loses it, unless an option says
//!   otherwise.
//! - A string never grows beyond [`BULK_BYTES_MAX`].

mod condition;
mod increx;
mod lcs;
mod number;
mod set;
mod slice;
mod specs;

pub(in crate::command) use increx::unbounded_increment;
pub(in crate::command) use set::has_comparison;
pub use set::keeps_ttl;
pub(in crate::command) use specs::SPECS;

use crate::base::limits::{BULK_BYTES_MAX, ZERO_COPY_BYTES_MIN};
use crate::command::context::Context;
use crate::command::spec::Outcome;
use crate::data::keyspace::EntryRef;
use crate::data::value::StringRef;
use crate::net::resp::{Args, Error, Reply};

fn get<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    Ok(match context.read_string(args.get(1))? {
        Some(StringRef::Bytes(bytes)) if bytes.len() >= ZERO_COPY_BYTES_MIN => {
            let shared = context
                .peek_entry(args.get(1))
                .and_then(EntryRef::shared_string);
            shared.map_or(Reply::bulk(bytes), Reply::Shared)
        }
        Some(string) => string.into_reply(),
        None => Reply::Null,
    })
}

fn mget<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let context = &*context;
    let values = args.iter_from(1).enumerate().map(|(index, key)| {
        context.prefetch(args, index, 1);
        match context.read_string(key) {
            Ok(Some(string)) => string.into_reply(),
            _ => Reply::Null,
        }
    });
    Ok(Reply::Array(values.collect()))
}

fn strlen<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let string = context.read_string(args.get(1))?;
    Ok(Reply::count(string.map_or(0, StringRef::len)))
}

/// Rejects a string length above [`BULK_BYTES_MAX`].
pub(in crate::command) fn check_length(bytes: usize) -> Result<(), Error> {
    if bytes > BULK_BYTES_MAX {
        return Err(Error::from_static(
            "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
        ));
    }
    Ok(())
}
