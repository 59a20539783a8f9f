//! The `CLIENT` subcommands.

use crate::base::clock;
use crate::catalog::Feature;
use crate::client::{Client, ClientFilter, Flow, Request, reply_now};
use crate::command::session::{INVALID_NAME, ReplyMode, is_valid_name};
use crate::command::{parse_consistency, parse_durability, parse_timeout_ms};
use crate::net::resp::{Args, Error, Reply};
use crate::node::core::admission::Pause;
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{ClusterRequest, Continuation, CoreRequest};
use crate::node::groups::clients::NodeQuery;

use super::handlers::SessionHandlers;
use super::peer_clients::query_all_nodes;
use super::revocation::must_await_lock;
use super::user_lease::require_user_lease;
use super::{maintenance, waiting};

pub(super) const HANDLERS: SessionHandlers = &[
    ("client|id", |_, client, _| {
        let id = client.session.id as i64;
        reply_now(client, Ok(Reply::Int(id)))
    }),
    ("client|info", |engine, client, request| {
        let only = ClientFilter::by_ids(vec![client.session.id]);
        engine.query_all_cores(
            client,
            request.id,
            CoreRequest::ListClients(only),
            Continuation::ClientListLines,
        )
    }),
    ("client|list", list),
    ("client|kill", kill),
    ("client|getname", |_, client, _| {
        let name = &client.session.name;
        let reply = (!name.is_empty()).then(|| Reply::bulk_owned(name.clone()));
        reply_now(client, Ok(reply.unwrap_or(Reply::Null)))
    }),
    ("client|setname", |_, client, request| {
        let result = client.set_name(request.args.get(2));
        reply_now(client, result.map(|()| Reply::Ok))
    }),
    ("client|setinfo", |_, client, request| {
        let set = set_info(client, request.args);
        reply_now(client, set.map(|()| Reply::Ok))
    }),
    // As in Valkey, unknown capabilities are ignored, so that clients can announce newer ones.
    ("client|capa", |_, client, request| {
        let args = request.args;
        client.session.follows_redirects |= (2..args.len()).any(|index| args.is(index, "redirect"));
        reply_now(client, Ok(Reply::Ok))
    }),
    ("client|no-evict", |_, client, request| {
        let set = parse_switch(request.args).map(|is_on| client.session.is_no_evict = is_on);
        reply_now(client, set.map(|()| Reply::Ok))
    }),
    ("client|no-touch", |_, client, request| {
        let set = parse_switch(request.args).map(|is_on| client.session.is_no_touch = is_on);
        reply_now(client, set.map(|()| Reply::Ok))
    }),
    ("client|reply", |_, client, request| {
        set_reply_mode(client, request.args)
    }),
    ("client|pause", pause),
    ("client|unpause", unpause),
    ("client|unblock", waiting::unblock),
    ("client|durability", durability),
    ("client|consistency", consistency),
    ("client|maint_notifications", maintenance::set_notifications),
];

impl Client {
    /// Names the connection.
    ///
    /// # Errors
    /// If the name is invalid. The previous name is kept.
    pub(super) fn set_name(&mut self, name: &[u8]) -> Result<(), Error> {
        if !is_valid_name(name) {
            return Err(INVALID_NAME);
        }
        self.session.rename(name);
        Ok(())
    }
}

/// `CLIENT SETINFO LIB-NAME|LIB-VER value`
fn set_info(client: &mut Client, args: Args<'_>) -> Result<(), Error> {
    let value = args.get(3);
    if !is_valid_name(value) {
        let name = String::from_utf8_lossy(args.get(2)).to_lowercase();
        return Err(Error::new(format!(
            "ERR {name} cannot contain spaces, newlines or special characters."
        )));
    }
    if args.is(2, "lib-name") {
        client.session.library_name = value.to_vec();
    } else if args.is(2, "lib-ver") {
        client.session.library_version = value.to_vec();
    } else {
        let option = String::from_utf8_lossy(args.get(2)).into_owned();
        return Err(Error::new(format!("ERR Unrecognized option '{option}'")));
    }
    Ok(())
}

/// The argument of `CLIENT NO-EVICT` or `CLIENT NO-TOUCH`.
fn parse_switch(args: Args<'_>) -> Result<bool, Error> {
    let is_on = args.is(2, "on");
    (is_on || args.is(2, "off"))
        .then_some(is_on)
        .ok_or(Error::SYNTAX)
}

/// `CLIENT REPLY ON|OFF|SKIP`
fn set_reply_mode(client: &mut Client, args: Args<'_>) -> Flow {
    let modes = [
        ("on", ReplyMode::On),
        ("off", ReplyMode::Off),
        ("skip", ReplyMode::SkipNext),
    ];
    let Some((_, mode)) = modes.into_iter().find(|(word, _)| args.is(2, word)) else {
        return reply_now(client, Err(Error::SYNTAX));
    };
    client.session.reply_mode = mode;
    match mode {
        ReplyMode::On => reply_now(client, Ok(Reply::Ok)),
        ReplyMode::Off | ReplyMode::SkipNext => Flow::Continue,
    }
}

/// `CLIENT DURABILITY [level]`
fn durability(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let level = engine.keyspace_write_durability(client.session.durability);
    let Some(word) = request.args.try_get(2) else {
        return reply_now(client, Ok(Reply::bulk_owned(level.name().to_string())));
    };
    let level = parse_durability(word).map(|level| client.session.durability = Some(level));
    reply_now(client, level.map(|()| Reply::Ok))
}

/// `CLIENT CONSISTENCY [level]`
fn consistency(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let args = request.args;
    if args.len() == 2 {
        let level = engine.consistency_of(client);
        return reply_now(client, Ok(Reply::bulk_owned(level.to_string())));
    }
    match parse_consistency(args.skip(2)) {
        Ok((level, used)) if 2 + used == args.len() => {
            client.session.consistency = Some(level);
            reply_now(client, Ok(Reply::Ok))
        }
        Ok(_) => reply_now(client, Err(Error::SYNTAX)),
        Err(error) => reply_now(client, Err(error)),
    }
}

/// Parses the filter of `CLIENT LIST` or `CLIENT KILL`, whose users must exist.
fn parse_filter(engine: &Engine, client: &Client, args: Args<'_>) -> Result<ClientFilter, Error> {
    let filter = ClientFilter::parse(args, client.session.id)?;
    if let Some(name) = filter
        .user_names()
        .find(|name| engine.users.get(name).is_none())
    {
        return Err(Error::new(format!(
            "ERR No such user '{}'",
            String::from_utf8_lossy(name)
        )));
    }
    Ok(filter)
}

/// The words of a command, for the other nodes, unless its filter selects none of their clients.
fn words_for_peers(filter: &ClientFilter, args: Args<'_>) -> Option<Vec<Vec<u8>>> {
    // `CLIENT` may have been renamed, which does not matter to the filter.
    (!filter.is_local).then(|| args.iter_from(0).map(<[u8]>::to_vec).collect())
}

/// `CLIENT LIST [filter value ..]`
fn list(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    match parse_filter(engine, client, request.args) {
        Ok(filter) => {
            let for_peers = words_for_peers(&filter, request.args).map(NodeQuery::List);
            let queries = (CoreRequest::ListClients(filter), for_peers);
            query_all_nodes(
                engine,
                (client, request.id),
                queries,
                Continuation::ClientListLines,
            )
        }
        Err(error) => reply_now(client, Err(error)),
    }
}

/// `CLIENT KILL address` or `CLIENT KILL filter value ..`
fn kill(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let old_form = request.args.len() == 3;
    match parse_filter(engine, client, request.args) {
        Ok(_) if must_await_lock(engine, client, request) => Flow::Retry,
        Ok(filter) => {
            let for_peers = words_for_peers(&filter, request.args).map(NodeQuery::Kill);
            let queries = (CoreRequest::KillClients(filter), for_peers);
            let continuation = Continuation::ClientKill { old_form };
            query_all_nodes(engine, (client, request.id), queries, continuation)
        }
        Err(error) => reply_now(client, Err(error)),
    }
}

/// Whether a pause goes through the log (`groups/clients/pause.rs`). A witness leaves that decision to the leader.
fn pauses_cluster(engine: &Engine) -> bool {
    let is_version_unknown = engine.admission.is_witness() || !engine.catalog.is_initialized();
    engine.has_other_nodes()
        && (is_version_unknown || engine.catalog.supports(Feature::ClusterWideClients))
}

/// `CLIENT UNPAUSE`
fn unpause(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let own = CoreRequest::Pause(None);
    // The other members may have been removed during the pause.
    if !pauses_cluster(engine) && engine.catalog.pause().end_ms() <= engine.now_ms {
        return engine.change_all_cores(client, request.id, own);
    }
    if let Err(flow) = admit_pause_change(engine, client) {
        return flow;
    }
    let requests = [
        CoreRequest::ChangeAllCores(own.into()),
        CoreRequest::AllNodes(ClusterRequest::Unpause),
    ];
    let requests = requests.map(|request| (engine.layout.raft_core, request));
    let (to, mailbox) = (
        (request.id, client.reserve_remote_reply()),
        &mut engine.outbox.mailbox,
    );
    (engine.scatter_gather).scatter(mailbox, to, Continuation::Done, requests);
    client.hold_requests_until_idle();
    Flow::Continue
}

/// A change of the cluster's pause follows the earlier requests of its connection.
fn admit_pause_change(engine: &mut Engine, client: &mut Client) -> Result<(), Flow> {
    match client.in_flight().total() {
        0 => require_user_lease(engine, client),
        _ => Err(Flow::Retry),
    }
}

/// `CLIENT PAUSE timeout [WRITE|ALL]`, the timeout in ms. The reply waits for the writes that were admitted before it.
/// `admit` decides which requests wait.
pub(super) fn pause(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let args = request.args;
    let timeout_ms = match args.try_get(3) {
        _ if args.len() > 4 => Err(Error::from_static(
            "ERR unknown subcommand or wrong number of arguments for 'PAUSE'. Try CLIENT HELP.",
        )),
        Some(_) if !args.is(3, "write") && !args.is(3, "all") => Err(Error::from_static(
            "ERR CLIENT PAUSE mode must be WRITE or ALL",
        )),
        _ => parse_timeout_ms(args.get(2), clock::now_ms()),
    };
    let (timeout_ms, pauses_all) = match timeout_ms {
        Ok(timeout_ms) => (timeout_ms, !args.is(3, "write")),
        Err(error) => return engine.refuse(client, error),
    };
    let (query, continuation) = if pauses_cluster(engine) {
        if let Err(flow) = admit_pause_change(engine, client) {
            return flow;
        }
        let pause = ClusterRequest::Pause {
            timeout_ms,
            pauses_all,
        };
        (CoreRequest::AllNodes(pause), Continuation::Done)
    } else {
        let pause = CoreRequest::Pause(Some(Pause {
            until_ms: clock::monotonic_ms().saturating_add(timeout_ms),
            pauses_all,
        }));
        (
            CoreRequest::ChangeAllCores(pause.into()),
            Continuation::Paused,
        )
    };
    let flow = engine.query_raft_core(client, request.id, query, continuation);
    client.hold_requests_until_idle();
    flow
}
