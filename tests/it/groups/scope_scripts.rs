//! The scripts of a transaction over several groups run in all groups or in none. Of three groups, the keys `b`, `c` and
//! `a` are in the first, the second and the third.

use super::moves::two_groups;
use super::scope::CLUSTER_SCOPE;
use super::scope_transactions::{PATIENT, exec, three_groups};
use super::{await_groups, await_reply, expect_replies, group_nodes};
use crate::kit::{Cluster, Connection, format_reply};

const INCREMENT: &str = "return(redis.call('incr',KEYS[1]))";

const LIBRARY: &str = "#!lua name=counters
redis.register_function('increment', function(keys) return redis.call('incr', keys[1]) end)
redis.register_function{function_name='read', flags={'no-writes'}, callback=function() return 0 end}
redis.register_function{function_name='remove', flags={'allow-oom'}, callback=function(keys) return redis.call('del', keys[1]) end}";

/// Returns the SHA-1 of [`INCREMENT`].
fn load_code(connection: &mut Connection) -> String {
    assert_eq!(
        connection
            .call(&["FUNCTION", "LOAD", LIBRARY])
            .unwrap()
            .text(),
        "counters"
    );
    connection.run(&format!("SCRIPT LOAD {INCREMENT}")).text()
}

#[test]
fn a_script_that_one_group_cannot_run_refuses_the_transaction() {
    let mut cluster = Cluster::on_loopback(3, CLUSTER_SCOPE).with_cores(&[2, 1, 4]);
    let nodes = three_groups(&mut cluster);
    let mut connection = cluster.connect(nodes[1]);
    let sha = load_code(&mut connection);
    let in_each_group = |connection: &mut Connection, call: &str| {
        exec(
            connection,
            &["b", "c", "a"]
                .map(|key| format!("{call} 1 {key}"))
                .each_ref()
                .map(String::as_str),
        )
    };
    for (node, key) in nodes.into_iter().zip(["b", "c", "a"]) {
        await_reply(&cluster, node, "CONFIG SET maxmemory 1", "OK");
        await_reply(&cluster, node, &format!("SET {{{key}}}probe 1"), "-OOM");
        for call in [
            &format!("EVAL {INCREMENT}"),
            &format!("EVALSHA {sha}"),
            "FCALL increment",
        ] {
            let reply = in_each_group(&mut connection, call);
            assert!(
                reply.starts_with("-EXECABORT") && reply.contains("OOM"),
                "{call}: {reply}"
            );
        }
        for call in ["FCALL remove", "EVAL_RO return(0)", "FCALL read"] {
            assert_eq!(in_each_group(&mut connection, call), "[:0 :0 :0]", "{call}");
        }
        await_reply(&cluster, node, "CONFIG SET maxmemory 0", "OK");
        await_reply(&cluster, node, &format!("SET {{{key}}}probe 1"), "OK");
    }

    // No group has cached this script.
    let local_sha = cluster
        .connect(nodes[0])
        .run("EVAL return(redis.sha1hex('return(7)')) 1 b")
        .text();
    for (call, reason) in [
        (&*format!("EVALSHA {local_sha}"), "NOSCRIPT"),
        ("FCALL unknown", "Function not found"),
    ] {
        let reply = exec(
            &mut connection,
            &["INCR b", &format!("{call} 1 b"), &format!("{call} 1 a")],
        );
        assert!(
            reply.starts_with("-EXECABORT") && reply.contains(reason),
            "{reply}"
        );
    }
    expect_replies(&mut connection, &[("EXISTS a b c", ":0")]);
    let cached_on_the_way = [
        "EVAL return(7) 1 a",
        &format!("EVALSHA {local_sha} 1 a"),
        "INCR b",
    ];
    assert_eq!(exec(&mut connection, &cached_on_the_way), "[:7 :7 :1]");
}

#[test]
fn a_script_that_eval_has_cached_is_found_through_every_node_for_every_group() {
    let mut cluster = Cluster::on_loopback(3, PATIENT).with_cores(&[2, 1, 4]);
    let nodes = three_groups(&mut cluster);
    let (mut author, mut count) = (cluster.connect(nodes[0]), 0);
    let mut new_script = || {
        count += 1;
        let body = format!("return(KEYS[1]..{count})");
        author.run(&format!("EVAL {body} 1 b"));
        let sha = author.run(&format!("EVAL return(redis.sha1hex(ARGV[1])) 0 {body}"));
        (sha.text(), count)
    };
    let mut connection = cluster.connect(nodes[2]);
    for key in ["b", "c", "a"] {
        for command in [
            "EVALSHA",
            "EVALSHA_RO",
            &format!("WITH ONCE {{{key}}}id 60000 EVALSHA"),
        ] {
            let (sha, count) = new_script();
            let lines = [format!("{command} {sha} 1 {key}"), format!("INCR {key}")];
            let replies = connection.pipeline(&lines).unwrap();
            assert_eq!(
                format_reply(&replies[0]),
                format!("{key}{count}"),
                "{command}"
            );
            assert!(replies[1].int() > 0);
        }
    }
    let (sha, count) = new_script();
    let calls = ["c", "a"].map(|key| format!("EVALSHA {sha} 1 {key}"));
    assert_eq!(
        exec(&mut connection, &[&calls[0], &calls[1]]),
        format!("[c{count} a{count}]")
    );
    let (sha, unknown) = (new_script().0, "0".repeat(40));
    let miss = format!("EVALSHA {unknown} 1 a");
    expect_replies(
        &mut connection,
        &[
            (&format!("SCRIPT EXISTS {sha} {unknown}"), "[:1 :0]"),
            (&miss, "-NOSCRIPT"),
            ("SCRIPT FLUSH", "OK"),
            (&format!("EVALSHA {sha} 1 c"), "-NOSCRIPT"),
        ],
    );
    cluster.pause(nodes[1]);
    expect_replies(&mut connection, &[(&miss, "-NOSCRIPT")]);
}

#[test]
fn script_exists_in_a_transaction_finds_what_eval_has_cached_in_any_group() {
    let mut cluster = Cluster::on_loopback(4, PATIENT).with_cores(&[2, 1, 4, 2]);
    two_groups(&mut cluster);
    let (unknown, mut count) = ("0".repeat(40), 0);
    // The keys `b` and `c` are in the lower group, `a` and `d` in the upper.
    let transactions: [&[&str]; 7] = [
        &[],
        &["EXISTS a"],
        &["EXISTS b"],
        &["DEL a"],
        &["EXISTS a d"],
        &["EXISTS b c"],
        &["EXISTS a b"],
    ];
    for (group, key) in [(0, "b"), (8192, "a")] {
        let mut author = cluster.connect(group_nodes(&cluster, group)[0]);
        for (node, others) in (0..4).flat_map(|node| transactions.map(|lines| (node, lines))) {
            let [first, second] = [(); 2].map(|()| {
                count += 1;
                let body = format!("return({count})");
                assert_eq!(author.run(&format!("EVAL {body} 1 {key}")).int(), count);
                let hash = format!("EVAL return(redis.sha1hex(ARGV[1])) 0 {body}");
                author.run(&hash).text()
            });
            let query = format!("SCRIPT EXISTS {first} {unknown} {second}");
            let reply = exec(&mut cluster.connect(node), &[&[&*query], others].concat());
            assert!(reply.starts_with("[[:1 :0 :1]"), "{others:?}: {reply}");
        }
    }
}

#[test]
fn a_prepared_part_runs_with_the_scripts_functions_and_permissions_of_its_prepare() {
    let mut cluster = Cluster::on_loopback(3, PATIENT).with_cores(&[3]);
    let [first, _, third] = three_groups(&mut cluster);
    let mut admin = cluster.connect(first);
    let sha = load_code(&mut admin);
    expect_replies(
        &mut admin,
        &[("ACL SETUSER app on >secret ~* +@all -flushall", "OK")],
    );
    cluster.stop(third);
    cluster.start_with_env_var(third, &[], Some(("QUORATE_KILL_AT", "transaction-decided")));
    await_groups(&cluster, 3);
    let calls = ["b", "a"].map(|key| {
        [
            format!("EVALSHA {sha} 1 {key}"),
            format!("FCALL increment 1 {key}"),
        ]
    });
    let lines = [
        &["AUTH app secret".into(), "MULTI".into()],
        calls.as_flattened(),
        &["EXEC".into()],
    ]
    .concat();
    assert!(cluster.connect(third).pipeline(&lines).is_err());
    cluster.expect_failure(third, "");

    let successor =
        "#!lua name=other\nredis.register_function('increment', function() return 0 end)";
    expect_replies(
        &mut admin,
        &[
            ("SCRIPT FLUSH", "OK"),
            ("FUNCTION DELETE counters", "OK"),
            ("ACL DELUSER app", "-UNCERTAIN"),
        ],
    );
    assert_eq!(
        admin.call(&["FUNCTION", "LOAD", successor]).unwrap().text(),
        "other"
    );
    expect_replies(&mut admin, &[("SAVE", "OK")]);
    cluster.kill(first);
    cluster.start(first, &[]);
    cluster.start(third, &[]);
    await_reply(&cluster, first, "MGET a b", "[2 2]");
    let mut admin = cluster.connect(first);
    expect_replies(
        &mut admin,
        &[
            (&format!("EVALSHA {sha} 1 b"), "-NOSCRIPT"),
            ("FCALL increment 1 b", ":0"),
        ],
    );
    assert_eq!(format_reply(&admin.run("ACL USERS")), "[default]");
}

#[test]
fn a_script_is_cached_once_a_forwarded_eval_ro_has_replied() {
    let mut cluster = Cluster::on_loopback(4, PATIENT).with_cores(&[2]);
    two_groups(&mut cluster);
    let low = group_nodes(&cluster, 0);
    for count in 0..200 {
        let [mut author, mut asker] = [count, count + 1].map(|at| cluster.connect(low[at % 2]));
        let body = format!("return({count})");
        let hash = author.run(&format!("EVAL_RO return(redis.sha1hex(ARGV[1])) 0 {body}"));
        assert_eq!(
            author.run(&format!("EVAL_RO {body} 1 a")).int(),
            count as i64
        );
        let query = format!("SCRIPT EXISTS {}", hash.text());
        assert_eq!(format_reply(&asker.run(&query)), "[:1]");
    }
}
