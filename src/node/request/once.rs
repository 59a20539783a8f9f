//! Admits and submits requests with `WITH ONCE key ms`. `command/once.rs` applies them.

use crate::base::config::Durability;
use crate::base::slot::{Placement, slot_of};
use crate::catalog::Feature;
use crate::client::{Client, Flow, Request, encode_client_command};
use crate::command::session::Transaction;
use crate::command::{
    Group, ONCE_NEEDS_WRITE, ONCE_SPEC, Once, OnceSender, check_single_command_once,
    decode_queued_command, mutation, placement, resolve,
};
use crate::features::pubsub::Scripts;
use crate::net::resp::{Args, Error, Failure, OwnedArgs};
use crate::node::core::engine::Engine;

use super::reserve::reserve_memory;
use super::routing::script_lookup::must_look_up_script;
use super::transaction::Submission;

const EVENTUAL_UNSUPPORTED: Error = Error::from_static(
    "ERR ONCE is not allowed in an eventual database, which has no log to order the attempts",
);

/// Handles `WITH ONCE` outside a transaction. `args` are those of the inner command.
pub(super) fn run_once(
    engine: &mut Engine,
    client: &mut Client,
    id: u64,
    once: Once<'_>,
    args: Args<'_>,
    durability: Option<Durability>,
) -> Flow {
    let spec = match resolve(args) {
        Ok(spec) => spec,
        Err(error) => return engine.refuse(client, error),
    };
    if spec.name == "exec" {
        return engine.refuse(client, super::transaction::EXEC_WITHOUT_MULTI);
    }
    if engine.postpone_until_catalog_known(client)
        || super::user_lease::must_await_settlement(engine, client, spec, args)
    {
        return Flow::Retry;
    }
    if let Some(error) = engine.check_access(client, spec, args) {
        return engine.deny_access(client, error);
    }
    if let Err(flow) = super::deployment::check_deployment(engine, client, spec) {
        return flow;
    }
    let checked = check_once(engine, client, once).and_then(|()| {
        engine.version_error(spec).map_or(Ok(()), Err)?;
        once.check_command(spec, args)?;
        Ok(check_single_command_once(spec, args)?)
    });
    if let Err(error) = checked {
        return engine.refuse(client, error);
    }
    client.session.last_command = spec.name;
    let target = placement(spec, args).combine(Placement::Slot(slot_of(once.key)));
    let is_local = engine.runs_in_local_group(target);
    if let Some(error) = engine.routing_error(client, target).filter(|_| !is_local) {
        return engine.refuse(client, error);
    }
    if spec.group == Group::Scripting && must_look_up_script(engine, client, id, spec, args)
        || engine.must_wait_to_submit(client, target, durability)
        || spec.group == Group::Scripting
            && !engine.count_subscribers(client, id, Scripts::Single(spec, args))
    {
        return Flow::Retry;
    }
    let mut command = Vec::new();
    let header = (spec.id, mutation::NO_SINGLE_SLOT, client.session.db);
    encode_client_command(client, &engine.catalog, &mut command, header, args);
    let transaction = OwnedArgs::with_empty_name([&[][..], &command]);
    let wrapped = once.wrap(sender(client, true), transaction.args());
    // The wrapper is admitted in place of the command: a retry needs no memory, even if the command does.
    if let Err(flow) = engine.admit_slow_path(client, &ONCE_SPEC, wrapped.args()) {
        return flow;
    }
    if is_local && !reserve_memory(engine, client, Request::new(id, spec, args)) {
        return Flow::Retry;
    }
    let submission = Submission {
        spec: &ONCE_SPEC,
        args: wrapped.args(),
        target,
        writes: true,
        durability,
    };
    engine.send_transaction(client, id, submission);
    Flow::Continue
}

/// Checks that a transaction may run with `ONCE`.
///
/// # Errors
/// `ONCE` or one of the queued commands is not allowed, or none of them writes.
pub(super) fn check_transaction_once(
    engine: &mut Engine,
    client: &Client,
    once: Once<'_>,
    transaction: &Transaction,
) -> Result<(), Failure> {
    check_once(engine, client, once)?;
    let mut spans = Vec::new();
    for queued in &transaction.queued_commands {
        if let Some((spec, _, args)) = decode_queued_command(queued, &mut spans)
            && !(spec.is_publish_command() && engine.catalog.supports(Feature::LoggedMessages))
        {
            once.check_command(spec, args)?;
        }
    }
    transaction
        .has_writes
        .then_some(())
        .ok_or(ONCE_NEEDS_WRITE.into())
}

/// Checks what `ONCE` needs whatever the command: access to the receipt, a cluster version and a log.
fn check_once(engine: &mut Engine, client: &Client, once: Once<'_>) -> Result<(), Failure> {
    engine.check_key_access(client, once.key)?;
    engine.check_cluster_version("ONCE", ONCE_SPEC.version)?;
    match engine.eventual.is_eventually_consistent(client.session.db) {
        true => Err(EVENTUAL_UNSUPPORTED.into()),
        false => Ok(()),
    }
}

pub(super) fn sender(client: &Client, is_single_command: bool) -> OnceSender<'_> {
    let login = &client.session.login;
    let user = login.user().filter(|_| !login.is_internal());
    OnceSender {
        user: user.map_or(&[], |user| user.name()),
        protocol: client.session.protocol,
        is_single_command,
    }
}
