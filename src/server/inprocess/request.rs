//! An in-process client request with owned arguments, and the commands that this API rejects.

use std::sync::Arc;

use crate::base::config::{Consistency, Durability};
use crate::base::limits::REQUEST_BYTES_MAX;
use crate::command::{Route, Spec, by_id, parse_with_prefix, resolve};
use crate::net::resp::Args;

use super::command_list::CommandList;
use super::error::Error;
use super::memory_budget::Reservation;

const USE_CONNECTION_HINT: &str =
    "a call has one reply: listen on a connection to one of the nodes";

const REPLICATION_HINT: &str = "a replica needs a connection to one of the nodes";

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
    ("replconf", REPLICATION_HINT),
    ("sync", REPLICATION_HINT),
    ("psync", REPLICATION_HINT),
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

/// How a command changes the state of its session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SessionEffect {
    None,
    Multi,
    Exec,
    Discard,
    Watch,
    Reset,
    /// Any other change, such as that of `SELECT`.
    Setting,
}

impl SessionEffect {
    pub fn of(spec: Option<&Spec>) -> SessionEffect {
        match spec.map_or("", |spec| spec.name) {
            "multi" => SessionEffect::Multi,
            "exec" => SessionEffect::Exec,
            "discard" => SessionEffect::Discard,
            "watch" => SessionEffect::Watch,
            "reset" => SessionEffect::Reset,
            name if name == "auth" || SESSION_COMMANDS.contains(&name) => SessionEffect::Setting,
            _ => SessionEffect::None,
        }
    }
}

/// Whether a command works on data, and neither blocks nor depends on more of its session than the database.
#[inline]
pub(crate) fn is_plain(spec: &Spec, args: Args<'_>) -> bool {
    spec.route != Route::Session && !spec.blocks(args)
}

/// The commands of a call, with their options.
pub(crate) struct Request {
    /// Several commands are [plain](is_plain), or a whole transaction of the server's own.
    pub commands: CommandList,
    /// The spec of a single command that is internal. Otherwise the engine looks the command up by name.
    pub resolved_spec: Option<&'static Spec>,
    /// See [`Call::ignoring_renames`](super::Call::ignoring_renames).
    pub ignores_renames: bool,
    pub consistency: Option<Consistency>,
    pub durability: Option<Durability>,
    /// The address of the remote client that the application acts for, if any.
    pub remote_address: Option<Arc<str>>,
    /// Skip ACL checks, even for a remote client.
    pub bypasses_acl: bool,
    /// See [`Call::authorized_by`](super::Call::authorized_by).
    pub authorizing_command: Option<Box<CommandList>>,
    /// The request is no command, and asks for its session's [`SessionState`](super::SessionState).
    pub is_state_query: bool,
    /// The library has refused the command. The request only fails the session's transaction, in its turn.
    pub refusal: Option<Error>,
    /// See [`Call::for_remote_client`](super::Call::for_remote_client).
    pub is_for_remote_client: bool,
    /// See [`Call::counted_in`](super::Call::counted_in).
    pub reply_reservation: Option<Arc<Reservation>>,
    /// See [`Call::until_replies_reach`](super::Call::until_replies_reach).
    pub reserved_bytes_max: usize,
    /// The database of a standalone call.
    pub db: u8,
    /// See [`Call::writing_map`](super::Call::writing_map).
    pub is_map_write: bool,
    /// Set only for the call of a session.
    pub session_effect: SessionEffect,
    /// The core must first discard what a cancelled transaction has queued.
    pub follows_cancelled_transaction: bool,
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
        let mut commands = CommandList::default();
        commands.set(args)?;
        Ok(Request::of(commands))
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
        let mut commands = CommandList::default();
        commands.push(std::iter::once(&Vec::new()).chain(args));
        Ok(Request {
            resolved_spec: by_id(id),
            ..Request::of(commands)
        })
    }

    pub fn state_query(remote_address: Option<Arc<str>>) -> Request {
        Request {
            remote_address,
            is_state_query: true,
            ..Request::of(CommandList::default())
        }
    }

    pub fn refused(error: Error, remote_address: Option<Arc<str>>) -> Request {
        Request {
            remote_address,
            refusal: Some(error),
            ..Request::of(CommandList::default())
        }
    }

    pub fn of(commands: CommandList) -> Request {
        Request {
            commands,
            resolved_spec: None,
            ignores_renames: false,
            consistency: None,
            durability: None,
            remote_address: None,
            bypasses_acl: false,
            authorizing_command: None,
            is_state_query: false,
            refusal: None,
            is_for_remote_client: false,
            reply_reservation: None,
            reserved_bytes_max: usize::MAX,
            db: 0,
            is_map_write: false,
            session_effect: SessionEffect::None,
            follows_cancelled_transaction: false,
        }
    }

    /// The first command.
    pub fn args(&self) -> Args<'_> {
        self.commands.get(0)
    }

    #[inline]
    pub fn has_enough_replies(&self) -> bool {
        let reservation = self.reply_reservation.as_ref();
        reservation.is_some_and(|one| one.bytes() >= self.reserved_bytes_max)
    }

    pub fn has_several_commands(&self) -> bool {
        self.commands.len() > 1
    }

    /// Checks that the command is allowed in-process, and returns its spec. Returns `None` for an unknown or malformed
    /// command; the engine replies with that error later.
    ///
    /// # Errors
    /// The command needs a connection, or needs a session and `in_session` is false.
    pub fn validate(&mut self, in_session: bool) -> Result<Option<&'static Spec>, Error> {
        let args = self.args();
        let spec = resolve(args).ok();
        check_allowed(spec, in_session)?;
        let mut command = spec;
        if spec.is_some_and(|spec| spec.name == "with")
            && let Ok((_, command_index)) = parse_with_prefix(args)
        {
            command = resolve(args.skip(command_index)).ok();
            check_allowed(command, in_session)?;
        }
        if in_session {
            self.session_effect = SessionEffect::of(command);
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
        let mut request = Request::new(words.split(' ')).unwrap();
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
        for words in [
            "QUIT",
            "client reply off",
            "replconf ack 1",
            "with durability low shutdown",
        ] {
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
