//! Commands that act on a connection: in stateless requests, and in the sessions of the console's command line.

use serde_json::{Value, json};

use super::auth::with_basic_auth;
use super::{HttpClient, HttpResponse, start_http_server};
use crate::kit::{bulk, integer, ok};

/// Posts a list of commands, given as lines separated by commas.
pub(super) fn post_list(client: &HttpClient, query: &str, lines: &str) -> HttpResponse {
    let commands = lines
        .split(", ")
        .map(|line| Vec::from_iter(line.split(' ')));
    client.post_command(query, &json!(Vec::from_iter(commands)).to_string())
}

fn remote(client: &HttpClient) -> HttpClient {
    client.with_header("X-Forwarded-For", "192.0.2.1")
}

/// A session of the command line.
#[derive(Clone)]
struct CommandLine {
    client: HttpClient,
    id: String,
    line_count: u64,
}

impl CommandLine {
    fn open(client: &HttpClient) -> CommandLine {
        let json = client.with_header("Content-Type", "application/json");
        let opened = json.request("POST /console/session").json();
        CommandLine {
            client: client.clone(),
            id: opened["id"].as_str().unwrap().into(),
            line_count: 0,
        }
    }

    /// The same session, used by another client.
    fn through(&self, client: &HttpClient) -> CommandLine {
        let client = client.clone();
        CommandLine {
            client,
            ..self.clone()
        }
    }

    fn request(&self, route: &str, body: &Value) -> HttpResponse {
        let client = self.client.with_header("Content-Type", "application/json");
        let client = client.with_header("Quorate-Session", &self.id);
        client.request_with_body(route, body.to_string().as_bytes())
    }

    fn send(&mut self, text: &str) -> HttpResponse {
        let body = json!({ "index": self.line_count, "text": text });
        self.line_count += 1;
        self.request("POST /console/line", &body)
    }

    fn run(&mut self, text: &str) -> Value {
        let response = self.send(text);
        assert_eq!(response.status, 200, "{text}: {}", response.text());
        response.json()
    }
}

#[test]
fn a_request_cannot_change_its_user() {
    let (server, client) = start_http_server(&["--rename-command", "RESET", "anew"]);
    let mut resp_client = server.client();
    assert_eq!(
        resp_client.run("ACL SETUSER shop on >token ~shop:* +@all"),
        ok()
    );
    let shop = remote(&client).with_header("Authorization", "Bearer token");
    for login in [
        "AUTH default x",
        "auth x",
        "HELLO 3 AUTH default x",
        "hello 3 setname a auth default x",
        "ANEW",
        "WITH DURABILITY low AUTH default x",
        "WITH CONSISTENCY stale anew",
        "MULTI, ANEW, MULTI, EXEC",
    ] {
        for query in ["", "?atomic"] {
            let lines = format!("SET shop:a 1, {login}, SET billing 1");
            let response = post_list(&shop, query, &lines);
            assert_eq!(response.status, 400, "{login}: {}", response.text());
        }
    }
    assert_eq!(resp_client.run("DBSIZE"), integer(0));
    for query in ["", "?atomic"] {
        let user = post_list(&shop, query, "SET shop:a 1, ACL WHOAMI").json();
        assert_eq!(user[1], json!({ "result": "shop" }), "{query}");
    }
}

#[test]
fn a_request_with_a_command_that_has_no_effect_runs_nothing() {
    let (server, client) = start_http_server(&["--rename-command", "MULTI", "begin"]);
    for command in [r#"["SELECT",3]"#, r#"["BEGIN"]"#, r#"["WAIT",1,0]"#] {
        let error = client.post_command("", command).text();
        assert!(error.contains("has no effect"), "{command}: {error}");
    }
    for (query, lines, reason) in [
        ("", "SET a 1, SELECT 3", "?db="),
        ("", "SET a 1, BEGIN, SET b 1", "EXEC"),
        ("", "SET a 1, Subscribe a", "/v1/subscribe"),
        ("", "SET a 1, SYNC", "RESP"),
        ("?atomic", "SET a 1, EXEC, SET b 1", "?atomic"),
        ("?atomic", "SET a 1, WITH DURABILITY low EXEC", "?atomic"),
        ("?atomic", "SET a 1, DISCARD, SET b 1", "?atomic"),
        (
            "?durability=low",
            "CLIENT DURABILITY all, SET a 1",
            "?durability=",
        ),
        ("?consistency=leader", "READONLY, SET a 1", "?consistency="),
    ] {
        let response = post_list(&client, query, lines);
        assert_eq!(response.status, 400, "{lines}");
        assert_eq!(response.json()["code"], "ERR");
        assert!(response.text().contains(reason), "{}", response.text());
    }
    // The transaction that the server adds does not depend on the name of `MULTI`.
    assert_eq!(post_list(&client, "?atomic", "SET a 1, NOSUCH").status, 400);
    assert_eq!(server.client().run("DBSIZE"), integer(0));

    let lines = "SELECT 3, POST /, WATCH a, BEGIN, INCR a, EXEC, WAIT 0 0";
    let replies = post_list(&client, "", lines).json();
    assert_eq!(replies[1]["error"], "ERR unknown command");
    assert_eq!(replies[5]["result"], json!([1]));
    assert_eq!(client.request("GET /v1/keys/a?db=3").text(), "1");
}

#[test]
fn a_list_does_not_go_on_without_the_state_that_it_asked_for() {
    let (server, client) = start_http_server(&[]);
    let mut resp_client = server.client();
    assert_eq!(resp_client.run("SET kept 1"), ok());
    let rules = "ACL SETUSER app on >token ~* +@all -select -multi -watch";
    assert_eq!(resp_client.run(rules), ok());
    for query in ["", "?atomic"] {
        for select in ["SELECT 99", "SELECT x"] {
            let response = post_list(&client, query, &format!("{select}, FLUSHDB"));
            assert_eq!(response.status, 400, "{select}: {}", response.text());
        }
    }
    let app = client.with_header("Authorization", "Bearer token");
    for (client, lines) in [
        (&app, "SELECT 3, FLUSHDB"),
        (&app, "MULTI, FLUSHDB, DISCARD"),
        (&app, "WATCH a, FLUSHDB, MULTI, EXEC"),
        (&client, "SELECT 3 4, FLUSHDB"),
        (&client, "CLIENT DURABILITY most, FLUSHDB"),
    ] {
        let replies = post_list(client, "", &format!("GET kept, {lines}")).json();
        assert_eq!(replies[0]["result"], "1");
        let skipped = replies[2]["error"].as_str().unwrap_or_default();
        assert!(skipped.starts_with("ERR not executed"), "{replies}");
    }
    assert_eq!(resp_client.run("GET kept"), bulk("1"));
}

#[test]
fn the_command_line_keeps_its_database_transaction_and_user() {
    let (server, client) = start_http_server(&["--cores", "4"]);
    let mut resp_client = server.client();
    assert_eq!(resp_client.run("SET kept 1"), ok());
    assert_eq!(resp_client.run("ACL SETUSER app on >pw ~app:* +@all"), ok());
    let mut line = CommandLine::open(&client);
    assert_eq!(line.run("SELECT 3")["state"]["db"], 3);
    for text in ["FLUSHDB", "WATCH a b", "MULTI"] {
        assert_eq!(line.run(text)["result"], "OK");
    }
    let state = json!({ "user": "default", "db": 3, "queued": 1, "watched": 2 });
    let queued = json!({ "result": "QUEUED", "state": state });
    assert_eq!(line.run("SET c 1"), queued);
    assert_eq!(post_list(&client, "?db=3", "SET a 1").status, 200);
    assert_eq!(line.run("EXEC")["result"], Value::Null);
    assert_eq!(line.run("KEYS *")["result"], json!(["a"]));
    assert_eq!(resp_client.run("GET kept"), bulk("1"));

    let unbalanced = line.run(r#"RPUSH q "hello world"#);
    assert_eq!(unbalanced["error"], "ERR unbalanced quotes in request");
    line.run(r#"RPUSH q "a b\xff" 'it\'s'"#);
    let elements = json!([{ "base64": "YSBi/w==" }, "it's"]);
    assert_eq!(line.run("LRANGE q 0 -1")["result"], elements);

    assert_eq!(line.run("AUTH app pw")["state"]["user"], "app");
    assert_eq!(line.run("GET a")["code"], "NOPERM");
    let state = json!({ "user": "default", "db": 0, "queued": null, "watched": 0 });
    assert_eq!(line.run("RESET")["state"], state);
}

#[test]
fn a_remote_command_line_never_runs_as_a_user_without_a_password() {
    let (server, client) = start_http_server(&[]);
    let mut resp_client = server.client();
    for user in ["shop on >token ~shop:* +@all", "admin on >pw ~* +@all"] {
        assert_eq!(resp_client.run(&format!("ACL SETUSER {user}")), ok());
    }
    let mut line = CommandLine::open(&with_basic_auth(&remote(&client), "shop", "token"));
    for login in [
        "AUTH default x",
        "HELLO 3 AUTH default x",
        "WITH DURABILITY low AUTH default x",
        "RESET",
        "WITH DURABILITY low RESET",
    ] {
        assert_eq!(line.run(login)["state"]["user"], "shop", "{login}");
        assert_eq!(line.run("SET billing 1")["code"], "NOPERM", "{login}");
    }
    assert_eq!(line.run("AUTH admin pw")["state"]["user"], "admin");
    assert_eq!(line.run("ACL SETUSER admin nopass")["result"], "OK");
    assert_eq!(line.send("SET billing 1").status, 410);
    assert_eq!(resp_client.run("DBSIZE"), integer(0));
}

#[test]
fn a_session_serves_only_its_owner() {
    let (server, client) = start_http_server(&[]);
    let mut resp_client = server.client();
    for name in ["ada", "bob"] {
        let user = format!("ACL SETUSER {name} on >pw ~* +@all");
        assert_eq!(resp_client.run(&user), ok());
    }
    let ada = with_basic_auth(&client, "ada", "pw");
    let mut line = CommandLine::open(&ada);
    for (other, status) in [
        (client.clone(), 410),
        (with_basic_auth(&client, "bob", "pw"), 410),
        (remote(&ada), 410),
        (with_basic_auth(&client, "ada", "wrong"), 401),
        (ada.with_header("Origin", "http://other.example"), 403),
    ] {
        let mut borrowed = line.through(&other);
        assert_eq!(borrowed.send("SET a 1").status, status);
        borrowed.request("DELETE /console/session", &json!({}));
    }
    assert_eq!(line.run("DBSIZE")["result"], 0);
}

#[test]
fn no_line_runs_after_its_session_has_ended() {
    let (mut server, client) = start_http_server(&[]);
    let mut resp_client = server.client();
    assert_eq!(resp_client.run("ACL SETUSER app on >pw ~* +@all"), ok());
    let large = format!("SET a {}", "x".repeat(1 << 20));
    let ends: [&mut dyn FnMut(&mut CommandLine); 6] = [
        &mut |line| _ = line.run("QUIT"),
        &mut |line| _ = line.request("DELETE /console/session", &json!({})),
        // A line that is repeated, and one that is lost.
        &mut |line| line.line_count -= 1,
        &mut |line| line.line_count += 1,
        &mut |line| _ = ["MULTI", &large].map(|text| line.run(text)),
        &mut |line| {
            line.run("AUTH app pw");
            assert_eq!(resp_client.run("ACL DELUSER app"), integer(1));
        },
    ];
    for (index, end) in ends.into_iter().enumerate() {
        let mut line = CommandLine::open(&client);
        line.run("SELECT 3");
        end(&mut line);
        assert_eq!(line.send("SET a 1").status, 410, "{index}");
    }
    let mut line = CommandLine::open(&client);
    server.kill();
    server.launch();
    assert_eq!(line.send("SET a 1").status, 410);
    assert!(!server.client().run("INFO keyspace").text().contains("db"));
}
