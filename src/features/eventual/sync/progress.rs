//! Sums up what the peers are known to have, which decides how long the cores keep their tombstones.

use std::rc::Rc;

use crate::base::clock;
use crate::base::limits::EVENTUAL_CLOCK_ERROR_MS;
use crate::features::eventual::{PeerProgress, Stamp};

use super::exchange::PeerSync;
use super::peer::Peer;

impl PeerSync {
    /// Notices the peers that have become unreachable. The others then compare their keys, because the last changes of
    /// such a peer may have reached only some of them.
    pub(super) fn track_outages(&self, peers: &[Rc<Peer>], now_ms: u64) {
        // What this node catches up on may have reached an unreachable member, and it does not see what a write has
        // replaced there. So its outages start anew when it has all keys.
        let has_news = |peer: &Rc<Peer>| peer.was_away.get() && peer.is_reachable(now_ms);
        let is_catching_up = self.is_initial_sync_pending.get() || peers.iter().any(has_news);
        for peer in peers {
            let is_new = peer.outage_start.get().is_none();
            if peer.is_reachable(now_ms) {
                peer.outage_start.set(None);
                continue;
            }
            peer.was_away.set(true);
            if is_new || is_catching_up {
                // The margin also covers the time until the cores have learnt of it.
                let start_ms = clock::now_ms() + EVENTUAL_CLOCK_ERROR_MS;
                peer.outage_start.set(Some(Stamp::from_unix_ms(start_ms)));
            }
            if is_new {
                peers.iter().for_each(|one| one.is_comparison_due.set(true));
            }
        }
    }

    /// The timestamp up to which this node has every member's changes.
    pub(super) fn received_until(&self) -> Stamp {
        let peers = self.peers.borrow();
        // The later timestamp tells a member that has missed dropped tombstones from one that is current.
        let received =
            |peer: &Rc<Peer>| (peer.received_until.get()).max(peer.compared_until.get().next());
        let from_all = peers.values().map(received).min().unwrap_or_default();
        from_all.max(self.loaded_until.get())
    }

    pub(super) fn peer_progress(&self, peers: &[Rc<Peer>], now_ms: u64) -> PeerProgress {
        let all = || peers.iter();
        let reachable = || all().filter(|peer| peer.is_reachable(now_ms));
        let compared_ms = |peer: &Rc<Peer>| peer.last_comparison_start_ms.get();
        let delivered = |peer: &Rc<Peer>| peer.delivered_until.get();
        let compared = |peer: &Rc<Peer>| peer.compared_until.get();
        let outage_starts = all().filter_map(|peer| peer.outage_start.get());
        let progress = PeerProgress {
            purge_before_ms: all().map(compared_ms).min().unwrap_or(now_ms),
            lacks_quorum: !self.group.status().has_quorum,
            compared_until: all().map(compared).min().unwrap_or_default(),
            compared_with_reachable: reachable().map(compared).fold(Stamp::INFINITY, Stamp::min),
            received_until: self.received_until(),
            outage_start: outage_starts.max().unwrap_or_default(),
            delivered_to_all: all().map(delivered).fold(self.queued_until(), Stamp::min),
            delivered_to_reachable: reachable()
                .map(delivered)
                .fold(self.queued_until(), Stamp::min),
        };
        match self.is_initial_sync_pending.get() {
            true => PeerProgress {
                outage_start: progress.outage_start,
                ..PeerProgress::default()
            },
            false => progress,
        }
    }
}
