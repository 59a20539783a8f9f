//! Out-of-sync voters, and their effect on witnesses and zones.

use super::*;

const LAGS: Duration = Duration::from_millis(VOTER_LAGS_MS_MAX + 1);

fn voter(id: u64, zone: &'static str, matched: u64) -> Voter<'static> {
    Voter {
        id,
        zone,
        is_witness: zone == "witness",
        matched: Some(matched),
        is_silent: false,
    }
}

/// Two with data, the first of which leads, and a witness.
fn two_and_a_witness(second_has: u64) -> Vec<Voter<'static>> {
    vec![
        voter(1, "", 99),
        voter(2, "", second_has),
        voter(3, "witness", 0),
    ]
}

#[test]
fn a_witness_is_told_of_what_all_have_that_are_there() {
    let now = Moment::now();
    let mut roll = LagTracker::new(1, now);
    let mut told = |config: Vec<Voter>, index, waited, at| {
        roll.look(std::slice::from_ref(&config), index, waited, at);
        roll.have_data(&config, index)
    };
    let none = Duration::ZERO;
    assert!(told(two_and_a_witness(9), 9, none, now));
    assert!(!told(two_and_a_witness(8), 9, none, now));
    // One that is silent is not waited for, nor one that takes too long.
    let mut silent = two_and_a_witness(8);
    silent[1].is_silent = true;
    assert!(told(silent, 9, none, now));
    let late = Duration::from_millis(VOTER_LACKS_MS_MAX + 1);
    assert!(told(two_and_a_witness(8), 9, late, now));
    // Then it is away until it has nearly all of the log.
    assert!(told(two_and_a_witness(8), 10, none, now + LAGS / 2));
    assert!(told(two_and_a_witness(8), 11, none, now + LAGS));
    assert!(!told(two_and_a_witness(9), 11, none, now + LAGS));
    assert!(!told(two_and_a_witness(10), 11, none, now + LAGS));
    assert!(told(two_and_a_witness(11), 11, none, now + LAGS));
}

#[test]
fn four_with_data_have_it_three_times_before_a_witness_is_told() {
    let now = Moment::now();
    let mut roll = LagTracker::new(1, now);
    let config = |have: [u64; 4]| {
        let with_data = have.into_iter().zip(1..);
        let with_data = with_data.map(|(has, id)| voter(id, "", has));
        with_data
            .chain([voter(5, "witness", 0)])
            .collect::<Vec<_>>()
    };
    assert!(roll.have_data(&config([5, 5, 5, 0]), 5));
    assert!(!roll.have_data(&config([5, 5, 0, 0]), 5));
    let mut two_silent = config([5, 0, 0, 0]);
    two_silent[2].is_silent = true;
    two_silent[3].is_silent = true;
    roll.look(std::slice::from_ref(&two_silent), 5, Duration::ZERO, now);
    assert!(!roll.have_data(&two_silent, 5));
    assert!(roll.have_data(&config([5, 5, 0, 0]), 5));
}

#[test]
fn a_quorum_of_one_zone_waits_for_another_one_that_is_there() {
    let now = Moment::now();
    let mut roll = LagTracker::new(1, now);
    let config = |third| vec![voter(1, "a", 5), voter(2, "a", 5), voter(3, "b", third)];
    assert!(!roll.outlasts_zone(&config(4), [1, 2], 5));
    assert!(roll.outlasts_zone(&config(5), [1, 2], 5));
    assert!(roll.outlasts_zone(&config(4), [1, 3], 5), "of another zone");
    assert!(
        roll.outlasts_zone(&config(4), [3, 2], 5),
        "it leads, of another zone"
    );
    let unnamed = vec![voter(1, "", 5), voter(2, "", 5), voter(3, "b", 4)];
    assert!(roll.outlasts_zone(&unnamed, [1, 2], 5));
    // A witness elsewhere has nothing that outlasts the zone.
    let witness = vec![voter(1, "a", 5), voter(2, "a", 5), voter(3, "witness", 4)];
    assert!(roll.outlasts_zone(&witness, [1, 2], 5));
    let mut lost = config(4);
    lost[2].is_silent = true;
    roll.look(std::slice::from_ref(&lost), 5, Duration::ZERO, now);
    assert!(roll.outlasts_zone(&lost, [1, 2], 5));
}
