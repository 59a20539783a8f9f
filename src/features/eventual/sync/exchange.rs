//! This node's side of the synchronization of eventually consistent databases. It pushes changed keys to peers,
//! and decides when the initial sync (fetching the existing data from a peer) is complete.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::channel::oneshot;
use futures::future::LocalBoxFuture;

use crate::base::clock;
use crate::base::limits::{
    EVENTUAL_FINAL_SYNC_STALL_MS, EVENTUAL_HEARTBEAT_MS, EVENTUAL_INITIAL_SYNC_TIMEOUT_MS,
    EVENTUAL_REMOVED_PEER_MS,
};
use crate::features::eventual::{DeletedKeys, PeerProgress, Rank, Stamp, SyncRequest};
use crate::raft::{Group, PeerCall, Transport};
use crate::rt::{self, Parker};

use super::final_sync::FinalSync;
use super::peer::{Peer, SyncHeader, read_optional_stamp};
use super::progress::HeldHorizon;

/// The request kinds. `sync/mod.rs` describes their payloads.
pub(super) const MERGE_REQUEST: u8 = 1;
pub(super) const COMPARE_REQUEST: u8 = 2;
pub(super) const FETCH_REQUEST: u8 = 3;
pub(super) const COMPARE_DONE_REQUEST: u8 = 4;
pub(super) const FILTER_REQUEST: u8 = 5;

/// Requests to forward to every core of this node, each with the sender that receives all the cores' responses.
pub type PendingRequests = Vec<(SyncRequest, oneshot::Sender<Vec<Vec<u8>>>)>;

/// The synchronization status, which the core that runs Raft broadcasts to all cores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SyncStatus {
    pub has_peers: bool,
    /// This node has not yet fetched the existing data from a peer.
    pub is_initial_sync_pending: bool,
    /// A peer is out of memory.
    pub is_peer_memory_full: bool,
    /// Writes add tombstones faster than a peer can collect them.
    pub is_peer_overrun: bool,
    pub rank: Rank,
    /// The timestamp up to which this node has purged tombstones.
    pub purge_watermark: Stamp,
    /// The highest timestamp up to which any node has purged tombstones.
    pub cluster_purge_watermark: Stamp,
    pub progress: PeerProgress,
    /// The node is stopping, and has finished sending its data.
    pub is_final_sync_over: bool,
}

/// The encoded records of a core's changed keys, and the state of its replica.
pub struct CoreChanges {
    pub records: Vec<u8>,
    /// The timestamp up to which the core has purged tombstones.
    pub purge_watermark: Stamp,
    /// With these records, the core has sent all its changes up to this timestamp. Zero if it has more.
    pub sent_until: Stamp,
    /// Its tombstones take too much memory to wait for the next regular comparison.
    pub needs_comparison: bool,
    /// They even exceed their budget.
    pub is_over_budget: bool,
    pub is_memory_full: bool,
    pub is_overrun: bool,
}

/// What a core has last reported.
#[derive(Debug, Clone, Copy, Default)]
struct CoreStatus {
    /// Its changes up to this timestamp were queued for the peers.
    queued_until: Stamp,
    /// Its tombstones exceed their budget, and wait for a comparison.
    is_pressed: bool,
    is_memory_full: bool,
    is_overrun: bool,
}

/// Synchronizes this node's eventually consistent databases with the other members of its Raft group.
pub struct PeerSync {
    pub(super) group: Group,
    pub(super) transport: Transport,
    parker: Parker,
    pub(super) peers: RefCell<BTreeMap<u64, Rc<Peer>>>,
    rank: Cell<Rank>,
    /// The log index of the membership that `peers` reflects.
    pub(super) membership_index: Cell<Option<u64>>,
    /// Until this monotonic time, a former peer may still send its changes.
    removed_peers_until_ms: Cell<u64>,
    pending_core_requests: RefCell<PendingRequests>,
    is_enabled: Cell<bool>,
    /// The node is no member any more, so it gets no changes.
    pub(super) is_removed: Cell<bool>,
    /// When the initial sync last started, on the monotonic clock.
    pub(super) initial_sync_start_ms: Cell<u64>,
    pub(super) is_initial_sync_pending: Cell<bool>,
    /// This node has every member's changes up to this timestamp from a peer, as after its initial sync.
    pub(super) loaded_until: Cell<Stamp>,
    pub(super) held_horizon: Cell<Option<HeldHorizon>>,
    /// The start of the last slice that was compared.
    pub(super) compared_position: Cell<u32>,
    pub(super) final_sync: Cell<FinalSync>,
    pub(super) is_comparing: Cell<bool>,
    pub(super) purge_watermark: Cell<Stamp>,
    deleted_keys: OnceCell<Arc<DeletedKeys>>,
    status_by_core: RefCell<BTreeMap<usize, CoreStatus>>,
}

impl PeerSync {
    pub fn new(group: Group, transport: Transport, parker: Parker) -> PeerSync {
        PeerSync {
            group,
            transport,
            parker,
            peers: RefCell::default(),
            rank: Cell::default(),
            membership_index: Cell::new(None),
            removed_peers_until_ms: Cell::new(0),
            pending_core_requests: RefCell::default(),
            is_enabled: Cell::new(false),
            is_removed: Cell::new(false),
            initial_sync_start_ms: Cell::new(0),
            loaded_until: Cell::default(),
            held_horizon: Cell::default(),
            compared_position: Cell::new(0),
            final_sync: Cell::default(),
            is_initial_sync_pending: Cell::new(true),
            is_comparing: Cell::new(false),
            purge_watermark: Cell::default(),
            deleted_keys: OnceCell::new(),
            status_by_core: RefCell::default(),
        }
    }

    pub fn attach(&self, deleted_keys: Arc<DeletedKeys>) {
        self.deleted_keys.get_or_init(|| deleted_keys);
    }

    pub(super) fn deleted_keys(&self) -> &DeletedKeys {
        let attached = self.deleted_keys.get();
        attached.expect("the core that has enabled the sync has attached it")
    }

    pub(super) fn has_filter(&self) -> bool {
        (self.deleted_keys.get()).is_some_and(|filter| filter.bytes() > 0)
    }

    /// Sets whether any database is eventually consistent. Changing the value restarts the initial sync.
    pub fn set_enabled(&self, is_enabled: bool) {
        if self.is_enabled.replace(is_enabled) != is_enabled {
            self.start_initial_sync();
        }
    }

    fn start_initial_sync(&self) {
        self.initial_sync_start_ms.set(clock::monotonic_ms());
        self.is_initial_sync_pending.set(true);
        self.compared_position.set(0);
        for peer in self.peer_list() {
            peer.is_comparison_due.set(true);
        }
    }

    /// During the initial sync: how many percent of the keys this node has compared.
    pub fn loading_percent(&self) -> Option<u8> {
        let percent = (u64::from(self.compared_position.get()) * 100) >> u32::BITS;
        self.is_initial_sync_pending.get().then_some(percent as u8)
    }

    /// Whether this node has data, and no peer has answered it lately, so that a stop would lose its latest changes.
    pub fn is_cut_off(&self) -> bool {
        let (peers, now_ms) = (self.peers.borrow(), clock::monotonic_ms());
        !self.is_initial_sync_pending.get()
            && !peers.is_empty()
            && !peers.values().any(|peer| peer.is_answering(now_ms))
    }

    /// Takes the pending requests for this node's cores. The event loop is woken whenever such a request is queued.
    pub fn take_requests(&self) -> PendingRequests {
        self.pending_core_requests.take()
    }

    pub fn has_requests(&self) -> bool {
        !self.pending_core_requests.borrow().is_empty()
    }

    /// Sends a request to every core and returns their responses, or `None` if the node is shutting down.
    pub(super) async fn query_cores(&self, request: SyncRequest) -> Option<Vec<Vec<u8>>> {
        let (sender, receiver) = oneshot::channel();
        self.pending_core_requests
            .borrow_mut()
            .push((request, sender));
        self.parker.notify();
        if !self.is_stopping() {
            return receiver.await.ok();
        }
        let timeout = Duration::from_millis(EVENTUAL_FINAL_SYNC_STALL_MS);
        rt::net::with_timeout(timeout, receiver).await?.ok()
    }

    /// Pushes a core's changed keys to the peers, and records the state of its replica.
    pub fn on_core_changes(self: &Rc<Self>, core: usize, changes: CoreChanges) {
        self.purge_watermark
            .update(|stamp| stamp.max(changes.purge_watermark));
        if !changes.records.is_empty() {
            self.push_to_peers(&changes.records.into());
        }
        if changes.needs_comparison {
            let peers = self.peers.borrow();
            peers
                .values()
                .for_each(|peer| peer.is_comparison_due.set(true));
        }
        let mut status_by_core = self.status_by_core.borrow_mut();
        let status = status_by_core.entry(core).or_default();
        status.queued_until = status.queued_until.max(changes.sent_until);
        status.is_pressed = changes.needs_comparison && changes.is_over_budget;
        status.is_memory_full = changes.is_memory_full;
        status.is_overrun = changes.is_overrun;
    }

    /// Whether memory grows until the next comparison has ended.
    pub(super) fn is_pressed(&self) -> bool {
        (self.status_by_core.borrow().values()).any(|core| core.is_pressed)
    }

    /// The timestamp up to which the changes of all cores were queued for the peers.
    pub(super) fn queued_until(&self) -> Stamp {
        let status_by_core = self.status_by_core.borrow();
        let stamps = status_by_core.values().map(|status| status.queued_until);
        stamps.min().unwrap_or_default()
    }

    fn refresh_peers(&self) {
        let membership = self.group.membership_index();
        if self.membership_index.replace(membership) == membership {
            return;
        }
        let state = self.group.state();
        let others = state.members.into_iter().map(|member| member.member);
        let others = others.filter(|member| member.id != state.node_id && !member.is_witness);
        let mut peers = self.peers.borrow_mut();
        let mut before = std::mem::take(&mut *peers);
        for other in others {
            let Ok(address) = other.address.parse() else {
                continue;
            };
            let peer = match before.remove(&other.id) {
                Some(known) if known.address == address => known,
                moved => {
                    before.extend(moved.map(|peer| (peer.id, peer)));
                    Rc::new(Peer::new(other.id, address))
                }
            };
            peers.insert(other.id, peer);
        }
        self.rank.set(Rank {
            lower_peers: peers.range(..state.node_id).count() as u16,
            peers: peers.len() as u16,
        });
        for former in before.values() {
            self.hold_horizon(former.horizon());
            self.removed_peers_until_ms
                .set(clock::monotonic_ms() + EVENTUAL_REMOVED_PEER_MS);
        }
    }

    /// Whether other nodes may send changes. Otherwise the cores keep no tombstones.
    fn has_peers(&self) -> bool {
        !self.group.status().is_single_node
            || !self.peers.borrow().is_empty()
            || clock::monotonic_ms() < self.removed_peers_until_ms.get()
    }

    pub(super) fn peer_list(&self) -> Vec<Rc<Peer>> {
        self.peers.borrow().values().cloned().collect()
    }

    /// Queues encoded key records for every peer, and starts sending them.
    pub(super) fn push_to_peers(self: &Rc<Self>, records: &Bytes) {
        for peer in self.peer_list() {
            // It must get nothing that is newer than the outage's start without being seen again.
            if peer.outage_start.get().is_some()
                && !peer.is_reachable(clock::monotonic_ms())
                && !records.is_empty()
            {
                peer.may_have_missed_records.set(true);
                continue;
            }
            peer.enqueue(records.clone());
            self.start_sender(&peer);
        }
    }

    pub(super) fn start_sender(self: &Rc<Self>, peer: &Rc<Peer>) {
        if !peer.is_sending.replace(true) {
            rt::spawn(self.clone().run_sender(peer.clone()));
        }
    }

    /// Sends a peer's queued records until the queue is empty.
    async fn run_sender(self: Rc<Self>, peer: Rc<Peer>) {
        let mut records = Vec::new();
        while peer.dequeue_batch(&mut records).is_some() {
            peer.last_sent_ms.set(clock::monotonic_ms());
            let includes = (peer.queued_bytes() == 0).then(|| self.queued_until());
            let sent = self.call_peer(&peer, MERGE_REQUEST, &records).await;
            records.clear();
            let Some(response) = sent else {
                peer.clear_queue();
                break;
            };
            let received = read_optional_stamp(&response);
            peer.received_until.update(|until| until.max(received));
            if let Some(stamp) = includes.filter(|_| peer.is_complete()) {
                peer.delivered_until.update(|until| until.max(stamp));
            }
        }
        peer.is_sending.set(false);
    }

    fn build_header(&self, kind: u8) -> SyncHeader {
        SyncHeader {
            kind,
            now_ms: clock::system_ms(),
            purge_watermark: self.purge_watermark.get(),
            has_filter: self.has_filter(),
            is_initial_sync_pending: self.is_initial_sync_pending.get(),
            is_stopping: self.is_stopping(),
            is_memory_full: (self.status_by_core.borrow().values()).any(|core| core.is_memory_full),
            is_overrun: (self.status_by_core.borrow().values()).any(|core| core.is_overrun),
        }
    }

    /// Sends a request to a peer. Returns `None` if it fails or is rejected.
    pub(super) async fn call_peer(&self, peer: &Peer, kind: u8, payload: &[u8]) -> Option<Bytes> {
        let mut request = vec![PeerCall::EventualConsistencySync as u8];
        self.build_header(kind).encode(&mut request);
        request.extend_from_slice(payload);
        let response = self
            .transport
            .call_on_eventual_consistency_connection(&peer.address, request.into());
        let response = response.await.inspect_err(|error| {
            tracing::debug!("eventual databases: {}: {error}", peer.address);
        });
        let mut response = response.ok()?;
        let header = SyncHeader::decode(&mut response).filter(|header| header.kind == 0)?;
        peer.record_status(&header);
        peer.last_answered_ms.set(clock::monotonic_ms());
        Some(response)
    }

    /// Serves a peer's request.
    pub fn serve(self: Rc<Self>, from: u64, mut call: Bytes) -> LocalBoxFuture<'static, Bytes> {
        Box::pin(async move {
            let header = SyncHeader::decode(&mut call);
            let peer = self.peers.borrow().get(&from).cloned();
            if let (Some(peer), Some(header)) = (&peer, &header) {
                peer.record_status(header);
            }
            let served = match header
                .map(|header| header.kind)
                .filter(|_| self.is_enabled.get() && self.has_peers())
            {
                Some(MERGE_REQUEST) => self.serve_merge(peer.as_deref(), call).await,
                Some(COMPARE_REQUEST) => self.serve_compare(call).await,
                Some(FETCH_REQUEST) => { self.query_cores(SyncRequest::FetchRecords(call)).await }
                    .map(|all| all.concat()),
                Some(COMPARE_DONE_REQUEST) => self.serve_compare_done(peer.as_deref(), &call),
                Some(FILTER_REQUEST) => self.serve_filter(&call),
                _ => None,
            };
            let mut response = Vec::new();
            // A nonzero kind means that the request was rejected.
            self.build_header(if served.is_some() { 0 } else { u8::MAX })
                .encode(&mut response);
            response.extend(served.unwrap_or_default());
            response.into()
        })
    }

    /// Serves `MERGE_REQUEST`. The response tells the peer up to which timestamp it has this node's changes.
    async fn serve_merge(&self, peer: Option<&Peer>, records: Bytes) -> Option<Vec<u8>> {
        let current_until = peer.map(Peer::current_until).unwrap_or_default();
        self.query_cores(SyncRequest::MergeRecords(records, current_until))
            .await?;
        let delivered_until = match peer.filter(|peer| peer.is_complete()) {
            Some(peer) if peer.is_sending.get() => peer.delivered_until.get(),
            Some(_) => self.queued_until(),
            None => Stamp::default(),
        };
        Some(delivered_until.0.to_le_bytes().into())
    }

    /// Runs about ten times a second: sends heartbeats, starts anti-entropy, and returns the status for the cores.
    pub fn tick(self: &Rc<Self>, is_removed: bool) -> SyncStatus {
        let now_ms = clock::monotonic_ms();
        if !self.is_enabled.get() {
            return SyncStatus::default();
        }
        self.refresh_peers();
        let peers = self.peer_list();
        if self.is_removed.replace(is_removed) && !is_removed {
            self.start_initial_sync();
        }
        for peer in peers.iter().filter(|_| !self.is_stopping()) {
            if now_ms.saturating_sub(peer.last_sent_ms.get()) >= EVENTUAL_HEARTBEAT_MS {
                peer.enqueue(Bytes::new());
                self.start_sender(peer);
            }
        }
        self.track_outages(&peers, now_ms);
        self.end_initial_sync_if_no_source(&peers, now_ms);
        self.start_anti_entropy_if_due(&peers, now_ms);
        let purge_stamps = peers.iter().map(|peer| peer.purge_watermark.get());
        let reachable = || peers.iter().filter(|peer| peer.is_reachable(now_ms));
        SyncStatus {
            has_peers: self.has_peers(),
            is_initial_sync_pending: self.is_initial_sync_pending.get() || is_removed,
            is_peer_memory_full: reachable().any(|peer| peer.is_memory_full.get()),
            is_peer_overrun: reachable().any(|peer| peer.is_overrun.get()),
            rank: self.rank.get(),
            purge_watermark: self.purge_watermark.get(),
            cluster_purge_watermark: purge_stamps.fold(self.purge_watermark.get(), Stamp::max),
            progress: self.peer_progress(&peers, now_ms),
            is_final_sync_over: self.final_sync.get() == FinalSync::Done,
        }
    }

    /// Ends the initial sync if there is no peer to fetch data from: none has data, or none that has was heard
    /// from within the timeout. Otherwise the first completed anti-entropy comparison ends it.
    fn end_initial_sync_if_no_source(&self, peers: &[Rc<Peer>], now_ms: u64) {
        if !self.is_initial_sync_pending.get() {
            return;
        }
        let sources = peers
            .iter()
            .filter(|peer| !peer.is_initial_sync_pending.get());
        let seen_ms = sources.map(|peer| peer.last_seen_ms.get());
        let waited_ms =
            now_ms.saturating_sub(seen_ms.fold(self.initial_sync_start_ms.get(), u64::max));
        let has_no_data =
            |peer: &Rc<Peer>| peer.last_seen_ms.get() > 0 && peer.is_initial_sync_pending.get();
        let all_loading = !peers.is_empty() && peers.iter().all(has_no_data);
        let has_timed_out =
            waited_ms > EVENTUAL_INITIAL_SYNC_TIMEOUT_MS && !self.is_comparing.get();
        if self.group.status().is_single_node || all_loading || has_timed_out {
            self.is_initial_sync_pending.set(false);
        }
    }

    /// The `INFO` fields for this node's sync and each peer.
    pub fn info_fields(&self, delays_writes: bool) -> Vec<(String, String)> {
        let now_ms = clock::monotonic_ms();
        let peers = self.peer_list();
        let own_skew_ms = (clock::system_us() as i64 - clock::now_us() as i64) / 1000;
        let ago_s = |ms: u64| match ms {
            0 => -1,
            ms => (now_ms.saturating_sub(ms) / 1000) as i64,
        };
        let mut fields = vec![
            (
                "eventual_loading".into(),
                u8::from(self.is_initial_sync_pending.get()).to_string(),
            ),
            (
                "eventual_delays_writes".into(),
                u8::from(delays_writes).to_string(),
            ),
            ("eventual_clock_off_ms".into(), own_skew_ms.to_string()),
        ];
        for (index, peer) in peers.iter().enumerate() {
            let clock = peer.clock_skew_ms.get();
            let value = format!(
                "id={},address={},waiting_bytes={},complete={},full={},heard_s={},compared_s={},clock_off_ms={clock}",
                peer.id,
                peer.address,
                peer.queued_bytes(),
                u8::from(peer.is_complete()),
                u8::from(peer.is_memory_full.get()),
                ago_s(peer.last_seen_ms.get()),
                ago_s(peer.last_comparison_start_ms.get()),
            );
            fields.push((format!("eventual_member{index}"), value));
        }
        fields
    }
}

/// Appends a key's database and scan position, in the format of [`SyncRequest::FetchRecords`].
pub(super) fn put_scan_position(out: &mut BytesMut, db: u8, position: u64) {
    out.put_u8(db);
    out.put_u64_le(position);
}
