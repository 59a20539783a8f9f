//! Cursor and option parsing shared by `SSCAN`, `HSCAN` and `ZSCAN`.

use crate::base::glob;
use crate::catalog::Feature;
use crate::command::context::Context;
use crate::command::spec::Group;
use crate::net::resp::{Args, Error, Reply, parse_int};

/// The default `COUNT`.
const DEFAULT_COUNT: usize = 10;

/// The options after the cursor.
pub struct ScanOptions {
    pattern: Option<glob::Pattern>,
    pub count: usize,
    /// Return only field or member names: the `NOVALUES` option of `HSCAN`, or `NOSCORES` of `ZSCAN`.
    pub names_only: bool,
}

/// The error for `NOVALUES` in any scan but `HSCAN`.
pub const NOVALUES_UNSUPPORTED_ERROR: Error =
    Error::from_static("ERR NOVALUES option can only be used in HSCAN");

/// Parses the cursor in argument 2.
///
/// # Errors
/// `ERR invalid cursor`
pub fn parse_cursor(args: Args<'_>) -> Result<u64, Error> {
    std::str::from_utf8(args.get(2))
        .ok()
        .and_then(|text| text.parse().ok())
        .ok_or(Error::from_static("ERR invalid cursor"))
}

impl ScanOptions {
    /// Parses the options from argument 3 on. `group` is the command group (set, hash or sorted set), which determines
    /// the options that are allowed.
    ///
    /// # Errors
    /// The syntax is invalid, `COUNT` is below 1, or the pattern is too long.
    pub fn parse(context: &Context<'_>, args: Args<'_>, group: Group) -> Result<Self, Error> {
        let mut options = ScanOptions {
            pattern: None,
            count: DEFAULT_COUNT,
            names_only: false,
        };
        let has_flags = context.supports(Feature::ExtendedCommands);
        let mut arg_index = 3;
        while arg_index < args.len() {
            let no_values = has_flags && args.is(arg_index, "novalues");
            if no_values && group != Group::Hash {
                return Err(NOVALUES_UNSUPPORTED_ERROR);
            }
            if no_values
                || (has_flags && group == Group::SortedSet && args.is(arg_index, "noscores"))
            {
                options.names_only = true;
                arg_index += 1;
                continue;
            }
            let value = args.try_get(arg_index + 1).ok_or(Error::SYNTAX)?;
            if args.is(arg_index, "count") {
                let count = parse_int(value).ok_or(Error::NOT_INTEGER)?;
                if count < 1 {
                    return Err(Error::SYNTAX);
                }
                options.count = usize::try_from(count).unwrap_or(usize::MAX);
            } else if args.is(arg_index, "match") {
                options.pattern = Some(glob::Pattern::new(value, false)?);
            } else {
                return Err(Error::SYNTAX);
            }
            arg_index += 2;
        }
        Ok(options)
    }

    /// Whether a field or member name passes the `MATCH` filter.
    ///
    /// # Errors
    /// Matching the pattern exceeded its work limit.
    pub fn matches(&self, name: &[u8]) -> Result<bool, Error> {
        match &self.pattern {
            Some(pattern) => Ok(pattern.matches(name)?),
            None => Ok(true),
        }
    }
}

/// Builds a scan's reply from the next cursor and the matching items.
pub fn reply<'k>(next: u64, found: Vec<Reply<'k>>) -> Reply<'k> {
    Reply::Array(vec![
        Reply::bulk_owned(next.to_string()),
        Reply::Array(found),
    ])
}
