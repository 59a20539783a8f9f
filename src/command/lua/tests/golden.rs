//! Runs the golden tests in `golden/`. Each case is a line `> script`, followed by a line with the script's
//! RESP-encoded reply, in which `|` stands for CRLF. The expected replies are those of Redis, so check against a
//! `redis-server` before changing one.
//!
//! `GOLDEN_UPDATE=1 cargo test golden` regenerates the files.

use std::fmt::Write;
use std::path::Path;

use super::*;

fn escaped_reply(script: &str, protocol: Protocol) -> String {
    let input = Input {
        keys: &[],
        args: &[],
        seed: 0,
        protocol,
        limits: Limits::default(),
    };
    let reply = run(
        &sha1(script.as_bytes()),
        script.as_bytes(),
        &input,
        &mut MockServer::default(),
    );
    let mut bytes = Vec::new();
    encode(&reply, protocol, &mut bytes);
    let text = bytes.escape_ascii().to_string().replace("\\r\\n", "|");
    text.replace("\\'", "'").replace("\\\"", "\"")
}

#[test]
fn script_replies_match_redis() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/command/lua/tests/golden");
    let update = std::env::var_os("GOLDEN_UPDATE").is_some();
    let mut count = 0;
    for file in std::fs::read_dir(folder).unwrap() {
        let path = file.unwrap().path();
        let text = std::fs::read_to_string(&path).unwrap();
        let protocol = match path.ends_with("resp3.txt") {
            true => Protocol::Resp3,
            false => Protocol::Resp2,
        };
        let mut found = String::new();
        for line in text.lines() {
            if let Some(script) = line.strip_prefix("> ") {
                let reply = escaped_reply(script, protocol);
                writeln!(found, "{line}\n{reply}").unwrap();
                count += 1;
            } else if line.starts_with('#') {
                writeln!(found, "{line}").unwrap();
            }
        }
        if update {
            std::fs::write(&path, found).unwrap();
            continue;
        }
        for (expected, found) in text.lines().zip(found.lines()) {
            assert_eq!(found, expected, "{}", path.display());
        }
        assert_eq!(found, text, "{}", path.display());
    }
    assert!(count > 400, "{count}");
}
