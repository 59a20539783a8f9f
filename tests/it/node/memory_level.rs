//! Memory stays level while every command family runs at length on constant data.

use crate::kit::{Server, TestClient, Value, command, eventually, ok};

/// The rounds of each of a family's two runs. In the first, the bounded buffers reach their size.
const ROUNDS: usize = 6000;

/// A family that keeps 100 bytes of each round exceeds this. The measurement varies by about 150 KB.
const GROWTH_BYTES_MAX: u64 = 500 * 1024;

/// For each family, requests that leave the data as large as they find it. `#` is the round's number, so names with it
/// are new each time. `@` repeats after a thousand rounds. `~` is a space within an argument.
#[rustfmt::skip]
const FAMILIES: &[&[&str]] = &[
    &["SET s# v EX 9000", "APPEND s# w", "INCR n@", "MSET a@ 1 b@ 2", "GETDEL s#"],
    &["SET e@ v PXAT 9000000000000", "PERSIST e@", "PEXPIREAT e@ 9000000000000", "RENAME e@ f#", "RENAME f# e@"],
    &["HSET h f# v", "HEXPIRE h 9000 FIELDS 1 f#", "HSET h kept v", "HDEL h f#"],
    &["RPUSH l# 1 2", "LMOVE l# m# LEFT LEFT", "BLPOP l# 1", "RPOP m#"],
    &["SADD t@ m#", "SMOVE t@ u@ m#", "SUNIONSTORE v@ t@ u@", "SREM u@ m#"],
    &["ZADD z # m#", "ZUNIONSTORE y@ 1 z", "GEOADD z 1 1 g#", "ZREM z m# g#"],
    &["XADD x MAXLEN 10 #-1 f v", "XREADGROUP GROUP g c# STREAMS x >", "XACK x g #-1", "XGROUP DELCONSUMER x g c#"],
    &["SETBIT bits# 99 1", "BITOP NOT not@ bits#", "PFADD p# a", "PFCOUNT p# other", "DEL bits# p#"],
    &["WATCH w#", "MULTI", "GET e@", "SET w@ 1", "EXEC"],
    &["EVAL_RO return~redis.call('mget',unpack(KEYS)) 4 e@ e1 e2 e3", "FCALL echo 1 k# #"],
    &["WITH ONCE once# 1 INCR n@"],
    &["PUBLISH c# m", "SPUBLISH c# m", "PUBSUB NUMSUB c#"],
    &["CLIENT TRACKING ON NOLOOP", "GET r#", "SET r# v", "DEL r#"],
    &["CLIENT SETNAME c#", "TYPE k#", "ACL DRYRUN default GET k#"],
    &["SCAN 0 MATCH k# COUNT 1"],
];

const LIBRARY: &str =
    "#!lua name=l\nredis.register_function('echo', function(keys, args) return args[1] end)";

fn run_rounds(client: &mut TestClient, family: &[&str], first: usize) {
    for start in (first..first + ROUNDS).step_by(500) {
        let mut requests = Vec::new();
        for round in start..start + 500 {
            for line in family {
                let line = line.replace('#', &round.to_string());
                let line = line.replace('@', &(round % 1000).to_string());
                let words = line.split(' ').map(|word| word.replace('~', " "));
                requests.extend(command(&Vec::from_iter(words)));
            }
        }
        client.send(requests);
        for reply in client.replies(500 * family.len() as i64) {
            assert!(!matches!(reply, Value::Error(_)), "{family:?}: {reply:?}");
        }
    }
}

/// The usage without the log cache, and without the keys that are listed for the next checkpoint.
fn settled_bytes(client: &mut TestClient) -> u64 {
    assert_eq!(client.run("SAVE"), ok());
    assert_eq!(client.run("MEMORY PURGE"), ok());
    client.info_field("used_memory").parse().unwrap()
}

#[test]
fn memory_stays_level_under_every_command_family() {
    let server = Server::with_cores(4, &[]);
    let mut client = server.client();
    assert_eq!(client.run("XGROUP CREATE x g 0 MKSTREAM"), ok());
    client.call(&["FUNCTION", "LOAD", LIBRARY]);
    for family in FAMILIES {
        let mut client = server.client();
        run_rounds(&mut client, family, 1);
        let before = settled_bytes(&mut client);
        run_rounds(&mut client, family, 1 + ROUNDS);
        eventually(&format!("{family:?} leaves the memory level"), || {
            settled_bytes(&mut client) < before + GROWTH_BYTES_MAX
        });
    }
}
