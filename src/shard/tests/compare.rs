//! Compares the replies of a single shard with those of several shards.

use super::{Check, Replies, Script};

pub(super) fn replies_match(check: &Check, one: &[u8], many: &[u8]) -> bool {
    match check {
        Check::Same | Check::SequenceLength => one == many,
        Check::Elements | Check::AllKeys => sorted(one) == sorted(many),
        Check::Each(checks) if one.starts_with(b"*") && !one.starts_with(b"*-1") => {
            let (one, many) = (elements(one), elements(many));
            one.len() == many.len()
                && checks.len() == one.len()
                && checks
                    .iter()
                    .zip(one.iter().zip(many))
                    .all(|(check, (one, many))| replies_match(check, one, many))
        }
        Check::Each(_) => one == many,
        Check::Count => {
            let header = |bytes: &[u8]| bytes.iter().position(|byte| *byte == b'\r');
            one[..header(one).unwrap()] == many[..header(many).unwrap()]
        }
        Check::Scan | Check::Key => true,
    }
}

/// Checks that SCAN and RANDOMKEY agree with KEYS at the same log position.
pub(super) fn check_key_listings(script: &Script, replies: &Replies) {
    let (mut scanned, mut random_keys): (Vec<&[u8]>, Vec<&[u8]>) = Default::default();
    for (number, check) in &script.checks {
        let bytes = &replies.0[number].1[..];
        match check {
            Check::Scan => scanned.extend(elements(elements(bytes)[1])),
            Check::Key => random_keys.push(bytes),
            Check::AllKeys => {
                let all = sorted(bytes);
                scanned.sort_unstable();
                assert_eq!(scanned, all, "the cursors' keys");
                for key in random_keys.drain(..) {
                    let none = key.starts_with(b"$-1") || key.starts_with(b"_");
                    assert!(all.contains(&key) || (none && all.is_empty()));
                }
                scanned.clear();
            }
            _ => {}
        }
    }
}

/// The elements of an array.
fn elements(bytes: &[u8]) -> Vec<&[u8]> {
    let mut at = bytes.windows(2).position(|two| two == b"\r\n").unwrap() + 2;
    let mut found = Vec::new();
    while at < bytes.len() {
        let length = crate::net::resp::reply_bytes(&bytes[at..]).unwrap();
        found.push(&bytes[at..at + length]);
        at += length;
    }
    found
}

fn sorted(bytes: &[u8]) -> Vec<&[u8]> {
    let mut found = elements(bytes);
    found.sort_unstable();
    found
}
