//! A long `KEYS` makes other commands wait, and is no outage. A locked file stands for its work.
//! The keys `b` and `c` lie in the lower half of the slots, `a` and `d` in the upper.

use std::fs::File;
use std::time::Duration;

use tempfile::NamedTempFile;

use super::moves::two_groups;
use super::{await_groups, expect_replies, group_nodes};
use crate::kit::{Cluster, Connection, eventually, format_reply};

/// Longer than `no-quorum-timeout` at its default, and than the other timeouts of a command.
const SCAN_TIME: Duration = Duration::from_millis(5500);

/// Blocks the shards of the upper group in `KEYS` while it is locked, and counts their scans.
struct Stall(NamedTempFile);

impl Stall {
    fn file(&self) -> &File {
        self.0.as_file()
    }

    fn scan_count(&self) -> u64 {
        self.file().metadata().unwrap().len()
    }

    /// Lets the blocked scans end, and blocks the next ones. They are counted from 0.
    fn release_and_stall_again(&mut self) {
        let next = NamedTempFile::new().unwrap();
        next.as_file().lock().unwrap();
        let next = next.persist(self.0.path()).unwrap();
        std::mem::replace(self.0.as_file_mut(), next)
            .unlock()
            .unwrap();
    }
}

/// Starts two groups of `size` nodes. Returns the nodes of each.
fn start(size: usize, cores: usize) -> (Cluster, [Vec<usize>; 2], Stall) {
    // A busy machine must not cause an outage.
    let args = ["--cluster-election-ms", "2000"];
    let mut cluster = Cluster::on_loopback(2 * size, &args).with_cores(&[cores]);
    two_groups(&mut cluster);
    let groups = [0, 8192].map(|group| group_nodes(&cluster, group));
    let stall = Stall(NamedTempFile::new().unwrap());
    cluster.set_environment(&[("QUORATE_STALL_FILE", stall.0.path().to_str().unwrap())]);
    groups[1].iter().for_each(|node| cluster.kill(*node));
    groups[1].iter().for_each(|node| cluster.start(*node, &[]));
    await_groups(&cluster, 2);
    let mut connection = cluster.connect(groups[0][0]);
    eventually("both groups serve", || {
        format_reply(&connection.run("MSET a 0 b 0")) == "OK"
    });
    (cluster, groups, stall)
}

fn send(cluster: &Cluster, node: usize, lines: &[&str]) -> Connection {
    let mut connection = cluster.connect(node);
    send_on(&mut connection, lines);
    connection
}

fn send_on(connection: &mut Connection, lines: &[&str]) {
    let text = String::from_iter(lines.iter().map(|line| format!("{line}\r\n")));
    connection.send(text.as_bytes()).unwrap();
}

fn next_reply(connection: &mut Connection) -> String {
    format_reply(&connection.reply().unwrap())
}

#[test]
fn commands_wait_for_a_long_scan_and_for_the_locks_that_it_prolongs() {
    wait_for_a_long_scan(3);
}

#[test]
fn a_long_scan_on_the_core_that_runs_raft_is_no_outage() {
    wait_for_a_long_scan(2);
}

fn wait_for_a_long_scan(cores: usize) {
    let (cluster, [low, high], stall) = start(2, cores);
    expect_replies(
        &mut cluster.connect(low[0]),
        &[("RPUSH {b}jobs 1 2 3 4", ":4")],
    );
    let requests: [(&[&str], &str); 11] = [
        (&["GET a"], "0"),
        (&["GET b"], "0"),
        (&["SET {a}x 1"], "OK"),
        (&["SET {b}x 1"], "OK"),
        (&["MGET a b"], "[0 0]"),
        (&["MULTI", "SET a 0", "SET b 0", "EXEC"], "[OK OK]"),
        (&["EVAL \"return redis.call('get', KEYS[1])\" 1 b"], "0"),
        (&["BLPOP {a}jobs {b}jobs 0.001"], "[{b}jobs "),
        (&["KEYS b"], "[b]"),
        (&["DBSIZE"], ":"),
        (&["SET c 1", "GET b", "MSET c 2 d 2", "GET d"], "2"),
    ];
    let nodes = low.iter().chain(&high);
    let mut waiting = Vec::from_iter(nodes.flat_map(|node| {
        requests.map(|(lines, expected)| (cluster.connect(*node), lines, expected))
    }));
    stall.file().lock().unwrap();
    let mut scan = send(&cluster, low[0], &["KEYS a"]);
    eventually("the scan has begun", || stall.scan_count() > 0);
    // This locks the slot of `b`, and its decision waits for the scan.
    let mut holder = send(&cluster, low[0], &["MSET a 0 b 0"]);
    eventually("a slot is locked", || {
        cluster.info_field(low[0], "cluster", "cluster_locked_slots") == "1"
    });
    for (connection, lines, _) in &mut waiting {
        send_on(connection, lines);
    }
    std::thread::sleep(SCAN_TIME);
    stall.file().unlock().unwrap();
    assert_eq!(next_reply(&mut scan), "[a]");
    assert_eq!(next_reply(&mut holder), "OK");
    for (mut connection, lines, expected) in waiting {
        let replies = Vec::from_iter(lines.iter().map(|_| next_reply(&mut connection)));
        let has_error = replies.iter().any(|reply| reply.starts_with('-'));
        assert!(
            !has_error && replies.last().unwrap().starts_with(expected),
            "{lines:?}: {replies:?}"
        );
    }
}

#[test]
fn a_long_scan_under_a_hold_keeps_no_other_group_locked() {
    let (cluster, [low, high], mut stall) = start(1, 3);
    let (shard_count, mut writer) = (cluster.shard_count(high[0]), cluster.connect(low[0]));
    let locked_count = || cluster.info_field(low[0], "cluster", "cluster_locked_slots");
    // On a busy machine, the second scan may miss the lock, or this test the hold.
    eventually("a scan is stalled under a hold", || {
        let count = stall.scan_count();
        stall.file().lock().unwrap();
        let mut first = send(&cluster, low[0], &["KEYS a"]);
        eventually("the first scan has begun", || {
            stall.scan_count() >= count + shard_count
        });
        let mut holder = send(&cluster, low[0], &["MSET a 0 b 0"]);
        eventually("a slot is locked", || locked_count() == "1");
        // It finds that lock, and so takes a hold.
        let mut second = send(&cluster, low[0], &["KEYS b"]);
        expect_replies(&mut writer, &[("SET c 1", "OK")]);
        stall.release_and_stall_again();
        eventually("the second scan has begun", || stall.scan_count() > 0);
        let is_held = locked_count() == "8192";
        expect_replies(&mut writer, &[("DEL c", ":1")]);
        stall.file().unlock().unwrap();
        let replies = [&mut first, &mut holder, &mut second].map(next_reply);
        assert_eq!(replies, ["[a]", "OK", "[b]"]);
        is_held && stall.scan_count() == shard_count
    });
}

#[test]
fn writes_during_a_scan_do_not_repeat_it() {
    let (cluster, [low, high], stall) = start(1, 3);
    let shard_count = cluster.shard_count(high[0]);
    let mut writer = cluster.connect(low[0]);
    // An entry of the cluster's own may precede a scan, but not all of them.
    eventually("a scan runs once", || {
        let count = stall.scan_count();
        stall.file().lock().unwrap();
        let mut scan = send(&cluster, low[0], &["KEYS a"]);
        eventually("the scan has begun", || stall.scan_count() > count);
        expect_replies(&mut writer, &[("SET b 1", "OK")]);
        stall.file().unlock().unwrap();
        assert_eq!(next_reply(&mut scan), "[a]");
        stall.scan_count() == count + shard_count
    });
}

#[test]
fn a_command_stops_waiting_for_a_scan_whose_group_fails() {
    let (mut cluster, [low, high], stall) = start(1, 3);
    stall.file().lock().unwrap();
    let mut scan = send(&cluster, low[0], &["KEYS a"]);
    eventually("the scan has begun", || stall.scan_count() > 0);
    let mut holder = send(&cluster, low[0], &["MSET a 0 b 0"]);
    eventually("a slot is locked", || {
        cluster.info_field(low[0], "cluster", "cluster_locked_slots") == "1"
    });
    let mut waiter = send(&cluster, low[0], &["GET b"]);
    cluster.pause(high[0]);
    assert!(next_reply(&mut scan).starts_with("-CLUSTERDOWN"));
    assert!(next_reply(&mut holder).starts_with("-UNCERTAIN"));
    assert!(next_reply(&mut waiter).starts_with("-TRYAGAIN"));
    stall.file().unlock().unwrap();
    cluster.resume(high[0]);
    eventually("the lock ends", || {
        waiter.send(b"GET b\r\n").unwrap();
        next_reply(&mut waiter) == "0"
    });
}

#[test]
fn a_change_of_the_users_waits_for_a_long_scan() {
    let (cluster, [low, _], stall) = start(1, 3);
    stall.file().lock().unwrap();
    let mut scan = send(&cluster, low[0], &["KEYS a"]);
    eventually("the scan has begun", || stall.scan_count() > 0);
    let mut operator = send(&cluster, low[0], &["ACL SETUSER app on"]);
    std::thread::sleep(SCAN_TIME * 3 / 2);
    stall.file().unlock().unwrap();
    assert_eq!([&mut scan, &mut operator].map(next_reply), ["[a]", "OK"]);
}

#[test]
fn a_node_that_has_just_scanned_finds_the_scripts_of_other_groups() {
    let (cluster, [low, high], stall) = start(1, 1);
    let hash = "EVAL return(redis.sha1hex(ARGV[1])) 0 return(1)";
    let mut author = cluster.connect(low[0]);
    assert_eq!(author.run("EVAL return(1) 1 b").int(), 1);
    let query = format!("SCRIPT EXISTS {}", author.run(hash).text());
    let mut asker = cluster.connect(high[0]);
    stall.file().lock().unwrap();
    let mut scan = send(&cluster, high[0], &["KEYS a"]);
    eventually("the scan has begun", || stall.scan_count() > 0);
    send_on(&mut asker, &[&query]);
    std::thread::sleep(SCAN_TIME);
    stall.file().unlock().unwrap();
    assert_eq!([&mut scan, &mut asker].map(next_reply), ["[a]", "[:1]"]);
}
