//! Specs (command table entries) of the connection commands. They have no handlers, because they do not touch keys: the
//! code in `node/` executes them against the connection's state.

use crate::catalog::version;
use crate::command::spec::{Category, Flags, Group, Keys, Route, Spec};

/// Builds the default spec for a keyless command that runs on the core that serves the client's connection
/// ([`Route::Session`]), not on a shard.
pub(in crate::command) const fn session_command_spec(
    id: u16,
    name: &'static str,
    arity: i32,
    flags: Flags,
    group: Group,
    summary: &'static str,
) -> Spec {
    Spec {
        keys: Keys::None,
        route: Route::Session,
        summary,
        ..Spec::for_single_key(group, id, name, arity, flags)
    }
}

const fn spec(
    id: u16,
    name: &'static str,
    arity: i32,
    flags: Flags,
    summary: &'static str,
) -> Spec {
    session_command_spec(id, name, arity, flags, Group::Connection, summary)
}

/// Flags of a fast command that is also allowed while the server is loading or its data is stale.
pub(in crate::command) const FAST_FLAGS: Flags = Flags::LOADING.or(Flags::STALE).or(Flags::FAST);
/// Flags of a subcommand that reads or changes connection state.
pub(in crate::command) const SESSION_FLAGS: Flags =
    Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE);
/// Flags of an administrative subcommand.
pub(in crate::command) const ADMIN_FLAGS: Flags = SESSION_FLAGS.or(Flags::ADMIN);
/// Flags of a `HELP` subcommand.
pub(in crate::command) const HELP_FLAGS: Flags = Flags::LOADING.or(Flags::STALE);

/// Flags of a command that is allowed before the client has authenticated.
const PRE_AUTH_FLAGS: Flags = FAST_FLAGS
    .or(Flags::NOSCRIPT)
    .or(Flags::NO_AUTH)
    .or(Flags::ALLOW_BUSY);

pub(in crate::command) const HELP_SUMMARY: &str = "Lists the subcommands and their usage.";
pub(in crate::command) const COMPLEXITY_SEE_SUBCOMMANDS: &str = "See each subcommand";

pub(in crate::command) const SPECS: &[Spec] = &[
    spec(
        400,
        "ping",
        -1,
        Flags::FAST,
        "Replies with PONG, or with its argument.",
    ),
    spec(401, "echo", 2, FAST_FLAGS, "Replies with its argument."),
    Spec {
        since: "6.0.0",
        ..spec(
            402,
            "hello",
            -1,
            PRE_AUTH_FLAGS,
            "Chooses the RESP version, optionally logs in, and describes the server.",
        )
    },
    spec(
        403,
        "select",
        2,
        FAST_FLAGS,
        "Directs this connection's commands to another database.",
    ),
    spec(
        404,
        "quit",
        -1,
        PRE_AUTH_FLAGS,
        "Replies with OK, then disconnects.",
    ),
    Spec {
        since: "6.2.0",
        ..spec(
            405,
            "reset",
            1,
            PRE_AUTH_FLAGS,
            "Puts this connection back into its initial state.",
        )
    },
    Spec {
        complexity: "O(N) for N passwords of the user",
        ..spec(
            406,
            "auth",
            -2,
            PRE_AUTH_FLAGS,
            "Logs in with a password, as the named or the default user.",
        )
    },
    Spec {
        since: "2.4.0",
        complexity: COMPLEXITY_SEE_SUBCOMMANDS,
        subcommands: CLIENT_SUBCOMMANDS,
        ..spec(
            407,
            "client",
            -2,
            Flags::NONE,
            "Groups the subcommands that inspect and configure connections.",
        )
    },
    Spec {
        group: Group::Cluster,
        category: Category::CONNECTION,
        since: "3.0.0",
        ..spec(
            430,
            "readonly",
            1,
            FAST_FLAGS,
            "Lets a follower serve this connection's reads, at readonly-consistency.",
        )
    },
    Spec {
        group: Group::Cluster,
        category: Category::CONNECTION,
        since: "3.0.0",
        ..spec(
            431,
            "readwrite",
            1,
            FAST_FLAGS,
            "Restores the server's default read consistency for this connection.",
        )
    },
];

const CLIENT_SUBCOMMANDS: &[Spec] = &[
    Spec {
        since: "5.0.0",
        ..spec(
            408,
            "client|id",
            2,
            SESSION_FLAGS,
            "Reports the number that identifies this connection in the cluster.",
        )
    },
    Spec {
        since: "6.2.0",
        ..spec(
            409,
            "client|info",
            2,
            SESSION_FLAGS,
            "Returns this connection's line of CLIENT LIST.",
        )
    },
    Spec {
        since: "2.4.0",
        complexity: "O(N) for N clients",
        ..spec(
            410,
            "client|list",
            -2,
            ADMIN_FLAGS,
            "Describes the clients of all nodes, one per line.",
        )
    },
    Spec {
        since: "2.4.0",
        complexity: "O(N) for N clients",
        ..spec(
            411,
            "client|kill",
            -3,
            ADMIN_FLAGS,
            "Disconnects the clients of all nodes that match an address or filters.",
        )
    },
    Spec {
        since: "2.6.9",
        ..spec(
            412,
            "client|setname",
            3,
            SESSION_FLAGS,
            "Labels this connection for CLIENT LIST.",
        )
    },
    Spec {
        since: "2.6.9",
        ..spec(
            413,
            "client|getname",
            2,
            SESSION_FLAGS,
            "Reads the label given by CLIENT SETNAME.",
        )
    },
    Spec {
        since: "7.2.0",
        ..spec(
            414,
            "client|setinfo",
            4,
            SESSION_FLAGS,
            "Records the client library's name or version.",
        )
    },
    Spec {
        since: "7.0.0",
        ..spec(
            415,
            "client|no-evict",
            3,
            ADMIN_FLAGS,
            "Exempts the connection from maxmemory-clients.",
        )
    },
    Spec {
        since: "7.2.0",
        ..spec(
            416,
            "client|no-touch",
            3,
            SESSION_FLAGS,
            "Keeps the connection's reads from updating the LRU and LFU clocks of keys.",
        )
    },
    Spec {
        since: "3.2.0",
        ..spec(
            417,
            "client|reply",
            3,
            SESSION_FLAGS,
            "Turns this connection's replies on or off, or skips the next one.",
        )
    },
    Spec {
        since: "3.0.0",
        ..spec(
            418,
            "client|pause",
            -3,
            ADMIN_FLAGS,
            "Holds back all commands, or only writes, on all nodes for a given time.",
        )
    },
    Spec {
        since: "6.2.0",
        complexity: "O(N) for N paused clients",
        ..spec(
            419,
            "client|unpause",
            2,
            ADMIN_FLAGS,
            "Ends a CLIENT PAUSE early.",
        )
    },
    Spec {
        since: "5.0.0",
        complexity: "O(log N) for N clients",
        ..spec(
            420,
            "client|unblock",
            -3,
            ADMIN_FLAGS,
            "Ends another client's blocking wait, as a timeout or with an error.",
        )
    },
    Spec {
        since: "5.0.0",
        ..spec(421, "client|help", 2, HELP_FLAGS, HELP_SUMMARY)
    },
    Spec {
        since: "6.0.0",
        complexity: "O(1) without prefixes",
        ..spec(
            424,
            "client|tracking",
            -3,
            SESSION_FLAGS,
            "Turns invalidation messages for a client's cache on or off.",
        )
    },
    Spec {
        since: "6.0.0",
        ..spec(
            425,
            "client|caching",
            3,
            SESSION_FLAGS,
            "Opts the next command in to or out of key tracking.",
        )
    },
    Spec {
        since: "6.0.0",
        ..spec(
            426,
            "client|getredir",
            2,
            SESSION_FLAGS,
            "Identifies the client that receives this connection's invalidation messages.",
        )
    },
    Spec {
        since: "6.2.0",
        ..spec(
            427,
            "client|trackinginfo",
            2,
            SESSION_FLAGS,
            "Shows this connection's tracking flags, redirect target and prefixes.",
        )
    },
    spec(
        422,
        "client|consistency",
        -2,
        SESSION_FLAGS,
        "Returns or sets the consistency of the connection's reads.",
    ),
    spec(
        423,
        "client|durability",
        -2,
        SESSION_FLAGS,
        "Returns or sets the durability of the connection's writes.",
    ),
    Spec {
        version: version::THIRD,
        ..spec(
            439,
            "client|maint_notifications",
            -3,
            SESSION_FLAGS,
            "Asks for a MOVING push with another address before this node stops.",
        )
    },
    Spec {
        since: "8.0.0",
        version: version::FOURTH,
        ..spec(
            438,
            "client|capa",
            -3,
            SESSION_FLAGS.or(Flags::ALLOW_BUSY),
            "Announces what the client can handle, such as REDIRECT errors.",
        )
    },
];
