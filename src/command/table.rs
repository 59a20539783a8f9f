//! The command table, which looks up commands by name and by id. Each family of commands has its own range of ids:
//!
//! | ids | family |
//! |---|---|
//! | 1-49 | string |
//! | 50-99 | keys |
//! | 100-149 | list |
//! | 150-199 | set |
//! | 200-249 | hash |
//! | 250-319 | sorted set |
//! | 320-349 | transaction |
//! | 350-369 | bitmap |
//! | 370-399 | stream |
//! | 400-499 | connection and server |
//! | 500-549 | cluster |
//! | 550-569 | partitioning the slots among Raft groups |
//! | 570-599 | pub/sub, `MONITOR`, Sentinel |
//! | 600-649 | scripts and functions |
//! | 650-659 | HyperLogLog |
//! | 660-679 | geo |
//! | 680-689 | moving slots between Raft groups |
//! | 690-699 | parts of commands that span Raft groups |
//! | 700-749 | ACL users |
//! | 750-759 | steps of transactions that span Raft groups |
//! | 760-769 | placeholders that represent custom commands in the Raft log |
//! | 770-779 | the state of the clients of all nodes |
//! | 790-799 | replication from and to Redis |
//! | 800-839 | JSON |
//! | 840-859 | Bloom filters |
//! | 896 on | custom commands of an embedding application; these ids are local to the process |

use std::ops::Range;
use std::sync::LazyLock;

use crate::catalog::version;

use super::context::Renames;
use super::families::{
    acl, bitmap, bloom, cluster, connection, diagnostics, geo, hash, hll, hot_spots, json, keys,
    list, multi, pubsub, scripting, sentinel, server, set, stream, string, zset,
};
use super::rename::{CommandNames, lock_command_names, original_names};
use super::spec::Spec;
use super::{custom, group_split, levels, once, pops, replicaof, transaction, user_change};

pub(super) const FAMILIES: &[&[Spec]] = &[
    string::SPECS,
    keys::SPECS,
    bitmap::SPECS,
    list::SPECS,
    set::SPECS,
    hash::SPECS,
    zset::SPECS,
    stream::SPECS,
    hll::SPECS,
    geo::SPECS,
    json::SPECS,
    bloom::SPECS,
    transaction::SPECS,
    once::SPECS,
    pops::SPECS,
    multi::SPECS,
    connection::SPECS,
    levels::SPECS,
    server::SPECS,
    diagnostics::SPECS,
    hot_spots::SPECS,
    cluster::SPECS,
    group_split::SPECS,
    super::handover::SPECS,
    super::moves::SPECS,
    super::fan_out::SPECS,
    super::wait_parts::SPECS,
    super::cross_group::SPECS,
    super::clients::SPECS,
    replicaof::SPECS,
    scripting::SPECS,
    pubsub::SPECS,
    sentinel::SPECS,
    acl::SPECS,
    user_change::SPECS,
    custom::SPECS,
];

/// The ids of `EVAL`, `EVALSHA`, `FCALL` and their read-only forms.
pub(super) const SCRIPT_CALL_IDS: Range<u16> = 600..606;

/// The longest name that the fast lookup table (`NameIndex::buckets`) holds. Longer names are looked up in
/// `NameIndex::by_name`.
const SHORT_NAME_BYTES_MAX: usize = 16;

/// Buckets in the fast lookup table: a power of two well above the number of commands.
const BUCKETS: usize = 2048;

struct Table {
    all: Vec<&'static Spec>,
    /// The commands that clients can call: neither internal nor disabled by `rename-command`.
    public: Vec<&'static Spec>,
    by_id: Vec<Option<&'static Spec>>,
    names: NameIndex,
    original_names: NameIndex,
}

struct NameIndex {
    by_name: CommandNames,
    /// An open-addressing table keyed by the packed name (see `pack_name`) and its length.
    buckets: Vec<Option<(u128, usize, &'static Spec)>>,
}

impl NameIndex {
    fn new(by_name: CommandNames) -> NameIndex {
        let mut buckets = vec![None; BUCKETS];
        for (name, &spec) in &by_name {
            if let Some(packed) = pack_name(name.as_bytes()) {
                let mut bucket = bucket_of(packed);
                while buckets[bucket].is_some() {
                    bucket = (bucket + 1) % BUCKETS;
                }
                buckets[bucket] = Some((packed, name.len(), spec));
            }
        }
        NameIndex { by_name, buckets }
    }

    #[inline]
    fn find(&self, name: &[u8]) -> Option<&'static Spec> {
        let Some(packed) = pack_name(name) else {
            let lower = name.to_ascii_lowercase();
            return self.by_name.get(std::str::from_utf8(&lower).ok()?).copied();
        };
        let mut bucket = bucket_of(packed);
        while let Some((found, length, spec)) = self.buckets[bucket] {
            if found == packed && length == name.len() {
                return Some(spec);
            }
            bucket = (bucket + 1) % BUCKETS;
        }
        None
    }
}

/// Every command of the cluster versions that this node supports.
fn supported_commands() -> impl Iterator<Item = &'static Spec> {
    let all = FAMILIES.iter().flat_map(|family| family.iter());
    all.filter(|spec| spec.version <= version::supported())
        .chain(custom::specs())
}

/// Every command that a client can send, that is, all but the internal ones, whose names start with `__`.
pub(super) static CLIENT_COMMANDS: LazyLock<Vec<&'static Spec>> = LazyLock::new(|| {
    supported_commands()
        .filter(|spec| !spec.name.starts_with("__"))
        .collect()
});

static TABLE: LazyLock<Table> = LazyLock::new(|| {
    let all: Vec<&'static Spec> = supported_commands().collect();
    let numbered: Vec<&'static Spec> = all
        .iter()
        .flat_map(|&spec| std::iter::once(spec).chain(spec.subcommands))
        .collect();
    let highest = numbered.iter().map(|spec| spec.id).max().unwrap_or(0);
    let mut by_id = vec![None; highest as usize + 1];
    for spec in numbered {
        assert!(by_id[spec.id as usize].is_none(), "id {} twice", spec.id);
        by_id[spec.id as usize] = Some(spec);
    }
    Table {
        public: Renames::local().commands().collect(),
        all,
        by_id,
        names: NameIndex::new(lock_command_names().clone()),
        original_names: NameIndex::new(original_names()),
    }
});

/// The commands that a client can send, in the order of the families.
pub fn public_commands() -> impl Iterator<Item = &'static Spec> {
    TABLE.public.iter().copied()
}

/// Every command, in the order of the families, internal ones included.
pub fn table() -> &'static [&'static Spec] {
    &TABLE.all
}

/// The command or subcommand with this id. The log and the statistics identify commands by id.
#[inline]
pub fn by_id(id: u16) -> Option<&'static Spec> {
    TABLE.by_id.get(id as usize).copied().flatten()
}

/// Looks up a command by the name that clients use, ignoring case. O(1).
#[inline]
pub fn by_name(name: &[u8]) -> Option<&'static Spec> {
    TABLE.names.find(name)
}

/// Like [`by_name`], as if there were no `rename-command`.
#[inline]
pub(super) fn by_original_name(name: &[u8]) -> Option<&'static Spec> {
    TABLE.original_names.find(name)
}

/// Packs a name of up to 16 bytes into a number, in lower case. The number and the name's length together identify the
/// name uniquely.
#[inline]
fn pack_name(name: &[u8]) -> Option<u128> {
    let word = |offset: usize| {
        name[offset..]
            .first_chunk()
            .map(|bytes| u64::from_le_bytes(*bytes))
    };
    let half = |offset: usize| {
        let bytes = name[offset..]
            .first_chunk()
            .map(|bytes| u32::from_le_bytes(*bytes));
        u64::from(bytes.unwrap_or_default())
    };
    // Two fixed-size loads, which may overlap, avoid a variable-length copy.
    let (low, high) = match name.len() {
        0 => (0, 0),
        // The first, middle and last byte cover any name of up to three bytes.
        len @ 1..=3 => {
            let byte = |offset: usize| u64::from(name[offset]);
            (byte(0) | byte(len / 2) << 8 | byte(len - 1) << 16, 0)
        }
        len @ 4..=7 => (half(0) | half(len - 4) << 32, 0),
        len @ 8..=SHORT_NAME_BYTES_MAX => (
            word(0).unwrap_or_default(),
            word(len - 8).unwrap_or_default(),
        ),
        _ => return None,
    };
    Some(u128::from(to_ascii_lowercase(low)) | u128::from(to_ascii_lowercase(high)) << 64)
}

/// Converts eight packed bytes to ASCII lower case.
#[inline]
fn to_ascii_lowercase(bytes: u64) -> u64 {
    const EVERY_BYTE: u64 = 0x0101_0101_0101_0101;
    let low_bits = bytes & (0x7F * EVERY_BYTE);
    // Each comparison leaves its result in the top bit of each byte. A byte is upper case if it is at least 'A', is not
    // above 'Z', and is ASCII.
    let from_a = low_bits + (0x80 - b'A' as u64) * EVERY_BYTE;
    let above_z = low_bits + (0x7F - b'Z' as u64) * EVERY_BYTE;
    let upper = (from_a & !above_z & !bytes) & (0x80 * EVERY_BYTE);
    bytes | upper >> 2
}

#[inline]
fn bucket_of(packed: u128) -> usize {
    let mixed = (packed as u64 ^ (packed >> 64) as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (mixed >> 32) as usize % BUCKETS
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::spec::Keys;
    use crate::command::{CATALOG_CHANGE_ID, Flags, Group, Route};

    #[test]
    fn command_lookup_ignores_case_and_hides_internal_commands() {
        assert_eq!(by_name(b"get").unwrap().name, "get");
        assert_eq!(by_name(b"GeT").unwrap().name, "get");
        assert!(by_name(b"get\0").is_none());
        assert!(by_name(b"no-such-command-at-all").is_none());
        for spec in table() {
            let found = by_name(spec.name.to_uppercase().as_bytes());
            assert_eq!(found.is_none(), spec.name.starts_with("__"));
            assert!(found.is_none_or(|found| std::ptr::eq(found, *spec)));
            assert!(std::ptr::eq(by_id(spec.id).unwrap(), *spec));
        }
    }

    #[test]
    fn spec_flags_routes_and_handlers_are_consistent() {
        for spec in table() {
            assert_eq!(spec.name, spec.name.to_lowercase());
            let (name, writes) = (spec.name, spec.writes());
            let is_scripting = spec.group == Group::Scripting;
            let has_write_flag = spec.flags.has(Flags::WRITE);
            // Redis does not flag scripts or `REPLICAOF` as writes.
            let is_exempt = is_scripting || replicaof::is_replicaof_command(spec);
            assert!(has_write_flag == writes || is_exempt, "{name}");
            let runs_a_script =
                spec.is_custom() || is_scripting && !matches!(spec.keys, Keys::None);
            assert_eq!(
                runs_a_script && spec.id < 760,
                SCRIPT_CALL_IDS.contains(&spec.id),
                "{name}"
            );
            // The command runner executes the commands that run other commands, and the shard applies catalog changes
            // itself.
            let needs_no_handler = runs_a_script
                || replicaof::is_replicaof_command(spec)
                || matches!(
                    spec.id,
                    CATALOG_CHANGE_ID
                        | transaction::EXEC_ID
                        | once::ONCE_ID
                        | crate::command::fan_out::FLUSH_ID
                )
                || pops::puts_elements_back(spec)
                || crate::command::cross_group::is_step(spec.id);
            assert_eq!(
                spec.handler.is_none(),
                spec.route == Route::Session || needs_no_handler,
                "{name}"
            );
            assert!(!(writes && spec.flags.has(Flags::READONLY)), "{name}");
            assert!(spec.arity != 0 && !spec.summary.is_empty() && !spec.since.is_empty());
        }
    }
}
