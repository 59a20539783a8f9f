//! Blocking commands through any node of a cluster. A *waiter* is a client that is blocked on a key.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::client::WorkloadRun;
use super::queues;
use crate::kit::{
    Cluster, Connection, SMALL_LOG_ARGS, Value, bulk, eventually, field, integer, ok,
};

/// Waits until `count` clients of a node are blocked.
fn await_blocked(cluster: &Cluster, node: usize, count: u64) {
    let mut control = cluster.connect(node);
    eventually(&format!("{count} blocked clients on node {node}"), || {
        let info = control.run("INFO clients").text();
        field(&info, "blocked_clients") == Some(&count.to_string())
    });
}

/// Sends `request` on a new connection, and waits until `count` clients of the node are blocked.
fn start_blocked_client(cluster: &Cluster, node: usize, request: &str, count: u64) -> Connection {
    let mut connection = cluster.connect(node);
    let sent = connection.send(format!("{request}\r\n").as_bytes());
    sent.expect("the request is sent");
    await_blocked(cluster, node, count);
    connection
}

fn pop_reply(key: &str, element: &str) -> Value {
    Value::Array(vec![bulk(key), bulk(element)])
}

#[test]
fn a_push_through_any_node_unblocks_waiters_on_every_node() {
    for cores in [1, 4] {
        let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[cores]);
        cluster.bootstrap(3);
        for push_at in 0..3 {
            let mut waiters: Vec<Connection> = (0..3)
                .map(|node| start_blocked_client(&cluster, node, "BLPOP q other 0", 1))
                .collect();
            let mut pusher = cluster.connect(push_at);
            pusher.run("RPUSH q 1 2 3 4");
            let mut seen: Vec<Value> = Vec::new();
            seen.extend(waiters.iter_mut().map(|one| one.reply().unwrap()));
            seen.sort_by_key(|reply| reply.elements()[1].text());
            assert_eq!(seen, ["1", "2", "3"].map(|one| pop_reply("q", one)));
            assert_eq!(pusher.run("LPOP q"), bulk("4"));
        }
        // Among the clients of one node, a chain of `BLMOVE`s behaves exactly as in Redis.
        for node in 0..3 {
            let mut movers: Vec<Connection> = (0..5)
                .map(|n| {
                    let request = format!("BLMOVE link:{n} link:{} LEFT LEFT 0", n + 1);
                    start_blocked_client(&cluster, node, &request, n + 1)
                })
                .collect();
            let mut pusher = cluster.connect(node);
            assert_eq!(pusher.run("LPUSH link:0 x"), integer(1));
            assert_eq!(pusher.run("LLEN link:5"), integer(node as i64 + 1));
            movers
                .iter_mut()
                .for_each(|one| assert_eq!(one.reply().unwrap(), bulk("x")));
        }
    }
}

/// A job may be lost only if the reply to its pop is lost: at most one for each worker on the killed node.
#[test]
fn a_leader_crash_loses_only_jobs_with_a_pop_in_flight() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let run = WorkloadRun::start();
    let leader = cluster.leader();
    let (on_followers, on_leader) = std::thread::scope(|scope| {
        let endpoints: Vec<_> = (0..3).map(|node| cluster.endpoint(node)).collect();
        let (mut on_followers, mut on_leader) = (Vec::new(), Vec::new());
        for (node, endpoint) in endpoints.into_iter().enumerate() {
            let running = if node == leader {
                &mut on_leader
            } else {
                &mut on_followers
            };
            let (run, pause) = (&run, Duration::from_millis(2));
            for number in 0..4 {
                let (endpoint, number) = (endpoint.clone(), (node * 8 + number) as u64);
                running.push(scope.spawn(move || match number % 4 {
                    0 => queues::run_producer(endpoint, number, pause, run),
                    _ => queues::run_consumer(endpoint, number, run),
                }));
            }
        }
        let is_busy = || run.done.load(Ordering::Relaxed) > 300;
        eventually("the workload to make progress", is_busy);
        cluster.kill(leader);
        let before = run.done.load(Ordering::Relaxed);
        cluster.leader();
        eventually("the workload to resume after the crash", || {
            run.done.load(Ordering::Relaxed) > before + 500
        });
        run.stopping.store(true, Ordering::SeqCst);
        let join = |all: Vec<std::thread::ScopedJoinHandle<'_, queues::QueueHistory>>| -> Vec<_> {
            all.into_iter().map(|one| one.join().unwrap()).collect()
        };
        (join(on_followers), join(on_leader))
    });
    let in_doubt =
        |logs: &[queues::QueueHistory]| logs.iter().map(|one| one.pops_in_doubt).sum::<usize>();
    let (follower_in_doubt, leader_in_doubt) = (in_doubt(&on_followers), in_doubt(&on_leader));
    let all: Vec<queues::QueueHistory> = on_followers.into_iter().chain(on_leader).collect();
    let (lost, popped) = queues::count_lost(&all, &cluster);
    eprintln!("{popped} popped, {lost} lost, {leader_in_doubt} pops in doubt on the killed leader");
    let in_doubt = leader_in_doubt + follower_in_doubt;
    assert!(lost <= in_doubt, "{lost} lost, {in_doubt} pops in doubt");
    assert!(popped > 100, "{popped}");
}

/// A node that installs a checkpoint rechecks its waiters' keys, because the checkpoint may contain pushes that the
/// node never applied from the log.
#[test]
fn installing_a_checkpoint_unblocks_waiters() {
    for cores in [1, 3] {
        let Some(mut cluster) =
            Cluster::with_network(3, &SMALL_LOG_ARGS).map(|cluster| cluster.with_cores(&[cores]))
        else {
            return;
        };
        cluster.bootstrap(3);
        let (leader, lagging) = (cluster.leader(), cluster.follower());
        let mut waiter = start_blocked_client(&cluster, lagging, "BLPOP none q 0", 1);
        let mut other = start_blocked_client(&cluster, lagging, "BLPOP none 0", 2);
        cluster.network().isolate(lagging);
        let mut pusher = cluster.connect(leader);
        assert_eq!(pusher.run("RPUSH q x"), integer(1));
        let pushed = cluster.raft_number(leader, "raft_last_index");
        let filler = "x".repeat(100_000);
        cluster.poll_until_some("the log to be purged", |cluster| {
            for n in 0..10 {
                cluster.try_run(leader, &format!("SET filler:{n} {filler}"))?;
            }
            cluster.try_run(leader, "RAFT SNAPSHOT")?;
            (cluster.raft_number(leader, "raft_purged_index") > pushed).then_some(())
        });
        cluster.network().heal();
        assert_eq!(waiter.reply().unwrap(), pop_reply("q", "x"));
        let replaced = "installed a checkpoint from another node";
        assert!(
            cluster.output(lagging).contains(replaced),
            "the node did not lag enough to need a checkpoint"
        );
        pusher.run("RPUSH none y");
        assert_eq!(other.reply().unwrap(), pop_reply("none", "y"));
    }
}

#[test]
fn a_follower_in_redirect_mode_replies_moved_to_blocking_commands() {
    let cluster = Cluster::start_three_nodes(&["--follower-mode", "redirect"]);
    let mut connection = cluster.connect(cluster.follower());
    assert!(connection.run("BLPOP q 0").is_error("MOVED "));
    assert!(connection.run("BLMOVE q p LEFT LEFT 0").is_error("MOVED "));
}

/// The pop that serves a waiter is written to the Raft log at the waiter's durability level, not the pusher's.
#[test]
fn a_waiter_with_durability_all_waits_for_every_voter() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    for node in [leader, follower] {
        for request in ["BLPOP q 0", "BLPOP none 0.01\r\nBLPOP none q 0"] {
            let mut waiter = cluster.connect(node);
            assert_eq!(waiter.run("CLIENT DURABILITY all"), ok());
            waiter.send(format!("{request}\r\n").as_bytes()).unwrap();
            if request.contains("none") {
                assert_eq!(waiter.reply().unwrap(), Value::Nil);
            }
            await_blocked(&cluster, node, 1);
            let mut pusher = cluster.connect(node);
            assert_eq!(pusher.run("RPUSH q x"), integer(1));
            assert_eq!(waiter.reply().unwrap(), pop_reply("q", "x"));
            assert_eq!(waiter.run("WAIT 2 10000"), integer(2));
        }
    }
    let mut waiter = cluster.connect(leader);
    assert_eq!(waiter.run("CLIENT DURABILITY all"), ok());
    waiter.send(b"BLPOP q 0\r\n").unwrap();
    await_blocked(&cluster, leader, 1);
    cluster.kill(follower);
    cluster.poll_until_some("the leader to detect the dead voter", |cluster| {
        let reply = cluster.try_run(leader, "WITH DURABILITY all SET k v")?;
        reply.is_error("NOREPLICAS").then_some(())
    });
    let mut pusher = cluster.connect(leader);
    assert_eq!(pusher.run("RPUSH q x"), integer(1));
    assert!(waiter.reply().unwrap().is_error("NOREPLICAS"));
    assert_eq!(pusher.run("LPOP q"), bulk("x"));
}
