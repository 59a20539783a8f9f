//! The handler table for `Route::Session` commands, which the connection's core executes itself.
//!
//! All other commands act on keys, and run on the shards. A command that needs special handling inside `MULTI`, instead
//! of just being queued, has a second handler for that case.

use std::sync::LazyLock;

use crate::client::{Client, Flow, Request};
use crate::command::{Spec, help, table};
use crate::net::resp::Error;
use crate::node::core::engine::Engine;

use super::{
    acl, admin, client, cluster, diagnose, features, hot_keys, monitor, script, sentinel, session,
    transaction,
};

/// Executes a session command. A handler that returns [`Flow::Retry`] must have had no side effects, because it is
/// called again.
pub type SessionHandler = fn(&mut Engine, &mut Client, Request<'_>) -> Flow;

/// Handlers by full command name (`config|get`).
pub type SessionHandlers = &'static [(&'static str, SessionHandler)];

const HANDLER_TABLES: [SessionHandlers; 12] = [
    session::HANDLERS,
    transaction::HANDLERS,
    client::HANDLERS,
    admin::HANDLERS,
    diagnose::HANDLERS,
    hot_keys::HANDLERS,
    cluster::HANDLERS,
    script::HANDLERS,
    features::HANDLERS,
    monitor::HANDLERS,
    sentinel::HANDLERS,
    acl::HANDLERS,
];

/// Handlers indexed by command id.
static HANDLERS_BY_ID: LazyLock<Vec<Option<SessionHandler>>> =
    LazyLock::new(|| index_by_id(&HANDLER_TABLES));
static MULTI_HANDLERS_BY_ID: LazyLock<Vec<Option<SessionHandler>>> =
    LazyLock::new(|| index_by_id(&[transaction::MULTI_HANDLERS]));

fn index_by_id(families: &[SessionHandlers]) -> Vec<Option<SessionHandler>> {
    let mut handlers = Vec::new();
    // Match original names regardless of `rename-command`: the node may run commands that clients cannot.
    let specs = table().iter().copied();
    for spec in specs.flat_map(|spec| std::iter::once(spec).chain(spec.subcommands)) {
        let mut all = families.iter().copied().flatten();
        if let Some((_, handler)) = all.find(|(name, _)| *name == spec.name) {
            let id = usize::from(spec.id);
            handlers.resize(handlers.len().max(id + 1), None);
            handlers[id] = Some(*handler);
        }
    }
    handlers
}

fn lookup(handlers: &[Option<SessionHandler>], spec: &Spec) -> Option<SessionHandler> {
    handlers.get(usize::from(spec.id)).copied().flatten()
}

#[inline]
pub(super) fn session_handler(spec: &Spec) -> SessionHandler {
    lookup(&HANDLERS_BY_ID, spec).unwrap_or(help_or_unsupported)
}

/// A command's handler inside `MULTI`; `None` if the command is queued.
pub(super) fn handler_in_multi(spec: &Spec) -> Option<SessionHandler> {
    lookup(&MULTI_HANDLERS_BY_ID, spec)
}

/// Handles `HELP` subcommands, the only session commands without an entry in the handler table.
fn help_or_unsupported(_: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let name = request.spec.name;
    match name.strip_suffix("|help") {
        Some(container) => client.reply(&help(container)),
        None => client.reply_error(Error::new(format!("ERR {name} is not supported"))),
    }
    Flow::Continue
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Route, by_full_name, public_commands};

    /// Container commands, such as `CONFIG`, have no handler, because they are never dispatched without a subcommand.
    #[test]
    fn exactly_the_session_commands_have_handlers() {
        let all = public_commands().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
        for spec in all {
            let is_session = spec.route == Route::Session && !spec.name.ends_with("|help");
            let is_container = !spec.subcommands.is_empty() && spec.name != "command";
            let has_handler = lookup(&HANDLERS_BY_ID, spec).is_some();
            assert_eq!(has_handler, is_session && !is_container, "{}", spec.name);
        }
        for (name, _) in HANDLER_TABLES.iter().copied().flatten() {
            assert!(by_full_name(name.as_bytes()).is_some(), "{name}");
        }
    }
}
