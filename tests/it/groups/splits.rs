//! `RAFT SPLIT`, which turns learners into a new Raft group that takes over a range of slots: under load, with crashes,
//! and the conditions under which it is rejected.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate::base::limits::PEER_PRECONNECT_MS;

use super::scope::GROUP_SCOPE;
use super::{
    HIGH_SLOT_TAG, LOW_SLOT_TAG, add_learners, await_groups, await_reply, dbsize, expect_replies,
    group_digest, split_command,
};
use crate::kit::{
    Cluster, NodeEndpoint, SMALL_LOG_ARGS, TEST_TIMEOUT, Value, command, eventually, format_reply,
    ok,
};

/// The number of lists, in different slots, that each writer appends to.
const LISTS_PER_WRITER: u64 = 6;

/// The numbers that a writer has tried to append, divided into acknowledged ones and ones with an unknown outcome, and
/// the error replies that it received.
#[derive(Default)]
struct AppendHistory {
    acknowledged: Vec<u64>,
    outcome_unknown: Vec<u64>,
    errors: Vec<String>,
}

#[derive(Default)]
pub struct WriteLoad {
    completed_pipelines: AtomicU64,
    should_stop: AtomicBool,
}

/// Stops the load when dropped, even if the test panics.
struct StopGuard<'l>(&'l WriteLoad);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.should_stop.store(true, Ordering::SeqCst);
    }
}

fn list_key(writer: usize, number: u64) -> String {
    format!("list:{writer}:{}", number % LISTS_PER_WRITER)
}

impl WriteLoad {
    /// Appends increasing numbers in pipelines. Each append is followed by a read that must see it.
    fn run_writer(&self, endpoint: &NodeEndpoint, writer: usize) -> AppendHistory {
        let (mut appended, mut connection, mut next) = (AppendHistory::default(), None, 0);
        while !self.should_stop.load(Ordering::SeqCst) {
            connection = connection.or_else(|| endpoint.open(TEST_TIMEOUT).ok());
            let Some(open) = &mut connection else {
                std::thread::sleep(Duration::from_millis(20));
                continue;
            };
            let numbers = next..next + 2 * LISTS_PER_WRITER;
            next = numbers.end;
            let lines = numbers.clone().flat_map(|number| {
                let key = list_key(writer, number);
                [format!("RPUSH {key} {number}"), format!("LINDEX {key} -1")]
            });
            let Ok(replies) = open.pipeline(&lines.collect::<Vec<_>>()) else {
                appended.outcome_unknown.extend(numbers);
                connection = None;
                continue;
            };
            for (number, pair) in numbers.zip(replies.chunks(2)) {
                match pair {
                    [Value::Int(_), read] => {
                        appended.acknowledged.push(number);
                        assert!(
                            read.is_error("") || read.text() == number.to_string(),
                            "{number}: {read:?}"
                        );
                    }
                    [error, _] if error.is_error("UNCERTAIN") => {
                        appended.outcome_unknown.push(number)
                    }
                    _ => {}
                }
                appended
                    .errors
                    .extend(pair.iter().filter(|one| one.is_error("")).map(format_reply));
            }
            self.completed_pipelines.fetch_add(1, Ordering::SeqCst);
            std::thread::sleep(Duration::from_millis(2));
        }
        appended
    }

    pub fn await_more_writes(&self) {
        let wanted = self.completed_pipelines.load(Ordering::SeqCst) + 20;
        eventually("more writes", || {
            self.completed_pipelines.load(Ordering::SeqCst) >= wanted
        });
    }
}

/// Runs `action` with a writer on every node, then reads back what each has appended. Returns the errors that the
/// writers saw.
pub fn run_under_write_load(
    cluster: &mut Cluster,
    action: impl FnOnce(&mut Cluster, &WriteLoad),
) -> Vec<String> {
    let load = &WriteLoad::default();
    let all: Vec<AppendHistory> = std::thread::scope(|scope| {
        let stop_guard = StopGuard(load);
        let endpoints = (0..cluster.node_count()).map(|node| (node, cluster.endpoint(node)));
        let writers: Vec<_> = endpoints
            .map(|(node, endpoint)| scope.spawn(move || load.run_writer(&endpoint, node)))
            .collect();
        load.await_more_writes();
        action(cluster, load);
        load.await_more_writes();
        drop(stop_guard);
        writers.into_iter().map(|one| one.join().unwrap()).collect()
    });
    for (writer, appended) in all.iter().enumerate() {
        let mut connection = cluster.connect((writer + 1) % cluster.node_count());
        let mut found = Vec::new();
        for number in 0..LISTS_PER_WRITER {
            let reply = connection.run(&format!("LRANGE {} 0 -1", list_key(writer, number)));
            let numbers: Vec<u64> = reply
                .elements()
                .iter()
                .map(|one| one.text().parse().unwrap())
                .collect();
            let certain = numbers
                .iter()
                .filter(|one| !appended.outcome_unknown.contains(one));
            assert!(certain.clone().is_sorted(), "writer {writer}: {numbers:?}");
            found.extend(numbers);
        }
        found.sort_unstable();
        assert!(
            found.windows(2).all(|pair| pair[0] != pair[1]),
            "writer {writer}: applied twice"
        );
        found.retain(|one| !appended.outcome_unknown.contains(one));
        assert_eq!(found, appended.acknowledged, "writer {writer}");
    }
    all.into_iter().flat_map(|one| one.errors).collect()
}

#[test]
fn non_cluster_clients_see_no_error_during_two_splits() {
    let mut cluster = Cluster::on_loopback(5, &[]).with_cores(&[4, 1, 2, 3, 1]);
    cluster.bootstrap(2);
    add_learners(&mut cluster, 2..5);
    cluster
        .connect(0)
        .run(&format!("RAFT REMOVEPEER {}", cluster.address(4)));
    cluster.kill(4);
    cluster.wipe(4);
    let errors = run_under_write_load(&mut cluster, |cluster, load| {
        assert_eq!(
            cluster.connect(3).run(&split_command(cluster, 2..4, "")),
            ok()
        );
        load.await_more_writes();
        cluster.start(4, &["--join", &cluster.address(2), "--join-as", "learner"]);
        cluster.poll_until_some("the learner has joined", |one| {
            (one.raft_field(4, "raft_has_quorum") == "1").then_some(())
        });
        assert_eq!(
            cluster
                .connect(2)
                .run(&split_command(cluster, 4..5, "FORCE")),
            ok()
        );
        await_groups(cluster, 3);
    });
    assert_eq!(errors, Vec::<String>::new());
    let sizes = [0, 2, 4].map(|node| dbsize(&cluster, node));
    assert_eq!(
        sizes.iter().sum::<i64>(),
        5 * LISTS_PER_WRITER as i64 + 1,
        "{sizes:?}"
    );
    assert!(sizes.iter().all(|size| *size > 0), "{sizes:?}");
}

#[test]
fn a_split_under_load_survives_node_kills() {
    let mut cluster = Cluster::on_loopback(6, &SMALL_LOG_ARGS).with_cores(&[1, 2, 1, 1, 1, 2]);
    cluster.bootstrap(3);
    add_learners(&mut cluster, 3..6);
    run_under_write_load(&mut cluster, |cluster, load| {
        let (line, leader) = (split_command(cluster, 3..6, "SLOT 8192"), cluster.leader());
        // Kill the leader and a learner as soon as the leader has applied the split.
        let mut admin = cluster.connect(leader);
        admin
            .send(&command(&line.split(' ').collect::<Vec<_>>()))
            .unwrap();
        let mut watching = cluster.connect(leader);
        let started = std::time::Instant::now();
        while !watching
            .run("INFO cluster")
            .text()
            .contains("cluster_groups:2")
        {
            assert!(started.elapsed() < TEST_TIMEOUT, "{:?}", admin.reply());
        }
        for victims in [vec![leader, 3], vec![4, 5], (0..6).collect()] {
            victims.iter().for_each(|node| cluster.kill(*node));
            victims.iter().for_each(|node| cluster.start(*node, &[]));
            load.await_more_writes();
        }
        await_groups(cluster, 2);
    });
    for node in 0..6 {
        let slots = if node < 3 { "0-8191" } else { "8192-16383" };
        assert_eq!(
            cluster.info_field(node, "cluster", "cluster_group_slots"),
            slots
        );
        assert_eq!(
            cluster.raft_field(node, "raft_voters").split(',').count(),
            3
        );
        assert_eq!(cluster.raft_field(node, "raft_learners"), "");
        assert_eq!(
            group_digest(&cluster, node),
            group_digest(&cluster, node / 3 * 3)
        );
    }
    assert_eq!(
        dbsize(&cluster, 0) + dbsize(&cluster, 3),
        6 * LISTS_PER_WRITER as i64 + 1
    );
}

#[test]
fn a_split_is_refused_with_its_reason_until_it_is_safe() {
    let mut cluster =
        Cluster::on_loopback(2, &[GROUP_SCOPE, &["--ordered-pipelines", "no"]].concat())
            .with_cores(&[2]);
    cluster.bootstrap(1);
    add_learners(&mut cluster, 1..2);
    let (mut first, mut learner) = (cluster.connect(0), cluster.connect(1));
    let (split, forced) = (
        split_command(&cluster, 1..2, ""),
        split_command(&cluster, 1..2, "SLOT 8192 FORCE"),
    );
    expect_replies(
        &mut first,
        &[
            ("RAFT SPLIT FORCE", "-ERR syntax error"),
            ("RAFT SPLIT 127.0.0.1:1", "-ERR 127.0.0.1:1 is not a member"),
            (
                &split_command(&cluster, 0..1, ""),
                &format!("-ERR {} is a voter", cluster.address(0)),
            ),
            (
                &format!("{split} {}", cluster.address(1)),
                "-ERR a node is named twice",
            ),
            (
                &format!("{split} SLOT 0"),
                "-ERR SLOT must be from 1 to 16383",
            ),
            (
                &format!("{split} SLOT 16384"),
                "-ERR Invalid or out of range slot",
            ),
            ("CONFIG SET eventual-databases 3", "OK"),
            (&forced, "-ERR a cluster with eventual databases"),
        ],
    );
    assert_eq!(
        first
            .call(&["CONFIG", "SET", "eventual-databases", ""])
            .unwrap(),
        ok()
    );

    expect_replies(
        &mut learner,
        &[
            ("MSET {b}1 1 {b}2 2", "OK"),
            ("MSET a 1 b 2", "OK"),
            ("MULTI", "OK"),
            ("GET a", "QUEUED"),
            ("GET b", "QUEUED"),
            ("EXEC", "[1 2]"),
        ],
    );
    learner
        .call(&["EVAL", "return redis.call('GET', 'b')", "1", "a"])
        .unwrap();
    let counted = ["calls", "commands"]
        .map(|name| cluster.info_field(1, "cluster", &format!("cluster_crossslot_{name}")));
    assert_eq!(counted, ["3", "script,exec,mset"]);
    let refusal = format_reply(&first.run(&split));
    assert!(
        refusal.contains("(script), and")
            && refusal.contains("(exec, mset) unless keyspace-scope is cluster: add FORCE")
            && refusal.contains("unless ordered-pipelines is yes"),
        "{refusal}"
    );

    cluster.pause(1);
    expect_replies(
        &mut first,
        &[(
            &forced,
            &format!("-TRYAGAIN {} does not answer", cluster.address(1)),
        )],
    );
    cluster.resume(1);

    // Set up state that spans the split: a watched key, blocked clients, and client-side cached reads.
    let [mut watching, mut low, mut high, mut caching] = [(); 4].map(|()| cluster.connect(0));
    expect_replies(&mut watching, &[("WATCH a", "OK")]);
    expect_replies(
        &mut caching,
        &[
            ("HELLO 3", "["),
            ("CLIENT TRACKING ON", "OK"),
            ("GET a", "1"),
        ],
    );
    low.send(&command(&["BLPOP", LOW_SLOT_TAG, "0"])).unwrap();
    high.send(&command(&["BLPOP", HIGH_SLOT_TAG, "0"])).unwrap();
    cluster.poll_until_some("two blocked clients", |one| {
        (one.info_field(0, "clients", "blocked_clients") == "2").then_some(())
    });
    assert_eq!(first.run(&forced), ok());
    let moved = format!("-MOVED 15495 {}", cluster.address(1));
    assert_eq!(format_reply(&high.reply().unwrap()), moved);
    assert_eq!(format_reply(&caching.reply().unwrap()), ">[invalidate nil]");
    eventually("the node replies with MOVED", || {
        caching.run("GET a").is_error("MOVED")
    });
    expect_replies(
        &mut watching,
        &[("MULTI", "OK"), ("INCR a", "QUEUED"), ("EXEC", "[:2]")],
    );
    expect_replies(
        &mut learner,
        &[
            ("KEYS ?", "[a]"),
            (&format!("RPUSH {LOW_SLOT_TAG} x"), ":1"),
        ],
    );
    assert_eq!(format_reply(&low.reply().unwrap()), "[{b} x]");
    expect_replies(
        &mut first,
        &[(
            &forced,
            &format!("-ERR {} belongs to group 8192", cluster.address(1)),
        )],
    );
}

#[test]
fn after_a_split_the_cluster_holds_more_data_than_the_maxmemory_of_one_node() {
    const VALUE_BYTES: usize = 32 << 10;
    let mut cluster = Cluster::on_loopback(2, &["--maxmemory", "48mb"]);
    cluster.bootstrap(1);
    add_learners(&mut cluster, 1..2);
    let mut connection = cluster.connect(0);
    let value = |key: usize| format!("{key:>VALUE_BYTES$}");
    let mut keys = 0;
    let mut fill = |connection: &mut crate::kit::Connection, max_keys: usize| {
        while keys < max_keys {
            match connection
                .call(&["SET", &format!("key:{keys}"), &value(keys)])
                .unwrap()
            {
                error if error.is_error("OOM") => break,
                reply => assert_eq!(reply, ok()),
            }
            keys += 1;
        }
        keys
    };
    let single_group_keys = fill(&mut connection, usize::MAX);
    eventually("the log to recommend a split", || {
        cluster.output(0).contains("RAFT SPLIT")
    });
    assert_eq!(connection.run(&split_command(&cluster, 1..2, "")), ok());
    await_groups(&cluster, 2);
    let halves = [0, 1].map(|node| dbsize(&cluster, node));
    assert!(halves[0].abs_diff(halves[1]) <= 4, "{halves:?}");
    let wanted = (48 << 20) / VALUE_BYTES + 1;
    assert!(single_group_keys < wanted);
    eventually("the remaining keys fit in memory", || {
        fill(&mut connection, wanted) == wanted
    });
    // A group at `maxmemory` also rejects forwarded writes. Writes for the other group still succeed.
    for index in 0.. {
        let reply = connection.call(&["SET", &format!("{HIGH_SLOT_TAG}{index}"), &value(index)]);
        if reply.unwrap().is_error("OOM") {
            break;
        }
    }
    // That OOM may have been a transient peak. So lower the limit until the group's values alone exceed it.
    let mut other = cluster.connect(1);
    expect_replies(&mut other, &[("CONFIG SET maxmemory 20mb", "OK")]);
    eventually("the upper group rejects writes with OOM", || {
        connection.run("SET a 1 XX").is_error("OOM")
    });
    expect_replies(
        &mut connection,
        &[
            ("MULTI", "OK"),
            ("SET a 1", "QUEUED"),
            ("EXEC", "-EXECABORT"),
            ("DEL a", ":0"),
        ],
    );
    expect_replies(
        &mut other,
        &[("SET b 1", "OK"), ("CONFIG SET maxmemory 64mb", "OK")],
    );
    // The keys that each group dropped after the split must stay dropped after a restart from an incremental
    // checkpoint.
    let sizes = [0, 1].map(|node| dbsize(&cluster, node));
    for node in 0..2 {
        assert_eq!(cluster.try_run(node, "SAVE"), Some(ok()));
        cluster.kill(node);
        cluster.start(node, &[]);
    }
    await_groups(&cluster, 2);
    assert_eq!([0, 1].map(|node| dbsize(&cluster, node)), sizes);
    let mut connection = cluster.connect(1);
    for key in 0..wanted {
        assert!(
            connection.run(&format!("GET key:{key}")).text() == value(key),
            "{key}"
        );
    }
}

/// A node that has just been a voter still has connections to the other voters.
#[test]
fn a_stalled_leader_does_not_disturb_the_group_that_it_has_left() {
    let mut cluster = Cluster::on_loopback(3, &[]);
    cluster.bootstrap(3);
    std::thread::sleep(Duration::from_millis(2 * PEER_PRECONNECT_MS));
    let staying = cluster.leader();
    let leaving = [1, 2].map(|offset| (staying + offset) % 3);
    let addresses = leaving.map(|node| cluster.address(node));
    for address in &addresses {
        await_reply(&cluster, staying, &format!("RAFT DEMOTE {address}"), "OK");
    }
    await_reply(
        &cluster,
        staying,
        &format!("RAFT SPLIT {} SLOT 8192 FORCE", addresses.join(" ")),
        "OK",
    );
    await_groups(&cluster, 2);
    let term = cluster.raft_number(staying, "raft_term");
    let leader = cluster.poll_until_some("the new group has a leader", |cluster| {
        let is_leader = |node: &usize| cluster.raft_field(*node, "raft_role") == "leader";
        leaving.into_iter().find(is_leader)
    });
    // The leader needs a moment to connect its heartbeat thread.
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(cluster.connect(leader).run("DEBUG SLEEP 1"), ok());
    assert_eq!(cluster.connect(staying).run("SET {b}key 1"), ok());
    assert_eq!(cluster.raft_number(staying, "raft_term"), term);
}
