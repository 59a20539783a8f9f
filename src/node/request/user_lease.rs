//! Holds requests back while this node has no lease on its ACL users (`groups/user_leases/`), and holds back the reply
//! to a change of the users until it is in effect on all nodes.
//!
//! A request that needs a quorum waits as it would for a leader, and gets the same error. It must not be queued
//! meanwhile, because it would run when the node is back, whatever has become of its user. An in-process call without
//! a user needs no lease.
//!
//! A request also waits while the cores or nodes could disagree about it (`core/former_users.rs`).

use std::sync::Arc;

use crate::base::clock;
use crate::base::error::Unavailable;
use crate::base::hint::unlikely;
use crate::base::limits::FORMER_USERS_MS;
use crate::client::{Client, Clients, Flow, INTERNAL_CLIENT};
use crate::command::session::Login;
use crate::command::{
    Flags, Group, Route, Spec, check_permission, decode_queued_command, placement_in_scope,
};
use crate::data::acl::{Selector, User, Users};
use crate::net::resp::Args;
use crate::node::core::engine::{AfterWrite, Engine};
use crate::node::core::scatter_gather::{
    ClusterRequest, Continuation, CoreRequest, CoreResponse, Gather,
};
use crate::node::core::user_lease::{LeaseNeed, LeaseVerdict};
use crate::node::raft_core::RaftCore;
use crate::rt;

use super::dispatch::runs_on_eventually_consistent_db;
use super::gated_write::gate_next_write;
use super::revocation::are_scripts_held;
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
    engine
        .user_lease
        .judge(need, waited_ms(client), client.backlog.is_overdue())
}

pub(super) fn waited_ms(client: &Client) -> u64 {
    let waited = client.postponed_since.map(|since| since.elapsed());
    waited.unwrap_or_default().as_millis() as u64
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

/// Part of admission, before the permissions are checked. Postpones the request if it returns true.
#[inline]
pub(super) fn must_await_settlement(
    engine: &mut Engine,
    client: &mut Client,
    spec: &'static Spec,
    args: Args<'_>,
) -> bool {
    let is_held = are_scripts_held(engine, client);
    if !unlikely(is_held || !engine.admission.former_users.is_empty()) {
        return false;
    }
    // The commands within a script or a transaction are checked later, so any change of the rules may concern them.
    let has_commands = spec.group == Group::Scripting || spec.name == "exec";
    if is_held && has_commands && may_postpone(client) {
        client.is_postponed = true;
        return true;
    }
    postpone_if_disputed(engine, client, |users, login| {
        let user = user_of(users, login)?;
        let is_permitted = match login.needs_auth(user) && login.certified_user(users).is_none() {
            true => spec.flags.has(Flags::NO_AUTH),
            false => check_permission(user, spec, args).is_ok(),
        };
        let rules = || Vec::from_iter(user.selectors().iter().map(Selector::rules));
        Some((is_permitted, has_commands.then(rules)))
    })
}

/// The user that a connection has among `users`, or gets with its first request.
fn user_of<'u>(users: &'u Users, login: &Login) -> Option<&'u Arc<User>> {
    match login.user() {
        Some(user) => users.get(user.name()),
        None => login.certified_user(users).or(Some(users.default_user())),
    }
}

/// Postpones a request until the last change of the users is settled, if its `verdict` differs under the former ones.
/// Returns whether it has.
#[cold]
pub(super) fn postpone_if_disputed<V: PartialEq>(
    engine: &mut Engine,
    client: &mut Client,
    verdict: impl Fn(&Users, &Login) -> V,
) -> bool {
    #[cfg(feature = "sim")]
    if rt::sim::has_bug(rt::sim::Bug::ApplyUnsettledUsers) {
        return false;
    }
    if !may_postpone(client) {
        return false;
    }
    let session = &client.session;
    let current = verdict(&engine.users, &session.login);
    let differs = |former| verdict(former, &session.login) != current;
    let is_disputed = engine.admission.former_users.iter().any(differs);
    if is_disputed {
        client.is_postponed = true;
        settle_former_users(engine);
    }
    is_disputed
}

/// The timeout keeps a series of changes from starving a request.
fn may_postpone(client: &Client) -> bool {
    !client.session.login.is_internal()
        && !client.session.is_exec_in_progress()
        && waited_ms(client) < FORMER_USERS_MS
}

/// Called when the core has replaced the `former` users, before it updates its clients.
pub(in crate::node) fn remember_former_users(
    engine: &mut Engine,
    former: Arc<Users>,
    clients: &mut impl Clients,
) {
    // A witness's users are its own.
    if !engine.startup.is_serving || engine.admission.is_witness() {
        return;
    }
    let former_users = &mut engine.admission.former_users;
    former_users.busy_clients.poll(clients);
    former_users.push(former, clock::monotonic_ms());
    if former_users.is_full() {
        settle_former_users(engine);
    }
}

fn settle_former_users(engine: &mut Engine) {
    if let Some(change) = engine.admission.former_users.start_settlement() {
        let (request, then) = (
            settlement_request(engine),
            Continuation::FormerUsersSettled(change),
        );
        ask_raft_core(engine, (INTERNAL_CLIENT, 0), then, request);
    }
}

/// A request to the Raft core that is answered once the committed changes of the users are settled.
fn settlement_request(engine: &Engine) -> CoreRequest {
    match engine.has_other_nodes() {
        true => CoreRequest::SettleUsers,
        false => CoreRequest::ChangeAllCores(CoreRequest::RefreshUsers.into()),
    }
}

fn ask_raft_core(engine: &mut Engine, to: (u64, u32), then: Continuation, request: CoreRequest) {
    let request = [(engine.layout.raft_core, request)];
    (engine.scatter_gather).scatter(&mut engine.outbox.mailbox, to, then, request);
}

/// Makes the reply to the connection's next write, a change of the users or else of settings, wait until it is in effect.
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
    if is_of_users {
        gate_next_write(engine, client, id, AfterWrite::SettleUsers);
    } else if engine.has_other_nodes() {
        gate_next_write(engine, client, id, AfterWrite::CatchUpNodes);
    }
}

/// Waits until a committed change of the users, or else of settings, is in effect. Then fills the reply slot `gate`.
pub(super) fn settle_change(engine: &mut Engine, gate: (u64, u32), is_of_users: bool) {
    let request = match is_of_users {
        true => settlement_request(engine),
        false => CoreRequest::AllNodes(ClusterRequest::CatchUp),
    };
    ask_raft_core(engine, gate, Continuation::UsersSettled, request);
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
