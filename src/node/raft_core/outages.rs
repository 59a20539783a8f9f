//! Times the steps that requests depend on, so that a step without progress is known whatever its cause.
//!
//! A leader must commit. A follower must get read indexes, which it requests at least once a second. Every data node
//! must apply what it knows to be committed. The verdict (`node/health/`), `/readyz`, client-side caching and pub/sub
//! act on the result.

use std::cell::RefCell;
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
    /// The unreachable groups of which most voters are not connected either.
    silent_groups: RefCell<Vec<u16>>,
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

    /// The wait of a step that has `reached` an index on its way to `goal`. It is for one goal at a time, so a step that
    /// advances too slowly is overdue too, as through the fragments of a large value.
    fn wait_for_index(&self, step: Step, reached: u64, goal: u64) -> Option<(Wait, u64)> {
        let earlier = self
            .waits
            .borrow()
            .get(&Wait::Step(step))
            .map(|(index, _)| *index);
        let is_ahead = |index: &u64| (reached + 1..=goal).contains(index);
        let awaited = earlier.into_iter().chain([goal]).find(is_ahead);
        awaited.map(|index| (Wait::Step(step), index))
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
        let (outages, now_ms) = (&self.health.outages, clock::monotonic_ms());
        let Some(rpc) = self.cluster.as_ref().map(|cluster| &cluster.rpc) else {
            return outages.update(waits, now_ms);
        };
        match (!self.is_standalone()).then(|| self.group.state()) {
            Some(state) if !state.has_quorum => waits.push((Wait::Quorum, 0)),
            Some(_) if self.group.is_witness() => {}
            state => {
                waits.extend(
                    state
                        .iter()
                        .flat_map(|state| self.waits_for_log(state, rpc)),
                );
                waits.extend(self.waits_for_other_groups(catalog));
            }
        }
        outages.update(waits, now_ms);
        rpc.misses_entries
            .set(outages.duration_ms(Wait::Step(Step::Apply)) >= ENTRY_OVERDUE_MS);
        self.disconnect_cut_off_subscribers(rpc);
    }

    /// No node can report dropped messages to a node that it does not reach, so that node must assume some.
    fn disconnect_cut_off_subscribers(&self, rpc: &Rpc) {
        let lost = rpc.transport.take_lost_callers();
        for node in &lost {
            let node = node.client();
            tracing::warn!(
                "{node} is cut off from this node, has lost power, or has exited with messages for it: disconnecting \
                 any subscribers"
            );
        }
        let has_lost_group = self.update_silent_groups(rpc);
        // Only once for each node or group: it may be down for long, and no other node would serve the subscribers better.
        let age_ms = match lost.is_empty() {
            false => 0,
            true if has_lost_group => GROUP_UNREACHABLE_REPORT_MS,
            true if self.health.outages.duration_ms(Wait::Quorum) >= SUBSCRIBER_CUT_OFF_MS => {
                SUBSCRIBER_CUT_OFF_MS
            }
            true => return,
        };
        if let Some(since) = Instant::now().checked_sub(Duration::from_millis(age_ms)) {
            rpc.relay.on_cut_off(since);
        }
    }

    /// Returns whether another group has fallen silent. Even if its nodes have exited, they may be back behind a broken
    /// link: with a quorum among them, they would serve publishers.
    fn update_silent_groups(&self, rpc: &Rpc) -> bool {
        let (outages, map) = (&self.health.outages, self.state_machine.group_map.borrow());
        let is_connected = |group: &u16| {
            let voters = map.members().filter(|(id, one)| id == group && one.voter);
            let (connected, others): (Vec<_>, Vec<_>) =
                voters.partition(|(_, one)| rpc.transport.is_connected(one.id));
            !connected.is_empty() && connected.len() >= others.len()
        };
        let mut silent = outages.unreachable_groups();
        silent.retain(|group| !is_connected(group));
        let earlier = outages.silent_groups.replace(silent.clone());
        silent.iter().any(|group| !earlier.contains(group))
    }

    fn waits_for_log(&self, state: &GroupState, rpc: &Rpc) -> Vec<(Wait, u64)> {
        let outages = &self.health.outages;
        let mut committed = state.committed_index.unwrap_or(0);
        let mut waits = Vec::new();
        if state.role != Role::Leader {
            let last = rpc.last_read_index.get();
            waits.push((Wait::Step(Step::ReadIndex), last.count));
            if last.term == state.term {
                committed = committed.max(last.index);
            }
        } else {
            waits.extend(outages.wait_for_index(
                Step::Commit,
                committed,
                state.last_index.unwrap_or(0),
            ));
        }
        waits.extend(outages.wait_for_index(
            Step::Apply,
            state.applied_index.unwrap_or(0),
            committed,
        ));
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

    /// For how long this node has been unable to get a read index, in ms.
    pub fn read_outage_ms(&self) -> u64 {
        let outages = &self.health.outages;
        let unanswered_ms = outages.duration_ms(Wait::Step(Step::ReadIndex));
        match unanswered_ms >= OUTAGE_REPORT_MS {
            true => unanswered_ms,
            false => outages.duration_ms(Wait::Quorum),
        }
    }

    /// Whether committed writes reach this node late or not at all.
    pub fn misses_entries(&self) -> bool {
        { self.cluster.as_ref() }.is_some_and(|cluster| cluster.rpc.misses_entries.get())
    }

    /// The steps that keep this node from serving, each with the ms since its last progress.
    pub fn stalled_steps(&self) -> Vec<(Step, u64)> {
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::HideOutages) {
            return Vec::new();
        }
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
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::HideOutages) {
            return Vec::new();
        }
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

    #[test]
    fn a_step_waits_for_one_goal_at_a_time() {
        let outages = Outages::default();
        for (reached, goal, awaited) in [
            (1, 9, Some(9)),
            (5, 20, Some(9)),
            (9, 20, Some(20)),
            (9, 12, Some(12)),
            (12, 12, None),
        ] {
            let wait = outages.wait_for_index(Step::Commit, reached, goal);
            assert_eq!(wait.map(|(_, index)| index), awaited);
            outages.update(Vec::from_iter(wait), 0);
        }
    }
}
