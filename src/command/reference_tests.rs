//! Renders `docs/commands.md` from the command table.

use super::golden::Scene;
use super::golden::grammar::with_args;
use super::introspect::group;
use super::missing::{FEATURES, MISSING};
use super::syntax::usage;
use super::table::SENDABLE;
use super::{Route, Spec, custom, refused_by_eventual};
use crate::base::config::reference_tests::expect_page;

const INTRODUCTION: &str = "\
# Commands

Generated from the command table in `src/command/` by `scripts/fix`; do not edit.

Commands in **bold** are quorate's own and are shown with their syntax. The others take Redis' or Valkey's \
arguments; [Compatibility](compatibility.md) lists the differences. *Script* marks what a [script](scripting.md) \
can call. *Eventual* marks the data commands that an [eventual database](eventual.md) accepts.
";

/// Prefixes of the commands that neither Redis nor Valkey has.
const QUORATE_ONLY: &str =
    "raft with client|consistency client|durability latency|stages object|version";

/// The page's wording for summaries that are frozen in the table: see [`Spec::summary`].
const REWORDED: &str = "\
bgrewriteaof Starts a checkpoint, after which the log is compacted.
bgsave Starts a checkpoint.
cluster|myshardid Returns the cluster id, which is the id of the only shard.
object|version Returns a number that changes whenever the key does.
psync Starts a full or partial resync, then streams changes.
raft|addpeer Adds a running node as a learner, and promotes it once it has caught up.
raft|demote Demotes a voter to learner.
raft|digest Returns the last index at which the replicas matched, and any divergence.
raft|promote Promotes a learner to voter once it has caught up.
raft|transfer Transfers leadership, by default to the most up-to-date voter.
replconf Configures a replication connection.
replicaof Replicates from another server, or stops replicating.
restore-asking RESTORE, for tools that migrate keys within Redis Cluster.
sentinel A container for Sentinel's discovery commands.
shutdown Persists acknowledged writes and stops the node.
slaveof Replicates from another server, or stops replicating.
sync Sends the dataset as an RDB stream.
waitaof Blocks until the connection's writes are fsynced locally and on the given number of replicas.
wait Blocks until the given number of replicas have the connection's writes.";

fn row(spec: &Spec) -> String {
    let mut words: Vec<&str> = spec.name.split('|').collect();
    let name = words.join(" ").to_uppercase();
    let label = match QUORATE_ONLY
        .split(' ')
        .any(|prefix| spec.name.starts_with(prefix))
    {
        true => format!("**`{name}{}`**", usage(spec.name).replace('|', "\\|")),
        false => format!("`{name}`"),
    };
    let full_name = spec.name.replace("raft|", "raft");
    let reworded = REWORDED.lines().filter_map(|line| line.split_once(' '));
    let mut reworded = reworded.filter(|one| one.0.replace("raft|", "raft") == full_name);
    let summary = reworded.next().map_or(spec.summary, |one| one.1);

    // Whether a command is allowed is decided before its arguments are parsed.
    words.resize(words.len().max(spec.arity.unsigned_abs() as usize), "1");
    let script = format!("return redis.pcall('{}')", words.join("', '"));
    let reply = with_args(&["eval", &script, "0"], |args| Scene::new().run(args));
    let is_runnable = spec.subcommands.is_empty() || spec.accepts(1);
    let in_script =
        is_runnable && !String::from_utf8_lossy(&reply).contains("not allowed from script");
    let in_eventual = spec.route != Route::Session
        && with_args(&words, |args| refused_by_eventual(spec, args).is_none());
    let [script, eventual] = [in_script, in_eventual].map(|is| if is { " yes " } else { " " });
    format!("| {label} | {summary} |{script}|{eventual}|\n")
}

#[test]
fn golden_page_is_current() {
    let mut specs: Vec<&Spec> = SENDABLE.to_vec();
    specs.retain(|spec| spec.id < custom::FIRST_ID);
    specs.sort_by_key(|spec| (group(spec.group), spec.name));
    let mut page = INTRODUCTION.to_string();
    for specs in specs.chunk_by(|one, other| one.group == other.group) {
        page += &format!("\n## {}\n\n", group(specs[0].group));
        page += "| Command | Summary | Script | Eventual |\n|---|---|---|---|\n";
        for spec in specs {
            let mut subcommands: Vec<&Spec> = spec.subcommands.iter().collect();
            subcommands.sort_by_key(|one| one.name);
            page.extend([*spec].into_iter().chain(subcommands).map(row));
        }
    }
    page += "\n## Not supported\n\nThese commands of Redis 8.8 and Valkey 9.1 return an error that says so.\n\n";
    page += "| Feature | Commands |\n|---|---|\n";
    for (feature, names) in FEATURES.iter().chain(&[("other", MISSING)]) {
        let names = names.to_uppercase().replace(' ', "`, `").replace('|', " ");
        page += &format!("| {feature} | `{}` |\n", names.replace('.', ".*"));
    }
    expect_page("commands.md", &page);
}
