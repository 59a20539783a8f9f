//! A forced recovery (`--cluster-recover`) can discard log entries and reuse their indexes, so it starts a new
//! *generation* of the history. Change feed positions, HTTP ETags and `WATCH`ed key versions from before the recovery
//! must not match any in the new generation.

use super::{
    await_groups, await_reply, back_up, expect_exit, expect_replies, kill_and_wipe, recover,
    restore, split_off,
};
use crate::api::http::{EventStream, HttpClient, HttpResponse};
use crate::kit::{Cluster, free_port, ok, program};

const FEED_ARGS: [&str; 4] = ["--change-feed-size", "1mb", "--keyspace-scope", "group"];

/// Starts a node with HTTP, and waits until it has caught up.
fn start_with_http(cluster: &mut Cluster, node: usize, args: &[&str]) -> HttpClient {
    let client = HttpClient::in_namespace_of(&cluster.endpoint(node), free_port());
    let port = client.port.to_string();
    cluster.start(node, &[args, &["--http-port", &port]].concat());
    await_reply(cluster, node, "DBSIZE", ":");
    client
}

fn open_feed(client: &HttpClient, from: u64) -> EventStream {
    EventStream::open(client, &format!("/v1/changes?from={from}"))
}

/// Sets the key `a` 40 times, each in its own log entry. Returns the feed positions and the ETags.
fn write_key_versions(client: &HttpClient, events: &mut EventStream) -> (Vec<u64>, Vec<String>) {
    let put = |_| {
        let written = client.request_with_body("PUT /v1/keys/a", b"value");
        let (name, position, data) = events.next();
        assert_eq!(name, "changes", "{data}");
        (position, written.header("etag").to_string())
    };
    (0..40).map(put).unzip()
}

/// Asserts that resuming the change feed after `position` reports a gap. Returns the first position that is available.
#[track_caller]
fn expect_gap_after(client: &HttpClient, position: u64) -> u64 {
    let client = client.with_header("Last-Event-ID", &position.to_string());
    let head = HttpResponse::read_headers(&mut client.send("GET /v1/changes", b"")).unwrap();
    assert_eq!(head.status, 410, "no gap after {position}");
    head.header("quorate-first").parse().unwrap()
}

/// Makes new writes that reuse the log indexes of writes lost in a recovery. `lost` has the feed positions and ETags of
/// the lost writes; checks that none of them matches a new one. Returns the new positions and ETags.
fn write_and_expect_new_positions_and_etags(
    client: &HttpClient,
    lost: &(Vec<u64>, Vec<String>),
) -> (Vec<u64>, Vec<String>) {
    let (positions, tags) = write_key_versions(client, &mut open_feed(client, 0));
    assert!(tags.iter().all(|tag| !lost.1.contains(tag)), "{tags:?}");
    for position in &lost.0 {
        let first = expect_gap_after(client, *position);
        assert!(first > *position);
        assert_eq!(open_feed(client, first).next().1, positions[0]);
    }
    (positions, tags)
}

#[test]
fn each_recovery_causes_a_feed_gap_and_invalidates_etags() {
    let mut cluster = Cluster::on_loopback(2, &FEED_ARGS).with_cores(&[4, 1]);
    let mut client = start_with_http(&mut cluster, 0, &[]);
    for (leader, survivor) in [(0, 1), (1, 0)] {
        let address = cluster.address(leader);
        let learner = ["--join", &address, "--join-as", "learner"];
        start_with_http(&mut cluster, survivor, &learner);
        cluster.stop(survivor);
        let lost = write_key_versions(&client, &mut open_feed(&client, 0));
        kill_and_wipe(&mut cluster, &[leader]);
        expect_exit(&recover(&mut cluster, survivor, "--yes"), 0, &[]);
        client = start_with_http(&mut cluster, survivor, &[]);
        let (positions, tags) = write_and_expect_new_positions_and_etags(&client, &lost);

        // Restart twice: first replaying the log, then loading the checkpoint that `SAVE` wrote. The new positions and
        // ETags must survive both.
        for _ in 0..2 {
            cluster.stop(survivor);
            client = start_with_http(&mut cluster, survivor, &[]);
            assert_eq!(open_feed(&client, positions[0] + 1).next().1, positions[1]);
            assert!(expect_gap_after(&client, lost.0[39]) <= positions[0]);
            assert_eq!(client.request("GET /v1/keys/a").header("etag"), tags[39]);
            assert_eq!(cluster.try_run(survivor, "SAVE"), Some(ok()));
        }
        let unchanged = client.with_header("If-Match", &tags[39]);
        assert_eq!(unchanged.request("DELETE /v1/keys/a").status, 204);
    }
}

#[test]
fn recovering_a_group_other_than_the_first_causes_a_feed_gap_and_invalidates_etags() {
    let mut cluster = Cluster::on_loopback(3, &FEED_ARGS).with_cores(&[1, 1, 4]);
    cluster.bootstrap(1);
    split_off(&mut cluster, 1..2, 8192);
    cluster.stop(1);
    let client = start_with_http(&mut cluster, 1, &[]);
    let leader = cluster.address(1);
    start_with_http(
        &mut cluster,
        2,
        &["--join", &leader, "--join-as", "learner"],
    );
    cluster.stop(2);
    let lost = write_key_versions(&client, &mut open_feed(&client, 0));

    kill_and_wipe(&mut cluster, &[1]);
    expect_exit(&recover(&mut cluster, 2, "--yes"), 0, &[]);
    let client = start_with_http(&mut cluster, 2, &[]);
    await_groups(&cluster, 2);
    write_and_expect_new_positions_and_etags(&client, &lost);
}

#[test]
fn a_restored_group_reports_a_feed_gap_and_invalidates_watches_made_through_other_groups() {
    let mut cluster = Cluster::on_loopback(3, &FEED_ARGS).with_cores(&[1, 4, 1]);
    let folder = tempfile::tempdir().unwrap();
    cluster.bootstrap(1);
    split_off(&mut cluster, 1..2, 8192);
    back_up(&cluster, program(), folder.path());
    cluster.stop(1);
    let client = start_with_http(&mut cluster, 1, &[]);
    let lost = write_key_versions(&client, &mut open_feed(&client, 0));
    let mut watcher = cluster.connect(0);
    expect_replies(&mut watcher, &[("WATCH {a}absent", "OK")]);

    kill_and_wipe(&mut cluster, &[1]);
    restore(&cluster, 1, folder.path(), &["--slots", "8192-16383"]);
    let flags = format!("--as-group 8192 --join {} --yes", cluster.address(0));
    expect_exit(&recover(&mut cluster, 1, &flags), 0, &[]);
    let client = start_with_http(&mut cluster, 1, &[]);
    await_groups(&cluster, 2);
    write_and_expect_new_positions_and_etags(&client, &lost);
    let transaction = [("MULTI", "OK"), ("GET a", "QUEUED")];
    expect_replies(&mut watcher, &transaction);
    expect_replies(&mut watcher, &[("EXEC", "nil")]);
    expect_replies(&mut watcher, &[("WATCH a", "OK")]);
    expect_replies(&mut watcher, &transaction);
    expect_replies(&mut watcher, &[("EXEC", "[value]")]);

    // A new replica has the same positions and ETags.
    let leader = cluster.address(1);
    let replica = start_with_http(&mut cluster, 2, &["--join", &leader]);
    let (positions, tags) = write_key_versions(&client, &mut open_feed(&replica, 0));
    assert_eq!(open_feed(&client, positions[0]).next().1, positions[0]);
    assert_eq!(replica.request("GET /v1/keys/a").header("etag"), tags[39]);
}
