//! The `LATENCY`, `MEMORY`, `SLOWLOG` and `COMMANDLOG` commands, which query all cores.

use crate::base::metrics::CommandLogKind;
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
    ("slowlog|get", command_log_get),
    ("slowlog|len", command_log_len),
    ("slowlog|reset", command_log_reset),
    ("commandlog|get", command_log_get),
    ("commandlog|len", command_log_len),
    ("commandlog|reset", command_log_reset),
];

fn subcommand_args(args: Args<'_>) -> Vec<Vec<u8>> {
    args.iter_from(2).map(<[u8]>::to_vec).collect()
}

/// Sends the query that `build` returns for the log that a `SLOWLOG` or `COMMANDLOG` request is about. `build` also
/// gets that log's maximum length.
fn query_command_log(
    engine: &mut Engine,
    client: &mut Client,
    request: Request<'_>,
    build: impl FnOnce(CommandLogKind, usize) -> (CoreRequest, Continuation),
) -> Flow {
    let Request { id, spec, args, .. } = request;
    let is_named = |kind: &CommandLogKind| {
        spec.name.starts_with("slowlog") || args.is(args.len() - 1, kind.name())
    };
    let Some(kind) = CommandLogKind::ALL.into_iter().find(is_named) else {
        let text = "ERR type should be one of the following: slow, large-request, large-reply";
        return engine.refuse(client, Error::from_static(text));
    };
    let (query, continuation) = build(kind, engine.outbox.costs.log_len_max(kind));
    engine.query_all_cores(client, id, query, continuation)
}

/// `SLOWLOG GET [count]` and `COMMANDLOG GET count type`
fn command_log_get(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let count = match request.args.try_get(2).map(parse_int) {
        None => Some(10),
        Some(Some(-1)) => Some(usize::MAX),
        Some(count) => count.and_then(|count| usize::try_from(count).ok()),
    };
    let Some(count) = count else {
        let text = "ERR count should be greater than or equal to -1";
        return engine.refuse(client, Error::from_static(text));
    };
    query_command_log(engine, client, request, |kind, len_max| {
        (
            CoreRequest::CommandLog(kind),
            Continuation::CommandLogGet(count.min(len_max)),
        )
    })
}

fn command_log_len(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    query_command_log(engine, client, request, |kind, len_max| {
        (
            CoreRequest::CommandLog(kind),
            Continuation::CommandLogLen(len_max),
        )
    })
}

fn command_log_reset(engine: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    query_command_log(engine, client, request, |kind, _| {
        (CoreRequest::ResetCommandLog(kind), Continuation::Done)
    })
}
