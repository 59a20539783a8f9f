//! Runs a shard's worklists of a delivery, on a node with several shards.

use std::sync::Arc;

use crate::base::layout::Layout;
use crate::base::slot::{Placement, shard_of};
use crate::command::{Split, mutation};
use crate::data::keyspace::PREFETCH_BATCH;

use super::delivery::{Caller, Delivery, Part};
use super::execute::{Command, Host};
use super::plan::{Item, Plan, Routing, Work};
use super::worker::{Cursor, Shard, Step};

/// The keys of a piece that the worklist prefetches. A handler does so itself if it has more.
const PIECE_KEYS_AHEAD: usize = 2;

/// The caller of a command of a part, and the bytes that begin with the command.
#[inline]
pub(super) fn locate<'d>(
    delivery: &'d Delivery,
    part: &'d Part,
    ordinal: u32,
    at: u32,
) -> (Option<&'d Caller>, &'d [u8]) {
    let local = part.local.as_deref();
    let caller = local.and_then(|local| local.callers.get(ordinal as usize));
    let bytes = match (local, caller) {
        (Some(local), Some(caller)) if caller.read => &local.reads,
        _ => &delivery.payload[part.commands.clone()],
    };
    (caller, &bytes[at as usize..])
}

impl Shard {
    /// The plan of a part. The router has made it, unless the delivery came without one.
    #[inline]
    pub(super) fn plan_of<'d>(&self, delivery: &Delivery, part: &'d Part) -> &'d Plan {
        part.plan(
            &delivery.payload,
            Routing::unobserved(Layout::new(self.shards, false)),
        )
    }

    /// Runs what is left of `delivery`. Returns false if it waits for another shard or the next iteration.
    pub(super) fn run_worklists(&mut self, delivery: &Arc<Delivery>, host: &mut impl Host) -> bool {
        while let Some(part) = delivery.parts.get(self.cursor.part) {
            let plan = self.plan_of(delivery, part);
            let worklist = plan.worklist(self.id);
            while let Some(item) = worklist.get(self.cursor.item) {
                if self.cursor.item >= self.cursor.prefetched {
                    self.cursor.prefetched =
                        self.cursor.item + self.prefetch_worklist(delivery, part, plan);
                }
                if self.step_item(delivery, part, plan, item, host) == Step::Stalled {
                    return false;
                }
                self.cursor.item += 1;
                self.cursor.ran = false;
                if self.held.is_some() {
                    return false;
                }
                if host.should_yield() {
                    self.interrupted = true;
                    return false;
                }
            }
            if part.local.is_some() && plan.with_pieces.contains(self.id) {
                self.send_pieces(delivery, plan, host);
            }
            self.cursor = Cursor {
                part: self.cursor.part + 1,
                ordinal: self.cursor.ordinal + plan.commands,
                writes: self.cursor.writes + plan.writes,
                has_started: true,
                ..Cursor::default()
            };
        }
        true
    }

    /// Prefetches the keys of the next items. Returns the number of items covered.
    fn prefetch_worklist(&self, delivery: &Delivery, part: &Part, plan: &Plan) -> usize {
        let (mut keys, mut count, mut items) = ([(0, &[][..]); PREFETCH_BATCH], 0, 0);
        for item in &plan.worklist(self.id)[self.cursor.item..] {
            if count + PIECE_KEYS_AHEAD > PREFETCH_BATCH {
                break;
            }
            items += 1;
            if !matches!(item.work, Work::Unsplit | Work::Piece { .. }) {
                continue;
            }
            let (_, bytes) = locate(delivery, part, item.ordinal, item.at);
            let mut push = |command: &[u8], key| {
                keys[count] = (mutation::head(command).map_or(0, |head| head.db), key);
                count += 1;
            };
            let Work::Piece { split, start, end } = item.work else {
                push(bytes, mutation::first_argument(bytes).unwrap_or_default());
                continue;
            };
            let kind = plan.splits[split as usize].kind;
            let units = plan
                .args(bytes, start, end)
                .iter_from(1)
                .step_by(kind.units().1);
            for unit in units.take(PIECE_KEYS_AHEAD) {
                match kind {
                    Split::Queued => push(unit, mutation::first_argument(unit).unwrap_or_default()),
                    _ => push(bytes, unit),
                }
            }
        }
        self.keyspace.prefetch(keys[..count].iter().copied());
        items
    }

    #[inline]
    fn step_item(
        &mut self,
        delivery: &Delivery,
        part: &Part,
        plan: &Plan,
        item: &Item,
        host: &mut impl Host,
    ) -> Step {
        let id = (delivery.id, self.cursor.ordinal + item.ordinal);
        if Some(id) <= self.skip_through {
            return Step::Done;
        }
        let is_confined = match item.work {
            // If all keyspaces are here already, the script runs on them.
            Work::Script { .. } if self.continues_gathered(id) => false,
            Work::Script { name, .. } => self.confinement.holds(&self.catalog, plan.script(name)),
            _ => false,
        };
        let may_need_all =
            matches!(item.work, Work::Script { .. } | Work::Unplanned) && !is_confined;
        if self.gathered.is_some() && !(may_need_all && self.continues_gathered(id)) {
            self.return_keyspaces(None, host);
        }
        // The shard that replies if the command is refused.
        let replier = match item.work {
            Work::Unsplit => self.id,
            Work::Script { home, .. } if is_confined => usize::from(home),
            Work::Piece { split, .. } => usize::from(plan.owners(&plan.splits[split as usize])[0]),
            Work::Loan { coordinator } => usize::from(coordinator),
            Work::Script { .. } | Work::Unplanned => 0,
        };
        if is_confined && replier != self.id {
            return Step::Done;
        }
        let (caller, bytes) = locate(delivery, part, item.ordinal, item.at);
        let Some((head, spec)) = self.decode(bytes) else {
            return Step::Stalled;
        };
        let ordinals = (id.1, self.cursor.writes + item.writes);
        let command = Command::logged(delivery, part, ordinals, caller, (head, spec, bytes));
        let misplaced = self
            .served_slots
            .and_then(|slots| self.misplaced(&command, slots));
        if misplaced.is_some() || self.is_refused(&command) {
            // One shard hands back all commands of a slot, so that they stay in order.
            let replier = match misplaced {
                Some(Placement::Slot(slot)) => shard_of(slot, self.shards),
                _ => replier,
            };
            match misplaced {
                _ if replier != self.id => {}
                Some(placement) => self.reject_misplaced(&command, placement, host),
                None => self.refuse(&command, host),
            }
            if matches!(item.work, Work::Piece { .. }) && caller.is_some() {
                self.pieces.refused.push(item.ordinal);
            }
            return Step::Done;
        }
        match item.work {
            _ if may_need_all => return self.step_cross_shard(&command, None, host),
            Work::Loan { .. } => return self.step_cross_shard(&command, Some(replier), host),
            _ if !self.lent.is_empty() && self.touches_lent(bytes) => return Step::Stalled,
            Work::Piece { split, start, end } => {
                let split = &plan.splits[split as usize];
                let args = plan.args(bytes, start, end);
                self.run_piece(&command, split, plan.owners(split), args, host);
            }
            _ => self.execute(&command, &mut [], host),
        }
        Step::Done
    }
}
