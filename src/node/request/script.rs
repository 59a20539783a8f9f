//! The scripting commands that a connection answers itself.

use crate::client::reply_now;
use crate::resp::{Error, Reply};

use super::handlers::SessionHandlers;

/// A script ends by itself, at the same place on every replica: nobody meets one that runs.
const NOT_BUSY: Error = Error::fixed("NOTBUSY No scripts in execution right now.");

pub(super) const FUNCTIONS: SessionHandlers = &[
    ("script|kill", |_, client, _| {
        reply_now(client, Err(NOT_BUSY))
    }),
    ("function|kill", |_, client, _| {
        reply_now(client, Err(NOT_BUSY))
    }),
    ("script|debug", |_, client, request| {
        let result = match request.args.is(2, "no") {
            true => Ok(Reply::Ok),
            false => Err(Error::fixed("ERR there is no debugger for scripts")),
        };
        reply_now(client, result)
    }),
];
