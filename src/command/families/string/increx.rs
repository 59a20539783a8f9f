//! `INCREX`: an increment with bounds and an expiry, as rate limiters need it.

use crate::command::context::Context;
use crate::command::expiry::{Unit, expiry_at};
use crate::command::spec::Outcome;
use crate::data::value::{Extended, StringRef, Text, Value};
use crate::net::resp::{Args, Error, Reply, parse_int};

const CROSSED_BOUNDS: Error = Error::fixed("ERR LBOUND can't be greater than UBOUND");

#[derive(Clone, Copy)]
enum Increment {
    Integer(i64),
    Float(Extended),
}

/// The options as given. Each may appear once.
#[derive(Default)]
struct Options<'a> {
    increment: Option<Increment>,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    /// A result out of bounds is clamped instead of rejected.
    saturate: bool,
    expiry: Option<(Unit, &'a [u8])>,
    persist: bool,
    /// `ENX`: the expiry applies only to a key that has none.
    only_first_expiry: bool,
}

impl<'a> Options<'a> {
    fn parse(args: Args<'a>) -> Result<Options<'a>, Error> {
        let mut options = Options::default();
        let mut words = args.iter_from(2);
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or(Error::SYNTAX);
            let has_lifetime = options.expiry.is_some() || options.persist;
            match word.to_ascii_lowercase().as_slice() {
                b"byint" if options.increment.is_none() => {
                    let by = integer(value()?, "Increment")?;
                    options.increment = Some(Increment::Integer(by));
                }
                b"byfloat" if options.increment.is_none() => {
                    let by = float(value()?, "Increment")?;
                    if !by.is_finite() {
                        return Err(Error::fixed("ERR BYFLOAT increment cannot be Infinity"));
                    }
                    options.increment = Some(Increment::Float(by));
                }
                b"lbound" if options.lower.is_none() => options.lower = Some(value()?),
                b"ubound" if options.upper.is_none() => options.upper = Some(value()?),
                b"saturate" if !options.saturate => options.saturate = true,
                b"persist" if !has_lifetime && !options.only_first_expiry => options.persist = true,
                b"enx" if !options.persist && !options.only_first_expiry => {
                    options.only_first_expiry = true;
                }
                word => {
                    let unit = Unit::of_option(word).filter(|_| !has_lifetime);
                    options.expiry = Some((unit.ok_or(Error::SYNTAX)?, value()?));
                }
            }
        }
        Ok(options)
    }

    /// Parses the lower and upper bound, with `widest` as the defaults.
    fn bounds<N>(
        &self,
        widest: (N, N),
        parse: fn(&[u8], &str) -> Result<N, Error>,
    ) -> Result<(N, N), Error> {
        let lower = self
            .lower
            .map_or(Ok(widest.0), |text| parse(text, "LBOUND"))?;
        let upper = self
            .upper
            .map_or(Ok(widest.1), |text| parse(text, "UBOUND"))?;
        Ok((lower, upper))
    }

    /// The requested expiry, in Unix ms.
    fn expires_at_ms(&self, now_ms: u64) -> Result<Option<u64>, Error> {
        match self.expiry {
            Some((unit, time)) => expiry_at(time, unit, now_ms, "increx").map(Some),
            None if self.only_first_expiry => {
                Err(Error::fixed("ERR ENX flag requires an expiration"))
            }
            None => Ok(None),
        }
    }
}

fn integer(text: &[u8], what: &str) -> Result<i64, Error> {
    parse_int(text)
        .ok_or_else(|| Error::new(format!("ERR {what} is not an integer or out of range")))
}

fn float(text: &[u8], what: &str) -> Result<Extended, Error> {
    Extended::parse(text).ok_or_else(|| Error::new(format!("ERR {what} is not a valid float")))
}

/// The request's increment, if it is an integer without bounds. Only such increments commute.
pub(in crate::command) fn unbounded_increment(args: Args<'_>) -> Result<Option<i64>, Error> {
    let options = Options::parse(args)?;
    let is_bounded = options.lower.is_some() || options.upper.is_some() || options.saturate;
    Ok(match options.increment {
        _ if is_bounded => None,
        None => Some(1),
        Some(Increment::Integer(by)) => Some(by),
        Some(Increment::Float(_)) => None,
    })
}

/// `INCREX key [BYINT n | BYFLOAT x] [LBOUND l] [UBOUND u] [SATURATE] [EX s | .. | PERSIST] [ENX]`
///
/// Returns the value and the increment that was applied. A rejected increment is 0 and changes
/// nothing, not even the expiry.
pub(super) fn increx<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let options = Options::parse(args)?;
    let reply = match options.increment.unwrap_or(Increment::Integer(1)) {
        Increment::Integer(by) => add_integer(context, args.get(1), by, &options)?,
        Increment::Float(by) => add_float(context, args.get(1), by, &options)?,
    };
    Ok(Reply::Array(reply.into()))
}

fn add_integer(
    context: &mut Context<'_>,
    key: &[u8],
    by: i64,
    options: &Options<'_>,
) -> Result<[Reply<'static>; 2], Error> {
    let (lower, upper) = options.bounds((i64::MIN, i64::MAX), integer)?;
    if lower > upper {
        return Err(CROSSED_BOUNDS);
    }
    let expires_at_ms = options.expires_at_ms(context.now_ms)?;
    let before = context.peek_string(key)?.map_or(Some(0), StringRef::as_int);
    let before = before.ok_or(Error::NOT_INTEGER)?;
    let after = before.saturating_add(by).clamp(lower, upper);
    if before.checked_add(by) != Some(after) && !options.saturate {
        return Ok([before, 0].map(Reply::Int));
    }
    let applied = after
        .checked_sub(before)
        .ok_or(Error::fixed("ERR applied increment would overflow"))?;
    store(context, key, Text::int(after), expires_at_ms, options)?;
    Ok([after, applied].map(Reply::Int))
}

fn add_float(
    context: &mut Context<'_>,
    key: &[u8],
    by: Extended,
    options: &Options<'_>,
) -> Result<[Reply<'static>; 2], Error> {
    const INFINITE: Error = Error::fixed("ERR applied increment would be Infinity");
    let (lower, upper) = options.bounds((Extended::MAX.negated(), Extended::MAX), float)?;
    if upper.is_below(lower) {
        return Err(CROSSED_BOUNDS);
    }
    let expires_at_ms = options.expires_at_ms(context.now_ms)?;
    let before = match context.peek_string(key)? {
        Some(text) => Extended::parse(&text.as_bytes()).ok_or(Error::NOT_FLOAT)?,
        None => Extended::ZERO,
    };
    if !before.is_finite() {
        return Err(Error::fixed("ERR value cannot be Infinity"));
    }
    let resp3 = context.resp3;
    let reply = |number: Extended| match resp3 {
        true => Reply::Raw(format!(",{}\r\n", number.print()).into_bytes().into()),
        false => Reply::bulk_owned(number.print()),
    };
    let after = match before.plus(by).ok_or(INFINITE)? {
        sum if !sum.is_below(lower) && !upper.is_below(sum) => sum,
        _ if !options.saturate => return Ok([before, Extended::ZERO].map(reply)),
        sum if sum.is_below(lower) => lower,
        _ => upper,
    };
    let applied = after.plus(before.negated()).filter(|one| one.is_finite());
    let applied = applied.ok_or(INFINITE)?;
    let text = Text::key(after.print().as_bytes());
    store(context, key, text, expires_at_ms, options)?;
    Ok([after, applied].map(reply))
}

fn store(
    context: &mut Context<'_>,
    key: &[u8],
    text: Text,
    expires_at_ms: Option<u64>,
    options: &Options<'_>,
) -> Result<(), Error> {
    let entry = context.peek_entry(key);
    let (exists, has_expiry) = (
        entry.is_some(),
        entry.is_some_and(|one| one.expires_at_ms() != 0),
    );
    let expires_at_ms = expires_at_ms.filter(|_| !(options.only_first_expiry && has_expiry));
    if expires_at_ms.is_some_and(|at_ms| at_ms <= context.now_ms) {
        context.remove(key);
    } else if exists {
        if let Some(mut old) = context.change_string(key)? {
            old.assign(text);
        }
        if let Some(at_ms) = expires_at_ms.or(options.persist.then_some(0)) {
            context.set_expiry(key, at_ms);
        }
    } else {
        context.set(key, Value::String(text), expires_at_ms.unwrap_or(0));
    }
    Ok(())
}
