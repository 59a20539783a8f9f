//! Small requests that allocate much take a node past `maxmemory` by one of them, however many arrive together.

use quorate::Node;

use crate::api::embedded::register_custom_commands;
use crate::groups::moves::two_groups;
use crate::kit::{
    Cluster, Connection, Server, TEST_TIMEOUT, Value, command, eventually, free_port, ok,
};

const CLIENTS: usize = 30;

/// Requests for about 13 MB each, as lines separated by commas. `@` differs between the clients.
const REQUESTS: [&str; 8] = [
    "BF.RESERVE @ 0.01 10000000",
    "BF.INSERT @ CAPACITY 10000000 ITEMS a",
    "SETBIT @ 104000000 1",
    "WITH ONCE @:receipt 1000 SETRANGE @ 13000000 a",
    "MULTI, BITFIELD @ SET u8 #13000000 1, EXEC",
    "MULTI, PING, SETBIT @ 104000000 1, EXEC",
    "COPY source @",
    "BITOP OR @ source",
];

/// Sends `request` on all connections at once. Returns how many were not refused.
fn count_accepted(connect: impl Fn() -> Connection, request: &str) -> usize {
    count_accepted_after(connect, &[], request)
}

/// Like [`count_accepted`], after the lines of `setup` have run for each client's key.
fn count_accepted_after(
    connect: impl Fn() -> Connection,
    setup: &[String],
    request: &str,
) -> usize {
    reset(&mut connect(), setup);
    let mut clients = Vec::from_iter((0..CLIENTS).map(|_| connect()));
    send_to_each(&mut clients, request);
    count_accepted_replies(clients, request)
}

fn reset(control: &mut Connection, setup: &[String]) {
    assert_eq!(control.run("FLUSHALL SYNC"), ok());
    eventually("memory is free", || {
        !control.run("SETRANGE source 13000000 a").is_error("")
    });
    for index in 0..CLIENTS {
        for line in setup {
            let reply = control.run(&line.replace('@', &format!("key:{index}")));
            assert!(!reply.is_error(""), "{reply:?}");
        }
    }
}

fn send_to_each(clients: &mut [Connection], request: &str) {
    for (index, client) in clients.iter_mut().enumerate() {
        let lines = request.replace('@', &format!("key:{index}"));
        let words = |line| command(&Vec::from_iter(str::split(line, ' ')));
        let bytes = Vec::from_iter(lines.split(", ").flat_map(words));
        client.send(&bytes).unwrap();
    }
}

fn count_accepted_replies(clients: Vec<Connection>, request: &str) -> usize {
    let accepted = clients.into_iter().filter_map(|mut client| {
        let replies = Vec::from_iter(request.split(", ").map(|_| client.reply().unwrap()));
        let of_exec = replies.iter().flat_map(|reply| match reply {
            Value::Array(replies) => &replies[..],
            _ => &[],
        });
        let mut all = replies.iter().chain(of_exec);
        let error = all.find(|reply| matches!(reply, Value::Error(_)));
        assert!(
            error.is_none_or(|one| one.text().contains("OOM")),
            "{error:?}"
        );
        error.is_none().then_some(())
    });
    accepted.count()
}

#[test]
fn concurrent_requests_for_large_values_stop_at_maxmemory() {
    for cores in [1, 4] {
        let server = Server::with_cores(cores, &["--maxmemory", "64mb"]);
        let connect = || Connection::open(server.port(), TEST_TIMEOUT).unwrap();
        for request in REQUESTS {
            let count = count_accepted(connect, request);
            // The source and four more exceed the limit. On a busy machine, another may precede the verdict.
            assert!((1..=6).contains(&count), "{request}: {count}");
        }
    }
}

/// Requests that turn a small value into one of about 13 MB, each after the lines that create that value.
fn multiplying_requests() -> Vec<(Vec<String>, String)> {
    let items =
        |range: std::ops::Range<u32>| Vec::from_iter(range.map(|n| n.to_string())).join(" ");
    let (reserve, fill) = (
        "BF.RESERVE @ 0.01 300 EXPANSION 28000",
        format!("BF.MADD @ {}", items(0..295)),
    );
    let overflow = format!("BF.MADD @ {}", items(300..330));
    let array = |item: &str| format!("JSON.SET @ $ [{}]", [item; 10_000].join(","));
    let (numbers, arrays, text) = (array("0"), array("[]"), format!("\"{}\"", "x".repeat(1300)));
    let cases: [(&[&str], String); 10] = [
        (&[reserve, &fill], overflow.clone()),
        (&[reserve, &fill], format!("MULTI, {overflow}, EXEC")),
        (&[], format!("{reserve}, {fill}, {overflow}")),
        (
            &[reserve, &fill, "BF.ADD @:new a", "RENAME @ @:new"],
            overflow.replace('@', "@:new"),
        ),
        (
            &[reserve, &fill],
            format!("COPY @ @:new, {}", overflow.replace('@', "@:new")),
        ),
        (
            &[],
            format!(
                "BF.INSERT @ CAPACITY 300 EXPANSION 28000 ITEMS {}",
                items(0..330)
            ),
        ),
        (&[&numbers], format!("JSON.SET @ $[*] {text}")),
        (&[&numbers], format!("JSON.MSET @ $[0:10000] {text}")),
        (&[&arrays], format!("JSON.ARRAPPEND @ $[*] {text}")),
        (&[], format!("{numbers}, JSON.SET @ $[*] {text}")),
    ];
    let owned = |setup: &[&str]| Vec::from_iter(setup.iter().map(|line| line.to_string()));
    Vec::from_iter(cases.map(|(setup, request)| (owned(setup), request)))
}

#[test]
fn concurrent_requests_that_multiply_stored_values_stop_at_maxmemory() {
    for cores in [1, 4] {
        let server = Server::with_cores(cores, &["--maxmemory", "64mb"]);
        let connect = || Connection::open(server.port(), TEST_TIMEOUT).unwrap();
        for (setup, request) in &multiplying_requests() {
            let count = count_accepted_after(connect, setup, request);
            assert!((1..=6).contains(&count), "{request:.60}: {count}");
        }
    }
}

/// A script that allocates 13 MB, without spaces.
const SCRIPT: &str = "redis.call('setbit',KEYS[1],104000000,1)";

/// Loads [`SCRIPT`] as the function `f`.
fn load_function(control: &mut Connection) {
    let library = format!("#!lua name=l\nredis.register_function('f',function(KEYS){SCRIPT}end)");
    control
        .send(&command(&["FUNCTION", "LOAD", &library]))
        .unwrap();
    assert_eq!(control.reply().unwrap().text(), "l");
}

#[test]
fn concurrent_scripts_that_allocate_much_stop_at_maxmemory() {
    for cores in [1, 4] {
        let server = Server::with_cores(cores, &["--maxmemory", "64mb"]);
        let connect = || Connection::open(server.port(), TEST_TIMEOUT).unwrap();
        let mut control = connect();
        load_function(&mut control);
        control.send(&command(&["SCRIPT", "LOAD", SCRIPT])).unwrap();
        let sha = control.reply().unwrap().text().to_string();
        // As a client does before it loads a script.
        assert_eq!(control.run("SCRIPT FLUSH"), ok());
        assert!(
            control
                .run(&format!("EVALSHA {sha} 1 k"))
                .is_error("NOSCRIPT")
        );
        for request in [
            format!("EVAL {SCRIPT} 1 @"),
            format!("EVALSHA {sha} 1 @"),
            format!("MULTI, EVAL {SCRIPT}; 1 @, EXEC"),
            "FCALL f 1 @".to_string(),
            // Each client has a script of its own.
            "EVAL redis.call('set','@',string.rep('x',13e6)) 0".to_string(),
        ] {
            for run in ["first", "later"] {
                let count = count_accepted(connect, &request);
                assert!((1..=6).contains(&count), "{request}, {run}: {count}");
            }
        }
    }
}

#[test]
fn concurrent_custom_commands_stop_at_an_embedded_nodes_maxmemory() {
    register_custom_commands();
    let (folder, port) = (tempfile::tempdir().unwrap(), free_port());
    let builder = Node::builder().dir(folder.path()).cores(4).port(port);
    let builder = builder.setting("maxmemory", "64mb").setting("spin-us", "0");
    let node = builder.start().unwrap();
    node.ready().wait().unwrap();
    let connect = || Connection::open(port, TEST_TIMEOUT).unwrap();
    for request in [
        "ONKEY @ SETBIT @ 104000000 1",
        "MULTI, RUN SETBIT @ 104000000 1, EXEC",
    ] {
        let count = count_accepted(connect, request);
        assert!((1..=6).contains(&count), "{request}: {count}");
    }
    assert_eq!(node.stop().wait(), Ok(()));
}

/// Two groups with 64 MB each. Returns a node outside the group of the tag `{a}`, and one inside.
fn outside_and_inside() -> (Cluster, usize, usize) {
    let mut cluster = Cluster::on_loopback(2, &["--maxmemory", "64mb", "--cores", "2"]);
    let [low, high] = two_groups(&mut cluster);
    let scope = "CONFIG SET keyspace-scope cluster";
    assert_eq!(cluster.connect(low).run(scope), ok());
    (cluster, low, high)
}

#[test]
fn requests_for_another_group_stop_at_its_maxmemory() {
    let (cluster, outside, _) = outside_and_inside();
    load_function(&mut cluster.connect(outside));
    let in_group = |line: &str| line.replace('@', "{a}@");
    let copy = ["SETRANGE {a}source 13000000 a".to_string()];
    let mut cases = multiplying_requests();
    cases.extend(
        REQUESTS[..6]
            .iter()
            .map(|one| (Vec::new(), one.to_string())),
    );
    cases.extend([
        (copy.to_vec(), "COPY {a}source @".into()),
        // The script's first run, and a later one.
        (Vec::new(), format!("EVAL {SCRIPT} 1 @")),
        (Vec::new(), format!("EVAL {SCRIPT} 1 @")),
        // The same for a function.
        (Vec::new(), "FCALL f 1 @".into()),
        (Vec::new(), "FCALL f 1 @".into()),
    ]);
    for (setup, request) in cases {
        let setup = Vec::from_iter(setup.iter().map(|line| in_group(line)));
        let count = count_accepted_after(|| cluster.connect(outside), &setup, &in_group(&request));
        assert!((1..=7).contains(&count), "{request:.60}: {count}");
    }
}

#[test]
fn a_write_for_another_group_waits_for_the_memory_that_a_flush_frees() {
    let (cluster, outside, _) = outside_and_inside();
    let mut client = cluster.connect(outside);
    // Small members take long to free.
    let fill = "for i=1,20000 do redis.call('sadd',KEYS[1],string.rep('x',200)..i) end";
    for write in ["SET {a}new 1", "EVAL redis.call('set',KEYS[1],1) 1 {a}new"] {
        let is_full = (0..100).any(|n| {
            let key = format!("{{a}}{n}");
            client.send(&command(&["EVAL", fill, "1", &key])).unwrap();
            matches!(client.reply().unwrap(), Value::Error(text) if text.contains("OOM"))
        });
        assert!(is_full);
        let replies = client.pipeline(&["FLUSHALL", write]).unwrap();
        assert!(!replies.iter().any(|one| one.is_error("")), "{replies:?}");
    }
}

#[test]
fn transactions_over_two_groups_stop_at_the_maxmemory_of_each() {
    let (cluster, outside, _) = outside_and_inside();
    // In the first request, each client has slots of its own, so no lock makes the transactions take turns.
    for request in [
        "MULTI, SETBIT @ 104000000 1, SET @:a 1, SET @:b 1, SET @:c 1, EXEC",
        "MULTI, SETBIT {b}@ 104000000 1, SET {a}@ 1, EXEC",
    ] {
        let count = count_accepted(|| cluster.connect(outside), request);
        assert!((1..=12).contains(&count), "{request}: {count}");
    }
}

#[test]
fn a_pipeline_for_another_group_keeps_its_order_and_stops_at_maxmemory() {
    let (cluster, outside, inside) = outside_and_inside();
    let lines = (0..CLIENTS).flat_map(|n| {
        [
            format!("SETBIT {{a}}{n} 104000000 1"),
            format!("STRLEN {{a}}{n}"),
        ]
    });
    let lines = Vec::from_iter(lines);
    let lines = Vec::from_iter(lines.iter().map(String::as_str));
    let replies = cluster.connect(outside).pipeline(&lines).unwrap();
    for [write, length] in replies.as_chunks().0 {
        let expected = if write.is_error("OOM") { 0 } else { 13_000_001 };
        assert_eq!(length.int(), expected, "{write:?}");
    }
    let count = cluster.connect(inside).run("DBSIZE").int();
    assert!((1..=7).contains(&count), "{count}");
}

#[test]
fn a_follower_that_has_missed_the_values_stops_at_maxmemory() {
    let mut cluster = Cluster::start_three_nodes(&["--maxmemory", "64mb"]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    for (setup, request) in multiplying_requests().iter().step_by(6) {
        reset(&mut cluster.connect(leader), &[]);
        let mut clients = Vec::from_iter((0..CLIENTS).map(|_| cluster.connect(follower)));
        eventually("the follower has free memory", || {
            clients[0].run("SET a 1") == ok()
        });
        cluster.pause(follower);
        reset(&mut cluster.connect(leader), setup);
        // A follower whose last entry is under 500 ms old trusts its values.
        std::thread::sleep(std::time::Duration::from_millis(600));
        send_to_each(&mut clients, request);
        cluster.resume(follower);
        let count = count_accepted_replies(clients, request);
        assert!((1..=10).contains(&count), "{request:.60}: {count}");
    }
}

#[test]
fn requests_that_wait_for_memory_in_an_outage_time_out_together() {
    let settings = ["--maxmemory", "64mb", "--no-quorum-timeout", "2000"];
    let mut cluster = Cluster::start_three_nodes(&settings);
    let leader = cluster.leader();
    let mut clients = Vec::from_iter((0..CLIENTS).map(|_| cluster.connect(leader)));
    for node in (0..3).filter(|node| *node != leader) {
        cluster.kill(node);
    }
    // Each of these is admitted alone, so one timeout after the other would take twenty minutes.
    send_to_each(
        &mut clients,
        &Vec::from_iter((0..20).map(|n| format!("SETBIT @:{n} 800000000 1"))).join(", "),
    );
    let deadline = std::time::Instant::now() + TEST_TIMEOUT;
    for client in &mut clients {
        for _ in 0..20 {
            let reply = client.reply().unwrap();
            assert!(
                reply.is_error("CLUSTERDOWN") || reply.is_error("UNCERTAIN"),
                "{reply:?}"
            );
            assert!(std::time::Instant::now() < deadline);
        }
    }
}

#[test]
fn a_follower_waits_for_the_leaders_verdict() {
    let cluster = Cluster::start_three_nodes(&["--maxmemory", "64mb"]);
    let follower = cluster.follower();
    let count = count_accepted(|| cluster.connect(follower), REQUESTS[0]);
    assert!((1..=10).contains(&count), "{count}");
}

#[test]
fn the_members_of_a_group_share_its_free_memory() {
    let cluster = Cluster::start_three_nodes(&["--maxmemory", "128mb"]);
    let nodes = std::cell::RefCell::new((0..3).cycle());
    let connect = || cluster.connect(nodes.borrow_mut().next().unwrap());
    let count = count_accepted(connect, REQUESTS[0]);
    // The source and nine more exceed the limit. With the whole free memory for each member, 27 would pass.
    assert!((1..=18).contains(&count), "{count}");
}

#[test]
fn copies_of_a_value_that_has_grown_or_was_just_renamed_stop_at_maxmemory() {
    let server = Server::with_cores(4, &["--maxmemory", "64mb"]);
    let mut client = Connection::open(server.port(), TEST_TIMEOUT).unwrap();
    let part = "x".repeat(100_000);
    for (grow, first) in [
        ("APPEND value", "PING"),
        ("RPUSH value", "PING"),
        ("RPUSH old", "RENAME old value"),
    ] {
        reset(&mut client, &[]);
        for _ in 0..130 {
            client.run(&format!("{grow} {part}")).int();
        }
        let copies = Vec::from_iter((0..CLIENTS).map(|n| format!("COPY value {n}")));
        let lines = Vec::from_iter([first].into_iter().chain(copies.iter().map(String::as_str)));
        let replies = client.pipeline(&lines).unwrap();
        let count = replies[1..]
            .iter()
            .filter(|one| !one.is_error("OOM"))
            .count();
        assert!((1..=6).contains(&count), "{grow}: {count}");
    }
}

#[test]
fn a_reservation_refuses_no_request_that_fits() {
    let server = Server::start(&["--maxmemory", "64mb"]);
    let connect = || Connection::open(server.port(), TEST_TIMEOUT).unwrap();
    for request in ["SETBIT source 100000000 1", "COPY missing @"] {
        assert_eq!(count_accepted(connect, request), CLIENTS, "{request}");
    }
}
