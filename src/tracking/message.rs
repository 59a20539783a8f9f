//! Tracking messages between cores, and the invalidations that clients get.

use std::sync::Arc;

use crate::resp::{Protocol, encode_array_header, encode_bulk};
use crate::shard::Caller;

/// Who listens in RESP2 gets its messages as if they came on this channel.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// Bits of what a core knows a connection by.
const CLIENT_BITS: u32 = 56;

/// A connection of this node: its core, and what that knows it by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientRef(u64);

impl ClientRef {
    pub fn new(core: usize, client: u64) -> ClientRef {
        ClientRef((core as u64) << CLIENT_BITS | client)
    }

    /// Whom a command was taken from; `None` for one of the node's own.
    pub fn of(caller: &Caller) -> Option<ClientRef> {
        let is_connection = caller.client >> CLIENT_BITS == 0;
        is_connection.then(|| ClientRef::new(caller.origin(), caller.client))
    }

    pub fn core(self) -> usize {
        (self.0 >> CLIENT_BITS) as usize
    }

    pub fn client(self) -> u64 {
        self.0 & ((1 << CLIENT_BITS) - 1)
    }
}

/// What one core tells another.
pub enum TrackingMessage {
    /// To the keys' own core: somebody has read them.
    Read(ClientRef, Vec<Box<[u8]>>),
    /// To the keys' own core: they have changed, by whom.
    Changed(Option<ClientRef>, Vec<Box<[u8]>>),
    /// Whole databases have changed: nothing is left of what was read, and the receiver's connections are to
    /// forget everything.
    Flushed,
    /// The sender's shard has other keys: the receiver's connections are to forget everything.
    Replaced,
    /// What connections of the receiver are to forget.
    Stale(StaleKeys),
    /// The same for connections of the sender that have others told in their stead.
    Redirected(Vec<Redirected>),
    /// To connections of the receiver: those that are told in their stead are gone.
    Broken(Vec<u64>),
}

/// What connections of one core are to forget.
#[derive(Default)]
pub struct StaleKeys {
    /// Keys that a connection has read, and whether it has changed them itself.
    pub(super) read: Vec<(u64, bool, Invalidation)>,
    /// Keys that somebody there may follow, and who has changed them.
    pub(super) changed: Vec<(Arc<[u8]>, Option<ClientRef>)>,
}

impl StaleKeys {
    pub fn is_empty(&self) -> bool {
        self.read.is_empty() && self.changed.is_empty()
    }
}

/// A message for a connection that another one has named.
pub struct Redirected {
    pub(super) to: u64,
    /// The one that has named it.
    pub(super) from: u64,
    pub(super) invalidation: Invalidation,
}

/// What a connection is told to forget.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Invalidation {
    /// Keys, as an array that is written already.
    Keys(Arc<[u8]>),
    Everything,
}

impl Invalidation {
    pub fn keys<'k>(keys: impl ExactSizeIterator<Item = &'k [u8]>) -> Invalidation {
        let mut bytes = Vec::new();
        encode_array_header(keys.len(), &mut bytes);
        keys.for_each(|key| encode_bulk(key, &mut bytes));
        Invalidation::Keys(bytes.into())
    }

    /// The message, for [`Client::push`](crate::client::Client::push): of its own kind in RESP3; in RESP2 as one
    /// of a channel.
    pub fn message(&self, protocol: Protocol) -> Vec<u8> {
        let mut message = Vec::new();
        let null: &[u8] = match protocol {
            Protocol::Resp3 => {
                encode_array_header(2, &mut message);
                encode_bulk(b"invalidate", &mut message);
                b"_\r\n"
            }
            Protocol::Resp2 => {
                encode_array_header(3, &mut message);
                encode_bulk(b"message", &mut message);
                encode_bulk(CHANNEL, &mut message);
                b"$-1\r\n"
            }
        };
        message.extend_from_slice(match self {
            Invalidation::Keys(keys) => keys,
            Invalidation::Everything => null,
        });
        message
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_ref_packs_core_and_id() {
        for (core, client) in [(0, 0), (127, (1 << 56) - 1), (3, 77)] {
            let at = ClientRef::new(core, client);
            assert_eq!((at.core(), at.client()), (core, client));
        }
    }

    #[test]
    fn invalidations_are_encoded_as_in_redis() {
        let keys = Invalidation::keys([&b"a"[..], b"bc"].into_iter());
        let encoded = |invalidation: &Invalidation, protocol| {
            let message = invalidation.message(protocol);
            String::from_utf8(message).unwrap().replace("\r\n", " ")
        };
        let array = "*2 $1 a $2 bc ";
        let resp3 = format!("*2 $10 invalidate {array}");
        let resp2 = format!("*3 $7 message $20 __redis__:invalidate {array}");
        assert_eq!(encoded(&keys, Protocol::Resp3), resp3);
        assert_eq!(encoded(&keys, Protocol::Resp2), resp2);
        let all = Invalidation::Everything;
        assert_eq!(encoded(&all, Protocol::Resp3), "*2 $10 invalidate _ ");
        assert!(encoded(&all, Protocol::Resp2).ends_with("invalidate $-1 "));
    }
}
