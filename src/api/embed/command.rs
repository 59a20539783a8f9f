//! Custom commands defined by the application.

use std::fmt;

use crate::command::custom::CustomHandler;
use crate::command::{Flags, Keys, custom};
use crate::net::resp::{self, Protocol, encode};
use crate::server::inprocess::{Error, Reply, parse};

/// A custom command, replicated like a built-in one: it is written to the Raft log with its arguments, and every node
/// executes it at the same log position on the same data. It is atomic, and runs only if a quorum commits it.
///
/// Redis clients, scripts and transactions call it by name. `COMMAND` lists it in the category `@scripting`. A user
/// needs ACL permission for it and for the commands that it calls.
///
/// ```
/// use quorate::{Command, Error, Node, Reply};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// // Register the command before this process starts its first node.
/// Command::write("transfer", |replica, args| {
///     let [_, from, to, amount] = args else { unreachable!("it has three arguments") };
///     let left = replica.execute([&b"DECRBY"[..], from, amount])?;
///     if left.as_int() < Some(0) {
///         replica.execute([&b"INCRBY"[..], from, amount])?;
///         return Err(Error::Command("POOR there is not enough".into()));
///     }
///     replica.execute([&b"INCRBY"[..], to, amount])
/// })
/// .args(3)
/// .keys(1, 2)
/// .register()?;
///
/// # let folder = tempfile::tempdir()?;
/// let node = Node::builder().dir(folder.path()).start()?;
/// node.execute(["SET", "ada", "10"]).wait()?;
/// assert_eq!(node.execute(["TRANSFER", "ada", "bob", "4"]).wait()?, Reply::Int(4));
/// assert!(node.execute(["TRANSFER", "ada", "bob", "7"]).wait().is_err());
/// # node.stop().wait()?;
/// # Ok(())
/// # }
/// ```
///
/// The command must be deterministic: it may depend only on its arguments, the data and [`Replica`]. Use no other clock
/// or randomness, and keep state only in keys ([`State`](super::State)). Otherwise nodes diverge, which `INFO raft`
/// reports as `raft_digest_alarm`. To change a command's behaviour, give the new version another name.
///
/// A write command is refused until every member has registered it, so an application can be upgraded one node at a
/// time. Keep a command registered while the log may hold it: a node that lacks one that has run stops with an error.
///
/// If the command panics, the caller gets an error and its changes are not rolled back. If it hangs or exits the
/// process, it does so on every node and at every restart, until the setting `skip-scripts-of-entry` is set to the
/// index of its log entry.
pub struct Command {
    name: String,
    /// The number of arguments after the name, and whether more are allowed.
    arity: (usize, bool),
    keys: Keys,
    flags: Flags,
    summary: String,
    callback: CustomHandler,
}

/// The execution context of a custom command: access to this node's copy of the data, and a deterministic clock and
/// random number generator.
pub struct Replica<'r> {
    pub(super) context: &'r mut dyn custom::CommandContext,
    pub(super) args: &'r [&'r [u8]],
}

impl Replica<'_> {
    /// Executes a Redis command from within the custom command. Any command that a script may call is allowed, except
    /// custom commands. Its changes are not rolled back if the custom command fails later.
    ///
    /// # Errors
    /// [`Error::Command`] with the command's error reply.
    pub fn execute<I>(&mut self, args: I) -> Result<Reply, Error>
    where
        I: IntoIterator<Item: AsRef<[u8]>>,
    {
        let request = crate::server::inprocess::Request::new(args)?;
        to_public_reply(&self.context.call(request.args()))
    }

    /// The Unix time in milliseconds at which the leader accepted the command. It never decreases.
    pub fn now_ms(&self) -> u64 {
        self.context.now_ms()
    }

    /// A random number, the same on every node.
    pub fn random(&mut self) -> u64 {
        self.context.random()
    }
}

impl Command {
    /// Defines a write command. `run` receives the arguments, starting with the command name: in lower case, or as a
    /// calling script spells it. An error from `run` is returned to the client.
    pub fn write<F>(name: &str, run: F) -> Command
    where
        F: Fn(&mut Replica<'_>, &[&[u8]]) -> Result<Reply, Error> + Send + Sync + 'static,
    {
        Command::new(name, Flags::WRITE.or(Flags::DENYOOM), run)
    }

    /// Defines a read-only command, which may call only read commands.
    pub fn read<F>(name: &str, run: F) -> Command
    where
        F: Fn(&mut Replica<'_>, &[&[u8]]) -> Result<Reply, Error> + Send + Sync + 'static,
    {
        Command::new(name, Flags::READONLY, run)
    }

    fn new<F>(name: &str, flags: Flags, run: F) -> Command
    where
        F: Fn(&mut Replica<'_>, &[&[u8]]) -> Result<Reply, Error> + Send + Sync + 'static,
    {
        Command {
            name: name.to_lowercase(),
            arity: (0, true),
            keys: Keys::None,
            flags,
            summary: "A command of the application.".into(),
            callback: Box::new(move |context, args| {
                run(&mut Replica { context, args }, args)
                    .map(Into::into)
                    .map_err(|error| resp::Error::new(error.text()))
            }),
        }
    }

    /// Requires exactly `count` arguments after the name. By default any number is accepted.
    pub fn args(mut self, count: usize) -> Command {
        self.arity = (count, false);
        self
    }

    /// Requires at least `count` arguments after the name.
    pub fn at_least(mut self, count: usize) -> Command {
        self.arity = (count, true);
        self
    }

    /// Declares the arguments `first` to `last`, counted from 1, as the only keys that the command accesses. A `last` of
    /// `usize::MAX` means the last argument. Accessing another key or database, or all keys as `DBSIZE` does, is an
    /// error.
    ///
    /// This does not require the arguments. Unless [`Command::args`] or [`Command::at_least`] does, the command also
    /// runs for a request that omits some or all of its keys.
    ///
    /// Without this declaration the command may access any key, and all shards of the node pause while it runs. In a
    /// partitioned cluster it may then access no key.
    pub fn keys(mut self, first: usize, last: usize) -> Command {
        self.keys = Keys::Range {
            first: i32::try_from(first).unwrap_or(i32::MAX),
            last: i32::try_from(last).unwrap_or(i32::MAX),
            step: 1,
        };
        self
    }

    /// Sets the summary for `COMMAND DOCS`.
    pub fn summary(mut self, text: &str) -> Command {
        self.summary = text.into();
        self
    }

    /// Registers the command for all nodes that this process starts.
    ///
    /// # Errors
    /// [`Error::Command`] if the name is taken or invalid, or a node has already been started. Also if the range of
    /// [`Command::keys`] starts at 0, ends before it starts, or starts after the count of [`Command::args`].
    pub fn register(self) -> Result<(), Error> {
        let refuse = |reason: String| Err(Error::Command(format!("ERR {reason}")));
        let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"._-:".contains(&byte);
        if !self
            .name
            .starts_with(|first: char| first.is_ascii_alphabetic())
            || !self.name.bytes().all(is_name_byte)
        {
            return refuse(format!("'{}' cannot be the name of a command", self.name));
        }
        if custom::is_reserved(&self.name) {
            return refuse(format!("the command '{}' already exists", self.name));
        }
        // The arity includes the command name.
        let count = self.arity.0.min(i32::MAX as usize - 1) as i32 + 1;
        let arity = if self.arity.1 { -count } else { count };
        let (name, summary) = (self.name.leak(), self.summary.leak());
        let spec = custom::spec(name, arity, self.flags, self.keys, summary);
        custom::register(spec, self.callback).or_else(refuse)
    }
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Command")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

fn to_public_reply(reply: &resp::Reply<'_>) -> Result<Reply, Error> {
    let mut bytes = Vec::new();
    encode(reply, Protocol::Resp3, &mut bytes);
    match parse(&bytes) {
        Some(Reply::Error(text)) => Err(Error::Command(text)),
        Some(reply) => Ok(reply),
        None => unreachable!("an encoded reply always parses"),
    }
}

impl From<Reply> for resp::Reply<'static> {
    fn from(reply: Reply) -> Self {
        let all = |items: Vec<Reply>| items.into_iter().map(Into::into).collect();
        match reply {
            Reply::Nil => resp::Reply::Null,
            Reply::Status(text) => {
                let line = text.replace(['\r', '\n'], " ");
                resp::Reply::Raw(format!("+{line}\r\n").into_bytes().into())
            }
            Reply::Bool(value) => resp::Reply::Bool(value),
            Reply::Int(value) => resp::Reply::Int(value),
            Reply::Double(value) => resp::Reply::Double(value),
            Reply::Bytes(bytes) => resp::Reply::bulk_owned(bytes),
            Reply::Array(items) => resp::Reply::Array(all(items)),
            Reply::Set(items) => resp::Reply::Set(all(items)),
            Reply::Map(pairs) => {
                let pairs = pairs.into_iter().flat_map(|(key, value)| [key, value]);
                resp::Reply::Map(all(pairs.collect()))
            }
            Reply::Error(text) => resp::Reply::Error(resp::Error::new(text)),
        }
    }
}
