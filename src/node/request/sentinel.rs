//! The `SENTINEL` subcommands, by which clients find the leader, and what happens to those clients when it changes.
//! `cluster/sentinel.rs` builds the replies.
//!
//! - A subcommand that names the master waits for the end of an election.
//! - A Sentinel client does not follow `-MOVED`, and asks again only when its connection closes. So in redirect mode a
//!   former leader closes the connections that Sentinels may have sent to it, each when it would first get `-MOVED`.
//! - Such a close is safe to retry after: every request that has run gets its reply first.

use crate::base::limits::REDIRECT_IGNORED_MS;
use crate::client::{Client, Flow, Request, reply_now};
use crate::command::session::{Library, Link};
use crate::net::resp::{Error, Reply};
use crate::node::cluster::sentinel::SentinelQuery;
use crate::node::core::admission::AdmissionState;
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{Continuation, CoreRequest, CoreResponse, Gather};
use crate::node::core::sentinel_clients::SentinelClients;
use crate::node::raft_core::RaftCore;
use crate::rt;

use super::handlers::SessionHandlers;
use super::maintenance::{Destination, can_hand_off, push_moving};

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
    let (core_request, continuation) = match query {
        SentinelQuery::Sentinels | SentinelQuery::CheckQuorum | SentinelQuery::MyId => {
            (view_request(query), Continuation::Sentinel(query))
        }
        _ => (
            CoreRequest::AwaitLeader,
            Continuation::SentinelAfterElection(query),
        ),
    };
    engine.query_raft_core(client, request.id, core_request, continuation)
}

/// The request for the cluster view from which `query` is answered.
fn view_request(query: SentinelQuery) -> CoreRequest {
    match query {
        SentinelQuery::Replicas | SentinelQuery::Sentinels | SentinelQuery::CheckQuorum => {
            CoreRequest::Members
        }
        _ => CoreRequest::Cluster,
    }
}

/// Serves [`CoreRequest::AwaitLeader`].
pub(super) fn await_leader(raft: &RaftCore, respond: impl FnOnce(CoreResponse) + 'static) {
    let cluster = raft.cluster.clone();
    rt::spawn(async move {
        if let Some(cluster) = cluster {
            cluster.await_confirmed_leader().await;
        }
        respond(CoreResponse::Done(Ok(())));
    });
}

/// Continues a subcommand that has waited for a leader.
pub(super) fn fetch_view(engine: &mut Engine, waited: &Gather, query: SentinelQuery) {
    engine.scatter_gather.scatter(
        &mut engine.outbox.mailbox,
        (waited.client, waited.seq),
        Continuation::Sentinel(query),
        [(engine.layout.raft_core, view_request(query))],
    );
}

/// How a follower sends a client to the leader.
pub(super) enum Redirect {
    Moved,
    Close,
    /// The request is forwarded. The connection closes or moves afterwards.
    AfterForwarding,
}

/// The state by which a follower chooses a [`Redirect`].
pub(super) struct RedirectPolicy<'e> {
    pub admission: &'e AdmissionState,
    pub sentinel_clients: &'e SentinelClients,
    pub leader_address: Option<&'e str>,
    pub is_partitioned: bool,
    /// `handoff-timeout` is not 0.
    pub may_hand_off: bool,
    pub now_ms: u64,
}

impl RedirectPolicy<'_> {
    /// A Sentinel client does not follow `-MOVED`, so a connection that may be one is closed instead.
    pub fn redirect(&self, client: &mut Client) -> Redirect {
        let session = &client.session;
        // A Sentinel names the leader of one Raft group, so it is of no use in a partitioned cluster.
        if session.link == Link::Local
            || self.is_partitioned
            || !self.sentinel_clients.may_include(session.connected_at_ms)
        {
            return Redirect::Moved;
        }
        match session.library() {
            // Its cluster client fails the commands of a connection that closes. Its Sentinel client asks the Sentinels
            // only if a close interrupts a command. So close only a connection that keeps ignoring the redirect.
            Library::NodeRedis => {
                if !self
                    .sentinel_clients
                    .is_since_demotion(client.first_redirect_ms)
                {
                    client.first_redirect_ms = self.now_ms;
                }
                return match self.now_ms < client.first_redirect_ms + REDIRECT_IGNORED_MS {
                    true => Redirect::Moved,
                    false => Redirect::Close,
                };
            }
            // Its Sentinel client does not retry a command that races with the close. `MOVING` makes it reconnect by
            // itself before the next one, provided that its pool has not seen the sequence number.
            Library::RedisPy
                if can_hand_off(session, self.admission, self.sentinel_clients)
                    && !session.has_been_sent_moving() =>
            {
                // It cannot parse an IPv6 address.
                if let Some(leader) = self.leader_address
                    && !leader.starts_with('[')
                    && self.may_hand_off
                {
                    let sequence = self.now_ms * 1000 + session.id % 1000;
                    push_moving(
                        client,
                        sequence,
                        1,
                        Destination::Address(leader.to_string()),
                    );
                    return Redirect::AfterForwarding;
                }
            }
            _ => {}
        }
        client.closes_after_input = true;
        Redirect::AfterForwarding
    }
}

/// Whether a client's writes must wait because this node has just lost the leadership. On `+switch-master`,
/// go-redis closes its connections to the old master and resends their commands, so none may be running by then. A
/// postponed command is dropped when its connection closes.
pub(super) fn must_await_switch_master(admission: &AdmissionState, client: &Client) -> bool {
    admission.awaits_switch_master && client.session.library() == Library::GoRedis
}
