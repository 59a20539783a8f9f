//! Origin checks, authentication and ACLs over HTTP.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use super::{HttpClient, start_http_server};
use crate::kit::{Certificates, Server, TlsConnection, free_port, ok};

pub fn with_basic_auth(client: &HttpClient, name: &str, password: &str) -> HttpClient {
    let encoded = STANDARD.encode(format!("{name}:{password}"));
    client.with_header("Authorization", &format!("Basic {encoded}"))
}

#[test]
fn cross_origin_requests_are_forbidden() {
    let (server, client) = start_http_server(&[]);
    assert_eq!(server.client().run("SET secret 1"), ok());
    let same_origin = format!("http://127.0.0.1:{}", client.port);
    let pages = [
        client.with_header("Origin", "http://evil.example"),
        client.with_header("Origin", "null"),
        client.with_header("Sec-Fetch-Site", "cross-site"),
        client.with_header("Sec-Fetch-Site", "same-site"),
        // DNS rebinding: the page's host name resolves to this machine.
        client.with_header("Host", "evil.example"),
    ];
    for page in &pages {
        for line in [
            "GET /v1/keys",
            "GET /v1/keys/secret",
            "GET /metrics",
            "DELETE /v1/keys/secret",
        ] {
            let response = page.request(line);
            assert_eq!(response.status, 403, "{line}");
            assert!(!response.text().contains("secret"), "{}", response.text());
        }
    }
    assert_eq!(pages[0].request("GET /healthz").status, 403);
    let preflight = client
        .with_header("Origin", "http://evil.example")
        .request("OPTIONS /v1/keys/secret");
    assert_eq!(preflight.header("access-control-allow-origin"), "");
    let page = client
        .with_header("Origin", &same_origin)
        .with_header("Sec-Fetch-Site", "same-origin");
    assert_eq!(page.request("GET /v1/keys/secret").text(), "1");
    assert_eq!(
        client
            .with_header("Host", "localhost:1")
            .request("GET /v1/keys/secret")
            .text(),
        "1"
    );
}

#[test]
fn acl_rules_apply_to_http_requests() {
    let (server, client) = start_http_server(&[]);
    let mut resp_client = server.client();
    for line in [
        "SET app:1 one",
        "SET other:1 two",
        "SET app:list x",
        "DEL app:list",
        "RPUSH app:list 1",
    ] {
        resp_client.run(line);
    }
    let rule = "ACL SETUSER app on >of-the-app ~app:* &app:* -@all +get +set +scan +del";
    assert_eq!(resp_client.run(rule), ok());
    let token = client.with_header("Authorization", "Bearer of-the-app");
    for app in [&token, &with_basic_auth(&client, "app", "of-the-app")] {
        // The response has an ETag, although the user may not run `OBJECT VERSION`.
        let read = app.request("GET /v1/keys/app:1");
        assert_eq!((read.status, read.text()), (200, "one".into()));
        let writer = app.with_header("If-Match", read.header("etag"));
        assert_eq!(
            writer
                .request_with_body("PUT /v1/keys/app:1", b"one")
                .status,
            204
        );
        for line in [
            "GET /v1/keys/other:1",
            "PUT /v1/keys/other:1",
            "DELETE /v1/keys/other:1",
        ] {
            let response = app.request(line);
            assert_eq!(
                (response.status, response.json()["code"].clone()),
                (403, json!("NOPERM")),
                "{line}"
            );
        }
        // The status must not reveal whether a forbidden key exists.
        assert_eq!(
            app.with_header("If-Match", "*")
                .request("DELETE /v1/keys/other:2")
                .status,
            403
        );
        let names = app.request("GET /v1/keys?count=100").text();
        assert!(
            names.contains("app:1") && !names.contains("other"),
            "{names}"
        );
        assert_eq!(
            app.post_command("", r#"["GET","app:1"]"#).json(),
            json!({ "result": "one" })
        );
        assert_eq!(app.post_command("", r#"["MGET","app:1"]"#).status, 403);
        assert_eq!(
            app.post_command("?atomic=true", r#"[["GET","app:1"],["GET","other:1"]]"#)
                .status,
            403
        );
        assert_eq!(app.request("GET /metrics").status, 403);
        assert_eq!(app.request("GET /v1/subscribe?channel=other").status, 403);
    }
    // Scripts run with the user's permissions, also in a transaction.
    let rule = "ACL SETUSER scripts on >of-scripts ~app:* -@all +eval +get";
    assert_eq!(resp_client.run(rule), ok());
    let script = r#"[["EVAL","return redis.call('GET', KEYS[1] or 'other:1')",0]]"#;
    let scripts = client.with_header("Authorization", "Bearer of-scripts");
    for path in ["", "?atomic=true"] {
        let response = scripts.post_command(path, script).text();
        assert!(
            response.contains("No permissions") && !response.contains("two"),
            "{response}"
        );
    }
    for wrong in [
        client.with_header("Authorization", "Bearer nobodys"),
        client.with_header("Authorization", "Digest x"),
        with_basic_auth(&client, "app", "wrong"),
        with_basic_auth(&client, "nobody", ""),
    ] {
        let response = wrong.request("GET /v1/keys/app:1");
        assert_eq!(response.status, 401);
        assert!(response.header("www-authenticate").starts_with("Basic "));
    }

    // With `requirepass`, local clients must authenticate too.
    assert_eq!(resp_client.run("CONFIG SET requirepass all"), ok());
    for line in [
        "GET /v1/keys/app:1",
        "GET /v1/keys",
        "GET /metrics",
        "GET /v1/openapi.json",
        "GET /v1/subscribe?channel=a",
    ] {
        assert_eq!(client.request(line).status, 401, "{line}");
    }
    assert_eq!(client.request("GET /healthz").status, 200);
    assert_eq!(
        with_basic_auth(&client, "default", "all")
            .request("GET /v1/keys/app:1")
            .text(),
        "one"
    );
}

#[test]
fn query_parameters_need_the_same_permissions_as_in_resp() {
    let (server, client) = start_http_server(&[]);
    let mut resp_client = server.client();
    let app = with_basic_auth(&client, "app", "pw");
    for (parameter, grants) in [
        ("db=1", &["+select"][..]),
        ("durability=low", &["+with", "+client|durability"]),
        ("consistency=bounded:5", &["+with", "+client|consistency"]),
    ] {
        let statuses = || {
            [
                app.request_with_body(&format!("PUT /v1/keys/k?{parameter}"), b"v"),
                app.request(&format!("GET /v1/keys/k?{parameter}")),
                app.request(&format!("GET /v1/keys?{parameter}")),
                app.post_command(&format!("?{parameter}"), r#"["SET","k","v"]"#),
                app.post_command(&format!("?atomic&{parameter}"), r#"[["SET","k","v"]]"#),
                app.request(&format!("DELETE /v1/keys/k?{parameter}")),
            ]
            .map(|response| response.status)
        };
        let user = "ACL SETUSER app reset on >pw ~* +@all";
        let denials = grants.join(" ").replace('+', "-");
        assert_eq!(resp_client.run(&format!("{user} {denials}")), ok());
        resp_client.run("ACL LOG RESET");
        assert_eq!(statuses(), [403; 6], "{parameter}");
        assert_eq!(
            resp_client.run("ACL LOG").elements().len(),
            1,
            "{parameter}"
        );
        for grant in grants {
            assert_eq!(resp_client.run(&format!("{user} {denials} {grant}")), ok());
            assert_eq!(statuses(), [201, 200, 200, 200, 200, 204], "{grant}");
        }
    }
}

#[test]
fn remote_clients_need_a_user_with_a_password() {
    let (server, client) = start_http_server(&[]);
    let mut resp_client = server.client();
    assert_eq!(resp_client.run("SET a 1"), ok());
    assert_eq!(resp_client.run("ACL SETUSER app on >pass ~* +@all"), ok());
    assert_eq!(resp_client.run("ACL SETUSER open on nopass ~* +@all"), ok());
    // A request forwarded by a local proxy counts as remote.
    let remote = client.with_header("X-Forwarded-For", "10.1.2.3");
    assert_eq!(remote.request("GET /v1/keys/a").status, 401);
    assert_eq!(
        with_basic_auth(&remote, "open", "x")
            .request("GET /v1/keys/a")
            .status,
        401
    );
    assert_eq!(
        with_basic_auth(&remote, "default", "x")
            .request("GET /v1/keys/a")
            .status,
        401
    );
    assert_eq!(
        with_basic_auth(&remote, "app", "pass")
            .request("GET /v1/keys/a")
            .text(),
        "1"
    );
    assert_eq!(remote.probe("/readyz").status, 200);
}

#[test]
fn https_needs_no_client_certificate() {
    let certificates = Certificates::new();
    let port = free_port();
    let text = port.to_string();
    let (certificate, key) = (
        certificates.path("server.pem"),
        certificates.path("server.key"),
    );
    let args = [
        "--http-port",
        &text,
        "--http-tls",
        "yes",
        "--tls-cert-file",
        &certificate,
        "--tls-key-file",
        &key,
    ];
    let _server = Server::start(&args);
    let mut tls = TlsConnection::connect(&certificates.client_config(), port);
    let request =
        format!("GET /v1/keys HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nConnection: close\r\n");
    assert_eq!(tls.run(&request).as_deref(), Some("HTTP/1.1 200 OK"));
}

#[test]
fn of_two_transactions_that_revoke_each_other_one_is_denied() {
    let (server, client) = start_http_server(&[]);
    let mut operator = server.client();
    for rules in ["", "-flushall"].repeat(10) {
        for name in ["ann", "bob"] {
            let line = format!("ACL SETUSER {name} reset on >secret ~* &* +@all {rules}");
            assert_eq!(operator.run(line.trim()), ok());
        }
        let responses = std::thread::scope(|scope| {
            let requests = [("ann", "bob"), ("bob", "ann")].map(|(name, other)| {
                let client = with_basic_auth(&client, name, "secret");
                let body = json!([["ACL", "SETUSER", other, "-acl"]]).to_string();
                scope.spawn(move || client.post_command("?atomic", &body).text())
            });
            requests.map(|request| request.join().unwrap())
        });
        let [first, second] = [0, 1].map(|at| responses[at].contains("NOPERM"));
        assert_ne!(first, second, "{responses:?}");
    }
}
