//! Trimming: what goes from the front of a stream.

use crate::limits::FREED_HERE_MAX;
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
pub struct Cut {
    /// Whole blocks from the front.
    blocks: usize,
    /// Entries of the block behind them.
    entries: usize,
    /// In place of those two, where some entries have to stay: blocks by index, each with the ids that go.
    scattered: Vec<(usize, Vec<StreamId>)>,
    /// Ids that go and are to be pending no more.
    pending: Vec<StreamId>,
}

impl Cut {
    pub fn is_nothing(&self) -> bool {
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
    pub fn cut(&self, trim: &Trim) -> Cut {
        match trim.references {
            References::Acked if !self.groups.is_empty() => self.cut_acknowledged(trim),
            References::Delete => {
                let cut = self.cut_front(trim);
                let pending = self.pending_in(&cut);
                Cut { pending, ..cut }
            }
            _ => self.cut_front(trim),
        }
    }

    /// The ids at the front that go with `cut` and are pending in a group.
    fn pending_in(&self, cut: &Cut) -> Vec<StreamId> {
        let Some(first) = self.first().filter(|_| !cut.is_nothing()) else {
            return Vec::new();
        };
        let rest = self.blocks.range(cut.blocks..);
        let kept = rest.flat_map(Block::entries).nth(cut.entries);
        let pending = self.groups.values().flat_map(|group| {
            let ids = group.pending_from(first.id).map(|pending| pending.id);
            ids.take_while(|id| kept.is_none_or(|kept| *id < kept.id))
        });
        pending.filter(|id| self.contains(*id)).collect()
    }

    /// Skips the entries that a group awaits. As in Redis, it ends
    /// with the first block that an unconditional trim would not remove as a whole.
    fn cut_acknowledged(&self, trim: &Trim) -> Cut {
        let read_by_all = self.groups.values().map(|group| group.last_id).min();
        let (mut cut, mut gone) = (Cut::default(), 0);
        for (at, block) in self.blocks.iter().enumerate() {
            if Some(block.first) > read_by_all || gone + block.live as usize > trim.limit {
                break;
            }
            let ids = block.entries().map(|entry| entry.id);
            let free = ids.filter(|id| !self.is_awaited(*id));
            let ids: Vec<StreamId> = match trim.to {
                TrimTo::Length(length) => free
                    .take((self.len - gone).saturating_sub(length))
                    .collect(),
                TrimTo::Id(min) => free.take_while(|id| *id < min).collect(),
            };
            let is_last = !trim.to.covers(block, self.len - gone);
            gone += ids.len();
            if !ids.is_empty() {
                cut.scattered.push((at, ids));
            }
            if is_last {
                break;
            }
        }
        cut
    }

    fn cut_front(&self, trim: &Trim) -> Cut {
        let (mut cut, mut gone) = (Cut::default(), 0);
        for block in &self.blocks {
            let live = block.live as usize;
            if gone + live > trim.limit {
                break;
            }
            if trim.to.covers(block, self.len - gone) {
                cut.blocks += 1;
                gone += live;
                continue;
            }
            if !trim.is_approximate || trim.references != References::Keep {
                cut.entries = match trim.to {
                    TrimTo::Length(length) => (self.len - gone).saturating_sub(length),
                    TrimTo::Id(id) => block.entries().take_while(|entry| entry.id < id).count(),
                };
            }
            break;
        }
        cut
    }

    /// Takes away what was found by [`Stream::cut`] just before. Answers how many entries went.
    pub fn trim(&mut self, cut: Cut) -> usize {
        let before = self.len;
        for id in cut.pending {
            self.remove_references(id);
        }
        // From the back: a block that goes moves those after it.
        for (at, ids) in cut.scattered.iter().rev() {
            self.change_block(*at, |block| block.delete_all(ids));
            self.len -= ids.len();
            self.tidy(*at);
        }
        for block in self.blocks.range(..cut.blocks) {
            self.len -= block.live as usize;
            self.entry_bytes -= block.bytes();
        }
        let gone = self.blocks.drain(..cut.blocks);
        if gone.len() > FREED_HERE_MAX {
            discard(gone.collect::<Vec<_>>());
        } else {
            drop(gone);
        }
        if cut.entries > 0 {
            self.change_block(0, |block| block.delete_front(cut.entries));
            self.len -= cut.entries;
            self.tidy(0);
        }
        if self.blocks.len() < self.blocks.capacity() / 4 {
            self.blocks.shrink_to(2 * self.blocks.len());
        }
        before - self.len
    }
}
