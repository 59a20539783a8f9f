//! User-supplied text cannot inject lines or fields into any output.

use std::io::BufRead;
use std::process::Command;

use crate::api::http::{self, HttpResponse};
use crate::kit::{SERVER_CORES, Server, Value, bulk, eventually, ok, program};

/// Sequences that some parsers treat as a line break.
const LINE_BREAKS: [&str; 8] = [
    "\r\n", "\n", "\r", "\x0b", "\x0c", "\x1c", "\u{85}", "\u{2028}",
];

/// Text that tries to inject a line: each line break in `breaks` is followed by `forged:1`.
fn injection_text(breaks: &[&str]) -> String {
    breaks
        .iter()
        .fold("x".into(), |text: String, one| text + one + "forged:1")
}

fn expect_no_forged_line(what: &str, text: &str) {
    for one in LINE_BREAKS {
        assert!(!text.contains(&format!("{one}forged")), "{what}: {text:?}");
    }
}

#[test]
fn no_injection_into_info_metrics_or_the_log() {
    let (server, client) = http::start_http_server(&[]);
    let mut resp_client = server.client();
    for one in LINE_BREAKS {
        let text = injection_text(&[one]) + " not found";
        let reply = resp_client.call(&["EVAL", "return redis.error_reply(ARGV[1])", "0", &text]);
        assert!(matches!(reply, Value::Error(_)));
    }
    resp_client.call(&["EVAL", "return {err=string.rep('X', 1000)}", "0"]);
    let log = "redis.log(redis.LOG_WARNING, ARGV[1])";
    resp_client.call(&["EVAL", log, "0", &injection_text(&LINE_BREAKS)]);
    let info = resp_client.run("INFO everything").text();
    expect_no_forged_line("INFO", &info);
    let errors = "errorstat_ERR:count=1\r\nerrorstat_x:count=3\r\nerrorstat_x_forged_1:count=5\r\n";
    assert!(info.contains(errors), "{info}");
    let metrics = client.request("GET /metrics").text();
    assert!(
        metrics.contains("redis_errors_total{err=\"x_forged_1\"} 5\n"),
        "{metrics}"
    );
    expect_no_forged_line("metrics", &metrics);
    eventually("the script's message to be logged", || {
        server.output().contains("forged")
    });
    expect_no_forged_line("the log", &server.output());
}

#[test]
fn no_injection_through_settings() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join(injection_text(&LINE_BREAKS));
    std::fs::write(&file, "").unwrap();
    let server = Server::start_with_config(&file, SERVER_CORES);
    let mut resp_client = server.client();
    let info = resp_client.run("INFO server").text();
    assert!(info.contains("x\\r\\nforged:1"), "{info}");
    expect_no_forged_line("INFO", &info);
    let set = [
        "CONFIG",
        "SET",
        "sentinel-master-name",
        &injection_text(&LINE_BREAKS),
    ];
    assert_eq!(
        (resp_client.call(&set), resp_client.run("CONFIG REWRITE")),
        (ok(), ok())
    );
    let written = std::fs::read_to_string(&file).unwrap();
    assert!(written.contains("forged"));
    expect_no_forged_line("the config file", &written);
}

#[test]
fn no_injection_into_error_or_status_replies() {
    let server = Server::start(&[]);
    let (mut resp_client, text) = (server.client(), "x\r\n+forged\r\n");
    for request in [
        &[text][..],
        &["CLIENT", text],
        &["CONFIG", "SET", text, "1"],
        &["ACL", "SETUSER", "u", text],
        &["XREADGROUP", "GROUP", text, "c", "STREAMS", text, ">"],
        &["EVAL", "return {ok=ARGV[1]}", "0", text],
        &["EVAL", "error(ARGV[1])", "0", text],
    ] {
        let reply = resp_client.call(request).text();
        assert!(
            reply.contains("forged") && !reply.contains(['\r', '\n']),
            "{reply:?}"
        );
        assert_eq!(resp_client.run("ECHO next"), bulk("next"), "{request:?}");
    }
}

#[test]
fn no_injection_into_client_or_user_lists() {
    let server = Server::start(&[]);
    let mut resp_client = server.client();
    for text in ["x forged=1", "x\nforged", "x\u{2028}forged"] {
        assert!(
            resp_client
                .call(&["CLIENT", "SETNAME", text])
                .is_error("ERR")
        );
        assert!(
            resp_client
                .call(&["CLIENT", "SETINFO", "LIB-NAME", text])
                .is_error("ERR")
        );
    }
    for rule in [
        "~x\nforged",
        "&x forged",
        "+select|0\nforged",
        "+select|0 +@all",
    ] {
        assert!(
            resp_client
                .call(&["ACL", "SETUSER", "u", rule])
                .is_error("ERR"),
            "{rule:?}"
        );
    }
    let name = injection_text(&["\x1c", "\u{2028}", "\u{a0}"]);
    assert_eq!(
        resp_client.call(&["ACL", "SETUSER", &name, "on", "nopass"]),
        ok()
    );
    let mut other = server.client();
    assert_eq!(other.call(&["AUTH", &name, "any"]), ok());
    assert!(other.run("GET k").is_error("NOPERM"));
    let log = resp_client.run("ACL LOG");
    let fields = log.elements()[0].elements();
    let index = fields
        .iter()
        .position(|one| *one == bulk("client-info"))
        .unwrap();
    for text in [
        resp_client.run("CLIENT LIST").text(),
        fields[index + 1].text(),
    ] {
        assert!(text.contains("forged"));
        expect_no_forged_line("a client info line", &text);
        assert!(
            text.split_whitespace().all(|field| field.contains('=')),
            "{text}"
        );
    }
}

#[test]
fn no_injection_into_server_sent_events_http_headers_or_exported_json_lines() {
    let (server, client) = http::start_http_server(&["--change-feed-size", "1mb"]);
    let (mut resp_client, text) = (server.client(), "x\r\n\r\ndata: forged\n\n\"}");
    let mut streams = ["GET /v1/subscribe?pattern=x*", "GET /v1/changes"].map(|line| {
        let mut stream = client.send(line, b"");
        assert_eq!(HttpResponse::read_headers(&mut stream).unwrap().status, 200);
        stream
    });
    resp_client.call(&["PUBLISH", text, text]);
    assert_eq!(resp_client.call(&["SET", text, text]), ok());
    for stream in &mut streams {
        let mut lines = stream.lines().map(Result::unwrap);
        let line = lines.find(|line| line.starts_with("data: ")).unwrap();
        let data: serde_json::Value = serde_json::from_str(&line[6..]).unwrap();
        assert!(
            data["message"] == text || data["changes"][0]["key"] == text,
            "{data}"
        );
    }

    let script = [
        "EVAL",
        "return {err=ARGV[1]}",
        "0",
        "MOVED 1 x\r\nforged: 1",
    ];
    let response = client.post_command("", &serde_json::to_string(&script).unwrap());
    assert_eq!(
        (
            response.status,
            response.header("quorate-leader"),
            response.header("forged")
        ),
        (400, "", "")
    );

    let file = server.directory().join("keys.jsonl");
    let from = format!("127.0.0.1:{}", server.port());
    let mut export = Command::new(program());
    export
        .args(["export", "--from", &from, "--format", "jsonl"])
        .arg(&file);
    assert!(export.output().unwrap().status.success());
    let exported = std::fs::read_to_string(file).unwrap();
    assert_eq!(exported.lines().count(), 1);
    let entry: serde_json::Value = serde_json::from_str(&exported).unwrap();
    assert!(entry["key"] == text && entry["value"] == text, "{entry}");
}
