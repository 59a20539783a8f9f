//! `INCREX`: an increment with bounds and an expiry, typically used by rate limiters.

use crate::command::context::Context;
use crate::command::expiry::{TimeUnit, parse_expiry_ms};
use crate::command::floats::FloatSyntax;
use crate::command::spec::Outcome;
use crate::data::value::{LongDouble, StringRef, Text, Value};
use crate::net::resp::{Args, Error, Reply, parse_int};

const LBOUND_ABOVE_UBOUND: Error = Error::from_static("ERR LBOUND can't be greater than UBOUND");

#[derive(Clone, Copy)]
enum Increment {
    Integer(i64),
    Float(LongDouble),
}

/// The options of `INCREX`, with the bounds and the expiry time still unparsed. Each option may appear only once.
#[derive(Default)]
struct IncrexOptions<'a> {
    increment: Option<Increment>,
    lower_bound: Option<&'a [u8]>,
    upper_bound: Option<&'a [u8]>,
    /// `SATURATE`: a result out of bounds is clamped instead of rejected.
    saturate: bool,
    expiry: Option<(TimeUnit, &'a [u8])>,
    persist: bool,
    /// `ENX`: the expiry applies only to a key that has none.
    expire_only_if_no_ttl: bool,
}

impl<'a> IncrexOptions<'a> {
    fn parse(args: Args<'a>, floats: FloatSyntax) -> Result<IncrexOptions<'a>, Error> {
        let mut options = IncrexOptions::default();
        let mut words = args.iter_from(2);
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or(Error::SYNTAX);
            let has_ttl_option = options.expiry.is_some() || options.persist;
            match word.to_ascii_lowercase().as_slice() {
                b"byint" if options.increment.is_none() => {
                    let amount = parse_integer(value()?, "Increment")?;
                    options.increment = Some(Increment::Integer(amount));
                }
                b"byfloat" if options.increment.is_none() => {
                    let amount = parse_float(floats, value()?, "Increment")?;
                    if !amount.is_finite() {
                        return Err(Error::from_static(
                            "ERR BYFLOAT increment cannot be Infinity",
                        ));
                    }
                    options.increment = Some(Increment::Float(amount));
                }
                b"lbound" if options.lower_bound.is_none() => options.lower_bound = Some(value()?),
                b"ubound" if options.upper_bound.is_none() => options.upper_bound = Some(value()?),
                b"saturate" if !options.saturate => options.saturate = true,
                b"persist" if !has_ttl_option && !options.expire_only_if_no_ttl => {
                    options.persist = true
                }
                b"enx" if !options.persist && !options.expire_only_if_no_ttl => {
                    options.expire_only_if_no_ttl = true;
                }
                word => {
                    let unit = TimeUnit::from_option(word).filter(|_| !has_ttl_option);
                    options.expiry = Some((unit.ok_or(Error::SYNTAX)?, value()?));
                }
            }
        }
        Ok(options)
    }

    /// Parses the lower and upper bound. A bound that is not given is taken from `defaults`.
    fn parse_bounds<N>(
        &self,
        defaults: (N, N),
        parse: impl Fn(&[u8], &str) -> Result<N, Error>,
    ) -> Result<(N, N), Error> {
        let lower = self
            .lower_bound
            .map_or(Ok(defaults.0), |text| parse(text, "LBOUND"))?;
        let upper = self
            .upper_bound
            .map_or(Ok(defaults.1), |text| parse(text, "UBOUND"))?;
        Ok((lower, upper))
    }

    /// The requested expiry, in Unix ms.
    fn expires_at_ms(&self, now_ms: u64) -> Result<Option<u64>, Error> {
        match self.expiry {
            Some((unit, time)) => parse_expiry_ms(time, unit, now_ms, "increx").map(Some),
            None if self.expire_only_if_no_ttl => {
                Err(Error::from_static("ERR ENX flag requires an expiration"))
            }
            None => Ok(None),
        }
    }
}

fn parse_integer(text: &[u8], option_name: &str) -> Result<i64, Error> {
    parse_int(text).ok_or_else(|| {
        Error::new(format!(
            "ERR {option_name} is not an integer or out of range"
        ))
    })
}

fn parse_float(floats: FloatSyntax, text: &[u8], option_name: &str) -> Result<LongDouble, Error> {
    floats
        .long_double(text)
        .ok_or_else(|| Error::new(format!("ERR {option_name} is not a valid float")))
}

/// The increment of an `INCREX` request, if it is an integer and has no bounds or `SATURATE`. Only such increments
/// commute, which eventually consistent databases require.
pub(in crate::command) fn unbounded_increment(args: Args<'_>) -> Result<Option<i64>, Error> {
    let options = IncrexOptions::parse(args, FloatSyntax::NEWEST)?;
    let is_bounded =
        options.lower_bound.is_some() || options.upper_bound.is_some() || options.saturate;
    Ok(match options.increment {
        _ if is_bounded => None,
        None => Some(1),
        Some(Increment::Integer(amount)) => Some(amount),
        Some(Increment::Float(_)) => None,
    })
}

/// `INCREX key [BYINT n | BYFLOAT x] [LBOUND l] [UBOUND u] [SATURATE] [EX s | .. | PERSIST] [ENX]`
///
/// Returns the new value and the increment that was applied. If the result would be out of bounds without `SATURATE`,
/// the applied increment is 0 and nothing changes, not even the expiry.
pub(super) fn increx<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let options = IncrexOptions::parse(args, context.floats())?;
    let reply = match options.increment.unwrap_or(Increment::Integer(1)) {
        Increment::Integer(amount) => add_integer(context, args.get(1), amount, &options)?,
        Increment::Float(amount) => add_float(context, args.get(1), amount, &options)?,
    };
    Ok(Reply::Array(reply.into()))
}

fn add_integer(
    context: &mut Context<'_>,
    key: &[u8],
    amount: i64,
    options: &IncrexOptions<'_>,
) -> Result<[Reply<'static>; 2], Error> {
    let (lower, upper) = options.parse_bounds((i64::MIN, i64::MAX), parse_integer)?;
    if lower > upper {
        return Err(LBOUND_ABOVE_UBOUND);
    }
    let expires_at_ms = options.expires_at_ms(context.now_ms)?;
    let before = context.peek_string(key)?.map_or(Some(0), StringRef::as_int);
    let before = before.ok_or(Error::NOT_INTEGER)?;
    let after = before.saturating_add(amount).clamp(lower, upper);
    if before.checked_add(amount) != Some(after) && !options.saturate {
        return Ok([before, 0].map(Reply::Int));
    }
    let applied = after
        .checked_sub(before)
        .ok_or(Error::from_static("ERR applied increment would overflow"))?;
    store_value_and_expiry(context, key, Text::from_int(after), expires_at_ms, options)?;
    Ok([after, applied].map(Reply::Int))
}

fn add_float(
    context: &mut Context<'_>,
    key: &[u8],
    amount: LongDouble,
    options: &IncrexOptions<'_>,
) -> Result<[Reply<'static>; 2], Error> {
    let floats = context.floats();
    const INFINITE_INCREMENT: Error = Error::from_static("ERR applied increment would be Infinity");
    let (lower, upper) = options.parse_bounds(
        (LongDouble::MAX.negated(), LongDouble::MAX),
        |text, name| parse_float(floats, text, name),
    )?;
    if upper.is_less_than(lower) {
        return Err(LBOUND_ABOVE_UBOUND);
    }
    let expires_at_ms = options.expires_at_ms(context.now_ms)?;
    let before = match context.peek_string(key)? {
        Some(text) => floats
            .long_double(&text.as_bytes())
            .ok_or(Error::NOT_FLOAT)?,
        None => LongDouble::ZERO,
    };
    if !before.is_finite() {
        return Err(Error::from_static("ERR value cannot be Infinity"));
    }
    let resp3 = context.resp3;
    let reply = |number: LongDouble| match resp3 {
        true => Reply::Raw(format!(",{}\r\n", number.format()).into_bytes().into()),
        false => Reply::bulk_owned(number.format()),
    };
    let after = match before.checked_add(amount).ok_or(INFINITE_INCREMENT)? {
        sum if !sum.is_less_than(lower) && !upper.is_less_than(sum) => sum,
        _ if !options.saturate => return Ok([before, LongDouble::ZERO].map(reply)),
        sum if sum.is_less_than(lower) => lower,
        _ => upper,
    };
    let applied = after
        .checked_add(before.negated())
        .filter(|delta| delta.is_finite());
    let applied = applied.ok_or(INFINITE_INCREMENT)?;
    let text = Text::from_bytes(after.format().as_bytes());
    store_value_and_expiry(context, key, text, expires_at_ms, options)?;
    Ok([after, applied].map(reply))
}

fn store_value_and_expiry(
    context: &mut Context<'_>,
    key: &[u8],
    text: Text,
    expires_at_ms: Option<u64>,
    options: &IncrexOptions<'_>,
) -> Result<(), Error> {
    let entry = context.peek_entry(key);
    let (exists, has_expiry) = (
        entry.is_some(),
        entry.is_some_and(|one| one.expires_at_ms() != 0),
    );
    let expires_at_ms = expires_at_ms.filter(|_| !(options.expire_only_if_no_ttl && has_expiry));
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
