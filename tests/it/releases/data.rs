//! The current build must read the single-node data directories and `DUMP` payloads that each earlier release wrote.

use std::process::Command;

use quorate::catalog::version::NEWEST;

use super::RELEASES;
use super::fixture::{Fixture, write_probe_key};
use crate::kit::{Connection, Node, Server, TEST_TIMEOUT, bulk, eventually, integer, ok};

#[allow(dead_code)]
#[path = "../../releases/application.rs"]
mod application;

fn expect_fixture_loads(name: &str) {
    for release in RELEASES {
        let fixture = Fixture::unpack(release, name);
        let mut node = fixture.start(1);
        fixture.verify(&mut node.connect());
        write_probe_key(&mut node.connect());
        node.kill();

        // The release's log entries and this build's are replayed together, with a different number of shards.
        let mut node = fixture.start(4);
        let mut client = node.connect();
        assert_eq!(client.run("GETDEL probe"), bulk("new"));
        fixture.verify(&mut client);
        assert_eq!(client.run("SAVE"), ok());
        node.stop();

        fixture.verify(&mut fixture.start(2).connect());
    }
}

#[test]
fn a_segment_log_from_each_release_loads() {
    expect_fixture_loads("segment-log");
}

#[test]
fn a_fjall_log_from_each_release_loads() {
    expect_fixture_loads("fjall-log");
}

#[test]
fn a_checkpoint_with_a_segment_log_from_each_release_loads() {
    expect_fixture_loads("segment-checkpoint");
}

#[test]
fn a_checkpoint_with_a_fjall_log_from_each_release_loads() {
    expect_fixture_loads("fjall-checkpoint");
}

#[test]
fn a_directory_held_at_cluster_version_3_loads_and_rises_only_when_it_is_released() {
    for release in &RELEASES[4..] {
        let fixture = Fixture::unpack(release, "held");
        let directory = fixture.directory(0);
        let stored_version = || std::fs::read_to_string(directory.join("version")).unwrap();
        let args = [fixture.settings(0), vec!["--cluster-version-max", "3"]].concat();
        let mut node = Node::start(&directory, &args);
        let mut client = node.connect();
        fixture.verify(&mut client);
        assert!(client.run("JSON.SET new $ 1").is_error("ERR"));
        assert_eq!(stored_version(), "3\n");

        assert_eq!(client.run("CONFIG SET cluster-version-max 0"), ok());
        eventually("the newest cluster version", || {
            stored_version() == format!("{NEWEST}\n")
        });
        eventually("documents are accepted", || {
            client.run("JSON.SET new $ 1") == ok()
        });
        node.kill();

        // The entries of both versions are replayed, each under its own rules.
        let mut node = fixture.start(4);
        let mut client = node.connect();
        assert_eq!(client.run("JSON.DEL new"), integer(1));
        fixture.verify(&mut client);
        assert_eq!(client.run("SAVE"), ok());
        node.stop();
        fixture.verify(&mut fixture.start(2).connect());

        // Without the line, the version rises at the first start.
        let fixture = Fixture::unpack(release, "held");
        fixture.verify(&mut fixture.start(1).connect());
    }
}

#[test]
fn an_embedded_nodes_directory_from_an_earlier_release_loads() {
    const CHILD_ENV: &str = "QUORATE_RELEASE_APPLICATION";
    if let Ok(release) = std::env::var(CHILD_ENV) {
        let fixture = Fixture::unpack(&release, "application");
        let node = application::start(&fixture.directory(0));
        assert_eq!(application::contents(&node), fixture.expected.queries[0].1);
        let count = node.execute(["BASKET.ADD", "b", "plum"]).wait().unwrap();
        assert_eq!(count.as_int(), Some(3));
        node.stop().wait().unwrap();
    } else {
        // Custom commands are registered once per process, so each release needs a child process. The first release had
        // no custom commands.
        for release in &RELEASES[1..] {
            let mut child = Command::new(std::env::current_exe().unwrap());
            child.args([
                "--exact",
                "releases::data::an_embedded_nodes_directory_from_an_earlier_release_loads",
            ]);
            let output = child.env(CHILD_ENV, release).output().unwrap();
            let text = String::from_utf8_lossy(&output.stdout);
            assert!(text.contains("ok. 1 passed"), "{text}");
        }
    }
}

#[test]
fn dump_payloads_from_each_release_are_restored() {
    let mut server = Server::with_cores(3, &[]);
    for release in RELEASES {
        let mut client = Connection::open(server.port(), TEST_TIMEOUT).unwrap();
        Fixture::unpack(release, "dumps").verify(&mut client);
        let digest = client.run("DEBUG DIGEST");
        server.kill();
        server.launch();
        assert_eq!(server.client().run("DEBUG DIGEST"), digest);
    }
}

#[test]
fn a_legacy_dump_payload_is_accepted_by_each_form_of_restore_unless_corrupt() {
    let payload = b"\x00\x01\x00\x00\x00v\x01Q\x1c\x90^\x96";
    let server = Server::with_cores(3, &[]);
    let mut client = server.client();
    let request = |words: &str, payload: &[u8]| -> Vec<Vec<u8>> {
        words
            .split(' ')
            .map(Vec::from)
            .chain([payload.to_vec()])
            .collect()
    };
    for words in ["RESTORE-ASKING a 0", "WITH DURABILITY high RESTORE b 0"] {
        assert_eq!(client.call(&request(words, payload)), ok());
    }
    client.run("MULTI");
    client.call(&request("RESTORE c 0", payload));
    assert_eq!(client.run("EXEC").elements(), [ok()]);
    assert_eq!(client.run("MGET a b c").elements(), ["v"; 3].map(bulk));
    for offset in 0..payload.len() {
        let mut flipped = *payload;
        flipped[offset] ^= 1;
        let mut resealed = [&payload[..offset % 6], b"\x01Q"].concat();
        resealed.extend(crc32fast::hash(&resealed).to_le_bytes());
        for damaged in [&flipped, &payload[..offset], &resealed] {
            assert!(
                client
                    .call(&request("RESTORE d 0", damaged))
                    .is_error("ERR DUMP payload")
            );
        }
    }
    assert_eq!(client.run("DBSIZE"), integer(3));
}
