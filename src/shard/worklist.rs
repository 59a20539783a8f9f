//! Runs a *delivery* (a committed log entry, with the reads ordered around it) on a node with several shards. Each
//! batch of commands has a *plan*, which gives every shard a *worklist* of the commands that involve it. A *subrequest*
//! is one shard's portion of a multi-shard command such as `MGET`.

use std::sync::Arc;

use crate::base::layout::Layout;
use crate::base::slot::{Placement, shard_of};
use crate::command::{MultiShardKind, mutation};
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
        batch.plan(
            &delivery.payload,
            PlanOptions::without_change_order(Layout::new(self.shards, false)),
        )
    }

    /// Runs what is left of `delivery`. Returns false if it waits for another shard or the next event-loop iteration.
    pub(super) fn run_worklists(&mut self, delivery: &Arc<Delivery>, host: &mut impl Host) -> bool {
        while let Some(batch) = delivery.batches.get(self.cursor.batch_index) {
            let plan = self.plan_of(delivery, batch);
            let worklist = plan.worklist(self.id);
            while let Some(item) = worklist.get(self.cursor.item_index) {
                if self.cursor.item_index >= self.cursor.prefetch_end_index {
                    self.cursor.prefetch_end_index =
                        self.cursor.item_index + self.prefetch_worklist(delivery, batch, plan);
                }
                if self.try_run_work_item(delivery, batch, plan, item, host) == StepOutcome::Stalled
                {
                    return false;
                }
                self.cursor.item_index += 1;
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
        if Some(id) <= self.skip_commands_through {
            return StepOutcome::Done;
        }
        let is_confined = match item.work {
            // If this shard has already borrowed all keyspaces for the previous command, the script runs on them too.
            WorkKind::Script { .. } if self.can_reuse_gathered_keyspaces(id) => false,
            WorkKind::Script { name, .. } => self
                .confinement_cache
                .is_confined(&self.catalog, plan.script(name)),
            _ => false,
        };
        let may_need_all = matches!(
            item.work,
            WorkKind::Script { .. } | WorkKind::DecidedAtApply
        ) && !is_confined;
        if self.gathered_keyspaces.is_some()
            && !(may_need_all && self.can_reuse_gathered_keyspaces(id))
        {
            self.return_keyspaces(None, host);
        }
        // The one shard that sends the error or redirect if the command is rejected.
        let replier = match item.work {
            WorkKind::SingleShard => self.id,
            WorkKind::Script { home, .. } if is_confined => usize::from(home),
            WorkKind::Subrequest { command_index, .. } => {
                usize::from(plan.owners(&plan.multi_shard_commands[command_index as usize])[0])
            }
            WorkKind::Loan { coordinator } => usize::from(coordinator),
            WorkKind::Script { .. } | WorkKind::DecidedAtApply => 0,
        };
        if is_confined && replier != self.id {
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
        if decline.is_some() || self.is_write_on_replica(&command) {
            // If another Raft group serves a slot, a single shard forwards all commands for that slot, so that they
            // stay in order.
            let replier = match decline.map(|decline| decline.placement) {
                Some(Placement::Slot(slot)) => shard_of(slot, self.shards),
                _ => replier,
            };
            match decline {
                _ if replier != self.id => {}
                Some(decline) => self.reject_or_forward(&command, decline, host),
                None => self.reject_write_on_replica(&command, host),
            }
            if matches!(item.work, WorkKind::Subrequest { .. }) && caller.is_some() {
                self.subrequest_outputs.rejected_ordinals.push(item.ordinal);
            }
            return StepOutcome::Done;
        }
        match item.work {
            _ if may_need_all => return self.step_cross_shard(&command, None, host),
            WorkKind::Loan { .. } => return self.step_cross_shard(&command, Some(replier), host),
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
