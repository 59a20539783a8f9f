//! The `LATENCY`, `MEMORY` and `SLOWLOG` commands, which query all cores.

use crate::client::{Client, Flow, Request, reply_now};
use crate::net::resp::{Args, Error, Reply, parse_int};
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{Continuation, CoreRequest};

use super::handlers::SessionHandlers;

/// Builds a handler that builds its reply from the statistics reports of all cores.
macro_rules! report_handler {
    (|$args:pat_param| $continuation:expr) => {
        |engine, client, request| {
            let $args = request.args;
            engine.query_all_cores(client, request.id, CoreRequest::Report, $continuation)
        }
    };
}

/// The reply that Redis gives to a request for allocator statistics if it is built without jemalloc.
pub(super) const NO_ALLOCATOR_STATS: &str = "Stats not supported for the current allocator";

pub(super) const HANDLERS: SessionHandlers = &[
    (
        "memory|stats",
        report_handler!(|_| Continuation::MemoryStats),
    ),
    (
        "memory|doctor",
        report_handler!(|_| Continuation::MemoryDoctor),
    ),
    ("memory|purge", |engine, client, request| {
        engine.query_all_cores(
            client,
            request.id,
            CoreRequest::PurgeMemory,
            Continuation::Done,
        )
    }),
    ("memory|malloc-stats", |_, client, _| {
        reply_now(client, Ok(Reply::Verbatim(NO_ALLOCATOR_STATS.into())))
    }),
    (
        "latency|doctor",
        report_handler!(|_| Continuation::LatencyDoctor),
    ),
    (
        "latency|stages",
        report_handler!(|_| Continuation::LatencyStages),
    ),
    (
        "latency|histogram",
        report_handler!(|args| Continuation::LatencyHistogram(subcommand_args(args))),
    ),
    (
        "latency|latest",
        report_handler!(|_| Continuation::LatencyLatest),
    ),
    (
        "latency|history",
        report_handler!(|args| Continuation::LatencyHistory(args.get(2).to_vec())),
    ),
    (
        "latency|graph",
        report_handler!(|args| Continuation::LatencyGraph(args.get(2).to_vec())),
    ),
    ("latency|reset", |engine, client, request| {
        let query = CoreRequest::ResetLatencies(subcommand_args(request.args));
        engine.query_all_cores(client, request.id, query, Continuation::LatencyReset)
    }),
    ("slowlog|get", slowlog_get),
    ("slowlog|len", |engine, client, request| {
        engine.query_all_cores(
            client,
            request.id,
            CoreRequest::SlowLog,
            Continuation::SlowLogLen,
        )
    }),
    ("slowlog|reset", |engine, client, request| {
        engine.query_all_cores(
            client,
            request.id,
            CoreRequest::ResetSlowLog,
            Continuation::Done,
        )
    }),
];

fn subcommand_args(args: Args<'_>) -> Vec<Vec<u8>> {
    args.iter_from(2).map(<[u8]>::to_vec).collect()
}

/// `SLOWLOG GET [count]`
fn slowlog_get(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let count = match request.args.try_get(2).map(parse_int) {
        None => Some(10),
        Some(Some(-1)) => Some(usize::MAX),
        Some(count) => count.and_then(|count| usize::try_from(count).ok()),
    };
    let Some(count) = count else {
        let text = "ERR count should be greater than or equal to -1";
        return engine.refuse(client, Error::from_static(text));
    };
    let continuation = Continuation::SlowLogGet(count);
    engine.query_all_cores(client, request.id, CoreRequest::SlowLog, continuation)
}
