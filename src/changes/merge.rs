//! The shards' parts, joined in the order of the log.

use std::collections::VecDeque;

use super::buffer::{PLACE_BYTES, Part};

/// What was told and not written.
pub(super) struct Join {
    shards: Vec<Shard>,
    /// Bytes that it has let go of.
    pub freed: usize,
}

#[derive(Default)]
struct Shard {
    noted: VecDeque<Noted>,
    /// What it had when it began to tell.
    first: Option<u64>,
    reached: Option<u64>,
}

/// One part's changes, of which those before `at` were written.
struct Noted {
    bytes: Vec<u8>,
    at: usize,
}

/// What changed at a log index, as bytes that a record holds.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Joined {
    pub index: u64,
    pub changes: Vec<u8>,
}

impl Join {
    pub fn new(shards: usize) -> Join {
        Join {
            shards: (0..shards).map(|_| Shard::default()).collect(),
            freed: 0,
        }
    }

    pub fn add(&mut self, part: Part) {
        let shard = &mut self.shards[part.shard];
        shard.first.get_or_insert(part.reached);
        shard.reached = Some(part.reached);
        if !part.noted.is_empty() {
            shard.noted.push_back(Noted {
                bytes: part.noted,
                at: 0,
            });
        }
    }

    /// Behind which index everything is told. `None`: one has not said yet.
    pub fn first(&self) -> Option<u64> {
        self.shards.iter().map(|shard| shard.first).min().flatten()
    }

    /// Up to which index every shard has run everything. `None`: one has not said yet.
    pub fn complete(&self) -> Option<u64> {
        let reached = self.shards.iter().map(|shard| shard.reached);
        reached.min().flatten()
    }

    /// Takes out what happened up to an index that is complete. O(n log n) in the changes.
    pub fn take(&mut self, upto: u64) -> Vec<Joined> {
        let mut taken: Vec<(u64, Vec<u8>)> = Vec::new();
        for shard in &mut self.shards {
            while let Some(noted) = shard.noted.front_mut() {
                while let Some((version, change)) = noted.next()
                    && version >> 24 <= upto
                {
                    taken.push((version, change.to_vec()));
                    noted.at += PLACE_BYTES + change.len();
                }
                if noted.at < noted.bytes.len() {
                    break;
                }
                self.freed += noted.bytes.len();
                shard.noted.pop_front();
            }
        }
        // Those of one command come from one shard, in their order.
        taken.sort_by_key(|(version, _)| *version);
        let mut joined: Vec<Joined> = Vec::new();
        for (version, change) in taken {
            match joined.last_mut().filter(|last| last.index == version >> 24) {
                Some(last) => last.changes.extend_from_slice(&change),
                None => joined.push(Joined {
                    index: version >> 24,
                    changes: change,
                }),
            }
        }
        joined
    }
}

impl Noted {
    /// The next change and its place.
    fn next(&self) -> Option<(u64, &[u8])> {
        let (version, rest) = self.bytes[self.at..].split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let length = u32::from_le_bytes(*length) as usize;
        Some((u64::from_le_bytes(*version), rest.get(..length)?))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crossbeam::channel::unbounded;

    use super::super::files::changes_of;
    use super::*;
    use crate::changes::buffer::ChangeBuffer;
    use crate::changes::writer::Message;

    #[test]
    fn changes_come_in_the_order_of_the_log_and_when_all_shards_are_there() {
        let (sender, receiver) = unbounded();
        let pens = [0, 1].map(|shard| ChangeBuffer::new(shard, sender.clone(), Arc::default()));
        let [mut one, mut other] = pens;
        let mut join = Join::new(2);
        let mut take = |upto: u64| {
            for message in receiver.try_iter() {
                if let Message::Part(part) = message {
                    join.add(part);
                }
            }
            let complete = join.complete().unwrap_or(0).min(upto);
            let shown = join.take(complete).into_iter().map(|joined| {
                let changes = changes_of(&joined.changes).unwrap();
                let words = changes.iter().map(|one| {
                    let key = one.key.as_deref().unwrap_or(b"*");
                    format!("{} {}", one.event, String::from_utf8_lossy(key))
                });
                (joined.index, words.collect::<Vec<_>>().join(", "))
            });
            shown.collect::<Vec<_>>()
        };
        one.note((7 << 24 | 1, 0), 0, "set", Some(b"a"));
        one.note((8 << 24, 0), 0, "flushdb", None);
        one.note((8 << 24, 0), 0, "flushdb", None);
        one.reached(8);
        assert!(take(9).is_empty());
        other.note((7 << 24, 1), 0, "set", Some(b"b"));
        other.note((7 << 24 | 2, 1), 0, "del", Some(b"a"));
        other.reached(7);
        assert_eq!(take(9), [(7, "set b, set a, del a".into())]);
        other.note((8 << 24, 1), 0, "flushdb", None);
        other.note((8 << 24 | 1, 1), 0, "set", Some(b""));
        other.reached(9);
        assert_eq!(take(9), [(8, "flushdb *, flushdb *, set ".into())]);
        assert!(take(9).is_empty());
    }
}
