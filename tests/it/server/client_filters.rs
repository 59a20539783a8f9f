//! The filters of `CLIENT LIST` and `CLIENT KILL`.

use crate::kit::{Redis, TestClient, eventually, for_each_core_count, integer};

/// Connects three named clients in different states, and returns them with their ids.
fn connect_three(port: u16) -> ([TestClient; 3], [i64; 3]) {
    let mut clients = [(); 3].map(|()| TestClient::connect(port));
    let ids = clients
        .each_mut()
        .map(|client| client.run("CLIENT ID").int());
    let setups = [
        "CLIENT SETNAME a; SELECT 3; CLIENT SETINFO LIB-NAME x; CLIENT SETINFO LIB-VER 1; CLIENT NO-EVICT on",
        "CLIENT SETNAME b; READONLY; CLIENT CAPA unknown REDIRECT; ACL SETUSER u on nopass +@all &*; AUTH u p; SUBSCRIBE c",
        "CLIENT SETNAME c; CLIENT CAPA unknown; READONLY; READWRITE; CLIENT NO-EVICT on; CLIENT NO-TOUCH on; CLIENT SETINFO LIB-NAME x",
    ];
    for (client, setup) in clients.iter_mut().zip(setups) {
        setup
            .split("; ")
            .for_each(|line| assert!(!client.run(line).is_error(""), "{line}"));
    }
    (clients, ids)
}

/// The sorted names of the clients that a filter selects.
fn selected_names(client: &mut TestClient, filter: &str) -> String {
    let list = client.run(&format!("CLIENT LIST {filter}")).text();
    let mut names: Vec<_> = list
        .split(' ')
        .filter_map(|field| field.strip_prefix("name="))
        .collect();
    names.sort_unstable();
    names.concat()
}

fn check_filters(port: u16) {
    let (mut clients, [a, b, _]) = connect_three(port);
    let client = &mut clients[2];
    for (filter, expected) in [
        ("NAME b", "b"),
        ("NOT-NAME b", "ac"),
        ("DB 3", "a"),
        ("NOT-DB 3 SKIPME yes", "b"),
        ("LIB-NAME x", "ac"),
        ("LIB-NAME x NOT-LIB-VER 1", "c"),
        ("FLAGS e", "ac"),
        ("FLAGS eT", "c"),
        ("NOT-FLAGS eT", "ab"),
        ("USER u", "b"),
        ("NOT-USER u NOT-TYPE pubsub", "ac"),
        ("TYPE primary", ""),
        ("IP 127.0.0.1", "abc"),
        ("IP 127.0.0", ""),
        ("NOT-IP 127.0.0.1", ""),
        ("FLAGS r", "b"),
        ("CAPA r", "b"),
        ("NOT-CAPA r", "ac"),
        ("IDLE 1000", ""),
        ("MAXAGE 1000", ""),
        ("DB 1 DB 3", "a"),
        (&format!("LADDR 127.0.0.1:{port} NOT-ADDR x"), "abc"),
        (&format!("ID {a} {b} DB 0"), "b"),
        (&format!("NOT-ID {a} {b}"), "c"),
    ] {
        assert_eq!(selected_names(client, filter), expected, "{filter}");
    }
    client.expect(&[
        (
            "CLIENT LIST FLAGS Z",
            "-ERR Unknown flags found in the provided filter: Z",
        ),
        (
            "CLIENT LIST NOT-DB 16",
            "-ERR NOT-DB number should be between 0 and 15",
        ),
        ("CLIENT KILL IDLE 0", "-ERR idle should be greater than 0"),
        ("CLIENT KILL NOT-USER v", "-ERR No such user 'v'"),
        ("CLIENT KILL NOT-IDLE 1", "-ERR syntax error"),
        ("CLIENT KILL DB 0 NAME", "-ERR syntax error"),
    ]);
    assert_eq!(client.call(&["CLIENT", "KILL", "NAME", ""]), integer(0));
    eventually("the others are idle", || {
        selected_names(client, "IDLE 1 SKIPME yes") == "ab"
    });
    assert_eq!(client.run("CLIENT KILL LIB-NAME x"), integer(1));
    clients[0].expect_close();
}

#[test]
fn filters_select_clients_on_every_core() {
    for_each_core_count(|server| check_filters(server.port()));
}

#[test]
fn valkey_selects_the_same_clients() {
    let directory = tempfile::tempdir().unwrap();
    if let Some(valkey) = Redis::start_pinned("valkey-9", directory.path(), &[]) {
        check_filters(valkey.port());
    }
}
