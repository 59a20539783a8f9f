//! The `CLIENT` subcommands.

use crate::base::clock;
use crate::client::{Client, ClientFilter, Flow, Request, reply_now};
use crate::command::session::{INVALID_NAME, ReplyMode, is_valid_name};
use crate::command::{parse_consistency, parse_durability, parse_timeout_ms};
use crate::net::resp::{Args, Error, Reply};
use crate::node::core::admission::Pause;
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{Continuation, CoreRequest};

use super::handlers::SessionHandlers;
use super::{maintenance, waiting};

pub(super) const HANDLERS: SessionHandlers = &[
    ("client|id", |_, client, _| {
        let id = client.session.id as i64;
        reply_now(client, Ok(Reply::Int(id)))
    }),
    ("client|info", |engine, client, request| {
        let only = ClientFilter::by_id(client.session.id);
        engine.query_all_cores(
            client,
            request.id,
            CoreRequest::ListClients(only),
            Continuation::ClientListLines,
        )
    }),
    (
        "client|list",
        |engine, client, request| match parse_filter(engine, client, request.args) {
            Ok(filter) => {
                let query = CoreRequest::ListClients(filter);
                engine.query_all_cores(client, request.id, query, Continuation::ClientListLines)
            }
            Err(error) => reply_now(client, Err(error)),
        },
    ),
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
    ("client|unpause", |engine, client, request| {
        engine.change_all_cores(client, request.id, CoreRequest::Pause(None))
    }),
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

/// `CLIENT KILL address` or `CLIENT KILL filter value ..`
fn kill(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let old_form = request.args.len() == 3;
    let filter = match old_form {
        true => Ok(ClientFilter::by_address(request.args.get(2))),
        false => parse_filter(engine, client, request.args),
    };
    match filter {
        Ok(filter) => {
            let continuation = Continuation::ClientKill { old_form };
            engine.query_all_cores(
                client,
                request.id,
                CoreRequest::KillClients(filter),
                continuation,
            )
        }
        Err(error) => reply_now(client, Err(error)),
    }
}

// CLIENT PAUSE
//
// - Every core applies the pause before the reply is sent. Requests admitted earlier still run, even if they have not
//   reached the log yet.
// - `admit` decides which requests wait.
/// `CLIENT PAUSE timeout [WRITE|ALL]`, the timeout in ms.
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
    match timeout_ms {
        Ok(timeout_ms) => {
            let pause = Pause {
                until_ms: clock::monotonic_ms().saturating_add(timeout_ms),
                pauses_all: !args.is(3, "write"),
            };
            engine.change_all_cores(client, request.id, CoreRequest::Pause(Some(pause)))
        }
        Err(error) => engine.refuse(client, error),
    }
}
