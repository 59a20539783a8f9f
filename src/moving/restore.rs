//! `quorate restore`: a new data directory from a backup.

use std::path::{Path, PathBuf};

use crate::backup::Place;

use super::arguments::Arguments;
use super::import::into_directory;
use super::status::Failure;

const USAGE: &str = "\
usage: quorate restore BACKUP --dir DIRECTORY

Makes a new directory of a backup, for a node to start with. Others join that node. Of a folder, or of
s3://bucket/folder, it takes the newest backup.";

pub fn run(args: &[String]) -> Result<(), Failure> {
    let arguments = Arguments::read(args, 1, &[], &["--dir"], USAGE)?;
    let Some(directory) = arguments.value("--dir") else {
        return Err(format!("--dir is required\n\n{USAGE}").into());
    };
    let backup = locate(&arguments.words[0])?;
    into_directory(&arguments, &backup, directory, &|_, _, _| Ok(()))
}

/// The file itself, or the newest backup of a folder.
fn locate(word: &str) -> Result<PathBuf, String> {
    if word.ends_with(".rdb") || Path::new(word).is_file() {
        return Ok(word.into());
    }
    let place = Place::at(word)?;
    let newest = place.backups()?.pop();
    let newest = newest.ok_or_else(|| format!("{word}: there is no backup"))?;
    println!("restoring {newest}");
    Ok(place.path(&newest))
}
