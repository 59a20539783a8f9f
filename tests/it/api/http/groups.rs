//! HTTP in a cluster that is sharded over two Raft groups. Each test starts with one group. After that group is split,
//! node 0 owns the lower half of the slots, with the key `bar`, and node 1 the upper half, with `foo`.

use serde_json::{Value, json};

use super::changes::EventStream;
use super::{HttpClient, HttpResponse};
use crate::clients::split::{await_groups, split_group};
use crate::groups::moves::{await_phase, fill, start_move};
use crate::groups::{await_reply, expect_exit, run_tool};
use crate::kit::{Cluster, command, eventually, free_port, ok, program};

/// The offset that the new group's change feed (`/v1/changes`) adds to log indexes, so that its event ids differ from
/// the old group's.
const NEW_GROUP_EVENT_ID_OFFSET: u64 = 8192 * 10u64.pow(15);

/// A cluster of one voter (node 0) and one learner (node 1), with an HTTP client for each.
struct NodePair {
    cluster: Cluster,
    clients: [HttpClient; 2],
}

impl NodePair {
    fn new(cores: [usize; 2]) -> NodePair {
        let cluster = Cluster::on_loopback(
            2,
            &["--change-feed-size", "1mb", "--keyspace-scope", "group"],
        )
        .with_cores(&cores);
        let clients =
            [0, 1].map(|node| HttpClient::in_namespace_of(&cluster.endpoint(node), free_port()));
        let mut pair = NodePair { cluster, clients };
        pair.start(0);
        pair.start(1);
        pair
    }

    fn start(&mut self, node: usize) {
        let (port, seed) = (self.clients[node].port.to_string(), self.cluster.address(0));
        let role = match node {
            0 => ["--cluster-peers", &seed, "--expect", "1"],
            _ => ["--join", &seed, "--join-as", "learner"],
        };
        let args = [&role[..], &["--http-port", &port]].concat();
        self.cluster.start(node, &args);
        self.cluster
            .poll_until_some("the node answers reads", |cluster| {
                cluster
                    .try_run(node, "DBSIZE")
                    .filter(|reply| !reply.is_error(""))
            });
    }

    fn set_key(&self, key: &str) {
        assert_eq!(self.cluster.try_run(0, &format!("SET {key} 1")), Some(ok()));
    }

    fn open_feed(&self, node: usize, from: u64) -> EventStream {
        EventStream::open(&self.clients[node], &format!("/v1/changes?from={from}"))
    }

    fn resume_feed(&self, node: usize, last_event_id: u64) -> HttpResponse {
        let client = self.clients[node].with_header("Last-Event-ID", &last_event_id.to_string());
        HttpResponse::read_headers(&mut client.send("GET /v1/changes", b"")).unwrap()
    }
}

/// Checks that the next event is this change, and returns its id.
fn expect_change(events: &mut EventStream, event: &str, key: Option<&str>) -> u64 {
    let (_, id, data) = events.next();
    let index: Value = match id > NEW_GROUP_EVENT_ID_OFFSET {
        true => id.to_string().into(),
        false => id.into(),
    };
    let changes = json!([{ "db": 0, "key": key, "event": event }]);
    assert_eq!(data, json!({ "index": index, "changes": changes }));
    id
}

/// `cluster_pergroup_commands` in `INFO` lists the commands in use that would cover only one group's keys after a
/// split.
#[test]
fn key_listing_and_the_change_feed_are_reported_as_per_group_commands_except_from_the_console() {
    let pair = NodePair::new([2, 1]);
    let counted = || {
        pair.cluster
            .info_field(0, "cluster", "cluster_pergroup_commands")
    };
    let console = pair.clients[0].with_header("Quorate-Console", "1");
    assert_eq!(console.request("GET /v1/keys").status, 200);
    assert_eq!(counted(), "");
    let _feed = pair.open_feed(0, 0);
    assert_eq!(counted(), "change-feed");
    assert_eq!(pair.clients[0].request("GET /v1/keys").status, 200);
    assert_eq!(counted(), "change-feed,scan");
}

#[test]
fn key_requests_are_forwarded_to_the_owning_group_and_metrics_cover_all_groups() {
    let mut pair = NodePair::new([1, 1]);
    let [old, new] = pair.clients.clone();
    let created = old.request_with_body("PUT /v1/keys/foo", b"one");
    let first = created.header("etag");
    split_group(&pair.cluster, 1);
    for client in [&old, &new] {
        let read = client.request("GET /v1/keys/foo");
        assert_eq!((&read.text()[..], read.header("etag")), ("one", first));
    }
    let put = |tag: &str| {
        old.with_header("If-Match", tag)
            .request_with_body("PUT /v1/keys/foo?ttl=900", b"two")
    };
    let written = put(first);
    assert_eq!(written.status, 204, "{}", written.text());
    assert_eq!(put(first).status, 412);
    let second = written.header("etag");
    assert_eq!(
        new.with_header("If-None-Match", second)
            .request("GET /v1/keys/foo")
            .status,
        304
    );
    assert!(
        !old.request("GET /v1/keys/foo")
            .header("quorate-ttl")
            .is_empty()
    );
    assert_eq!(
        new.with_header("If-None-Match", "*")
            .request_with_body("PUT /v1/keys/bar", b"1")
            .status,
        201
    );
    assert_eq!(
        new.request("GET /v1/keys?count=1000").json()["keys"],
        json!(["foo"])
    );

    let both = r#"[["GET","foo"],["GET","bar"]]"#;
    assert_eq!(
        old.post_command("", both).json(),
        json!([{ "result": "two" }, { "result": "1" }])
    );
    for (query, body) in [("?atomic", both), ("", r#"["MGET","foo","bar"]"#)] {
        let refused = old.post_command(query, body);
        assert_eq!(
            (refused.status, &refused.json()["code"]),
            (400, &json!("CROSSSLOT"))
        );
    }
    let moved = old.post_command("", r#"["BLPOP","{foo}list",1]"#);
    assert_eq!(
        (moved.status, moved.header("quorate-leader")),
        (421, &pair.cluster.address(1)[..])
    );

    await_reply(&pair.cluster, 0, "CONFIG SET keyspace-scope cluster", "OK");
    for client in [&old, &new.with_header("Quorate-Console", "1")] {
        assert_eq!(
            client.request("GET /v1/keys?count=1000").json()["keys"]
                .as_array()
                .unwrap()
                .len(),
            2
        );
    }
    let popped = old.post_command(
        "",
        r#"[["RPUSH","{foo}list","job"],["BLPOP","{bar}list","{foo}list",0]]"#,
    );
    assert_eq!(popped.json()[1]["result"], json!(["{foo}list", "job"]));
    let feed = old.request("GET /v1/changes");
    assert!(
        feed.status == 400 && feed.text().contains("scope=group"),
        "{}",
        feed.text()
    );
    let mut events = EventStream::open(&old, "/v1/changes?scope=group");
    pair.set_key("bar");
    expect_change(&mut events, "set", Some("bar"));

    let await_metrics = |lines: &[&str]| {
        for line in lines {
            eventually(line, || {
                old.request("GET /metrics")
                    .text()
                    .lines()
                    .any(|one| one == *line)
            });
        }
    };
    await_metrics(&[
        "redis_cluster_state 1",
        "redis_cluster_slots_ok 16384",
        "quorate_cluster_groups 2",
        "quorate_group_slots{group=\"8192\"} 8192",
        "quorate_group_keys{group=\"8192\"} 1",
    ]);
    assert_eq!(
        old.with_header("If-Match", second)
            .request("DELETE /v1/keys/foo")
            .status,
        204
    );
    pair.cluster.kill(1);
    await_metrics(&[
        "quorate_group_has_leader{group=\"8192\"} 0",
        "quorate_group_has_leader{group=\"0\"} 1",
        "redis_cluster_state 0",
        "redis_cluster_slots_fail 8192",
    ]);
    assert_eq!(old.probe("/readyz").status, 200);
    assert_eq!(old.request("GET /v1/keys/bar").status, 200);
    assert_eq!(old.request("GET /v1/keys").status, 503);
    let down = old.request("GET /v1/keys/foo");
    assert_eq!(down.status, 503, "{}", down.text());
}

#[test]
fn each_group_has_a_change_feed_that_shows_the_split() {
    let mut pair = NodePair::new([1, 4]);
    let [mut old, mut new] = [0, 1].map(|node| pair.open_feed(node, 0));
    pair.set_key("foo");
    split_group(&pair.cluster, 1);
    let [split_id, same] = [&mut old, &mut new].map(|events| {
        expect_change(events, "set", Some("foo"));
        expect_change(events, "split:8192", None)
    });
    assert_eq!(split_id, same);
    let forked = expect_change(&mut new, "group:8192", None);
    assert!(forked > NEW_GROUP_EVENT_ID_OFFSET + split_id);
    let (mut in_old, mut in_new) = (0, 0);
    while in_old <= forked - NEW_GROUP_EVENT_ID_OFFSET {
        pair.set_key("bar");
        pair.set_key("foo");
        in_old = expect_change(&mut old, "set", Some("bar"));
        in_new = expect_change(&mut new, "set", Some("foo"));
    }

    // Checks the new group's node three times: still running, after replaying the split, and restarted from a
    // checkpoint.
    for round in 0..3 {
        if round == 2 {
            assert_eq!(pair.cluster.try_run(1, "SAVE"), Some(ok()));
        }
        if round > 0 {
            pair.cluster.stop(1);
            pair.start(1);
            await_groups(&pair.cluster, 2);
        }
        let mut events = pair.open_feed(1, split_id);
        expect_change(&mut events, "split:8192", None);
        assert_eq!(expect_change(&mut events, "group:8192", None), forked);
        assert_eq!(
            expect_change(&mut pair.open_feed(1, in_new), "set", Some("foo")),
            in_new
        );
        let gap = pair.resume_feed(1, in_old);
        assert_eq!(
            (gap.status, gap.header("quorate-first")),
            (410, &forked.to_string()[..])
        );
        eventually("the old group rejects the new group's event id", || {
            pair.resume_feed(0, in_new).status == 400
        });
        let mut events = pair.open_feed(1, 0);
        pair.set_key("foo");
        assert!(expect_change(&mut events, "set", Some("foo")) > in_new);
    }
}

#[test]
fn the_change_feed_shows_a_split_while_clients_are_blocked() {
    let pair = NodePair::new([1, 1]);
    let _blocked = [(0, "{bar}list"), (1, "{foo}list")].map(|(node, key)| {
        let mut client = pair.cluster.connect(node);
        client.send(&command(&["BLPOP", key, "0"])).unwrap();
        eventually("the client is blocked", || {
            pair.cluster.info_field(node, "clients", "blocked_clients") == "1"
        });
        client
    });
    let [mut old, mut new] = [0, 1].map(|node| pair.open_feed(node, 0));
    split_group(&pair.cluster, 1);
    pair.set_key("bar");
    pair.set_key("foo");
    let split_id = expect_change(&mut old, "split:8192", None);
    assert_eq!(expect_change(&mut new, "split:8192", None), split_id);
    assert!(expect_change(&mut new, "group:8192", None) > NEW_GROUP_EVENT_ID_OFFSET + split_id);
}

#[test]
fn a_move_shows_in_status_metrics_and_both_change_feeds_and_outdates_etags() {
    let pair = NodePair::new([2, 1]);
    let (cluster, client) = (&pair.cluster, &pair.clients[0]);
    split_group(cluster, 1);
    fill(&mut cluster.connect(0), 5000);
    let created = client.request_with_body("PUT /v1/keys/bar", b"one");
    let [mut source, mut target] = [0, 1].map(|node| pair.open_feed(node, 0));
    await_reply(cluster, 0, "CONFIG SET slot-move-rate 1000", "OK");
    let id = start_move(cluster, 1, "0 6000 TO 8192");
    for client in &pair.clients[..2] {
        eventually("the metrics show the move", || {
            let metrics = client.request("GET /metrics").text();
            metrics.contains("quorate_cluster_moves 1\n")
                && metrics
                    .contains("quorate_move_bytes{source=\"0\",target=\"8192\",phase=\"copying\"}")
        });
    }
    let status = run_tool(cluster, program(), &["status", &cluster.address(1)]);
    expect_exit(
        &status,
        0,
        &[&format!("{id}, slots 0-6000 to group 8192: copying")],
    );
    await_reply(cluster, 0, "CONFIG SET slot-move-rate 0", "OK");
    await_phase(cluster, 0, id, "done");

    let put = client.with_header("If-Match", created.header("etag"));
    assert_eq!(
        put.request_with_body("PUT /v1/keys/bar", b"two").status,
        412
    );
    pair.set_key("bar");
    expect_change(&mut source, "moved-out:0-6000:8192", None);
    expect_change(&mut target, "moved-in:0-6000", None);
    expect_change(&mut target, "set", Some("bar"));
    let status = run_tool(cluster, program(), &["status", &cluster.address(1)]);
    expect_exit(&status, 0, &["0-6000", "6001-8191"]);
}

/// Node 1 runs the script in its own log, then forwards it to the other group.
#[test]
fn an_error_that_a_script_returns_is_no_refusal_on_any_route() {
    let mut pair = NodePair::new([4, 2]);
    let script = "redis.call('INCR', KEYS[1]) return redis.error_reply(ARGV[1] .. ' 7 the account is in use')";
    let codes =
        "BUSY CLUSTERDOWN LOADING MISCONF MOVED NOAUTH NOREPLICAS SHUTDOWN TRYAGAIN UNCERTAIN";
    let check = |pair: &NodePair, round: &str| {
        for (node, code) in (0..2).flat_map(|node| codes.split(' ').map(move |code| (node, code))) {
            let (body, plain) = (
                json!(["EVAL", script, "1", "bar", code]),
                &pair.clients[node],
            );
            let once = plain.with_header("Idempotency-Key", &format!("{round}-{node}-{code}"));
            for client in [plain, &once] {
                let response = client.post_command("", &body.to_string());
                assert_eq!(
                    (response.status, &response.json()["code"]),
                    (400, &json!(code)),
                    "node {node}"
                );
            }
        }
    };
    check(&pair, "whole");
    split_group(&pair.cluster, 1);
    check(&pair, "split");
    await_reply(&pair.cluster, 1, "GET bar", "80");

    pair.cluster.kill(0);
    let body = json!(["EVAL", script, "1", "bar", "BUSY"]).to_string();
    eventually("the script is refused", || {
        let status = pair.clients[1].post_command("", &body).status;
        assert!(matches!(status, 503 | 504), "{status}");
        status == 503
    });
}

#[test]
fn values_of_all_sizes_are_served_from_another_group_and_only_if_they_fit_the_budget() {
    let pair = NodePair::new([2, 2]);
    split_group(&pair.cluster, 1);
    let [other, owner] = &pair.clients;
    for length in [0, 16384, 16385, 16386, 32 << 20] {
        let value = Vec::from_iter((0..length).map(|index| (index % 251) as u8));
        let written = owner.request_with_body("PUT /v1/keys/foo", &value);
        let read = other.request("GET /v1/keys/foo");
        assert!(read.body == value, "{length}");
        assert_eq!(read.header("etag"), written.header("etag"));
    }
    other.request_with_body("PUT /v1/keys/bar", &vec![b'x'; 32 << 20]);
    let _unread = [(); 8].map(|()| {
        let mut stream = other.send("GET /v1/keys/bar", b"");
        assert_eq!(HttpResponse::read_headers(&mut stream).unwrap().status, 200);
        stream
    });
    assert_eq!(other.request("GET /v1/keys/foo").status, 503);
    // A conditional request learns the length first, so it is refused without a read.
    let reads = || pair.cluster.info_field(1, "commandstats", "cmdstat_get");
    let (before, conditional) = (reads(), other.with_header("If-None-Match", "\"1\""));
    assert_eq!(conditional.request("GET /v1/keys/foo").status, 503);
    assert_eq!(reads(), before);
}
