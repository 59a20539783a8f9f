//! `quorate restore`: a new data directory from a backup, with its users and cluster-wide settings.

use std::path::{Path, PathBuf};

use crate::backup_store::{Location, Metadata};
use crate::catalog::Catalog;
use crate::embed::{Error, Node};

use super::arguments::Arguments;
use super::import::{AuxFields, into_directory};
use super::status::{Failure, Omissions};

const USAGE: &str = "\
usage: quorate restore BACKUP --dir DIRECTORY

Creates a data directory from a backup, with its users and cluster-wide settings. Start a node on it; others join that
node. BACKUP is a file (also .gz or .zst), - for standard input, or a folder or s3://bucket/folder, of which the newest
backup is taken.";

/// Endings that make a path in a bucket a file.
const FILE_ENDINGS: [&str; 3] = [".rdb", ".gz", ".zst"];

pub fn run(args: &[String]) -> Result<(), Failure> {
    let arguments = Arguments::read(args, 1, &[], &["--dir"], USAGE)?;
    let Some(directory) = arguments.value("--dir") else {
        return Err(format!("--dir is required\n\n{USAGE}").into());
    };
    let backup = locate(&arguments.words[0])?;
    into_directory(&arguments, &backup, directory, &apply_metadata)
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
    println!("restoring {newest}");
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
        0 => println!("the backup has no users: the default user needs no password"),
        count => println!("{count} users restored"),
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
