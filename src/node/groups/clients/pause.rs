//! `CLIENT PAUSE` for the whole cluster. Its state is in the shared catalog (`catalog/clients.rs`), so it outlasts
//! elections and restarts.
//!
//! 1. `hold`: a node that applies it admits no further write. The nodes that answer finish their writes in flight.
//! 2. `freeze`: from its position in each group's log, the shards refuse every write (`shard/write_ban.rs`). That stops
//!    the writes of a node that has missed the first step, however late they arrive.
//! 3. The reply waits until every group has the freeze, and no lock of a transaction that could still commit.
//!
//! So the guarantee depends on no node but the groups' leaders. The first step only spares clients an error, and so
//! does the order of `thaw` and `release` at the end.

use std::rc::Rc;

use crate::base::error::{ErrorCode, Unavailable};
use crate::catalog::PauseStep;
use crate::command::clients::{PAUSE_STEP_ID, pause_arguments};
use crate::net::resp::Failure;
use crate::node::groups::leader_calls::Request;
use crate::node::groups::move_error::{MoveError, MoveResult};
use crate::rt;

use super::{ClusterClients, NodeQuery};

fn not_paused(reason: &str) -> Failure {
    let text = format!("the cluster is not paused: {reason}");
    ErrorCode::ClusterDown.with(text).into()
}

fn uncertain(what: &str, reason: &str) -> Unavailable {
    ErrorCode::Uncertain.with(format!(
        "the pause may not have {what} everywhere: {reason}"
    ))
}

fn unconfirmed(group: u16) -> String {
    format!("group {group} has not confirmed it")
}

impl ClusterClients {
    /// # Errors
    /// A group has no leader that this node can reach, or the cluster version is too low.
    pub async fn pause(self: &Rc<Self>, timeout_ms: u64, pauses_all: bool) -> Result<(), Failure> {
        match self.log_step(PauseStep::Hold { pauses_all }).await {
            Ok(()) => {}
            Err(error @ MoveError::Invalid(_)) => return Err(error.into()),
            Err(error) => return Err(not_paused(&error.reason())),
        }
        if let Err(group) = self.settler.settle_shared_catalog().await {
            // The hold also ends by itself.
            self.release().await.ok();
            return Err(not_paused(&unconfirmed(group)));
        }
        let holding = self.catch_up_everywhere().await;
        self.ask(holding, &NodeQuery::Drain).await;
        let freeze = PauseStep::Freeze {
            timeout_ms,
            pauses_all,
        };
        let frozen = self.log_step(freeze).await;
        frozen.map_err(|error| uncertain("begun", &error.reason()))?;
        let settled = self.settler.settle_shared_catalog().await;
        Ok(settled.map_err(|group| uncertain("begun", &unconfirmed(group)))?)
    }

    /// # Errors
    /// The first group has no leader that this node can reach.
    pub async fn unpause(self: &Rc<Self>) -> Result<(), Failure> {
        let failed = |error: MoveError| match error {
            MoveError::Invalid(_) => Failure::from(error),
            _ => uncertain("ended", &error.reason()).into(),
        };
        self.log_step(PauseStep::Thaw).await.map_err(failed)?;
        // A group that is down must not keep the others paused. It thaws when it is back.
        self.settler.settle_shared_catalog().await.ok();
        self.release().await.map_err(failed)
    }

    async fn release(&self) -> MoveResult<()> {
        self.log_step(PauseStep::Release).await?;
        // The other groups would otherwise wait for the next gossip.
        let settler = self.settler.clone();
        rt::spawn(async move {
            settler.settle_shared_catalog().await.ok();
        });
        Ok(())
    }

    async fn log_step(&self, step: PauseStep) -> MoveResult<()> {
        let request = Request::new(PAUSE_STEP_ID, pause_arguments(step));
        self.leader_calls.call_group(0, &request).await.map(drop)
    }
}
