//! Users, and what they may do: Redis' access control lists as plain data.
//!
//! A user is made by rules, as `ACL SETUSER` takes them ([`User::apply`]). Written out they are what
//! `ACL LIST` shows ([`User::rules`]), and that text is what the catalog replicates. Whoever reads it
//! gets the same user with tables that are cheap to ask: a bit for each command, and patterns made ready.
//!
//! Invariants
//! - Rules that were written read back to the same user.
//! - Of a password only its SHA-256 is kept, and no `Debug` shows that.
//! - What a name like `get` or `@read` stands for is the table's of commands to say ([`NameResolver`]): here a
//!   command is a number.
//! - What cannot be read allows nothing.
//!
//! Not done here: which keys and channels a request touches (`command`), who a connection is (`session`).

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

pub use command_set::{CommandSet, IDS_MAX};
pub use databases::without_databases;
pub use password::Password;
pub use pattern::Pattern;
pub use selector::{Permission, Selector};
pub use user::{User, is_name, join_selectors, without_clear_text};
pub use users::{DEFAULT, Users};

/// What a name behind `+` or `-` stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuleTarget {
    /// `get`, `config`, `config|get`, `@read`
    Commands(CommandSet),
    /// `select|0`: the command with this id where its first argument is what stands behind the bar.
    FirstArgument(u16),
}

/// Looks a name up, which is in lower case.
pub type NameResolver = fn(&str) -> Result<RuleTarget, RuleError>;

/// How rules are read.
#[derive(Clone, Copy)]
pub struct RuleOptions {
    pub names: NameResolver,
    /// A user that is new, or reset, may use every channel (`acl-pubsub-default`).
    pub all_channels: bool,
    /// What `names` does not know is kept, and allows nothing: another node may know it.
    pub keeps_unknown: bool,
}

/// What is wrong with a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuleError {
    UnknownName,
    Syntax,
    AfterAllKeys,
    AfterAllChannels,
    NoSuchPassword,
    InvalidHash,
    SubcommandFirstArg,
    DatabaseRestriction,
    /// The user's rules, written out, would not read back as the same user.
    Ambiguous,
}

impl fmt::Display for RuleError {
    /// In Redis' words.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RuleError::UnknownName => "Unknown command or category name in ACL",
            RuleError::Syntax => "Syntax error",
            RuleError::AfterAllKeys => {
                "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does \
                 not have any effect. Try 'resetkeys' to start with an empty list of patterns"
            }
            RuleError::AfterAllChannels => {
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
            RuleError::Ambiguous => {
                "The rules could not be saved and loaded again: a first argument cannot contain \
                 whitespace, a pattern in a selector cannot end with ')', and no key pattern can \
                 follow a '*' that allows both reading and writing"
            }
        })
    }
}
