//! `quorate export`: what a running node holds, as it was at one position of its log. Of a Redis as well, which
//! sends the same.

use std::io::{self, StdoutLock, Write, stdout};
use std::path::Path;
use std::time::Duration;

use crate::backup::{Copied, LocalFile, Place, Target};
use crate::rdb::{FileReader, Item};
use crate::remote::{Place as Server, synchronize};

use super::arguments::Arguments;
use super::json::write_line;
use super::progress::Progress;
use super::status::Failure;

const USAGE: &str = "\
usage: quorate export --from HOST:PORT FILE

Writes an RDB file that Redis and Valkey load. Reads and writes go on meanwhile. FILE may be s3://bucket/file.
  --format jsonl   a line of JSON for each key instead; FILE may be - for standard output
  --user, --pass   who asks; also REDISCLI_AUTH in the environment
  --tls, --cacert  for a server that encrypts";

/// How long the node may be silent: it may have to write a checkpoint first.
const PATIENCE: Duration = Duration::from_secs(600);

pub fn run(args: &[String]) -> Result<(), Failure> {
    let arguments = Arguments::read(args, 1, &[], &["--from", "--format"], USAGE)?;
    let Some(from) = arguments.value("--from") else {
        return Err(format!("--from says whose data it is\n\n{USAGE}").into());
    };
    let (from, path) = (arguments.place(from)?, &arguments.words[0]);
    match arguments.value("--format") {
        None | Some("rdb") => {
            let (place, name) = Place::of_file(path)?;
            println!("exported: {}", export(&from, &place, &name)?);
            Ok(())
        }
        Some("jsonl") => Ok(export_json(&from, Path::new(path))?),
        Some(other) => Err(format!("--format {other}: there are rdb and jsonl").into()),
    }
}

/// Writes what a server holds into a file, which is there once it is whole.
///
/// # Errors
/// What went wrong, in one line. An older file of that name stays then.
pub fn export(from: &Server, place: &Place, name: &str) -> Result<Copied, String> {
    let mut remote = from.connect(PATIENCE)?;
    synchronize(&mut remote).map_err(|why| format!("{from}: {why}"))?;
    let mut progress = Progress::begin("exporting", 0);
    let copied = place.write(name, &mut remote, &mut |keys, bytes| {
        progress.tell(keys, bytes);
    })?;
    progress.end(copied.keys, copied.bytes);
    Ok(copied)
}

fn export_json(from: &Server, path: &Path) -> Result<(), String> {
    let named = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
    let mut remote = from.connect(PATIENCE)?;
    synchronize(&mut remote).map_err(|why| format!("{from}: {why}"))?;
    let mut out: Box<dyn Target> = match path == Path::new("-") {
        true => Box::new(Screen(stdout().lock())),
        false => Box::new(LocalFile::create(path).map_err(|error| named(&error))?),
    };
    let mut reader = FileReader::new(&mut remote).map_err(|damage| damage.to_string())?;
    let mut lines = Vec::new();
    loop {
        let dialect = reader.dialect();
        let item = reader.next_item().map_err(|damage| damage.to_string())?;
        let is_end = item == Item::End;
        write_line(&item, dialect, &mut lines)?;
        if is_end || lines.len() > 1 << 20 {
            out.write_all(&lines).map_err(|error| named(&error))?;
            lines.clear();
        }
        if is_end {
            return out.finish().map_err(|error| named(&error));
        }
    }
}

/// Standard output.
struct Screen<'s>(StdoutLock<'s>);

impl Write for Screen<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl Target for Screen<'_> {
    fn finish(&mut self) -> io::Result<()> {
        self.flush()
    }
}
