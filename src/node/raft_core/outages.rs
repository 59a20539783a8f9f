//! Times the steps that requests depend on, so that a step without progress is known whatever its cause.
//!
//! A leader must commit. A follower must get read indexes, which it requests at least once a second. Every data node
//! must apply what it knows to be committed. The verdict (`node/health/`), `/readyz`, client-side caching and pub/sub
//! act on the result.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::base::clock;
use crate::base::limits::{
    ENTRY_OVERDUE_MS, GROUP_UNREACHABLE_REPORT_MS, OUTAGE_REPORT_MS, SUBSCRIBER_CUT_OFF_MS,
};
use crate::catalog::{Catalog, MovePhase};
use crate::command::lua;
use crate::node::cluster::rpc::Rpc;
use crate::node::health::Step;
use crate::raft::{GroupState, LinkFault, Role};

use super::RaftCore;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Wait {
    Step(Step),
    Quorum,
    /// For a leader of another group.
    Group(u16),
}

#[derive(Default)]
pub struct Outages {
    /// For each wait in progress: a number that changes with any progress, and since when it has been the same.
    waits: RefCell<BTreeMap<Wait, (u64, u64)>>,
    has_cut_off_subscribers: Cell<bool>,
}

impl Outages {
    /// Replaces the waits. One that continues with the same number keeps its start.
    fn update(&self, current: Vec<(Wait, u64)>, now_ms: u64) {
        let earlier = self.waits.take();
        let with_start = |(wait, number)| match earlier.get(&wait) {
            Some(known @ (same, _)) if *same == number => (wait, *known),
            _ => (wait, (number, now_ms)),
        };
        self.waits
            .replace(current.into_iter().map(with_start).collect());
    }

    fn number(&self, wait: Wait) -> Option<u64> {
        self.waits.borrow().get(&wait).map(|(number, _)| *number)
    }

    fn duration_ms(&self, wait: Wait) -> u64 {
        let since_ms = self
            .waits
            .borrow()
            .get(&wait)
            .map(|(_, since_ms)| *since_ms);
        since_ms.map_or(0, |since_ms| clock::monotonic_ms() - since_ms)
    }

    /// The other groups whose leader this node has not known for a while.
    pub fn unreachable_groups(&self) -> Vec<u16> {
        let waits = self.waits.borrow();
        let groups = waits.keys().filter_map(|wait| match wait {
            Wait::Group(id) if self.duration_ms(*wait) >= GROUP_UNREACHABLE_REPORT_MS => Some(*id),
            _ => None,
        });
        groups.collect()
    }
}

impl RaftCore {
    /// Called about ten times a second.
    pub fn track_outages(&self, catalog: &Catalog) {
        let mut waits = Vec::new();
        if lua::is_long_script_running() {
            waits.push((Wait::Step(Step::Script), 0));
        }
        let Some(cluster) = self.cluster.as_ref().filter(|_| !self.is_standalone()) else {
            waits.extend(self.waits_for_other_groups(catalog));
            return self.health.outages.update(waits, clock::monotonic_ms());
        };
        let state = self.group.state();
        if !state.has_quorum {
            waits.push((Wait::Quorum, 0));
        } else if !self.group.is_witness() {
            waits.extend(self.waits_for_log(&state, &cluster.rpc));
            waits.extend(self.waits_for_other_groups(catalog));
        }
        self.health.outages.update(waits, clock::monotonic_ms());
        let overdue_ms = self.health.outages.duration_ms(Wait::Step(Step::Apply));
        cluster
            .rpc
            .misses_entries
            .set(overdue_ms >= ENTRY_OVERDUE_MS);

        let isolated_ms = self.health.outages.duration_ms(Wait::Quorum);
        let is_cut_off = isolated_ms >= SUBSCRIBER_CUT_OFF_MS;
        if !self
            .health
            .outages
            .has_cut_off_subscribers
            .replace(is_cut_off)
            && is_cut_off
        {
            let since = Instant::now().checked_sub(Duration::from_millis(isolated_ms));
            cluster
                .rpc
                .relay
                .on_cut_off(since.unwrap_or_else(Instant::now));
        }
    }

    fn waits_for_log(&self, state: &GroupState, rpc: &Rpc) -> Vec<(Wait, u64)> {
        let mut committed = state.committed_index.unwrap_or(0);
        let mut waits = Vec::new();
        if state.role != Role::Leader {
            let last = rpc.last_read_index.get();
            waits.push((Wait::Step(Step::ReadIndex), last.count));
            if last.term == state.term {
                committed = committed.max(last.index);
            }
        } else if state.last_index > state.committed_index {
            waits.push((Wait::Step(Step::Commit), committed));
        }
        // The wait is for one entry at a time, so a follower that advances but falls behind is overdue too.
        let (apply, applied) = (Wait::Step(Step::Apply), state.applied_index.unwrap_or(0));
        let awaited = self
            .health
            .outages
            .number(apply)
            .filter(|index| (applied + 1..=committed).contains(index));
        waits.extend(
            awaited
                .or((committed > applied).then_some(committed))
                .map(|index| (apply, index)),
        );
        waits
    }

    fn waits_for_other_groups(&self, catalog: &Catalog) -> Vec<(Wait, u64)> {
        let map = self.state_machine.group_map.borrow();
        let is_lost = |id: &u16| {
            *id != self.group.id() && map.has_had_leader(*id) && map.leader(*id).is_none()
        };
        let handover = catalog
            .outgoing_move()
            .filter(|one| matches!(one.phase, MovePhase::Paused | MovePhase::Decided))
            .filter(|_| self.group.is_leader())
            .map(|one| (Wait::Step(Step::Handover), one.paused_version));
        map.ids()
            .filter(is_lost)
            .map(|id| (Wait::Group(id), 0))
            .chain(handover)
            .collect()
    }

    /// Whether committed writes reach this node late or not at all.
    pub fn misses_entries(&self) -> bool {
        { self.cluster.as_ref() }.is_some_and(|cluster| cluster.rpc.misses_entries.get())
    }

    /// The steps that keep this node from serving, each with the ms since its last progress.
    pub fn stalled_steps(&self) -> Vec<(Step, u64)> {
        let durations =
            Step::ALL.map(|step| (step, self.health.outages.duration_ms(Wait::Step(step))));
        let is_stalled = |(step, ms): &(Step, u64)| {
            // The leader serves the clients of a node that proxies.
            *ms >= OUTAGE_REPORT_MS && !(*step == Step::Apply && self.sequencer.is_proxying())
        };
        durations.into_iter().filter(is_stalled).collect()
    }

    /// Whether this follower cannot serve although it has a leader, so that its clients are better off elsewhere.
    pub fn is_stalled_follower(&self) -> bool {
        !self.group.is_leader() && !self.stalled_steps().is_empty()
    }

    /// The values of `node_link_faultN` in `INFO node`.
    pub fn link_faults(&self) -> Vec<String> {
        let faults = self
            .cluster
            .iter()
            .flat_map(|cluster| cluster.rpc.transport.link_faults());
        let describe = |LinkFault {
                            peer,
                            reason,
                            relay,
                        }| match relay {
            Some(relay) => format!(
                "{}: {reason}; its calls pass through {}",
                peer.client(),
                relay.client()
            ),
            None => format!("{}: {reason}", peer.client()),
        };
        faults.map(describe).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_restarts_with_progress_and_after_a_break() {
        let (outages, commit) = (Outages::default(), Wait::Step(Step::Commit));
        for (number, now_ms, since_ms) in [
            (Some(7), 10, Some(10)),
            (Some(7), 20, Some(10)),
            (Some(8), 30, Some(30)),
            (None, 40, None),
            (Some(8), 50, Some(50)),
        ] {
            outages.update(
                Vec::from_iter(number.map(|number| (commit, number))),
                now_ms,
            );
            assert_eq!(
                outages.waits.borrow().get(&commit).copied(),
                number.zip(since_ms)
            );
        }
    }
}
