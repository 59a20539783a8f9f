//! An LRU cache of VM images for compiled scripts and loaded libraries.

use foldhash::fast::RandomState;
use hashbrown::{Equivalent, HashMap};

use crate::base::limits::SCRIPT_IMAGES_BYTES_MAX;

use super::engine::{Base, Image};

/// Identifies an image by its inputs.
#[derive(Clone, Copy)]
pub struct Key<'k> {
    pub base: Base,
    /// A library's name, or the SHA-1 of a script.
    pub name: &'k [u8],
    /// A library's source, since another library with the same name may replace it. Empty for a script, whose SHA-1
    /// identifies its source.
    pub source: &'k [u8],
}

#[derive(PartialEq, Eq)]
struct Name {
    base: Base,
    name: Box<[u8]>,
}

impl std::hash::Hash for Name {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        (self.base, &*self.name).hash(state);
    }
}

impl std::hash::Hash for Key<'_> {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        (self.base, self.name).hash(state);
    }
}

impl Equivalent<Name> for Key<'_> {
    fn equivalent(&self, name: &Name) -> bool {
        self.base == name.base && *self.name == *name.name
    }
}

struct Slot {
    image: Image,
    source: Box<[u8]>,
    /// The cache's use counter at the last access.
    used_at: u64,
}

impl Slot {
    fn bytes(&self) -> usize {
        self.image.bytes.len() + self.source.len()
    }
}

/// The contents affect only speed, never results, so they may differ between replicas.
#[derive(Default)]
pub struct Cache {
    images: HashMap<Name, Slot, RandomState>,
    bytes: usize,
    uses: u64,
}

impl Cache {
    pub fn get(&mut self, key: Key<'_>) -> Option<&Image> {
        self.uses += 1;
        let slot = self.images.get_mut(&key)?;
        slot.used_at = self.uses;
        (*slot.source == *key.source).then_some(&slot.image)
    }

    /// Inserts an image, evicting the least recently used ones to stay within the size limit.
    pub fn put(&mut self, key: Key<'_>, image: Image) -> &Image {
        let name = Name {
            base: key.base,
            name: key.name.into(),
        };
        let slot = Slot {
            image,
            source: key.source.into(),
            used_at: self.uses,
        };
        if let Some(old) = self.images.remove(&key) {
            self.bytes -= old.bytes();
        }
        self.bytes += slot.bytes();
        while self.bytes > SCRIPT_IMAGES_BYTES_MAX {
            let oldest = self.images.iter().min_by_key(|(_, slot)| slot.used_at);
            let Some((name, _)) = oldest else { break };
            let oldest = Key {
                base: name.base,
                name: &name.name.clone(),
                source: &[],
            };
            if let Some(slot) = self.images.remove(&oldest) {
                self.bytes -= slot.bytes();
            }
        }
        &self.images.entry(name).or_insert(slot).image
    }
}
