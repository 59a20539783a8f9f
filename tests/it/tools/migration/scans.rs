//! Tests of `quorate import redis://..`, which copies a running server's keys with `SCAN`. The sources forbid `PSYNC`,
//! require a client certificate, or are a Redis Cluster.

use crate::kit::{Certificates, Redis, SeededRng, Server, TestClient, eventually, free_port, ok};

use super::data::fill_randomly;
use super::{path_str, run_quorate};

const FUNCTION_LIBRARY: &str =
    "#!lua name=lib\nredis.register_function('f', function() return 1 end)";

#[test]
fn a_server_without_psync_is_imported_over_tls() {
    let (temp_dir, certificates, port) = (
        tempfile::tempdir().unwrap(),
        Certificates::new(),
        free_port(),
    );
    let tls = certificates.server_args(port);
    let redis = Redis::start_in_directory(
        temp_dir.path(),
        &tls.iter().map(String::as_str).collect::<Vec<_>>(),
    );
    fill_randomly(&mut redis.connect(), &mut SeededRng::new(11), 200);
    let mut redis_client = TestClient::connect(redis.port());
    redis_client.call(&["FUNCTION", "LOAD", FUNCTION_LIBRARY]);
    // A value large enough that the import reads it in several chunks.
    redis_client.run("CONFIG SET rdbcompression no");
    let members: Vec<String> = (0..3000).map(|member| format!("{member:0500}")).collect();
    redis_client.run(&format!("SADD large {}", members.join(" ")));
    redis_client.run("EXPIRE large 100000");
    assert_eq!(
        redis_client.run("ACL SETUSER app on >p@ss ~* +@all -@dangerous"),
        ok()
    );

    let server = Server::with_cores(3, &[]);
    let (url, to) = (
        format!("rediss://app:p%40ss@localhost:{port}"),
        format!("127.0.0.1:{}", server.port()),
    );
    let [ca_file, certificate, key] =
        ["ca.pem", "client.pem", "client.key"].map(|name| certificates.path(name));
    let with_tls = |args: &[&str]| {
        run_quorate(
            &[
                args,
                &["--cacert", &ca_file, "--cert", &certificate, "--key", &key],
            ]
            .concat(),
        )
    };
    run_quorate(&["import", &url, "--to", &to, "--cacert", &ca_file]).expect_failure();
    with_tls(&[
        "import",
        &format!("{url}/5"),
        "--match",
        "key:1?",
        "--to",
        &to,
    ])
    .expect_success();
    server
        .client()
        .expect(&[("DBSIZE", ":0"), ("SELECT 5", "OK"), ("DBSIZE", ":10")]);
    let output = with_tls(&["import", &url, "--to", &to]).expect_success();
    assert!(
        output.contains("not a point-in-time copy") && !output.contains("p%40ss"),
        "{output}"
    );
    with_tls(&["compare", &url, &to]).expect_success();
    server
        .client()
        .expect(&[("SCARD large", ":3000"), ("FCALL f 0", ":1")]);

    let (from, file) = (format!("localhost:{port}"), temp_dir.path().join("out.rdb"));
    with_tls(&["export", "--from", &from, "--tls", path_str(&file)]).expect_success();
    assert_eq!(redis_client.run("ACL SETUSER app resetkeys ~key:*"), ok());
    let output = with_tls(&["import", &url, "--to", &to]).expect_incomplete();
    assert!(output.contains("'large'"), "{output}");
}

#[test]
fn import_and_compare_cover_all_masters_of_a_redis_cluster() {
    let temp_dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let buses = [(); 2].map(|()| free_port().to_string());
    let masters = [0, 1].map(|index| {
        let options = ["--cluster-enabled", "yes", "--cluster-port", &buses[index]];
        Redis::start_in_directory(temp_dirs[index].path(), &options)
    });
    let mut clients = [0, 1].map(|index| TestClient::connect(masters[index].port()));
    assert_eq!(clients[0].run("CLUSTER ADDSLOTSRANGE 0 8000"), ok());
    assert_eq!(clients[1].run("CLUSTER ADDSLOTSRANGE 8001 16383"), ok());
    assert_eq!(
        clients[0].run(&format!(
            "CLUSTER MEET 127.0.0.1 {} {}",
            masters[1].port(),
            buses[1]
        )),
        ok()
    );
    for client in &mut clients {
        eventually("the cluster is up", || {
            client
                .run("CLUSTER INFO")
                .text()
                .contains("cluster_state:ok")
        });
        client.call(&["FUNCTION", "LOAD", FUNCTION_LIBRARY]);
        for key in 0..1000 {
            let reply = client.run(&format!("SET key:{key} {key}"));
            assert!(reply == ok() || reply.is_error("MOVED"));
        }
    }
    let server = Server::with_cores(3, &[]);
    let (url, to) = (
        format!("redis://127.0.0.1:{}", masters[0].port()),
        format!("127.0.0.1:{}", server.port()),
    );
    assert!(
        run_quorate(&["import", &url, "--to", &to])
            .expect_success()
            .contains("2 masters")
    );
    server
        .client()
        .expect(&[("DBSIZE", ":1000"), ("FCALL f 0", ":1")]);
    run_quorate(&["compare", &url, &to]).expect_success();
    run_quorate(&["compare", &to, &url]).expect_success();

    let other = clients[0].run("CLUSTER MYID").text();
    assert_eq!(
        clients[1].run(&format!("CLUSTER SETSLOT 16383 MIGRATING {other}")),
        ok()
    );
    let output = run_quorate(&["import", &url, "--to", &to]).expect_incomplete();
    assert!(output.contains("being migrated"), "{output}");
    // The second master owns this key's slot.
    assert_eq!(clients[1].run("SET foo 1"), ok());
    assert!(
        run_quorate(&["compare", &url, &to])
            .expect_failure()
            .contains("'foo'")
    );
}

#[test]
fn data_hidden_by_acls_is_reported_as_omitted() {
    let temp_dir = tempfile::tempdir().unwrap();
    let redis = Redis::start_in_directory(temp_dir.path(), &["--rename-command", "FUNCTION", ""]);
    TestClient::connect(redis.port()).expect(&[
        ("SET zero 1", "OK"),
        ("SELECT 3", "OK"),
        ("SET three 1", "OK"),
        ("ACL SETUSER reader on >pw ~* +@read", "OK"),
        ("ACL SETUSER some on >pw ~* +@read +select|3", "OK"),
        ("ACL SETUSER blind on >pw ~* +@read -scan", "OK"),
    ]);
    let server = Server::start(&[]);
    let to = format!("127.0.0.1:{}", server.port());
    let url = |user: &str| format!("redis://{user}:pw@127.0.0.1:{}", redis.port());
    let output = run_quorate(&["import", &url("reader"), "--to", &to]).expect_incomplete();
    assert!(
        output.contains("databases [1, 2, 3,") && output.contains("the functions of"),
        "{output}"
    );
    let output = run_quorate(&["compare", &url("reader"), &to]).expect_incomplete();
    assert!(output.contains("SELECT is refused"), "{output}");
    server.client().run("FLUSHALL");
    let output = run_quorate(&["import", &url("some"), "--to", &to]).expect_incomplete();
    assert!(output.contains("2 keys imported"), "{output}");

    let data = temp_dir.path().join("data");
    std::fs::create_dir(&data).unwrap();
    run_quorate(&["import", &url("blind"), "--dir", path_str(&data)]).expect_failure();
    assert_eq!(std::fs::read_dir(&data).unwrap().count(), 0);
}
