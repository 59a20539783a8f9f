//! A typed, replicated map, stored as a Redis hash under one key, or with a key per entry.

mod call;
mod codec;
mod entry;
mod round;
mod store;
mod swap;
mod updates;

#[cfg(test)]
mod tests;

use std::any::type_name;
use std::borrow::Borrow;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, Stream, StreamExt, TryStreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;

use call::Options;
use store::{FIRST_CURSOR, Page, Store};
use swap::Operation;
use updates::{Outcome, modify};

use crate::base::sync::{Mutex, block_on};
use crate::server::inprocess::Error;

use super::node::Node;

pub use call::Asked;
pub use codec::{Codec, CodecError, MessagePack};
pub use entry::Entry;

/// The `PhantomData` type of a map: it uses the type parameters without affecting `Send` and `Sync`.
type TypeMarker<K, V, C> = fn() -> (K, V, C);

/// A typed map that is replicated to all nodes of the cluster. Created by [`Node::map`].
///
/// ```
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let folder = tempfile::tempdir()?;
/// # let node = quorate::Node::builder().dir(folder.path()).start()?;
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Debug, PartialEq, Serialize, Deserialize)]
/// struct Visitor {
///     name: String,
///     visits: u32,
/// }
///
/// let visitors = node.map::<u64, Visitor>("visitors");
/// visitors.insert(&7, &Visitor { name: "Ada".into(), visits: 1 }).wait()?;
///
/// // Concurrent updates from any node are not lost.
/// let again = visitors.update(&7, |found| {
///     found.map(|ada| Visitor { visits: ada.visits + 1, ..ada })
/// });
/// assert_eq!(again.wait()?.map(|ada| ada.visits), Some(2));
///
/// for visitor in visitors.iter() {
///     let (number, visitor) = visitor?;
///     println!("{number}: {visitor:?}");
/// }
/// # node.stop().wait()?;
/// # Ok(())
/// # }
/// ```
///
/// The map is an ordinary hash in database 0, which Redis clients can read: `HGETALL visitors`. Keys and values are
/// encoded with [`MessagePack`] or another [`Codec`]. Because the map is a single Redis key, it is not spread over the
/// node's cores. Operations are O(1) unless documented otherwise.
///
/// At `maxmemory`, the eviction policy ranks the map like any key, but takes only a few entries at a time: random ones,
/// and among them those that expire first. For the policy to rank each entry, use [`Map::key_per_entry`].
///
/// A `Map` is a handle: it is cheap to clone, and keeps the node running.
pub struct Map<K, V, C = MessagePack> {
    node: Node,
    name: Arc<[u8]>,
    /// See [`Map::key_per_entry`].
    database: Option<usize>,
    type_marker: PhantomData<TypeMarker<K, V, C>>,
}

impl Node {
    /// Returns a handle to the typed [`Map`] stored under the key `name`.
    pub fn map<K, V>(&self, name: &str) -> Map<K, V>
    where
        K: Serialize + DeserializeOwned + Send + 'static,
        V: Serialize + DeserializeOwned + Send + 'static,
    {
        Map {
            node: self.clone(),
            name: name.as_bytes().into(),
            database: None,
            type_marker: PhantomData,
        }
    }
}

impl<K, V, C> Map<K, V, C>
where
    K: Serialize + DeserializeOwned + Send + 'static,
    V: Serialize + DeserializeOwned + Send + 'static,
    C: Codec,
{
    /// Returns the value of a key.
    pub fn get<Q>(&self, key: &Q) -> Asked<Option<V>>
    where
        K: Borrow<Q>,
        Q: Serialize + ?Sized,
    {
        self.lazy_operation(self.encode_key(key), |map, key, store| async move {
            map.decode_stored(store.get(&key).await?.as_deref())
        })
    }

    /// Returns the values of several keys at one instant, in their order. O(keys).
    pub fn get_many<'k, Q>(&self, keys: impl IntoIterator<Item = &'k Q>) -> Asked<Vec<Option<V>>>
    where
        K: Borrow<Q>,
        Q: Serialize + ?Sized + 'k,
    {
        self.lazy_operation(self.encode_keys(keys), |map, keys, store| async move {
            let values = store.get_many(&keys).await?;
            values
                .iter()
                .map(|value| map.decode_stored(value.as_deref()))
                .collect()
        })
    }

    /// Returns whether the key exists.
    pub fn contains<Q>(&self, key: &Q) -> Asked<bool>
    where
        K: Borrow<Q>,
        Q: Serialize + ?Sized,
    {
        self.lazy_operation(self.encode_key(key), |_, key, store| async move {
            store.contains(&key).await
        })
    }

    /// Sets the value of a key, without expiry. Returns whether the key is new.
    pub fn insert(&self, key: &K, value: &V) -> Asked<bool> {
        let entry = self.encode_entry(key, value);
        self.lazy_operation(entry, |_, (key, value), store| async move {
            store.insert(&key, &value).await
        })
    }

    /// Sets the value of a key, with `time` as its TTL (millisecond precision).
    pub fn insert_for(&self, key: &K, value: &V, time: Duration) -> Asked<()> {
        let entry = self.encode_entry(key, value);
        self.lazy_operation(entry, move |_, (key, value), store| async move {
            store.insert_for(&key, &value, time).await
        })
    }

    /// Sets the values of several keys in one atomic write, without expiry. O(entries).
    pub fn insert_many(
        &self,
        entries: impl IntoIterator<Item = (impl Borrow<K>, impl Borrow<V>)>,
    ) -> Asked<()> {
        let entries = entries.into_iter();
        let entries = entries.map(|(key, value)| self.encode_entry(key.borrow(), value.borrow()));
        self.lazy_operation(entries.collect(), |_, entries, store| async move {
            store.insert_many(entries).await
        })
    }

    /// Makes a key expire after `time` (millisecond precision). Returns whether the key exists.
    pub fn expire<Q>(&self, key: &Q, time: Duration) -> Asked<bool>
    where
        K: Borrow<Q>,
        Q: Serialize + ?Sized,
    {
        self.lazy_operation(self.encode_key(key), move |_, key, store| async move {
            store.expire(&key, time).await
        })
    }

    /// Removes a key and returns its value. A value of another type stays; [`Map::remove_many`] removes any.
    pub fn remove<Q>(&self, key: &Q) -> Asked<Option<V>>
    where
        K: Borrow<Q>,
        Q: Serialize + ?Sized,
    {
        self.lazy_operation(self.encode_key(key), |map, key, store| async move {
            let decoder = map.clone();
            let step = move |found: Option<&[u8]>| Ok((None, decoder.decode_stored(found)?));
            match modify(store, key, Operation::Remove, step).await? {
                Outcome::Ran(value) => Ok(value),
                Outcome::Repeated(before) => map.decode_stored(before.as_deref()),
            }
        })
    }

    /// Removes several keys in one atomic write, without reading their values. Returns how many existed. O(keys).
    pub fn remove_many<'k, Q>(&self, keys: impl IntoIterator<Item = &'k Q>) -> Asked<usize>
    where
        K: Borrow<Q>,
        Q: Serialize + ?Sized + 'k,
    {
        self.lazy_operation(self.encode_keys(keys), |_, keys, store| async move {
            store.remove_many(&keys).await
        })
    }

    /// Returns the number of keys.
    pub fn len(&self) -> Asked<usize> {
        self.lazy_operation(Ok(()), |_, (), store| async move {
            store.count(usize::MAX).await
        })
    }

    /// Returns whether the map is empty.
    pub fn is_empty(&self) -> Asked<bool> {
        self.lazy_operation(Ok(()), |_, (), store| async move {
            Ok(store.count(1).await? == 0)
        })
    }

    /// Removes all keys. Their memory is freed in the background, which takes O(keys).
    pub fn clear(&self) -> Asked<()> {
        self.lazy_operation(Ok(()), |_, (), store| async move { store.clear().await })
    }

    /// Atomically inserts, updates or removes a key. `change` maps the current value to the new one, where `None` means
    /// that the key is absent. If a concurrent write changes the value first, `change` is called again. Returns the new
    /// value.
    ///
    /// A node combines the concurrent updates of a key into one write. So `change` may run on the thread of another
    /// caller. It must not wait for another update, nor take a lock that another caller of one may hold.
    ///
    /// # Errors
    /// The same as for a [`Call`](crate::Call). After [`Error::Uncertain`], the change may have been applied, so retry
    /// only with [`Asked::once`].
    pub fn update<Q>(
        &self,
        key: &Q,
        change: impl FnMut(Option<V>) -> Option<V> + Send + 'static,
    ) -> Asked<Option<V>>
    where
        K: Borrow<Q>,
        Q: Serialize + ?Sized,
    {
        self.lazy_operation(self.encode_key(key), |map, key, store| {
            map.run_update(store, key, change)
        })
    }

    /// Sets a key to `new` if its value equals `expected`. In both, `None` means absent. Returns whether the value
    /// matched.
    pub fn compare_and_set<Q>(&self, key: &Q, expected: Option<V>, new: Option<V>) -> Asked<bool>
    where
        K: Borrow<Q>,
        Q: Serialize + ?Sized,
        V: PartialEq,
    {
        self.lazy_operation(self.encode_key(key), |map, key, store| async move {
            let new = new.map(|value| map.encode_value(&value)).transpose()?;
            let expected = Mutex::new(expected);
            let matches = Arc::new(move |found: Option<&[u8]>| {
                Ok(map.decode_stored(found)? == *expected.lock())
            });
            let matches_in_step = matches.clone();
            let step = move |found: Option<&[u8]>| match matches_in_step(found)? {
                true => Ok((new.clone(), true)),
                false => Ok((found.map(<[u8]>::to_vec), false)),
            };
            match modify(store, key, Operation::CompareAndSet, step).await? {
                Outcome::Ran(has_matched) => Ok(has_matched),
                Outcome::Repeated(before) => matches(before.as_deref()),
            }
        })
    }

    /// Returns the key's [`Entry`], to insert or modify its value.
    pub fn entry<Q>(&self, key: &Q) -> Entry<K, V, C>
    where
        K: Borrow<Q>,
        Q: Serialize + ?Sized,
    {
        Entry::new(self.clone(), self.encode_key(key))
    }

    /// Iterates over all entries in arbitrary order, and stops after an error. Keys that are inserted or removed
    /// meanwhile may be missed; all others are returned. The iterator blocks the thread, so do not use it from async
    /// code.
    pub fn iter(&self) -> impl Iterator<Item = Result<(K, V), Error>> + Send + use<K, V, C> {
        let mut stream = Box::pin(self.stream());
        std::iter::from_fn(move || block_on(stream.next()))
    }

    /// The async version of [`Map::iter`].
    pub fn stream(&self) -> impl Stream<Item = Result<(K, V), Error>> + Send + use<K, V, C> {
        let map = self.clone();
        let pages = stream::try_unfold(Some(FIRST_CURSOR.to_vec()), move |cursor| {
            let map = map.clone();
            async move {
                match cursor {
                    Some(cursor) => map.scan_page(&cursor).await.map(Some),
                    None => Ok(None),
                }
            }
        });
        pages
            .map_ok(|page| stream::iter(page).map(Ok))
            .try_flatten()
    }

    /// Returns one page of entries, and the next cursor if there are more.
    async fn scan_page(&self, cursor: &[u8]) -> Result<Page<(K, V)>, Error> {
        let (entries, next) = self.store(Options::default())?.scan(cursor).await?;
        let entries = entries
            .iter()
            .map(|(key, value)| Ok((self.decode_key(key)?, self.decode_value(value)?)));
        Ok((entries.collect::<Result<_, Error>>()?, next))
    }

    /// Returns a handle that uses the codec `D`. A map must use the same codec for its entire lifetime.
    pub fn codec<D: Codec>(self) -> Map<K, V, D> {
        Map {
            node: self.node,
            name: self.name,
            database: self.database,
            type_marker: PhantomData,
        }
    }

    /// Returns a handle to the map of this name that stores each entry as a string in `database`, under the key
    /// `name:key`, with a backslash before each colon in the name. The map owns all strings with that prefix. It is spread over all cores and groups, and the eviction policy ranks each entry. In return,
    /// [`len`](Map::len), [`is_empty`](Map::is_empty), [`clear`](Map::clear) and iteration scan the whole database, and
    /// are not atomic.
    ///
    /// This is the only kind of map in an eventual database, so every map is of this kind if database 0 is one. There an
    /// update is atomic only among those of the same node: of concurrent ones on two nodes, the later wins.
    pub fn key_per_entry(self, database: usize) -> Self {
        Map {
            database: Some(database),
            ..self
        }
    }

    fn store(&self, options: Options) -> Result<Store, Error> {
        Store::new(self.node.clone(), self.name.clone(), self.database, options)
    }

    /// Builds a future that runs `work` with `args` on a clone of this handle when it is first polled.
    fn lazy_operation<T, A, F>(
        &self,
        args: Result<A, Error>,
        work: impl FnOnce(Self, A, Store) -> F + Send + 'static,
    ) -> Asked<T>
    where
        A: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let map = self.clone();
        Asked::new(move |options| async move {
            let store = map.store(options)?;
            work(map, args?, store).await
        })
    }

    async fn run_update(
        self,
        store: Store,
        key: Vec<u8>,
        mut change: impl FnMut(Option<V>) -> Option<V> + Send + 'static,
    ) -> Result<Option<V>, Error> {
        let map = self.clone();
        let step = move |found: Option<&[u8]>| {
            let value = change(map.decode_stored(found)?);
            let encoded = value.as_ref().map(|value| map.encode_value(value));
            Ok((encoded.transpose()?, value))
        };
        match modify(store, key, Operation::Update, step).await? {
            Outcome::Ran(value) => Ok(value),
            Outcome::Repeated(after) => self.decode_stored(after.as_deref()),
        }
    }

    fn encode_keys<'k, Q: Serialize + ?Sized + 'k>(
        &self,
        keys: impl IntoIterator<Item = &'k Q>,
    ) -> Result<Vec<Vec<u8>>, Error> {
        keys.into_iter().map(|key| self.encode_key(key)).collect()
    }

    fn decode_stored(&self, stored: Option<&[u8]>) -> Result<Option<V>, Error> {
        stored.map(|bytes| self.decode_value(bytes)).transpose()
    }

    fn encode_key<Q: Serialize + ?Sized>(&self, key: &Q) -> Result<Vec<u8>, Error> {
        C::encode_key(key).map_err(|reason| self.encode_error("key", &reason))
    }

    fn encode_value(&self, value: &V) -> Result<Vec<u8>, Error> {
        C::encode(value).map_err(|reason| self.encode_error("value", &reason))
    }

    fn encode_entry(&self, key: &K, value: &V) -> Result<(Vec<u8>, Vec<u8>), Error> {
        Ok((self.encode_key(key)?, self.encode_value(value)?))
    }

    fn decode_value(&self, bytes: &[u8]) -> Result<V, Error> {
        C::decode(bytes).map_err(|reason| self.wrong_type_error("value", bytes, &reason))
    }

    fn decode_key(&self, bytes: &[u8]) -> Result<K, Error> {
        C::decode_key(bytes).map_err(|reason| self.wrong_type_error("key", bytes, &reason))
    }

    fn encode_error(&self, what: &str, reason: &CodecError) -> Error {
        Error::Command(format!(
            "ERR {self:?}: the {what} cannot be stored: {reason}"
        ))
    }

    fn wrong_type_error(&self, what: &str, bytes: &[u8], reason: &CodecError) -> Error {
        let preview = bytes[..bytes.len().min(64)].escape_ascii();
        Error::Command(format!(
            "WRONGTYPE {self:?}: the {what} \"{preview}\" is of another type: {reason}"
        ))
    }
}

impl<K, V, C> Clone for Map<K, V, C> {
    fn clone(&self) -> Self {
        Map {
            node: self.node.clone(),
            name: self.name.clone(),
            database: self.database,
            type_marker: PhantomData,
        }
    }
}

impl<K, V, C> fmt::Debug for Map<K, V, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, key, value) = (self.name.escape_ascii(), type_name::<K>(), type_name::<V>());
        write!(f, "map \"{name}\" of {key} to {value}")
    }
}
