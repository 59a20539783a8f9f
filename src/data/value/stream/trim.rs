//! Trimming: removes a stream's oldest entries.

use crate::base::limits::INLINE_FREE_ELEMENTS_MAX;
use crate::rt::discard;

use super::block::Block;
use super::{Stream, StreamId};

/// The threshold of a trim.
#[derive(Debug, Clone, Copy)]
pub enum TrimTo {
    /// `MAXLEN`: keep at most this many entries.
    Length(usize),
    /// `MINID`: remove the entries below this id.
    Id(StreamId),
}

impl TrimTo {
    /// Whether all of a block is beyond the threshold, in a stream of `len` entries.
    fn covers(self, block: &Block, len: usize) -> bool {
        match self {
            TrimTo::Length(length) => len >= length.saturating_add(block.live as usize),
            TrimTo::Id(id) => block.last < id,
        }
    }
}

/// How a deletion treats an entry that consumer groups refer to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum References {
    /// `KEEPREF`: it is deleted, and stays pending.
    #[default]
    Keep,
    /// `DELREF`: it is deleted, along with its pending records.
    Delete,
    /// `ACKED`: it stays until every group has read and acknowledged it.
    Acked,
}

/// How a stream is trimmed.
#[derive(Debug, Clone, Copy)]
pub struct Trim {
    pub to: TrimTo,
    /// Remove only entire blocks, which may leave extra entries. As in Redis, applies only with [`References::Keep`].
    pub is_approximate: bool,
    /// The maximum number of entries to remove.
    pub limit: usize,
    pub references: References,
}

/// The entries that a trim would remove.
#[derive(Debug, Clone, Default)]
pub struct TrimPlan {
    /// The number of leading blocks to remove.
    blocks: usize,
    /// The number of entries to remove from the next block.
    entries: usize,
    /// Used instead of `blocks` and `entries` if some entries must stay: block indexes, each with the ids to remove.
    scattered: Vec<(usize, Vec<StreamId>)>,
    /// Removed ids whose pending records must be removed too.
    pending: Vec<StreamId>,
}

impl TrimPlan {
    pub fn is_empty(&self) -> bool {
        self.blocks + self.entries == 0 && self.scattered.is_empty()
    }

    /// The ids that the new length does not imply: those removed out of order, and those that stop being pending.
    pub fn into_ids(self) -> Vec<StreamId> {
        let scattered = self.scattered.into_iter().flat_map(|(_, ids)| ids);
        scattered.chain(self.pending).collect()
    }
}

impl Stream {
    /// Computes what `trim` would remove. O(removed blocks + entries of a block); for `DELREF` and `ACKED`, O(visited
    /// entries) per group.
    pub fn plan_trim(&self, trim: &Trim) -> TrimPlan {
        match trim.references {
            References::Acked if !self.groups.is_empty() => self.plan_acknowledged(trim),
            References::Delete => {
                let plan = self.plan_front(trim);
                let pending = self.pending_in(&plan);
                TrimPlan { pending, ..plan }
            }
            _ => self.plan_front(trim),
        }
    }

    /// The ids that `plan` removes and that are pending in a group.
    fn pending_in(&self, plan: &TrimPlan) -> Vec<StreamId> {
        let Some(first) = self.first().filter(|_| !plan.is_empty()) else {
            return Vec::new();
        };
        let rest = self.blocks.range(plan.blocks..);
        let first_kept = rest.flat_map(Block::entries).nth(plan.entries);
        let pending = self.groups.values().flat_map(|group| {
            let ids = group.pending_from(first.id).map(|pending| pending.id);
            ids.take_while(|id| first_kept.is_none_or(|first_kept| *id < first_kept.id))
        });
        pending.filter(|id| self.contains(*id)).collect()
    }

    /// Skips entries that some group has not acknowledged. As in Redis, stops after the first block that an
    /// unconditional trim would not remove entirely.
    fn plan_acknowledged(&self, trim: &Trim) -> TrimPlan {
        let read_by_all = self.groups.values().map(|group| group.last_id).min();
        let (mut plan, mut removed) = (TrimPlan::default(), 0);
        for (at, block) in self.blocks.iter().enumerate() {
            if Some(block.first) > read_by_all || removed + block.live as usize > trim.limit {
                break;
            }
            let ids = block.entries().map(|entry| entry.id);
            let acknowledged = ids.filter(|id| !self.is_unacknowledged(*id));
            let ids: Vec<StreamId> = match trim.to {
                TrimTo::Length(length) => acknowledged
                    .take((self.len - removed).saturating_sub(length))
                    .collect(),
                TrimTo::Id(min) => acknowledged.take_while(|id| *id < min).collect(),
            };
            let is_last = !trim.to.covers(block, self.len - removed);
            removed += ids.len();
            if !ids.is_empty() {
                plan.scattered.push((at, ids));
            }
            if is_last {
                break;
            }
        }
        plan
    }

    fn plan_front(&self, trim: &Trim) -> TrimPlan {
        let (mut plan, mut removed) = (TrimPlan::default(), 0);
        for block in &self.blocks {
            let live = block.live as usize;
            if removed + live > trim.limit {
                break;
            }
            if trim.to.covers(block, self.len - removed) {
                plan.blocks += 1;
                removed += live;
                continue;
            }
            if !trim.is_approximate || trim.references != References::Keep {
                plan.entries = match trim.to {
                    TrimTo::Length(length) => (self.len - removed).saturating_sub(length),
                    TrimTo::Id(id) => block.entries().take_while(|entry| entry.id < id).count(),
                };
            }
            break;
        }
        plan
    }

    /// Applies a plan just computed by [`Stream::plan_trim`]. Returns the number of removed entries.
    pub fn trim(&mut self, plan: TrimPlan) -> usize {
        let before = self.len;
        for id in plan.pending {
            self.remove_references(id);
        }
        // Go backwards, since removing a block shifts the later indexes.
        for (at, ids) in plan.scattered.iter().rev() {
            self.change_block(*at, |block| block.delete_all(ids));
            self.len -= ids.len();
            self.reclaim_block(*at);
        }
        for block in self.blocks.range(..plan.blocks) {
            self.len -= block.live as usize;
            self.entry_bytes -= block.bytes();
        }
        let removed = self.blocks.drain(..plan.blocks);
        if removed.len() > INLINE_FREE_ELEMENTS_MAX {
            discard(removed.collect::<Vec<_>>());
        } else {
            drop(removed);
        }
        if plan.entries > 0 {
            self.change_block(0, |block| block.delete_front(plan.entries));
            self.len -= plan.entries;
            self.reclaim_block(0);
        }
        if self.blocks.len() < self.blocks.capacity() / 4 {
            self.blocks.shrink_to(2 * self.blocks.len());
        }
        before - self.len
    }
}
