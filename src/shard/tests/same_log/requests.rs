//! Draws requests from the whole command table, on few keys in few slots.

use std::sync::LazyLock;

use crate::command::golden::Fixture;
use crate::command::golden::custom_commands::{CALL_SEPARATOR, VALUE_KEY_SUFFIX};
use crate::command::golden::grammar::with_line_args;
use crate::command::{
    Group, Rng, Route, Sha, Spec, is_keyspace_wide, is_replicaof_command, public_commands,
    random_request,
};
use crate::net::resp::OwnedArgs;

pub type Words = Vec<Vec<u8>>;

/// Hash tags whose slots cover all shards of two or three, and four shards of seven.
pub const TAGS: [&str; 4] = ["{a}", "{b}", "{x}", "{y}"];
pub const DATABASES: usize = 2;

/// Commands whose replies to a client show a node's table layout, allocations or access clocks.
pub const NODE_LOCAL_COMMANDS: [&str; 7] = [
    "keys",
    "scan",
    "randomkey",
    "memory|usage",
    "object|encoding",
    "object|freq",
    "object|idletime",
];

/// Runs the command in its arguments, and folds the reply into its first key.
pub const CALL_SCRIPT: &str = "local reply = redis.pcall(unpack(ARGV)) \
    redis.call('SET', KEYS[1], redis.sha1hex(cmsgpack.pack(redis.call('GET', KEYS[1]), reply))) return reply";

/// The `rename-command` lines of the nodes that accept scripts. None of them is the test process's.
pub const RENAMES: [&[(&str, &str)]; 3] = [
    &[],
    &[("keys", ""), ("append", "add")],
    &[("del", ""), ("keys", "del")],
];

const SCRIPTS: [&str; 4] = [
    "return redis.call('MGET', unpack(KEYS))",
    "return redis.call('DEL', KEYS[1])",
    "return redis.pcall('RENAME', KEYS[1], KEYS[#KEYS])",
    "return redis.pcall('APPEND', KEYS[1], math.random(99))",
];

const LIBRARY: &str = "#!lua name=library\nredis.register_function{function_name = 'read', flags = {'no-writes'}, \
    callback = function(keys) return redis.call('EXISTS', unpack(keys)) end}";

/// The commands that run on shards, with the tests' custom commands. `REPLICAOF` would make the rest of a log read-only,
/// and `PFSELFTEST` only takes time.
pub static COMMANDS: LazyLock<Vec<&'static Spec>> = LazyLock::new(|| {
    let all = public_commands().flat_map(|spec| match spec.subcommands {
        [] => std::slice::from_ref(spec),
        subcommands => subcommands,
    });
    all.filter(|spec| spec.route != Route::Session && !is_replicaof_command(spec))
        .filter(|spec| spec.name != "pfselftest")
        .collect()
});

/// The payloads for `RESTORE` and `FUNCTION RESTORE`.
static DUMPS: LazyLock<[Vec<u8>; 2]> = LazyLock::new(|| {
    let mut fixture = Fixture::new();
    with_line_args("RPUSH key a 1", |args| fixture.run(args));
    ["DUMP key", "FUNCTION DUMP"].map(|line| {
        let reply = with_line_args(line, |args| fixture.run(args));
        let start = reply.iter().position(|byte| *byte == b'\n').unwrap() + 1;
        reply[start..reply.len() - 2].to_vec()
    })
});

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len())]
}

/// A key that usually has the type of the commands in `group`.
pub fn key(rng: &mut Rng, group: Group) -> Vec<u8> {
    let is_untyped = matches!(group, Group::Generic | Group::Scripting) || rng.below(50) == 0;
    let group = if is_untyped {
        pick(rng, &COMMANDS).group
    } else {
        group
    };
    format!("{}{group:?}", pick(rng, &TAGS)).into()
}

/// Requests that create what the random ones need, with some values that a checkpoint writes in parts.
pub fn setup() -> Vec<Words> {
    let large = "x".repeat(50_000);
    let mut lines = vec![format!("RPUSH {{a}}List {large} {large} {large}")];
    for tag in &TAGS[1..] {
        lines.extend([
            format!("MSET {tag}String 1 {tag}Bitmap a {tag}1 2 {tag}2 1"),
            format!("RPUSH {tag}List 1 2 1"),
            format!("SADD {tag}Set 1 2 a"),
            format!("HSET {tag}Hash 1 2 a b"),
            format!("ZADD {tag}SortedSet 1 a 1 b 2 1"),
            format!("GEOADD {tag}Geo 1 1 a 2 1 b 1 2 1"),
            format!("BF.RESERVE {tag}Bloom 0.1 2"),
            format!("XADD {tag}Stream 1-1 a b"),
            format!("XGROUP CREATE {tag}Stream group 0"),
            format!(r#"JSON.SET {tag}Json $ {{"a":[1,true,"s"],"b":{{"a":2}},"c":"{large}"}}"#),
        ]);
    }
    let mut requests = Vec::from_iter(
        lines
            .iter()
            .map(|line| line.split(' ').map(Vec::from).collect()),
    );
    requests.push(["FUNCTION", "LOAD", LIBRARY].map(Vec::from).into());
    requests.extend(SCRIPTS.map(|script| ["SCRIPT", "LOAD", script].map(Vec::from).into()));
    requests
}

pub fn request(rng: &mut Rng, spec: &Spec, now_ms: u64) -> Words {
    if spec.is_custom() {
        return custom_request(rng, spec, now_ms);
    }
    loop {
        let words = random_request(spec, rng, &mut |rng, name, kind| match (name, kind) {
            (_, "key") => key(rng, spec.group),
            ("serialized-value", _) => DUMPS[usize::from(spec.group == Group::Scripting)].clone(),
            ("sha1", _) => Sha::from_body(pick(rng, &SCRIPTS).as_bytes())
                .as_bytes()
                .to_vec(),
            (_, "unix-time") => {
                let unit_ms = if name.ends_with("milliseconds") {
                    1
                } else {
                    1000
                };
                (now_ms / unit_ms + rng.below(3) as u64).to_string().into()
            }
            _ => pick(rng, values(spec, name, kind)).into(),
        });
        if spec.arity_matches(words.len()) {
            return words;
        }
    }
}

/// A request for a custom command. It may omit keys, and call commands on keys that it does not declare.
fn custom_request(rng: &mut Rng, spec: &Spec, now_ms: u64) -> Words {
    loop {
        let (mut keys, mut calls) = (Words::new(), Words::new());
        for _ in 0..pick(rng, &[0, 1, 1, 1, 2]) {
            let call = nested_call(rng, &mut keys, now_ms);
            calls.push(CALL_SEPARATOR.into());
            calls.extend(call);
        }
        for _ in 0..rng.below(3) {
            let key = [pick(rng, &TAGS).as_bytes(), VALUE_KEY_SUFFIX].concat();
            keys.insert(rng.below(keys.len() + 1), key);
        }
        let words = [vec![spec.name.into()], keys, calls].concat();
        if spec.arity_matches(words.len()) {
            return words;
        }
    }
}

/// A command for a custom command to call, often one that has no key or shows a node's layout. Adds its keys to `keys`.
fn nested_call(rng: &mut Rng, keys: &mut Words, now_ms: u64) -> Words {
    let spec = match rng.below(10) {
        0 => return ["SELECT", "1"].map(Vec::from).into(),
        1..=3 => {
            let is_wanted =
                |spec: &&Spec| is_keyspace_wide(spec) || NODE_LOCAL_COMMANDS.contains(&spec.name);
            let wanted = Vec::from_iter(COMMANDS.iter().copied().filter(is_wanted));
            pick(rng, &wanted)
        }
        _ => command(rng),
    };
    let call = request(rng, spec, now_ms);
    spec.for_each_key(OwnedArgs::new(&call).args(), |at| {
        keys.push(call[at].clone())
    });
    call
}

fn values(spec: &Spec, name: &str, kind: &str) -> &'static [&'static str] {
    match (name, kind) {
        ("script", _) => &SCRIPTS,
        ("path", _) => &[
            "$",
            "$.a",
            "$.a",
            "$..a",
            "$..*",
            "b.a",
            "$.b.c",
            "$.a[?@>0]",
            "$[",
        ],
        ("value", "string") if spec.group == Group::Json => &[
            "1",
            "true",
            r#""s""#,
            "[1,[2]]",
            r#"{"a":[0],"b":null}"#,
            "{",
        ],
        ("function-code", _) => &[LIBRARY],
        ("function", _) => &["read"],
        ("library-name", _) => &["library"],
        ("group", _) => &["group", "group", "group", "streams"],
        ("encoding", _) => &["u8", "i5"],
        ("subcommand", _) => &["TODENSE", "ENCODING"],
        ("db" | "destination-db" | "index1" | "index2" | "bit" | "cursor", _) => &["0", "1"],
        ("min" | "max", _) if spec.name.contains("lex") => &["-", "+", "[a", "(b"],
        ("id", _) if spec.name == "xreadgroup" => &[">", ">", "0"],
        ("id" | "last-id" | "stream-id", _) => &["0", "1-1", "1-1", "5-0"],
        ("start" | "end" | "min-idle-time", _) if spec.group == Group::Stream => &["0", "1", "5"],
        ("error" | "error_rate", _) => &["0.1", "0.001"],
        ("iterator", _) => &["0", "1", "2", "3"],
        (_, "pattern") => &["*", "{b}*", "{x}*", "#"],
        (_, "integer") => &["-1", "0", "1", "1", "2", "3", "300"],
        (_, "double") => &["0", "1", "1.5", "2", "80"],
        _ => &["1", "1", "2", "0", "a", "b"],
    }
}

/// A random command. Those with several keys, which make the loans, are more frequent.
pub fn command(rng: &mut Rng) -> &'static Spec {
    match pick(rng, &COMMANDS) {
        spec if spec.is_single_key() => pick(rng, &COMMANDS),
        spec => spec,
    }
}
