//! Redacts secret arguments for the slow log and for error messages.

use crate::base::config;
use crate::net::resp::Args;

use super::levels::parse_with_prefix;

/// The placeholder for a secret, as in Redis.
pub const REDACTED: &[u8] = b"(redacted)";

/// Commands that can carry secrets, also when wrapped in `WITH` or `ACL DRYRUN`.
const SENSITIVE_COMMANDS: [&str; 5] = ["acl", "auth", "config", "hello", "migrate"];

/// Returns the argument at `index`, or [`REDACTED`] if it is secret. As in Redis, that covers credentials in `AUTH`,
/// `HELLO`, `MIGRATE` and `CONFIG SET`, and the `ACL` subcommands that name a user. `name` is the case-insensitive name
/// of the command, or of a subcommand's container.
pub fn redacted_arg<'a>(name: &[u8], args: Args<'a>, index: usize) -> &'a [u8] {
    let is = |command: &[u8]| name.eq_ignore_ascii_case(command);
    if is(b"with") || (is(b"acl") && args.is(1, "dryrun")) {
        let is_sensitive =
            |index: &usize| SENSITIVE_COMMANDS.iter().any(|name| args.is(*index, name));
        // The key of `ONCE` may look like a command's name.
        let prefix = parse_with_prefix(args).ok().filter(|_| is(b"with"));
        let first = prefix.map_or(1, |(_, inner)| inner);
        return match (first..index).find(is_sensitive) {
            Some(inner) => redacted_arg(args.get(inner), args.skip(inner), index - inner),
            None => args.get(index),
        };
    }
    let is_after =
        |distance: usize, word: &str| index > distance && args.is(index - distance, word);
    let is_secret = if is(b"auth") {
        index > 0
    } else if is(b"hello") || is(b"migrate") {
        // The secrets follow a keyword: `AUTH name password`, `AUTH password` or `AUTH2 name password`.
        (1..=2).any(|distance| is_after(distance, "auth") || is_after(distance, "auth2"))
    } else if is(b"acl") {
        let names_users = ["setuser", "getuser", "deluser"];
        index > 1 && names_users.iter().any(|sub| args.is(1, sub))
    } else if is(b"config") {
        index > 2 && args.is(1, "set") && config::is_secret(args.get(index - 1))
    } else {
        false
    };
    if is_secret { REDACTED } else { args.get(index) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::golden::grammar::with_line_args;

    #[test]
    fn secrets_are_redacted() {
        for (line, expected) in [
            ("AUTH s3", "AUTH *"),
            ("auth alice s3", "auth * *"),
            (
                "HELLO 3 AUTH alice s3 SETNAME x",
                "HELLO 3 AUTH * * SETNAME x",
            ),
            (
                "migrate h 1 k 0 9 AUTH2 alice s3",
                "migrate h 1 k 0 9 AUTH2 * *",
            ),
            ("ACL SETUSER alice on >s3", "ACL SETUSER * * *"),
            ("ACL WHOAMI", "ACL WHOAMI"),
            ("acl deluser alice bob", "acl deluser * *"),
            ("ACL DRYRUN alice AUTH bob s3", "ACL DRYRUN alice AUTH * *"),
            ("WITH DURABILITY low AUTH s3", "WITH DURABILITY low AUTH *"),
            ("WITH DURABILITY low SET k v", "WITH DURABILITY low SET k v"),
            (
                "CONFIG SET timeout 5 Cluster-Secret s3 hz 1",
                "CONFIG SET timeout 5 Cluster-Secret * hz 1",
            ),
            ("WITH ONCE acl 9 AUTH s3", "WITH ONCE acl 9 AUTH *"),
            ("set auth s3", "set auth s3"),
        ] {
            let found = with_line_args(line, |args| {
                let name = args.get(0);
                let words = (0..args.len()).map(|index| match index {
                    0 => name,
                    _ => redacted_arg(name, args, index),
                });
                let text = words.map(String::from_utf8_lossy).collect::<Vec<_>>();
                text.join(" ").replace("(redacted)", "*")
            });
            assert_eq!(found, expected);
        }
    }
}
