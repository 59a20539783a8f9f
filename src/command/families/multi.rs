//! Specs (command table entries) of the transaction commands. The commands after `MULTI` are queued in the connection's
//! state, and `EXEC` proposes them to the Raft log as a single write.

use crate::command::spec::{Flags, Group, Keys, Spec};

use super::connection::{FAST_FLAGS, SESSION_FLAGS, session_command_spec};

const fn spec(
    id: u16,
    name: &'static str,
    arity: i32,
    flags: Flags,
    summary: &'static str,
) -> Spec {
    session_command_spec(id, name, arity, flags, Group::Transactions, summary)
}

const TRANSACTION_FLAGS: Flags = FAST_FLAGS.or(Flags::NOSCRIPT).or(Flags::ALLOW_BUSY);

pub(in crate::command) const SPECS: &[Spec] = &[
    Spec {
        since: "1.2.0",
        ..spec(
            320,
            "multi",
            1,
            TRANSACTION_FLAGS,
            "Queues the following commands until EXEC or DISCARD.",
        )
    },
    Spec {
        since: "1.2.0",
        complexity: "The sum of the queued commands",
        ..spec(
            321,
            "exec",
            1,
            SESSION_FLAGS.or(Flags::SKIP_SLOWLOG),
            "Runs the queued commands atomically, unless a watched key has changed.",
        )
    },
    Spec {
        since: "2.0.0",
        complexity: "O(N) for N queued commands",
        ..spec(
            322,
            "discard",
            1,
            TRANSACTION_FLAGS,
            "Drops the queued commands and leaves MULTI.",
        )
    },
    Spec {
        since: "2.2.0",
        complexity: "O(N) for N keys",
        keys: Keys::Range {
            first: 1,
            last: -1,
            step: 1,
        },
        ..spec(
            323,
            "watch",
            -2,
            TRANSACTION_FLAGS,
            "Makes the next EXEC fail if any of these keys changes first.",
        )
    },
    Spec {
        since: "2.2.0",
        ..spec(
            324,
            "unwatch",
            1,
            TRANSACTION_FLAGS,
            "Cancels every WATCH of this connection.",
        )
    },
];
