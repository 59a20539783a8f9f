//! The command table entries of the JSON commands.

use crate::catalog::version;
use crate::command::context::Context;
use crate::command::spec::{Flags, Group, Handler, Keys, Outcome, Route, Spec};
use crate::net::resp::{Args, Reply};

use super::{arrays, inspect, read, scalars, write};

/// The cost of a command that does constant work for each selected value.
const PATH_COST: &str = "O(N) for N values that the path visits";

/// The cost of a command that also reads or writes whole values.
const VALUE_COST: &str = "O(N + M) for N values that the path visits and M bytes of JSON";

/// The spec of a command whose only key is argument 1.
const fn spec(id: u16, name: &'static str, arity: i32, flags: Flags, handler: Handler) -> Spec {
    Spec {
        handler: Some(handler),
        version: version::FOURTH,
        complexity: PATH_COST,
        ..Spec::for_single_key(Group::Json, id, name, arity, flags)
    }
}

pub(in crate::command) const SPECS: &[Spec] = &[
    Spec {
        complexity: VALUE_COST,
        summary: "Stores a JSON value at a path, or as a new document.",
        ..spec(800, "json.set", -4, Flags::WRITE_DENYOOM, write::set)
    },
    Spec {
        complexity: VALUE_COST,
        summary: "Returns the values that paths select in a document, as JSON text.",
        ..spec(801, "json.get", -2, Flags::READ, read::get)
    },
    Spec {
        summary: "Removes the values that a path selects; the root takes the key with it.",
        ..spec(802, "json.del", -2, Flags::WRITE, write::del)
    },
    Spec {
        summary: "Works like JSON.DEL.",
        ..spec(803, "json.forget", -2, Flags::WRITE, write::forget)
    },
    Spec {
        keys: Keys::range_from_first_arg(-2, 1),
        complexity: VALUE_COST,
        summary: "Returns what one path selects in each of several documents.",
        ..spec(804, "json.mget", -3, Flags::READ, read::mget)
    },
    Spec {
        keys: Keys::range_from_first_arg(-1, 3),
        since: "2.6.0",
        complexity: VALUE_COST,
        summary: "Stores JSON values at paths of several documents: all of them, or none.",
        ..spec(805, "json.mset", -4, Flags::WRITE_DENYOOM, write::mset)
    },
    Spec {
        since: "2.6.0",
        complexity: VALUE_COST,
        summary: "Applies a JSON merge patch to the values that a path selects.",
        ..spec(806, "json.merge", -4, Flags::WRITE_DENYOOM, write::merge)
    },
    Spec {
        since: "2.0.0",
        summary: "Empties the selected arrays and objects, and sets the selected numbers to 0.",
        ..spec(807, "json.clear", -2, Flags::WRITE, write::clear)
    },
    Spec {
        summary: "Names the JSON type of each selected value.",
        ..spec(808, "json.type", -2, Flags::READ, inspect::type_name)
    },
    Spec {
        summary: "Adds a number to each selected number.",
        ..spec(809, "json.numincrby", 4, Flags::WRITE, scalars::numincrby)
    },
    Spec {
        summary: "Multiplies each selected number by a number.",
        ..spec(810, "json.nummultby", 4, Flags::WRITE, scalars::nummultby)
    },
    Spec {
        summary: "Raises each selected number to a power.",
        ..spec(811, "json.numpowby", 4, Flags::WRITE, scalars::numpowby)
    },
    Spec {
        since: "2.0.0",
        summary: "Negates each selected boolean.",
        ..spec(812, "json.toggle", 3, Flags::WRITE, scalars::toggle)
    },
    Spec {
        complexity: VALUE_COST,
        summary: "Extends each selected string with a JSON string.",
        ..spec(
            813,
            "json.strappend",
            -3,
            Flags::WRITE_DENYOOM,
            scalars::strappend,
        )
    },
    Spec {
        summary: "Counts the bytes of each selected string.",
        ..spec(814, "json.strlen", -2, Flags::READ, inspect::strlen)
    },
    Spec {
        complexity: VALUE_COST,
        summary: "Adds values at the end of each selected array.",
        ..spec(
            815,
            "json.arrappend",
            -4,
            Flags::WRITE_DENYOOM,
            arrays::arrappend,
        )
    },
    Spec {
        complexity: VALUE_COST,
        summary: "Finds the position of a value in each selected array.",
        ..spec(816, "json.arrindex", -4, Flags::READ, inspect::arrindex)
    },
    Spec {
        complexity: VALUE_COST,
        summary: "Adds values before a position of each selected array.",
        ..spec(
            817,
            "json.arrinsert",
            -5,
            Flags::WRITE_DENYOOM,
            arrays::arrinsert,
        )
    },
    Spec {
        summary: "Counts the elements of each selected array.",
        ..spec(818, "json.arrlen", -2, Flags::READ, inspect::arrlen)
    },
    Spec {
        complexity: VALUE_COST,
        summary: "Takes one element out of each selected array, by default the last.",
        ..spec(819, "json.arrpop", -2, Flags::WRITE, arrays::arrpop)
    },
    Spec {
        summary: "Keeps only a range of each selected array.",
        ..spec(820, "json.arrtrim", 5, Flags::WRITE, arrays::arrtrim)
    },
    Spec {
        complexity: "O(N + M) for N values that the path visits and M names",
        summary: "Lists the member names of each selected object.",
        ..spec(821, "json.objkeys", -2, Flags::READ, inspect::objkeys)
    },
    Spec {
        summary: "Counts the members of each selected object.",
        ..spec(822, "json.objlen", -2, Flags::READ, inspect::objlen)
    },
    Spec {
        complexity: VALUE_COST,
        summary: "Returns the selected values as nested replies instead of JSON text.",
        ..spec(823, "json.resp", -2, Flags::READ, read::resp)
    },
    Spec {
        keys: Keys::None,
        route: Route::Session,
        version: version::FOURTH,
        subcommands: DEBUG_SUBCOMMANDS,
        complexity: "See each subcommand",
        summary: "Groups the subcommands that report how documents are stored.",
        ..Spec::for_single_key(Group::Json, 824, "json.debug", -2, Flags::NONE)
    },
];

const DEBUG_SUBCOMMANDS: &[Spec] = &[
    Spec {
        keys: Keys::Range {
            first: 2,
            last: 2,
            step: 1,
        },
        summary: "Reports the bytes that each selected value takes when it is packed.",
        ..spec(
            825,
            "json.debug|memory",
            -3,
            Flags::READ,
            inspect::debug_memory,
        )
    },
    Spec {
        keys: Keys::None,
        complexity: "O(1)",
        summary: "Lists the subcommands and their usage.",
        ..spec(
            826,
            "json.debug|help",
            2,
            Flags::LOADING.or(Flags::STALE),
            debug_help,
        )
    },
];

fn debug_help<'k>(_: &'k mut Context<'_>, _: Args<'_>) -> Outcome<'k> {
    Ok(Reply::bulks([
        "MEMORY <key> [path] - reports the packed size of the selected values",
        "HELP                - lists the subcommands",
    ]))
}
