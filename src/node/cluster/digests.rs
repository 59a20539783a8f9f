//! Divergence detection: the replicas of a Raft group continuously compare digests (checksums) of their data.
//!
//! A *slice* is a range of scan positions (key hashes). The leader appends a log entry that requests the digest of one
//! slice. Every node computes the digest when it applies that entry, so all nodes hash the same state. The digest with
//! its log index and slice is a *sample*. A *sweep* is a sequence of consecutive slices that covers the keyspace; each
//! slice is sized by how long the previous one took, and limited by the densest part of the keyspace. About once a
//! second the leader collects the followers' samples, compares them, and sends back any mismatch and the *agreed
//! index*: the last log index at which all digests were equal.
//!
//! Invariants
//! - A digest covers exactly the state after its log entry, and does not depend on the number of shards.
//! - A shard spends about [`DIGEST_SLICE_US`] at most on a slice, at most ten times a second, which is less than half a
//!   percent of its CPU time. A large value is hashed only partially, a different portion in each sweep.
//! - No sweep starts unless there was a write since the last one started, so an idle cluster writes nothing.
//! - A mismatch appears in the server log, `INFO raft` and `RAFT DIGEST` of every node, and stays until a restart.
//!
//! Not done here: deciding which node is right. The report lists each node's digest for the operator.

use std::cell::RefCell;
use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::base::limits::{
    DIGEST_COMPARE_MS, DIGEST_ENTRY_TIMEOUT_MS, DIGEST_SLICE_US, DIGEST_SWEEP_MS_MIN,
    DIGESTS_RETAINED,
};
use crate::data::keyspace::ScanOrderRange;
use crate::data::value::{DIGEST_BYTES, Digest};
use crate::raft::PeerCall;

use super::view::DigestView;

/// Version of the digest algorithm. Nodes with different versions do not compare digests. Raise it when the checkpoint
/// encoding of values or the hash seed of the scan order changes.
pub const DIGEST_VERSION: u8 = 2;

/// The initial length of the bit prefix that all scan positions in a slice share. A longer prefix means a smaller
/// slice. The initial slice is small enough to be cheap with any number of keys.
const PREFIX_BITS_INITIAL: u8 = 14;

/// Limits a sweep to 2^20 slices.
const PREFIX_BITS_MAX: u8 = 20;

/// The approximate number of keys in one segment of the keyspace's hash table.
const KEYS_PER_TABLE_SEGMENT: u64 = 1000;

/// Encoded size of a [`DigestSample`].
const SAMPLE_BYTES: usize = 16 + DIGEST_BYTES;

/// The digest of one slice of the keyspace, taken after applying the log entry at `index`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DigestSample {
    pub index: u64,
    pub slice: ScanOrderRange,
    pub digest: Digest,
}

/// The digests that one peer reported.
pub struct PeerDigests {
    /// The peer's display name.
    pub name: String,
    pub samples: Vec<DigestSample>,
}

/// This node's recent digest samples, and the state of their comparison. Owned by the core that runs Raft.
pub struct DigestChecker(RefCell<DigestState>);

struct DigestState {
    shards: usize,
    /// Samples for which some shards have not reported their digests yet, oldest first.
    partial_samples: VecDeque<PartialSample>,
    /// The most recent complete samples, oldest first.
    history: VecDeque<DigestSample>,
    /// The agreed index and any mismatch, as `INFO raft` shows them.
    view: DigestView,
    sweep: Sweep,
    last_comparison_ms: u64,
    is_comparing: bool,
    /// The agreed index that was last sent to the peers.
    announced_agreed_index: Option<u64>,
}

struct PartialSample {
    sample: DigestSample,
    missing_shards: usize,
    slowest_shard_us: u64,
}

/// The leader's progress through the keyspace.
struct Sweep {
    /// The scan position at which the next slice starts; 0 starts a new sweep.
    start: u32,
    prefix_bits: u8,
    started_ms: u64,
    /// The last log index when the sweep started.
    started_index: u64,
    /// The slice whose digest is pending, and when it was requested.
    pending_request: Option<(ScanOrderRange, u64)>,
}

impl DigestChecker {
    pub fn new(shards: usize) -> DigestChecker {
        DigestChecker(RefCell::new(DigestState {
            shards,
            partial_samples: VecDeque::new(),
            history: VecDeque::new(),
            view: DigestView::default(),
            sweep: Sweep {
                start: 0,
                prefix_bits: PREFIX_BITS_INITIAL,
                started_ms: 0,
                started_index: 0,
                pending_request: None,
            },
            last_comparison_ms: 0,
            is_comparing: false,
            announced_agreed_index: None,
        }))
    }

    /// Adds one shard's digest to the sample for its log index. The shard took `elapsed_us` to compute it.
    pub fn add_shard_digest(&self, shard_sample: DigestSample, elapsed_us: u64) {
        self.0
            .borrow_mut()
            .add_shard_digest(shard_sample, elapsed_us);
    }

    /// Gives the next slice a prefix of at least `prefix_bits_min` bits.
    pub fn limit_slice_size(&self, prefix_bits_min: u8) {
        let sweep = &mut self.0.borrow_mut().sweep;
        sweep.prefix_bits = sweep.prefix_bits.max(prefix_bits_min.min(PREFIX_BITS_MAX));
    }

    /// Returns the slice whose digest is due, if any. The leader calls it about ten times a second.
    /// `last_command_index` is the index of the last entry that holds commands.
    pub fn next_due_slice(
        &self,
        last_command_index: u64,
        last_index: u64,
        now_ms: u64,
    ) -> Option<ScanOrderRange> {
        let mut state = self.0.borrow_mut();
        state
            .sweep
            .next_due_slice(last_command_index, last_index, now_ms)
    }

    /// Starts a comparison if one is due. If it returns true, follow with [`DigestChecker::finish_comparison`].
    pub fn start_comparison(&self, now_ms: u64) -> bool {
        let mut state = self.0.borrow_mut();
        let newest = state.history.back().map(|sample| sample.index);
        let due = now_ms.saturating_sub(state.last_comparison_ms) >= DIGEST_COMPARE_MS;
        // Peers learn the agreed index only from the next request.
        let agreed = state.view.agreed_index;
        if state.is_comparing
            || !due
            || (newest <= agreed && state.announced_agreed_index == agreed)
        {
            return false;
        }
        state.announced_agreed_index = agreed;
        (state.is_comparing, state.last_comparison_ms) = (true, now_ms);
        true
    }

    /// Compares the peers' digests with the local ones.
    pub fn finish_comparison(&self, local: &str, peers: &[PeerDigests]) {
        let mut state = self.0.borrow_mut();
        state.is_comparing = false;
        if peers.is_empty() {
            return;
        }
        let (agreed, mismatch) = compare_samples(local, &state.history, peers);
        state.record_result(agreed, mismatch);
    }

    /// Builds a request for a peer's samples after the last agreed index. It also carries any known mismatch.
    pub fn encode_request(&self) -> Bytes {
        let state = self.0.borrow();
        let mut request = BytesMut::new();
        request.put_u8(PeerCall::KeyspaceDigests as u8);
        request.put_u8(DIGEST_VERSION);
        request.put_u64_le(state.view.agreed_index.unwrap_or(0));
        request.put_slice(
            state
                .view
                .mismatch
                .as_deref()
                .unwrap_or_default()
                .as_bytes(),
        );
        request.freeze()
    }

    /// Appends the response to `request`, which excludes the leading `PeerCall` byte. Returns `None` if the request is
    /// truncated or of another version.
    pub fn handle_request(&self, mut request: &[u8], response: &mut BytesMut) -> Option<()> {
        if request.try_get_u8().ok()? != DIGEST_VERSION {
            return None;
        }
        let since = request.try_get_u64_le().ok()?;
        let mut state = self.0.borrow_mut();
        let mismatch = String::from_utf8_lossy(request);
        let mismatch = (!mismatch.is_empty()).then(|| mismatch.into_owned());
        state.record_result((since > 0).then_some(since), mismatch);
        response.put_u8(DIGEST_VERSION);
        for sample in state.history.iter().filter(|sample| sample.index > since) {
            response.put_u64_le(sample.index);
            response.put_u64_le(sample.slice.to_u64());
            response.put_slice(&sample.digest.to_bytes());
        }
        Some(())
    }

    /// This node's digest of `slice`, if one was taken after log index `index`.
    pub fn sample_after(&self, index: u64, slice: ScanOrderRange) -> Option<DigestSample> {
        let state = self.0.borrow();
        let mut newer = state
            .history
            .iter()
            .rev()
            .take_while(|sample| sample.index > index);
        newer.find(|sample| sample.slice == slice).copied()
    }

    pub fn view(&self) -> DigestView {
        self.0.borrow().view.clone()
    }
}

/// Builds a request for all samples that a node retains.
pub fn encode_all_samples_request() -> Bytes {
    [
        &[PeerCall::KeyspaceDigests as u8, DIGEST_VERSION][..],
        &[0; 8],
    ]
    .concat()
    .into()
}

/// Decodes a response. Returns `None` if it is truncated or of another version.
pub fn decode_samples(response: &[u8]) -> Option<Vec<DigestSample>> {
    let (&DIGEST_VERSION, rest) = response.split_first()? else {
        return None;
    };
    let (samples, rest) = rest.as_chunks::<SAMPLE_BYTES>();
    let sample = |mut bytes: &[u8]| {
        Some(DigestSample {
            index: bytes.try_get_u64_le().ok()?,
            slice: ScanOrderRange::from_u64(bytes.try_get_u64_le().ok()?)?,
            digest: Digest::from_bytes(bytes.try_into().ok()?),
        })
    };
    if !rest.is_empty() {
        return None;
    }
    samples.iter().map(|bytes| sample(bytes)).collect()
}

/// Returns the last index at which all nodes agree, and a description of the first mismatch.
fn compare_samples(
    local: &str,
    history: &VecDeque<DigestSample>,
    peers: &[PeerDigests],
) -> (Option<u64>, Option<String>) {
    let (mut agreed, mut mismatch) = (None, None);
    for sample in history {
        let is_same_slice =
            |other: &&DigestSample| other.index == sample.index && other.slice == sample.slice;
        let found = peers.iter().map(|peer| {
            peer.samples
                .iter()
                .find(is_same_slice)
                .map(|found| found.digest)
        });
        let found: Vec<Option<Digest>> = found.collect();
        if found.iter().all(|digest| *digest == Some(sample.digest)) {
            agreed = Some(sample.index);
        }
        let differs = |digest: &Option<Digest>| digest.is_some_and(|one| one != sample.digest);
        if mismatch.is_none() && found.iter().any(differs) {
            let mut report = vec![format!("{} on {local}", sample.digest)];
            let named = peers.iter().zip(&found);
            report.extend(named.filter_map(|(peer, digest)| {
                digest.map(|digest| format!("{digest} on {}", peer.name))
            }));
            let (index, report) = (sample.index, report.join(", "));
            mismatch = Some(format!("at index {index}: {report}"));
        }
    }
    (agreed, mismatch)
}

impl DigestState {
    fn add_shard_digest(&mut self, shard_sample: DigestSample, elapsed_us: u64) {
        let same = |partial: &PartialSample| partial.sample.index == shard_sample.index;
        let position = match self.partial_samples.iter().position(same) {
            Some(position) => position,
            None => {
                // Bound the queue: after a snapshot installation, the shards never report their outstanding digests.
                if self.partial_samples.len() == DIGESTS_RETAINED {
                    self.partial_samples.pop_front();
                }
                self.partial_samples.push_back(PartialSample {
                    sample: DigestSample {
                        digest: Digest::default(),
                        ..shard_sample
                    },
                    missing_shards: self.shards,
                    slowest_shard_us: 0,
                });
                self.partial_samples.len() - 1
            }
        };
        let partial = &mut self.partial_samples[position];
        partial.sample.digest += shard_sample.digest;
        partial.slowest_shard_us = partial.slowest_shard_us.max(elapsed_us);
        partial.missing_shards -= 1;
        if partial.missing_shards == 0
            && let Some(complete) = self.partial_samples.remove(position)
        {
            let elapsed_us = key_hashing_time_us(
                complete.slowest_shard_us,
                complete.sample.digest.entry_count(),
            );
            self.sweep.advance(complete.sample.slice, elapsed_us);
            if self.history.len() == DIGESTS_RETAINED {
                self.history.pop_front();
            }
            self.history.push_back(complete.sample);
        }
    }

    fn record_result(&mut self, agreed: Option<u64>, mismatch: Option<String>) {
        self.view.agreed_index = self.view.agreed_index.max(agreed);
        if let (None, Some(mismatch)) = (&self.view.mismatch, mismatch) {
            tracing::error!("replica divergence detected: digests {mismatch}");
            self.view.mismatch = Some(mismatch);
        }
    }
}

/// Estimates how much of a slice's `elapsed_us` was spent on hashing its `entries` keys. The rest is the cost of
/// scanning a hash table segment, which is the same however small the slice is, and so must not affect the next slice's
/// size.
fn key_hashing_time_us(elapsed_us: u64, entries: u64) -> u64 {
    (elapsed_us * entries).div_ceil(entries + KEYS_PER_TABLE_SEGMENT)
}

impl Sweep {
    fn next_due_slice(
        &mut self,
        last_command_index: u64,
        last_index: u64,
        now_ms: u64,
    ) -> Option<ScanOrderRange> {
        if let Some((_, requested_ms)) = self.pending_request {
            if now_ms.saturating_sub(requested_ms) < DIGEST_ENTRY_TIMEOUT_MS {
                return None;
            }
            // The log entry with the request was lost, so request the slice again.
        } else if self.start == 0 {
            let idle = last_command_index <= self.started_index;
            if idle || now_ms.saturating_sub(self.started_ms) < DIGEST_SWEEP_MS_MIN {
                return None;
            }
            (self.started_ms, self.started_index) = (now_ms, last_index);
        }
        let slice = ScanOrderRange::starting_at(self.start, self.prefix_bits);
        self.pending_request = Some((slice, now_ms));
        Some(slice)
    }

    /// Advances past a completed slice, and sizes the next one by `elapsed_us`.
    fn advance(&mut self, slice: ScanOrderRange, elapsed_us: u64) {
        if self
            .pending_request
            .take_if(|(requested, _)| *requested == slice)
            .is_none()
        {
            return;
        }
        self.start = slice.end().unwrap_or(0);
        if elapsed_us > DIGEST_SLICE_US {
            self.prefix_bits = (self.prefix_bits + 1).min(PREFIX_BITS_MAX);
        } else if elapsed_us < DIGEST_SLICE_US / 4 {
            self.prefix_bits = self.prefix_bits.saturating_sub(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::keyspace::Keyspace;

    /// The digest of a keyspace whose only key holds `value`.
    fn digest(value: &str) -> Digest {
        let mut keyspace = Keyspace::new(1);
        keyspace.db_mut(0).set_string(b"key", value.as_bytes(), 1);
        keyspace.digest()
    }

    fn sample_at(index: u64, value: &str) -> DigestSample {
        DigestSample {
            index,
            slice: ScanOrderRange::ALL,
            digest: digest(value),
        }
    }

    fn peer_digests(name: &str, samples: &[DigestSample]) -> PeerDigests {
        PeerDigests {
            name: name.to_string(),
            samples: samples.to_vec(),
        }
    }

    /// A single-shard node with these samples.
    fn digests_with_samples(samples: &[DigestSample]) -> DigestChecker {
        let digests = DigestChecker::new(1);
        samples
            .iter()
            .for_each(|one| digests.add_shard_digest(*one, 1));
        digests
    }

    #[test]
    fn sample_is_complete_once_every_shard_has_reported() {
        let digests = DigestChecker::new(3);
        for part in 0..3 {
            assert!(!digests.start_comparison(10_000));
            // Some shards may report a later sample first.
            if part < 2 {
                digests.add_shard_digest(sample_at(9, "later"), 1);
            }
            digests.add_shard_digest(sample_at(5, "part"), 1);
        }
        assert!(digests.start_comparison(10_000));
        let mut response = BytesMut::new();
        assert_eq!(
            digests.handle_request(&digests.encode_request()[1..], &mut response),
            Some(())
        );
        let samples = decode_samples(&response).unwrap();
        let mut sum = Digest::default();
        (0..3).for_each(|_| sum += digest("part"));
        assert_eq!(samples.len(), 1, "the later sample is incomplete");
        assert_eq!((samples[0].index, samples[0].digest), (5, sum));
        for len in 1..response.len() - 1 {
            assert!(decode_samples(&response[..len]).is_none_or(|samples| samples.is_empty()));
        }
    }

    #[test]
    fn equal_digests_advance_agreed_index_and_a_mismatch_persists() {
        let local = [
            sample_at(1, "a"),
            sample_at(2, "b"),
            sample_at(3, "c"),
            sample_at(4, "d"),
        ];
        let digests = digests_with_samples(&local);
        digests.finish_comparison("one", &[]);
        assert_eq!(digests.view(), DigestView::default());
        // One node lags and lacks some samples. Only an index that all nodes have can be agreed.
        let peers = [
            peer_digests("two", &local[..3]),
            peer_digests("three", &local[1..2]),
        ];
        digests.finish_comparison("one", &peers);
        let view = digests.view();
        assert_eq!((view.agreed_index, view.mismatch), (Some(2), None));
        let corrupted = [local[2], sample_at(4, "x")];
        digests.finish_comparison(
            "one",
            &[
                peer_digests("two", &local),
                peer_digests("three", &corrupted),
            ],
        );
        let view = digests.view();
        assert_eq!(view.agreed_index, Some(3));
        let report = view.mismatch.unwrap();
        let (good, bad) = (digest("d"), digest("x"));
        assert_eq!(
            report,
            format!("at index 4: {good} on one, {good} on two, {bad} on three")
        );
        digests.finish_comparison("one", &[peer_digests("two", &local)]);
        let view = digests.view();
        assert_eq!(
            (view.agreed_index, view.mismatch),
            (Some(4), Some(report.clone()))
        );
        // Peers learn the result from the next request.
        let other = digests_with_samples(&local);
        let request = digests.encode_request();
        assert_eq!(
            other.handle_request(&request[1..], &mut BytesMut::new()),
            Some(())
        );
        let view = other.view();
        assert_eq!((view.agreed_index, view.mismatch), (Some(4), Some(report)));
        // A request with another digest version is rejected.
        assert_eq!(other.handle_request(&[9; 20], &mut BytesMut::new()), None);
    }

    #[test]
    fn empty_slices_do_not_grow_past_the_limit() {
        let (digests, mut widest) = (DigestChecker::new(1), 0);
        for index in 1..40 {
            digests.limit_slice_size(9);
            let slice = digests.next_due_slice(index, index, 100_000).unwrap();
            let (first, last) = slice.bounds();
            widest = widest.max(last - first);
            let digest = Digest::default();
            digests.add_shard_digest(
                DigestSample {
                    index,
                    slice,
                    digest,
                },
                1,
            );
        }
        assert_eq!(widest, u64::MAX >> 9);
    }

    #[test]
    fn sweep_adapts_slice_size_and_pauses_without_writes() {
        let digests = DigestChecker::new(1);
        let (mut now_ms, mut index) = (100_000, 10);
        // Nothing was written.
        assert_eq!(digests.next_due_slice(0, 0, now_ms), None);
        let sweep = |elapsed_us: u64, now_ms: &mut u64, index: &mut u64| {
            let (written, mut slices) = (*index, 0);
            while slices < 100
                && let Some(slice) = digests.next_due_slice(written, *index, *now_ms)
            {
                assert_eq!(
                    digests.next_due_slice(written, *index, *now_ms),
                    None,
                    "only one slice is requested at a time"
                );
                (*index, slices) = (*index + 1, slices + 1);
                // Set the digest's key count so high that the fixed cost per hash table segment is negligible.
                let mut bytes = [0; DIGEST_BYTES];
                bytes[DIGEST_BYTES - 4] = 1;
                let digest = Digest::from_bytes(&bytes);
                digests.add_shard_digest(
                    DigestSample {
                        index: *index,
                        slice,
                        digest,
                    },
                    elapsed_us,
                );
                *now_ms += 1;
            }
            slices
        };
        // While slices are hashed quickly, they grow until one covers the keyspace.
        assert!(sweep(1, &mut now_ms, &mut index) > 10);
        assert_eq!(
            digests.next_due_slice(index, index, now_ms),
            None,
            "the minimum interval between sweeps has not passed"
        );
        now_ms += DIGEST_SWEEP_MS_MIN;
        assert_eq!(sweep(1, &mut now_ms, &mut index), 1);
        now_ms += DIGEST_SWEEP_MS_MIN;
        assert_eq!(
            digests.next_due_slice(index - 1, index, now_ms),
            None,
            "nothing was written since the last sweep"
        );
        // While slices take too long to hash, they shrink.
        index += 1;
        assert_eq!(sweep(DIGEST_SLICE_US + 1, &mut now_ms, &mut index), 1);
        now_ms += DIGEST_SWEEP_MS_MIN;
        assert!(sweep(DIGEST_SLICE_US + 1, &mut now_ms, &mut index) > 1);
        // A lost request is repeated.
        now_ms += DIGEST_SWEEP_MS_MIN;
        let lost = digests.next_due_slice(index, index, now_ms);
        assert!(lost.is_some());
        assert_eq!(
            digests.next_due_slice(index, index, now_ms + DIGEST_ENTRY_TIMEOUT_MS),
            lost
        );
    }
}
