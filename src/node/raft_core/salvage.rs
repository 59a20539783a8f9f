//! Opens a checkpoint in which an earlier release has recorded live keys as deleted (`storage/checkpoint/repair/`).
//!
//! If it can be proved which keys those are, the node repairs the checkpoint when it starts. Otherwise the operator
//! chooses, and the result may differ from the other replicas. So that *salvage* is part of a forced recovery, after
//! which none of them can rejoin with its data.

use std::fmt::Write;
use std::path::Path;

use crate::base::config::{RecoveryOptions, Salvage};
use crate::base::error::Fatal;
use crate::base::escape;
use crate::base::slot::SLOTS;
use crate::base::slot_set::SlotSet;
use crate::catalog::Catalog;
use crate::storage::checkpoint::{Damage, HiddenKey, LayerSlots, Store};
use crate::storage::log::directory::replace_file;

/// The file in the data directory that lists the doubtful keys. Nothing reads it.
const DOUBTFUL_KEYS_FILE: &str = "doubtful-keys.txt";

/// How many of those keys a message shows, and how many characters of each.
const SHOWN_KEYS_MAX: usize = 10;
const SHOWN_CHARS_MAX: usize = 200;

const CHOICES: &str = "\
Choose --salvage keep, which revives the deleted ones, or --salvage drop, which loses the live ones: --yes needs one.";

/// Repairs the checkpoint of a starting node, if it is damaged. Blocks.
///
/// # Errors
/// If keys are doubtful, or on a disk error. The checkpoint is then unchanged.
pub fn repair_checkpoint(store: &Store) -> Result<(), Fatal> {
    let Some(damage) = store.find_false_removals(layer_slots)? else {
        return Ok(());
    };
    if !damage.doubtful_keys.is_empty() {
        let what = format!(
            "{} Keep this directory, and run the node with --cluster-recover: that dry run names the keys and the \
             next steps",
            summary(&damage)
        );
        return Err(Fatal::Corrupt { what });
    }
    store.repair(&damage, None)?;
    let keys = damage.live_keys.len();
    tracing::warn!(
        keys,
        "repaired the checkpoint, in which an earlier release had recorded live keys as deleted"
    );
    Ok(())
}

/// Runs the forced recovery `recover`, and salvages the checkpoint if it has doubtful keys. `recover` gets options with
/// a salvage only in that case. Returns the text for the operator. Blocks.
///
/// # Errors
/// The errors of `recover`, a disk error, or `--salvage` is missing or needless.
pub(super) fn with_salvage(
    store: &Store,
    directory: &Path,
    options: &RecoveryOptions,
    recover: impl FnOnce(&RecoveryOptions) -> Result<String, Fatal>,
) -> Result<String, Fatal> {
    let damage = store.find_false_removals(layer_slots)?;
    let Some(damage) = damage.filter(|damage| !damage.doubtful_keys.is_empty()) else {
        return match options.salvage {
            None => recover(options),
            Some(_) => Err(Fatal::Setup(
                "--salvage: the checkpoint has no doubtful keys. Nothing was changed.".into(),
            )),
        };
    };
    let report = list_doubtful_keys(&damage, directory)?;
    match (options.is_confirmed, options.salvage) {
        (true, None) => Err(Fatal::Setup(format!(
            "{report}\n{CHOICES} Nothing was changed."
        ))),
        (true, Some(salvage)) => {
            // In this order, a crash cannot leave a member of the old cluster with salvaged data.
            let recovered = recover(options)?;
            store.repair(&damage, Some(salvage)).map_err(|error| {
                Fatal::Setup(format!(
                    "{error}\nThe node has already left its cluster: repeat this command."
                ))
            })?;
            let done = if salvage == Salvage::Keep {
                "kept"
            } else {
                "dropped"
            };
            Ok(format!("{report}\nThey were {done}.\n\n{recovered}"))
        }
        (false, _) => {
            // A dry run is the same for both choices.
            let dry_run = recover(&RecoveryOptions {
                salvage: Some(Salvage::Keep),
                ..options.clone()
            })?;
            Ok(format!("{report}\n{CHOICES}\n\n{dry_run}"))
        }
    }
}

/// Writes [`DOUBTFUL_KEYS_FILE`], and returns a report for the operator.
fn list_doubtful_keys(damage: &Damage, directory: &Path) -> Result<String, Fatal> {
    let list: String = damage.doubtful_keys.iter().map(format_line).collect();
    let path = directory.join(DOUBTFUL_KEYS_FILE);
    replace_file(directory, DOUBTFUL_KEYS_FILE, list.as_bytes())
        .map_err(|error| Fatal::io("writing", &path, error))?;
    let mut report = format!(
        "Salvage: {}\n{} lists the doubtful keys, each after its database. It starts with:",
        summary(damage),
        path.display()
    );
    for line in list.lines().take(SHOWN_KEYS_MAX) {
        let _ = write!(report, "\n  {line:.SHOWN_CHARS_MAX$}");
    }
    Ok(report)
}

fn summary(damage: &Damage) -> String {
    let (doubtful, live) = (
        damage.doubtful_keys.len() as u64,
        damage.live_doubtful_count,
    );
    format!(
        "an earlier release has recorded live keys as deleted in the checkpoint. {doubtful} keys are doubtful: {live} \
         live and {} deleted, which cannot be told apart.",
        doubtful - live
    )
}

/// The database, and the key in the quotes that redis-cli reads.
fn format_line(key: &HiddenKey) -> String {
    let mut line = format!("{} \"", key.db);
    for chunk in key.key.utf8_chunks() {
        for character in chunk.valid().chars() {
            match escape::is_control(character) || matches!(character, '"' | '\\') {
                true => line += &character.to_string().as_bytes().escape_ascii().to_string(),
                false => line.push(character),
            }
        }
        line += &chunk.invalid().escape_ascii().to_string();
    }
    line + "\"\n"
}

/// Compares the serialized catalogs of two consecutive layers.
fn layer_slots(before: Option<&[u8]>, after: Option<&[u8]>) -> LayerSlots {
    let parse = |bytes: Option<&[u8]>| bytes.map_or(Ok(Catalog::default()), Catalog::from_bytes);
    let (Ok(before), Ok(after)) = (parse(before), parse(after)) else {
        return LayerSlots {
            stable: SlotSet::empty(),
            stored: SlotSet::all(),
        };
    };
    let owned = before.owned_slots().intersection(after.owned_slots());
    let epoch =
        |catalog: &Catalog, slot| catalog.slot_owners().claim(slot).map(|claim| claim.epoch);
    let is_stable =
        |slot: &u16| owned.contains(*slot) && epoch(&before, *slot) == epoch(&after, *slot);
    LayerSlots {
        stable: SlotSet::from_slots((0..SLOTS as u16).filter(is_stable)),
        stored: match after.has_unowned_keys() {
            true => SlotSet::all(),
            false => after.kept_slots().clone(),
        },
    }
}
