//! Memory limits of Lua scripts. A script that needs more memory than the smallest cluster member has must fail in the
//! same way on all members, and crash none of them.

use super::BASE_NODE_ARGS;
use super::kernel::{set_rlimit, start_restricted};
use crate::kit::{Cluster, Connection, Node, Redis, Value, bulk, eventually, field, ok, program};

const MIB: u64 = 1 << 20;

/// Allocates 1.5 GB unless it is stopped, and counts its iterations in the key `steps`.
const ALLOCATING_SCRIPT: &str = "local t = {} for i = 1, 1500 do t[i] = string.rep('x', 1e6) .. redis.call('incr', 'steps') end";

fn effective_script_memory_limit(connection: &mut Connection) -> u64 {
    let info = connection.run("INFO memory").text();
    field(&info, "script_max_memory").unwrap().parse().unwrap()
}

fn expect_script_memory_limit_error(connection: &mut Connection, script: &[&str], bytes: u64) {
    let reply = connection.call(script).unwrap();
    let expected = format!("script-max-memory ({bytes})");
    assert!(
        matches!(&reply, Value::Error(text) if text.contains(&expected)),
        "{reply:?}"
    );
}

/// The size of a process's virtual address space (`VmSize`), in bytes.
fn mapped_bytes(process_id: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{process_id}/status")).unwrap();
    let kib = field(&status, "VmSize").unwrap().trim_end_matches(" kB");
    kib.parse::<u64>().unwrap() * 1024
}

/// Limits a running process's address space to its current size plus `free` bytes.
fn limit_address_space(process_id: u32, free: u64) {
    let limit = libc::rlimit {
        rlim_cur: mapped_bytes(process_id) + free,
        rlim_max: libc::RLIM_INFINITY,
    };
    let (process, old) = (process_id as i32, std::ptr::null_mut());
    // SAFETY: `limit` outlives the call, and the pointer for the old limit may be null.
    let result = unsafe { libc::prlimit(process, libc::RLIMIT_AS, &limit, old) };
    assert_eq!(result, 0);
}

#[test]
fn scripts_and_functions_are_stopped_before_rlimit_as_is_reached_and_replay_identically() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::start(directory.path(), &BASE_NODE_ARGS);
    assert_eq!(node.connect().run("SET precious 1"), ok());
    let address_space = mapped_bytes(node.process_id()) + 400 * MIB;
    node.stop();
    let limited = || {
        start_restricted(program(), directory.path(), &BASE_NODE_ARGS, |command| {
            set_rlimit(command, libc::RLIMIT_AS, address_space);
        })
    };
    let mut node = limited();
    let mut client = node.connect();
    let bytes = effective_script_memory_limit(&mut client);
    assert!(bytes <= 256 * MIB, "{bytes}");
    let stops = |client: &mut Connection, words: &[&str]| {
        let reply = client.call(words).unwrap();
        assert!(reply.text().contains("script-max-memory"), "{reply:?}");
    };
    stops(&mut client, &["EVAL", ALLOCATING_SCRIPT, "0"]);
    let read_only = ALLOCATING_SCRIPT.replace("redis.call('incr', 'steps')", "i");
    stops(&mut client, &["EVAL_RO", &read_only, "0"]);
    let library = format!(
        "#!lua name=l\nredis.register_function('grow', function() {ALLOCATING_SCRIPT} end)"
    );
    let loaded = client.call(&["FUNCTION", "LOAD", &library]).unwrap();
    assert_eq!(loaded, bulk("l"));
    stops(&mut client, &["FCALL", "grow", "0"]);
    let state = client.run("MGET precious steps");
    node.kill();

    let mut node = limited();
    assert_eq!(node.connect().run("MGET precious steps"), state);
    node.kill();
    // With more memory the limit rises, but scripts that are already in the Raft log replay under the old limit.
    let mut node = Node::start(directory.path(), &BASE_NODE_ARGS);
    let mut client = node.connect();
    assert_eq!(client.run("MGET precious steps"), state);
    assert!(effective_script_memory_limit(&mut client) > bytes);
}

#[test]
fn the_member_with_least_memory_sets_the_script_limit_until_it_is_removed() {
    // The limit is divided by the number of shards.
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[1]);
    cluster.bootstrap(3);
    let (leader, small) = (cluster.leader(), cluster.follower());
    let mut client = cluster.connect(leader);
    limit_address_space(cluster.process_id(small), 400 * MIB);
    eventually("the follower's memory limit to apply", || {
        effective_script_memory_limit(&mut client) == 64 * MIB
    });
    expect_script_memory_limit_error(&mut client, &["EVAL", ALLOCATING_SCRIPT, "0"], 64 * MIB);
    cluster.expect_equal_digests();
    let id = cluster.raft_field(small, "raft_node_id");
    cluster.kill(small);
    assert_eq!(effective_script_memory_limit(&mut client), 64 * MIB);
    assert_eq!(client.run(&format!("RAFT REMOVEPEER {id}")), ok());
    eventually("the limit rises", || {
        effective_script_memory_limit(&mut client) > 64 * MIB
    });
}

#[test]
fn an_explicit_script_memory_limit_is_not_lowered_even_if_it_equals_the_default() {
    let directory = tempfile::tempdir().unwrap();
    let small = [&BASE_NODE_ARGS[..], &["--maxmemory", "100mb"]].concat();
    let mut node = Node::start(directory.path(), &small);
    assert!(effective_script_memory_limit(&mut node.connect()) <= 256 * MIB);
    node.stop();
    let explicit = [&small[..], &["--script-max-memory", "2gb"]].concat();
    let mut node = Node::start(directory.path(), &explicit);
    let mut client = node.connect();
    assert_eq!(effective_script_memory_limit(&mut client), 2048 * MIB);
    assert_eq!(client.run("CONFIG SET script-max-memory 3mb"), ok());
    expect_script_memory_limit_error(&mut client, &["EVAL", ALLOCATING_SCRIPT, "0"], 3 * MIB);
}

/// Each member's script memory limit is recorded in the catalog (replicated metadata). A node of the previous release,
/// which supports only cluster version 2, would fail on those catalog rows.
#[test]
fn the_default_script_limit_is_lowered_only_from_cluster_version_3() {
    let directory = tempfile::tempdir().unwrap();
    let small = [&BASE_NODE_ARGS[..], &["--maxmemory", "100mb"]].concat();
    let mut node = start_restricted(program(), directory.path(), &small, |command| {
        command.env("QUORATE_SPEAKS", "2");
    });
    let mut client = node.connect();
    assert_eq!(effective_script_memory_limit(&mut client), 2048 * MIB);
    let large = ALLOCATING_SCRIPT.replace("1500", "270");
    assert_eq!(client.call(&["EVAL", &large, "0"]).unwrap(), Value::Nil);
    node.kill();
    let mut node = Node::start(directory.path(), &small);
    let mut client = node.connect();
    assert_eq!(client.run("GET steps"), bulk("270"));
    assert!(effective_script_memory_limit(&mut client) <= 256 * MIB);
}

/// Scripts that would add or copy gigabytes of data while using almost no Lua heap.
const DATA_HEAVY_SCRIPTS: [&str; 10] = [
    "for i = 1, 3000 do redis.call('set', 'k' .. i, v) end",
    "for i = 1, 3000 do redis.call('append', 'k' .. i % 7, v) end",
    "for i = 1, 3000 do redis.call('rpush', 'k', v) end",
    "for i = 1, 3000 do redis.call('hset', 'k', i, '') end for i = 1, 3000 do redis.call('hset', 'k', i, v) end",
    "for i = 1, 3000 do redis.call('setbit', 'k' .. i, 8e6, 1) end",
    "redis.call('rpush', 'k', v) for i = 1, 3000 do redis.call('copy', 'k', 'k' .. i, 'db', 1) end",
    "redis.call('sadd', 'k', v) for i = 1, 3000 do redis.call('sunionstore', 'k' .. i, 'k') end",
    "redis.call('set', 'k', v) local t = {} for i = 1, 3000 do t[i] = 'k' end redis.call('mget', unpack(t))",
    "redis.call('sadd', 'k', v) redis.call('srandmember', 'k', -3000)",
    "local t = {} for i = 1, 120 do t[i] = v end for i = 1, 25 do redis.call('rpush', 'k', unpack(t)) end",
];

fn with_1mb_value(script: &str) -> String {
    format!("local v = string.rep('x', 1e6) {script}")
}

/// Starts a node with so little address space that a script may grow the dataset by only 128 MiB.
fn start_memory_limited_node(directory: &std::path::Path) -> (Node, Connection) {
    // The limit is divided by the number of shards.
    let mut node = Node::start(
        directory,
        &[&BASE_NODE_ARGS[..], &["--cores", "1"]].concat(),
    );
    let mut client = node.connect();
    limit_address_space(node.process_id(), 400 * MIB);
    eventually("the lower memory limit to apply", || {
        effective_script_memory_limit(&mut client) == 64 * MIB
    });
    (node, client)
}

#[test]
fn a_script_cannot_exhaust_memory_through_writes_or_large_command_replies() {
    for hog in DATA_HEAVY_SCRIPTS {
        let directory = tempfile::tempdir().unwrap();
        let (_node, mut client) = start_memory_limited_node(directory.path());
        let reply = client.call(&["EVAL", &with_1mb_value(hog), "0"]).unwrap();
        let names_remedy = || reply.text().contains("script-max-memory");
        assert!(reply.is_error("OOM") && names_remedy(), "{hog}: {reply:?}");
    }
}

#[test]
fn the_script_data_limit_ignores_freed_data_and_is_lifted_by_an_explicit_memory_limit() {
    let directory = tempfile::tempdir().unwrap();
    let (_node, mut client) = start_memory_limited_node(directory.path());
    let succeeds = |client: &mut Connection, script: &str| {
        let reply = client.call(&["EVAL", &with_1mb_value(script), "0"]);
        assert_eq!(reply.unwrap(), Value::Nil, "{script}");
    };
    for step in [
        "redis.call('set', 'k', v)",
        "redis.call('set', i, v) redis.call('del', i)",
        "redis.call('rpush', 'list', v) redis.call('lpop', 'list')",
    ] {
        succeeds(&mut client, &format!("for i = 1, 200 do {step} end"));
    }
    assert_eq!(client.run("CONFIG SET script-max-memory 8mb"), ok());
    succeeds(&mut client, "for i = 1, 150 do redis.call('set', i, v) end");
}

/// The old values stay in memory until the script has ended.
#[test]
fn the_script_data_limit_counts_replaced_values_and_held_messages() {
    let directory = tempfile::tempdir().unwrap();
    let (_node, mut client) = start_memory_limited_node(directory.path());
    let mut eval = |script: &str| {
        client
            .call(&["EVAL", &with_1mb_value(script), "0"])
            .unwrap()
    };
    for range in ["1, 70", "71, 140"] {
        let fill = format!("for i = {range} do redis.call('set', i, v) end");
        assert_eq!(eval(&fill), Value::Nil);
    }
    for step in [
        "redis.call('set', i, v)",
        "redis.call('publish', 'news', v)",
    ] {
        let reply = eval(&format!("for i = 1, 140 do {step} end"));
        assert!(reply.is_error("OOM"), "{step}: {reply:?}");
    }
}

#[test]
fn a_script_that_overwrites_gigabytes_forces_a_redis_replica_to_resync() {
    let (directory, redis_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (node, mut client) = start_memory_limited_node(directory.path());
    let redis = Redis::start_in_directory(redis_dir.path(), &[]);
    let mut replica = redis.connect();
    let replicaof = format!("REPLICAOF 127.0.0.1 {}", node.port);
    assert_eq!(replica.run(&replicaof), ok());
    let mut run = |rounds: usize| {
        let step = "redis.call('set', 'k', v) redis.call('incr', 'steps')";
        let script = with_1mb_value(&format!("for i = 1, {rounds} do {step} end"));
        assert_eq!(client.call(&["EVAL", &script, "0"]).unwrap(), Value::Nil);
        let steps = client.run("GET steps");
        eventually("the replica to catch up", || {
            replica.run("GET steps") == steps
        });
        node.output().contains("full resync required")
    };
    assert_eq!([1, 10, 1000].map(&mut run), [false, false, true]);
    run(1);
}

#[test]
fn replicas_with_different_shard_counts_stop_a_script_at_the_same_write() {
    let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[1, 3, 1]);
    cluster.bootstrap(3);
    let mut client = cluster.connect(cluster.follower());
    limit_address_space(cluster.process_id(0), 400 * MIB);
    eventually("the lower memory limit to apply", || {
        effective_script_memory_limit(&mut client) == 64 * MIB
    });
    assert_eq!(client.run("FLUSHALL"), ok());
    let reply = client.call(&["EVAL", &with_1mb_value(DATA_HEAVY_SCRIPTS[0]), "0"]);
    assert!(reply.unwrap().is_error("OOM"));
    assert_eq!(client.run("DBSIZE"), Value::Int(0));
    let until_refused =
        "for i = 1, 3000 do if redis.pcall('set', 'k' .. i, v).err then break end end";
    let reply = client.call(&["EVAL", &with_1mb_value(until_refused), "0"]);
    assert_eq!(reply.unwrap(), Value::Nil);
    // The arguments of the running `redis.call` count twice towards the 128 MiB limit on dataset growth, so the 134th
    // value of 1 MB is rejected.
    assert_eq!(client.run("DBSIZE"), Value::Int(133));
    cluster.kill(1);
    cluster.start(1, &[]);
    for node in 0..3 {
        eventually("every node has the same number of keys", || {
            cluster.try_run(node, "DBSIZE") == Some(Value::Int(133))
        });
    }
}
