//! How a command uses its keys, in the terms of `COMMAND INFO`'s key specifications.
//!
//! By default, a read command has the flags `RO access`, and a write command `RW access update`. This file lists the
//! exceptions. `COMMAND` and the ACL checks use these flags.

use crate::catalog::Feature;
use crate::data::acl::Permission;
use crate::net::resp::Args;

use super::families::string::has_comparison;
use super::spec::Spec;

/// What a command does to one of its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Access {
    mode: &'static str,
    effects: &'static [&'static str],
}

const fn access(mode: &'static str, effects: &'static [&'static str]) -> Access {
    Access { mode, effects }
}

/// Reads the value.
const READ: Access = access("RO", &["access"]);
/// Reads the key's metadata without returning its data.
const READ_METADATA: Access = access("RO", &[]);
/// Returns data from the old value and changes it.
const READ_AND_UPDATE: Access = access("RW", &["access", "update"]);
/// Changes the value without returning its data.
const UPDATE: Access = access("RW", &["update"]);
/// Returns data from the value, and may re-encode it.
const REENCODE: Access = access("RW", &["access"]);
/// Reads the old value and adds to it.
const READ_AND_INSERT: Access = access("RW", &["access", "insert"]);
/// Adds to the value.
const INSERT: Access = access("RW", &["insert"]);
/// Removes part of the value.
const DELETE: Access = access("RW", &["delete"]);
/// Removes part of the value and updates the rest.
const UPDATE_DELETE: Access = access("RW", &["update", "delete"]);
/// Removes part of the value and returns it.
const POP: Access = access("RW", &["access", "delete"]);
/// Overwrites the value.
const OVERWRITE: Access = access("OW", &["update"]);
/// Creates a key that did not exist.
const CREATE: Access = access("OW", &["insert"]);
/// Removes the key.
const REMOVE: Access = access("RM", &["delete"]);
/// The argument is in a key's position, but names a shard channel.
const NOT_A_KEY: Access = access("not_key", &[]);
/// Reads or overwrites the value, depending on the request's options.
const OPTION_DEPENDENT: Access = access("RW", &["access", "update", "variable_flags"]);
/// Removes the key, after comparing its value if the options say so.
const OPTION_DEPENDENT_DELETE: Access = access("RW", &["delete", "variable_flags"]);

/// The commands that differ from the default. Each entry has the command names, their access to the first key, and
/// their access to the other keys if that differs.
const ACCESS_OVERRIDES: &[(&[&str], Access, Option<Access>)] = &[
    (
        &[
            "exists",
            "hexists",
            "hlen",
            "hstrlen",
            "llen",
            "memory|usage",
            "object|encoding",
            "object|freq",
            "object|idletime",
            "object|refcount",
            "object|version",
            "scard",
            "sismember",
            "strlen",
            "touch",
            "type",
            "watch",
            "xlen",
            "zcard",
        ],
        READ_METADATA,
        None,
    ),
    (
        &[
            "expire",
            "expireat",
            "geoadd",
            "hexpire",
            "hexpireat",
            "hmset",
            "hpersist",
            "hpexpire",
            "hpexpireat",
            "hset",
            "hsetex",
            "lset",
            "persist",
            "pexpire",
            "pexpireat",
            "setrange",
            "xack",
            "xadd",
            "xcfgset",
            "xclaim",
            "xgroup|setid",
            "xidmprecord",
            "xnack",
            "xsetid",
            "zadd",
        ],
        UPDATE,
        None,
    ),
    (
        &[
            "append",
            "hsetnx",
            "linsert",
            "lpush",
            "lpushx",
            "pfadd",
            "rpush",
            "rpushx",
            "sadd",
            "xgroup|create",
            "xgroup|createconsumer",
        ],
        INSERT,
        None,
    ),
    (
        &[
            "hdel",
            "lrem",
            "ltrim",
            "srem",
            "xautoclaim",
            "xdel",
            "xdelex",
            "xgroup|delconsumer",
            "xgroup|destroy",
            "xtrim",
            "zrem",
            "zremrangebylex",
            "zremrangebyrank",
            "zremrangebyscore",
        ],
        DELETE,
        None,
    ),
    (
        &[
            "blmpop", "blpop", "brpop", "bzmpop", "bzpopmax", "bzpopmin", "getdel", "hgetdel",
            "lmpop", "lpop", "rpop", "spop", "zmpop", "zpopmax", "zpopmin",
        ],
        POP,
        None,
    ),
    (
        &["blmove", "brpoplpush", "lmove", "rpoplpush", "smove"],
        POP,
        Some(INSERT),
    ),
    (
        &[
            "mset",
            "msetex",
            "psetex",
            "restore",
            "restore-asking",
            "setex",
        ],
        OVERWRITE,
        None,
    ),
    (&["msetnx", "setnx"], CREATE, None),
    (&["del", "delifeq", "unlink"], REMOVE, None),
    (&["rename"], POP, Some(OVERWRITE)),
    (&["renamenx"], POP, Some(CREATE)),
    (
        &["copy", "georadius", "georadiusbymember", "sort"],
        READ,
        Some(OVERWRITE),
    ),
    (
        &[
            "bitop",
            "geosearchstore",
            "sdiffstore",
            "sunionstore",
            "zdiffstore",
            "zinterstore",
            "zrangestore",
            "zunionstore",
        ],
        OVERWRITE,
        Some(READ),
    ),
    (&["sinterstore"], UPDATE, Some(READ)),
    (&["xackdel"], UPDATE_DELETE, None),
    (&["xreadgroup"], READ, None),
    (&["pfcount", "pfdebug"], REENCODE, None),
    (&["pfmerge"], READ_AND_INSERT, Some(READ)),
    (&["bitfield", "set"], OPTION_DEPENDENT, None),
    (&["delex"], OPTION_DEPENDENT_DELETE, None),
    (&["spublish", "ssubscribe", "sunsubscribe"], NOT_A_KEY, None),
];

impl Access {
    /// How `WITH ONCE` uses its receipt's key.
    pub(super) const RECEIPT: Access = READ_AND_INSERT;

    /// How the command uses its first key, and how it uses its other keys.
    pub fn for_command(spec: &Spec) -> (Access, Access) {
        let (first, rest) = ACCESS_OVERRIDES
            .iter()
            .find(|(names, _, _)| names.contains(&spec.name))
            .map_or_else(
                || (Self::from_flags(spec), None),
                |entry| (entry.1, entry.2),
            );
        (first, rest.unwrap_or(first))
    }

    /// Like [`Access::for_command`], but resolves access that depends on the request's options.
    pub fn for_request(spec: &Spec, args: Args<'_>) -> (Access, Access) {
        let (first, rest) = Self::for_command(spec);
        if !first.depends_on_options() {
            return (first, rest);
        }
        let has = |word: &str| (2..args.len()).any(|index| args.is(index, word));
        let resolved = match spec.name {
            "bitfield" if has("set") || has("incrby") => READ_AND_UPDATE,
            "bitfield" => READ,
            "delex" if args.len() > 2 => DELETE,
            "delex" => REMOVE,
            "set" if !set_options(args).any(|index| args.is(index, "get")) => OVERWRITE,
            _ if has("get") => READ_AND_UPDATE,
            _ => OVERWRITE,
        };
        (resolved, resolved)
    }

    /// The access that `COMMAND GETKEYSANDFLAGS` reports at a cluster version. Where it differs from
    /// [`Access::for_request`], the required ACL permissions are still the same.
    pub(super) fn for_getkeysandflags(
        spec: &Spec,
        args: Args<'_>,
        version: u16,
    ) -> (Access, Access) {
        match Self::for_request(spec, args) {
            _ if takes_value_for_get_option(spec, args, version) => {
                (READ_AND_UPDATE, READ_AND_UPDATE)
            }
            (OVERWRITE, _)
                if spec.name == "set"
                    && Feature::ExtendedCommands.is_in(version)
                    && has_comparison(args) =>
            {
                (UPDATE, UPDATE)
            }
            resolved => resolved,
        }
    }

    fn from_flags(spec: &Spec) -> Access {
        if spec.writes() { READ_AND_UPDATE } else { READ }
    }

    /// Whether the value is read.
    pub fn reads(self) -> bool {
        self.mode == "RO" || self.effects.contains(&"access")
    }

    /// The ACL permission that this access needs.
    pub fn permission(self) -> Permission {
        let effects = self.effects.iter().map(|effect| match *effect {
            "access" => Permission::READ,
            "insert" | "delete" | "update" => Permission::WRITE,
            _ => Permission::NONE,
        });
        effects.fold(Permission::NONE, Permission::union)
    }

    /// Whether the argument is a key rather than a channel.
    pub fn is_key(self) -> bool {
        self != NOT_A_KEY
    }

    /// Whether the access depends on the request's options.
    pub fn depends_on_options(self) -> bool {
        self == OPTION_DEPENDENT || self == OPTION_DEPENDENT_DELETE
    }

    /// The flags' names, in Redis' order.
    pub fn flags(self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.mode).chain(self.effects.iter().copied())
    }
}

/// The indexes of the options of a `SET`, without their operands.
fn set_options(args: Args<'_>) -> impl Iterator<Item = usize> {
    const WITH_OPERAND: [&str; 8] = ["ex", "px", "exat", "pxat", "ifeq", "ifne", "ifdeq", "ifdne"];
    let next = move |index: &usize| {
        let has_operand =
            *index < args.len() && WITH_OPERAND.iter().any(|option| args.is(*index, option));
        Some(index + 1 + usize::from(has_operand))
    };
    std::iter::successors(Some(3), next).take_while(move |index| *index < args.len())
}

/// Whether this is a `SET` with the word `get` anywhere after its key, before cluster version 3. That counted as the
/// option, and scripts of that time must replay alike.
pub(super) fn takes_value_for_get_option(spec: &Spec, args: Args<'_>, version: u16) -> bool {
    !Feature::CorrectedCommands.is_in(version)
        && spec.name == "set"
        && (2..args.len()).any(|index| args.is(index, "get"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overrides_list_each_command_once() {
        let mut names: Vec<&str> = ACCESS_OVERRIDES
            .iter()
            .flat_map(|(names, _, _)| *names)
            .copied()
            .collect();
        let count = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), count);
    }
}
