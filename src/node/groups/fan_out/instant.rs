//! Makes a keyspace-wide read show one instant.
//!
//! Each part of the read reports its shard's log position and locks. If these are as in an earlier round of `__size`, and
//! none is locked, all parts have seen the state between the two rounds. Otherwise the read runs again after all slots
//! were locked (`transactions/hold.rs`). A shard runs a part at one position, so either proof needs only the part's start:
//! a long scan is not disturbed by later writes, and keeps no other group locked.

use std::rc::Rc;

use bytes::Bytes;

use crate::base::clock;
use crate::base::error::ErrorCode;
use crate::base::limits::{FORWARD_BACKOFF_MS_MAX, FORWARD_BACKOFF_MS_MIN, LOCK_TIMEOUT_MS};
use crate::base::retry::{Backoff, Deadline};
use crate::base::slot_set::SlotSet;
use crate::catalog::AttemptId;
use crate::command::fan_out::{KEYS_ID, SIZE_ID, lock_ids_in};
use crate::net::resp::Failure;
use crate::node::groups::transactions::Transactions;
use crate::rt;

use super::{FanOut, Part};

/// Parts whose strings are those of `__size`.
pub(super) struct States(Vec<Part>);

impl States {
    /// Each shard's log position and locks, with the slots of its group.
    fn iter(&self) -> impl Iterator<Item = (&SlotSet, &[u8])> {
        let parts = self.0.iter();
        parts.flat_map(|part| {
            part.shards
                .iter()
                .map(|(_, state)| (&part.covered, &state[..]))
        })
    }

    fn has_locks(&self) -> bool {
        self.iter().any(|(_, state)| !lock_ids_in(state).is_empty())
    }

    fn are_locked_by(&self, id: &AttemptId) -> bool {
        self.iter()
            .all(|(_, state)| lock_ids_in(state).contains(id))
    }
}

impl FanOut {
    /// Returns the result of `read`, which also returns the states in which it has found the shards, or later ones.
    ///
    /// # Errors
    /// Those of `read`, or an outage has kept the slots from being locked for `no-quorum-timeout`.
    pub(super) async fn at_one_instant<T>(
        &mut self,
        transactions: &Rc<Transactions>,
        read: impl AsyncFn(&mut FanOut) -> Result<(T, States), Failure>,
    ) -> Result<T, Failure> {
        let (_, before) = self.size().await?;
        if !before.has_locks() {
            let (result, states) = read(self).await?;
            if before.iter().eq(states.iter()) {
                return Ok(result);
            }
        }
        let timeout_ms = self.forwarding.node.rpc().sequencer.no_quorum_timeout().0;
        let mut backoff = Backoff::new(
            Deadline::in_ms(timeout_ms),
            FORWARD_BACKOFF_MS_MIN,
            FORWARD_BACKOFF_MS_MAX,
        );
        let (mut hold_ms, mut is_eager) = (LOCK_TIMEOUT_MS, !before.has_locks());
        loop {
            let lapse = Deadline::in_ms(hold_ms);
            let hold = transactions.hold_all_slots(self.client, hold_ms, is_eager);
            if let Some(hold) = hold.await? {
                // Two long reads that each keep a lock of a lapsed hold would starve each other.
                if !lapse.has_passed() || self.size().await?.1.are_locked_by(hold.id()) {
                    let (result, states) = read(self).await?;
                    if states.are_locked_by(hold.id()) {
                        return Ok(result);
                    }
                }
                // All groups have responded, so this is no outage.
                if lapse.has_passed() {
                    hold_ms *= 2;
                    backoff.postpone(Deadline::in_ms(timeout_ms));
                }
            }
            is_eager = false;
            backoff.postpone(self.earliest_deadline());
            let Some(delay) = backoff.next_delay(clock::monotonic_ms()) else {
                let message = "the slots are contended or moving, or a group is slow";
                return Err(ErrorCode::TryAgain.with(message).into());
            };
            rt::sleep(delay).await;
        }
    }

    /// Counts the keys of the database.
    pub(super) async fn size(&mut self) -> Result<(u64, States), Failure> {
        let parts = self.cover(&SlotSet::all(), SIZE_ID, &[]).await?;
        let shards = parts.iter().flat_map(|part| &part.shards);
        Ok((shards.map(|(count, _)| count).sum(), States(parts)))
    }

    /// Returns the parts of a whole scan with these options, as `__scan` would.
    pub(super) async fn keys(&mut self, options: &[&[u8]]) -> Result<(Vec<Part>, States), Failure> {
        let mut parts = self.cover(&SlotSet::all(), KEYS_ID, options).await?;
        let take_state = |(number, string): &mut (u64, Bytes)| {
            let length = std::mem::take(number) as usize;
            (0, string.split_to(length.min(string.len())))
        };
        let take_states = |part: &mut Part| Part {
            covered: part.covered.clone(),
            shards: part.shards.iter_mut().map(take_state).collect(),
        };
        let states = States(parts.iter_mut().map(take_states).collect());
        Ok((parts, states))
    }
}
