//! Keys that expire once all commands of an AOF are carried out.
//!
//! A log goes on with a key that lived when it was written, though its time has passed since: `EXPIRE` came again and
//! again. So every expiry is put off by the same time, which the server treats as any other, and put back in the end.

use crate::follow::{absolute, expiry_option};
use crate::limits::DATABASES;
use crate::remote::{Remote, encode};
use crate::resp::parse_int;

use super::pipeline::Pipeline;
use super::postponed_fields;

/// By how much, in ms: some two thousand years, beyond what anybody sets.
const POSTPONED_MS: i64 = 70_000_000_000_000;

/// Expiries from here on, a hundred million years ahead, stay as they are: the latest ones would overflow.
const UNPOSTPONED_FROM_MS: i64 = 3 << 60;

/// A Unix time in units of `unit_ms`, put off.
pub fn postpone(time: i64, unit_ms: i64) -> i64 {
    match time < UNPOSTPONED_FROM_MS / unit_ms {
        true => (time + POSTPONED_MS / unit_ms).max(1),
        false => time,
    }
}

/// Keys that are asked for at a time.
const KEYS: &str = "1000";

/// The same command with its expiry put off. `None`: it sets none.
pub fn postponed(words: &[&[u8]], now_ms: u64) -> Option<Vec<Vec<u8>>> {
    let owned = || words.iter().map(|word| word.to_vec()).collect();
    let mut words: Vec<Vec<u8>> = absolute(words, now_ms).unwrap_or_else(owned);
    let has_fields = postponed_fields::postpone_command(&mut words);
    (postpone_key(&mut words).is_some() || has_fields).then_some(words)
}

fn postpone_key(words: &mut [Vec<u8>]) -> Option<()> {
    let is = |at: usize, name: &str| {
        let word = words.get(at);
        word.is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()))
    };
    let (at, is_seconds) = match () {
        () if is(0, "pexpireat") => (2, false),
        () if is(0, "expireat") => (2, true),
        () if is(0, "restore") && words.get(2).is_some_and(|ttl| ttl != b"0") => (2, false),
        () => {
            let option = expiry_option(words).filter(|at| is(*at, "exat") || is(*at, "pxat"))?;
            (option + 1, is(option, "exat"))
        }
    };
    let unit_ms = if is_seconds { 1000 } else { 1 };
    let later = postpone(parse_int(words.get(at)?)?, unit_ms);
    words[at] = later.to_string().into_bytes();
    Some(())
}

/// Gives keys the expiry that they are to have. What is past that goes away. O(number of keys).
///
/// # Errors
/// The server's, or the connection's: keys would be left that live too long.
pub fn expire(remote: &mut Remote, pipeline: &mut Pipeline) -> Result<(), String> {
    let failed = |error: std::io::Error| error.to_string();
    // The scans go by another connection, and have to see every command.
    pipeline.finish()?;
    for db in 0..DATABASES {
        let select = ["SELECT".to_string(), db.to_string()];
        remote.call(&select).map_err(failed)?.ok()?;
        pipeline.push(&select)?;
        postponed_fields::expire(db, remote, pipeline)?;
        let mut cursor = "0".to_string();
        loop {
            let found = remote
                .call(&["SCAN", &cursor, "COUNT", KEYS])
                .map_err(failed)?
                .ok()?;
            let [next, names] = found.items() else {
                return Err("SCAN answers something else".into());
            };
            let mut requests = Vec::new();
            for name in names.items() {
                encode(&[b"PEXPIRETIME", name.bytes()], &mut requests);
            }
            remote.send(&requests).map_err(failed)?;
            for name in names.items() {
                let at_ms = remote.answer().map_err(failed)?.ok()?.int().unwrap_or(-1);
                if (POSTPONED_MS..UNPOSTPONED_FROM_MS + POSTPONED_MS).contains(&at_ms) {
                    let at_ms = (at_ms - POSTPONED_MS).to_string();
                    pipeline.push(&[b"PEXPIREAT", name.bytes(), at_ms.as_bytes()])?;
                }
            }
            cursor = next.text();
            if cursor == "0" {
                break;
            }
        }
    }
    pipeline.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiries_are_put_off() {
        let shown = |line: &str| {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let words = postponed(&words, 1_000_000).unwrap_or_default();
            let words = words.iter().map(|word| String::from_utf8_lossy(word));
            words.collect::<Vec<_>>().join(" ")
        };
        for (line, expected) in [
            ("PEXPIREAT k 5", "PEXPIREAT k 70000000000005"),
            ("EXPIREAT k 5 GT", "EXPIREAT k 70000000005 GT"),
            ("EXPIRE k 5", "PEXPIREAT k 70000001005000"),
            ("SET k v PXAT 7", "SET k v PXAT 70000000000007"),
            (
                "SET k v IFNE exat PXAT 7",
                "SET k v IFNE exat PXAT 70000000000007",
            ),
            (
                "MSETEX 1 pxat 1 NX EXAT 7",
                "MSETEX 1 pxat 1 NX EXAT 70000000007",
            ),
            (
                "PEXPIREAT k 9223372036854775807",
                "PEXPIREAT k 9223372036854775807",
            ),
            ("SET k v", ""),
            ("SET k pxat", ""),
            ("SADD s pxat 1", ""),
            ("RESTORE k 0 payload", ""),
            (
                "RESTORE k 9 payload ABSTTL",
                "RESTORE k 70000000000009 payload ABSTTL",
            ),
        ] {
            assert_eq!(shown(line), expected, "{line}");
        }
    }
}
