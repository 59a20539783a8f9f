//! The commands with `Route::Session` and their functions: what a connection's core answers itself.
//!
//! A command is one of these, or it has a handler that acts on keys. Some do something else between
//! MULTI and EXEC than to be queued: they have a second function for that.

use std::sync::LazyLock;

use crate::client::{Client, Flow, Request};
use crate::command::{Spec, help, table};
use crate::node::core::engine::Engine;
use crate::resp::Error;

use super::{
    acl, admin, client, cluster, diagnose, features, monitor, script, sentinel, session,
    transaction,
};

/// What a command does. Where it answers [`Flow::Wait`] nothing has happened, and it is called again.
pub type SessionHandler = fn(&mut Engine, &mut Client, Request<'_>) -> Flow;

/// Commands by their full names (`config|get`).
pub type SessionHandlers = &'static [(&'static str, SessionHandler)];

const FAMILIES: [SessionHandlers; 11] = [
    session::FUNCTIONS,
    transaction::FUNCTIONS,
    client::FUNCTIONS,
    admin::FUNCTIONS,
    diagnose::FUNCTIONS,
    cluster::FUNCTIONS,
    script::FUNCTIONS,
    features::FUNCTIONS,
    monitor::FUNCTIONS,
    sentinel::FUNCTIONS,
    acl::FUNCTIONS,
];

/// By the commands' ids.
static PLAIN: LazyLock<Vec<Option<SessionHandler>>> = LazyLock::new(|| by_id(&FAMILIES));
static IN_TRANSACTION: LazyLock<Vec<Option<SessionHandler>>> =
    LazyLock::new(|| by_id(&[transaction::BEFORE_EXEC]));

fn by_id(families: &[SessionHandlers]) -> Vec<Option<SessionHandler>> {
    let mut handlers = Vec::new();
    // By what a command is, whatever `rename-command` has it called: the node may run one that clients cannot.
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

/// What a command does that this core answers itself.
#[inline]
pub(super) fn session_handler(spec: &Spec) -> SessionHandler {
    lookup(&PLAIN, spec).unwrap_or(fallback)
}

/// What a command does between MULTI and EXEC, unless it is queued.
pub(super) fn handler_in_multi(spec: &Spec) -> Option<SessionHandler> {
    lookup(&IN_TRANSACTION, spec)
}

/// `HELP` of a container. Nothing else is without a function.
fn fallback(_: &mut Engine, client: &mut Client, request: Request<'_>) -> Flow {
    let name = request.spec.name;
    match name.strip_suffix("|help") {
        Some(container) => client.reply(&help(container)),
        None => client.refuse(Error::new(format!("ERR {name} is not supported"))),
    }
    Flow::Continue
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Route, by_full_name, public};

    /// Containers alone have none: without a subcommand nothing gets here.
    #[test]
    fn exactly_the_session_commands_have_handlers() {
        let all = public().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
        for spec in all {
            let is_session = spec.route == Route::Session && !spec.name.ends_with("|help");
            let is_container = !spec.subcommands.is_empty() && spec.name != "command";
            let has_handler = lookup(&PLAIN, spec).is_some();
            assert_eq!(has_handler, is_session && !is_container, "{}", spec.name);
        }
        for (name, _) in FAMILIES.iter().copied().flatten() {
            assert!(by_full_name(name.as_bytes()).is_some(), "{name}");
        }
    }
}
