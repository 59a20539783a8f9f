//! A connection's authenticated user, and whether its requests need ACL checks.

use std::sync::Arc;

use crate::data::acl::{DEFAULT_USER_NAME, User, Users};

/// The authentication state of a connection.
#[derive(Debug, Clone, Default)]
pub struct Login {
    /// The connection may do everything, so ACL checks are skipped.
    is_unrestricted: bool,
    /// An in-process caller, to which no ACL applies.
    is_internal: bool,
    /// The client has given a password, or needed none when it connected.
    is_authenticated: bool,
    /// When the client logged in, in Unix ms on the leader's clock.
    login_ms: u64,
    /// `None` before the connection's first request.
    user: Option<Arc<User>>,
    /// The users that the client's certificate names, until the first request.
    certified_names: Box<[String]>,
}

impl Login {
    /// The login of an in-process client, which has all permissions.
    pub fn internal() -> Login {
        Login {
            is_unrestricted: true,
            is_internal: true,
            ..Login::default()
        }
    }

    /// The same login, but its requests skip ACL checks.
    pub fn without_acl_checks(&self) -> Login {
        Login {
            is_unrestricted: true,
            ..self.clone()
        }
    }

    /// The server's login for an `EXEC` of commands that this login's user has queued, and which are checked against it.
    pub fn for_internal_exec(&self) -> Login {
        Login {
            is_internal: true,
            ..self.without_acl_checks()
        }
    }

    /// Whether requests skip ACL checks.
    #[inline]
    pub fn is_unrestricted(&self) -> bool {
        self.is_unrestricted
    }

    /// Whether the session belongs to the node itself, or to the application that embeds it.
    pub fn is_internal(&self) -> bool {
        self.is_internal
    }

    /// The user, or `None` before the first request.
    #[inline]
    pub fn user(&self) -> Option<&Arc<User>> {
        self.user.as_ref()
    }

    /// The user's name. `None` for an in-process caller.
    pub fn name(&self) -> Option<&[u8]> {
        match &self.user {
            Some(user) => Some(user.name()),
            None => (!self.is_internal).then_some(DEFAULT_USER_NAME),
        }
    }

    /// The login of a new client whose certificate names these users.
    pub fn with_certificate(names: Vec<String>) -> Login {
        Login {
            certified_names: names.into(),
            ..Login::default()
        }
    }

    /// The first enabled user that the client's certificate names, before the first request.
    pub fn certified_user<'u>(&self, users: &'u Users) -> Option<&'u Arc<User>> {
        let names = self.certified_names.iter();
        names
            .filter_map(|name| users.get(name.as_bytes()))
            .find(|user| user.is_on())
    }

    /// Assigns a user on the first request: the one that the client's certificate names, or else the default user.
    /// Returns the certificate's last name if none was of use.
    pub fn start(&mut self, users: &Users, now_ms: u64) -> Option<String> {
        let certified = self.certified_user(users);
        let mut names = std::mem::take(&mut self.certified_names).into_vec();
        match certified {
            Some(user) => self.log_in(user.clone(), now_ms),
            None => self.start_as_default_user(users.default_user(), now_ms),
        }
        names.pop().filter(|_| certified.is_none())
    }

    /// The default user may still require a password.
    fn start_as_default_user(&mut self, default: &Arc<User>, now_ms: u64) {
        (self.is_authenticated, self.login_ms) = (default.is_open(), now_ms);
        self.update_user(default.clone());
    }

    /// Logs in as `user`, whose password the client has given.
    pub fn log_in(&mut self, user: Arc<User>, now_ms: u64) {
        (self.is_authenticated, self.login_ms) = (true, now_ms);
        self.update_user(user);
    }

    /// Whether the client logged in under outdated ACL rules: `user` was changed before the login, but this node
    /// applied that change only afterwards. A client that has yet to log in has gained nothing by them.
    pub fn logged_in_under_stale_rules(&self, user: &User) -> bool {
        let before = self.user.as_ref().map(|user| user.changed_ms());
        self.is_authenticated
            && before != Some(user.changed_ms())
            && user.changed_ms() < self.login_ms
    }

    /// Replaces the user's rules with a newer version.
    pub fn update_user(&mut self, user: Arc<User>) {
        self.is_unrestricted = !self.needs_auth(&user) && user.is_unrestricted();
        self.user = Some(user);
    }

    /// Whether the client must authenticate before it can run commands as `user`.
    pub fn needs_auth(&self, user: &User) -> bool {
        !self.is_authenticated && !user.is_open()
    }

    /// Restores the state of a new connection.
    pub fn reset(&mut self) {
        *self = match self.is_internal {
            true => Login::internal(),
            false => Login::default(),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::acl::{CommandSet, RuleOptions, RuleTarget};

    const RULE_OPTIONS: RuleOptions = RuleOptions {
        name_resolver: |_| Ok(RuleTarget::Commands(CommandSet::NONE)),
        all_channels: false,
        keeps_unknown_names: true,
    };

    #[test]
    fn only_an_authenticated_unrestricted_user_skips_acl_checks() {
        let open = Users::default().default_user().clone();
        let mut locked = User::clone(&open);
        locked.apply(b">s3cret", &RULE_OPTIONS).unwrap();
        let locked = Arc::new(locked);
        let mut login = Login::default();
        assert!(!login.is_unrestricted() && login.name() == Some(DEFAULT_USER_NAME));
        login.start_as_default_user(&open, 5);
        assert!(login.is_unrestricted());
        // As in Redis, existing connections stay authenticated when a password is set.
        login.update_user(locked.clone());
        assert!(login.is_unrestricted());
        login.reset();
        login.start_as_default_user(&locked, 5);
        assert!(!login.is_unrestricted() && login.needs_auth(&locked));
        login.update_user(open.clone());
        assert!(login.is_unrestricted());
        login.update_user(locked.clone());
        assert!(!login.is_unrestricted());
        login.log_in(locked.clone(), 5);
        assert!(login.is_unrestricted());
        let alice = |changed_ms| User::new(b"alice", 1, false).changed_at(changed_ms);
        login.log_in(alice(1).into(), 5);
        assert!(!login.is_unrestricted() && login.name() == Some(b"alice"));
        let older =
            [1, 2, 5, 6].map(|changed_ms| login.logged_in_under_stale_rules(&alice(changed_ms)));
        assert_eq!(older, [false, true, false, false]);
        login.start_as_default_user(&locked, 5);
        assert!(!login.logged_in_under_stale_rules(&User::clone(&locked).changed_at(2)));
        let mut internal = Login::internal();
        internal.reset();
        assert!(internal.is_unrestricted() && internal.name().is_none());
    }
}
