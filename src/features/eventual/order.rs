//! Gives a command that spans shards one timestamp, and one place in the order of every shard, without a round trip.
//!
//! The client's core appends the command's *parts* to the queues of their shards, and holds the locks of all of them
//! meanwhile. So two commands have the same order in every queue that they share. A shard runs its queued parts before
//! anything else, and publishes the timestamp of each change before it makes it. So the command's timestamp exceeds
//! all that its parts will find, and other nodes decide alike for each of its keys.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Release};

use crossbeam::utils::CachePadded;

use crate::base::sync::Mutex;

use super::model::Stamp;

/// Set in [`Queue::state`] while the queue has parts. It is greater than any timestamp, so `fetch_max` leaves such a
/// state unchanged.
const HAS_PARTS: u64 = Stamp::INFINITY.0;

/// Identifies a part among those of its core.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(u64);

/// One core's share of a command.
pub struct Part<T> {
    pub ticket: Ticket,
    pub stamp: Stamp,
    pub command: T,
}

struct Queue<T> {
    /// The newest published timestamp, and `HAS_PARTS`.
    state: AtomicU64,
    /// The last ticket, and the parts that have not run.
    parts: Mutex<(Ticket, Vec<Part<T>>)>,
}

/// A node's queues, indexed by core.
pub struct CommandOrder<T>(Box<[CachePadded<Queue<T>>]>);

impl<T> CommandOrder<T> {
    pub fn new(cores: usize) -> CommandOrder<T> {
        let queue = |_| Queue {
            state: AtomicU64::new(0),
            parts: Mutex::default(),
        };
        CommandOrder((0..cores).map(queue).map(CachePadded::new).collect())
    }

    /// Queues a command's parts, at most one per core, and returns their tickets. `choose_stamp` gets the newest
    /// timestamp of those cores.
    pub fn enqueue(
        &self,
        mut parts: Vec<(usize, T)>,
        choose_stamp: impl FnOnce(Stamp) -> Stamp,
    ) -> Vec<(usize, Ticket)> {
        // Locking in one order prevents a deadlock.
        parts.sort_unstable_by_key(|(core, _)| *core);
        let queues = Vec::from_iter(parts.iter().map(|(core, _)| &self.0[*core]));
        let mut locked = Vec::from_iter(queues.iter().map(|queue| queue.parts.lock()));
        let states = queues
            .iter()
            .map(|one| one.state.fetch_or(HAS_PARTS, AcqRel));
        let newest = Vec::from_iter(states.map(|state| Stamp(state & !HAS_PARTS)));
        let stamp = choose_stamp(newest.iter().copied().max().unwrap_or_default());
        let append = |(index, (core, command)): (usize, (usize, T))| {
            let state = stamp.max(newest[index]).0 | HAS_PARTS;
            queues[index].state.store(state, Release);
            let (last_ticket, queued) = &mut *locked[index];
            last_ticket.0 += 1;
            let ticket = *last_ticket;
            queued.push(Part {
                ticket,
                stamp,
                command,
            });
            (core, ticket)
        };
        parts.into_iter().enumerate().map(append).collect()
    }

    /// Announces that `core` is about to read (with a zero `stamp`) or to change its keys. Returns false if it must
    /// run its queued parts first, and then try again.
    #[inline]
    pub fn publish(&self, core: usize, stamp: Stamp) -> bool {
        let state = &self.0[core].state;
        match state.load(Acquire) {
            seen if seen >= stamp.0 => seen < HAS_PARTS,
            _ => state.fetch_max(stamp.0, AcqRel) < HAS_PARTS,
        }
    }

    /// Takes the parts that `core` has to run, in order.
    pub fn take(&self, core: usize) -> Vec<Part<T>> {
        let queue = &self.0[core];
        let mut locked = queue.parts.lock();
        queue.state.fetch_and(!HAS_PARTS, AcqRel);
        std::mem::take(&mut locked.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each thread is a core that makes changes of its own, and starts commands on itself and others.
    #[test]
    fn every_core_sees_rising_timestamps_and_all_its_parts() {
        const CORES: usize = 4;
        const ROUNDS: usize = 20_000;
        let order = CommandOrder::new(CORES);
        let run_parts = |core: usize, stamps: &mut Vec<Stamp>| {
            stamps.extend(order.take(core).iter().map(|part| part.stamp));
        };
        let run_core = |core: usize| {
            let mut stamps = vec![Stamp(0)];
            for round in 0..ROUNDS {
                let other = (core + 1 + round % (CORES - 1)) % CORES;
                order.enqueue(vec![(other, ()), (core, ())], Stamp::next);
                loop {
                    let stamp = stamps[stamps.len() - 1].next();
                    if order.publish(core, stamp) {
                        break stamps.push(stamp);
                    }
                    run_parts(core, &mut stamps);
                }
            }
            stamps
        };
        let seen = std::thread::scope(|scope| {
            let threads = [0, 1, 2, 3].map(|core| scope.spawn(move || run_core(core)));
            threads.map(|thread| thread.join().unwrap())
        });
        for (core, mut stamps) in seen.into_iter().enumerate() {
            run_parts(core, &mut stamps);
            assert_eq!(stamps.len(), 1 + 3 * ROUNDS);
            assert!(stamps.is_sorted_by(|earlier, later| earlier < later));
        }
    }
}
