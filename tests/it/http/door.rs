//! Who is answered, and what he may.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use super::{Client, start};
use crate::kit::{Certificates, Secured, Server, free_port, ok};

fn basic(client: &Client, name: &str, password: &str) -> Client {
    let encoded = STANDARD.encode(format!("{name}:{password}"));
    client.with("Authorization", &format!("Basic {encoded}"))
}

#[test]
fn a_page_of_another_origin_gets_nothing() {
    let (server, client) = start(&[]);
    assert_eq!(server.wire().run("SET secret 1"), ok());
    let own = format!("http://127.0.0.1:{}", client.port);
    let pages = [
        client.with("Origin", "http://evil.example"),
        client.with("Origin", "null"),
        client.with("Sec-Fetch-Site", "cross-site"),
        client.with("Sec-Fetch-Site", "same-site"),
        // Its own name leads to this machine.
        client.with("Host", "evil.example"),
    ];
    for page in &pages {
        for line in [
            "GET /v1/keys",
            "GET /v1/keys/secret",
            "GET /metrics",
            "DELETE /v1/keys/secret",
        ] {
            let answer = page.ask(line);
            assert_eq!(answer.status, 403, "{line}");
            assert!(!answer.text().contains("secret"), "{}", answer.text());
        }
    }
    assert_eq!(pages[0].ask("GET /healthz").status, 403);
    let asked_first = client
        .with("Origin", "http://evil.example")
        .ask("OPTIONS /v1/keys/secret");
    assert_eq!(asked_first.header("access-control-allow-origin"), "");
    let page = client
        .with("Origin", &own)
        .with("Sec-Fetch-Site", "same-origin");
    assert_eq!(page.ask("GET /v1/keys/secret").text(), "1");
    assert_eq!(
        client
            .with("Host", "localhost:1")
            .ask("GET /v1/keys/secret")
            .text(),
        "1"
    );
}

#[test]
fn users_may_here_what_they_may() {
    let (server, client) = start(&[]);
    let mut wire = server.wire();
    for line in [
        "SET app:1 one",
        "SET other:1 two",
        "SET app:list x",
        "DEL app:list",
        "RPUSH app:list 1",
    ] {
        wire.run(line);
    }
    let rule = "ACL SETUSER app on >of-the-app ~app:* &app:* -@all +get +set +scan +del";
    assert_eq!(wire.run(rule), ok());
    let token = client.with("Authorization", "Bearer of-the-app");
    for app in [&token, &basic(&client, "app", "of-the-app")] {
        // With its version and all, though the user may not ask for that by itself.
        let read = app.ask("GET /v1/keys/app:1");
        assert_eq!((read.status, read.text()), (200, "one".into()));
        let writer = app.with("If-Match", read.header("etag"));
        assert_eq!(writer.ask_with("PUT /v1/keys/app:1", b"one").status, 204);
        for line in [
            "GET /v1/keys/other:1",
            "PUT /v1/keys/other:1",
            "DELETE /v1/keys/other:1",
        ] {
            let answer = app.ask(line);
            assert_eq!(
                (answer.status, answer.json()["code"].clone()),
                (403, json!("NOPERM")),
                "{line}"
            );
        }
        // Whether it is there is not his to know either.
        assert_eq!(
            app.with("If-Match", "*")
                .ask("DELETE /v1/keys/other:2")
                .status,
            403
        );
        let names = app.ask("GET /v1/keys?count=100").text();
        assert!(
            names.contains("app:1") && !names.contains("other"),
            "{names}"
        );
        assert_eq!(
            app.command("", r#"["GET","app:1"]"#).json(),
            json!({ "result": "one" })
        );
        assert_eq!(app.command("", r#"["MGET","app:1"]"#).status, 403);
        assert_eq!(
            app.command("?atomic=true", r#"[["GET","app:1"],["GET","other:1"]]"#)
                .status,
            403
        );
        assert_eq!(app.ask("GET /metrics").status, 403);
        assert_eq!(app.ask("GET /v1/subscribe?channel=other").status, 403);
    }
    // Nor does a script in a transaction see more than its user.
    let rule = "ACL SETUSER scripts on >of-scripts ~app:* -@all +eval +get";
    assert_eq!(wire.run(rule), ok());
    let script = r#"[["EVAL","return redis.call('GET', KEYS[1] or 'other:1')",0]]"#;
    let scripts = client.with("Authorization", "Bearer of-scripts");
    for path in ["", "?atomic=true"] {
        let answer = scripts.command(path, script).text();
        assert!(
            answer.contains("No permissions") && !answer.contains("two"),
            "{answer}"
        );
    }
    for wrong in [
        client.with("Authorization", "Bearer nobodys"),
        client.with("Authorization", "Digest x"),
        basic(&client, "app", "wrong"),
        basic(&client, "nobody", ""),
    ] {
        let answer = wrong.ask("GET /v1/keys/app:1");
        assert_eq!(answer.status, 401);
        assert!(answer.header("www-authenticate").starts_with("Basic "));
    }

    // With a password for everybody, this machine needs one as well.
    assert_eq!(wire.run("CONFIG SET requirepass all"), ok());
    for line in [
        "GET /v1/keys/app:1",
        "GET /v1/keys",
        "GET /metrics",
        "GET /v1/openapi.json",
        "GET /v1/subscribe?channel=a",
    ] {
        assert_eq!(client.ask(line).status, 401, "{line}");
    }
    assert_eq!(client.ask("GET /healthz").status, 200);
    assert_eq!(
        basic(&client, "default", "all")
            .ask("GET /v1/keys/app:1")
            .text(),
        "one"
    );
}

#[test]
fn a_database_or_level_needs_the_permission_that_resp_needs() {
    let (server, client) = start(&[]);
    let mut wire = server.wire();
    let app = basic(&client, "app", "pw");
    for (parameter, grants) in [
        ("db=1", &["+select"][..]),
        ("durability=low", &["+with", "+client|durability"]),
        ("consistency=bounded:5", &["+with", "+client|consistency"]),
    ] {
        let statuses = || {
            [
                app.ask_with(&format!("PUT /v1/keys/k?{parameter}"), b"v"),
                app.ask(&format!("GET /v1/keys/k?{parameter}")),
                app.ask(&format!("GET /v1/keys?{parameter}")),
                app.command(&format!("?{parameter}"), r#"["SET","k","v"]"#),
                app.command(&format!("?atomic&{parameter}"), r#"[["SET","k","v"]]"#),
                app.ask(&format!("DELETE /v1/keys/k?{parameter}")),
            ]
            .map(|answer| answer.status)
        };
        let user = "ACL SETUSER app reset on >pw ~* +@all";
        let denials = grants.join(" ").replace('+', "-");
        assert_eq!(wire.run(&format!("{user} {denials}")), ok());
        wire.run("ACL LOG RESET");
        assert_eq!(statuses(), [403; 6], "{parameter}");
        assert_eq!(wire.run("ACL LOG").elements().len(), 1, "{parameter}");
        for grant in grants {
            assert_eq!(wire.run(&format!("{user} {denials} {grant}")), ok());
            assert_eq!(statuses(), [201, 200, 200, 200, 200, 204], "{grant}");
        }
    }
}

#[test]
fn other_machines_need_a_user_with_a_password() {
    let (server, client) = start(&[]);
    let mut wire = server.wire();
    assert_eq!(wire.run("SET a 1"), ok());
    assert_eq!(wire.run("ACL SETUSER app on >pass ~* +@all"), ok());
    assert_eq!(wire.run("ACL SETUSER open on nopass ~* +@all"), ok());
    // A proxy on this machine says for whom it asks.
    let far = client.with("X-Forwarded-For", "10.1.2.3");
    assert_eq!(far.ask("GET /v1/keys/a").status, 401);
    assert_eq!(basic(&far, "open", "x").ask("GET /v1/keys/a").status, 401);
    assert_eq!(
        basic(&far, "default", "x").ask("GET /v1/keys/a").status,
        401
    );
    assert_eq!(basic(&far, "app", "pass").ask("GET /v1/keys/a").text(), "1");
    assert_eq!(far.probe("/readyz").status, 200);
}

#[test]
fn it_encrypts_without_a_clients_certificate() {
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
    let _server = Server::start(1, &args);
    let mut secured = Secured::connect(&certificates.client(), port);
    let request =
        format!("GET /v1/keys HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nConnection: close\r\n");
    assert_eq!(secured.ask(&request).as_deref(), Some("HTTP/1.1 200 OK"));
}
