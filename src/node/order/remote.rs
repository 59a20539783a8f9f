//! Remote execution of commands: the wire formats of the request and the response, and the outcome of the RPC (*call*).
//!
//! The module `sender` builds this request for a follower that cannot apply its log, and for a node of another Raft
//! group. Each puts its own header before it.
//!
//! | bytes of a request | meaning |
//! |---|---|
//! | 1 | flags. 1: fsync the writes; 2: fsync them on every voter; 4: tag the errors; 8: a client table follows; 16: the sender knows [`STATUS_NO_ROOM`] |
//! | 4 | the number of commands |
//! | 1 per command | flags. 1: the command is a read; 2: its client speaks RESP3; 4: log this read; 8: this read is deferrable |
//! | 4 | length of the encoded writes in bytes |
//! | .. | the writes, then the reads, as encoded by `command::mutation` |
//! | .. | from cluster version 4: the client table (see `client_labels`) |
//!
//! | bytes of a response | meaning |
//! |---|---|
//! | 8 | the log index of the writes, or a later index |
//! | .. | the replies in the order of the commands, each preceded by its length (4 bytes) |
//!
//! All numbers are little-endian. An empty reply says that the command did not run, because another group serves its
//! slot; `command::cross_group` has three more such replies. A response that a replica has computed from the log
//! (`outcomes`) omits the reads that were not logged.
//!
//! If the request asks for it, each error starts with a tag instead of `-`: `E` for the command's result, otherwise as
//! in [`Failure`]. Releases before 0.3.0 neither ask for tags nor send them.

use std::collections::HashSet;

use bytes::{Buf, BufMut, Bytes};

use crate::base::config::Durability;
use crate::base::error::Unavailable;
use crate::base::payload::Payload;
use crate::command::{RERUN, custom, mutation};
use crate::net::resp::{Failure, Protocol, encode_unavailable, is_tagged};
use crate::raft::CallError;
use crate::raft::response::{ERROR, OK};
use crate::shard::Caller;
use crate::shard::connection_order::connection;

use super::client_labels::ClientLabels;

pub const REQUEST_FLAG_FSYNC: u8 = 1;
pub const REQUEST_FLAG_ALL_VOTERS: u8 = 2;
pub const REQUEST_FLAG_TAG_ERRORS: u8 = 4;
pub const REQUEST_FLAG_CLIENT_TABLE: u8 = 8;
pub const REQUEST_FLAG_DIVISIBLE: u8 = 16;

/// The tag of an error that is its command's result.
const TAG_RESULT: u8 = b'E';

pub const COMMAND_FLAG_READ: u8 = 1;
pub const COMMAND_FLAG_RESP3: u8 = 2;
pub const COMMAND_FLAG_LOGGED_READ: u8 = 4;
pub const COMMAND_FLAG_DEFERRABLE: u8 = 8;

/// The status byte of a response for [`Outcome::Refused`].
pub const STATUS_REFUSED: u8 = 1;
/// The status byte of a response for [`Outcome::Unknown`].
pub const STATUS_UNKNOWN: u8 = 2;
/// Like [`STATUS_REFUSED`], because the leader cannot reserve the memory that the writes may allocate.
pub const STATUS_NO_ROOM: u8 = 4;

/// The outcome of an RPC that carries commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome<T> {
    Done(T),
    /// No command has run, so all may be sent again.
    Refused,
    /// The commands may have run.
    Unknown,
}

/// The result of a request.
#[derive(Debug, Default)]
pub struct RemoteReplies {
    /// The log index of the request's writes, or a later index.
    pub index: u64,
    pub replies: Vec<Bytes>,
}

impl<T> Outcome<T> {
    /// The outcome of a call that has failed in the transport.
    pub fn from_error(error: &CallError) -> Self {
        match error {
            CallError::NotSent(_) => Outcome::Refused,
            CallError::NoResponse(_) | CallError::Refused(_) => Outcome::Unknown,
        }
    }
}

impl Outcome<RemoteReplies> {
    /// Decodes a response from its status byte and its replies. Returns `None` if it is truncated.
    pub fn decode(status: u8, replies: Bytes) -> Option<Self> {
        match status {
            OK => decode_replies(replies).map(Outcome::Done),
            STATUS_REFUSED | ERROR => Some(Outcome::Refused),
            _ => Some(Outcome::Unknown),
        }
    }
}

/// A request under construction. It borrows its commands, so they are copied only once, when it is encoded.
#[derive(Default)]
pub struct RemoteRequest<'a> {
    flags: u8,
    /// Each command with its flags.
    commands: Vec<(u8, &'a [u8])>,
    /// The client and the length of each run of commands from one connection.
    client_runs: Vec<(Caller, u32)>,
    write_bytes: usize,
    read_bytes: usize,
}

impl<'a> RemoteRequest<'a> {
    /// An empty request whose writes have this durability.
    pub fn with_durability(level: Durability) -> Self {
        let mut request = RemoteRequest::default();
        request.raise_durability(level);
        request
    }

    /// Makes the writes at least this durable.
    pub fn raise_durability(&mut self, level: Durability) {
        self.flags |= durability_flags(level);
    }

    /// Tells the leader that the commands are sent again in smaller calls after [`STATUS_NO_ROOM`].
    pub fn divisible(mut self) -> Self {
        self.flags |= REQUEST_FLAG_DIVISIBLE;
        self
    }

    /// Adds a command that was encoded by `command::mutation`.
    pub fn push(&mut self, command: &'a [u8], is_read: bool, protocol: Protocol) {
        let (bytes, read) = match is_read {
            true => (&mut self.read_bytes, COMMAND_FLAG_READ),
            false => (&mut self.write_bytes, 0),
        };
        *bytes += command.len();
        let flags = match protocol {
            Protocol::Resp2 => read,
            Protocol::Resp3 => read | COMMAND_FLAG_RESP3,
        };
        self.commands.push((flags, command));
    }

    /// Adds a command as [`RemoteRequest::push`] does, and records its client.
    pub fn push_from(&mut self, caller: &Caller, command: &'a [u8]) {
        self.push(command, caller.is_read, caller.protocol);
        match self.client_runs.last_mut() {
            // The commands of a relayed call share a client id, but not their clients.
            Some((last, count))
                if connection(last) == connection(caller) && !caller.is_proxied() =>
            {
                *count += 1
            }
            _ => self.client_runs.push((*caller, 1)),
        }
    }

    /// Asks the leader to log the last command, a read, so that every replica can compute its reply.
    pub fn log_last_read(&mut self) {
        if let Some((flags, _)) = self.commands.last_mut() {
            *flags |= COMMAND_FLAG_LOGGED_READ;
        }
    }

    /// Lets the leader defer each read that `is_repeatable`, unless a later command of its client is not.
    pub fn allow_deferral(&mut self, is_repeatable: impl Fn(&[u8]) -> bool) {
        if self.read_bytes == 0 {
            return;
        }
        let (mut commands, mut pinned) = (self.commands.iter_mut().rev(), HashSet::new());
        for (caller, count) in self.client_runs.iter().rev() {
            let mut is_deferrable = !pinned.contains(&connection(caller));
            for (flags, command) in commands.by_ref().take(*count as usize) {
                is_deferrable =
                    is_deferrable && *flags & COMMAND_FLAG_READ != 0 && is_repeatable(command);
                if is_deferrable {
                    *flags |= COMMAND_FLAG_DEFERRABLE;
                }
            }
            if !is_deferrable {
                pinned.insert(connection(caller));
            }
        }
    }

    /// Appends the request to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(9 + self.commands.len() + self.write_bytes + self.read_bytes);
        out.put_u8(self.flags | REQUEST_FLAG_TAG_ERRORS);
        out.put_u32_le(self.commands.len() as u32);
        out.extend(self.commands.iter().map(|(flags, _)| flags));
        out.put_u32_le(self.write_bytes as u32);
        for section in [0, COMMAND_FLAG_READ] {
            for (flags, command) in &self.commands {
                if flags & COMMAND_FLAG_READ == section {
                    out.extend_from_slice(command);
                }
            }
        }
    }

    /// Appends the request with its client table. `client_of` maps each command's caller to the one that `labels` knows.
    pub fn encode_with_clients(
        &self,
        labels: &ClientLabels,
        client_of: impl Fn(&Caller) -> Caller,
        out: &mut Vec<u8>,
    ) {
        let start = out.len();
        self.encode(out);
        out[start] |= REQUEST_FLAG_CLIENT_TABLE;
        for (caller, count) in &self.client_runs {
            labels.encode_row(&client_of(caller), *count, out);
        }
    }

    pub fn to_bytes(&self) -> Bytes {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        bytes.into()
    }
}

/// The commands of an encoded request, in the order of their replies. Returns `None` if its header is truncated.
pub fn commands_of_request(mut request: &[u8]) -> Option<impl Iterator<Item = &[u8]>> {
    request.read_u8()?;
    let count = request.read_u32()?;
    let flags = request.split_off(..count as usize)?;
    let length = request.read_u32()? as usize;
    let (mut writes, mut reads) = request.split_at_checked(length)?;
    Some(flags.iter().map_while(move |flags| {
        let section = if flags & COMMAND_FLAG_READ == 0 {
            &mut writes
        } else {
            &mut reads
        };
        section.split_off(..mutation::parse_header(section)?.length)
    }))
}

/// Copies an encoded request, clearing the flag bits in `cleared_flags`. For each write, `rewrite` appends its
/// replacement to the copy. Returns `None` if the request is truncated.
pub fn rewrite_request(
    mut request: &[u8],
    cleared_flags: u8,
    mut rewrite: impl FnMut(&[u8], &mut Vec<u8>),
) -> Option<Bytes> {
    let mut out = vec![request.read_u8()? & !cleared_flags];
    let count = request.read_u32()?;
    out.put_u32_le(count);
    out.put_slice(request.split_off(..count as usize)?);
    let mut writes = request.read_field()?;
    out.put_u32_le(0);
    let start = out.len();
    while !writes.is_empty() {
        let write = writes.split_off(..mutation::parse_header(writes)?.length)?;
        rewrite(write, &mut out);
    }
    let length = (out.len() - start) as u32;
    out[start - 4..start].copy_from_slice(&length.to_le_bytes());
    out.put_slice(request);
    Some(out.into())
}

/// The flags of a request whose writes have this durability.
pub(super) fn durability_flags(level: Durability) -> u8 {
    match level {
        Durability::Low | Durability::Medium => 0,
        Durability::High => REQUEST_FLAG_FSYNC,
        Durability::All => REQUEST_FLAG_FSYNC | REQUEST_FLAG_ALL_VOTERS,
    }
}

/// Appends a reply to a response. `tags_errors` says that the request has [`REQUEST_FLAG_TAG_ERRORS`].
pub(super) fn encode_reply(reply: &[u8], tags_errors: bool, response: &mut Vec<u8>) {
    response.put_u32_le(reply.len() as u32);
    let start = response.len();
    response.put_slice(reply);
    match reply.first() {
        Some(b'-') if tags_errors => response[start] = TAG_RESULT,
        _ if !tags_errors && is_tagged(reply) => response[start] = b'-',
        _ => {}
    }
}

/// Converts a reply in a response to the form that it has inside a node. `command` is the encoded command that it
/// answers.
#[inline]
pub fn decode_reply(reply: &mut Bytes, command: &[u8]) {
    match reply.first() {
        Some(&TAG_RESULT) => *reply = [b"-", &reply[1..]].concat().into(),
        Some(b'-') => tag_error_of_earlier_release(reply, command),
        _ => {}
    }
}

#[cold]
fn tag_error_of_earlier_release(reply: &mut Bytes, command: &[u8]) {
    let text = String::from_utf8_lossy(&reply[1..]);
    let text = text.trim_end_matches("\r\n");
    // A provisional script's request for a second run is its result, which its client's core looks for.
    if text == RERUN.0 {
        return;
    }
    let Failure::Unavailable(reason) = Failure::from_text(text) else {
        return;
    };
    let may_be_result = mutation::parse_header(command)
        .is_none_or(|header| custom::may_return_any_error(header.id));
    let reason = Unavailable::Other {
        code: reason.code(),
        message: reason.message(),
        had_no_effect: reason.had_no_effect() && !may_be_result,
    };
    let mut tagged = Vec::new();
    encode_unavailable(&reason, &mut tagged);
    *reply = tagged.into();
}

/// Decodes a response into its log index and replies. Returns `None` if it is truncated.
pub fn decode_replies(mut response: Bytes) -> Option<RemoteReplies> {
    let index = response.read_u64()?;
    let mut replies = Vec::new();
    while response.has_remaining() {
        replies.push(response.read_field()?);
    }
    Some(RemoteReplies { index, replies })
}

#[cfg(test)]
mod tests {
    use super::super::submission::internal_caller;
    use super::*;

    #[test]
    fn request_has_its_writes_before_its_reads() {
        let mut request = RemoteRequest::with_durability(Durability::All);
        request.push(b"r", true, Protocol::Resp3);
        request.push(b"WW", false, Protocol::Resp2);
        request.push(b"s", true, Protocol::Resp2);
        assert_eq!(
            &request.to_bytes()[..],
            b"\x07\x03\0\0\0\x03\0\x01\x02\0\0\0WWrs"
        );
    }

    #[test]
    fn a_read_is_deferrable_if_the_rest_of_its_connection_is_repeatable() {
        let mut request = RemoteRequest::default();
        let commands = [(1, "r"), (2, "r"), (3, "r"), (1, "W"), (2, "s"), (1, "r")];
        for (client, command) in commands {
            let caller = Caller {
                client,
                is_read: command != "W",
                ..internal_caller(0)
            };
            request.push_from(&caller, command.as_bytes());
        }
        request.allow_deferral(|command| command != b"s");
        assert_eq!(request.to_bytes()[5..11], [1, 1, 9, 0, 1, 9]);
    }

    /// Passes `reply` through a response, and returns what the sender makes of it.
    fn round_trip(command: &str, reply: &str, tags_errors: bool) -> String {
        let (id, mut encoded) = (
            crate::command::by_name(command.as_bytes()).unwrap().id,
            Vec::new(),
        );
        mutation::write_slices(&mut encoded, id, mutation::NO_SINGLE_SLOT, 0, &[b"k"]);
        let mut response = vec![0; 8];
        encode_reply(reply.as_bytes(), tags_errors, &mut response);
        let mut reply = decode_replies(response.into()).unwrap().replies.remove(0);
        assert!(tags_errors || !is_tagged(&reply) && reply.first() != Some(&TAG_RESULT));
        decode_reply(&mut reply, &encoded);
        String::from_utf8(reply.into()).unwrap()
    }

    #[test]
    fn tagged_response_distinguishes_results_from_refusals() {
        for reply in [
            "-BUSY a\r\n",
            "RBUSY a\r\n",
            "UUNCERTAIN a\r\n",
            "-UNCERTAIN a\r\n",
            "+OK\r\n",
            "L",
            "",
        ] {
            assert_eq!(round_trip("eval", reply, true), reply);
        }
    }

    #[test]
    fn error_of_an_earlier_release_is_a_refusal_only_if_no_script_can_have_returned_it() {
        for (command, reply, decoded) in [
            ("set", "RBUSY a\r\n", "RBUSY a\r\n"),
            ("set", "UUNCERTAIN a\r\n", "UUNCERTAIN a\r\n"),
            ("set", "-ERR a\r\n", "-ERR a\r\n"),
            ("eval", "-BUSY a\r\n", "UBUSY a\r\n"),
            ("eval", "RBUSY a\r\n", "UBUSY a\r\n"),
            ("eval", "-LOCKED a\r\n", "-LOCKED a\r\n"),
        ] {
            assert_eq!(round_trip(command, reply, false), decoded);
        }
    }

    #[test]
    fn request_to_rerun_a_script_arrives_unchanged_from_any_release() {
        let reply = format!("-{}\r\n", RERUN.0);
        for tags_errors in [false, true] {
            assert_eq!(round_trip("eval", &reply, tags_errors), reply);
        }
    }

    #[test]
    fn rewriting_replaces_the_writes_and_keeps_the_reads() {
        let encode = |level, write: &[u8]| {
            let mut request = RemoteRequest::with_durability(level);
            request.push(b"read", true, Protocol::Resp3);
            request.push(write, false, Protocol::Resp2);
            request.to_bytes()
        };
        let mut write = Vec::new();
        mutation::write_slices(&mut write, 1, mutation::NO_SINGLE_SLOT, 0, &[b"key"]);
        let request = encode(Durability::All, &write);
        let rewritten = rewrite_request(&request, REQUEST_FLAG_ALL_VOTERS, |_, out| out.push(b'W'));
        assert_eq!(rewritten, Some(encode(Durability::High, b"W")));
    }
}
