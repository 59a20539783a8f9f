//! Applies changes of the catalog to a core and its connections, as soon as the core's shard has them.
//!
//! - A connection is closed if its user is deleted, or loses access to one of its subscriptions or tracked prefixes.
//! - A blocked command ends with an error if its user may no longer run it.

use std::sync::Arc;

use crate::acl::User;
use crate::catalog::Catalog;
use crate::client::{Client, Clients};
use crate::command::{CATALOG, mutation, users};
use crate::node::core::engine::Engine;
use crate::node::core::message::Message;
use crate::node::order::submission::nobodys;
use crate::resp::{Error, encode_error};
use crate::session::Role;
use crate::shard::{Ending, WaiterId};

/// What is said of a wrong password.
const WRONG_PASSWORD: Error =
    Error::fixed("WRONGPASS invalid username-password pair or user is disabled.");

impl Engine {
    /// Takes over what the log has made of the catalog. Once a turn.
    #[inline]
    pub(super) fn follow_catalog(&mut self) {
        if let Some(shard) = &self.shard
            && !Arc::ptr_eq(shard.catalog(), &self.catalog)
        {
            let (is_first, catalog) = (shard.id() == 0, shard.catalog().clone());
            if is_first && self.layout.dedicated {
                let message = Message::Catalog(catalog.clone());
                self.out.send(self.layout.raft_core, message);
            }
            self.take_catalog(catalog);
        }
    }

    /// The catalog is this from now on.
    #[cold]
    pub(super) fn take_catalog(&mut self, catalog: Arc<Catalog>) {
        self.config.follow(catalog.settings());
        self.barrier.follow(&catalog);
        self.out.pubsub.forget_scripts();
        if let Some(raft) = &self.raft {
            raft.follow_catalog(&catalog);
        }
        self.catalog = catalog;
        if self.out.partition.follow(&self.catalog) {
            self.follow_split();
        }
        self.out.pubsub.set_peers(self.has_other_nodes());
        self.eventual.follow(&self.catalog, self.shard.as_ref());
        if let Some(shard) = &mut self.shard {
            shard.record_accesses();
        }
    }

    /// Raft core: opens the node once all that its log held has run and its settings hold.
    pub(super) fn open_when_settled(&mut self) {
        let Some(raft) = &self.raft else { return };
        if raft.shards_recovering.get() > 0 {
            return;
        }
        if !raft.is_settled(&self.catalog) {
            return self.write_catalog();
        }
        // Alone, a node knows its users by itself: every core hears of that before anybody asks. Where this core
        // has not heard of it either, the next tick looks again.
        let is_alone = raft.is_alone();
        self.tell_stand();
        if is_alone && self.stand.has_peers() {
            return;
        }
        match is_alone {
            true => tracing::info!("ready to accept connections"),
            false => tracing::info!(
                "accepting connections; requests wait until the cluster has a leader"
            ),
        }
        self.open_everywhere();
    }

    /// Raft core: proposes what this node has to write into the catalog.
    pub(super) fn write_catalog(&mut self) {
        // A witness has its catalog for itself, and no say in that of the others.
        let raft = self.raft.as_ref().filter(|raft| !raft.group.is_witness());
        let change = raft.and_then(|raft| {
            let mut change = raft.catalog_change(&self.catalog);
            if let Some(change) = &mut change {
                raft.report_script_memory(&self.catalog, change);
            }
            change.or_else(|| raft.memory_change(&self.catalog))
        });
        let Some(change) = change else {
            return;
        };
        let change = change.to_bytes();
        self.writes.push(nobodys(self.core), true, |commands| {
            mutation::write_slices(commands, CATALOG, mutation::MANY, 0, &[&change]);
        });
    }

    /// Has connections follow a change of users. Once a turn.
    #[inline]
    pub(super) fn follow_users(&mut self, clients: &mut impl Clients) {
        let is_steady = self.are_users_known && self.user_source.is_catalog();
        if !is_steady || !Arc::ptr_eq(users(&self.catalog), &self.users) {
            self.update_users(clients);
        }
        if !self.left.revised.is_empty() {
            self.look_at_waits(clients);
        }
    }

    #[cold]
    fn update_users(&mut self, clients: &mut impl Clients) {
        let (shard, source) = (self.shard.as_ref(), &mut self.user_source);
        let is_first = shard.is_some_and(|shard| shard.id() == 0);
        let (applied, backlog) = shard.map_or((0, 0), |shard| (shard.applied(), shard.backlog()));
        let has_switched = source.advance(applied, backlog > 0);
        if has_switched && is_first && self.layout.dedicated {
            self.out.send(self.layout.raft_core, Message::CaughtUp);
        }
        let is_current = source.is_catalog() && self.catalog.has_begun();
        let are_known = is_current || source.saved().is_some();
        let newest = source.saved().unwrap_or(users(&self.catalog)).clone();
        let is_changed = are_known != self.are_users_known || !Arc::ptr_eq(&newest, &self.users);
        if let Some(shard) = shard.filter(|_| is_current && (is_changed || has_switched)) {
            // A single node replays its whole log before it serves.
            let holds = self.startup.is_serving && self.stand.has_peers();
            source.save(&self.catalog, shard.catalog_index(), is_first, holds);
        }
        if is_changed {
            (self.users, self.are_users_known) = (newest, are_known);
            self.take_users(clients);
        }
    }

    fn take_users(&mut self, clients: &mut impl Clients) {
        clients.take_default_user(self.are_users_known.then(|| &**self.users.default_user()));
        let mut changed = Vec::new();
        clients.each(&mut |view| {
            if let Some(user) = view.session.login.user() {
                let now = self.users.get(user.name());
                if !now.is_some_and(|now| Arc::ptr_eq(now, user)) {
                    changed.push(view.id);
                }
            }
        });
        for id in changed {
            let Some(client) = clients.client(id) else {
                continue;
            };
            match self.present_user(id, client) {
                Some(user) => {
                    client.session.login.follow(user);
                    self.left.revised.push(id);
                }
                None => self.put_out(id, clients),
            }
        }
    }

    /// The user of a connection as it is now, unless the connection has to go.
    fn present_user(&self, id: u64, client: &Client) -> Option<Arc<User>> {
        let before = client.session.login.user()?;
        let now = self.users.get(before.name());
        let now = now.filter(|now| now.made_at() == before.made_at())?;
        if client.session.login.came_by_older_rules(now) && !now.is_open() {
            return None;
        }
        let hears = client.session.role != Role::Listener || self.out.pubsub.is_permitted(id, now);
        let stays = hears && self.out.tracking.is_permitted(id, now);
        stays.then(|| now.clone())
    }

    fn put_out(&mut self, id: u64, clients: &mut impl Clients) {
        clients.kill(id);
        if let Some(wait) = clients.client(id).and_then(|one| one.blocking.leave()) {
            self.end_wait_of(wait, Ending::Left, clients);
        }
    }

    /// Has the shards look at the waits of connections whose users have changed. Where it is not known yet
    /// whether a command has to wait, the next turn looks again.
    #[cold]
    fn look_at_waits(&mut self, clients: &mut impl Clients) {
        for id in std::mem::take(&mut self.left.revised) {
            let client = clients.client(id).filter(|one| one.blocking.is_under_way());
            let Some(client) = client else {
                continue;
            };
            let (wait, user) = (client.blocking.wait(), client.session.login.user().cloned());
            match (wait, user) {
                (Some(wait), Some(user)) => {
                    let core = self.layout.core_of(wait.shard);
                    match core == self.core {
                        true => self.revise_wait(wait.waiter, &user, clients),
                        false => self.out.send(core, Message::Revised(wait.waiter, user)),
                    }
                }
                _ => self.left.revised.push(id),
            }
        }
    }

    /// The user of a waiter of this core's shard has changed.
    pub(super) fn revise_wait(
        &mut self,
        waiter: WaiterId,
        user: &User,
        clients: &mut impl Clients,
    ) {
        self.with_waiters(clients, |shard, link| shard.revise_wait(waiter, user, link));
    }

    /// Sends the answers to wrong passwords that are due. Answers whether there were any.
    pub(super) fn answer_guesses(&mut self, clients: &mut impl Clients) -> bool {
        let mut any = false;
        while let Some((id, seq)) = self.auth_throttle.pop_due() {
            any = true;
            if let Some(client) = clients.client(id) {
                client.complete(seq, false, &mut |out| encode_error(&WRONG_PASSWORD, out));
            }
        }
        any
    }
}
