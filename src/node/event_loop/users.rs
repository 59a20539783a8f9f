//! Connections follow what becomes of their users, as soon as the catalog says it: on every node.
//!
//! - Whose user was deleted is closed. So is who listens to what its user may not hear any more, or is told
//!   of changed keys that it may not read.
//! - A command that waits for a key ends with an error where its user may not ask for that any more.

use std::sync::Arc;

use crate::acl::User;
use crate::client::{Client, Clients};
use crate::command::users;
use crate::node::core::engine::Engine;
use crate::node::core::message::Message;
use crate::pubsub::Kind;
use crate::resp::{Error, encode_error};
use crate::session::Role;
use crate::shard::{Ending, WaiterId};

/// What is said of a wrong password.
const WRONG_PASSWORD: Error =
    Error::fixed("WRONGPASS invalid username-password pair or user is disabled.");

impl Engine {
    /// Has connections follow a change of users. Once a turn.
    #[inline]
    pub(super) fn follow_users(&mut self, clients: &mut impl Clients) {
        if !Arc::ptr_eq(users(&self.catalog), &self.users) {
            self.take_users(clients);
        }
        if !self.left.revised.is_empty() {
            self.look_at_waits(clients);
        }
    }

    #[cold]
    fn take_users(&mut self, clients: &mut impl Clients) {
        self.users = users(&self.catalog).clone();
        clients.take_default_user(self.users.default_user());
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
        let may_hear = |kind: Kind| {
            let names = self.out.pubsub.names(id, kind);
            names.iter().all(|name| {
                let mut selectors = now.selectors().iter();
                selectors.any(|one| one.may_use_channel(name, kind == Kind::Pattern))
            })
        };
        let kinds = [Kind::Channel, Kind::Pattern, Kind::Shard];
        let hears = client.session.role != Role::Listener || kinds.into_iter().all(may_hear);
        let may_follow = |prefix: &[u8]| {
            let mut selectors = now.selectors().iter();
            selectors.any(|one| one.may_read_from(prefix))
        };
        let mut followed = self.out.tracking.prefixes_of(id);
        let stays = hears && followed.all(|prefix| may_follow(prefix));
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
