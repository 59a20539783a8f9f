//! The specs of `ACL`. A user change reaches the catalog and takes effect in these steps:
//!
//! ```text
//! ACL SETUSER   parsed on the connection's core (`node/request/acl.rs`), which writes `__setuser`
//! __setuser     run by every shard in log order (`user_change.rs`); updates the catalog
//! a request     `permission.rs` checks it against its user's rules
//! ```
//!
//! The rules are implemented in `crate::data::acl`.

use crate::command::spec::{Flags, Spec};

use super::connection::{ADMIN, CONTAINER, PLAIN};
use super::server::{help, spec};

const fn sub(id: u16, name: &'static str, arity: i32, flags: Flags, summary: &'static str) -> Spec {
    Spec {
        since: "6.0.0",
        ..spec(id, name, arity, flags, summary)
    }
}

pub(in crate::command) const SPECS: &[Spec] = &[Spec {
    since: "6.0.0",
    complexity: CONTAINER,
    subcommands: ACL,
    ..spec(
        700,
        "acl",
        -2,
        Flags::NONE,
        "A container for Access List Control commands.",
    )
}];

const PER_USER: &str = "O(N). Where N is the number of configured users.";

const ACL: &[Spec] = &[
    Spec {
        complexity: "O(1) since the categories and commands are a fixed set.",
        ..sub(
            701,
            "acl|cat",
            -2,
            PLAIN,
            "Lists the ACL categories, or the commands inside a category.",
        )
    },
    Spec {
        complexity: "O(1) amortized time considering the typical user.",
        ..sub(
            702,
            "acl|deluser",
            -3,
            ADMIN,
            "Deletes ACL users, and terminates their connections.",
        )
    },
    Spec {
        since: "7.0.0",
        complexity: "O(1).",
        ..sub(
            703,
            "acl|dryrun",
            -4,
            ADMIN,
            "Simulates the execution of a command by a user, without executing the command.",
        )
    },
    sub(
        704,
        "acl|genpass",
        -2,
        PLAIN,
        "Generates a pseudorandom, secure password that can be used to identify ACL users.",
    ),
    Spec {
        complexity: "O(N). Where N is the number of password, command and pattern rules that the user has.",
        ..sub(
            705,
            "acl|getuser",
            3,
            ADMIN,
            "Lists the ACL rules of a user.",
        )
    },
    Spec {
        since: "6.0.0",
        ..help(706, "acl|help")
    },
    Spec {
        complexity: PER_USER,
        ..sub(
            707,
            "acl|list",
            2,
            ADMIN,
            "Dumps the effective rules in ACL file format.",
        )
    },
    Spec {
        complexity: PER_USER,
        ..sub(
            708,
            "acl|load",
            2,
            ADMIN,
            "Replaces the users of the cluster by those of the configured ACL file.",
        )
    },
    Spec {
        complexity: "O(N) with N being the number of entries shown.",
        ..sub(
            709,
            "acl|log",
            -2,
            ADMIN,
            "Lists recent security events generated due to ACL rules.",
        )
    },
    Spec {
        complexity: PER_USER,
        ..sub(
            710,
            "acl|save",
            2,
            ADMIN,
            "Saves the effective ACL rules in the configured ACL file.",
        )
    },
    Spec {
        complexity: "O(N). Where N is the number of rules provided.",
        ..sub(
            711,
            "acl|setuser",
            -3,
            ADMIN,
            "Creates and modifies an ACL user and its rules.",
        )
    },
    Spec {
        complexity: PER_USER,
        ..sub(712, "acl|users", 2, ADMIN, "Lists all ACL users.")
    },
    sub(
        713,
        "acl|whoami",
        2,
        PLAIN,
        "Returns the authenticated username of the current connection.",
    ),
];
