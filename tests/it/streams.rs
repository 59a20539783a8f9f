//! Idempotent producers and released entries of streams, across restarts, servers and cluster versions.

use crate::kit::{
    Cluster, Connection, PATIENCE, Redis, Server, Value, bulk, eventually, field, ok, shown,
};

const FILL: [&str; 7] = [
    "XADD s 9999999999999 a 0",
    "XADD s IDMP p one * a 1",
    "XADD s IDMPAUTO p * a 2",
    "XGROUP CREATE s g 0",
    "XREADGROUP GROUP g c STREAMS s >",
    "XNACK s g FATAL IDS 1 9999999999999-1",
    "XNACK s g SILENT IDS 1 9999999999999-0",
];

fn connect(server: &Server) -> Connection {
    Connection::open(server.port(), PATIENCE).unwrap()
}

/// What [`FILL`] leaves.
fn expect_filled(client: &mut Connection) {
    assert_eq!(client.ask(FILL[1]), bulk("9999999999999-1"));
    assert_eq!(client.ask(FILL[2]), bulk("9999999999999-2"));
    let claimed = client.ask("XREADGROUP GROUP g d COUNT 1 CLAIM 1000000 STREAMS s >");
    let claimed = claimed.elements()[0].elements()[1].elements()[0].elements();
    assert_eq!(
        (claimed[0].text(), claimed[3].int()),
        ("9999999999999-1".into(), i64::MAX)
    );
}

#[test]
fn they_survive_a_checkpoint() {
    let mut server = Server::start(1, &["--stream-idmp-maxsize", "7"]);
    let mut client = connect(&server);
    client.pipeline(&FILL).unwrap();
    assert_eq!(client.ask("SAVE"), ok());
    let before = client.ask("XINFO STREAM s FULL");
    assert!(shown(&before).contains("idmp-maxsize :7 "));
    server.kill();
    server.begin_with(3);
    let mut client = connect(&server);
    assert_eq!(client.ask("XINFO STREAM s FULL"), before);
    expect_filled(&mut client);
}

#[test]
fn they_come_from_a_redis_8_that_is_followed() {
    let home = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start_pinned("redis-8", home.path(), &[]) else {
        return;
    };
    let (server, mut source) = (Server::start(1, &[]), redis.connect());
    let mut client = connect(&server);
    // Database 0 comes with the full sync, database 1 as commands.
    source.pipeline(&FILL).unwrap();
    assert_eq!(
        client.ask(&format!("REPLICAOF 127.0.0.1 {}", redis.port())),
        ok()
    );
    eventually("it follows", || {
        let info = client.ask("INFO replication").text();
        field(&info, "quorate_source_phase") == Some("following")
    });
    source.ask("SELECT 1");
    source.pipeline(&FILL).unwrap();
    source.pipeline(&FILL[1..3]).unwrap();
    assert_eq!(source.ask("WAIT 1 60000").int(), 1);
    assert_eq!(client.ask("REPLICAOF NO ONE"), ok());
    for db in 0..2 {
        client.ask(&format!("SELECT {db}"));
        assert_eq!(client.ask("XLEN s").int(), 3);
        expect_filled(&mut client);
    }
}

#[test]
fn an_older_redis_loads_the_full_sync() {
    let (server, redis) = (Server::start(1, &[]), Redis::start());
    let (mut client, mut replica) = (connect(&server), redis.connect());
    client.pipeline(&FILL).unwrap();
    replica.ask(&format!("REPLICAOF 127.0.0.1 {}", server.port()));
    eventually("the replica has loaded", || {
        replica.ask("XLEN s") == client.ask("XLEN s")
    });
    let without_idle = |pending: Value| {
        let entries = pending.elements().iter().map(Value::elements);
        let entries = entries.map(|one| (one[0].text(), one[1].text(), one[3].int()));
        entries.collect::<Vec<_>>()
    };
    let [ours, theirs] =
        [client, replica].map(|mut one| without_idle(one.ask("XPENDING s g - + 9")));
    assert_eq!((ours.len(), &ours), (3, &theirs));
}

/// In Redis none of these aborts the transaction.
#[test]
fn watch_notices_bookkeeping() {
    let server = Server::start(1, &[]);
    let (mut watcher, mut client) = (connect(&server), connect(&server));
    client.pipeline(&FILL).unwrap();
    for line in [FILL[1], FILL[6]] {
        watcher.ask("WATCH s");
        client.ask(line);
        assert_eq!(
            watcher.pipeline(&["MULTI", "EXEC"]).unwrap()[1],
            Value::Nil,
            "{line}"
        );
    }
}

#[test]
fn cluster_version_1_refuses_them() {
    let mut cluster = Cluster::together(1, 1, &[]);
    cluster.start_with(
        0,
        &["--stream-idmp-maxsize", "7"],
        Some(("QUORATE_SPEAKS", "1")),
    );
    let mut client = cluster.await_some("the node serves", |cluster| {
        let is_ready = matches!(cluster.ask(0, "DBSIZE"), Some(Value::Int(_)));
        is_ready.then(|| cluster.connect(0))
    });
    assert_eq!(
        shown(&client.ask("CONFIG GET stream-idmp-maxsize")),
        "[stream-idmp-maxsize 100]"
    );
    let refused = shown(&client.ask("CONFIG SET stream-idmp-duration 5"));
    assert!(refused.contains("needs cluster version 2"), "{refused}");
    client.pipeline(&[FILL[0], FILL[3]]).unwrap();
    for line in [
        FILL[1],
        FILL[6],
        "XCFGSET s IDMP-MAXSIZE 1",
        "XIDMPRECORD s p i 9999999999999",
    ] {
        assert!(client.ask(line).is_error("ERR"), "{line}");
    }
}
