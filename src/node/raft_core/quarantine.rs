//! Drives the digests (`node/cluster/digests/`), and quarantines this node while it is marked.
//!
//! A quarantined node proxies its clients to the leader, and gives its data to no backup, archive, Redis replica,
//! subscriber, change feed consumer or other member. It declines leadership. Raft may still elect it, if only it has
//! the longest log: it then replicates that log, holds its own clients back, and hands over. It keeps applying the log,
//! so `RAFT DIFF` can compare it.

use std::cell::Cell;
use std::rc::Rc;

use crate::base::clock;
use crate::catalog::Feature;
use crate::data::keyspace::DigestRequest;
use crate::node::cluster::digests::{DigestSample, Mark, StoredMark};
use crate::rt;
use crate::storage::log::meta::MetaStore;

use super::RaftCore;

/// The key of the mark in the meta store. An empty value means none.
const MARK_KEY: &str = "divergence";

pub(super) struct Quarantine {
    meta: Rc<MetaStore>,
    /// The mark that the meta store has, or is about to have.
    stored_mark: Cell<Option<StoredMark>>,
    is_active: Cell<bool>,
}

impl Quarantine {
    pub fn load(meta: Rc<MetaStore>) -> Quarantine {
        let mark = meta
            .get(MARK_KEY)
            .and_then(|bytes| StoredMark::from_bytes(&bytes));
        if let Some(stored) = mark {
            log_mark(stored.mark);
        }
        Quarantine {
            meta,
            stored_mark: Cell::new(mark),
            is_active: Cell::new(false),
        }
    }

    pub fn stored_mark(&self) -> Option<StoredMark> {
        self.stored_mark.get()
    }

    /// Stores `mark`, unless it is stored already.
    fn store(&self, mark: Option<StoredMark>) {
        let before = self.stored_mark.replace(mark);
        if before == mark {
            return;
        }
        if let (None, Some(stored)) = (before, mark) {
            log_mark(stored.mark);
        }
        let bytes = mark.map(StoredMark::to_bytes).unwrap_or_default();
        let stored = self.meta.put(MARK_KEY, bytes);
        rt::spawn(async move {
            if let Err(error) = stored.await {
                tracing::error!("cannot persist whether this node has diverged: {error}");
            }
        });
    }
}

/// Whether the node that has this meta store has diverged.
pub(super) fn has_stored_mark(meta: &MetaStore) -> bool {
    meta.get(MARK_KEY).is_some_and(|bytes| !bytes.is_empty())
}

fn log_mark(mark: Mark) {
    tracing::error!(
        "replica divergence detected: digests {}",
        mark.describe("this node")
    );
}

impl RaftCore {
    #[inline]
    pub fn is_quarantined(&self) -> bool {
        self.quarantine.is_active.get()
    }

    pub fn on_shard_digest(&self, part: DigestSample, elapsed_us: u64) {
        self.check_logged_digests();
        self.digests.add_shard_digest(part, elapsed_us);
    }

    fn check_logged_digests(&self) {
        // A checkpoint replaces this node's data, and a forced recovery makes the survivor's the reference.
        let replaced_index = self.state_machine.index_after_install();
        self.digests
            .forget_before(replaced_index.max(self.sequencer.recovery_index()));
        self.digests
            .add_logged_digests(&self.sequencer.take_logged_digests());
    }

    /// Checks the logged digests, and starts or ends the quarantine. Called about ten times a second.
    pub(super) fn update_quarantine(&self) {
        let quarantine = &self.quarantine;
        self.check_logged_digests();
        let mark = self.digests.mark_to_store();
        quarantine.store(mark);
        let is_active = mark.is_some_and(|mark| !mark.is_void) && !self.is_only_voter_with_data();
        if quarantine.is_active.replace(is_active) == is_active {
            return;
        }
        self.state_machine.withholds_checkpoint.set(is_active);
        if let Some(archive) = &self.archive {
            archive.set_withholds_bases(is_active);
        }
        if is_active {
            tracing::error!(
                "quarantined: this node proxies its clients to the leader, and neither leads nor makes backups"
            );
            self.state_machine.replicas.force_full_resync();
        } else {
            tracing::warn!("the quarantine has ended: this node serves its own data again");
        }
    }

    /// `RAFT CLEARALARM`: accepts this node's data as it is. A checkpoint must follow, or a replay would mark it again.
    pub fn clear_mark(&self) {
        self.digests.clear_mark();
        self.update_quarantine();
    }

    fn is_only_voter_with_data(&self) -> bool {
        let state = self.group.state();
        let mut voters = state
            .members
            .iter()
            .filter(|one| one.is_voter && !one.member.is_witness);
        voters.all(|one| one.member.id == state.node_id)
    }

    fn is_only_member_with_data(&self) -> bool {
        let state = self.group.state();
        let mut members = state.members.iter();
        members.all(|one| one.member.id == state.node_id || one.member.is_witness)
    }

    /// On a leader or a single node: requests, compares and logs digests when they are due. Called about ten times a
    /// second.
    pub fn poll_digests(&self, prefix_bits_min: u8) {
        let now_ms = clock::monotonic_ms();
        self.digests.listings.expire(now_ms);
        self.digests.limit_slice_size(prefix_bits_min);
        // During a split of the Raft group, the split task compares the digests itself, at a higher rate.
        let is_splitting = self
            .groups
            .as_ref()
            .is_some_and(|groups| groups.splits.is_splitting());
        if is_splitting || !self.sequencer.raft_status().is_active_leader() {
            return;
        }
        match &self.cluster {
            Some(cluster) if !self.is_only_member_with_data() => {
                if self.digests.start_comparison(now_ms) {
                    rt::spawn(cluster.rpc.digest_peers.clone().compare_digests());
                }
            }
            _ => {
                let confirmed = self.digests.confirm_alone();
                if !Feature::LoggedDigests.is_in(self.catalog_proposer.version()) {
                    return;
                }
                if !confirmed.is_empty() {
                    self.sequencer.log_digests(&confirmed);
                }
            }
        }
        let (written, last) = (
            self.sequencer.last_command_index(),
            self.sequencer.position().index,
        );
        if let Some(slice) = self.digests.next_due_slice(written, last, now_ms) {
            self.sequencer.request_digest(DigestRequest::Sum(slice));
        }
    }
}
