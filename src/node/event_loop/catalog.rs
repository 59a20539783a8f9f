//! Applies changes of the catalog (the replicated state other than keys: settings, users, scripts) to a core and its
//! connections, as soon as the core's shard has applied them from the log.
//!
//! - A connection is closed if its user is deleted, or loses access to one of its subscribed channels or
//!   `CLIENT TRACKING` prefixes.
//! - A blocked command ends with an error if its user may no longer run it.

use std::sync::Arc;

use crate::base::hint::unlikely;
use crate::catalog::saved_users::SavedUsers;
use crate::catalog::{Catalog, KEYSPACE_EVENTS_SETTING};
use crate::client::{Client, Clients};
use crate::command::handover::RECORD_RUN_ID;
use crate::command::session::Role;
use crate::command::{CATALOG_CHANGE_ID, mutation, users};
use crate::data::acl::User;
use crate::net::resp::{Error, encode_error};
use crate::node::core::engine::Engine;
use crate::node::core::message::{Message, ScopeMessage};
use crate::node::groups::user_leases::{UsersPosition, lease_clock_ms};
use crate::node::order::submission::internal_caller;
use crate::node::request::core_waits::poll_waits;
use crate::node::request::gated_write::follow_gated_writes;
use crate::node::request::revocation::release_finished_locks;
use crate::node::request::scope;
use crate::node::request::user_lease::remember_former_users;
use crate::node::request::witness::subscribers_refused_by_cluster;
use crate::shard::{UnblockReason, WaiterId};

const WRONG_PASSWORD: Error =
    Error::from_static("WRONGPASS invalid username-password pair or user is disabled.");

impl Engine {
    /// Adopts the shard's catalog if it has changed. Called once per iteration.
    #[inline]
    pub(super) fn poll_catalog(&mut self) {
        if let Some(shard) = &self.shard
            && unlikely(!Arc::ptr_eq(shard.catalog(), &self.catalog))
        {
            let (is_first, catalog) = (shard.id() == 0, shard.catalog().clone());
            let index = shard.catalog_log_index();
            if is_first && self.layout.dedicated {
                let message = Message::Catalog(catalog.clone(), index);
                self.outbox.send(self.layout.raft_core, message);
            }
            self.on_catalog_change(catalog, index);
        }
    }

    #[cold]
    pub(super) fn on_catalog_change(&mut self, catalog: Arc<Catalog>, index: u64) {
        if catalog.is_partitioned() && catalog.differs_only_in_transactions(&self.catalog) {
            self.groups()
                .inspect(|groups| groups.node.set_transactions(catalog.clone()));
            self.catalog = catalog;
            return;
        }
        let classes = catalog.keyspace_events(self.config.keyspace_events());
        let classes = (KEYSPACE_EVENTS_SETTING, classes.to_string());
        self.config.follow(catalog.settings().chain([classes]));
        self.outbox.follow_settings(&catalog);
        self.admission.on_catalog_change(&catalog);
        self.outbox.pubsub.clear_publish_detector_cache();
        if let Some(raft) = &self.raft {
            raft.on_catalog_change(&catalog);
            raft.memory_limits.script_cache.on_catalog_change();
            // A node that restarts without a quorum applies no log, and must still know its eventual databases.
            if catalog.eventually_consistent_db_mask()
                != self.catalog.eventually_consistent_db_mask()
            {
                raft.state_machine.require_checkpoint(index);
            }
        }
        if let Some(groups) = self.groups() {
            groups
                .user_leases
                .grantor
                .on_catalog_change(&catalog, index);
        }
        let was_cluster_scope = scope::is_cluster_scope(self);
        self.catalog = catalog;
        scope::follow_change(self, was_cluster_scope);
        let (has_new_served_slots, has_new_owned_slots) =
            self.outbox.routing.on_catalog_change(&self.catalog);
        if has_new_served_slots || has_new_owned_slots {
            self.on_slots_changed(has_new_owned_slots);
        }
        self.outbox.pubsub.set_has_peers(self.has_other_nodes());
        self.eventual
            .on_catalog_change(&self.catalog, self.shard.as_ref());
        if let Some(shard) = &mut self.shard {
            shard.configure_access_tracking(self.now_ms);
        }
    }

    /// On the core that runs Raft: starts serving clients once the log is replayed and this node's settings are in
    /// effect.
    pub(super) fn serve_when_ready(&mut self) {
        let Some(raft) = &self.raft else { return };
        if raft.shards_recovering.get() > 0 {
            return;
        }
        if !raft.is_ready_to_serve(&self.catalog) {
            return self.propose_catalog_change();
        }
        // A standalone node knows its ACL users without waiting for a leader. Every core must learn that the node is
        // standalone before a client connects. If the node status does not say so yet, the next tick retries.
        let is_standalone = raft.is_standalone();
        self.broadcast_status();
        if is_standalone && self.status.has_peers() {
            return;
        }
        // So that the first client write already belongs to this run.
        self.propose_run();
        match is_standalone {
            true => tracing::info!("ready to accept connections"),
            false => tracing::info!(
                "accepting connections; requests wait until the cluster has a leader"
            ),
        }
        self.apply_users_to_peers();
        self.start_serving();
    }

    /// On the core of shard 0: sends [`Message::CatalogCaughtUp`] after the catalog that it refers to.
    pub(super) fn report_catalog_once_caught_up(&mut self) {
        let Some(shard) = self.shard.as_ref().filter(|shard| shard.id() == 0) else {
            return;
        };
        let is_due = self.startup.is_serving && !self.startup.has_reported_catalog;
        if is_due && !self.user_source.is_catching_up(|| shard.backlog() > 0) {
            self.startup.has_reported_catalog = true;
            self.poll_catalog();
            self.outbox
                .send(self.layout.raft_core, Message::CatalogCaughtUp);
        }
    }

    pub(super) fn on_catalog_caught_up(&self) {
        if let Some(raft) = &self.raft {
            raft.on_catalog_caught_up();
        }
    }

    /// On the core that runs Raft: proposes this node's pending catalog change, if any.
    pub(super) fn propose_catalog_change(&mut self) {
        // A witness (a voter that stores no data) builds its own catalog from its configuration, and must not change
        // the replicated one.
        let raft = self.raft.as_ref().filter(|raft| !raft.group.is_witness());
        let change = raft.and_then(|raft| match raft.next_catalog_change(&self.catalog) {
            Some(mut change) => {
                raft.report_script_memory(&self.catalog, &mut change);
                if change.version().is_some() {
                    raft.report_registrations(&self.catalog, &mut change);
                }
                Some((change, true))
            }
            // A node publishes its memory state again if it is lost, so unsynced writes need not wait for an fsync.
            None => Some((raft.next_memory_catalog_change(&self.catalog)?, false)),
        });
        if let Some((change, sync)) = change {
            self.propose_internal(CATALOG_CHANGE_ID, &change.to_bytes(), sync);
        }
        self.propose_run();
    }

    /// Proposes the entry that names this process, if the log has to and does not yet.
    fn propose_run(&mut self) {
        let raft = self.raft.as_ref().filter(|raft| !raft.group.is_witness());
        if let Some(id) = raft.and_then(|raft| raft.next_run_id(&self.catalog)) {
            self.propose_internal(RECORD_RUN_ID, id.to_string().as_bytes(), true);
        }
    }

    fn propose_internal(&mut self, id: u16, argument: &[u8], sync: bool) {
        self.writes
            .push(internal_caller(self.core), sync, |commands| {
                mutation::write_slices(commands, id, mutation::NO_SINGLE_SLOT, 0, &[argument]);
            });
    }

    /// Finds out whether the node still has its lease on the users. Called before the core admits requests.
    #[inline]
    pub(super) fn poll_user_lease(&mut self, clients: &mut impl Clients) {
        if !self.status.has_peers() || !self.startup.is_serving {
            self.admission.lacks_user_lease = false;
        } else if unlikely(self.user_lease.advance(lease_clock_ms())) {
            self.refresh_user_lease(clients);
        }
    }

    #[cold]
    pub(super) fn refresh_user_lease(&mut self, clients: &mut impl Clients) {
        self.user_lease.advance(lease_clock_ms());
        self.user_lease.refresh();
        self.admission.lacks_user_lease = self.status.has_peers() && self.user_lease.has_ended();
        self.poll_catalog();
        self.poll_users(clients);
    }

    /// Applies changes of ACL users to the connections. Called once per iteration.
    #[inline]
    pub(super) fn poll_users(&mut self, clients: &mut impl Clients) {
        let is_steady = self.are_users_known
            && self.user_source.uses_catalog()
            && !self.user_lease.has_newer_users();
        if unlikely(!is_steady || !Arc::ptr_eq(users(&self.catalog), &self.users)) {
            self.update_users(clients);
        }
        if unlikely(self.admission.is_witness()) {
            for id in subscribers_refused_by_cluster(
                &self.cluster_users,
                &mut self.checked_cluster_users,
                &self.outbox.pubsub,
                clients,
            ) {
                self.disconnect(id, clients);
            }
        }
        if unlikely(!self.deferred.clients_with_changed_user.is_empty()) {
            self.recheck_blocked_clients(clients);
        }
        if unlikely(!self.scatter_gather.waits.is_empty()) {
            poll_waits(self, clients);
        }
        if unlikely(!self.deferred.gated_writes.is_empty()) {
            follow_gated_writes(self, clients);
        }
        if unlikely(!self.deferred.revocation_lock.requests.is_empty()) {
            release_finished_locks(self, clients);
        }
    }

    #[cold]
    fn update_users(&mut self, clients: &mut impl Clients) {
        let (shard, source) = (self.shard.as_ref(), &mut self.user_source);
        let is_first = shard.is_some_and(|shard| shard.id() == 0);
        let (applied, backlog) =
            shard.map_or((0, 0), |shard| (shard.applied_index(), shard.backlog()));
        let has_switched = source.try_switch_to_catalog(applied, backlog > 0);
        if has_switched && is_first && self.layout.dedicated {
            self.outbox.send(self.layout.raft_core, Message::CaughtUp);
        }
        let is_current = source.uses_catalog() && self.catalog.is_initialized();
        let are_known = is_current || source.saved_users().is_some();
        // A witness has users of its own, and a core without a shard has no clients.
        let leased = self.user_lease.newer_users(match shard {
            Some(_) if !self.admission.is_witness() => UsersPosition {
                revision: self.catalog.revision(),
                index: applied,
            },
            _ => UsersPosition::LAST,
        });
        let newest = leased.as_ref().map(|leased| &leased.users);
        let newest = newest
            .or(source.saved_users())
            .unwrap_or(users(&self.catalog))
            .clone();
        let is_changed = are_known != self.are_users_known || !Arc::ptr_eq(&newest, &self.users);
        if let Some(shard) = shard.filter(|_| is_changed || has_switched) {
            let of_catalog = || SavedUsers::from_catalog(&self.catalog, shard.catalog_log_index());
            let saved = leased
                .filter(|_| are_known)
                .map(|leased| leased.saved.clone());
            // A single node need not delay replies: it replays its whole log before it serves, so it never uses stale
            // users.
            let holds_replies = self.startup.is_serving && self.status.has_peers();
            if let Some(saved) = saved.or_else(|| is_current.then(of_catalog)) {
                source.save(saved, is_first, holds_replies);
            }
        }
        if is_changed {
            let former = std::mem::replace(&mut self.users, newest);
            if std::mem::replace(&mut self.are_users_known, are_known) {
                remember_former_users(self, former, clients);
            }
            self.apply_user_changes_to_clients(clients);
            if self.startup.is_serving {
                self.apply_users_to_peers();
            }
        }
    }

    /// Before this node serves, its configured users may not be in effect yet.
    fn apply_users_to_peers(&self) {
        match &self.raft {
            Some(raft) if raft.is_standalone() => raft.on_users_change(users(&self.catalog)),
            Some(raft) if self.are_users_known => raft.on_users_change(&self.users),
            _ => {}
        }
    }

    fn apply_user_changes_to_clients(&mut self, clients: &mut impl Clients) {
        clients.set_default_user(self.are_users_known.then(|| &**self.users.default_user()));
        let mut changed = Vec::new();
        clients.for_each(&mut |view| {
            if let Some(user) = view.session.login.user() {
                let current = self.users.get(user.name());
                if !current.is_some_and(|current| Arc::ptr_eq(current, user)) {
                    changed.push(view.id);
                }
            }
        });
        for id in changed {
            let Some(client) = clients.client(id) else {
                continue;
            };
            self.admission.former_users.busy_clients.add(id, client);
            match self.current_user(id, client) {
                Some(user) => {
                    client.session.login.update_user(user);
                    self.deferred.clients_with_changed_user.push(id);
                }
                None => self.disconnect(id, clients),
            }
        }
    }

    /// The up-to-date definition of a connection's ACL user, or `None` if the connection must be closed.
    fn current_user(&self, id: u64, client: &Client) -> Option<Arc<User>> {
        let before = client.session.login.user()?;
        let current = self.users.get(before.name());
        let current =
            current.filter(|current| current.created_version() == before.created_version())?;
        let is_login_stale = client.session.login.logged_in_under_stale_rules(current);
        if is_login_stale && !current.accepts_logins_of(before) {
            return None;
        }
        let may_subscribe = client.session.role != Role::Subscriber
            || self.outbox.pubsub.are_subscriptions_permitted(id, current);
        let is_permitted =
            may_subscribe && self.outbox.tracking.are_prefixes_permitted(id, current);
        is_permitted.then(|| current.clone())
    }

    fn disconnect(&mut self, id: u64, clients: &mut impl Clients) {
        clients.kill(id);
        if let Some(wait) = clients
            .client(id)
            .and_then(|client| client.blocking.cancel())
        {
            self.unblock_waiter(wait, UnblockReason::Disconnected, clients);
        }
    }

    /// Asks the shards to check the ACL permissions of blocked connections whose users have changed. If a connection's
    /// command is still in flight and may yet block, the check is retried in the next iteration.
    #[cold]
    fn recheck_blocked_clients(&mut self, clients: &mut impl Clients) {
        for id in std::mem::take(&mut self.deferred.clients_with_changed_user) {
            let client = clients.client(id).filter(|one| one.blocking.is_in_flight());
            let Some(client) = client else {
                continue;
            };
            let (wait, user) = (client.blocking.wait(), client.session.login.user().cloned());
            match (wait, user) {
                (Some(wait), Some(user)) => {
                    match wait.shard.map(|shard| self.layout.core_of(shard)) {
                        Some(core) if core == self.core => {
                            self.recheck_waiter(wait.waiter, &user, clients)
                        }
                        Some(core) => self
                            .outbox
                            .send(core, Message::UserChanged(wait.waiter, user)),
                        None => self.outbox.send(
                            self.layout.raft_core,
                            ScopeMessage::UserChanged(wait.waiter, user).into(),
                        ),
                    }
                }
                _ => self.deferred.clients_with_changed_user.push(id),
            }
        }
    }

    /// Checks whether a client that is blocked on this core's shard may still run its command as the changed `user`.
    pub(super) fn recheck_waiter(
        &mut self,
        waiter: WaiterId,
        user: &User,
        clients: &mut impl Clients,
    ) {
        self.with_shard_and_host(clients, |shard, link| {
            shard.recheck_wait_acl(waiter, user, link)
        });
    }

    /// Sends the delayed `WRONGPASS` replies that are due. Returns whether there were any.
    pub(super) fn reply_to_failed_auths(&mut self, clients: &mut impl Clients) -> bool {
        let mut did_work = false;
        while let Some((id, seq)) = self.auth_throttle.pop_due() {
            did_work = true;
            if let Some(client) = clients.client(id) {
                client.complete(seq, false, &mut |out| encode_error(&WRONG_PASSWORD, out));
            }
        }
        did_work
    }
}
