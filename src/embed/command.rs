//! Commands of the application's own.

use std::fmt;

use crate::command::custom::Function;
use crate::command::{Flags, Keys, custom};
use crate::inprocess::{Error, Reply, parse};
use crate::resp::{self, Protocol, encode};

/// A command of the application's own, replicated as the others are: the log holds it with its arguments,
/// and every node carries it out at the same place, on the same data. So it is one step, which happens
/// on a quorum or not at all.
///
/// Redis clients call it by its name, as do scripts and transactions; it stands in `COMMAND`, in the
/// category `@scripting`, and users need the right to call it as well as what it calls.
///
/// ```
/// use quorate::{Command, Error, Node, Reply};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// // Before the first node of the process starts.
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
/// It is to be a function of its arguments, of the data, and of what [`Replica`] gives: no clock, no
/// randomness, and no state but what lies under keys ([`State`](super::State)), or nodes differ, which `INFO raft` shows as `raft_digest_alarm`. All
/// nodes have the same commands; one that meets a command in the log which it does not have stops, and
/// says so. To change what one does, give the new one another name.
///
/// One that panics answers with an error, and what it had changed stays. One that never ends, or ends the
/// process, does so on every node, and again at each start, until `skip-scripts-of-entry` names its entry.
pub struct Command {
    name: String,
    args: (usize, bool),
    keys: Keys,
    flags: Flags,
    summary: String,
    function: Function,
}

/// What a command has at hand while it runs.
pub struct Replica<'r>(pub(super) &'r mut dyn custom::Replica);

impl Replica<'_> {
    /// Carries out a command, one that a script may call and no other of the application's, as a part of this
    /// one. What it has changed stays, also where this one fails later.
    ///
    /// # Errors
    /// The command's own, [`Error::Command`].
    pub fn execute<I>(&mut self, args: I) -> Result<Reply, Error>
    where
        I: IntoIterator<Item: AsRef<[u8]>>,
    {
        let request = crate::inprocess::Request::new(args)?;
        reply_of(&self.0.call(request.args()))
    }

    /// The time at which the leader took the command, in ms since 1970. It never goes back.
    pub fn now_ms(&self) -> u64 {
        self.0.now_ms()
    }

    /// A random number, the same on every node.
    pub fn random(&mut self) -> u64 {
        self.0.random()
    }
}

impl Command {
    /// A command that may change something, and what it does with its arguments, its name first. Its
    /// error is given to whoever called it.
    pub fn write<F>(name: &str, run: F) -> Command
    where
        F: Fn(&mut Replica<'_>, &[&[u8]]) -> Result<Reply, Error> + Send + Sync + 'static,
    {
        Command::new(name, Flags::WRITE.or(Flags::DENYOOM), run)
    }

    /// A command that changes nothing: what it calls may only read.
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
            args: (0, true),
            keys: Keys::None,
            flags,
            summary: "A command of the application.".into(),
            function: Box::new(move |replica, args| {
                let args: Vec<&[u8]> = args.iter_from(0).collect();
                let reply = run(&mut Replica(replica), &args);
                reply
                    .map(Into::into)
                    .map_err(|error| resp::Error::new(error.text()))
            }),
        }
    }

    /// It takes so many arguments. Any number, unless said.
    pub fn args(mut self, count: usize) -> Command {
        self.args = (count, false);
        self
    }

    /// It takes so many arguments or more.
    pub fn at_least(mut self, count: usize) -> Command {
        self.args = (count, true);
        self
    }

    /// Its arguments `first` to `last` are keys, counted from 1, and it touches no others. Where nothing is
    /// said, it may touch any key, and all cores of a node stand still for it.
    pub fn keys(mut self, first: usize, last: usize) -> Command {
        self.keys = Keys::Range {
            first: first.clamp(1, i32::MAX as usize) as i32,
            last: last.min(i32::MAX as usize) as i32,
            step: 1,
        };
        self
    }

    /// What `COMMAND DOCS` says of it.
    pub fn summary(mut self, text: &str) -> Command {
        self.summary = text.into();
        self
    }

    /// Gives it to all nodes that this process starts from now on.
    ///
    /// # Errors
    /// [`Error::Command`] with what is wrong: there is such a command, it is no name, or a node has been
    /// started already.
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
            return refuse(format!("there is a command '{}' already", self.name));
        }
        // The name counts as well.
        let count = self.args.0.min(i32::MAX as usize - 1) as i32 + 1;
        let arity = if self.args.1 { -count } else { count };
        let (name, summary) = (self.name.leak(), self.summary.leak());
        let spec = custom::spec(name, arity, self.flags, self.keys, summary);
        custom::register(spec, self.function).or_else(refuse)
    }
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Command")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

fn reply_of(reply: &resp::Reply<'_>) -> Result<Reply, Error> {
    let mut bytes = Vec::new();
    encode(reply, Protocol::Resp3, &mut bytes);
    match parse(&bytes) {
        Some(Reply::Error(text)) => Err(Error::Command(text)),
        Some(reply) => Ok(reply),
        None => unreachable!("what is encoded reads back"),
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
