//! Writes `CLIENT TRACKING` invalidations to one core's connections, once per event loop iteration.

use crate::base::hint::unlikely;
use crate::client::Clients;
use crate::command::session::{Role, TrackingMode};
use crate::net::resp::{Protocol, encode_array_header, encode_bulk, encode_int};

use super::exchange::Tracking;
use super::message::{ClientRef, Invalidation, RedirectedInvalidation, TrackingMessage};
use super::peers::{PeerInvalidation, notify_undelivered};
use super::prefixes::ChangedKeys;

impl Tracking {
    /// Writes the pending invalidations to this core's connections. Returns whether there were any.
    #[inline]
    pub fn deliver(&mut self, clients: &mut impl Clients) -> bool {
        let has_pending = unlikely(self.has_pending_invalidations());
        if has_pending {
            self.deliver_pending(clients);
        }
        has_pending
    }

    #[inline(never)]
    fn deliver_pending(&mut self, clients: &mut impl Clients) {
        let stale = self
            .pending_invalidations
            .take(self.core)
            .unwrap_or_default();
        for (id, is_own_write, invalidation) in stale.for_readers {
            let should_send = clients.client(id).is_some_and(|client| {
                let tracking = &client.session.tracking;
                let is_bcast = tracking.mode() == TrackingMode::Broadcast;
                tracking.is_on() && !is_bcast && !(is_own_write && tracking.no_loop)
            });
            if should_send {
                self.send_invalidation(id, &invalidation, clients);
            }
        }
        for (key, writer) in stale.for_bcast {
            self.prefixes.record_change(&key, writer);
        }
        for (client_ids, changed) in self.prefixes.take_changed_keys() {
            self.send_bcast(&client_ids, &changed, clients);
        }
        if std::mem::take(&mut self.invalidate_all) {
            let ids: Vec<u64> = self.prefixes.clients().collect();
            for id in ids {
                self.send_invalidation(id, &Invalidation::AllKeys, clients);
            }
        }
        let redirected = self.pending_redirects.take(self.core).unwrap_or_default();
        let broken = deliver_redirected(redirected, clients);
        notify_broken_redirects(&broken, clients);
    }

    /// Sends the changed keys that match one prefix to the `BCAST` clients `ids`, which have registered that prefix.
    fn send_bcast(&mut self, ids: &[u64], changed: &ChangedKeys, clients: &mut impl Clients) {
        let all = Invalidation::from_keys(changed.keys().map(|key| &**key));
        for id in ids {
            let Some(client) = clients.client(*id) else {
                continue;
            };
            let tracking = &client.session.tracking;
            if tracking.mode() != TrackingMode::Broadcast {
                continue;
            }
            if !tracking.no_loop {
                self.send_invalidation(*id, &all, clients);
                continue;
            }
            let this_client = Some(ClientRef::new(self.core, *id));
            let of_others = changed.iter().filter(|(_, writer)| **writer != this_client);
            let keys: Vec<&[u8]> = of_others.map(|(key, _)| &**key).collect();
            if !keys.is_empty() {
                self.send_invalidation(*id, &Invalidation::from_keys(keys.into_iter()), clients);
            }
        }
    }

    /// Sends an invalidation to a connection, or to its redirect target.
    fn send_invalidation(
        &mut self,
        id: u64,
        invalidation: &Invalidation,
        clients: &mut impl Clients,
    ) {
        let Some(client) = clients.client(id) else {
            return;
        };
        if let Some(redirect) = client.session.tracking.redirect {
            if let Some(route) = redirect.route {
                let tracker = ClientRef::new(self.core, id);
                let message = PeerInvalidation::new(redirect, tracker, invalidation.clone());
                return self.for_peers.push((route.get(), message));
            }
            self.pending_redirects
                .add_to(redirect.core)
                .push(RedirectedInvalidation {
                    target_client: redirect.client,
                    tracking_client: id,
                    invalidation: invalidation.clone(),
                });
        } else if client.session.protocol == Protocol::Resp3 {
            let message = invalidation.encode(Protocol::Resp3);
            let bytes = message.len() + client.held_bytes();
            if let Some(client) = clients.client_for_push(id, bytes) {
                client.push_after_replies(&message, *invalidation == Invalidation::AllKeys);
            }
        }
    }

    /// Handles a message from another core, and returns the response, if any.
    pub fn receive(
        &mut self,
        message: TrackingMessage,
        clients: &mut impl Clients,
    ) -> Option<TrackingMessage> {
        match message {
            TrackingMessage::KeysRead(writer, keys) => {
                keys.iter().for_each(|key| self.track_key(key, writer))
            }
            TrackingMessage::KeysChanged(writer, keys) => {
                keys.iter().for_each(|key| self.invalidate_key(key, writer))
            }
            TrackingMessage::Closed(readers) => self.table.add_closed(&readers),
            TrackingMessage::Flushed => self.on_flush(),
            TrackingMessage::SnapshotInstalled => self.invalidate_all = true,
            TrackingMessage::Invalidate(mut stale) => {
                let local = self.pending_invalidations.add_to(self.core);
                local.for_readers.append(&mut stale.for_readers);
                local.for_bcast.append(&mut stale.for_bcast);
            }
            TrackingMessage::Redirected(redirected) => {
                let broken = deliver_redirected(redirected, clients);
                return (!broken.is_empty()).then_some(TrackingMessage::RedirectBroken(broken));
            }
            TrackingMessage::RedirectBroken(ids) => notify_broken_redirects(&ids, clients),
            TrackingMessage::Undelivered(one) => notify_undelivered(&one, clients),
        }
        None
    }
}

/// Delivers invalidations to redirect targets on this core. Returns the tracking connections whose target has closed.
fn deliver_redirected(
    redirected: Vec<RedirectedInvalidation>,
    clients: &mut impl Clients,
) -> Vec<u64> {
    let mut broken = Vec::new();
    for redirect in redirected {
        match clients.client_for_push(redirect.target_client, 0) {
            Some(_) => push_invalidation(redirect.target_client, &redirect.invalidation, clients),
            None => broken.push(redirect.tracking_client),
        }
    }
    broken
}

/// Writes an invalidation to the redirect target `id`. In RESP2 only a subscriber can receive it.
pub(super) fn push_invalidation(id: u64, invalidation: &Invalidation, clients: &mut impl Clients) {
    if let Some(session) = clients.client(id).map(|client| &client.session)
        && (session.protocol == Protocol::Resp3 || session.role == Role::Subscriber)
    {
        push_to_client(id, &invalidation.encode(session.protocol), clients);
    }
}

/// Notifies connections of this core that their redirect target has closed.
pub(super) fn notify_broken_redirects(ids: &[u64], clients: &mut impl Clients) {
    for id in ids {
        let Some(client) = clients.client(*id) else {
            continue;
        };
        let tracking = &mut client.session.tracking;
        let Some(redirect) = tracking.redirect else {
            continue;
        };
        tracking.is_redirect_broken = true;
        if client.session.protocol == Protocol::Resp3 {
            let mut message = Vec::new();
            encode_array_header(2, &mut message);
            encode_bulk(b"tracking-redir-broken", &mut message);
            encode_int(redirect.session_id as i64, &mut message);
            push_to_client(*id, &message, clients);
        }
    }
}

fn push_to_client(id: u64, message: &[u8], clients: &mut impl Clients) {
    if let Some(client) = clients.client_for_push(id, message.len()) {
        client.push(message);
    }
}
