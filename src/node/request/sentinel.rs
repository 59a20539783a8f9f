//! The `SENTINEL` subcommands, by which clients find the leader. `cluster/sentinel.rs` builds the replies.

use crate::client::{Client, Flow, Request, reply_now};
use crate::net::resp::{Error, Reply};
use crate::node::cluster::sentinel::SentinelQuery;
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{Continuation, CoreRequest};

use super::handlers::SessionHandlers;

macro_rules! handler {
    ($query:ident) => {
        |engine, client, request| handle_sentinel(engine, client, request, SentinelQuery::$query)
    };
}

pub(super) const HANDLERS: SessionHandlers = &[
    ("sentinel|get-master-addr-by-name", handler!(MasterAddress)),
    ("sentinel|master", handler!(Master)),
    ("sentinel|masters", handler!(Masters)),
    ("sentinel|replicas", handler!(Replicas)),
    ("sentinel|slaves", handler!(Replicas)),
    ("sentinel|sentinels", handler!(Sentinels)),
    ("sentinel|ckquorum", handler!(CheckQuorum)),
    ("sentinel|myid", handler!(MyId)),
];

fn handle_sentinel(
    engine: &mut Engine,
    client: &mut Client,
    request: Request<'_>,
    query: SentinelQuery,
) -> Flow {
    let name = engine.config.sentinel_master_name().as_bytes();
    if request
        .args
        .try_get(2)
        .is_some_and(|requested| requested != name)
    {
        return match query {
            SentinelQuery::MasterAddress => reply_now(client, Ok(Reply::NullArray)),
            _ => engine.refuse(
                client,
                Error::from_static("ERR No such master with that name"),
            ),
        };
    }
    let core_request = match query {
        SentinelQuery::Replicas | SentinelQuery::Sentinels | SentinelQuery::CheckQuorum => {
            CoreRequest::Members
        }
        _ => CoreRequest::Cluster,
    };
    let continuation = Continuation::Sentinel(query);
    engine.query_raft_core(client, request.id, core_request, continuation)
}
