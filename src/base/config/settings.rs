//! The settings of one node.

use std::collections::HashMap;
use std::fmt;
use std::path::{Path, PathBuf};

use crate::base::glob;

use super::directive::Effect;
use super::ignored::ALIASES;
use super::level::Durability;
use super::redact::{is_entirely_secret, is_secret, redact, takes_urls};
use super::table::{DIRECTIVES, DirectiveIndex, Name, defaults};
use super::value::Value;
use super::words;

/// All settings of a node. Each core (event-loop thread) keeps a copy, and changes are broadcast to all cores.
#[derive(Clone, PartialEq)]
pub struct Config {
    /// The value of every directive, indexed by [`DirectiveIndex`].
    values: Vec<Value>,
    /// Absolute path of the configuration file, which `CONFIG REWRITE` writes.
    file: Option<PathBuf>,
    /// Messages for the startup log about ignored or reinterpreted settings: see [`Config::notices`].
    notices: Vec<String>,
    /// The names and values of the cluster-wide settings in this node's own configuration: see
    /// [`Config::lines_for_all`].
    proposed_cluster_settings: Vec<(String, String)>,
    configured_appendonly: Option<bool>,
    pub(super) inherited: Inherited,
}

/// What included files and standard input have set, unless a later line overrides it. `CONFIG REWRITE` leaves it there.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Inherited {
    /// The values as [`Config::show`] formats them.
    pub values: HashMap<Name, String>,
    pub user_lines: Vec<String>,
}

/// The effects of a `CONFIG SET`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConfigChanges {
    /// The node-local settings that changed, without duplicates.
    pub local: Vec<Name>,
    /// The requested cluster-wide settings and their values, to be written to the catalog (the replicated state other
    /// than keys).
    pub cluster_wide: Vec<(String, String)>,
    /// The default user's new password; an empty string means that no password is required.
    pub password: Option<String>,
}

/// The reason why a `CONFIG SET` failed. Displays as Redis' message without the error code.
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

/// Setting one of these reloads the TLS files, even if the value is unchanged.
const TLS_RELOAD_DIRECTIVES: [Name; 5] = [
    Name::TlsCertFile,
    Name::TlsKeyFile,
    Name::TlsKeyFilePass,
    Name::TlsCaCertFile,
    Name::TlsCaCertDir,
];

impl fmt::Debug for Config {
    /// Prints the output of `CONFIG GET *`, which has no secrets.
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
            proposed_cluster_settings: Vec::new(),
            inherited: Inherited::default(),
            configured_appendonly: None,
        }
    }
}

impl Config {
    /// Sets one directive from its arguments, as a line of a configuration file does.
    ///
    /// # Errors
    /// Returns why the value is invalid. The settings are then unchanged.
    pub(super) fn assign(&mut self, index: DirectiveIndex, words: &[String]) -> Result<(), String> {
        let directive = index.directive();
        let current = &self.values[index.as_usize()];
        let value = directive.parse(words, current)?;
        if directive.id == Some(Name::Appendonly) {
            self.configured_appendonly = Some(value == Value::Flag(true));
        }
        match directive.effect {
            Effect::DefaultOnly(reason) if value != *current => {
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
            Effect::ClusterWide => {
                self.proposed_cluster_settings
                    .retain(|(name, _)| name != directive.name);
                let line = (directive.name.to_string(), value.format());
                self.proposed_cluster_settings.push(line);
                // This one is also the node's own, until the catalog has a value.
                if directive.id != Some(Name::NotifyKeyspaceEvents) {
                    return Ok(());
                }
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

    /// Records a notice for the startup log, unless it is a duplicate.
    pub(super) fn add_notice(&mut self, notice: String) {
        if !self.notices.contains(&notice) {
            self.notices.push(notice);
        }
    }

    /// The names and values of the cluster-wide settings in this node's file and command line, formatted as by
    /// `CONFIG GET`. They do not take effect directly: the values in force come from the catalog (the replicated state
    /// other than keys), through [`Config::follow`].
    pub fn lines_for_all(&self) -> &[(String, String)] {
        &self.proposed_cluster_settings
    }

    /// Updates the cluster-wide settings to the given names and values, which come from the replicated catalog.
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

    /// `appendfsync` is an alias of `durability` and stores no separate value.
    fn set_appendfsync(&mut self, value: &Value) {
        let current = self.durability();
        let level = match value.format().as_str() {
            // `appendfsync always` must not lower durability `all` to `high`.
            "always" => current.max(Durability::High),
            "everysec" => Durability::Medium,
            _ => Durability::Low,
        };
        self.values[Name::Durability as usize] = Value::Durability(level);
    }

    /// What the last `appendonly` line says, although the setting itself is fixed.
    pub(super) fn configured_appendonly(&self) -> Option<bool> {
        self.configured_appendonly
    }

    /// Formats one directive's value as `CONFIG GET` does, but without redacting secrets.
    pub fn show(&self, name: Name) -> String {
        self.format_value(name.into())
    }

    pub(super) fn format_value(&self, index: DirectiveIndex) -> String {
        match index.directive().id {
            Some(Name::Appendfsync) => self.durability().as_appendfsync().into(),
            _ => self.values[index.as_usize()].format(),
        }
    }

    /// Formats a value for `CONFIG GET`: a secret becomes an empty string, and URLs lose their credentials.
    fn format_redacted(&self, index: DirectiveIndex) -> String {
        let name = index.directive().name;
        match &self.values[index.as_usize()] {
            _ if is_entirely_secret(name) => String::new(),
            Value::List(urls) if takes_urls(name) => {
                Vec::from_iter(urls.iter().map(|url| redact(url))).join(" ")
            }
            Value::Text(url) if takes_urls(name) => redact(url).into_owned(),
            _ => self.format_value(index),
        }
    }

    /// Returns the names and values of the directives and aliases that match a case-insensitive glob pattern (`CONFIG
    /// GET`). Secrets are returned as empty strings.
    pub fn get(&self, pattern: &str) -> Vec<(String, String)> {
        // A pattern that is too long matches nothing.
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

    /// Like [`Config::get`] for several patterns. Each name is returned once.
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

    /// Changes the running node's settings atomically (`CONFIG SET`). Immutable and ignored directives accept their
    /// current value, because tools pass the output of `CONFIG GET` back to `CONFIG SET`.
    ///
    /// # Errors
    /// Reports the first setting that is rejected. All settings are then unchanged.
    pub fn set(&mut self, pairs: &[(&str, &str)]) -> Result<ConfigChanges, SetError> {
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
            let is_password = matches!(directive.effect, Effect::AclUsers);
            if is_redacted && !is_password && text == self.format_redacted(index) {
                // The client wrote back the redacted value from `CONFIG GET`.
                continue;
            }
            let words = if directive.is_variadic() {
                words::split(text).ok_or_else(|| refused("unbalanced quotes".into()))?
            } else {
                vec![text.to_string()]
            };
            let current = &next.values[index.as_usize()];
            let value = directive.parse(&words, current).map_err(refused)?;
            let is_new = value != *current;
            match directive.effect {
                Effect::ClusterWide => {
                    cluster_wide.push((directive.name.to_string(), value.format()))
                }
                Effect::AclUsers => {
                    password = Some(value.format());
                    // `CONFIG REWRITE` must not write the previous password.
                    next.values[index.as_usize()] = value;
                }
                Effect::Startup if is_new => {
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
            // The password and cluster-wide settings cannot be changed in one atomic step.
            return Err(SetError::Refused {
                name: name.clone(),
                reason: "requirepass must be set in a separate CONFIG SET".into(),
            });
        }
        let changed = DIRECTIVES
            .iter()
            .filter(|directive| !matches!(directive.effect, Effect::AclUsers))
            .filter_map(|directive| directive.id)
            .filter(|&name| {
                let text = next.show(name);
                let needs_reload =
                    TLS_RELOAD_DIRECTIVES.contains(&name) && seen.contains(&name.into());
                (needs_reload && !text.is_empty()) || self.show(name) != text
            })
            .collect();
        // Notices are logged only at startup.
        next.notices.clone_from(&self.notices);
        *self = next;
        Ok(ConfigChanges {
            local: changed,
            cluster_wide,
            password,
        })
    }

    /// Notices for the startup log: one line for each setting that was accepted but is ignored or reinterpreted.
    pub fn notices(&self) -> &[String] {
        &self.notices
    }

    /// The path of the configuration file, if any.
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Sets the `user` lines that [`Config::rewrite`] writes, each without the leading `user`. Does nothing if
    /// `aclfile` is set.
    pub fn set_users(&mut self, lines: Vec<String>) {
        if self.acl_file().is_none() {
            self.values[Name::User as usize] = Value::List(lines);
        }
    }

    /// Records whether the line that has just set `name` is [`Inherited`].
    pub(super) fn record_origin(&mut self, name: Name, is_inherited: bool) {
        let mut proposed = self.proposed_cluster_settings.iter();
        let proposed = proposed.find(|(known, _)| known == name.as_str());
        let text = proposed.map_or_else(|| self.show(name), |(_, text)| text.clone());
        match is_inherited {
            true => self.inherited.values.insert(name, text),
            false => self.inherited.values.remove(&name),
        };
    }

    /// Settings that define the same users as this node's included files and standard input do.
    pub fn with_only_inherited_users(&self) -> Config {
        let mut config = Config::default();
        for name in [Name::AclPubsubDefault, Name::Requirepass] {
            config.set_value(name, self.value(name).clone());
        }
        if self.inherited.values.get(&Name::Requirepass) != Some(&self.show(Name::Requirepass)) {
            config.set_value(Name::Requirepass, Value::Text(String::new()));
        }
        config.set_users(self.inherited.user_lines.clone());
        config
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
