//! Replicas compare what they hold, all the time, slice by slice.
//!
//! The leader asks in a log entry for the digest of one slice of the keyspace. Every node takes it when it
//! has applied that entry, so all take it of the same state. One slice after the other covers everything.
//! The size of the next one follows from how long the last one took. About once a second the leader asks the
//! others for their digests, compares them, and tells them what it found.
//!
//! Invariants
//! - A digest is of exactly the state behind its index, and does not depend on the number of shards.
//! - No shard spends much longer on a slice than [`DIGEST_SLICE_US`], ten times a second: less than half a
//!   percent. Of a large value each sweep looks at another part.
//! - Where nothing was written since the last sweep began, there is no other: an idle cluster writes nothing.
//! - An alarm goes to the log, `INFO raft` and `RAFT DIGEST` of every node, and stays until the node is
//!   started again.
//!
//! Not done here: which node is right. Two of three that agree are named, the rest is for people.

use std::cell::RefCell;
use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::keyspace::OrderSlice;
use crate::limits::{
    DIGEST_COMPARE_MS, DIGEST_ENTRY_TIMEOUT_MS, DIGEST_SLICE_US, DIGEST_SWEEP_MS_MIN,
    DIGESTS_RETAINED,
};
use crate::value::{DIGEST_BYTES, Digest};

use super::view::DigestView;

/// What is digested, and how: nodes of different versions of it do not compare. To be raised with
/// the layout of value images and with the seed of the tables' order.
pub const DIGEST_VERSION: u8 = 2;

/// Where sweeps begin: slices so small that they take no time with any number of keys.
const PREFIX_BITS_INITIAL: u8 = 14;

/// Of the order of scans 2^20 slices: below a key each.
const PREFIX_BITS_MAX: u8 = 20;

/// Entries of a segment of the keyspace's table, about.
const SEGMENT_ENTRIES: u64 = 1000;

/// Bytes of one digest between nodes.
const SAMPLE_BYTES: usize = 16 + DIGEST_BYTES;

/// The digest of a slice behind an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DigestSample {
    pub index: u64,
    pub slice: OrderSlice,
    pub digest: Digest,
}

/// What one node has, as it told.
pub struct PeerDigests {
    /// The node, in words.
    pub name: String,
    pub samples: Vec<DigestSample>,
}

/// The digests of this node. Lives on the Raft core.
pub struct Digests(RefCell<State>);

struct State {
    shards: usize,
    /// Points of which shards are missing, in order.
    incomplete: VecDeque<PartialSample>,
    /// The last ones, in order.
    history: VecDeque<DigestSample>,
    view: DigestView,
    sweep: Sweep,
    compared_ms: u64,
    comparing: bool,
    /// The last index at which all agree, as the others were told.
    announced_index: Option<u64>,
}

struct PartialSample {
    sample: DigestSample,
    missing_shards: usize,
    slowest_us: u64,
}

/// How far the leader has come.
struct Sweep {
    /// Where the next slice begins; 0: with it, a sweep.
    start: u32,
    prefix_bits: u8,
    started_ms: u64,
    /// Place in the log where it began.
    started_index: u64,
    /// A point that was asked for, and when.
    requested: Option<(OrderSlice, u64)>,
}

impl Digests {
    /// Of a node with so many shards.
    pub fn new(shards: usize) -> Digests {
        Digests(RefCell::new(State {
            shards,
            incomplete: VecDeque::new(),
            history: VecDeque::new(),
            view: DigestView::default(),
            sweep: Sweep {
                start: 0,
                prefix_bits: PREFIX_BITS_INITIAL,
                started_ms: 0,
                started_index: 0,
                requested: None,
            },
            compared_ms: 0,
            comparing: false,
            announced_index: None,
        }))
    }

    /// A shard's part of a point, which took it `elapsed_us`.
    pub fn add_part(&self, part: DigestSample, elapsed_us: u64) {
        self.0.borrow_mut().add_part(part, elapsed_us);
    }

    /// The slice whose digest is due, if one is; on a leader about ten times a second.
    /// `written_index` is that of the last entry with batches, `last_index` of the last entry.
    pub fn due(&self, written_index: u64, last_index: u64, now_ms: u64) -> Option<OrderSlice> {
        let mut state = self.0.borrow_mut();
        state.sweep.due(written_index, last_index, now_ms)
    }

    /// Whether it is time to compare. To be followed by [`Digests::finish_comparison`].
    pub fn start_comparison(&self, now_ms: u64) -> bool {
        let mut state = self.0.borrow_mut();
        let newest = state.history.back().map(|sample| sample.index);
        let due = now_ms.saturating_sub(state.compared_ms) >= DIGEST_COMPARE_MS;
        // The others hear of an index at which all agree with the next question.
        let agreed = state.view.agreed_index;
        if state.comparing || !due || (newest <= agreed && state.announced_index == agreed) {
            return false;
        }
        state.announced_index = agreed;
        (state.comparing, state.compared_ms) = (true, now_ms);
        true
    }

    /// Compares what the others told with what this node, in words `local`, has.
    pub fn finish_comparison(&self, local: &str, peers: &[PeerDigests]) {
        let mut state = self.0.borrow_mut();
        state.comparing = false;
        if peers.is_empty() {
            return;
        }
        let (agreed, mismatch) = compare(local, &state.history, peers);
        state.record_result(agreed, mismatch);
    }

    /// The question to another node: what it has behind the last index that all agreed at; with
    /// it, what is known here.
    pub fn request(&self, kind: u8) -> Bytes {
        let state = self.0.borrow();
        let mut request = BytesMut::new();
        request.put_u8(kind);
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

    /// Appends the answer to a question, without its kind; `None` where it was cut or is of another
    /// version.
    pub fn respond(&self, mut request: &[u8], response: &mut BytesMut) -> Option<()> {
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
            response.put_u64_le(sample.slice.code());
            response.put_slice(&sample.digest.to_bytes());
        }
        Some(())
    }

    /// This node's digest of `slice`, if one was taken after log index `index`.
    pub fn sample_after(&self, index: u64, slice: OrderSlice) -> Option<DigestSample> {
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

/// A question for every point that a node has kept.
pub fn request_for_all(kind: u8) -> Bytes {
    [&[kind, DIGEST_VERSION][..], &[0; 8]].concat().into()
}

/// The points of an answer; `None` where it is of another version or was cut.
pub fn decode_samples(response: &[u8]) -> Option<Vec<DigestSample>> {
    let (&DIGEST_VERSION, rest) = response.split_first()? else {
        return None;
    };
    let (samples, rest) = rest.as_chunks::<SAMPLE_BYTES>();
    let sample = |mut bytes: &[u8]| {
        Some(DigestSample {
            index: bytes.try_get_u64_le().ok()?,
            slice: OrderSlice::of_code(bytes.try_get_u64_le().ok()?)?,
            digest: Digest::from_bytes(bytes.try_into().ok()?),
        })
    };
    if !rest.is_empty() {
        return None;
    }
    samples.iter().map(|bytes| sample(bytes)).collect()
}

/// The last index at which everybody has the same, and what is to be said of the first at which
/// somebody does not.
fn compare(
    local: &str,
    history: &VecDeque<DigestSample>,
    peers: &[PeerDigests],
) -> (Option<u64>, Option<String>) {
    let (mut agreed, mut mismatch) = (None, None);
    for sample in history {
        let is_here =
            |other: &&DigestSample| other.index == sample.index && other.slice == sample.slice;
        let found = peers
            .iter()
            .map(|peer| peer.samples.iter().find(is_here).map(|found| found.digest));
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

impl State {
    fn add_part(&mut self, part: DigestSample, elapsed_us: u64) {
        let same = |partial: &PartialSample| partial.sample.index == part.index;
        let at = match self.incomplete.iter().position(same) {
            Some(at) => at,
            None => {
                // What a keyspace that was replaced has not told is not told any more.
                if self.incomplete.len() == DIGESTS_RETAINED {
                    self.incomplete.pop_front();
                }
                self.incomplete.push_back(PartialSample {
                    sample: DigestSample {
                        digest: Digest::default(),
                        ..part
                    },
                    missing_shards: self.shards,
                    slowest_us: 0,
                });
                self.incomplete.len() - 1
            }
        };
        let partial = &mut self.incomplete[at];
        partial.sample.digest += part.digest;
        partial.slowest_us = partial.slowest_us.max(elapsed_us);
        partial.missing_shards -= 1;
        if partial.missing_shards == 0
            && let Some(complete) = self.incomplete.remove(at)
        {
            let elapsed_us = entry_time_us(complete.slowest_us, complete.sample.digest.entries());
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

/// Of the time that a slice took, what its entries did. The look at a segment of the table takes the
/// same however small the slice is, and says nothing of how large the next one may be.
fn entry_time_us(elapsed_us: u64, entries: u64) -> u64 {
    (elapsed_us * entries).div_ceil(entries + SEGMENT_ENTRIES)
}

impl Sweep {
    fn due(&mut self, written_index: u64, last_index: u64, now_ms: u64) -> Option<OrderSlice> {
        if let Some((_, requested_ms)) = self.requested {
            if now_ms.saturating_sub(requested_ms) < DIGEST_ENTRY_TIMEOUT_MS {
                return None;
            }
            // The entry was lost: again.
        } else if self.start == 0 {
            let idle = written_index <= self.started_index;
            if idle || now_ms.saturating_sub(self.started_ms) < DIGEST_SWEEP_MS_MIN {
                return None;
            }
            (self.started_ms, self.started_index) = (now_ms, last_index);
        }
        let slice = OrderSlice::starting_at(self.start, self.prefix_bits);
        self.requested = Some((slice, now_ms));
        Some(slice)
    }

    /// A point was taken, on this node, in `elapsed_us`.
    fn advance(&mut self, slice: OrderSlice, elapsed_us: u64) {
        if self
            .requested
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
    use crate::keyspace::Keyspace;

    /// A digest of something that `value` names.
    fn digest(value: &str) -> Digest {
        let mut keyspace = Keyspace::new(1);
        keyspace.db_mut(0).set_string(b"key", value.as_bytes(), 1);
        keyspace.digest()
    }

    fn sample_at(index: u64, value: &str) -> DigestSample {
        DigestSample {
            index,
            slice: OrderSlice::ALL,
            digest: digest(value),
        }
    }

    fn peer_digests(name: &str, samples: &[DigestSample]) -> PeerDigests {
        PeerDigests {
            name: name.to_string(),
            samples: samples.to_vec(),
        }
    }

    /// A node with one shard that has these.
    fn with_samples(samples: &[DigestSample]) -> Digests {
        let digests = Digests::new(1);
        samples.iter().for_each(|one| digests.add_part(*one, 1));
        digests
    }

    #[test]
    fn sample_is_complete_once_every_shard_has_reported() {
        let digests = Digests::new(3);
        for part in 0..3 {
            assert!(!digests.start_comparison(10_000));
            // A later one may come first from some.
            if part < 2 {
                digests.add_part(sample_at(9, "later"), 1);
            }
            digests.add_part(sample_at(5, "part"), 1);
        }
        assert!(digests.start_comparison(10_000));
        let mut response = BytesMut::new();
        assert_eq!(
            digests.respond(&digests.request(6)[1..], &mut response),
            Some(())
        );
        let samples = decode_samples(&response).unwrap();
        let mut sum = Digest::default();
        (0..3).for_each(|_| sum += digest("part"));
        assert_eq!(samples.len(), 1, "of the later one a part is missing");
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
        let digests = with_samples(&local);
        digests.finish_comparison("one", &[]);
        assert_eq!(digests.view(), DigestView::default());
        // One node is behind and lacks what it missed; what nobody else has is not agreed.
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
        // The others are told with the next question.
        let other = with_samples(&local);
        let request = digests.request(6);
        assert_eq!(other.respond(&request[1..], &mut BytesMut::new()), Some(()));
        let view = other.view();
        assert_eq!((view.agreed_index, view.mismatch), (Some(4), Some(report)));
        // Other versions are not compared.
        assert_eq!(other.respond(&[9; 20], &mut BytesMut::new()), None);
    }

    #[test]
    fn sweep_adapts_slice_size_and_pauses_without_writes() {
        let digests = Digests::new(1);
        let (mut now_ms, mut index) = (100_000, 10);
        // Nothing was written.
        assert_eq!(digests.due(0, 0, now_ms), None);
        let sweep = |elapsed_us: u64, now_ms: &mut u64, index: &mut u64| {
            let (written, mut slices) = (*index, 0);
            while slices < 100
                && let Some(slice) = digests.due(written, *index, *now_ms)
            {
                assert_eq!(digests.due(written, *index, *now_ms), None, "one at a time");
                (*index, slices) = (*index + 1, slices + 1);
                // Of so many entries that they alone count.
                let mut bytes = [0; DIGEST_BYTES];
                bytes[DIGEST_BYTES - 4] = 1;
                let digest = Digest::from_bytes(&bytes);
                digests.add_part(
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
        // Everything takes no time: coarser and coarser, down to one slice.
        assert!(sweep(1, &mut now_ms, &mut index) > 10);
        assert_eq!(digests.due(index, index, now_ms), None, "not so soon again");
        now_ms += DIGEST_SWEEP_MS_MIN;
        assert_eq!(sweep(1, &mut now_ms, &mut index), 1);
        now_ms += DIGEST_SWEEP_MS_MIN;
        assert_eq!(
            digests.due(index - 1, index, now_ms),
            None,
            "nothing was written since"
        );
        // Slow ones are made finer.
        index += 1;
        assert_eq!(sweep(DIGEST_SLICE_US + 1, &mut now_ms, &mut index), 1);
        now_ms += DIGEST_SWEEP_MS_MIN;
        assert!(sweep(DIGEST_SLICE_US + 1, &mut now_ms, &mut index) > 1);
        // One that was lost is asked for anew.
        now_ms += DIGEST_SWEEP_MS_MIN;
        let lost = digests.due(index, index, now_ms);
        assert!(lost.is_some());
        assert_eq!(
            digests.due(index, index, now_ms + DIGEST_ENTRY_TIMEOUT_MS),
            lost
        );
    }
}
