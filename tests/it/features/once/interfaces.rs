//! HTTP's `Idempotency-Key`, and `Call::once` of the embedding API.

use std::time::Duration;

use quorate::{Durability, Node, Reply};
use serde_json::json;

use crate::api::embedded::register_custom_commands;
use crate::api::http::start_http_server;

#[test]
fn http_commands_with_an_idempotency_key_run_once() {
    let (server, http) = start_http_server(&[]);
    let post = |key, query, body| {
        http.with_header("Idempotency-Key", key)
            .post_command(query, body)
    };
    for key in ["one", "\"one\""] {
        assert_eq!(
            post(key, "", r#"["INCR","n"]"#).json(),
            json!({"result": 1})
        );
        let both = post("two", "?atomic", r#"[["INCR","n"],["GET","n"]]"#);
        assert_eq!(both.json(), json!([{"result": 2}, {"result": "2"}]));
        assert_eq!(post("three", "", r#"["RPUSH","n","x"]"#).status, 409);
    }
    let long = "k".repeat(256);
    for (key, query, body, status) in [
        ("one", "", r#"["DECR","n"]"#, 422),
        ("\"\"", "", r#"["INCR","n"]"#, 400),
        (&long, "", r#"["INCR","n"]"#, 400),
        ("new", "", r#"[["INCR","n"]]"#, 400),
        ("new", "?atomic", r#"[["INCR","n"],["EXEC"]]"#, 400),
        ("new", "", r#"["GET","n"]"#, 400),
        ("new", "", r#"["BLPOP","l",0]"#, 400),
    ] {
        assert_eq!(post(key, query, body).status, status, "{body}");
    }
    let mut client = server.client();
    client.expect(&[("GET n", "2"), ("SETRANGE big 2000000 x", ":2000001")]);
    for status in [200, 410] {
        assert_eq!(post("big", "", r#"["GETDEL","big"]"#).status, status);
    }
    // Another user has its own idempotency keys, and needs no permission for the receipt.
    client.expect(&[("ACL SETUSER ada on >token ~n +incr", "OK")]);
    let ada = http
        .with_header("Authorization", "Bearer token")
        .with_header("Idempotency-Key", "one");
    for _ in 0..2 {
        assert_eq!(
            ada.post_command("", r#"["INCR","n"]"#).json(),
            json!({"result": 3})
        );
    }
    assert_eq!(ada.post_command("", r#"["INCR","other"]"#).status, 403);
}

#[test]
fn a_retried_conditional_put_or_delete_gets_the_first_response() {
    let (server, http) = start_http_server(&[]);
    let create = |key| {
        let client = http
            .with_header("Idempotency-Key", key)
            .with_header("If-None-Match", "*");
        let response = client.request_with_body("PUT /v1/keys/k?ttl=600", b"first");
        (response.status, response.header("etag").to_string())
    };
    let (status, etag) = create("put");
    assert_eq!(status, 201);
    let mut client = server.client();
    client.expect(&[("SET k second", "OK")]);
    assert_eq!(create("put"), (201, etag));
    assert_eq!(create("other").0, 412);
    let delete = http.with_header("Idempotency-Key", "delete");
    for _ in 0..2 {
        assert_eq!(delete.request("DELETE /v1/keys/k").status, 204);
        client.expect(&[("SET k third", "OK")]);
    }
    assert_eq!(
        delete.request_with_body("PUT /v1/keys/k", b"fourth").status,
        422
    );
    assert_eq!(delete.request("GET /v1/keys/k").text(), "third");
}

#[test]
fn embedded_calls_and_transactions_run_once() {
    register_custom_commands();
    let directory = tempfile::tempdir().unwrap();
    let node = Node::builder().dir(directory.path()).start().unwrap();
    let (session, ttl) = (node.session(), Duration::from_secs(600));
    for _ in 0..2 {
        let call = node
            .execute(["INCR", "n"])
            .with(Durability::Low)
            .once("r1", ttl);
        assert_eq!(call.wait(), Ok(Reply::Int(1)));
        let call = node.execute(["WITH", "DURABILITY", "low", "TAKE", "from", "n"]);
        assert_eq!(call.once("r2", ttl).wait(), Ok(Reply::Int(2)));
        session.execute(["MULTI"]).wait().unwrap();
        session.execute(["INCR", "n"]).wait().unwrap();
        let replies = session.execute(["EXEC"]).once("r3", ttl).wait();
        assert_eq!(replies, Ok(Reply::Array(vec![Reply::Int(3)])));
    }
    for (key, ttl, code) in [
        ("r1", ttl, "MISMATCH"),
        ("r4", Duration::MAX, "ERR the time"),
    ] {
        let error = node
            .execute(["DECR", "n"])
            .once(key, ttl)
            .wait()
            .unwrap_err();
        assert!(error.text().starts_with(code), "{error}");
    }
}
