//! Writes invalidations to one core's connections, once per iteration.

use crate::client::Clients;
use crate::resp::{Protocol, encode_array_header, encode_bulk, encode_int};
use crate::session::{Role, TrackingMode};

use super::exchange::Tracking;
use super::news::{ClientAt, Forgotten, News, Redirected};
use super::prefixes::Changed;

impl Tracking {
    /// Tells connections of this core what they are to forget. Answers whether there was anything.
    pub fn tell(&mut self, clients: &mut impl Clients) -> bool {
        if !self.has_news() {
            return false;
        }
        let stale = std::mem::take(&mut self.stale[self.core]);
        for (id, is_own, forgotten) in stale.read {
            let is_told = clients.client(id).is_some_and(|client| {
                let tracking = &client.session.tracking;
                let follows = tracking.mode() == TrackingMode::Prefixes;
                tracking.is_on() && !follows && !(is_own && tracking.spares_own)
            });
            if is_told {
                self.tell_one(id, &forgotten, clients);
            }
        }
        for (key, by) in stale.changed {
            self.prefixes.change(&key, by);
        }
        for (followers, changed) in self.prefixes.take_changed() {
            self.tell_followers(&followers, &changed, clients);
        }
        if std::mem::take(&mut self.is_void) {
            let ids: Vec<u64> = self.prefixes.clients().collect();
            for id in ids {
                self.tell_one(id, &Forgotten::Everything, clients);
            }
        }
        let redirected = std::mem::take(&mut self.redirected[self.core]);
        let broken = take_redirected(redirected, clients);
        note_broken(&broken, clients);
        true
    }

    /// Tells those who follow a prefix which of its keys have changed.
    fn tell_followers(&mut self, ids: &[u64], changed: &Changed, clients: &mut impl Clients) {
        let all = Forgotten::keys(changed.keys().map(|key| &**key));
        for id in ids {
            let Some(client) = clients.client(*id) else {
                continue;
            };
            let tracking = &client.session.tracking;
            if tracking.mode() != TrackingMode::Prefixes {
                continue;
            }
            if !tracking.spares_own {
                self.tell_one(*id, &all, clients);
                continue;
            }
            let own = Some(ClientAt::new(self.core, *id));
            let of_others = changed.iter().filter(|(_, by)| **by != own);
            let keys: Vec<&[u8]> = of_others.map(|(key, _)| &**key).collect();
            if !keys.is_empty() {
                self.tell_one(*id, &Forgotten::keys(keys.into_iter()), clients);
            }
        }
    }

    /// Tells a connection, or whom it has named, what to forget.
    fn tell_one(&mut self, id: u64, forgotten: &Forgotten, clients: &mut impl Clients) {
        let Some(client) = clients.client(id) else {
            return;
        };
        if let Some(redirect) = client.session.tracking.redirect {
            self.redirected[redirect.core].push(Redirected {
                to: redirect.client,
                from: id,
                forgotten: forgotten.clone(),
            });
        } else if client.session.protocol == Protocol::Resp3 {
            let message = forgotten.message(Protocol::Resp3);
            let bytes = message.len() + client.held_bytes();
            if let Some(client) = clients.listener(id, bytes) {
                client.push_behind(&message, *forgotten == Forgotten::Everything);
            }
        }
    }

    /// Takes what another core tells. Answers what is to be told to it.
    pub fn take(&mut self, news: News, clients: &mut impl Clients) -> Option<News> {
        match news {
            News::Read(by, keys) => keys.iter().for_each(|key| self.read(key, by)),
            News::Changed(by, keys) => keys.iter().for_each(|key| self.changed(key, by)),
            News::Flushed => self.flushed(),
            News::Replaced => self.is_void = true,
            News::Stale(mut stale) => {
                let own = &mut self.stale[self.core];
                own.read.append(&mut stale.read);
                own.changed.append(&mut stale.changed);
            }
            News::Redirected(redirected) => {
                let broken = take_redirected(redirected, clients);
                return (!broken.is_empty()).then_some(News::Broken(broken));
            }
            News::Broken(ids) => note_broken(&ids, clients),
        }
        None
    }
}

/// Takes messages for connections of this core that others have named. Answers which of these have named one
/// that is gone.
fn take_redirected(redirected: Vec<Redirected>, clients: &mut impl Clients) -> Vec<u64> {
    let mut broken = Vec::new();
    for one in redirected {
        let Some(client) = clients.listener(one.to, 0) else {
            broken.push(one.from);
            continue;
        };
        let session = &client.session;
        // In RESP2 nothing but a listener expects messages.
        if session.protocol == Protocol::Resp3 || session.role == Role::Listener {
            let message = one.forgotten.message(session.protocol);
            push(one.to, &message, clients);
        }
    }
    broken
}

/// Tells connections of this core that those are gone who were told in their stead.
fn note_broken(ids: &[u64], clients: &mut impl Clients) {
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
    if let Some(client) = clients.listener(id, message.len()) {
        client.push(message);
    }
}
