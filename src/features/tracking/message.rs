//! The `CLIENT TRACKING` messages between cores, and the invalidation messages that are sent to clients.

use std::sync::Arc;

use crate::net::resp::{Protocol, encode_array_header, encode_bulk};
use crate::shard::Caller;

use super::peers::PeerInvalidation;

/// The channel on which RESP2 subscribers receive invalidations.
const INVALIDATION_CHANNEL: &[u8] = b"__redis__:invalidate";

/// The number of low bits of a `ClientRef` that hold the client id. The high bits hold the core.
const CLIENT_ID_BITS: u32 = 56;

/// Identifies a connection within the node, by its core and its client id there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientRef(pub(super) u64);

impl ClientRef {
    pub fn new(core: usize, client: u64) -> ClientRef {
        ClientRef((core as u64) << CLIENT_ID_BITS | client)
    }

    /// The connection that sent a command. `None` for an internal command.
    pub fn from_caller(caller: &Caller) -> Option<ClientRef> {
        let is_connection = caller.client >> CLIENT_ID_BITS == 0;
        is_connection.then(|| ClientRef::new(caller.origin(), caller.client))
    }

    pub fn core(self) -> usize {
        (self.0 >> CLIENT_ID_BITS) as usize
    }

    pub fn client(self) -> u64 {
        self.0 & ((1 << CLIENT_ID_BITS) - 1)
    }
}

/// A tracking message between cores.
pub enum TrackingMessage {
    /// Tells the core that owns these keys that this client has read them.
    KeysRead(ClientRef, Vec<Box<[u8]>>),
    /// Tells the core that owns these keys that they have changed, and which client changed them, if any.
    KeysChanged(Option<ClientRef>, Vec<Box<[u8]>>),
    /// Entire databases have changed, as by `FLUSHALL`. The receiving core clears its tracking table and makes its
    /// clients drop their caches.
    Flushed,
    /// The sending core's shard has installed a snapshot. The receiving core makes its clients drop their caches.
    SnapshotInstalled,
    /// These connections have closed, so their reads need not be remembered. A connection's id is never reused.
    Closed(Arc<[ClientRef]>),
    /// Invalidations for the receiving core's connections.
    Invalidate(PendingInvalidations),
    /// Invalidations whose `REDIRECT` targets are connections on the receiving core.
    Redirected(Vec<RedirectedInvalidation>),
    /// The ids of connections on the receiving core whose redirect targets have closed.
    RedirectBroken(Vec<u64>),
    /// The same for a target on another node.
    Undelivered(PeerInvalidation),
}

/// Pending invalidations for one core's connections.
#[derive(Default)]
pub struct PendingInvalidations {
    /// For each client that had read a changed key: its id, whether it made the change itself, and the invalidation.
    pub(super) for_readers: Vec<(u64, bool, Invalidation)>,
    /// Changed keys that may match a `BCAST` prefix on that core, each with the client that changed it.
    pub(super) for_bcast: Vec<(Arc<[u8]>, Option<ClientRef>)>,
}

/// An invalidation for a `REDIRECT` target.
pub struct RedirectedInvalidation {
    pub(super) target_client: u64,
    /// The tracking connection that set the redirect.
    pub(super) tracking_client: u64,
    pub(super) invalidation: Invalidation,
}

/// The payload of an invalidation message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Invalidation {
    /// Keys, as an encoded RESP array.
    Keys(Arc<[u8]>),
    AllKeys,
}

impl Invalidation {
    pub fn from_keys<'k>(keys: impl ExactSizeIterator<Item = &'k [u8]>) -> Invalidation {
        let mut bytes = Vec::new();
        encode_array_header(keys.len(), &mut bytes);
        keys.for_each(|key| encode_bulk(key, &mut bytes));
        Invalidation::Keys(bytes.into())
    }

    /// Encodes the message for [`Client::push`](crate::client::Client::push): an `invalidate` push in RESP3, or a
    /// pub/sub message in RESP2.
    pub fn encode(&self, protocol: Protocol) -> Vec<u8> {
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
                encode_bulk(INVALIDATION_CHANNEL, &mut message);
                b"$-1\r\n"
            }
        };
        message.extend_from_slice(match self {
            Invalidation::Keys(keys) => keys,
            Invalidation::AllKeys => null,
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
        let keys = Invalidation::from_keys([&b"a"[..], b"bc"].into_iter());
        let encoded = |invalidation: &Invalidation, protocol| {
            let message = invalidation.encode(protocol);
            String::from_utf8(message).unwrap().replace("\r\n", " ")
        };
        let array = "*2 $1 a $2 bc ";
        let resp3 = format!("*2 $10 invalidate {array}");
        let resp2 = format!("*3 $7 message $20 __redis__:invalidate {array}");
        assert_eq!(encoded(&keys, Protocol::Resp3), resp3);
        assert_eq!(encoded(&keys, Protocol::Resp2), resp2);
        let all = Invalidation::AllKeys;
        assert_eq!(encoded(&all, Protocol::Resp3), "*2 $10 invalidate _ ");
        assert!(encoded(&all, Protocol::Resp2).ends_with("invalidate $-1 "));
    }
}
