//! The index of a large object's member names: a hash trie that is copied on write, and never resized as a whole.
//!
//! It maps the hash of each name to the key of the page that holds the member. Entries with the same hash and key are
//! interchangeable, so the names themselves are not stored.

use std::hash::BuildHasher;
use std::sync::{Arc, LazyLock};

use foldhash::fast::RandomState;

const BUCKET_ENTRIES_MAX: usize = 256;
const LEVEL_BITS: u32 = 4;

/// An entry's 12 bytes, with the average spare capacity and its share of the trie.
pub(super) const ENTRY_BYTES: usize = 18;

/// The seed differs between processes, so that clients cannot choose colliding names.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::default);

#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(C, packed(4))]
struct Entry {
    hash: u32,
    page_key: u64,
}

#[derive(Clone, Default)]
pub(super) struct NameIndex(Trie);

#[derive(Clone, Default)]
enum Trie {
    #[default]
    Empty,
    /// Sorted by hash.
    Bucket(Arc<Vec<Entry>>),
    /// Divided by the next bits of the hash, from the lowest.
    Branch(Arc<[Trie; 1 << LEVEL_BITS]>),
}

fn hash_of(name: &[u8]) -> u32 {
    HASHER.hash_one(name) as u32
}

fn child_index(hash: u32, shift: u32) -> usize {
    (hash >> shift) as usize % (1 << LEVEL_BITS)
}

impl NameIndex {
    /// The keys of the pages that may hold `name`.
    #[inline]
    pub fn candidates(&self, name: &[u8]) -> impl Iterator<Item = u64> + use<'_> {
        let (hash, mut trie, mut shift) = (hash_of(name), &self.0, 0);
        let entries = loop {
            match trie {
                Trie::Empty => break &[][..],
                Trie::Bucket(entries) => break entries,
                Trie::Branch(children) => trie = &children[child_index(hash, shift)],
            }
            shift += LEVEL_BITS;
        };
        let from = entries[entries.partition_point(|entry| entry.hash < hash)..].iter();
        from.take_while(move |entry| entry.hash == hash)
            .map(|entry| entry.page_key)
    }

    pub fn insert(&mut self, name: &[u8], page_key: u64) {
        let hash = hash_of(name);
        self.0.update_bucket(hash, 0, |entries| {
            if entries.len() == entries.capacity() {
                entries.reserve_exact(entries.len() / 4 + 4);
            }
            let index = entries.partition_point(|entry| entry.hash < hash);
            entries.insert(index, Entry { hash, page_key });
        });
    }

    pub fn remove(&mut self, name: &[u8], page_key: u64) {
        let hash = hash_of(name);
        self.0.update_bucket(hash, 0, |entries| {
            let index = entries
                .iter()
                .position(|entry| *entry == Entry { hash, page_key });
            entries.remove(index.expect("every member is in the index"));
            if entries.len() < entries.capacity() / 2 {
                entries.shrink_to_fit();
            }
        });
    }
}

impl Trie {
    fn update_bucket(&mut self, hash: u32, shift: u32, change: impl FnOnce(&mut Vec<Entry>)) {
        match self {
            Trie::Empty => {
                *self = Trie::Bucket(Arc::default());
                self.update_bucket(hash, shift, change);
            }
            Trie::Branch(children) => {
                let children = Arc::make_mut(children);
                children[child_index(hash, shift)].update_bucket(hash, shift + LEVEL_BITS, change);
                if children.iter().all(|child| matches!(child, Trie::Empty)) {
                    *self = Trie::Empty;
                }
            }
            Trie::Bucket(entries) => {
                let entries = Arc::make_mut(entries);
                change(entries);
                if entries.is_empty() {
                    *self = Trie::Empty;
                } else if entries.len() > BUCKET_ENTRIES_MAX && shift < u32::BITS {
                    let part = |index: usize| {
                        let is_in_part = |entry: &Entry| child_index(entry.hash, shift) == index;
                        let part = Vec::from_iter(entries.iter().copied().filter(is_in_part));
                        match part.is_empty() {
                            true => Trie::Empty,
                            false => Trie::Bucket(Arc::new(part)),
                        }
                    };
                    *self = Trie::Branch(Arc::new(std::array::from_fn(part)));
                }
            }
        }
    }
}
