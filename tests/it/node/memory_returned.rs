//! Memory stays within its limits, and returns when data or clients go.

use crate::kit::{
    CORE_COUNTS, Connection, Server, TEST_TIMEOUT, TestClient, command, eventually, integer, ok,
};

const MIB: u64 = 1 << 20;

fn number(client: &mut TestClient, field: &str) -> u64 {
    client.info_field(field).parse().unwrap()
}

#[test]
fn maxmemory_clients_holds_during_a_burst_of_messages() {
    for cores in CORE_COUNTS {
        let server = Server::with_cores(cores, &["--maxmemory-clients", "20mb"]);
        let mut subscribers: Vec<_> = (0..100).map(|_| server.client()).collect();
        subscribers
            .iter_mut()
            .for_each(|one| drop(one.run("SUBSCRIBE c")));
        let mut publisher = server.client();
        assert_eq!(publisher.run("CLIENT NO-EVICT on"), ok());
        let before = crate::kit::peak_resident_bytes(server.pid());
        publisher.send(command(&["PUBLISH", "c", &"x".repeat(100_000)]).repeat(100));
        publisher.replies(100);
        eventually("clients are evicted", || {
            number(&mut publisher, "evicted_clients") > 0
        });
        // Without the limit, the subscribers would buffer 1 GB.
        let grown = crate::kit::peak_resident_bytes(server.pid()) - before;
        assert!(grown < 200 * MIB, "{} MiB", grown / MIB);
    }
}

#[test]
fn a_client_with_no_evict_gets_a_reply_that_evicts_another() {
    let server = Server::start(&["--maxmemory-clients", "10mb"]);
    let mut admin = server.client();
    assert_eq!(admin.run("CLIENT NO-EVICT on"), ok());
    let fill = "for i = 1, 40000 do redis.call('rpush', 'l', string.rep('x', 1000)) end";
    admin.call(&["EVAL", fill, "0"]);
    let mut other = server.client();
    admin.send("LRANGE l 0 -1\r\n");
    other.send("LRANGE l 0 -1\r\n");
    let mut observer = server.client();
    eventually("one client is evicted", || {
        number(&mut observer, "evicted_clients") == 1
    });
    assert_eq!(admin.reply().elements().len(), 40_000);
    assert_eq!(other.try_reply(), None);
}

#[test]
fn side_structures_shrink_with_their_data() {
    let server = Server::start(&["--activedefrag", "no"]);
    let mut client = server.client();
    let empty = number(&mut client, "used_memory");
    let mut expect_released = |what: &str| {
        eventually(what, || {
            client.run("MEMORY PURGE");
            number(&mut client, "used_memory") < empty + 3 * MIB
        });
    };
    let mut worker = Connection::open(server.port(), TEST_TIMEOUT).unwrap();
    for (create, remove) in [
        ("'set', i, 'v', 'ex', 2592000", "'del', i"),
        (
            "'hsetex', i, 'ex', 2592000, 'fields', 1, 'f', 'v'",
            "'del', i",
        ),
        (
            "'hsetex', 'h', 'ex', 2592000, 'fields', 1, i, 'v'",
            "'hdel', 'h', i",
        ),
        ("'sadd', 's', 'm' .. i", "'srem', 's', 'm' .. i"),
        ("'zadd', 'z', i, i", "'zrem', 'z', i"),
    ] {
        // One element stays, so that deleting a whole structure does not do the job.
        for (first, call) in [(0, create), (1, remove)] {
            let script = format!("for i = {first}, 300000 do redis.call({call}) end return 1");
            assert_eq!(worker.call(&["EVAL", &script, "0"]).unwrap(), integer(1));
        }
        expect_released(create);
        worker.run("DEL 0");
    }
    for line in ["SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE", "WATCH"] {
        let mut holder = server.client();
        for first in (0..100_000).step_by(10_000) {
            let names = (first..first + 10_000).map(|number| format!(" {{a}}{number}"));
            holder.send(command(&Vec::from_iter(
                format!("{line}{}", String::from_iter(names)).split(' '),
            )));
            holder.replies(if line == "WATCH" { 1 } else { 10_000 });
        }
        drop(holder);
        expect_released(line);
    }
}

#[test]
fn holes_that_deleted_collections_leave_are_given_back_only_with_activedefrag() {
    let server = Server::start(&[
        "--enable-debug-command",
        "yes",
        "--activedefrag",
        "no",
        "--active-defrag-ignore-bytes",
        "10mb",
    ]);
    let mut client = server.client();
    let empty = client.rss_bytes();
    let fill =
        "for i = 1, 120000 do redis.call('hset', 'h' .. i % 10, i, string.rep('x', 1000)) end";
    client.call(&["EVAL", fill, "0"]);
    assert_eq!(client.run("DEL h1 h2 h3 h4 h5 h6 h7 h8 h9"), integer(9));
    let digest = client.run("DEBUG DIGEST");
    eventually("the hashes are freed", || {
        number(&mut client, "used_memory") < 30 * MIB
    });
    assert!(client.rss_bytes() > empty + 100 * MIB);
    assert_eq!(number(&mut client, "active_defrag_hits"), 0);
    assert_eq!(client.run("CONFIG SET activedefrag yes"), ok());
    eventually("the memory is returned", || {
        client.rss_bytes() < empty + 50 * MIB
    });
    assert_eq!(client.run("DEBUG DIGEST"), digest);
}

#[test]
fn holes_between_strings_of_300_kb_are_given_back() {
    let server = Server::with_cores(1, &["--durability", "low"]);
    let mut client = server.client();
    let (empty, value) = (client.rss_bytes(), "v".repeat(300_000));
    for n in 0..600 {
        assert_eq!(client.call(&["SET", &n.to_string(), &value]), ok());
    }
    for n in (0..600).filter(|n| n % 10 != 0) {
        assert_eq!(client.run(&format!("DEL {n}")), integer(1));
    }
    eventually("the memory is returned", || {
        client.rss_bytes() < empty + 90 * MIB
    });
    assert_eq!(client.run("GET 590").text(), value);
}
