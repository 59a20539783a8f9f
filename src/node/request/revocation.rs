//! Runs the cluster's *revocations* one at a time: `CLIENT KILL`, and changes of existing ACL users. Otherwise two
//! clients could revoke each other, since each command would be admitted before the other took effect.
//!
//! 1. The command stays in its connection's input until it has the *revocation lock*, which the leader of group 0
//!    grants. So it is admitted again after all earlier revocations.
//! 2. If it changes restricted users, all nodes hold back their scripts, and finish those in flight. A script's calls
//!    are checked at its log position, so one that followed the change in the log would get the new rules before the
//!    change is settled (`user_lease`).
//! 3. The command runs. Once it has its reply, all nodes are told to end the lock and the hold.
//!
//! The lock and the hold expire. A command runs without the lock if no leader answers, or if the holder is held up: an
//! operator must be able to disconnect a client in an outage.

use std::sync::Arc;

use crate::base::clock;
use crate::base::hint::unlikely;
use crate::base::limits::{REVOCATION_LOCK_MS, REVOCATION_LOCK_UNUSED_MS};
use crate::client::{
    BusyClients, Client, Clients, INTERNAL_CLIENT, LockToken, Request, ScriptHold,
};
use crate::command::session::Transaction;
use crate::command::{Spec, decode_queued_command, rule_options, validate_user};
use crate::data::acl::{Selector, User, join_selectors};
use crate::net::resp::Args;
use crate::node::core::engine::Engine;
use crate::node::core::revocation_lock::{LockRequest, LockStep};
use crate::node::core::scatter_gather::{
    Awaited, ClusterRequest, Continuation, CoreRequest, CoreResponse,
};
use crate::node::groups::clients::NodeQuery;

use super::core_waits::start_wait;
use super::peer_clients::requests_for_all;

fn is_revocation(engine: &Engine, spec: &Spec, args: Args<'_>) -> bool {
    match spec.name {
        // Nobody is logged in as a new user.
        "acl|setuser" => engine.users.get(args.get(2)).is_some(),
        "config|set" => (2..args.len())
            .step_by(2)
            .any(|index| args.is(index, "requirepass")),
        name => matches!(name, "acl|deluser" | "acl|load" | "client|kill"),
    }
}

/// The restricted users whose permissions a command may change.
fn changed_users(engine: &Engine, spec: &Spec, args: Args<'_>) -> Vec<Vec<u8>> {
    let named = |name| engine.users.get(name);
    let permissions = |user: &User| Vec::from_iter(user.selectors().iter().map(Selector::rules));
    let is_changed_by_rules = |user: &&Arc<User>| {
        let rules = join_selectors(&Vec::from_iter(args.iter_from(3))).unwrap_or_default();
        let changed = validate_user(
            Some(user),
            user.name(),
            &rules,
            &rule_options(&engine.config),
        );
        changed.is_ok_and(|(changed, _)| permissions(&changed) != permissions(user))
    };
    let changed = match spec.name {
        "acl|setuser" => Vec::from_iter(named(args.get(2)).filter(is_changed_by_rules)),
        "acl|deluser" => args.iter_from(2).filter_map(named).collect(),
        "acl|load" => engine.users.iter().collect(),
        _ => Vec::new(),
    };
    let restricted = changed.into_iter().filter(|user| !user.is_unrestricted());
    restricted.map(|user| user.name().to_vec()).collect()
}

/// Whether a command has to wait for the lock, which is requested if necessary. Call it before any side effect.
pub(super) fn must_await_lock(
    engine: &mut Engine,
    client: &mut Client,
    request: Request<'_>,
) -> bool {
    let Request { id, spec, args, .. } = request;
    // `EXEC` has the lock for all its commands.
    client.session.transaction.is_none()
        && is_revocation(engine, spec, args)
        && !advance(engine, client, id, |engine| {
            changed_users(engine, spec, args)
        })
}

/// Like [`must_await_lock`], for `EXEC`.
pub(super) fn must_transaction_await_lock(
    engine: &mut Engine,
    client: &mut Client,
    id: u64,
    transaction: &Transaction,
) -> bool {
    let (commands, mut spans) = (&transaction.queued_commands, Vec::new());
    let has_revocation = commands.iter().any(|queued| {
        decode_queued_command(queued, &mut spans)
            .is_some_and(|(spec, _, args)| is_revocation(engine, spec, args))
    });
    let users = |engine: &Engine| {
        let of_each = commands.iter().filter_map(|queued| {
            let (spec, _, args) = decode_queued_command(queued, &mut spans)?;
            Some(changed_users(engine, spec, args))
        });
        of_each.flatten().collect()
    };
    has_revocation && !advance(engine, client, id, users)
}

/// Takes the next step for a revocation. Returns whether it may run.
fn advance(
    engine: &mut Engine,
    client: &mut Client,
    id: u64,
    changed_users: impl FnOnce(&Engine) -> Vec<Vec<u8>>,
) -> bool {
    #[cfg(feature = "sim")]
    if crate::rt::sim::has_bug(crate::rt::sim::Bug::SkipRevocationLock) {
        return true;
    }
    client.awaits_revocation_lock = true;
    let lock = &mut engine.deferred.revocation_lock;
    let Some(&mut LockRequest { token, step, .. }) = lock.request_of(id) else {
        // The lock would otherwise be held during the connection's earlier requests, which may block.
        if client.is_idle() {
            let token = lock.new_token(client.session.id);
            lock.requests.push(LockRequest {
                client: id,
                token,
                step: LockStep::Acquiring,
            });
            request_lock(engine, id, token);
            client.set_requests_held(true);
        }
        return false;
    };
    let mut users = match step {
        LockStep::Acquiring | LockStep::HoldingScripts => return false,
        LockStep::Acquired(_) => changed_users(engine),
        _ => Vec::new(),
    };
    if users.is_empty() {
        (engine.deferred.revocation_lock).set_step(token, LockStep::Dispatching);
        return true;
    }
    (engine.deferred.revocation_lock).set_step(token, LockStep::HoldingScripts);
    users.sort();
    let hold = ScriptHold { token, users };
    let for_peers = Some(NodeQuery::HoldScripts(hold.clone()));
    let requests = requests_for_all(engine, CoreRequest::HoldScripts(hold), for_peers);
    scatter(engine, id, Continuation::RevocationStep(token), requests);
    false
}

fn scatter(
    engine: &mut Engine,
    id: u64,
    then: Continuation,
    requests: impl IntoIterator<Item = (usize, CoreRequest)>,
) {
    (engine.scatter_gather).scatter(&mut engine.outbox.mailbox, (id, 0), then, requests);
}

fn request_lock(engine: &mut Engine, id: u64, token: LockToken) {
    let request = match engine.has_other_nodes() {
        true => CoreRequest::AllNodes(ClusterRequest::LockRevocations(token)),
        false => CoreRequest::LockRevocations(token),
    };
    let requests = [(engine.layout.raft_core, request)];
    scatter(engine, id, Continuation::RevocationStep(token), requests);
}

/// Continues after a step of [`advance`]. The command is still in the connection's input, and is dispatched again.
pub(super) fn on_step_done(
    engine: &mut Engine,
    token: LockToken,
    responses: &[CoreResponse],
    clients: &mut impl Clients,
) {
    let requests = &mut engine.deferred.revocation_lock.requests;
    let Some(request) = requests.iter_mut().find(|one| one.token == token) else {
        return release(engine, token);
    };
    let (id, now_ms) = (request.client, clock::monotonic_ms());
    let client = clients.client(id);
    request.step = match (request.step, responses) {
        (LockStep::Acquiring, [CoreResponse::Count(1)]) => LockStep::Acquired(now_ms),
        (LockStep::Acquiring, [CoreResponse::Count(0)]) if client.is_some() => {
            return request_lock(engine, id, token);
        }
        _ => LockStep::Ready(now_ms),
    };
    if let Some(client) = client {
        client.set_requests_held(false);
    }
}

/// Called after a request that has waited for the lock was finally dispatched, or refused.
#[cold]
pub(super) fn on_dispatched(engine: &mut Engine, client: &mut Client, id: u64) {
    client.awaits_revocation_lock = false;
    let lock = &mut engine.deferred.revocation_lock;
    let Some(request) = lock.request_of(id) else {
        return;
    };
    request.step = LockStep::Running(client.next_reply_seq());
    if client.is_idle() {
        let token = request.token;
        lock.requests.retain(|one| one.token != token);
        release(engine, token);
    }
}

/// Releases the lock of the commands that are complete, and of those that will not use it soon.
#[cold]
pub(in crate::node) fn release_finished_locks(engine: &mut Engine, clients: &mut impl Clients) {
    let now_ms = clock::monotonic_ms();
    let is_finished = |request: &mut LockRequest| match request.step {
        LockStep::Acquiring | LockStep::HoldingScripts => false,
        // The connection may be closing, or paused.
        LockStep::Acquired(since_ms) | LockStep::Ready(since_ms) => {
            clients.client(request.client).is_none()
                || now_ms >= since_ms + REVOCATION_LOCK_UNUSED_MS
        }
        LockStep::Dispatching => clients.client(request.client).is_none(),
        LockStep::Running(end_seq) => (clients.client(request.client))
            .is_none_or(|client| client.has_output_reply(end_seq.wrapping_sub(1))),
    };
    let requests = &mut engine.deferred.revocation_lock.requests;
    for request in Vec::from_iter(requests.extract_if(.., is_finished)) {
        release(engine, request.token);
    }
}

fn release(engine: &mut Engine, token: LockToken) {
    let for_peers = Some(NodeQuery::UnlockRevocations(token));
    let requests = requests_for_all(engine, CoreRequest::UnlockRevocations(token), for_peers);
    scatter(engine, INTERNAL_CLIENT, Continuation::Done, requests);
}

/// Serves [`CoreRequest::UnlockRevocations`].
pub(super) fn unlock(engine: &mut Engine, token: LockToken) {
    engine.deferred.revocation_lock.release(token);
    (engine.admission.script_hold).take_if(|(hold, _)| hold.token == token);
}

/// Serves [`CoreRequest::HoldScripts`].
pub(super) fn hold_scripts(
    engine: &mut Engine,
    requester: (usize, u64),
    hold: ScriptHold,
    clients: &mut impl Clients,
) {
    let (mut ids, mut busy) = (Vec::new(), BusyClients::default());
    clients.for_each(&mut |view| {
        let user = view.session.login.user();
        ids.extend(
            user.filter(|user| hold.covers(user.name()))
                .map(|_| view.id),
        );
    });
    for id in ids {
        if let Some(client) = clients.client(id) {
            busy.add(id, client);
        }
    }
    engine.admission.script_hold = Some((hold, clock::monotonic_ms() + REVOCATION_LOCK_MS));
    start_wait(engine, requester, Awaited::Requests(busy));
}

/// Whether a connection's scripts and transactions wait for another connection's revocation.
#[inline]
pub(super) fn are_scripts_held(engine: &Engine, client: &Client) -> bool {
    let hold = &engine.admission.script_hold;
    unlikely(hold.is_some())
        && (hold.as_ref().zip(client.session.login.user())).is_some_and(|((hold, _), user)| {
            hold.covers(user.name()) && !hold.is_from(client.session.id)
        })
}
