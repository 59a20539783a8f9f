//! Parses the arguments of the hash commands that take a `FIELDS` list: the `HEXPIRE` family, `HGETEX`, `HSETEX` and
//! `HGETDEL`.

use crate::command::expiry::{self, TimeUnit};
use crate::net::resp::{Args, Error, parse_int};

/// The latest Unix time in ms at which a field may expire. As in Redis, it must fit in 46 bits.
const FIELD_EXPIRY_MS_MAX: u64 = (1 << 46) - 1;

/// The condition for changing a field's expiry, or for setting fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    /// `NX`, `XX`, `GT` or `LT`: depends on the current expiry.
    Expiry(expiry::ExpiryCondition),
    /// `FNX`: none of the fields exists.
    NoFieldExists,
    /// `FXX`: all of the fields exist.
    AllFieldsExist,
}

/// The requested change to a field's expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExpiryChange {
    /// No option was given.
    Unspecified,
    /// Expire at this Unix time in ms, which may be in the past.
    ExpireAt(u64),
    Persist,
    /// `KEEPTTL`
    KeepTtl,
}

/// The command being parsed, which determines the options that it accepts besides `FIELDS`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldsCommand {
    /// `HEXPIRE`, `HPEXPIRE`, `HEXPIREAT` or `HPEXPIREAT`.
    Hexpire,
    Hgetex,
    Hsetex,
    /// `HSETEX` at cluster version 1 (the initial feature level), which lacks `NX` and `XX`.
    HsetexV1,
}

impl FieldsCommand {
    fn is_hsetex(self) -> bool {
        matches!(self, FieldsCommand::Hsetex | FieldsCommand::HsetexV1)
    }
}

/// A parsed command: the fields (with values, for `HSETEX`) and the options before or after them.
pub(super) struct FieldsRequest<'a> {
    args: Args<'a>,
    first_field_index: usize,
    field_count: usize,
    /// Arguments per field: 1, or 2 with a value.
    args_per_field: usize,
    pub condition: Option<Condition>,
    /// `Some(true)` for `XX` (the key must exist), `Some(false)` for `NX` (it must not).
    pub key_must_exist: Option<bool>,
    pub expiry: ExpiryChange,
}

impl<'a> FieldsRequest<'a> {
    /// Parses options and `FIELDS count field ..`, in any order, starting at `arg_index`.
    pub fn parse(
        args: Args<'a>,
        mut arg_index: usize,
        command: FieldsCommand,
        now_ms: u64,
    ) -> Result<FieldsRequest<'a>, Error> {
        let mut request = FieldsRequest {
            args,
            first_field_index: 0,
            field_count: 0,
            args_per_field: if command.is_hsetex() { 2 } else { 1 },
            condition: None,
            key_must_exist: None,
            expiry: ExpiryChange::Unspecified,
        };
        while arg_index < args.len() {
            if args.is(arg_index, "fields") {
                request.parse_fields(arg_index, command)?;
                arg_index =
                    request.first_field_index + request.field_count * request.args_per_field;
            } else if let Some(condition) = parse_condition(args.get(arg_index), command) {
                request.set_condition(condition, command)?;
                arg_index += 1;
            } else if command == FieldsCommand::Hsetex
                && (args.is(arg_index, "nx") || args.is(arg_index, "xx"))
            {
                let exists = args.is(arg_index, "xx");
                if request.key_must_exist.replace(exists) == Some(!exists) {
                    return Err(Error::SYNTAX);
                }
                arg_index += 1;
            } else {
                arg_index = request.parse_expiry_option(arg_index, command, now_ms)?;
            }
        }
        match request.field_count {
            0 => Err(Error::from_static("ERR missing FIELDS argument")),
            _ => Ok(request),
        }
    }

    /// Parses `FIELDS count field ..` without options, starting at argument 2.
    pub fn parse_fields_only(args: Args<'a>) -> Result<FieldsRequest<'a>, Error> {
        if !args.is(2, "fields") {
            return Err(Error::from_static(
                "ERR Mandatory argument FIELDS is missing or not at the right position",
            ));
        }
        let field_count = parse_field_count(args.get(3)).ok_or(Error::from_static(
            "ERR Number of fields must be a positive integer",
        ))?;
        if field_count != args.len() - 4 {
            return Err(Error::from_static(
                "ERR The `numfields` parameter must match the number of arguments",
            ));
        }
        Ok(FieldsRequest {
            args,
            first_field_index: 4,
            field_count,
            args_per_field: 1,
            condition: None,
            key_must_exist: None,
            expiry: ExpiryChange::Unspecified,
        })
    }

    pub fn fields(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + use<'a> {
        let (args, first, step) = (self.args, self.first_field_index, self.args_per_field);
        (0..self.field_count).map(move |index| args.get(first + index * step))
    }

    /// The fields of `HSETEX`, each with its value.
    pub fn field_value_pairs(
        &self,
    ) -> impl ExactSizeIterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let (args, first, step) = (self.args, self.first_field_index, self.args_per_field);
        (0..self.field_count).map(move |index| {
            let arg_index = first + index * step;
            (args.get(arg_index), args.get(arg_index + 1))
        })
    }

    fn parse_fields(&mut self, arg_index: usize, command: FieldsCommand) -> Result<(), Error> {
        if self.field_count > 0 {
            let message = "ERR FIELDS keyword specified multiple times";
            return Err(Error::from_static(message));
        }
        let count = self.args.try_get(arg_index + 1).and_then(parse_field_count);
        self.field_count = count.ok_or(Error::from_static(match command {
            FieldsCommand::Hexpire => "ERR Parameter `numFields` should be greater than 0",
            _ => "ERR invalid number of fields",
        }))?;
        self.first_field_index = arg_index + 2;
        match self.field_count > (self.args.len() - self.first_field_index) / self.args_per_field {
            true => Err(Error::from_static("ERR wrong number of arguments")),
            false => Ok(()),
        }
    }

    fn set_condition(&mut self, condition: Condition, command: FieldsCommand) -> Result<(), Error> {
        let message = match command {
            // Repeating the same condition is allowed.
            FieldsCommand::Hexpire if self.condition.is_none_or(|before| before == condition) => "",
            FieldsCommand::Hexpire => "ERR Multiple condition flags specified",
            _ if self.condition.is_none() => "",
            _ => "ERR Only one of FXX or FNX arguments can be specified",
        };
        self.condition = Some(condition);
        match message {
            "" => Ok(()),
            message => Err(Error::from_static(message)),
        }
    }

    /// Parses an expiry option. Returns the index of the next option.
    fn parse_expiry_option(
        &mut self,
        arg_index: usize,
        command: FieldsCommand,
        now_ms: u64,
    ) -> Result<usize, Error> {
        let word = self.args.get(arg_index);
        let unit = TimeUnit::from_option(word).filter(|_| command != FieldsCommand::Hexpire);
        let plain = match command {
            FieldsCommand::Hgetex if word.eq_ignore_ascii_case(b"persist") => {
                Some(ExpiryChange::Persist)
            }
            _ if command.is_hsetex() && word.eq_ignore_ascii_case(b"keepttl") => {
                Some(ExpiryChange::KeepTtl)
            }
            _ => None,
        };
        if unit.is_none() && plain.is_none() {
            let message = format!("ERR unknown argument: {}", word.escape_ascii());
            return Err(Error::new(message));
        }
        if self.expiry != ExpiryChange::Unspecified {
            return Err(Error::from_static(match command {
                FieldsCommand::Hsetex | FieldsCommand::HsetexV1 => {
                    "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified"
                }
                _ => "ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified",
            }));
        }
        let Some(unit) = unit else {
            self.expiry = plain.unwrap_or(ExpiryChange::Unspecified);
            return Ok(arg_index + 1);
        };
        let time = self.args.try_get(arg_index + 1);
        let time = time.ok_or(Error::from_static("ERR missing expire time"))?;
        let name = if command.is_hsetex() {
            "hsetex"
        } else {
            "hgetex"
        };
        self.expiry = ExpiryChange::ExpireAt(parse_expiry(time, unit, now_ms, name)?);
        Ok(arg_index + 2)
    }
}

/// Converts a time argument of `command` to Unix ms.
///
/// # Errors
/// Redis' errors for a time that is not an integer, is negative or is too large.
pub(super) fn parse_expiry(
    time: &[u8],
    unit: TimeUnit,
    now_ms: u64,
    command: &str,
) -> Result<u64, Error> {
    let time = parse_int(time).ok_or(Error::NOT_INTEGER)?;
    if time < 0 {
        return Err(Error::from_static("ERR invalid expire time, must be >= 0"));
    }
    let at_ms = unit.to_unix_ms(time, now_ms).map(|at_ms| at_ms as u64);
    let at_ms = at_ms.filter(|at_ms| *at_ms <= FIELD_EXPIRY_MS_MAX);
    at_ms.ok_or_else(|| expiry::invalid_time_error(command))
}

fn parse_field_count(argument: &[u8]) -> Option<usize> {
    let count = usize::try_from(parse_int(argument)?).ok()?;
    (count > 0).then_some(count)
}

fn parse_condition(word: &[u8], command: FieldsCommand) -> Option<Condition> {
    let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
    match command {
        FieldsCommand::Hexpire => expiry::ExpiryCondition::from_option(word).map(Condition::Expiry),
        _ if command.is_hsetex() && is(b"fnx") => Some(Condition::NoFieldExists),
        _ if command.is_hsetex() && is(b"fxx") => Some(Condition::AllFieldsExist),
        _ => None,
    }
}
