//! The last step of an orderly stop: the node makes sure that its peers have its data, which exists only in memory.
//! It ends because each request to a peer or a core has a timeout.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use crate::base::clock;
use crate::base::limits::PEER_EVENTUAL_TIMEOUT_MS;
use crate::features::eventual::SyncRequest;
use crate::rt;

use super::exchange::PeerSync;
use super::peer::Peer;

const POLL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum FinalSync {
    #[default]
    NotStarted,
    Running,
    Done,
}

impl PeerSync {
    /// Starts the final sync, unless it has started. No client may write any more.
    pub fn start_final_sync(self: &Rc<Self>) {
        if self.final_sync.get() != FinalSync::NotStarted {
            return;
        }
        self.final_sync.set(FinalSync::Running);
        let sync = self.clone();
        rt::spawn(async move {
            if sync.run_final_sync().await != Some(true) {
                tracing::warn!("eventual databases: no other node has taken over this node's data");
            }
            sync.final_sync.set(FinalSync::Done);
        });
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.final_sync.get() != FinalSync::NotStarted
    }

    /// Pushes all changed keys, and waits for each peer until a request that was sent since `started_ms` fails. While
    /// none has answered it tries again, because a link that has just returned fails its first requests.
    async fn push_all_changes(self: &Rc<Self>, peers: &[Rc<Peer>], started_ms: u64) -> Option<()> {
        let has_answered = |peer: &Rc<Peer>| peer.last_answered_ms.get() >= started_ms;
        let is_awaited = |peer: &&Rc<Peer>| {
            let (now_ms, has_failed) = (
                clock::monotonic_ms(),
                peer.last_failed_ms.get() >= started_ms,
            );
            let is_hopeless = match peers.iter().any(has_answered) {
                true => has_failed || !peer.is_reachable(now_ms),
                false => {
                    has_failed
                        && (peer.is_stopping.get()
                            || now_ms >= started_ms + PEER_EVENTUAL_TIMEOUT_MS)
                }
            };
            (peer.is_sending.get() || !has_answered(peer)) && !is_hopeless
        };
        loop {
            let responses = self.query_cores(SyncRequest::PushChanges).await?;
            // Also without changes, to find out who answers.
            self.push_to_peers(&Bytes::new());
            while peers.iter().any(|peer| is_awaited(&peer)) {
                for peer in peers.iter().filter(is_awaited) {
                    if !peer.is_sending.get() {
                        peer.enqueue(Bytes::new());
                        self.start_sender(peer);
                    }
                }
                rt::sleep(POLL_INTERVAL).await;
            }
            if responses.iter().all(Vec::is_empty) {
                return Some(());
            }
        }
    }

    /// Returns whether a node that stays has all the data, or there is none to hand over.
    async fn run_final_sync(self: &Rc<Self>) -> Option<bool> {
        let (started_ms, peers) = (clock::monotonic_ms(), self.peer_list());
        let has_answered = |peer: &&Rc<Peer>| peer.last_answered_ms.get() >= started_ms;
        self.push_all_changes(&peers, started_ms).await?;
        if self.is_initial_sync_pending.get() || peers.is_empty() {
            return Some(true);
        }
        let mut others = Vec::from_iter(peers.iter().filter(has_answered));
        others.retain(|peer| !peer.is_stopping.get());
        others.sort_by_key(|peer| peer.is_initial_sync_pending.get());
        let outage_start = peers
            .iter()
            .filter_map(|peer| peer.outage_start.get())
            .max();
        // Only a comparison hands over the filter, and tells which tombstones have become shared.
        let knows_outage =
            |peer: &Peer| !self.has_filter() && outage_start < Some(peer.compared_until.get());
        let mut has_successor = false;
        for peer in others {
            // A peer that is loading can get the rest from another one.
            if has_successor && peer.is_initial_sync_pending.get() {
                break;
            }
            has_successor |= peer.is_complete() && knows_outage(peer) || {
                tracing::info!("eventual databases: sending node {} what it lacks", peer.id);
                self.compare_all_keys(peer, true).await.is_some()
            };
        }
        Some(has_successor)
    }
}
