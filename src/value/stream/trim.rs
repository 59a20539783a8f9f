//! Trimming: what goes from the front of a stream.

use crate::limits::INLINE_FREE_ELEMENTS_MAX;
use crate::rt::discard;

use super::block::Block;
use super::{Stream, StreamId};

/// Up to where a stream is trimmed.
#[derive(Debug, Clone, Copy)]
pub enum TrimTo {
    /// No more than so many entries stay.
    Length(usize),
    /// No entry below this id stays.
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

/// What happens to an entry that is to be deleted while consumer groups refer to it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum References {
    /// `KEEPREF`: it is deleted, and stays pending.
    #[default]
    Keep,
    /// `DELREF`: it is deleted, and is pending no more.
    Delete,
    /// `ACKED`: it stays until every group has read and acknowledged it.
    Acked,
}

/// How a stream is trimmed.
#[derive(Debug, Clone, Copy)]
pub struct Trim {
    pub to: TrimTo,
    /// Only whole blocks go, so that more may stay. As in Redis, this holds only with [`References::Keep`].
    pub is_approximate: bool,
    /// How many entries go at most.
    pub limit: usize,
    pub references: References,
}

/// What a trim takes away.
#[derive(Debug, Clone, Default)]
pub struct TrimPlan {
    /// Whole blocks from the front.
    blocks: usize,
    /// Entries of the block behind them.
    entries: usize,
    /// In place of those two, where some entries have to stay: blocks by index, each with the ids that go.
    scattered: Vec<(usize, Vec<StreamId>)>,
    /// Ids that go and are to be pending no more.
    pending: Vec<StreamId>,
}

impl TrimPlan {
    pub fn is_empty(&self) -> bool {
        self.blocks + self.entries == 0 && self.scattered.is_empty()
    }

    /// The ids of which the new length does not tell: those that go out of order, or stop being pending.
    pub fn into_ids(self) -> Vec<StreamId> {
        let scattered = self.scattered.into_iter().flat_map(|(_, ids)| ids);
        scattered.chain(self.pending).collect()
    }
}

impl Stream {
    /// What `trim` would take away now. O(blocks that go + entries of a block); where groups count, O(entries
    /// that are looked at) for each group.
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

    /// The ids at the front that go with `plan` and are pending in a group.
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

    /// Skips the entries that a group awaits. As in Redis, it ends
    /// with the first block that an unconditional trim would not remove as a whole.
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

    /// Takes away what was found by [`Stream::plan_trim`] just before. Answers how many entries went.
    pub fn trim(&mut self, plan: TrimPlan) -> usize {
        let before = self.len;
        for id in plan.pending {
            self.remove_references(id);
        }
        // From the back: a block that goes moves those after it.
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
