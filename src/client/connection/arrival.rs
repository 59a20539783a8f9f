//! What becomes of a reply that has arrived for a reply slot.

use crate::base::metrics::count_if_error;
use crate::command::session::Session;
use crate::net::resp::{Reply, encode, is_tagged, parse_int};

use super::ReplySlot;

/// Appends the reply that `write` encodes to `out`, and counts it if it is an error.
#[inline]
pub(super) fn write_reply(
    write: &mut dyn FnMut(&mut Vec<u8>),
    out: &mut Vec<u8>,
    keeps_tags: bool,
) {
    let before = out.len();
    write(out);
    let reply = &mut out[before..];
    if is_tagged(reply) {
        let tag = std::mem::replace(&mut reply[0], b'-');
        count_if_error(reply);
        if keeps_tags {
            reply[0] = tag;
        }
    } else {
        count_if_error(reply);
    }
}

/// Processes an arrived reply according to the [`ReplySlot`] that was reserved for it, and appends any output to `out`.
pub(super) fn process_arrived_reply(
    session: &mut Session,
    awaited: ReplySlot,
    write: &mut dyn FnMut(&mut Vec<u8>),
    out: &mut Vec<u8>,
    keeps_tags: bool,
) {
    match awaited {
        ReplySlot::Pending => write_reply(write, out, keeps_tags),
        ReplySlot::PendingForExec => {
            let mut reply = Vec::new();
            write_reply(write, &mut reply, keeps_tags);
            session.set_key_commands_reply(reply);
        }
        ReplySlot::Failed(error) if session.awaits_key_commands_reply() => {
            session.set_key_commands_reply(error.into())
        }
        ReplySlot::Failed(error) => out.extend_from_slice(&error),
        ReplySlot::Muted
        | ReplySlot::Ready(_)
        | ReplySlot::Inline(..)
        | ReplySlot::ZeroCopy(_)
        | ReplySlot::HeldUntilRelease(_) => {}
        ReplySlot::WatchVersion { mut watched, last } => {
            let mut version = Vec::new();
            write(&mut version);
            let text = version
                .strip_prefix(b":")
                .and_then(|text| text.strip_suffix(b"\r\n"));
            if let Some(version) = text.and_then(parse_int) {
                watched.version = version as u64;
                session.watch(watched);
                if last {
                    encode(&Reply::Ok, session.protocol, out);
                }
            } else {
                // The version query failed, so make `EXEC` treat the key as changed.
                watched.version = u64::MAX;
                session.watch(watched);
                if last {
                    write_reply(&mut |out| out.extend_from_slice(&version), out, keeps_tags);
                }
            }
        }
    }
}
