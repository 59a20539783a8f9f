//! Tests how voters that are out of sync with the leader affect two rules: when a witness (a voter that stores no data)
//! may get an entry, and when an entry may commit in a cluster that spans zones (failure domains).

use super::*;

/// Just longer than the lag within which an out-of-sync voter counts as in sync again.
const OVER_IN_SYNC_LAG: Duration = Duration::from_millis(VOTER_IN_SYNC_LAG_MS + 1);

fn voter(id: u64, zone: &'static str, matched: u64) -> Voter<'static> {
    Voter {
        id,
        zone,
        is_witness: zone == "witness",
        matched_index: Some(matched),
        is_unresponsive: false,
    }
}

/// A leader, a follower that has the log up to `follower_matched`, and a witness.
fn two_data_voters_and_witness(follower_matched: u64) -> Vec<Voter<'static>> {
    vec![
        voter(1, "", 99),
        voter(2, "", follower_matched),
        voter(3, "witness", 0),
    ]
}

#[test]
fn witness_gets_an_entry_once_all_in_sync_voters_have_it() {
    let now = CoreInstant::now();
    let mut tracker = LagTracker::new(1, now, Duration::ZERO);
    let mut may_send = |config: Vec<Voter>, index, waited, at| {
        tracker.update(std::slice::from_ref(&config), index, waited, at);
        tracker.is_on_enough_data_voters(&config, index)
    };
    let none = Duration::ZERO;
    assert!(may_send(two_data_voters_and_witness(9), 9, none, now));
    assert!(!may_send(two_data_voters_and_witness(8), 9, none, now));
    // The leader does not wait for an unresponsive or slow voter.
    let mut silent = two_data_voters_and_witness(8);
    silent[1].is_unresponsive = true;
    assert!(may_send(silent, 9, none, now));
    let late = Duration::from_millis(VOTER_OUT_OF_SYNC_MS + 1);
    assert!(may_send(two_data_voters_and_witness(8), 9, late, now));
    // That voter then stays out of sync until it has nearly caught up.
    assert!(may_send(
        two_data_voters_and_witness(8),
        10,
        none,
        now + OVER_IN_SYNC_LAG / 2
    ));
    assert!(may_send(
        two_data_voters_and_witness(8),
        11,
        none,
        now + OVER_IN_SYNC_LAG
    ));
    assert!(!may_send(
        two_data_voters_and_witness(9),
        11,
        none,
        now + OVER_IN_SYNC_LAG
    ));
    assert!(!may_send(
        two_data_voters_and_witness(10),
        11,
        none,
        now + OVER_IN_SYNC_LAG
    ));
    assert!(may_send(
        two_data_voters_and_witness(11),
        11,
        none,
        now + OVER_IN_SYNC_LAG
    ));
}

#[test]
fn witness_gets_an_entry_once_three_of_four_data_voters_or_all_in_sync_ones_have_it() {
    let now = CoreInstant::now();
    let mut tracker = LagTracker::new(1, now, Duration::ZERO);
    let config = |have: [u64; 4]| {
        let with_data = have.into_iter().zip(1..);
        let with_data = with_data.map(|(has, id)| voter(id, "", has));
        with_data
            .chain([voter(5, "witness", 0)])
            .collect::<Vec<_>>()
    };
    assert!(tracker.is_on_enough_data_voters(&config([5, 5, 5, 0]), 5));
    assert!(!tracker.is_on_enough_data_voters(&config([5, 5, 0, 0]), 5));
    let mut two_silent = config([5, 0, 0, 0]);
    two_silent[2].is_unresponsive = true;
    two_silent[3].is_unresponsive = true;
    tracker.update(std::slice::from_ref(&two_silent), 5, Duration::ZERO, now);
    assert!(!tracker.is_on_enough_data_voters(&two_silent, 5));
    assert!(tracker.is_on_enough_data_voters(&config([5, 5, 0, 0]), 5));
}

#[test]
fn single_zone_quorum_waits_for_an_in_sync_voter_in_another_zone() {
    let now = CoreInstant::now();
    let mut tracker = LagTracker::new(1, now, Duration::ZERO);
    let config = |third| vec![voter(1, "a", 5), voter(2, "a", 5), voter(3, "b", third)];
    assert!(!tracker.survives_zone_loss(&config(4), [1, 2], 5));
    assert!(tracker.survives_zone_loss(&config(5), [1, 2], 5));
    assert!(
        tracker.survives_zone_loss(&config(4), [1, 3], 5),
        "the follower is in another zone"
    );
    assert!(
        tracker.survives_zone_loss(&config(4), [3, 2], 5),
        "the leader is in another zone"
    );
    let unnamed = vec![voter(1, "", 5), voter(2, "", 5), voter(3, "b", 4)];
    assert!(tracker.survives_zone_loss(&unnamed, [1, 2], 5));
    // A witness in another zone stores no data, so the leader does not wait for it.
    let witness = vec![voter(1, "a", 5), voter(2, "a", 5), voter(3, "witness", 4)];
    assert!(tracker.survives_zone_loss(&witness, [1, 2], 5));
    let mut lost = config(4);
    lost[2].is_unresponsive = true;
    tracker.update(std::slice::from_ref(&lost), 5, Duration::ZERO, now);
    assert!(tracker.survives_zone_loss(&lost, [1, 2], 5));
}

#[test]
fn distant_voter_returns_to_sync_under_steady_writes() {
    // An entry every 10 ms, so the voter always lacks 15.
    let now = CoreInstant::now();
    let mut tracker = LagTracker::new(1, now, Duration::from_millis(150));
    tracker.out_of_sync_voters.insert(2);
    for index in 15..50 {
        let at = now + Duration::from_millis(10 * index);
        tracker.update(
            &[two_data_voters_and_witness(index - 15)],
            index,
            Duration::ZERO,
            at,
        );
    }
    assert!(tracker.out_of_sync_voters.is_empty());
}
