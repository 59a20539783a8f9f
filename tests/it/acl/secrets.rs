//! Nobody learns a password: not from what is said, shown or kept.

use std::fs;
use std::path::Path;

use crate::kit::{Server, Value, on_each};

/// In every password of the test.
const MARK: &str = "s3cr3t";

fn files(folder: &Path, found: &mut Vec<u8>) {
    for item in fs::read_dir(folder).expect("a folder") {
        let path = item.expect("an item").path();
        match path.is_dir() {
            true => files(&path, found),
            // Some are there for a moment.
            false => found.extend(fs::read(&path).unwrap_or_default()),
        }
    }
}

fn check(server: &Server) {
    let mut monitor = server.wire();
    monitor.run("MONITOR");
    let mut wire = server.wire();
    wire.run("CONFIG SET slowlog-log-slower-than 0 loglevel debug");
    let mut said = Vec::new();
    for request in [
        "ACL SETUSER alice on >s3cr3t-1 +@all ~*",
        "ACL SETUSER alice <s3cr3t-nosuch",
        "ACL SETUSER alice #s3cr3t",
        "ACL SETUSER alice >s3cr3t +nosuch",
        "ACL SETUSER alice (+get >s3cr3t)",
        "ACL SETUSER alice (#s3cr3t",
        "CONFIG SET primaryauth s3cr3t-6",
        "CONFIG SET requirepass s3cr3t-2",
        "CONFIG SET requirepass s3cr3t-2 nosuch 1",
        "CONFIG SET requirepass s3cr3t-2 timeout 1",
        "CONFIG SET requirepass",
        "AUTH s3cr3t-2",
        "AUTH alice s3cr3t-1",
        "AUTH default s3cr3t-3",
        "AUTH default s3cr3t-3 more",
        "HELLO 2 AUTH alice s3cr3t-3",
        "HELLO 2 AUTH alice s3cr3t-1 more",
        "WITH DURABILITY low AUTH alice s3cr3t-1",
        "WITH DURABILITY none AUTH alice s3cr3t-1",
        "ACL DRYRUN alice AUTH alice s3cr3t-1",
        "ACL DRYRUN alice AUTH alice s3cr3t-1 more",
        "MULTI",
        "CONFIG SET requirepass s3cr3t-4",
        "ACL SETUSER alice >s3cr3t-5",
        "EXEC",
        "CLIENT LIST",
        "INFO everything",
        "SLOWLOG GET 1000",
        "ACL LOG 1000",
        "ACL LIST",
        "ACL GETUSER alice",
        "CONFIG GET *",
    ] {
        said.push(format!("{request}: {:?}", text(&wire.run(request))));
    }
    wire.run("CONFIG SET loglevel notice");
    wire.run("ECHO the-end");
    loop {
        let line = monitor.reply().text();
        said.push(format!("MONITOR: {line}"));
        if line.contains("the-end") {
            break;
        }
    }
    said.extend(server.said().lines().map(|line| format!("log: {line}")));
    for line in said {
        let (request, reply) = line.split_once(": ").expect("a reply");
        assert!(!reply.contains(MARK), "{request}: {reply}");
    }
    let mut kept = Vec::new();
    files(server.directory(), &mut kept);
    assert!(kept.len() > 1000);
    let found = kept
        .windows(MARK.len())
        .any(|bytes| bytes == MARK.as_bytes());
    assert!(!found, "a password is on disk");
}

/// All that a reply says.
fn text(value: &Value) -> String {
    match value {
        Value::Array(items) | Value::Map(items) | Value::Set(items) | Value::Push(items) => {
            items.iter().map(text).collect::<Vec<_>>().join(" ")
        }
        Value::Int(number) => number.to_string(),
        Value::Nil | Value::Bool(_) => String::new(),
        value => value.text(),
    }
}

#[test]
fn no_password_is_said_shown_or_kept() {
    on_each(|server| check(&server));
}
