//! What a node needs besides its keys stays in proportion to `maxmemory`, with any number of cores.

use std::io::Write;

use crate::kit::{CORE_COUNTS, Server, TestClient, bulk, command, eventually, integer, ok};

const MIB: u64 = 1 << 20;

/// A field of `MEMORY STATS`.
fn statistic(client: &mut TestClient, name: &str) -> u64 {
    let stats = client.run("MEMORY STATS");
    let mut pairs = stats.elements().chunks(2);
    pairs.find(|pair| pair[0] == bulk(name)).unwrap()[1].int() as u64
}

/// A field of the server's `smaps_rollup`, in bytes.
fn mapped_bytes(server: &Server, name: &str) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{}/smaps_rollup", server.pid())).unwrap();
    let mut words = text.split_whitespace().skip_while(|word| *word != name);
    words.nth(1).unwrap().parse::<u64>().unwrap() * 1024
}

fn are_huge_pages_enabled(server: &Server) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
    status.contains("THP_enabled:\t1")
}

#[test]
fn an_empty_node_with_many_cores_uses_little_memory() {
    let server = Server::with_cores(64, &["--maxmemory", "32mb"]);
    let mut client = server.client();
    assert_eq!(client.run("SET k v"), ok());
    assert!(statistic(&mut client, "total.allocated") < 16 * MIB);
}

#[test]
fn receive_buffers_take_a_share_of_maxmemory() {
    let server = Server::with_cores(9, &["--maxmemory", "64mb"]);
    let before = mapped_bytes(&server, "Anonymous:");
    let request = command(&["EXISTS", &"k".repeat(30_000)]);
    // Connections go to the cores in turn. Each sends more than all of a core's buffers can hold.
    for mut client in Vec::from_iter((0..8).map(|_| server.client())) {
        for _ in 0..60 {
            client.send(request.repeat(10));
            assert_eq!(client.replies(10), vec![integer(0); 10]);
        }
    }
    let grown = mapped_bytes(&server, "Anonymous:").saturating_sub(before);
    assert!(grown < 64 * MIB, "{} MiB", grown / MIB);
}

#[test]
fn compiled_scripts_take_a_share_of_maxmemory_and_go_with_their_source() {
    let server = Server::start(&["--maxmemory", "32mb"]);
    let mut client = server.client();
    for number in 0..490 {
        let script = format!("return redis.call('incrby', KEYS[1], {number}) * 0");
        assert_eq!(client.call(&["EVAL", &script, "1", "k"]), integer(0));
    }
    assert!((1..9 * MIB).contains(&statistic(&mut client, "lua.compiled")));
    let library = "#!lua name=l\nredis.register_function('one', function() return 1 end)";
    client.call(&["FUNCTION", "LOAD", library]);
    assert_eq!(client.run("FCALL one 0"), integer(1));
    assert_eq!(client.run("CONFIG SET maxmemory 0"), ok());
    for (flush, name) in [
        ("SCRIPT FLUSH", "lua.compiled"),
        ("FUNCTION FLUSH", "functions.compiled"),
    ] {
        assert_eq!(client.run(flush), ok());
        eventually(flush, || statistic(&mut client, name) == 0);
    }
}

#[test]
fn the_reads_of_closed_tracking_clients_are_forgotten_and_no_others() {
    for cores in CORE_COUNTS {
        let server = Server::with_cores(cores, &[]);
        let keys = String::from_iter((0..300).map(|number| format!(" k{number}")));
        let track = || {
            let mut client = server.client();
            client.run("HELLO 3");
            assert_eq!(client.run("CLIENT TRACKING ON"), ok());
            client.run(&format!("MGET{keys}"));
            client
        };
        let (mut lasting, mut writer) = (track(), server.client());
        for number in 0..20 {
            let mut client = track();
            if number % 2 == 0 {
                assert_eq!(client.run("CLIENT TRACKING OFF"), ok());
            }
        }
        eventually("only the open connection's reads are left", || {
            writer.info_field("tracking_total_items") == "300"
        });
        assert_eq!(writer.run("SET k7 v"), ok());
        assert_eq!(lasting.reply().elements()[1].elements(), [bulk("k7")]);
    }
}

#[test]
fn the_tracking_table_takes_a_share_of_maxmemory() {
    let server = Server::start(&["--maxmemory", "16mb"]);
    let mut client = server.client();
    assert_eq!(client.run("CLIENT TRACKING ON"), ok());
    for first in (0..100_000).step_by(1000) {
        let keys = (first..first + 1000).map(|number| format!(" k{number}"));
        client.run(&format!("MGET{}", String::from_iter(keys)));
    }
    assert!((MIB..=2 * MIB).contains(&statistic(&mut client, "tracking.table")));
    assert_eq!(client.run("SET k v"), ok());
}

#[test]
fn reads_across_shards_do_not_fill_the_expiry_index() {
    let server = Server::with_cores(4, &[]);
    let mut client = server.client();
    let keys = Vec::from_iter((0..3000).map(|number| format!("k{number}")));
    client.send(String::from_iter(
        keys.iter().map(|key| format!("SET {key} v EX 9000\r\n")),
    ));
    client.replies(3000);
    let read = [
        "EVAL_RO",
        "return #redis.call('mget', unpack(KEYS))",
        "3000",
    ];
    let read = Vec::from_iter(read.into_iter().chain(keys.iter().map(String::as_str)));
    for _ in 0..60 {
        assert_eq!(client.call(&read), integer(3000));
    }
    // One item for each loan would take 2 MB.
    assert!(statistic(&mut client, "expiry.index") < MIB / 2);
}

#[test]
fn large_requests_take_turns_and_a_stalled_one_blocks_no_other() {
    for cores in CORE_COUNTS {
        let server = Server::with_cores(
            cores,
            &["--maxmemory", "64mb", "--maxmemory-policy", "allkeys-lru"],
        );
        let value = "v".repeat(2_000_000);
        let request = command(&["SET", "k", &value]);
        // Together these would allocate more than `maxmemory`.
        let mut clients = Vec::from_iter((0..40).map(|_| server.client()));
        clients.iter_mut().for_each(|one| one.send(&request[..100]));
        let mut small = server.client();
        assert_eq!(small.run("SET small v"), ok());
        assert!(statistic(&mut small, "clients.normal") < 8 * MIB);
        let mut stalled = clients.remove(0);
        std::thread::scope(|scope| {
            for client in &clients {
                let (mut writer, rest) = (client.writer(), &request[100..]);
                scope.spawn(move || writer.write_all(rest).unwrap());
            }
        });
        for client in &mut clients {
            assert_eq!(client.reply(), ok());
        }
        let larger_than_the_share = "w".repeat(6_000_000);
        assert_eq!(small.call(&["SET", "k", &larger_than_the_share]), ok());
        stalled.send(&request[100..]);
        assert_eq!(stalled.reply(), ok());
    }
}

#[test]
fn huge_pages_are_used_only_if_allowed_and_while_little_memory_is_wasted() {
    let server = Server::with_cores(1, &["--activedefrag", "no"]);
    let mut client = server.client();
    let fill = "for i = 1, 80000 do redis.call('setrange', i, 3999, 'x') end";
    client.call(&["EVAL", fill, "0"]);
    assert_eq!(mapped_bytes(&server, "AnonHugePages:"), 0);
    assert!(!are_huge_pages_enabled(&server));
    assert_eq!(client.run("CONFIG SET disable-thp no"), ok());
    eventually("huge pages are enabled", || are_huge_pages_enabled(&server));
    let thin_out = "for i = 1, 80000, 8 do redis.call('del', i) end";
    client.call(&["EVAL", thin_out, "0"]);
    eventually("huge pages are disabled", || {
        !are_huge_pages_enabled(&server)
    });
}
