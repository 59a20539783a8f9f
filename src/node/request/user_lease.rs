//! Holds requests back while this node has no lease on its ACL users (`groups/user_leases/`), and holds back the reply
//! to a change of the users until it is in effect on all nodes.
//!
//! A request that needs a quorum waits as it would for a leader, and gets the same error. It must not be queued
//! meanwhile, because it would run when the node is back, whatever has become of its user. An in-process call without
//! a user needs no lease.

use crate::base::error::Unavailable;
use crate::client::{Client, Clients, Flow};
use crate::command::{Route, Spec, decode_queued_command, placement_in_scope};
use crate::net::resp::Args;
use crate::node::core::engine::{Engine, PendingUserChange};
use crate::node::core::scatter_gather::{
    ClusterRequest, Continuation, CoreRequest, CoreResponse, Gather,
};
use crate::node::core::user_lease::{LeaseNeed, LeaseVerdict};
use crate::node::raft_core::RaftCore;
use crate::rt;

use super::dispatch::runs_on_eventually_consistent_db;
use super::scope::has_cluster_scope;

/// Part of admission. A blocking command passes at the timeout, and waits on as a blocked client.
pub(super) fn check_user_lease(
    engine: &mut Engine,
    client: &mut Client,
    spec: &Spec,
    args: Args<'_>,
) -> Result<(), Flow> {
    let is_exempt = client.session.is_exec_in_progress() || matches!(spec.name, "ping" | "info");
    if !engine.admission.lacks_user_lease || is_exempt {
        return Ok(());
    }
    let is_exec = spec.name == "exec";
    let is_for_quorum = match &client.session.transaction {
        Some(transaction) if is_exec && !transaction.has_queue_error => {
            let mut spans = Vec::new();
            transaction.queued_commands.iter().any(|queued| {
                decode_queued_command(queued, &mut spans)
                    .is_some_and(|(spec, db, args)| needs_quorum(engine, client, spec, db, args))
            })
        }
        Some(_) => false,
        None => needs_quorum(engine, client, spec, client.session.db, args),
    };
    let need = match is_for_quorum {
        true => LeaseNeed::Quorum,
        false => LeaseNeed::Local,
    };
    match judge_by_user_lease(engine, client, need) {
        LeaseVerdict::Refuse(_) if spec.blocks(args) => Ok(()),
        LeaseVerdict::Refuse(_) if is_exec && client.awaits_watch_versions() => Err(Flow::Retry),
        LeaseVerdict::Refuse(reason) => {
            if is_exec {
                client.session.transaction = None;
                client.session.unwatch();
            }
            client.backlog.mark_overdue();
            Err(engine.refuse_unavailable(client, spec, engine.refusal_error(reason)))
        }
        verdict => enforce(engine, client, verdict),
    }
}

/// For a node command that is about to change the cluster.
pub(super) fn require_user_lease(engine: &mut Engine, client: &mut Client) -> Result<(), Flow> {
    let verdict = judge_by_user_lease(engine, client, LeaseNeed::Quorum);
    enforce(engine, client, verdict)
}

/// The error for a blocking command that has passed admission without a lease.
pub(super) fn user_lease_refusal(engine: &Engine, client: &mut Client) -> Option<Unavailable> {
    match judge_by_user_lease(engine, client, LeaseNeed::Quorum) {
        LeaseVerdict::Refuse(reason) => Some(reason),
        LeaseVerdict::Run | LeaseVerdict::Wait => None,
    }
}

fn needs_quorum(engine: &Engine, client: &Client, spec: &Spec, db: u8, args: Args<'_>) -> bool {
    let is_eventual =
        engine.eventual.is_eventually_consistent(db) && runs_on_eventually_consistent_db(spec);
    // A witness refuses the command at once.
    if spec.route == Route::Session || is_eventual || engine.admission.is_witness() {
        return false;
    }
    let target = placement_in_scope(spec, args, has_cluster_scope(engine, client));
    spec.writes() || !engine.allows_local_reads(client) || !engine.runs_in_local_group(target)
}

fn judge_by_user_lease(engine: &Engine, client: &mut Client, need: LeaseNeed) -> LeaseVerdict {
    if !engine.admission.lacks_user_lease || client.session.login.is_internal() {
        return LeaseVerdict::Run;
    }
    let waited = client.postponed_since.map(|since| since.elapsed());
    let waited_ms = waited.unwrap_or_default().as_millis() as u64;
    engine
        .user_lease
        .judge(need, waited_ms, client.backlog.is_overdue())
}

fn enforce(engine: &mut Engine, client: &mut Client, verdict: LeaseVerdict) -> Result<(), Flow> {
    match verdict {
        LeaseVerdict::Run => Ok(()),
        LeaseVerdict::Wait => {
            client.is_postponed = true;
            Err(Flow::Retry)
        }
        LeaseVerdict::Refuse(reason) => {
            client.backlog.mark_overdue();
            Err(engine.refuse(client, engine.refusal_error(reason)))
        }
    }
}

/// Makes the reply to the connection's next write, a change of the users or else of settings, wait for the other nodes.
pub(super) fn hold_reply_until_settled(
    engine: &mut Engine,
    client: &mut Client,
    id: u64,
    is_of_users: bool,
) {
    #[cfg(feature = "sim")]
    if rt::sim::has_bug(rt::sim::Bug::SkipUserSettlement) {
        return;
    }
    if engine.has_other_nodes() {
        let gate = client.reserve_remote_reply();
        let change = PendingUserChange {
            id,
            gate,
            is_of_users,
        };
        engine.deferred.user_changes.push(change);
    }
}

/// Has the changes of the users settled whose writes have succeeded.
#[cold]
pub(in crate::node) fn settle_user_changes(engine: &mut Engine, clients: &mut impl Clients) {
    for change in std::mem::take(&mut engine.deferred.user_changes) {
        let PendingUserChange { id, gate, .. } = change;
        let Some(client) = clients.client(id) else {
            continue;
        };
        match client.has_succeeded(gate.wrapping_add(1)) {
            None => engine.deferred.user_changes.push(change),
            Some(false) => client.complete(gate, false, &mut |_| {}),
            Some(true) => {
                let request = match change.is_of_users {
                    true => CoreRequest::SettleUsers,
                    false => CoreRequest::AllNodes(ClusterRequest::CatchUp),
                };
                let request = [(engine.layout.raft_core, request)];
                let (mailbox, then) = (&mut engine.outbox.mailbox, Continuation::UsersSettled);
                engine
                    .scatter_gather
                    .scatter(mailbox, (id, gate), then, request);
            }
        }
    }
}

pub(super) fn spawn_settlement(raft: &RaftCore, respond: impl FnOnce(CoreResponse) + 'static) {
    let groups = raft.groups.clone();
    rt::spawn(async move {
        respond(CoreResponse::from_result(match groups {
            Some(groups) => groups.user_leases.settler.settle().await,
            None => Ok(()),
        }));
    });
}

/// Releases the reply to a change of the users, or replaces it with the error of its settlement.
pub(super) fn on_users_settled(gather: &Gather, client: &mut Client) {
    if let [CoreResponse::Refused(error)] = &gather.responses[..] {
        client.replace_reply(gather.seq.wrapping_add(1), &mut |out| error.encode(out));
    }
    client.complete(gather.seq, false, &mut |_| {});
}
