//! `quorate restore`: a new data directory from a backup, with its users and cluster-wide settings.

use std::path::{Path, PathBuf};

use clap::Command;

use crate::backup_store::{Location, Metadata};
use crate::catalog::Catalog;
use crate::embed::{Error, Node};

use super::arguments::Arguments;
use super::import::{AuxFields, into_directory};
use super::options::{option, without_server, word};
use super::outcome::{Failure, Omissions};
use super::output::outln;
use super::{Run, Tool};

pub const TOOL: Tool = Tool {
    name: "restore",
    summary: "Create a data directory from a backup",
    details: "\
Creates a data directory from a backup, with its users and cluster-wide settings. Start a node on it; others
join that node.",
    define,
    run: Run::Parsed(run),
};

/// Endings that make a path in a bucket a file.
const FILE_ENDINGS: [&str; 3] = [".rdb", ".gz", ".zst"];

fn define(command: Command) -> Command {
    let backup = "A file (also .gz or .zst), - for standard input, or a folder or s3://bucket/folder,\n\
                  of which the newest backup is taken";
    without_server(command.args([
        word("BACKUP", backup),
        option("--dir", "DIRECTORY", "The new data directory").required(true),
    ]))
}

fn run(arguments: &Arguments) -> Result<(), Failure> {
    let directory = arguments.required("--dir")?;
    let backup = locate(&arguments.words[0])?;
    into_directory(arguments, &backup, directory, &apply_metadata)
}

/// The file itself, or the newest backup of a folder.
fn locate(word: &str) -> Result<PathBuf, String> {
    let is_file = match Path::new(word).metadata() {
        Ok(found) => !found.is_dir(),
        Err(_) => FILE_ENDINGS.iter().any(|ending| word.ends_with(ending)),
    };
    if is_file || word == "-" {
        return Ok(word.into());
    }
    let location = Location::at(word)?;
    let newest = location.backups()?.pop();
    let newest = newest.ok_or_else(|| format!("{word}: no backup found"))?;
    outln!("restoring {newest}");
    Ok(location.path(&newest))
}

fn apply_metadata(node: &Node, aux: &AuxFields, omissions: &mut Omissions) -> Result<(), String> {
    let Metadata { users, settings } = Metadata::from_fields(aux);
    let defaults = Catalog::default();
    for (name, value) in &settings {
        let mut known = defaults.settings();
        // A file must not set anything else, such as a path.
        let refused = match known.find(|(known, _)| known.as_bytes() == name) {
            None => Some("this build has no such cluster-wide setting".into()),
            Some((_, default)) if default.as_bytes() == value => None,
            Some(_) => refusal(node, &[b"CONFIG", b"SET", name, value])?,
        };
        if let Some(why) = refused {
            omissions.add("setting", || format!("{}: {why}", name.escape_ascii()));
        }
    }
    for (name, rules) in &users {
        let reset = [&b"ACL"[..], b"SETUSER", name, b"reset"];
        let rules = rules.split(|byte| *byte == b' ');
        let command: Vec<&[u8]> = reset.into_iter().chain(rules).collect();
        if let Some(why) = refusal(node, &command)? {
            // Otherwise the default user would stay as a new node has it: open to everybody.
            refusal(node, &reset)?;
            let reason = "rules of a user, who is disabled instead";
            omissions.add(reason, || format!("{}: {why}", name.escape_ascii()));
        }
    }
    match users.len() {
        0 => outln!("the backup has no users: the default user needs no password"),
        count => outln!("{count} users restored"),
    }
    Ok(())
}

/// Runs a command, and returns its error reply if it has one.
fn refusal(node: &Node, command: &[&[u8]]) -> Result<Option<String>, String> {
    match node.execute(command.iter().copied()).wait() {
        Ok(_) => Ok(None),
        Err(Error::Command(why)) => Ok(Some(why)),
        Err(error) => Err(error.to_string()),
    }
}
