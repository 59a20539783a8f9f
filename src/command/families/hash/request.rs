//! Parses the arguments of field expiry commands.

use crate::command::expiry::{self, Unit};
use crate::net::resp::{Args, Error, parse_int};

/// The latest time at which a field may expire, as in Redis: 46 bits of ms.
const AT_MS_MAX: u64 = (1 << 46) - 1;

/// The condition for changing a field's expiry, or for setting fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    /// `NX`, `XX`, `GT` or `LT`: depends on the current expiry.
    Expiry(expiry::Condition),
    /// `FNX`: none of the fields exists.
    Absent,
    /// `FXX`: all of the fields exist.
    Present,
}

/// The requested change to a field's expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lifetime {
    /// No option was given.
    Unspecified,
    /// Expire at this Unix time in ms, which may be in the past.
    Until(u64),
    Never,
    /// `KEEPTTL`
    Keep,
}

/// Which options a command takes besides `FIELDS`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Command {
    Expire,
    Get,
    Set,
    /// `HSETEX` at cluster version 1, without `NX` and `XX`.
    SetV1,
}

impl Command {
    fn sets(self) -> bool {
        matches!(self, Command::Set | Command::SetV1)
    }
}

/// A parsed command: the fields (with values, for `HSETEX`) and the options before or after them.
pub(super) struct Request<'a> {
    args: Args<'a>,
    first: usize,
    count: usize,
    /// Arguments per field: 1, or 2 with a value.
    step: usize,
    pub condition: Option<Condition>,
    /// `NX`, `XX`: whether the key has to exist.
    pub key_exists: Option<bool>,
    pub lifetime: Lifetime,
}

impl<'a> Request<'a> {
    /// `[option ..] FIELDS count field ..`, in any order, from argument `at` on.
    pub fn parse(
        args: Args<'a>,
        mut at: usize,
        command: Command,
        now_ms: u64,
    ) -> Result<Request<'a>, Error> {
        let mut request = Request {
            args,
            first: 0,
            count: 0,
            step: if command.sets() { 2 } else { 1 },
            condition: None,
            key_exists: None,
            lifetime: Lifetime::Unspecified,
        };
        while at < args.len() {
            if args.is(at, "fields") {
                request.parse_fields(at, command)?;
                at = request.first + request.count * request.step;
            } else if let Some(condition) = condition(args.get(at), command) {
                request.set_condition(condition, command)?;
                at += 1;
            } else if command == Command::Set && (args.is(at, "nx") || args.is(at, "xx")) {
                let exists = args.is(at, "xx");
                if request.key_exists.replace(exists) == Some(!exists) {
                    return Err(Error::SYNTAX);
                }
                at += 1;
            } else {
                at = request.parse_lifetime(at, command, now_ms)?;
            }
        }
        match request.count {
            0 => Err(Error::fixed("ERR missing FIELDS argument")),
            _ => Ok(request),
        }
    }

    /// `FIELDS count field ..` alone, from argument 2 on.
    pub fn only_fields(args: Args<'a>) -> Result<Request<'a>, Error> {
        if !args.is(2, "fields") {
            return Err(Error::fixed(
                "ERR Mandatory argument FIELDS is missing or not at the right position",
            ));
        }
        let count = count(args.get(3)).ok_or(Error::fixed(
            "ERR Number of fields must be a positive integer",
        ))?;
        if count != args.len() - 4 {
            return Err(Error::fixed(
                "ERR The `numfields` parameter must match the number of arguments",
            ));
        }
        Ok(Request {
            args,
            first: 4,
            count,
            step: 1,
            condition: None,
            key_exists: None,
            lifetime: Lifetime::Unspecified,
        })
    }

    pub fn fields(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + use<'a> {
        let (args, first, step) = (self.args, self.first, self.step);
        (0..self.count).map(move |number| args.get(first + number * step))
    }

    /// Fields with their values.
    pub fn pairs(&self) -> impl ExactSizeIterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let (args, first, step) = (self.args, self.first, self.step);
        (0..self.count).map(move |number| {
            let at = first + number * step;
            (args.get(at), args.get(at + 1))
        })
    }

    fn parse_fields(&mut self, at: usize, command: Command) -> Result<(), Error> {
        if self.count > 0 {
            let text = "ERR FIELDS keyword specified multiple times";
            return Err(Error::fixed(text));
        }
        let count = self.args.at(at + 1).and_then(count);
        self.count = count.ok_or(Error::fixed(match command {
            Command::Expire => "ERR Parameter `numFields` should be greater than 0",
            _ => "ERR invalid number of fields",
        }))?;
        self.first = at + 2;
        match self.count > (self.args.len() - self.first) / self.step {
            true => Err(Error::fixed("ERR wrong number of arguments")),
            false => Ok(()),
        }
    }

    fn set_condition(&mut self, condition: Condition, command: Command) -> Result<(), Error> {
        let text = match command {
            // Repeating the same condition is allowed.
            Command::Expire if self.condition.is_none_or(|before| before == condition) => "",
            Command::Expire => "ERR Multiple condition flags specified",
            _ if self.condition.is_none() => "",
            _ => "ERR Only one of FXX or FNX arguments can be specified",
        };
        self.condition = Some(condition);
        match text {
            "" => Ok(()),
            text => Err(Error::fixed(text)),
        }
    }

    /// Parses an expiry option. Returns the index of the next option.
    fn parse_lifetime(&mut self, at: usize, command: Command, now_ms: u64) -> Result<usize, Error> {
        let word = self.args.get(at);
        let unit = Unit::of_option(word).filter(|_| command != Command::Expire);
        let plain = match command {
            Command::Get if word.eq_ignore_ascii_case(b"persist") => Some(Lifetime::Never),
            _ if command.sets() && word.eq_ignore_ascii_case(b"keepttl") => Some(Lifetime::Keep),
            _ => None,
        };
        if unit.is_none() && plain.is_none() {
            let text = format!("ERR unknown argument: {}", word.escape_ascii());
            return Err(Error::new(text));
        }
        if self.lifetime != Lifetime::Unspecified {
            return Err(Error::fixed(match command {
                Command::Set | Command::SetV1 => {
                    "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified"
                }
                _ => "ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified",
            }));
        }
        let Some(unit) = unit else {
            self.lifetime = plain.unwrap_or(Lifetime::Unspecified);
            return Ok(at + 1);
        };
        let time = self.args.at(at + 1);
        let time = time.ok_or(Error::fixed("ERR missing expire time"))?;
        let name = if command.sets() { "hsetex" } else { "hgetex" };
        self.lifetime = Lifetime::Until(parse_expiry(time, unit, now_ms, name)?);
        Ok(at + 2)
    }
}

/// Converts a time argument of `command` to Unix ms.
///
/// # Errors
/// Redis' errors for a time that is not an integer, is negative or is too large.
pub(super) fn parse_expiry(
    time: &[u8],
    unit: Unit,
    now_ms: u64,
    command: &str,
) -> Result<u64, Error> {
    let time = parse_int(time).ok_or(Error::NOT_INTEGER)?;
    if time < 0 {
        return Err(Error::fixed("ERR invalid expire time, must be >= 0"));
    }
    let at_ms = unit.resolve(time, now_ms).map(|at_ms| at_ms as u64);
    let at_ms = at_ms.filter(|at_ms| *at_ms <= AT_MS_MAX);
    at_ms.ok_or_else(|| expiry::invalid_time(command))
}

fn count(argument: &[u8]) -> Option<usize> {
    let count = usize::try_from(parse_int(argument)?).ok()?;
    (count > 0).then_some(count)
}

fn condition(word: &[u8], command: Command) -> Option<Condition> {
    let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
    match command {
        Command::Expire => expiry::Condition::of_option(word).map(Condition::Expiry),
        _ if command.sets() && is(b"fnx") => Some(Condition::Absent),
        _ if command.sets() && is(b"fxx") => Some(Condition::Present),
        _ => None,
    }
}
