//! The descriptions for `--help`, the man page and shell completions, generated from the table of directives.

use crate::base::build_info::{self, COMMIT, VERSION};

use super::directive::{Directive, Effect, ValueKind};
use super::level::{Consistency, Durability};
use super::table::{DIRECTIVES, HELP_SECTIONS};

pub use super::startup::InfoFlag;

pub const SUMMARY: &str =
    "a Redis-protocol server in which an acknowledged write is on a quorum's disks";

pub const USAGE: &str = "\
quorate [/path/to/quorate.conf] [-] [--directive value ..] ..
       quorate TOOL [ARGUMENTS]";

pub const NOTES: &str = "\
The file has one `directive value ..` per line, like redis.conf; - reads more from standard input.
* marks directives that CONFIG SET can change at runtime.
Put secrets in the file or on standard input: `ps` shows the command line to all users.";

/// Command-line options that are not configuration directives: the short name, the long name and the help text of each.
pub const FLAGS: [(Option<char>, &str, &str); 7] = [
    (Some('h'), "--help", "Print this help"),
    (Some('v'), "--version", "Print the version"),
    (
        None,
        "--cluster-recover",
        "After permanent loss of quorum: show this node's state",
    ),
    (
        None,
        "--yes",
        "After --cluster-recover: force a new cluster from this node",
    ),
    (
        None,
        "--as-group",
        "After --cluster-recover: replace the lost group with this id",
    ),
    (
        None,
        "--assume-down",
        "After --cluster-recover: go on without these groups' answers",
    ),
    (
        None,
        "--salvage",
        "After --cluster-recover: keep or drop a checkpoint's doubtful keys",
    ),
];

/// Directives that are not in the table of directives, because the parser handles them itself: the name, the accepted
/// values and the help text of each.
const PARSER_ONLY_DIRECTIVES: [(&str, &str, &str); 2] = [
    (
        "include",
        "path",
        "Reads another file, or all that match a pattern.",
    ),
    (
        "rename-command",
        "name new-name",
        "Renames a command; \"\" disables it.",
    ),
];

/// The documentation of a directive.
pub struct DirectiveHelp {
    pub name: &'static str,
    pub section: &'static str,
    /// A description of the accepted values, such as `0..65535` or `yes|no`.
    pub accepted_values: String,
    /// The values to offer in shell completions. Empty unless they form a small fixed set.
    pub choices: Vec<&'static str>,
    pub is_path: bool,
    /// Whether `CONFIG SET` can change the directive at runtime.
    pub is_runtime_settable: bool,
    pub summary: &'static str,
    /// The summary, followed by the default or by the reason why the directive has no effect.
    pub description: String,
}

/// The output of `--version`.
pub fn version_text() -> String {
    format!("quorate {}\n", build_info::version_label(VERSION, COMMIT))
}

/// The output of `--help`: the usage, the list of tools given in `tools`, then every directive with its accepted values
/// and default.
pub fn help_text(tools: &str) -> String {
    let mut out = format!("quorate {VERSION}: {SUMMARY}\n\nUsage: {USAGE}\n\n");
    if !tools.is_empty() {
        out += &format!("Tools (see `quorate help TOOL`)\n{tools}\n");
    }
    out += "Server\n";
    for (short, name, help) in FLAGS {
        let short = short.map_or(String::new(), |short| format!("-{short}, "));
        out += &format!("  {:<19}{help}\n", short + name);
    }
    out += &format!("\n{NOTES}\n");
    let mut section = "";
    for entry in all_directives() {
        if section != entry.section {
            section = entry.section;
            out += &format!("\n{section}\n");
        }
        let mark = if entry.is_runtime_settable { '*' } else { ' ' };
        let (name, accepted_values, description) =
            (entry.name, entry.accepted_values, entry.description);
        out += &format!("{mark} --{name} <{accepted_values}>\n        {description}\n");
    }
    out + "\nOther Redis directives are accepted and have no effect.\n"
}

/// The documentation of every directive, in the order of the `--help` sections.
pub fn all_directives() -> Vec<DirectiveHelp> {
    let (mut entries, mut section) = (Vec::new(), "");
    for directive in DIRECTIVES {
        let new_section = HELP_SECTIONS
            .iter()
            .find(|(_, first)| Some(*first) == directive.id);
        section = new_section.map_or(section, |(heading, _)| heading);
        entries.push(directive_help(directive, section));
    }
    entries.extend(
        PARSER_ONLY_DIRECTIVES.map(|(name, accepted_values, summary)| DirectiveHelp {
            name,
            section,
            accepted_values: accepted_values.into(),
            choices: Vec::new(),
            is_path: accepted_values == "path",
            is_runtime_settable: false,
            summary,
            description: summary.into(),
        }),
    );
    entries
}

fn directive_help(directive: &Directive, section: &'static str) -> DirectiveHelp {
    let (name, default, help) = (directive.name, directive.default, directive.help);
    let choices = match (directive.effect, directive.kind) {
        (Effect::DefaultOnly(_) | Effect::Fixed(_), _) if default == "\"\"" => Vec::new(),
        (Effect::DefaultOnly(_) | Effect::Fixed(_), _) => vec![default],
        (_, ValueKind::Flag) => vec!["yes", "no"],
        (_, ValueKind::Word(choices)) => choices.to_vec(),
        (_, ValueKind::Durability) => Durability::NAMES.to_vec(),
        (_, ValueKind::Consistency) => Consistency::NAMES.to_vec(),
        _ => Vec::new(),
    };
    let (accepted_values, description) = match directive.effect {
        Effect::DefaultOnly(reason) | Effect::Fixed(reason) => {
            (default.into(), format!("{help} Fixed: {reason}."))
        }
        Effect::Ignored(reason) => (
            directive.accepted_values(),
            format!("{help} No effect: {reason}."),
        ),
        _ => (
            directive.accepted_values(),
            format!("{help} Default: {default}"),
        ),
    };
    DirectiveHelp {
        name,
        section,
        accepted_values,
        // Shell completion offers only the first word of a choice such as `bounded <ms>`.
        choices: choices
            .iter()
            .filter_map(|choice| choice.split(' ').next())
            .collect(),
        is_path: ["file", "dir", "socket"]
            .iter()
            .any(|end| name.ends_with(end)),
        is_runtime_settable: matches!(
            directive.effect,
            Effect::Runtime | Effect::ClusterWide | Effect::AclUsers
        ),
        summary: help,
        description,
    }
}
