//! Hash fields that expire once all commands of an AOF are carried out: `postponed.rs` for fields.
//!
//! A field's expiry has 46 bits, so it is put off by less than a key's.

use crate::rdb::{Dialect, Form, read_value, seal, unseal, version_of, write_value};
use crate::remote::{Answer, Remote, encode};
use crate::resp::parse_int;
use crate::value::{EncodingLimits, Value};

use super::pipeline::Pipeline;

/// By how much, in ms: about 1,100 years.
const POSTPONED_MS: i64 = 1 << 45;

/// Expiries from here on, five centuries ahead, stay as they are.
const UNPOSTPONED_FROM_MS: i64 = 1 << 44;

/// The lowest RDB type of a hash with fields that expire.
const FIRST_EXPIRING_TYPE: u8 = 22;

/// Keys, and fields of each, that are asked for at a time.
const COUNT: &str = "100";

fn postpone(at_ms: i64) -> i64 {
    match (0..UNPOSTPONED_FROM_MS).contains(&at_ms) {
        true => at_ms + POSTPONED_MS,
        false => at_ms,
    }
}

/// Puts off the field expiries of a command, in the forms that Redis and Valkey log. Answers whether it
/// had any.
pub fn postpone_command(words: &mut [Vec<u8>]) -> bool {
    let is = |at: usize, name: &str| {
        let word = words.get(at);
        word.is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()))
    };
    if is(0, "restore") {
        let payload = words.get(3).and_then(|payload| unseal(payload));
        let postponed = payload.and_then(|(content, dialect)| postponed_dump(content, dialect));
        return postponed.map(|payload| words[3] = payload).is_some();
    }
    let found = match () {
        () if is(0, "hpexpireat") => Some((2, 1)),
        () if is(0, "hexpireat") => Some((2, 1000)),
        () if is(0, "hsetex") || is(0, "hgetex") => {
            let step = if is(0, "hsetex") { 2 } else { 1 };
            let mut at = 2;
            while at < words.len() && !is(at, "pxat") && !is(at, "exat") {
                let count = words.get(at + 1).filter(|_| is(at, "fields"));
                let count = count.and_then(|count| parse_int(count)).unwrap_or(0);
                at +=
                    1 + count.clamp(0, words.len() as i64) as usize * step + usize::from(count > 0);
            }
            Some((at + 1, if is(at, "exat") { 1000 } else { 1 }))
        }
        () => None,
    };
    let postponed = found.and_then(|(at, unit_ms)| {
        let at_ms = parse_int(words.get(at)?)?.checked_mul(unit_ms)?;
        Some((at, unit_ms, postpone(at_ms)))
    });
    let Some((at, unit_ms, at_ms)) = postponed else {
        return false;
    };
    words[at] = at_ms.to_string().into_bytes();
    match (unit_ms, at) {
        (1, _) => {}
        (_, 2) => words[0] = b"HPEXPIREAT".to_vec(),
        _ => words[at - 1] = b"PXAT".to_vec(),
    }
    true
}

/// Puts off the field expiries of a value. Answers whether it had any.
pub fn postpone_value(value: &mut Value) -> bool {
    let Value::Hash(hash) = value else {
        return false;
    };
    let expiry = |(field, _): (&[u8], _)| Some((field.to_vec(), hash.expiry_ms(field)?));
    let expiries: Vec<(Vec<u8>, u64)> = hash.iter().filter_map(expiry).collect();
    for (field, at_ms) in &expiries {
        hash.set_expiry(field, Some(postpone(*at_ms as i64) as u64));
    }
    !expiries.is_empty()
}

/// The `RESTORE` payload of an RDB value with its field expiries put off. `None`: it has none.
pub fn postponed_dump(content: &[u8], dialect: Dialect) -> Option<Vec<u8>> {
    content
        .first()
        .filter(|kind| **kind >= FIRST_EXPIRING_TYPE)?;
    let mut value = read_value(content, dialect, &EncodingLimits::default())?;
    postpone_value(&mut value).then(|| {
        let mut payload = Vec::new();
        write_value(value.view(), Form::Plain, &mut payload);
        let version = version_of(&payload);
        seal(&mut payload, version);
        payload
    })
}

/// Gives the fields of the selected database the expiry that they are to have. O(fields of its hashes), and
/// O(1) where the server says that none expires.
///
/// # Errors
/// The server's, or the connection's: fields would be left that live too long.
pub fn expire(db: usize, remote: &mut Remote, pipeline: &mut Pipeline) -> Result<(), String> {
    let failed = |error: std::io::Error| error.to_string();
    let info = remote.call(&["INFO", "keyspace"]).map_err(failed)?.text();
    let line = info
        .lines()
        .find(|line| line.starts_with(&format!("db{db}:")));
    if line.is_some_and(|line| line.ends_with("subexpiry=0")) {
        return Ok(());
    }
    let mut cursor = "0".to_string();
    loop {
        let found = remote.call(&["SCAN", &cursor, "COUNT", COUNT, "TYPE", "hash"]);
        let found = found.map_err(failed)?.ok()?;
        let [next, keys] = found.items() else {
            return Err("SCAN answers something else".into());
        };
        let mut scans: Vec<_> = keys
            .items()
            .iter()
            .map(|key| (key.bytes(), "0".into()))
            .collect();
        while !scans.is_empty() {
            scans = expire_some(&scans, remote, pipeline)?;
        }
        cursor = next.text();
        if cursor == "0" {
            return Ok(());
        }
    }
}

/// A hash's key and an `HSCAN` cursor.
type Scan<'k> = (&'k [u8], String);

/// Advances each scan by one step. Answers those that are not finished.
fn expire_some<'k>(
    scans: &[Scan<'k>],
    remote: &mut Remote,
    pipeline: &mut Pipeline,
) -> Result<Vec<Scan<'k>>, String> {
    let mut requests = Vec::new();
    for (key, cursor) in scans {
        let words = [
            b"HSCAN",
            *key,
            cursor.as_bytes(),
            b"COUNT",
            COUNT.as_bytes(),
        ];
        encode(&words, &mut requests);
    }
    let pages = call_all(remote, &requests, scans.len())?;
    let (mut unfinished, mut asked) = (Vec::new(), Vec::new());
    requests.clear();
    for ((key, _), page) in scans.iter().zip(&pages) {
        let [next, pairs] = page.items() else {
            return Err("HSCAN answers something else".into());
        };
        unfinished.extend((next.bytes() != b"0").then(|| (*key, next.text())));
        let fields: Vec<&[u8]> = pairs.items().iter().step_by(2).map(Answer::bytes).collect();
        if !fields.is_empty() {
            let count = fields.len().to_string();
            let head = [b"HPEXPIRETIME", *key, b"FIELDS", count.as_bytes()];
            encode(&[&head, &fields[..]].concat(), &mut requests);
            asked.push((*key, fields));
        }
    }
    for ((key, fields), times) in asked.iter().zip(call_all(remote, &requests, asked.len())?) {
        for (field, at_ms) in fields.iter().zip(times.items()) {
            let at_ms = at_ms.int().unwrap_or(-1) - POSTPONED_MS;
            if (0..UNPOSTPONED_FROM_MS).contains(&at_ms) {
                let at_ms = at_ms.to_string();
                pipeline.push(&[
                    b"HPEXPIREAT",
                    *key,
                    at_ms.as_bytes(),
                    b"FIELDS",
                    b"1",
                    field,
                ])?;
            }
        }
    }
    Ok(unfinished)
}

fn call_all(remote: &mut Remote, requests: &[u8], count: usize) -> Result<Vec<Answer>, String> {
    remote.send(requests).map_err(|error| error.to_string())?;
    let answer = |_| remote.answer().map_err(|error| error.to_string())?.ok();
    (0..count).map(answer).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_expiries_are_put_off() {
        for (line, expected) in [
            (
                "HPEXPIREAT h 5 NX FIELDS 1 f",
                "HPEXPIREAT h 35184372088837 NX FIELDS 1 f",
            ),
            (
                "HEXPIREAT h 5 FIELDS 1 f",
                "HPEXPIREAT h 35184372093832 FIELDS 1 f",
            ),
            (
                "HSETEX h FNX PXAT 5 FIELDS 1 f v",
                "HSETEX h FNX PXAT 35184372088837 FIELDS 1 f v",
            ),
            (
                "HSETEX h FIELDS 1 pxat 1 EXAT 5",
                "HSETEX h FIELDS 1 pxat 1 PXAT 35184372093832",
            ),
            (
                "HPEXPIREAT h 70368744177663 FIELDS 1 f",
                "HPEXPIREAT h 70368744177663 FIELDS 1 f",
            ),
            ("HSETEX h FIELDS 1 pxat 1", ""),
            ("HSETEX h FIELDS 9223372036854775807 f v", ""),
            ("HSET h pxat 1", ""),
        ] {
            let mut words: Vec<Vec<u8>> = line.split(' ').map(Into::into).collect();
            let shown = match postpone_command(&mut words) {
                true => String::from_utf8(words.join(&b' ')).unwrap(),
                false => String::new(),
            };
            assert_eq!(shown, expected, "{line}");
        }
    }
}
