//! `--help` and `--version`, from the table.

use super::directive::{Directive, Effect};
use super::startup::VERSION;
use super::table::{DIRECTIVES, SECTIONS};

/// The answer to `--version`.
pub(super) fn version() -> String {
    format!("quorate {VERSION}\n")
}

/// The answer to `--help`: how it is called, then every directive with range and default.
pub(super) fn text() -> String {
    let mut out = format!(
        "quorate {VERSION}: a Redis-protocol server in which an acknowledged write is on a quorum's disks\n\n\
         usage: quorate [/path/to/quorate.conf] [-] [--directive value ..] ..\n\
         \x20 -               read configuration from standard input\n\
         \x20 -h, --help      print this help\n\
         \x20 -v, --version   print the version\n\
         \x20 --cluster-recover\n\
         \x20                 after permanent loss of quorum: show this node's state;\n\
         \x20                 followed by --yes, force a new cluster from it\n\n\
         The file has one `directive value ..` per line, like redis.conf. * marks directives that CONFIG SET \
         can change at runtime.\n\
         Put secrets in the file or on standard input: `ps` shows the command line to all users.\n"
    );
    for directive in DIRECTIVES {
        if let Some((heading, _)) = SECTIONS
            .iter()
            .find(|(_, first)| Some(*first) == directive.id)
        {
            out.push_str(&format!("\n{heading}\n"));
        }
        out.push_str(&entry(directive));
    }
    out.push_str("\nOther Redis directives are accepted and have no effect.\n");
    out
}

fn entry(directive: &Directive) -> String {
    let Directive {
        name,
        default,
        help,
        ..
    } = directive;
    match directive.effect {
        Effect::Only(why) | Effect::Fixed(why) => {
            format!("  --{name} {default}\n        {help} Fixed: {why}.\n")
        }
        Effect::Ignored(why) => format!("  --{name}\n        {help} No effect: {why}.\n"),
        Effect::Live | Effect::Start | Effect::Cluster | Effect::Users => {
            let mark = match directive.effect {
                Effect::Start => " ",
                _ => "*",
            };
            let range = directive.range();
            format!("{mark} --{name} <{range}>\n        {help} Default: {default}\n")
        }
    }
}
