//! The commands allowed in an eventually consistent ("eventual") database, where nodes write concurrently and a key's
//! last write wins.
//!
//! The other commands could lose data silently: of two concurrent changes to a list, only one would survive.

use std::sync::LazyLock;

use crate::base::limits::EVENTUAL_REQUEST_BYTES_MAX;
use crate::net::resp::{Args, Error, parse_int};

use super::families::string::unbounded_increment;
use super::spec::{Group, Keys, Spec};
use super::table::table;
use super::transaction::ERROR_REPLY_ID;

const ALLOWED_COMMANDS: &[&str] = &[
    "dbsize",
    "decr",
    "decrby",
    "del",
    "delex",
    "delifeq",
    "digest",
    "eval",
    "eval_ro",
    "evalsha",
    "evalsha_ro",
    "exists",
    "expire",
    "expireat",
    "expiretime",
    "fcall",
    "fcall_ro",
    "flushdb",
    "get",
    "getdel",
    "getex",
    "getrange",
    "getset",
    "incr",
    "incrby",
    "increx",
    "keys",
    "mget",
    "mset",
    "msetex",
    "msetnx",
    "persist",
    "pexpire",
    "pexpireat",
    "pexpiretime",
    "psetex",
    "pttl",
    "randomkey",
    "scan",
    "set",
    "setex",
    "setnx",
    "strlen",
    "substr",
    "touch",
    "ttl",
    "type",
    "unlink",
];

/// Whether the command is in `ALLOWED_COMMANDS`, or is a custom one. That runs like a script: each of its calls is
/// checked.
fn is_in_allowlist(spec: &Spec) -> bool {
    spec.is_custom() || ALLOWED_COMMANDS.contains(&spec.name)
}

/// Whether a command is allowed, indexed by command id.
static IS_ALLOWED_BY_ID: LazyLock<Vec<bool>> = LazyLock::new(|| {
    let mut allowed = vec![false; usize::from(ERROR_REPLY_ID) + 1];
    allowed[usize::from(ERROR_REPLY_ID)] = true;
    for spec in table().iter().filter(|spec| is_in_allowlist(spec)) {
        let id = usize::from(spec.id);
        allowed.resize(allowed.len().max(id + 1), false);
        allowed[id] = true;
    }
    allowed
});

/// These `INCREX` options are rejected because concurrent increments from different nodes are summed: no bound can be
/// enforced, and a float sum depends on the order of addition.
const INCREX_OPTION_UNSUPPORTED: Error = Error::from_static(
    "ERR INCREX with BYFLOAT, LBOUND, UBOUND or SATURATE is refused in an eventual database: other nodes \
     may increment at the same moment. Use a database with a log",
);

pub(super) const STATE_UNSUPPORTED: Error = Error::from_static(
    "ERR an application's state is refused in an eventual database: it has strings and counters. Use a database \
     with a log",
);

/// The error for a command that an eventually consistent database does not allow; `None` if it is allowed.
#[inline]
pub fn eventual_db_error(spec: &Spec, args: Args<'_>) -> Option<Error> {
    let is_allowed = IS_ALLOWED_BY_ID.get(usize::from(spec.id)).copied();
    match is_allowed.unwrap_or(false) && args.wire_len() <= EVENTUAL_REQUEST_BYTES_MAX {
        true if spec.name == "increx"
            && !spec.is_custom()
            && unbounded_increment(args) == Ok(None) =>
        {
            Some(INCREX_OPTION_UNSUPPORTED)
        }
        true => None,
        false => Some(rejection_error(spec, args)),
    }
}

#[cold]
pub(super) fn rejection_error(spec: &Spec, args: Args<'_>) -> Error {
    let name = spec.name.to_uppercase().replace('|', " ");
    if is_in_allowlist(spec) {
        return Error::new(format!(
            "ERR a request to an eventual database has {} MB at most, and this {name} has {}: use a database \
             with a log",
            EVENTUAL_REQUEST_BYTES_MAX >> 20,
            args.wire_len().div_ceil(1 << 20)
        ));
    }
    Error::new(format!(
        "ERR {name} is refused in an eventual database: it has strings and counters, and of two writes at once \
         the newest wins as a whole. Use a database with a log"
    ))
}

/// Whether a command is independent of the selected database, and so is routed as usual even if an eventually
/// consistent database is selected.
pub fn is_db_independent(spec: &Spec) -> bool {
    matches!(spec.keys, Keys::None) && !is_in_allowlist(spec)
}

/// Whether the command deletes its keys whatever their values are.
#[inline]
pub fn deletes_unconditionally(spec: &Spec, args: Args<'_>) -> bool {
    match spec.name {
        "del" | "unlink" | "getdel" => true,
        "delex" => args.len() == 2 && !spec.is_custom(),
        _ => false,
    }
}

/// The amount by which a command such as `INCRBY` changes a counter. `None` unless that is all the command does.
pub fn counter_increment(spec: &Spec, args: Args<'_>) -> Option<i64> {
    match spec.name {
        "incr" => Some(1),
        "decr" => Some(-1),
        "incrby" => parse_int(args.get(2)),
        "decrby" => parse_int(args.get(2)).and_then(i64::checked_neg),
        "increx" => unbounded_increment(args).ok().flatten(),
        _ => None,
    }
}

/// Whether the command runs a script with declared keys.
pub fn runs_script(spec: &Spec) -> bool {
    spec.group == Group::Scripting && spec.has_keys()
}
