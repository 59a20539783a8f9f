//! Pops and blocked clients during outages, `pop-redelivery`, and `no-quorum-error`.

use std::net::Shutdown;
use std::time::Duration;

use crate::kit::{
    Cluster, Connection, SMALL_LOG_ARGS, Value, bulk, eventually, field, format_reply, integer, ok,
};

/// One pop of each kind, on the keys that [`fill`] creates. No two take from the same end of a list. The blocking one is
/// last, because it ends a batch.
const POPS: [&str; 8] = [
    "LPOP list 2",
    "RPOP list",
    "LMPOP 2 none long RIGHT COUNT 2",
    "LMPOP 2 none short LEFT COUNT 5",
    "ZPOPMIN set",
    "ZPOPMAX set 2",
    "ZMPOP 2 none set MIN",
    "BLPOP none job 0",
];

const FILLED: &str = "[a b c d e f g h] [1 2 3] [x y] [low -inf m 0.1 n 2 o 3 high 1e+100]";

fn fill(cluster: &Cluster, node: usize) {
    let mut connection = cluster.connect(node);
    assert_eq!(connection.run("RPUSH list a b c d e f g h"), integer(8));
    assert_eq!(connection.run("RPUSH long 1 2 3"), integer(3));
    assert_eq!(connection.run("RPUSH short x y"), integer(2));
    assert_eq!(
        connection.run("ZADD set -inf low 0.1 m 2 n 3 o 1e100 high"),
        integer(5)
    );
    assert_eq!(connection.run("RPUSH job only"), integer(1));
}

fn contents(cluster: &Cluster, node: usize) -> String {
    let lines = [
        "LRANGE list 0 -1",
        "LRANGE long 0 -1",
        "LRANGE short 0 -1",
        "ZRANGE set 0 -1 WITHSCORES",
    ];
    let replies = lines.map(|line| {
        cluster
            .try_run(node, line)
            .as_ref()
            .map(format_reply)
            .unwrap_or_default()
    });
    replies.join(" ").replace('"', "")
}

/// How often a node has run a command since it started.
fn calls(cluster: &Cluster, node: usize, command: &str) -> u64 {
    let stats = cluster.info_field(node, "commandstats", &format!("cmdstat_{command}"));
    let calls = stats.split(['=', ',']).nth(1);
    calls.map_or(0, |calls| calls.parse().unwrap())
}

fn send(cluster: &Cluster, node: usize, lines: &[&str]) -> Connection {
    let mut connection = cluster.connect(node);
    connection
        .send((lines.join("\r\n") + "\r\n").as_bytes())
        .unwrap();
    connection
}

/// Has the leader log `lines` without a quorum. Returns their connection, the leader and the killed followers. If only
/// one of those restarts, the entry must commit.
fn log_without_quorum(cluster: &mut Cluster, lines: &[&str]) -> (Connection, usize, [usize; 2]) {
    let leader = cluster.leader();
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    let mut connection = cluster.connect(leader);
    // The leader logs requests for digests until a sweep has seen no write. Such an entry would hold up the next.
    let index = cluster.poll_until_some("an idle log", |cluster| {
        let index = cluster.raft_number(leader, "raft_committed_index");
        std::thread::sleep(Duration::from_millis(1500));
        (cluster.raft_number(leader, "raft_last_index") == index).then_some(index)
    });
    followers.into_iter().for_each(|node| cluster.pause(node));
    connection
        .send((lines.join("\r\n") + "\r\n").as_bytes())
        .unwrap();
    eventually("the entry to be logged", || {
        cluster.raft_number(leader, "raft_last_index") > index
    });
    followers.into_iter().for_each(|node| cluster.kill(node));
    (connection, leader, followers)
}

fn start_cluster(cores: usize, args: &[&str]) -> Cluster {
    let mut cluster = Cluster::on_loopback(3, args).with_cores(&[cores]);
    cluster.bootstrap(3);
    cluster
}

fn check_outage(cores: usize) {
    let mut cluster = start_cluster(cores, &["--no-quorum-error", "loading"]);
    fill(&cluster, 0);
    let script = "EVAL return(redis.error_reply('CLUSTERDOWN\\32mine')) 0";
    assert!(cluster.connect(0).run(script).is_error("CLUSTERDOWN mine"));
    assert_eq!(cluster.connect(0).run("XADD s 1-0 field old"), bulk("1-0"));
    let (mut popper, leader, followers) = log_without_quorum(&mut cluster, &POPS);
    cluster.poll_until_some("the leader to miss its quorum", |cluster| {
        let info = cluster.try_run(leader, "CLUSTER INFO")?.text();
        (field(&info, "cluster_state") == Some("fail")).then_some(())
    });
    let mut reader = send(&cluster, leader, &["GET key"]);
    let mut writer = send(&cluster, leader, &["SET key value"]);
    let mut brief = [
        "BRPOP list 0.1",
        "BZPOPMIN set 4.5",
        "BLMOVE list other LEFT LEFT 0.1",
        "BLMPOP 0.1 2 none long LEFT",
    ]
    .map(|line| send(&cluster, leader, &[line]));
    let mut mover = send(&cluster, leader, &["BLMOVE source target LEFT LEFT 0"]);
    let [mut tailer, mut brief_tailer, mut new_tailer] =
        ["0 STREAMS s 0", "100 STREAMS s 0", "0 STREAMS s $"]
            .map(|args| send(&cluster, leader, &[&format!("XREAD BLOCK {args}")]));

    for pop in &POPS[..POPS.len() - 1] {
        let reply = popper.reply().unwrap();
        assert!(reply.is_error("UNCERTAIN"), "{pop}: {reply:?}");
    }
    for connection in [&mut reader, &mut writer, &mut brief_tailer, &mut new_tailer] {
        assert!(connection.reply().unwrap().is_error("LOADING no leader"));
    }
    for connection in &mut brief {
        assert!(connection.reply().unwrap().is_error("LOADING no leader"));
    }
    assert_eq!(
        cluster.info_field(leader, "clients", "blocked_clients"),
        "3"
    );

    cluster.start(followers[0], &[]);
    assert_eq!(
        popper.reply().unwrap(),
        Value::Array(vec![bulk("job"), bulk("only")])
    );
    eventually("the elements to go back", || {
        contents(&cluster, leader) == FILLED
    });
    assert_eq!(calls(&cluster, leader, "lpop"), 1);
    assert_eq!(popper.run("EXISTS job"), integer(0));
    assert_eq!(popper.run("RPUSH source moved"), integer(1));
    assert_eq!(mover.reply().unwrap(), bulk("moved"));
    assert!(format_reply(&tailer.reply().unwrap()).contains("old"));
    cluster.expect_equal_digests();
}

#[test]
fn pops_that_commit_after_an_outage_are_undone_and_blocked_clients_keep_waiting() {
    std::thread::scope(|scope| {
        for cores in [1, 4] {
            scope.spawn(move || check_outage(cores));
        }
    });
}

#[test]
fn pops_that_their_node_skips_by_installing_a_checkpoint_are_undone() {
    let Some(mut cluster) =
        Cluster::with_network(3, &SMALL_LOG_ARGS).map(|cluster| cluster.with_cores(&[3]))
    else {
        return;
    };
    cluster.bootstrap(3);
    let (leader, deaf) = (cluster.leader(), cluster.follower());
    fill(&cluster, leader);
    let mut popper = cluster.connect(deaf);
    assert_eq!(popper.run("LLEN job"), integer(1));
    // The follower gets no entries, but still the responses to its calls. It forwards one call at a time, so the pops
    // would otherwise wait forever behind an earlier one, such as this write's.
    cluster
        .network()
        .block_port(leader, deaf, cluster.peer_port(deaf));
    let _writer = send(&cluster, deaf, &["SET earlier write"]);
    eventually("the earlier write to commit", || {
        cluster.try_run(leader, "EXISTS earlier") == Some(integer(1))
    });
    let request = POPS.join("\r\n") + "\r\n";
    popper.send(request.as_bytes()).unwrap();
    eventually("the pops to commit", || {
        calls(&cluster, leader, "blpop") == 1
    });
    cluster.network().isolate(deaf);
    let popped = cluster.raft_number(leader, "raft_last_index");
    let filler = "x".repeat(100_000);
    cluster.poll_until_some("the log to be purged", |cluster| {
        for number in 0..10 {
            cluster.try_run(leader, &format!("SET filler:{number} {filler}"))?;
        }
        cluster.try_run(leader, "RAFT SNAPSHOT")?;
        (cluster.raft_number(leader, "raft_purged_index") > popped).then_some(())
    });
    cluster.network().heal();

    for pop in &POPS[..POPS.len() - 1] {
        let reply = popper.reply().unwrap();
        assert!(reply.is_error("UNCERTAIN"), "{pop}: {reply:?}");
    }
    assert_eq!(popper.reply().unwrap().elements()[1], bulk("only"));
    eventually("the elements to go back", || {
        contents(&cluster, deaf) == FILLED
    });
    assert_eq!(
        calls(&cluster, deaf, "lpop"),
        0,
        "the node applied the pops"
    );
    assert_eq!(popper.run("EXISTS job"), integer(0));
    cluster.expect_equal_digests();
}

#[test]
fn pops_at_durability_all_are_undone_if_a_voter_does_not_answer() {
    let mut cluster = start_cluster(3, &[]);
    fill(&cluster, 0);
    let (leader, silent) = (cluster.leader(), cluster.follower());
    let mut popper = cluster.connect(leader);
    assert_eq!(popper.run("CLIENT DURABILITY all"), ok());
    assert_eq!(popper.run("SET key value"), ok());
    cluster.pause(silent);
    for (reply, pop) in popper.pipeline(&POPS).unwrap().iter().zip(POPS) {
        assert!(reply.is_error("UNCERTAIN"), "{pop}: {reply:?}");
    }
    eventually("the elements to go back", || {
        contents(&cluster, leader) == FILLED
            && cluster.try_run(leader, "LLEN job") == Some(integer(1))
    });
}

/// The server closes such a connection in the same flush that sends the reply.
#[test]
fn last_pop_of_a_connection_is_not_redelivered() {
    let cluster = start_cluster(1, &["--pop-redelivery", "yes"]);
    let node = cluster.leader();
    let mut control = cluster.connect(node);
    eventually("the setting to apply", || {
        control.run("CONFIG GET pop-redelivery").elements()[1] == bulk("yes")
    });
    assert_eq!(control.run("RPUSH q a b c"), integer(3));
    let mut quitting = send(&cluster, node, &["LPOP q", "QUIT"]);
    assert_eq!(quitting.reply().unwrap(), bulk("a"));
    let mut half_closed = send(&cluster, node, &["LPOP q"]);
    half_closed.stream().shutdown(Shutdown::Write).unwrap();
    assert_eq!(half_closed.reply().unwrap(), bulk("b"));
    // This reply is larger than the socket's buffers, so it stays unconfirmed, and goes back no earlier than those.
    let large = "x".repeat(32 << 20);
    assert_eq!(
        control.call(&["RPUSH", "unread", &large]).unwrap(),
        integer(1)
    );
    let _idle = send(&cluster, node, &["LPOP unread"]);
    for length in [0, 1] {
        eventually("the unread pop to run and go back", || {
            control.run("LLEN unread") == integer(length)
        });
    }
    assert_eq!(control.run("LRANGE q 0 -1"), Value::Array(vec![bulk("c")]));
}

#[test]
fn a_stopping_node_confirms_its_last_pops_and_a_flush_drops_unconfirmed_ones() {
    let mut cluster = start_cluster(1, &["--pop-redelivery", "yes"]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut control = cluster.connect(leader);
    eventually("the setting to apply", || {
        cluster
            .connect(follower)
            .run("CONFIG GET pop-redelivery")
            .elements()[1]
            == bulk("yes")
    });
    assert_eq!(control.run("RPUSH q a b"), integer(2));
    let mut consumer = send(&cluster, follower, &["LPOP q", "SHUTDOWN"]);
    assert_eq!(consumer.reply().unwrap(), bulk("a"));
    cluster.await_stop(follower);

    // Unread replies that are larger than the socket's buffers stay unconfirmed.
    let large = "x".repeat(32 << 20);
    let _idle = ["1", "2"].map(|db| {
        assert_eq!(control.run(&format!("SELECT {db}")), ok());
        assert_eq!(
            control.call(&["RPUSH", "unread", &large]).unwrap(),
            integer(1)
        );
        let idle = send(&cluster, leader, &[&format!("SELECT {db}"), "LPOP unread"]);
        eventually("the pop to run", || {
            control.run("LLEN unread") == integer(0)
        });
        assert_eq!(
            control.run(if db == "1" { "FLUSHDB" } else { "SWAPDB 2 3" }),
            ok()
        );
        idle
    });
    assert_eq!(control.run("SELECT 3"), ok());
    eventually("the last pop to go back", || {
        control.run("LLEN unread") == integer(1)
    });
    for (db, line, reply) in [("0", "LLEN q", 1), ("1", "DBSIZE", 0), ("2", "DBSIZE", 0)] {
        assert_eq!(control.run(&format!("SELECT {db}")), ok());
        assert_eq!(control.run(line), integer(reply), "database {db}");
    }
}

#[test]
fn a_returned_element_keeps_the_expiry_of_its_key() {
    let mut cluster = start_cluster(3, &[]);
    let mut client = cluster.connect(0);
    let lines = [
        "RPUSH lasting a",
        "EXPIRE lasting 1000",
        "ZADD set 1 a",
        "EXPIRE set 1000",
        "RPUSH plain a",
        "RPUSH brief a",
    ];
    client.pipeline(&lines).unwrap();
    let expiry = client.run("PEXPIRETIME lasting");
    let pops = [
        "PEXPIRE brief 500",
        "LPOP brief",
        "LMPOP 2 none lasting LEFT",
        "ZPOPMIN set",
        "LPOP plain",
    ];
    let (popper, leader, followers) = log_without_quorum(&mut cluster, &pops);
    drop(popper);
    std::thread::sleep(Duration::from_millis(1100));
    cluster.start(followers[0], &[]);
    eventually("the pops to run", || calls(&cluster, leader, "lpop") == 2);
    eventually("the elements to go back", || {
        cluster.try_run(leader, "EXISTS lasting set plain") == Some(integer(3))
    });
    let mut client = cluster.connect(leader);
    assert_eq!(client.run("PEXPIRETIME lasting"), expiry);
    assert!(client.run("TTL set").int() > 0);
    assert_eq!(client.run("TTL plain"), integer(-1));
    assert_eq!(client.run("EXISTS brief"), integer(0));
    cluster.expect_equal_digests();
}

#[test]
fn pops_of_a_client_that_has_disconnected_are_undone() {
    let mut cluster = start_cluster(1, &[]);
    fill(&cluster, 0);
    assert_eq!(cluster.connect(0).run("RPUSH capped a b"), integer(2));
    let lines = [&["CLIENT REPLY SKIP", "LPOP capped"], &POPS[..]].concat();
    let (popper, leader, followers) = log_without_quorum(&mut cluster, &lines);
    drop(popper);
    // Until a pop is this old, its client may only have closed its sending side.
    std::thread::sleep(Duration::from_millis(1100));
    cluster.start(followers[0], &[]);
    eventually("the pops to run", || calls(&cluster, leader, "blpop") > 0);
    eventually("the elements to go back", || {
        contents(&cluster, leader) == FILLED
            && cluster.try_run(leader, "LLEN job") == Some(integer(1))
    });
    let capped = cluster.connect(leader).run("LLEN capped");
    assert_eq!(capped, integer(1), "a pop without a reply stays");
}

#[test]
fn unconfirmed_pops_are_redelivered_after_a_crash_a_checkpoint_and_a_restart() {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[1, 3, 4]);
    cluster.bootstrap(3);
    fill(&cluster, 0);
    for node in 0..3 {
        let mut connection = cluster.connect(node);
        assert_eq!(connection.run("CONFIG SET pop-redelivery yes"), ok());
        assert_eq!(connection.run("RPUSH delivered 1 2 3"), integer(3));
        assert_eq!(connection.run("LPOP delivered"), bulk("1"));
        assert_eq!(
            connection.run("BLPOP none delivered 0").elements()[1],
            bulk("2")
        );
        connection
            .send(b"CLIENT REPLY SKIP\r\nLPOP delivered\r\n")
            .unwrap();
        drop(connection);
        eventually("the pop without a reply to commit", || {
            cluster.try_run(node, "EXISTS delivered") == Some(integer(0))
        });
    }
    // Redelivery also keeps the order of several pops from one end.
    let pops = [&["LPOP list", "LMPOP 2 none list RIGHT"][..], &POPS].concat();
    let (_popper, leader, followers) = log_without_quorum(&mut cluster, &pops);
    eventually("the entry to be on disk", || {
        cluster.raft_number(leader, "raft_synced_index")
            == cluster.raft_number(leader, "raft_last_index")
    });
    cluster.kill(leader);
    let survivors = [leader, followers[0]];
    survivors
        .into_iter()
        .for_each(|node| cluster.start(node, &[]));
    for node in survivors {
        eventually("the pops to commit", || {
            calls(&cluster, node, "zpopmax") == 1
        });
        assert_eq!(cluster.connect(node).run("SAVE"), ok());
    }
    survivors.into_iter().for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.start(node, &[]));

    let mut waiter = send(&cluster, followers[1], &["BLPOP job 0"]);
    assert_eq!(waiter.reply().unwrap().elements()[1], bulk("only"));
    eventually("the elements to go back", || {
        contents(&cluster, leader) == FILLED
    });
    assert_eq!(waiter.run("EXISTS delivered"), integer(0));
    assert_eq!(
        calls(&cluster, leader, "zpopmax"),
        0,
        "the pops came from the checkpoint"
    );
    cluster.expect_equal_digests();
}
