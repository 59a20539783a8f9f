//! What all JSON commands do first: parse their path and values, and look up the document.

use crate::base::limits::JSON_REPLY_BYTES_MAX;
use crate::command::context::Context;
use crate::data::value::Json;
use crate::data::value::json::{Budget, Content, Parsed, Path, PathError};
use crate::net::resp::{Args, Error};

pub(super) const NOT_A_DOCUMENT: Error = Error::NOT_A_DOCUMENT;
pub(super) const NO_SUCH_KEY: Error =
    Error::from_static("ERR could not perform this operation on a key that doesn't exist");
pub(super) const NO_SUCH_PATH: Error = Error::from_static("ERR Path does not exist");
pub(super) const REPLY_TOO_LARGE: Error = Error::from_static("ERR the reply would exceed 1 GB");

const _: () = assert!(JSON_REPLY_BYTES_MAX == 1 << 30);

impl From<PathError> for Error {
    fn from(error: PathError) -> Error {
        Error::new(error.to_string())
    }
}

pub(super) fn wrong_type(expected: &str, found: Content<'_>) -> Error {
    let found = found.type_name();
    Error::new(format!(
        "WRONGTYPE wrong type of path value - expected {expected} but found {found}"
    ))
}

/// The path at argument `index`, which must be the last. The default is the root, as a legacy path.
pub(super) fn optional_path<'a>(
    args: Args<'a>,
    index: usize,
    name: &str,
) -> Result<Path<'a>, Error> {
    match args.try_get(index) {
        None => Ok(Path::LEGACY_ROOT),
        Some(_) if args.len() > index + 1 => Err(Error::arity(name)),
        Some(path) => Ok(Path::parse(path)?),
    }
}

/// Parses a value that is to be stored.
pub(super) fn parse_value(text: &[u8]) -> Result<Parsed, Error> {
    Parsed::new(text).map_err(|error| Error::new(error.to_string()))
}

/// Parses a value that a command computes with. Redis gives these errors a code.
pub(super) fn parse_operand(text: &[u8]) -> Result<Parsed, Error> {
    Parsed::new(text).map_err(|error| Error::new(format!("ERR {error}")))
}

#[derive(Clone, Copy)]
pub(super) enum Lookup {
    Read,
    /// Counts no hit or miss.
    BeforeWrite,
    /// A read by `JSON.MGET`.
    OneOfSeveral,
}

/// Runs `work` on the document at `key`, and charges its steps to a calling script. `None` if the key is missing.
#[inline]
pub(super) fn with_document<T>(
    context: &mut Context<'_>,
    key: &[u8],
    lookup: Lookup,
    work: impl FnOnce(&Json, &mut Budget) -> Result<T, Error>,
) -> Result<Option<T>, Error> {
    let found = match lookup {
        Lookup::Read | Lookup::OneOfSeveral => context.read::<Json>(key),
        Lookup::BeforeWrite => context.peek::<Json>(key),
    };
    let Some(json) = found.map_err(|_| NOT_A_DOCUMENT)? else {
        return Ok(None);
    };
    let mut budget = match lookup {
        Lookup::OneOfSeveral => Budget::for_one_of(usize::MAX, json.packed_len()),
        Lookup::Read | Lookup::BeforeWrite => Budget::for_document(json.packed_len()),
    };
    let result = work(json, &mut budget);
    charge_script(context, budget.steps());
    result.map(Some)
}

#[inline]
pub(super) fn charge_script(context: &mut Context<'_>, steps: u64) {
    let units = &mut context.sink.scanned_units;
    *units = units.saturating_add(steps as usize);
}
