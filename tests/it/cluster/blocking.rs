//! Clients that wait for keys, through any node of a cluster.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::client::Run;
use super::queues;
use crate::kit::{Cluster, Connection, SMALL, Value, bulk, eventually, field, integer, ok};

/// Waits until so many clients of a node wait.
fn await_blocked(cluster: &Cluster, node: usize, count: u64) {
    let mut control = cluster.connect(node);
    eventually(&format!("{count} wait on node {node}"), || {
        let info = control.ask("INFO clients").text();
        field(&info, "blocked_clients") == Some(&count.to_string())
    });
}

/// A client of a node that has sent this and waits, the `count`th there.
fn waiting(cluster: &Cluster, node: usize, request: &str, count: u64) -> Connection {
    let mut connection = cluster.connect(node);
    let sent = connection.send(format!("{request}\r\n").as_bytes());
    sent.expect("the node reads");
    await_blocked(cluster, node, count);
    connection
}

fn popped(key: &str, element: &str) -> Value {
    Value::Array(vec![bulk(key), bulk(element)])
}

#[test]
fn every_node_serves_its_waiters() {
    for cores in [1, 4] {
        let mut cluster = Cluster::together(3, cores, &[]);
        cluster.begin(3);
        for push_at in 0..3 {
            let mut waiters: Vec<Connection> = (0..3)
                .map(|node| waiting(&cluster, node, "BLPOP q other 0", 1))
                .collect();
            let mut pusher = cluster.connect(push_at);
            pusher.ask("RPUSH q 1 2 3 4");
            let mut seen: Vec<Value> = Vec::new();
            seen.extend(waiters.iter_mut().map(|one| one.reply().unwrap()));
            seen.sort_by_key(|reply| reply.elements()[1].text());
            assert_eq!(seen, ["1", "2", "3"].map(|one| popped("q", one)));
            assert_eq!(pusher.ask("LPOP q"), bulk("4"));
        }
        // Among the clients of one node nobody can tell it from Redis.
        for node in 0..3 {
            let mut movers: Vec<Connection> = (0..5)
                .map(|n| {
                    let request = format!("BLMOVE link:{n} link:{} LEFT LEFT 0", n + 1);
                    waiting(&cluster, node, &request, n + 1)
                })
                .collect();
            let mut pusher = cluster.connect(node);
            assert_eq!(pusher.ask("LPUSH link:0 x"), integer(1));
            assert_eq!(pusher.ask("LLEN link:5"), integer(node as i64 + 1));
            movers
                .iter_mut()
                .for_each(|one| assert_eq!(one.reply().unwrap(), bulk("x")));
        }
    }
}

/// What is lost was on its way to somebody who did not hear of it: on the node that dies, one each.
#[test]
fn workers_outlive_a_leader() {
    let mut cluster = Cluster::of_three(&[]);
    let run = Run::begin();
    let leader = cluster.leader();
    let (stay, die) = std::thread::scope(|scope| {
        let entrances: Vec<_> = (0..3).map(|node| cluster.entrance(node)).collect();
        let (mut stay, mut die) = (Vec::new(), Vec::new());
        for (node, entrance) in entrances.into_iter().enumerate() {
            let running = if node == leader { &mut die } else { &mut stay };
            let (run, pause) = (&run, Duration::from_millis(2));
            for number in 0..4 {
                let (entrance, number) = (entrance.clone(), (node * 8 + number) as u64);
                running.push(scope.spawn(move || match number % 4 {
                    0 => queues::push(entrance, number, pause, run),
                    _ => queues::pop(entrance, number, run),
                }));
            }
        }
        let is_busy = || run.done.load(Ordering::Relaxed) > 300;
        eventually("they work", is_busy);
        cluster.kill(leader);
        let before = run.done.load(Ordering::Relaxed);
        cluster.leader();
        eventually("they work on", || {
            run.done.load(Ordering::Relaxed) > before + 500
        });
        run.ending.store(true, Ordering::SeqCst);
        let join = |all: Vec<std::thread::ScopedJoinHandle<'_, queues::Work>>| -> Vec<_> {
            all.into_iter().map(|one| one.join().unwrap()).collect()
        };
        (join(stay), join(die))
    });
    let unheard = |of: &[queues::Work]| of.iter().map(|one| one.unheard).sum::<usize>();
    let (on_those_that_stay, on_the_dead) = (unheard(&stay), unheard(&die));
    let all: Vec<queues::Work> = stay.into_iter().chain(die).collect();
    let (lost, popped) = queues::count_lost(&all, &cluster);
    eprintln!("{popped} popped, {lost} lost, {on_the_dead} on their way to the dead");
    let unheard = on_the_dead + on_those_that_stay;
    assert!(lost <= unheard, "{lost} lost, {unheard} unheard");
    assert!(popped > 100, "{popped}");
}

/// A node that is given another's checkpoint sees what its waiters wait for, though nobody pushed here.
#[test]
fn a_checkpoint_serves_who_waits() {
    for cores in [1, 3] {
        let Some(mut cluster) = Cluster::apart(3, cores, &SMALL) else {
            return;
        };
        cluster.begin(3);
        let (leader, behind) = (cluster.leader(), cluster.follower());
        let mut waiter = waiting(&cluster, behind, "BLPOP none q 0", 1);
        let mut other = waiting(&cluster, behind, "BLPOP none 0", 2);
        cluster.network().isolate(behind);
        let mut pusher = cluster.connect(leader);
        assert_eq!(pusher.ask("RPUSH q x"), integer(1));
        let pushed = cluster.number(leader, "raft_last_index");
        let filler = "x".repeat(100_000);
        cluster.await_some("a log without its beginning", |cluster| {
            for n in 0..10 {
                cluster.ask(leader, &format!("SET filler:{n} {filler}"))?;
            }
            cluster.ask(leader, "RAFT SNAPSHOT")?;
            (cluster.number(leader, "raft_purged_index") > pushed).then_some(())
        });
        cluster.network().heal();
        assert_eq!(waiter.reply().unwrap(), popped("q", "x"));
        let replaced = "installed a checkpoint from another node";
        assert!(
            cluster.said(behind).contains(replaced),
            "it was not behind enough"
        );
        pusher.ask("RPUSH none y");
        assert_eq!(other.reply().unwrap(), popped("none", "y"));
    }
}

#[test]
fn a_follower_that_redirects_does_so_with_those_who_would_wait() {
    let cluster = Cluster::of_three(&["--follower-mode", "redirect"]);
    let mut connection = cluster.connect(cluster.follower());
    assert!(connection.ask("BLPOP q 0").is_error("MOVED "));
    assert!(connection.ask("BLMOVE q p LEFT LEFT 0").is_error("MOVED "));
}

/// What is popped for a waiter has the waiter's level.
#[test]
fn a_waiter_at_all_waits_for_every_voter() {
    let mut cluster = Cluster::of_three(&[]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    for node in [leader, follower] {
        for request in ["BLPOP q 0", "BLPOP none 0.01\r\nBLPOP none q 0"] {
            let mut waiter = cluster.connect(node);
            assert_eq!(waiter.ask("CLIENT DURABILITY all"), ok());
            waiter.send(format!("{request}\r\n").as_bytes()).unwrap();
            if request.contains("none") {
                assert_eq!(waiter.reply().unwrap(), Value::Nil);
            }
            await_blocked(&cluster, node, 1);
            let mut pusher = cluster.connect(node);
            assert_eq!(pusher.ask("RPUSH q x"), integer(1));
            assert_eq!(waiter.reply().unwrap(), popped("q", "x"));
            assert_eq!(waiter.ask("WAIT 2 10000"), integer(2));
        }
    }
    let mut waiter = cluster.connect(leader);
    assert_eq!(waiter.ask("CLIENT DURABILITY all"), ok());
    waiter.send(b"BLPOP q 0\r\n").unwrap();
    await_blocked(&cluster, leader, 1);
    cluster.kill(follower);
    cluster.await_some("a voter that is missed", |cluster| {
        let reply = cluster.ask(leader, "WITH DURABILITY all SET k v")?;
        reply.is_error("NOREPLICAS").then_some(())
    });
    let mut pusher = cluster.connect(leader);
    assert_eq!(pusher.ask("RPUSH q x"), integer(1));
    assert!(waiter.reply().unwrap().is_error("NOREPLICAS"));
    assert_eq!(pusher.ask("LPOP q"), bulk("x"));
}
