//! One core's state for routing commands in a cluster whose slots are partitioned over several Raft groups. It also
//! counts the commands whose behaviour would change after a *split*, which divides a group's slots between two groups.

use std::collections::{BTreeMap, HashSet};

use crate::base::clock;
use crate::base::limits::SCRIPT_LOOKUP_MS;
use crate::base::slot_set::SlotSet;
use crate::catalog::{Catalog, ServedSlots};
use crate::command::fan_out::script_bodies;
use crate::command::session::Session;
use crate::command::{Sha, Spec, is_keyspace_wide};
use crate::node::groups::Routes;
use crate::node::groups::events::EventKind;
use crate::node::groups::usage::{CoreCommandCounts, PartitioningStats, SplitImpact};
use crate::shard::{Caller, ForwardedCommand, RemoteWait};

/// The maximum number of scripts that a core remembers until they appear in the replicated script cache. That cache is
/// part of the *catalog*, the replicated state other than keys.
const UNREPLICATED_SCRIPTS_MAX: usize = 16;

/// What a core knows of its node's event streams of one kind.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum StreamStatus {
    #[default]
    Closed,
    Requested,
    Open,
}

/// How far a client's search for scripts in other groups has come.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ScriptLookup {
    /// Holds the sequence number of its reply, which the client does not get.
    InFlight(u32),
    /// Holds the time, on the monotonic clock. The client's request has yet to be dispatched again.
    Done(u64),
}

#[derive(Default)]
pub struct RoutingState {
    /// The slots that this node's group serves; `None` in a cluster of one group.
    pub slots: Option<ServedSlots>,
    /// Also includes the slots that a move has paused.
    owned_slots: SlotSet,
    /// The cluster is partitioned and has `keyspace-scope cluster`, so a shard may decline a command for a lock.
    pub expects_locks: bool,
    /// How many times `slots` or `expects_locks` has changed. It is 0 if the cluster has had one group ever since this
    /// node started.
    pub slot_change_count: u32,
    /// The group's slots have changed, and clients may be blocked on keys outside them.
    pub slots_changed: bool,
    pub routes: Routes,
    /// Commands to forward to other groups. They go to the core that runs Raft at the end of the event loop iteration.
    pub forwards: Vec<ForwardedCommand>,
    /// Blocking commands that shards have handed back, behind earlier requests of their connections.
    pub handed_back_waits: Vec<RemoteWait>,
    /// By [`EventKind`].
    pub event_streams: [StreamStatus; EventKind::ALL.len()],
    /// The node-wide statistics for partitioning: shard sizes, and commands that a split would affect.
    pub usage: PartitioningStats,
    /// This core's counts of the commands that a split would affect, not yet added to `usage`.
    split_impact_counts: CoreCommandCounts,
    /// Scripts that this core's clients have sent with `EVAL`, and that the catalog does not have yet.
    unreplicated_scripts: Vec<(Sha, Vec<u8>)>,
    /// The scripts that this core has sent to each group since the catalog last changed.
    sent_scripts: HashSet<(u16, Sha)>,
    /// By client id.
    pub script_lookups: BTreeMap<u64, ScriptLookup>,
    catalog_revision: u64,
}

impl RoutingState {
    pub fn new(usage: PartitioningStats) -> RoutingState {
        RoutingState {
            usage,
            ..RoutingState::default()
        }
    }

    /// Updates the slots and the remembered scripts from a new catalog. Returns whether the served slots have
    /// changed, and whether the owned ones have.
    pub fn on_catalog_change(&mut self, catalog: &Catalog) -> (bool, bool) {
        let before = std::mem::replace(&mut self.slots, catalog.served_slots().cloned());
        // A new catalog revision may be due to `SCRIPT FLUSH`, so forget the remembered scripts.
        let has_new_revision = std::mem::replace(&mut self.catalog_revision, catalog.revision())
            != self.catalog_revision;
        self.unreplicated_scripts
            .retain(|(sha, _)| !has_new_revision && catalog.script(sha.as_bytes()).is_none());
        self.sent_scripts.clear();
        let expected_locks = std::mem::replace(
            &mut self.expects_locks,
            catalog.is_partitioned() && catalog.is_cluster_scope(),
        );
        self.slot_change_count +=
            u32::from(before != self.slots || expected_locks != self.expects_locks);
        let serves_others =
            before.map(|before| before.slots).unwrap_or_default() != *catalog.active_slots();
        let owns_others = std::mem::replace(&mut self.owned_slots, catalog.owned_slots().clone())
            != self.owned_slots;
        self.slots_changed |= owns_others;
        (serves_others, owns_others)
    }

    pub fn set_listening(&mut self, kind: EventKind, is_listening: bool) {
        self.event_streams[kind as usize] = match is_listening {
            true => StreamStatus::Open,
            false => StreamStatus::Closed,
        };
    }

    /// Counts a cross-slot command, which a partitioned cluster would refuse.
    #[inline]
    pub fn record_cross_slot(&mut self, name: &'static str) {
        self.split_impact_counts
            .record(SplitImpact::CrossSlot, name, &self.usage);
    }

    /// Counts a command whose behaviour a split would change, unless it comes from one of quorate's own tools.
    #[cold]
    pub fn record_split_impact(
        &mut self,
        kind: SplitImpact,
        name: &'static str,
        session: &Session,
    ) {
        if !session.is_quorate_tool() && !session.is_console() {
            self.split_impact_counts.record(kind, name, &self.usage);
        }
    }

    /// Counts a command such as `SCAN` under `name`, since after a split it could cover only the keys of this node's
    /// group. `DBSIZE` is exempt outside a transaction, since monitoring sends it.
    #[inline]
    pub fn record_if_keyspace_wide(&mut self, spec: &Spec, name: &'static str, session: &Session) {
        if is_keyspace_wide(spec) && name != "dbsize" {
            self.record_split_impact(SplitImpact::PerGroup, name, session);
        }
    }

    pub fn report_split_impact_counts(&mut self) {
        self.split_impact_counts.report(&self.usage);
    }

    /// Remembers a script that the catalog does not have yet. Returns false if this core already remembers it.
    pub fn remember_script(&mut self, sha: Sha, body: &[u8]) -> bool {
        let is_new = !self.remembers_script(sha);
        if is_new {
            self.unreplicated_scripts
                .truncate(UNREPLICATED_SCRIPTS_MAX - 1);
            self.unreplicated_scripts.insert(0, (sha, body.to_vec()));
        }
        is_new
    }

    pub fn remembers_script(&self, sha: Sha) -> bool {
        self.unreplicated_scripts
            .iter()
            .any(|(known, _)| *known == sha)
    }

    /// Remembers the scripts in a forwarded command's `reply`, if that ends a lookup.
    #[inline]
    pub fn on_forwarded_reply(&mut self, caller: &Caller, reply: &[u8]) {
        if let Some(lookup) = self.script_lookups.get_mut(&caller.client)
            && *lookup == ScriptLookup::InFlight(caller.seq)
        {
            *lookup = ScriptLookup::Done(clock::monotonic_ms());
            for body in script_bodies(reply) {
                self.remember_script(Sha::from_body(body), body);
            }
        }
    }

    /// Forgets the lookups whose requests have not come back, as when a client has left.
    pub fn expire_script_lookups(&mut self) {
        self.script_lookups.retain(|_, lookup| match lookup {
            ScriptLookup::InFlight(_) => true,
            ScriptLookup::Done(done_ms) => clock::monotonic_ms() < *done_ms + SCRIPT_LOOKUP_MS,
        });
    }

    /// Keeps the first of each run of `slots` that one group serves.
    pub fn one_slot_per_group(&self, mut slots: Vec<u16>) -> Vec<u16> {
        slots.dedup_by_key(|slot| self.routes.lookup(*slot).map(|(group, _)| group));
        slots
    }

    /// Returns the body of a script that `EVAL` cached on this node, to send along with a forwarded command. Returns
    /// `None` if the script was already sent to the group that serves `slot`, unless the command `needs_certainty`: it may
    /// still be in flight, or have been evicted.
    pub fn script_to_send(
        &mut self,
        catalog: &Catalog,
        sha: Sha,
        slot: u16,
        needs_certainty: bool,
    ) -> Option<Vec<u8>> {
        let body = match catalog.script(sha.as_bytes()) {
            Some(script) => (!script.is_from_script_load).then_some(script.body)?,
            None => {
                &self
                    .unreplicated_scripts
                    .iter()
                    .find(|(known, _)| *known == sha)?
                    .1
            }
        };
        let group = self.routes.lookup(slot).map_or(0, |(group, _)| group);
        (self.sent_scripts.insert((group, sha)) || needs_certainty).then(|| body.to_vec())
    }
}
