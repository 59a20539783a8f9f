//! Of two clients that revoke each other at once, exactly one succeeds.

use std::net::Shutdown;
use std::time::{Duration, Instant};

use crate::groups::moves::two_groups;
use crate::kit::{Cluster, Connection, Value, bulk, eventually, integer, ok};

const NAMES: [&str; 2] = ["ann", "bob"];

/// `%` stands for the other user.
const REVOCATIONS: [&str; 6] = [
    "CLIENT KILL USER %",
    "ACL DELUSER %",
    "ACL SETUSER % -@all",
    "WITH DURABILITY high ACL SETUSER % -@all",
    "MULTI\r\nSET winner 1\r\nACL SETUSER % -@all\r\nEXEC",
    "MULTI\r\nCLIENT KILL USER %\r\nSET winner 1\r\nEXEC",
];

fn log_in(cluster: &Cluster, node: usize, name: &str, rules: &str) -> Connection {
    let mut client = cluster.connect(node);
    let create = format!("ACL SETUSER {name} reset on >secret {rules}");
    assert_eq!(client.run(&create), ok());
    assert_eq!(client.run(&format!("AUTH {name} secret")), ok());
    client
}

fn has_succeeded(client: &mut Connection, lines: &str) -> bool {
    lines
        .lines()
        .all(|_| !matches!(client.reply(), Err(_) | Ok(Value::Error(_))))
}

fn check_one_winner(cluster: &Cluster, nodes: [usize; 2]) {
    for round in 0..3 * REVOCATIONS.len() {
        // The first rounds pair each form with itself.
        let forms = [round, round + round / REVOCATIONS.len()].map(|at| at % REVOCATIONS.len());
        let rules = ["~* &* +@all", "~* +@all"][round % 2];
        let mut clients = [0, 1].map(|at| log_in(cluster, nodes[at], NAMES[at], rules));
        let lines = [0, 1].map(|at| REVOCATIONS[forms[at]].replace('%', NAMES[1 - at]));
        for at in [0, 1] {
            let request = format!("{}\r\n", lines[at]);
            // The other may already have won.
            clients[at].send(request.as_bytes()).ok();
        }
        let results = [0, 1].map(|at| has_succeeded(&mut clients[at], &lines[at]));
        assert_ne!(results[0], results[1], "{lines:?}");
        let mut operator = cluster.connect(nodes[0]);
        for at in [0, 1] {
            let get = clients[at].send(b"GET key\r\n").is_ok();
            let has_access = get && has_succeeded(&mut clients[at], "GET");
            assert_eq!(has_access, results[at], "{lines:?}");
        }
        let is_set = (0..2).any(|at| results[at] && lines[at].contains("winner"));
        assert_eq!(
            operator.run("DEL winner"),
            integer(is_set.into()),
            "{lines:?}"
        );
        operator.run("ACL DELUSER ann bob");
    }
}

#[test]
fn on_a_single_node() {
    let mut cluster = Cluster::on_loopback(1, &[]).with_cores(&[4]);
    cluster.start(0, &[]);
    check_one_winner(&cluster, [0, 0]);
}

#[test]
fn on_two_nodes_of_a_group() {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[3, 1, 2]);
    cluster.bootstrap(3);
    cluster.await_writable_voters(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    check_one_winner(&cluster, [leader, follower]);
    check_one_winner(&cluster, [follower, 3 - leader - follower]);
}

#[test]
fn in_two_groups() {
    let mut cluster = Cluster::on_loopback(4, &[]).with_cores(&[1, 2, 2, 3]);
    two_groups(&mut cluster);
    for (from, to) in [(0, 3), (3, 0)] {
        let (mut asker, mut other) = (cluster.connect(from), cluster.connect(to));
        let list = format!("CLIENT LIST ID {}", other.run("CLIENT ID").int());
        eventually("every node is known", || {
            !asker.run(&list).text().is_empty()
        });
    }
    check_one_winner(&cluster, [0, 3]);
}

#[test]
fn a_transaction_can_change_its_own_restricted_user() {
    let mut cluster = Cluster::on_loopback(1, &[]).with_cores(&[2]);
    cluster.start(0, &[]);
    let mut client = log_in(&cluster, 0, "ann", "~a* +@all");
    let started = Instant::now();
    for _ in 0..10 {
        for line in ["MULTI", "EVAL return(1) 0", "ACL SETUSER ann ~b*"] {
            client.run(line);
        }
        assert_eq!(client.run("EXEC"), Value::Array(vec![integer(1), ok()]));
    }
    // A transaction that waited for its own hold would take three seconds.
    assert!(started.elapsed() < Duration::from_secs(25));
}

#[test]
fn a_revocation_runs_although_its_sender_has_closed_its_side() {
    let cluster = Cluster::start_three_nodes(&[]);
    let mut victim = log_in(&cluster, cluster.leader(), "ann", "~a* +@all");
    let mut operator = cluster.connect(cluster.follower());
    operator
        .send(b"ACL SETUSER ann -get\r\nECHO done\r\n")
        .unwrap();
    operator.stream().shutdown(Shutdown::Write).unwrap();
    assert_eq!(operator.reply().unwrap(), ok());
    assert_eq!(operator.reply().unwrap(), bulk("done"));
    assert!(matches!(victim.run("GET a"), Value::Error(_)));
}

#[test]
fn clients_can_be_killed_without_a_quorum() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let (leader, node) = (cluster.leader(), cluster.follower());
    let (mut operator, mut victim) = (cluster.connect(node), cluster.connect(node));
    let id = victim.run("CLIENT ID").int();
    cluster.kill(leader);
    cluster.kill(3 - leader - node);
    assert_eq!(operator.run(&format!("CLIENT KILL ID {id}")), integer(1));
    assert!(victim.reply().is_err());
}

#[test]
fn a_revocation_runs_although_an_earlier_reply_resets_the_connection() {
    let cluster = Cluster::start_three_nodes(&[]);
    for revocation in REVOCATIONS.repeat(2) {
        let mut victim = log_in(&cluster, cluster.leader(), "ann", "~* +@all");
        let mut operator = cluster.connect(cluster.follower());
        let lines = format!("SELECT 0\r\n{}\r\n", revocation.replace('%', "ann"));
        operator.send(lines.as_bytes()).unwrap();
        drop(operator);
        eventually(revocation, || {
            victim.send(b"GET key\r\n").is_err() || !has_succeeded(&mut victim, "GET")
        });
    }
}

#[test]
fn local_kills_exclude_each_other_too() {
    let mut cluster = Cluster::on_loopback(1, &[]).with_cores(&[4]);
    cluster.start(0, &[]);
    for _ in 0..20 {
        let mut clients = [(); 2].map(|()| cluster.connect(0));
        let ids = [0, 1].map(|at| clients[at].run("CLIENT ID").int());
        for at in [0, 1] {
            let line = format!("CLIENT KILL ID {} LOCAL yes\r\n", ids[1 - at]);
            clients[at].send(line.as_bytes()).ok();
        }
        let results = [0, 1].map(|at| has_succeeded(&mut clients[at], "KILL"));
        assert_ne!(results[0], results[1]);
    }
}
