//! The first pass of an import: validates the files completely, and finds the keys that their AOF commands touch. The
//! *snapshot* is the RDB data that precedes those commands.

use foldhash::HashSet;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::limits::DATABASES;
use crate::base::slot_set::SlotSet;
use crate::command::{KeyScope, resolve, runs_script};
use crate::data::rdb::{Item, read_value};
use crate::data::value::EncodingLimits;
use crate::net::resp::{Args, parse_int};
use crate::storage::backup_store::{CUT_FIELD, MISSING_SLOTS_FIELD, SLOTS_FIELD, parse_slots};

use super::input::Input;
use super::loader::corrupt_value_error;
use super::progress::Progress;
use super::records::{InputRecord, each_record};

/// A summary of the input files.
#[derive(Default)]
pub struct Prescan {
    pub total_bytes: u64,
    /// The RDB auxiliary fields of the file for which [`Prescan::is_metadata_source`] is true.
    pub aux: Vec<(Vec<u8>, Vec<u8>)>,
    /// The slot ranges to import from each file, in order. A single Raft group's snapshot or a partial export covers
    /// only some slots.
    pub slots: Vec<SlotSet>,
    /// Whether the files are snapshots of Raft groups at different instants.
    pub has_mixed_cuts: bool,
    /// Whether any file contains AOF commands.
    pub has_commands: bool,
    /// The error message, if the last file is truncated.
    pub truncation: Option<String>,
    /// The databases that a `FLUSHDB` or `FLUSHALL` empties.
    pub flushed_databases: [bool; DATABASES],
    has_snapshot: bool,
    /// Hashes of the keys that commands name, in any database.
    touched_keys: HashSet<u64>,
    /// Whether some command determines its keys only at run time, as scripts and `SORT .. BY` do.
    may_touch_any_key: bool,
    /// For each database, the snapshot database whose keys it holds after all `SWAPDB`s. `None` if they were flushed.
    db_origins: [Option<usize>; DATABASES],
    /// The database that the AOF has selected.
    db: u64,
}

impl Prescan {
    /// Reads all files.
    ///
    /// # Errors
    /// If a file is corrupt.
    pub fn scan(inputs: &[Input]) -> Result<Prescan, String> {
        let mut prescan = Prescan {
            db_origins: std::array::from_fn(Some),
            ..Prescan::default()
        };
        let (mut progress, mut records) = (Progress::start("checking", 0), 0);
        let mut cuts = Vec::new();
        for input in inputs {
            if let Some(truncation) = prescan.truncation {
                return Err(format!("{truncation}, and it is not the last file"));
            }
            prescan.db = 0;
            let (mut has_checksum, mut aux, mut slots) = (true, Vec::new(), SlotSet::all());
            let mut missing = SlotSet::empty();
            prescan.total_bytes += each_record(input, &mut |record, offset| {
                records += u64::from(record.counts_toward_progress());
                progress.update(records, prescan.total_bytes + offset);
                match record {
                    InputRecord::Item(..) if prescan.has_commands => {
                        return Err(format!("{input}: a snapshot after the commands of an AOF"));
                    }
                    InputRecord::Item(Item::Aux(name, value), _) => {
                        let range = || parse_slots(value).map_err(|why| format!("{input}: {why}"));
                        if name == SLOTS_FIELD.as_bytes() {
                            slots = range()?;
                        } else if name == MISSING_SLOTS_FIELD.as_bytes() {
                            missing = missing.union(&range()?);
                        }
                        aux.push((name.to_vec(), value.to_vec()));
                    }
                    InputRecord::Item(..) => prescan.has_snapshot = true,
                    InputRecord::NoChecksum => has_checksum = false,
                    InputRecord::NoFormatVersion => {}
                    InputRecord::Command(args) => prescan.record_command(args),
                    InputRecord::Truncated(reason) => {
                        prescan.truncation =
                            Some(format!("{input}: truncated at byte {offset}: {reason}"));
                    }
                }
                Ok(())
            })?;
            prescan
                .slots
                .push(slots.intersection(&input.slots).difference(&missing));
            let cut = aux.iter().find(|(name, _)| name == CUT_FIELD.as_bytes());
            cuts.push(cut.map(|(_, id)| id.clone()));
            prescan.has_mixed_cuts |= cuts.first() != cuts.last();
            if !aux.is_empty() && prescan.is_metadata_source(prescan.slots.len() - 1) {
                prescan.aux = aux;
            }
            if !has_checksum {
                decode_values(input)?;
            }
        }
        progress.finish(records, prescan.total_bytes);
        Ok(prescan)
    }

    /// Whether to import the functions, users and settings of the file with this index. With one file per Raft group,
    /// only the first group's are authoritative.
    pub fn is_metadata_source(&self, file: usize) -> bool {
        let start = |held: &SlotSet| held.first().unwrap_or(u16::MAX);
        let first_slot = start(&self.slots[file]);
        self.slots.iter().all(|other| first_slot <= start(other))
    }

    fn record_command(&mut self, args: Args<'_>) {
        self.has_commands = true;
        let Ok(spec) = resolve(args) else {
            return;
        };
        let number = |at| parse_int(args.get(at)).map_or(u64::MAX, |number| number as u64);
        let known = |db: u64| (db < DATABASES as u64).then_some(db as usize);
        match spec.name {
            "select" => self.db = number(1),
            "flushall" => {
                (self.flushed_databases, self.db_origins) = ([true; DATABASES], [None; DATABASES])
            }
            "flushdb" => {
                if let Some(db) = known(self.db) {
                    (self.flushed_databases[db], self.db_origins[db]) = (true, None);
                }
            }
            "swapdb" => {
                if let Some((one, other)) = known(number(1)).zip(known(number(2))) {
                    self.db_origins.swap(one, other);
                }
            }
            _ if self.has_snapshot && !self.may_touch_any_key => {
                let scope = spec.for_each_key(args, |at| {
                    self.touched_keys.insert(xxh3_64(args.get(at)));
                });
                self.may_touch_any_key = scope != KeyScope::Named || runs_script(spec);
            }
            _ => {}
        }
    }

    /// Whether the commands may read or change a key of the snapshot.
    #[inline]
    pub fn is_touched_by_aof(&self, db: u64, key: &[u8]) -> bool {
        self.has_commands
            && db < DATABASES as u64
            && (self.may_touch_any_key || self.touched_keys.contains(&xxh3_64(key)))
    }

    /// The database, after all `SWAPDB`s, of a snapshot key that no AOF command touches. `None` if it is flushed.
    #[inline]
    pub fn destination_db(&self, db: u64) -> Option<u64> {
        if !self.has_commands || db >= DATABASES as u64 {
            return Some(db);
        }
        let mut db_origins = self.db_origins.iter();
        db_origins
            .position(|origin| *origin == Some(db as usize))
            .map(|db| db as u64)
    }
}

/// Decodes every value, to detect corruption in a file without a checksum.
fn decode_values(input: &Input) -> Result<u64, String> {
    each_record(input, &mut |record, at| match record {
        InputRecord::Item(Item::Entry(entry), dialect) => {
            let value = read_value(entry.content, dialect, &EncodingLimits::default());
            let invalid = || {
                format!(
                    "{input}: at byte {at}: {}",
                    corrupt_value_error(entry.db, entry.key)
                )
            };
            value.map(drop).ok_or_else(invalid)
        }
        _ => Ok(()),
    })
}
