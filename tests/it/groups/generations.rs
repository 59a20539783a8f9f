//! A forced recovery reuses log indexes. Feed positions, ETags and watches from before it must not match the new history.

use super::{
    await_groups, await_reply, back_up, destroy, expect, expect_exit, recover, restore, split_off,
};
use crate::api::http::{Client, Events, HttpResponse};
use crate::kit::{Cluster, free_port, ok, program};

const FEED: [&str; 2] = ["--change-feed-size", "1mb"];

/// Starts a node with HTTP, and waits until it has caught up.
fn start(cluster: &mut Cluster, node: usize, args: &[&str]) -> Client {
    let client = Client::in_namespace_of(&cluster.endpoint(node), free_port());
    let port = client.port.to_string();
    cluster.start(node, &[args, &["--http-port", &port]].concat());
    await_reply(cluster, node, "DBSIZE", ":");
    client
}

fn feed(client: &Client, from: u64) -> Events {
    Events::open(client, &format!("/v1/changes?from={from}"))
}

/// Sets the key `a` 40 times, each in its own log entry. Returns the feed positions and the ETags.
fn write(client: &Client, events: &mut Events) -> (Vec<u64>, Vec<String>) {
    let put = |_| {
        let written = client.request_with_body("PUT /v1/keys/a", b"value");
        let (name, position, data) = events.next();
        assert_eq!(name, "changes", "{data}");
        (position, written.header("etag").to_string())
    };
    (0..40).map(put).unzip()
}

/// Expects a gap after `position`, and returns where the feed resumes.
#[track_caller]
fn gap_after(client: &Client, position: u64) -> u64 {
    let client = client.with_header("Last-Event-ID", &position.to_string());
    let head = HttpResponse::head(&mut client.send("GET /v1/changes", b"")).unwrap();
    assert_eq!(head.status, 410, "no gap after {position}");
    head.header("quorate-first").parse().unwrap()
}

/// Writes over the indexes of the `lost` writes, and checks that none of those is mistaken for a new one.
fn overwrite(client: &Client, lost: &(Vec<u64>, Vec<String>)) -> (Vec<u64>, Vec<String>) {
    let (positions, tags) = write(client, &mut feed(client, 0));
    assert!(tags.iter().all(|tag| !lost.1.contains(tag)), "{tags:?}");
    for position in &lost.0 {
        let first = gap_after(client, *position);
        assert!(first > *position);
        assert_eq!(feed(client, first).next().1, positions[0]);
    }
    (positions, tags)
}

#[test]
fn each_recovery_causes_a_feed_gap_and_invalidates_etags() {
    let mut cluster = Cluster::on_loopback(2, 1, &FEED).with_cores(&[4, 1]);
    let mut client = start(&mut cluster, 0, &[]);
    for (leader, survivor) in [(0, 1), (1, 0)] {
        let address = cluster.address(leader);
        let learner = ["--join", &address, "--join-as", "learner"];
        start(&mut cluster, survivor, &learner);
        cluster.stop(survivor);
        let lost = write(&client, &mut feed(&client, 0));
        destroy(&mut cluster, &[leader]);
        expect_exit(&recover(&mut cluster, survivor, "--yes"), 0, &[]);
        client = start(&mut cluster, survivor, &[]);
        let (positions, tags) = overwrite(&client, &lost);

        // A replay of the recovery, and then a checkpoint after it, keep the new positions and ETags.
        for _ in 0..2 {
            cluster.stop(survivor);
            client = start(&mut cluster, survivor, &[]);
            assert_eq!(feed(&client, positions[0] + 1).next().1, positions[1]);
            assert!(gap_after(&client, lost.0[39]) <= positions[0]);
            assert_eq!(client.request("GET /v1/keys/a").header("etag"), tags[39]);
            assert_eq!(cluster.try_run(survivor, "SAVE"), Some(ok()));
        }
        let unchanged = client.with_header("If-Match", &tags[39]);
        assert_eq!(unchanged.request("DELETE /v1/keys/a").status, 204);
    }
}

#[test]
fn a_restored_group_reports_a_gap_and_aborts_watches_of_other_groups() {
    let mut cluster = Cluster::on_loopback(3, 1, &FEED).with_cores(&[1, 4, 1]);
    let folder = tempfile::tempdir().unwrap();
    cluster.bootstrap(1);
    split_off(&mut cluster, 1..2, 8192);
    back_up(&cluster, program(), folder.path());
    cluster.stop(1);
    let client = start(&mut cluster, 1, &[]);
    let lost = write(&client, &mut feed(&client, 0));
    let mut watcher = cluster.connect(0);
    expect(&mut watcher, &[("WATCH {a}absent", "OK")]);

    destroy(&mut cluster, &[1]);
    restore(&cluster, 1, folder.path(), &["--slots", "8192-16383"]);
    let flags = format!("--as-group 8192 --join {} --yes", cluster.address(0));
    expect_exit(&recover(&mut cluster, 1, &flags), 0, &[]);
    let client = start(&mut cluster, 1, &[]);
    await_groups(&cluster, 2);
    overwrite(&client, &lost);
    let transaction = [("MULTI", "OK"), ("GET a", "QUEUED")];
    expect(&mut watcher, &transaction);
    expect(&mut watcher, &[("EXEC", "nil")]);
    expect(&mut watcher, &[("WATCH a", "OK")]);
    expect(&mut watcher, &transaction);
    expect(&mut watcher, &[("EXEC", "[value]")]);

    // A new replica has the same positions and ETags.
    let leader = cluster.address(1);
    let replica = start(&mut cluster, 2, &["--join", &leader]);
    let (positions, tags) = write(&client, &mut feed(&replica, 0));
    assert_eq!(feed(&client, positions[0]).next().1, positions[0]);
    assert_eq!(replica.request("GET /v1/keys/a").header("etag"), tags[39]);
}
