//! The commands that act only on their connection, and which of them a stateless request may contain.
//!
//! A request's session ends with the request. Its user is that of the `Authorization` header throughout, and a command
//! that sets state for later commands needs such a command in the same list.

use crate::command::session::{HelloArgs, parse_database};
use crate::command::{Spec, parse_with_prefix, resolve};
use crate::data::acl::DEFAULT_USER_NAME;
use crate::net::resp::{Args, Error, Protocol};
use crate::server::inprocess::CommandList;

use super::query::RequestOptions;
use super::response::HttpError;

/// What a command does to its connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Nothing that outlasts the command. That includes invalid commands, and those that the session refuses.
    None,
    /// Logs in as this user.
    Login(Vec<u8>),
    Reset,
    Quit,
    Select,
    /// `SELECT` of something that is no database. Holds the error.
    InvalidSelect(Error),
    Durability,
    Consistency,
    /// Changes any other state of the connection.
    Setting,
    Watch,
    Multi,
    Exec,
    Discard,
    /// Waits for the connection's earlier writes.
    Wait,
    /// Cannot run over HTTP. Holds the alternative.
    Unsupported(&'static str),
}

impl Effect {
    /// Returns the command's original name and its effect, also if it is renamed or follows `WITH`.
    pub fn of(command: Args<'_>) -> (&'static str, Effect) {
        let args = without_options(command);
        resolve(args).map_or(("", Effect::None), |spec| (spec.name, effect(spec, args)))
    }
}

/// The command that `WITH` wraps, or else all of `args`.
fn without_options(args: Args<'_>) -> Args<'_> {
    if resolve(args).is_ok_and(|spec| spec.name == "with")
        && let Ok((_, index)) = parse_with_prefix(args)
    {
        return args.skip(index);
    }
    args
}

/// Whether `command` may wait for as long as its client asks.
pub fn may_block(command: Args<'_>) -> bool {
    let args = without_options(command);
    resolve(args).is_ok_and(|spec| spec.blocks(args) || matches!(spec.name, "wait" | "waitaof"))
}

/// Whether the commands after `command` do something else if it fails. The names cover a wrong number of arguments.
pub fn is_precondition(command: Args<'_>) -> bool {
    let is_named = |name: &str| command.is(0, name);
    ["select", "multi", "watch"].into_iter().any(is_named)
        || !matches!(
            Effect::of(command).1,
            Effect::None | Effect::Exec | Effect::Wait
        )
}

fn effect(spec: &Spec, args: Args<'_>) -> Effect {
    match spec.name {
        "auth" if args.len() == 2 => Effect::Login(DEFAULT_USER_NAME.to_vec()),
        "auth" => Effect::Login(args.get(1).to_vec()),
        "hello" => match HelloArgs::parse(args, Protocol::Resp3).map(|hello| hello.login) {
            Ok(Some((user, _))) => Effect::Login(user.to_vec()),
            // The only other option is `SETNAME`.
            Ok(None) if args.len() > 2 => Effect::Setting,
            _ => Effect::None,
        },
        "reset" => Effect::Reset,
        "quit" => Effect::Quit,
        "select" => {
            parse_database(args.get(1)).map_or_else(Effect::InvalidSelect, |_| Effect::Select)
        }
        "client|durability" if args.len() > 2 => Effect::Durability,
        "client|consistency" if args.len() > 2 => Effect::Consistency,
        "readonly" | "readwrite" => Effect::Consistency,
        "asking" | "unwatch" | "script|debug" | "client|caching" | "client|capa"
        | "client|no-evict" | "client|no-touch" | "client|setinfo" | "client|setname" => {
            Effect::Setting
        }
        "watch" => Effect::Watch,
        "multi" => Effect::Multi,
        "exec" => Effect::Exec,
        "discard" => Effect::Discard,
        "wait" | "waitaof" => Effect::Wait,
        "subscribe" => Effect::Unsupported("use GET /v1/subscribe?channel="),
        "psubscribe" => Effect::Unsupported("use GET /v1/subscribe?pattern="),
        "ssubscribe" => {
            Effect::Unsupported("use GET /v1/subscribe, which takes channels and patterns")
        }
        "shutdown" => Effect::Unsupported("stop the process, or use RESP"),
        "monitor" | "sync" | "psync" | "replconf" => Effect::Unsupported("use RESP"),
        _ => Effect::None,
    }
}

/// The error for a command whose effect is [`Effect::Unsupported`].
pub fn unsupported_error(name: &str, alternative: &str) -> HttpError {
    HttpError::bad_request(format!("{name} is not supported over HTTP: {alternative}"))
}

/// Checks the commands of a request before any of them runs. With `is_atomic`, the server adds `MULTI` and `EXEC`.
///
/// # Errors
/// A command would change the user, would have no effect, or cannot run over HTTP.
pub fn check_stateless(
    commands: &CommandList,
    options: RequestOptions,
    is_atomic: bool,
) -> Result<(), HttpError> {
    let (names, effects): (Vec<_>, Vec<_>) = commands.iter().map(Effect::of).unzip();
    let first = |wanted: Effect| effects.iter().position(|effect| *effect == wanted);
    let last = |wanted: Effect| effects.iter().rposition(|effect| *effect == wanted);
    let (first_plain, last_plain) = (first(Effect::None), last(Effect::None));
    let (last_exec, last_discard) = (last(Effect::Exec), last(Effect::Discard));
    let mut is_in_transaction = is_atomic;
    // The first setting in the open transaction. It takes effect only after the transaction.
    let mut deferred = None;
    let refused = |index: usize, reason: &str| {
        let name = names[index].replace('|', " ").to_uppercase();
        Err(HttpError::bad_request(format!("ERR {name} {reason}")))
    };
    for (index, effect) in effects.iter().enumerate() {
        let is_after = |other: Option<usize>| other.is_some_and(|other| other > index);
        let reason = match effect {
            Effect::Unsupported(instead) => return Err(unsupported_error(names[index], instead)),
            // In a transaction, the commands after it would run on the previous database.
            Effect::InvalidSelect(error) => return Err(HttpError::bad_request(error.0.clone())),
            Effect::Login(_) | Effect::Reset => {
                "cannot change the user of a request: use the Authorization header"
            }
            Effect::Quit => "has no effect: a request has no connection to close",
            Effect::Watch | Effect::Multi | Effect::Exec | Effect::Discard if is_atomic => {
                "is not allowed with ?atomic, which makes the whole list one transaction"
            }
            Effect::Watch if !is_after(last_exec) => {
                "has no effect without an EXEC later in the same request"
            }
            Effect::Multi if !is_after(last_exec.max(last_discard)) => {
                "has no effect without an EXEC later in the same request: add one, or use ?atomic"
            }
            Effect::Wait if first_plain.is_none_or(|plain| plain > index) => {
                "has no effect without a write earlier in the same request: use ?durability="
            }
            Effect::Select if !is_after(last_plain) => {
                "has no effect without a later command in the same request: use ?db="
            }
            Effect::Durability if options.durability.is_some() => "has no effect with ?durability=",
            Effect::Consistency if options.consistency.is_some() => {
                "has no effect with ?consistency="
            }
            Effect::Durability | Effect::Consistency | Effect::Setting if is_in_transaction => {
                deferred.get_or_insert(index);
                continue;
            }
            Effect::Durability | Effect::Consistency | Effect::Setting if !is_after(last_plain) => {
                "has no effect without a later command in the same request"
            }
            Effect::Multi => {
                is_in_transaction = true;
                continue;
            }
            Effect::Exec | Effect::Discard => {
                is_in_transaction = false;
                deferred = deferred.filter(|_| !is_after(last_plain));
                continue;
            }
            _ => continue,
        };
        return refused(index, reason);
    }
    deferred.map_or(Ok(()), |index| {
        refused(index, "has no effect on the transaction that contains it")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Group, Route, public_commands};
    use crate::net::resp::OwnedArgs;

    /// Checks a list of commands, given as lines separated by commas, and returns the error.
    fn check(lines: &str, is_atomic: bool) -> Option<String> {
        let mut commands = CommandList::default();
        lines
            .split(", ")
            .for_each(|line| commands.push(line.split(' ')));
        let error = check_stateless(&commands, RequestOptions::default(), is_atomic).err()?;
        Some(error.json()["error"].as_str()?.to_string())
    }

    #[test]
    fn lists_in_which_every_command_has_its_effect_are_accepted() {
        for lines in [
            "HELLO",
            "HELLO 3",
            "CLIENT DURABILITY",
            "NOSUCH",
            "SELECT 3, FLUSHDB",
            "SELECT 3, CLIENT DURABILITY all, MULTI, SET a 1, EXEC",
            "WATCH a, GET a, MULTI, SET a 1, WITH DURABILITY all EXEC",
            "MULTI, SET a 1, DISCARD",
            "MULTI, SELECT 3, GET a, EXEC",
            "MULTI, CLIENT SETNAME a, EXEC, CLIENT GETNAME",
            "SET a 1, WAIT 1 100",
        ] {
            assert_eq!(check(lines, false), None, "{lines}");
        }
        assert_eq!(check("GET a, SELECT 3, GET a", true), None);
    }

    #[test]
    fn a_refusal_names_the_command_without_effect() {
        for (lines, is_atomic, name) in [
            ("SELECT 3", false, "SELECT"),
            ("GET a, select 3, CLIENT SETNAME a", false, "SELECT"),
            ("WITH DURABILITY low SELECT 3", false, "SELECT"),
            ("MULTI, SET a 1", false, "MULTI"),
            ("MULTI, EXEC, MULTI, SET a 1", false, "MULTI"),
            ("WATCH a, GET a", false, "WATCH"),
            ("GET a, READONLY", false, "READONLY"),
            ("HELLO 3 SETNAME a", false, "HELLO"),
            ("WAIT 1 0, SET a 1", false, "WAIT"),
            ("MULTI, READONLY, GET a, EXEC", false, "READONLY"),
            ("CLIENT DURABILITY all, SET a 1", true, "CLIENT DURABILITY"),
            ("SET a 1, EXEC, SET b 1", true, "EXEC"),
            ("DISCARD, SET a 1", true, "DISCARD"),
        ] {
            let error = check(lines, is_atomic).unwrap_or_default();
            assert!(
                error.starts_with(&format!("ERR {name} ")),
                "{lines}: {error}"
            );
        }
    }

    /// A new connection command has to be classified, or be added here.
    #[test]
    fn every_connection_command_has_an_effect_or_is_known_to_leave_none() {
        let stateless = "ping echo hello with client client|id client|info client|list client|kill client|getname \
            client|pause client|unpause client|unblock client|help client|getredir client|trackinginfo";
        let refused_by_the_session = "client|reply client|tracking client|maint_notifications";
        let all = public_commands().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
        let args = OwnedArgs::new(["a", "b", "c"]);
        for spec in all.filter(|spec| spec.route == Route::Session) {
            let mut known = stateless
                .split(' ')
                .chain(refused_by_the_session.split(' '));
            if matches!(spec.group, Group::Connection | Group::Transactions) {
                let has_none = effect(spec, args.args()) == Effect::None;
                assert_eq!(
                    has_none,
                    known.any(|name| name == spec.name),
                    "{}",
                    spec.name
                );
            }
        }
    }
}
