//! Specs (command table entries) of the server commands. They have no handlers: the code in `node/` executes them.

use crate::command::spec::{Category, Flags, Group, Spec};

use super::connection::{
    ADMIN_FLAGS, COMPLEXITY_SEE_SUBCOMMANDS, FAST_FLAGS, HELP_FLAGS, HELP_SUMMARY,
    session_command_spec,
};

/// Builds the default spec for a command in Redis' `server` command group.
pub(in crate::command) const fn spec(
    id: u16,
    name: &'static str,
    arity: i32,
    flags: Flags,
    summary: &'static str,
) -> Spec {
    session_command_spec(id, name, arity, flags, Group::Server, summary)
}

/// The spec of a `HELP` subcommand.
pub(in crate::command) const fn help_spec(id: u16, name: &'static str) -> Spec {
    Spec {
        since: "5.0.0",
        ..spec(id, name, 2, HELP_FLAGS, HELP_SUMMARY)
    }
}

/// The ACL categories of commands that Redis puts in `@admin` and `@dangerous` although they lack the `admin` flag.
const ADMIN_DANGEROUS_CATEGORIES: Category = Category(Category::ADMIN.0 | Category::DANGEROUS.0);

/// Flags of a command that starts a checkpoint.
const SAVE_FLAGS: Flags = Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_ASYNC_LOADING);

pub(in crate::command) const SPECS: &[Spec] = &[
    Spec {
        since: "2.6.0",
        ..spec(
            440,
            "time",
            1,
            FAST_FLAGS,
            "Reads this node's clock as Unix seconds and microseconds.",
        )
    },
    Spec {
        category: Category::DANGEROUS,
        ..spec(
            441,
            "info",
            -1,
            HELP_FLAGS,
            "Reports this node's state and counters as text, by section.",
        )
    },
    Spec {
        since: "2.0.0",
        complexity: COMPLEXITY_SEE_SUBCOMMANDS,
        subcommands: CONFIG_SUBCOMMANDS,
        ..spec(
            442,
            "config",
            -2,
            Flags::NONE,
            "Groups the subcommands that read and change settings.",
        )
    },
    Spec {
        since: "2.8.13",
        complexity: "O(N) for N commands",
        category: Category::CONNECTION,
        subcommands: COMMAND_SUBCOMMANDS,
        ..spec(
            450,
            "command",
            -1,
            HELP_FLAGS,
            "Lists every command with its arity, flags and key positions.",
        )
    },
    Spec {
        group: Group::Generic,
        category: Category::CONNECTION,
        since: "3.0.0",
        ..spec(
            460,
            "wait",
            3,
            Flags::NONE,
            "Waits for this connection's writes to reach a number of replicas, and reports how many have them.",
        )
    },
    Spec {
        group: Group::Generic,
        category: Category::CONNECTION,
        since: "7.2.0",
        ..spec(
            461,
            "waitaof",
            4,
            Flags::NOSCRIPT,
            "Waits for this connection's writes to be fsynced locally and on a number of replicas.",
        )
    },
    spec(
        462,
        "shutdown",
        -1,
        ADMIN_FLAGS.or(Flags::NO_MULTI).or(Flags::ALLOW_BUSY),
        "Persists acknowledged writes and stops the node.",
    ),
    spec(
        585,
        "monitor",
        1,
        ADMIN_FLAGS,
        "Streams a line to this connection for each command that the node receives.",
    ),
    Spec {
        since: "5.0.0",
        ..spec(
            475,
            "lolwut",
            -1,
            Flags::READONLY.or(Flags::FAST),
            "Prints quorate's version and motto.",
        )
    },
    Spec {
        since: "2.8.12",
        category: ADMIN_DANGEROUS_CATEGORIES,
        ..spec(
            476,
            "role",
            1,
            FAST_FLAGS.or(Flags::NOSCRIPT),
            "Reports whether this node leads or follows, in Redis' replication terms.",
        )
    },
    Spec {
        complexity: "O(N) for N keys changed since the last checkpoint",
        ..spec(
            477,
            "save",
            1,
            SAVE_FLAGS.or(Flags::NO_MULTI),
            "Takes a checkpoint and waits for it.",
        )
    },
    spec(478, "bgsave", -1, SAVE_FLAGS, "Starts a checkpoint."),
    spec(
        479,
        "bgrewriteaof",
        1,
        SAVE_FLAGS,
        "Starts a checkpoint, after which the log is compacted.",
    ),
    Spec {
        category: ADMIN_DANGEROUS_CATEGORIES,
        ..spec(
            480,
            "lastsave",
            1,
            FAST_FLAGS,
            "Reports when the latest checkpoint was taken, in Unix seconds.",
        )
    },
];

const CONFIG_SUBCOMMANDS: &[Spec] = &[
    Spec {
        since: "2.0.0",
        complexity: "O(N) for N settings",
        ..spec(
            443,
            "config|get",
            -3,
            ADMIN_FLAGS,
            "Reads the settings whose names fit the given globs.",
        )
    },
    Spec {
        since: "2.0.0",
        complexity: "O(N) for N settings",
        ..spec(
            444,
            "config|set",
            -4,
            ADMIN_FLAGS,
            "Changes settings without a restart; cluster-wide ones are replicated.",
        )
    },
    Spec {
        since: "2.0.0",
        ..spec(
            445,
            "config|resetstat",
            2,
            ADMIN_FLAGS,
            "Zeroes the counters that INFO reports on this node.",
        )
    },
    Spec {
        since: "2.8.0",
        ..spec(
            446,
            "config|rewrite",
            2,
            ADMIN_FLAGS,
            "Updates this node's config file with its current settings.",
        )
    },
    help_spec(447, "config|help"),
];

/// A subcommand of `COMMAND`.
const fn command_subcommand(
    id: u16,
    name: &'static str,
    arity: i32,
    summary: &'static str,
) -> Spec {
    Spec {
        since: "2.8.13",
        category: Category::CONNECTION,
        complexity: "O(N) for N commands",
        ..spec(id, name, arity, HELP_FLAGS, summary)
    }
}

const COMMAND_SUBCOMMANDS: &[Spec] = &[
    Spec {
        complexity: "O(1)",
        ..command_subcommand(
            451,
            "command|count",
            2,
            "Reports how many commands the server knows.",
        )
    },
    Spec {
        since: "7.0.0",
        ..command_subcommand(
            452,
            "command|docs",
            -2,
            "Shows the summary, complexity and arguments of commands.",
        )
    },
    command_subcommand(
        453,
        "command|info",
        -2,
        "Shows the arity, flags and key positions of commands.",
    ),
    Spec {
        since: "7.0.0",
        complexity: "O(N) for N commands",
        ..command_subcommand(
            454,
            "command|list",
            -2,
            "Names the known commands, optionally filtered.",
        )
    },
    Spec {
        complexity: "O(N) for N arguments",
        ..command_subcommand(
            455,
            "command|getkeys",
            -3,
            "Shows which arguments of a given command line are keys.",
        )
    },
    Spec {
        since: "7.0.0",
        complexity: "O(N) for N arguments",
        ..command_subcommand(
            456,
            "command|getkeysandflags",
            -3,
            "Shows which arguments of a given command line are keys, and how each is used.",
        )
    },
    Spec {
        category: Category::CONNECTION,
        ..help_spec(457, "command|help")
    },
];
