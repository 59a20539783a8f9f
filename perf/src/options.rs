//! Parses the `--name value` pairs of the command line.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

/// The parsed options. Reading an option removes it, so any that remain at the end are unknown.
pub struct Options(BTreeMap<String, String>);

impl Options {
    /// Parses `arguments` as `--name value` pairs.
    ///
    /// # Errors
    /// An argument that is not an option, an option without a value, or a repeated option.
    pub fn parse(arguments: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut arguments = arguments;
        let mut options = BTreeMap::new();
        while let Some(word) = arguments.next() {
            let name = word
                .strip_prefix("--")
                .ok_or_else(|| format!("unexpected '{word}'"))?;
            let value = arguments
                .next()
                .ok_or_else(|| format!("--{name} needs a value"))?;
            if options.insert(name.to_owned(), value).is_some() {
                return Err(format!("--{name} given twice"));
            }
        }
        Ok(Self(options))
    }

    /// Takes the value of the option `name`, or returns `default`.
    ///
    /// # Errors
    /// If the value does not parse.
    pub fn take<T: FromStr>(&mut self, name: &str, default: T) -> Result<T, String> {
        match self.0.remove(name) {
            None => Ok(default),
            Some(value) => value
                .parse()
                .map_err(|_| format!("--{name}: cannot read '{value}'")),
        }
    }

    /// Takes a duration that is given in seconds, with fractions allowed.
    ///
    /// # Errors
    /// If the value is not a valid number of seconds.
    pub fn take_seconds(&mut self, name: &str, default: f64) -> Result<Duration, String> {
        Duration::try_from_secs_f64(self.take(name, default)?)
            .map_err(|error| format!("--{name}: {error}"))
    }

    /// Takes a comma-separated list, empty by default. `what` names an item in error messages.
    ///
    /// # Errors
    /// If an item does not parse.
    pub fn take_list<T: FromStr>(&mut self, name: &str, what: &str) -> Result<Vec<T>, String> {
        let list: String = self.take(name, String::new())?;
        list.split(',')
            .filter(|each| !each.is_empty())
            .map(|each| {
                each.parse()
                    .map_err(|_| format!("--{name}: '{each}' is no {what}"))
            })
            .collect()
    }

    /// Checks that every option was taken.
    ///
    /// # Errors
    /// If an option is left over, which means that it is unknown.
    pub fn reject_unknown(self) -> Result<(), String> {
        match self.0.keys().next() {
            None => Ok(()),
            Some(name) => Err(format!("unknown option --{name}")),
        }
    }
}
