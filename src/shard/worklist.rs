//! Runs a *delivery* (a committed log entry, with the reads ordered around it) on a node with several shards. Each
//! batch of commands has a *plan*, which gives every shard a *worklist* of the commands that involve it. A *subrequest*
//! is one shard's portion of a multi-shard command such as `MGET`.

use std::sync::Arc;

use crate::base::layout::Layout;
use crate::base::slot::{Placement, shard_of};
use crate::command::{MultiShardKind, ScriptUse, mutation};
use crate::data::keyspace::PREFETCH_BATCH_LEN;

use super::delivery::{Caller, DeliveredBatch, Delivery};
use super::execute::{Command, Host};
use super::plan::{Plan, PlanOptions, WorkItem, WorkKind};
use super::worker::{DeliveryCursor, Shard, StepOutcome};

/// How many keys of a subrequest are prefetched here. The command's handler prefetches any further keys.
const SUBREQUEST_PREFETCH_KEYS: usize = 2;

/// Returns the caller of a command in a batch, and the batch's bytes from that command on.
#[inline]
pub(super) fn locate_command<'d>(
    delivery: &'d Delivery,
    batch: &'d DeliveredBatch,
    ordinal: u32,
    offset: u32,
) -> (Option<&'d Caller>, &'d [u8]) {
    let local = batch.local.as_deref();
    let caller = local.and_then(|local| local.callers.get(ordinal as usize));
    let bytes = match (local, caller) {
        (Some(local), Some(caller)) if caller.is_read => &local.reads,
        _ => &delivery.payload[batch.commands.clone()],
    };
    (caller, &bytes[offset as usize..])
}

impl Shard {
    /// Returns the plan of a batch. Normally it was built before the batch reached this shard; otherwise it is built
    /// here.
    #[inline]
    pub(super) fn plan_of<'d>(&self, delivery: &Delivery, batch: &'d DeliveredBatch) -> &'d Plan {
        batch.existing_plan().unwrap_or_else(|| {
            let routing = PlanOptions::without_change_order(Layout::new(self.shards, false));
            batch.build_plan(&delivery.payload, routing, &mut |_| false)
        })
    }

    /// Runs what is left of `delivery`. Returns false if it waits for another shard or the next event-loop iteration.
    pub(super) fn run_worklists(&mut self, delivery: &Arc<Delivery>, host: &mut impl Host) -> bool {
        while let Some(batch) = delivery.batches.get(self.cursor.batch_index) {
            let plan = self.plan_of(delivery, batch);
            let worklist = plan.worklist(self.id);
            // Later in the batch, a loan may have brought this shard the catalog of a later position.
            let is_at_start = (self.cursor.item_index, self.cursor.common_index) == (0, 0);
            if plan.assumes_confinement && is_at_start && !worklist.is_empty() {
                let are_confined = self.are_confined(&plan.scripts);
                assert!(are_confined, "a script lacks the shards that it needs");
            }
            self.skip_commands_run_by_borrower(delivery.id, plan);
            loop {
                let own = worklist.get(self.cursor.item_index);
                let common = plan.common_items.get(self.cursor.common_index);
                let common =
                    common.filter(|common| own.is_none_or(|own| common.ordinal < own.ordinal));
                let Some(item) = common.or(own) else { break };
                if common.is_none() && self.cursor.item_index >= self.cursor.prefetch_end_index {
                    self.cursor.prefetch_end_index =
                        self.cursor.item_index + self.prefetch_worklist(delivery, batch, plan);
                }
                if self.try_run_work_item(delivery, batch, plan, item, host) == StepOutcome::Stalled
                {
                    return false;
                }
                match common {
                    Some(_) => self.cursor.common_index += 1,
                    None => self.cursor.item_index += 1,
                }
                self.cursor.has_run_locally = false;
                if self.suspended_by.is_some() {
                    return false;
                }
                if host.should_yield() {
                    self.is_interrupted = true;
                    return false;
                }
            }
            if batch.local.is_some() && plan.subrequest_shards.contains(self.id) {
                self.send_subrequest_results(delivery, plan, host);
            }
            self.cursor = DeliveryCursor {
                batch_index: self.cursor.batch_index + 1,
                ordinal: self.cursor.ordinal + plan.command_count,
                write_ordinal: self.cursor.write_ordinal + plan.write_count,
                has_started: true,
                ..DeliveryCursor::default()
            };
        }
        true
    }

    /// Passes the current batch's commands that the borrower of this shard's keyspace has run. All are common items.
    #[inline]
    fn skip_commands_run_by_borrower(&mut self, delivery_id: u64, plan: &Plan) {
        let id = |item: &WorkItem| Some((delivery_id, self.cursor.ordinal + item.ordinal));
        let rest = &plan.common_items[self.cursor.common_index..];
        self.cursor.common_index +=
            rest.partition_point(|item| id(item) <= self.skip_commands_through);
    }

    #[inline]
    fn are_confined(&mut self, scripts: &[ScriptUse]) -> bool {
        let cache = &mut self.confinement_cache;
        let mut scripts = scripts.iter();
        scripts.all(|script| cache.is_confined(&self.catalog, script))
    }

    /// Prefetches the keys of the next worklist items. Returns the number of items that it has looked at.
    fn prefetch_worklist(&self, delivery: &Delivery, batch: &DeliveredBatch, plan: &Plan) -> usize {
        let (mut keys, mut count, mut items) = ([(0, &[][..]); PREFETCH_BATCH_LEN], 0, 0);
        for item in &plan.worklist(self.id)[self.cursor.item_index..] {
            if count + SUBREQUEST_PREFETCH_KEYS > PREFETCH_BATCH_LEN {
                break;
            }
            items += 1;
            if !matches!(
                item.work,
                WorkKind::SingleShard | WorkKind::Subrequest { .. }
            ) {
                continue;
            }
            let (_, bytes) = locate_command(delivery, batch, item.ordinal, item.offset);
            let mut push = |command: &[u8], key| {
                keys[count] = (
                    mutation::parse_header(command).map_or(0, |header| header.db),
                    key,
                );
                count += 1;
            };
            let WorkKind::Subrequest {
                command_index,
                start,
                end,
            } = item.work
            else {
                push(bytes, mutation::first_argument(bytes).unwrap_or_default());
                continue;
            };
            let kind = plan.multi_shard_commands[command_index as usize].kind;
            let units = plan
                .args(bytes, start, end)
                .iter_from(1)
                .step_by(kind.item_layout().1);
            for unit in units.take(SUBREQUEST_PREFETCH_KEYS) {
                match kind {
                    MultiShardKind::Transaction => {
                        push(unit, mutation::first_argument(unit).unwrap_or_default())
                    }
                    _ => push(bytes, unit),
                }
            }
        }
        self.keyspace.prefetch(keys[..count].iter().copied());
        items
    }

    #[inline]
    fn try_run_work_item(
        &mut self,
        delivery: &Delivery,
        batch: &DeliveredBatch,
        plan: &Plan,
        item: &WorkItem,
        host: &mut impl Host,
    ) -> StepOutcome {
        let id = (delivery.id, self.cursor.ordinal + item.ordinal);
        let gathered = self.gathered_keyspaces.as_ref();
        if gathered.is_some_and(|gathered| !gathered.can_run(id, item.work)) {
            self.return_keyspaces(None, host);
        }
        let script_home = match item.work {
            WorkKind::Scripts { start, end, home } => {
                home.filter(|_| self.are_confined(&plan.scripts[start as usize..end as usize]))
            }
            _ => None,
        };
        // The one shard that sends the error or redirect if the command is rejected.
        let replier = match item.work {
            WorkKind::SingleShard => self.id,
            WorkKind::Subrequest { command_index, .. } => {
                usize::from(plan.owners(&plan.multi_shard_commands[command_index as usize])[0])
            }
            WorkKind::Loan { coordinator } => usize::from(coordinator),
            WorkKind::Scripts { .. }
            | WorkKind::Transfer
            | WorkKind::Serial
            | WorkKind::DecidedAtApply => script_home.map_or(0, usize::from),
        };
        // If this shard still holds all keyspaces, even a confined script runs on them.
        let runs_at_home = script_home.is_some() && self.gathered_keyspaces.is_none();
        if runs_at_home && replier != self.id {
            return StepOutcome::Done;
        }
        let (caller, bytes) = locate_command(delivery, batch, item.ordinal, item.offset);
        let Some((header, spec)) = self.decode(bytes) else {
            return StepOutcome::Stalled;
        };
        let ordinals = (id.1, self.cursor.write_ordinal + item.writes_before);
        let command =
            Command::from_delivery(delivery, batch, ordinals, caller, (header, spec, bytes));
        let decline = self.check_slots(&command);
        if decline.is_some() || self.is_banned_write(&command) {
            // If another Raft group serves a slot, a single shard forwards all commands for that slot, so that they
            // stay in order.
            let replier = match decline.map(|decline| decline.placement) {
                Some(Placement::Slot(slot)) => shard_of(slot, self.shards),
                _ => replier,
            };
            match decline {
                _ if replier != self.id => {}
                Some(decline) => self.reject_or_forward(&command, decline, host),
                None => self.reject_banned_write(&command, host),
            }
            if matches!(item.work, WorkKind::Subrequest { .. }) && caller.is_some() {
                self.subrequest_outputs.rejected_ordinals.push(item.ordinal);
            }
            return StepOutcome::Done;
        }
        match item.work {
            WorkKind::Loan { .. }
            | WorkKind::Scripts { .. }
            | WorkKind::Transfer
            | WorkKind::Serial
            | WorkKind::DecidedAtApply
                if !runs_at_home =>
            {
                return self.step_cross_shard(&command, item.work, host);
            }
            _ if self.keyspace.has_lent_slots() && self.touches_lent_slot(bytes) => {
                return StepOutcome::Stalled;
            }
            WorkKind::Subrequest {
                command_index,
                start,
                end,
            } => {
                let multi_shard = &plan.multi_shard_commands[command_index as usize];
                let args = plan.args(bytes, start, end);
                self.run_subrequest(&command, multi_shard, plan.owners(multi_shard), args, host);
            }
            _ => self.execute(&command, &mut [], host),
        }
        StepOutcome::Done
    }
}
