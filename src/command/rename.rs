//! The `rename-command` setting, which renames or disables commands. Renames are applied before the lookup table is
//! built, so they add no cost to lookups.
//!
//! As in Redis, only the name that clients send changes: `COMMAND` and errors keep the original name, subcommands move
//! with their container, and a disabled command appears not to exist. The Raft log stores command ids, but a script
//! calls commands by name. So from cluster version 4 on, a script is logged with the [`Renames`] of the node that
//! accepted it, and every replica uses those.

use std::collections::HashMap;
use std::sync::{LazyLock, MutexGuard};

use crate::base::sync::Mutex;
use crate::catalog::Catalog;
use crate::data::value::ByteReader;

use super::context::Renames;
use super::missing::unsupported_error_suffix;
use super::mutation::{self, MutationHeader, Trailer};
use super::once::ONCE_ID;
use super::spec::Spec;
use super::table::{CLIENT_COMMANDS, SCRIPT_CALL_IDS, by_id, by_original_name};
use super::transaction::EXEC_ID;

/// Commands by the lower-case name that clients send.
pub(super) type CommandNames = HashMap<String, &'static Spec>;

static CURRENT_NAMES: LazyLock<Mutex<CommandNames>> =
    LazyLock::new(|| Mutex::new(original_names()));

static RENAMES: Mutex<Vec<(String, String)>> = Mutex::new(Vec::new());

/// Every command that a client can send, by its original name.
pub(super) fn original_names() -> CommandNames {
    CLIENT_COMMANDS
        .iter()
        .map(|&spec| (spec.name.to_string(), spec))
        .collect()
}

/// Locks the table of current command names.
pub(super) fn lock_command_names() -> MutexGuard<'static, CommandNames> {
    // Poisoning is ignored: a panic under the lock leaves the map consistent.
    CURRENT_NAMES.lock()
}

/// Renames the command `old` to `new`, or disables it if `new` is empty. Both are case-insensitive. Applies to the
/// whole process, and must be called before the first command lookup.
///
/// # Errors
/// `old` is an unknown command or a subcommand, or `new` is already in use. The names are then left unchanged.
pub fn rename(old: &str, new: &str) -> Result<(), String> {
    rename_in(&mut lock_command_names(), old, new)?;
    RENAMES.lock().push((old.into(), new.into()));
    Ok(())
}

/// The arguments of each [`rename`] so far. A replay of scripts from before cluster version 4 needs the same.
pub fn renames() -> Vec<(String, String)> {
    RENAMES.lock().clone()
}

fn rename_in(names: &mut CommandNames, old: &str, new: &str) -> Result<(), String> {
    let (old, new) = (old.to_lowercase(), new.to_lowercase());
    if old.contains('|') {
        return Err("a subcommand cannot be renamed separately from its container".into());
    }
    if new != old && names.contains_key(&new) {
        return Err("Target command name already exists".into());
    }
    let Some(spec) = names.remove(&old) else {
        // Hardened config files often disable commands that quorate lacks, such as MIGRATE.
        return match unsupported_error_suffix(old.as_bytes()) {
            Some(_) => Ok(()),
            None => Err("No such command in rename-command".into()),
        };
    };
    if !new.is_empty() {
        names.insert(new, spec);
    }
    Ok(())
}

/// Whether the command with this id is a script, or a transaction that may have one.
#[inline]
pub fn may_run_scripts(id: u16) -> bool {
    matches!(id, EXEC_ID | ONCE_ID) || SCRIPT_CALL_IDS.contains(&id)
}

impl<'a> Renames<'a> {
    /// Those of this process.
    #[inline]
    pub fn local() -> Renames<'static> {
        static LOCAL: LazyLock<Vec<u8>> = LazyLock::new(|| encode(&lock_command_names()));
        Renames(&LOCAL, None)
    }

    /// Those that apply to the scripts of the command at the start of `bytes`: the logged ones, else the local ones.
    #[inline]
    pub fn of_command(bytes: &'a [u8], header: MutationHeader) -> Renames<'a> {
        match mutation::trailer(bytes, header, Trailer::Renames) {
            Some(logged) => Renames(logged, None),
            None => Renames::local(),
        }
    }

    /// Hides the custom commands that some member lacks, so that a script sees the same commands on every replica.
    #[inline]
    pub(super) fn deployed_in(self, catalog: &'a Catalog) -> Renames<'a> {
        Renames(self.0, Some(catalog))
    }

    #[inline]
    fn is_hidden(self, spec: &Spec) -> bool {
        spec.is_custom()
            && (self.1).is_some_and(|catalog| !catalog.is_command_deployed(spec.name.as_bytes()))
    }

    pub fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    fn iter(self) -> impl Iterator<Item = (u16, &'a [u8])> {
        let mut reader = ByteReader::new(self.0);
        std::iter::from_fn(move || {
            let id = [reader.byte().ok()?, reader.byte().ok()?];
            Some((u16::from_le_bytes(id), reader.field().ok()?))
        })
    }

    /// Looks up a command by name, ignoring case. O(renames).
    #[inline]
    pub(super) fn find(self, name: &[u8]) -> Option<&'static Spec> {
        let mut original = by_original_name(name);
        if let Some(custom) = original.filter(|spec| self.is_hidden(spec)) {
            // The built-in command that it shadows, if any.
            original = (CLIENT_COMMANDS.iter().copied())
                .find(|spec| spec.name == custom.name && !spec.is_custom());
        }
        for (id, new_name) in self.iter() {
            if !name.is_empty() && new_name.eq_ignore_ascii_case(name) {
                return by_id(id).filter(|spec| !self.is_hidden(spec));
            }
            original = original.filter(|spec| spec.id != id);
        }
        original
    }

    /// The commands that are not disabled, in the order of the families.
    pub(super) fn commands(self) -> impl Iterator<Item = &'static Spec> {
        let all = CLIENT_COMMANDS.iter().copied();
        all.filter(move |spec| {
            !self.is_hidden(spec)
                && shadow_of(spec).is_none_or(|custom| self.is_hidden(custom))
                && !self
                    .iter()
                    .any(|(id, name)| id == spec.id && name.is_empty())
        })
    }

    /// Whether a command has taken the original name of another.
    #[inline]
    pub fn reuse_a_name(self) -> bool {
        self.iter()
            .any(|(_, name)| by_original_name(name).is_some())
    }
}

/// The custom command that has taken the name of a built-in one.
fn shadow_of(spec: &Spec) -> Option<&'static Spec> {
    super::custom::specs().find(|custom| !spec.is_custom() && custom.name == spec.name)
}

fn encode(names: &CommandNames) -> Vec<u8> {
    let names_by_id: HashMap<u16, &str> =
        HashMap::from_iter(names.iter().map(|(name, spec)| (spec.id, &name[..])));
    let mut bytes = Vec::new();
    // A shadowed command is not disabled: scripts call it until the custom one is deployed.
    for spec in (CLIENT_COMMANDS.iter()).filter(|spec| shadow_of(spec).is_none()) {
        let name = names_by_id.get(&spec.id).copied().unwrap_or_default();
        if name != spec.name {
            bytes.extend(spec.id.to_le_bytes());
            bytes.extend((name.len() as u32).to_le_bytes());
            bytes.extend(name.as_bytes());
        }
    }
    bytes
}

/// Encodes the [`Renames`] of a node with these `rename-command` lines.
#[cfg(test)]
pub fn encode_renames(lines: &[(&str, &str)]) -> Vec<u8> {
    let mut names = original_names();
    for (old, new) in lines {
        assert!(rename_in(&mut names, old, new).is_ok(), "{old} {new}");
    }
    encode(&names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_renames_resolve_names_as_their_node_does() {
        assert!(encode_renames(&[("get", "x"), ("x", "get")]).is_empty());
        let bytes = encode_renames(&[("keys", ""), ("config", "Secret")]);
        let renames = Renames(&bytes, None);
        let find = |renames: Renames<'_>, name: &str| Some(renames.find(name.as_bytes())?.name);
        assert_eq!(
            ["KEYS", "", "config", "SECRET", "Get", "__exec"].map(|name| find(renames, name)),
            [None, None, None, Some("config"), Some("get"), None]
        );
        assert_eq!(renames.commands().count(), CLIENT_COMMANDS.len() - 1);
        assert!(!renames.reuse_a_name());
        let bytes = encode_renames(&[("get", ""), ("keys", "get")]);
        assert_eq!(find(Renames(&bytes, None), "get"), Some("keys"));
        assert!(Renames(&bytes, None).reuse_a_name());
    }

    #[test]
    fn each_rename_sees_the_names_left_by_earlier_renames() {
        let mut names = original_names();
        let mut rename = |old: &str, new: &str| rename_in(&mut names, old, new);
        assert_eq!(rename("FLUSHALL", ""), Ok(()));
        assert_eq!(rename("Get", "flushall"), Ok(()));
        assert_eq!(
            rename("flushall", "a name longer than sixteen bytes"),
            Ok(())
        );
        assert_eq!(rename("set", "SET"), Ok(()));
        for (old, new, error) in [
            ("get", "x", "No such command in rename-command"),
            ("__expire", "x", "No such command in rename-command"),
            ("set", "del", "Target command name already exists"),
            (
                "config|get",
                "x",
                "a subcommand cannot be renamed separately from its container",
            ),
        ] {
            assert_eq!(rename(old, new), Err(error.into()), "{old}");
        }
        assert_eq!(names["a name longer than sixteen bytes"].name, "get");
        assert_eq!((names["set"].name, names["del"].name), ("set", "del"));
        assert!(!names.contains_key("get") && !names.contains_key("flushall"));
    }
}
