//! The state of idempotent stream producers (`XADD ... IDMP`) and of pending entries released by `XNACK`: across
//! restarts, in replication to and from Redis, and at older cluster versions (feature levels).

use crate::kit::{
    Cluster, Connection, Redis, Server, TEST_TIMEOUT, Value, bulk, eventually, field, format_reply,
    ok,
};

const SETUP_COMMANDS: [&str; 7] = [
    "XADD s 9999999999999 a 0",
    "XADD s IDMP p one * a 1",
    "XADD s IDMPAUTO p * a 2",
    "XGROUP CREATE s g 0",
    "XREADGROUP GROUP g c STREAMS s >",
    "XNACK s g FATAL IDS 1 9999999999999-1",
    "XNACK s g SILENT IDS 1 9999999999999-0",
];

fn connect(server: &Server) -> Connection {
    Connection::open(server.port(), TEST_TIMEOUT).unwrap()
}

/// Checks the state that [`SETUP_COMMANDS`] creates.
fn expect_setup_state(client: &mut Connection) {
    assert_eq!(client.run(SETUP_COMMANDS[1]), bulk("9999999999999-1"));
    assert_eq!(client.run(SETUP_COMMANDS[2]), bulk("9999999999999-2"));
    let claimed = client.run("XREADGROUP GROUP g d COUNT 1 CLAIM 1000000 STREAMS s >");
    let claimed = claimed.elements()[0].elements()[1].elements()[0].elements();
    assert_eq!(
        (claimed[0].text(), claimed[3].int()),
        ("9999999999999-1".into(), i64::MAX)
    );
}

#[test]
fn idempotent_producers_and_nacked_entries_survive_a_checkpoint() {
    let mut server = Server::start(&["--stream-idmp-maxsize", "7"]);
    let mut client = connect(&server);
    client.pipeline(&SETUP_COMMANDS).unwrap();
    assert_eq!(client.run("SAVE"), ok());
    let before = client.run("XINFO STREAM s FULL");
    assert!(format_reply(&before).contains("idmp-maxsize :7 "));
    server.kill();
    server.launch_with_cores(3);
    let mut client = connect(&server);
    assert_eq!(client.run("XINFO STREAM s FULL"), before);
    expect_setup_state(&mut client);
}

#[test]
fn idempotent_producers_and_nacked_entries_replicate_from_redis_8() {
    let temp_dir = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start_pinned("redis-8", temp_dir.path(), &[]) else {
        return;
    };
    let (server, mut source) = (Server::start(&[]), redis.connect());
    let mut client = connect(&server);
    // Database 0 is transferred by the full sync, and database 1 by the replication stream.
    source.pipeline(&SETUP_COMMANDS).unwrap();
    assert_eq!(
        client.run(&format!("REPLICAOF 127.0.0.1 {}", redis.port())),
        ok()
    );
    eventually("the node to follow the Redis primary", || {
        let info = client.run("INFO replication").text();
        field(&info, "quorate_source_phase") == Some("following")
    });
    source.run("SELECT 1");
    source.pipeline(&SETUP_COMMANDS).unwrap();
    source.pipeline(&SETUP_COMMANDS[1..3]).unwrap();
    assert_eq!(source.run("WAIT 1 60000").int(), 1);
    assert_eq!(client.run("REPLICAOF NO ONE"), ok());
    for db in 0..2 {
        client.run(&format!("SELECT {db}"));
        assert_eq!(client.run("XLEN s").int(), 3);
        expect_setup_state(&mut client);
    }
}

#[test]
fn an_older_redis_loads_a_full_sync_with_idempotent_producers_and_nacked_entries() {
    let (server, redis) = (Server::start(&[]), Redis::start());
    let (mut client, mut replica) = (connect(&server), redis.connect());
    client.pipeline(&SETUP_COMMANDS).unwrap();
    replica.run(&format!("REPLICAOF 127.0.0.1 {}", server.port()));
    eventually("the Redis replica to load the stream", || {
        replica.run("XLEN s") == client.run("XLEN s")
    });
    let without_idle = |pending: Value| {
        let entries = pending.elements().iter().map(Value::elements);
        let entries = entries.map(|one| (one[0].text(), one[1].text(), one[3].int()));
        entries.collect::<Vec<_>>()
    };
    let [ours, theirs] =
        [client, replica].map(|mut one| without_idle(one.run("XPENDING s g - + 9")));
    assert_eq!((ours.len(), &ours), (3, &theirs));
}

/// This differs from Redis, where neither a duplicate idempotent `XADD` nor `XNACK` aborts the transaction.
#[test]
fn stream_metadata_changes_abort_a_watch() {
    let server = Server::start(&[]);
    let (mut watcher, mut client) = (connect(&server), connect(&server));
    client.pipeline(&SETUP_COMMANDS).unwrap();
    for line in [SETUP_COMMANDS[1], SETUP_COMMANDS[6]] {
        watcher.run("WATCH s");
        client.run(line);
        assert_eq!(
            watcher.pipeline(&["MULTI", "EXEC"]).unwrap()[1],
            Value::Nil,
            "{line}"
        );
    }
}

#[test]
fn cluster_version_1_rejects_idempotent_producers_and_xnack() {
    let mut cluster = Cluster::on_loopback(1, &[]);
    cluster.start_with_env_var(0, &[], Some(("QUORATE_SPEAKS", "1")));
    let mut client = cluster.poll_until_some("the node to serve commands", |cluster| {
        let is_ready = matches!(cluster.try_run(0, "DBSIZE"), Some(Value::Int(_)));
        is_ready.then(|| cluster.connect(0))
    });
    assert_eq!(
        format_reply(&client.run("CONFIG GET stream-idmp-maxsize")),
        "[stream-idmp-maxsize 100]"
    );
    let refused = format_reply(&client.run("CONFIG SET stream-idmp-duration 5"));
    assert!(refused.contains("needs cluster version 2"), "{refused}");
    client
        .pipeline(&[SETUP_COMMANDS[0], SETUP_COMMANDS[3]])
        .unwrap();
    for line in [
        SETUP_COMMANDS[1],
        SETUP_COMMANDS[6],
        "XCFGSET s IDMP-MAXSIZE 1",
        "XIDMPRECORD s p i 9999999999999",
    ] {
        assert!(client.run(line).is_error("ERR"), "{line}");
    }
}
