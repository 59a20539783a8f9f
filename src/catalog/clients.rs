//! What the catalog says about the clients of all nodes. From cluster version 5 on, the table `Partition` has these
//! rows, which all groups share:
//!
//! | row | value (decimal) |
//! |---|---|
//! | `pause-hold` | Until when nodes hold writes while a `CLIENT PAUSE` begins or ends, in Unix ms. |
//! | `pause-freeze` | Until when a write is refused if it reaches the log. Nodes hold writes until then, too. |
//! | `pause-all` | 1 if nodes hold all commands. |
//! | `notify` | The union of the nodes' own values of `notify-keyspace-events`, as bits. |

use crate::base::config::KeyspaceEvents;
use crate::base::limits::{PAUSE_CLOCK_MARGIN_MS, PAUSE_TRANSITION_MS};

use super::handover::change_from_rows;
use super::owned_slots::number_row;
use super::{Catalog, CatalogChange, Feature};

const HOLD_ROW: &[u8] = b"pause-hold";
const FREEZE_ROW: &[u8] = b"pause-freeze";
const ALL_ROW: &[u8] = b"pause-all";
pub(super) const INHERITED_EVENTS_ROW: &[u8] = b"notify";

pub(super) const ROWS: [&[u8]; 4] = [HOLD_ROW, FREEZE_ROW, ALL_ROW, INHERITED_EVENTS_ROW];

/// The cluster's `CLIENT PAUSE`. Times are in Unix ms.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClusterPause {
    held_until_ms: u64,
    frozen_until_ms: u64,
    pub pauses_all: bool,
}

/// `CLIENT PAUSE` is the first two steps, and `CLIENT UNPAUSE` the last two. Nodes hold writes from before the freeze
/// until after it, so that their clients wait instead of being refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PauseStep {
    Hold { pauses_all: bool },
    Freeze { timeout_ms: u64, pauses_all: bool },
    Thaw,
    Release,
}

impl ClusterPause {
    pub(super) fn read(catalog: &Catalog) -> ClusterPause {
        ClusterPause {
            held_until_ms: catalog.partition_row_value(HOLD_ROW),
            frozen_until_ms: catalog.partition_row_value(FREEZE_ROW),
            pauses_all: catalog.partition_row_value(ALL_ROW) == 1,
        }
    }

    /// Until when nodes hold their clients' commands.
    pub fn end_ms(self) -> u64 {
        let frozen_ms = match self.frozen_until_ms {
            0 => 0,
            until_ms => until_ms.saturating_add(PAUSE_CLOCK_MARGIN_MS),
        };
        frozen_ms.max(self.held_until_ms)
    }

    /// Whether an entry with this timestamp may change no data.
    #[inline]
    pub fn is_frozen_at(self, now_ms: u64) -> bool {
        now_ms < self.frozen_until_ms
    }

    /// As in Redis, a second pause neither shortens nor weakens the first.
    fn after(self, step: PauseStep, now_ms: u64) -> ClusterPause {
        let is_active = now_ms < self.end_ms();
        let mut next = match is_active {
            true => self,
            false => ClusterPause::default(),
        };
        match step {
            PauseStep::Hold { pauses_all } => {
                next.held_until_ms = now_ms + PAUSE_TRANSITION_MS;
                next.pauses_all |= pauses_all;
            }
            PauseStep::Freeze {
                timeout_ms,
                pauses_all,
            } => {
                next.frozen_until_ms = now_ms.saturating_add(timeout_ms).max(next.frozen_until_ms);
                next.held_until_ms = 0;
                next.pauses_all |= pauses_all;
            }
            PauseStep::Thaw if is_active => {
                (next.frozen_until_ms, next.held_until_ms) = (0, now_ms + PAUSE_TRANSITION_MS);
            }
            PauseStep::Thaw => {}
            PauseStep::Release => {
                next.held_until_ms = 0;
                next.pauses_all &= next.frozen_until_ms > 0;
            }
        }
        next
    }
}

impl Catalog {
    #[inline]
    pub fn pause(&self) -> ClusterPause {
        self.pause
    }

    /// The change for a step in an entry with the timestamp `now_ms`; `None` if it has no effect.
    pub fn change_to_step_pause(&self, step: PauseStep, now_ms: u64) -> Option<CatalogChange> {
        let next = self.pause.after(step, now_ms);
        (next != self.pause).then(|| {
            change_from_rows([
                number_row(HOLD_ROW, next.held_until_ms),
                number_row(FREEZE_ROW, next.frozen_until_ms),
                number_row(ALL_ROW, next.pauses_all.into()),
            ])
        })
    }

    /// The `notify-keyspace-events` of a node whose value has been `own`. Below cluster version 5 that setting is the
    /// node's. From then on the cluster inherits the classes of all nodes, until the setting is given a value.
    #[inline]
    pub fn keyspace_events(&self, own: KeyspaceEvents) -> KeyspaceEvents {
        let inherited = self.settings.inherited_events;
        self.settings
            .keyspace_events
            .unwrap_or(inherited.union(own))
    }

    pub fn is_keyspace_events_set(&self) -> bool {
        self.settings.keyspace_events.is_some()
    }

    /// The change by which the cluster inherits a node's classes; `None` if it has them, or takes none.
    pub fn change_to_inherit_events(&self, own: KeyspaceEvents) -> Option<CatalogChange> {
        let all = self.settings.inherited_events.union(own);
        let is_due = self.supports(Feature::ClusterWideClients)
            && !self.is_keyspace_events_set()
            && all != self.settings.inherited_events;
        is_due.then(|| change_from_rows([number_row(INHERITED_EVENTS_ROW, all.bits().into())]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{KEYSPACE_EVENTS_SETTING, version};

    const NOW_MS: u64 = 1_000_000;

    fn freeze(timeout_ms: u64, pauses_all: bool) -> PauseStep {
        PauseStep::Freeze {
            timeout_ms,
            pauses_all,
        }
    }

    #[test]
    fn writes_are_held_from_before_the_freeze_until_after_it() {
        let held = ClusterPause::default().after(PauseStep::Hold { pauses_all: true }, NOW_MS);
        assert!(held.end_ms() > NOW_MS && !held.is_frozen_at(NOW_MS));
        let frozen = held.after(freeze(50, true), NOW_MS);
        assert!(frozen.is_frozen_at(NOW_MS + 49) && !frozen.is_frozen_at(NOW_MS + 50));
        assert_eq!(frozen.end_ms(), NOW_MS + 50 + PAUSE_CLOCK_MARGIN_MS);
        assert_eq!(frozen.after(PauseStep::Release, NOW_MS), frozen);
        let thawed = frozen.after(PauseStep::Thaw, NOW_MS);
        assert_eq!(thawed, held);
        let released = thawed.after(PauseStep::Release, NOW_MS);
        assert_eq!(released, ClusterPause::default());
        assert_eq!(released.after(PauseStep::Thaw, NOW_MS), released);
    }

    #[test]
    fn a_pause_is_merged_only_with_one_that_has_not_ended() {
        let first = ClusterPause::default().after(freeze(u64::MAX, true), NOW_MS);
        assert_eq!(first.after(freeze(1, false), NOW_MS), first);
        let short = ClusterPause::default().after(freeze(1, true), NOW_MS);
        assert!(!short.after(freeze(1, false), 2 * NOW_MS).pauses_all);
    }

    #[test]
    fn the_classes_of_all_nodes_are_inherited_until_the_setting_has_a_value() {
        let classes = |text: &str| text.parse::<KeyspaceEvents>().unwrap();
        let mut catalog = Catalog::default();
        assert_eq!(catalog.change_to_inherit_events(classes("Ex")), None);
        let rise = CatalogChange::default().with_version(version::FIFTH);
        catalog.apply_change(rise).unwrap();
        for own in ["Ex", "K$"] {
            let change = catalog.change_to_inherit_events(classes(own)).unwrap();
            catalog.apply_change(change).unwrap();
        }
        assert_eq!(catalog.keyspace_events(classes("")), classes("KE$x"));
        assert_eq!(catalog.change_to_inherit_events(classes("Ex")), None);
        let off = CatalogChange::from_settings(&[(KEYSPACE_EVENTS_SETTING.into(), "".into())]);
        catalog.apply_change(off).unwrap();
        assert_eq!(catalog.keyspace_events(classes("KEA")), classes(""));
        assert_eq!(catalog.change_to_inherit_events(classes("KEA")), None);
    }
}
