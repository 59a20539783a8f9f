//! Writes invalidations to one core's connections, once per iteration.

use crate::client::Clients;
use crate::command::session::{Role, TrackingMode};
use crate::net::resp::{Protocol, encode_array_header, encode_bulk, encode_int};

use super::exchange::Tracking;
use super::message::{ClientRef, Invalidation, Redirected, TrackingMessage};
use super::prefixes::Changed;

impl Tracking {
    /// Writes the pending invalidations to this core's connections. Returns whether there were any.
    pub fn deliver(&mut self, clients: &mut impl Clients) -> bool {
        if !self.has_pending() {
            return false;
        }
        let stale = std::mem::take(&mut self.stale[self.core]);
        for (id, is_own_write, invalidation) in stale.read {
            let should_send = clients.client(id).is_some_and(|client| {
                let tracking = &client.session.tracking;
                let is_bcast = tracking.mode() == TrackingMode::Broadcast;
                tracking.is_on() && !is_bcast && !(is_own_write && tracking.no_loop)
            });
            if should_send {
                self.send_invalidation(id, &invalidation, clients);
            }
        }
        for (key, by) in stale.changed {
            self.prefixes.change(&key, by);
        }
        for (followers, changed) in self.prefixes.take_changed() {
            self.send_bcast(&followers, &changed, clients);
        }
        if std::mem::take(&mut self.invalidate_all) {
            let ids: Vec<u64> = self.prefixes.clients().collect();
            for id in ids {
                self.send_invalidation(id, &Invalidation::Everything, clients);
            }
        }
        let redirected = std::mem::take(&mut self.redirected[self.core]);
        let broken = deliver_redirected(redirected, clients);
        notify_broken_redirects(&broken, clients);
        true
    }

    /// Sends a prefix's changed keys to its `BCAST` clients.
    fn send_bcast(&mut self, ids: &[u64], changed: &Changed, clients: &mut impl Clients) {
        let all = Invalidation::keys(changed.keys().map(|key| &**key));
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
            let of_others = changed.iter().filter(|(_, by)| **by != this_client);
            let keys: Vec<&[u8]> = of_others.map(|(key, _)| &**key).collect();
            if !keys.is_empty() {
                self.send_invalidation(*id, &Invalidation::keys(keys.into_iter()), clients);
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
            self.redirected[redirect.core].push(Redirected {
                to: redirect.client,
                from: id,
                invalidation: invalidation.clone(),
            });
        } else if client.session.protocol == Protocol::Resp3 {
            let message = invalidation.message(Protocol::Resp3);
            let bytes = message.len() + client.held_bytes();
            if let Some(client) = clients.push_target(id, bytes) {
                client.push_after_replies(&message, *invalidation == Invalidation::Everything);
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
            TrackingMessage::Read(by, keys) => keys.iter().for_each(|key| self.track_key(key, by)),
            TrackingMessage::Changed(by, keys) => {
                keys.iter().for_each(|key| self.invalidate_key(key, by))
            }
            TrackingMessage::Flushed => self.flushed(),
            TrackingMessage::Replaced => self.invalidate_all = true,
            TrackingMessage::Stale(mut stale) => {
                let local = &mut self.stale[self.core];
                local.read.append(&mut stale.read);
                local.changed.append(&mut stale.changed);
            }
            TrackingMessage::Redirected(redirected) => {
                let broken = deliver_redirected(redirected, clients);
                return (!broken.is_empty()).then_some(TrackingMessage::Broken(broken));
            }
            TrackingMessage::Broken(ids) => notify_broken_redirects(&ids, clients),
        }
        None
    }
}

/// Delivers invalidations to redirect targets on this core. Returns the tracking connections whose target has closed.
fn deliver_redirected(redirected: Vec<Redirected>, clients: &mut impl Clients) -> Vec<u64> {
    let mut broken = Vec::new();
    for one in redirected {
        let Some(client) = clients.push_target(one.to, 0) else {
            broken.push(one.from);
            continue;
        };
        let session = &client.session;
        // In RESP2 only a subscriber can receive messages.
        if session.protocol == Protocol::Resp3 || session.role == Role::Subscriber {
            let message = one.invalidation.message(session.protocol);
            push(one.to, &message, clients);
        }
    }
    broken
}

/// Notifies connections of this core that their redirect target has closed.
fn notify_broken_redirects(ids: &[u64], clients: &mut impl Clients) {
    for id in ids {
        let Some(client) = clients.client(*id) else {
            continue;
        };
        let tracking = &mut client.session.tracking;
        let Some(redirect) = tracking.redirect else {
            continue;
        };
        tracking.is_broken = true;
        if client.session.protocol == Protocol::Resp3 {
            let mut message = Vec::new();
            encode_array_header(2, &mut message);
            encode_bulk(b"tracking-redir-broken", &mut message);
            encode_int(redirect.session as i64, &mut message);
            push(*id, &message, clients);
        }
    }
}

fn push(id: u64, message: &[u8], clients: &mut impl Clients) {
    if let Some(client) = clients.push_target(id, message.len()) {
        client.push(message);
    }
}
