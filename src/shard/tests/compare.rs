//! Compares the replies of a single shard with those of several shards.

use super::{Replies, ReplyCheck, Scenario};

pub(super) fn replies_match(check: &ReplyCheck, expected: &[u8], actual: &[u8]) -> bool {
    match check {
        ReplyCheck::SameBytes | ReplyCheck::SequenceKeyCount => expected == actual,
        ReplyCheck::SameElements | ReplyCheck::AllKeys => {
            sorted_elements(expected) == sorted_elements(actual)
        }
        ReplyCheck::Transaction(checks)
            if expected.starts_with(b"*") && !expected.starts_with(b"*-1") =>
        {
            let (expected, actual) = (elements(expected), elements(actual));
            expected.len() == actual.len()
                && checks.len() == expected.len()
                && checks
                    .iter()
                    .zip(expected.iter().zip(actual))
                    .all(|(check, (expected, actual))| replies_match(check, expected, actual))
        }
        ReplyCheck::Transaction(_) => expected == actual,
        ReplyCheck::SameCount => {
            let header = |bytes: &[u8]| bytes.iter().position(|byte| *byte == b'\r');
            expected[..header(expected).unwrap()] == actual[..header(actual).unwrap()]
        }
        ReplyCheck::Scan | ReplyCheck::RandomKey => true,
    }
}

/// Checks that SCAN and RANDOMKEY agree with KEYS at the same log position.
pub(super) fn check_key_listings(scenario: &Scenario, replies: &Replies) {
    let (mut scanned, mut random_keys): (Vec<&[u8]>, Vec<&[u8]>) = Default::default();
    for (number, check) in &scenario.checks {
        let bytes = &replies.0[number].1[..];
        match check {
            ReplyCheck::Scan => scanned.extend(elements(elements(bytes)[1])),
            ReplyCheck::RandomKey => random_keys.push(bytes),
            ReplyCheck::AllKeys => {
                let all = sorted_elements(bytes);
                scanned.sort_unstable();
                assert_eq!(scanned, all, "SCAN and KEYS return different keys");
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

/// The encoded elements of a RESP array.
fn elements(bytes: &[u8]) -> Vec<&[u8]> {
    let mut offset = bytes.windows(2).position(|two| two == b"\r\n").unwrap() + 2;
    let mut found = Vec::new();
    while offset < bytes.len() {
        let length = crate::net::resp::reply_len(&bytes[offset..]).unwrap();
        found.push(&bytes[offset..offset + length]);
        offset += length;
    }
    found
}

fn sorted_elements(bytes: &[u8]) -> Vec<&[u8]> {
    let mut found = elements(bytes);
    found.sort_unstable();
    found
}
