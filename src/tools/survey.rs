//! The first pass of an import: it checks the files to their ends, and finds what their commands touch.

use foldhash::HashSet;
use xxhash_rust::xxh3::xxh3_64;

use crate::backup_store::{
    MISSING_SLOTS_FIELD, SLOTS_FIELD, common_slots, parse_slots, slots_without,
};
use crate::command::{Reach, resolve, runs_script};
use crate::limits::DATABASES;
use crate::rdb::{Item, read_value};
use crate::resp::{Args, parse_int};
use crate::slot::SlotRange;
use crate::value::EncodingLimits;

use super::input::Input;
use super::loader::damaged;
use super::pieces::{Piece, each_piece};
use super::progress::Progress;

/// What the files hold.
#[derive(Default)]
pub struct Survey {
    pub bytes: u64,
    /// The auxiliary fields of the file that [`Survey::has_catalog`].
    pub aux: Vec<(Vec<u8>, Vec<u8>)>,
    /// The slots that each file holds of those it is read for, in order. Only the snapshot of a group and a partial
    /// export lack any.
    pub slots: Vec<Vec<SlotRange>>,
    pub has_commands: bool,
    /// How the last file ends, if too early.
    pub truncation: Option<String>,
    /// The databases that a `FLUSHDB` or `FLUSHALL` empties.
    pub flushed: [bool; DATABASES],
    has_snapshot: bool,
    /// Hashes of the keys that commands name, in any database.
    named: HashSet<u64>,
    /// A command finds its keys as it runs: a script, `SORT .. BY`.
    reaches_all: bool,
    /// For each database, which of the snapshot's it holds at the end. `None` after a flush.
    origins: [Option<usize>; DATABASES],
    db: u64,
}

impl Survey {
    /// Reads all files.
    ///
    /// # Errors
    /// One is damaged.
    pub fn of(inputs: &[Input]) -> Result<Survey, String> {
        let mut survey = Survey {
            origins: std::array::from_fn(Some),
            ..Survey::default()
        };
        let (mut progress, mut pieces) = (Progress::begin("checking", 0), 0);
        for input in inputs {
            if let Some(truncation) = survey.truncation {
                return Err(format!("{truncation}, and it is not the last file"));
            }
            survey.db = 0;
            let (mut has_checksum, mut aux, mut slots) = (true, Vec::new(), SlotRange::ALL);
            let mut missing = Vec::new();
            survey.bytes += each_piece(input, &mut |piece, at| {
                pieces += u64::from(piece.is_counted());
                progress.tell(pieces, survey.bytes + at);
                match piece {
                    Piece::Item(..) if survey.has_commands => {
                        return Err(format!("{input}: a snapshot after the commands of an AOF"));
                    }
                    Piece::Item(Item::About(name, value), _) => {
                        let range = || parse_slots(value).map_err(|why| format!("{input}: {why}"));
                        if name == SLOTS_FIELD.as_bytes() {
                            slots = range()?;
                        } else if name == MISSING_SLOTS_FIELD.as_bytes() {
                            missing.push(range()?);
                        }
                        aux.push((name.to_vec(), value.to_vec()));
                    }
                    Piece::Item(..) => survey.has_snapshot = true,
                    Piece::NoChecksum => has_checksum = false,
                    Piece::NoFormat => {}
                    Piece::Command(args) => survey.note(args),
                    Piece::Truncated(how) => {
                        survey.truncation = Some(format!("{input}: truncated at byte {at}: {how}"));
                    }
                }
                Ok(())
            })?;
            let held = common_slots(slots, input.slots).map(|held| slots_without(held, &missing));
            survey.slots.push(held.unwrap_or_default());
            if !aux.is_empty() && survey.has_catalog(survey.slots.len() - 1) {
                survey.aux = aux;
            }
            if !has_checksum {
                decode_values(input)?;
            }
        }
        progress.end(pieces, survey.bytes);
        Ok(survey)
    }

    /// Whether the functions, users and settings of the file with this index count. Of several groups, the first has
    /// the originals.
    pub fn has_catalog(&self, file: usize) -> bool {
        let start = |held: &[SlotRange]| held.first().map_or(u16::MAX, |slots| slots.start);
        let own = start(&self.slots[file]);
        self.slots.iter().all(|other| own <= start(other))
    }

    fn note(&mut self, args: Args<'_>) {
        self.has_commands = true;
        let Ok(spec) = resolve(args) else {
            return;
        };
        let number = |at| parse_int(args.get(at)).map_or(u64::MAX, |number| number as u64);
        let known = |db: u64| (db < DATABASES as u64).then_some(db as usize);
        match spec.name {
            "select" => self.db = number(1),
            "flushall" => (self.flushed, self.origins) = ([true; DATABASES], [None; DATABASES]),
            "flushdb" => {
                if let Some(db) = known(self.db) {
                    (self.flushed[db], self.origins[db]) = (true, None);
                }
            }
            "swapdb" => {
                if let Some((one, other)) = known(number(1)).zip(known(number(2))) {
                    self.origins.swap(one, other);
                }
            }
            _ if self.has_snapshot && !self.reaches_all => {
                let reach = spec.each_key(args, |at| {
                    self.named.insert(xxh3_64(args.get(at)));
                });
                self.reaches_all = reach != Reach::Named || runs_script(spec);
            }
            _ => {}
        }
    }

    /// Whether the commands may read or change a key of the snapshot.
    #[inline]
    pub fn is_replayed(&self, db: u64, key: &[u8]) -> bool {
        self.has_commands
            && db < DATABASES as u64
            && (self.reaches_all || self.named.contains(&xxh3_64(key)))
    }

    /// The database in which any other key of the snapshot ends up. `None`: it is flushed.
    #[inline]
    pub fn destination(&self, db: u64) -> Option<u64> {
        if !self.has_commands || db >= DATABASES as u64 {
            return Some(db);
        }
        let mut origins = self.origins.iter();
        origins
            .position(|origin| *origin == Some(db as usize))
            .map(|db| db as u64)
    }
}

/// Finds what damage can be found without a checksum.
fn decode_values(input: &Input) -> Result<u64, String> {
    each_piece(input, &mut |piece, at| match piece {
        Piece::Item(Item::Entry(entry), dialect) => {
            let value = read_value(entry.content, dialect, &EncodingLimits::default());
            let invalid = || format!("{input}: at byte {at}: {}", damaged(entry.db, entry.key));
            value.map(drop).ok_or_else(invalid)
        }
        _ => Ok(()),
    })
}
