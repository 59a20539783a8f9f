//! The `rename-command` setting, which renames or disables commands. Renames are applied before the lookup table is
//! built, so they add no cost to lookups.
//!
//! As in Redis, only the name that clients send changes: `COMMAND` and errors keep the original name, subcommands move
//! with their container, and a disabled command appears not to exist. The Raft log stores command ids, so it is
//! unaffected.

use std::collections::HashMap;
use std::sync::{LazyLock, MutexGuard};

use crate::base::sync::Mutex;

use super::missing::unsupported_error_suffix;
use super::spec::Spec;
use super::table::CLIENT_COMMANDS;

/// Commands by the lower-case name that clients send.
pub(super) type CommandNames = HashMap<String, &'static Spec>;

static CURRENT_NAMES: LazyLock<Mutex<CommandNames>> =
    LazyLock::new(|| Mutex::new(original_names()));

static RENAMES: Mutex<Vec<(String, String)>> = Mutex::new(Vec::new());

/// Every command that a client can send, by its original name.
fn original_names() -> CommandNames {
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

/// The arguments of each [`rename`] so far. Scripts call commands by name, so a replay of the log needs the same.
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

#[cfg(test)]
mod tests {
    use super::*;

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
