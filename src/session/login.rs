//! Who a connection is, and whether its requests are looked at for that.

use std::sync::Arc;

use crate::acl::{DEFAULT, User};

/// The user of a connection.
#[derive(Debug, Clone, Default)]
pub struct Login {
    /// Its user may do everything: no request is looked at.
    is_free: bool,
    /// It is this process' own: nobody's rules bind it.
    is_own: bool,
    /// It has given a password, or needed none when it came.
    is_known: bool,
    /// Since when it is its user, Unix ms on the leader's clock.
    since_ms: u64,
    /// `None` before its first request.
    user: Option<Arc<User>>,
}

impl Login {
    /// That of the process' own calls.
    pub fn own() -> Login {
        Login {
            is_free: true,
            is_own: true,
            ..Login::default()
        }
    }

    /// Whether its requests are let in without a look.
    #[inline]
    pub fn is_free(&self) -> bool {
        self.is_free
    }

    /// Its user, once it has asked for something.
    #[inline]
    pub fn user(&self) -> Option<&Arc<User>> {
        self.user.as_ref()
    }

    /// Its user's name. `None`: it is no user's.
    pub fn name(&self) -> Option<&[u8]> {
        match &self.user {
            Some(user) => Some(user.name()),
            None => (!self.is_own).then_some(DEFAULT),
        }
    }

    /// It asks for something for the first time: it is the default user, who may have to say a password.
    pub fn begin(&mut self, default: &Arc<User>, now_ms: u64) {
        (self.is_known, self.since_ms) = (default.is_open(), now_ms);
        self.follow(default.clone());
    }

    /// It has given the password of this user.
    pub fn enter(&mut self, user: Arc<User>, now_ms: u64) {
        (self.is_known, self.since_ms) = (true, now_ms);
        self.follow(user);
    }

    /// Whether its user's rules became these before it was let in by older ones: its node has heard of them
    /// late.
    pub fn came_by_older_rules(&self, user: &User) -> bool {
        let before = self.user.as_ref().map(|user| user.changed_ms());
        before != Some(user.changed_ms()) && user.changed_ms() < self.since_ms
    }

    /// The rules of its user are these from now on.
    pub fn follow(&mut self, user: Arc<User>) {
        self.is_free = !self.is_stranger(&user) && user.is_unrestricted();
        self.user = Some(user);
    }

    /// Whether it has to give a password before anything else, where it is this user.
    pub fn is_stranger(&self, user: &User) -> bool {
        !self.is_known && !user.is_open()
    }

    /// Back to what it was when the connection was made.
    pub fn reset(&mut self) {
        *self = match self.is_own {
            true => Login::own(),
            false => Login::default(),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::{CommandSet, Named, Reading, Users};

    const READING: Reading = Reading {
        names: |_| Ok(Named::Commands(CommandSet::NONE)),
        all_channels: false,
        keeps_unknown: true,
    };

    #[test]
    fn only_who_may_do_everything_is_free() {
        let open = Users::default().default_user().clone();
        let mut locked = User::clone(&open);
        locked.apply(b">s3cret", &READING).unwrap();
        let locked = Arc::new(locked);
        let mut login = Login::default();
        assert!(!login.is_free() && login.name() == Some(DEFAULT));
        login.begin(&open, 5);
        assert!(login.is_free());
        // Whoever is there when a password is set stays, as in Redis.
        login.follow(locked.clone());
        assert!(login.is_free());
        login.reset();
        login.begin(&locked, 5);
        assert!(!login.is_free() && login.is_stranger(&locked));
        login.follow(open.clone());
        assert!(login.is_free());
        login.follow(locked.clone());
        assert!(!login.is_free());
        login.enter(locked.clone(), 5);
        assert!(login.is_free());
        let alice = |changed_ms| User::new(b"alice", 1, false).changed_at(changed_ms);
        login.enter(alice(1).into(), 5);
        assert!(!login.is_free() && login.name() == Some(b"alice"));
        let older = [1, 2, 5, 6].map(|changed_ms| login.came_by_older_rules(&alice(changed_ms)));
        assert_eq!(older, [false, true, false, false]);
        let mut own = Login::own();
        own.reset();
        assert!(own.is_free() && own.name().is_none());
    }
}
