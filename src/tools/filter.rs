//! Selects the keys to import by `--db`, `--match` and `--slots`. An import touches no other keys.

use crate::base::glob::Pattern;
use crate::base::slot::slot_of;
use crate::base::slot_set::SlotSet;

use super::arguments::Arguments;

pub struct Filter {
    /// The databases to import. Empty means all.
    databases: Vec<u64>,
    /// The `--match` pattern, as given and compiled.
    pattern: Option<(String, Pattern)>,
    /// The hash slots to import from the file that is being read; `None` means all.
    pub slots: Option<SlotSet>,
}

impl Filter {
    /// # Errors
    /// An option is invalid.
    pub fn from_arguments(arguments: &Arguments) -> Result<Filter, String> {
        let number = |text: &str| {
            text.parse()
                .map_err(|_| format!("--db {text}: not a number"))
        };
        let databases: Result<_, _> = arguments.values("--db").map(number).collect();
        if arguments.values("--match").count() > 1 {
            return Err("--match can be given only once".into());
        }
        let prepared = |text: &str| match Pattern::new(text.as_bytes(), false) {
            Ok(pattern) => Ok((text.to_string(), pattern)),
            Err(error) => Err(error.0.to_string()),
        };
        Ok(Filter {
            databases: databases?,
            slots: None,
            pattern: arguments.value("--match").map(prepared).transpose()?,
        })
    }

    /// Adds a database, as `--db` does.
    pub fn add_database(&mut self, db: u64) {
        self.databases.push(db);
    }

    /// Whether neither `--db` nor `--match` was given.
    pub fn is_unfiltered(&self) -> bool {
        self.databases.is_empty() && self.pattern.is_none()
    }

    pub fn pattern(&self) -> Option<&str> {
        self.pattern.as_ref().map(|(text, _)| text.as_str())
    }

    #[inline]
    pub fn matches_database(&self, db: u64) -> bool {
        self.databases.is_empty() || self.databases.contains(&db)
    }

    /// # Errors
    /// The pattern is too expensive for this key.
    #[inline]
    pub fn matches(&self, db: u64, key: &[u8]) -> Result<bool, String> {
        match &self.pattern {
            _ if !self.matches_database(db) => Ok(false),
            _ if self
                .slots
                .as_ref()
                .is_some_and(|slots| !slots.contains(slot_of(key))) =>
            {
                Ok(false)
            }
            None => Ok(true),
            Some((_, pattern)) => pattern.matches(key).map_err(|error| error.0.to_string()),
        }
    }
}
