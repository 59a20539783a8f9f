//! Lets idle shards sleep through scripts that borrow all keyspaces (`gathered.rs`).
//!
//! A delivery (a committed entry, or ordered reads) is *quiet* for a shard if all it asks of that shard is its keyspace.
//! After such a loan, shard 0 *parks* the keyspace here instead of sending it back. The owner takes it whenever it next
//! wakes. Until then, shard 0 may borrow it again from here, and the owner is not woken for further quiet deliveries.
//! They wait in its queue, and it skips their commands later.
//!
//! Invariants
//! - A keyspace is parked, or borrowed from here, only while all of its shard's deliveries since it lent it are quiet.
//!   So the shard has nothing to do between those commands.
//! - An owner never sleeps while its keyspace is parked and something waits for it ([`Shard::claim_keyspace`]).
//! - The router queues a quiet delivery before it checks who is a lender, and an owner stops being one before it checks
//!   its queue. So a shard that must lend again is woken, or sees the delivery.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam::utils::CachePadded;

use crate::base::slot::{AtomicShardSet, ShardSet};
use crate::base::sync::Mutex;
use crate::data::keyspace::Keyspace;

use super::loan::{Loan, LoanId, ShardMessage};
use super::worker::Shard;

/// The state that the router and the shards of a node share for this.
#[derive(Clone)]
pub(super) struct Parking {
    places: Arc<[CachePadded<Place>]>,
    /// The shards that are without their keyspace.
    lenders: Arc<CachePadded<AtomicShardSet>>,
}

#[derive(Default)]
struct Place {
    /// The id of the shard's last delivery that is not quiet.
    last_work_id: AtomicU64,
    state: Mutex<State>,
}

/// `since` is the id of the delivery in which the owner lent its keyspace.
#[derive(Default)]
enum State {
    /// The owner has its keyspace, or must get it by a message.
    #[default]
    Claimed,
    Lent {
        since: u64,
    },
    /// Shard 0 has run the commands up to `through` on it.
    Parked {
        since: u64,
        through: LoanId,
        keyspace: Box<Keyspace>,
    },
}

impl Place {
    fn is_quiet_since(&self, delivery_id: u64) -> bool {
        self.last_work_id.load(Ordering::SeqCst) < delivery_id
    }
}

impl Parking {
    pub fn new(shards: usize) -> Parking {
        Parking {
            places: (0..shards).map(|_| CachePadded::default()).collect(),
            lenders: Arc::default(),
        }
    }

    /// Records that a delivery is not quiet for `shards`. Must be called before any shard gets it.
    #[inline]
    pub(super) fn record_work(&self, delivery_id: u64, shards: ShardSet) {
        for shard in shards.iter() {
            let last_work_id = &self.places[shard].last_work_id;
            last_work_id.store(delivery_id, Ordering::Release);
        }
    }

    pub(super) fn lenders(&self) -> ShardSet {
        self.lenders.get()
    }

    pub(super) fn on_lend(&self, shard: usize, delivery_id: u64, may_park: bool) {
        *self.places[shard].state.lock() = match may_park {
            true => State::Lent { since: delivery_id },
            false => State::Claimed,
        };
        self.lenders.set(shard, true);
    }

    pub(super) fn on_return(&self, shard: usize) {
        self.lenders.set(shard, false);
    }

    /// Parks the keyspace of `shard`, or gives it back if the shard must get it by a message.
    pub(super) fn park(
        &self,
        shard: usize,
        through: LoanId,
        keyspace: Box<Keyspace>,
    ) -> Result<(), Box<Keyspace>> {
        let place = &self.places[shard];
        let mut state = place.state.lock();
        match *state {
            State::Lent { since } if place.is_quiet_since(since) => {
                *state = State::Parked {
                    since,
                    through,
                    keyspace,
                };
                Ok(())
            }
            _ => Err(keyspace),
        }
    }

    /// Borrows the keyspace of `shard` again, unless the shard has taken it or has been given work.
    pub(super) fn borrow(&self, shard: usize) -> Option<Box<Keyspace>> {
        let place = &self.places[shard];
        let mut state = place.state.lock();
        match std::mem::take(&mut *state) {
            State::Parked {
                since, keyspace, ..
            } if place.is_quiet_since(since) => {
                *state = State::Lent { since };
                Some(keyspace)
            }
            other => {
                *state = other;
                None
            }
        }
    }

    /// Takes the keyspace of `shard` if it is parked. Otherwise, if it `is_needed`, it will come by a message.
    fn take(&self, shard: usize, is_needed: bool) -> Option<ShardMessage> {
        let mut state = self.places[shard].state.lock();
        match std::mem::take(&mut *state) {
            State::Parked {
                through, keyspace, ..
            } => Some(ShardMessage::Return {
                through,
                loan: Loan::Keyspace(keyspace),
                update: None,
            }),
            _ if is_needed => None,
            other => {
                *state = other;
                None
            }
        }
    }
}

impl Shard {
    /// The message that returns this shard's keyspace, if that is parked. Call it when the core wakes.
    #[inline]
    pub fn take_parked_keyspace(&self) -> Option<ShardMessage> {
        let parking = self.parking.as_ref().filter(|_| self.is_keyspace_lent())?;
        parking.take(self.id, false)
    }

    /// Like [`Shard::take_parked_keyspace`], but only if something waits for the keyspace, as the caller does with
    /// `is_needed`. If it is still in use, it will then come by a message. Call it before the core sleeps.
    #[inline]
    pub fn claim_keyspace(&self, is_needed: bool) -> Option<ShardMessage> {
        let parking = self.parking.as_ref().filter(|_| self.is_keyspace_lent())?;
        let is_needed = is_needed
            || !self.held_reads.is_empty()
            || !self.fenced_reads.is_empty()
            || !parking.places[self.id].is_quiet_since(self.finished_delivery_id + 1);
        is_needed.then(|| parking.take(self.id, true))?
    }
}
