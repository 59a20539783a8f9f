//! WAIT and WAITAOF: how many other nodes have a connection's last write. And CLIENT UNBLOCK, which also ends
//! waits for keys (`blocking`).
//!
//! Only the connection waits, on its core for nothing but an answer. The Raft core is asked again and
//! again until the timeout, so that it waits for no connection that is gone.

use crate::client::{Client, Clients, Flow, Request};
use crate::clock;
use crate::command::timeout_ms;
use crate::limits::WAIT_ROUND_MS;
use crate::node::cluster::acks::Awaited;
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{Answer, Gather, Purpose, Question};
use crate::resp::{Error, Reply, encode, encode_error, parse_int};
use crate::shard::{DEMOTED, Ending};

/// More nodes than there can be.
const REPLICAS_MAX: i64 = 254;

/// `WAIT replicas timeout`: behind the connection's writes; 0 waits for ever.
pub(super) fn wait(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let Request { id, args, .. } = request;
    let Some(replicas) = parse_int(args.get(1)) else {
        return engine.refuse(client, Error::NOT_INTEGER);
    };
    match timeout_ms(args.get(2), clock::now_ms()) {
        Err(error) => client.refuse(error),
        Ok(_) if !may_wait(client) => return Flow::Wait,
        Ok(timeout) => {
            return wait_for_copies(engine, client, id, replicas, timeout, false);
        }
    }
    Flow::Continue
}

/// `WAITAOF local replicas timeout`: syncs the logs where the writes did not.
pub(super) fn waitaof(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let Request { id, args, .. } = request;
    let [Some(local), Some(replicas)] = [1, 2].map(|at| parse_int(args.get(at))) else {
        return engine.refuse(client, Error::NOT_INTEGER);
    };
    let text = match (local, replicas) {
        (2.., _) => "ERR value is out of range, must be between 0 and 1",
        (..0, _) | (_, ..0) => "ERR value is out of range, must be positive",
        _ => "",
    };
    if !text.is_empty() {
        return engine.refuse(client, Error::fixed(text));
    }
    match timeout_ms(args.get(3), clock::now_ms()) {
        Err(error) => engine.refuse(client, error),
        Ok(_) if !may_wait(client) => Flow::Wait,
        Ok(timeout) => wait_for_copies(engine, client, id, replicas, timeout, true),
    }
}

fn wait_for_copies(
    engine: &mut Engine,
    client: &mut Client,
    id: u64,
    replicas: i64,
    timeout_ms: u64,
    on_disk: bool,
) -> Flow {
    let until_ms = match timeout_ms {
        _ if client.session.is_executing() => 0,
        0 => u64::MAX,
        timeout_ms => clock::steady_ms().saturating_add(timeout_ms),
    };
    let awaited = Awaited {
        index: { engine.writes.index_of(client.written) }.max(client.waited_index),
        replicas: replicas.clamp(0, REPLICAS_MAX) as u8,
        on_disk,
        until_ms,
        found: 0,
        began_on_primary: !engine.catalog.follows(),
    };
    client.is_pausing = replicas > 0 && until_ms > 0;
    let question = Question::Copies(
        awaited,
        client.forwarding.written.clone(),
        round_ms(&awaited),
    );
    engine.ask_raft(client, id, question, Purpose::Copies(awaited))
}

/// `CLIENT UNBLOCK client-id [TIMEOUT|ERROR]`
pub(super) fn unblock(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let Request { id, args, .. } = request;
    let Some(session) = parse_int(args.get(2)) else {
        return engine.refuse(client, Error::NOT_INTEGER);
    };
    let fails = args.is(3, "error");
    if args.len() > 4 || (args.len() == 4 && !fails && !args.is(3, "timeout")) {
        let text = "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR";
        return engine.refuse(client, Error::fixed(text));
    }
    let question = Question::Unblock(session as u64, fails);
    engine.ask(client, id, question, Purpose::Unblocked)
}

/// Ends the wait of one of this core's clients, as was `asked`. Answers how many there were, one or none;
/// of a wait for a key, the shard will tell.
pub(super) fn end_wait(
    engine: &mut Engine,
    session: u64,
    fails: bool,
    asked: (usize, u64),
    clients: &mut impl Clients,
) -> Option<usize> {
    let mut found = None;
    clients.each(&mut |view| {
        if view.session.id == session {
            found = Some(view.id);
        }
    });
    let client = found.and_then(|id| clients.client(id));
    if let Some(wait) = client.and_then(|client| client.blocking.wait()) {
        engine.end_wait_of(wait, Ending::Unblocked(fails, asked), clients);
        return None;
    }
    let waits =
        |one: &Gather| matches!(one.purpose, Purpose::Copies(_)) && Some(one.client) == found;
    let ended = engine.gathers.take(waits);
    for gather in &ended {
        let error = Error::fixed("UNBLOCKED client unblocked via CLIENT UNBLOCK");
        let reply = match (fails, &gather.purpose) {
            (false, Purpose::Copies(awaited)) => awaited.reply(),
            _ => Reply::Error(error),
        };
        if let Some(client) = clients.client(gather.client) {
            let protocol = client.session.protocol;
            client.complete(gather.seq, false, &mut |out| encode(&reply, protocol, out));
        }
    }
    Some(ended.len())
}

/// How long the Raft core is to wait before it answers.
fn round_ms(awaited: &Awaited) -> u64 {
    let left_ms = awaited.until_ms.saturating_sub(clock::steady_ms());
    left_ms.min(WAIT_ROUND_MS)
}

/// Asks once more where too few nodes have a write, the timeout has not come and the connection
/// is still there; or ends the wait if the cluster has become a replica. Answers whether it did either.
pub(super) fn waits_on(
    engine: &mut Engine,
    gather: &mut Gather,
    clients: &mut impl Clients,
) -> bool {
    let (Purpose::Copies(awaited), Some(Answer::Copies(count))) =
        (&mut gather.purpose, gather.answers.first())
    else {
        return false;
    };
    awaited.found = awaited.found.max(*count);
    let (awaited, enough) = (*awaited, awaited.found >= usize::from(awaited.replicas));
    let is_late = clock::steady_ms() >= awaited.until_ms;
    if enough || is_late || clients.client(gather.client).is_none() {
        return false;
    }
    if awaited.began_on_primary
        && engine.catalog.follows()
        && let Some(client) = clients.client(gather.client)
    {
        client.complete(gather.seq, false, &mut |out| encode_error(&DEMOTED, out));
        client.is_demoted = true;
        return true;
    }
    let (to, purpose) = ((gather.client, gather.seq), Purpose::Copies(awaited));
    let written = clients
        .client(gather.client)
        .map(|one| one.forwarding.written.clone());
    let question = (
        engine.layout.raft_core,
        Question::Copies(awaited, written.unwrap_or_default(), round_ms(&awaited)),
    );
    engine
        .gathers
        .scatter(&mut engine.out.mail, to, purpose, [question]);
    true
}

impl Awaited {
    /// What WAIT or WAITAOF answer with what was found.
    pub(in crate::node) fn reply(&self) -> Reply<'static> {
        let others = Reply::count(self.found);
        match self.on_disk {
            true => Reply::Array(vec![Reply::Int(1), others]),
            false => others,
        }
    }
}

/// Whether the connection has all replies before this one. In a transaction, as in Redis, nothing is
/// waited for: its count is that of the moment.
fn may_wait(client: &Client) -> bool {
    client.is_idle() || client.session.is_executing()
}
