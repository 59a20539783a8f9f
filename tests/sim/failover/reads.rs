//! Linearizable reads: how many round trips they take, and that no lease or shortcut makes them stale.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::future::{join, join_all, try_join_all};
use quorate::rt::sim::storage::{Device, Health};
use quorate::rt::sim::{self, Bug, net};

use super::{Scenario, Stage, expect, expect_bug_detected};
use crate::cluster::{Machine, SLEW_PERMILLE};
use crate::nemesis::{cut_between, cut_link, sleep_random_ms, update_link};
use crate::reply::Reply;

pub(super) const STALE: &str = "a stale read";

/// The round trip between distant nodes.
pub(super) const ROUND_TRIP_MS: u64 = 60;

#[derive(Debug, Clone, Copy)]
pub(super) enum Test {
    /// On distant nodes, clients read beside other clients' reads and writes.
    RoundTrips,
    /// A follower's links to the other followers are slow for a while.
    SlowLinks,
    /// On distant nodes, a key is renewed just before it expires, while all nodes read it.
    RenewedExpiry,
    /// The leader is killed while it serves reads.
    Kill,
    /// The followers cannot connect to their distant leader, whose clock is slow, while theirs are fast.
    FalseAlarm,
    /// The only follower that has given a promise restarts with short timeouts.
    Restart,
    /// A distant leader transfers leadership, and does not hear of its successor.
    Transfer,
    /// The leader's shards lag behind a follower's.
    SlowApply,
    /// The leader and one follower are separated from the others.
    Minority,
    /// A follower's disk fills up while a read waits for its read index, and a later write is forwarded.
    FullDisk,
}

impl Test {
    pub(super) async fn run(self, stage: &Stage, has_lease: bool) -> Result<(), String> {
        let (leader, followers) = (&stage.leader, &stage.followers);
        match self {
            Test::RoundTrips => return count_round_trips(stage, has_lease).await,
            Test::SlowLinks => return read_over_slow_links(stage).await,
            Test::RenewedExpiry => return renew_before_expiry(stage).await,
            Test::SlowApply => return read_behind_follower(stage).await,
            Test::Kill => {
                stage.ask(leader, "GET key").await?;
                stage.load(followers.iter()).await;
                stage.cluster.kill(leader);
                return Ok(());
            }
            Test::FullDisk => return read_then_write_on_full_disk(stage).await,
            Test::Minority => return read_in_minority(stage).await,
            Test::FalseAlarm | Test::Restart | Test::Transfer => {}
        }
        sim::set_boot_clock_drift(leader.number, -SLEW_PERMILLE);
        for follower in followers {
            sim::set_boot_clock_drift(follower.number, SLEW_PERMILLE);
            // A promise then starts as early as the lease that rests on it.
            set_delay(leader, follower, 1);
            set_delay(follower, leader, 99);
        }
        stage.ask(leader, "SET key old").await?;
        stage.ask(leader, "GET key").await?;
        sleep_random_ms(2000, 2100).await;
        match self {
            Test::Transfer => {
                let transfer = stage.ask(leader, "RAFT TRANSFER");
                let takeover = async {
                    while !followers.iter().any(|one| one.is_leader()) {
                        sleep_random_ms(1, 2).await;
                    }
                    write_then_read(stage, &followers[0], leader).await
                };
                return join(transfer, takeover).await.1;
            }
            Test::Restart => {
                cut_between(leader.number, followers[1].number);
                sleep_random_ms(1000, 1100).await;
                stage.cluster.kill(&followers[0]);
                cut_between(leader.number, followers[0].number);
                let timeouts = " --cluster-heartbeat-ms 10 --cluster-election-ms 30";
                followers[0].option_overrides.replace(Some(timeouts.into()));
                stage.cluster.start(&followers[0]);
                let outcome = write_then_read(stage, &followers[1], leader).await;
                stage.cluster.kill(&followers[0]);
                followers[0].option_overrides.take();
                stage.cluster.start(&followers[0]);
                return outcome;
            }
            _ => {
                // The last promises arrive, and no newer ones are given.
                for follower in followers {
                    cut_link(leader.number, follower.number);
                }
                sleep_random_ms(101, 102).await;
                abandon(followers, &[leader]);
            }
        }
        write_then_read(stage, &followers[1], leader).await
    }

    fn with(self, voters: u64, has_lease: bool) -> Scenario {
        Scenario::Reads {
            test: self,
            voters,
            has_lease,
        }
    }
}

pub(super) fn set_delay(from: &Machine, to: &Machine, ms: u64) {
    update_link(from.number, to.number, |link| {
        (link.delay_us_min, link.delay_us_max) = (ms * 1000, ms * 1000)
    });
}

pub(super) fn make_all_distant(stage: &Stage) {
    for one in &stage.cluster.machines {
        for other in &stage.cluster.machines {
            set_delay(one, other, ROUND_TRIP_MS / 2);
        }
    }
}

/// Makes `followers` believe that the `abandoned` nodes have exited.
fn abandon(followers: &[Rc<Machine>], abandoned: &[&Rc<Machine>]) {
    for follower in followers {
        net::set_out_of_descriptors(follower.number, true);
        for other in abandoned {
            net::reset_connections_between(follower.number, other.number);
        }
    }
}

async fn write_then_read(
    stage: &Stage,
    writer: &Rc<Machine>,
    reader: &Rc<Machine>,
) -> Result<(), String> {
    stage.ask(writer, "SET key new").await?;
    match stage.ask(reader, "GET key").await {
        Ok(Reply::Text(value)) if value == "old" => Err(STALE.to_string()),
        _ => Ok(()),
    }
}

async fn read_in_minority(stage: &Stage) -> Result<(), String> {
    let (minority, majority) = (&stage.followers[0], &stage.followers[1..]);
    stage.ask(minority, "SET key old").await?;
    stage.ask(minority, "GET key").await?;
    sleep_random_ms(50, 100).await;
    abandon(majority, &[&stage.leader, minority]);
    write_then_read(stage, &majority[0], minority).await
}

async fn read_then_write_on_full_disk(stage: &Stage) -> Result<(), String> {
    let follower = &stage.followers[0];
    let session = follower.connect().ok_or("the node is down")?;
    Device::Log.set_health(follower.number, Health::Full);
    stage.ask(&stage.leader, "SET key 1").await?;
    // The follower starts to proxy before the read index arrives.
    set_delay(&stage.leader, follower, 200);
    stage.worker(follower).send_read_then_write(&session).await;
    Ok(())
}

/// The leader is slow to read a committed entry, which a follower has applied by then.
async fn read_behind_follower(stage: &Stage) -> Result<(), String> {
    let (leader, follower) = (&stage.leader, &stage.followers[0]);
    for _ in 0..20 {
        stage.ask(leader, "SET key old").await?;
        stage.ask(leader, "GET key").await?;
        sleep_random_ms(5, 10).await;
        leader.disk.read_delay.set(Duration::from_millis(5));
        write_then_read(stage, follower, leader).await?;
        leader.disk.read_delay.set(Duration::ZERO);
    }
    Ok(())
}

/// The median of a client's requests, in round trips.
pub(super) async fn median_round_trips(
    stage: &Stage,
    machine: &Rc<Machine>,
    request: &str,
) -> Result<f64, String> {
    let mut times = Vec::new();
    for _ in 0..21 {
        sleep_random_ms(0, ROUND_TRIP_MS).await;
        let started = Instant::now();
        stage.ask(machine, request).await?;
        times.push(started.elapsed().as_secs_f64() * 1000.0 / ROUND_TRIP_MS as f64);
    }
    times.sort_by(f64::total_cmp);
    Ok(times[times.len() / 2])
}

async fn count_round_trips(stage: &Stage, has_lease: bool) -> Result<(), String> {
    make_all_distant(stage);
    sleep_random_ms(2000, 2100).await;
    let leader_limit = if has_lease { 0.0 } else { 1.0 };
    for (machine, limit) in [(&stage.leader, leader_limit), (&stage.followers[0], 1.0)] {
        let requests = ["GET a", "GET b", "MGET a b c", "INCR d", "INCR e"].repeat(2);
        let clients = { requests.iter() }.map(|one| median_round_trips(stage, machine, one));
        let medians = try_join_all(clients).await?;
        for (request, median) in requests.iter().zip(medians) {
            if request.contains("GET") && median > limit + 0.25 {
                let node = machine.number;
                return Err(format!("{request} on node {node}: {median:.2} round trips"));
            }
        }
    }
    Ok(())
}

async fn read_over_slow_links(stage: &Stage) -> Result<(), String> {
    make_all_distant(stage);
    // The averages of each voter's round trip need many reads to adapt.
    let settled_median = async |machine| {
        for _ in 0..4 {
            median_round_trips(stage, machine, "GET key").await?;
        }
        median_round_trips(stage, machine, "GET key").await
    };
    settled_median(&stage.leader).await?;
    let reader = &stage.followers[0];
    for (round_trip_ms, limit) in [(2 * ROUND_TRIP_MS + 24, 2.2), (ROUND_TRIP_MS, 1.25)] {
        for other in &stage.followers[1..] {
            set_delay(reader, other, round_trip_ms / 2);
            set_delay(other, reader, round_trip_ms / 2);
        }
        let median = settled_median(reader).await?;
        if median > limit {
            return Err(format!("{median:.2} round trips, at {round_trip_ms} ms"));
        }
    }
    Ok(())
}

/// Once a read has found a key expired, no later request may find it.
async fn renew_before_expiry(stage: &Stage) -> Result<(), String> {
    make_all_distant(stage);
    let (leader, mut renewed_count) = (&stage.leader, 0);
    for key in 0..12 {
        let (has_expired, is_done) = (Cell::new(false), Cell::new(false));
        stage.ask(leader, &format!("SET k{key} v PX 300")).await?;
        let read = async |machine: &Rc<Machine>| {
            while !is_done.get() {
                let had_expired = has_expired.get();
                let request = match sim::below(2) {
                    0 => format!("EXISTS k{key}"),
                    _ => format!("EXISTS k{key} other"),
                };
                match stage.ask(machine, &request).await? {
                    Reply::Int(0) => has_expired.set(true),
                    _ if had_expired => return Err(format!("k{key} has come back")),
                    _ => {}
                }
                sleep_random_ms(1, 10).await;
            }
            Ok(())
        };
        let renew = async {
            sleep_random_ms(180, 260).await;
            let reply = stage.ask(leader, &format!("PEXPIRE k{key} 60000")).await;
            sleep_random_ms(150, 200).await;
            is_done.set(true);
            reply
        };
        let readers = stage.cluster.machines.iter().flat_map(|one| [one, one]);
        let (reads, reply) = join(join_all(readers.map(read)), renew).await;
        reads.into_iter().collect::<Result<(), String>>()?;
        if matches!(reply?, Reply::Int(1)) {
            renewed_count += 1;
            if has_expired.get() {
                return Err(format!("k{key} was renewed after it had expired"));
            }
        }
    }
    match renewed_count {
        0 => Err("no renewal came in time".to_string()),
        _ => Ok(()),
    }
}

const MODES: [(u64, bool); 4] = [(3, false), (3, true), (5, false), (5, true)];

#[test]
fn a_read_takes_one_round_trip_beside_other_clients_and_none_under_a_lease() {
    for (voters, has_lease) in MODES {
        expect(Test::RoundTrips.with(voters, has_lease), 1, |_| true);
    }
}

#[test]
fn a_follower_of_five_confirms_its_leader_the_faster_way() {
    expect(Test::SlowLinks.with(5, false), 1, |_| true);
}

#[test]
fn expiry_is_final_in_each_mode() {
    for (voters, has_lease) in MODES {
        expect(Test::RenewedExpiry.with(voters, has_lease), 1, |_| true);
    }
}

#[test]
fn a_lease_delays_a_failover_only_briefly() {
    expect(Test::Kill.with(3, true), 1, |seen| {
        seen.errors == 0 && seen.longest_wait_ms < 100
    });
}

fn expect_needed(rule_broken_by: Bug, scenario: Scenario) {
    expect(scenario, 1, |seen| seen.errors == 0);
    expect_bug_detected(rule_broken_by, scenario, 1, STALE);
}

#[test]
fn followers_that_wrongly_suspect_their_leader_keep_their_promise() {
    expect_needed(Bug::VoteDespitePromise, Test::FalseAlarm.with(3, true));
}

#[test]
fn a_lease_allows_for_slewing_clocks() {
    expect_needed(Bug::LeaseWithoutMargin, Test::FalseAlarm.with(3, true));
}

#[test]
fn a_promise_outlasts_a_restart() {
    expect_needed(Bug::RestartForgetsPromise, Test::Restart.with(3, true));
}

#[test]
fn a_leadership_transfer_ends_the_lease() {
    expect_needed(Bug::LeaseOutlivesTransfer, Test::Transfer.with(3, true));
}

#[test]
fn a_leased_read_sees_what_a_follower_has_acknowledged() {
    expect_needed(Bug::LeaseIgnoresExposedIndex, Test::SlowApply.with(3, true));
}

#[test]
fn a_follower_of_five_needs_another_voter_to_confirm_its_leader() {
    expect_needed(Bug::SkipVoterConfirmation, Test::Minority.with(5, false));
}

#[test]
fn a_read_is_not_proxied_past_a_later_write() {
    let scenario = Test::FullDisk.with(3, false);
    expect(scenario, 1, |_| true);
    expect_bug_detected(Bug::ProxyReadPastWrite, scenario, 1, "has overtaken");
}
