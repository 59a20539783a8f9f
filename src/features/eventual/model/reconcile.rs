//! How a node merges another node's state of a key into its own.
//!
//! The join ([`CrdtState::merge`]) alone would go wrong in three ways. Each is corrected by a delete or an expiry
//! that the node adds, and that spreads like a client's:
//! - Data whose tombstone was purged would come back.
//! - A counter that was created after its key had expired would get the old counts, or the old expiry.
//! - Increments that outlast a delete would lose their expiry.

use super::{CrdtState, Stamp};

/// What a node knows besides the two states.
#[derive(Debug, Clone, Copy, Default)]
pub struct Knowledge {
    pub now_ms: u64,
    /// All data up to this timestamp was flushed or evicted.
    pub floor: Stamp,
    /// The node has received all data up to this timestamp, and may have purged the tombstones of that data.
    pub purge_watermark: Stamp,
    /// The sender was away while those tombstones were purged, so it may have changed a deleted key since.
    pub is_sender_stale: bool,
}

/// Returns the state that replaces `local`.
pub fn reconcile(local: &CrdtState, remote: &CrdtState, knowledge: Knowledge) -> CrdtState {
    let now_ms = knowledge.now_ms;
    let mut merged = local.clone();
    merged.merge(remote);
    let cutoffs = [
        (knowledge.floor > Stamp::default()).then(|| knowledge.floor.next()),
        forgotten_delete(local, remote, knowledge),
        recreation(local, remote, now_ms),
        recreation(remote, local, now_ms),
    ];
    if let Some(cutoff) = cutoffs.into_iter().flatten().max() {
        merged.merge(&CrdtState::from_deletion_stamp(cutoff));
    }
    // A node that did not know of the expiry has counted on, which starts the counter anew, for as long again.
    let end = merged.stamps.deletion_stamp(now_ms);
    let mut restart_expiry_ms = 0;
    if merged.stamps.has_expired(now_ms) && merged.has_increment_since(end.next()) {
        restart_expiry_ms = now_ms + end.ms_since(merged.stamps.expiry_stamp);
        merged.merge(&CrdtState::from_deletion_stamp(end.next()));
    }
    let written = merged.stamps.write_stamp;
    let survivors = [local, remote].into_iter();
    let survivors = survivors.filter(|state| state.has_increment_since(written));
    let expiry = |state: &CrdtState| match state.stamps.expires_at_ms {
        0 => restart_expiry_ms,
        expires_at_ms => expires_at_ms,
    };
    restore_expiry(&mut merged, survivors.map(expiry));
    merged
}

/// The timestamp of a delete that `remote` has missed and this node has forgotten. The node has seen all data up to
/// its watermark, so what it lacks of that was deleted, or has expired. A later change of such data is the renewal of
/// a key that has expired only here, unless its sender is stale.
fn forgotten_delete(local: &CrdtState, remote: &CrdtState, knowledge: Knowledge) -> Option<Stamp> {
    let watermark = knowledge.purge_watermark;
    let is_renewed = remote.stamps.newest_stamp > watermark && !knowledge.is_sender_stale;
    // A delete would end the renewed copies of an expired key too.
    let is_harmless = !remote.is_live(knowledge.now_ms) && !local.has_data();
    // No delete has come after data that is still here.
    let cutoff = local.start_stamps().fold(watermark.next(), Stamp::min);
    let has_deleted_data = remote.start_stamps().any(|start| start < cutoff);
    (watermark > Stamp::default() && has_deleted_data && !is_renewed && !is_harmless)
        .then_some(cutoff)
}

/// If all data of `new` was created after `old` had expired: the timestamp that separates the two.
fn recreation(old: &CrdtState, new: &CrdtState, now_ms: u64) -> Option<Stamp> {
    let end = old.stamps.deletion_stamp(now_ms);
    let is_recreated = old.stamps.has_expired(now_ms)
        && new.is_live(now_ms)
        && new.start_stamps().all(|start| start > end);
    is_recreated.then(|| end.next())
}

/// Gives a counter the expiry that a delete has cleared, if all its surviving parts had one. Their clients did not see the
/// counter start, so they will set none, and a rate limit would never end.
fn restore_expiry(merged: &mut CrdtState, expiries: impl Iterator<Item = u64>) {
    let stamps = &mut merged.stamps;
    if merged.value.is_some() || stamps.expiry_stamp > stamps.write_stamp {
        return;
    }
    let longest = expiries.max_by_key(|expires_at_ms| (*expires_at_ms == 0, *expires_at_ms));
    if let Some(expires_at_ms @ 1..) = longest {
        (stamps.expiry_stamp, stamps.expires_at_ms) = (stamps.write_stamp.next(), expires_at_ms);
        stamps.newest_stamp = stamps.newest_stamp.max(stamps.expiry_stamp);
    }
}

#[cfg(test)]
mod tests {
    use crate::net::resp::parse_int;

    use super::super::{CounterContribution, KeyStamps};
    use super::*;

    const START_MS: u64 = 1_800_000_000_000;

    fn at(ms: u64) -> Stamp {
        Stamp::from_unix_ms(START_MS + ms).next()
    }

    /// A counter that one node has incremented at the given times.
    fn counter(id: u64, increments: &[(u64, i64)]) -> CrdtState {
        let increments = Vec::from_iter(increments.iter().map(|(ms, delta)| (at(*ms), *delta)));
        let contribution = CounterContribution::of(id, &increments, Stamp::default());
        let mut state = CrdtState::default();
        state.stamps.newest_stamp = contribution.end_stamp();
        state.contributions.push(contribution);
        state
    }

    fn expiring(mut state: CrdtState, set_ms: u64, end_ms: u64) -> CrdtState {
        state.stamps = KeyStamps {
            expiry_stamp: at(set_ms),
            newest_stamp: state.stamps.newest_stamp.max(at(set_ms)),
            expires_at_ms: START_MS + end_ms,
            ..state.stamps
        };
        state
    }

    /// The value and the expiry that clients see at time 100.
    fn merged(local: CrdtState, remote: &CrdtState, knowledge: Knowledge) -> Option<(i64, u64)> {
        let now_ms = START_MS + 100;
        let knowledge = Knowledge {
            now_ms,
            ..knowledge
        };
        let state = reconcile(&local, remote, knowledge);
        let value = state.visible_value().filter(|_| state.is_live(now_ms))?;
        let end_ms = state.stamps.expires_at_ms.saturating_sub(START_MS);
        Some((parse_int(&value)?, end_ms))
    }

    #[test]
    fn deleted_data_stays_deleted_after_its_tombstone_is_purged() {
        // When the local and the incoming contribution started, the watermark, and the expected value.
        for (ours, theirs, watermark, sum) in [
            (None, 5, 9, None),
            (None, 5, 4, Some(1000)),
            (Some(20), 5, 9, Some(1)),
            (Some(20), 15, 9, Some(1001)),
            // A delete of the newer contribution would also have removed the older one.
            (Some(3), 5, 9, Some(1001)),
        ] {
            let local = ours.map_or_else(Default::default, |ms| counter(1, &[(ms, 1)]));
            let knowledge = Knowledge {
                purge_watermark: at(watermark),
                ..Knowledge::default()
            };
            let found = merged(local, &counter(2, &[(theirs, 1000)]), knowledge);
            assert_eq!(found, sum.map(|sum| (sum, 0)), "{ours:?} {theirs}");
        }
    }

    #[test]
    fn only_a_stale_sender_loses_its_renewal_of_a_forgotten_key() {
        let renewed = expiring(counter(2, &[(5, 7)]), 50, 900);
        for (is_sender_stale, expected) in [(false, Some((7, 900))), (true, None)] {
            let knowledge = Knowledge {
                purge_watermark: at(9),
                is_sender_stale,
                ..Knowledge::default()
            };
            assert_eq!(merged(Default::default(), &renewed, knowledge), expected);
        }
    }

    #[test]
    fn a_recreated_counter_has_neither_the_old_counts_nor_the_old_expiry() {
        let old = expiring(counter(1, &[(5, 1000)]), 6, 50);
        let new = counter(2, &[(60, 1)]);
        for (new, end_ms) in [(new.clone(), 0), (expiring(new, 61, 900), 900)] {
            for (local, remote) in [(&old, &new), (&new, &old)] {
                let found = merged(local.clone(), remote, Knowledge::default());
                assert_eq!(found, Some((1, end_ms)));
            }
        }
    }

    #[test]
    fn a_counter_whose_node_missed_its_expiry_gets_one_as_long() {
        let local = counter(1, &[(5, 1), (60, 1)]);
        let expired = expiring(counter(1, &[(5, 1)]), 6, 46);
        assert_eq!(
            merged(local, &expired, Knowledge::default()),
            Some((1, 140))
        );
    }

    #[test]
    fn increments_after_a_delete_a_flush_or_an_expiry_survive_with_their_expiry() {
        let delete = CrdtState::from_deletion_stamp(at(20));
        let expired = expiring(counter(2, &[(7, 50)]), 8, 20);
        for (remote, floor) in [
            (delete, Stamp::default()),
            (CrdtState::default(), at(20)),
            (expired, Stamp::default()),
        ] {
            let state = expiring(counter(1, &[(5, 1000), (30, 1), (40, 2)]), 6, 900);
            let knowledge = Knowledge {
                floor,
                ..Knowledge::default()
            };
            for (local, remote) in [(&state, &remote), (&remote, &state)] {
                let found = merged(local.clone(), remote, knowledge);
                assert_eq!(found, Some((3, 900)), "{remote:?}");
            }
        }
    }
}
