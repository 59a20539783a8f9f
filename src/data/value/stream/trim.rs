//! Trimming: removes a stream's oldest entries.

use crate::data::value::recording;

use super::block::Block;
use super::{Stream, StreamEdit, StreamId};

#[derive(Debug, Clone, Copy)]
pub enum TrimThreshold {
    /// `MAXLEN`: keep at most this many entries.
    MaxLen(usize),
    /// `MINID`: remove the entries below this id.
    MinId(StreamId),
}

impl TrimThreshold {
    /// Whether the threshold trims all of `block`, when that is the first block of a stream of `len` entries.
    fn removes_whole_block(self, block: &Block, len: usize) -> bool {
        match self {
            TrimThreshold::MaxLen(length) => {
                len >= length.saturating_add(block.live_count as usize)
            }
            TrimThreshold::MinId(id) => block.last_id < id,
        }
    }
}

/// How a deletion treats an entry that consumer groups refer to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ReferencePolicy {
    /// `KEEPREF`: the entry is deleted, but stays pending in the groups.
    #[default]
    Keep,
    /// `DELREF`: the entry is deleted, along with its pending records.
    Delete,
    /// `ACKED`: the entry is kept until every group has read and acknowledged it.
    Acked,
}

/// The trimming options of `XTRIM` and `XADD`.
#[derive(Debug, Clone, Copy)]
pub struct TrimOptions {
    pub threshold: TrimThreshold,
    /// Remove only entire blocks, which may leave extra entries. As in Redis, applies only with
    /// [`ReferencePolicy::Keep`].
    pub is_approximate: bool,
    /// The maximum number of entries to remove.
    pub limit: usize,
    pub references: ReferencePolicy,
}

/// The entries that a trim would remove.
#[derive(Debug, Clone, Default)]
pub struct TrimPlan {
    /// The number of leading blocks to remove.
    leading_blocks: usize,
    /// The number of entries to remove from the next block.
    entries_in_next_block: usize,
    /// Used instead of `leading_blocks` and `entries_in_next_block` for `ACKED`, which skips unacknowledged entries.
    /// Each item is a block index and the ids to remove from that block.
    ids_by_block: Vec<(usize, Vec<StreamId>)>,
    /// Removed ids whose pending records must be removed too.
    pending_ids: Vec<StreamId>,
}

impl TrimPlan {
    pub fn is_empty(&self) -> bool {
        self.leading_blocks + self.entries_in_next_block == 0 && self.ids_by_block.is_empty()
    }

    /// Returns the ids whose removal a plain `XTRIM MAXLEN` would not reproduce: entries that `ACKED` removes
    /// individually, and entries whose pending records `DELREF` removes.
    pub fn into_ids_beyond_plain_trim(self) -> Vec<StreamId> {
        let scattered = self.ids_by_block.into_iter().flat_map(|(_, ids)| ids);
        scattered.chain(self.pending_ids).collect()
    }
}

impl Stream {
    /// Computes what `trim` would remove. O(removed blocks + entries of a block); for `DELREF` and `ACKED`, O(visited
    /// entries) per group.
    pub fn plan_trim(&self, trim: &TrimOptions) -> TrimPlan {
        match trim.references {
            ReferencePolicy::Acked if !self.groups.is_empty() => self.plan_acknowledged_trim(trim),
            ReferencePolicy::Delete => {
                let plan = self.plan_prefix_trim(trim);
                let pending_ids = self.pending_ids_removed_by_plan(&plan);
                TrimPlan {
                    pending_ids,
                    ..plan
                }
            }
            _ => self.plan_prefix_trim(trim),
        }
    }

    /// The ids that `plan` removes and that are pending in a group.
    fn pending_ids_removed_by_plan(&self, plan: &TrimPlan) -> Vec<StreamId> {
        let Some(first) = self.first().filter(|_| !plan.is_empty()) else {
            return Vec::new();
        };
        let rest = self.blocks.range(plan.leading_blocks..);
        let first_kept = rest
            .flat_map(Block::entries)
            .nth(plan.entries_in_next_block);
        let pending = self.groups.values().flat_map(|group| {
            let ids = group.pending_from_id(first.id).map(|pending| pending.id);
            ids.take_while(|id| first_kept.is_none_or(|first_kept| *id < first_kept.id))
        });
        pending.filter(|id| self.contains(*id)).collect()
    }

    /// Plans an `ACKED` trim, which skips entries that some group has not acknowledged. As in Redis, it stops after the
    /// first block that an unconditional trim would not remove entirely.
    fn plan_acknowledged_trim(&self, trim: &TrimOptions) -> TrimPlan {
        let read_by_all = self.groups.values().map(|group| group.last_id).min();
        let (mut plan, mut removed) = (TrimPlan::default(), 0);
        for (block_index, block) in self.blocks.iter().enumerate() {
            if Some(block.first_id) > read_by_all
                || removed + block.live_count as usize > trim.limit
            {
                break;
            }
            let ids = block.entries().map(|entry| entry.id);
            let acknowledged = ids.filter(|id| !self.is_unacknowledged(*id));
            let ids: Vec<StreamId> = match trim.threshold {
                TrimThreshold::MaxLen(length) => acknowledged
                    .take((self.len - removed).saturating_sub(length))
                    .collect(),
                TrimThreshold::MinId(min) => acknowledged.take_while(|id| *id < min).collect(),
            };
            let is_last = !trim
                .threshold
                .removes_whole_block(block, self.len - removed);
            removed += ids.len();
            if !ids.is_empty() {
                plan.ids_by_block.push((block_index, ids));
            }
            if is_last {
                break;
            }
        }
        plan
    }

    fn plan_prefix_trim(&self, trim: &TrimOptions) -> TrimPlan {
        let (mut plan, mut removed) = (TrimPlan::default(), 0);
        for block in self.blocks.iter() {
            let live = block.live_count as usize;
            if removed + live > trim.limit {
                break;
            }
            if trim
                .threshold
                .removes_whole_block(block, self.len - removed)
            {
                plan.leading_blocks += 1;
                removed += live;
                continue;
            }
            if !trim.is_approximate || trim.references != ReferencePolicy::Keep {
                plan.entries_in_next_block = match trim.threshold {
                    TrimThreshold::MaxLen(length) => (self.len - removed).saturating_sub(length),
                    TrimThreshold::MinId(id) => {
                        block.entries().take_while(|entry| entry.id < id).count()
                    }
                };
            }
            break;
        }
        plan
    }

    /// Applies a plan from [`Stream::plan_trim`]; the stream must not have changed since. Returns the number of removed
    /// entries.
    pub fn trim(&mut self, plan: TrimPlan) -> usize {
        let before = self.len;
        for id in plan.pending_ids {
            self.remove_from_pending_lists(id);
        }
        // Go backwards, since removing a block shifts the later indexes.
        for (block_index, ids) in plan.ids_by_block.iter().rev() {
            self.update_block(*block_index, |block| block.delete_ids(ids));
            self.len -= ids.len();
            self.reclaim_block(*block_index);
        }
        for block in self.blocks.range(..plan.leading_blocks) {
            self.len -= block.live_count as usize;
            self.entry_bytes -= block.byte_len();
        }
        if plan.leading_blocks > 0 {
            recording::record(self, |stream| {
                let removed = stream.blocks.range(..plan.leading_blocks).cloned();
                StreamEdit::BlocksRemoved(0, removed.collect())
            });
        }
        self.blocks.remove_range(0..plan.leading_blocks);
        if plan.entries_in_next_block > 0 {
            self.update_block(0, |block| block.delete_oldest(plan.entries_in_next_block));
            self.len -= plan.entries_in_next_block;
            self.reclaim_block(0);
        }
        self.blocks.shrink_if_sparse();
        before - self.len
    }
}
