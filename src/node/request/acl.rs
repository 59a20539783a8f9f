//! `ACL` and `AUTH`: authentication and user management. `admit.rs` checks permissions.
//!
//! A change to the ACL users is replicated through the Raft log like any other write. Its rules are first validated
//! here against this node's copy of the users, so that the log holds no invalid rule and no clear-text password. The
//! reply waits until the change holds on every node (`user_lease`).

use std::path::Path;
use std::sync::Arc;

use crate::base::clock;
use crate::base::config::replace_file_with_secrets;
use crate::client::{Client, Flow, Request, fail_now, reply_now};
use crate::command::{
    DELETE_USERS_ID, REPLACE_USERS_ID, SET_USER_ID, acl_replies, load_acl_file, redact_rule,
    rule_options, validate_user,
};
use crate::data::acl::{
    DEFAULT_USER_NAME, Password, Users, hash_password_rule, is_valid_user_name, join_selectors,
};
use crate::net::resp::{Args, Error, OwnedArgs, Reply, parse_int};
use crate::node::core::engine::Engine;
use crate::node::core::outbox::AclDenial;

use super::admit::acl_log_context;
use super::audit::log_change;
use super::handlers::SessionHandlers;
use super::revocation::must_await_lock;
use super::user_lease::{hold_reply_until_settled, postpone_if_disputed, require_user_lease};

pub(super) const HANDLERS: SessionHandlers = &[
    ("auth", auth),
    ("acl|setuser", set_user),
    ("acl|deluser", delete_users),
    ("acl|load", load),
    ("acl|save", save),
    ("acl|getuser", |engine, client, request| {
        reply_after_pending_requests(client, || {
            Ok(acl_replies::getuser(&engine.users, request.args.get(2)))
        })
    }),
    ("acl|list", |engine, client, _| {
        reply_after_pending_requests(client, || Ok(acl_replies::list(&engine.users)))
    }),
    ("acl|users", |engine, client, _| {
        reply_after_pending_requests(client, || Ok(acl_replies::names(&engine.users)))
    }),
    ("acl|dryrun", |engine, client, request| {
        reply_after_pending_requests(client, || acl_replies::dry_run(&engine.users, request.args))
    }),
    ("acl|whoami", |_, client, _| {
        let name = client.session.login.name().map(<[u8]>::to_vec);
        reply_now(client, Ok(name.map_or(Reply::Null, Reply::bulk_owned)))
    }),
    ("acl|cat", |engine, client, request| {
        match request.args.len() {
            2..=3 => reply_now(client, acl_replies::categories(request.args)),
            _ => engine.refuse(client, arity_error(request.args)),
        }
    }),
    ("acl|genpass", |engine, client, request| {
        match request.args.len() {
            2..=3 => reply_now(client, acl_replies::genpass(request.args)),
            _ => engine.refuse(client, arity_error(request.args)),
        }
    }),
    ("acl|log", log),
];

fn arity_error(args: Args<'_>) -> Error {
    let name = String::from_utf8_lossy(args.get(1));
    Error::new(format!(
        "ERR unknown subcommand or wrong number of arguments for '{name}'. Try ACL HELP."
    ))
}

/// Builds the reply from this node's copy of the ACL users, once the connection's earlier writes have completed.
fn reply_after_pending_requests(
    client: &mut Client,
    build_reply: impl FnOnce() -> Result<Reply<'static>, Error>,
) -> Flow {
    match client.has_ordered_request_in_flight() || client.has_remote_request_in_flight() {
        true => Flow::Retry,
        false => reply_now(client, build_reply()),
    }
}

/// `AUTH [username] password`
fn auth(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let args = request.args;
    let (name, password) = match args.len() {
        2 if engine.knows_users() && engine.users.default_user().accepts_any_password() => {
            let text = "ERR AUTH <password> called without any password configured for the default \
                        user. Are you sure your configuration is correct?";
            return reply_now(client, Err(Error::from_static(text)));
        }
        2 => (DEFAULT_USER_NAME, args.get(1)),
        3 => (args.get(1), args.get(2)),
        _ => return reply_now(client, Err(Error::SYNTAX)),
    };
    match log_in(engine, client, request, name, password) {
        Ok(()) => reply_now(client, Ok(Reply::Ok)),
        Err(flow) => flow,
    }
}

/// Authenticates a connection as user `name`. A wrong password gets a delayed reply, which also holds back later
/// replies. `Err` carries the flow that the caller must return.
pub(super) fn log_in(
    engine: &mut Engine,
    client: &mut Client,
    request: Request<'_>,
    name: &[u8],
    password: &[u8],
) -> Result<(), Flow> {
    // Wait for the connection's pending replies, so that it has only one login attempt in flight.
    if client.has_remote_request_in_flight() {
        return Err(Flow::Retry);
    }
    if !engine.knows_users() {
        let flow = engine.postpone_until_users_known(client);
        return Err(flow.unwrap_or_else(|| fail_now(client, engine.users_unknown_error())));
    }
    // Hash even for an unknown name, so that timing does not reveal which users exist.
    let password = Password::from_plaintext(password);
    let accepted = |users: &Users| {
        let user = users.get(name);
        user.filter(|user| user.accepts_password(&password))
            .cloned()
    };
    if postpone_if_disputed(engine, client, |users, _| accepted(users).is_some()) {
        return Err(Flow::Retry);
    }
    if let Some(user) = accepted(&engine.users) {
        client.session.login.log_in(user, engine.now_ms);
        return Ok(());
    }
    let denial = AclDenial {
        reason: "auth",
        context: acl_log_context(client),
        object: request.args.get(0),
        user: name,
        client: client.client_list_line(),
    };
    engine.outbox.record_denial(&mut engine.metrics, denial);
    engine.metrics.commands.record_failure(request.spec.id);
    let seq = client.reserve_remote_reply();
    engine
        .auth_throttle
        .delay_reply(request.id, seq, &client.session.address);
    Err(Flow::Continue)
}

/// Submits a change of the ACL users as a replicated write. The connection's next request waits for the reply, because it
/// must be admitted under the new rules.
fn change_users(
    engine: &mut Engine,
    client: &mut Client,
    id: u64,
    command: u16,
    arguments: &[impl AsRef<[u8]>],
) -> Flow {
    let arguments = OwnedArgs::with_empty_name(arguments);
    hold_reply_until_settled(engine, client, id, true);
    engine.write_shared_catalog(client, id, command, arguments.args());
    client.hold_requests_until_idle();
    Flow::Continue
}

/// Checks that a write to the catalog (the replicated users and settings) can be submitted now.
pub(super) fn admit_catalog_write(
    engine: &mut Engine,
    client: &mut Client,
    request: Request<'_>,
) -> Result<(), Flow> {
    if catalog_write_must_wait(engine, client) {
        return Err(Flow::Retry);
    }
    require_user_lease(engine, client)?;
    match must_await_lock(engine, client, request) {
        true => Err(Flow::Retry),
        false => Ok(()),
    }
}

/// Whether a write to the catalog must wait, either because too many writes are in flight, or until the connection's
/// earlier writes are applied locally.
fn catalog_write_must_wait(engine: &Engine, client: &Client) -> bool {
    !engine.has_capacity()
        || client.has_ordered_request_in_flight()
        || client.has_remote_request_in_flight()
}

/// `CONFIG SET requirepass`: replaces the default user's passwords. An empty password means `nopass`.
pub(super) fn set_password(
    engine: &mut Engine,
    client: &mut Client,
    id: u64,
    password: &str,
) -> Flow {
    let rules = match password {
        "" => vec!["nopass".to_string()],
        text => vec![
            "resetpass".into(),
            format!("#{}", Password::from_plaintext(text.as_bytes())),
        ],
    };
    let mut arguments = vec!["0".to_string(), "default".into()];
    arguments.extend(rules);
    change_users(engine, client, id, SET_USER_ID, &arguments)
}

/// `ACL SETUSER name [rule ..]`
fn set_user(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    if let Err(flow) = admit_catalog_write(engine, client, request) {
        return flow;
    }
    let (name, words) = (request.args.get(2), request.args.iter_from(3));
    if !is_valid_user_name(name) {
        let text = "ERR Usernames can't contain spaces or null characters";
        return reply_now(client, Err(Error::from_static(text)));
    }
    let rules = match join_selectors(&words.collect::<Vec<_>>()) {
        Ok(rules) => rules,
        Err(open) => {
            let open = redact_rule(open);
            return reply_now(
                client,
                Err(Error::new(format!(
                    "ERR Unmatched parenthesis in acl selector starting at '{open}'."
                ))),
            );
        }
    };
    let options = rule_options(&engine.config);
    let known = engine.users.get(name).map(Arc::as_ref);
    let rules = match validate_user(known, name, &rules, &options) {
        Ok((_, rules)) => rules,
        Err(error) => return reply_now(client, Err(error)),
    };
    let all_channels: &[u8] = if options.all_channels { b"1" } else { b"0" };
    let mut arguments = vec![all_channels.to_vec(), name.to_vec()];
    arguments.extend(
        rules
            .iter()
            .map(|rule| hash_password_rule(rule).into_owned()),
    );
    log_change(client, request);
    change_users(engine, client, request.id, SET_USER_ID, &arguments)
}

/// `ACL DELUSER name ..`
fn delete_users(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    if let Err(flow) = admit_catalog_write(engine, client, request) {
        return flow;
    }
    let names: Vec<&[u8]> = request.args.iter_from(2).collect();
    if names.contains(&DEFAULT_USER_NAME) {
        let text = "ERR The 'default' user cannot be removed";
        return reply_now(client, Err(Error::from_static(text)));
    }
    log_change(client, request);
    change_users(engine, client, request.id, DELETE_USERS_ID, &names)
}

const NO_ACL_FILE: Error = Error::from_static(
    "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the \
     ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) \
     in order to store users in the Redis configuration.",
);

/// `ACL LOAD`: replaces the users of the whole cluster with those in this node's ACL file.
fn load(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    if let Err(flow) = admit_catalog_write(engine, client, request) {
        return flow;
    }
    if engine.config.acl_file().is_none() {
        return reply_now(client, Err(NO_ACL_FILE));
    }
    let users = match load_acl_file(&engine.config) {
        Ok(users) => users,
        Err(reason) => {
            return reply_now(
                client,
                Err(Error::new(format!(
                    "ERR {reason}. WARNING: ACL errors detected, no change to the previously active ACL \
                     rules was performed"
                ))),
            );
        }
    };
    let arguments = users
        .iter()
        .flat_map(|user| [user.name().to_vec(), user.rules()]);
    let arguments: Vec<Vec<u8>> = arguments.collect();
    log_change(client, request);
    change_users(engine, client, request.id, REPLACE_USERS_ID, &arguments)
}

/// `ACL SAVE`
fn save(engine: &mut Engine, client: &mut Client, _: Request<'_>) -> Flow {
    if catalog_write_must_wait(engine, client) {
        return Flow::Retry;
    }
    let Some(file) = engine.config.acl_file() else {
        return reply_now(client, Err(NO_ACL_FILE));
    };
    let lines = engine
        .users
        .iter()
        .map(|user| acl_replies::acl_file_line(user));
    let text: Vec<u8> = lines
        .flat_map(|line| [line, vec![b'\n']].concat())
        .collect();
    let saved = replace_file_with_secrets(Path::new(&file), &text).map_err(|error| {
        tracing::warn!("ACL SAVE: {file}: {error}");
        Error::from_static(
            "ERR There was an error trying to save the ACLs. Please check the server logs for more \
             information",
        )
    });
    reply_now(client, saved.map(|()| Reply::Ok))
}

/// How many entries `ACL LOG` returns by default.
const DEFAULT_LOG_COUNT: usize = 10;

/// `ACL LOG [count | RESET]`
fn log(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let args = request.args;
    let count = match args.try_get(2) {
        _ if args.len() > 3 => return engine.refuse(client, arity_error(args)),
        None => DEFAULT_LOG_COUNT,
        Some(_) if args.is(2, "reset") => {
            return reply_after_pending_requests(client, || {
                engine.outbox.acl_log.lock().clear();
                Ok(Reply::Ok)
            });
        }
        Some(count) => match parse_int(count) {
            Some(count) => count.max(0) as usize,
            None => return reply_now(client, Err(Error::NOT_INTEGER)),
        },
    };
    reply_after_pending_requests(client, || {
        let log = &engine.outbox.acl_log;
        let entries = log.lock().entries().take(count).cloned().collect();
        Ok(acl_replies::acl_log(entries, clock::now_ms()))
    })
}
