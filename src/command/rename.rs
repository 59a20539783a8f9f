//! `rename-command`: other names for commands, or none. Given before the first look-up, so that
//! looking up costs what it always does.
//!
//! As in Redis, only what a client has to say changes: `COMMAND` and errors go on to tell a command
//! by the name it was born with, subcommands follow their container, and a command without a name is
//! as if it did not exist. The log holds ids, which no name touches.

use std::collections::HashMap;
use std::sync::{LazyLock, MutexGuard};

use crate::sync::Mutex;

use super::missing::missing;
use super::spec::Spec;
use super::table::SENDABLE;

/// The names that clients say, in lower case.
pub(super) type Names = HashMap<String, &'static Spec>;

static NAMES: LazyLock<Mutex<Names>> = LazyLock::new(|| Mutex::new(original_names()));

/// Every command that a client can send, by its own name.
fn original_names() -> Names {
    SENDABLE
        .iter()
        .map(|&spec| (spec.name.to_string(), spec))
        .collect()
}

/// The present names.
pub(super) fn names() -> MutexGuard<'static, Names> {
    // A panic while it was locked left it whole.
    NAMES.lock()
}

/// Gives the command `old` the name `new`, or none where that is empty; both in any case. For this
/// process, before the first command is looked up.
///
/// # Errors
/// Redis' texts; nothing is changed then.
pub fn rename(old: &str, new: &str) -> Result<(), String> {
    rename_in(&mut names(), old, new)
}

fn rename_in(names: &mut Names, old: &str, new: &str) -> Result<(), String> {
    let (old, new) = (old.to_lowercase(), new.to_lowercase());
    if old.contains('|') {
        return Err("a subcommand cannot be renamed separately from its container".into());
    }
    if new != old && names.contains_key(&new) {
        return Err("Target command name already exists".into());
    }
    let Some(spec) = names.remove(&old) else {
        // Hardened files disable commands that do not exist here, such as MIGRATE.
        return match missing(old.as_bytes()) {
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
    fn renames_apply_in_sequence() {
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
