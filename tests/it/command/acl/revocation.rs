//! Once a change of the users is acknowledged, it holds on every node, whatever state that node is in.

use std::time::Duration;

use crate::failure::{MountedFs, is_root_or_skip};
use crate::groups::{await_groups, group_nodes};
use crate::kit::{
    Cluster, Connection, SMALL_LOG_ARGS, Value, bulk, command, eventually, integer, ok,
};

const USER: &str = "ACL SETUSER app on >secret ~* &* +@all";

/// Requests that need a quorum, as pipelines.
const QUORUM_REQUESTS: [&[&str]; 8] = [
    &["SET key spoilt"],
    &["GET key"],
    &["FLUSHALL"],
    &["MULTI", "DEL key", "EXEC"],
    &["BLPOP list 0"],
    &["EVAL return(redis.call('del',KEYS[1])) 1 key"],
    &["CONFIG SET maxmemory-policy allkeys-lru"],
    &["ACL SETUSER app +@all"],
];

fn log_in(cluster: &Cluster, node: usize) -> Connection {
    let mut connection = cluster.connect(node);
    assert_eq!(connection.run("AUTH app secret"), ok(), "node {node}");
    connection
}

fn send(connection: &mut Connection, lines: &[&str]) {
    for line in lines {
        let words = Vec::from_iter(line.split(' '));
        connection.send(&command(&words)).unwrap();
    }
}

fn create_user_and_keys(cluster: &Cluster) {
    let mut admin = cluster.connect(cluster.leader());
    for line in [USER, "SET key kept"] {
        assert_eq!(admin.run(line), ok());
    }
    assert_eq!(admin.run("RPUSH list job"), integer(1));
}

/// Checks that the last request of each pipeline was refused, and that none has had an effect.
fn expect_refusals(cluster: &Cluster, clients: &mut [Connection]) {
    for (client, lines) in clients.iter_mut().zip(QUORUM_REQUESTS) {
        let replies = Vec::from_iter(lines.iter().map(|_| client.reply().unwrap()));
        let is_refused = match replies.last().unwrap() {
            Value::Array(replies) => matches!(replies[..], [Value::Error(_)]),
            reply => matches!(reply, Value::Error(_)),
        };
        assert!(is_refused, "{lines:?}: {replies:?}");
    }
    let mut admin = cluster.connect(cluster.leader());
    assert_eq!(admin.run("GET key"), bulk("kept"));
    assert_eq!(admin.run("LLEN list"), integer(1));
    let policy = admin.run("CONFIG GET maxmemory-policy");
    assert_eq!(policy.elements()[1], bulk("noeviction"));
}

#[test]
fn a_change_holds_at_once_on_distant_nodes() {
    let Some(cluster) = Cluster::with_network(3, &[]) else {
        return;
    };
    let mut cluster = cluster.with_cores(&[4, 4, 1]);
    cluster.bootstrap(3);
    for node in 0..3 {
        let delay = Duration::from_millis(20);
        cluster.network().delay_packets_from(node, delay);
    }
    for (changer, node) in [(0, 1), (1, 2), (2, 0), (1, 0)] {
        let mut admin = cluster.connect(changer);
        assert_eq!(admin.run(USER), ok());
        let (mut client, mut subscriber) = (log_in(&cluster, node), log_in(&cluster, node));
        subscriber.run("SUBSCRIBE news");
        assert_eq!(admin.run("ACL SETUSER app -@write resetchannels"), ok());
        assert!(client.run("SET key spoilt").is_error("NOPERM"));
        assert_eq!(admin.run("PUBLISH news secret"), integer(0));
        assert_eq!(subscriber.read_to_end().unwrap(), b"");
        let deleted = admin.pipeline(&["MULTI", "ACL DELUSER app", "EXEC"]);
        assert_eq!(deleted.unwrap()[2], Value::Array(vec![integer(1)]));
        let login = cluster.connect(node).run("AUTH app secret");
        assert!(login.is_error("WRONGPASS"), "{login:?}");
    }
}

#[test]
fn a_change_holds_for_the_rest_of_its_pipeline() {
    let cluster = Cluster::start_three_nodes(&[]);
    create_user_and_keys(&cluster);
    let mut client = log_in(&cluster, cluster.follower());
    let (deny, allow) = ("ACL SETUSER app -set", "ACL SETUSER app +set");
    let replies = client.pipeline(&[deny, "SET key spoilt", allow, "SET key new GET"]);
    let replies = replies.unwrap();
    assert!(replies[1].is_error("NOPERM"), "{replies:?}");
    assert_eq!(replies[3], bulk("kept"));
}

#[test]
fn a_login_outlasts_a_concurrent_change_that_keeps_its_password() {
    let cluster = Cluster::start_three_nodes(&[]);
    create_user_and_keys(&cluster);
    let (mut admin, follower) = (cluster.connect(cluster.leader()), cluster.follower());
    for rule in ["-set", "+set"].repeat(10) {
        let mut client = cluster.connect(follower);
        send(&mut admin, &[&format!("ACL SETUSER app {rule}")]);
        // Some of these logins fall between the change's timestamp and its commit.
        for _ in 0..5 {
            assert_eq!(client.run("AUTH app secret"), ok());
        }
        assert_eq!(admin.reply().unwrap(), ok());
        assert_eq!(client.run("GET key"), bulk("kept"));
    }
}

#[test]
fn a_user_that_deletes_itself_gets_the_reply() {
    let cluster = Cluster::start_three_nodes(&[]);
    assert_eq!(cluster.connect(0).run(USER), ok());
    let mut client = log_in(&cluster, cluster.follower());
    assert_eq!(client.run("ACL DELUSER app"), integer(1));
    assert_eq!(client.read_to_end().unwrap(), b"");
}

#[test]
fn a_frozen_node_runs_nothing_by_its_old_users() {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[4, 1, 3]);
    cluster.bootstrap(3);
    create_user_and_keys(&cluster);
    for frozen in [Cluster::follower, Cluster::leader] {
        let (frozen, mut clients) = (frozen(&cluster), Vec::new());
        assert_eq!(cluster.connect(frozen).run(USER), ok());
        clients.resize_with(QUORUM_REQUESTS.len(), || log_in(&cluster, frozen));
        let mut stale_reader = log_in(&cluster, frozen);
        assert_eq!(stale_reader.run("CLIENT CONSISTENCY stale"), ok());
        let mut admin = cluster.connect((frozen + 1) % 3);
        cluster.pause(frozen);
        eventually("the change is acknowledged", || {
            admin.run("ACL SETUSER app -@all +multi +exec") == ok()
        });
        for (client, lines) in clients.iter_mut().zip(QUORUM_REQUESTS) {
            send(client, lines);
        }
        cluster.resume(frozen);
        expect_refusals(&cluster, &mut clients);
        assert!(stale_reader.run("GET key").is_error("NOPERM"));
    }
}

#[test]
fn a_node_that_is_cut_off_queues_nothing_for_its_return() {
    let Some(cluster) = Cluster::with_network(3, &["--no-quorum-timeout", "60000"]) else {
        return;
    };
    let mut cluster = cluster.with_cores(&[4, 3, 1]);
    cluster.bootstrap(3);
    create_user_and_keys(&cluster);
    let (leader, apart, mut clients) = (cluster.leader(), cluster.follower(), Vec::new());
    clients.resize_with(QUORUM_REQUESTS.len(), || log_in(&cluster, apart));
    let mut bystander = cluster.connect(apart);
    cluster.network().isolate(apart);
    let revoked = cluster
        .connect(leader)
        .run("ACL SETUSER app -@all +multi +exec");
    assert_eq!(revoked, ok());
    for (client, lines) in clients.iter_mut().zip(QUORUM_REQUESTS) {
        send(client, lines);
    }
    send(&mut bystander, &["INCR counter"]);
    let stale = cluster.try_run(apart, "WITH CONSISTENCY stale GET absent");
    assert_eq!(stale, Some(Value::Nil));
    cluster.network().heal();
    assert_eq!(bystander.reply().unwrap(), integer(1));
    expect_refusals(&cluster, &mut clients);
}

#[test]
fn a_node_that_cannot_apply_its_log_fetches_the_users() {
    if !is_root_or_skip("a_node_that_cannot_apply_its_log_fetches_the_users") {
        return;
    }
    let Some(disk) = MountedFs::tmpfs(48 * 1024) else {
        return;
    };
    let mut cluster = Cluster::on_loopback(3, &SMALL_LOG_ARGS[2..]).with_cores(&[4, 1, 1]);
    cluster.set_directory(0, &disk.data_dir());
    cluster.bootstrap(3);
    create_user_and_keys(&cluster);
    let (mut client, mut admin) = (log_in(&cluster, 0), cluster.connect(1));
    drop(std::fs::write(
        disk.mount_point().join("junk"),
        vec![1; 48 << 20],
    ));
    let value = "x".repeat(100_000);
    cluster.poll_until_some("the disk is full", |cluster| {
        cluster.try_run(1, &format!("SET filler {value}"));
        cluster.output(0).contains("No space left").then_some(())
    });
    eventually("the change is acknowledged", || {
        admin.run("ACL SETUSER app -flushall") == ok()
    });
    assert!(client.run("FLUSHALL").is_error("NOPERM"));
    assert_eq!(admin.run("ACL SETUSER newcomer on >secret ~* +get"), ok());
    assert_eq!(admin.run("ACL DELUSER app"), integer(1));
    assert_eq!(client.read_to_end().unwrap(), b"");
    let mut client = cluster.connect(0);
    assert!(client.run("AUTH app secret").is_error("WRONGPASS"));
    assert_eq!(client.run("AUTH newcomer secret"), ok());
    assert_eq!(client.run("GET key"), bulk("kept"));
}

#[test]
fn a_change_is_uncertain_until_every_group_has_confirmed_it() {
    let mut cluster = Cluster::on_loopback(4, &[]).with_cores(&[1, 4, 1, 4]);
    let peers = cluster.peers(4);
    for node in 0..4 {
        cluster.start(node, &["--cluster-peers", &peers, "--groups", "2"]);
    }
    await_groups(&cluster, 2);
    let (first, second) = (group_nodes(&cluster, 0), group_nodes(&cluster, 8192));
    let mut admin = cluster.connect(first[0]);
    assert_eq!(admin.run(USER), ok());
    let mut clients = Vec::from_iter(second.iter().map(|node| log_in(&cluster, *node)));
    assert_eq!(admin.run("ACL SETUSER app -get"), ok());
    for client in &mut clients {
        assert!(client.run("GET b").is_error("NOPERM"));
    }
    cluster.kill(second[0]);
    let reply = admin.run("ACL SETUSER app -set");
    assert!(
        reply.is_error("UNCERTAIN the users have changed, but group"),
        "{reply:?}"
    );
    // The survivor has no quorum, so it has asked the first group. The key `b` is in that group.
    assert!(clients[1].run("SET b 1").is_error("NOPERM"));
    assert_eq!(clients[1].run("INCR b"), integer(1));
}
