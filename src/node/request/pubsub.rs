//! Who listens to what, and what is published.
//!
//! - A connection begins and ceases to listen once it has all its replies: a message never stands before
//!   the answer that announces it, nor behind the one that says there will be no more.
//! - Where it speaks RESP2, a connection that listens can do little else: its client could not tell a
//!   message from a reply.
//! - What is published tells of what its connection has written before: it waits for that.

use crate::client::Client;
use crate::clock;
use crate::command::{Route, Spec};
use crate::glob::Pattern;
use crate::limits::SUBSCRIBE_REPLAY_WAIT_MS;
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{Purpose, Question};
use crate::pubsub::{Asker, Kind, Query, Reach, Which};
use crate::resp::{Args, Error, Protocol, Reply};
use crate::session::{Listening, Role};

use super::dispatch::Flow;
use super::functions::{Function, Functions, Request, answer};

pub(super) const FUNCTIONS: Functions = &[
    ("subscribe", |engine, client, request| {
        engine.subscribe(client, request, Kind::Channel)
    }),
    ("psubscribe", |engine, client, request| {
        engine.subscribe(client, request, Kind::Pattern)
    }),
    ("ssubscribe", |engine, client, request| {
        engine.subscribe(client, request, Kind::Shard)
    }),
    ("unsubscribe", |engine, client, request| {
        engine.unsubscribe(client, request, Kind::Channel)
    }),
    ("punsubscribe", |engine, client, request| {
        engine.unsubscribe(client, request, Kind::Pattern)
    }),
    ("sunsubscribe", |engine, client, request| {
        engine.unsubscribe(client, request, Kind::Shard)
    }),
    ("publish", publish),
    ("spublish", publish),
    ("pubsub|channels", CHANNELS),
    ("pubsub|shardchannels", CHANNELS),
    ("pubsub|numsub", COUNTS),
    ("pubsub|shardnumsub", COUNTS),
    ("pubsub|numpat", |engine, client, request| {
        engine.ask_audience(client, request.id, Kind::Pattern, Which::All)
    }),
];

/// `PUBSUB CHANNELS|SHARDCHANNELS [pattern]`
const CHANNELS: Function = |engine, client, request| {
    let args = request.args;
    if args.len() > 3 {
        let name = String::from_utf8_lossy(args.get(1)).into_owned();
        return engine.refuse(
            client,
            Error::new(format!(
                "ERR unknown subcommand or wrong number of arguments for '{name}'. Try PUBSUB HELP."
            )),
        );
    }
    let which = match args.at(2) {
        None => Which::All,
        Some(pattern) => match Pattern::new(pattern, false) {
            Ok(_) => Which::Matching(pattern.to_vec()),
            Err(refused) => return engine.refuse(client, refused.into()),
        },
    };
    engine.ask_audience(client, request.id, kind_of(request.spec), which)
};

/// `PUBSUB NUMSUB|SHARDNUMSUB [channel ..]`
const COUNTS: Function = |engine, client, request| {
    let names = request.args.iter_from(2).map(<[u8]>::to_vec).collect();
    engine.ask_audience(
        client,
        request.id,
        kind_of(request.spec),
        Which::Named(names),
    )
};

fn kind_of(spec: &Spec) -> Kind {
    match spec.name.starts_with("pubsub|shard") {
        true => Kind::Shard,
        false => Kind::Channel,
    }
}

/// Why a connection may not send a command that it may once it does not listen, or watch, any more.
#[cold]
pub(super) fn refused_by_role(client: &Client, spec: &Spec) -> Option<Error> {
    if client.session.is_executing() {
        // It became a listener in its own transaction, whose EXEC comes again for the rest.
        return None;
    }
    let is_about_listening = spec.name.ends_with("subscribe");
    let is_about_connection = matches!(spec.name, "ping" | "quit" | "reset");
    match client.session.role {
        Role::Listener if client.session.protocol == Protocol::Resp2 => {
            let text = format!(
                "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
                 are allowed in this context",
                spec.name
            );
            (!is_about_listening && !is_about_connection).then(|| Error::new(text))
        }
        Role::Monitor if spec.route != Route::Session || spec.publishes() => {
            Some(Error::fixed("ERR Replica can't interact with the keyspace"))
        }
        Role::Replica if spec.name != "replconf" => Some(Error::fixed(
            "ERR a replica says how far it is, and nothing else",
        )),
        _ => None,
    }
}

/// `PUBLISH channel message`, `SPUBLISH shardchannel message`
fn publish(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let Request { id, spec, args } = request;
    if client.has_ordered() || !engine.out.pubsub.has_room() {
        return Flow::Wait;
    }
    let asker = || Asker::Client {
        id,
        seq: client.await_remote(),
    };
    let pubsub = &mut engine.out.pubsub;
    match pubsub.publish(spec, args, Reach::Cluster, Some(asker)) {
        Some(heard) => answer(client, Ok(Reply::Int(heard as i64))),
        // The cores and nodes that were told say it.
        None => Flow::Continue,
    }
}

impl Engine {
    /// Whether a connection may change what it listens to: it has all that was written for it.
    fn is_up_to_date(&self, client: &Client) -> bool {
        client.is_idle() && self.out.pubsub.pushes.is_empty()
    }

    /// Whether a subscription has to wait until this node can tell replayed entries from new ones.
    fn awaits_replay_end(&self, client: &mut Client) -> bool {
        let progress = &self.out.pubsub.progress;
        if progress.knows_replay_end() {
            return false;
        }
        let now_ms = clock::steady_ms();
        let since_ms = *client.first_subscribe_ms.get_or_insert(now_ms);
        let waits = now_ms - since_ms < SUBSCRIBE_REPLAY_WAIT_MS;
        if !waits {
            progress.admit_early_subscriber();
        }
        waits
    }

    /// `(P|S)SUBSCRIBE name ..`
    fn subscribe(&mut self, client: &mut Client, request: Request<'_>, kind: Kind) -> Flow {
        if !self.is_up_to_date(client) || self.awaits_replay_end(client) {
            return Flow::Wait;
        }
        for name in request.args.iter_from(1) {
            match self.out.pubsub.listen(request.id, kind, name) {
                Ok(true) => note(client, kind, name, true),
                Ok(false) => {}
                Err(refused) => return self.refuse(client, refused.into()),
            }
            confirm(client, request, kind, Reply::bulk(name));
        }
        Flow::Continue
    }

    /// `(P|S)UNSUBSCRIBE [name ..]`
    fn unsubscribe(&mut self, client: &mut Client, request: Request<'_>, kind: Kind) -> Flow {
        if !self.is_up_to_date(client) {
            return Flow::Wait;
        }
        let Request { id, args, .. } = request;
        let all = match args.len() {
            1 => self.out.pubsub.names(id, kind),
            _ => Vec::new(),
        };
        let named = args.iter_from(1).chain(all.iter().map(|name| &**name));
        for name in named {
            if self.out.pubsub.leave(id, kind, name) {
                note(client, kind, name, false);
            }
            confirm(client, request, kind, Reply::bulk(name));
        }
        if args.len() == 1 && all.is_empty() {
            confirm(client, request, kind, Reply::Null);
        }
        Flow::Continue
    }

    /// Has a connection listen to nothing, and watch nobody. False where messages for it are to be written
    /// first.
    pub(super) fn leave_role(&mut self, client: &Client, id: u64) -> bool {
        match client.session.role {
            Role::Requests => {}
            _ if !self.is_up_to_date(client) => return false,
            Role::Listener => self.out.pubsub.leave_all(id),
            Role::Monitor => self.end_watch(id),
            // It stays one.
            Role::Replica => return false,
        }
        true
    }

    /// Asks every core, and the other nodes, who is listened to by how many.
    fn ask_audience(&mut self, client: &mut Client, id: u64, kind: Kind, which: Which) -> Flow {
        let query = Query { kind, which };
        let seq = client.await_remote();
        let peers = usize::from(self.stand.has_peers());
        let purpose = Purpose::Audience(query.clone());
        let cores = self.layout.cores;
        let number = self.gathers.begin(id, seq, purpose, cores + peers);
        for core in 0..cores {
            let question = Question::Audience(query.clone());
            self.out.ask(core, number, question);
        }
        if peers > 0 {
            let question = Question::PeersAudience(query);
            self.out.ask(self.layout.raft_core, number, question);
        }
        Flow::Continue
    }
}

/// Counts one name more or less that a connection listens to.
fn note(client: &mut Client, kind: Kind, name: &[u8], more: bool) {
    let session = &mut client.session;
    let listening = &mut session.listening;
    let count = match kind {
        Kind::Channel => &mut listening.channels,
        Kind::Pattern => &mut listening.patterns,
        Kind::Shard => &mut listening.shard_channels,
    };
    if more {
        *count += 1;
        listening.bytes += Listening::bytes_of(name);
    } else {
        *count -= 1;
        listening.bytes -= Listening::bytes_of(name);
    }
    if !matches!(session.role, Role::Monitor | Role::Replica) {
        session.role = match listening.is_any() {
            true => Role::Listener,
            false => Role::Requests,
        };
    }
    client.is_followed = true;
}

/// Tells a connection what it listens to, and how many names there are now.
fn confirm(client: &mut Client, request: Request<'_>, kind: Kind, name: Reply<'_>) {
    let listening = &client.session.listening;
    let count = match kind {
        Kind::Shard => listening.shard_channels,
        _ => listening.channels + listening.patterns,
    };
    let command = Reply::bulk(request.spec.name.as_bytes());
    client.confirm(&Reply::Push(vec![command, name, Reply::count(count)]));
}

/// `PING` of a connection that speaks RESP2 and listens: in the form of a message.
pub(super) fn ping_of_listener(args: Args<'_>) -> Reply<'_> {
    let text = args.at(1).unwrap_or_default();
    Reply::Array(vec![Reply::bulk(b"pong"), Reply::bulk(text)])
}
