//! Compiled scripts and loaded libraries, as images. Those used last stay.

use foldhash::fast::RandomState;
use hashbrown::{Equivalent, HashMap};

use crate::limits::SCRIPT_IMAGES_BYTES_MAX;

use super::engine::{Base, Image};

/// What an image was made of.
#[derive(Clone, Copy)]
pub struct Key<'k> {
    pub base: Base,
    /// A library's name, or the SHA-1 of a script.
    pub name: &'k [u8],
    /// The text of a library, which may be replaced by another of its name. A script has its text in
    /// its name.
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
    /// Counts uses of the cache.
    used_at: u64,
}

impl Slot {
    fn bytes(&self) -> usize {
        self.image.bytes.len() + self.source.len()
    }
}

/// Which image is there changes no result, only its time: it may differ between replicas.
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

    /// Takes an image in. Others go for it where there are too many.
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
