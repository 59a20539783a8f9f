//! `quorate import`.
//!
//! Keys of an RDB file replace those of their names, so that an import that broke off goes on where it was. Of an
//! AOF that cannot be said: its commands are carried out as they stand.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::backup;
use crate::clock;
use crate::command::{as_client_commands, resolve};
use crate::config::Durability;
use crate::embed::Node;
use crate::follow::append;
use crate::glob::Pattern;
use crate::limits::DATABASES;
use crate::rdb::{Dialect, Entry, Item, LeftOut, read_value, seal, version_for};
use crate::remote::{Place as Server, Remote};
use crate::resp::{Args, parse_int};
use crate::value::{EncodingLimits, Value};

use super::arguments::Arguments;
use super::pieces::{Piece, each_piece, files};
use super::pipeline::Pipeline;
use super::postponed::{expire, postpone, postponed};
use super::postponed_fields::{postpone_value, postponed_dump};
use super::progress::Progress;
use super::status::{Failure, Omissions};

const USAGE: &str = "\
usage: quorate import FILE --to HOST:PORT     into a running server or cluster
       quorate import FILE --dir DIRECTORY    into a new directory, for a node to start with

FILE is an RDB file, an AOF, or the folder appendonlydir; also s3://bucket/file. Keys that are there already
are replaced.
  --db N           only this database; may stand several times
  --match PATTERN  only keys like this
  --restart        from the beginning, where an earlier import broke off
  --flush          let FLUSHALL and FLUSHDB in an AOF empty a server that is running
  --user, --pass   who asks; also REDISCLI_AUTH in the environment
  --tls, --cacert  for a server that encrypts";

/// How long the server may be silent: a large value takes its time.
const PATIENCE: Duration = Duration::from_secs(60);

pub fn run(args: &[String]) -> Result<(), Failure> {
    let flags = ["--restart", "--flush"];
    let values = ["--to", "--dir", "--db", "--match"];
    let arguments = Arguments::read(args, 1, &flags, &values, USAGE)?;
    let path = Path::new(&arguments.words[0]);
    match (arguments.value("--to"), arguments.value("--dir")) {
        (Some(to), None) => {
            let files = files(path)?;
            let found = look_through(&files)?;
            if let Some(what) = found.empties.as_ref().filter(|_| !arguments.has("--flush")) {
                return Err(format!("{what} would empty {to}: say --flush where it may").into());
            }
            let place = arguments.place(to)?;
            take_in(&arguments, &files, &found, &place, to)?.conclude(&arguments)
        }
        (None, Some(directory)) => into_directory(&arguments, path, directory, &|_, _, _| Ok(())),
        _ => Err(format!("either --to or --dir says where to\n\n{USAGE}").into()),
    }
}

/// The auxiliary fields of an RDB file: name and value.
pub type AuxFields = [(Vec<u8>, Vec<u8>)];

/// Runs on the node of a new directory after the keys have arrived, before its checkpoint.
pub type Finish<'f> = dyn Fn(&Node, &AuxFields, &mut Omissions) -> Result<(), String> + 'f;

/// What the files hold.
#[derive(Default)]
struct Found {
    bytes: u64,
    pieces: u64,
    /// There are commands, which are not to be carried out twice.
    has_commands: bool,
    /// What in them removes all keys.
    empties: Option<String>,
    aux: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Reads all files to their ends.
fn look_through(files: &[PathBuf]) -> Result<Found, String> {
    let whole = files.iter().filter_map(|file| fs::metadata(file).ok());
    let mut progress = Progress::begin("looking through", whole.map(|file| file.len()).sum());
    let mut found = Found::default();
    for file in files {
        let before = found.bytes;
        let length = each_piece(file, |piece, at| {
            found.pieces += 1;
            progress.tell(found.pieces, before + at);
            if let Piece::Item(Item::About(name, value), _) = piece {
                found.aux.push((name.to_vec(), value.to_vec()));
            }
            if let Piece::Command(args) = piece {
                found.has_commands = true;
                if args.is(0, "flushall") || args.is(0, "flushdb") {
                    let name = String::from_utf8_lossy(args.get(0)).to_uppercase();
                    let what = format!("{name} at byte {at} of {}", file.display());
                    found.empties.get_or_insert(what);
                }
            }
            Ok(())
        })?;
        found.bytes += length;
    }
    progress.end(found.pieces, found.bytes);
    Ok(found)
}

/// Starts a node on a new directory, has it take all in, and stops it.
pub fn into_directory(
    arguments: &Arguments,
    source: &Path,
    directory: &str,
    finish: &Finish<'_>,
) -> Result<(), Failure> {
    let files = &files(source)?;
    let found = &look_through(files)?;
    let named = |error: &dyn std::fmt::Display| format!("{directory}: {error}");
    let path = Path::new(directory);
    if fs::read_dir(path).is_ok_and(|mut items| items.next().is_some()) {
        let text =
            "it is not empty: name a new directory, or import into the running node with --to";
        return Err(named(&text).into());
    }
    fs::create_dir_all(path).map_err(|error| named(&error))?;
    // A path of a Unix socket is short.
    let socket = std::env::temp_dir().join(format!("quorate-import-{}", std::process::id()));
    let socket = socket.to_string_lossy().into_owned();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let node = Node::builder().dir(path).durability(Durability::Low);
    let node = node
        .cores(cores.saturating_sub(1).max(1))
        .setting("unixsocket", &socket);
    let node = node.start().map_err(|error| named(&error))?;
    node.ready().wait().map_err(|error| named(&error))?;
    let place = Server::parse(&socket)?;
    let taken = take_in(arguments, files, found, &place, directory);
    // With a checkpoint, the node that is started with it need not carry all out again.
    let saved = taken.and_then(|mut omissions| {
        finish(&node, &found.aux, &mut omissions)?;
        let saved = node.execute(["SAVE"]).wait();
        saved.map(|_| omissions).map_err(|error| named(&error))
    });
    let ended = node.stop().wait().map_err(|error| named(&error));
    let _ = fs::remove_file(&socket);
    if saved.is_err() {
        // Half of it is of no use to anybody.
        let _ = fs::remove_dir_all(path);
    }
    let omissions = saved?;
    ended?;
    println!("start a node with it: quorate --dir {directory}");
    omissions.conclude(arguments)
}

fn take_in(
    arguments: &Arguments,
    files: &[PathBuf],
    found: &Found,
    place: &Server,
    target: &str,
) -> Result<Omissions, String> {
    let is_resumable =
        !found.has_commands && arguments.has("--to") && !backup::is_remote(&files[0]);
    let bookmark = Bookmark::of(&files[0], target, found.bytes, arguments);
    let bookmark = bookmark.filter(|_| is_resumable);
    let skipped = match (&bookmark, arguments.has("--restart")) {
        (Some(bookmark), false) => bookmark.read(),
        _ => 0,
    };
    if skipped > 0 {
        eprintln!(
            "an earlier import broke off: going on at byte {skipped} (--restart begins anew)"
        );
    }
    let mut import = Import::begin(arguments, place.connect(PATIENCE)?)?;
    (import.skipped, import.postpones) = (skipped, found.has_commands);
    let mut progress = Progress::begin("importing", found.bytes);
    let mut noted = Instant::now();
    let mut before = 0;
    for file in files {
        let taken = each_piece(file, |piece, at| {
            import.take(piece, before + at)?;
            progress.tell(import.pieces, before + at);
            if let Some(bookmark) = &bookmark
                && noted.elapsed() > Duration::from_secs(1)
            {
                noted = Instant::now();
                bookmark.write(import.pipeline.confirmed);
            }
            Ok(())
        });
        match taken.and_then(|length| import.pipeline.finish().map(|()| length)) {
            Ok(length) => before += length,
            Err(why) => {
                let confirmed = import.pipeline.confirmed;
                let advice = match &bookmark {
                    Some(bookmark) => {
                        bookmark.write(confirmed);
                        "the same command goes on where it was"
                    }
                    None if !found.has_commands => "begin anew",
                    None => "begin anew with an empty one: commands would be carried out twice",
                };
                return Err(format!("{why}\nbroken off at byte {confirmed}: {advice}"));
            }
        }
    }
    import.end_transaction()?;
    if import.postpones {
        expire(&mut place.connect(PATIENCE)?, &mut import.pipeline)?;
    }
    progress.end(import.pieces, found.bytes);
    if let Some(bookmark) = bookmark {
        bookmark.remove();
    }
    import.report();
    Ok(Omissions::default())
}

/// How far an import has come that may break off, in a file beside the one that is imported.
struct Bookmark {
    path: PathBuf,
    /// What it is of: a line that another import has not.
    of: String,
}

impl Bookmark {
    fn of(file: &Path, target: &str, bytes: u64, arguments: &Arguments) -> Option<Bookmark> {
        let mut name = file.file_name()?.to_os_string();
        name.push(".importing");
        Some(Bookmark {
            path: file.with_file_name(name),
            of: format!(
                "{bytes} bytes into {target}, of databases {:?} and keys like {:?}",
                arguments.values("--db").collect::<Vec<_>>(),
                arguments.value("--match")
            ),
        })
    }

    fn read(&self) -> u64 {
        let text = fs::read_to_string(&self.path).unwrap_or_default();
        let position = text.split_once('\n').filter(|(of, _)| *of == self.of);
        position
            .and_then(|(_, position)| position.trim().parse().ok())
            .unwrap_or(0)
    }

    fn write(&self, position: u64) {
        // Where nothing may be written, an import that breaks off begins anew.
        let _ = fs::write(&self.path, format!("{}\n{position}\n", self.of));
    }

    fn remove(&self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// What is under way.
struct Import {
    pipeline: Pipeline,
    databases: Vec<u64>,
    pattern: Option<Pattern>,
    /// The database that the connection is in.
    db: u64,
    pieces: u64,
    keys: u64,
    expired: u64,
    filtered: u64,
    skipped: u64,
    /// An AOF has begun a transaction.
    in_transaction: bool,
    /// Its commands go on with keys that have expired since, so keys expire at the end.
    postpones: bool,
    /// The key whose parts come had expired when it began.
    has_expired: bool,
    limits: EncodingLimits,
    payload: Vec<u8>,
}

impl Import {
    fn begin(arguments: &Arguments, remote: Remote) -> Result<Import, String> {
        let number = |text: &str| text.parse().map_err(|_| format!("--db {text}: no number"));
        let databases = arguments
            .values("--db")
            .map(number)
            .collect::<Result<_, _>>()?;
        let prepared = |text: &str| Pattern::new(text.as_bytes(), false);
        let pattern = arguments.value("--match").map(prepared).transpose();
        Ok(Import {
            pipeline: Pipeline::new(remote),
            databases,
            pattern: pattern.map_err(|refused| refused.0.to_string())?,
            db: 0,
            pieces: 0,
            keys: 0,
            expired: 0,
            filtered: 0,
            skipped: 0,
            in_transaction: false,
            postpones: false,
            has_expired: false,
            limits: EncodingLimits::default(),
            payload: Vec::new(),
        })
    }

    fn wants(&self, db: u64, key: &[u8]) -> Result<bool, String> {
        if !self.databases.is_empty() && !self.databases.contains(&db) {
            return Ok(false);
        }
        let Some(pattern) = &self.pattern else {
            return Ok(true);
        };
        pattern
            .matches(key)
            .map_err(|refused| refused.0.to_string())
    }

    fn take(&mut self, piece: Piece<'_>, at: u64) -> Result<(), String> {
        self.pieces += 1;
        let goes_on = matches!(
            piece,
            Piece::Item(
                Item::Entry(Entry {
                    continues: true,
                    ..
                }),
                _
            )
        );
        if !goes_on {
            // A key that came in part begins anew.
            self.pipeline.done_with(at);
        }
        if at < self.skipped {
            return Ok(());
        }
        match piece {
            Piece::Item(Item::Entry(entry), dialect) => self.take_entry(&entry, dialect),
            Piece::Item(Item::Library(code), _) => {
                self.pipeline
                    .push(&[&b"FUNCTION"[..], b"LOAD", b"REPLACE", code])
            }
            Piece::Item(Item::LeftOut(LeftOut { what, .. }), _) => {
                self.pipeline.leave_out(what);
                Ok(())
            }
            Piece::Item(Item::About(..) | Item::End, _) => Ok(()),
            Piece::Command(args) => self.take_command(args),
            Piece::Cut(bytes) => {
                self.pipeline
                    .leave_out(&format!("command cut at the end ({bytes} bytes of it)"));
                Ok(())
            }
        }
    }

    fn select(&mut self, db: u64) -> Result<(), String> {
        if self.db != db {
            self.db = db;
            self.pipeline.push(&["SELECT", &db.to_string()])?;
        }
        Ok(())
    }

    fn take_entry(&mut self, entry: &Entry<'_>, dialect: Dialect) -> Result<(), String> {
        if !self.wants(entry.db, entry.key)? {
            self.filtered += u64::from(!entry.continues);
            return Ok(());
        }
        if entry.db >= DATABASES as u64 {
            self.pipeline
                .leave_out(&format!("key of database {}, above the last", entry.db));
            return Ok(());
        }
        let mut expires_at_ms = entry.expires_at_ms;
        if expires_at_ms != 0 && self.postpones {
            expires_at_ms = postpone(expires_at_ms as i64, 1) as u64;
        }
        if !entry.continues {
            self.has_expired = expires_at_ms != 0 && expires_at_ms <= clock::now_ms();
            self.expired += u64::from(self.has_expired);
        }
        if self.has_expired {
            return Ok(());
        }
        self.select(entry.db)?;
        let mut digits = itoa::Buffer::new();
        let at_ms = digits.format(expires_at_ms).as_bytes();
        if entry.continues {
            let value = read_value(entry.content, dialect, &self.limits);
            let mut value = value.ok_or_else(|| damaged(entry.key))?;
            if self.postpones {
                postpone_value(&mut value);
            }
            append(entry.key, &value, &mut |words| self.pipeline.push(words))?;
            return match expires_at_ms != 0 && !entry.is_cut {
                true => self.pipeline.push(&[b"PEXPIREAT", entry.key, at_ms]),
                false => Ok(()),
            };
        }
        // It is not to expire between two of its parts.
        let at_ms = if entry.is_cut { b"0" } else { at_ms };
        self.keys += 1;
        // Most are strings, for which there is a shorter way.
        if entry.content.first() == Some(&0) {
            let value = read_value(entry.content, dialect, &self.limits);
            let Some(Value::String(text)) = value else {
                return Err(damaged(entry.key));
            };
            let text = text.as_bytes();
            return match expires_at_ms {
                0 => self.pipeline.push(&[b"SET", entry.key, &text]),
                _ => self
                    .pipeline
                    .push(&[b"SET", entry.key, &text, b"PXAT", at_ms]),
            };
        }
        self.payload.clear();
        self.payload.extend_from_slice(entry.content);
        seal(&mut self.payload, version_for(entry.content, dialect));
        let postponed = self
            .postpones
            .then(|| postponed_dump(entry.content, dialect));
        let postponed = postponed.flatten();
        let payload = postponed.as_deref().unwrap_or(&self.payload);
        let command = [b"RESTORE", entry.key, at_ms, payload, b"REPLACE", b"ABSTTL"];
        self.pipeline.push(&command)
    }

    fn take_command(&mut self, args: Args<'_>) -> Result<(), String> {
        if args.is(0, "select") {
            self.db = args.at(1).and_then(parse_int).unwrap_or(0) as u64;
        }
        if self.db >= DATABASES as u64 && !args.is(0, "multi") && !args.is(0, "exec") {
            let what = format!("command for database {}, above the last", self.db);
            self.pipeline.leave_out(&what);
            return Ok(());
        }
        self.in_transaction = args.is(0, "multi") || (self.in_transaction && !args.is(0, "exec"));
        if let Ok(spec) = resolve(args)
            && (self.pattern.is_some() || !self.databases.is_empty())
        {
            let mut keys = Vec::new();
            spec.each_key(args, |at| keys.push(args.get(at)));
            let mut is_wanted = keys.is_empty();
            for key in keys {
                is_wanted |= self.wants(self.db, key)?;
            }
            if !is_wanted {
                self.filtered += 1;
                return Ok(());
            }
        }
        if let Some(commands) = as_client_commands(args) {
            return commands
                .iter()
                .try_for_each(|words| self.pipeline.push(words));
        }
        let words: Vec<&[u8]> = args.iter_from(0).collect();
        match postponed(&words, clock::now_ms()) {
            Some(words) => self.pipeline.push(&words),
            None => self.pipeline.push(&words),
        }
    }

    /// An AOF may end within a transaction, which then has not happened.
    fn end_transaction(&mut self) -> Result<(), String> {
        if self.in_transaction {
            self.pipeline.leave_out("transaction cut at the end");
            self.pipeline.push(&["DISCARD"])?;
            self.pipeline.finish()?;
        }
        Ok(())
    }

    fn report(&self) {
        println!("{} keys imported", self.keys);
        for (count, what) in [
            (self.expired, "had expired"),
            (self.filtered, "were not asked for"),
            (self.pipeline.refused.count, "commands were refused"),
        ] {
            if count > 0 {
                println!("{count} {what}");
            }
        }
        for refused in &self.pipeline.refused.shown {
            println!("  {refused}");
        }
        for (what, count) in &self.pipeline.left_out {
            println!("left out: {count} x {what}");
        }
    }
}

fn damaged(key: &[u8]) -> String {
    let key = key[..key.len().min(64)].escape_ascii();
    format!("the value of '{key}' makes no sense")
}
