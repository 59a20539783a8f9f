//! Timeouts and expiry times at the 64-bit limit, where the test needs a running node. Other cases for keys and fields
//! are in `tests/golden/keys/extreme_times.txt`.

use crate::kit::{Server, eventually, for_each_core_count, format_reply, integer, ok};

const MAX_TIME: &str = "9223372036854775807";

#[test]
fn a_timeout_that_overflows_is_refused() {
    let server = Server::start(&[]);
    let mut client = server.client();
    for command in [
        "WAIT 1",
        "WAITAOF 0 1",
        "CLIENT PAUSE",
        "BLPOP k",
        "BZPOPMAX k",
    ] {
        client.expect(&[(
            &format!("{command} {MAX_TIME}"),
            "-ERR timeout is out of range",
        )]);
    }
    let mut other = server.client();
    other.run("PING");
    // The second age is 2^61 seconds, which wraps around to 0 when converted to milliseconds in 64 bits.
    for age in [MAX_TIME, "2305843009213693952"] {
        assert_eq!(client.run(&format!("CLIENT KILL MAXAGE {age}")), integer(0));
    }
}

#[test]
fn the_longest_timeouts_do_not_end_early() {
    for_each_core_count(|server| {
        let (mut waiting, mut client) = (server.client(), server.client());
        let id = waiting.run("CLIENT ID").int();
        for request in [
            "BLPOP k 9223360000000000",
            "BLMOVE k l LEFT LEFT 9223360000000000",
            "BZMPOP 9223360000000000 1 k MIN",
            "WAIT 1 9223360000000000000",
            "WAITAOF 0 1 9223360000000000000",
        ] {
            waiting.send(format!("{request}\r\n"));
            let unblock = format!("CLIENT UNBLOCK {id} ERROR");
            eventually(request, || client.run(&unblock) == integer(1));
            assert!(waiting.reply().is_error("UNBLOCKED"), "{request}");
        }
        assert_eq!(client.run("CLIENT PAUSE 9223360000000000000 WRITE"), ok());
        waiting.send("SET k v\r\n");
        eventually("the write to be blocked by CLIENT PAUSE", || {
            client.info_field("blocked_clients") == "1"
        });
        assert_eq!(client.run("CLIENT UNPAUSE"), ok());
        assert_eq!(waiting.reply(), ok());
    });
}

#[test]
fn the_maximum_expiry_survives_a_checkpoint() {
    for_each_core_count(|mut server| {
        let mut client = server.client();
        client.run("SET k v");
        let dump = client.run("DUMP k");
        let mut restore = |ttl: &str, options: &str| {
            let mut words = vec![&b"RESTORE"[..], b"k", ttl.as_bytes(), dump.bytes()];
            words.extend(options.split(' ').map(str::as_bytes));
            format_reply(&client.call(&words))
        };
        let refused = "-ERR invalid expire time in 'restore' command";
        assert_eq!(restore(MAX_TIME, "REPLACE"), refused);
        assert_eq!(
            restore(MAX_TIME, &format!("REPLACE ABSTTL IDLETIME {MAX_TIME}")),
            "OK"
        );
        assert_eq!(client.run("SAVE"), ok());
        server.stop(libc::SIGTERM);
        server.launch();
        assert_eq!(server.client().run("PEXPIRETIME k"), integer(i64::MAX));
    });
}
