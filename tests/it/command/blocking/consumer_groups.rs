//! `XREADGROUP` with `BLOCK`: each stream entry goes to the consumer group's longest-waiting consumer, and deleting the
//! group unblocks all its consumers with an error.

use std::time::UNIX_EPOCH;

use crate::kit::{Value, bulk, for_each_core_count, integer};

use super::{await_blocked, blocked_client, pop_reply};

/// The reply for one stream with one entry, which has a field `n`.
fn entry_reply(key: &str, id: &str, n: &str) -> Value {
    let entry = Value::Array(vec![bulk(id), pop_reply(&["n", n])]);
    let entries = Value::Array(vec![entry]);
    Value::Array(vec![Value::Array(vec![bulk(key), entries])])
}

fn blocking_xreadgroup_request(group: &str, consumer: &str) -> String {
    format!("XREADGROUP GROUP {group} {consumer} BLOCK 0 STREAMS s other > >")
}

#[test]
fn each_entry_goes_to_the_longest_waiting_consumer() {
    for_each_core_count(|server| {
        let mut control = server.client();
        for key in ["s", "other"] {
            for group in ["g", "h"] {
                control.run(&format!("XGROUP CREATE {key} {group} $ MKSTREAM"));
            }
        }
        let mut first = blocked_client(
            &server,
            &mut control,
            &blocking_xreadgroup_request("g", "one"),
            1,
        );
        let mut second = blocked_client(
            &server,
            &mut control,
            &blocking_xreadgroup_request("g", "two"),
            2,
        );
        let mut other_group = blocked_client(
            &server,
            &mut control,
            &blocking_xreadgroup_request("h", "one"),
            3,
        );
        let mut plain = blocked_client(&server, &mut control, "XREAD BLOCK 0 STREAMS s $", 4);
        control.run("XADD s 1 n 1");
        assert_eq!(first.reply(), entry_reply("s", "1-0", "1"));
        assert_eq!(other_group.reply(), entry_reply("s", "1-0", "1"));
        assert_eq!(plain.reply(), entry_reply("s", "1-0", "1"));
        await_blocked(&mut control, 1);
        // The second consumer stays blocked: neither the entry that went to the first consumer nor XACK unblocks it.
        control.run("XACK s g 1");
        control.run("XADD other 5 n 5");
        assert_eq!(second.reply(), entry_reply("other", "5-0", "5"));
        // A blocked consumer is created even if it gets no entry.
        let consumers = control.run("XINFO CONSUMERS s g");
        assert_eq!(consumers.elements().len(), 2);
        // Available entries are returned at once, and reading the consumer's pending entries (id 0) never blocks.
        control.run("XADD s 2 n 2");
        assert_eq!(
            first.run(&blocking_xreadgroup_request("g", "one")),
            entry_reply("s", "2-0", "2")
        );
        let again = first.run("XREADGROUP GROUP g one BLOCK 0 STREAMS s 0");
        assert_eq!(again, entry_reply("s", "2-0", "2"));
        // Entries added together all go to the first consumer; the others stay blocked.
        let mut third = blocked_client(
            &server,
            &mut control,
            &blocking_xreadgroup_request("g", "three"),
            1,
        );
        let mut fourth = blocked_client(
            &server,
            &mut control,
            &blocking_xreadgroup_request("g", "four"),
            2,
        );
        for line in ["MULTI", "XADD s 3 n 3", "XADD s 4 n 4", "EXEC"] {
            control.run(line);
        }
        let both = third.reply();
        assert_eq!(both.elements()[0].elements()[1].elements().len(), 2);
        await_blocked(&mut control, 1);
        control.run("XADD s 5 n 5");
        assert_eq!(fourth.reply(), entry_reply("s", "5-0", "5"));
    });
}

#[test]
fn deleting_the_group_or_stream_unblocks_with_nogroup() {
    for_each_core_count(|server| {
        let mut control = server.client();
        for commands in [
            &["DEL s"][..],
            &["XGROUP DESTROY s g"],
            &["PEXPIRE s 1"],
            &["FLUSHALL"],
            &["RENAME s elsewhere"],
            &["MULTI", "DEL s", "XADD s 1 n 1", "EXEC"],
        ] {
            control.run("FLUSHALL");
            control.run("XGROUP CREATE s g $ MKSTREAM");
            let request = "XREADGROUP GROUP g one BLOCK 0 STREAMS s >";
            let mut waiter = blocked_client(&server, &mut control, request, 1);
            for line in commands {
                control.run(line);
            }
            let reply = waiter.reply();
            let prefix = "NOGROUP No such key 's' or consumer group 'g'";
            assert!(reply.is_error(prefix), "{commands:?}: {reply:?}");
        }
    });
}

/// An entry pending for another consumer is claimed once it has been idle for long enough, without any write to the
/// stream.
#[test]
fn xreadgroup_claim_unblocks_when_an_entry_becomes_idle() {
    for_each_core_count(|server| {
        let mut control = server.client();
        for key in ["s", "other"] {
            control.run(&format!("XADD {key} 1 n 1"));
            control.run(&format!("XGROUP CREATE {key} g 0"));
        }
        // Idle times follow the wall clock, which may be stepped meanwhile.
        let now_ms = || UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
        let started_ms = now_ms();
        control.run("XREADGROUP GROUP g one STREAMS s other > >");
        let claim = |consumer: &str, ms: u64| {
            format!("XREADGROUP GROUP g {consumer} BLOCK 0 CLAIM {ms} STREAMS s >")
        };
        let mut slow = blocked_client(&server, &mut control, &claim("two", 60_000), 1);
        let mut quick = blocked_client(&server, &mut control, &claim("three", 300), 2);
        let reply = quick.reply();
        let idle_ms = 300..=now_ms() - started_ms;
        let entry = reply.elements()[0].elements()[1].elements()[0].elements();
        assert_eq!((&entry[0], &entry[3]), (&bulk("1-0"), &integer(1)));
        assert!(idle_ms.contains(&entry[2].int()), "{idle_ms:?}: {reply:?}");
        // A new entry also unblocks a claiming consumer.
        await_blocked(&mut control, 1);
        control.run("XADD s 2 n 2");
        let reply = slow.reply();
        let entry = reply.elements()[0].elements()[1].elements()[0].elements();
        let new = [bulk("2-0"), pop_reply(&["n", "2"]), integer(0), integer(0)];
        assert_eq!(entry, new);
        // The BLOCK timeout wins if it expires first.
        let late = "XREADGROUP GROUP g two BLOCK 50 CLAIM 60000 STREAMS s other > >";
        assert_eq!(slow.run(late), Value::Nil);
    });
}
