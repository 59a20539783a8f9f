//! Slows down the writes while a node is *overrun*: they leave tombstones faster than it can collect them
//! (`collection.rs`). Any write can leave one, if only by an expiry.
//!
//! Each client may write one *step* of keys per second, and that rate halves with each step that the node admits. So
//! the admitted keys grow only with the logarithm of the overrun's duration, however many clients there are, and
//! clients that write little wait least.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::base::clock;
use crate::base::limits::{EVENTUAL_PACING_CREDIT_MS, EVENTUAL_PACING_MEMORY_DIVISOR};
use crate::client::Client;
use crate::command::Spec;
use crate::net::resp::Args;

use super::databases::EventualState;
use super::tombstones::TOMBSTONE_BYTES;

/// What a node has admitted since the overrun began.
#[derive(Default)]
pub struct Pacer {
    /// The last monotonic time without an overrun, in µs.
    start_us: AtomicU64,
    admitted_keys: AtomicU64,
}

/// A client's next write.
#[derive(Clone, Copy)]
struct Write {
    keys: u64,
    /// The size of a step, in keys.
    step: u64,
    /// On the monotonic clock.
    now_us: u64,
}

const CREDIT_US: u64 = EVENTUAL_PACING_CREDIT_MS * 1000;

impl Pacer {
    pub fn reset(&self) {
        self.start_us.store(clock::monotonic_ms() * 1000, Relaxed);
        self.admitted_keys.store(0, Relaxed);
    }

    /// When a write may run, at the rate that it leaves behind.
    fn due_us(&self, paced_until_us: &mut Option<u64>, write: Write) -> u64 {
        let used_us = paced_until_us.get_or_insert(write.now_us.saturating_sub(CREDIT_US));
        let used_us = (*used_us).max(self.start_us.load(Relaxed).saturating_sub(CREDIT_US));
        let steps = |keys: u64| keys as f64 / write.step as f64;
        // Its own keys count too, or one large write would make all others wait much longer than it has.
        let halvings = steps(self.admitted_keys.load(Relaxed) + write.keys);
        let seconds = steps(write.keys) * halvings.exp2();
        used_us.saturating_add((seconds * 1e6) as u64)
    }

    fn record(&self, paced_until_us: &mut Option<u64>, write: Write) {
        let due_us = self.due_us(paced_until_us, write);
        *paced_until_us = Some(due_us.clamp(write.now_us.saturating_sub(CREDIT_US), write.now_us));
        self.admitted_keys.fetch_add(write.keys, Relaxed);
    }
}

impl EventualState {
    #[inline]
    pub(super) fn delays_writes(&self) -> bool {
        self.is_overrun || self.status.is_peer_overrun
    }

    /// Whether a client's write must wait. If it then runs, call [`EventualState::record_write`].
    #[inline]
    pub fn must_delay(&self, client: &mut Client, keys: impl FnOnce() -> u64) -> bool {
        self.delays_writes()
            && self.paced_write(client, keys()).is_some_and(|write| {
                write.now_us < self.shared.pacer.due_us(&mut client.paced_until_us, write)
            })
    }

    /// Charges a write to its client and to the node.
    #[inline]
    pub fn record_write(&self, client: &mut Client, keys: impl FnOnce() -> u64) {
        if self.delays_writes()
            && let Some(write) = self.paced_write(client, keys())
        {
            self.shared.pacer.record(&mut client.paced_until_us, write);
        }
    }

    /// `None` for a command that is not paced. A transaction waits as a whole, so that it is not cut in two.
    #[cold]
    fn paced_write(&self, client: &Client, keys: u64) -> Option<Write> {
        let step_bytes = self.smallest_memory_bytes / EVENTUAL_PACING_MEMORY_DIVISOR;
        (keys > 0 && !client.session.is_exec_in_progress()).then(|| Write {
            keys,
            step: (step_bytes / TOMBSTONE_BYTES as u64).max(1),
            now_us: clock::monotonic_ms() * 1000,
        })
    }
}

/// How many keys a command may write.
pub fn written_keys(spec: &Spec, args: Args<'_>) -> u64 {
    let mut keys = 0;
    if spec.writes() && spec.has_keys() {
        spec.for_each_key(args, |_| keys += 1);
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: u64 = 1000;

    /// Clients that always have a write of the given number of keys try it every 10 ms. Returns how often each has run.
    fn run(sizes: &[u64], seconds: u64, reconnects: bool) -> Vec<u64> {
        let pacer = Pacer::default();
        let mut clients = vec![(None, 0); sizes.len()];
        for tick in 100..100 * (1 + seconds) {
            for ((pace, count), &keys) in clients.iter_mut().zip(sizes) {
                let write = Write {
                    keys,
                    step: STEP,
                    now_us: tick * 10_000,
                };
                while pacer.due_us(pace, write) <= write.now_us {
                    pacer.record(pace, write);
                    *count += 1;
                    if reconnects {
                        *pace = None;
                    }
                }
            }
        }
        clients.into_iter().map(|(_, count)| count).collect()
    }

    #[test]
    fn more_clients_and_more_time_add_few_keys() {
        for (clients, keys, seconds) in [(1, 1, 60), (400, 100, 60), (5000, 1, 10), (50, 900, 300)]
        {
            for reconnects in [false, true] {
                let writes: u64 = run(&vec![keys; clients], seconds, reconnects).iter().sum();
                let steps = writes * keys / STEP;
                assert!((3..20).contains(&steps), "{clients} x {keys}: {steps}");
            }
        }
    }

    #[test]
    fn small_writes_go_on_beside_a_flood() {
        let counts = run(&[&[100; 400][..], &[1]].concat(), 4, false);
        assert!(counts[400] > 100, "{}", counts[400]);
    }

    #[test]
    fn a_large_write_does_not_stop_the_others() {
        assert_eq!(run(&[14 * STEP], 30, false), [0]);
    }
}
