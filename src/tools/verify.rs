//! `quorate verify`: checks that a file is intact, and holds only data that quorate supports.

use std::collections::BTreeMap;
use std::path::Path;

use clap::Command;

use crate::base::limits::DATABASES;
use crate::base::slot_set::SlotSet;
use crate::data::rdb::{Item, read_value};
use crate::data::value::EncodingLimits;
use crate::net::resp::parse_int;
use crate::storage::backup_store::{
    self, Label, SLOTS_FIELD, is_s3_url, missing_slots, parse_slots,
};

use super::arguments::Arguments;
use super::backup_choice::{self, Choice, NO_BACKUP_ERROR};
use super::cut::MIXED_CUTS_OMISSION;
use super::groups::record_missing_slots;
use super::input::open_all;
use super::loader::{corrupt_value_error, format_skipped_key, is_data_loss};
use super::options::{positional, with_file_only_options};
use super::outcome::{Failure, Omissions};
use super::output::outln;
use super::records::{InputRecord, each_record};
use super::replay::{is_ignored_command, resolve_aof_command};
use super::{EntryPoint, Tool, manifest};

pub const TOOL: Tool = Tool {
    name: "verify",
    summary: "Check a backup, or any file that import takes",
    details: "\
Reads a backup, or any file that `quorate import` takes, to its end: checksums, and every value. Names the
types, commands and databases that quorate does not have. It runs no command and compiles no function.",
    define_arguments,
    run: EntryPoint::Parsed(run),
};

fn define_arguments(command: Command) -> Command {
    let file = "The file; - for standard input; or a folder, for the backups that restore would take from it";
    with_file_only_options(
        command.args([positional("FILE", file), backup_choice::cluster_option()]),
    )
}

fn run(arguments: &Arguments) -> Result<(), Failure> {
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    let mut omissions = Omissions::default();
    let argument = &arguments.positional[0];
    let Choice { files, omission } = locate_files(argument, arguments)?;
    omission
        .into_iter()
        .for_each(|reason| omissions.add_once(reason));
    let paths = Vec::from_iter(files.into_iter().map(|(path, _)| path));
    let mut held = Vec::new();
    let inputs = paths
        .iter()
        .map(|path| open_all(path))
        .collect::<Result<Vec<_>, _>>()?;
    for input in inputs.into_iter().flatten() {
        let (mut db, mut slots) = (0, SlotSet::all());
        let length = each_record(&input, &mut |record, offset| {
            if let InputRecord::Item(Item::Aux(name, value), _) = &record
                && *name == SLOTS_FIELD.as_bytes()
            {
                slots = parse_slots(value)?;
            }
            let category = check_record(record, &mut db, &mut omissions);
            if let Some(category) =
                category.map_err(|reason| format!("{input}: at byte {offset}: {reason}"))?
            {
                *counts.entry(category).or_default() += 1;
            }
            Ok(())
        })?;
        outln!("{input}: {length} bytes, intact");
        held.push(slots);
    }
    if paths != [Path::new(argument)] {
        let missing = missing_slots(&held)
            .map_err(|twice| format!("two of the backups hold slots {twice}"))?;
        let cuts = Vec::from_iter(paths.iter().map(|path| Label::of_file(path)?.cut));
        if cuts.iter().any(|cut| *cut != cuts[0]) {
            omissions.add_once(MIXED_CUTS_OMISSION);
        }
        if !missing.is_empty() {
            omissions.add_once(&format!(
                "the keys of slots {missing}, which no backup holds"
            ));
        }
    }
    for (category, count) in counts {
        outln!("  {count} x {category}");
    }
    omissions.finish(arguments)
}

/// The argument itself, unless it is a folder of backups.
fn locate_files(argument: &str, arguments: &Arguments) -> Result<Choice, String> {
    let path = Path::new(argument);
    let as_file = || backup_choice::single_file(argument, None, arguments);
    let is_aof = matches!(manifest::find(path), Ok(Some(_)));
    if is_aof || !path.is_dir() && !is_s3_url(path) {
        return as_file();
    }
    match backup_choice::choose(argument, None, arguments, "verifying") {
        Ok(choice) => Ok(choice),
        // An object may have any name.
        Err(_) if is_s3_url(path) && backup_store::open(path).is_ok() => as_file(),
        Err(reason) if is_s3_url(path) || !reason.ends_with(NO_BACKUP_ERROR) => Err(reason),
        Err(reason) => Err(manifest::find(path)
            .err()
            .map_or(reason.clone(), |other| format!("{reason}\n{other}"))),
    }
}

/// Validates a record, and returns the category to count it in. `db` is the database that an AOF has selected.
fn check_record(
    record: InputRecord<'_>,
    db: &mut u64,
    omissions: &mut Omissions,
) -> Result<Option<&'static str>, String> {
    match record {
        InputRecord::Item(Item::Entry(entry), dialect) => {
            let value = read_value(entry.content, dialect, &EncodingLimits::default());
            let value = value.ok_or_else(|| corrupt_value_error(entry.db, entry.key))?;
            if entry.db >= DATABASES as u64 && !entry.is_continuation {
                let reason = format!("key of database {}; there are {DATABASES}", entry.db);
                omissions.add_key(&reason, entry.db, entry.key);
            }
            Ok((!entry.is_continuation).then(|| value.type_name()))
        }
        InputRecord::Item(Item::Skipped(skipped), _) if is_data_loss(&skipped) => {
            omissions.add(skipped.description, || format_skipped_key(&skipped));
            Ok(None)
        }
        InputRecord::Item(Item::Aux(name, slots), _) if name == SLOTS_FIELD.as_bytes() => {
            let slots = slots.escape_ascii();
            outln!("one group of a partitioned cluster: slots {slots} only");
            Ok(None)
        }
        InputRecord::Item(Item::Aux(name, value), _) => {
            record_missing_slots(name, value, omissions);
            Ok(None)
        }
        InputRecord::Item(Item::Library(_), _) => Ok(Some("function library")),
        InputRecord::Item(..) | InputRecord::NoChecksum | InputRecord::NoFormatVersion => Ok(None),
        InputRecord::Command(args) => {
            if args.is(0, "select") {
                *db = args
                    .try_get(1)
                    .and_then(parse_int)
                    .map_or(u64::MAX, |db| db as u64);
            } else if !is_ignored_command(args)
                && let Err(why) = resolve_aof_command(*db, args)
            {
                omissions.add_key(&why, *db, args.try_get(1).unwrap_or_default());
            }
            Ok(Some("command"))
        }
        InputRecord::Truncated(how) => Err(format!("truncated: {how}")),
    }
}
