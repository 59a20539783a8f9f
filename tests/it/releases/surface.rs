//! Every released command, setting, flag, HTTP route and embedding API still exists.

use std::process::Command;

use super::RELEASES;
use super::fixture::fixture_path;
use crate::api::http::{self, HttpResponse};
use crate::kit::{Server, Value, program};

// The released examples must still compile unchanged.
#[rustfmt::skip]
#[allow(warnings, clippy::all)]
#[path = "../../releases/1d47c92/examples/mod.rs"]
mod examples_1d47c92;

#[rustfmt::skip]
#[allow(warnings, clippy::all)]
#[path = "../../releases/1286908/examples/mod.rs"]
mod examples_1286908;

#[rustfmt::skip]
#[allow(warnings, clippy::all)]
#[path = "../../releases/d9f6588/examples/mod.rs"]
mod examples_d9f6588;

/// Asserts that `exists` holds for each item of this kind in every release's `surface.txt`, which lists the release's
/// public interface.
fn expect_all(kind: &str, mut exists: impl FnMut(&str) -> bool) {
    let read = |release| std::fs::read_to_string(fixture_path(release, "surface.txt")).unwrap();
    let text = RELEASES.map(read).concat();
    let items = text.lines().filter_map(|line| line.strip_prefix(kind));
    let (present, missing): (Vec<_>, Vec<_>) = items.map(str::trim).partition(|item| exists(item));
    assert!(
        missing.is_empty() && !present.is_empty(),
        "missing {kind}: {missing:?}"
    );
}

#[test]
fn every_command_exists_and_accepts_its_arity() {
    let server = Server::start(1, &[]);
    let mut client = server.client();
    expect_all("command", |item| {
        let (name, arity) = item.split_once(' ').unwrap();
        let released: i64 = arity.parse().unwrap();
        match client.call(&["COMMAND", "INFO", name]).elements() {
            // A negative arity is a minimum argument count, so the command may now accept more forms than it did.
            [Value::Array(info)] => {
                info[1].int() == released || (-released.abs()..0).contains(&info[1].int())
            }
            _ => false,
        }
    });
}

#[test]
fn every_setting_exists() {
    let server = Server::start(1, &[]);
    let mut client = server.client();
    expect_all("setting", |name| {
        client.call(&["CONFIG", "GET", name]).elements().len() == 2
    });
}

#[test]
fn every_flag_exists() {
    let usage = Command::new(program()).arg("--help").output().unwrap();
    let usage = String::from_utf8(usage.stdout).unwrap();
    expect_all("flag", |flag| {
        usage.split_whitespace().any(|word| word == flag)
    });
}

#[test]
fn every_http_route_answers() {
    let (server, client) = http::start_http_server(&["--change-feed-size", "1mb"]);
    let client = client.with_header("Content-Type", "application/json");
    expect_all("route", |route| {
        server.client().run("SET k v");
        let line = route
            .replace("{key}", "k")
            .replace("/subscribe", "/subscribe?channel=c");
        let body = if line.starts_with('P') {
            r#"["PING"]"#
        } else {
            ""
        };
        let response =
            HttpResponse::read_headers(&mut client.send(&line, body.as_bytes())).unwrap();
        (200..300).contains(&response.status)
    });
}
