//! The limits on a script's work (a deterministic measure of CPU use) and memory are cluster-wide settings, and
//! reaching them does not disrupt the cluster.

use std::time::Duration;

use crate::kit::{Cluster, Connection, Server, Value, bulk, eventually, integer, ok};

const ENDLESS_SCRIPT: &str = "redis.call('incr', 'runs') while true do end";

fn eval(client: &mut Connection, script: &str) -> Value {
    client.call(&["EVAL", script, "0"]).unwrap()
}

fn connect(server: &Server) -> Connection {
    Connection::open(server.port(), Duration::from_secs(900)).unwrap()
}

#[track_caller]
fn expect_stopped_by_limit(reply: &Value, setting: &str) {
    let is_named = |text: &str| text.contains(setting) && text.contains("has had no effect");
    assert!(
        matches!(reply, Value::Error(text) if is_named(text)),
        "{reply:?}"
    );
}

#[test]
fn script_limits_are_configurable_and_log_replay_stops_a_script_at_the_same_point() {
    let mut server = Server::with_cores(4, &["--script-max-work", "30000000"]);
    let mut client = connect(&server);
    let count = "while true do redis.call('incr', 'count') end";
    expect_stopped_by_limit(&eval(&mut client, count), "script-max-work (30000000)");
    assert!(client.run("SCRIPT KILL").is_error("NOTBUSY"));
    // This script fits the first limit, but not the second.
    let count = "redis.call('incr', 'count') while os.clock() < 0.02 do end";
    assert_eq!(eval(&mut client, count), Value::Nil);
    let lower = "CONFIG SET script-max-work 10000000 script-max-memory 2mb";
    assert_eq!(client.run(lower), ok());
    expect_stopped_by_limit(&eval(&mut client, count), "script-max-work (10000000)");
    let grow =
        "local t = {} while true do t[redis.call('incr', 'grown')] = ('x'):rep(9000) .. #t end";
    expect_stopped_by_limit(&eval(&mut client, grow), "script-max-memory (2097152)");
    for bad in [
        "script-max-work 0",
        "script-max-memory 1",
        "script-max-memory 4gb",
    ] {
        assert!(
            client.run(&format!("CONFIG SET {bad}")).is_error("ERR"),
            "{bad}"
        );
    }
    for name in ["lua-time-limit", "busy-reply-threshold"] {
        assert_eq!(client.run(&format!("CONFIG SET {name} 1")), ok());
    }
    let slow = "while os.clock() < 0.5 do end";
    assert_eq!(client.run("CONFIG SET script-max-work 9000000000"), ok());
    assert_eq!(eval(&mut client, slow), Value::Nil);
    eventually("the slow-script warning is logged", || {
        server
            .output()
            .contains("slow script: still running after 1 ms")
    });
    let before = client.run("MGET count grown");
    assert_eq!(before.elements(), [bulk("1"), Value::Nil]);
    server.kill();
    server.launch_with_cores(1);
    assert_eq!(connect(&server).run("MGET count grown"), before);
}

/// Runs scripts that exceed the fixed limits of cluster version 1 (the oldest feature level): they delete a queue of
/// `jobs` jobs, and decode `json_bytes` of JSON. There are three alternative scripts that delete the jobs; the first
/// `variants` of them are run.
fn expect_large_scripts_finish(jobs: usize, variants: usize, json_bytes: usize, args: &[&str]) {
    let server = Server::with_cores(4, &[&["--durability", "low"], args].concat());
    let mut client = connect(&server);
    let prefix = "bull:a-queue-with-a-name-as-long-as-applications-give-them:";
    let fill = format!(
        "for i = 1, {jobs} do redis.call('hset', '{prefix}' .. i, 'data', 'x') redis.call('lpush', 'wait', i) end"
    );
    let scripts = [
        format!(
            "for _, id in ipairs(redis.call('lrange', 'wait', 0, -1)) do
               local job = '{prefix}' .. id
               redis.call('hget', job, 'parent') redis.call('hget', job, 'alias') redis.call('del', job, job .. ':logs')
             end redis.call('del', 'wait')"
        ),
        "local k = redis.call('keys', '*')
         for i = 1, #k, 5000 do redis.call('del', unpack(k, i, math.min(i + 4999, #k))) end"
            .into(),
        "local at = '0' repeat
           local page = redis.call('scan', at, 'count', 1000) at = page[1]
           for _, key in ipairs(page[2]) do redis.call('del', key) end
         until at == '0'"
            .into(),
    ];
    for empty in &scripts[..variants] {
        assert_eq!(eval(&mut client, &fill), Value::Nil);
        assert_eq!(eval(&mut client, empty), Value::Nil, "{empty}");
        assert_eq!(client.run("DBSIZE"), integer(0), "{empty}");
    }
    for item in [r#"{"id":7,"name":"x","tags":["a","b"]},"#, "{},"] {
        let count = json_bytes / item.len();
        let json = format!("[{}0]", item.repeat(count));
        let decoded = client.call(&["EVAL", "return #cjson.decode(ARGV[1])", "0", &json]);
        assert_eq!(decoded.unwrap(), integer(count as i64 + 1));
    }
}

#[test]
fn scripts_can_drain_a_large_queue_and_decode_large_json() {
    expect_large_scripts_finish(130_000, 1, 5_000_000, &[]);
}

#[test]
#[ignore = "takes long"]
fn scripts_can_drain_a_million_jobs_and_decode_50_mb_of_json() {
    expect_large_scripts_finish(1_000_000, 3, 50_000_000, &["--script-max-memory", "2gb"]);
}

/// Measures which value of `script-max-work` keeps a node busy for `seconds` on this machine.
fn calibrate_work_units(cluster: &Cluster, seconds: u64) -> u64 {
    let (work, mut client) = (500_000_000, cluster.connect(0));
    assert_eq!(
        client.run(&format!("CONFIG SET script-max-work {work}")),
        ok()
    );
    let started = std::time::Instant::now();
    expect_stopped_by_limit(&eval(&mut client, "while true do end"), "script-max-work");
    work * seconds * 1000 / (started.elapsed().as_millis() as u64).max(1)
}

/// The leader and one follower have a single core each, which Raft shares with the script. The script runs for longer
/// than any Raft timeout.
#[test]
fn an_endless_script_causes_no_election_and_no_error() {
    let timeouts = [
        "--cluster-election-ms",
        "1000",
        "--cluster-heartbeat-ms",
        "100",
        "--busy-reply-threshold",
        "0",
    ];
    let mut cluster = Cluster::on_loopback(3, &timeouts).with_cores(&[1, 1, 3]);
    cluster.bootstrap(3);
    if cluster.leader() == 2 {
        let transfer = format!("RAFT TRANSFER {}", cluster.address(0));
        assert_eq!(cluster.connect(2).run(&transfer), ok());
        cluster.poll_until_some("another leader", |cluster| {
            (cluster.leader() != 2).then_some(())
        });
    }
    let work = calibrate_work_units(&cluster, 12);
    let (follower, term) = (cluster.follower(), cluster.raft_number(0, "raft_term"));
    let mut client = cluster.connect(follower);
    assert_eq!(
        client.run(&format!("CONFIG SET script-max-work {work}")),
        ok()
    );
    std::thread::scope(|scope| {
        let clients = [0, 1, 2].map(|node| {
            let mut client = cluster.connect(node);
            scope.spawn(move || {
                // Writes and reads continue from before the script until after it.
                let mut writes = 0;
                while client.run("GET done") == Value::Nil {
                    writes += 1;
                    assert_eq!(client.run(&format!("INCR writes:{node}")), integer(writes));
                }
            })
        });
        expect_stopped_by_limit(&eval(&mut client, ENDLESS_SCRIPT), "script-max-work");
        assert_eq!(
            client.pipeline(&["GET runs", "SET done 1"]).unwrap(),
            [Value::Nil, ok()]
        );
        clients.into_iter().for_each(|one| one.join().unwrap());
    });
    // A read-only script runs only on the node that receives it.
    let read = ["EVAL_RO", "while true do end", "0"];
    let mut leader = cluster.connect(cluster.leader());
    leader.send(&crate::kit::command(&read)).unwrap();
    while leader.is_quiet() {
        assert!(matches!(client.run("INCR more"), Value::Int(_)));
    }
    expect_stopped_by_limit(&leader.reply().unwrap(), "script-max-work");
    let library = ["FUNCTION", "LOAD", "#!lua name=l\nwhile true do end"];
    let loaded = client.call(&library).unwrap();
    assert!(
        loaded.is_error("ERR Error registering functions: FUNCTION LOAD timeout"),
        "{loaded:?}"
    );
    cluster.expect_equal_digests();
    for node in 0..3 {
        assert_eq!(cluster.raft_number(node, "raft_term"), term, "node {node}");
    }
}

/// A node of the previous release would shut down on a log entry with a setting that it does not know.
#[test]
fn script_limit_settings_require_cluster_version_2() {
    let old = Some(("QUORATE_SPEAKS", "1"));
    let mut cluster = Cluster::on_loopback(3, &[]);
    let peers = cluster.peers(3);
    let args = ["--cluster-peers", &peers];
    cluster.start_with_env_var(0, &args, None);
    cluster.start_with_env_var(1, &args, None);
    cluster.start_with_env_var(2, &args, old);
    cluster.await_writable_voters(3);
    let mut client = cluster.connect(0);
    let refused = client.run("CONFIG SET script-max-memory 100mb");
    assert!(
        matches!(&refused, Value::Error(text) if text.contains("version 2")),
        "{refused:?}"
    );
    let default = client.run("CONFIG GET script-max-work");
    assert_eq!(default.elements()[1], bulk("20000000000"));
    let publish = "return redis.call('publish', 'c', 'm')";
    assert!(eval(&mut client, publish).is_error("ERR This Redis command is not allowed"));
    cluster.stop(2);
    cluster.start(2, &[]);
    eventually("cluster version 2", || {
        cluster.raft_number(0, "raft_cluster_version") >= 2
    });
    assert_eq!(client.run("CONFIG SET script-max-memory 100mb"), ok());
    assert!(matches!(eval(&mut client, publish), Value::Int(_)));
    cluster.expect_equal_digests();
}
