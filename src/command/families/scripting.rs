//! Specs of the script and function commands.

use crate::command::spec::{Category, Combine, Flags, Group, Keys, Route, Spec};

use super::connection::{CONTAINER, HELP, HELP_SUMMARY, session};
use super::script::{functions, scripts};

/// Id of the mutation that caches a script sent with `EVAL_RO`.
pub const CACHE_SCRIPT: u16 = 630;

/// Id of `EVAL_RO`, the only read command that carries a script body.
pub(in crate::command) const EVAL_RO: u16 = 601;

const EVAL_FLAGS: Flags = Flags::NOSCRIPT
    .or(Flags::STALE)
    .or(Flags::SKIP_MONITOR)
    .or(Flags::NO_MANDATORY_KEYS)
    .or(Flags::MOVABLE_KEYS);

const RUN_COMPLEXITY: &str = "Depends on the script that is executed.";

const fn spec(
    id: u16,
    name: &'static str,
    arity: i32,
    flags: Flags,
    summary: &'static str,
) -> Spec {
    Spec {
        keys: Keys::None,
        since: "2.6.0",
        summary,
        ..Spec::on_key(Group::Scripting, id, name, arity, flags)
    }
}

/// The spec of a command that runs a script. It has no handler: the runner executes it.
const fn eval_spec(id: u16, name: &'static str, flags: Flags, summary: &'static str) -> Spec {
    Spec {
        keys: Keys::Counted { at: 2, first: 0 },
        route: match flags.has(Flags::READONLY) {
            true => Route::Read,
            false => Route::Write,
        },
        complexity: RUN_COMPLEXITY,
        ..spec(id, name, -3, flags, summary)
    }
}

/// A subcommand that changes the catalog.
const fn catalog_spec(
    id: u16,
    name: &'static str,
    arity: i32,
    flags: Flags,
    summary: &'static str,
) -> Spec {
    Spec {
        route: Route::WriteAll(Combine::Catalog),
        ..spec(id, name, arity, flags.or(Flags::NOSCRIPT), summary)
    }
}

/// A subcommand that runs on the connection's core.
const fn session_spec(
    id: u16,
    name: &'static str,
    arity: i32,
    flags: Flags,
    summary: &'static str,
) -> Spec {
    Spec {
        since: "2.6.0",
        ..session(id, name, arity, flags, Group::Scripting, summary)
    }
}

pub(in crate::command) const SPECS: &[Spec] = &[
    eval_spec(
        600,
        "eval",
        EVAL_FLAGS,
        "Executes a server-side Lua script.",
    ),
    Spec {
        since: "7.0.0",
        ..eval_spec(
            EVAL_RO,
            "eval_ro",
            EVAL_FLAGS.or(Flags::READONLY),
            "Executes a read-only server-side Lua script.",
        )
    },
    eval_spec(
        602,
        "evalsha",
        EVAL_FLAGS,
        "Executes a server-side Lua script by SHA1 digest.",
    ),
    Spec {
        since: "7.0.0",
        ..eval_spec(
            603,
            "evalsha_ro",
            EVAL_FLAGS.or(Flags::READONLY),
            "Executes a read-only server-side Lua script by SHA1 digest.",
        )
    },
    Spec {
        since: "7.0.0",
        ..eval_spec(604, "fcall", EVAL_FLAGS, "Invokes a function.")
    },
    Spec {
        since: "7.0.0",
        ..eval_spec(
            605,
            "fcall_ro",
            EVAL_FLAGS.or(Flags::READONLY),
            "Invokes a read-only function.",
        )
    },
    Spec {
        handler: Some(scripts::cache_evaluated),
        ..catalog_spec(
            CACHE_SCRIPT,
            "__script",
            2,
            Flags::NONE,
            "Keeps a script that a read has brought. Internal.",
        )
    },
    Spec {
        complexity: CONTAINER,
        subcommands: SCRIPT,
        ..session_spec(
            610,
            "script",
            -2,
            Flags::NONE,
            "A container for Lua scripts management commands.",
        )
    },
    Spec {
        since: "7.0.0",
        complexity: CONTAINER,
        subcommands: FUNCTION,
        ..session_spec(
            620,
            "function",
            -2,
            Flags::NONE,
            "A container for function commands.",
        )
    },
];

const SCRIPT: &[Spec] = &[
    Spec {
        since: "3.2.0",
        ..session_spec(
            611,
            "script|debug",
            3,
            Flags::NOSCRIPT,
            "Sets the debug mode of server-side Lua scripts.",
        )
    },
    Spec {
        handler: Some(scripts::exists),
        complexity: "O(N) with N being the number of scripts to check (so checking a single script is an O(1) operation).",
        ..spec(
            612,
            "script|exists",
            -3,
            Flags::NOSCRIPT,
            "Determines whether server-side Lua scripts exist in the script cache.",
        )
    },
    Spec {
        handler: Some(scripts::flush),
        complexity: "O(N) with N being the number of scripts in cache",
        ..catalog_spec(
            613,
            "script|flush",
            -2,
            Flags::NONE,
            "Removes all server-side Lua scripts from the script cache.",
        )
    },
    Spec {
        since: "5.0.0",
        ..session_spec(614, "script|help", 2, HELP, HELP_SUMMARY)
    },
    session_spec(
        615,
        "script|kill",
        2,
        Flags::NOSCRIPT.or(Flags::ALLOW_BUSY),
        "Terminates a server-side Lua script during execution.",
    ),
    Spec {
        handler: Some(scripts::load),
        complexity: "O(N) with N being the length in bytes of the script body.",
        ..catalog_spec(
            616,
            "script|load",
            3,
            Flags::STALE,
            "Loads a server-side Lua script to the script cache.",
        )
    },
];

const FUNCTION: &[Spec] = &[
    Spec {
        handler: Some(functions::delete),
        ..function(catalog_spec(
            621,
            "function|delete",
            3,
            Flags::WRITE,
            "Deletes a library and its functions.",
        ))
    },
    Spec {
        handler: Some(functions::dump),
        complexity: "O(N) where N is the number of functions",
        ..function(spec(
            622,
            "function|dump",
            2,
            Flags::NOSCRIPT,
            "Dumps all libraries into a serialized binary payload.",
        ))
    },
    Spec {
        handler: Some(functions::flush),
        complexity: "O(N) where N is the number of functions deleted",
        ..function(catalog_spec(
            623,
            "function|flush",
            -2,
            Flags::WRITE,
            "Deletes all libraries and functions.",
        ))
    },
    function(session_spec(624, "function|help", 2, HELP, HELP_SUMMARY)),
    function(session_spec(
        625,
        "function|kill",
        2,
        Flags::NOSCRIPT.or(Flags::ALLOW_BUSY),
        "Terminates a function during execution.",
    )),
    Spec {
        handler: Some(functions::list),
        complexity: "O(N) where N is the number of functions",
        ..function(spec(
            626,
            "function|list",
            -2,
            Flags::NOSCRIPT,
            "Returns information about all libraries.",
        ))
    },
    Spec {
        handler: Some(functions::load),
        complexity: "O(1) (considering compilation time is redundant)",
        ..function(catalog_spec(
            627,
            "function|load",
            -3,
            Flags::WRITE.or(Flags::DENYOOM),
            "Creates a library.",
        ))
    },
    Spec {
        handler: Some(functions::restore),
        complexity: "O(N) where N is the number of functions on the payload",
        ..function(catalog_spec(
            628,
            "function|restore",
            -3,
            Flags::WRITE.or(Flags::DENYOOM),
            "Restores all libraries from a payload.",
        ))
    },
    Spec {
        handler: Some(functions::stats),
        ..function(spec(
            629,
            "function|stats",
            2,
            Flags::NOSCRIPT.or(Flags::ALLOW_BUSY),
            "Returns information about a function during execution.",
        ))
    },
];

const fn function(spec: Spec) -> Spec {
    Spec {
        since: "7.0.0",
        category: Category::NONE,
        ..spec
    }
}
