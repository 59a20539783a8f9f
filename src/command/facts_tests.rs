//! What `COMMAND` says of each command, held against what Redis 7.2.6 says of it where that lies
//! beside the repository (`../shared/redis`, see its README).

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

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

/// Reads as much of JSON as the files have: no fractions, and escapes of quotes only.
struct Json<'t>(&'t str);

impl Json<'_> {
    fn eat(&mut self, mark: char) -> bool {
        self.0 = self.0.trim_start();
        let rest = self.0.strip_prefix(mark);
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }

    fn fact(&mut self) -> Fact {
        if self.eat('[') {
            let mut items = Vec::new();
            while !self.eat(']') {
                items.push(self.fact());
                self.eat(',');
            }
            return Fact::list(items);
        }
        if self.eat('{') {
            let mut map = BTreeMap::new();
            while !self.eat('}') {
                let name = self.fact().text();
                assert!(self.eat(':'));
                map.insert(name, self.fact());
                self.eat(',');
            }
            return Fact::Map(map);
        }
        if self.eat('"') {
            let ends = self.0.match_indices('"').map(|(at, _)| at);
            let end = { ends }
                .find(|at| !self.0[..*at].ends_with('\\'))
                .expect("a closing quote");
            let (text, rest) = self.0.split_at(end);
            self.0 = &rest[1..];
            return Fact::Text(text.replace("\\\"", "\""));
        }
        let end = self.0.find([',', ']', '}']).unwrap_or(self.0.len());
        let (number, rest) = self.0.split_at(end);
        self.0 = rest;
        Fact::Number(number.trim().parse().expect("a number"))
    }
}

/// Arguments that commands have since a later version.
const LATER: &[(&str, &str)] = &[("set", "comparison-value"), ("xreadgroup", "min-idle-time")];

fn redis_says(file: &str) -> Option<Fact> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../shared/redis");
    match fs::read_to_string(folder.join(file)) {
        Ok(text) => Some(Json(&text).fact()),
        Err(error) => {
            crate::rt::skip::skip(&format!("there is no {file}: {error}"));
            None
        }
    }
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
    let Some(theirs) = redis_says("command-7.2.6.json") else {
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
    let Some(theirs) = redis_says("command-docs-7.2.6.json") else {
        return;
    };
    let (mut redis, mut quorate) = (BTreeMap::new(), BTreeMap::new());
    docs_by_name(&theirs, &mut redis);
    docs_by_name(&quorate_says("command docs"), &mut quorate);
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
