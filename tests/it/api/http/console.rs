//! The web console. The browser test needs Debian's Chromium, which `scripts/install --long` installs.

use std::path::Path;

use super::start_http_server;
use crate::clients::run_program;
use crate::kit::ok;

#[test]
#[ignore = "for --long: it needs a browser"]
fn every_console_view_opens_in_chromium() {
    let (server, client) = start_http_server(&[]);
    let mut resp_client = server.client();
    for line in [
        "HSET user:1 name ada town <script>window.stolen=1</script>",
        "RPUSH queue first second",
        "SADD tags red",
        "ZADD scores 2.5 ada",
        "XADD events * kind login",
        r#"SET json {"deep":[1,2]}"#,
        "CONFIG SET slowlog-log-slower-than 1000",
        "DEBUG SLEEP 0.01",
    ] {
        assert!(!resp_client.run(line).is_error(""), "{line}");
    }
    assert_eq!(resp_client.call(&[&b"SET"[..], b"\xff\0", b"binary"]), ok());
    assert_eq!(resp_client.run("CLIENT SETNAME watcher"), ok());
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/api/http/console.js");
    let screenshot_dir = std::env::var("QUORATE_PICTURES").ok();
    let mut args = vec![
        script.display().to_string(),
        format!("http://127.0.0.1:{}", client.port),
    ];
    args.extend(screenshot_dir);
    run_program(Path::new("node"), &args, None);
}

#[test]
fn the_console_page_loads_no_external_resources() {
    let (_server, client) = start_http_server(&[]);
    let response = client.request("GET /");
    let page = response.text();
    assert_eq!(
        (response.status, response.header("content-type")),
        (200, "text/html; charset=utf-8")
    );
    let policy = response.header("content-security-policy");
    assert!(
        policy.starts_with("default-src 'none'; connect-src 'self';"),
        "{policy}"
    );
    let nonce = policy
        .split("'nonce-")
        .nth(1)
        .unwrap()
        .split('\'')
        .next()
        .unwrap();
    assert_eq!(page.matches(&format!("nonce=\"{nonce}\"")).count(), 2);
    assert!(!page.contains("NONCE") && !page.contains("src=") && page.contains("views.cluster"));
    assert_ne!(
        client.request("GET /").header("content-security-policy"),
        policy
    );
}
