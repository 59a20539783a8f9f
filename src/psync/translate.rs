//! Rewrites the replication stream so that a given Redis, Valkey or quorate version can apply it.
//!
//! The shards propagate commands that preserve all data. Four kinds of command may need rewriting: `RESTORE`, whose
//! payload must have an RDB type that the receiver can read; `HPEXPIREAT`, which needs hash field expiry; JSON and Bloom
//! filter commands, which need their modules; and commands marked with [`PropagationBuffer::QUORATE_ONLY_PREFIX`], which
//! are sent only to quorate replicas. Redis 7.0 understands all others.

use memchr::memmem;

use crate::data::keyspace::PropagationBuffer;
use crate::data::rdb::{
    LostState, ModuleId, RdbDialect, RdbFormat, TargetServer, append_footer,
    min_version_for_payload, read_value, write_value,
};
use crate::data::value::EncodingLimits;
use crate::net::resp::Token;

use super::merge::{HPEXPIREAT_PREFIX, put_command};

/// The start of `RESTORE key time payload REPLACE ABSTTL`.
const RESTORE_PREFIX: &[u8] = b"*6\r\n$7\r\nRESTORE\r\n";

/// The spellings with which a module's commands start in the stream, after the length of their name.
const MODULE_PREFIXES: [(&[u8], ModuleId); 4] = [
    (b"\nBF.", ModuleId::BLOOM),
    (b"\nbf.", ModuleId::BLOOM),
    (b"\nJSON.", ModuleId::JSON_TEXT),
    (b"\njson.", ModuleId::JSON_TEXT),
];

/// The size of the footer of a `RESTORE` payload: RDB version and checksum.
const FOOTER_BYTES: usize = 10;

/// Returns the commands rewritten for `receiver`, or `None` if they need no change. Calls `on_loss` for each key whose
/// data the receiver cannot store. O(bytes).
pub(super) fn translate(
    commands: &[u8],
    receiver: TargetServer,
    on_loss: &mut dyn FnMut(LostState, &[u8]),
) -> Option<Vec<u8>> {
    let drops_expiry = !receiver.supports_field_expiry();
    let contains = |start| memmem::find(commands, start).is_some();
    let missing_modules =
        MODULE_PREFIXES.map(|(prefix, id)| Some((prefix, receiver.module_loss(id)?)));
    let missing_modules = missing_modules.iter().flatten();
    let loss_of_command = |name: &[u8]| {
        let found = missing_modules
            .clone()
            .find(|(prefix, _)| name.starts_with(&prefix[1..]));
        found.map(|(_, loss)| *loss)
    };
    if !(contains(RESTORE_PREFIX)
        || missing_modules.clone().any(|(prefix, _)| contains(prefix))
        || contains(PropagationBuffer::QUORATE_ONLY_PREFIX)
        || (drops_expiry && contains(HPEXPIREAT_PREFIX)))
    {
        return None;
    }
    let (mut out, mut copied, mut offset) = (Vec::new(), 0, 0);
    let (mut words, mut skips_add) = (Vec::new(), false);
    while let Some(length) = parse_command(&commands[offset..], &mut words) {
        let replacement = match words[..] {
            [b"RESTORE", key, time, payload, _, _] => {
                rewrite_restore(key, time, payload, receiver, on_loss)
            }
            [b"HPEXPIREAT", key, ..] if drops_expiry => {
                on_loss(LostState::FieldExpiry, key);
                Some(Vec::new())
            }
            [PropagationBuffer::QUORATE_ONLY_PREFIX, name, ..]
                if receiver == TargetServer::Lossless =>
            {
                skips_add = name == b"XADD";
                let mut command = Vec::new();
                put_command(&words[1..], &mut command);
                Some(command)
            }
            [PropagationBuffer::QUORATE_ONLY_PREFIX, name, key, ..] => {
                match name {
                    b"XNACK" => on_loss(LostState::ReleasedEntries, key),
                    // No further loss: this `XGROUP` only cleans up after an `XNACK`.
                    b"XGROUP" => {}
                    _ => on_loss(LostState::Idempotency, key),
                }
                Some(Vec::new())
            }
            [b"XADD", ..] if std::mem::take(&mut skips_add) => Some(Vec::new()),
            [name, key, ..] => loss_of_command(name).map(|loss| {
                on_loss(loss, key);
                Vec::new()
            }),
            _ => None,
        };
        if let Some(replacement) = replacement {
            out.extend_from_slice(&commands[copied..offset]);
            out.extend_from_slice(&replacement);
            copied = offset + length;
        }
        offset += length;
    }
    (copied > 0).then(|| {
        out.extend_from_slice(&commands[copied..]);
        out
    })
}

/// Parses the first command's name and arguments into `words`, and returns its encoded length. `None` if no command is
/// left.
fn parse_command<'c>(commands: &'c [u8], words: &mut Vec<&'c [u8]>) -> Option<usize> {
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

/// Rewrites a `RESTORE` whose payload the receiver cannot read: to one with an RDB type that it supports, or to `DEL`
/// if there is none. `None` if the command is left unchanged.
fn rewrite_restore(
    key: &[u8],
    time: &[u8],
    payload: &[u8],
    receiver: TargetServer,
    on_loss: &mut dyn FnMut(LostState, &[u8]),
) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    if let Some(loss) = ModuleId::of_content(payload).and_then(|id| receiver.module_loss(id)) {
        on_loss(loss, key);
        put_command(&[b"DEL", key], &mut out);
        return Some(out);
    }
    if receiver.supports_rdb_type(*payload.first()?, RdbDialect::Redis) {
        return None;
    }
    let content = payload.get(..payload.len().checked_sub(FOOTER_BYTES)?)?;
    let value = read_value(content, RdbDialect::Redis, &EncodingLimits::default())?;
    receiver.report_losses(value.view(), &mut |loss| on_loss(loss, key));
    let mut payload = Vec::new();
    write_value(value.view(), RdbFormat::ForServer(receiver), &mut payload);
    let version = min_version_for_payload(&payload);
    append_footer(&mut payload, version);
    put_command(
        &[b"RESTORE", key, time, &payload, b"REPLACE", b"ABSTTL"],
        &mut out,
    );
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_expiry_is_dropped_only_for_receivers_that_lack_it() {
        let (mut set, mut expiry) = (Vec::new(), Vec::new());
        put_command(
            &[b"HPEXPIREAT", b"h", b"9", b"FIELDS", b"1", b"f"],
            &mut expiry,
        );
        // A value that looks like a command must not be rewritten.
        put_command(&[b"SET", b"k", &expiry], &mut set);
        let commands = [&set[..], &expiry, &set].concat();
        let mut lost = Vec::new();
        let mut translated = |name: &str| {
            let receiver = TargetServer::from_name(name).unwrap();
            translate(&commands, receiver, &mut |loss, key| {
                lost.push((loss, key.to_vec()));
            })
        };
        assert_eq!(translated("valkey-9"), None);
        assert_eq!(translated("valkey-8"), Some(set.repeat(2)));
        assert_eq!(lost, [(LostState::FieldExpiry, b"h".to_vec())]);
    }

    #[test]
    fn commands_of_a_module_reach_only_receivers_that_have_it() {
        let [mut bloom, mut json, mut set] = [const { Vec::new() }; 3];
        put_command(&[b"BF.MADD", b"filter", b"item"], &mut bloom);
        put_command(&[b"json.set", b"document", b"$", b"1"], &mut json);
        put_command(&[b"SET", b"BF.ADD", &bloom], &mut set);
        let commands = [&bloom[..], &set, &json].concat();
        let mut lost = Vec::new();
        let mut translated = |name: &str| {
            let receiver = TargetServer::from_name(name).unwrap();
            translate(&commands, receiver, &mut |loss, _| lost.push(loss))
        };
        assert_eq!(translated("redis+json+bloom"), None);
        assert_eq!(translated("valkey+json"), Some([&set[..], &json].concat()));
        assert_eq!(translated("redis"), Some(set));
        assert_eq!(lost, [LostState::Bloom, LostState::Bloom, LostState::Json]);
    }
}
