//! Sums up what the peers are known to have, which decides how long the cores keep their tombstones.

use std::rc::Rc;

use crate::base::clock;
use crate::base::limits::EVENTUAL_CLOCK_ERROR_MS;
use crate::base::payload::Payload;
use crate::features::eventual::{PeerProgress, Stamp};

use super::exchange::PeerSync;
use super::peer::{Horizon, Peer};

/// A member that has restarted, or was removed, may have left its last writes with only some of the others. A later
/// comparison with it does not find those, and an earlier one with the others has not. So its old horizon holds until
/// all members were compared again. An unreachable member may restart unseen.
#[derive(Debug, Clone, Copy)]
pub struct HeldHorizon {
    horizon: Horizon,
    /// A comparison counts if it starts at this monotonic time or later.
    since_ms: u64,
}

impl PeerSync {
    pub(super) fn hold_horizon(&self, horizon: Horizon) {
        let held = self.held_horizon.get();
        self.held_horizon.set(Some(HeldHorizon {
            horizon: held.map_or(horizon, |held| held.horizon.min(horizon)),
            since_ms: clock::monotonic_ms(),
        }));
    }

    /// Asks for the comparisons that the held horizon awaits, and releases it after them.
    fn release_horizon(&self, peers: &[Rc<Peer>]) {
        let Some(HeldHorizon { since_ms, .. }) = self.held_horizon.get() else {
            return;
        };
        let is_awaited = |peer: &&Rc<Peer>| peer.last_comparison_start_ms.get() < since_ms;
        let mut awaited = peers.iter().filter(is_awaited).peekable();
        if awaited.peek().is_none() {
            self.held_horizon.set(None);
        }
        for peer in awaited.filter(|peer| peer.last_comparison_attempt_ms.get() < since_ms) {
            peer.is_comparison_due.set(true);
        }
    }

    /// The horizon of all members, or `None` if there are no others.
    fn horizon(&self) -> Option<Horizon> {
        let (peers, held) = (self.peers.borrow(), self.held_horizon.get());
        let all = peers.values().map(|peer| peer.horizon());
        (all.chain(held.map(|held| held.horizon))).reduce(Horizon::min)
    }

    /// Notices the peers that have become unreachable. The others then compare their keys, because the last changes of
    /// such a peer may have reached only some of them.
    pub(super) fn track_outages(&self, peers: &[Rc<Peer>], now_ms: u64) {
        // What this node catches up on may have reached an unreachable member, and it does not see what a write has
        // replaced there. So its outages start anew when it has all keys.
        let has_news = |peer: &Rc<Peer>| peer.was_away.get() && peer.is_reachable(now_ms);
        let is_catching_up = self.is_initial_sync_pending.get() || peers.iter().any(has_news);
        for peer in peers {
            let is_new = peer.outage_start.get().is_none();
            let before_restart = peer.horizon_before_restart.take();
            if before_restart.is_some() || !peer.is_reachable(now_ms) {
                self.hold_horizon(before_restart.unwrap_or_else(|| peer.horizon()));
            }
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
        if peers.iter().all(|peer| peer.is_reachable(now_ms)) {
            self.release_horizon(peers);
        }
    }

    /// The timestamp up to which this node has every member's changes.
    pub(super) fn received_until(&self) -> Stamp {
        let from_all = self.horizon().unwrap_or_default().received_until;
        from_all.max(self.loaded_until.get())
    }

    /// What this node tells a peer at the end of a comparison. `sync/mod.rs` has the format.
    pub(super) fn encode_progress(&self) -> Vec<u8> {
        let peers = self.peers.borrow();
        let current_until = peers.values().map(|peer| peer.current_until()).min();
        let numbers = [
            self.received_until().0,
            current_until.unwrap_or_default().0,
            self.membership_index.get().unwrap_or_default(),
        ];
        numbers.map(u64::to_le_bytes).concat()
    }

    /// Learns from a peer's `progress` which deletes all members have. This node adopts the peer's purge watermark, and
    /// would otherwise take a member for stale with which it has not itself compared since.
    pub(super) fn adopt_progress(&self, mut progress: &[u8]) -> Option<()> {
        let (_, current_until) = (progress.read_u64()?, Stamp(progress.read_u64()?));
        if self.membership_index.get() != Some(progress.read_u64()?) {
            return None;
        }
        let until = current_until.min(self.purge_watermark.get());
        for peer in self.peers.borrow().values() {
            (peer.reported_current_until).update(|stamp| stamp.max(until));
        }
        // As in `Peer::horizon`, a watermark that stands in for dropped tombstones must be later.
        self.loaded_until.update(|stamp| stamp.max(until.next()));
        Some(())
    }

    pub(super) fn peer_progress(&self, peers: &[Rc<Peer>], now_ms: u64) -> PeerProgress {
        let all = || peers.iter();
        let reachable = || all().filter(|peer| peer.is_reachable(now_ms));
        let horizon = self.horizon();
        let delivered = |peer: &Rc<Peer>| peer.delivered_until.get();
        let compared = |peer: &Rc<Peer>| peer.compared_until.get();
        let outage_starts = all().filter_map(|peer| peer.outage_start.get());
        let progress = PeerProgress {
            purge_before_ms: horizon.map_or(now_ms, |horizon| horizon.compared_ms),
            lacks_quorum: !self.group.status().has_quorum,
            compared_until: horizon.unwrap_or_default().compared_until,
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
