//! `COMMAND`: renders the command table in Redis' reply format.
//!
//! The replies depend only on the arguments. Unlike Redis, they omit a command's change history and the notes on key
//! specifications.

use crate::base::compat::{BLOOM_MODULE, JSON_MODULE};
use crate::base::glob;
use crate::catalog::{Feature, version};
use crate::net::resp::{Args, Error, Reply, parse_int};

use super::access::Access;
use super::context::Renames;
use super::docs::{Docs, deprecation};
use super::help::help_at_version;
use super::levels::parse_with_prefix_under;
use super::resolve::{by_full_name_under, resolve_with};
use super::spec::{Category, Flags, Group, Keys, Spec};
use super::syntax::arguments;
use super::tips::tips;

/// Handles `COMMAND` and its subcommands. `args` start with `COMMAND` and have passed [`resolve`](super::resolve()).
///
/// # Errors
/// Invalid arguments, with Redis' error messages.
pub fn command(args: Args<'_>) -> Result<Reply<'static>, Error> {
    command_under(args, version::supported(), Renames::local())
}

/// Like [`command`], but describes the commands as of a cluster version, and under some node's `renames`. Scripts
/// need this: they run on every replica, and must get the same reply whatever its build and its settings.
pub(super) fn command_under(
    args: Args<'_>,
    version: u16,
    renames: Renames<'_>,
) -> Result<Reply<'static>, Error> {
    let all = || {
        renames
            .commands()
            .filter(move |spec| spec.version <= version)
    };
    let find = |name| by_full_name_under(name, renames).filter(|spec| spec.version <= version);
    let info = |spec| info_reply(spec, version);
    let Some(word) = args.try_get(1) else {
        return Ok(Reply::Array(all().map(info).collect()));
    };
    Ok(match word.to_ascii_lowercase().as_slice() {
        b"count" => Reply::count(all().count()),
        b"info" if args.len() == 2 => Reply::Array(all().map(info).collect()),
        b"info" => Reply::Array(
            args.iter_from(2)
                .map(|name| find(name).map_or(Reply::Null, info))
                .collect(),
        ),
        b"docs" if args.len() == 2 => docs_by_name(all(), version),
        b"docs" => docs_by_name(args.iter_from(2).filter_map(find), version),
        b"list" => list_reply(args, version, renames)?,
        b"getkeys" => getkeys(args.skip(2), version, renames, |key, _| {
            Reply::bulk_owned(key)
        })?,
        b"getkeysandflags" => getkeys(args.skip(2), version, renames, |key, access| {
            Reply::Array(vec![
                Reply::bulk_owned(key),
                simple_string_set(access.flags()),
            ])
        })?,
        b"help" => help_at_version("command", version),
        _ => return Err(Error::SYNTAX),
    })
}

/// Commands with the doc flag `syscmd`.
const SYSTEM_COMMANDS: &[&str] = &[
    "debug",
    "pfdebug",
    "pfselftest",
    "replconf",
    "restore-asking",
];

fn bulk(text: &'static str) -> Reply<'static> {
    Reply::bulk(text.as_bytes())
}

/// A set reply whose elements are simple strings.
fn simple_string_set(names: impl Iterator<Item = &'static str>) -> Reply<'static> {
    Reply::Set(names.map(Reply::Simple).collect())
}

fn subcommands_at_version(
    spec: &Spec,
    version: u16,
) -> impl Iterator<Item = &'static Spec> + use<> {
    let all = spec.subcommands.iter();
    all.filter(move |spec| spec.version <= version)
}

/// The `COMMAND INFO` reply for one command: an array of ten elements.
fn info_reply(spec: &Spec, version: u16) -> Reply<'static> {
    let keys = match spec.keys {
        // Cluster clients list every position up to the last key.
        Keys::Range {
            first,
            last: i32::MAX,
            step,
        } if Feature::OpenKeyRanges.is_in(version) => Keys::Range {
            first,
            last: -1,
            step,
        },
        keys => keys,
    };
    let (first, last, step) = match keys {
        Keys::Range { first, last, step } => (first, last, step),
        Keys::Counted {
            destination_index, ..
        } if destination_index != 0 => (destination_index as i32, destination_index as i32, 1),
        Keys::Custom(_) if spec.name.starts_with("sort") => (1, 1, 1),
        Keys::Custom(_) if spec.name.starts_with("georadius") => (1, 1, 1),
        _ => (0, 0, 0),
    };
    let subcommands = if spec.subcommands.is_empty() {
        Reply::Set(vec![])
    } else {
        Reply::Array(
            subcommands_at_version(spec, version)
                .map(|spec| info_reply(spec, version))
                .collect(),
        )
    };
    Reply::Array(vec![
        bulk(spec.name),
        Reply::Int(spec.arity as i64),
        simple_string_set(flag_names(spec)),
        Reply::Int(first as i64),
        Reply::Int(last as i64),
        Reply::Int(step as i64),
        simple_string_set(category_names(spec)),
        Reply::Set(tips(spec.name).map(bulk).collect()),
        Reply::Set(key_specs(spec, keys)),
        subcommands,
    ])
}

fn flag_names(spec: &Spec) -> impl Iterator<Item = &'static str> {
    let mut bits = spec.flags.0;
    if !matches!(spec.keys, Keys::None | Keys::Range { .. }) {
        bits |= Flags::MOVABLE_KEYS.0;
    }
    bit_names(bits, &Flags::NAMES)
}

fn category_names(spec: &Spec) -> impl Iterator<Item = &'static str> {
    bit_names(spec.categories().0, &Category::NAMES)
}

fn bit_names(bits: u32, names: &'static [&'static str]) -> impl Iterator<Item = &'static str> {
    names
        .iter()
        .enumerate()
        .filter(move |(bit, _)| bits & (1 << bit) != 0)
        .map(|(_, name)| *name)
}

fn key_specs(spec: &Spec, keys: Keys) -> Vec<Reply<'static>> {
    let (first_access, rest_access) = Access::for_command(spec);
    let same_access = first_access == rest_access;
    // A key specification of type `unknown`: for keys that follow a keyword at any position, or whose names are derived
    // from another key's value.
    let unknown = |flags: Reply<'static>| {
        let unknown = || map_reply([("type", bulk("unknown")), ("spec", Reply::Map(vec![]))]);
        map_reply([
            ("flags", flags),
            ("begin_search", unknown()),
            ("find_keys", unknown()),
        ])
    };
    match keys {
        Keys::None => vec![],
        _ if spec.name == "sort" || spec.name == "sort_ro" => {
            let key = key_spec(first_access, 1, find_keys_range(0, 1, 0));
            let patterns = unknown(simple_string_set(first_access.flags()));
            let destination =
                (!same_access).then(|| unknown(simple_string_set(rest_access.flags())));
            [key, patterns].into_iter().chain(destination).collect()
        }
        // A destination key may follow the radius and its unit.
        Keys::Custom(_) if spec.name.starts_with("georadius") => {
            let from = -spec.arity;
            let stored = ["STORE", "STOREDIST"].map(|word| {
                key_spec_after_keyword(rest_access, word, from, find_keys_range(0, 1, 0))
            });
            let key = key_spec(first_access, 1, find_keys_range(0, 1, 0));
            [key].into_iter().chain(stored).collect()
        }
        Keys::Range { first, last, step } if same_access || last == first => {
            let last = if last < 0 { last } else { last - first };
            vec![key_spec(
                first_access,
                first,
                find_keys_range(last, step, 0),
            )]
        }
        Keys::Range { first, last, step } => {
            let second = first + step;
            let last = if last < 0 { last } else { last - second };
            vec![
                key_spec(first_access, first, find_keys_range(0, 1, 0)),
                key_spec(rest_access, second, find_keys_range(last, step, 0)),
            ]
        }
        Keys::Counted {
            numkeys_index: arg_index,
            destination_index,
        } => {
            let destination = (destination_index != 0).then(|| {
                key_spec(
                    first_access,
                    destination_index as i32,
                    find_keys_range(0, 1, 0),
                )
            });
            let counted = key_spec(rest_access, arg_index as i32, find_keys_keynum(1));
            destination.into_iter().chain([counted]).collect()
        }
        Keys::CountedPairs => vec![key_spec(first_access, 1, find_keys_keynum(2))],
        Keys::Streams { from } => {
            let ids = find_keys_range(-1, 1, 2);
            vec![key_spec_after_keyword(
                first_access,
                "STREAMS",
                from as i32,
                ids,
            )]
        }
        Keys::Custom(_) => vec![unknown(simple_string_set(
            first_access.flags().chain(["incomplete"]),
        ))],
    }
}

/// A key specification whose keys start at argument `index`. `find` is its `find_keys` value.
fn key_spec(access: Access, index: i32, find: Reply<'static>) -> Reply<'static> {
    let search = map_reply([("index", Reply::Int(index as i64))]);
    key_spec_with_search(access, "index", search, find)
}

/// A key specification whose keys start after the keyword `word`. The search for the keyword begins at argument `from`.
fn key_spec_after_keyword(
    access: Access,
    word: &'static str,
    from: i32,
    find: Reply<'static>,
) -> Reply<'static> {
    let from = Reply::Int(from as i64);
    let search = map_reply([("keyword", bulk(word)), ("startfrom", from)]);
    key_spec_with_search(access, "keyword", search, find)
}

/// A key specification with a `begin_search` of the given kind.
fn key_spec_with_search(
    access: Access,
    kind: &'static str,
    search: Reply<'static>,
    find: Reply<'static>,
) -> Reply<'static> {
    let begin_search = map_reply([("type", bulk(kind)), ("spec", search)]);
    map_reply([
        ("flags", simple_string_set(access.flags())),
        ("begin_search", begin_search),
        ("find_keys", find),
    ])
}

/// A `find_keys` specification of type `range`. `last` is the position of the last key, relative to the first. If
/// `last` is negative, it counts from the end, and with a nonzero `limit` only the first 1/`limit` of the remaining
/// arguments are keys.
fn find_keys_range(last: i32, step: i32, limit: i64) -> Reply<'static> {
    let spec = map_reply([
        ("lastkey", Reply::Int(last as i64)),
        ("keystep", Reply::Int(step as i64)),
        ("limit", Reply::Int(limit)),
    ]);
    map_reply([("type", bulk("range")), ("spec", spec)])
}

fn find_keys_keynum(step: i64) -> Reply<'static> {
    let spec = map_reply([
        ("keynumidx", Reply::Int(0)),
        ("firstkey", Reply::Int(1)),
        ("keystep", Reply::Int(step)),
    ]);
    map_reply([("type", bulk("keynum")), ("spec", spec)])
}

fn map_reply<const N: usize>(pairs: [(&'static str, Reply<'static>); N]) -> Reply<'static> {
    Reply::Map(
        pairs
            .into_iter()
            .flat_map(|(name, value)| [bulk(name), value])
            .collect(),
    )
}

fn docs_by_name(specs: impl Iterator<Item = &'static Spec>, version: u16) -> Reply<'static> {
    Reply::Map(
        specs
            .flat_map(|spec| [bulk(spec.name), docs_reply(spec, version)])
            .collect(),
    )
}

fn docs_reply(spec: &'static Spec, version: u16) -> Reply<'static> {
    let docs = Docs::for_version(spec, version);
    let module = module_name(spec.group);
    let mut map = vec![
        bulk("summary"),
        bulk(docs.summary),
        bulk("since"),
        bulk(spec.since),
        bulk("group"),
        bulk(module.map_or(group_name(spec.group), |_| "module")),
        bulk("complexity"),
        bulk(docs.complexity),
    ];
    if let Some(module) = module {
        map.extend([bulk("module"), bulk(module)]);
    }
    if let Some((since, instead)) = deprecation(spec, version) {
        let flags = Reply::Set(vec![Reply::Simple("deprecated")]);
        map.extend([bulk("doc_flags"), flags]);
        map.extend([bulk("deprecated_since"), bulk(since)]);
        map.extend([bulk("replaced_by"), bulk(instead)]);
    }
    if SYSTEM_COMMANDS.contains(&spec.name) {
        let flags = Reply::Set(vec![Reply::Simple("syscmd")]);
        map.extend([bulk("doc_flags"), flags]);
    }
    let arguments = arguments(spec.name, version);
    if !arguments.is_empty() {
        map.extend([bulk("arguments"), Reply::Array(arguments)]);
    }
    if !spec.subcommands.is_empty() {
        map.push(bulk("subcommands"));
        map.push(docs_by_name(subcommands_at_version(spec, version), version));
    }
    Reply::Map(map)
}

pub(super) fn group_name(group: Group) -> &'static str {
    match group {
        Group::Generic => "generic",
        Group::String => "string",
        Group::List => "list",
        Group::Set => "set",
        Group::SortedSet => "sorted-set",
        Group::Hash => "hash",
        Group::PubSub => "pubsub",
        Group::Transactions => "transactions",
        Group::Connection => "connection",
        Group::Server => "server",
        Group::Scripting => "scripting",
        Group::HyperLogLog => "hyperloglog",
        Group::Cluster => "cluster",
        Group::Geo => "geo",
        Group::Stream => "stream",
        Group::Bitmap => "bitmap",
        Group::Json => "json",
        Group::Bloom => "bloom",
    }
}

/// The name of the module that has a group's commands in Redis.
fn module_name(group: Group) -> Option<&'static str> {
    match group {
        Group::Json => Some(JSON_MODULE),
        Group::Bloom => Some(BLOOM_MODULE),
        _ => None,
    }
}

/// `COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN glob]`.
fn list_reply(args: Args<'_>, version: u16, renames: Renames<'_>) -> Result<Reply<'static>, Error> {
    let filter: Box<dyn Fn(&Spec) -> bool> = match args.len() {
        2 => Box::new(|_| true),
        5 if args.is(2, "filterby") && args.is(3, "module") => Box::new(|spec| {
            module_name(spec.group).is_some_and(|name| name.as_bytes() == args.get(4))
        }),
        5 if args.is(2, "filterby") && args.is(3, "aclcat") => {
            let wanted = args.get(4).to_ascii_lowercase();
            Box::new(move |spec| category_names(spec).any(|name| name.as_bytes()[1..] == wanted))
        }
        5 if args.is(2, "filterby") && args.is(3, "pattern") => {
            let pattern = glob::Pattern::new(args.get(4), true)?;
            Box::new(move |spec| pattern.matches_name(spec.name))
        }
        _ => return Err(Error::SYNTAX),
    };
    Ok(Reply::Array(
        renames
            .commands()
            .flat_map(|spec| std::iter::once(spec).chain(spec.subcommands))
            .filter(|spec| spec.version <= version && filter(spec))
            .map(|spec| bulk(spec.name))
            .collect(),
    ))
}

/// The keys of the command in `args` with their access flags, each rendered by `render`.
fn getkeys(
    args: Args<'_>,
    version: u16,
    renames: Renames<'_>,
    render: impl Fn(&[u8], Access) -> Reply<'static>,
) -> Result<Reply<'static>, Error> {
    let resolve = |args| resolve_with(args, |name| renames.find(name));
    let since_v2 = Feature::ExtendedCommands.is_in(version);
    let name = args.try_get(0).unwrap_or_default();
    let spec = match (renames.find(name), args.try_get(1)) {
        (Some(container), Some(word)) if !container.subcommands.is_empty() => {
            by_full_name_under(&[name, b"|", word].concat(), renames)
        }
        (spec, _) => spec,
    };
    let spec = spec.filter(|spec| spec.version <= version);
    let spec = spec.ok_or(Error::from_static("ERR Invalid command specified"))?;
    if matches!(spec.keys, Keys::None) || (since_v2 && !Access::for_command(spec).0.is_key()) {
        return Err(Error::from_static("ERR The command has no key arguments"));
    }
    if resolve(args).is_err() {
        return Err(Error::from_static(
            "ERR Invalid number of arguments specified for command",
        ));
    }
    let mut found = Vec::new();
    let prefix = parse_with_prefix_under(args, renames)
        .ok()
        .filter(|_| spec.name == "with");
    let once = prefix.and_then(|(options, _)| options.once);
    // Before cluster version 3, `ONCE` is a syntax error, and all keys of `WITH` are reported as only read.
    let (command, args) = match prefix {
        Some((_, inner)) if Feature::Once.is_in(version) => {
            found.extend(once.map(|once| render(once.key, Access::RECEIPT)));
            (resolve(args.skip(inner)).ok(), args.skip(inner))
        }
        _ => (once.is_none().then_some(spec), args),
    };
    if let Some(spec) = command.filter(|spec| !since_v2 || has_valid_numkeys(spec, args)) {
        let ((first, rest), start) = (
            Access::for_getkeysandflags(spec, args, version),
            found.len(),
        );
        spec.for_each_key(args, |arg_index| {
            let access = if found.len() == start { first } else { rest };
            found.push(render(args.get(arg_index), access));
        });
    }
    let may_have_none = since_v2 && spec.flags.has(Flags::NO_MANDATORY_KEYS);
    if found.is_empty() && !may_have_none {
        return Err(Error::from_static(
            "ERR Invalid arguments specified for command",
        ));
    }
    Ok(Reply::Array(found))
}

/// Returns false if a request's `numkeys` is not positive, or exceeds the number of keys that follow it.
fn has_valid_numkeys(spec: &Spec, args: Args<'_>) -> bool {
    let (arg_index, step) = match spec.keys {
        Keys::Counted {
            numkeys_index: arg_index,
            ..
        } => (arg_index, 1),
        Keys::CountedPairs => (1, 2),
        _ => return true,
    };
    let keys = args.len().saturating_sub(arg_index + 1).div_ceil(step);
    let count = args.try_get(arg_index).and_then(parse_int);
    count.is_some_and(|count| (1..=keys as i64).contains(&count))
}

#[cfg(test)]
#[path = "introspect_tests.rs"]
mod tests;
