//! The command table entries of `ACL`. A change to a user reaches the catalog (the replicated state other than keys)
//! and takes effect in these steps:
//!
//! ```text
//! ACL SETUSER   is parsed on the connection's core (`node/request/acl.rs`), which proposes `__setuser` to Raft
//! __setuser     is an internal command that every shard runs in log order (`user_change.rs`) to update the catalog
//! each request  is then checked against its user's new rules (`permission.rs`)
//! ```
//!
//! The rules are implemented in `crate::data::acl`.

use crate::command::spec::{Flags, Spec};

use super::connection::{ADMIN_FLAGS, COMPLEXITY_SEE_SUBCOMMANDS, SESSION_FLAGS};
use super::server::{help_spec, spec};

const fn subcommand(
    id: u16,
    name: &'static str,
    arity: i32,
    flags: Flags,
    summary: &'static str,
) -> Spec {
    Spec {
        since: "6.0.0",
        ..spec(id, name, arity, flags, summary)
    }
}

pub(in crate::command) const SPECS: &[Spec] = &[Spec {
    since: "6.0.0",
    complexity: COMPLEXITY_SEE_SUBCOMMANDS,
    subcommands: ACL_SUBCOMMANDS,
    ..spec(
        700,
        "acl",
        -2,
        Flags::NONE,
        "Groups the subcommands that manage users and permissions.",
    )
}];

const COMPLEXITY_LINEAR_IN_USERS: &str = "O(N) for N users";

const ACL_SUBCOMMANDS: &[Spec] = &[
    Spec {
        complexity: "O(N) for N commands",
        ..subcommand(
            701,
            "acl|cat",
            -2,
            SESSION_FLAGS,
            "Names the commands of a permission category, or all categories if none is given.",
        )
    },
    Spec {
        complexity: "O(N) for N users",
        ..subcommand(
            702,
            "acl|deluser",
            -3,
            ADMIN_FLAGS,
            "Removes users from the cluster; clients logged in as them are disconnected.",
        )
    },
    Spec {
        since: "7.0.0",
        complexity: "O(N) for N arguments",
        ..subcommand(
            703,
            "acl|dryrun",
            -4,
            ADMIN_FLAGS,
            "Checks whether a user's rules would allow a given command.",
        )
    },
    subcommand(
        704,
        "acl|genpass",
        -2,
        SESSION_FLAGS,
        "Returns random hex digits for use as a password.",
    ),
    Spec {
        complexity: "O(N) for N rules of the user",
        ..subcommand(
            705,
            "acl|getuser",
            3,
            ADMIN_FLAGS,
            "Describes one user: flags, password hashes and permissions.",
        )
    },
    Spec {
        since: "6.0.0",
        ..help_spec(706, "acl|help")
    },
    Spec {
        complexity: COMPLEXITY_LINEAR_IN_USERS,
        ..subcommand(
            707,
            "acl|list",
            2,
            ADMIN_FLAGS,
            "Returns one line of rules per user, as an ACL file would hold it.",
        )
    },
    Spec {
        complexity: COMPLEXITY_LINEAR_IN_USERS,
        ..subcommand(
            708,
            "acl|load",
            2,
            ADMIN_FLAGS,
            "Reads this node's ACL file and replaces the cluster's users with it.",
        )
    },
    Spec {
        complexity: "O(N) for N entries returned",
        ..subcommand(
            709,
            "acl|log",
            -2,
            ADMIN_FLAGS,
            "Shows or clears this node's record of denied commands and failed logins.",
        )
    },
    Spec {
        complexity: COMPLEXITY_LINEAR_IN_USERS,
        ..subcommand(
            710,
            "acl|save",
            2,
            ADMIN_FLAGS,
            "Writes the cluster's users to this node's ACL file.",
        )
    },
    Spec {
        complexity: "O(N) for N rules",
        ..subcommand(
            711,
            "acl|setuser",
            -3,
            ADMIN_FLAGS,
            "Applies rules to a new or existing user, cluster-wide.",
        )
    },
    Spec {
        complexity: COMPLEXITY_LINEAR_IN_USERS,
        ..subcommand(712, "acl|users", 2, ADMIN_FLAGS, "Returns every user name.")
    },
    subcommand(
        713,
        "acl|whoami",
        2,
        SESSION_FLAGS,
        "Names the user that this connection acts as.",
    ),
];
