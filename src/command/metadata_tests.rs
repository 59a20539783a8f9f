//! Compares the output of `COMMAND` with Redis 7.2, and with Redis 8.8 and Valkey 9.1 for newer commands.

use std::collections::BTreeMap;

use super::golden::redis::Redis;
use super::{command, public_commands, resolve};
use crate::command::golden::grammar::with_line_args;
use crate::net::resp::{Protocol, Reply, encode};

/// A normalized reply, built from a `Reply` or from RESP3 text.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum ReplyTree {
    Number(i64),
    Text(String),
    /// An array or set. It is sorted if it holds only strings, because the order of flags does not matter.
    List(Vec<ReplyTree>),
    Map(BTreeMap<String, ReplyTree>),
}

impl ReplyTree {
    fn list(mut items: Vec<ReplyTree>) -> ReplyTree {
        if items.iter().all(|item| matches!(item, ReplyTree::Text(_))) {
            items.sort();
        }
        ReplyTree::List(items)
    }

    fn from_reply(reply: &Reply<'_>) -> ReplyTree {
        match reply {
            Reply::Int(number) => ReplyTree::Number(*number),
            Reply::Simple(text) => ReplyTree::Text(text.to_string()),
            Reply::Bulk(text) => ReplyTree::Text(String::from_utf8_lossy(text).into_owned()),
            Reply::Array(items) | Reply::Set(items) => {
                ReplyTree::list(items.iter().map(ReplyTree::from_reply).collect())
            }
            Reply::Map(pairs) => {
                let pairs = pairs.as_chunks::<2>().0.iter();
                ReplyTree::Map(
                    pairs
                        .map(|pair| {
                            (
                                ReplyTree::from_reply(&pair[0]).text(),
                                ReplyTree::from_reply(&pair[1]),
                            )
                        })
                        .collect(),
                )
            }
            other => panic!("{other:?}"),
        }
    }

    fn text(&self) -> String {
        match self {
            ReplyTree::Text(text) => text.clone(),
            other => panic!("{other:?} is not a string"),
        }
    }

    fn items(&self) -> &[ReplyTree] {
        match self {
            ReplyTree::List(items) => items,
            other => panic!("{other:?} is not a list"),
        }
    }

    fn map(&self) -> &BTreeMap<String, ReplyTree> {
        match self {
            ReplyTree::Map(map) => map,
            other => panic!("{other:?} is not a map"),
        }
    }

    /// A copy without the argument of this name, at any depth.
    fn without_argument(&self, name: &str) -> ReplyTree {
        let is_match = |item: &ReplyTree| {
            let found = match item {
                ReplyTree::Map(map) => map.get("name"),
                _ => None,
            };
            found == Some(&ReplyTree::Text(name.into()))
        };
        match self {
            ReplyTree::List(items) => {
                let kept = items.iter().filter(|item| !is_match(item));
                ReplyTree::List(kept.map(|item| item.without_argument(name)).collect())
            }
            ReplyTree::Map(map) => {
                let map = map.iter();
                ReplyTree::Map(
                    map.map(|(key, tree)| (key.clone(), tree.without_argument(name)))
                        .collect(),
                )
            }
            other => other.clone(),
        }
    }

    /// A copy without these fields, at any depth.
    fn without_fields(&self, names: &[&str]) -> ReplyTree {
        match self {
            ReplyTree::List(items) => ReplyTree::List(
                items
                    .iter()
                    .map(|item| item.without_fields(names))
                    .collect(),
            ),
            ReplyTree::Map(map) => {
                let kept = map
                    .iter()
                    .filter(|(name, _)| !names.contains(&name.as_str()));
                ReplyTree::Map(
                    kept.map(|(name, tree)| (name.clone(), tree.without_fields(names)))
                        .collect(),
                )
            }
            other => other.clone(),
        }
    }
}

/// Parses one RESP3 value from the start of `rest`, and advances `rest` past it.
fn parse_resp3(rest: &mut &str) -> ReplyTree {
    let (line, after) = rest.split_once("\r\n").expect("a line");
    *rest = after;
    let (kind, text) = line.split_at(1);
    let count = || text.parse::<usize>().expect("a length");
    match kind {
        ":" => ReplyTree::Number(text.parse().expect("a number")),
        "+" => ReplyTree::Text(text.into()),
        "$" => {
            *rest = &after[count() + 2..];
            ReplyTree::Text(after[..count()].into())
        }
        "*" | "~" => ReplyTree::list((0..count()).map(|_| parse_resp3(rest)).collect()),
        "%" => {
            let pairs = (0..count()).map(|_| (parse_resp3(rest).text(), parse_resp3(rest)));
            ReplyTree::Map(pairs.collect())
        }
        _ => panic!("unexpected reply: {line}"),
    }
}

/// (command, argument) pairs that were added after Redis 7.2, or that only quorate has.
const ADDED_ARGUMENTS: &[(&str, &str)] = &[
    ("xreadgroup", "min-idle-time"),
    ("client|kill", "local"),
    ("client|list", "local"),
];

/// The reference servers, oldest first.
const REFERENCE_SERVERS: [&str; 3] = ["redis-7.2", "redis-8", "valkey-9"];

/// The reply of each of [`REFERENCE_SERVERS`] to the command `line`. `None` if one of them is not available.
fn reference_replies(line: &str) -> Option<Vec<ReplyTree>> {
    let query = |server| {
        let mut redis = Redis::start_pinned(server)?;
        redis.run_line("HELLO 3");
        let reply = String::from_utf8(redis.run_line(line)).expect("UTF-8");
        Some(parse_resp3(&mut reply.as_str()))
    };
    REFERENCE_SERVERS.into_iter().map(query).collect()
}

fn quorate_reply(line: &str) -> ReplyTree {
    ReplyTree::from_reply(&with_line_args(line, |args| {
        command(args).expect("a reply")
    }))
}

/// Adds each command and subcommand in a `COMMAND INFO` reply to `found`, keyed by name.
fn index_info_by_name(infos: &ReplyTree, found: &mut BTreeMap<String, Vec<ReplyTree>>) {
    for info in infos.items() {
        let info = info.items().to_vec();
        index_info_by_name(&info[9], found);
        found.insert(info[0].text(), info);
    }
}

/// Adds each command and subcommand in a `COMMAND DOCS` reply to `found`, keyed by name.
fn index_docs_by_name(docs: &ReplyTree, found: &mut BTreeMap<String, ReplyTree>) {
    for (name, tree) in docs.map() {
        if let Some(subcommands) = tree.map().get("subcommands") {
            index_docs_by_name(subcommands, found);
        }
        found.insert(name.clone(), tree.clone());
    }
}

#[test]
fn command_info_matches_redis() {
    let Some(theirs) = reference_replies("COMMAND") else {
        return;
    };
    let (mut redis, mut quorate) = (BTreeMap::new(), BTreeMap::new());
    // The oldest server that has a command takes precedence.
    for reported in theirs.iter().rev() {
        index_info_by_name(&reported.without_fields(&["notes"]), &mut redis);
    }
    index_info_by_name(&quorate_reply("command"), &mut quorate);
    let mut compared = 0;
    for (name, info) in &quorate {
        if let Some(expected) = redis.get(name) {
            compared += 1;
            assert_eq!(info[..9], expected[..9], "{name}");
        }
    }
    assert!(compared > public_commands().count());
}

/// The output of `COMMAND DOCS`, by command name.
type Docs = BTreeMap<String, ReplyTree>;

fn quorate_and_reference_docs() -> Option<(Docs, Vec<Docs>)> {
    let flat = |docs: &ReplyTree| {
        let mut found = BTreeMap::new();
        index_docs_by_name(docs, &mut found);
        found
    };
    let theirs = reference_replies("COMMAND DOCS")?;
    Some((
        flat(&quorate_reply("command docs")),
        theirs.iter().map(flat).collect(),
    ))
}

#[test]
fn command_docs_match_redis() {
    let Some((quorate, servers)) = quorate_and_reference_docs() else {
        return;
    };
    let compared = quorate.keys().filter(|name| servers[0].contains_key(*name));
    assert!(compared.count() > public_commands().count());
    // Redis does not describe the arguments of `DEBUG`.
    for (name, docs) in quorate.iter().filter(|(name, _)| *name != "debug") {
        for field in [
            "since",
            "group",
            "doc_flags",
            "deprecated_since",
            "replaced_by",
            "arguments",
        ] {
            let reported = |docs_tree: &ReplyTree| {
                let tree = docs_tree.map().get(field)?;
                match field {
                    "arguments" => {
                        let tree = tree.without_fields(&["since", "deprecated_since", "summary"]);
                        // Valkey reports a `key_spec_index` for the field count, which is not a key.
                        let tree = match name == "hsetex" {
                            true => tree.without_fields(&["key_spec_index"]),
                            false => tree,
                        };
                        let later = ADDED_ARGUMENTS.iter().find(|(command, _)| command == name);
                        Some(later.map_or(tree.clone(), |(_, argument)| {
                            tree.without_argument(argument)
                        }))
                    }
                    // The wording is our own, so compare only the first command that it names.
                    "replaced_by" => {
                        let text = tree.text();
                        let command = text.split('`').nth(1).and_then(|one| one.split(' ').next());
                        Some(ReplyTree::Text(command.unwrap_or_default().into()))
                    }
                    _ => Some(tree.clone()),
                }
            };
            let theirs = servers.iter().filter_map(|server| server.get(name));
            let (ours, theirs): (_, Vec<_>) = (reported(docs), theirs.map(reported).collect());
            assert!(
                theirs.is_empty() || theirs.contains(&ours),
                "{name}: {field}: {ours:?} matches none of {theirs:?}"
            );
        }
    }
}

/// The keywords among a command's arguments.
fn argument_keywords(docs: &ReplyTree) -> Vec<String> {
    let token = docs.map().get("token").map(ReplyTree::text);
    let arguments = docs
        .map()
        .get("arguments")
        .map_or(&[][..], ReplyTree::items);
    token
        .into_iter()
        .chain(arguments.iter().flat_map(argument_keywords))
        .collect()
}

#[test]
fn data_types_have_every_command_and_option_of_redis_and_valkey() {
    const GROUPS: &str = "string generic bitmap list set hash sorted-set geo hyperloglog stream";
    let Some((quorate, servers)) = quorate_and_reference_docs() else {
        return;
    };
    let mut missing = Vec::new();
    for (name, docs) in servers.iter().flatten() {
        let group = docs.map()["group"].text();
        if name == "migrate" || !GROUPS.split(' ').any(|known_group| known_group == group) {
            continue;
        }
        let Some(ours) = quorate.get(name).map(argument_keywords) else {
            missing.push(name.clone());
            continue;
        };
        let unknown = argument_keywords(docs)
            .into_iter()
            .filter(|token| !ours.contains(token));
        missing.extend(unknown.map(|token| format!("{name} {token}")));
    }
    assert_eq!(missing, [""; 0]);
}

#[test]
fn unimplemented_redis_and_valkey_commands_are_reported_as_unsupported() {
    let Some((quorate, servers)) = quorate_and_reference_docs() else {
        return;
    };
    let theirs = servers.iter().flatten();
    let missing = theirs.filter(|(name, _)| !quorate.contains_key(*name));
    let mut names: Vec<&str> = missing.map(|(name, _)| name.as_str()).collect();
    // Commands of modules that the reference servers are built without.
    names.extend(["FT.SEARCH", "FT._LIST", "TS.ADD", "CF.ADD", "TOPK.LIST"]);
    names.retain(|name| {
        let error = with_line_args(&name.replace('|', " "), |args| resolve(args).unwrap_err());
        !error.0.contains("is not supported by quorate")
    });
    assert_eq!(names, [""; 0]);
}

#[test]
fn command_getkeys_matches_redis() {
    let Some(mut redis) = Redis::start_pinned("redis-8") else {
        return;
    };
    for line in [
        "eval x 0",
        "eval x 1",
        "eval x 1 a b",
        "eval x 2 a",
        "eval x -1",
        "eval x y",
        "eval_ro x 0",
        "evalsha x 0",
        "evalsha_ro x 0 a",
        "fcall x 0",
        "fcall_ro x 0",
        "zunion 0 a",
        "zunion 2 a",
        "zunionstore d 0 a",
        "zunionstore d 2 a",
        "zunionstore d 2 a b",
        "lmpop 5 a left",
        "spublish a b",
        "ssubscribe a b",
        "msetex 2 a b c d ex 1",
        "msetex 2 a b c",
        "msetex 3 a b c d",
        "msetex 0 a b",
        "delex a",
        "delex a ifdne b",
        "digest a",
        "increx a",
        "set a b ifeq c",
        "set a b ifne c get",
    ] {
        let line = format!("command getkeysandflags {line}");
        let reply = with_line_args(&line, |args| command(args).unwrap_or_else(Reply::from));
        let mut ours = Vec::new();
        encode(&reply, Protocol::Resp2, &mut ours);
        let [ours, theirs] = [ours, redis.run_line(&line)].map(String::from_utf8);
        assert_eq!(ours, theirs, "{line}");
    }
}
