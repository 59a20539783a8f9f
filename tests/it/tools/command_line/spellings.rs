//! Servers, durations, times and locations as people type them.

use super::{quorate_command, run_quorate, run_to_completion};
use crate::kit::{Connection, Server, TEST_TIMEOUT, bulk, free_port, ok};

#[test]
fn every_tool_takes_its_server_in_every_way() {
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("socket").display().to_string();
    let (server, source) = (
        Server::start(&["--requirepass", "p", "--unixsocket", &socket]),
        Server::start(&[]),
    );
    let (port, source) = (server.port(), source.port());
    let run = |line: &str| run_to_completion(&mut quorate_command(folder.path(), line));
    let spellings = [
        format!("-h 127.0.0.1 -p {port} -a p --no-auth-warning"),
        format!("-p {port} --pass p"),
        format!("-u redis://:p@127.0.0.1:{port}"),
        format!("--server 127.0.0.1:{port} -a p"),
        "-s socket -a p".into(),
    ];
    let compare = format!("compare 127.0.0.1:{source}");
    for spelling in &spellings {
        for tool in [
            "status",
            "export a.rdb",
            "import a.rdb",
            "verify a.rdb",
            "rebalance",
            &compare,
        ] {
            run(&format!("{tool} {spelling}")).expect(0, "");
        }
        assert_eq!(run(&format!("member can-stop {spelling}")).code, 3);
    }
    run(&format!("backup {} backups", spellings[0])).expect(0, "");
    run(&format!("restore {} backups", spellings[0])).expect(0, "users restored");
    run(&format!("export a.rdb --from h:1 -p {port}")).expect(1, "in two ways");
    run(&format!("status h:1 -p {port}")).expect(1, "too many arguments");
}

#[test]
fn a_check_of_a_node_that_is_down_never_exits_with_0() {
    let port = free_port();
    for line in [
        "status -h 127.0.0.1 -p PORT",
        "member can-stop -h 127.0.0.1 -p PORT",
        "cutover 127.0.0.1:PORT -h 127.0.0.1 -p PORT",
        // The variable that should hold the host is empty.
        "status -h -p PORT",
        "status -h --json",
        "member can-stop -h",
        "-h 127.0.0.1 -p PORT status",
        "check-config -h 127.0.0.1 -p PORT",
    ] {
        let output = run_quorate(&line.replace("PORT", &port.to_string()));
        assert!(
            output.code != 0 && !output.stdout.contains("Usage"),
            "{line}: {output:?}"
        );
    }
    for line in [
        "status -h",
        "member add -h",
        "backup folder -h",
        "member can-stop --help",
    ] {
        run_quorate(line).expect(0, "Usage");
    }
}

#[test]
fn durations_take_units_and_keep_their_bare_numbers() {
    let server = Server::start(&["--backup-every", "1d", "--cluster-election-ms", "1s"]);
    let mut connection = Connection::open(server.port(), TEST_TIMEOUT).unwrap();
    assert_eq!(
        connection.run(
            "CONFIG SET timeout 1.5h slowlog-log-slower-than 2ms lfu-decay-time 1h tcp-keepalive 7"
        ),
        ok()
    );
    for (name, value) in [
        ("consistency", "bounded 2s"),
        ("client-output-buffer-limit", "pubsub 2 1 3m"),
    ] {
        assert_eq!(
            connection.call(&["CONFIG", "SET", name, value]).unwrap(),
            ok()
        );
    }
    let limits = connection.run("CONFIG GET client-output-buffer-limit");
    assert!(limits.elements()[1].text().ends_with("pubsub 2 1 180"));
    for (name, value) in [
        ("consistency", "bounded 2000"),
        ("backup-every", "86400"),
        ("cluster-election-ms", "1000"),
        ("timeout", "5400"),
        ("slowlog-log-slower-than", "2000"),
        ("lfu-decay-time", "60"),
        ("tcp-keepalive", "7"),
    ] {
        assert_eq!(
            connection.run(&format!("CONFIG GET {name}")).elements()[1],
            bulk(value)
        );
    }
    for (value, reason) in [
        ("500ms", "a multiple of 1s"),
        ("1000y", "between"),
        ("1,200", "integer"),
        ("30M", "integer"),
    ] {
        let reply = connection.run(&format!("CONFIG SET timeout {value}"));
        assert!(reply.text().contains(reason), "{reply:?}");
    }
    let port = server.port();
    run_quorate(&format!("status -p {port} --timeout 1m")).expect(0, "healthy");
    assert_eq!(
        run_quorate(&format!("member can-stop -p {port} --timeout 10ms")).code,
        3
    );
    run_quorate(&format!(
        "compare 127.0.0.1:{port} -p {port} --ttl-tolerance 2s"
    ))
    .expect(0, "");
}

#[test]
fn a_local_time_needs_a_zone_that_exists() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(folder.path().join("cluster-1/group-0")).unwrap();
    for (zone, time, expected) in [
        (
            "Pacific/Aukland",
            "2027-01-05T14:03 local",
            "TZ names no zone",
        ),
        (
            "CET-1CEST,M3.5.0,M99.5.0",
            "2027-01-05T14:03 local",
            "TZ names no zone",
        ),
        (
            "CET-1CEST,M3.5.0,M10.5.0/3",
            "2026-10-25T02:30 local",
            "showed it twice",
        ),
        (
            "CET-1CEST,M3.5.0,M10.5.0/3",
            "2026-03-29T02:30 local",
            "skipped it",
        ),
        ("UTC", "1,200 seconds ago", "without a comma"),
    ] {
        let mut command = quorate_command(folder.path(), "restore . --dir new --until");
        run_to_completion(command.arg(time).env("TZ", zone)).expect(1, expected);
    }
}

#[test]
fn another_stores_url_never_becomes_a_folder() {
    let (server, folder) = (Server::start(&[]), tempfile::tempdir().unwrap());
    let run = |line: &str| run_to_completion(&mut quorate_command(folder.path(), line));
    let port = server.port();
    for line in [
        "check-config --archive-dir gs://bucket/a",
        "check-config --backup-dir S3://bucket/a",
        &format!("backup -p {port} az://bucket"),
        &format!("export -p {port} file:///a.rdb"),
        "restore https://host/a.rdb --dir new",
        "log gs://bucket",
    ] {
        run(line).expect(1, ":// is not supported");
    }
    run(&format!("--port {} --dir s3://bucket/a", free_port())).expect(1, "must be a local path");
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
}
