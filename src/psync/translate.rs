//! Rewrites the command stream for one kind of replica.
//!
//! The shards write lossless commands. Three depend on the receiver: `RESTORE`, whose payload must be of a type that
//! it reads, `HPEXPIREAT`, and those marked [`Propagated::LOSSLESS`]. The rest is known to Redis 7.0.

use memchr::memmem;

use crate::data::keyspace::Propagated;
use crate::data::rdb::{
    Dialect, Loss, RdbFormat, Receiver, read_value, seal, version_of, write_value,
};
use crate::data::value::EncodingLimits;
use crate::net::resp::Token;

use super::merge::{FIELD_EXPIRY, put};

/// The start of `RESTORE key time payload REPLACE ABSTTL`.
const RESTORE: &[u8] = b"*6\r\n$7\r\nRESTORE\r\n";

/// Bytes of a payload's version and checksum.
const FOOTER_BYTES: usize = 10;

/// The commands for `receiver`, or `None` if they need no change. `lose` gets each loss with its key. O(bytes).
pub(super) fn translate(
    commands: &[u8],
    receiver: Receiver,
    lose: &mut dyn FnMut(Loss, &[u8]),
) -> Option<Vec<u8>> {
    let drops_expiry = !receiver.supports_field_expiry();
    let contains = |start| memmem::find(commands, start).is_some();
    if !(contains(RESTORE)
        || contains(Propagated::LOSSLESS)
        || (drops_expiry && contains(FIELD_EXPIRY)))
    {
        return None;
    }
    let (mut out, mut copied, mut at) = (Vec::new(), 0, 0);
    let (mut words, mut skips_add) = (Vec::new(), false);
    while let Some(length) = split(&commands[at..], &mut words) {
        let replacement = match words[..] {
            [b"RESTORE", key, time, payload, _, _] => restore(key, time, payload, receiver, lose),
            [b"HPEXPIREAT", key, ..] if drops_expiry => {
                lose(Loss::FieldExpiry, key);
                Some(Vec::new())
            }
            [Propagated::LOSSLESS, name, ..] if receiver == Receiver::Lossless => {
                skips_add = name == b"XADD";
                let mut command = Vec::new();
                put(&words[1..], &mut command);
                Some(command)
            }
            [Propagated::LOSSLESS, name, key, ..] => {
                match name {
                    b"XNACK" => lose(Loss::ReleasedEntries, key),
                    // This only cleans up after `XNACK`.
                    b"XGROUP" => {}
                    _ => lose(Loss::Idempotency, key),
                }
                Some(Vec::new())
            }
            [b"XADD", ..] if std::mem::take(&mut skips_add) => Some(Vec::new()),
            _ => None,
        };
        if let Some(replacement) = replacement {
            out.extend_from_slice(&commands[copied..at]);
            out.extend_from_slice(&replacement);
            copied = at + length;
        }
        at += length;
    }
    (copied > 0).then(|| {
        out.extend_from_slice(&commands[copied..]);
        out
    })
}

/// Reads the words of the first command and returns its length. `None` at the end.
fn split<'c>(commands: &'c [u8], words: &mut Vec<&'c [u8]>) -> Option<usize> {
    let mut rest = commands;
    let Token::Array(count) = Token::take(&mut rest)? else {
        return None;
    };
    words.clear();
    for _ in 0..count {
        let Token::Bulk(word) = Token::take(&mut rest)? else {
            return None;
        };
        words.push(word);
    }
    Some(commands.len() - rest.len())
}

/// The replacement for a `RESTORE` whose payload the receiver cannot read.
fn restore(
    key: &[u8],
    time: &[u8],
    payload: &[u8],
    receiver: Receiver,
    lose: &mut dyn FnMut(Loss, &[u8]),
) -> Option<Vec<u8>> {
    if receiver.reads_type(*payload.first()?, Dialect::Redis) {
        return None;
    }
    let content = payload.get(..payload.len().checked_sub(FOOTER_BYTES)?)?;
    let value = read_value(content, Dialect::Redis, &EncodingLimits::default())?;
    let mut out = Vec::new();
    if receiver.check(value.view(), &mut |loss| lose(loss, key)) {
        let mut payload = Vec::new();
        write_value(value.view(), RdbFormat::For(receiver), &mut payload);
        let version = version_of(&payload);
        seal(&mut payload, version);
        let words = [b"RESTORE", key, time, &payload, b"REPLACE", b"ABSTTL"];
        put(&words, &mut out);
    } else {
        put(&[b"DEL", key], &mut out);
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_expiry_is_dropped_only_where_it_is_unknown() {
        let (mut set, mut expiry) = (Vec::new(), Vec::new());
        put(
            &[b"HPEXPIREAT", b"h", b"9", b"FIELDS", b"1", b"f"],
            &mut expiry,
        );
        // A value that looks like a command must not be rewritten.
        put(&[b"SET", b"k", &expiry], &mut set);
        let commands = [&set[..], &expiry, &set].concat();
        let mut lost = Vec::new();
        let mut translated = |name: &str| {
            let receiver = Receiver::from_name(name).unwrap();
            translate(&commands, receiver, &mut |loss, key| {
                lost.push((loss, key.to_vec()));
            })
        };
        assert_eq!(translated("valkey-9"), None);
        assert_eq!(translated("valkey-8"), Some(set.repeat(2)));
        assert_eq!(lost, [(Loss::FieldExpiry, b"h".to_vec())]);
    }
}
