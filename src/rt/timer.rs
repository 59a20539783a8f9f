//! Per-core timers for the io_uring and epoll backends. The core's event loop fires them, and blocks until the next
//! deadline.
//!
//! glommio's timers would work too, but each wake of its reactor costs ten system calls, which the event loop avoids by
//! waiting on its own io_uring or epoll instance ([`Ring`]).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use glommio::timer::Timer;

use super::ring::Ring;
use crate::base::hint::unlikely;
use crate::base::limits::CORE_STALL_MS;

/// Pending timers, keyed by deadline and a sequence number that breaks ties.
#[derive(Default)]
struct Timers {
    pending: BTreeMap<(Instant, u64), Waker>,
    last_sequence: u64,
}

/// The total time that the core was stalled: whenever a timer is overdue by more than [`CORE_STALL_MS`], the excess
/// counts as stall time.
#[derive(Clone, Copy)]
struct StallTime {
    /// The total when timers were last fired.
    total_at_last_fire: Duration,
    /// The highest total that [`stall_time`] has returned. It keeps the total from decreasing when an overdue timer is
    /// dropped before it fires.
    highest_reported_total: Duration,
}

impl StallTime {
    const ZERO: StallTime = StallTime {
        total_at_last_fire: Duration::ZERO,
        highest_reported_total: Duration::ZERO,
    };
}

thread_local! {
    static TIMERS: RefCell<Timers> = RefCell::default();
    static STALL_TIME: Cell<StallTime> = const { Cell::new(StallTime::ZERO) };
}

/// Resolves once its duration has elapsed since its creation.
pub enum Sleep {
    Core(CoreTimer),
    /// For a glommio executor without a [`Ring`], which has no event loop to fire a `CoreTimer`.
    Glommio(Timer),
}

/// A timer that this thread fires itself. Polling it before its deadline registers it in the thread's timer map.
pub struct CoreTimer {
    deadline: Instant,
    sequence: Option<u64>,
}

impl Sleep {
    pub fn new(duration: Duration) -> Sleep {
        if Ring::has_current() || super::local::is_current() {
            let deadline = Instant::now() + duration;
            Sleep::Core(CoreTimer {
                deadline,
                sequence: None,
            })
        } else {
            Sleep::Glommio(Timer::new(duration))
        }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        match &mut *self {
            Sleep::Core(own) => own.poll_due(context),
            Sleep::Glommio(timer) => Pin::new(timer).poll(context).map(drop),
        }
    }
}

impl CoreTimer {
    fn poll_due(&mut self, context: &Context<'_>) -> Poll<()> {
        if Instant::now() >= self.deadline {
            return Poll::Ready(());
        }
        let replaced = TIMERS.with_borrow_mut(|timers| {
            let sequence = *self.sequence.get_or_insert_with(|| {
                timers.last_sequence += 1;
                timers.last_sequence
            });
            let waker = context.waker().clone();
            timers.pending.insert((self.deadline, sequence), waker)
        });
        drop(replaced);
        Poll::Pending
    }
}

impl Drop for CoreTimer {
    fn drop(&mut self) {
        if let Some(sequence) = self.sequence {
            let key = (self.deadline, sequence);
            // On thread exit, `TIMERS` may already be destroyed.
            let removed = TIMERS.try_with(|timers| timers.borrow_mut().pending.remove(&key));
            drop(removed);
        }
    }
}

/// Wakes the tasks whose timers are due.
pub(super) fn fire_due_timers() {
    if TIMERS.with_borrow(|timers| timers.pending.is_empty()) {
        return;
    }
    let now = Instant::now();
    let highest_reported_total = stall_time(now);
    let total_at_last_fire = highest_reported_total;
    STALL_TIME.set(StallTime {
        total_at_last_fire,
        highest_reported_total,
    });
    let take_due = |timers: &mut Timers| {
        let first = timers.pending.first_entry()?;
        (first.key().0 <= now).then(|| first.remove())
    };
    while let Some(waker) = TIMERS.with_borrow_mut(take_due) {
        waker.wake();
    }
}

/// The total time that this core was stalled until `now`: see [`CoreInstant`](super::CoreInstant). It is monotonic, and
/// grows no faster than real time.
#[inline]
pub(super) fn stall_time(now: Instant) -> Duration {
    match next_deadline() {
        Some(due) if unlikely(due < now) => add_stall_time(now - due),
        _ => STALL_TIME.get().highest_reported_total,
    }
}

/// The total stall time, given that a timer is `late`.
fn add_stall_time(late: Duration) -> Duration {
    let late = late.saturating_sub(Duration::from_millis(CORE_STALL_MS));
    let StallTime {
        total_at_last_fire,
        highest_reported_total,
    } = STALL_TIME.get();
    let highest_reported_total = highest_reported_total.max(total_at_last_fire + late);
    STALL_TIME.set(StallTime {
        total_at_last_fire,
        highest_reported_total,
    });
    highest_reported_total
}

/// When the next timer is due.
#[inline]
pub(super) fn next_deadline() -> Option<Instant> {
    TIMERS.with_borrow(|timers| Some(timers.pending.first_key_value()?.0.0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt::net::on_each_backend;
    use crate::rt::{sleep, spawn};
    use std::cell::Cell;
    use std::rc::Rc;

    #[test]
    fn timers_fire_in_deadline_order_unless_dropped() {
        on_each_backend(async || {
            let order = Rc::new(RefCell::new(Vec::new()));
            for ms in [30, 10, 20] {
                let order = order.clone();
                spawn(async move {
                    sleep(Duration::from_millis(ms)).await;
                    order.borrow_mut().push(ms);
                });
            }
            let late = Rc::new(Cell::new(false));
            let (cancelled, set) = (Sleep::new(Duration::from_millis(5)), late.clone());
            let mut cancelled = Box::pin(async move {
                cancelled.await;
                set.set(true);
            });
            assert!(futures::poll!(&mut cancelled).is_pending());
            drop(cancelled);
            let started = Instant::now();
            sleep(Duration::from_millis(40)).await;
            assert!(started.elapsed() >= Duration::from_millis(40));
            // On a busy machine all timers are due at once, and this task may run before the others.
            while order.borrow().len() < 3 {
                sleep(Duration::from_millis(1)).await;
            }
            assert_eq!(*order.borrow(), [10, 20, 30]);
            assert!(!late.get());
            assert!(TIMERS.with_borrow(|timers| timers.pending.is_empty()));
        });
    }
}
