//! The place of a key in a map.

use std::fmt;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::inprocess::Error;

use super::Map;
use super::call::Asked;
use super::codec::{Codec, MessagePack};

type Change<V> = Box<dyn FnMut(&mut V) + Send>;

/// The place of a key in a [`Map`], from [`Map::entry`]. Nothing happens before one of the `or_` calls
/// is awaited or waited for.
///
/// ```
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let folder = tempfile::tempdir()?;
/// # let node = quorate::Node::builder().dir(folder.path()).start()?;
/// let words = node.map::<String, u64>("words");
/// for word in "to be or not to be".split(' ') {
///     words.entry(word).and_modify(|count| *count += 1).or_insert(1).wait()?;
/// }
/// assert_eq!(words.get("to").wait()?, Some(2));
/// # node.stop().wait()?;
/// # Ok(())
/// # }
/// ```
pub struct Entry<K, V, C = MessagePack> {
    map: Map<K, V, C>,
    key: Result<Vec<u8>, Error>,
    changes: Vec<Change<V>>,
}

impl<K, V, C> Entry<K, V, C>
where
    K: Serialize + DeserializeOwned + Send + 'static,
    V: Serialize + DeserializeOwned + Send + 'static,
    C: Codec,
{
    pub(super) fn new(map: Map<K, V, C>, key: Result<Vec<u8>, Error>) -> Self {
        Entry {
            map,
            key,
            changes: Vec::new(),
        }
    }

    /// Changes the value where there is one. `change` may be asked again, of a newer value.
    pub fn and_modify(mut self, change: impl FnMut(&mut V) + Send + 'static) -> Self {
        self.changes.push(Box::new(change));
        self
    }

    /// The value, changed as was said, or else this one, which is there then.
    pub fn or_insert(self, value: V) -> Asked<V>
    where
        V: Clone,
    {
        self.or_insert_with(move || value.clone())
    }

    /// The value, changed as was said, or else the default one, which is there then.
    pub fn or_default(self) -> Asked<V>
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }

    /// The value, changed as was said, or else the one that `make` makes, which is there then.
    pub fn or_insert_with(self, mut make: impl FnMut() -> V + Send + 'static) -> Asked<V> {
        let mut changes = self.changes;
        self.map.lazy_call(self.key, |map, key, levels| async move {
            let changed = map.change(&key, levels, |found| {
                Some(match found {
                    None => make(),
                    Some(mut value) => {
                        changes.iter_mut().for_each(|change| change(&mut value));
                        value
                    }
                })
            });
            Ok(changed.await?.expect("there is one now"))
        })
    }
}

impl<K, V, C> fmt::Debug for Entry<K, V, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry")
            .field("map", &self.map)
            .finish_non_exhaustive()
    }
}
