//! `HELP` for container commands (commands with subcommands, such as `CONFIG`), generated from the command table and
//! the argument syntax.

use std::sync::LazyLock;

use crate::catalog::{Feature, version};
use crate::net::resp::Reply;

use super::docs::Docs;
use super::spec::Spec;
use super::syntax::usage;
use super::table::CLIENT_COMMANDS;

/// Lists a container's subcommands with their summaries. Empty for any other command.
pub fn help(container: &str) -> Reply<'static> {
    help_at_version(container, version::NEWEST)
}

/// Like [`help`], but with the summary texts that apply at the cluster version `version`.
pub(super) fn help_at_version(container: &str, version: u16) -> Reply<'static> {
    type LinesByContainer = Vec<(&'static str, Vec<String>)>;
    static LINES_BY_VERSION: LazyLock<[LinesByContainer; 2]> = LazyLock::new(|| {
        [version::SECOND, version::NEWEST].map(|version| {
            CLIENT_COMMANDS
                .iter()
                .filter(|spec| !spec.subcommands.is_empty())
                .map(|spec| (spec.name, help_lines(spec, version)))
                .collect()
        })
    });
    let containers = &LINES_BY_VERSION[usize::from(Feature::RevisedTexts.is_in(version))];
    let lines = containers.iter().find(|(name, _)| *name == container);
    let lines = lines.map_or(&[][..], |(_, lines)| lines.as_slice());
    Reply::Array(lines.iter().map(|line| Reply::Simple(line)).collect())
}

fn help_lines(container: &Spec, version: u16) -> Vec<String> {
    let name = container.name.to_uppercase();
    let mut lines = vec![format!(
        "{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"
    )];
    for spec in container.subcommands {
        let short = spec.name.split_once('|').map_or(spec.name, |(_, sub)| sub);
        lines.push(short.to_uppercase() + &usage(spec.name));
        lines.push(format!("    {}", Docs::for_version(spec, version).summary));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_shows_optional_alternative_and_repeated_arguments() {
        for (name, expected) in [
            ("acl|whoami", ""),
            ("acl|cat", " [<category>]"),
            ("acl|log", " [<count> | RESET]"),
            ("acl|setuser", " <username> [<rule> [<rule> ...]]"),
            (
                "config|set",
                " <parameter> <value> [<parameter> <value> ...]",
            ),
        ] {
            assert_eq!(usage(name), expected, "{name}");
        }
    }

    #[test]
    fn help_lists_every_subcommand_of_every_container_command() {
        for spec in CLIENT_COMMANDS
            .iter()
            .filter(|spec| !spec.subcommands.is_empty())
        {
            let Reply::Array(lines) = help(spec.name) else {
                panic!("{} has no help", spec.name)
            };
            assert_eq!(lines.len(), 1 + 2 * spec.subcommands.len());
            let prefix = format!("{}|", spec.name);
            for sub in spec.subcommands {
                assert!(
                    sub.name.starts_with(&prefix) && !sub.summary.is_empty(),
                    "{}",
                    sub.name
                );
            }
        }
        assert_eq!(help("get"), Reply::Array(vec![]));
    }
}
