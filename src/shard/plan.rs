//! Assigns a batch's commands to shards. One pass over the batch builds a *plan*, which gives each shard the list of
//! its own commands, its *worklist*.
//!
//! The core (event-loop thread) that received the batch from clients builds the plan; the core that runs Raft builds it
//! for batches of other nodes. A plan depends on the node's number of shards and is never written to the Raft log. It
//! does not depend on the log position either: if a command's shards depend on the catalog (replicated state other than
//! keys, such as scripts), the command is in every worklist.
//!
//! A command with independent keys on several shards is divided into one *subrequest* per shard. Its *units* are its
//! keys, its key-value pairs or, for a transaction, its queued commands.

use std::ops::Range;

use crate::base::layout::Layout;
use crate::base::slot::{SLOTS, ShardSet, shard_of, slot_of};
use crate::command::{
    KeyScope, MultiShardKind, Renames, ScriptIdentity, Spec, by_id, decode_queued_command,
    for_each_db_key_without_catalog, mutation,
};
use crate::net::resp::{Args, Span};

use super::delivery::BatchOrigin;

/// The node's settings that a plan depends on.
#[derive(Debug, Clone, Copy)]
pub struct PlanOptions {
    pub layout: Layout,
    /// Whether a write must change its keys in the original order, because the change feed or keyspace notifications
    /// expose that order. If so, no write is divided into subrequests.
    pub keeps_change_order: bool,
}

impl PlanOptions {
    /// The options for a node without a change feed or keyspace notifications.
    pub fn without_change_order(layout: Layout) -> PlanOptions {
        PlanOptions {
            layout,
            keeps_change_order: false,
        }
    }
}

/// The worklists of one batch.
#[derive(Debug, Default)]
pub struct Plan {
    /// All worklists, concatenated by shard. Each is in the order of the batch.
    items: Vec<WorkItem>,
    /// For each shard, the end of its worklist in `items`.
    worklist_ends: Vec<u32>,
    /// The arguments of the subrequests.
    subrequest_spans: Vec<Span>,
    pub(super) multi_shard_commands: Vec<MultiShardCommand>,
    /// For each unit (key, pair or queued command) of the multi-shard commands, the shard that owns it.
    owners: Vec<u8>,
    scripts: Vec<ScriptIdentity>,
    /// The number of commands in the batch, reads included.
    pub(super) command_count: u32,
    pub(super) write_count: u32,
    /// The shards whose worklist is not empty.
    pub(super) involved_shards: ShardSet,
    /// The shards that have at least one subrequest.
    pub(super) subrequest_shards: ShardSet,
    /// The shard that combines the replies of subrequests: the shard on the clients' core if there is one, else 0.
    pub(super) collector: usize,
}

/// A command in a worklist.
#[derive(Debug, Clone, Copy)]
pub(super) struct WorkItem {
    /// Byte offset into the batch's writes, or into its reads.
    pub offset: u32,
    /// The number of earlier commands in the batch, reads included.
    pub ordinal: u32,
    pub writes_before: u32,
    pub work: WorkKind,
}

/// A shard's role in a command.
#[derive(Debug, Clone, Copy)]
pub(super) enum WorkKind {
    /// All keys are on this shard.
    SingleShard,
    /// The shard runs the command on its own keys. `command_index` indexes the plan's multi-shard commands, and
    /// `start..end` is the range of the arguments in `Plan::subrequest_spans`.
    Subrequest {
        command_index: u32,
        start: u32,
        end: u32,
    },
    /// The shard lends the slots of its keys to `coordinator`, or runs the command if it is the coordinator.
    Loan { coordinator: u8 },
    /// A script whose declared keys are all in one slot, which shard `home` owns. `name` indexes the plan's scripts.
    Script { name: u32, home: u8 },
    /// The shard's role is determined only when the command is applied.
    DecidedAtApply,
}

/// A command that runs as one subrequest per shard.
#[derive(Debug)]
pub(super) struct MultiShardCommand {
    pub kind: MultiShardKind,
    /// `offset` and `ordinal` are as in [`WorkItem`].
    pub offset: u32,
    pub ordinal: u32,
    pub shards: ShardSet,
    /// The range of this command's units in the plan's `owners`.
    owners: Range<usize>,
}

impl Plan {
    /// Plans the writes in `commands` and, if this node proposed the batch, the reads between them in `local`.
    /// O(commands + keys).
    pub fn new(commands: &[u8], local: Option<&BatchOrigin>, routing: PlanOptions) -> Plan {
        let layout = routing.layout;
        let origin = local.and_then(|local| layout.shard_on(local.core));
        let mut planner = Planner {
            plan: Plan {
                collector: origin.filter(|shard| *shard < layout.shards).unwrap_or(0),
                ..Plan::default()
            },
            shards: layout.shards,
            items: Vec::with_capacity(local.map_or(0, |local| local.callers.len())),
            coordinator: None,
            units: Vec::new(),
            queued_spans: Vec::new(),
        };
        let (mut write_at, mut read_at, mut spans) = (0, 0, Vec::new());
        loop {
            let ordinal = planner.plan.command_count;
            let (is_read, bytes, at) =
                match local.map(|local| (local, local.callers.get(ordinal as usize))) {
                    Some((_, None)) => break,
                    None if write_at >= commands.len() => break,
                    Some((local, Some(caller))) if caller.is_read => {
                        (true, &local.reads[..], &mut read_at)
                    }
                    _ => (false, commands, &mut write_at),
                };
            let item = WorkItem {
                offset: *at as u32,
                ordinal,
                writes_before: planner.plan.write_count,
                work: WorkKind::DecidedAtApply,
            };
            let Some(length) = planner.route(
                item,
                &bytes[*at..],
                is_read || !routing.keeps_change_order,
                &mut spans,
            ) else {
                // The command is malformed. Every shard stops at it and reports a fatal error.
                planner.push_to_all_shards(item);
                break;
            };
            *at += length;
            planner.plan.command_count += 1;
            planner.plan.write_count += u32::from(!is_read);
        }
        planner.finish()
    }

    #[inline]
    pub(super) fn worklist(&self, shard: usize) -> &[WorkItem] {
        let start = shard
            .checked_sub(1)
            .map_or(0, |before| self.worklist_ends[before]);
        &self.items[start as usize..self.worklist_ends[shard] as usize]
    }

    /// The arguments of a subrequest of the command at the start of `bytes`.
    #[inline]
    pub(super) fn args<'a>(&'a self, bytes: &'a [u8], start: u32, end: u32) -> Args<'a> {
        Args::new(bytes, &self.subrequest_spans[start as usize..end as usize])
    }

    /// The shard of each key, pair or queued command.
    #[inline]
    pub(super) fn owners(&self, multi_shard: &MultiShardCommand) -> &[u8] {
        &self.owners[multi_shard.owners.clone()]
    }

    #[inline]
    pub(super) fn script(&self, name: u32) -> &ScriptIdentity {
        &self.scripts[name as usize]
    }
}

struct Planner {
    plan: Plan,
    shards: usize,
    /// The work items in the order of the batch, each with its shard.
    items: Vec<(u8, WorkItem)>,
    /// The shard that runs all of the batch's commands that borrow keys from other shards. With a single coordinator,
    /// the other shards can run ahead and lend their keys early, so the coordinator does not wait for each loan
    /// separately.
    coordinator: Option<usize>,
    /// Scratch space: the shard and the first argument's index of each unit.
    units: Vec<(u8, u32)>,
    /// Scratch space: the arguments of a queued command.
    queued_spans: Vec<Span>,
}

impl Planner {
    /// Routes the command at the start of `bytes`, and returns its length; `None` if it is malformed.
    #[inline]
    fn route(
        &mut self,
        item: WorkItem,
        bytes: &[u8],
        allows_subrequests: bool,
        spans: &mut Vec<Span>,
    ) -> Option<usize> {
        let header = mutation::parse_header(bytes)?;
        if usize::from(header.slot) < SLOTS {
            self.push(
                shard_of(header.slot, self.shards),
                item,
                WorkKind::SingleShard,
            );
            return Some(header.length);
        }
        let (spec, args) = (
            by_id(header.id)?,
            mutation::parse_args(bytes, header, spans)?,
        );
        if let Some((name, slot)) = ScriptIdentity::from_request(spec, args)
            && !Renames::of_command(bytes, header).reuse_a_name()
        {
            if self.plan.scripts.last() != Some(&name) {
                self.plan.scripts.push(name);
            }
            let work = WorkKind::Script {
                name: self.plan.scripts.len() as u32 - 1,
                home: shard_of(slot, self.shards) as u8,
            };
            self.push_to_all_shards(WorkItem { work, ..item });
        } else if !allows_subrequests || self.route_subrequests(item, spec, args).is_none() {
            self.route_by_keys(item, spec, header.db, args);
        }
        Some(header.length)
    }

    /// Routes a command as subrequests, or undivided if one shard has all its keys. `None` if it cannot be divided.
    fn route_subrequests(&mut self, item: WorkItem, spec: &Spec, args: Args<'_>) -> Option<()> {
        let kind = MultiShardKind::for_request(spec, args)?;
        let (first, step) = kind.item_layout();
        let mut shards = ShardSet::default();
        self.units.clear();
        for at in (first..args.len()).step_by(step) {
            let shard = match kind {
                MultiShardKind::Transaction => self.shard_of_queued_command(args.get(at))?,
                _ => shard_of(slot_of(args.get(at)), self.shards),
            };
            shards.insert(shard);
            self.units.push((shard as u8, at as u32));
        }
        if shards.len() < 2 {
            self.push(
                shards.iter().next().unwrap_or(0),
                item,
                WorkKind::SingleShard,
            );
            return Some(());
        }
        let plan = &mut self.plan;
        let (command_index, begin) = (plan.multi_shard_commands.len() as u32, plan.owners.len());
        plan.owners.extend(self.units.iter().map(|unit| unit.0));
        plan.subrequest_shards.extend(shards);
        plan.multi_shard_commands.push(MultiShardCommand {
            kind,
            offset: item.offset,
            ordinal: item.ordinal,
            shards,
            owners: begin..plan.owners.len(),
        });
        self.units.sort_unstable();
        for units in self.units.chunk_by(|one, next| one.0 == next.0) {
            let start = plan.subrequest_spans.len() as u32;
            plan.subrequest_spans.push(args.spans()[0]);
            for (_, at) in units {
                plan.subrequest_spans
                    .extend(&args.spans()[*at as usize..][..step]);
            }
            let end = plan.subrequest_spans.len() as u32;
            let work = WorkKind::Subrequest {
                command_index,
                start,
                end,
            };
            self.items.push((units[0].0, WorkItem { work, ..item }));
        }
        Some(())
    }

    /// The shard of a transaction's queued command. `None` unless it can run independently on exactly one shard.
    fn shard_of_queued_command(&mut self, queued: &[u8]) -> Option<usize> {
        let (spec, db, args) = decode_queued_command(queued, &mut self.queued_spans)?;
        let (shards, first) = key_shards(spec, db, args, self.shards)?;
        (MultiShardKind::affects_only_keys(spec) && shards.len() == 1).then_some(first)
    }

    fn route_by_keys(&mut self, item: WorkItem, spec: &Spec, db: u8, args: Args<'_>) {
        let Some((mut shards, first)) = key_shards(spec, db, args, self.shards) else {
            return self.push_to_all_shards(item);
        };
        if shards.len() < 2 {
            return self.push(first, item, WorkKind::SingleShard);
        }
        // A blocked client's command must run on the same shard each time.
        let coordinator = match spec.blocking {
            Some(_) => first,
            None => *self.coordinator.get_or_insert(first),
        };
        shards.insert(coordinator);
        let coordinator = coordinator as u8;
        for shard in shards.iter() {
            self.push(shard, item, WorkKind::Loan { coordinator });
        }
    }

    #[inline]
    fn push(&mut self, shard: usize, item: WorkItem, work: WorkKind) {
        self.items.push((shard as u8, WorkItem { work, ..item }));
    }

    fn push_to_all_shards(&mut self, item: WorkItem) {
        self.items
            .extend((0..self.shards).map(|shard| (shard as u8, item)));
    }

    /// Groups the items by shard, with a counting sort.
    fn finish(self) -> Plan {
        let Planner {
            mut plan,
            items,
            shards,
            ..
        } = self;
        plan.worklist_ends = vec![0; shards];
        for (shard, _) in &items {
            plan.worklist_ends[usize::from(*shard)] += 1;
        }
        let mut start = 0;
        for (shard, end) in plan.worklist_ends.iter_mut().enumerate() {
            if *end > 0 {
                plan.involved_shards.insert(shard);
            }
            start += std::mem::replace(end, start);
        }
        plan.items = items.iter().map(|(_, item)| *item).collect();
        for (shard, item) in items {
            let end = &mut plan.worklist_ends[usize::from(shard)];
            plan.items[*end as usize] = item;
            *end += 1;
        }
        plan
    }
}

/// The shards of a command's keys, and the shard of its first key (0 if it has no keys). `None` if the command may
/// touch keys that are not in its arguments.
fn key_shards(spec: &Spec, db: u8, args: Args<'_>, count: usize) -> Option<(ShardSet, usize)> {
    let (mut shards, mut first) = (ShardSet::default(), None);
    let scope = for_each_db_key_without_catalog(spec, db, args, &mut |_, key| {
        let shard = shard_of(slot_of(key), count);
        shards.insert(shard);
        first.get_or_insert(shard);
    });
    (scope == KeyScope::Named).then_some((shards, first.unwrap_or(0)))
}
