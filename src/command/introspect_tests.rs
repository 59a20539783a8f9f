//! Compares the bytes of `COMMAND` replies with Redis 7's format.

use super::*;
use crate::command::golden::grammar::with_line_args;
use crate::command::public_commands;
use crate::net::resp::{Protocol, encode};

fn run_command(line: &str, protocol: Protocol) -> String {
    let reply = with_line_args(line, |args| command(args).unwrap_or_else(Reply::from));
    let mut out = Vec::new();
    encode(&reply, protocol, &mut out);
    String::from_utf8(out).unwrap().replace("\r\n", " ")
}

const SET_INFO_RESP3: &str = "*1 *10 $3 set :-3 ~2 +write +denyoom :1 :1 :1 ~3 +@write +@string +@slow ~0 \
    ~1 %3 $5 flags ~4 +RW +access +update +variable_flags \
    $12 begin_search %2 $4 type $5 index $4 spec %1 $5 index :1 \
    $9 find_keys %2 $4 type $5 range $4 spec %3 $7 lastkey :0 $7 keystep :1 $5 limit :0 ~0 ";

const MGET_INFO_RESP2: &str = "*2 *10 $4 mget :-2 *2 +readonly +fast :1 :-1 :1 *3 +@read +@string +@fast \
    *1 $26 request_policy:multi_shard \
    *1 *6 $5 flags *2 +RO +access \
    $12 begin_search *4 $4 type $5 index $4 spec *2 $5 index :1 \
    $9 find_keys *4 $4 type $5 range $4 spec *6 $7 lastkey :-1 $7 keystep :1 $5 limit :0 *0 $-1 ";

#[test]
fn command_info_matches_the_redis_format() {
    assert_eq!(
        run_command("command info SET", Protocol::Resp3),
        SET_INFO_RESP3
    );
    assert_eq!(
        run_command("command info mget nosuch", Protocol::Resp2),
        MGET_INFO_RESP2
    );
    assert_eq!(
        run_command("command info config|get", Protocol::Resp3),
        "*1 *10 $10 config|get :-3 ~4 +admin +noscript +loading +stale :0 :0 :0 \
         ~3 +@admin +@slow +@dangerous ~0 ~0 ~0 "
    );
    assert!(
        run_command("command info config", Protocol::Resp3).contains("~0 ~0 *5 *10 $10 config|get")
    );
    assert!(run_command("command info with", Protocol::Resp3).contains("+movablekeys"));
    let all = format!("*{} ", public_commands().count());
    assert!(run_command("command", Protocol::Resp2).starts_with(&all));
    assert_eq!(
        run_command("command", Protocol::Resp3),
        run_command("command info", Protocol::Resp3)
    );
    assert_eq!(
        run_command("command count", Protocol::Resp2),
        format!(":{} ", public_commands().count())
    );
}

#[test]
fn command_docs_matches_the_redis_format() {
    assert_eq!(run_command("command docs nosuch", Protocol::Resp3), "%0 ");
    assert_eq!(
        run_command("command docs ping", Protocol::Resp3),
        "%1 $4 ping %5 $7 summary $40 Replies with PONG, or with its argument. \
         $5 since $5 1.0.0 $5 group $10 connection $10 complexity $4 O(1) \
         $9 arguments *1 %4 $4 name $7 message $4 type $6 string $12 display_text $7 message \
         $5 flags ~1 +optional "
    );
    let slowlog = run_command("command docs slowlog", Protocol::Resp2);
    assert!(
        slowlog.starts_with("*2 $7 slowlog *10 $7 summary"),
        "{slowlog}"
    );
    assert!(
        slowlog.contains("$11 subcommands *8 $11 slowlog|get *10 $7 summary"),
        "{slowlog}"
    );
}

#[test]
fn command_list_applies_filters() {
    let names = |line: &str| -> Vec<String> {
        let out = run_command(line, Protocol::Resp2);
        out.split(' ')
            .filter(|w| w.starts_with(|c: char| c.is_lowercase()))
            .map(String::from)
            .collect()
    };
    assert_eq!(
        names("command list filterby pattern CONFIG*"),
        [
            "config",
            "config|get",
            "config|set",
            "config|resetstat",
            "config|rewrite",
            "config|help"
        ]
    );
    assert_eq!(
        names("command list filterby aclcat transaction"),
        ["multi", "exec", "discard", "watch", "unwatch"]
    );
    assert_eq!(
        run_command("command list filterby module x", Protocol::Resp2),
        "*0 "
    );
    assert_eq!(
        run_command("command list filterby aclcat nosuch", Protocol::Resp2),
        "*0 "
    );
    assert_eq!(
        run_command("command list filterby foo bar", Protocol::Resp2),
        "-ERR syntax error "
    );
    assert!(names("command list").len() > public_commands().count());
}

#[test]
fn getkeys_returns_the_keys_of_a_request() {
    for (line, expected) in [
        ("getkeys get a", "*1 $1 a "),
        ("getkeys mset a 1 b 2", "*2 $1 a $1 b "),
        ("getkeys memory usage k", "*1 $1 k "),
        ("getkeys with durability low set k v", "*1 $1 k "),
        ("getkeys msetex 2 a 1 b 2 ex 1", "*2 $1 a $1 b "),
        ("getkeys eval x 1 a b", "*1 $1 a "),
        ("getkeys eval x 0", "*0 "),
        ("getkeys evalsha_ro x 0 a", "*0 "),
        ("getkeys eval x 2 a", "*0 "),
        ("getkeysandflags fcall x 0", "*0 "),
        ("getkeys foo a", "-ERR Invalid command specified "),
        ("getkeys config foo a", "-ERR Invalid command specified "),
        (
            "getkeys config get a",
            "-ERR The command has no key arguments ",
        ),
        (
            "getkeys ping a b c",
            "-ERR The command has no key arguments ",
        ),
        (
            "getkeys set a",
            "-ERR Invalid number of arguments specified for command ",
        ),
        (
            "getkeys with durability nosuch get k",
            "-ERR Invalid arguments specified for command ",
        ),
        ("getkeysandflags set a b", "*1 *2 $1 a ~2 +OW +update "),
        (
            "getkeysandflags set a b get",
            "*1 *2 $1 a ~3 +RW +access +update ",
        ),
        (
            "getkeysandflags del a b",
            "*2 *2 $1 a ~2 +RM +delete *2 $1 b ~2 +RM +delete ",
        ),
    ] {
        assert_eq!(
            run_command(&format!("command {line}"), Protocol::Resp3),
            expected,
            "{line}"
        );
    }
}

/// Scripts can call `COMMAND`, so replaying a Raft log written at cluster version 1 must give that version's replies.
#[test]
fn command_replies_are_unchanged_at_cluster_version_1() {
    let at_v1 = |line: &str| {
        let reply = with_line_args(line, |args| {
            command_under(args, version::FIRST, Renames::NONE)
        });
        let mut out = Vec::new();
        encode(
            &reply.unwrap_or_else(Reply::from),
            Protocol::Resp3,
            &mut out,
        );
        String::from_utf8(out).unwrap().replace("\r\n", " ")
    };
    for (line, expected) in [
        ("info msetex", "*1 _ "),
        ("docs delex", "%0 "),
        ("list filterby pattern increx", "*0 "),
        ("getkeys digest a", "-ERR Invalid command specified "),
        (
            "getkeys eval x 0",
            "-ERR Invalid arguments specified for command ",
        ),
        ("getkeys eval x 2 a", "*1 $1 a "),
        ("getkeys spublish a b", "*1 $1 a "),
        (
            "getkeysandflags set a b ifeq c",
            "*1 *2 $1 a ~2 +OW +update ",
        ),
    ] {
        assert_eq!(at_v1(&format!("command {line}")), expected, "{line}");
    }
    let docs = at_v1("command docs set");
    assert!(docs.contains("IFEQ") && !docs.contains("IFNE"), "{docs}");
    assert_ne!(
        at_v1("command count"),
        run_command("command count", Protocol::Resp3)
    );
}
