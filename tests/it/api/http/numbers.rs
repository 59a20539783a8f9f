//! Numbers in HTTP requests and responses keep their full precision, or are rejected.

use super::start_http_server;
use crate::kit::{bulk, ok};

#[test]
fn numeric_arguments_are_stored_as_written() {
    let (server, client) = start_http_server(&[]);
    let numbers = [
        "12345678901234567890123",
        "0.1000000000000000055511",
        "1.50",
        "-0",
        "1E+3",
    ];
    let list = numbers.join(" ,");
    let body = format!(
        r#"[["RPUSH","5\\","\"6",{{"base64":7,"base64":"OA=="}}],["RPUSH","list",{list}]]"#
    );
    assert_eq!(client.post_command("", &body).status, 200);
    let mut resp_client = server.client();
    assert_eq!(
        resp_client.run("LRANGE list 0 -1").elements(),
        numbers.map(bulk)
    );
    assert_eq!(
        resp_client.run("LRANGE 5\\ 0 -1").elements(),
        ["\"6", "8"].map(bulk)
    );
    assert_eq!(client.post_command("", r#"["SET","n",1e999]"#).status, 400);
}

#[test]
fn numeric_replies_keep_full_precision() {
    let (_server, client) = start_http_server(&[]);
    for (body, result) in [
        (
            r#"["INCRBY","n",9223372036854775807]"#,
            "9223372036854775807",
        ),
        (
            r#"["ZINCRBY","z",0.30000000000000004,"m"]"#,
            "0.30000000000000004",
        ),
        (
            r#"["EVAL","return {big_number=ARGV[1]}",0,12345678901234567890123]"#,
            "\"12345678901234567890123\"",
        ),
    ] {
        assert_eq!(
            client.post_command("", body).text(),
            format!("{{\"result\":{result}}}")
        );
    }
}

#[test]
fn ttls_keep_millisecond_precision_and_overflowing_change_feed_indexes_are_rejected() {
    let (server, client) = start_http_server(&["--change-feed-size", "1mb"]);
    let mut resp_client = server.client();
    let mut monitor = server.client();
    assert_eq!(monitor.run("MONITOR"), ok());
    for (ttl, ms) in [("2.007", "2007"), ("2.0071", "2008")] {
        assert!(
            client
                .request_with_body(&format!("PUT /v1/keys/k?ttl={ttl}"), b"v")
                .status
                < 300
        );
        let mut lines = std::iter::repeat_with(|| monitor.reply().text());
        let line = lines.find(|line| line.contains("\"PX\"")).unwrap();
        assert!(line.ends_with(&format!("\"PX\" \"{ms}\"")), "{line}");
    }

    assert_eq!(resp_client.run("SET k v PXAT 9000000000000000123"), ok());
    let before = resp_client.run("PTTL k").int();
    let header = client
        .request("GET /v1/keys/k")
        .header("quorate-ttl")
        .replace('.', "");
    let after = resp_client.run("PTTL k").int();
    assert!(
        (after..=before).contains(&header.parse().unwrap()),
        "{header}"
    );

    let too_large = "18446744073709551616";
    assert_eq!(
        client
            .request(&format!("GET /v1/changes?from={too_large}"))
            .status,
        400
    );
    let resuming = client.with_header("Last-Event-ID", too_large);
    assert_eq!(resuming.request("GET /v1/changes").status, 400);
}
