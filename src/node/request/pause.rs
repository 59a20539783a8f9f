//! CLIENT PAUSE: what every core keeps waiting, and until when.
//!
//! - Every core knows of the pause before its client hears of it. What a connection asked for until
//!   then is carried out, also where it is still on its way to the log.
//! - What is held back meanwhile: `admit`.

use crate::client::{Client, Flow, Request};
use crate::clock;
use crate::command::timeout_ms;
use crate::node::core::barrier::Pause;
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{Purpose, Question};
use crate::resp::Error;

/// `CLIENT PAUSE timeout [WRITE|ALL]`, the timeout in ms.
pub(super) fn pause(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let args = request.args;
    let timeout_ms = match args.at(3) {
        _ if args.len() > 4 => Err(Error::fixed(
            "ERR unknown subcommand or wrong number of arguments for 'PAUSE'. Try CLIENT HELP.",
        )),
        Some(_) if !args.is(3, "write") && !args.is(3, "all") => {
            Err(Error::fixed("ERR CLIENT PAUSE mode must be WRITE or ALL"))
        }
        _ => timeout_ms(args.get(2), clock::now_ms()),
    };
    match timeout_ms {
        Ok(timeout_ms) => {
            let pause = Pause {
                until_ms: clock::steady_ms().saturating_add(timeout_ms),
                all: !args.is(3, "write"),
            };
            let question = Question::Pause(Some(pause));
            engine.ask(client, request.id, question, Purpose::Done)
        }
        Err(error) => engine.refuse(client, error),
    }
}
