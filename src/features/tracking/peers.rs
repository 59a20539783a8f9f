//! Invalidations whose `REDIRECT` target is a client of another node. `node/groups/clients/redirects.rs` carries them.
//!
//! Each is encoded as the target's `CLIENT ID`, the target's and the tracking client's [`ClientRef`] (u64 each), a kind
//! (u8: 0 for a probe, 1 for all keys, 2 for some), and for some keys their RESP array after its length (u32).

use bytes::BufMut;

use crate::base::payload::Payload;
use crate::client::Clients;
use crate::command::session::Redirect;

use super::delivery::{notify_broken_redirects, push_invalidation};
use super::exchange::Tracking;
use super::message::{ClientRef, Invalidation};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerInvalidation {
    /// The target's `CLIENT ID`. Its [`ClientRef`] alone could mean another client after a restart.
    pub target_id: u64,
    target: ClientRef,
    pub tracker: ClientRef,
    /// `None` only checks that the target is open.
    invalidation: Option<Invalidation>,
}

impl PeerInvalidation {
    pub(super) fn new(to: Redirect, tracker: ClientRef, invalidation: Invalidation) -> Self {
        PeerInvalidation {
            tracker,
            invalidation: Some(invalidation),
            ..PeerInvalidation::probe(to)
        }
    }

    pub fn probe(to: Redirect) -> PeerInvalidation {
        PeerInvalidation {
            target_id: to.session_id,
            target: ClientRef::new(to.core, to.client),
            tracker: ClientRef(0),
            invalidation: None,
        }
    }

    pub fn is_probe(&self) -> bool {
        self.invalidation.is_none()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.target_id);
        out.put_u64_le(self.target.0);
        out.put_u64_le(self.tracker.0);
        match &self.invalidation {
            None => out.put_u8(0),
            Some(Invalidation::AllKeys) => out.put_u8(1),
            Some(Invalidation::Keys(keys)) => {
                out.put_u8(2);
                out.put_u32_le(keys.len() as u32);
                out.put_slice(keys);
            }
        }
    }

    pub fn decode_all(mut bytes: &[u8]) -> Option<Vec<PeerInvalidation>> {
        let mut all = Vec::new();
        while !bytes.is_empty() {
            all.push(PeerInvalidation {
                target_id: bytes.read_u64()?,
                target: ClientRef(bytes.read_u64()?),
                tracker: ClientRef(bytes.read_u64()?),
                invalidation: match bytes.read_u8()? {
                    0 => None,
                    1 => Some(Invalidation::AllKeys),
                    2 => Some(Invalidation::Keys(bytes.read_field()?.into())),
                    _ => return None,
                },
            });
        }
        Some(all)
    }
}

impl Tracking {
    /// Takes the invalidations for other nodes, each with its [`Redirect::route`].
    #[inline]
    pub fn take_for_peers(&mut self) -> Option<Vec<(u64, PeerInvalidation)>> {
        (!self.for_peers.is_empty()).then(|| std::mem::take(&mut self.for_peers))
    }

    /// Delivers those of `all` that are for this core's clients. Returns the ones whose target has closed, without
    /// their keys.
    pub fn deliver_from_peer(
        &self,
        all: &[PeerInvalidation],
        clients: &mut impl Clients,
    ) -> Vec<PeerInvalidation> {
        let mut undelivered = Vec::new();
        for one in all.iter().filter(|one| one.target.core() == self.core) {
            let id = one.target.client();
            let target = clients.client_for_push(id, 0);
            let is_open = target.is_some_and(|client| client.session.id == one.target_id);
            match &one.invalidation {
                Some(invalidation) if is_open => push_invalidation(id, invalidation, clients),
                None if is_open => {}
                sent => undelivered.push(PeerInvalidation {
                    invalidation: sent.as_ref().map(|_| Invalidation::AllKeys),
                    ..*one
                }),
            }
        }
        undelivered
    }
}

/// Tells the tracking client of `undelivered` that its target has closed, unless it has another by now.
pub(super) fn notify_undelivered(undelivered: &PeerInvalidation, clients: &mut impl Clients) {
    let id = undelivered.tracker.client();
    let redirect = (clients.client(id)).and_then(|client| client.session.tracking.redirect);
    if redirect.is_some_and(|redirect| redirect.session_id == undelivered.target_id) {
        notify_broken_redirects(&[id], clients);
    }
}
