//! Makes a keyspace-wide read show one instant.
//!
//! The read runs between two rounds of `__size`. If no group's log has advanced and none has a lock, all its parts have
//! seen the same state. Otherwise it runs again while all slots are locked (`transactions/hold.rs`).

use std::rc::Rc;

use crate::base::clock;
use crate::base::error::ErrorCode;
use crate::base::limits::{FORWARD_BACKOFF_MS_MAX, FORWARD_BACKOFF_MS_MIN, LOCK_TIMEOUT_MS};
use crate::base::retry::{Backoff, Deadline};
use crate::base::slot_set::SlotSet;
use crate::command::fan_out::{SIZE_ID, lock_ids_in};
use crate::net::resp::Failure;
use crate::node::groups::transactions::Transactions;
use crate::rt;

use super::{FanOut, Part};

/// The replies to one round of `__size`.
struct Sizes(Vec<Part>);

impl Sizes {
    fn key_count(&self) -> u64 {
        let shards = self.0.iter().flat_map(|part| &part.shards);
        shards.map(|(count, _)| count).sum()
    }

    /// Each shard's log position and locks, with the slots of its group.
    fn states(&self) -> impl Iterator<Item = (&SlotSet, &[u8])> {
        let parts = self.0.iter();
        parts.flat_map(|part| {
            part.shards
                .iter()
                .map(|(_, state)| (&part.covered, &state[..]))
        })
    }

    fn has_locks(&self) -> bool {
        self.states()
            .any(|(_, state)| !lock_ids_in(state).is_empty())
    }
}

impl FanOut {
    /// Returns the result of `read`, and the number of keys in the database at the same instant.
    ///
    /// # Errors
    /// Those of `read`, or the slots could not be locked within `no-quorum-timeout`.
    pub(super) async fn at_one_instant<T>(
        &mut self,
        transactions: &Rc<Transactions>,
        read: impl AsyncFn(&mut FanOut) -> Result<T, Failure>,
    ) -> Result<(T, u64), Failure> {
        let (before, started_ms) = (self.sizes().await?, clock::monotonic_ms());
        if !before.has_locks() {
            let (result, after) = (read(self).await?, self.sizes().await?);
            if before.states().eq(after.states()) {
                return Ok((result, after.key_count()));
            }
        }
        let mut read_ms = clock::monotonic_ms() - started_ms;
        let timeout_ms = self.forwarding.node.rpc().sequencer.no_quorum_timeout().0;
        let new_backoff = || {
            Backoff::new(
                Deadline::in_ms(timeout_ms),
                FORWARD_BACKOFF_MS_MIN,
                FORWARD_BACKOFF_MS_MAX,
            )
        };
        let (mut backoff, mut is_eager) = (new_backoff(), !before.has_locks());
        loop {
            let hold_ms = LOCK_TIMEOUT_MS + 2 * read_ms;
            let hold = transactions.hold_all_slots(self.client, hold_ms, is_eager);
            if let Some(hold) = hold.await? {
                let locked_ms = clock::monotonic_ms();
                let (result, after) = (read(self).await?, self.sizes().await?);
                let has_lasted = |(_, state)| lock_ids_in(state).contains(hold.id());
                if after.states().all(has_lasted) {
                    return Ok((result, after.key_count()));
                }
                // A read that takes longer than its locks is no outage.
                let taken_ms = clock::monotonic_ms() - locked_ms;
                read_ms = read_ms.max(taken_ms);
                if taken_ms >= hold_ms {
                    backoff = new_backoff();
                }
            }
            is_eager = false;
            let Some(delay) = backoff.next_delay(clock::monotonic_ms()) else {
                let message = "the slots are contended or moving, or a group is slow";
                return Err(ErrorCode::TryAgain.with(message).into());
            };
            rt::sleep(delay).await;
        }
    }

    async fn sizes(&mut self) -> Result<Sizes, Failure> {
        self.cover(&SlotSet::all(), SIZE_ID, &[]).await.map(Sizes)
    }
}
