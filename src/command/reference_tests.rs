//! Renders `docs/commands.md` from the command table.

use super::golden::Fixture;
use super::golden::grammar::with_args;
use super::introspect::group_name;
use super::missing::{UNSUPPORTED_COMMANDS, UNSUPPORTED_TYPES};
use super::syntax::usage;
use super::table::CLIENT_COMMANDS;
use super::{Route, Spec, eventual_db_error};
use crate::base::config::reference_tests::assert_page_is_current;

const INTRODUCTION: &str = "\
# Commands

Generated from the command table in `src/command/` by `scripts/fix`; do not edit.

Commands in **bold** are quorate's own and are shown with their syntax. The others take Redis' or Valkey's \
arguments; [Compatibility](compatibility.md) lists the differences. *Script* marks what a [script](scripting.md) \
can call. *Eventual* marks the data commands that an [eventual database](eventual.md) accepts.
";

/// Space-separated name prefixes of the commands that neither Redis nor Valkey has.
const QUORATE_ONLY_PREFIXES: &str = "raft with client|consistency client|durability client|maint_notifications latency|stages object|version";

fn table_row(spec: &Spec) -> String {
    let mut words: Vec<&str> = spec.name.split('|').collect();
    let name = words.join(" ").to_uppercase();
    let label = match QUORATE_ONLY_PREFIXES
        .split(' ')
        .any(|prefix| spec.name.starts_with(prefix))
    {
        true => format!("**`{name}{}`**", usage(spec.name).replace('|', "\\|")),
        false => format!("`{name}`"),
    };
    let summary = spec.summary;

    // Dummy arguments suffice: whether a command is allowed is decided before its arguments are parsed.
    words.resize(words.len().max(spec.arity.unsigned_abs() as usize), "1");
    let script = format!("return redis.pcall('{}')", words.join("', '"));
    let reply = with_args(&["eval", &script, "0"], |args| Fixture::new().run(args));
    let is_runnable = spec.subcommands.is_empty() || spec.arity_matches(1);
    let in_script =
        is_runnable && !String::from_utf8_lossy(&reply).contains("not allowed from script");
    let in_eventual = spec.route != Route::Session
        && with_args(&words, |args| eventual_db_error(spec, args).is_none());
    let [script, eventual] =
        [in_script, in_eventual].map(|is_allowed| if is_allowed { " yes " } else { " " });
    format!("| {label} | {summary} |{script}|{eventual}|\n")
}

#[test]
fn golden_commands_page_is_current() {
    let mut specs: Vec<&Spec> = CLIENT_COMMANDS.to_vec();
    specs.retain(|spec| !spec.is_custom());
    specs.sort_by_key(|spec| (group_name(spec.group), spec.name));
    let mut page = INTRODUCTION.to_string();
    for specs in specs.chunk_by(|entry, other| entry.group == other.group) {
        page += &format!("\n## {}\n\n", group_name(specs[0].group));
        page += "| Command | Summary | Script | Eventual |\n|---|---|---|---|\n";
        for spec in specs {
            let mut subcommands: Vec<&Spec> = spec.subcommands.iter().collect();
            subcommands.sort_by_key(|entry| entry.name);
            page.extend([*spec].into_iter().chain(subcommands).map(table_row));
        }
    }
    page += "\n## Not supported\n\nThese commands of Redis 8.8 and Valkey 9.1 return an error that says so.\n\n";
    page += "| Feature | Commands |\n|---|---|\n";
    for (feature, names) in UNSUPPORTED_TYPES
        .iter()
        .chain(&[("other", UNSUPPORTED_COMMANDS)])
    {
        let names = names.to_uppercase().replace(' ', "`, `").replace('|', " ");
        page += &format!("| {feature} | `{}` |\n", names.replace('.', ".*"));
    }
    assert_page_is_current("commands.md", &page);
}
