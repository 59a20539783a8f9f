//! Requests that wait, and the others beside them.

use std::io::BufReader;
use std::net::TcpStream;

use super::{
    HttpClient, HttpResponse, start_cluster_with_http_follower, start_http_server,
    start_http_server_with_cores,
};
use crate::kit::{CORE_COUNTS, Value, eventually, ok};

fn send_command(client: &HttpClient, query: &str, body: &str) -> BufReader<TcpStream> {
    let client = client.with_header("Content-Type", "application/json");
    client.send(&format!("POST /v1/command{query}"), body.as_bytes())
}

/// Sends 160 requests, and waits until the node has a session for each. `list` runs `CLIENT LIST`.
fn start_requests(
    client: &HttpClient,
    bodies: [&str; 2],
    mut list: impl FnMut() -> Value,
) -> Vec<BufReader<TcpStream>> {
    let requests = (0..160).map(|index| send_command(client, "", bodies[index % 2]));
    let requests = Vec::from_iter(requests);
    eventually("all requests are in progress", || {
        list().text().lines().count() > requests.len()
    });
    requests
}

#[test]
fn reads_pass_writes_that_wait_for_the_end_of_a_pause() {
    let (server, client) = start_http_server(&[]);
    let mut admin = server.client();
    assert_eq!(admin.run("SET k v"), ok());
    assert_eq!(admin.run("CLIENT PAUSE 600000 WRITE"), ok());
    let bodies = [r#"["INCR","n"]"#, r#"[["INCR","n"]]"#];
    let writes = start_requests(&client, bodies, || admin.run("CLIENT LIST"));
    assert_eq!(
        client.post_command("", r#"["GET","k"]"#).json()["result"],
        "v"
    );
    assert_eq!(admin.run("CLIENT UNPAUSE"), ok());
    for mut write in writes {
        assert_eq!(HttpResponse::read(&mut write).unwrap().status, 200);
    }
    assert_eq!(client.request("GET /v1/keys/n").text(), "160");
}

#[test]
fn stale_reads_pass_requests_that_wait_for_a_quorum() {
    let (mut cluster, client) =
        start_cluster_with_http_follower(4, &["--no-quorum-timeout", "600000"]);
    assert_eq!(client.request_with_body("PUT /v1/keys/k", b"v").status, 201);
    cluster.kill(0);
    cluster.kill(1);
    let bodies = [r#"["INCR","n"]"#, r#"["GET","k"]"#];
    let mut admin = cluster.connect(2);
    let _waiting = start_requests(&client, bodies, || admin.run("CLIENT LIST LOCAL yes"));
    let read = client.post_command("?consistency=stale", r#"["GET","k"]"#);
    assert_eq!(read.json()["result"], "v");
    assert_eq!(
        client.request("GET /v1/keys/k?consistency=stale").text(),
        "v"
    );
    assert_eq!(client.request("GET /healthz").status, 200);
}

#[test]
fn concurrent_large_replies_use_bounded_memory() {
    for cores in CORE_COUNTS {
        let (server, client) = start_http_server_with_cores(cores, &[]);
        let mut admin = server.client();
        admin.call(&[&b"SET"[..], b"a", &vec![b'x'; 8 << 20]]);
        // The pause lets all requests run at once.
        assert_eq!(admin.run("CLIENT PAUSE 600000 WRITE"), ok());
        let bodies = [r#"["GETEX","a"]"#, r#"[["DEL","b"],["GET","a"]]"#];
        let mut requests = start_requests(&client, bodies, || admin.run("CLIENT LIST"));
        assert_eq!(admin.run("CLIENT UNPAUSE"), ok());
        let heads = requests.iter_mut().map(HttpResponse::read_headers);
        let statuses = Vec::from_iter(heads.map(|head| head.unwrap().status));
        assert!(statuses.contains(&200) && statuses.contains(&504));
        assert!(statuses.iter().all(|status| [200, 504].contains(status)));
        let peak = crate::kit::peak_resident_bytes(server.pid());
        assert!(peak < 900 << 20, "{cores} cores: {peak} bytes");
    }
}
