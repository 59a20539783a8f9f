//! Writes through distant followers, which commit on the leader's sync notice. Each rule for a notice is broken once.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Instant;

use futures::future::{join, try_join_all};
use quorate::rt::sim::{Bug, net};

use super::reads::{ROUND_TRIP_MS, STALE, make_all_distant, median_round_trips, set_delay};
use super::{Scenario, Stage, expect, expect_bug_detected};
use crate::cluster::{ClusterSetup, Machine};
use crate::nemesis::{cut_between, sleep_random_ms};
use crate::reply::Reply;

#[derive(Debug, Clone, Copy)]
pub(super) enum Test {
    /// Counts the round trips of a follower's writes at this durability, alone and beside other clients.
    RoundTrips(&'static str),
    /// Each write through a follower is read at once on every node, at this consistency.
    Visibility(&'static str),
    /// A checkpoint that the leader starts after a follower's reply contains the write.
    Save,
    /// The leader loses its quorum before it learns that a follower has acknowledged a write.
    NoQuorum,
    /// One follower's disk is slower than the leader's.
    SlowFollower,
    FiveVoters,
    /// The leader's zone has two voters, and the third is farther away.
    Zones,
    /// The writer is demoted and promoted, while the other follower is farther away.
    Promotion,
    /// The leader loses power under load, at durability `low`.
    PowerLoss,
}

impl Test {
    pub(super) fn configure(self, setup: &mut ClusterSetup) {
        setup.checks_acks_against_disks = true;
        match self {
            Test::RoundTrips(durability) => setup.durability = durability,
            Test::PowerLoss => setup.durability = "low",
            Test::FiveVoters => setup.nodes = 5,
            Test::Zones => setup.has_zones = true,
            Test::Visibility(_)
            | Test::Save
            | Test::NoQuorum
            | Test::SlowFollower
            | Test::Promotion => {}
        }
    }

    pub(super) async fn run(self, stage: &Stage) -> Result<(), String> {
        let (leader, writer) = (&stage.leader, &stage.followers[0]);
        make_all_distant(stage);
        sleep_random_ms(1000, 1100).await;
        write(stage, writer, 3).await?;
        match self {
            Test::RoundTrips(_) => count_round_trips(stage).await?,
            Test::Visibility(level) => read_after_each_write(stage, level).await?,
            Test::Save => {
                let last = writer
                    .running_node()
                    .and_then(|node| node.state().applied_index);
                stage.ask(leader, "SAVE").await?;
                if leader.local_checkpoint_index() < last {
                    return Err("the checkpoint lacks an acknowledged write".to_string());
                }
            }
            Test::NoQuorum => read_without_quorum(stage).await?,
            Test::SlowFollower => {
                writer.disk.sync_us_max.set(20_000);
                set_delay(leader, &stage.followers[1], ROUND_TRIP_MS);
                write(stage, writer, 10).await?;
            }
            Test::FiveVoters => {
                for other in &stage.followers[1..] {
                    set_delay(leader, other, ROUND_TRIP_MS);
                }
                write(stage, writer, 10).await?;
            }
            Test::Zones => write_within_one_zone(stage).await?,
            Test::Promotion => write_during_promotion(stage).await?,
            Test::PowerLoss => {
                stage.load(stage.followers.iter()).await;
                sleep_random_ms(500, 600).await;
                stage.cluster.crash(leader);
            }
        }
        stage.cluster.violation.take().map_or(Ok(()), Err)
    }
}

async fn write(stage: &Stage, writer: &Rc<Machine>, count: u64) -> Result<(), String> {
    for number in 0..count {
        stage.ask(writer, &format!("SET key {number}")).await?;
    }
    Ok(())
}

async fn count_round_trips(stage: &Stage) -> Result<(), String> {
    let (writer, started) = (&stage.followers[0], Instant::now());
    write(stage, writer, 5).await?;
    let consecutive = started.elapsed().as_secs_f64() * 1000.0 / (5 * ROUND_TRIP_MS) as f64;
    let requests = ["SET a 1", "SET b 1", "GET c"].repeat(3);
    let machines = stage.cluster.machines.iter().flat_map(|one| [one; 9]);
    let clients = machines.zip(requests.iter().cycle());
    let clients = clients.map(|(machine, request)| median_round_trips(stage, machine, request));
    let medians = try_join_all(clients).await?;
    match medians.iter().copied().fold(consecutive, f64::max) {
        ..=1.25 => Ok(()),
        _ => Err(format!(
            "round trips: {consecutive:.2} alone, {medians:.2?} together"
        )),
    }
}

async fn read_after_each_write(stage: &Stage, level: &str) -> Result<(), String> {
    // A follower's request for a read index then reaches the leader before the writer's acknowledgement does.
    set_delay(&stage.followers[1], &stage.leader, 1);
    set_delay(&stage.leader, &stage.followers[1], 2 * ROUND_TRIP_MS);
    for number in 0..12 {
        let reader = &stage.cluster.machines[number % 3];
        stage
            .ask(&stage.followers[0], &format!("SET key v{number}"))
            .await?;
        let request = format!("WITH CONSISTENCY {level} GET key");
        match stage.ask(reader, &request).await? {
            Reply::Text(value) if value == format!("v{number}") => {}
            _ => return Err(STALE.to_string()),
        }
    }
    Ok(())
}

async fn read_without_quorum(stage: &Stage) -> Result<(), String> {
    stage.ask(&stage.followers[0], "SET key new").await?;
    for follower in &stage.followers {
        cut_between(stage.leader.number, follower.number);
        net::reset_connections_between(stage.leader.number, follower.number);
        stage.cluster.kill(follower);
    }
    sleep_random_ms(1500, 1600).await;
    let request = "WITH CONSISTENCY leader GET key";
    match stage.ask(&stage.leader, request).await {
        Ok(Reply::Text(value)) if value != "new" => Err(STALE.to_string()),
        _ => Ok(()),
    }
}

async fn write_within_one_zone(stage: &Stage) -> Result<(), String> {
    let [first, second, remote] = [1, 2, 3].map(|number| stage.cluster.machine(number));
    if remote.is_leader() {
        let transfer = format!("RAFT TRANSFER {}", first.node_id());
        stage.ask(remote, &transfer).await?;
    }
    let (leader, writer) = if first.is_leader() {
        (first, second)
    } else {
        (second, first)
    };
    set_delay(leader, remote, 2 * ROUND_TRIP_MS);
    for _ in 0..10 {
        let before = leader.last_position();
        write(stage, writer, 1).await?;
        if remote.last_position() <= before {
            return Err("an acknowledged write is in one zone only".to_string());
        }
    }
    Ok(())
}

async fn write_during_promotion(stage: &Stage) -> Result<(), String> {
    let (leader, followers) = (&stage.leader, &stage.followers);
    stage.cluster.entry_tracker.has_demotions.set(true);
    set_delay(leader, &followers[1], 2 * ROUND_TRIP_MS);
    let is_done = Cell::new(false);
    let changes = async {
        for verb in ["DEMOTE", "PROMOTE"].repeat(3) {
            sleep_random_ms(0, 100).await;
            let request = format!("RAFT {verb} {}", followers[0].node_id());
            stage.ask(leader, &request).await?;
        }
        Ok(())
    };
    let changes = async {
        let changed = changes.await;
        is_done.set(true);
        changed
    };
    let writes = async {
        while !is_done.get() {
            write(stage, &followers[0], 1).await?;
        }
        Ok::<_, String>(())
    };
    let (changed, written) = join(changes, writes).await;
    changed.and(written)
}

fn expect_needed(rule_broken_by: Bug, test: Test, symptom: &str) {
    expect(Scenario::Notices(test), 1, |_| true);
    expect_bug_detected(rule_broken_by, Scenario::Notices(test), 1, symptom);
}

#[test]
fn a_write_through_a_follower_takes_one_round_trip() {
    expect(Scenario::Notices(Test::RoundTrips("low")), 1, |_| true);
    expect_needed(
        Bug::AppliedCallBlocksNext,
        Test::RoundTrips("high"),
        "round trips",
    );
}

#[test]
fn every_node_reads_a_write_that_a_follower_has_acknowledged() {
    for level in ["linearizable", "leader"] {
        expect_needed(
            Bug::ReadIndexIgnoresNotice,
            Test::Visibility(level),
            "stale read",
        );
    }
}

#[test]
fn a_leader_without_a_quorum_serves_no_value_older_than_its_notice() {
    expect_needed(Bug::ReadIndexIgnoresNotice, Test::NoQuorum, STALE);
}

#[test]
fn the_leader_saves_a_write_that_a_follower_has_acknowledged() {
    expect_needed(Bug::ReadIndexIgnoresNotice, Test::Save, "checkpoint lacks");
}

#[test]
fn a_follower_commits_only_what_it_has_written() {
    expect_needed(
        Bug::NoticeCommitsPendingAppend,
        Test::SlowFollower,
        "is only on disks",
    );
}

#[test]
fn a_notice_follows_the_leaders_sync_at_every_durability() {
    expect_needed(Bug::NoticeBeforeSync, Test::PowerLoss, "before syncing it");
}

#[test]
fn a_follower_of_five_waits_for_the_leaders_commit() {
    expect_needed(
        Bug::NoticeWithFiveVoters,
        Test::FiveVoters,
        "is only on disks",
    );
}

#[test]
fn a_follower_waits_for_the_leaders_commit_while_the_voters_change() {
    expect_needed(
        Bug::NoticeDuringMembershipChange,
        Test::Promotion,
        "is only on disks",
    );
}

#[test]
fn a_follower_in_the_leaders_zone_waits_for_the_other_zone() {
    expect_needed(Bug::NoticeWithinOneZone, Test::Zones, "one zone only");
}
