//! `RAFT MOVE`, `RAFT RETIRE` and `RAFT SLOTSIZES`. They run on the client's node, which asks the leaders concerned.

use std::rc::Rc;

use futures::future::join_all;

use crate::base::clock;
use crate::base::limits::{GROUP_DOWN_AFTER_MS, GROUP_RANGES_MAX, SPLIT_WAIT_MS};
use crate::base::slot::SlotRange;
use crate::base::slot_set::SlotSet;
use crate::catalog::{Feature, MovePhase};
use crate::command::move_step::MoveStep;
use crate::net::resp::owned::Reply as OwnedReply;
use crate::net::resp::{Error, Failure, Reply};
use crate::node::cluster::move_report::MoveReport;
use crate::node::groups::leader_calls::{LeaderCalls, LeaderRequest, Request};
use crate::node::groups::local_node::LocalNode;
use crate::node::groups::move_error::{MoveResult, invalid, temporary};

use super::calls::parse_reply;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MoveCommand {
    Start {
        slots: SlotRange,
        target: u16,
        may_evict: bool,
    },
    Capacity(u16),
    Status(Option<u64>),
    Abort(Option<u64>),
    Discard(u64),
    Retire(u16),
    SlotSizes,
}

impl MoveCommand {
    pub fn is_change(&self) -> bool {
        !matches!(
            self,
            MoveCommand::Status(_) | MoveCommand::Capacity(_) | MoveCommand::SlotSizes
        )
    }

    /// Parses the arguments of `RAFT`.
    ///
    /// # Errors
    /// The error reply.
    pub fn parse(text: &str) -> Result<MoveCommand, Error> {
        let slot = |word: &str| {
            let slot = word
                .parse()
                .ok()
                .filter(|slot| SlotRange::ALL.contains(*slot));
            slot.ok_or(Error::from_static("ERR Invalid or out of range slot"))
        };
        let id = |word: &str| word.parse::<u64>().map_err(|_| Error::NOT_INTEGER);
        let group = |word: &str| word.parse::<u16>().map_err(|_| Error::NOT_INTEGER);
        let text = text.to_ascii_lowercase();
        Ok(match Vec::from_iter(text.split(' '))[..] {
            ["move", "status"] => MoveCommand::Status(None),
            ["move", "status", word] => MoveCommand::Status(Some(id(word)?)),
            ["move", "abort"] => MoveCommand::Abort(None),
            ["move", "abort", word] => MoveCommand::Abort(Some(id(word)?)),
            ["move", "discard", word] => MoveCommand::Discard(id(word)?),
            ["move", "capacity", word] => MoveCommand::Capacity(group(word)?),
            ["move", first, last, "to", target, ref options @ ..]
                if matches!(options, [] | ["evict"]) =>
            {
                let slots = SlotRange {
                    start: slot(first)?,
                    end: slot(last)? + 1,
                };
                if slots.count() == 0 {
                    return Err(Error::from_static(
                        "ERR the first slot is greater than the last",
                    ));
                }
                MoveCommand::Start {
                    slots,
                    target: group(target)?,
                    may_evict: !options.is_empty(),
                }
            }
            ["retire", word] => MoveCommand::Retire(group(word)?),
            ["slotsizes"] => MoveCommand::SlotSizes,
            _ => return Err(Error::SYNTAX),
        })
    }
}

pub struct MoveCommands {
    node: Rc<LocalNode>,
    leader_calls: Rc<LeaderCalls>,
}

impl MoveCommands {
    pub fn new(node: &Rc<LocalNode>, leader_calls: &Rc<LeaderCalls>) -> Rc<MoveCommands> {
        Rc::new(MoveCommands {
            node: node.clone(),
            leader_calls: leader_calls.clone(),
        })
    }

    /// # Errors
    /// The error reply.
    pub async fn run_move_command(
        self: Rc<Self>,
        command: MoveCommand,
    ) -> Result<Reply<'static>, Failure> {
        let result = match command {
            MoveCommand::Capacity(group) => self.report_capacity(group).await,
            MoveCommand::Start {
                slots,
                target,
                may_evict,
            } => self
                .start_move(slots, target, may_evict)
                .await
                .map(|id| Reply::Int(id as i64)),
            MoveCommand::Status(id) => self
                .find_moves(id)
                .await
                .map(|moves| Reply::Array(moves.iter().map(MoveReport::to_reply).collect())),
            MoveCommand::Abort(id) => self.abort_moves(id).await.map(|()| Reply::Ok),
            MoveCommand::Discard(id) => self.discard_diverged_copy(id).await.map(|()| Reply::Ok),
            MoveCommand::Retire(group) => self.retire_group(group).await.map(|()| Reply::Ok),
            MoveCommand::SlotSizes => self.fetch_slot_sizes().await,
        };
        Ok(result?)
    }

    async fn fetch_slot_sizes(self: &Rc<Self>) -> MoveResult<Reply<'static>> {
        let sizes = self
            .leader_calls
            .call_group(self.node.group().id(), &Request::from(LeaderRequest::Sizes))
            .await?;
        let numbers = sizes
            .items()
            .iter()
            .map(|item| parse_reply(item).map(Reply::Int));
        numbers.collect::<MoveResult<_>>().map(Reply::Array)
    }

    /// Asks every group for its moves, which also updates the map. A group that does not respond contributes the move in
    /// its last report.
    async fn collect_move_reports(self: &Rc<Self>) -> Vec<MoveReport> {
        let mut ids = Vec::from_iter(self.node.map().ids());
        if ids.is_empty() {
            ids.push(self.node.group().id());
        }
        let ask = async |id: u16| match self
            .leader_calls
            .call_leader(id, &Request::from(LeaderRequest::Reports))
            .await
        {
            Ok(OwnedReply::Array(items)) => items
                .iter()
                .filter_map(|item| parse_reply(item).ok())
                .collect(),
            _ => Vec::from_iter(self.node.map().report(id).and_then(|group| group.outgoing)),
        };
        let mut reports: Vec<MoveReport> = join_all(ids.into_iter().map(ask)).await.concat();
        reports.sort_by_key(|report| (std::cmp::Reverse(report.record.id), report.source));
        reports
    }

    async fn find_moves(self: &Rc<Self>, id: Option<u64>) -> MoveResult<Vec<MoveReport>> {
        Ok(self.find_known_moves(id).await?.0)
    }

    /// Returns the moves of the known groups, and an error beside them if there may be other groups.
    async fn find_known_moves(
        self: &Rc<Self>,
        id: Option<u64>,
    ) -> MoveResult<(Vec<MoveReport>, MoveResult<()>)> {
        // A group that is down must not keep the operator from seeing or aborting the moves of the others.
        let completeness = self.await_complete_map().await;
        let mut reports = self.collect_move_reports().await;
        reports.retain(|report| id.is_none_or(|id| report.record.id == id));
        if reports.is_empty() {
            completeness.clone()?;
            if let Some(id) = id {
                return invalid(format!("no reachable group knows of move {id}"));
            }
        }
        Ok((reports, completeness))
    }

    /// Waits until this node knows a group for every slot, which it does not right after a restart.
    async fn await_complete_map(self: &Rc<Self>) -> MoveResult<()> {
        if self.node.map().is_empty() {
            // It may not even have applied the split yet.
            self.leader_calls
                .call_group(self.node.group().id(), &Request::state())
                .await?;
        }
        let is_complete = || {
            let map = self.node.map();
            match map.is_empty() {
                true => !self.node.catalog().is_partitioned(),
                false => !map.has_unmapped_slots(),
            }
        };
        match self.node.wait_until(GROUP_DOWN_AFTER_MS, is_complete).await {
            true => Ok(()),
            false => temporary("this node does not know all groups yet"),
        }
    }

    fn check_group_exists(&self, group: u16) -> MoveResult<()> {
        let map = self.node.map();
        match map.epoch(group).is_some() || group == self.node.group().id() {
            true => Ok(()),
            false => invalid(format!("the cluster has no group {group}")),
        }
    }

    /// Each group that owns some of `slots`, other than `target`, with those slots.
    fn sources_of(&self, slots: &SlotSet, target: u16) -> MoveResult<Vec<(u16, SlotSet)>> {
        let map = self.node.map();
        let mut sources = Vec::new();
        for id in map.ids() {
            let owned = map.routed_slots(id);
            let after = if id == target {
                owned.union(slots)
            } else {
                owned.difference(slots)
            };
            if after.ranges().count() > GROUP_RANGES_MAX.max(owned.ranges().count()) {
                return invalid(format!(
                    "group {id} would have more than {GROUP_RANGES_MAX} ranges of slots: move adjacent slots together"
                ));
            }
            if id != target && owned.overlaps(slots) {
                sources.push((id, owned.intersection(slots)));
            }
        }
        Ok(sources)
    }

    /// The bytes that `group` can add below its `maxmemory`; `u64::MAX` without a limit.
    async fn fetch_free_bytes(&self, group: u16) -> MoveResult<u64> {
        let request = Request::from(LeaderRequest::Room);
        parse_reply(&self.leader_calls.call_group(group, &request).await?)
    }

    /// An estimate of the bytes that `group` can free by eviction.
    async fn fetch_evictable_bytes(&self, group: u16) -> MoveResult<u64> {
        let catalog = self.node.catalog();
        if !catalog.supports(Feature::EvictingMoves) {
            return invalid("EVICT and CAPACITY need cluster version 4");
        }
        let request = Request::from(LeaderRequest::EvictableBytes);
        parse_reply(&self.leader_calls.call_group(group, &request).await?)
    }

    async fn report_capacity(self: &Rc<Self>, group: u16) -> MoveResult<Reply<'static>> {
        self.await_complete_map().await?;
        self.check_group_exists(group)?;
        let evictable = self.fetch_evictable_bytes(group).await?;
        let free = i64::try_from(self.fetch_free_bytes(group).await?);
        let policy = self.node.catalog().eviction().name();
        let fields = [
            ("free_bytes", free.map_or(Reply::Null, Reply::Int)),
            ("evictable_bytes", Reply::Int(evictable as i64)),
            ("policy", Reply::bulk_owned(policy)),
        ];
        let fields = fields.map(|(name, value)| [Reply::bulk_owned(name), value]);
        Ok(Reply::Map(fields.concat()))
    }

    /// Returns the id. A range with several owners gives one move from each, all with that id.
    async fn start_move(
        self: &Rc<Self>,
        range: SlotRange,
        target: u16,
        may_evict: bool,
    ) -> MoveResult<u64> {
        self.await_complete_map().await?;
        let known = self.collect_move_reports().await;
        self.check_group_exists(target)?;
        // The response also updates the map with the target's slots.
        let mut free = self.fetch_free_bytes(target).await?;
        if may_evict {
            free = free.saturating_add(self.fetch_evictable_bytes(target).await?);
        }
        let sources = self.sources_of(&range.into(), target)?;
        if sources.is_empty() {
            return invalid(format!("group {target} already owns slots {range}"));
        }
        let mut needed = 0;
        for (source, slots) in &sources {
            let weigh = Request::from(LeaderRequest::Weigh {
                slots: slots.clone(),
                free: free.saturating_sub(needed * u64::from(free < u64::MAX)),
            });
            needed += parse_reply::<u64>(&self.leader_calls.call_group(*source, &weigh).await?)?;
        }
        if needed > free {
            let catalog = self.node.catalog();
            let can_evict =
                catalog.eviction().policy.is_some() && catalog.supports(Feature::EvictingMoves);
            let (kind, advice) = match (can_evict, may_evict) {
                (true, true) => ("free or evictable", ": move fewer slots at a time"),
                (true, false) => ("free", ": add EVICT to evict keys for them"),
                (false, _) => ("free", ""),
            };
            return invalid(format!(
                "group {target} has no memory for slots {range}: they take {needed} bytes, and {free} are {kind} below its maxmemory{advice}"
            ));
        }
        let id = clock::now_ms().max(known.first().map_or(0, |newest| newest.record.id + 1));
        for (index, (source, slots)) in sources.iter().enumerate() {
            if let Err(error) = self
                .leader_calls
                .call_group(
                    *source,
                    &LeaderRequest::Start(MoveStep::Begin {
                        id,
                        target,
                        slots: slots.clone(),
                    })
                    .into(),
                )
                .await
            {
                let abort = abort_request(id, "a group refused its part");
                for (source, _) in &sources[..=index] {
                    // The first error is reported; `RAFT MOVE STATUS` shows a part that could not be aborted.
                    let _ = self.leader_calls.call_leader(*source, &abort).await;
                }
                return Err(error);
            }
        }
        Ok(id)
    }

    async fn abort_moves(self: &Rc<Self>, id: Option<u64>) -> MoveResult<()> {
        let (mut moves, completeness) = self.find_known_moves(id).await?;
        moves.retain(|one| {
            id.is_some() || !matches!(one.record.phase, MovePhase::Done | MovePhase::Aborted)
        });
        if moves.is_empty() {
            return completeness.and(invalid("no move is in progress"));
        }
        for MoveReport { source, record, .. } in
            moves.iter().filter(|one| one.record.phase.is_undecided())
        {
            self.leader_calls
                .call_group(*source, &abort_request(record.id, "on request"))
                .await?;
        }
        let after = self.collect_move_reports().await;
        for MoveReport { source, record, .. } in &moves {
            match after
                .iter()
                .find(|one| (one.source, one.record.id) == (*source, record.id))
                .map(|one| one.record.phase)
            {
                Some(MovePhase::Aborted) => {}
                Some(MovePhase::Copying | MovePhase::Paused) | None => {
                    return temporary(format!("group {source} does not respond"));
                }
                Some(_) => {
                    return invalid(format!(
                        "move {} cannot be aborted: slots {} go to group {}",
                        record.id, record.slots, record.target
                    ));
                }
            }
        }
        // An unknown group may be the source of another move.
        completeness
    }

    async fn discard_diverged_copy(self: &Rc<Self>, id: u64) -> MoveResult<()> {
        let mut moves = self.find_moves(Some(id)).await?;
        moves.retain(|one| one.record.phase == MovePhase::Diverged);
        if moves.is_empty() {
            return invalid(format!("the digests of move {id} do not differ"));
        }
        for report in moves {
            self.leader_calls
                .call_group(report.source, &MoveStep::Discard { id }.into())
                .await?;
        }
        Ok(())
    }

    /// First the group refuses further imports, then group 0 records that it is gone. Both steps may be repeated.
    async fn retire_group(self: &Rc<Self>, group: u16) -> MoveResult<()> {
        if group == 0 {
            return invalid(
                "group 0 keeps the users, functions and settings, and cannot be retired",
            );
        }
        self.await_complete_map().await?;
        self.collect_move_reports().await;
        if !self.node.map().owners().is_retired(group) {
            self.check_group_exists(group)?;
            let slots = self.node.map().routed_slots(group);
            if !slots.is_empty() {
                return invalid(format!(
                    "group {group} owns slots {slots}: move them, or use quorate rebalance --drain {group}"
                ));
            }
            self.leader_calls
                .call_group(group, &Request::from(LeaderRequest::Close))
                .await?;
        }
        self.leader_calls
            .call_group(0, &MoveStep::Retire { group }.into())
            .await?;
        // The other nodes learn of it by gossip.
        let is_last =
            self.node.group().id() == 0 && self.node.map().ids().all(|id| id == 0 || id == group);
        self.node
            .wait_until(SPLIT_WAIT_MS, || {
                !is_last || !self.node.catalog().is_partitioned()
            })
            .await;
        Ok(())
    }
}

fn abort_request(id: u64, reason: &str) -> Request {
    let reason = reason.into();
    MoveStep::Abort { id, reason }.into()
}
