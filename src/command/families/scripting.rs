//! Specs (command table entries) of the script and function commands.

use crate::command::spec::{Category, Combine, Flags, Group, Keys, Route, Spec};

use super::connection::{
    COMPLEXITY_SEE_SUBCOMMANDS, HELP_FLAGS, HELP_SUMMARY, session_command_spec,
};
use super::script::{functions, scripts};

/// Id of the internal command `__script`, which caches a script sent with `EVAL_RO` through the Raft log.
pub const CACHE_SCRIPT_ID: u16 = 630;

/// Id of `EVAL_RO`, the only read command that carries a script body.
pub(in crate::command) const EVAL_RO_ID: u16 = 601;

const EVAL_FLAGS: Flags = Flags::NOSCRIPT
    .or(Flags::STALE)
    .or(Flags::SKIP_MONITOR)
    .or(Flags::NO_MANDATORY_KEYS)
    .or(Flags::MOVABLE_KEYS);

const EVAL_COMPLEXITY: &str = "That of the Lua code";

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
        ..Spec::for_single_key(Group::Scripting, id, name, arity, flags)
    }
}

/// The spec of a command that runs a script. It has no handler: `command/runner.rs` executes it.
const fn eval_spec(id: u16, name: &'static str, flags: Flags, summary: &'static str) -> Spec {
    Spec {
        keys: Keys::Counted {
            numkeys_index: 2,
            destination_index: 0,
        },
        route: match flags.has(Flags::READONLY) {
            true => Route::Read,
            false => Route::Write,
        },
        complexity: EVAL_COMPLEXITY,
        ..spec(id, name, -3, flags, summary)
    }
}

/// The spec of a command that changes the catalog: the replicated state other than keys, which includes scripts and
/// function libraries.
const fn catalog_write_spec(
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

/// The spec of a command that runs on the core that serves the client's connection, not on a shard.
const fn scripting_session_spec(
    id: u16,
    name: &'static str,
    arity: i32,
    flags: Flags,
    summary: &'static str,
) -> Spec {
    Spec {
        since: "2.6.0",
        ..session_command_spec(id, name, arity, flags, Group::Scripting, summary)
    }
}

pub(in crate::command) const SPECS: &[Spec] = &[
    eval_spec(
        600,
        "eval",
        EVAL_FLAGS,
        "Runs the given Lua source atomically, with keys and arguments.",
    ),
    Spec {
        since: "7.0.0",
        ..eval_spec(
            EVAL_RO_ID,
            "eval_ro",
            EVAL_FLAGS.or(Flags::READONLY),
            "Works like EVAL, but the script may not write.",
        )
    },
    eval_spec(
        602,
        "evalsha",
        EVAL_FLAGS,
        "Works like EVAL, for a cached script named by its SHA-1.",
    ),
    Spec {
        since: "7.0.0",
        ..eval_spec(
            603,
            "evalsha_ro",
            EVAL_FLAGS.or(Flags::READONLY),
            "Works like EVALSHA, but the script may not write.",
        )
    },
    Spec {
        since: "7.0.0",
        ..eval_spec(
            604,
            "fcall",
            EVAL_FLAGS,
            "Runs a Lua function from a loaded library, with keys and arguments.",
        )
    },
    Spec {
        since: "7.0.0",
        ..eval_spec(
            605,
            "fcall_ro",
            EVAL_FLAGS.or(Flags::READONLY),
            "Works like FCALL, for functions flagged no-writes.",
        )
    },
    Spec {
        handler: Some(scripts::cache_eval_ro_script),
        ..catalog_write_spec(
            CACHE_SCRIPT_ID,
            "__script",
            2,
            Flags::NONE,
            "Caches a script sent with EVAL_RO. Internal.",
        )
    },
    Spec {
        complexity: COMPLEXITY_SEE_SUBCOMMANDS,
        subcommands: SCRIPT_SUBCOMMANDS,
        ..scripting_session_spec(
            610,
            "script",
            -2,
            Flags::NONE,
            "Groups the subcommands for the replicated script cache.",
        )
    },
    Spec {
        since: "7.0.0",
        complexity: COMPLEXITY_SEE_SUBCOMMANDS,
        subcommands: FUNCTION_SUBCOMMANDS,
        ..scripting_session_spec(
            620,
            "function",
            -2,
            Flags::NONE,
            "Groups the subcommands that manage Lua libraries.",
        )
    },
];

const SCRIPT_SUBCOMMANDS: &[Spec] = &[
    Spec {
        since: "3.2.0",
        ..scripting_session_spec(
            611,
            "script|debug",
            3,
            Flags::NOSCRIPT,
            "Accepts only NO, because quorate has no script debugger.",
        )
    },
    Spec {
        handler: Some(scripts::exists),
        complexity: "O(N) for N digests",
        ..spec(
            612,
            "script|exists",
            -3,
            Flags::NOSCRIPT,
            "Reports for each SHA-1 whether its script is cached.",
        )
    },
    Spec {
        handler: Some(scripts::flush),
        complexity: "O(N) for N cached scripts",
        ..catalog_write_spec(
            613,
            "script|flush",
            -2,
            Flags::NONE,
            "Empties the script cache on every node.",
        )
    },
    Spec {
        since: "5.0.0",
        ..scripting_session_spec(614, "script|help", 2, HELP_FLAGS, HELP_SUMMARY)
    },
    scripting_session_spec(
        615,
        "script|kill",
        2,
        Flags::NOSCRIPT.or(Flags::ALLOW_BUSY),
        "Stops the running scripts that have not written.",
    ),
    Spec {
        handler: Some(scripts::load),
        complexity: "O(N) for N bytes of code",
        ..catalog_write_spec(
            616,
            "script|load",
            3,
            Flags::STALE,
            "Compiles and caches a script, and returns its SHA-1 for EVALSHA.",
        )
    },
];

const FUNCTION_SUBCOMMANDS: &[Spec] = &[
    Spec {
        handler: Some(functions::delete),
        ..function_subcommand(catalog_write_spec(
            621,
            "function|delete",
            3,
            Flags::WRITE,
            "Unloads one library by name.",
        ))
    },
    Spec {
        handler: Some(functions::dump),
        complexity: "O(N) for N bytes of code",
        ..function_subcommand(spec(
            622,
            "function|dump",
            2,
            Flags::NOSCRIPT,
            "Exports every library's source for FUNCTION RESTORE.",
        ))
    },
    Spec {
        handler: Some(functions::flush),
        complexity: "O(N) for N functions",
        ..function_subcommand(catalog_write_spec(
            623,
            "function|flush",
            -2,
            Flags::WRITE,
            "Unloads every library.",
        ))
    },
    function_subcommand(scripting_session_spec(
        624,
        "function|help",
        2,
        HELP_FLAGS,
        HELP_SUMMARY,
    )),
    function_subcommand(scripting_session_spec(
        625,
        "function|kill",
        2,
        Flags::NOSCRIPT.or(Flags::ALLOW_BUSY),
        "Stops the running functions that have not written.",
    )),
    Spec {
        handler: Some(functions::list),
        complexity: "O(N) for N functions",
        ..function_subcommand(spec(
            626,
            "function|list",
            -2,
            Flags::NOSCRIPT,
            "Shows the loaded libraries and their functions, optionally with source.",
        ))
    },
    Spec {
        handler: Some(functions::load),
        complexity: "O(N) for N bytes of code",
        ..function_subcommand(catalog_write_spec(
            627,
            "function|load",
            -3,
            Flags::WRITE.or(Flags::DENYOOM),
            "Compiles a Lua library and registers its functions on every node.",
        ))
    },
    Spec {
        handler: Some(functions::restore),
        complexity: "O(N) for N bytes of code",
        ..function_subcommand(catalog_write_spec(
            628,
            "function|restore",
            -3,
            Flags::WRITE.or(Flags::DENYOOM),
            "Imports the output of FUNCTION DUMP.",
        ))
    },
    Spec {
        handler: Some(functions::stats),
        ..function_subcommand(spec(
            629,
            "function|stats",
            2,
            Flags::NOSCRIPT.or(Flags::ALLOW_BUSY),
            "Counts the loaded libraries and functions.",
        ))
    },
];

const fn function_subcommand(spec: Spec) -> Spec {
    Spec {
        since: "7.0.0",
        category: Category::NONE,
        ..spec
    }
}
