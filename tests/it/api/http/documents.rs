//! JSON documents and Bloom filters over HTTP.

use serde_json::json;

use super::{EventStream, start_http_server};

#[test]
fn documents_and_filters_are_written_listed_and_deleted() {
    let (_server, client) = start_http_server(&["--change-feed-size", "1mb"]);
    let mut events = EventStream::open(&client, "/v1/changes");
    let commands = json!([
        ["JSON.SET", "user", "$", r#"{"z":1.0,"a":[]}"#],
        ["JSON.ARRAPPEND", "user", "$.a", 7],
        ["JSON.GET", "user"],
        ["BF.MADD", "seen", "a", "a"],
        ["SET", "plain", 1],
    ]);
    let results = [
        json!("OK"),
        json!([1]),
        json!(r#"{"z":1.0,"a":[7]}"#),
        json!([true, false]),
        json!("OK"),
    ];
    let response = client.post_command("?atomic", &commands.to_string());
    assert_eq!(
        response.json(),
        json!(results.map(|one| json!({ "result": one })))
    );

    let (_, _, data) = events.next();
    let changes = data["changes"].as_array().unwrap();
    for (key, event) in [
        ("user", "json.set"),
        ("user", "json.arrappend"),
        ("seen", "bf.madd"),
    ] {
        let change = json!({ "db": 0, "key": key, "event": event });
        assert!(changes.contains(&change), "{change} in {data}");
    }

    for (kind, key) in [("ReJSON-RL", "user"), ("MBbloom--", "seen")] {
        let page = client.request(&format!("GET /v1/keys?type={kind}&count=1000"));
        assert_eq!(page.json(), json!({ "cursor": "0", "keys": [key] }));
        let read = client.request(&format!("GET /v1/keys/{key}"));
        assert_eq!(read.json()["code"], "WRONGTYPE");
        assert_eq!(
            client.request(&format!("DELETE /v1/keys/{key}")).status,
            204
        );
    }
}

#[test]
fn an_eventual_database_refuses_documents_and_filters() {
    let (server, client) = start_http_server(&["--eventual-databases", "14"]);
    for command in [r#"["JSON.SET","k","$",1]"#, r#"["BF.ADD","k","a"]"#] {
        let error = client.post_command("?db=14", command).text();
        assert!(error.contains("eventual"), "{error}");
    }
    server
        .client()
        .expect(&[("SELECT 14", "OK"), ("DBSIZE", ":0")]);
}

#[test]
fn a_key_of_another_type_gives_409_whatever_the_command() {
    let (server, client) = start_http_server(&[]);
    server.client().run("SET plain text");
    for line in [
        "BF.ADD plain x",
        "JSON.GET plain",
        "JSON.SET plain $ 1",
        "JSON.MSET plain $ 1",
        "JSON.MERGE plain $ 1",
        "JSON.DEL plain",
        "JSON.TYPE plain",
        "JSON.ARRAPPEND plain $ 1",
        "JSON.NUMINCRBY plain $ 1",
        "EVAL return(redis.call('JSON.GET',KEYS[1])) 1 plain",
    ] {
        let command = json!(Vec::from_iter(line.split(' ')));
        let response = client.post_command("", &command.to_string());
        assert_eq!(response.status, 409, "{line}: {}", response.text());
        for query in ["", "?atomic"] {
            let replies = client.post_command(query, &format!("[{command}]")).json();
            assert_eq!(replies[0]["code"], "WRONGTYPE", "{line}");
        }
    }
}
