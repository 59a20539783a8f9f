//! The ACL users in the catalog (the replicated state other than keys): one row per user name. [`User::row`] defines
//! the row format.

use std::sync::Arc;

use crate::data::acl::{RuleOptions, User, Users};

use super::{Catalog, CatalogChange, Row, Table};

impl Catalog {
    /// Returns the users, parsed with `options`, which must be the same every time. O(users) after a user has changed,
    /// otherwise O(1).
    pub fn users(&self, options: &RuleOptions) -> &Arc<Users> {
        self.users.get_or_init(|| {
            let rows = self.rows.get(&Table::Users).into_iter().flatten();
            let rows = rows.map(|(name, row)| (&**name, row));
            Users::of(rows, self.previous_users.as_deref(), options).into()
        })
    }
}

impl CatalogChange {
    /// Adds or replaces a user.
    pub fn put_user(&mut self, user: &User) {
        let row = Row::put(Table::Users, user.name(), user.row());
        self.rows.push(row);
    }

    /// Removes a user. Removing the default user resets it to its initial state instead.
    pub fn remove_user(&mut self, name: &[u8]) {
        self.rows.push(Row::remove(Table::Users, name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::acl::{CommandSet, DEFAULT_USER_NAME, RuleTarget};

    const OPTIONS: RuleOptions = RuleOptions {
        name_resolver: |_| Ok(RuleTarget::Commands(CommandSet::NONE)),
        all_channels: false,
        keeps_unknown_names: true,
    };

    #[test]
    fn users_round_trip_and_unrelated_changes_keep_them_cached() {
        let mut catalog = Catalog::default();
        assert!(catalog.users(&OPTIONS).default_user().is_open());
        let mut user = User::new(b"alice", 3, false);
        user.apply(b">s3cret", &OPTIONS).unwrap();
        let mut change = CatalogChange::default();
        change.put_user(&user);
        catalog.apply_change(change).unwrap();
        let users = catalog.users(&OPTIONS).clone();
        assert_eq!(users.get(b"alice").unwrap().rules(), user.rules());
        let again = Catalog::from_bytes(catalog.as_bytes()).unwrap();
        assert_eq!(again, catalog);
        assert_eq!(
            again
                .users(&OPTIONS)
                .get(b"alice")
                .unwrap()
                .created_version(),
            3
        );
        let settings =
            CatalogChange::from_settings(&[("set-max-intset-entries".into(), "7".into())]);
        catalog.apply_change(settings).unwrap();
        assert!(Arc::ptr_eq(catalog.users(&OPTIONS), &users));
        let mut change = CatalogChange::default();
        change.remove_user(b"alice");
        catalog.apply_change(change).unwrap();
        assert!(catalog.users(&OPTIONS).get(b"alice").is_none());
        assert!(catalog.users(&OPTIONS).get(DEFAULT_USER_NAME).is_some());
    }
}
