//! What `COMMAND` says of each command, held against Redis 7.2: the version that a node announces.

use std::collections::BTreeMap;

use super::golden::redis::Redis;
use super::resolve::tests::request;
use super::{command, public};
use crate::resp::Reply;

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
const LATER: &[(&str, &str)] = &[("set", "comparison-value"), ("xreadgroup", "min-idle-time")];

fn redis_says(line: &str) -> Option<Fact> {
    let mut redis = Redis::start_pinned("redis-7.2")?;
    redis.run_line("HELLO 3");
    let reply = String::from_utf8(redis.run_line(line)).expect("UTF-8");
    Some(parse(&mut reply.as_str()))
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
    let Some(theirs) = redis_says("COMMAND") else {
        return;
    };
    let (mut redis, mut quorate) = (BTreeMap::new(), BTreeMap::new());
    by_name(&theirs.without(&["notes"]), &mut redis);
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

#[test]
fn command_docs_are_those_of_redis() {
    let Some(theirs) = redis_says("COMMAND DOCS") else {
        return;
    };
    let (mut redis, mut quorate) = (BTreeMap::new(), BTreeMap::new());
    docs_by_name(&theirs, &mut redis);
    docs_by_name(&quorate_says("command docs"), &mut quorate);
    let compared = quorate.keys().filter(|name| redis.contains_key(*name));
    assert!(compared.count() > public().count());
    for (name, docs) in &quorate {
        // Redis does not describe the arguments of `DEBUG`.
        let Some(expected) = redis.get(name).filter(|_| name != "debug") else {
            continue;
        };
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
                        let fact = fact.without(&["since", "deprecated_since"]);
                        let later = LATER.iter().find(|(command, _)| command == name);
                        Some(later.map_or(fact.clone(), |(_, one)| fact.without_argument(one)))
                    }
                    _ => Some(fact.clone()),
                }
            };
            assert_eq!(said(docs), said(expected), "{name}: {field}");
        }
    }
}
