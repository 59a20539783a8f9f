//! Checks that a change of a user holds on every connection once it is acknowledged.
//!
//! This also holds under faults, when a command that is held up can run after its revocation. So the check is apart
//! from the serial order. Only that user sends `GETSET`, which the changes allow and deny.

use super::{History, Operation};

/// An operation with its connection, and its index there.
type Placed<'h> = (usize, usize, &'h Operation);

/// Whether `first` has taken effect before `second` can have.
fn precedes(first: Placed<'_>, second: Placed<'_>) -> bool {
    let is_earlier = first.2.answered < second.2.sent || first.0 == second.0 && first.1 < second.1;
    is_earlier && !first.2.is_uncertain()
}

/// # Errors
/// A command was permitted or denied by a change that came after it, or that another had replaced before it.
pub fn check(history: &History) -> Result<(), String> {
    let named = |name: &str| {
        let mut found: Vec<Placed<'_>> = Vec::new();
        for (connection, all) in history.connections.iter().enumerate() {
            let placed = all
                .iter()
                .enumerate()
                .map(|(at, one)| (connection, at, one));
            found.extend(placed.filter(|(.., one)| one.name() == name && !one.is_refused()));
        }
        found
    };
    let changes = named("ACL");
    for command in named("GETSET") {
        let is_denied = command.2.is_denied();
        let earlier = Vec::from_iter(changes.iter().filter(|one| precedes(**one, command)));
        let explains = |change: &Placed<'_>| {
            change.2.lines[0].ends_with("-getset") == is_denied
                && !precedes(command, *change)
                && !earlier.iter().any(|later| precedes(*change, **later))
        };
        let is_initial = earlier.is_empty() && !is_denied;
        if !is_initial && !command.2.is_uncertain() && !changes.iter().any(explains) {
            let before =
                |all: &Vec<Operation>| all.partition_point(|one| one.sent < command.2.sent);
            let mut marks = Vec::from_iter(history.connections.iter().map(before));
            marks[command.0] = command.1;
            return Err(format!(
                "no change of the user explains the marked reply of connection {}\n{}",
                command.0,
                history.describe(&marks)
            ));
        }
    }
    Ok(())
}
