//! Locks all slots, so that a keyspace-wide read sees one instant (`fan_out/instant.rs`).
//!
//! A *hold* is an attempt in which every group is a participant, and which always aborts. It writes nothing, so it is
//! revocable, and its reader must check that each lock has lasted until it read that group.

use std::collections::BTreeMap;
use std::rc::Rc;

use futures::future::join_all;

use crate::base::config::Durability;
use crate::base::error::ErrorCode;
use crate::base::slot_set::SlotSet;
use crate::catalog::{Attempt, AttemptId};
use crate::command::cross_group::{EAGER_MARK, PREPARE_ID, Part, StepHead};
use crate::command::fan_out::SIZE_ID;
use crate::command::mutation::{self, NO_SINGLE_SLOT};
use crate::net::resp::Failure;
use crate::node::groups::ForwardedCommandReply;
use crate::shard::Caller;

use super::Transactions;
use super::commit::StepResult;
use super::coordinator::{Verdict, encode_finish};

/// Unlocks when it is dropped.
pub struct Hold {
    transactions: Rc<Transactions>,
    client: Caller,
    attempt: Attempt,
    /// A slot of each group that may have the lock.
    locked_slots: Vec<u16>,
}

impl Transactions {
    /// Locks all slots for about `timeout_ms` at most. Returns `None` if a later try may succeed. Unless it `is_eager`, it
    /// waits for other locks, in one group after the other.
    ///
    /// # Errors
    /// A group has refused the lock, or does not respond.
    pub async fn hold_all_slots(
        self: &Rc<Self>,
        client: Caller,
        timeout_ms: u64,
        is_eager: bool,
    ) -> Result<Option<Hold>, Failure> {
        let groups: BTreeMap<u16, SlotSet> = {
            let map = self.node.map();
            let slots = map.ids().map(|group| (group, map.routed_slots(group)));
            slots.filter(|(_, slots)| !slots.is_empty()).collect()
        };
        let Some(&decider) = groups.keys().next_back() else {
            return Ok(None);
        };
        let mut hold = Hold {
            transactions: self.clone(),
            client,
            attempt: Attempt {
                id: rand::random(),
                epoch: self.epoch.get(),
                timeout_ms,
                is_resp3: false,
                is_only_if_absent: false,
                is_revocable: true,
                participants: groups.keys().copied().collect(),
                decider,
            },
            locked_slots: Vec::new(),
        };
        let parts = Vec::from_iter(groups.values());
        let (batch_len, mark) = match is_eager {
            true => (parts.len(), EAGER_MARK),
            false => (1, &[][..]),
        };
        for batch in parts.chunks(batch_len) {
            let prepares = Vec::from_iter(batch.iter().map(|slots| hold.prepare(slots, mark)));
            for reply in join_all(prepares).await {
                match (StepResult::of(&reply), reply.result) {
                    (StepResult::Replies | StepResult::Number(_), _) => {}
                    (StepResult::Rejected, Err(reason)) => return Err(reason.into()),
                    (
                        StepResult::Unknown {
                            has_timed_out: true,
                        },
                        _,
                    ) => {
                        return Err(ErrorCode::ClusterDown
                            .with("a group does not respond")
                            .into());
                    }
                    _ => return Ok(None),
                }
            }
        }
        Ok(Some(hold))
    }
}

impl Hold {
    pub fn id(&self) -> &AttemptId {
        &self.attempt.id
    }

    fn prepare(
        &mut self,
        slots: &SlotSet,
        mark: &[u8],
    ) -> impl Future<Output = ForwardedCommandReply> + use<> {
        let (mut part, mut step) = (Vec::new(), Vec::new());
        mutation::write_slices(
            &mut part,
            SIZE_ID,
            NO_SINGLE_SLOT,
            0,
            &[slots.to_string().as_bytes()],
        );
        let fingerprint = Part::default().script_fingerprint(&self.transactions.node.catalog());
        let head = StepHead::encode(&self.attempt, fingerprint, mark);
        mutation::write_slices(
            &mut step,
            PREPARE_ID,
            NO_SINGLE_SLOT,
            0,
            &[&head, &[], &part],
        );
        let slot = slots.first().expect("a group with slots");
        self.locked_slots.push(slot);
        self.send(slot, step)
    }

    fn send(
        &self,
        slot: u16,
        step: Vec<u8>,
    ) -> impl Future<Output = ForwardedCommandReply> + use<> {
        let forwarding = &self.transactions.forwarding;
        forwarding.forward_part(slot, step, Some(Durability::High), self.client, false)
    }
}

impl Drop for Hold {
    /// If this fails, the groups' leaders end the locks.
    fn drop(&mut self) {
        for slot in &self.locked_slots {
            drop(self.send(*slot, encode_finish(&self.attempt, Verdict::Abort)));
        }
    }
}
