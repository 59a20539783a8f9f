//! `import redis://..`: sources that forbid `PSYNC`, demand a client certificate, or are a Redis Cluster.

use crate::kit::{Certificates, Redis, Seed, Server, Wire, eventually, free_port, ok};

use super::data::fill;
use super::{quorate, text};

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";

#[test]
fn a_managed_server_is_copied() {
    let (home, certificates, port) = (
        tempfile::tempdir().unwrap(),
        Certificates::new(),
        free_port(),
    );
    let tls = certificates.arguments(port);
    let redis = Redis::start_on(
        home.path(),
        &tls.iter().map(String::as_str).collect::<Vec<_>>(),
    );
    fill(&mut redis.connect(), &mut Seed::new(11), 200);
    let mut theirs = Wire::connect(redis.port());
    theirs.call(&["FUNCTION", "LOAD", LIBRARY]);
    // More than one part of an RDB value.
    theirs.run("CONFIG SET rdbcompression no");
    let members: Vec<String> = (0..3000).map(|member| format!("{member:0500}")).collect();
    theirs.run(&format!("SADD large {}", members.join(" ")));
    theirs.run("EXPIRE large 100000");
    assert_eq!(
        theirs.run("ACL SETUSER app on >p@ss ~* +@all -@dangerous"),
        ok()
    );

    let server = Server::start(3, &[]);
    let (url, to) = (
        format!("rediss://app:p%40ss@localhost:{port}"),
        format!("127.0.0.1:{}", server.port()),
    );
    let [authority, certificate, key] =
        ["ca.pem", "client.pem", "client.key"].map(|name| certificates.path(name));
    let secured = |args: &[&str]| {
        quorate(
            &[
                args,
                &[
                    "--cacert",
                    &authority,
                    "--cert",
                    &certificate,
                    "--key",
                    &key,
                ],
            ]
            .concat(),
        )
    };
    quorate(&["import", &url, "--to", &to, "--cacert", &authority]).expect_refusal();
    secured(&[
        "import",
        &format!("{url}/5"),
        "--match",
        "key:1?",
        "--to",
        &to,
    ])
    .expect_done();
    server
        .wire()
        .expect(&[("DBSIZE", ":0"), ("SELECT 5", "OK"), ("DBSIZE", ":10")]);
    let said = secured(&["import", &url, "--to", &to]).expect_done();
    assert!(
        said.contains("not a point-in-time copy") && !said.contains("p%40ss"),
        "{said}"
    );
    secured(&["compare", &url, &to]).expect_done();
    server
        .wire()
        .expect(&[("SCARD large", ":3000"), ("FCALL f 0", ":1")]);

    let (from, file) = (format!("localhost:{port}"), home.path().join("out.rdb"));
    secured(&["export", "--from", &from, "--tls", text(&file)]).expect_done();
    assert_eq!(theirs.run("ACL SETUSER app resetkeys ~key:*"), ok());
    let said = secured(&["import", &url, "--to", &to]).expect_incomplete();
    assert!(said.contains("'large'"), "{said}");
}

#[test]
fn all_masters_of_a_cluster_are_copied_and_compared() {
    let homes = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let buses = [(); 2].map(|()| free_port().to_string());
    let masters = [0, 1].map(|at| {
        let options = ["--cluster-enabled", "yes", "--cluster-port", &buses[at]];
        Redis::start_on(homes[at].path(), &options)
    });
    let mut wires = [0, 1].map(|at| Wire::connect(masters[at].port()));
    assert_eq!(wires[0].run("CLUSTER ADDSLOTSRANGE 0 8000"), ok());
    assert_eq!(wires[1].run("CLUSTER ADDSLOTSRANGE 8001 16383"), ok());
    assert_eq!(
        wires[0].run(&format!(
            "CLUSTER MEET 127.0.0.1 {} {}",
            masters[1].port(),
            buses[1]
        )),
        ok()
    );
    for wire in &mut wires {
        eventually("the cluster is up", || {
            wire.run("CLUSTER INFO").text().contains("cluster_state:ok")
        });
        wire.call(&["FUNCTION", "LOAD", LIBRARY]);
        for key in 0..1000 {
            let reply = wire.run(&format!("SET key:{key} {key}"));
            assert!(reply == ok() || reply.is_error("MOVED"));
        }
    }
    let server = Server::start(3, &[]);
    let (url, to) = (
        format!("redis://127.0.0.1:{}", masters[0].port()),
        format!("127.0.0.1:{}", server.port()),
    );
    assert!(
        quorate(&["import", &url, "--to", &to])
            .expect_done()
            .contains("2 masters")
    );
    server
        .wire()
        .expect(&[("DBSIZE", ":1000"), ("FCALL f 0", ":1")]);
    quorate(&["compare", &url, &to]).expect_done();
    quorate(&["compare", &to, &url]).expect_done();

    let other = wires[0].run("CLUSTER MYID").text();
    assert_eq!(
        wires[1].run(&format!("CLUSTER SETSLOT 16383 MIGRATING {other}")),
        ok()
    );
    let said = quorate(&["import", &url, "--to", &to]).expect_incomplete();
    assert!(said.contains("being migrated"), "{said}");
    // Its slot is the second master's.
    assert_eq!(wires[1].run("SET foo 1"), ok());
    assert!(
        quorate(&["compare", &url, &to])
            .expect_refusal()
            .contains("'foo'")
    );
}

#[test]
fn what_a_user_may_not_see_is_not_taken_for_absent() {
    let home = tempfile::tempdir().unwrap();
    let redis = Redis::start_on(home.path(), &["--rename-command", "FUNCTION", ""]);
    Wire::connect(redis.port()).expect(&[
        ("SET zero 1", "OK"),
        ("SELECT 3", "OK"),
        ("SET three 1", "OK"),
        ("ACL SETUSER reader on >pw ~* +@read", "OK"),
        ("ACL SETUSER some on >pw ~* +@read +select|3", "OK"),
        ("ACL SETUSER blind on >pw ~* +@read -scan", "OK"),
    ]);
    let server = Server::start(1, &[]);
    let to = format!("127.0.0.1:{}", server.port());
    let url = |user: &str| format!("redis://{user}:pw@127.0.0.1:{}", redis.port());
    let said = quorate(&["import", &url("reader"), "--to", &to]).expect_incomplete();
    assert!(
        said.contains("databases [1, 2, 3,") && said.contains("the functions of"),
        "{said}"
    );
    let said = quorate(&["compare", &url("reader"), &to]).expect_incomplete();
    assert!(said.contains("SELECT is refused"), "{said}");
    server.wire().run("FLUSHALL");
    let said = quorate(&["import", &url("some"), "--to", &to]).expect_incomplete();
    assert!(said.contains("2 keys imported"), "{said}");

    let data = home.path().join("data");
    std::fs::create_dir(&data).unwrap();
    quorate(&["import", &url("blind"), "--dir", text(&data)]).expect_refusal();
    assert_eq!(std::fs::read_dir(&data).unwrap().count(), 0);
}
