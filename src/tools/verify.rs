//! `quorate verify`: whether a file is intact, and holds only what quorate has.

use std::collections::BTreeMap;
use std::path::Path;

use clap::Command;

use crate::backup_store::SLOTS_FIELD;
use crate::limits::DATABASES;
use crate::rdb::{Item, read_value};
use crate::resp::parse_int;
use crate::value::EncodingLimits;

use super::arguments::Arguments;
use super::groups::note_missing_slots;
use super::input::open_all;
use super::loader::{damaged, is_loss, show_left_out};
use super::options::{without_server, word};
use super::outcome::{Failure, Omissions};
use super::output::outln;
use super::pieces::{Piece, each_piece};
use super::replay::{is_ignored, resolve_logged};
use super::{Run, Tool};

pub const TOOL: Tool = Tool {
    name: "verify",
    summary: "Check a backup, or any file that import takes",
    details: "\
Reads a backup, or any file that `quorate import` takes, to its end: checksums, and every value. Names the
types, commands and databases that quorate does not have. It runs no command and compiles no function.",
    define,
    run: Run::Parsed(run),
};

fn define(command: Command) -> Command {
    without_server(command.arg(word("FILE", "The file; - for standard input")))
}

fn run(arguments: &Arguments) -> Result<(), Failure> {
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    let mut omissions = Omissions::default();
    for input in open_all(Path::new(&arguments.words[0]))? {
        let mut db = 0;
        let length = each_piece(&input, &mut |piece, at| {
            let what = check(piece, &mut db, &mut omissions);
            if let Some(what) = what.map_err(|why| format!("{input}: at byte {at}: {why}"))? {
                *counts.entry(what).or_default() += 1;
            }
            Ok(())
        })?;
        outln!("{input}: {length} bytes, whole");
    }
    for (what, count) in counts {
        outln!("  {count} x {what}");
    }
    omissions.conclude(arguments)
}

/// What a piece counts as. `db` is the database that an AOF has selected.
fn check(
    piece: Piece<'_>,
    db: &mut u64,
    omissions: &mut Omissions,
) -> Result<Option<&'static str>, String> {
    match piece {
        Piece::Item(Item::Entry(entry), dialect) => {
            let value = read_value(entry.content, dialect, &EncodingLimits::default());
            let value = value.ok_or_else(|| damaged(entry.db, entry.key))?;
            if entry.db >= DATABASES as u64 && !entry.continues {
                let reason = format!("key of database {}; there are {DATABASES}", entry.db);
                omissions.add_key(&reason, entry.db, entry.key);
            }
            Ok((!entry.continues).then(|| value.type_name()))
        }
        Piece::Item(Item::LeftOut(left_out), _) if is_loss(&left_out) => {
            omissions.add(left_out.what, || show_left_out(&left_out));
            Ok(None)
        }
        Piece::Item(Item::About(name, slots), _) if name == SLOTS_FIELD.as_bytes() => {
            let slots = slots.escape_ascii();
            outln!("one group of a partitioned cluster: slots {slots} only");
            Ok(None)
        }
        Piece::Item(Item::About(name, value), _) => {
            note_missing_slots(name, value, omissions);
            Ok(None)
        }
        Piece::Item(Item::Library(_), _) => Ok(Some("function library")),
        Piece::Item(..) | Piece::NoChecksum | Piece::NoFormat => Ok(None),
        Piece::Command(args) => {
            if args.is(0, "select") {
                *db = args
                    .at(1)
                    .and_then(parse_int)
                    .map_or(u64::MAX, |db| db as u64);
            } else if !is_ignored(args)
                && let Err(why) = resolve_logged(*db, args)
            {
                omissions.add_key(&why, *db, args.at(1).unwrap_or_default());
            }
            Ok(Some("command"))
        }
        Piece::Truncated(how) => Err(format!("truncated: {how}")),
    }
}
