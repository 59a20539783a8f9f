//! Tests of `quorate cutover`, which pauses writes on the source (a Redis master), waits until the target (a quorate
//! replica of it) has caught up, and then promotes the target. It succeeds only once the target has caught up, and a
//! failed precheck changes neither server.

use std::io::Write;
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::kit::{
    Connection, Redis, Server, TEST_TIMEOUT, TestClient, Value, eventually, free_port, ok,
};

use super::{ToolOutput, run_quorate};

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

fn run_cutover(source: u16, target: u16, options: &[&str]) -> ToolOutput {
    let (source, target) = (address(source), address(target));
    run_quorate(&[&["cutover", &source, &target], options].concat())
}

/// Starts a quorate node that replicates from the server at `port`, and waits until its replication link is up.
pub(super) fn start_replica_of(port: u16, cores: usize, args: &[&str]) -> Server {
    let server = Server::with_cores(cores, args);
    let mut quorate_client = server.client();
    assert_eq!(
        quorate_client.run(&format!("REPLICAOF 127.0.0.1 {port}")),
        ok()
    );
    await_master_link_status(&mut quorate_client, "up");
    server
}

pub(super) fn await_master_link_status(replica: &mut TestClient, status: &str) {
    eventually(&format!("the replication link is {status}"), || {
        replica.info_field("master_link_status") == status
    });
}

/// Asserts that the cutover fails with `text`, without having paused the source or promoted the target.
#[track_caller]
fn expect_cutover_refused(source: u16, target: &Server, options: &[&str], text: &str) {
    let output = run_cutover(source, target.port(), options).expect_failure();
    assert!(
        output.contains(text) && output.contains("Nothing was changed"),
        "{output}"
    );
    let commands = TestClient::connect(source).run("INFO commandstats").text();
    assert!(!commands.contains("client|pause"), "{commands}");
    assert!(target.client().run("SET mine 1").is_error("READONLY"));
}

#[test]
fn cutover_is_refused_if_the_target_is_over_maxmemory() {
    let source = Redis::start();
    TestClient::connect(source.port()).run("SET key value");
    let target = start_replica_of(source.port(), 1, &["--maxmemory-policy", "allkeys-lru"]);
    assert_eq!(target.client().run("CONFIG SET maxmemory 1"), ok());
    expect_cutover_refused(source.port(), &target, &[], "maxmemory is 1");
    target.client().expect(&[("GET key", "value")]);
}

#[test]
fn cutover_refuses_a_wrong_source_or_a_down_link_even_with_allow_partial() {
    let (master, replica, other) = (Redis::start(), Redis::start(), Redis::start());
    let (mut first, mut second) = (
        TestClient::connect(master.port()),
        TestClient::connect(replica.port()),
    );
    second.run(&format!("REPLICAOF 127.0.0.1 {}", master.port()));
    await_master_link_status(&mut second, "up");
    let target = start_replica_of(replica.port(), 1, &[]);
    let partial = ["--allow-partial", "--hold", "1"];
    expect_cutover_refused(
        other.port(),
        &target,
        &partial,
        "replicates from another server",
    );
    expect_cutover_refused(
        replica.port(),
        &target,
        &partial,
        &format!("name its master, {}", address(master.port())),
    );
    let standalone = Server::start(&[]);
    expect_cutover_refused(standalone.port(), &target, &partial, "is a quorate node");
    let output = run_cutover(master.port(), standalone.port(), &partial).expect_failure();
    assert!(output.contains("the target is not a replica"), "{output}");

    // The target has the source's replication id, but loses its link and is not allowed to reconnect.
    second.expect(&[
        ("ACL SETUSER default -psync", "OK"),
        ("CLIENT KILL TYPE replica", ":1"),
    ]);
    await_master_link_status(&mut target.client(), "down");
    expect_cutover_refused(master.port(), &target, &partial, "link is down");
    second.expect(&[("REPLICAOF NO ONE", "OK")]);
    expect_cutover_refused(replica.port(), &target, &partial, "previous replication id");
    // A new replication id simulates a restart without persistence.
    first.expect(&[("DEBUG CHANGE-REPL-ID", "OK")]);
    expect_cutover_refused(master.port(), &target, &partial, "has restarted");

    second.expect(&[
        ("ACL SETUSER default +psync on >secret", "OK"),
        ("SET k v", "OK"),
    ]);
    assert_eq!(target.client().run("CONFIG SET masterauth secret"), ok());
    await_master_link_status(&mut target.client(), "up");
    let url = format!("redis://default:secret@{}", address(replica.port()));
    let output =
        run_quorate(&["cutover", &url, &address(target.port()), "--hold", "60"]).expect_success();
    assert!(
        output.contains("has all") && !output.contains("secret"),
        "{output}"
    );
    target
        .client()
        .expect(&[("GET k", "v"), ("SET mine 1", "OK")]);
}

#[test]
fn cutover_needs_allow_partial_if_the_target_dropped_writes() {
    let temp_dir = tempfile::tempdir().unwrap();
    let redis = Redis::start_in_directory(temp_dir.path(), &["--databases", "32"]);
    let target = start_replica_of(redis.port(), 1, &[]);
    TestClient::connect(redis.port()).expect(&[("SELECT 20", "OK"), ("SET k v", "OK")]);
    eventually("the dropped write is counted", || {
        target.client().info_field("quorate_source_left_out") == "1"
    });
    expect_cutover_refused(redis.port(), &target, &[], "1 x database 20");
    let output = run_cutover(redis.port(), target.port(), &["--allow-partial"]).expect_success();
    assert!(
        output.contains("left out: 1 x database 20") && !output.contains("has all"),
        "{output}"
    );
    assert_eq!(target.client().run("SET mine 1"), ok());
}

#[test]
fn cutover_from_one_master_of_a_redis_cluster_needs_allow_partial() {
    let temp_dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let buses = [(); 2].map(|()| free_port().to_string());
    let [first, second] = [0, 1].map(|index| {
        Redis::start_in_directory(
            temp_dirs[index].path(),
            &["--cluster-enabled", "yes", "--cluster-port", &buses[index]],
        )
    });
    let mut redis_client = TestClient::connect(first.port());
    redis_client.expect(&[("CLUSTER ADDSLOTSRANGE 0 8191", "OK")]);
    TestClient::connect(second.port()).expect(&[("CLUSTER ADDSLOTSRANGE 8192 16383", "OK")]);
    redis_client.expect(&[(
        &format!("CLUSTER MEET 127.0.0.1 {} {}", second.port(), buses[1]),
        "OK",
    )]);
    let target = start_replica_of(first.port(), 1, &[]);
    eventually("the masters have met", || {
        redis_client
            .run("CLUSTER NODES")
            .text()
            .contains("8192-16383")
    });
    assert_eq!(
        target.client().info_field("quorate_source_cluster_enabled"),
        "1"
    );
    assert!(target.output().contains("is a Redis Cluster node"));
    let expected = format!("Redis Cluster ({})", address(second.port()));
    expect_cutover_refused(first.port(), &target, &[], &expected);
    let output = run_cutover(first.port(), target.port(), &["--allow-partial"]).expect_success();
    assert!(output.contains(&expected), "{output}");
}

/// The requests that both mock servers received, each prefixed with the server's name.
type RequestLog = Arc<Mutex<Vec<String>>>;

/// A fault injected into a mock server. It gets all requests so far and the normal reply to the last one, and returns
/// the reply to send instead.
type ReplyFault = fn(&[String], String) -> String;

/// The mock source's reply to `INFO replication`.
const SOURCE_INFO: &str =
    "role:master\nconnected_slaves:1\nmaster_replid:one\nmaster_repl_offset:100\n";
/// The mock target's reply to `INFO replication`: it has caught up with the source.
const TARGET_INFO: &str = "quorate_source_phase:following\nquorate_source_replid:one\nquorate_source_offset:100\n\
    quorate_source_link:up\nquorate_source_left_out:0\n";

fn count_matching(requests: &[String], text: &str) -> usize {
    requests.iter().filter(|one| one.contains(text)).count()
}

fn start_mock_server(name: &'static str, requests: &RequestLog, fault: ReplyFault) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (port, requests) = (listener.local_addr().unwrap().port(), requests.clone());
    let serve = move |mut connection: Connection| {
        while let Ok(request) = connection.reply() {
            let words: Vec<String> = request.elements().iter().map(Value::text).collect();
            let mut requests = requests.lock().unwrap();
            requests.push(format!("{name} {}", words.join(" ")));
            let reply = match &requests[requests.len() - 1][..] {
                "source INFO replication" => SOURCE_INFO.into(),
                "target INFO replication" if count_matching(&requests, "NO ONE") > 0 => {
                    TARGET_INFO.replace("following", "left")
                }
                "target INFO replication" => TARGET_INFO.into(),
                _ => "OK".into(),
            };
            let reply = match fault(&requests, reply) {
                error if error.starts_with('-') => format!("{error}\r\n"),
                text => format!("${}\r\n{text}\r\n", text.len()),
            };
            let _ = connection.stream().write_all(reply.as_bytes());
        }
    };
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let (serve, connection) = (
                serve.clone(),
                Connection::from_stream(stream.unwrap(), TEST_TIMEOUT),
            );
            std::thread::spawn(move || serve(connection.unwrap()));
        }
    });
    port
}

/// Runs `cutover --hold <hold>` between a mock source and a mock target. Returns its output and the requests it sent.
fn run_cutover_on_mock_servers(hold: &str, fault: ReplyFault) -> (ToolOutput, Vec<String>) {
    let requests = RequestLog::default();
    let [source, target] =
        ["source", "target"].map(|name| start_mock_server(name, &requests, fault));
    let outcome = run_cutover(source, target, &["--hold", hold]);
    let requests = requests.lock().unwrap().clone();
    (outcome, requests)
}

/// Replaces `old` with `new` in the reply once `request` has been received `times` times.
fn replace_in_reply_after_request(
    requests: &[String],
    (request, times): (&str, usize),
    reply: String,
    [old, new]: [&str; 2],
) -> String {
    match count_matching(requests, request) >= times {
        true => reply.replace(old, new),
        false => reply,
    }
}

/// A trigger for `replace_in_reply_after_request`: the source has been paused.
const AFTER_PAUSE: (&str, usize) = ("CLIENT PAUSE", 1);
/// A trigger for `replace_in_reply_after_request`: the target has received `REPLICAOF NO ONE`.
const AFTER_PROMOTION: (&str, usize) = ("NO ONE", 1);

#[test]
fn cutover_unpauses_the_source_if_it_fails_before_the_promotion() {
    let faults: [(&str, &str, ReplyFault); 6] = [
        ("60", "link is down", |all, reply| {
            replace_in_reply_after_request(all, AFTER_PAUSE, reply, [":up", ":down"])
        }),
        ("60", "another server", |all, reply| {
            replace_in_reply_after_request(
                all,
                AFTER_PAUSE,
                reply,
                ["source_replid:one", "source_replid:two"],
            )
        }),
        ("60", "1 x late", |all, reply| {
            let dropped = "left_out:1\nquorate_source_left_out_0:count=1,reason=late";
            replace_in_reply_after_request(all, AFTER_PAUSE, reply, ["left_out:0", dropped])
        }),
        ("60", "writes during the pause", |all, reply| {
            replace_in_reply_after_request(
                all,
                ("source INFO replication", 3),
                reply,
                ["repl_offset:100", "repl_offset:127"],
            )
        }),
        ("1", "has not caught up", |all, reply| {
            replace_in_reply_after_request(
                all,
                AFTER_PAUSE,
                reply,
                ["repl_offset:100", "repl_offset:127"],
            )
        }),
        ("1", "pause ends before the switch", |all, reply| {
            if count_matching(all, "source INFO replication") == 3 && reply == SOURCE_INFO {
                std::thread::sleep(Duration::from_secs(1));
            }
            reply
        }),
    ];
    for (hold, text, fault) in faults {
        let (outcome, requests) = run_cutover_on_mock_servers(hold, fault);
        let output = outcome.expect_failure();
        assert!(output.contains(text), "{text}: {output}");
        assert_eq!(requests.last().unwrap(), "source CLIENT UNPAUSE");
        assert_eq!(count_matching(&requests, "NO ONE"), 0);
    }
    let (outcome, requests) = run_cutover_on_mock_servers("60", |all, reply| {
        replace_in_reply_after_request(all, AFTER_PROMOTION, reply, ["OK", "-NOPERM no"])
    });
    let output = outcome.expect_failure();
    assert!(output.contains("NOPERM"), "{output}");
    assert_eq!(count_matching(&requests, "UNPAUSE"), 1);
}

#[test]
fn cutover_reports_problems_during_the_promotion_and_leaves_the_source_paused() {
    let ping: ReplyFault = |all, reply| {
        replace_in_reply_after_request(
            all,
            AFTER_PROMOTION,
            reply,
            ["repl_offset:100", "repl_offset:114"],
        )
    };
    run_cutover_on_mock_servers("60", ping).0.expect_success();
    let faults: [(&str, ReplyFault); 3] = [
        ("writes during the switch", |all, reply| {
            replace_in_reply_after_request(
                all,
                AFTER_PROMOTION,
                reply,
                ["repl_offset:100", "repl_offset:127"],
            )
        }),
        ("another sync", |all, reply| {
            replace_in_reply_after_request(
                all,
                AFTER_PROMOTION,
                reply,
                ["source_offset:100", "source_offset:0"],
            )
        }),
        ("unknown whether", |all, reply| {
            replace_in_reply_after_request(all, AFTER_PROMOTION, reply, ["OK", "-UNCERTAIN"])
        }),
    ];
    for (text, fault) in faults {
        let (outcome, requests) = run_cutover_on_mock_servers("60", fault);
        let output = outcome.expect_failure();
        assert!(output.contains(text), "{text}: {output}");
        assert_eq!(count_matching(&requests, "UNPAUSE"), 0);
    }
}

#[test]
fn cutover_uses_the_follower_if_its_leader_is_unreachable() {
    let (outcome, _) =
        run_cutover_on_mock_servers("60", |all, reply| match &all[all.len() - 1][..] {
            "target INFO raft" => "raft_role:follower\nraft_leader_address:no-address\n".into(),
            _ => reply.replace("quorate_source_link:up\n", ""),
        });
    let output = outcome.expect_success();
    assert!(output.contains("through the follower"), "{output}");
}
