//! Times a sample of the clients' reads and writes: see [`RequestLatencies`].

use std::time::Instant;

use crate::base::metrics::{RequestLatencies, RequestSample};
use crate::client::{Client, Flow};
use crate::command::{Route, Spec, parse_with_prefix, resolve};
use crate::net::resp::Args;

/// Called after a request was dispatched, if it was `started` as a sample, must wait, or has waited.
#[cold]
pub(super) fn sample_request(
    latencies: &mut RequestLatencies,
    client: &mut Client,
    (spec, args): (Option<&Spec>, Args<'_>),
    started: Option<Instant>,
    flow: Flow,
) {
    if flow == Flow::Retry {
        // The wait behind a blocking command is the client's choice.
        if !client.blocking.is_in_flight() {
            client.postponed_since.get_or_insert_with(Instant::now);
        }
        return;
    }
    let (postponed_since, Some(started)) = (client.postponed_since.take(), started) else {
        return;
    };
    let weight = latencies.take_weight();
    let is_queued = client.session.transaction.is_some();
    if let Some(is_write) = spec
        .filter(|_| !is_queued)
        .and_then(|spec| is_write(spec, args))
    {
        client.time_last_reply(RequestSample {
            started: postponed_since.unwrap_or(started),
            is_write,
            weight,
        });
    }
}

/// `None` for a command that blocks, or that does not access keys.
fn is_write(spec: &Spec, args: Args<'_>) -> Option<bool> {
    match spec.name {
        "exec" => Some(true),
        "with" => {
            let inner = args.skip(parse_with_prefix(args).ok()?.1);
            is_write(
                resolve(inner).ok().filter(|inner| inner.name != "with")?,
                inner,
            )
        }
        _ if spec.route == Route::Session || spec.blocks(args) => None,
        _ => Some(spec.writes()),
    }
}
