//! The entry API of `Map`.

use std::fmt;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::server::inprocess::Error;

use super::Map;
use super::call::Asked;
use super::codec::{Codec, MessagePack};

type ModifyFn<V> = Box<dyn FnMut(&mut V) + Send>;

/// A key's entry in a [`Map`], from [`Map::entry`]. Nothing is sent until you await the result of an `or_*` method, or
/// block on it with `wait`.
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
    modifiers: Vec<ModifyFn<V>>,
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
            modifiers: Vec::new(),
        }
    }

    /// Modifies the value if the key exists. If a concurrent write changes the value first, `change` is called again on
    /// the new value.
    pub fn and_modify(mut self, change: impl FnMut(&mut V) + Send + 'static) -> Self {
        self.modifiers.push(Box::new(change));
        self
    }

    /// Inserts `value` if the key is absent. Returns the inserted or modified value.
    pub fn or_insert(self, value: V) -> Asked<V>
    where
        V: Clone,
    {
        self.or_insert_with(move || value.clone())
    }

    /// Inserts the default value if the key is absent. Returns the inserted or modified value.
    pub fn or_default(self) -> Asked<V>
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }

    /// Inserts the result of `make` if the key is absent. Returns the inserted or modified value.
    pub fn or_insert_with(self, mut make: impl FnMut() -> V + Send + 'static) -> Asked<V> {
        let mut modifiers = self.modifiers;
        self.map
            .lazy_operation(self.key, |map, key, store| async move {
                let changed = map.run_update(store, key, move |found| {
                    Some(match found {
                        None => make(),
                        Some(mut value) => {
                            modifiers.iter_mut().for_each(|change| change(&mut value));
                            value
                        }
                    })
                });
                // Only the receipt of another update can lack a value.
                let text =
                    "MISMATCH this idempotency key belongs to another request; nothing was done";
                changed.await?.ok_or_else(|| Error::Command(text.into()))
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
