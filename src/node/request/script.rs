//! `SCRIPT KILL`, `FUNCTION KILL` and `SCRIPT DEBUG`, which get fixed replies without reaching a shard.

use crate::client::reply_now;
use crate::net::resp::{Error, Reply};

use super::handlers::SessionHandlers;

/// The reply to both `KILL` commands. Scripts cannot be killed, because a script must stop at the same instruction on
/// every replica.
const NOT_BUSY: Error = Error::from_static("NOTBUSY No scripts in execution right now.");

pub(super) const HANDLERS: SessionHandlers = &[
    ("script|kill", |_, client, _| {
        reply_now(client, Err(NOT_BUSY))
    }),
    ("function|kill", |_, client, _| {
        reply_now(client, Err(NOT_BUSY))
    }),
    ("script|debug", |_, client, request| {
        let result = match request.args.is(2, "no") {
            true => Ok(Reply::Ok),
            false => Err(Error::from_static("ERR there is no debugger for scripts")),
        };
        reply_now(client, result)
    }),
];
