//! Groups the shards' changes into one record per log index.

use crate::merge::{Batch, Merge};
use crate::version::Version;

use super::buffer::{PLACE_BYTES, Part};

/// Changes that the shards have reported and that are not written yet.
pub(super) struct Join {
    merge: Merge<Part>,
    /// Each shard's log index at its first report.
    first: Vec<Option<u64>>,
    /// Bytes of the parts that were consumed.
    pub freed: usize,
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
            merge: Merge::new(shards),
            first: vec![None; shards],
            freed: 0,
        }
    }

    pub fn add(&mut self, part: Part) {
        self.first[part.shard].get_or_insert(part.reached);
        self.merge.add(part.shard, part.reached, part);
    }

    /// The log index after which every change is reported; `None` until all shards have reported.
    pub fn first(&self) -> Option<u64> {
        self.first.iter().copied().min().flatten()
    }

    /// See [`Merge::complete`].
    pub fn complete(&self) -> Option<u64> {
        self.merge.complete()
    }

    /// Removes the changes up to a complete log index.
    pub fn take(&mut self, upto: u64) -> Vec<Joined> {
        let mut joined: Vec<Joined> = Vec::new();
        self.merge.drain(upto, |version, part, at| {
            let (index, change) = (
                version.index(),
                part.change_at(at).map_or(&[][..], |(_, change)| change),
            );
            match joined.last_mut().filter(|last| last.index == index) {
                Some(last) => last.changes.extend_from_slice(change),
                None => joined.push(Joined {
                    index,
                    changes: change.to_vec(),
                }),
            }
            let end = at + PLACE_BYTES + change.len();
            if end == part.noted.len() {
                self.freed += end;
            }
            end
        });
        joined
    }
}

impl Part {
    /// The change at byte offset `at`, with its version.
    fn change_at(&self, at: usize) -> Option<(Version, &[u8])> {
        let (version, rest) = self.noted[at..].split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let length = u32::from_le_bytes(*length) as usize;
        Some((Version(u64::from_le_bytes(*version)), rest.get(..length)?))
    }
}

impl Batch for Part {
    fn version_at(&self, at: usize) -> Option<Version> {
        self.change_at(at).map(|(version, _)| version)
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
        let pens = [0, 1]
            .map(|shard| ChangeBuffer::new(shard, sender.clone(), Arc::default(), Arc::default()));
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
        one.note((Version::new(7, 1).0, 0), 0, "set", Some(b"a"));
        one.note((Version::new(8, 0).0, 0), 0, "flushdb", None);
        one.note((Version::new(8, 0).0, 0), 0, "flushdb", None);
        one.reached(8);
        assert!(take(9).is_empty());
        other.note((Version::new(7, 0).0, 1), 0, "set", Some(b"b"));
        other.note((Version::new(7, 2).0, 1), 0, "del", Some(b"a"));
        other.reached(7);
        assert_eq!(take(9), [(7, "set b, set a, del a".into())]);
        other.note((Version::new(8, 0).0, 1), 0, "flushdb", None);
        other.note((Version::new(8, 1).0, 1), 0, "set", Some(b""));
        other.reached(9);
        assert_eq!(take(9), [(8, "flushdb *, flushdb *, set ".into())]);
        assert!(take(9).is_empty());
    }
}
