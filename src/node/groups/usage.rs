//! What the cores of a node report for partitioning: the size of their shards, and commands that only a cluster of one
//! group can run.

use std::sync::Arc;

use crate::clock;
use crate::limits::{CROSS_SLOT_NAMES_MAX, CROSS_SLOT_RECENT_MS};
use crate::metrics::Fields;
use crate::sync::Mutex;

/// The sums of a node. Each core adds to them about ten times a second.
#[derive(Clone, Default)]
pub struct Usage(Arc<Mutex<Sums>>);

#[derive(Default)]
struct Sums {
    /// Keys and bytes by core.
    sizes: Vec<(u64, u64)>,
    cross_slot: u64,
    /// Commands with the time of their last use on the steady clock, the latest first.
    names: Vec<(&'static str, u64)>,
}

/// One core's commands over several slots since its last report.
#[derive(Default)]
pub struct CrossSlotUses {
    count: u64,
    names: Vec<&'static str>,
}

impl CrossSlotUses {
    /// Counts a use. The first one of a command in an interval is reported at once.
    #[inline]
    pub fn note(&mut self, name: &'static str, usage: &Usage) {
        self.count += 1;
        if !self.names.iter().any(|known| std::ptr::eq(*known, name)) {
            self.names.push(name);
            usage.note_name(name);
        }
    }

    pub fn report(&mut self, usage: &Usage) {
        if self.count > 0 {
            usage.0.lock().cross_slot += std::mem::take(self).count;
        }
    }
}

impl Usage {
    pub fn set_size(&self, core: usize, keys: u64, bytes: u64) {
        let sizes = &mut self.0.lock().sizes;
        sizes.resize(sizes.len().max(core + 1), (0, 0));
        sizes[core] = (keys, bytes);
    }

    /// Keys and bytes of all shards.
    pub fn size(&self) -> (u64, u64) {
        let sums = self.0.lock();
        let sizes = sums.sizes.iter();
        sizes.fold((0, 0), |sum, size| (sum.0 + size.0, sum.1 + size.1))
    }

    #[cold]
    fn note_name(&self, name: &'static str) {
        let names = &mut self.0.lock().names;
        names.retain(|(known, _)| *known != name);
        names.insert(0, (name, clock::steady_ms()));
        names.truncate(CROSS_SLOT_NAMES_MAX);
    }

    /// `CONFIG RESETSTAT`
    pub fn reset(&self) {
        let mut sums = self.0.lock();
        (sums.cross_slot, sums.names) = (0, Vec::new());
    }

    /// The commands that were used over several slots lately.
    pub fn recent_names(&self) -> Vec<&'static str> {
        let (sums, now_ms) = (self.0.lock(), clock::steady_ms());
        let names = sums.names.iter();
        let recent =
            names.filter(|(_, at_ms)| now_ms.saturating_sub(*at_ms) < CROSS_SLOT_RECENT_MS);
        recent.map(|(name, _)| *name).collect()
    }

    /// Its fields of `INFO cluster`.
    pub fn fields(&self) -> Fields {
        let sums = self.0.lock();
        let names: Vec<&str> = sums.names.iter().map(|(name, _)| *name).collect();
        let idle_s =
            |(_, at_ms): &(&str, u64)| (clock::steady_ms().saturating_sub(*at_ms) / 1000) as i64;
        [
            ("calls", sums.cross_slot.to_string()),
            ("commands", names.join(",")),
            (
                "last_seconds_ago",
                sums.names.first().map_or(-1, idle_s).to_string(),
            ),
        ]
        .map(|(name, value)| (format!("cluster_crossslot_{name}"), value))
        .into()
    }
}
