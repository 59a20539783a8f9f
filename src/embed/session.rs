//! Calls that belong together.

use std::fmt;
use std::sync::Arc;

use crate::config::{Consistency, Durability};
use crate::inprocess::{Call, CallQueue, Calls, Origin, Request, SessionKey};

use super::node::Node;

/// A row of calls with a state of its own, as a client's connection has one: transactions
/// (`MULTI`, `WATCH`, `EXEC`), the selected database, levels, a name.
///
/// Its calls are carried out, and answered, in the order in which they were first polled; several
/// may be under way. It lives on one core of its node, and keeps the node running.
///
/// ```no_run
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = quorate::Node::builder().start()?;
/// let session = node.session().at(quorate::Consistency::Leader);
/// session.execute(["MULTI"]).wait()?;
/// session.execute(["INCR", "visits"]).wait()?;
/// session.execute(["LPUSH", "visitors", "ada"]).wait()?;
/// let replies = session.execute(["EXEC"]).wait()?;
/// assert_eq!(replies.items().len(), 2);
/// # Ok(())
/// # }
/// ```
pub struct Session {
    key: Arc<SessionKey>,
    consistency: Option<Consistency>,
    durability: Option<Durability>,
    proxied: Option<Arc<str>>,
    /// What was selected through the `redis` crate's traits.
    #[cfg(feature = "redis")]
    pub(super) database: i64,
    node: Node,
}

impl Session {
    pub(super) fn new(node: Node, queue: Arc<CallQueue>) -> Session {
        let number = queue.open_session();
        Session {
            key: Arc::new(SessionKey { queue, number }),
            consistency: None,
            durability: None,
            proxied: None,
            #[cfg(feature = "redis")]
            database: 0,
            node,
        }
    }

    /// How fresh what its calls read must be, unless a call says otherwise. `linearizable` where
    /// neither they nor the node's `consistency` do.
    pub fn at(mut self, consistency: Consistency) -> Session {
        self.consistency = Some(consistency);
        self
    }

    /// How durable what its calls write must be before they are answered, unless a call says
    /// otherwise. `high` where neither they nor the node's `durability` do.
    pub fn with(mut self, durability: Durability) -> Session {
        self.durability = Some(durability);
        self
    }

    /// The session is that of a person at `address` (`ip:port`), whom the users' rules bind as a client of
    /// a server: the default user at first, another one by `AUTH`.
    pub fn of_guest(mut self, address: &str) -> Session {
        self.proxied = Some(address.into());
        self
    }

    /// As [`Session::execute`], whatever the session's user may do: for what the application adds to a
    /// guest's own command, as the `MULTI` and `EXEC` around it.
    pub fn execute_freely<I>(&self, args: I) -> Call
    where
        I: IntoIterator<Item: AsRef<[u8]>>,
    {
        self.call(args, true)
    }

    /// Whether its node has stopped or failed.
    pub fn has_ended(&self) -> bool {
        self.node.has_ended()
    }

    /// A command with its arguments, its name first: any that a server has, but those that mean a
    /// connection (`QUIT`, `CLIENT REPLY`) or the process (`SHUTDOWN`).
    pub fn execute<I>(&self, args: I) -> Call
    where
        I: IntoIterator<Item: AsRef<[u8]>>,
    {
        self.call(args, false)
    }

    /// Commands that are sent together, and carried out in their order: see [`Calls`].
    pub fn execute_all<I>(&self, commands: I) -> Calls
    where
        I: IntoIterator<Item: IntoIterator<Item: AsRef<[u8]>>>,
    {
        let calls = commands.into_iter().map(|args| self.execute(args));
        Calls::new(calls.collect())
    }

    fn call<I>(&self, args: I, bypasses_acl: bool) -> Call
    where
        I: IntoIterator<Item: AsRef<[u8]>>,
    {
        let checked = Request::new(args).and_then(|request| {
            request.check(true)?;
            Ok(request)
        });
        match checked {
            Err(error) => Call::refused(error),
            Ok(mut request) => {
                request.consistency = self.consistency;
                request.durability = self.durability;
                request.proxied = self.proxied.clone();
                request.bypasses_acl = bypasses_acl;
                Call::new(Origin::Session(self.key.clone()), request)
            }
        }
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("consistency", &self.consistency)
            .field("durability", &self.durability)
            .finish_non_exhaustive()
    }
}
