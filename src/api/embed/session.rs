//! Sessions: the in-process equivalent of a client connection, with ordered commands and per-connection state.

use std::fmt;
use std::sync::Arc;

use crate::base::config::{Consistency, Durability};
use crate::server::inprocess::{
    Call, CallOrigin, CallQueue, Calls, CommandList, Error, Request, SessionKey, SessionState,
};

use super::node::Node;

/// The in-process equivalent of a client connection. It holds the same state: transactions (`MULTI`, `WATCH`, `EXEC`),
/// the selected database, consistency and durability levels, and a client name.
///
/// Commands execute and complete in the order in which their [`Call`] futures were first polled, and several may be in
/// flight. A session is bound to one event-loop thread, and keeps the node running.
///
/// # Cancel safety
/// Dropping a call of a transaction before its result discards the transaction, unless its `EXEC` has already started.
/// If `EXEC` was not sent yet, the session's further calls fail with `EXECABORT` until one of them is `MULTI`, `WATCH`,
/// `DISCARD`, `EXEC` or `RESET`. A transaction that is sent as one [batch](Session::execute_all) needs no such step.
///
/// A dropped call that changes the session's state, such as `SELECT` or `WATCH`, still takes effect if it was polled.
///
/// # Examples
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
    session_key: Arc<SessionKey>,
    consistency: Option<Consistency>,
    durability: Option<Durability>,
    remote_address: Option<Arc<str>>,
    /// The database selected through the `redis` crate's traits.
    #[cfg(feature = "redis")]
    pub(super) selected_database: i64,
    node: Node,
}

impl Session {
    pub(super) fn new(node: Node, queue: Arc<CallQueue>, shares_wake_ups: bool) -> Session {
        Session {
            session_key: Arc::new(SessionKey::new(queue, shares_wake_ups)),
            consistency: None,
            durability: None,
            remote_address: None,
            #[cfg(feature = "redis")]
            selected_database: 0,
            node,
        }
    }

    /// Sets the consistency level of the session's reads, which [`Call::at`] can override for one command. The default
    /// is the node's `consistency` setting.
    pub fn at(mut self, consistency: Consistency) -> Session {
        self.consistency = Some(consistency);
        self
    }

    /// Sets the durability level of the session's writes, which [`Call::with`] can override for one command. The
    /// default is the node's `durability` setting.
    pub fn with(mut self, durability: Durability) -> Session {
        self.durability = Some(durability);
        self
    }

    /// Makes the session act on behalf of a remote client (a guest) at `address` (`ip:port`). ACL rules then apply as
    /// on a client connection: the session starts as the default user, and `AUTH` switches users.
    pub fn of_guest(self, address: &str) -> Session {
        self.of_shared_guest(address.into())
    }

    pub(crate) fn of_shared_guest(mut self, address: Arc<str>) -> Session {
        self.remote_address = Some(address);
        self
    }

    /// Like [`Session::execute`], but bypasses ACL checks. Use it for commands that the application adds to a remote
    /// client's command, such as the `MULTI` and `EXEC` around it.
    pub fn execute_freely<I>(&self, args: I) -> Call
    where
        I: IntoIterator<Item: AsRef<[u8]>>,
    {
        self.new_call(Request::new(args), true)
    }

    /// Whether the session's node has stopped or failed.
    pub fn has_ended(&self) -> bool {
        self.node.has_ended()
    }

    /// Executes a command, given as its name and arguments. All server commands are allowed, except those that act on a
    /// connection (`QUIT`, `CLIENT REPLY`) or the process (`SHUTDOWN`).
    pub fn execute<I>(&self, args: I) -> Call
    where
        I: IntoIterator<Item: AsRef<[u8]>>,
    {
        self.new_call(Request::new(args), false)
    }

    /// Sends several commands together, to be executed in order: see [`Calls`].
    pub fn execute_all<I>(&self, commands: I) -> Calls
    where
        I: IntoIterator<Item: IntoIterator<Item: AsRef<[u8]>>>,
    {
        let new_call = |request| self.new_call(request, false);
        Calls::of_commands(commands, |_, _| Some(0), new_call)
    }

    /// One call for commands that are known to be plain, or to be a whole transaction.
    pub(crate) fn execute_list(&self, commands: CommandList, bypasses_acl: bool) -> Call {
        self.call_with_options(Request::of(commands), bypasses_acl)
    }

    /// The session's state. No call may be in flight.
    ///
    /// # Errors
    /// The session was killed, its user was deleted, or the node has stopped.
    pub(crate) async fn state(&self) -> Result<SessionState, Error> {
        let request = Request::state_query(self.remote_address.clone());
        let reply = Call::new(CallOrigin::Session(self.session_key.clone()), request).await?;
        Ok(SessionState::decode(&reply))
    }

    fn new_call(&self, request: Result<Request, Error>, bypasses_acl: bool) -> Call {
        let checked = request.and_then(|mut request| {
            request.validate(true)?;
            Ok(request)
        });
        match checked {
            Err(error) => {
                let request = Request::refused(error, self.remote_address.clone());
                Call::new(CallOrigin::Session(self.session_key.clone()), request)
            }
            Ok(request) => self.call_with_options(request, bypasses_acl),
        }
    }

    fn call_with_options(&self, mut request: Request, bypasses_acl: bool) -> Call {
        request.consistency = self.consistency;
        request.durability = self.durability;
        request.remote_address = self.remote_address.clone();
        request.bypasses_acl = bypasses_acl;
        Call::new(CallOrigin::Session(self.session_key.clone()), request)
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
