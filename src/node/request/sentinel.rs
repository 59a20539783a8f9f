//! `SENTINEL ..`: what clients ask to find the leader. What is answered: `cluster/sentinel.rs`.

use crate::client::{Client, Flow, Request, answer};
use crate::node::cluster::sentinel::SentinelQuery;
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{Purpose, Question};
use crate::resp::{Error, Reply};

use super::functions::Functions;

macro_rules! asked {
    ($query:ident) => {
        |engine, client, request| ask_sentinel(engine, client, request, SentinelQuery::$query)
    };
}

pub(super) const FUNCTIONS: Functions = &[
    ("sentinel|get-master-addr-by-name", asked!(Address)),
    ("sentinel|master", asked!(Master)),
    ("sentinel|masters", asked!(Masters)),
    ("sentinel|replicas", asked!(Replicas)),
    ("sentinel|slaves", asked!(Replicas)),
    ("sentinel|sentinels", asked!(Sentinels)),
    ("sentinel|ckquorum", asked!(Quorum)),
    ("sentinel|myid", asked!(MyId)),
];

fn ask_sentinel(
    engine: &mut Engine,
    client: &mut Client,
    request: Request<'_>,
    query: SentinelQuery,
) -> Flow {
    let name = engine.config.sentinel_master_name().as_bytes();
    if request.args.at(2).is_some_and(|asked| asked != name) {
        return match query {
            SentinelQuery::Address => answer(client, Ok(Reply::NullArray)),
            _ => engine.refuse(client, Error::fixed("ERR No such master with that name")),
        };
    }
    let question = match query {
        SentinelQuery::Replicas | SentinelQuery::Sentinels | SentinelQuery::Quorum => {
            Question::Members
        }
        _ => Question::Cluster,
    };
    let purpose = Purpose::Sentinel(query);
    engine.ask_raft(client, request.id, question, purpose)
}
