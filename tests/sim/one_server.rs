//! At the default settings, a simulated cluster gives the replies of one sequential server (`tests/model/`), also under
//! faults.
//!
//! A run is a series of short histories, each in its own database and with its own user and channel. A connection ends
//! after an uncertain reply. Both keep the search small, because an uncertain write may run at any later time.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::{join, join_all};

use quorate::base::limits::DATABASES;
use quorate::rt;
use quorate::rt::sim::storage::{Device, Health};
use quorate::rt::sim::{self, Bug, net};

use crate::cluster::{ClientSession, Cluster, Machine};
use crate::convergence::heal_and_converge;
use crate::durability;
use crate::model::workload::{CONNECTIONS, Mix, PASSWORD, Workload};
use crate::model::{self, Coverage, Event, History, Operation};
use crate::nemesis::{Fault, inject_faults, sleep_random_ms, update_link};
use crate::reply::Reply;
use crate::run::{Plan, on_new_thread};
use crate::seeds::{env_number, seed_count};

/// The number of pipelines that a connection sends in one history.
const PIPELINE_COUNT: usize = 20;

/// A planted bug must be detected within this many seeds.
const SEEDS_TO_DETECT_MAX: u64 = 40;

/// Keeps the other connections sending while connection 0 waits for a fault to end.
const PACE_US_MAX: u64 = 30_000;

/// Only a hang exceeds it.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);

/// They leave the cluster's time alone, and cause no error that hides whether a write has run.
const FAULTS: &[Fault] = &[
    Fault::Partition,
    Fault::SlowLink,
    Fault::ConnectionReset,
    Fault::Kill,
    Fault::Crash,
    Fault::Stop,
    Fault::Checkpoint,
    Fault::Transfer,
    Fault::Pause,
    Fault::Stall(Device::Log),
    Fault::Full(Device::Log),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Deployment {
    /// With several shards.
    OneNode,
    ThreeNodes,
    /// The leader reads without a round trip.
    Lease,
    /// The leader's entries reach one follower late.
    LaggingFollower,
    /// One follower's disk is full.
    ProxyingFollower,
    TwoGroups,
}

#[derive(Debug, Clone, Copy)]
struct Run {
    deployment: Deployment,
    /// One history is recorded for each.
    mixes: &'static [Mix],
    has_faults: bool,
    orders_pipelines: bool,
    bug: Option<Bug>,
}

struct Failure {
    /// The index of the history that contradicts the model. `None` if the cluster has failed another check.
    wrong_history: Option<usize>,
    reason: String,
}

impl From<String> for Failure {
    fn from(reason: String) -> Failure {
        Failure {
            wrong_history: None,
            reason,
        }
    }
}

impl Run {
    fn new(deployment: Deployment) -> Run {
        Run {
            deployment,
            mixes: &Mix::ALL,
            has_faults: false,
            orders_pipelines: true,
            bug: None,
        }
    }

    /// Records and checks the histories, and adds their events to `coverage`.
    fn check(self, seed: u64, coverage: &mut Coverage) -> Result<(), Failure> {
        let mut extended = coverage.clone();
        let simulate = move || {
            sim::run(seed, async move {
                Ok((self.simulate(seed, &mut extended).await, extended))
            })
        };
        let outcome;
        (outcome, *coverage) = on_new_thread(seed, simulate)?;
        outcome
    }

    async fn simulate(self, seed: u64, coverage: &mut Coverage) -> Result<(), Failure> {
        let cluster = self.start_cluster(seed).await?;
        let stop = Cell::new(!self.has_faults);
        let check_all = async {
            for (database, mix) in (0..DATABASES).zip(self.mixes) {
                let history = self.record(&cluster, database, *mix).await?;
                history.check(coverage).map_err(|reason| Failure {
                    wrong_history: Some(database),
                    reason,
                })?;
            }
            Ok::<(), Failure>(())
        };
        let nemesis = inject_faults(&cluster, FAULTS, &stop, |_| unreachable!("no scenario"));
        let (outcome, _) = join(check_all.inspect(|_| stop.set(true)), nemesis).await;
        outcome?;
        heal_and_converge(&cluster, &Cell::new(0)).await?;
        Ok(())
    }

    async fn start_cluster(self, seed: u64) -> Result<Rc<Cluster>, String> {
        sim::plant_bug(self.bug);
        if seed % 2 == 1 {
            net::set_distance(2000);
        }
        let mut setup = Plan::three_nodes(seed, &[]).setup;
        (setup.nodes, setup.groups) = match self.deployment {
            Deployment::OneNode => (1, 1),
            Deployment::TwoGroups if self.has_faults => (6, 2),
            Deployment::TwoGroups => (2, 2),
            _ => (3, 1),
        };
        setup.is_cluster_scope = true;
        setup.orders_pipelines = self.orders_pipelines;
        setup.uses_lease_reads = self.deployment == Deployment::Lease;
        setup.checks_acks_against_disks = self.bug.is_none();
        let cluster = Cluster::new(setup);
        if self.deployment == Deployment::OneNode {
            // The number of earlier starts selects two to four shards.
            cluster.machine(1).start_count.set(1 + seed % 3);
        }
        durability::install_checks(&cluster);
        cluster.machines.iter().for_each(|one| cluster.start(one));
        heal_and_converge(&cluster, &Cell::new(0)).await?;
        // Lets every node become a voter, and learn the leaders of the other groups.
        sleep_random_ms(2500, 3000).await;
        for machine in &cluster.machines {
            cluster.check_invariants(machine);
        }
        let leader = cluster.machines.iter().find(|one| one.is_leader());
        let leader = leader.ok_or("no leader")?.number;
        let follower = 1 + leader % 3;
        match self.deployment {
            Deployment::LaggingFollower => update_link(leader, follower, |link| {
                (link.delay_us_min, link.delay_us_max) = (5000, 30_000);
            }),
            Deployment::ProxyingFollower => Device::Log.set_health(follower, Health::Full),
            // Reads then often meet an entry that only some shards have applied.
            Deployment::OneNode => cluster.machine(1).disk.sync_us_max.set(1),
            _ => {}
        }
        Ok(cluster)
    }

    async fn record(self, cluster: &Cluster, database: usize, mix: Mix) -> Result<History, String> {
        let has_faults = self.has_faults || self.deployment == Deployment::ProxyingFollower;
        let mut workload = Workload {
            name: String::new(),
            has_faults,
            is_stateless: false,
            ttl_ms_max: match self.deployment {
                Deployment::OneNode => 1,
                _ => 4 << sim::below(4),
            },
        };
        // The last group has the key with which messages are published.
        let last_group = cluster.machines.iter().map(|one| one.group_id.get()).max();
        let is_in_last_group = |machine: &Machine| Some(machine.group_id.get()) == last_group;
        let subscriber = connect(cluster, is_in_last_group, || {
            // An uncertain attempt could still reset its user later.
            workload.name = format!("model{}", sim::random_u64());
            let subscribe = format!("SUBSCRIBE {}", workload.name);
            vec![
                "HELLO 3".into(),
                workload.create_user(),
                subscribe,
                "PING".into(),
            ]
        });
        let subscriber = subscriber.await?;
        let mut sessions = Vec::new();
        for number in 0..CONNECTIONS {
            let mut lines = vec![format!("SELECT {database}")];
            lines.extend((workload.user_of(number)).map(|user| format!("AUTH {user} {PASSWORD}")));
            sessions.push(connect(cluster, |_| true, || lines.clone()).await?);
        }
        let pace_us = Cell::new(30);
        let run =
            |(number, session)| self.run_connection(session, &workload, number, mix, &pace_us);
        let connections = join_all(sessions.iter().enumerate().map(run));
        let mut messages = Vec::new();
        let mut connections = std::pin::pin!(connections.fuse());
        // A node that is killed takes the messages with it that have not been collected.
        let connections = loop {
            futures::select_biased! {
                all = connections => break all,
                () = rt::sleep(Duration::from_millis(100)).fuse() => {
                    messages.extend(take_messages(&subscriber));
                }
            }
        };
        rt::sleep(Duration::from_millis(200)).await;
        messages.extend(take_messages(&subscriber));
        Ok(History {
            connections: connections.into_iter().collect::<Result<_, _>>()?,
            messages,
            may_lack_messages: has_faults,
            may_miscount_subscribers: has_faults,
            has_serial_permissions: !has_faults,
        })
    }

    /// `pace_us` is how long the last pipeline of connection 0 took, which always writes. Faster connections pause for the
    /// difference, or they would end before they had met many writes.
    async fn run_connection(
        self,
        session: &ClientSession,
        workload: &Workload,
        number: usize,
        mix: Mix,
        pace_us: &Cell<u64>,
    ) -> Result<Vec<Operation>, String> {
        let (mut generator, mut operations) = (workload.generator(number, sim::below), Vec::new());
        for count in 0..=PIPELINE_COUNT {
            let pipeline = match count {
                PIPELINE_COUNT => generator.last_pipeline(),
                _ => generator.pipeline(mix),
            };
            let (lines, sent) = (pipeline.concat(), Instant::now());
            let replies = exchange(session, &lines).await?;
            let answered = Operation::of_pipeline(pipeline, sent, replies);
            let is_uncertain = answered.iter().any(Operation::is_uncertain);
            operations.extend(answered);
            if is_uncertain {
                break;
            }
            let own_us = (sent.elapsed().as_micros() as u64).min(PACE_US_MAX);
            if number == 0 {
                pace_us.set(own_us);
            }
            let pause_us_max = match sim::below(8) {
                // Gives the faults time to strike.
                0 if self.has_faults => 300_000,
                _ => 2 * pace_us.get().saturating_sub(own_us),
            };
            rt::sleep(Duration::from_nanos(sim::below(1000 * pause_us_max))).await;
        }
        Ok(operations)
    }
}

fn take_messages(subscriber: &ClientSession) -> impl Iterator<Item = String> {
    let pushes = subscriber.take_pushes().into_iter();
    pushes.filter_map(|push| match push.elements() {
        [kind, _, message] if kind.text() == "message" => Some(message.text().into()),
        _ => None,
    })
}

/// Connects to a random wanted node, until all of `setup`'s lines succeed on one.
async fn connect(
    cluster: &Cluster,
    is_wanted: impl Fn(&Machine) -> bool,
    mut setup: impl FnMut() -> Vec<String>,
) -> Result<ClientSession, String> {
    let (started, mut replies) = (Instant::now(), Vec::new());
    while started.elapsed() < REPLY_TIMEOUT {
        let machine = cluster.random_machine();
        if is_wanted(machine)
            && let Some(session) = machine.connect()
        {
            replies = exchange(&session, &setup()).await?;
            if !(replies.iter()).any(|(reply, _)| matches!(reply, model::Reply::Error(_))) {
                return Ok(session);
            }
        }
        sleep_random_ms(1, 50).await;
    }
    Err(format!("no node accepts a client: {replies:?}"))
}

/// Sends a pipeline. Returns each reply with its time. `SUBSCRIBE` has none.
async fn exchange(
    session: &ClientSession,
    lines: &[String],
) -> Result<Vec<(model::Reply, Instant)>, String> {
    let quote = |line: &String| format!("\"{}\"", line.replace(' ', "\" \""));
    let mut pending = session.send(&Vec::from_iter(lines.iter().map(quote)));
    pending.truncate((lines.iter().filter(|line| !line.starts_with("SUBSCRIBE"))).count());
    let mut replies = Vec::new();
    for reply in pending {
        let reply = match session.receive(reply, REPLY_TIMEOUT).await {
            Ok(reply) => convert(reply),
            Err(reason) if session.is_open() => return Err(format!("{lines:?}: {reason}")),
            Err(reason) => model::Reply::Error(format!("UNCERTAIN {reason}")),
        };
        replies.push((reply, Instant::now()));
    }
    Ok(replies)
}

fn convert(reply: Reply) -> model::Reply {
    match reply {
        Reply::Nil => model::Reply::Nil,
        Reply::Int(number) => model::Reply::Int(number),
        Reply::Text(text) => model::Reply::Text(text),
        Reply::Error(text) => model::Reply::Error(text),
        Reply::Array(items) => model::Reply::Array(items.into_iter().map(convert).collect()),
    }
}

/// Runs `default_count` seeds from `QUORATE_SIM_SEED` on. If it is that many, their histories must not be trivial.
fn expect_seeds_pass(run: Run, default_count: u64) {
    let (first, count) = (env_number("QUORATE_SIM_SEED", 0), seed_count(default_count));
    let (mut coverage, mut failed) = (Coverage::default(), Vec::new());
    for seed in first..first + count {
        if let Err(Failure { reason, .. }) = run.check(seed, &mut coverage) {
            eprintln!("seed {seed} of {run:?}: {reason}");
            failed.push(seed);
        }
    }
    eprintln!("{:?}: {coverage:?}", run.deployment);
    assert_eq!(failed, [0; 0], "the seeds that have failed");
    let has_met_faults = coverage.has(Event::Uncertain) || !run.has_faults;
    let is_trivial = !coverage.is_complete() || !has_met_faults;
    assert!(!is_trivial || count < default_count, "{coverage:?}");
}

fn with_faults(deployment: Deployment) -> Run {
    Run {
        has_faults: true,
        ..Run::new(deployment)
    }
}

#[test]
fn a_node_with_several_shards() {
    expect_seeds_pass(Run::new(Deployment::OneNode), 4);
}

#[test]
fn a_leader_and_its_followers() {
    expect_seeds_pass(Run::new(Deployment::ThreeNodes), 4);
}

#[test]
fn a_leader_with_a_lease() {
    expect_seeds_pass(Run::new(Deployment::Lease), 2);
}

#[test]
fn a_follower_that_lags() {
    expect_seeds_pass(Run::new(Deployment::LaggingFollower), 2);
}

#[test]
fn a_user_changes_beside_a_follower_that_lags() {
    let run = Run {
        mixes: &[Mix::Users; 8],
        ..Run::new(Deployment::LaggingFollower)
    };
    let (seed, mut coverage) = (env_number("QUORATE_SIM_SEED", 0), Coverage::default());
    if let Err(Failure { reason, .. }) = run.check(seed, &mut coverage) {
        panic!("seed {seed}: {reason}");
    }
    assert!(coverage.has(Event::Permitted) && coverage.has(Event::Denied));
}

#[test]
fn a_follower_that_proxies() {
    expect_seeds_pass(Run::new(Deployment::ProxyingFollower), 2);
}

#[test]
fn two_groups() {
    expect_seeds_pass(Run::new(Deployment::TwoGroups), 2);
}

#[test]
fn one_group_under_faults() {
    expect_seeds_pass(with_faults(Deployment::ThreeNodes), 8);
}

#[test]
fn two_groups_under_faults() {
    expect_seeds_pass(with_faults(Deployment::TwoGroups), 2);
}

/// Runs seeds until the model rejects a history. That seed must pass at the defaults and without the bug.
fn expect_detected(broken: Run) {
    for seed in 0..SEEDS_TO_DETECT_MAX {
        let Err(failure) = broken.check(seed, &mut Coverage::default()) else {
            continue;
        };
        let Failure {
            wrong_history,
            reason,
        } = failure;
        let last = wrong_history.filter(|_| !reason.starts_with("the search is too large"));
        let last = last.unwrap_or_else(|| panic!("seed {seed}: {reason}"));
        eprintln!("{:?}: found by seed {seed}, history {last}", broken.bug);
        let mended = Run {
            mixes: &broken.mixes[..=last],
            orders_pipelines: true,
            bug: None,
            ..broken
        };
        if let Err(Failure { reason, .. }) = mended.check(seed, &mut Coverage::default()) {
            panic!("seed {seed} without the bug: {reason}");
        }
        return;
    }
    panic!("{broken:?}: not found by {SEEDS_TO_DETECT_MAX} seeds");
}

fn expect_bug_detected(bug: Bug, deployment: Deployment, mixes: &'static [Mix]) {
    expect_detected(Run {
        mixes,
        bug: Some(bug),
        ..Run::new(deployment)
    });
}

#[test]
fn the_model_detects_pipelined_reads_that_go_back() {
    expect_bug_detected(
        Bug::KeepOvertakingReads,
        Deployment::OneNode,
        &[Mix::Order; 16],
    );
}

#[test]
fn the_model_detects_an_expired_key_that_is_renewed() {
    expect_bug_detected(
        Bug::ReadIgnoresRenewals,
        Deployment::ThreeNodes,
        &[Mix::Expiry; 16],
    );
}

#[test]
fn the_model_detects_an_expiry_that_overtakes_a_write() {
    expect_bug_detected(
        Bug::ExpiryOvertakesWrite,
        Deployment::ThreeNodes,
        &[Mix::Expiry; 16],
    );
}

#[test]
fn the_model_detects_a_stopped_script_that_is_half_done() {
    expect_bug_detected(
        Bug::KeepStoppedScript,
        Deployment::OneNode,
        &[Mix::Everything; 2],
    );
}

#[test]
fn the_model_detects_messages_out_of_order() {
    expect_bug_detected(
        Bug::PublishOutsideLog,
        Deployment::ThreeNodes,
        &[Mix::Transactions; 2],
    );
}

#[test]
fn the_model_detects_a_watch_that_a_neighbour_aborts() {
    expect_bug_detected(
        Bug::WatchWholeSlot,
        Deployment::OneNode,
        &[Mix::Transactions; 4],
    );
}

#[test]
fn the_model_detects_a_revoked_permission_that_a_follower_still_grants() {
    expect_bug_detected(
        Bug::SkipUserSettlement,
        Deployment::LaggingFollower,
        &[Mix::Users; 4],
    );
}

#[test]
fn the_model_detects_a_script_that_gets_changed_permissions_early() {
    expect_bug_detected(
        Bug::SkipRevocationLock,
        Deployment::LaggingFollower,
        &[Mix::Users; 8],
    );
}

#[test]
fn the_model_detects_nodes_that_disagree_about_a_permission() {
    expect_bug_detected(
        Bug::ApplyUnsettledUsers,
        Deployment::LaggingFollower,
        &[Mix::Users; 8],
    );
}

#[test]
fn the_model_detects_a_flush_that_divides_a_write() {
    expect_bug_detected(
        Bug::FlushGroupsSeparately,
        Deployment::TwoGroups,
        &[Mix::Flushes; 2],
    );
}

#[test]
fn the_model_detects_a_read_over_groups_that_is_not_validated() {
    expect_bug_detected(
        Bug::SkipReadValidation,
        Deployment::TwoGroups,
        &[Mix::Flushes; 4],
    );
}

#[test]
fn the_model_detects_a_pipeline_that_loses_its_order_across_groups() {
    expect_detected(Run {
        mixes: &[Mix::Order; 2],
        orders_pipelines: false,
        ..Run::new(Deployment::TwoGroups)
    });
}
