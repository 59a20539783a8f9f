//! Specs of `COMMANDLOG` and `HOTKEYS`, with which operators find large and hot keys. The code in `node/` executes them.

use crate::catalog::version;
use crate::command::spec::{Flags, Spec};

use super::connection::{COMPLEXITY_SEE_SUBCOMMANDS, HELP_FLAGS, HELP_SUMMARY};
use super::server::spec;

const LOG_FLAGS: Flags = HELP_FLAGS.or(Flags::ADMIN);
const HOT_KEYS_FLAGS: Flags = Flags::ADMIN.or(Flags::NOSCRIPT);

const fn added_in(since: &'static str, spec: Spec) -> Spec {
    Spec {
        since,
        version: version::THIRD,
        ..spec
    }
}

pub(in crate::command) const SPECS: &[Spec] = &[
    Spec {
        complexity: COMPLEXITY_SEE_SUBCOMMANDS,
        subcommands: COMMANDLOG_SUBCOMMANDS,
        ..added_in(
            "8.1.0",
            spec(
                433,
                "commandlog",
                -2,
                Flags::NONE,
                "Groups the subcommands for this node's records of slow and large commands.",
            ),
        )
    },
    Spec {
        complexity: COMPLEXITY_SEE_SUBCOMMANDS,
        subcommands: HOTKEYS_SUBCOMMANDS,
        ..added_in(
            "8.6.0",
            spec(
                458,
                "hotkeys",
                -2,
                Flags::NONE,
                "Groups the subcommands that find this node's busiest keys.",
            ),
        )
    },
];

#[rustfmt::skip]
const COMMANDLOG_SUBCOMMANDS: &[Spec] = &[
    Spec {
        complexity: "O(N) for N entries",
        ..added_in("8.1.0", spec(434, "commandlog|get", 4, LOG_FLAGS, "Lists the newest entries of one log."))
    },
    added_in("8.1.0", spec(435, "commandlog|len", 3, LOG_FLAGS, "Counts the entries of one log.")),
    Spec {
        complexity: "O(N) for N entries",
        ..added_in("8.1.0", spec(436, "commandlog|reset", 3, LOG_FLAGS, "Empties one log."))
    },
    added_in("8.1.0", spec(437, "commandlog|help", 2, HELP_FLAGS, HELP_SUMMARY)),
];

#[rustfmt::skip]
const HOTKEYS_SUBCOMMANDS: &[Spec] = &[
    added_in("8.6.0", spec(459, "hotkeys|start", -2, HOT_KEYS_FLAGS, "Begins to measure time and traffic per key.")),
    added_in("8.6.0", spec(496, "hotkeys|stop", 2, HOT_KEYS_FLAGS, "Ends the measurement and keeps its results.")),
    added_in("8.6.0", spec(497, "hotkeys|get", 2, HOT_KEYS_FLAGS, "Reports the busiest keys of the last measurement.")),
    added_in("8.6.0", spec(498, "hotkeys|reset", 2, HOT_KEYS_FLAGS, "Discards the results of a finished measurement.")),
    added_in("8.6.1", spec(499, "hotkeys|help", 2, HELP_FLAGS, HELP_SUMMARY)),
];
