//! Cursor and option parsing shared by `SSCAN`, `HSCAN` and `ZSCAN`.

use crate::base::glob;
use crate::catalog::version;
use crate::command::context::Context;
use crate::command::spec::Group;
use crate::net::resp::{Args, Error, Reply, parse_int};

/// The default `COUNT`.
const COUNT: usize = 10;

/// The options after the cursor.
pub struct Options {
    pattern: Option<glob::Pattern>,
    pub count: usize,
    /// `NOVALUES` of `HSCAN`, `NOSCORES` of `ZSCAN`.
    pub names_only: bool,
}

/// The error for `NOVALUES` in any scan but `HSCAN`.
pub const ONLY_HSCAN: Error = Error::fixed("ERR NOVALUES option can only be used in HSCAN");

/// The cursor, argument 2.
///
/// # Errors
/// `ERR invalid cursor`
pub fn cursor(args: Args<'_>) -> Result<u64, Error> {
    std::str::from_utf8(args.get(2))
        .ok()
        .and_then(|text| text.parse().ok())
        .ok_or(Error::fixed("ERR invalid cursor"))
}

impl Options {
    /// The options from argument 3 on, for a scan of a value of this type.
    ///
    /// # Errors
    /// A syntax error, also for a count below 1; a pattern that is too long.
    pub fn parse(context: &Context<'_>, args: Args<'_>, group: Group) -> Result<Self, Error> {
        let mut options = Options {
            pattern: None,
            count: COUNT,
            names_only: false,
        };
        let has_flags = context.since(version::SECOND);
        let mut at = 3;
        while at < args.len() {
            let no_values = has_flags && args.is(at, "novalues");
            if no_values && group != Group::Hash {
                return Err(ONLY_HSCAN);
            }
            if no_values || (has_flags && group == Group::SortedSet && args.is(at, "noscores")) {
                options.names_only = true;
                at += 1;
                continue;
            }
            let value = args.at(at + 1).ok_or(Error::SYNTAX)?;
            if args.is(at, "count") {
                let count = parse_int(value).ok_or(Error::NOT_INTEGER)?;
                if count < 1 {
                    return Err(Error::SYNTAX);
                }
                options.count = usize::try_from(count).unwrap_or(usize::MAX);
            } else if args.is(at, "match") {
                options.pattern = Some(glob::Pattern::new(value, false)?);
            } else {
                return Err(Error::SYNTAX);
            }
            at += 2;
        }
        Ok(options)
    }

    /// Whether a name passes the `MATCH` filter.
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

/// The reply of a scan: the next cursor and what was found.
pub fn reply<'k>(next: u64, found: Vec<Reply<'k>>) -> Reply<'k> {
    Reply::Array(vec![
        Reply::bulk_owned(next.to_string()),
        Reply::Array(found),
    ])
}
