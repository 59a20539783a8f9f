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
    let summary = spec.summary;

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
