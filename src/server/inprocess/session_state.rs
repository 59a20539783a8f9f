//! The state of a session, as its core reports it between two calls.

use crate::command::session::Session;
use crate::net::resp::{self, Protocol, encode};
use crate::node::Engine;

use super::Reply;

/// What the next command of a session depends on.
#[derive(Debug)]
pub(crate) struct SessionState {
    pub user: Vec<u8>,
    /// The user needs a password to log in.
    pub has_password: bool,
    pub db: usize,
    /// `db` is an eventual database.
    pub is_eventual: bool,
    /// The number of queued commands, or `None` outside `MULTI`.
    pub queued_count: Option<usize>,
    pub watched_count: usize,
    /// The size of the queued commands and the watched keys.
    pub transaction_bytes: usize,
}

impl SessionState {
    /// Encodes the state of `session` as the reply to a call.
    pub(super) fn encode(session: &Session, engine: &Engine) -> Vec<u8> {
        let (login, transaction) = (&session.login, session.transaction.as_ref());
        let number = |number: usize| resp::Reply::Int(number as i64);
        let has_password = login.user().is_some_and(|one| !one.accepts_any_password());
        let db = transaction.map_or(session.db, |one| one.db);
        let fields = vec![
            resp::Reply::bulk(login.name().unwrap_or_default()),
            number(has_password.into()),
            number(db.into()),
            number(engine.is_eventual_database(db).into()),
            transaction.map_or(resp::Reply::Null, |one| number(one.queued_commands.len())),
            number(session.watched_keys.len()),
            number(session.watched_bytes + transaction.map_or(0, |one| one.queued_bytes)),
        ];
        let mut bytes = Vec::new();
        encode(&resp::Reply::Array(fields), Protocol::Resp3, &mut bytes);
        bytes
    }

    /// # Panics
    /// If `reply` is not from [`SessionState::encode`].
    pub fn decode(reply: &Reply) -> SessionState {
        let [user, has_password, db, is_eventual, queued, watched, bytes] = reply.items() else {
            unreachable!("a session's state has seven fields")
        };
        let number = |field: &Reply| field.as_int().map(|number| number as usize);
        SessionState {
            user: user.as_bytes().unwrap_or_default().to_vec(),
            has_password: number(has_password) == Some(1),
            db: number(db).unwrap_or_default(),
            is_eventual: number(is_eventual) == Some(1),
            queued_count: number(queued),
            watched_count: number(watched).unwrap_or_default(),
            transaction_bytes: number(bytes).unwrap_or_default(),
        }
    }
}
