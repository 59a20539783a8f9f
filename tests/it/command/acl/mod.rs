//! ACL users: permissions, replication to every node, and password secrecy.
//!
//! The golden scripts in `scripts/*.txt` hold requests with their expected replies:
//!
//! | line | meaning |
//! |---|---|
//! | `# text` | a comment; the first line must be one |
//! | `!as name` | sends the following requests on the connection called `name`, which is opened at first use |
//! | `> ACL WHOAMI` | a request, quoted as in redis-cli |
//! | `=reply` | the expected reply to the preceding request |
//!
//! `GOLDEN_UPDATE=1` rewrites the replies: review the diff before you commit it.

mod cluster;
mod files;
mod in_flight;
mod logins;
mod mutual;
mod restarts;
mod revocation;
mod secrets;
mod startup;

use std::collections::HashMap;
use std::fs;
use std::path::PathBuf;

use crate::kit::{Server, TestClient, for_each_core_count, format_reply};

/// The paths of all golden scripts, sorted by name.
fn script_paths() -> Vec<PathBuf> {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/command/acl/scripts");
    let items = fs::read_dir(folder).expect("the folder is there");
    let mut paths: Vec<PathBuf> = items.map(|item| item.expect("an item").path()).collect();
    paths.sort();
    paths
}

/// Runs a golden script. Returns the script's text with the actual replies in place of the expected ones.
fn run_script(script: &str, server: &Server) -> String {
    let mut actual = String::new();
    let mut clients: HashMap<String, TestClient> = HashMap::new();
    let mut name = "first".to_string();
    for line in script.lines() {
        if let Some(other) = line.strip_prefix("!as ") {
            name = other.to_string();
        } else if !line.starts_with("> ") && !line.starts_with('#') && !line.is_empty() {
            // Skip the recorded reply.
            continue;
        }
        actual.push_str(line);
        actual.push('\n');
        if let Some(request) = line.strip_prefix("> ") {
            let client = clients
                .entry(name.clone())
                .or_insert_with(|| server.client());
            client.send(format!("{request}\r\n"));
            let reply = match client.try_reply() {
                Some(reply) => without_client_id(format_reply(&reply)),
                None => "closed".into(),
            };
            // Escape the reply, so that it cannot be mistaken for a script line.
            actual.push_str(&format!("{}\n", format!("={reply}").replace('\n', "\\n")));
        }
    }
    actual
}

/// Replaces the client id in the reply of `HELLO`. Ids start at a random number.
fn without_client_id(mut reply: String) -> String {
    if let Some((start, end)) = reply.find(" id :").zip(reply.find(" mode ")) {
        reply.replace_range(start..end, " id ID");
    }
    reply
}

/// Resets users, the ACL log and the data.
fn reset_server(server: &Server) {
    let mut client = server.client();
    for user in client.run("ACL USERS").elements() {
        if user.text() != "default" {
            client.call(&["ACL", "DELUSER", &user.text()]);
        }
    }
    client.run("ACL SETUSER default reset on nopass ~* &* +@all");
    client.run("ACL LOG RESET");
    client.run("FLUSHALL");
}

#[test]
fn acl_replies_match_the_golden_scripts() {
    let update = std::env::var_os("GOLDEN_UPDATE").is_some();
    for_each_core_count(|server| {
        for path in script_paths() {
            let script = fs::read_to_string(&path).expect("a script is text");
            assert!(
                script.starts_with("# "),
                "{} must start with a comment",
                path.display()
            );
            reset_server(&server);
            let actual = run_script(&script, &server);
            if update {
                fs::write(&path, &actual).expect("the script can be written");
                continue;
            }
            let lines = script.lines().zip(actual.lines()).enumerate();
            for (number, (want, have)) in lines {
                assert_eq!(want, have, "{}:{}", path.display(), number + 1);
            }
            assert_eq!(script.lines().count(), actual.lines().count());
        }
    });
}
