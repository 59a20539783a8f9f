//! `MULTI`, `EXEC` and `WATCH`, with several connections and with keys on several shards.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::kit::{
    Server, TEST_TIMEOUT, TestClient, Value, bulk, command, error, eventually, for_each_core_count,
    integer, ok,
};

fn queued_reply() -> Value {
    Value::Simple("QUEUED".into())
}

#[test]
fn a_transaction_spans_all_shards() {
    for_each_core_count(|server| {
        let mut client = server.client();
        assert_eq!(client.run("MULTI"), ok());
        for number in 0..64 {
            assert_eq!(
                client.run(&format!("INCRBY sum:{number} {number}")),
                queued_reply()
            );
        }
        assert_eq!(client.run("MGET sum:1 sum:2 sum:63"), queued_reply());
        assert_eq!(client.run("PING"), queued_reply());
        // No queued write is visible before `EXEC`.
        assert_eq!(server.client().run("EXISTS sum:1 sum:2"), integer(0));
        let Value::Array(replies) = client.run("EXEC") else {
            panic!("no replies");
        };
        assert_eq!(replies.len(), 66);
        for (number, reply) in replies[..64].iter().enumerate() {
            assert_eq!(*reply, integer(number as i64));
        }
        assert_eq!(
            replies[64],
            Value::Array(vec![bulk("1"), bulk("2"), bulk("63")])
        );
        assert_eq!(replies[65], Value::Simple("PONG".into()));
    });
}

#[test]
fn transaction_errors_match_redis() {
    for_each_core_count(|server| {
        let mut client = server.client();
        assert_eq!(client.run("EXEC"), error("ERR EXEC without MULTI"));
        assert_eq!(client.run("DISCARD"), error("ERR DISCARD without MULTI"));
        assert_eq!(client.run("MULTI"), ok());
        assert_eq!(
            client.run("MULTI"),
            error("ERR MULTI calls can not be nested")
        );
        assert_eq!(
            client.run("WATCH a"),
            error("ERR WATCH inside MULTI is not allowed")
        );
        assert_eq!(client.run("SET a 1"), queued_reply());
        assert_eq!(client.run("DISCARD"), ok());
        assert_eq!(client.run("EXISTS a"), integer(0));
        // An error while queueing aborts the transaction.
        assert_eq!(client.run("MULTI"), ok());
        assert_eq!(client.run("SET a 1"), queued_reply());
        assert!(matches!(client.run("NOSUCH"), Value::Error(_)));
        assert_eq!(
            client.run("EXEC"),
            error("EXECABORT Transaction discarded because of previous errors.")
        );
        assert_eq!(client.run("EXISTS a"), integer(0));
        // An error during `EXEC` affects only that command.
        client.run("MULTI");
        client.run("SET a text");
        client.run("INCR a");
        client.run("SET b 2");
        assert_eq!(
            client.run("EXEC"),
            Value::Array(vec![
                ok(),
                error("ERR value is not an integer or out of range"),
                ok()
            ])
        );
        assert_eq!(client.run("GET b"), bulk("2"));
        client.run("MULTI");
        assert_eq!(client.run("EXEC"), Value::Array(vec![]));
    });
}

#[test]
fn node_local_commands_run_at_exec_in_order() {
    for_each_core_count(|server| {
        let mut client = server.client();
        let name = "CLIENT SETNAME me";
        let local_commands = ["CONFIG SET timeout 77", name, "SELECT 3"];
        let untouched = |client: &mut TestClient| {
            let timeout = client.run("CONFIG GET timeout");
            assert_eq!(timeout.elements()[1], bulk("0"));
            assert_eq!(client.run("CLIENT GETNAME"), Value::Nil);
            assert_eq!(client.run("GET here"), bulk("0"));
        };
        let queue = |client: &mut TestClient, commands: &[&str]| {
            assert_eq!(client.run("MULTI"), ok());
            for command in commands {
                assert_eq!(client.run(command), queued_reply(), "{command}");
            }
        };
        client.run("SET here 0");
        // No queued command runs after `DISCARD`, a rejected command, or a change to a watched key.
        queue(&mut client, &local_commands);
        assert_eq!(client.run("DISCARD"), ok());
        untouched(&mut client);
        queue(&mut client, &local_commands);
        client.run("NOSUCH");
        assert!(matches!(client.run("EXEC"), Value::Error(_)));
        untouched(&mut client);
        client.run("WATCH watched");
        server.client().run("SET watched x");
        queue(&mut client, &local_commands);
        assert_eq!(client.run("EXEC"), Value::Nil);
        untouched(&mut client);
        // Queued commands run in order, and before any request that is pipelined after `EXEC`.
        queue(
            &mut client,
            &[
                "INCR here",
                "INFO server",
                name,
                "WAIT 1 0",
                "SELECT 3",
                "SET there x",
                "SELECT 99",
                "GET there",
                "CONFIG SET timeout 77",
                "ROLE",
                "SLOWLOG LEN",
                "CLIENT INFO",
                "DEBUG DIGEST",
                "LASTSAVE",
                "GET here",
            ],
        );
        client.send("EXEC\r\nGET there\r\nCLIENT GETNAME\r\n");
        let replies = client.reply();
        let replies = replies.elements();
        assert_eq!(replies.len(), 15);
        assert_eq!(replies[0], integer(1));
        assert!(replies[1].text().contains("redis_version"), "{replies:?}");
        assert_eq!(replies[2..6], [ok(), integer(0), ok(), ok()]);
        assert_eq!(replies[6], error("ERR DB index is out of range"));
        assert_eq!(replies[7..9], [bulk("x"), ok()]);
        assert_eq!(replies[9].elements()[0], bulk("master"));
        assert!(replies[11].text().contains("name=me"), "{replies:?}");
        assert!(replies[13].int() > 0);
        assert_eq!(replies[14], Value::Nil);
        assert_eq!(client.reply(), bulk("x"));
        assert_eq!(client.reply(), bulk("me"));
        let timeout = client.run("CONFIG GET timeout");
        assert_eq!(timeout.elements()[1], bulk("77"));
        // A half-closed client still gets its replies.
        let mut half_closed = server.client();
        half_closed.send("MULTI\r\nINCR here\r\nINFO keyspace\r\nEXEC\r\n");
        half_closed.shutdown_write();
        assert_eq!(half_closed.replies(3)[2], queued_reply());
        assert_eq!(half_closed.reply().elements().len(), 2);
        half_closed.expect_close();
        // A transaction may queue more commands than a connection's limit on pending replies.
        client.run("MULTI");
        client.send("SLOWLOG LEN\r\n".repeat(70_000));
        client.replies(70_000);
        assert_eq!(client.run("EXEC").elements().len(), 70_000);
        // The commands that a transaction rejects include those that would break up the `EXEC` reply, and those that
        // set their own durability.
        for refused in ["CLIENT REPLY OFF", "WITH DURABILITY low SET a b", "SAVE"] {
            client.run("MULTI");
            let text = "ERR Command not allowed inside a transaction";
            assert_eq!(client.run(refused), error(text));
            client.run("DISCARD");
        }
    });
}

#[test]
fn changing_a_watched_key_aborts_the_transaction() {
    for_each_core_count(|server| {
        let mut watcher = server.client();
        let mut other = server.client();
        for number in 0..32 {
            let key = format!("w:{number}");
            let attempt = |watcher: &mut crate::kit::TestClient| {
                watcher.run("MULTI");
                watcher.run(&format!("SET {key} one"));
                watcher.run(&format!("SET other:{number} one"));
                watcher.run("EXEC")
            };
            // Another connection changes the key.
            assert_eq!(
                watcher.run(&format!("WATCH {key} unrelated:{number}")),
                ok()
            );
            other.run(&format!("SET {key} two"));
            assert_eq!(attempt(&mut watcher), Value::Nil);
            assert_eq!(watcher.run(&format!("GET {key}")), bulk("two"));
            // `EXEC` has cleared the watch.
            assert_eq!(attempt(&mut watcher), Value::Array(vec![ok(), ok()]));
            // Reads and no-op writes do not abort the transaction.
            watcher.run(&format!("WATCH {key}"));
            other.run(&format!("GET {key}"));
            other.run("DEL nosuch");
            assert_eq!(attempt(&mut watcher), Value::Array(vec![ok(), ok()]));
            // After `UNWATCH`, an earlier change no longer aborts the transaction.
            watcher.run(&format!("WATCH {key}"));
            other.run(&format!("SET {key} two"));
            watcher.run("UNWATCH");
            assert_eq!(attempt(&mut watcher), Value::Array(vec![ok(), ok()]));
            // The key is deleted, and recreated with the same value.
            watcher.run(&format!("WATCH {key}"));
            other.run(&format!("DEL {key}"));
            other.run(&format!("SET {key} one"));
            assert_eq!(attempt(&mut watcher), Value::Nil);
            // An absent key is created.
            watcher.run(&format!("WATCH new:{number}"));
            other.run(&format!("SET new:{number} x"));
            assert_eq!(attempt(&mut watcher), Value::Nil);
            // The watcher itself changes the key.
            watcher.run(&format!("WATCH {key}"));
            watcher.run(&format!("SET {key} self"));
            assert_eq!(attempt(&mut watcher), Value::Nil);
        }
        // `FLUSHALL` removes the key.
        watcher.run("WATCH w:1");
        other.run("FLUSHALL");
        watcher.run("MULTI");
        watcher.run("SET w:1 x");
        assert_eq!(watcher.run("EXEC"), Value::Nil);
    });
}

#[test]
fn expiry_of_a_watched_key_aborts_the_transaction() {
    for_each_core_count(|server| {
        let mut client = server.client();
        eventually("the key is watched before it expires", || {
            client.run("UNWATCH");
            client.run("SET brief x PX 1000");
            client.run("WATCH brief");
            client.run("PTTL brief").int() > 0
        });
        std::thread::sleep(Duration::from_millis(1000));
        client.run("MULTI");
        client.run("SET mark x");
        assert_eq!(client.run("EXEC"), Value::Nil);
        // A key that had already expired when it was watched has not changed.
        client.run("WATCH brief");
        client.run("MULTI");
        client.run("SET mark x");
        assert_eq!(client.run("EXEC"), Value::Array(vec![ok()]));
    });
}

/// Many connections transfer money between accounts on all shards, with and without `WATCH`. Readers always see the
/// same sum.
#[test]
fn concurrent_transfers_preserve_the_total() {
    const ACCOUNTS: usize = 16;
    const TRANSFERS_PER_WORKER: usize = 150;
    for_each_core_count(|server| {
        let mut client = server.client();
        for account in 0..ACCOUNTS {
            client.run(&format!("SET account:{account} 100"));
        }
        std::thread::scope(|scope| {
            for worker in 0..4 {
                let server = &server;
                scope.spawn(move || run_transfers(server, worker, TRANSFERS_PER_WORKER, ACCOUNTS));
            }
            let all: Vec<String> = (0..ACCOUNTS)
                .map(|index| format!("account:{index}"))
                .collect();
            let mut reader = server.client();
            for _ in 0..300 {
                let sum = reader.run(&format!("MGET {}", all.join(" ")));
                let sum: i64 = sum
                    .elements()
                    .iter()
                    .map(|value| value.text().parse::<i64>().unwrap())
                    .sum();
                assert_eq!(sum, 100 * ACCOUNTS as i64);
            }
        });
    });
}

fn run_transfers(server: &Server, worker: usize, times: usize, accounts: usize) {
    let mut client = server.client();
    let mut done = 0;
    let mut attempt = worker;
    while done < times {
        attempt += 7;
        let (from, to) = (attempt % accounts, (attempt / 3 + 1 + worker) % accounts);
        if from == to {
            continue;
        }
        if done % 2 == 0 {
            client.run("MULTI");
            client.run(&format!("DECRBY account:{from} 3"));
            client.run(&format!("INCRBY account:{to} 3"));
            assert_eq!(client.run("EXEC").elements().len(), 2);
            done += 1;
        } else {
            client.run(&format!("WATCH account:{from} account:{to}"));
            let read = client.run(&format!("MGET account:{from} account:{to}"));
            let balances: Vec<i64> = read
                .elements()
                .iter()
                .map(|value| value.text().parse().unwrap())
                .collect();
            client.run("MULTI");
            client.run(&format!("SET account:{from} {}", balances[0] - 5));
            client.run(&format!("SET account:{to} {}", balances[1] + 5));
            done += usize::from(client.run("EXEC") != Value::Nil);
        }
    }
}

/// Commands that another client sends between `WATCH` and `EXEC`, and whether each changes the key.
const INTERLEAVED_WRITES: &[(&str, bool)] = &[
    ("GETEX k PERSIST", false),
    ("PERSIST k", false),
    ("EXPIRE k 100 XX", false),
    ("SET k x NX", false),
    ("BITOP AND nothing none", false),
    ("APPEND k x", true),
    ("EXPIRE k 100", true),
    ("SWAPDB 0 1", true),
];

#[test]
fn a_no_op_write_does_not_abort_a_watch() {
    for_each_core_count(|server| {
        let (mut client, mut other) = (server.client(), server.client());
        for (words, changes) in INTERLEAVED_WRITES {
            // Give the key the same value and `OBJECT VERSION` in both databases: `SWAPDB` must still count as a
            // change.
            for line in [
                "MULTI", "SELECT 1", "SET k v", "SELECT 0", "SET k v", "EXEC",
            ] {
                client.run(line);
            }
            client.run("WATCH k");
            other.run(words);
            client.run("MULTI");
            client.run("PING");
            assert_eq!(client.run("EXEC") == Value::Nil, *changes, "{words}");
        }
    });
}

/// If `EXEC` aborts, a queued `SELECT` has no effect: later pipelined requests use the previous database.
#[test]
fn select_in_an_aborted_transaction_has_no_effect() {
    for_each_core_count(|server| {
        let (mut client, mut other) = (server.client(), server.client());
        for (changes, db) in [(true, 0), (false, 1)] {
            client.run("WATCH k");
            if changes {
                other.run("SET k v");
            }
            let lines = ["MULTI", "SELECT 1", "SET a b", "EXEC", "SET here v"];
            let bytes = lines.map(|line| command(&line.split(' ').collect::<Vec<_>>()));
            client.send(bytes.concat());
            assert_eq!(client.replies(5)[3] == Value::Nil, changes);
            other.run(&format!("SELECT {db}"));
            assert_eq!(other.run("DEL here"), integer(1));
        }
    });
}

#[test]
fn multi_key_commands_work_across_shards() {
    for_each_core_count(|server| {
        let mut client = server.client();
        let pairs: String = (0..50)
            .map(|index| format!(" k:{index} v:{index}"))
            .collect();
        let keys: String = (0..50).map(|index| format!(" k:{index}")).collect();
        assert_eq!(client.run(&format!("MSET{pairs}")), ok());
        let expected: Vec<Value> = (0..50).map(|index| bulk(format!("v:{index}"))).collect();
        assert_eq!(client.run(&format!("MGET{keys}")), Value::Array(expected));
        assert_eq!(client.run("MSETNX k:3 x fresh y"), integer(0));
        assert_eq!(client.run("EXISTS fresh"), integer(0));
        assert_eq!(client.run("MSETNX f:1 x f:2 y f:3 z"), integer(1));
        for index in 0..20 {
            assert_eq!(client.run(&format!("RENAME k:{index} r:{index}")), ok());
            assert_eq!(client.run(&format!("COPY r:{index} c:{index}")), integer(1));
        }
        assert_eq!(client.run("RENAME nosuch x"), error("ERR no such key"));
        assert_eq!(client.run("RENAMENX r:1 r:2"), integer(0));
        assert_eq!(client.run("DBSIZE"), integer(50 + 3 + 20));
        let all_keys: String = (0..50)
            .map(|index| format!(" k:{index} r:{index} c:{index}"))
            .collect();
        assert_eq!(client.run(&format!("EXISTS{all_keys}")), integer(70));
        assert_eq!(client.run(&format!("DEL{all_keys}")), integer(70));
        assert_eq!(client.run("UNLINK f:1 f:2 f:3 f:4"), integer(3));
        assert_eq!(client.run("DBSIZE"), integer(0));
        for index in 0..10 {
            client.run(&format!(
                "SADD s:{index} all only:{index} pair:{}",
                index / 2
            ));
        }
        assert_eq!(
            client.run("SINTER s:0 s:1 s:2 s:9"),
            Value::Array(vec![bulk("all")])
        );
        assert_eq!(client.run("SUNIONSTORE u s:0 s:1 s:2 s:3"), integer(7));
        assert_eq!(client.run("SDIFFSTORE d u s:0 s:1"), integer(3));
        assert_eq!(client.run("SMOVE s:0 s:5 only:0"), integer(1));
        assert_eq!(client.run("SISMEMBER s:5 only:0"), integer(1));
        client.run("RPUSH l:1 a b c");
        assert_eq!(client.run("LMOVE l:1 l:2 LEFT RIGHT"), bulk("a"));
        assert_eq!(client.run("RPOPLPUSH l:1 l:3"), bulk("c"));
    });
}

/// `MGET` never sees a partially applied multi-shard `MSET`.
#[test]
fn a_cross_shard_read_sees_a_consistent_snapshot() {
    for_each_core_count(|server| {
        let (server, read_enough, started) = (&server, &AtomicBool::new(false), Instant::now());
        let over = move || read_enough.load(Ordering::SeqCst) || started.elapsed() > TEST_TIMEOUT;
        std::thread::scope(|scope| {
            for writer in 0..3 {
                scope.spawn(move || {
                    let mut client = server.client();
                    let mut index = 0;
                    while !over() {
                        index += 1;
                        let value = format!("{writer}:{index}");
                        client.run(&format!("MSET cut:a {value} cut:b {value} cut:c {value}"));
                    }
                });
            }
            let mut client = server.client();
            let (mut reads, mut seen) = (0, HashSet::new());
            while !over() {
                let read = client.run("MGET cut:a cut:b cut:c");
                let read = read.elements();
                assert!(
                    read[0] == read[1] && read[1] == read[2],
                    "torn read: {read:?}"
                );
                reads += 1;
                seen.insert(format!("{:?}", read[0]));
                read_enough.store(reads >= 600 && seen.len() >= 100, Ordering::SeqCst);
            }
            assert!(
                seen.len() >= 100,
                "only {} distinct values in {reads} reads",
                seen.len()
            );
        });
    });
}

/// Clients take any reply to `EXEC` for the end of the transaction.
#[test]
fn a_refused_exec_ends_its_transaction() {
    let server = Server::start(&[]);
    let mut client = server.client();
    client.run("ACL SETUSER app on nopass ~* +@all -exec");
    for (user, exec, reason) in [
        ("default", "EXEC now", "wrong number"),
        ("app", "EXEC", "NOPERM"),
        ("app", "WITH DURABILITY low EXEC", "NOPERM"),
    ] {
        client.run(&format!("AUTH {user} any"));
        client.run("MULTI");
        client.run("SET a 1");
        let reply = client.run(exec);
        assert!(
            reply.is_error("EXECABORT") && reply.text().contains(reason),
            "{reply:?}"
        );
        client.expect(&[("EXISTS a", ":0")]);
    }
}
