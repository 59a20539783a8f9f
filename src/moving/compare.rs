//! `quorate compare`: whether two servers hold the same. Values are compared for what they are, whatever form
//! each server gives them.

use std::time::Duration;

use crate::limits::DATABASES;
use crate::rdb::{read_value, unseal};
use crate::remote::{Answer, Remote, encode};
use crate::value::{EncodingLimits, StreamId, ValueRef};

use super::arguments::Arguments;
use super::progress::Progress;
use super::status::Failure;

const USAGE: &str = "\
usage: quorate compare HOST:PORT HOST:PORT

Compares the keys of the first server, their values and when they expire, with those of the second.
  --sample N       only about N keys of each database
  --source-user, --source-pass, --source-tls   who asks the first server, and how
  --user, --pass, --tls, --cacert              the same for the second";

const PATIENCE: Duration = Duration::from_secs(60);

/// Keys that are asked for at a time.
const KEYS: &str = "500";

/// A key that differs is looked at again so often, since it may just be changing.
const LOOKS: usize = 20;
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// Keys that are named; further ones are counted.
const SHOWN_MAX: u64 = 20;

/// How far the times at which a key expires may lie apart, in ms: clocks differ, and so does the time that an
/// answer takes.
const CLOSE_MS: u64 = 2000;

pub fn run(args: &[String]) -> Result<(), Failure> {
    let values = ["--sample", "--source-user", "--source-pass"];
    let arguments = Arguments::read(args, 2, &["--source-tls"], &values, USAGE)?;
    let sample = arguments.number("--sample")?.unwrap_or(u64::MAX);
    let mut first = arguments.source(&arguments.words[0])?.connect(PATIENCE)?;
    let mut second = arguments.place(&arguments.words[1])?.connect(PATIENCE)?;
    let mut progress = Progress::begin("comparing", 0);
    let (mut keys, mut different, mut unknown) = (0, 0, 0);
    for db in 0..DATABASES {
        let select = ["SELECT".to_string(), db.to_string()];
        // A server may have fewer.
        if ask(&mut first, &select).is_err() {
            break;
        }
        ask(&mut second, &select)?;
        let (mut cursor, mut of_database) = ("0".to_string(), 0);
        loop {
            let found = ask(&mut first, &["SCAN", &cursor, "COUNT", KEYS])?;
            let [next, names] = found.items() else {
                return Err("SCAN answers something else".into());
            };
            let names: Vec<&[u8]> = names.items().iter().map(Answer::bytes).collect();
            for name in differing(&mut first, &mut second, &names, &mut unknown)? {
                different += 1;
                if different <= SHOWN_MAX {
                    println!("database {db}: '{}' differs", name.escape_ascii());
                }
            }
            keys += names.len() as u64;
            of_database += names.len() as u64;
            progress.tell(keys / 1024 * 1024, 0);
            cursor = next.text();
            if cursor == "0" || of_database >= sample {
                break;
            }
        }
        if cursor == "0" && !has_as_many(&mut first, &mut second)? {
            different += 1;
            println!("database {db}: the second server has other keys besides");
        }
    }
    progress.end(keys, 0);
    if unknown > 0 {
        println!("{unknown} keys were not compared: their type is a module's");
    }
    match different {
        0 => {
            println!("{} keys compared, all the same", keys - unknown);
            Ok(())
        }
        _ => Err(format!("{different} differences in {keys} keys").into()),
    }
}

fn ask<A: AsRef<[u8]>>(remote: &mut Remote, words: &[A]) -> Result<Answer, String> {
    let answer = remote.call(words).map_err(|error| error.to_string())?;
    answer.ok()
}

fn has_as_many(first: &mut Remote, second: &mut Remote) -> Result<bool, String> {
    for _ in 0..LOOKS {
        if ask(first, &["DBSIZE"])? == ask(second, &["DBSIZE"])? {
            return Ok(true);
        }
        std::thread::sleep(LOOK_AGAIN);
    }
    Ok(false)
}

/// What is known of a key: its value in one form, and for how long it is there, in ms.
type Known = (Vec<Vec<u8>>, Option<u64>);

fn look(remote: &mut Remote, names: &[&[u8]]) -> Result<Vec<Option<Known>>, String> {
    let mut requests = Vec::new();
    for name in names {
        encode(&[b"DUMP", *name], &mut requests);
        encode(&[b"PTTL", *name], &mut requests);
    }
    remote.send(&requests).map_err(|error| error.to_string())?;
    let mut answer = || remote.answer().map_err(|error| error.to_string());
    let mut found = Vec::with_capacity(names.len());
    for _ in names {
        let (dump, left_ms) = (answer()?.ok()?, answer()?.ok()?);
        let value = match &dump {
            Answer::Text(payload) => {
                // Nothing stands for a module's.
                Some(plain(payload).unwrap_or_default())
            }
            _ => None,
        };
        let left_ms = left_ms
            .int()
            .and_then(|left_ms| u64::try_from(left_ms).ok());
        found.push(value.map(|value| (value, left_ms)));
    }
    Ok(found)
}

/// Those keys that are not the same, however often they are looked at. `unknown` counts those of types that are
/// not known here.
fn differing<'n>(
    first: &mut Remote,
    second: &mut Remote,
    names: &[&'n [u8]],
    unknown: &mut u64,
) -> Result<Vec<&'n [u8]>, String> {
    let mut names = names.to_vec();
    for look_number in 0..LOOKS {
        if look_number > 0 {
            std::thread::sleep(LOOK_AGAIN);
        }
        let pairs = look(first, &names)?.into_iter().zip(look(second, &names)?);
        let are_same: Vec<bool> = pairs
            .map(|(one, other)| {
                let is_unknown = one.as_ref().is_some_and(|(value, _)| value.is_empty());
                *unknown += u64::from(is_unknown);
                is_unknown || is_same(one, other)
            })
            .collect();
        let mut are_same = are_same.into_iter();
        names.retain(|_| are_same.next() == Some(false));
        if names.is_empty() {
            break;
        }
    }
    Ok(names)
}

fn is_same(one: Option<Known>, other: Option<Known>) -> bool {
    match (one, other) {
        (None, None) => true,
        (Some((one, one_ms)), Some((other, other_ms))) => {
            let is_close = match (one_ms, other_ms) {
                (Some(one_ms), Some(other_ms)) => one_ms.abs_diff(other_ms) <= CLOSE_MS,
                (one_ms, other_ms) => one_ms == other_ms,
            };
            one == other && is_close
        }
        _ => false,
    }
}

/// A value as texts that are the same on every server.
fn plain(payload: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (content, dialect) = unseal(payload)?;
    let value = read_value(content, dialect, &EncodingLimits::default())?;
    let mut texts = vec![value.type_name().as_bytes().to_vec()];
    let pair = |one: &[u8], other: &[u8]| [&(one.len() as u64).to_le_bytes(), one, other].concat();
    match value.view() {
        ValueRef::String(string) => texts.push(string.as_bytes().into_owned()),
        ValueRef::List(list) => texts.extend(list.iter().map(<[u8]>::to_vec)),
        ValueRef::Set(set) => texts.extend(set.iter().map(|one| one.to_bytes().into_owned())),
        ValueRef::Hash(hash) => texts.extend(hash.iter().map(|(field, value)| pair(field, value))),
        ValueRef::SortedSet(set) => {
            let members = set
                .iter()
                .map(|(member, score)| pair(member, &score.to_le_bytes()));
            texts.extend(members);
        }
        ValueRef::Own(own) => {
            let mut content = own.version().to_le_bytes().to_vec();
            own.write(&mut content);
            texts.push(content);
        }
        ValueRef::Stream(stream) => {
            let id = |id: StreamId| format!("{}-{}", id.ms, id.seq).into_bytes();
            for entry in stream.range(StreamId::MIN, StreamId::MAX) {
                texts.push(id(entry.id));
                texts.extend(entry.fields().map(|(field, value)| pair(field, value)));
            }
            for (name, group) in stream.groups() {
                texts.extend([name.to_vec(), id(group.last_id)]);
                texts.extend(
                    group
                        .pending_from(StreamId::MIN)
                        .map(|pending| id(pending.id)),
                );
            }
        }
    }
    if matches!(
        value.view(),
        ValueRef::Set(_) | ValueRef::Hash(_) | ValueRef::SortedSet(_)
    ) {
        texts[1..].sort();
    }
    Some(texts)
}
