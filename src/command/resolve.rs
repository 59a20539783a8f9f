//! Resolves a request to its command or subcommand, and checks the arity.

use crate::net::resp::{Args, Error};

use super::context::Renames;
use super::missing::unsupported_error_suffix;
use super::secret;
use super::spec::Spec;
use super::table::{by_name, by_original_name, table};

/// An error message quotes at most this many bytes of the command name, and as many of its arguments, as in Redis.
const QUOTED_BYTES_MAX: usize = 128;

/// The command that a request names, or its subcommand if it is a container command such as `CONFIG`.
///
/// # Errors
/// An unknown command or subcommand, or wrong arity, with Redis' messages. A Redis command that quorate lacks gets its
/// own message.
#[inline]
pub fn resolve(args: Args<'_>) -> Result<&'static Spec, Error> {
    resolve_with(args, by_name)
}

/// Like [`resolve`], with another lookup of names.
#[inline]
pub(super) fn resolve_with(
    args: Args<'_>,
    find: impl Fn(&[u8]) -> Option<&'static Spec>,
) -> Result<&'static Spec, Error> {
    let spec =
        find(args.try_get(0).unwrap_or_default()).ok_or_else(|| unknown_command_error(args))?;
    let spec = if spec.subcommands.is_empty() {
        spec
    } else {
        subcommand(spec, args)?
    };
    if spec.arity_matches(args.len()) {
        Ok(spec)
    } else {
        Err(Error::arity(spec.name))
    }
}

/// The subcommand that argument 1 names; the container itself when there is no argument 1.
#[cold]
fn subcommand(container: &'static Spec, args: Args<'_>) -> Result<&'static Spec, Error> {
    let Some(word) = args.try_get(1) else {
        return Ok(container);
    };
    find_subcommand(container, word).ok_or_else(|| {
        let name = [container.name.as_bytes(), b"|", word].concat();
        unsupported_error(&name).unwrap_or_else(|| {
            Error::new(format!(
                "ERR unknown subcommand '{}'. Try {} HELP.",
                truncate_for_error(word, QUOTED_BYTES_MAX),
                truncate_for_error(args.get(0), QUOTED_BYTES_MAX).to_uppercase()
            ))
        })
    })
}

fn find_subcommand(container: &'static Spec, word: &[u8]) -> Option<&'static Spec> {
    let prefix_length = container.name.len() + "|".len();
    let is_named = |spec: &&Spec| spec.name.as_bytes()[prefix_length..].eq_ignore_ascii_case(word);
    container.subcommands.iter().find(is_named)
}

/// Looks up a command by the name that `COMMAND INFO` shows, such as `get` or `config|get`, ignoring case.
pub fn by_full_name(name: &[u8]) -> Option<&'static Spec> {
    by_full_name_under(name, Renames::local())
}

pub(super) fn by_full_name_under(name: &[u8], renames: Renames<'_>) -> Option<&'static Spec> {
    match memchr::memchr(b'|', name) {
        None => renames.find(name),
        Some(bar) => find_subcommand(renames.find(&name[..bar])?, &name[bar + 1..]),
    }
}

/// Resolves a request that the node itself issues, ignoring `rename-command` and the custom commands that shadow
/// built-in ones.
pub fn resolve_by_original_name(args: Args<'_>) -> Option<&'static Spec> {
    let built_in = by_original_name(args.get(0)).filter(|spec| !spec.is_custom());
    let spec = built_in.or_else(|| table().iter().copied().find(|spec| args.is(0, spec.name)))?;
    match spec.subcommands.is_empty() {
        true => Some(spec),
        false => find_subcommand(spec, args.try_get(1)?),
    }
}

/// Looks up a built-in command by name, even if `rename-command` has renamed or disabled it. O(number of commands).
///
/// # Panics
/// If no built-in command has that name.
pub fn built_in_command(name: &str) -> &'static Spec {
    let found = table().iter().find(|spec| spec.name == name);
    found.expect("the name of a built-in command")
}

/// The error for a Redis command that quorate lacks.
fn unsupported_error(name: &[u8]) -> Option<Error> {
    let name = truncate_for_error(name, QUOTED_BYTES_MAX).to_ascii_lowercase();
    let (reason, name) = (
        unsupported_error_suffix(name.as_bytes())?,
        name.replace('|', " "),
    );
    let message = format!("ERR the command '{name}' is not supported by quorate{reason}");
    Some(Error::new(message))
}

#[cold]
fn unknown_command_error(args: Args<'_>) -> Error {
    if let Some(error) = args.try_get(0).and_then(unsupported_error) {
        return error;
    }
    let name = truncate_for_error(args.try_get(0).unwrap_or_default(), QUOTED_BYTES_MAX);
    let mut message = format!("ERR unknown command '{name}', with args beginning with: ");
    let start = message.len();
    for arg_index in 1..args.len() {
        let remaining = QUOTED_BYTES_MAX.saturating_sub(message.len() - start);
        if remaining == 0 {
            break;
        }
        let arg = secret::redacted_arg(args.get(0), args, arg_index);
        message.push_str(&format!("'{}' ", truncate_for_error(arg, remaining)));
    }
    Error::new(message)
}

/// Truncates client input and converts it to UTF-8, for an error message.
fn truncate_for_error(bytes: &[u8], bytes_max: usize) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(bytes_max)]).into_owned()
}

#[cfg(test)]
mod tests {
    use super::super::golden::grammar::with_line_args;
    use super::*;

    fn resolve_line(line: &str) -> Result<&'static str, String> {
        with_line_args(line, |args| {
            resolve(args)
                .map(|spec| spec.name)
                .map_err(|error| error.0.into_owned())
        })
    }

    #[test]
    fn resolve_finds_commands_and_reports_errors() {
        for (line, expected) in [
            ("GET k", Ok("get")),
            ("config GET port", Ok("config|get")),
            ("command", Ok("command")),
            ("COMMAND count", Ok("command|count")),
            ("client no-evict on", Ok("client|no-evict")),
            (
                "get",
                Err("ERR wrong number of arguments for 'get' command"),
            ),
            (
                "config",
                Err("ERR wrong number of arguments for 'config' command"),
            ),
            (
                "config get",
                Err("ERR wrong number of arguments for 'config|get' command"),
            ),
            (
                "config Foo",
                Err("ERR unknown subcommand 'Foo'. Try CONFIG HELP."),
            ),
            (
                "Foo",
                Err("ERR unknown command 'Foo', with args beginning with: "),
            ),
            (
                "FAILOVER",
                Err("ERR the command 'failover' is not supported by quorate"),
            ),
            (
                "cluster Meet a 1",
                Err("ERR the command 'cluster meet' is not supported by quorate"),
            ),
            (
                "TS.ADD k 1 1",
                Err(
                    "ERR the command 'ts.add' is not supported by quorate, which has no time series",
                ),
            ),
            (
                "foo a b",
                Err("ERR unknown command 'foo', with args beginning with: 'a' 'b' "),
            ),
            (
                "config|get x",
                Err("ERR unknown command 'config|get', with args beginning with: 'x' "),
            ),
        ] {
            assert_eq!(resolve_line(line), expected.map_err(String::from), "{line}");
        }
        let long = resolve_line(&format!("foo {}", "x".repeat(500))).unwrap_err();
        assert!(long.len() < 220, "{}", long.len());
    }

    #[test]
    fn by_full_name_finds_subcommands_ignoring_case() {
        assert_eq!(by_full_name(b"Config|GET").unwrap().name, "config|get");
        assert_eq!(by_full_name(b"get").unwrap().name, "get");
        assert!(by_full_name(b"get|x").is_none() && by_full_name(b"x|y").is_none());
    }
}
