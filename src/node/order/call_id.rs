//! The id of a *call*, an RPC with commands for a leader to run and answer, and the *marker* that records it in the
//! log. With them, every replica can tell the caller what became of a call whose response was lost (`outcomes`).
//!
//! An id is five little-endian u64, in the order of the fields of [`CallId`].
//!
//! A marker precedes the call's writes in their batch. It is encoded like a command (`command::mutation`) with the
//! command id 65535, and the shards never see it. It has four arguments:
//!
//! | argument | meaning |
//! |---|---|
//! | 1 | the call's id |
//! | 2 | the request's flags (one byte; see `remote`) |
//! | 3 | the flags of each write and logged read, in their order |
//! | 4 | the logged reads: those that the caller could not send again, because a write of their client follows |

use bytes::{Buf, BufMut};

use crate::base::payload::Payload;
use crate::command::mutation;

const MARKER_COMMAND_ID: u16 = u16::MAX;

/// Identifies a call, and bounds where in the log it can be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CallId {
    /// A random number that the sender has chosen at startup.
    pub sender: u64,
    /// The call's sequence number.
    pub number: u64,
    /// The sender has no more interest in its calls with a lower number than this.
    pub oldest_pending: u64,
    /// The call is logged in this term, by the node that receives it, or not at all.
    pub term: u64,
    /// The call is logged after this index, or not at all.
    pub after_index: u64,
}

impl CallId {
    pub const BYTES: usize = 40;

    pub fn encode(&self, out: &mut impl BufMut) {
        let fields = [
            self.sender,
            self.number,
            self.oldest_pending,
            self.term,
            self.after_index,
        ];
        fields.into_iter().for_each(|field| out.put_u64_le(field));
    }

    /// Takes an id from the front of `bytes`. Returns `None` if it is truncated.
    pub fn decode(bytes: &mut impl Buf) -> Option<CallId> {
        (bytes.remaining() >= CallId::BYTES).then(|| CallId {
            sender: bytes.get_u64_le(),
            number: bytes.get_u64_le(),
            oldest_pending: bytes.get_u64_le(),
            term: bytes.get_u64_le(),
            after_index: bytes.get_u64_le(),
        })
    }
}

/// What a replica needs, besides the writes, to compute a call's replies.
#[derive(Debug, PartialEq, Eq)]
pub struct CallMarker<'a> {
    pub id: CallId,
    pub request_flags: u8,
    pub command_flags: &'a [u8],
    pub reads: &'a [u8],
}

impl<'a> CallMarker<'a> {
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut id = [0; CallId::BYTES];
        self.id.encode(&mut &mut id[..]);
        let arguments = [
            &id[..],
            &[self.request_flags],
            self.command_flags,
            self.reads,
        ];
        mutation::write_slices(
            out,
            MARKER_COMMAND_ID,
            mutation::NO_SINGLE_SLOT,
            0,
            &arguments,
        );
    }

    /// Decodes the marker at the start of a batch's commands, if there is one. Also returns its length.
    #[inline]
    pub fn decode(commands: &'a [u8]) -> Option<(CallMarker<'a>, usize)> {
        let header = mutation::parse_header(commands).filter(|one| one.id == MARKER_COMMAND_ID)?;
        let mut rest = &commands[mutation::HEADER_BYTES..header.length];
        let mut argument = || rest.read_field();
        let marker = CallMarker {
            id: CallId::decode(&mut argument()?)?,
            request_flags: *argument()?.first()?,
            command_flags: argument()?,
            reads: argument()?,
        };
        Some((marker, header.length))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::by_id;

    #[test]
    fn marker_round_trips_and_is_no_command() {
        let marker = CallMarker {
            id: CallId {
                sender: 1,
                number: 2,
                oldest_pending: 3,
                term: 4,
                after_index: 5,
            },
            request_flags: 1,
            command_flags: &[5, 0],
            reads: b"read",
        };
        let mut batch = Vec::new();
        marker.encode(&mut batch);
        let length = batch.len();
        mutation::write_slices(&mut batch, 7, 0, 0, &[b"key"]);
        assert_eq!(CallMarker::decode(&batch), Some((marker, length)));
        assert_eq!(CallMarker::decode(&batch[length..]), None);
        assert!((0..length).all(|cut| CallMarker::decode(&batch[..cut]).is_none()));
        assert!(by_id(MARKER_COMMAND_ID).is_none());
    }
}
