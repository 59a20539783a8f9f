//! Which writes make a key ready for blocked clients (waiters), and which do not.

use crate::kit::{TestClient, Value, bulk, for_each_core_count, integer, ok};

use super::{await_blocked, blocked_client, clients_stat, pop_reply};

/// Runs the commands in `lines`, and asserts that `waiter` then gets `reply`.
fn run_and_expect_unblocked(
    control: &mut TestClient,
    lines: &str,
    waiter: &mut TestClient,
    reply: Value,
) {
    for line in lines.split("; ") {
        let result = control.run(line);
        assert!(!matches!(result, Value::Error(_)), "{line}: {result:?}");
    }
    assert_eq!(waiter.reply(), reply, "{lines}");
}

#[test]
fn any_command_that_creates_a_list_unblocks_a_waiter() {
    for_each_core_count(|server| {
        let mut control = server.client();
        control.run("RPUSH source 1 2 3");
        for lines in [
            "LPUSH q 1",
            "MULTI; LPUSH q 1; EXEC",
            "MULTI; SET q x; DEL q; LPUSH q 1; EXEC",
            "LPUSH other 1; RENAME other q",
            "LPUSH other 1; RENAMENX other q",
            "SORT source LIMIT 0 1 STORE q",
            "SORT source BY nosort GET # LIMIT 0 1 STORE q",
            "LPUSH other 1; COPY other q; DEL other",
            "LPUSH other 1; LMOVE other q LEFT LEFT",
            "LPUSH other 1; RPOPLPUSH other q",
            "SELECT 1; LPUSH q 1; MOVE q 0; SELECT 0",
            "SELECT 1; LPUSH q 1; SWAPDB 0 1; SWAPDB 0 1; SELECT 0",
            "SELECT 1; LPUSH q 1; COPY q q DB 0; DEL q; SELECT 0",
        ] {
            let mut waiter = blocked_client(&server, &mut control, "BRPOP q 0", 1);
            run_and_expect_unblocked(&mut control, lines, &mut waiter, pop_reply(&["q", "1"]));
            assert_eq!(control.run("EXISTS q other"), integer(0), "{lines}");
        }
        control.run("RPUSH other 1");
        let Value::Bulk(dump) = control.run("DUMP other") else {
            panic!("no dump");
        };
        let mut waiter = blocked_client(&server, &mut control, "BLPOP q 0", 1);
        let restore: [&[u8]; 4] = [b"RESTORE", b"q", b"0", &dump];
        assert_eq!(control.call(&restore), ok());
        assert_eq!(waiter.reply(), pop_reply(&["q", "1"]));
    });
}

#[test]
fn any_command_that_creates_a_sorted_set_unblocks_a_waiter() {
    for_each_core_count(|server| {
        let mut control = server.client();
        control.run("ZADD source 1 a");
        for lines in [
            "ZADD z 1 a",
            "ZINCRBY z 1 a",
            "ZUNIONSTORE z 1 source",
            "ZRANGESTORE z source 0 -1",
            "ZADD other 1 a; RENAME other z",
        ] {
            let mut waiter = blocked_client(&server, &mut control, "BZPOPMIN none z 0", 1);
            run_and_expect_unblocked(
                &mut control,
                lines,
                &mut waiter,
                pop_reply(&["z", "a", "1"]),
            );
            let mut waiter = blocked_client(&server, &mut control, "BZMPOP 0 1 z MAX", 1);
            let members = Value::Array(vec![pop_reply(&["a", "1"])]);
            let reply = Value::Array(vec![bulk("z"), members]);
            run_and_expect_unblocked(&mut control, lines, &mut waiter, reply);
            assert_eq!(control.run("EXISTS z"), integer(0), "{lines}");
        }
        let mut waiter = server.client();
        waiter.run("HELLO 3");
        waiter.send("BZPOPMAX z 0\r\n");
        await_blocked(&mut control, 1);
        control.run("ZADD z 1.5 a 0.5 b");
        let reply = vec![bulk("z"), bulk("a"), Value::Double("1.5".into())];
        assert_eq!(waiter.reply(), Value::Array(reply));
    });
}

/// Covers two elements for one waiter, one element for two waiters, and an element that is removed before any waiter is
/// served.
#[test]
fn only_as_many_waiters_are_served_as_there_are_elements() {
    for_each_core_count(|server| {
        let mut control = server.client();
        let mut one = blocked_client(&server, &mut control, "BLPOP q 0", 1);
        control.run("MULTI");
        control.run("RPUSH q a");
        control.run("RPUSH q b");
        control.run("EXEC");
        assert_eq!(one.reply(), pop_reply(&["q", "a"]));
        assert_eq!(control.run("LPOP q"), bulk("b"));

        let mut first = blocked_client(&server, &mut control, "BLPOP q 0", 1);
        let mut second = blocked_client(&server, &mut control, "BLPOP q 0", 2);
        for lines in [
            "LPUSH q x; DEL q",
            "LPUSH q x; LPOP q",
            "LPUSH q x; SET q y; DEL q",
        ] {
            control.run("MULTI");
            lines.split("; ").for_each(|line| drop(control.run(line)));
            control.run("EXEC");
        }
        assert_eq!(clients_stat(&mut control, "blocked_clients"), 2);
        assert_eq!(control.run("LPUSH q x"), integer(1));
        assert_eq!(first.reply(), pop_reply(&["q", "x"]));
        assert_eq!(control.run("LPUSH q y"), integer(1));
        assert_eq!(second.reply(), pop_reply(&["q", "y"]));
    });
}

#[test]
fn a_key_of_the_wrong_type_unblocks_no_client() {
    for_each_core_count(|server| {
        let mut control = server.client();
        let mut list = blocked_client(&server, &mut control, "BLPOP k 0", 1);
        let mut sorted = blocked_client(&server, &mut control, "BZPOPMIN k 0", 2);
        for lines in ["SET k x; DEL k", "SADD k x; DEL k", "HSET k a b; DEL k"] {
            lines.split("; ").for_each(|line| drop(control.run(line)));
        }
        assert_eq!(clients_stat(&mut control, "blocked_clients"), 2);
        assert_eq!(clients_stat(&mut control, "total_blocking_keys"), 1);
        // The `BLPOP` client has waited longest, but is skipped because the key is a sorted set.
        assert_eq!(control.run("ZADD k 1 a"), integer(1));
        assert_eq!(sorted.reply(), pop_reply(&["k", "a", "1"]));
        assert_eq!(control.run("RPUSH k b"), integer(1));
        assert_eq!(list.reply(), pop_reply(&["k", "b"]));
        // A key of the wrong type is an error when the command arrives. A destination of the wrong type is an error
        // when the waiter is served.
        let wrong = "WRONGTYPE Operation against a key holding the wrong kind of value";
        control.run("SET text x");
        assert!(server.client().run("BLPOP text 0").is_error(wrong));
        let mut mover = blocked_client(&server, &mut control, "BLMOVE k text LEFT LEFT 0", 1);
        assert_eq!(control.run("RPUSH k b"), integer(1));
        assert!(mover.reply().is_error(wrong));
        assert_eq!(
            control.run("LLEN k"),
            integer(1),
            "the element was not popped"
        );
    });
}

/// When a client repeats a request that blocked, the node first checks whether it would block again, without appending
/// to the Raft log.
#[test]
fn repeated_blocking_pops_on_empty_lists_bypass_the_raft_log_and_miss_no_element() {
    for_each_core_count(|server| {
        let mut control = server.client();
        let mut client = server.client();
        for _ in 0..3 {
            assert_eq!(client.run("BLPOP q more 0.001"), Value::Nil);
        }
        let before = control.run("INFO raft").text();
        for _ in 0..20 {
            assert_eq!(client.run("BLPOP q more 0.001"), Value::Nil);
        }
        let applied = |info: &str| {
            let found = crate::kit::field(info, "raft_applied_index");
            found.expect("an index").parse::<u64>().unwrap()
        };
        let after = control.run("INFO raft").text();
        assert!(
            applied(&after) - applied(&before) < 10,
            "pops of empty lists must not append to the Raft log"
        );
        control.run("RPUSH q 1 2 3");
        for n in ["1", "2", "3"] {
            assert_eq!(client.run("BLPOP q more 0.001"), pop_reply(&["q", n]));
        }
        assert_eq!(client.run("BLPOP q more 0.001"), Value::Nil);
        control.run("SET q text");
        let reply = client.run("BLPOP q more 0.001");
        assert!(reply.is_error("WRONGTYPE"), "{reply:?}");
    });
}
