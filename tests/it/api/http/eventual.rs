//! Eventual databases over HTTP.

use serde_json::json;

use super::sessions::post_list;
use super::{HttpClient, start_cluster_with_http_follower, start_http_server_with_cores};
use crate::kit::{CORE_COUNTS, Server, eventually, ok};

fn start(cores: usize, databases: &str) -> (Server, HttpClient) {
    let (server, client) =
        start_http_server_with_cores(cores, &["--eventual-databases", databases]);
    eventually("the node is ready", || {
        client.probe("/readyz").status == 200
    });
    (server, client)
}

#[test]
fn the_key_routes_work_in_an_eventual_database() {
    for cores in CORE_COUNTS {
        let (_server, client) = start(cores, "0 14");
        for (db, length) in [(14, 3), (14, 0), (14, 1 << 20), (0, 3)] {
            let (path, value) = (format!("/v1/keys/k{length}?db={db}"), vec![b'v'; length]);
            let request = |method: &str| client.request(&format!("{method} {path}"));
            let put = |query: &str| client.request_with_body(&format!("PUT {path}{query}"), &value);
            let created = put("&ttl=1000");
            assert_eq!((created.status, created.header("etag")), (201, ""));
            assert_eq!(put("&ttl=keep").status, 204);
            assert_eq!(request("GET").body, value);
            for response in [request("GET"), request("HEAD")] {
                assert_eq!((response.status, response.header("etag")), (200, ""));
                assert_eq!(response.header("content-length"), length.to_string());
                assert!(response.header("quorate-ttl").parse::<f64>().unwrap() <= 1000.0);
            }
            let page = client.request(&format!("GET /v1/keys?db={db}&count=1000"));
            assert_eq!(page.json()["keys"], json!([format!("k{length}")]));
            let statuses = ["DELETE", "DELETE", "GET", "HEAD"].map(|one| request(one).status);
            assert_eq!(statuses, [204, 404, 404, 404]);
        }
    }
}

#[test]
fn the_first_request_of_each_kind_finds_out_that_a_database_has_changed_its_mode() {
    let (server, client) = start(2, "");
    let mut admin = server.client();
    for (method, status) in [("GET", 404), ("HEAD", 404), ("DELETE", 404), ("PUT", 201)] {
        assert_eq!(admin.run("CONFIG SET eventual-databases 3"), ok());
        eventually("the database serves", || {
            client.post_command("?db=3", r#"["DBSIZE"]"#).status == 200
        });
        let response = client.request(&format!("{method} /v1/keys/k?db=3"));
        assert_eq!((response.status, response.header("etag")), (status, ""));
        client.request("DELETE /v1/keys/k?db=3");
        assert_eq!(
            admin.call(&["CONFIG", "SET", "eventual-databases", ""]),
            ok()
        );
        let absent = client.with_header("If-None-Match", "*");
        assert_ne!(absent.request("PUT /v1/keys/k?db=3").header("etag"), "");
        assert_eq!(client.request("DELETE /v1/keys/k?db=3").status, 204);
    }
}

#[test]
fn an_eventual_database_refuses_what_it_would_ignore() {
    let (_server, client) = start(4, "14");
    assert_eq!(
        client
            .request_with_body("PUT /v1/keys/k?db=14", b"old")
            .status,
        201
    );
    let mut refused = Vec::new();
    for header in ["If-Match", "If-None-Match", "Idempotency-Key"] {
        for method in ["PUT", "DELETE"] {
            let line = format!("{method} /v1/keys/k?db=14");
            refused.push((header, client.with_header(header, "*").request(&line)));
        }
    }
    let cached = client.with_header("If-None-Match", "\"1\"");
    refused.push(("ETag", cached.request("GET /v1/keys/k?db=14")));
    for (level, line) in [
        ("durability", "PUT /v1/keys/k?db=14&durability=all"),
        ("durability", "DELETE /v1/keys/k?db=14&durability=low"),
        (
            "consistency",
            "GET /v1/keys/k?db=14&consistency=linearizable",
        ),
        ("consistency", "GET /v1/keys?db=14&consistency=bounded:100"),
    ] {
        refused.push((level, client.request(line)));
    }
    for (level, query, command) in [
        (
            "durability",
            "?db=14&durability=all",
            r#"["SET","k","new"]"#,
        ),
        ("consistency", "?db=14&consistency=leader", r#"["GET","k"]"#),
        (
            "consistency",
            "?db=14&consistency=leader",
            r#"["EVAL","return 1",1,"k"]"#,
        ),
        (
            "consistency",
            "?db=14",
            r#"["WITH","CONSISTENCY","leader","GET","k"]"#,
        ),
    ] {
        refused.push((level, client.post_command(query, command)));
    }
    let retried = client.with_header("Idempotency-Key", "a");
    refused.push((
        "Idempotency-Key",
        retried.post_command("?db=14", r#"["SET","k","new"]"#),
    ));
    let lines = "SET logged 1, SELECT 14, SET k new";
    refused.push((
        "durability",
        post_list(&client, "?atomic&durability=all", lines),
    ));
    for (reason, response) in refused {
        let text = response.text();
        assert_eq!(response.status, 400, "{reason}: {text}");
        assert!(
            text.contains(reason) && text.contains("eventual database"),
            "{text}"
        );
    }
    assert_eq!(client.request("GET /v1/keys/logged").status, 404);
    for (query, lines) in [
        ("?durability=all", lines),
        ("", "CLIENT DURABILITY all, SELECT 14, SET k new"),
    ] {
        let replies = post_list(&client, query, lines).json();
        assert_eq!(replies[0]["result"], "OK");
        assert!(replies[2]["error"].as_str().unwrap().contains("durability"));
    }
    // As in any database, durability does not concern a read, nor consistency a write.
    let read = client.request("GET /v1/keys/k?db=14&durability=all&consistency=stale");
    assert_eq!(read.text(), "old");
    assert_eq!(
        client
            .request("PUT /v1/keys/k?db=14&consistency=leader")
            .status,
        204
    );
}

#[test]
fn the_key_routes_of_an_eventual_database_enforce_acls() {
    let (server, client) = start(2, "0");
    let mut admin = server.client();
    assert_eq!(admin.run("MSET own 1 secret 1"), ok());
    assert_eq!(
        admin.run("ACL SETUSER app on >token ~own +get +set +del"),
        ok()
    );
    assert_eq!(admin.run("CONFIG SET requirepass password"), ok());
    let app = client.with_header("Authorization", "Bearer token");
    for (method, status) in [("GET", 200), ("HEAD", 200), ("PUT", 204), ("DELETE", 204)] {
        let [own, secret] = ["own", "secret"].map(|key| format!("{method} /v1/keys/{key}"));
        assert_eq!(client.request(&own).status, 401);
        assert_eq!(
            client.with_header("If-Match", "*").request(&own).status,
            401
        );
        assert_eq!(app.request(&secret).status, 403);
        assert_eq!(app.request(&own).status, status);
    }
}

#[test]
fn a_follower_serves_the_keys_of_an_eventual_database_without_a_quorum() {
    let (mut cluster, client) =
        start_cluster_with_http_follower(4, &["--eventual-databases", "14"]);
    eventually("the write succeeds", || {
        client
            .request_with_body("PUT /v1/keys/k?db=14", b"1")
            .status
            == 201
    });
    eventually("another node has the key", || {
        let replies = cluster.connect(0).pipeline(&["SELECT 14", "EXISTS k"]);
        replies.unwrap()[1] == crate::kit::integer(1)
    });
    cluster.kill(0);
    cluster.kill(1);
    assert_eq!(
        client
            .request_with_body("PUT /v1/keys/k?db=14", b"2")
            .status,
        204
    );
    assert_eq!(client.request("GET /v1/keys/k?db=14").text(), "2");
}
