//! Translates the commands of the *source* (the Redis server that `REPLICAOF` replicates) into the Raft log's command
//! encoding.

use std::collections::HashMap;
use std::sync::LazyLock;

use crate::base::limits::{ARGS_MAX_VERSION_1, DATABASES, JSON_PIECE_BYTES};
use crate::catalog::{Feature, version};
use crate::command::{Flags, Route, Spec, mutation, table};
use crate::data::value::{Bloom, Value, ValueRef};
use crate::net::resp::parse_int;

use super::document::emit_document;

/// The approximate size limit of each command that [`emit_append_commands`] generates.
pub(super) const APPEND_COMMAND_BYTES_SOFT: usize = 256 * 1024;

/// The length to which a command name is truncated in error messages.
const DISPLAY_NAME_BYTES_MAX: usize = 64;

/// A callback that receives each generated command, as its name followed by its arguments.
pub(super) type CommandSink<'e> = dyn FnMut(&[&[u8]]) -> Result<(), String> + 'e;

/// Every command by its original name, regardless of `rename-command`.
static COMMANDS_BY_NAME: LazyLock<HashMap<&'static str, &'static Spec>> = LazyLock::new(|| {
    let all = table()
        .iter()
        .flat_map(|spec| std::iter::once(*spec).chain(spec.subcommands));
    all.map(|spec| (spec.name, spec)).collect()
});

/// Looks up the command or subcommand that `words` starts with.
pub fn find_command(words: &[&[u8]]) -> Option<&'static Spec> {
    let lower = |word: &[u8]| String::from_utf8_lossy(word).to_ascii_lowercase();
    let name = lower(words.first()?);
    let spec = *COMMANDS_BY_NAME.get(&name[..])?;
    if spec.subcommands.is_empty() {
        return Some(spec);
    }
    COMMANDS_BY_NAME
        .get(&format!("{name}|{}", lower(words.get(1)?))[..])
        .copied()
}

/// The name of a command, truncated and escaped for use in an error message.
pub fn display_name(words: &[&[u8]]) -> String {
    let name = words.first().copied().unwrap_or_default();
    let name = name[..name.len().min(DISPLAY_NAME_BYTES_MAX)].to_ascii_lowercase();
    name.escape_ascii().to_string()
}

/// A source's database number as the catalog stores it, saturated at `u8::MAX`.
pub fn clamp_db_index(number: i64) -> u8 {
    u8::try_from(number).unwrap_or(u8::MAX)
}

/// The reason to report when a write is dropped because its database number is too high for this server.
pub fn missing_database_reason(db: u8) -> String {
    let more = if db == u8::MAX { " or above" } else { "" };
    format!(
        "database {db}{more} does not exist here (the last is {})",
        DATABASES - 1
    )
}

/// Like [`encode_mutation_for_version`], for a command that every cluster version supports.
pub fn encode_mutation(words: &[&[u8]], db: u8) -> Result<Vec<u8>, String> {
    encode_mutation_for_version(words, db, || version::FIRST)
}

/// Encodes a command for the Raft log. `cluster_version` returns the protocol version that all nodes support; it is
/// called only if version 1 cannot apply the command.
///
/// # Errors
/// The command is unknown, does not act on keys, or is administrative (a source may change the data, but not the
/// cluster). Or the cluster version does not support the command yet, so some node could not apply it.
pub fn encode_mutation_for_version(
    words: &[&[u8]],
    db: u8,
    cluster_version: impl Fn() -> u16,
) -> Result<Vec<u8>, String> {
    let is_on_keys = |spec: &&Spec| {
        (spec.route != Route::Session || spec.is_publish_command())
            && !spec.flags.has(Flags::ADMIN)
            && !spec.name.starts_with("__")
    };
    let spec =
        find_command(words).filter(|spec| is_on_keys(spec) && spec.arity_matches(words.len()));
    let spec = spec.ok_or_else(|| format!("unsupported command '{}'", display_name(words)))?;
    if spec.version > version::FIRST && spec.version > cluster_version() {
        return Err(format!(
            "the command '{}' needs cluster version {}: upgrade every node",
            spec.name, spec.version
        ));
    }
    if words.len() > ARGS_MAX_VERSION_1 && !Feature::LongRequests.is_in(cluster_version()) {
        return Err(format!(
            "'{}' takes at most {ARGS_MAX_VERSION_1} arguments until every node is upgraded",
            spec.name
        ));
    }
    let mut bytes = Vec::new();
    mutation::write_slices(
        &mut bytes,
        spec.id,
        mutation::NO_SINGLE_SLOT,
        db,
        &words[1..],
    );
    Ok(bytes)
}

/// The index of the `EX`, `PX`, `EXAT` or `PXAT` option in a string command such as `SET`. Skips keys and values, which
/// may have the same spelling.
fn find_expiry_option<W: AsRef<[u8]>>(words: &[W]) -> Option<usize> {
    let is = |index: usize, names: &[&str]| {
        let word = words.get(index).map_or(&[][..], AsRef::as_ref);
        names
            .iter()
            .any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
    };
    let mut index = match () {
        () if is(0, &["set"]) => 3,
        () if is(0, &["getex", "increx"]) => 2,
        () if is(0, &["msetex"]) => {
            let pairs = usize::try_from(parse_int(words.get(1)?.as_ref())?).ok()?;
            pairs.checked_add(1)?.checked_mul(2)?
        }
        () => return None,
    };
    while index < words.len() && !is(index, &["ex", "px", "exat", "pxat"]) {
        index += 1 + usize::from(is(index, &["ifeq", "ifne", "ifdeq", "ifdne"]));
    }
    (index < words.len()).then_some(index)
}

/// Rewrites a command with a relative expiry, which servers before Redis 7 still send, to use an absolute one. Returns
/// `None` if the command needs no rewriting.
pub fn with_absolute_expiry(words: &[&[u8]], now_ms: u64) -> Option<Vec<Vec<u8>>> {
    let is = |index: usize, name: &str| {
        let word = words.get(index);
        word.is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()))
    };
    let at_ms = |index: usize, unit_ms: i64| {
        let left_ms = parse_int(words.get(index)?)?.checked_mul(unit_ms)?;
        let at_ms = left_ms.checked_add(now_ms as i64)?.max(1);
        Some(at_ms.to_string().into_bytes())
    };
    let copy = || -> Vec<Vec<u8>> { words.iter().map(|word| word.to_vec()).collect() };
    if is(0, "expire") || is(0, "pexpire") {
        let mut owned = copy();
        owned[2] = at_ms(2, if is(0, "expire") { 1000 } else { 1 })?;
        owned[0] = b"PEXPIREAT".to_vec();
        return Some(owned);
    }
    if is(0, "setex") || is(0, "psetex") {
        let at_ms = at_ms(2, if is(0, "setex") { 1000 } else { 1 })?;
        let [key, value] = [1, 3].map(|index| words.get(index).map(|word| word.to_vec()));
        return Some(vec![b"SET".to_vec(), key?, value?, b"PXAT".to_vec(), at_ms]);
    }
    if let Some(found) =
        find_expiry_option(words).filter(|index| is(*index, "ex") || is(*index, "px"))
    {
        let mut owned = copy();
        owned[found + 1] = at_ms(found + 1, if is(found, "ex") { 1000 } else { 1 })?;
        owned[found] = b"PXAT".to_vec();
        return Some(owned);
    }
    let is_absolute = || (4..words.len()).any(|index| is(index, "absttl"));
    if is(0, "restore") && words.get(2) != Some(&&b"0"[..]) && !is_absolute() {
        let mut owned = copy();
        owned[2] = at_ms(2, 1)?;
        owned.push(b"ABSTTL".to_vec());
        return Some(owned);
    }
    None
}

/// Calls `each` with the commands that add a value's elements to an existing collection. Those for a JSON document
/// or a Bloom filter replace it, so its key must not hold another type.
///
/// # Errors
/// `each` fails, or the value is a string, a stream or a custom value.
pub fn emit_append_commands(
    key: &[u8],
    value: &Value,
    each: &mut CommandSink<'_>,
) -> Result<(), String> {
    match value.view() {
        ValueRef::List(list) => {
            emit_chunked(b"RPUSH", key, list.iter().map(|element| [element]), each)
        }
        ValueRef::Set(set) => {
            let members: Vec<_> = set.iter().map(|element| element.to_bytes()).collect();
            emit_chunked(
                b"SADD",
                key,
                members.iter().map(|element| [&**element]),
                each,
            )
        }
        ValueRef::Hash(hash) => {
            emit_chunked(
                b"HSET",
                key,
                hash.iter().map(|(field, value)| [field, value]),
                each,
            )?;
            for (field, _) in hash.iter() {
                if let Some(at_ms) = hash.expiry_ms(field) {
                    let at_ms = at_ms.to_string();
                    each(&[b"HPEXPIREAT", key, at_ms.as_bytes(), b"FIELDS", b"1", field])?;
                }
            }
            Ok(())
        }
        ValueRef::SortedSet(set) => {
            let scores: Vec<_> = set.iter().map(|(_, score)| score.to_string()).collect();
            let pairs = set.iter().zip(&scores);
            emit_chunked(
                b"ZADD",
                key,
                pairs.map(|((member, _), score)| [score.as_bytes(), member]),
                each,
            )
        }
        ValueRef::Json(document) => emit_document(key, document, JSON_PIECE_BYTES, each),
        ValueRef::Bloom(filter) => emit_bloom_chunks(key, filter, each),
        ValueRef::String(_) | ValueRef::Stream(_) | ValueRef::Custom(_) => {
            Err(format!("the value of '{}' is invalid", key.escape_ascii()))
        }
    }
}

fn emit_bloom_chunks(key: &[u8], filter: &Bloom, each: &mut CommandSink<'_>) -> Result<(), String> {
    each(&[b"BF.LOADCHUNK", key, b"1", &filter.outline().to_bytes()])?;
    let mut position = 0;
    while let chunk @ [_, ..] = filter.chunk_at(position) {
        position += chunk.len();
        if chunk.iter().any(|byte| *byte != 0) {
            each(&[
                b"BF.LOADCHUNK",
                key,
                (position + 1).to_string().as_bytes(),
                chunk,
            ])?;
        }
    }
    Ok(())
}

fn emit_chunked<'e, const N: usize>(
    name: &[u8],
    key: &[u8],
    elements: impl Iterator<Item = [&'e [u8]; N]>,
    each: &mut CommandSink<'_>,
) -> Result<(), String> {
    let (mut words, mut bytes) = (vec![name, key], 0);
    for element in elements {
        bytes += element.iter().map(|part| part.len() + 16).sum::<usize>();
        words.extend(element);
        if bytes > APPEND_COMMAND_BYTES_SOFT {
            each(&words)?;
            words.truncate(2);
            bytes = 0;
        }
    }
    match words.len() {
        2 => Ok(()),
        _ => each(&words),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translated(line: &str) -> String {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let words = with_absolute_expiry(&words, 1_000_000).unwrap_or_default();
        let words = words
            .iter()
            .map(|word| String::from_utf8_lossy(word).into_owned());
        words.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn relative_expiries_become_absolute() {
        for (line, expected) in [
            ("EXPIRE k 5", "PEXPIREAT k 1005000"),
            ("pexpire k -2000000", "PEXPIREAT k 1"),
            ("SETEX k 1 v", "SET k v PXAT 1001000"),
            ("SET k v NX EX 2", "SET k v NX PXAT 1002000"),
            // A value that looks like an option.
            ("SET k px", ""),
            ("SET k v IFNE ex PX 5", "SET k v IFNE ex PXAT 1000005"),
            ("MSETEX 2 a ex px 1 EX 2", "MSETEX 2 a ex px 1 PXAT 1002000"),
            ("MSETEX 9223372036854775807 a b EX 2", ""),
            ("INCREX k EX 2 ENX", "INCREX k PXAT 1002000 ENX"),
            ("EXPIRE k 9223372036854775807", ""),
            ("SET k v PXAT 7", ""),
            ("RESTORE k 10 payload", "RESTORE k 1000010 payload ABSTTL"),
            ("RESTORE k 10 payload ABSTTL", ""),
            ("RESTORE k 0 payload", ""),
            ("PEXPIREAT k 9", ""),
        ] {
            assert_eq!(translated(line), expected, "{line}");
        }
    }

    #[test]
    fn a_command_is_rejected_until_the_cluster_version_supports_it() {
        let words: [&[u8]; 4] = [b"MSETEX", b"1", b"k", b"v"];
        let refused = encode_mutation_for_version(&words, 0, || version::FIRST).unwrap_err();
        assert!(refused.contains("needs cluster version 2"), "{refused}");
        assert!(encode_mutation_for_version(&words, 0, || version::SECOND).is_ok());
    }

    #[test]
    fn commands_resolve_by_original_name_and_admin_ones_are_rejected() {
        let name = |line: &str| {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            find_command(&words).map(|spec| spec.name)
        };
        assert_eq!(name("SeT k v"), Some("set"));
        assert_eq!(name("XGROUP CREATE k g 0"), Some("xgroup|create"));
        assert_eq!(name("XGROUP NOSUCH"), None);
        assert_eq!(name("nosuch"), None);
        let refused: [&[&[u8]]; 5] = [
            &[b"PING"],
            &[b"SET", b"k"],
            &[b"__EXEC", b"x"],
            &[b"REPLICAOF", b"h", b"1"],
            &[b"ACL", b"SETUSER", b"one", b"on"],
        ];
        for words in refused {
            assert!(encode_mutation(words, 0).is_err(), "{words:?}");
        }
    }
}
