//! The elements of a pop go back if its reply reaches neither the application nor the HTTP client.

use std::io::Read;
use std::pin::Pin;
use std::task::{Context, Waker};

use quorate::{Node, Reply};
use serde_json::json;

use super::embedded::register_custom_commands;
use super::http::start_http_server;
use crate::kit::{eventually, integer};

fn start(future: &mut (impl Future + Unpin)) {
    let polled = Pin::new(future).poll(&mut Context::from_waker(Waker::noop()));
    assert!(polled.is_pending());
}

#[test]
fn the_elements_of_a_dropped_call_go_back_and_no_others() {
    register_custom_commands();
    let folder = tempfile::tempdir().unwrap();
    let launch = || Node::builder().dir(folder.path()).cores(3).start().unwrap();
    let node = launch();
    let session = node.session();
    let run = |line: &str| node.execute(line.split(' ')).wait().unwrap();
    let await_length = |length| {
        eventually("the queue's length", || run("LLEN q") == Reply::Int(length));
    };
    run("RPUSH q 1 2 3");
    for line in ["LPOP q", "BRPOP other q 0", "LMPOP 1 q LEFT"] {
        let (mut dropped, mut kept) = (
            session.execute(line.split(' ')),
            node.execute(["LPOP", "q"]),
        );
        start(&mut dropped);
        await_length(2);
        start(&mut kept);
        await_length(1);
        drop(dropped);
        await_length(2);
        let taken = kept.wait().unwrap();
        run(&format!("LPUSH q {}", taken.as_str().unwrap()));
    }

    let mut batch =
        session.execute_all([&["LPOP", "q"][..], &["LPOP", "q"], &["BLPOP", "other", "0"]]);
    start(&mut batch);
    await_length(1);
    drop(batch);
    await_length(3);

    // A stopping node settles the pops that have just ended, either way.
    let mut dropped = node.execute(["RPOP", "q"]);
    start(&mut dropped);
    await_length(2);
    let taken = session
        .execute_all([["LPOP", "q"]])
        .wait()
        .remove(0)
        .unwrap();
    drop(dropped);
    node.stop().wait().unwrap();
    let node = launch();
    let Reply::Array(mut jobs) = node.execute(["LRANGE", "q", "0", "-1"]).wait().unwrap() else {
        panic!("no list");
    };
    jobs.push(taken);
    let mut jobs = Vec::from_iter(jobs.iter().flat_map(Reply::as_str));
    jobs.sort_unstable();
    assert_eq!(jobs, ["1", "2", "3"]);
    node.stop().wait().unwrap();
}

#[test]
fn the_elements_of_an_unfinished_http_response_go_back_and_no_others() {
    let (server, http) = start_http_server(&[]);
    let (mut client, job) = (server.client(), "x".repeat(100_000));
    for _ in 0..200 {
        client.call(&["RPUSH", "q", &job]);
    }
    let mut await_length = |length| {
        eventually("the queue's length", || {
            client.run("LLEN q") == integer(length)
        });
    };
    let json_client = http.with_header("Content-Type", "application/json");
    let waits = json!([["LPOP", "q", 200], ["BLPOP", "other", 0]]);
    let request = json_client.send("POST /v1/command", waits.to_string().as_bytes());
    await_length(0);
    drop(request);
    await_length(200);

    // These responses are larger than the sockets' buffers.
    for body in [json!(["LPOP", "q", 200]), json!(vec![["RPOP", "q"]; 200])] {
        let mut response = json_client.send("POST /v1/command", body.to_string().as_bytes());
        response.read_exact(&mut [0; 1000]).unwrap();
        await_length(0);
        drop(response);
        await_length(200);
    }

    for body in [
        r#"["LPOP","q",100]"#,
        r#"[["LPOP","q",50],["LPOP","q",49]]"#,
    ] {
        assert_eq!(http.post_command("", body).status, 200);
    }
    // Its element goes back after any of those before would have.
    let waits = json!([["LPOP", "q"], ["BLPOP", "other", 0]]);
    let request = json_client.send("POST /v1/command", waits.to_string().as_bytes());
    await_length(0);
    drop(request);
    await_length(1);
}

#[test]
fn the_end_of_a_node_returns_the_elements_of_an_unfinished_http_response_and_no_others() {
    let (mut server, http) = start_http_server(&[]);
    let (mut client, job) = (server.client(), "x".repeat(100_000));
    for _ in 0..202 {
        client.call(&["RPUSH", "q", &job]);
    }
    let json_client = http.with_header("Content-Type", "application/json");
    for (is_killed, length) in [(false, 201), (true, 200)] {
        let mut response = json_client.send("POST /v1/command", br#"["LPOP","q",200]"#);
        response.read_exact(&mut [0; 1000]).unwrap();
        assert_eq!(http.post_command("", r#"["LPOP","q"]"#).status, 200);
        match is_killed {
            true => server.kill(),
            false => server.stop(libc::SIGTERM),
        }
        server.launch();
        let mut client = server.client();
        eventually("the jobs to go back", || client.run("LLEN q").int() > 100);
        assert_eq!(client.run("LLEN q"), integer(length));
    }
}
