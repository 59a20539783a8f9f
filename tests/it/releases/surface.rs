//! Every command, setting, command-line flag, HTTP route and embedding API of an earlier release still exists.

use std::process::Command;

use super::RELEASES;
use super::fixture::fixture_path;
use crate::api::http::{self, HttpResponse};
use crate::kit::{Server, Value, program};

// The example programs of earlier releases must still compile unchanged.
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

#[rustfmt::skip]
#[allow(warnings, clippy::all)]
#[path = "../../releases/826ef0a/examples/mod.rs"]
mod examples_826ef0a;

#[rustfmt::skip]
#[allow(warnings, clippy::all)]
#[path = "../../releases/a270b5b/examples/mod.rs"]
mod examples_a270b5b;

/// Asserts that `exists` holds for each item of `kind` (`command`, `setting`, `flag` or `route`) in every release's
/// `surface.txt`, which lists that release's public interface.
fn expect_released_items_exist(kind: &str, mut exists: impl FnMut(&str) -> bool) {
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
fn every_released_command_exists_and_accepts_its_released_arity() {
    let server = Server::start(&[]);
    let mut client = server.client();
    expect_released_items_exist("command", |item| {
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
fn every_released_setting_still_exists() {
    let server = Server::start(&[]);
    let mut client = server.client();
    expect_released_items_exist("setting", |name| {
        client.call(&["CONFIG", "GET", name]).elements().len() == 2
    });
}

#[test]
fn every_released_command_line_flag_still_exists() {
    let usage = Command::new(program()).arg("--help").output().unwrap();
    let usage = String::from_utf8(usage.stdout).unwrap();
    expect_released_items_exist("flag", |flag| {
        usage.split_whitespace().any(|word| word == flag)
    });
}

#[test]
fn every_released_http_route_still_responds_with_success() {
    let (server, client) = http::start_http_server(&["--change-feed-size", "1mb"]);
    let client = client.with_header("Content-Type", "application/json");
    expect_released_items_exist("route", |route| {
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
