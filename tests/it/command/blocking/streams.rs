//! `XREAD` with `BLOCK`: every blocked reader gets every stream entry, and `$` stands for the stream's last id at the
//! time of the request.

use crate::kit::{Value, bulk, for_each_core_count, integer};

use super::{await_blocked, blocked_client, pop_reply};

/// The reply for one stream with one entry, which has a field `n`.
fn entry_reply(key: &str, id: &str, n: &str) -> Value {
    let entry = Value::Array(vec![bulk(id), pop_reply(&["n", n])]);
    Value::Array(vec![bulk(key), Value::Array(vec![entry])])
}

#[test]
fn every_reader_gets_the_entries_after_its_id() {
    for_each_core_count(|server| {
        let mut control = server.client();
        control.run("XADD s 1 n 1");
        let mut after_end = blocked_client(
            &server,
            &mut control,
            "XREAD BLOCK 0 STREAMS other s $ $",
            1,
        );
        let mut after_five = blocked_client(&server, &mut control, "XREAD BLOCK 0 STREAMS s 5", 2);
        control.run("XADD s 2 n 2");
        assert_eq!(
            after_end.reply(),
            Value::Array(vec![entry_reply("s", "2-0", "2")])
        );
        // Available entries are returned at once.
        let reply = after_end.run("XREAD BLOCK 0 STREAMS s 1");
        assert_eq!(reply, Value::Array(vec![entry_reply("s", "2-0", "2")]));
        await_blocked(&mut control, 1);
        let mut after_end = blocked_client(
            &server,
            &mut control,
            "XREAD BLOCK 0 STREAMS s other $ $",
            2,
        );
        for line in ["MULTI", "XADD other 7 n 7", "XADD s 6 n 6", "EXEC"] {
            control.run(line);
        }
        let both = vec![
            entry_reply("s", "6-0", "6"),
            entry_reply("other", "7-0", "7"),
        ];
        assert_eq!(after_end.reply(), Value::Array(both));
        assert_eq!(
            after_five.reply(),
            Value::Array(vec![entry_reply("s", "6-0", "6")])
        );
        assert_eq!(control.run("XLEN s"), integer(3));
    });
}

#[test]
fn xread_blocks_only_until_its_timeout_or_a_newer_entry() {
    for_each_core_count(|server| {
        let mut control = server.client();
        control.run("XADD s 1 n 1");
        assert_eq!(control.run("XREAD BLOCK 20 STREAMS s none $ $"), Value::Nil);
        assert_eq!(control.run("XREAD STREAMS s $"), Value::Nil);
        control.run("MULTI");
        control.run("XREAD BLOCK 0 STREAMS s $");
        assert_eq!(control.run("EXEC"), Value::Array(vec![Value::Nil]));
        // Renaming another stream to the key unblocks the readers for which that stream has newer entries.
        let mut waiter = blocked_client(&server, &mut control, "XREAD BLOCK 0 STREAMS s $", 1);
        control.run("XADD t 9 n 9");
        control.run("RENAME t s");
        assert_eq!(
            waiter.reply(),
            Value::Array(vec![entry_reply("s", "9-0", "9")])
        );
    });
}
