//! A bound on the memory that the requests of remote clients hold together. A core charges a reply to it as soon as the
//! reply exists, so the bound needs no limit on the number of calls in flight.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

#[derive(Debug)]
pub struct MemoryBudget {
    bytes_max: usize,
    /// This much of each reservation is not counted, so that small ones never fail.
    exempt_bytes: usize,
    counted_bytes: AtomicUsize,
}

impl MemoryBudget {
    pub fn new(bytes_max: usize, exempt_bytes: usize) -> Arc<MemoryBudget> {
        Arc::new(MemoryBudget {
            bytes_max,
            exempt_bytes,
            counted_bytes: AtomicUsize::new(0),
        })
    }

    pub fn empty_reservation(self: &Arc<Self>) -> Reservation {
        Reservation {
            budget: self.clone(),
            bytes: AtomicUsize::new(0),
        }
    }
}

/// Bytes of a [`MemoryBudget`], which are released on drop. Only one thread at a time may change it.
#[derive(Debug)]
pub struct Reservation {
    budget: Arc<MemoryBudget>,
    bytes: AtomicUsize,
}

impl Reservation {
    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Reserves `bytes` more. Returns whether that succeeded. Even a sole reservation passes the budget only once.
    pub fn grow(&self, bytes: usize) -> bool {
        let reserved = self.bytes.load(Relaxed);
        reserved <= self.budget.bytes_max && self.resize(reserved + bytes)
    }

    /// Returns false, and changes nothing, if the budget would be exceeded while another reservation counts against it.
    pub fn resize(&self, bytes: usize) -> bool {
        let budget = &*self.budget;
        let [old, new] =
            [self.bytes.load(Relaxed), bytes].map(|size| size.saturating_sub(budget.exempt_bytes));
        let update = |counted: usize| {
            let others = counted - old;
            (new < old || others == 0 || others + new <= budget.bytes_max).then_some(others + new)
        };
        let fits =
            new == old || (budget.counted_bytes.try_update(Relaxed, Relaxed, update)).is_ok();
        if fits {
            self.bytes.store(bytes, Relaxed);
        }
        fits
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_sole_reservation_may_exceed_the_budget_and_small_ones_always_fit() {
        let budget = MemoryBudget::new(100, 10);
        let [large, small] = [(); 2].map(|()| budget.empty_reservation());
        assert!(small.grow(5) && large.grow(500));
        assert!(small.grow(5) && !small.grow(1));
        assert!(large.resize(60) && small.resize(60) && !large.grow(1));
        drop(small);
        assert!(large.grow(500) && !large.grow(1));
        drop(large);
        assert_eq!(budget.counted_bytes.load(Relaxed), 0);
    }
}
