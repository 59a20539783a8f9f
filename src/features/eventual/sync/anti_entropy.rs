//! Anti-entropy: two nodes compare their keys one slice at a time, and exchange the keys that differ. A *slice* is a
//! range of scan positions, and a key's *scan position* is a 64-bit hash that is the same on all nodes.

use std::cmp::Ordering;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

use crate::base::clock;
use crate::base::limits::{
    EVENTUAL_ANTI_ENTROPY_BYTES_PER_MS, EVENTUAL_ANTI_ENTROPY_MS, EVENTUAL_ANTI_ENTROPY_PAUSE_MS,
    EVENTUAL_ANTI_ENTROPY_RETRY_MS, EVENTUAL_ANTI_ENTROPY_STEP_KEYS, EVENTUAL_RPC_BYTES_SOFT,
};
use crate::base::payload::Payload;
use crate::data::keyspace::ScanOrderRange;
use crate::features::eventual::deleted_keys::PIECES;
use crate::features::eventual::{KeySummary, Stamp, SyncRequest, decode_summaries};
use crate::rt;

use super::exchange::{
    COMPARE_DONE_REQUEST, COMPARE_REQUEST, FETCH_REQUEST, FILTER_REQUEST, MERGE_REQUEST, PeerSync,
    put_scan_position,
};
use super::peer::{Peer, read_optional_stamp};

/// The maximum length of the bit prefix that all scan positions in a slice share. It gives the smallest slices: there
/// are 2^20 of them, with only a key or two each.
const SLICE_PREFIX_BITS_MAX: u8 = 20;

/// Compares two sorted lists of key summaries. Returns the keys to fetch from the peer and the keys to send to it.
fn diff_summaries(
    ours: &[KeySummary],
    theirs: &[KeySummary],
) -> (Vec<KeySummary>, Vec<KeySummary>) {
    let (mut to_fetch, mut to_send) = (Vec::new(), Vec::new());
    let (mut ours, mut theirs) = (ours.iter().peekable(), theirs.iter().peekable());
    loop {
        let order = match (ours.peek(), theirs.peek()) {
            (None, None) => return (to_fetch, to_send),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(local), Some(remote)) => {
                (local.db, local.scan_position).cmp(&(remote.db, remote.scan_position))
            }
        };
        match order {
            Ordering::Less => to_send.extend(ours.next()),
            Ordering::Greater => to_fetch.extend(theirs.next()),
            Ordering::Equal => {
                if let (Some(local), Some(remote)) = (ours.next(), theirs.next())
                    && local.fingerprint != remote.fingerprint
                {
                    // With equal write timestamps, or a counter, each side may have changes that the other lacks.
                    to_send.extend(local.should_send(remote).then_some(local));
                    to_fetch.extend(remote.should_send(local).then_some(remote));
                }
            }
        }
    }
}

/// Removes from the front of `items` as many keys as fit in one request. Returns their encoded scan positions and the
/// total size of their records.
fn take_keys_for_request(items: &mut &[KeySummary]) -> Option<(Bytes, usize)> {
    let (mut positions, mut bytes) = (BytesMut::new(), 0);
    while let Some((item, rest)) = items.split_first()
        && (positions.is_empty() || bytes + item.record_bytes as usize <= EVENTUAL_RPC_BYTES_SOFT)
    {
        put_scan_position(&mut positions, item.db, item.scan_position);
        bytes += item.record_bytes as usize;
        *items = rest;
    }
    (!positions.is_empty()).then(|| (positions.freeze(), bytes))
}

/// Merges the encoded key summaries from all cores into one sorted list, and computes a hash of that list.
fn sort_and_digest(lists: &[Vec<u8>]) -> (Vec<KeySummary>, u64) {
    let mut all: Vec<KeySummary> = lists
        .iter()
        .flat_map(|list| decode_summaries(list))
        .collect();
    all.sort_unstable();
    let mut fingerprints = Vec::with_capacity(all.len() * 16);
    for item in &all {
        fingerprints.extend_from_slice(&item.scan_position.to_le_bytes());
        fingerprints.extend_from_slice(&item.fingerprint.to_le_bytes());
    }
    (all, xxh3_64(&fingerprints))
}

impl PeerSync {
    /// Starts anti-entropy with the least recently compared peer that is due, if any.
    pub(super) fn start_anti_entropy_if_due(self: &Rc<Self>, peers: &[Rc<Peer>], now_ms: u64) {
        if self.is_stopping() {
            return;
        }
        let since = |ms: u64| now_ms.saturating_sub(ms);
        let is_due = |peer: &&Rc<Peer>| {
            // During the initial sync, only a peer that has the data can help.
            let may_help =
                !self.is_initial_sync_pending.get() || !peer.is_initial_sync_pending.get();
            let is_overdue = since(peer.last_comparison_start_ms.get()) >= EVENTUAL_ANTI_ENTROPY_MS;
            let is_due = is_overdue
                || peer.is_comparison_due.get()
                || peer.last_comparison_start_ms.get() == 0;
            // A removed node only hands over what the members lack.
            let is_needed = peer.may_have_missed_records.get() || is_due && !self.is_removed.get();
            peer.is_reachable(now_ms)
                && may_help
                && is_needed
                && since(peer.last_comparison_attempt_ms.get()) >= EVENTUAL_ANTI_ENTROPY_RETRY_MS
        };
        let next = peers.iter().filter(is_due);
        let Some(peer) = next
            .min_by_key(|peer| peer.last_comparison_start_ms.get())
            .cloned()
        else {
            return;
        };
        if self.is_comparing.replace(true) {
            return;
        }
        let exchange = self.clone();
        rt::spawn(async move {
            peer.last_comparison_attempt_ms.set(clock::monotonic_ms());
            peer.is_comparison_due.set(false);
            let is_repair = peer.may_have_missed_records.replace(false);
            peer.is_being_repaired.set(is_repair);
            let is_urgent = is_repair || exchange.is_initial_sync_pending.get();
            if exchange.compare_all_keys(&peer, is_urgent).await.is_none() {
                peer.may_have_missed_records.set(true);
            }
            peer.is_being_repaired.set(false);
            exchange.is_comparing.set(false);
        });
    }

    /// Compares all keys with a peer and exchanges those that differ. `is_urgent` says that one of the two may have
    /// missed records; otherwise it pauses between slices, unless memory is short. Returns `None` if the comparison did not complete.
    pub(super) async fn compare_all_keys(&self, peer: &Peer, is_urgent: bool) -> Option<()> {
        let (started_ms, theirs) = (clock::monotonic_ms(), peer.purge_watermark.get());
        let since = self.purge_watermark.get().max(theirs);
        let restart_count = peer.restart_count.get();
        // Start with the smallest slices, and adapt their size to the key counts found.
        let (mut start, mut prefix_bits) = (Some(0), SLICE_PREFIX_BITS_MAX);
        while let Some(scan_position) = start {
            let slice = ScanOrderRange::starting_at(scan_position, prefix_bits);
            let (keys, bytes) = self.compare_slice(peer, slice, since).await?;
            if peer.restart_count.get() != restart_count {
                return None;
            }
            start = slice.end();
            self.compared_position.set(scan_position);
            if keys > 2 * EVENTUAL_ANTI_ENTROPY_STEP_KEYS {
                prefix_bits = (prefix_bits + 1).min(SLICE_PREFIX_BITS_MAX);
            } else if keys < EVENTUAL_ANTI_ENTROPY_STEP_KEYS / 2 {
                prefix_bits = prefix_bits.saturating_sub(1);
            }
            let pause_ms = match is_urgent || self.is_pressed() {
                true => 0,
                false => EVENTUAL_ANTI_ENTROPY_PAUSE_MS,
            };
            self.throttle(pause_ms, bytes).await;
        }
        if is_urgent && (self.has_filter() || peer.has_filter.get()) {
            self.exchange_filters(peer, started_ms).await?;
        }
        let elapsed_ms = clock::monotonic_ms().saturating_sub(started_ms);
        let request = [&elapsed_ms.to_le_bytes()[..], &self.encode_progress()].concat();
        let response = (self.call_peer(peer, COMPARE_DONE_REQUEST, &request)).await?;
        self.on_compared(
            peer,
            clock::monotonic_ms().saturating_sub(started_ms),
            (theirs, read_optional_stamp(&response)),
        );
        self.adopt_progress(&response);
        Some(())
    }

    /// Merges the two nodes' filters of deleted keys, which stand in for tombstones that the comparison since
    /// `started_ms` has not found.
    async fn exchange_filters(&self, peer: &Peer, started_ms: u64) -> Option<()> {
        for piece in 0..PIECES {
            let elapsed_ms = clock::monotonic_ms().saturating_sub(started_ms);
            let mut request = [&elapsed_ms.to_le_bytes()[..], &[piece]].concat();
            self.deleted_keys().encode_piece(piece, &mut request);
            let response = self.call_peer(peer, FILTER_REQUEST, &request).await?;
            self.deleted_keys().merge_piece(piece, &response)?;
            self.throttle(0, request.len().max(response.len())).await;
        }
        Some(())
    }

    /// Serves `FILTER_REQUEST`.
    pub(super) fn serve_filter(&self, mut request: &[u8]) -> Option<Vec<u8>> {
        let (elapsed_ms, piece) = (request.read_u64()?, request.read_u8()?);
        if piece >= PIECES || self.has_restarted_within(elapsed_ms) {
            return None;
        }
        let mut response = Vec::new();
        self.deleted_keys().encode_piece(piece, &mut response);
        self.deleted_keys().merge_piece(piece, request)?;
        Some(response)
    }

    /// Whether this node has lost its data during a comparison that has taken `elapsed_ms` so far.
    fn has_restarted_within(&self, elapsed_ms: u64) -> bool {
        elapsed_ms > clock::monotonic_ms().saturating_sub(self.initial_sync_start_ms.get())
    }

    /// Called when either node has completed a comparison that took `elapsed_ms`. This node now has all of the peer's
    /// data, so it can adopt the timestamps up to which the peer has purged tombstones, and has received all changes.
    fn on_compared(
        &self,
        peer: &Peer,
        elapsed_ms: u64,
        (peer_watermark, received_until): (Stamp, Stamp),
    ) {
        peer.record_comparison(elapsed_ms);
        self.purge_watermark
            .update(|stamp| stamp.max(peer_watermark));
        if self.is_initial_sync_pending.replace(false) {
            // The peer may have dropped further tombstones before this node fetched them.
            self.purge_watermark
                .update(|stamp| stamp.max(peer.purge_watermark.get()));
            self.loaded_until
                .set(received_until.min(peer.compared_until.get()));
            tracing::info!(
                "eventual databases: initial sync from node {} complete",
                peer.id
            );
        }
    }

    /// Compares one slice with the peer, and exchanges the differing keys. Returns the slice's key count and the size
    /// of the peer's list.
    async fn compare_slice(
        &self,
        peer: &Peer,
        slice: ScanOrderRange,
        since: Stamp,
    ) -> Option<(usize, usize)> {
        let (ours, digest) = sort_and_digest(
            &self
                .query_cores(SyncRequest::ListSummaries(slice, since))
                .await?,
        );
        let mut request = Vec::new();
        for number in [slice.to_u64(), since.0, digest] {
            request.extend_from_slice(&number.to_le_bytes());
        }
        let response = self.call_peer(peer, COMPARE_REQUEST, &request).await?;
        let Some((1, list)) = response.split_first() else {
            return Some((ours.len(), 0));
        };
        let (theirs, _) = sort_and_digest(&[list.to_vec()]);
        let (to_fetch, to_send) = diff_summaries(&ours, &theirs);
        let (mut to_fetch, mut to_send) = (&to_fetch[..], &to_send[..]);
        // Send first, because merging the peer's records may change the local ones.
        while let Some((positions, bytes)) = take_keys_for_request(&mut to_send) {
            let records = self
                .query_cores(SyncRequest::FetchRecords(positions))
                .await?
                .concat();
            self.call_peer(peer, MERGE_REQUEST, &records).await?;
            self.throttle(0, bytes).await;
        }
        while let Some((positions, bytes)) = take_keys_for_request(&mut to_fetch) {
            let records = self.call_peer(peer, FETCH_REQUEST, &positions).await?;
            self.query_cores(SyncRequest::MergeRecords(records, peer.current_until()))
                .await?;
            self.throttle(0, bytes).await;
        }
        Some((ours.len().max(theirs.len()), list.len()))
    }

    /// Serves `COMPARE_REQUEST`: responds with this node's key summaries for the requested slice, if their digest
    /// differs from the peer's.
    pub(super) async fn serve_compare(&self, mut request: Bytes) -> Option<Vec<u8>> {
        let slice = ScanOrderRange::from_u64(request.read_u64()?)?;
        let since = Stamp(request.read_u64()?);
        let theirs = request.read_u64()?;
        let lists = self
            .query_cores(SyncRequest::ListSummaries(slice, since))
            .await?;
        let (_, digest) = sort_and_digest(&lists);
        if digest == theirs {
            return Some(vec![0]);
        }
        let mut response = vec![1];
        lists
            .iter()
            .for_each(|list| response.extend_from_slice(list));
        Some(response)
    }

    /// Serves `COMPARE_DONE_REQUEST`: records that a peer has completed a comparison with this node.
    pub(super) fn serve_compare_done(
        &self,
        peer: Option<&Peer>,
        mut request: &[u8],
    ) -> Option<Vec<u8>> {
        let elapsed_ms = request.read_u64()?;
        match peer.filter(|_| !self.has_restarted_within(elapsed_ms)) {
            Some(peer)
                if self.is_initial_sync_pending.get() && !peer.is_initial_sync_pending.get() =>
            {
                let stamps = (peer.purge_watermark.get(), read_optional_stamp(request));
                self.on_compared(peer, elapsed_ms, stamps)
            }
            Some(peer) => peer.record_comparison(elapsed_ms),
            None => {}
        }
        self.adopt_progress(request);
        Some(self.encode_progress())
    }

    /// Sleeps for `pause_ms` plus the time that the rate limit allots to `bytes`. A stopping node does not.
    async fn throttle(&self, pause_ms: u64, bytes: usize) {
        let ms = pause_ms + (bytes / EVENTUAL_ANTI_ENTROPY_BYTES_PER_MS) as u64;
        if ms > 0 && !self.is_stopping() {
            rt::sleep(Duration::from_millis(ms)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differing_keys_are_sent_to_the_side_that_lacks_them() {
        let item = |scan_position: u64, written: u64, fingerprint: u64| KeySummary {
            db: 14,
            scan_position,
            write_stamp: Stamp(written),
            fingerprint,
            record_bytes: 200_000,
        };
        let ours = [item(1, 1, 1), item(2, 1, 1), item(3, 5, 2), item(4, 5, 1)];
        let theirs = [item(2, 1, 1), item(3, 4, 1), item(4, 5, 2), item(9, 1, 1)];
        let (to_fetch, to_send) = diff_summaries(&ours, &theirs);
        let positions = |items: &[KeySummary]| {
            items
                .iter()
                .map(|local| local.scan_position)
                .collect::<Vec<_>>()
        };
        assert_eq!(
            (positions(&to_fetch), positions(&to_send)),
            (vec![4, 9], vec![1, 3, 4])
        );
        let mut rest = &to_send[..];
        let calls = std::iter::from_fn(|| take_keys_for_request(&mut rest));
        assert_eq!(calls.count(), 3);
    }
}
