//! Tests of the commands that scripts may call, and of script behaviour that must stay the same within a cluster
//! version (the feature level that all nodes support).

use crate::catalog::{CatalogChange, version};
use crate::command::golden::Fixture;
use crate::command::{Flags, Route, Spec, public_commands};
use crate::net::resp::OwnedArgs;

fn run_command(fixture: &mut Fixture, words: &[&str]) -> String {
    let reply = fixture.run(OwnedArgs::new(words).args());
    String::from_utf8_lossy(&reply).replace("\r\n", "|")
}

fn eval(fixture: &mut Fixture, script: &str) -> String {
    run_command(fixture, &["eval", script, "0"])
}

/// Each row has a script, a substring of its reply, and the final value of the key named `at`, in which the script
/// records its progress. The results were recorded from the release at commit `1286908`.
const CLUSTER_VERSION_1_RESULTS: &[(&str, &str, &str)] = &[
    (
        "return table.concat({tostring({}), tostring(collectgarbage('count')), redis.REDIS_VERSION}, ' ')",
        "table: 0x1000008e20 26.595703125 7.2.0",
        "",
    ),
    (
        "local t, o = {}, {} for i = 1, 8 do t[('k'):rep(40) .. i] = i t[{}] = -i end for _, v in pairs(t) do o[#o + 1] = v end return table.concat(o, ' ')",
        "-1 7 4 -6 -8 6 3 -7 5 2 1 8 -2 -5 -3 -4",
        "",
    ),
    (
        "local s = '' for i = 1, 1e9 do s = s .. 'x' if i % 100 == 0 then redis.call('set', 'at', i) end end",
        "it did more work than one script may",
        "39800",
    ),
    (
        "for i = 1, 1e9 do if i % 1000 == 0 then redis.call('set', 'at', i) end end",
        "it did more work than one script may",
        "55200000",
    ),
    (
        "for i = 1, 1e9 do redis.call('set', 'at', i) redis.call('lpos', 'l', 'a') end",
        "it did more work than one script may",
        "17979",
    ),
    (
        "local t = {} for i = 1, 1e9 do t[i] = ('x'):rep(5000) .. i redis.call('set', 'at', i) end",
        "it did more work than one script may",
        "4357",
    ),
    (
        "local t = {} for i = 1, 1e9 do t[i] = i .. ('x'):rep(i * 20) redis.call('set', 'at', i) end",
        "it needs more memory than one script may have",
        "1820",
    ),
    (
        "redis.call('set', 'at', 1) redis.call('publish', 'c', 'm') redis.call('set', 'at', 2)",
        "not allowed from script",
        "1",
    ),
    (
        "redis.call('set', 'at', 1) redis.call('wait', 0, 0) redis.call('set', 'at', 2)",
        "not allowed from script",
        "1",
    ),
    (
        "redis.call('set', 'at', 1) server.call('set', 'at', 2)",
        "nonexistent global variable 'server'",
        "1",
    ),
    (
        "redis.call('set', 'at', 1) os.clock() redis.call('set', 'at', 2)",
        "nonexistent global variable 'os'",
        "1",
    ),
    (
        "redis.call('set', 'at', 1) redis.call('delex', 'at')",
        "Unknown Redis command",
        "1",
    ),
    (
        "redis.call('set', 'at', 1) redis.call('delex')",
        "Unknown Redis command",
        "1",
    ),
    (
        "redis.call('set', 'at', table.concat(redis.call('sort', 's', 'by', 'nosort')))",
        "$-1",
        "cab",
    ),
];

#[test]
fn scripts_at_cluster_version_1_give_the_results_recorded_from_that_release() {
    let mut fixture = Fixture::at_version(version::FIRST);
    fixture.run_line(&format!("rpush l {}", "a b c d e f g h i j ".repeat(100)));
    fixture.run_line("sadd s c a b");
    for (script, reply, at) in CLUSTER_VERSION_1_RESULTS {
        // First run a script that allocates much memory on Lua engine version 2. Both engine versions allocate from the
        // same memory arena, and this must not affect the result.
        eval(&mut Fixture::new(), "return #('x'):rep(4e7)");
        fixture.run_line("del at");
        let found = eval(&mut fixture, script);
        assert!(found.contains(reply), "{script}: {found}");
        let found = run_command(&mut fixture, &["get", "at"]);
        assert_eq!(found.split('|').nth(1), Some(*at), "{script}");
    }
}

/// Scripts can observe table addresses and the amount of work charged to them (through `os.clock`), so neither may
/// change within a Lua engine version.
#[test]
fn each_lua_engine_version_gives_the_recorded_table_addresses_and_work_counts() {
    let script =
        "local t = {} for i = 1, 1e4 do t[('k'):rep(40) .. i] = ('x'):rep(i):find('y+') or i end
        redis.call('sadd', 's', 1, 2) redis.call('sunion', 's') cjson.decode(cjson.encode(t))
        return table.concat({tostring({}), next(t), os.clock(), server.REDIS_VERSION}, ' ')";
    let pinned =
        "table: 0x1000469fc0 kkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkk4980 0.214583632 7.4.0";
    assert_eq!(
        eval(&mut Fixture::at_version(3), script),
        format!("$82|{pinned}|")
    );
    let pinned =
        "table: 0x1000502fc0 kkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkk4980 0.214549034 7.4.0";
    assert_eq!(
        eval(&mut Fixture::at_version(4), script),
        format!("$82|{pinned}|")
    );
}

#[test]
fn cjson_marks_arrays_only_from_cluster_version_4() {
    let script = "return type(cjson.decode_array_with_array_mt) .. type(cjson.new().decode_array_with_array_mt)
        .. cjson.encode(setmetatable({}, {__is_cjson_array = true}))";
    assert_eq!(eval(&mut Fixture::at_version(3), script), "$8|nilnil{}|");
    assert_eq!(
        eval(&mut Fixture::at_version(4), script),
        "$18|functionfunction[]|"
    );
}

/// Commands that Redis allows in a script but this server rejects, since their reply depends on the node or on the
/// release. A name that ends in `|` covers all rejected subcommands of that command.
const DISALLOWED_IN_SCRIPTS: &[&str] = &[
    "asking",
    "cluster|",
    "commandlog|",
    "info",
    "lastsave",
    "lolwut",
    "memory|",
    "pubsub|channels",
    "pubsub|numpat",
    "pubsub|shardchannels",
    "readonly",
    "readwrite",
    "slowlog|",
];

/// Whether this is one of the administrative or connection commands that this server has and a Redis server does not.
fn is_quorate_specific(spec: &Spec) -> bool {
    let names = ["raft", "sentinel", "with"];
    names.iter().any(|name| spec.name.starts_with(name))
}

/// Takes the commands that Redis allows in scripts from the specs' `noscript` flag, which `metadata_tests.rs` checks
/// against Redis.
#[test]
fn commands_that_redis_allows_in_scripts_are_allowed_or_documented_as_rejected() {
    let leaves = public_commands().flat_map(|spec| match spec.subcommands {
        [] => std::slice::from_ref(spec),
        subcommands => subcommands,
    });
    let (mut unlisted, mut unused) = (Vec::new(), DISALLOWED_IN_SCRIPTS.to_vec());
    for spec in leaves.filter(|spec| !spec.flags.has(Flags::NOSCRIPT) && !is_quorate_specific(spec))
    {
        let mut words: Vec<&str> = spec.name.split('|').collect();
        words.resize(words.len().max(spec.arity.unsigned_abs() as usize), "1");
        let script = ["eval", "return redis.pcall(unpack(ARGV))", "0"];
        let reply = run_command(&mut Fixture::new(), &[&script[..], &words].concat());
        assert!(
            !reply.contains("called from script"),
            "{}: {reply}",
            spec.name
        );
        if reply.contains("not allowed from script") {
            assert_eq!(spec.route, Route::Session);
            let is_listed = |name: &&str| match name.ends_with('|') {
                true => spec.name.starts_with(name),
                false => spec.name == *name,
            };
            unused.retain(|name| !is_listed(name));
            if !DISALLOWED_IN_SCRIPTS.iter().any(is_listed) && !spec.name.ends_with("|help") {
                unlisted.push(spec.name);
            }
        }
    }
    assert_eq!((unlisted, unused), (vec![], vec![]));
    let manual = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/scripting.md"));
    for name in DISALLOWED_IN_SCRIPTS {
        let name = name.replace('|', " ").trim().to_uppercase();
        assert!(
            manual.contains(&format!("`{name}`")),
            "{name} is not in the manual"
        );
    }
}

#[test]
fn a_script_cannot_flush_all_databases_if_some_are_eventual() {
    for (version, databases, is_from_source, expected) in [
        (version::FIFTH, "14", false, "-ERR FLUSHALL is refused"),
        (version::FIFTH, "14", true, "+OK"),
        (version::FIFTH, "", false, "+OK"),
        (version::FOURTH, "14", false, "+OK"),
    ] {
        let mut fixture = Fixture::at_version(version);
        let setting = ("eventual-databases".to_string(), databases.to_string());
        let change = CatalogChange::from_settings(&[setting]);
        let catalog = std::sync::Arc::make_mut(&mut fixture.catalog);
        catalog.apply_change(change).unwrap();
        fixture.is_from_source = is_from_source;
        fixture.run_line("SET key 1");
        let reply = eval(&mut fixture, "return redis.pcall('flushall')");
        assert!(reply.starts_with(expected), "{version}: {reply}");
        let is_kept = fixture.run_line("EXISTS key") == b":1\r\n";
        assert_eq!(is_kept, expected != "+OK");
    }
}

#[test]
fn keyless_commands_in_scripts_reply_deterministically() {
    let mut fixture = Fixture::new();
    for (call, expected) in [
        ("'wait', 1, 0", ":0|"),
        ("'waitaof', 0, 1, 0", "*2|:0|:0|"),
        ("'wait', 0, -1", "-ERR timeout is negative|"),
        (
            "'wait', 'x', 0",
            "-ERR value is not an integer or out of range|",
        ),
        ("'cluster', 'keyslot', 'foo'", ":12182|"),
        // A script reads subscriber counts from its Raft log entry. The fixture provides none, so every channel is
        // assumed to have one subscriber.
        ("'publish', 'c', 'm'", ":1|"),
        ("'pubsub', 'numsub', 'c'", "*2|$1|c|:1|"),
    ] {
        assert_eq!(
            eval(&mut fixture, &format!("return server.pcall({call})")),
            expected
        );
    }
    for name in ["publish", "spublish"] {
        let script = format!("return redis.pcall('{name}', 'c', 'm')");
        let refused = run_command(&mut fixture, &["eval_ro", &script, "0"]);
        assert_eq!(
            refused,
            "-ERR Write commands are not allowed from read-only scripts.|"
        );
    }
}

#[test]
fn sort_by_nosort_returns_a_set_in_lexicographic_order_only_in_scripts() {
    for mut fixture in [Fixture::new(), Fixture::with_shards(3)] {
        fixture.run_line("sadd s c a b");
        for (rest, expected) in [("", "abc"), (", 'desc'", "cba"), (", 'limit', 1, 1", "b")] {
            for name in ["sort", "sort_ro"] {
                let sort = format!("redis.call('{name}', 's', 'by', 'nosort'{rest})");
                let found = eval(&mut fixture, &format!("return table.concat({sort})"));
                assert_eq!(found.split('|').nth(1), Some(expected), "{sort}");
            }
        }
        let outside = run_command(&mut fixture, &["sort", "s", "by", "nosort"]);
        assert_eq!(outside, "*3|$1|c|$1|a|$1|b|");
    }
}

#[test]
fn fcall_ignores_function_name_case_from_cluster_version_2_on() {
    let library = |name: &str, function: &str| {
        format!(
            "#!lua name={name}\nredis.register_function('{function}', function() return '{name}' end)"
        )
    };
    for (version, other_case, second) in [
        (version::FIRST, "-ERR Function not found|", "$1|b|"),
        (
            version::SECOND,
            "$1|a|",
            "-ERR Function foo already exists|",
        ),
    ] {
        let mut fixture = Fixture::at_version(version);
        assert_eq!(
            run_command(&mut fixture, &["function", "load", &library("a", "Foo")]),
            "$1|a|"
        );
        assert_eq!(
            run_command(&mut fixture, &["fcall", "FOO", "0"]),
            other_case
        );
        assert_eq!(
            run_command(&mut fixture, &["function", "load", &library("b", "foo")]),
            second
        );
        assert_eq!(run_command(&mut fixture, &["fcall", "Foo", "0"]), "$1|a|");
    }
    let valkey = library("v", "f").replace("redis.", "server.");
    assert_eq!(
        run_command(&mut Fixture::new(), &["function", "load", &valkey]),
        "$1|v|"
    );
}

/// Runs the Lua code `body` and returns the work charged to it, which `os.clock` reports as virtual time, in
/// nanoseconds.
fn measure_work(fixture: &mut Fixture, body: &str) -> u64 {
    let reply = eval(
        fixture,
        &format!("local t = os.clock() {body} return (os.clock() - t) * 1e9"),
    );
    let number = reply.trim_matches([':', '|']).parse();
    number.unwrap_or_else(|_| panic!("{body}: {reply}"))
}

#[test]
fn a_script_is_charged_only_for_the_part_of_a_value_that_a_command_scans() {
    let mut fixture = Fixture::with_shards(3);
    let fill = "for i = 1, 20000 do redis.call('rpush', 'l', i) redis.call('sadd', 'big', i) end
        for i = 1, 5000 do redis.call('geoadd', 'geo', 10 + i / 1e5, 50, i) end
        redis.call('sadd', 'small', 1) redis.call('setrange', 'bits', 4e6, 'x') redis.call('setbit', 'bits', 1, 1)";
    assert_eq!(eval(&mut fixture, fill), "$-1|");
    for (quick, slow) in [
        ("'lpos', 'l', 2", "'lpos', 'l', 19999"),
        ("'lpos', 'l', 19999, 'rank', -1", "'lpos', 'l', 'none'"),
        ("'lrem', 'l', -1, 20000", "'lrem', 'l', 0, 1"),
        (
            "'linsert', 'l', 'after', 3, 'x'",
            "'linsert', 'l', 'after', 'none', 'x'",
        ),
        (
            "'sinterstore', 'to', 'big', 'small'",
            "'sinterstore', 'to', 'big', 'big'",
        ),
        ("'sdiff', 'small', 'big'", "'sdiff', 'big', 'big'"),
        ("'delex', 'bits', 'ifeq', 'x'", "'digest', 'bits'"),
        (
            "'georadius', 'geo', 10, 50, 9, 'km', 'count', 1, 'any'",
            "'georadius', 'geo', 10, 50, 9, 'km', 'count', 1",
        ),
        ("'bitcount', 'bits', 0, 9", "'bitcount', 'bits'"),
        ("'bitpos', 'bits', 1", "'bitpos', 'bits', 1, 1, -2"),
        (
            "'setrange', 'bits', 4e6, 'y'",
            "'setrange', 'new', 4e6, 'x'",
        ),
        (
            "'sintercard', 2, 'big', 'big', 'limit', 1",
            "'sintercard', 2, 'big', 'big', 'limit', 1e6",
        ),
    ] {
        let [quick, slow] = [quick, slow].map(|call| {
            (
                measure_work(&mut fixture, &format!("redis.call({call})")),
                call,
            )
        });
        assert!(
            quick.0 < 5000 && slow.0 > 50_000,
            "work charged: quick {quick:?}, slow {slow:?}"
        );
    }
}

#[test]
fn long_lua_strings_that_differ_only_in_a_suffix_cost_linear_work_to_create() {
    let fill = |count| {
        format!("local p, k = ('k'):rep(200), {{}} for i = 1, {count} do k[i] = p .. i end")
    };
    let [few, many] = [5000, 50_000].map(|count| measure_work(&mut Fixture::new(), &fill(count)));
    assert!(
        many < 15 * few,
        "work charged: {few} for 5000 strings, {many} for 50000"
    );
}
