//! Passwords never appear in replies, MONITOR, logs or files.

use std::fs;
use std::path::Path;

use crate::kit::{Server, Value, for_each_core_count};

/// A substring of every password in the test.
const SECRET: &str = "s3cr3t";

fn read_all_files(folder: &Path, found: &mut Vec<u8>) {
    for item in fs::read_dir(folder).expect("a folder") {
        let path = item.expect("an item").path();
        match path.is_dir() {
            true => read_all_files(&path, found),
            // A temporary file may be deleted meanwhile.
            false => found.extend(fs::read(&path).unwrap_or_default()),
        }
    }
}

fn check_no_password_leaks(server: &Server) {
    let mut monitor = server.client();
    monitor.run("MONITOR");
    let mut client = server.client();
    client.run("CONFIG SET slowlog-log-slower-than 0 loglevel debug");
    let mut outputs = Vec::new();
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
        outputs.push(format!("{request}: {:?}", all_text(&client.run(request))));
    }
    client.run("CONFIG SET loglevel notice");
    client.run("ECHO the-end");
    loop {
        let line = monitor.reply().text();
        outputs.push(format!("MONITOR: {line}"));
        if line.contains("the-end") {
            break;
        }
    }
    outputs.extend(server.output().lines().map(|line| format!("log: {line}")));
    for line in outputs {
        let (request, reply) = line.split_once(": ").expect("a reply");
        assert!(!reply.contains(SECRET), "{request}: {reply}");
    }
    let mut persisted = Vec::new();
    read_all_files(server.directory(), &mut persisted);
    assert!(persisted.len() > 1000);
    let found = persisted
        .windows(SECRET.len())
        .any(|bytes| bytes == SECRET.as_bytes());
    assert!(!found, "a password is on disk");
}

/// All text in a reply.
fn all_text(value: &Value) -> String {
    match value {
        Value::Array(items) | Value::Map(items) | Value::Set(items) | Value::Push(items) => {
            items.iter().map(all_text).collect::<Vec<_>>().join(" ")
        }
        Value::Int(number) => number.to_string(),
        Value::Nil | Value::Bool(_) => String::new(),
        value => value.text(),
    }
}

#[test]
fn passwords_never_appear_in_replies_logs_or_files() {
    for_each_core_count(|server| check_no_password_leaks(&server));
}
