use crate::base::limits::{DIGEST_ENTRY_TIMEOUT_MS, DIGEST_SLICE_US, DIGEST_SWEEP_MS_MIN};
use crate::data::keyspace::{KeyDigest, Keyspace};
use crate::data::value::{DIGEST_BYTES, Digest};
use crate::raft::PeerCall;

use super::calls::decode_response;
use super::sample::encode_for_log;
use super::*;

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

fn restarted(stored: Option<StoredMark>) -> DigestChecker {
    DigestChecker::new(
        1,
        stored.and_then(|stored| StoredMark::from_bytes(&stored.to_bytes())),
    )
}

/// Single-shard nodes, of which the first leads.
struct Members {
    nodes: Vec<DigestChecker>,
    voters: usize,
    index: u64,
}

impl Members {
    fn new(count: usize) -> Members {
        Members {
            nodes: (0..count).map(|_| DigestChecker::new(1, None)).collect(),
            voters: count,
            index: 0,
        }
    }

    /// Takes a sample of `slice`, in which each node has the value of its letter. `-` is a node that lags.
    fn sample(&mut self, slice: ScanOrderRange, values: &str) {
        self.index += 1;
        for (node, value) in self
            .nodes
            .iter()
            .zip(values.chars())
            .filter(|(_, value)| *value != '-')
        {
            node.add_shard_digest(
                DigestSample {
                    slice,
                    ..sample_at(self.index, &value.to_string())
                },
                1,
            );
        }
    }

    /// Compares, applies the confirmed digests, and repeats that until every node has the verdict.
    fn compare(&self) {
        for _ in 0..3 {
            let request = self.nodes[0].encode_request(PeerCall::CompareDigests);
            let ask = |number: usize| {
                let response = self.nodes[number].handle_request(&request, true).unwrap();
                let (mark, samples) = decode_response(PeerCall::CompareDigests, &response).unwrap();
                MemberDigests {
                    name: format!("n{number}"),
                    is_voter: number < self.voters,
                    mark,
                    samples,
                }
            };
            let peers = (1..self.nodes.len()).map(ask).collect();
            let counts = DataMembers {
                voters: self.voters,
                all: self.nodes.len().max(self.voters),
            };
            let confirmed = self.nodes[0].finish_comparison(("n0".into(), true), peers, counts);
            self.nodes
                .iter()
                .for_each(|node| node.add_logged_digests(&confirmed));
        }
    }

    /// After one more sample and a comparison: for each node `Q` if it is quarantined, `A` if it has only the alarm.
    fn state_after(&mut self, values: &str) -> String {
        self.sample(ScanOrderRange::ALL, values);
        self.compare();
        let letter = |node: &DigestChecker| match (node.mark_to_store(), node.view().mismatch) {
            (Some(stored), _) if !stored.is_void => 'Q',
            (_, Some(_)) => 'A',
            (_, None) => '.',
        };
        self.nodes.iter().map(letter).collect()
    }
}

#[test]
fn a_sample_is_complete_once_every_shard_has_reported() {
    let digests = DigestChecker::new(3, None);
    let request = digests.encode_request(PeerCall::KeyspaceDigests);
    let response = || digests.handle_request(&request, true).unwrap();
    let samples = |response: &[u8]| Some(decode_response(PeerCall::KeyspaceDigests, response)?.1);
    let mut sum = Digest::default();
    for part in 0..3 {
        assert_eq!(samples(&response()), Some(Vec::new()));
        digests.add_shard_digest(sample_at(5, "part"), 1);
        sum += digest("part");
        // A shard may report a later sample before another has reported this one.
        if part < 2 {
            digests.add_shard_digest(sample_at(9, "later"), 1);
        }
    }
    let response = response();
    assert_eq!(
        samples(&response),
        Some(vec![DigestSample {
            digest: sum,
            ..sample_at(5, "")
        }])
    );
    for len in 0..response.len() {
        assert!(samples(&response[..len]).is_none_or(|samples| samples.is_empty()));
    }
    assert_eq!(
        digests.handle_request(&[6, 9, 9, 9, 9, 9, 9, 9, 9, 9], true),
        None,
        "another digest version"
    );
}

#[test]
fn only_an_index_that_all_nodes_have_is_agreed() {
    let mut members = Members::new(3);
    assert_eq!(
        [members.state_after("aaa"), members.state_after("bb-")],
        ["...", "..."]
    );
    assert_eq!(members.nodes[2].view().agreed_index, Some(1));
}

#[test]
fn the_minority_is_quarantined_until_its_data_is_replaced() {
    for (values, state, odd) in [("aab", "AAQ", 2), ("baa", "QAA", 0)] {
        let mut members = Members::new(3);
        assert_eq!(members.state_after(values), state);
        let alarm = members.nodes[1].view().mismatch.unwrap();
        let expected = format!(
            "at index 1: {} on n{odd}, {} in the log; no difference on",
            digest("b"),
            digest("a")
        );
        assert!(alarm.starts_with(&expected), "{alarm}");
        assert_eq!(
            members.state_after("ccc"),
            state,
            "a clean sweep proves nothing about large values"
        );
        members.nodes[odd] = DigestChecker::new(1, None);
        assert_eq!(members.state_after("ddd"), "...");
    }
}

#[test]
fn learners_are_judged_but_do_not_count() {
    for (values, expected) in [("aab", "AAQ"), ("abb", "AAA"), ("aabbb", "AAQQQ")] {
        let mut members = Members {
            voters: 2,
            ..Members::new(values.len())
        };
        assert_eq!(members.state_after(values), expected);
    }
}

#[test]
fn a_quarantined_node_cannot_outvote_a_second_one() {
    let mut members = Members::new(3);
    assert_eq!(
        [members.state_after("aab"), members.state_after("aba")],
        ["AAQ", "AAQ"]
    );
}

#[test]
fn a_dispute_quarantines_nobody_and_ends_with_a_whole_clean_sweep() {
    let [first, second] = [0, 1 << 31].map(|start| ScanOrderRange::starting_at(start, 1));
    for values in ["ab", "abc", "ab-"] {
        let mut members = Members::new(values.len());
        assert_eq!(members.state_after(values), "A".repeat(values.len()));
        // The dispute outlasts a change of leader.
        members.nodes.swap(0, 1);
        for (slice, has_alarm) in [(second, true), (first, true), (second, false)] {
            members.sample(slice, "ccc");
            members.compare();
            assert!(
                members
                    .nodes
                    .iter()
                    .all(|node| node.view().mismatch.is_some() == has_alarm),
                "{values}"
            );
        }
    }
}

#[test]
fn a_late_report_decides_a_dispute() {
    let mut members = Members::new(3);
    assert_eq!(members.state_after("ab-"), "AAA");
    members.nodes[2].add_shard_digest(sample_at(1, "a"), 1);
    assert_eq!(members.state_after("---"), "AQA");
    members.nodes[1].clear_mark();
    assert_eq!(members.state_after("---"), "...");
}

#[test]
fn marks_are_void_if_most_voters_replay_the_log_differently() {
    let mut members = Members::new(3);
    let logged = encode_for_log(&[sample_at(1, "a")]);
    members
        .nodes
        .iter()
        .for_each(|node| node.add_logged_digests(&logged));
    assert_eq!(
        [members.state_after("abb"), members.state_after("ccc")],
        ["AAA", "AAA"]
    );
    members.nodes[1].clear_mark();
    assert_eq!(members.state_after("ddd"), "AAQ");
}

#[test]
fn a_lone_voter_does_not_quarantine_most_members() {
    for (values, expected) in [("abb", "AAA"), ("aab", "AAQ")] {
        let mut members = Members::new(3);
        members.voters = 1;
        assert_eq!(members.state_after(values), expected);
    }
}

#[test]
fn void_marks_stay_void_while_a_voter_is_down() {
    let mut members = Members::new(2);
    let logged = encode_for_log(&[sample_at(1, "a")]);
    members
        .nodes
        .iter()
        .for_each(|node| node.add_logged_digests(&logged));
    assert_eq!(members.state_after("bb"), "AA");
    members.nodes.pop();
    assert_eq!(members.state_after("c"), "A");
    members.nodes[0] = restarted(members.nodes[0].mark_to_store());
    assert_eq!(members.state_after("d"), "A");
}

#[test]
fn digests_from_before_a_recovery_mark_nobody() {
    let node = DigestChecker::new(1, None);
    node.add_logged_digests(&encode_for_log(
        &[1, 2, 3].map(|index| sample_at(index, "a")),
    ));
    let marked_index = |index| {
        node.add_shard_digest(sample_at(index, "b"), 1);
        node.mark_to_store().map(|stored| stored.mark.logged.index)
    };
    assert_eq!(marked_index(1), Some(1));
    node.forget_before(3);
    assert_eq!([marked_index(2), marked_index(3)], [None, Some(3)]);
}

#[test]
fn a_single_node_checks_its_replay_against_the_digests_that_it_logged() {
    let first_run = DigestChecker::new(1, None);
    first_run.add_shard_digest(sample_at(1, "a"), 1);
    let logged = first_run.confirm_alone();
    assert!(!logged.is_empty() && first_run.confirm_alone().is_empty());
    let replay = |stored: Option<StoredMark>, value: &str| {
        let node = restarted(stored);
        node.add_shard_digest(sample_at(1, value), 1);
        node.add_logged_digests(&logged);
        node.mark_to_store()
    };
    let mark = replay(None, "b");
    assert_eq!(mark.map(|stored| stored.mark.found), Some(digest("b")));
    assert_eq!([replay(mark, "b"), replay(mark, "a")], [mark, None]);
}

#[test]
fn a_difference_names_the_minority_or_else_every_member() {
    let listing = |keys: &[(&str, u64)]| {
        Vec::from_iter(keys.iter().map(|(key, checksum)| KeyDigest {
            db: 1,
            key: Vec::from(*key),
            checksum: *checksum,
        }))
    };
    let found = diff::find_differences(&[
        &listing(&[("same", 1), ("changed", 2), ("each", 4), ("extra", 7)]),
        &listing(&[("changed", 3), ("same", 1), ("each", 5), ("missing", 8)]),
        &listing(&[("same", 1), ("changed", 2), ("missing", 8)]),
    ]);
    let expected = [
        ("changed", vec![1]),
        ("each", vec![0, 1, 2]),
        ("extra", vec![0]),
        ("missing", vec![0]),
    ];
    assert_eq!(
        found,
        expected
            .map(|(key, members)| ((1, Vec::from(key)), members))
            .into()
    );
}

#[test]
fn empty_slices_do_not_grow_past_the_limit() {
    let (digests, mut widest) = (DigestChecker::new(1, None), 0);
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
    let digests = DigestChecker::new(1, None);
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
