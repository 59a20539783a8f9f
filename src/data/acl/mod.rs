//! Redis' access control lists as plain data: users and their permissions.
//!
//! A user is built from `ACL SETUSER` rules ([`User::apply`]). Its serialized rules ([`User::rules`]) are what
//! `ACL LIST` shows and what is stored in the catalog (the replicated state other than keys). Parsing that text gives
//! the same user, in a form that is fast to check: a bitset of commands, and compiled patterns.
//!
//! Invariants
//! - Serialized rules parse back to the same user.
//! - Only the SHA-256 of a password is stored, and `Debug` never prints it.
//! - Commands are numeric ids here. The command table resolves names such as `get` or `@read` ([`NameResolver`]).
//! - A stored user whose rules cannot be parsed gets no permissions.
//!
//! The `command` module finds a request's keys and channels, and `command::session` holds a connection's login state.

mod command_set;
mod databases;
mod password;
mod pattern;
mod selector;
#[cfg(test)]
mod tests;
mod user;
mod users;

use std::fmt;

pub use command_set::{COMMAND_IDS_MAX, CommandSet};
pub use databases::strip_database_rules;
pub use password::Password;
pub use pattern::Pattern;
pub use selector::{Permission, Selector};
pub use user::{User, hash_password_rule, is_valid_user_name, join_selectors};
pub use users::{DEFAULT_USER_NAME, Users};

/// The commands that a name after `+` or `-` refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuleTarget {
    /// A command, container command, subcommand or category, such as `get`, `config`, `config|get` or `@read`.
    Commands(CommandSet),
    /// A name such as `select|0`: the command with this id, but only if its first argument equals the text after the
    /// `|`.
    FirstArgument(u16),
}

/// Resolves a lower-case command or category name.
pub type NameResolver = fn(&str) -> Result<RuleTarget, RuleError>;

/// Options for parsing rules.
#[derive(Clone, Copy)]
pub struct RuleOptions {
    pub name_resolver: NameResolver,
    /// A new or reset user may use every channel (`acl-pubsub-default`).
    pub all_channels: bool,
    /// Whether to keep rules that name an unknown command or category, instead of rejecting them. Such a rule has no
    /// effect on this node, but another node may know the name.
    pub keeps_unknown_names: bool,
}

/// The reason that a rule is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuleError {
    UnknownName,
    Syntax,
    PatternAfterAllKeys,
    PatternAfterAllChannels,
    NoSuchPassword,
    InvalidHash,
    SubcommandFirstArg,
    DatabaseRestriction,
    /// The user's serialized rules would not parse back to the same user.
    DoesNotRoundTrip,
}

impl fmt::Display for RuleError {
    /// Uses Redis' messages where it has them.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RuleError::UnknownName => "Unknown command or category name in ACL",
            RuleError::Syntax => "Syntax error",
            RuleError::PatternAfterAllKeys => {
                "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does \
                 not have any effect. Try 'resetkeys' to start with an empty list of patterns"
            }
            RuleError::PatternAfterAllChannels => {
                "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and \
                 does not have any effect. Try 'resetchannels' to start with an empty list of channels"
            }
            RuleError::NoSuchPassword => {
                "The password you are trying to remove from the user does not exist"
            }
            RuleError::InvalidHash => {
                "The password hash must be exactly 64 characters and contain only lowercase \
                 hexadecimal characters"
            }
            RuleError::SubcommandFirstArg => "Allowing first-arg of a subcommand is not supported",
            RuleError::DatabaseRestriction => {
                "Restricting a user to some databases is not supported; use key patterns"
            }
            RuleError::DoesNotRoundTrip => {
                "The rules could not be saved and loaded again: a first argument cannot contain \
                 whitespace, a pattern in a selector cannot end with ')', and no key pattern can \
                 follow a '*' that allows both reading and writing"
            }
        })
    }
}
