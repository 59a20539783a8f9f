//! The settings of one node.

use std::fmt;
use std::path::{Path, PathBuf};

use crate::glob;

use super::directive::Effect;
use super::ignored::ALIASES;
use super::level::Durability;
use super::redact::{is_hidden, is_secret, redact, takes_urls};
use super::table::{DIRECTIVES, DirectiveIndex, Name, defaults};
use super::value::Value;
use super::words;

/// Every setting of a node. Plain data: each core keeps a copy, and the node spreads changes.
#[derive(Clone, PartialEq)]
pub struct Config {
    /// By [`DirectiveIndex`].
    values: Vec<Value>,
    /// The file that it was read from, absolute; what `CONFIG REWRITE` writes.
    file: Option<PathBuf>,
    /// Settings that were taken and do not do what they say, with the reason.
    notices: Vec<String>,
    /// See [`Config::lines_for_all`].
    cluster_lines: Vec<(String, String)>,
}

/// What a `CONFIG SET` comes to: one of the three is there.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Changes {
    /// The node's settings that it changed, each once.
    pub local: Vec<Name>,
    /// Settings of the whole cluster that it asks for, with their values: for the catalog.
    pub cluster_wide: Vec<(String, String)>,
    /// The password that the default user is to have; empty: it is to need none.
    pub password: Option<String>,
}

/// Why a `CONFIG SET` changed nothing, in Redis' words without the code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SetError {
    Unknown(String),
    Refused { name: String, reason: String },
}

impl fmt::Display for SetError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SetError::Unknown(name) => write!(
                f,
                "Unknown option or number of arguments for CONFIG SET - '{name}'"
            ),
            SetError::Refused { name, reason } => write!(
                f,
                "CONFIG SET failed (possibly related to argument '{name}') - {reason}"
            ),
        }
    }
}

impl std::error::Error for SetError {}

/// They name files: whoever sets one has it read again, though the name may be the same.
const RELOAD_ON_SET: [Name; 5] = [
    Name::TlsCertFile,
    Name::TlsKeyFile,
    Name::TlsKeyFilePass,
    Name::TlsCaCertFile,
    Name::TlsCaCertDir,
];

impl fmt::Debug for Config {
    /// As `CONFIG GET *`, so without secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.get("*")).finish()
    }
}

impl Default for Config {
    fn default() -> Self {
        Config {
            values: defaults(),
            file: None,
            notices: Vec::new(),
            cluster_lines: Vec::new(),
        }
    }
}

impl Config {
    /// Sets one directive from the words behind its name, as a line of a file does.
    ///
    /// # Errors
    /// What is wrong; nothing is changed then.
    pub(super) fn assign(&mut self, index: DirectiveIndex, words: &[String]) -> Result<(), String> {
        let directive = index.directive();
        let current = &self.values[index.as_usize()];
        let value = directive.parse(words, current)?;
        match directive.effect {
            Effect::Only(reason) if value != *current => {
                return Err(format!(
                    "only '{}' is supported: {reason}",
                    current.format()
                ));
            }
            Effect::Fixed(reason) if value != *current => {
                let notice = format!("{} stays '{}': {reason}", directive.name, current.format());
                self.add_notice(notice);
                return Ok(());
            }
            Effect::Ignored(reason) if value != *current => {
                self.add_notice(format!("{} has no effect: {reason}", directive.name));
            }
            Effect::Cluster => {
                self.cluster_lines
                    .retain(|(name, _)| name != directive.name);
                let line = (directive.name.to_string(), value.format());
                self.cluster_lines.push(line);
                return Ok(());
            }
            _ if directive.id == Some(Name::Appendfsync) => {
                self.set_appendfsync(&value);
                return Ok(());
            }
            _ => {}
        }
        self.values[index.as_usize()] = value;
        Ok(())
    }

    /// Remembers what the start is to say of a setting, once.
    pub(super) fn add_notice(&mut self, notice: String) {
        if !self.notices.contains(&notice) {
            self.notices.push(notice);
        }
    }

    /// What the file and the command line say of settings that belong to the whole cluster, as
    /// `CONFIG GET` would show it. They do not change what this holds, see [`Config::follow`].
    pub fn lines_for_all(&self) -> &[(String, String)] {
        &self.cluster_lines
    }

    /// Takes over the settings of the whole cluster, as the catalog has them.
    pub fn follow<'s>(&mut self, settings: impl Iterator<Item = (&'s str, String)>) {
        for (name, text) in settings {
            if let Some(index) = DirectiveIndex::find(name)
                && let Ok(value) = index
                    .directive()
                    .parse(&[text], &self.values[index.as_usize()])
            {
                self.values[index.as_usize()] = value;
            }
        }
    }

    /// `appendfsync` is another name of `durability`: it has no value of its own.
    fn set_appendfsync(&mut self, value: &Value) {
        let current = self.durability();
        let level = match value.format().as_str() {
            // `all` is `always` and more.
            "always" => current.max(Durability::High),
            "everysec" => Durability::Medium,
            _ => Durability::Low,
        };
        self.values[Name::Durability as usize] = Value::Durability(level);
        if level < Durability::High {
            // A file made for Redis says so by default; nobody may lose a promise unnoticed.
            let notice = format!("appendfsync {} means durability {level}", value.format());
            self.add_notice(notice);
        }
    }

    /// The value of one directive, as `CONFIG GET` shows it where it is no secret.
    pub fn show(&self, name: Name) -> String {
        self.format_value(name.into())
    }

    fn format_value(&self, index: DirectiveIndex) -> String {
        match index.directive().id {
            Some(Name::Appendfsync) => self.durability().as_appendfsync().into(),
            _ => self.values[index.as_usize()].format(),
        }
    }

    /// A value for clients: empty if it is a secret, and URLs without their credentials.
    fn format_redacted(&self, index: DirectiveIndex) -> String {
        let name = index.directive().name;
        match &self.values[index.as_usize()] {
            _ if is_hidden(name) => String::new(),
            Value::List(urls) if takes_urls(name) => {
                Vec::from_iter(urls.iter().map(|url| redact(url))).join(" ")
            }
            Value::Text(url) if takes_urls(name) => redact(url).into_owned(),
            _ => self.format_value(index),
        }
    }

    /// Names and values of the directives that match a glob pattern, in any case (`CONFIG GET`);
    /// older names are shown beside the present ones, as in Redis. A secret is an empty text.
    pub fn get(&self, pattern: &str) -> Vec<(String, String)> {
        // One that is too long is the name of nothing.
        let pattern = glob::Pattern::new(pattern.as_bytes(), true);
        let matches = |name| pattern.as_ref().is_ok_and(|one| one.matches_name(name));
        let canonical = DirectiveIndex::all().map(|index| (index.directive().name, index));
        let aliases = ALIASES
            .iter()
            .filter_map(|(old, _)| Some((*old, DirectiveIndex::find(old)?)));
        canonical
            .chain(aliases)
            .filter(|(name, _)| matches(name))
            .map(|(name, index)| (name.to_string(), self.format_redacted(index)))
            .collect()
    }

    /// As [`Config::get`] for several patterns, each directive once.
    pub fn get_any<'p>(
        &self,
        patterns: impl IntoIterator<Item = &'p str>,
    ) -> Vec<(String, String)> {
        let mut found: Vec<(String, String)> = Vec::new();
        for pair in patterns.into_iter().flat_map(|pattern| self.get(pattern)) {
            if !found.contains(&pair) {
                found.push(pair);
            }
        }
        found
    }

    /// Changes the running node's settings (`CONFIG SET`): all of them, or none. What cannot change
    /// while it runs, or changes nothing, is taken at the value that it has: tools write back what
    /// they read.
    ///
    /// # Errors
    /// The first that cannot be set; nothing is changed then.
    pub fn set(&mut self, pairs: &[(&str, &str)]) -> Result<Changes, SetError> {
        let mut next = self.clone();
        let mut seen: Vec<DirectiveIndex> = Vec::new();
        let (mut cluster_wide, mut password) = (Vec::new(), None);
        for &(name, text) in pairs {
            let Some(index) = DirectiveIndex::find(name) else {
                return Err(SetError::Unknown(name.into()));
            };
            let refused = |reason: String| SetError::Refused {
                name: name.into(),
                reason,
            };
            if seen.contains(&index) {
                return Err(refused("duplicate parameter".into()));
            }
            seen.push(index);
            let directive = index.directive();
            let is_redacted = is_secret(directive.name.as_bytes());
            let is_password = matches!(directive.effect, Effect::Users);
            if is_redacted && !is_password && text == self.format_redacted(index) {
                // What `CONFIG GET` shows of it, written back.
                continue;
            }
            let words = if directive.takes_many() {
                words::split(text).ok_or_else(|| refused("unbalanced quotes".into()))?
            } else {
                vec![text.to_string()]
            };
            let current = &next.values[index.as_usize()];
            let value = directive.parse(&words, current).map_err(refused)?;
            let is_new = value != *current;
            match directive.effect {
                Effect::Cluster => cluster_wide.push((directive.name.to_string(), value.format())),
                Effect::Users => {
                    password = Some(value.format());
                    // `CONFIG REWRITE` must not write the previous password.
                    next.values[index.as_usize()] = value;
                }
                Effect::Start if is_new => {
                    return Err(refused("can't set immutable config".into()));
                }
                Effect::Fixed(reason) if is_new => {
                    return Err(refused(format!(
                        "it stays '{}': {reason}",
                        current.format()
                    )));
                }
                Effect::Ignored(reason) if is_new => {
                    return Err(refused(format!("it has no effect: {reason}")));
                }
                _ => next.assign(index, &words).map_err(refused)?,
            }
        }
        if let Some((name, _)) = cluster_wide.first()
            && password.is_some()
        {
            // All or none: these two are not changed in one step.
            return Err(SetError::Refused {
                name: name.clone(),
                reason: "requirepass must be set in a separate CONFIG SET".into(),
            });
        }
        let changed = DIRECTIVES
            .iter()
            .filter(|directive| !matches!(directive.effect, Effect::Users))
            .filter_map(|directive| directive.id)
            .filter(|&name| {
                let text = next.show(name);
                let needs_reload = RELOAD_ON_SET.contains(&name) && seen.contains(&name.into());
                (needs_reload && !text.is_empty()) || self.show(name) != text
            })
            .collect();
        // Notices are for the start.
        next.notices.clone_from(&self.notices);
        *self = next;
        Ok(Changes {
            local: changed,
            cluster_wide,
            password,
        })
    }

    /// Settings that were taken and do not do what they say, one line each, to be logged at the
    /// start.
    pub fn notices(&self) -> &[String] {
        &self.notices
    }

    /// The file that it was read from.
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Has the file that [`Config::rewrite`] writes name these users, each as a line behind `user`, where no
    /// `aclfile` does.
    pub fn set_users(&mut self, lines: Vec<String>) {
        if self.acl_file().is_none() {
            self.values[Name::User as usize] = Value::List(lines);
        }
    }

    pub(super) fn set_value(&mut self, name: Name, value: Value) {
        self.values[name as usize] = value;
    }

    pub(super) fn set_file(&mut self, file: PathBuf) {
        self.file = Some(file);
    }

    pub(super) fn value(&self, name: Name) -> &Value {
        &self.values[name as usize]
    }
}

#[cfg(test)]
#[path = "settings_tests.rs"]
mod tests;
