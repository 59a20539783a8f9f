//! Divergence detection: every node continuously checks its data against digests (checksums) in the log.
//!
//! A *slice* is a range of scan positions (key hashes). The leader, or a single node, appends an entry that requests the
//! digest of one slice. Every node computes it when it applies that entry, so all hash the same state. The digest with
//! its log index and slice is a *sample*. A *sweep* is a sequence of slices that covers the keyspace.
//!
//! About once a second the leader collects the members' samples. It logs those that a majority of the voters with data
//! has *confirmed*. A node whose own sample differs from a logged one *marks* itself, whether it has just received the
//! entry or replays it. A marked node is *quarantined*: it keeps voting and replicating, but serves no data of its own
//! (`node/raft_core/quarantine.rs`). If members differ and no digest has a majority, that is a *dispute*: the alarm
//! rises, and nobody is marked.
//!
//! Invariants
//! - A digest covers exactly the state after its log entry, and does not depend on the number of shards.
//! - A shard spends about `DIGEST_SLICE_US` at most on a slice, at most ten times a second, which is less than half a
//!   percent of its CPU time. A large value is hashed only partially, a different portion in each sweep.
//! - No sweep starts without a write since the last one started, or an alarm, so an idle cluster writes nothing.
//! - Marks are *void* while most voters with data have one, as a marked single node does. The alarm stays, but a fault
//!   in the digests cannot stop the service. They are also void while most members differ from a lone voter.
//! - The alarm lasts as long as a reachable member is marked, and a dispute until a whole sweep finds all equal.
//! - A mark survives a restart, and so does its being void. It ends when the node's data is replaced, when a replay
//!   computes the logged digest, by a forced recovery, or by `RAFT CLEARALARM`. A clean sweep does not end it: that
//!   covers only part of each large value.
//!
//! Not done here: repairs. The minority may be the one that is right.

mod calls;
mod comparison;
mod diff;
mod listings;
mod sample;
mod samples;
mod sweep;
#[cfg(test)]
mod tests;

pub use calls::DigestPeers;
pub use listings::Listing;
pub use sample::{DigestSample, Mark, StoredMark};
pub use samples::OwnSamples;

use std::cell::RefCell;

use crate::base::limits::DIGEST_COMPARE_MS;
use crate::data::keyspace::ScanOrderRange;

use super::view::DigestView;
use comparison::{DataMembers, MemberDigests, are_marks_void, compare, describe_marks};
use listings::Listings;
use sweep::Sweep;

/// This node's samples, and the state of their comparison. Owned by the core that runs Raft.
pub struct DigestChecker {
    state: RefCell<DigestState>,
    pub listings: Listings,
}

struct DigestState {
    own: OwnSamples,
    /// This node's own result while it leads, and otherwise the leader's.
    verdict: Verdict,
    sweep: Sweep,
    prefix_bits_min: u8,
    dispute: Option<Dispute>,
    /// The number of marked members at the last comparison.
    marked_count: usize,
    last_comparison_ms: u64,
    is_comparing: bool,
}

/// The result of a comparison, which the leader sends to all members with its next request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Verdict {
    /// The last log index at which all responding members without a mark had equal digests.
    agreed_index: Option<u64>,
    alarm: Option<String>,
    is_disputed: bool,
    are_marks_void: bool,
}

#[derive(Default)]
struct Dispute {
    /// The first sample without a majority; 0 if the dispute is inherited from another leader.
    index: u64,
    /// The last sample that counts towards `clean_until`.
    checked_index: u64,
    /// All samples of the current sweep up to this scan position were unanimous.
    clean_until: Option<u32>,
}

impl DigestChecker {
    pub fn new(shards: usize, stored: Option<StoredMark>) -> DigestChecker {
        let state = DigestState {
            own: OwnSamples::new(shards, stored.map(|stored| stored.mark)),
            verdict: Verdict {
                are_marks_void: stored.is_some_and(|stored| stored.is_void),
                ..Verdict::default()
            },
            sweep: Sweep::default(),
            prefix_bits_min: 0,
            dispute: None,
            marked_count: 0,
            last_comparison_ms: 0,
            is_comparing: false,
        };
        DigestChecker {
            state: RefCell::new(state),
            listings: Listings::new(shards),
        }
    }

    /// Adds one shard's digest to the sample for its log index. The shard took `elapsed_us` to compute it.
    pub fn add_shard_digest(&self, part: DigestSample, elapsed_us: u64) {
        let state = &mut *self.state.borrow_mut();
        if let Some((sample, slowest_us)) = state.own.add_shard_digest(part, elapsed_us) {
            let entries = sample.digest.entry_count();
            state.sweep.advance(sample.slice, entries, slowest_us);
        }
    }

    /// See [`OwnSamples::add_logged_digests`].
    pub fn add_logged_digests(&self, encoded: &[u8]) {
        self.state.borrow_mut().own.add_logged_digests(encoded);
    }

    /// See [`OwnSamples::forget_before`].
    pub fn forget_before(&self, index: u64) {
        self.state.borrow_mut().own.forget_before(index);
    }

    pub fn mark_to_store(&self) -> Option<StoredMark> {
        let state = self.state.borrow();
        Some(StoredMark {
            mark: state.own.mark()?,
            is_void: state.verdict.are_marks_void,
        })
    }

    pub fn clear_mark(&self) {
        self.state.borrow_mut().own.clear();
    }

    /// Gives the next slice a prefix of at least `prefix_bits_min` bits.
    pub fn limit_slice_size(&self, prefix_bits_min: u8) {
        let mut state = self.state.borrow_mut();
        state.prefix_bits_min = prefix_bits_min;
        state.sweep.limit_slice_size(prefix_bits_min);
    }

    /// Returns the slice whose digest is due, if any. The leader calls it about ten times a second.
    /// `last_command_index` is the index of the last entry that holds commands.
    pub fn next_due_slice(
        &self,
        last_command_index: u64,
        last_index: u64,
        now_ms: u64,
    ) -> Option<ScanOrderRange> {
        let sweep = &mut self.state.borrow_mut().sweep;
        sweep.next_due_slice(last_command_index, last_index, now_ms)
    }

    /// Starts a comparison if one is due. If it returns true, follow with [`DigestPeers::compare_digests`].
    pub fn start_comparison(&self, now_ms: u64) -> bool {
        let mut state = self.state.borrow_mut();
        if state.is_comparing || now_ms.saturating_sub(state.last_comparison_ms) < DIGEST_COMPARE_MS
        {
            return false;
        }
        (state.is_comparing, state.last_comparison_ms) = (true, now_ms);
        true
    }

    /// On the only member with data, whose samples need no comparison: returns the new ones, encoded for the log.
    pub fn confirm_alone(&self) -> Vec<u8> {
        let mut state = self.state.borrow_mut();
        // A marked node confirms nothing.
        let index = state
            .own
            .mark()
            .map_or(state.own.logged_index, |_| u64::MAX);
        let local = state.local_digests("this node".into(), true, index);
        // There is nobody left to dispute with.
        state.verdict.is_disputed = false;
        state.judge(&[local], DataMembers { voters: 1, all: 1 })
    }

    /// Ends a comparison, and returns the newly confirmed samples, encoded for the log.
    fn finish_comparison(
        &self,
        (name, is_voter): (String, bool),
        mut peers: Vec<MemberDigests>,
        counts: DataMembers,
    ) -> Vec<u8> {
        let mut state = self.state.borrow_mut();
        state.is_comparing = false;
        peers.insert(
            0,
            state.local_digests(name, is_voter, state.compared_index()),
        );
        state.judge(&peers, counts)
    }

    /// This node's digest of `slice`, if one was taken after log index `index`.
    pub fn sample_after(&self, index: u64, slice: ScanOrderRange) -> Option<DigestSample> {
        let state = self.state.borrow();
        let newest_first = state.own.history().iter().rev();
        let mut newer = newest_first.take_while(|sample| sample.index > index);
        newer.find(|sample| sample.slice == slice).copied()
    }

    pub fn view(&self) -> DigestView {
        let state = self.state.borrow();
        let own_mark = || Some(state.own.mark()?.describe("this node"));
        DigestView {
            agreed_index: state.verdict.agreed_index,
            mismatch: state.verdict.alarm.clone().or_else(own_mark),
        }
    }
}

impl DigestState {
    fn samples_after(&self, index: u64) -> impl Iterator<Item = &DigestSample> {
        let history = self.own.history();
        history.range(history.partition_point(|sample| sample.index <= index)..)
    }

    /// This node's report, with the samples after `index`.
    fn local_digests(&self, name: String, is_voter: bool, index: u64) -> MemberDigests {
        MemberDigests {
            name,
            is_voter,
            mark: self.own.mark(),
            samples: self.samples_after(index).copied().collect(),
        }
    }

    /// The samples up to this index need no further comparison.
    fn compared_index(&self) -> u64 {
        self.verdict.agreed_index.unwrap_or(0)
    }

    /// `members` starts with this node.
    fn judge(&mut self, members: &[MemberDigests], counts: DataMembers) -> Vec<u8> {
        let (mut verdict, mut confirmed) = (self.verdict.clone(), Vec::new());
        let mut dispute = verdict
            .is_disputed
            .then(|| self.dispute.take().unwrap_or_default());
        let mut mismatch = None;
        for sample in &members[0].samples {
            let comparison = compare(sample, members, counts.voters);
            if comparison.is_unanimous {
                verdict.agreed_index = Some(sample.index);
            }
            if comparison.confirmed.is_some() && sample.index > self.own.logged_index {
                self.own.logged_index = sample.index;
                confirmed.extend(comparison.confirmed);
                mismatch = mismatch.or(comparison.mismatch.clone());
            }
            match (&comparison.mismatch, comparison.confirmed) {
                (Some(text), None) => {
                    let dispute = dispute.get_or_insert_with(|| Dispute {
                        index: sample.index,
                        ..Dispute::default()
                    });
                    (dispute.checked_index, dispute.clean_until) = (sample.index, None);
                    mismatch.get_or_insert_with(|| text.clone());
                }
                // A late report has decided it.
                (Some(_), Some(_)) => _ = dispute.take_if(|dispute| dispute.index == sample.index),
                (None, _) if comparison.is_unanimous => {
                    _ = dispute.take_if(|dispute| dispute.ends_with(sample))
                }
                (None, _) => {}
            }
        }
        let marked = members.iter().filter(|member| member.mark.is_some());
        verdict.are_marks_void = are_marks_void(members, counts, verdict.are_marks_void);
        verdict.is_disputed = dispute.is_some();
        let disputed = verdict.alarm.take().filter(|_| verdict.is_disputed);
        verdict.alarm = describe_marks(members).or(disputed).or(mismatch);
        // Check the data of a node whose mark has ended.
        let marked_before = std::mem::replace(&mut self.marked_count, marked.count());
        if self.marked_count < marked_before || verdict.is_disputed {
            self.sweep.force();
        }
        self.dispute = dispute;
        self.set_verdict(verdict);
        sample::encode_for_log(&confirmed)
    }

    fn set_verdict(&mut self, verdict: Verdict) {
        match (&self.verdict.alarm, &verdict.alarm) {
            (None, Some(text)) => tracing::error!("replica divergence detected: digests {text}"),
            (Some(_), None) => tracing::info!("the alarm about replica divergence has ended"),
            _ => {}
        }
        self.verdict = Verdict {
            agreed_index: verdict.agreed_index.max(self.verdict.agreed_index),
            ..verdict
        };
    }
}

impl Dispute {
    /// Records a unanimous sample. Returns whether it completes a sweep of such samples.
    fn ends_with(&mut self, sample: &DigestSample) -> bool {
        if sample.index <= self.checked_index {
            return false;
        }
        let start = (sample.slice.bounds().0 >> 32) as u32;
        let is_contiguous = start == 0 || self.clean_until == Some(start);
        self.checked_index = sample.index;
        self.clean_until = sample.slice.end().filter(|_| is_contiguous);
        is_contiguous && sample.slice.end().is_none()
    }
}
