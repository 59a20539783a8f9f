//! What `COMMAND` says of each command, held against Redis 7.2, and against Redis 8.8 and Valkey 9.1 for
//! what came later.

use std::collections::BTreeMap;

use super::golden::redis::Redis;
use super::{command, public, resolve};
use crate::command::golden::grammar::request;
use crate::resp::{Protocol, Reply, encode};

/// A value as both ways of writing it have it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Fact {
    Number(i64),
    Text(String),
    /// Sorted where it holds nothing but texts: flags have no order.
    List(Vec<Fact>),
    Map(BTreeMap<String, Fact>),
}

impl Fact {
    fn list(mut items: Vec<Fact>) -> Fact {
        if items.iter().all(|item| matches!(item, Fact::Text(_))) {
            items.sort();
        }
        Fact::List(items)
    }

    fn of(reply: &Reply<'_>) -> Fact {
        match reply {
            Reply::Int(number) => Fact::Number(*number),
            Reply::Simple(text) => Fact::Text(text.to_string()),
            Reply::Bulk(text) => Fact::Text(String::from_utf8_lossy(text).into_owned()),
            Reply::Array(items) | Reply::Set(items) => {
                Fact::list(items.iter().map(Fact::of).collect())
            }
            Reply::Map(pairs) => {
                let pairs = pairs.chunks_exact(2);
                Fact::Map(
                    pairs
                        .map(|pair| (Fact::of(&pair[0]).text(), Fact::of(&pair[1])))
                        .collect(),
                )
            }
            other => panic!("{other:?}"),
        }
    }

    fn text(&self) -> String {
        match self {
            Fact::Text(text) => text.clone(),
            other => panic!("{other:?} is no text"),
        }
    }

    fn items(&self) -> &[Fact] {
        match self {
            Fact::List(items) => items,
            other => panic!("{other:?} is no list"),
        }
    }

    fn map(&self) -> &BTreeMap<String, Fact> {
        match self {
            Fact::Map(map) => map,
            other => panic!("{other:?} is no map"),
        }
    }

    /// The same without the argument of this name, however deep.
    fn without_argument(&self, name: &str) -> Fact {
        let is_meant = |item: &Fact| {
            let found = match item {
                Fact::Map(map) => map.get("name"),
                _ => None,
            };
            found == Some(&Fact::Text(name.into()))
        };
        match self {
            Fact::List(items) => {
                let kept = items.iter().filter(|item| !is_meant(item));
                Fact::List(kept.map(|item| item.without_argument(name)).collect())
            }
            Fact::Map(map) => {
                let map = map.iter();
                Fact::Map(
                    map.map(|(key, fact)| (key.clone(), fact.without_argument(name)))
                        .collect(),
                )
            }
            other => other.clone(),
        }
    }

    /// The same without these fields, however deep.
    fn without(&self, names: &[&str]) -> Fact {
        match self {
            Fact::List(items) => Fact::List(items.iter().map(|item| item.without(names)).collect()),
            Fact::Map(map) => {
                let kept = map
                    .iter()
                    .filter(|(name, _)| !names.contains(&name.as_str()));
                Fact::Map(
                    kept.map(|(name, fact)| (name.clone(), fact.without(names)))
                        .collect(),
                )
            }
            other => other.clone(),
        }
    }
}

/// Takes one RESP3 value off the front of `rest`.
fn parse(rest: &mut &str) -> Fact {
    let (line, after) = rest.split_once("\r\n").expect("a line");
    *rest = after;
    let (kind, text) = line.split_at(1);
    let count = || text.parse::<usize>().expect("a length");
    match kind {
        ":" => Fact::Number(text.parse().expect("a number")),
        "+" => Fact::Text(text.into()),
        "$" => {
            *rest = &after[count() + 2..];
            Fact::Text(after[..count()].into())
        }
        "*" | "~" => Fact::list((0..count()).map(|_| parse(rest)).collect()),
        "%" => {
            let pairs = (0..count()).map(|_| (parse(rest).text(), parse(rest)));
            Fact::Map(pairs.collect())
        }
        _ => panic!("unexpected reply: {line}"),
    }
}

/// Arguments that commands have since a later version.
const LATER: &[(&str, &str)] = &[("xreadgroup", "min-idle-time")];

/// The reference servers, oldest first.
const SERVERS: [&str; 3] = ["redis-7.2", "redis-8", "valkey-9"];

/// What each of [`SERVERS`] answers.
fn servers_say(line: &str) -> Option<Vec<Fact>> {
    let ask = |server| {
        let mut redis = Redis::start_pinned(server)?;
        redis.run_line("HELLO 3");
        let reply = String::from_utf8(redis.run_line(line)).expect("UTF-8");
        Some(parse(&mut reply.as_str()))
    };
    SERVERS.into_iter().map(ask).collect()
}

fn quorate_says(line: &str) -> Fact {
    Fact::of(&request(line, |args| command(args).expect("a reply")))
}

/// Commands and subcommands of `COMMAND INFO` by name.
fn by_name(infos: &Fact, found: &mut BTreeMap<String, Vec<Fact>>) {
    for info in infos.items() {
        let info = info.items().to_vec();
        by_name(&info[9], found);
        found.insert(info[0].text(), info);
    }
}

/// The same of `COMMAND DOCS`.
fn docs_by_name(docs: &Fact, found: &mut BTreeMap<String, Fact>) {
    for (name, fact) in docs.map() {
        if let Some(subcommands) = fact.map().get("subcommands") {
            docs_by_name(subcommands, found);
        }
        found.insert(name.clone(), fact.clone());
    }
}

#[test]
fn command_info_is_that_of_redis() {
    let Some(theirs) = servers_say("COMMAND") else {
        return;
    };
    let (mut redis, mut quorate) = (BTreeMap::new(), BTreeMap::new());
    // The oldest server that has a command counts.
    for said in theirs.iter().rev() {
        by_name(&said.without(&["notes"]), &mut redis);
    }
    by_name(&quorate_says("command"), &mut quorate);
    let mut compared = 0;
    for (name, info) in &quorate {
        if let Some(expected) = redis.get(name) {
            compared += 1;
            assert_eq!(info[..9], expected[..9], "{name}");
        }
    }
    assert!(compared > public().count());
}

/// `COMMAND DOCS` by name: ours, and that of each of [`SERVERS`].
type Docs = BTreeMap<String, Fact>;

fn all_docs() -> Option<(Docs, Vec<Docs>)> {
    let flat = |docs: &Fact| {
        let mut found = BTreeMap::new();
        docs_by_name(docs, &mut found);
        found
    };
    let theirs = servers_say("COMMAND DOCS")?;
    Some((
        flat(&quorate_says("command docs")),
        theirs.iter().map(flat).collect(),
    ))
}

#[test]
fn command_docs_are_those_of_redis() {
    let Some((quorate, servers)) = all_docs() else {
        return;
    };
    let compared = quorate.keys().filter(|name| servers[0].contains_key(*name));
    assert!(compared.count() > public().count());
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
            let said = |of: &Fact| {
                let fact = of.map().get(field)?;
                match field {
                    "arguments" => {
                        let fact = fact.without(&["since", "deprecated_since", "summary"]);
                        // Valkey gives the count of fields a key specification.
                        let fact = match name == "hsetex" {
                            true => fact.without(&["key_spec_index"]),
                            false => fact,
                        };
                        let later = LATER.iter().find(|(command, _)| command == name);
                        Some(later.map_or(fact.clone(), |(_, one)| fact.without_argument(one)))
                    }
                    _ => Some(fact.clone()),
                }
            };
            let theirs = servers.iter().filter_map(|server| server.get(name));
            let (ours, theirs): (_, Vec<_>) = (said(docs), theirs.map(said).collect());
            assert!(
                theirs.is_empty() || theirs.contains(&ours),
                "{name}: {field}: {ours:?} is none of {theirs:?}"
            );
        }
    }
}

/// The keywords among a command's arguments.
fn tokens(docs: &Fact) -> Vec<String> {
    let own = docs.map().get("token").map(Fact::text);
    let arguments = docs.map().get("arguments").map_or(&[][..], Fact::items);
    own.into_iter()
        .chain(arguments.iter().flat_map(tokens))
        .collect()
}

#[test]
fn data_types_have_every_command_and_option_of_redis_and_valkey() {
    const GROUPS: &str = "string generic bitmap list set hash sorted-set geo hyperloglog stream";
    let Some((quorate, servers)) = all_docs() else {
        return;
    };
    let mut lacking = Vec::new();
    for (name, docs) in servers.iter().flatten() {
        let group = docs.map()["group"].text();
        if name == "migrate" || !GROUPS.split(' ').any(|one| one == group) {
            continue;
        }
        let Some(ours) = quorate.get(name).map(tokens) else {
            lacking.push(name.clone());
            continue;
        };
        let unknown = tokens(docs)
            .into_iter()
            .filter(|token| !ours.contains(token));
        lacking.extend(unknown.map(|token| format!("{name} {token}")));
    }
    assert_eq!(lacking, [""; 0]);
}

#[test]
fn other_commands_of_redis_and_valkey_are_reported_as_unsupported() {
    let Some((quorate, servers)) = all_docs() else {
        return;
    };
    let theirs = servers.iter().flatten();
    let lacking = theirs.filter(|(name, _)| !quorate.contains_key(*name));
    let mut names: Vec<&str> = lacking.map(|(name, _)| name.as_str()).collect();
    // Modules that the reference servers are built without.
    names.extend([
        "JSON.GET",
        "FT.SEARCH",
        "FT._LIST",
        "TS.ADD",
        "BF.ADD",
        "TOPK.LIST",
    ]);
    names.retain(|name| {
        let error = request(&name.replace('|', " "), |args| resolve(args).unwrap_err());
        !error.0.contains("is not supported by quorate")
    });
    assert_eq!(names, [""; 0]);
}

#[test]
fn command_getkeys_is_that_of_redis() {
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
        let reply = request(&line, |args| command(args).unwrap_or_else(Reply::from));
        let mut ours = Vec::new();
        encode(&reply, Protocol::Resp2, &mut ours);
        let [ours, theirs] = [ours, redis.run_line(&line)].map(String::from_utf8);
        assert_eq!(ours, theirs, "{line}");
    }
}
