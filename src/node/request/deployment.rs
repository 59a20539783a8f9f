//! Refuses a custom command until all members have it, as `admit` does for a new built-in command.
//!
//! This only spares the log: each replica checks again when it applies a command (`command/custom.rs`), which also
//! covers scripts, custom types and the commands for other groups.

use crate::base::clock;
use crate::base::error::Unavailable;
use crate::client::{Client, Flow};
use crate::command::{RESTORE_IDS, Spec, custom, runs_script};
use crate::node::core::engine::Engine;
use crate::node::raft_status::RaftRole;

/// Members publish their registrations within a moment of their start. Meanwhile, a write that may need them waits.
///
/// # Errors
/// The request must wait, or has been refused.
pub(super) fn check_deployment(
    engine: &mut Engine,
    client: &mut Client,
    spec: &Spec,
) -> Result<(), Flow> {
    let may_need = spec.is_custom() || runs_script(spec) || RESTORE_IDS.contains(&spec.id);
    if !may_need || !spec.writes() || client.session.is_exec_in_progress() {
        return Ok(());
    }
    let deployment = &mut engine.admission.deployment;
    if deployment.is_pending(&engine.catalog, engine.status.node_id) {
        let raft = engine.status.raft;
        let must_wait = if raft.is_active_leader() || matches!(raft.role, RaftRole::Follower { .. })
        {
            let now_ms = clock::monotonic_ms();
            let since_ms = *deployment.waiting_since_ms.get_or_insert(now_ms);
            now_ms.saturating_sub(since_ms) < engine.config.no_quorum_timeout_ms()
        } else {
            deployment.waiting_since_ms = None;
            let needs_leader = !engine.eventual.is_eventually_consistent(client.session.db);
            if needs_leader && !engine.is_within_startup_timeout() {
                return Err(engine.refuse_unavailable(client, spec, Unavailable::NoLeader));
            }
            needs_leader
        };
        if must_wait {
            client.is_postponed = true;
            return Err(Flow::Retry);
        }
    }
    let name = spec.name.as_bytes();
    match spec.is_custom() && !engine.catalog.is_command_deployed(name) {
        true => Err(engine.refuse(client, custom::undeployed_command_error(name))),
        false => Ok(()),
    }
}
