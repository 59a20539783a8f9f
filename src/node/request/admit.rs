//! Admission: all checks that a command must pass before it runs.
//!
//! They apply to every request, including commands queued in `MULTI` and the command inside a `WITH`. The fast path
//! costs a few comparisons.
//!
//! - A connection with too many pending replies waits.
//! - A command that the user's ACL does not permit is rejected.
//! - A node that has not heard from its cluster since startup makes requests wait, and replies `-LOADING` after a
//!   timeout.
//! - During `CLIENT PAUSE`, a request stays in its connection's bounded input buffer, and is retried when the pause
//!   ends. A transaction that has started executing runs to completion.
//! - Without a lease on the ACL users, or if a change of them affects it and is not settled yet, a request waits; see
//!   `user_lease`.
//! - Until a restore has ended, a command on the data gets `-LOADING`.
//! - While a script is overdue, a command gets `-BUSY`.
//! - If memory is full, a command that needs memory is rejected, or waits while memory is being freed.
//! - A command that needs a newer cluster version is rejected, so that no older node finds it in the log.
//!   So is a custom command that a member lacks (`deployment.rs`).
//! - A follower in redirect mode replies with the leader's address. So does a witness (a voter that stores no data),
//!   for commands that need data.

use crate::base::clock;
use crate::base::error::{ErrorCode, REMOVED_MESSAGE, Unavailable, WITHHELD_VOTE_MESSAGE};
use crate::base::limits::{ARGS_MAX_VERSION_1, NO_QUORUM_TIMEOUT_MS};
use crate::base::slot::slot_of;
use crate::catalog::Feature;
use crate::client::{Client, Flow};
use crate::command::clients::may_change_data;
use crate::command::session::Transaction;
use crate::command::{
    ERROR_REPLY_ID, Flags, Group, Keys, ONCE_ID, READ_ONLY, Route, SOURCE_BATCH_ID, Spec,
    check_permission, declares_no_writes, decode_queued_command, may_write_while_replicating,
    mutation, placement, users,
};
use crate::data::acl::Permission;
use crate::net::resp::{Args, Error, Failure};
use crate::node::core::engine::Engine;
use crate::node::core::outbox::AclDenial;

use super::deployment::check_deployment;
use super::dispatch::{ends_transaction, runs_on_eventually_consistent_db};
use super::sentinel::{Redirect, RedirectPolicy, must_await_switch_master};
use super::user_lease::{check_user_lease, must_await_settlement};
use super::witness::{CLUSTER_USERS_UNKNOWN, WitnessAccess, witness_access};

/// Minimum interval between warnings about HTTP requests, as in Redis.
const HTTP_LOG_INTERVAL_MS: u64 = 60_000;

const NO_AUTH: Error = Error::from_static("NOAUTH Authentication required.");

/// The error while this node does not know the cluster's users.
const NO_USERS_YET: &str =
    "this node has not heard from its cluster yet and does not know the ACL users";

/// The error for an authenticated user, while the node has neither a checkpoint nor a leader.
const NO_DATA_YET: &str = "this node has not heard from its cluster since it started";

impl Engine {
    /// Returns the resolved command if it may run now, or else the `Flow` that tells its connection to wait, continue
    /// or close.
    #[inline]
    pub(super) fn admit(
        &mut self,
        client: &mut Client,
        resolved: &Result<&'static Spec, Error>,
        args: Args<'_>,
    ) -> Result<&'static Spec, Flow> {
        match resolved {
            // Even immediate replies queue after pending ones, so they count towards the limit on pending replies.
            _ if client.is_full() => {
                client.script.on_request_held(self.now_ms);
                Err(Flow::Retry)
            }
            Ok(spec) if client.session.login.is_unrestricted() && self.skips_checks(spec) => {
                Ok(spec)
            }
            Ok(spec) if must_await_settlement(self, client, spec, args) => Err(Flow::Retry),
            Ok(spec) if client.session.login.is_unrestricted() => {
                self.admit_slow_path(client, spec, args)
            }
            Ok(spec) => match self.check_access(client, spec, args) {
                Some(Failure::Command(error)) if ends_transaction(client, resolved, args) => {
                    Err(self.deny_access(client, error.discarding_transaction().into()))
                }
                Some(error) => Err(self.deny_access(client, error)),
                None if self.skips_checks(spec) => Ok(spec),
                None => self.admit_slow_path(client, spec, args),
            },
            // The unknown command is a line of an HTTP request.
            Err(_) if args.is(0, "post") || args.is(0, "host:") => Err(self.refuse_http(client)),
            Err(error) if ends_transaction(client, resolved, args) => {
                Err(self.refuse(client, error.clone().discarding_transaction()))
            }
            Err(error) => Err(self.refuse(client, error.clone())),
        }
    }

    /// A custom command may need a type that the application has only just registered.
    #[inline]
    fn skips_checks(&self, spec: &Spec) -> bool {
        self.admission.is_unrestricted() && !spec.is_custom()
    }

    /// Replies with the error of [`Engine::check_access`], unless the request must wait for the users to be known.
    #[cold]
    pub(super) fn deny_access(&mut self, client: &mut Client, error: Failure) -> Flow {
        match self.postpone_until_users_known(client) {
            Some(flow) => flow,
            None => self.refuse(client, error),
        }
    }

    #[cold]
    pub(super) fn admit_slow_path(
        &mut self,
        client: &mut Client,
        spec: &'static Spec,
        args: Args<'_>,
    ) -> Result<&'static Spec, Flow> {
        client.session.last_command = spec.name;
        if let Some(error) = self.long_script_error(client, spec, args) {
            return Err(self.refuse(client, error));
        }
        if self.is_command_paused(client, spec, args) {
            client.is_postponed = true;
            return Err(Flow::Retry);
        }
        if self.lacks_catalog(client, spec) {
            let timeout_ms = match is_operator_command(spec) {
                // An operator must be able to act on an outage while the clients wait.
                true => self.config.no_quorum_timeout_ms().min(NO_QUORUM_TIMEOUT_MS),
                false => self.config.no_quorum_timeout_ms(),
            };
            if self.serving_ms() < timeout_ms {
                client.is_postponed = true;
                return Err(Flow::Retry);
            }
            if !is_operator_command(spec) {
                return Err(self.refuse_unavailable(client, spec, self.loading_error(NO_DATA_YET)));
            }
        }
        match witness_access(&self.admission, &self.cluster_users, client, spec, args) {
            WitnessAccess::Granted => {}
            WitnessAccess::Unknown if self.is_within_startup_timeout() => {
                client.is_postponed = true;
                return Err(Flow::Retry);
            }
            WitnessAccess::Unknown => {
                return Err(self.refuse(client, ErrorCode::Loading.with(CLUSTER_USERS_UNKNOWN)));
            }
            WitnessAccess::Denied(error) => return Err(self.refuse(client, error)),
        }
        if let Some(error) = super::restore::refusal(&self.catalog, client, spec) {
            return Err(self.refuse_unavailable(client, spec, error));
        }
        if let Some(error) = self.argument_limit_error(spec, args) {
            return Err(self.refuse(client, error));
        }
        check_user_lease(self, client, spec, args)?;
        check_deployment(self, client, spec)?;
        // An eventually consistent database needs no leader, and checks memory itself.
        if self.eventual.is_eventually_consistent(client.session.db)
            && runs_on_eventually_consistent_db(spec)
        {
            return Ok(spec);
        }
        // The command goes to another Raft group, which checks memory and leadership itself.
        if self.catalog.is_partitioned() && !self.runs_in_local_group(placement(spec, args)) {
            return Ok(spec);
        }
        if self.is_read_only_replica(spec) {
            return Err(self.refuse(client, READ_ONLY));
        }
        if self.must_wait_for_memory(client, spec) {
            return Err(Flow::Retry);
        }
        // The commands that a script calls are checked against the memory limit while the script runs.
        if spec.flags.has(Flags::DENYOOM) && self.is_memory_full() {
            return Err(self.refuse(client, Error::OUT_OF_MEMORY));
        }
        if let Some(reason) = self.witness_error(client, spec, args) {
            return Err(self.refuse_unavailable(client, spec, reason));
        }
        if let Some(error) = self.version_error(spec) {
            return Err(self.refuse(client, error));
        }
        match self.leader_redirect_error(client, spec, args) {
            Some(moved) => self.send_to_leader(client, moved).map(|()| spec),
            None => Ok(spec),
        }
    }

    /// Like [`Engine::refuse`]. If the request is a write, those that wait behind it are refused too.
    pub(super) fn refuse_unavailable(
        &mut self,
        client: &mut Client,
        spec: &Spec,
        error: impl Into<Failure>,
    ) -> Flow {
        let error = error.into();
        if let Failure::Unavailable(reason) = &error
            && (spec.writes() || spec.name == "exec")
        {
            client.backlog.on_write_refused(reason.clone());
        }
        self.refuse(client, error)
    }

    /// Returns `Ok` if the request is to be forwarded first.
    fn send_to_leader(&mut self, client: &mut Client, moved: Unavailable) -> Result<(), Flow> {
        let policy = RedirectPolicy {
            admission: &self.admission,
            sentinel_clients: &self.sentinel_clients,
            leader_address: self.status.leader_address.as_deref(),
            is_partitioned: self.catalog.is_partitioned(),
            may_hand_off: self.config.handoff_timeout_s() > 0,
            now_ms: self.now_ms,
        };
        match policy.redirect(client) {
            Redirect::Moved => Err(self.refuse(client, moved)),
            Redirect::Close => Err(Flow::Close),
            Redirect::AfterForwarding => Ok(()),
        }
    }

    /// Whether a write that needs memory is refused.
    #[inline]
    pub(super) fn is_memory_full(&self) -> bool {
        self.admission.oom.is_full(&self.memory)
    }

    /// Whether a request that may need memory must wait, because an earlier command may be about to free some.
    fn must_wait_for_memory(&mut self, client: &Client, spec: &Spec) -> bool {
        let may_grow = match &client.session.transaction {
            _ if client.session.is_exec_in_progress() => false,
            Some(_) if spec.name == "exec" => true,
            _ if spec.id == ONCE_ID => true,
            _ => {
                spec.flags.has(Flags::DENYOOM) || (spec.group == Group::Scripting && spec.writes())
            }
        };
        // Check this before the memory usage, because the freeing may finish between the two checks.
        let may_free_soon = may_grow && self.admission.oom.may_free_soon();
        if !may_grow || !self.is_memory_full() {
            return false;
        }
        if may_free_soon {
            self.poll_for_memory();
        }
        may_free_soon || client.has_ordered_request_in_flight()
    }

    /// Rejects a command with more arguments than nodes at cluster version 1 can decode, while such nodes may exist.
    fn argument_limit_error(&self, spec: &Spec, args: Args<'_>) -> Option<Error> {
        if self.catalog.supports(Feature::LongRequests) {
            return None;
        }
        let mut count = args.len();
        if spec.id == SOURCE_BATCH_ID {
            // The arguments of this internal command are whole commands from the `REPLICAOF` source.
            let commands = args.iter_from(1).filter_map(mutation::parse_header);
            count = commands
                .map(|header| header.argument_count as usize + 1)
                .max()?;
        }
        (count > ARGS_MAX_VERSION_1).then(|| {
            Error::new(format!(
                "ERR a request takes at most {ARGS_MAX_VERSION_1} arguments until every node of the \
                 cluster is upgraded"
            ))
        })
    }

    /// Whether a write is refused at once because the cluster replicates from an external server (`REPLICAOF`).
    fn is_read_only_replica(&self, spec: &Spec) -> bool {
        // A follower may not know yet that replication has ended, so it admits the write, which is checked again when it
        // is applied.
        self.admission.has_source()
            && spec.flags.has(Flags::WRITE)
            && !may_write_while_replicating(spec)
            && self.is_leader_with_quorum()
    }

    fn is_command_paused(&self, client: &Client, spec: &Spec, args: Args<'_>) -> bool {
        let writes = || match &client.session.transaction {
            Some(transaction) => spec.name == "exec" && transaction.is_pausable,
            None => self.is_pausable(spec, args),
        };
        let is_held = self.admission.pauses_all(spec.name)
            || (self.admission.is_paused() && writes())
            || (must_await_switch_master(&self.admission, client) && writes());
        // Pausing a replica's acknowledgements would get it disconnected.
        is_held && !client.session.is_exec_in_progress() && client.replica.is_none()
    }

    /// Whether `CLIENT PAUSE WRITE` holds a command back.
    pub(super) fn is_pausable(&self, spec: &Spec, args: Args<'_>) -> bool {
        // In Redis, `PFCOUNT` may store its estimate in the key.
        spec.name == "pfcount"
            || spec.is_publish_command()
            || may_change_data(&self.catalog, spec, args)
    }

    /// The error for a command that needs a newer cluster version.
    pub(super) fn version_error(&self, spec: &Spec) -> Option<Error> {
        let version = self.catalog.version();
        // Clients send these once, in their handshake, perhaps before the node knows the version. They are not logged.
        let is_refused = spec.version > version
            && !matches!(spec.name, "client|capa" | "client|maint_notifications");
        is_refused.then(|| version_too_low_error(spec.name, spec.version, version))
    }

    /// Checks that the cluster version allows the option `name`.
    ///
    /// # Errors
    /// The version is below `required`, or this node does not know it yet.
    pub(super) fn check_cluster_version(&self, name: &str, required: u16) -> Result<(), Failure> {
        match self.catalog.version() {
            version if version >= required => Ok(()),
            _ if !self.catalog.is_initialized() => Err(self.loading_error(NO_DATA_YET).into()),
            version => Err(version_too_low_error(name, required, version).into()),
        }
    }

    /// Makes a request wait while the node has no catalog, until the startup timeout. Returns whether it must wait.
    pub(super) fn postpone_until_catalog_known(&self, client: &mut Client) -> bool {
        client.is_postponed = !self.catalog.is_initialized() && self.is_within_startup_timeout();
        client.is_postponed
    }

    /// The `MOVED` error of a follower in redirect mode, for a command with keys. Returns `None` while no leader is
    /// known: the command waits for a leader and is then forwarded.
    fn leader_redirect_error(
        &self,
        client: &Client,
        spec: &Spec,
        args: Args<'_>,
    ) -> Option<Unavailable> {
        if !self.admission.redirects() {
            return None;
        }
        let leader = self.status.leader_address.as_ref()?;
        // A `READONLY` connection has chosen this follower for its reads, whatever their level.
        let stays_here = match spec.route {
            Route::Session => true,
            Route::Read => client.session.is_readonly || self.allows_local_reads(client),
            _ => client.session.is_readonly && declares_no_writes(&self.catalog, spec, args),
        };
        if stays_here {
            return None;
        }
        let slot = self.first_slot(spec, args)?;
        Some(Unavailable::moved(slot, leader))
    }

    /// The slot of the first key that a command names.
    fn first_slot(&self, spec: &Spec, args: Args<'_>) -> Option<u16> {
        let mut first = None;
        crate::command::for_each_db_key(&self.catalog, spec, 0, args, &mut |_, key| {
            first.get_or_insert(slot_of(key));
        });
        first
    }

    /// A witness's error for a command that needs replicated data.
    fn witness_error(&self, client: &Client, spec: &Spec, args: Args<'_>) -> Option<Failure> {
        let needs_data = spec.route != Route::Session || !matches!(spec.keys, Keys::None);
        if !self.admission.is_witness() || !needs_data {
            return None;
        }
        let reason = Unavailable::Witness.message();
        let error = match (&self.status.leader_address, self.first_slot(spec, args)) {
            // Valkey sends this only outside of cluster mode.
            (Some(leader), _)
                if client.session.follows_redirects && !self.identity().is_cluster =>
            {
                return Some(Error::new(format!("REDIRECT {leader}")).into());
            }
            (Some(leader), Some(slot)) => Unavailable::moved(slot, leader),
            (Some(leader), None) => ErrorCode::ClusterDown.with(format!("{reason}: ask {leader}")),
            (None, _) => ErrorCode::ClusterDown.with(format!("{reason}, and no leader is known")),
        };
        Some(error.into())
    }

    /// Closes a connection that sent HTTP, without a reply. A web page can make a browser send Redis commands in an
    /// HTTP request body, but a `POST` or `Host:` line always precedes that body.
    #[cold]
    fn refuse_http(&mut self, client: &Client) -> Flow {
        if self
            .now_ms
            .saturating_sub(self.admission.last_http_warning_ms)
            > HTTP_LOG_INTERVAL_MS
        {
            self.admission.last_http_warning_ms = self.now_ms;
            tracing::warn!(
                client = client.session.peer_address(),
                "possible cross-protocol scripting attack: closed a connection that sent POST or Host:, \
                 as a browser does"
            );
        }
        Flow::Close
    }

    /// Checks authentication and ACL rules for a restricted or new connection. Returns the error if the request is
    /// denied.
    pub(super) fn check_access(
        &mut self,
        client: &mut Client,
        spec: &'static Spec,
        args: Args<'_>,
    ) -> Option<Failure> {
        if client.session.login.user().is_none() {
            if !self.knows_users() {
                // This node's copy of the users may be outdated. But if even that copy requires a password, reject the
                // command.
                let is_open = self.users.default_user().is_open() || spec.flags.has(Flags::NO_AUTH);
                return (!is_open || !is_allowed_while_loading(spec))
                    .then(|| self.users_unknown_error().into());
            }
            if let Some(name) = client.session.login.start(&self.users, self.now_ms) {
                let denial = AclDenial {
                    reason: "tls-cert",
                    context: "toplevel",
                    object: b"",
                    user: name.as_bytes(),
                    client: client.client_list_line(),
                };
                self.outbox.record_denial(&mut self.metrics, denial);
            }
        }
        let login = &client.session.login;
        let user = login.user().filter(|_| !login.is_unrestricted())?;
        if login.needs_auth(user) {
            return (!spec.flags.has(Flags::NO_AUTH)).then(|| NO_AUTH.into());
        }
        let denied = match check_permission(user, spec, args) {
            Ok(()) => return self.stale_script_error(client, spec).map(Failure::from),
            Err(denied) => denied,
        };
        let user = user.clone();
        client.session.last_command = spec.name;
        let refused = AclDenial {
            reason: denied.reason.name(),
            context: acl_log_context(client),
            object: denied.object(spec, args),
            user: user.name(),
            client: client.client_list_line(),
        };
        self.outbox.record_denial(&mut self.metrics, refused);
        Some(denied.error(&user, spec).into())
    }

    /// Checks that the connection's user may read and write a key that no command names, and logs a denial.
    ///
    /// # Errors
    /// `NOPERM`.
    pub(super) fn check_key_access(&mut self, client: &Client, key: &[u8]) -> Result<(), Error> {
        let login = &client.session.login;
        let Some(user) = login.user().filter(|_| !login.is_unrestricted()) else {
            return Ok(());
        };
        let permission = Permission::READ.union(Permission::WRITE);
        let mut selectors = user.selectors().iter();
        if selectors.any(|selector| selector.may_access_key(key, permission)) {
            return Ok(());
        }
        let refused = AclDenial {
            reason: "key",
            context: acl_log_context(client),
            object: key,
            user: user.name(),
            client: client.client_list_line(),
        };
        self.outbox.record_denial(&mut self.metrics, refused);
        Err(Error::from_static("NOPERM No permissions to access a key"))
    }

    /// Rejects a restricted user's read-only script if it would run on this node's outdated state. The shard would then
    /// check the script's commands against ACL rules that are older than the saved or the leased users.
    fn stale_script_error(&self, client: &Client, spec: &Spec) -> Option<Unavailable> {
        let is_script = spec.group == Group::Scripting && spec.route == Route::Read;
        if !is_script || !self.allows_local_reads(client) {
            return None;
        }
        if self.user_source.saved_users().is_some() {
            return Some(self.loading_error(NO_DATA_YET));
        }
        let user = client
            .session
            .login
            .user()
            .filter(|_| self.user_lease.has_newer_users())?;
        let applied = users(&self.catalog).get(user.name());
        let is_applied = applied.is_some_and(|applied| applied.rules() == user.rules());
        (!is_applied).then_some(Unavailable::Loading)
    }

    /// Makes a request wait while the node does not know the users yet, as a write waits for a leader. Returns `None`
    /// once the users are known or the startup timeout has passed.
    pub(super) fn postpone_until_users_known(&self, client: &mut Client) -> Option<Flow> {
        client.is_postponed = !self.knows_users() && self.is_within_startup_timeout();
        client.is_postponed.then_some(Flow::Retry)
    }

    pub(super) fn is_within_startup_timeout(&self) -> bool {
        self.serving_ms() < self.config.no_quorum_timeout_ms()
    }

    /// The time since this node started to serve clients.
    fn serving_ms(&self) -> u64 {
        clock::monotonic_ms().saturating_sub(self.startup.serving_since_ms)
    }

    /// Whether clients can be authenticated: see `user_source`. A standalone node always knows its users.
    pub(in crate::node) fn knows_users(&self) -> bool {
        self.are_users_known || !self.status.has_peers()
    }

    /// Whether a request needs the catalog (the replicated state other than keys), and this node has not applied one
    /// yet. Without it, the node does not know its cluster version, its slots, or which databases are eventually
    /// consistent.
    ///
    /// An application that embeds the server has no ACL user, and its in-process requests wait for a leader as usual.
    /// Only its requests for an eventually consistent database are held back. If they went through the log, they would
    /// reach the Raft-replicated database with the same number, which is otherwise hidden.
    fn lacks_catalog(&self, client: &Client, spec: &Spec) -> bool {
        if self.catalog.is_initialized() || is_allowed_while_loading(spec) {
            return false;
        }
        let session = &client.session;
        session.login.user().is_some()
            || (self.config.lists_eventual(session.db) && runs_on_eventually_consistent_db(spec))
    }

    pub(super) fn users_unknown_error(&self) -> Unavailable {
        self.loading_error(NO_USERS_YET)
    }

    fn loading_error(&self, text: &str) -> Unavailable {
        ErrorCode::Loading.with(match self.status.degraded.are_votes_withheld {
            _ if self.status.degraded.is_removed => REMOVED_MESSAGE.to_string(),
            true => format!("{text}: {WITHHELD_VOTE_MESSAGE}"),
            false => {
                format!("{text}. See its log for the reason. To change its settings, restart it")
            }
        })
    }

    /// Whether a connection would have to give a password before it is served.
    pub fn is_unauthenticated(&self, client: &Client) -> bool {
        let login = &client.session.login;
        let user = login.user().unwrap_or(self.users.default_user());
        !login.is_unrestricted()
            && login.needs_auth(user)
            && login.certified_user(&self.users).is_none()
    }

    /// Checks the ACL rules of the queued commands again at `EXEC`, and replaces each denied command with its error.
    #[cold]
    pub(super) fn recheck_acl_of_queued_commands(
        &mut self,
        client: &Client,
        transaction: &mut Transaction,
    ) {
        let Some(user) = client.session.login.user().cloned() else {
            return;
        };
        let mut spans = Vec::new();
        for (position, queued) in transaction.queued_commands.iter_mut().enumerate() {
            if transaction
                .internal_positions
                .binary_search(&position)
                .is_ok()
            {
                continue;
            }
            let Some((spec, db, args)) = decode_queued_command(queued, &mut spans) else {
                continue;
            };
            let error = check_permission(&user, spec, args).err().map(|denied| {
                let refused = AclDenial {
                    reason: denied.reason.name(),
                    context: "multi",
                    object: denied.object(spec, args),
                    user: user.name(),
                    client: client.client_list_line(),
                };
                self.outbox.record_denial(&mut self.metrics, refused);
                denied.error_in_exec()
            });
            let stale = || Some(Failure::from(self.stale_script_error(client, spec)?).into_error());
            if let Some(error) = error.or_else(stale) {
                queued.clear();
                let text = [error.0.as_bytes()];
                mutation::write_slices(queued, ERROR_REPLY_ID, mutation::NO_SINGLE_SLOT, db, &text);
            }
        }
    }
}

fn version_too_low_error(name: &str, required: u16, version: u16) -> Error {
    Error::new(format!(
        "ERR '{name}' requires cluster version {required}; the cluster stays at version {version} until every node \
         is upgraded and cluster-version-max allows more"
    ))
}

/// The `context` field of an `ACL LOG` entry.
pub(super) fn acl_log_context(client: &Client) -> &'static str {
    match client.session.transaction {
        Some(_) => "multi",
        None => "toplevel",
    }
}

/// Whether a command is allowed before the node has heard from its cluster. Such a command neither changes the node nor
/// subscribes the connection to later messages about keys.
fn is_allowed_while_loading(spec: &Spec) -> bool {
    let is_guarded = spec.flags.has(Flags::ADMIN)
        || spec.flags.has(Flags::PUBSUB)
        || spec.name == "client|tracking";
    spec.name == "ping"
        || (spec.route == Route::Session && spec.flags.has(Flags::STALE) && !is_guarded)
}

/// Whether a command inspects, configures or stops the node, and needs none of its data.
fn is_operator_command(spec: &Spec) -> bool {
    let family = spec.name.split('|').next().unwrap_or_default();
    let families = [
        "acl",
        "client",
        "commandlog",
        "config",
        "hotkeys",
        "latency",
        "raft",
        "shutdown",
        "slowlog",
    ];
    families.contains(&family) && spec.name != "client|tracking"
}
