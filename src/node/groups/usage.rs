//! Statistics that the cores report for partitioning: shard sizes, and client commands that would be affected by
//! splitting the Raft group.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::clock;
use crate::base::limits::{
    SPLIT_INCOMPATIBLE_COMMAND_NAMES_MAX, SPLIT_INCOMPATIBLE_COMMAND_WINDOW_MS,
};
use crate::base::metrics::Fields;
use crate::base::slot_set::SlotSet;
use crate::base::sync::Mutex;

/// The ways in which a split affects a command.
#[derive(Clone, Copy)]
pub enum SplitImpact {
    /// A partitioned cluster rejects the command.
    CrossSlot,
    /// The command sees only the data of the queried node's group, or is not forwarded to other groups.
    PerGroup,
    /// The command reads the slot map, as cluster clients do. They refresh their copy only after a `-MOVED` reply.
    SlotMap,
}

/// The name under which a command such as `SCAN` is counted inside a transaction.
pub const KEYSPACE_WIDE_IN_TRANSACTION: &str = "all-keys-in-multi";

/// Each [`SplitImpact`], with the name that its `INFO` fields use.
const IMPACT_NAMES: [(SplitImpact, &str); 3] = [
    (SplitImpact::CrossSlot, "crossslot"),
    (SplitImpact::PerGroup, "pergroup"),
    (SplitImpact::SlotMap, "slotmap"),
];

/// A node's statistics, shared by all cores. Each core updates them about ten times a second.
#[derive(Clone, Default)]
pub struct PartitioningStats(Arc<Mutex<NodeTotals>>);

#[derive(Default)]
struct NodeTotals {
    cores: Vec<CoreReport>,
    /// For each shard: the slots that it keeps, or `None` while it has keys outside them.
    slots_if_no_unowned_keys: BTreeMap<usize, Option<SlotSet>>,
    counters: [ImpactCounter; IMPACT_NAMES.len()],
}

/// The values that a core last reported.
#[derive(Clone, Default)]
struct CoreReport {
    keys: u64,
    bytes: u64,
    volatile_bytes: u64,
    range_prefix_bits_min: u8,
    /// Features of kind [`SplitImpact::PerGroup`] that stay in use without further commands, such as blocked clients.
    features_in_use: Vec<&'static str>,
    /// The core's `follower-mode` is `forward`.
    is_forward_mode: bool,
}

#[derive(Default)]
struct ImpactCounter {
    calls: u64,
    /// Command names with the time of their last use on the monotonic clock, most recent first.
    recent_commands: Vec<(&'static str, u64)>,
}

impl ImpactCounter {
    fn record_command_name(&mut self, name: &'static str) {
        self.recent_commands.retain(|(known, _)| *known != name);
        self.recent_commands
            .insert(0, (name, clock::monotonic_ms()));
        self.recent_commands
            .truncate(SPLIT_INCOMPATIBLE_COMMAND_NAMES_MAX);
    }
}

impl NodeTotals {
    fn core(&mut self, core: usize) -> &mut CoreReport {
        let count = self.cores.len().max(core + 1);
        self.cores.resize(count, CoreReport::default());
        &mut self.cores[core]
    }

    /// The commands with impact `kind`, each with the time in ms since its last use, most recent first.
    fn command_ages_ms(&self, kind: SplitImpact) -> Vec<(&'static str, u64)> {
        let cores = self
            .cores
            .iter()
            .filter(|_| matches!(kind, SplitImpact::PerGroup));
        let ongoing = cores
            .flat_map(|core| &core.features_in_use)
            .map(|name| (*name, 0));
        let (past, now_ms) = (
            self.counters[kind as usize].recent_commands.iter(),
            clock::monotonic_ms(),
        );
        let past = past.map(|(name, at_ms)| (*name, now_ms.saturating_sub(*at_ms)));
        let mut ages: Vec<(&str, u64)> = Vec::new();
        for (name, age_ms) in ongoing.chain(past) {
            if ages.iter().all(|(known, _)| *known != name) {
                ages.push((name, age_ms));
            }
        }
        ages
    }
}

/// For each [`SplitImpact`]: how many such commands one core has run since its last report, and their names.
#[derive(Default)]
pub struct CoreCommandCounts([(u64, Vec<&'static str>); IMPACT_NAMES.len()]);

impl CoreCommandCounts {
    /// Counts one use of command `name`. Its first use since the last report is recorded in `usage` at once.
    #[inline]
    pub fn record(&mut self, kind: SplitImpact, name: &'static str, usage: &PartitioningStats) {
        let (count, names) = &mut self.0[kind as usize];
        *count += 1;
        if !names.iter().any(|known| std::ptr::eq(*known, name)) {
            names.push(name);
            usage.record_command_name(kind, name);
        }
    }

    pub fn report(&mut self, usage: &PartitioningStats) {
        for (index, uses) in self.0.iter_mut().enumerate() {
            if uses.0 > 0 {
                usage.0.lock().counters[index].calls += std::mem::take(uses).0;
            }
        }
    }
}

impl PartitioningStats {
    pub fn set_shard_size(&self, core: usize, keys: u64, bytes: u64, range_prefix_bits_min: u8) {
        let mut totals = self.0.lock();
        let state = totals.core(core);
        (state.keys, state.bytes) = (keys, bytes);
        state.range_prefix_bits_min = range_prefix_bits_min;
    }

    pub fn set_volatile_bytes(&self, core: usize, bytes: u64) {
        self.0.lock().core(core).volatile_bytes = bytes;
    }

    /// The bytes of the keys with an expiry, estimated from their share of each database's keys.
    pub fn volatile_bytes(&self) -> u64 {
        self.0
            .lock()
            .cores
            .iter()
            .map(|core| core.volatile_bytes)
            .sum()
    }

    /// The largest [`Keyspace::range_prefix_bits_min`](crate::data::keyspace::Keyspace::range_prefix_bits_min) of any
    /// shard.
    pub fn range_prefix_bits_min(&self) -> u8 {
        let totals = self.0.lock();
        let minimums = totals.cores.iter().map(|core| core.range_prefix_bits_min);
        minimums.max().unwrap_or(0)
    }

    /// The total number of keys and of bytes in all shards.
    pub fn size(&self) -> (u64, u64) {
        let totals = self.0.lock();
        let cores = totals.cores.iter();
        cores.fold((0, 0), |sum, core| (sum.0 + core.keys, sum.1 + core.bytes))
    }

    /// Records the features that are in use on a core, and whether its `follower-mode` is `forward`. A feature that is
    /// no longer in use is recorded as last used now.
    pub fn set_features_in_use(
        &self,
        core: usize,
        ongoing: Vec<&'static str>,
        is_forward_mode: bool,
    ) {
        let mut totals = self.0.lock();
        let state = totals.core(core);
        let mut ended = std::mem::replace(&mut state.features_in_use, ongoing);
        ended.retain(|name| !state.features_in_use.contains(name));
        state.is_forward_mode = is_forward_mode;
        for name in ended {
            totals.counters[SplitImpact::PerGroup as usize].record_command_name(name);
        }
    }

    /// Whether this node has `follower-mode redirect`.
    pub fn redirects(&self) -> bool {
        let totals = self.0.lock();
        !totals.cores.is_empty() && totals.cores.iter().all(|core| !core.is_forward_mode)
    }

    pub fn set_slots_if_no_unowned_keys(&self, shard: usize, slots: Option<SlotSet>) {
        self.0.lock().slots_if_no_unowned_keys.insert(shard, slots);
    }

    /// The slots that this node keeps, if all shards agree on them and none has keys outside them.
    pub fn slots_if_no_unowned_keys(&self) -> Option<SlotSet> {
        let totals = self.0.lock();
        let mut shards = totals.slots_if_no_unowned_keys.values();
        let first = shards.next()?;
        first.clone().filter(|_| shards.all(|slots| slots == first))
    }

    #[cold]
    fn record_command_name(&self, kind: SplitImpact, name: &'static str) {
        self.0.lock().counters[kind as usize].record_command_name(name);
    }

    /// Resets the counters for `CONFIG RESETSTAT`. Features that are still in use stay listed.
    pub fn reset(&self) {
        self.0.lock().counters = Default::default();
    }

    /// The recently used commands with impact `kind`, which a split would break. A command that reads the slot map is
    /// listed however long ago it ran, because a cluster client may keep the map for months. But it is listed only if
    /// this node forwards requests instead of replying `-MOVED`.
    pub fn commands_at_risk(&self, kind: SplitImpact) -> Vec<&'static str> {
        let totals = self.0.lock();
        let counts = |age_ms: u64| match kind {
            SplitImpact::SlotMap => totals.cores.iter().any(|core| core.is_forward_mode),
            SplitImpact::CrossSlot | SplitImpact::PerGroup => {
                age_ms < SPLIT_INCOMPATIBLE_COMMAND_WINDOW_MS
            }
        };
        let ages = totals.command_ages_ms(kind).into_iter();
        ages.filter_map(|(name, age_ms)| counts(age_ms).then_some(name))
            .collect()
    }

    /// The fields of `INFO cluster` that count and list the commands that a split would affect.
    pub fn info_fields(&self) -> Fields {
        let (totals, mut fields) = (self.0.lock(), Fields::new());
        for (kind, prefix) in IMPACT_NAMES {
            let ages = totals.command_ages_ms(kind);
            let names: Vec<&str> = ages.iter().map(|(name, _)| *name).collect();
            let idle_s = ages
                .first()
                .map_or(-1, |(_, age_ms)| (age_ms / 1000) as i64);
            let values = [
                ("calls", totals.counters[kind as usize].calls.to_string()),
                ("commands", names.join(",")),
                ("last_seconds_ago", idle_s.to_string()),
            ];
            fields.extend(values.map(|(name, value)| (format!("cluster_{prefix}_{name}"), value)));
        }
        fields
    }
}
