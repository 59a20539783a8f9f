//! An in-process client request with owned arguments, and the commands that this API rejects.

use std::sync::Arc;

use crate::base::config::{Consistency, Durability};
use crate::base::limits::{BULK_BYTES_MAX, REQUEST_BYTES_MAX};
use crate::command::{Spec, by_id, parse_with_prefix, resolve};
use crate::net::resp::{Args, OwnedArgs};

use super::error::Error;

const USE_CONNECTION_HINT: &str =
    "a call has one reply: listen on a connection to one of the nodes";

/// Commands that need a socket connection, each with the error text that tells the application what to do instead.
const CONNECTION_COMMANDS: &[(&str, &str)] = &[
    ("quit", "there is no connection to close: drop the session"),
    ("shutdown", "the application stops its node: Node::stop"),
    ("client|reply", "each call is answered by its future"),
    ("subscribe", USE_CONNECTION_HINT),
    ("psubscribe", USE_CONNECTION_HINT),
    ("ssubscribe", USE_CONNECTION_HINT),
    ("unsubscribe", USE_CONNECTION_HINT),
    ("punsubscribe", USE_CONNECTION_HINT),
    ("sunsubscribe", USE_CONNECTION_HINT),
    ("monitor", USE_CONNECTION_HINT),
    ("client|tracking", USE_CONNECTION_HINT),
    ("client|maint_notifications", USE_CONNECTION_HINT),
];

/// Commands that change session state, and so need a session.
const SESSION_COMMANDS: &[&str] = &[
    "multi",
    "exec",
    "discard",
    "watch",
    "unwatch",
    "select",
    "hello",
    "reset",
    "readonly",
    "readwrite",
    "client|capa",
    "client|consistency",
    "client|durability",
    "client|setname",
    "client|setinfo",
];

/// A command with optional consistency and durability overrides.
pub(crate) struct Request {
    args: OwnedArgs,
    /// The command's spec, if the command is internal or must bypass `rename-command`. Otherwise the engine looks the
    /// command up by name.
    pub resolved_spec: Option<&'static Spec>,
    pub consistency: Option<Consistency>,
    pub durability: Option<Durability>,
    /// The address of the remote client that the application acts for, if any.
    pub remote_address: Option<Arc<str>>,
    /// Skip ACL checks, even for a remote client.
    pub bypasses_acl: bool,
    /// The request is no command, and asks for its session's [`SessionState`](super::SessionState).
    pub is_state_query: bool,
    /// See [`Call::for_remote_client`](super::Call::for_remote_client).
    pub is_for_remote_client: bool,
}

impl Request {
    /// Copies the arguments of a command, its name first.
    ///
    /// # Errors
    /// There are no arguments, or they exceed the server's size limits.
    pub fn new<I>(args: I) -> Result<Request, Error>
    where
        I: IntoIterator<Item: AsRef<[u8]>>,
    {
        let refused = |reason: &str| Err(Error::Command(format!("ERR {reason}")));
        let mut owned = OwnedArgs::default();
        for arg in args {
            let arg = arg.as_ref();
            // In the Raft log, each argument has a 4-byte length prefix.
            let logged_bytes = owned.args().buffer().len() + arg.len() + 4 * owned.args().len();
            if arg.len() > BULK_BYTES_MAX || logged_bytes > REQUEST_BYTES_MAX {
                return refused("an argument, or all of them together, are too large");
            }
            owned.push(arg);
        }
        if owned.args().is_empty() {
            return refused("a command has a name at least");
        }
        Ok(Request::from_args(owned, None))
    }

    /// Builds a request for the internal command `id`.
    ///
    /// # Errors
    /// The arguments' total size is too large.
    pub fn internal(id: u16, args: &[Vec<u8>]) -> Result<Request, Error> {
        if args.iter().map(Vec::len).sum::<usize>() > REQUEST_BYTES_MAX {
            let text = "ERR what is to be written together is too large";
            return Err(Error::Command(text.into()));
        }
        Ok(Request::from_args(
            OwnedArgs::with_empty_name(args),
            by_id(id),
        ))
    }

    pub fn state_query(remote_address: Option<Arc<str>>) -> Request {
        Request {
            remote_address,
            is_state_query: true,
            ..Request::from_args(OwnedArgs::default(), None)
        }
    }

    fn from_args(args: OwnedArgs, resolved_spec: Option<&'static Spec>) -> Request {
        Request {
            args,
            resolved_spec,
            consistency: None,
            durability: None,
            remote_address: None,
            bypasses_acl: false,
            is_state_query: false,
            is_for_remote_client: false,
        }
    }

    pub fn args(&self) -> Args<'_> {
        self.args.args()
    }

    /// Checks that the command is allowed in-process, and returns its spec. Returns `None` for an unknown or malformed
    /// command; the engine replies with that error later.
    ///
    /// # Errors
    /// The command needs a connection, or needs a session and `in_session` is false.
    pub fn validate(&self, in_session: bool) -> Result<Option<&'static Spec>, Error> {
        let args = self.args();
        let spec = resolve(args).ok();
        check_allowed(spec, in_session)?;
        if spec.is_some_and(|spec| spec.name == "with")
            && let Ok((_, command_index)) = parse_with_prefix(args)
        {
            check_allowed(resolve(args.skip(command_index)).ok(), in_session)?;
        }
        Ok(spec)
    }
}

fn check_allowed(spec: Option<&Spec>, in_session: bool) -> Result<(), Error> {
    let Some(name) = spec.map(|spec| spec.name) else {
        return Ok(());
    };
    if let Some((_, reason)) = CONNECTION_COMMANDS.iter().find(|(other, _)| *other == name) {
        return Err(Error::Command(format!("ERR {name}: {reason}")));
    }
    if !in_session && SESSION_COMMANDS.contains(&name) {
        let text = format!("ERR {name} changes a session: call it on one (Node::session)");
        return Err(Error::Command(text));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn validate_command_line(
        words: &str,
        in_session: bool,
    ) -> Result<Option<&'static str>, String> {
        let request = Request::new(words.split(' ')).unwrap();
        let found = request.validate(in_session);
        let name = found.map(|spec| spec.map(|spec| spec.name));
        name.map_err(|error| error.to_string())
    }

    #[test]
    fn connection_and_session_command_lists_name_existing_commands() {
        let names = CONNECTION_COMMANDS
            .iter()
            .map(|(name, _)| name)
            .chain(SESSION_COMMANDS);
        for name in names {
            let words = name.replace('|', " ") + " a b c d";
            // Try each argument count until one fits the command's arity.
            let found = (1..7).any(|count| {
                let request = Request::new(words.split(' ').take(count)).unwrap();
                resolve(request.args()).is_ok_and(|spec| spec.name == *name)
            });
            assert!(found, "{name}");
        }
    }

    #[test]
    fn validate_rejects_commands_that_need_a_connection_or_a_missing_session() {
        assert_eq!(validate_command_line("get a", false), Ok(Some("get")));
        assert_eq!(validate_command_line("nonsense", false), Ok(None));
        assert_eq!(validate_command_line("MULTI", true), Ok(Some("multi")));
        assert!(
            validate_command_line("multi", false)
                .unwrap_err()
                .contains("Node::session")
        );
        for words in ["QUIT", "client reply off", "with durability low shutdown"] {
            assert!(
                validate_command_line(words, true)
                    .unwrap_err()
                    .starts_with("ERR "),
                "{words}"
            );
        }
        assert!(validate_command_line("with consistency stale SELECT 1", false).is_err());
        assert!(Request::new(Vec::<Vec<u8>>::new()).is_err());
    }
}
