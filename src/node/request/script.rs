//! The scripting commands that a connection answers itself.

use crate::client::answer;
use crate::resp::{Error, Reply};

use super::functions::Functions;

/// A script ends by itself, at the same place on every replica: nobody meets one that runs.
const NOT_BUSY: Error = Error::fixed("NOTBUSY No scripts in execution right now.");

pub(super) const FUNCTIONS: Functions = &[
    ("script|kill", |_, client, _| answer(client, Err(NOT_BUSY))),
    ("function|kill", |_, client, _| {
        answer(client, Err(NOT_BUSY))
    }),
    ("script|debug", |_, client, request| {
        let answered = match request.args.is(2, "no") {
            true => Ok(Reply::Ok),
            false => Err(Error::fixed("ERR there is no debugger for scripts")),
        };
        answer(client, answered)
    }),
];
