//! Golden tests for commands. A golden script, `tests/golden/<family>/<scenario>.txt`, lists commands with their
//! expected replies. It runs directly on a keyspace, without a server or a Raft log. Its lines have these forms:
//!
//! | line | meaning |
//! |---|---|
//! | `# text` | a comment; the first line must be one, describing the scenario |
//! | `> SET a b` | a command, quoted as in redis-cli; the next line is its expected reply |
//! | `~ DUMP a` | like `>`, but not compared with Redis, because the reply is random or differs by design |
//! | `!now 5000` | sets the clock, in ms; such a script cannot be compared with Redis |
//! | `!advance 10` | advances the clock, in ms |
//! | `!db 1` | selects a database |
//! | `!resp 3` | selects the RESP version |
//! | `!redis 8`, `!valkey 9` | the script is compared only with that server, at that major version or later |
//!
//! `GOLDEN_UPDATE=1 cargo test golden` regenerates the replies: review the diff before you commit it. `cargo test redis
//! -- --ignored` starts a `redis-server`, runs the scripts and random commands against it, and expects identical bytes.
//! `REDIS_SERVER` selects another binary, such as a later version or `valkey-server`.

mod changes;
mod collections;
pub(crate) mod custom_commands;
pub(crate) mod differences;
pub(crate) mod fuzz;
pub(crate) mod grammar;
mod json;
pub(crate) mod newer_commands;
mod propagation;
pub(crate) mod redis;
mod render;
mod replica;
pub(crate) mod streams;
mod undo;
mod versions;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::catalog::{Catalog, version};
use crate::command::{Dataset, Renames, Visibility};
use crate::data::keyspace::{Change, ChangeSink, EventSet, Keyspace, PropagationBuffer};
use crate::net::resp::{Args, Decoded, Decoder, Error, Protocol, Reply, encode};

use super::{Context, Listener, Rng, Spec, resolve, run_nested, run_with_owned_reply, table};

/// The default clock: a day in 2023.
const DEFAULT_NOW_MS: u64 = 1_700_000_000_000;

/// A test fixture: a keyspace, with the state that a client connection and the Raft log would otherwise supply.
pub(crate) struct Fixture {
    pub keyspace: Keyspace,
    /// The other shards' keyspaces, as in `Dataset::new`.
    other_keyspaces: Vec<Keyspace>,
    pub catalog: Arc<Catalog>,
    pub db: usize,
    pub now_ms: u64,
    /// Whether commands run as if they came from a replication stream or an AOF.
    pub is_from_source: bool,
    /// Whether the commands are those of a typed map.
    pub is_map_write: bool,
    /// The number of commands run so far. It stands in for the log position, which changed keys get as their version.
    pub log_position: u64,
    pub protocol: Protocol,
    pub shard: usize,
    pub shard_count: usize,
    /// The key changes that the last command reported.
    pub changes: Vec<Change>,
    /// The commands that the last command propagated to Redis replicas.
    pub propagated: PropagationBuffer,
}

/// The keyspace of every shard.
fn keyspaces(fixture: &Fixture) -> impl Iterator<Item = &Keyspace> {
    std::iter::once(&fixture.keyspace).chain(&fixture.other_keyspaces)
}

impl Listener for Vec<Change> {
    fn wanted_events(&self) -> EventSet {
        EventSet::ALL
    }

    fn on_changes(
        &mut self,
        _at: crate::command::ChangeOrigin,
        _spec: &Spec,
        _args: Args<'_>,
        changes: Vec<Change>,
    ) {
        self.extend(changes);
    }
}

impl Fixture {
    pub fn new() -> Fixture {
        Fixture {
            keyspace: Keyspace::new(1),
            other_keyspaces: Vec::new(),
            catalog: Arc::new(Catalog::at_version(version::NEWEST)),
            db: 0,
            now_ms: DEFAULT_NOW_MS,
            is_from_source: false,
            is_map_write: false,
            log_position: 0,
            protocol: Protocol::Resp2,
            shard: 0,
            shard_count: 1,
            changes: Vec::new(),
            propagated: PropagationBuffer::default(),
        }
    }

    /// A fixture at an earlier cluster version (feature level), to test that old log entries replay with their original
    /// results.
    pub fn at_version(version: u16) -> Fixture {
        Fixture {
            catalog: Arc::new(Catalog::at_version(version)),
            ..Fixture::new()
        }
    }

    /// A fixture whose keys are spread over several shards. Each command runs through `run_nested`, like a command
    /// inside a transaction or a Lua script, and so can reach every shard.
    pub fn with_shards(shard_count: usize) -> Fixture {
        if shard_count == 1 {
            return Fixture::new();
        }
        let others = (1..shard_count).map(|_| Keyspace::new(1));
        Fixture {
            other_keyspaces: [Keyspace::placeholder()]
                .into_iter()
                .chain(others)
                .collect(),
            shard_count,
            ..Fixture::new()
        }
    }

    /// Runs one command and returns its encoded reply.
    pub fn run(&mut self, args: Args<'_>) -> Vec<u8> {
        self.log_position += 1;
        self.changes.clear();
        let (mut changed_catalog, mut sink) = (None, ChangeSink::default());
        let spec = resolve_command(args);
        let visibility = spec
            .as_ref()
            .map_or(Visibility::Local, |spec| Visibility::for_command(spec));
        let mut context = Context {
            dataset: Dataset::new(
                &mut self.keyspace,
                &mut self.other_keyspaces,
                (self.shard, self.shard_count),
                visibility,
            ),
            catalog: &self.catalog,
            changed_catalog: &mut changed_catalog,
            user: None,
            sink: &mut sink,
            db: self.db,
            now_ms: self.now_ms,
            expiry_cutoff_ms: if self.is_from_source { 0 } else { self.now_ms },
            version: self.log_position,
            rng: &mut Rng::new(self.log_position),
            resp3: self.protocol == Protocol::Resp3,
            is_memory_full: false,
            is_legacy: false,
            is_origin: true,
            is_no_touch: false,
            is_map_write: self.is_map_write,
            script_mode: Default::default(),
            in_script: false,
            may_caller_write: false,
            renames: Renames::NONE,
            is_reply_stored: false,
            reply_bytes_max: None,
            subscriber_counts: None,
        };
        let reply = match spec {
            Err(error) => Reply::Error(error),
            Ok(spec) if context.dataset.has_other_shards() => {
                run_nested(&mut context, spec, self.db as u8, args, &mut self.changes)
            }
            Ok(spec) => run_with_owned_reply(spec, &mut context, args, &mut self.changes),
        };
        self.catalog = changed_catalog.unwrap_or_else(|| self.catalog.clone());
        self.propagated = sink.propagated;
        let mut bytes = Vec::new();
        encode(&reply, self.protocol, &mut bytes);
        bytes
    }

    /// Runs a command given as one line, which is split and unquoted as in redis-cli.
    pub fn run_line(&mut self, line: &str) -> Vec<u8> {
        let decoder = split_words(line);
        self.run(Args::new(decoder.inline_buffer(), decoder.spans()))
    }

    fn apply_directive(&mut self, directive: &str) {
        let (name, value) = directive.split_once(' ').expect("a directive has a value");
        let value: u64 = value.parse().expect("the value is a number");
        match name {
            "now" => self.now_ms = value,
            "advance" => self.now_ms += value,
            "db" => self.db = value as usize,
            "resp" if value == 3 => self.protocol = Protocol::Resp3,
            "resp" => self.protocol = Protocol::Resp2,
            "redis" | "valkey" => {}
            other => panic!("unknown directive {other}"),
        }
    }
}

/// Resolves a command, including internal ones that clients cannot send.
fn resolve_command(args: Args<'_>) -> Result<&'static Spec, Error> {
    if !args.get(0).starts_with(b"__") {
        return resolve(args);
    }
    match table().iter().find(|spec| args.is(0, spec.name)) {
        Some(spec) => Ok(spec),
        None => resolve(args),
    }
}

/// Splits a line into words, which the returned decoder holds.
fn split_words(line: &str) -> Decoder {
    let mut decoder = Decoder::default();
    let input = format!("{line}\r\n");
    let decoded = decoder.decode(input.as_bytes());
    assert_eq!(decoded, Ok(Decoded::Inline(input.len())), "{line}");
    decoder
}

/// A line of a golden script, other than an expected reply.
enum ScriptLine<'s> {
    Comment,
    Directive(&'s str),
    Command {
        line: &'s str,
        compare_with_redis: bool,
    },
}

fn parse_script(script: &str) -> impl Iterator<Item = (&str, ScriptLine<'_>)> {
    script.lines().filter_map(|line| {
        let step = match line.split_at_checked(1) {
            None => ScriptLine::Comment,
            // RESP3 booleans are replies.
            Some(("#", "t" | "f")) => return None,
            Some(("#", _)) => ScriptLine::Comment,
            Some(("!", directive)) => ScriptLine::Directive(directive),
            // Rendered RESP3 set and push replies also start with `~` and `>`, but no space follows.
            Some((prefix @ (">" | "~"), command)) if command.starts_with(' ') => {
                ScriptLine::Command {
                    line: command.trim_start(),
                    compare_with_redis: prefix == ">",
                }
            }
            Some(_) => return None,
        };
        Some((line, step))
    })
}

/// Runs a script on `fixture`, and returns it with the actual replies filled in.
fn run_script(script: &str, mut fixture: Fixture) -> String {
    let mut output = String::new();
    for (line, step) in parse_script(script) {
        output.push_str(line);
        output.push('\n');
        match step {
            ScriptLine::Comment => {}
            ScriptLine::Directive(directive) => fixture.apply_directive(directive),
            ScriptLine::Command { line, .. } => {
                output.push_str(&render::reply(&fixture.run_line(line)));
                output.push('\n');
            }
        }
    }
    output
}

/// The paths of all golden scripts, sorted.
fn script_paths() -> Vec<PathBuf> {
    fn collect(folder: &Path, found: &mut Vec<PathBuf>) {
        for item in fs::read_dir(folder).expect("the golden folder exists") {
            let path = item.expect("the directory entry is readable").path();
            if path.is_dir() {
                collect(&path, found);
            } else if path.extension().is_some_and(|extension| extension == "txt") {
                found.push(path);
            }
        }
    }
    let mut found = Vec::new();
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    collect(&folder, &mut found);
    found.sort();
    found
}

/// The first difference between a script and its actual output, ignoring commands for which `may_differ` is true.
fn first_difference(
    path: &Path,
    script: &str,
    output: &str,
    may_differ: impl Fn(&str) -> bool,
) -> Option<String> {
    let mut command = "";
    for (number, (expected, actual)) in script.lines().zip(output.lines()).enumerate() {
        if let Some(line) = expected.strip_prefix(['>', '~']) {
            command = line.trim_start().split(' ').next().unwrap_or_default();
        }
        if expected != actual && !may_differ(command) {
            return Some(format!(
                "{}:{}\n  expected {expected}\n  actual   {actual}",
                path.display(),
                number + 1
            ));
        }
    }
    None
}

#[test]
fn golden_scripts_give_the_recorded_replies() {
    let update = std::env::var_os("GOLDEN_UPDATE").is_some();
    let mut differing = Vec::new();
    for path in script_paths() {
        let script = fs::read_to_string(&path).expect("a script is text");
        assert!(
            script.starts_with("# "),
            "{} must start with a comment",
            path.display()
        );
        let output = run_script(&script, Fixture::new());
        if update && output != script {
            fs::write(&path, output).expect("the script can be written");
            continue;
        }
        differing.extend(first_difference(&path, &script, &output, |_| false));
    }
    assert!(differing.is_empty(), "{}", differing.join("\n"));
}

/// Runs every command the way a transaction or a Lua script would, with the keys spread over several shards.
#[test]
fn golden_scripts_give_the_same_replies_on_several_shards() {
    // These replies are random, or depend on hash table order.
    let may_differ = |command: &str| {
        let random = ["SPOP", "SRANDMEMBER", "HRANDFIELD", "ZRANDMEMBER"];
        random.contains(&command) || ["SCAN", "RANDOMKEY"].contains(&command)
    };
    let mut differing = Vec::new();
    for path in script_paths() {
        let script = fs::read_to_string(&path).expect("a script is text");
        for shards in [2, 5] {
            let output = run_script(&script, Fixture::with_shards(shards));
            differing.extend(first_difference(&path, &script, &output, may_differ));
        }
    }
    assert!(differing.is_empty(), "{}", differing.join("\n"));
}
