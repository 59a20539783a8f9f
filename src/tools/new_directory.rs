//! The data directory that an import or a restore creates.

use std::fs;
use std::path::Path;

use crate::base::slot_set::SlotSet;
use crate::catalog::directory::RESTORED_SLOTS_FILE;
use crate::storage::log::directory::{self, replace_file};

pub struct NewDirectory<'p> {
    path: &'p Path,
    has_existed: bool,
}

impl NewDirectory<'_> {
    /// # Errors
    /// The directory is not empty.
    pub fn check(text: &str) -> Result<NewDirectory<'_>, String> {
        let path = Path::new(text);
        if text.is_empty() {
            return Err("--dir is empty".into());
        }
        if fs::read_dir(path).is_ok_and(|mut items| items.next().is_some()) {
            return Err(format!(
                "{text}: directory not empty: name a new directory, or import into the running node with --to"
            ));
        }
        Ok(NewDirectory {
            path,
            has_existed: path.exists(),
        })
    }

    pub fn create(&self) -> Result<(), String> {
        directory::create(self.path).map_err(|error| error.to_string())
    }

    /// Records the restored slots, so that `--cluster-recover --as-group` can compare them with the group's.
    pub fn record_slots(&self, slots: &SlotSet) -> Result<(), String> {
        replace_file(self.path, RESTORED_SLOTS_FILE, slots.to_string().as_bytes())
            .map_err(|error| format!("{}: {error}", self.path.display()))
    }

    /// Removes what a failed attempt has written. A directory that existed before is kept, with its owner and mode.
    pub fn clean_up(&self) {
        for item in fs::read_dir(self.path).into_iter().flatten().flatten() {
            let _ = fs::remove_file(item.path()).or_else(|_| fs::remove_dir_all(item.path()));
        }
        if !self.has_existed {
            let _ = fs::remove_dir(self.path);
        }
    }
}
