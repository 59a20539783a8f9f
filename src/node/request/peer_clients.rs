//! Connects the cores to the commands that reach the clients of all nodes (`groups/clients/`).

use futures::channel::mpsc::UnboundedSender;

use crate::client::{Client, Flow, INTERNAL_CLIENT};
use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{
    ClusterRequest, Continuation, CoreRequest, CoreResponse, Gather, to_each_core,
};
use crate::node::groups::clients::{CoreQuery, NodeAnswer, NodeQuery};
use crate::node::groups::no_peer_port;
use crate::node::raft_core::RaftCore;
use crate::rt;

/// The requests for all cores of this node, and with `for_peers` for the other nodes.
pub(super) fn requests_for_all(
    engine: &Engine,
    request: CoreRequest,
    for_peers: Option<NodeQuery>,
) -> impl Iterator<Item = (usize, CoreRequest)> + use<> {
    let for_peers = for_peers.filter(|_| engine.has_other_nodes());
    let for_peers = for_peers.map(|query| CoreRequest::AllNodes(ClusterRequest::Ask(query)));
    let raft_core = engine.layout.raft_core;
    to_each_core(0..engine.layout.cores, request).chain(for_peers.map(|one| (raft_core, one)))
}

/// Like [`Engine::query_all_cores`], with the responses of the other nodes.
pub(super) fn query_all_nodes(
    engine: &mut Engine,
    (client, id): (&mut Client, u64),
    (request, for_peers): (CoreRequest, Option<NodeQuery>),
    continuation: Continuation,
) -> Flow {
    let requests = requests_for_all(engine, request, for_peers);
    let (to, mailbox) = (
        (id, client.reserve_remote_reply()),
        &mut engine.outbox.mailbox,
    );
    (engine.scatter_gather).scatter(mailbox, to, continuation, requests);
    Flow::Continue
}

/// On the Raft core.
pub(super) fn spawn_cluster_request(
    raft: &RaftCore,
    request: ClusterRequest,
    respond: impl FnOnce(CoreResponse) + 'static,
) {
    let Some(clients) = raft.groups.as_ref().map(|groups| groups.clients.clone()) else {
        return respond(CoreResponse::refused(no_peer_port()));
    };
    rt::spawn(async move {
        respond(match request {
            ClusterRequest::Ask(query) => {
                let answer = clients.ask_others(&query).await;
                match query {
                    NodeQuery::List(_) => CoreResponse::Lines(vec![answer.lines]),
                    NodeQuery::Find(_) => CoreResponse::Client(answer.found),
                    _ => CoreResponse::Count(answer.count as usize),
                }
            }
            ClusterRequest::CatchUp => {
                clients.catch_up_everywhere().await;
                CoreResponse::Done(Ok(()))
            }
            ClusterRequest::Pause {
                timeout_ms,
                pauses_all,
            } => CoreResponse::from_result(clients.pause(timeout_ms, pauses_all).await),
            ClusterRequest::LockRevocations(token) => {
                let answer = clients
                    .ask_first_leader(&NodeQuery::LockRevocations(token))
                    .await;
                answer.map_or(CoreResponse::Unchanged, |answer| {
                    CoreResponse::Count(answer.count as usize)
                })
            }
            ClusterRequest::Unpause => CoreResponse::from_result(clients.unpause().await),
        });
    });
}

/// On the Raft core: passes a task's query to the cores that it concerns.
pub(in crate::node) fn ask_cores(
    engine: &mut Engine,
    query: CoreQuery,
    answer: UnboundedSender<NodeAnswer>,
) {
    let request = match query {
        CoreQuery::List(filter) => CoreRequest::ListClients(filter),
        CoreQuery::Kill(filter) => CoreRequest::KillClients(filter),
        CoreQuery::Unblock { id, with_error } => CoreRequest::Unblock(id, with_error),
        CoreQuery::Find(id) => CoreRequest::FindClient(id),
        CoreQuery::AdoptCatalog => CoreRequest::AdoptCatalog,
        CoreQuery::Drain => CoreRequest::Drain,
        CoreQuery::StopPipelining => CoreRequest::StopPipelining,
        CoreQuery::LockRevocations(token) => CoreRequest::LockRevocations(token),
        CoreQuery::HoldScripts(hold) => CoreRequest::HoldScripts(hold),
        CoreQuery::UnlockRevocations(token) => CoreRequest::UnlockRevocations(token),
        CoreQuery::Invalidate(batch) => CoreRequest::Invalidate(batch),
    };
    let cores = match request {
        CoreRequest::LockRevocations(_) => engine.core..engine.core + 1,
        _ => 0..engine.layout.cores,
    };
    let requests = to_each_core(cores, request);
    let (mailbox, then) = (&mut engine.outbox.mailbox, Continuation::Answer(answer));
    (engine.scatter_gather).scatter(mailbox, (INTERNAL_CLIENT, 0), then, requests);
}

/// Completes [`ask_cores`] if `gather` is from there, and returns whether it was.
pub(super) fn answer_task(gather: &mut Gather) -> bool {
    let Continuation::Answer(sender) = &gather.continuation else {
        return false;
    };
    let mut answer = NodeAnswer::default();
    for response in gather.responses.drain(..) {
        match response {
            CoreResponse::Lines(lines) => answer.lines.extend(lines),
            CoreResponse::Count(count) => answer.count += count as u64,
            CoreResponse::Client(found) => answer.found = answer.found.or(found),
            CoreResponse::Undelivered(some) => answer.undelivered.extend(some),
            _ => {}
        }
    }
    // The task may have timed out.
    let _ = sender.unbounded_send(answer);
    true
}
