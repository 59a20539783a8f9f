//! The commands behind a map's operations, on encoded keys and values.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use crate::api::embed::node::Node;
use crate::base::limits::DATABASES;
use crate::server::inprocess::{Call, Error, Reply};

use super::call::Options;

/// The number of entries that one step of a scan visits.
const SCAN_COUNT: &[u8] = b"256";

/// The cursor that starts and ends a scan.
pub(super) const FIRST_CURSOR: &[u8] = b"0";

/// How a map's entries are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    /// As the fields of one hash in database 0.
    Hash,
    /// As strings in this database, each under [`Store::key_of`] its field.
    Keys(u8),
}

/// The entries of one step of a scan, and the cursor for the next step, if there is one.
pub(super) type Page<T> = (Vec<T>, Option<Vec<u8>>);

/// A map's data, as one operation accesses it.
#[derive(Clone)]
pub(super) struct Store {
    pub node: Node,
    pub name: Arc<[u8]>,
    pub layout: Layout,
    pub options: Options,
}

impl Store {
    /// `database` is the one that the application has chosen for a key per entry.
    ///
    /// # Errors
    /// There is no such database.
    pub fn new(
        node: Node,
        name: Arc<[u8]>,
        database: Option<usize>,
        options: Options,
    ) -> Result<Store, Error> {
        let layout = match database {
            Some(db) if db < DATABASES => Layout::Keys(db as u8),
            Some(_) => return Err(Error::Command("ERR DB index is out of range".into())),
            // An eventual database has no hashes.
            None if node.is_eventual_database(0) => Layout::Keys(0),
            None => Layout::Hash,
        };
        Ok(Store {
            node,
            name,
            layout,
            options,
        })
    }

    pub fn database(&self) -> u8 {
        match self.layout {
            Layout::Hash => 0,
            Layout::Keys(db) => db,
        }
    }

    /// The Redis key that holds `field`: the hash, or else `name:field`. Colons and backslashes in the name are escaped,
    /// so that no map has the keys of another.
    pub fn key_of(&self, field: &[u8]) -> Vec<u8> {
        match self.layout {
            Layout::Hash => self.name.to_vec(),
            Layout::Keys(_) => [&escape(&self.name, b":\\"), &b":"[..], field].concat(),
        }
    }

    /// A call that ignores [`Options::once`].
    pub fn call(&self, words: &[&[u8]]) -> Call {
        let call = self.node.execute(words).in_database(self.database());
        self.options.levels.apply(call)
    }

    async fn write(&self, words: &[&[u8]]) -> Result<Reply, Error> {
        let call = self.call(words).writing_map();
        match &self.options.once {
            Some(once) => call.once(&once.key, once.ttl).await,
            None => call.await,
        }
    }

    /// The words of a command on several fields, given its name in each layout.
    fn words_for(&self, [on_hash, on_keys]: [&str; 2], fields: &[Vec<u8>]) -> Vec<Vec<u8>> {
        match self.layout {
            Layout::Hash => [&[on_hash.into(), self.name.to_vec()], fields].concat(),
            Layout::Keys(_) => {
                let keys = fields.iter().map(|field| self.key_of(field));
                std::iter::once(on_keys.into()).chain(keys).collect()
            }
        }
    }

    pub async fn get(&self, field: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let call = match self.layout {
            Layout::Hash => self.call(&[b"HGET", &self.name, field]),
            Layout::Keys(_) => self.call(&[b"GET", &self.key_of(field)]),
        };
        call.await.map(into_bytes)
    }

    pub async fn get_many(&self, fields: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>, Error> {
        if fields.is_empty() {
            return Ok(Vec::new());
        }
        let words = self.words_for(["HMGET", "MGET"], fields);
        let reply = self.call(&slices(&words)).await?;
        Ok(into_items(reply).into_iter().map(into_bytes).collect())
    }

    pub async fn contains(&self, field: &[u8]) -> Result<bool, Error> {
        let call = match self.layout {
            Layout::Hash => self.call(&[b"HEXISTS", &self.name, field]),
            Layout::Keys(_) => self.call(&[b"EXISTS", &self.key_of(field)]),
        };
        Ok(call.await?.as_int() == Some(1))
    }

    /// Returns whether the field is new.
    pub async fn insert(&self, field: &[u8], value: &[u8]) -> Result<bool, Error> {
        let key = self.key_of(field);
        Ok(match self.layout {
            Layout::Hash => self.write(&[b"HSET", &key, field, value]).await?.as_int() == Some(1),
            Layout::Keys(_) => self.write(&[b"SET", &key, value, b"GET"]).await?.is_nil(),
        })
    }

    pub async fn insert_for(
        &self,
        field: &[u8],
        value: &[u8],
        time: Duration,
    ) -> Result<(), Error> {
        let (key, ms) = (self.key_of(field), time.as_millis().to_string());
        let words: &[&[u8]] = match self.layout {
            Layout::Hash => &[
                b"HSETEX",
                &key,
                b"PX",
                ms.as_bytes(),
                b"FIELDS",
                b"1",
                field,
                value,
            ],
            Layout::Keys(_) if ms == "0" => &[b"DEL", &key],
            Layout::Keys(_) => &[b"SET", &key, value, b"PX", ms.as_bytes()],
        };
        self.write(words).await.map(drop)
    }

    pub async fn insert_many(&self, entries: Vec<(Vec<u8>, Vec<u8>)>) -> Result<(), Error> {
        if entries.is_empty() {
            return Ok(());
        }
        let mut words = self.words_for(["HSET", "MSET"], &[]);
        for (field, value) in entries {
            match self.layout {
                Layout::Hash => words.extend([field, value]),
                Layout::Keys(_) => words.extend([self.key_of(&field), value]),
            }
        }
        self.write(&slices(&words)).await.map(drop)
    }

    /// Returns how many of the fields existed.
    pub async fn remove_many(&self, fields: &[Vec<u8>]) -> Result<usize, Error> {
        if fields.is_empty() {
            return Ok(0);
        }
        let words = self.words_for(["HDEL", "UNLINK"], fields);
        Ok(self.write(&slices(&words)).await?.as_int().unwrap_or(0) as usize)
    }

    /// Returns whether the field exists.
    pub async fn expire(&self, field: &[u8], time: Duration) -> Result<bool, Error> {
        let (key, ms) = (self.key_of(field), time.as_millis().to_string());
        let words: &[&[u8]] = match self.layout {
            Layout::Hash => &[b"HPEXPIRE", &key, ms.as_bytes(), b"FIELDS", b"1", field],
            Layout::Keys(_) => &[b"PEXPIRE", &key, ms.as_bytes()],
        };
        let reply = self.write(words).await?;
        Ok(reply.items().first().unwrap_or(&reply).as_int() > Some(0))
    }

    /// The number of entries. It may stop counting once it has reached `enough`.
    pub async fn count(&self, enough: usize) -> Result<usize, Error> {
        if self.layout == Layout::Hash {
            let reply = self.call(&[b"HLEN", &self.name]).await?;
            return Ok(reply.as_int().unwrap_or(0) as usize);
        }
        // A scan may return a key twice.
        let (mut found, mut cursor) = (HashSet::new(), Some(FIRST_CURSOR.to_vec()));
        while let Some(current) = cursor.filter(|_| found.len() < enough) {
            let (fields, next) = self.scan_fields(&current).await?;
            found.extend(fields);
            cursor = next;
        }
        Ok(found.len())
    }

    pub async fn clear(&self) -> Result<(), Error> {
        if self.layout == Layout::Hash {
            return self.write(&[b"UNLINK", &self.name]).await.map(drop);
        }
        if self.options.once.is_some() {
            let text =
                "ERR clearing a map with a key per entry takes many writes, so it cannot run once";
            return Err(Error::Command(text.into()));
        }
        let mut cursor = Some(FIRST_CURSOR.to_vec());
        while let Some(current) = cursor {
            let (fields, next) = self.scan_fields(&current).await?;
            self.remove_many(&fields).await?;
            cursor = next;
        }
        Ok(())
    }

    /// One step of a scan over the fields with their values.
    pub async fn scan(&self, cursor: &[u8]) -> Result<Page<(Vec<u8>, Vec<u8>)>, Error> {
        if self.layout == Layout::Hash {
            let call = self.call(&[b"HSCAN", &self.name, cursor, b"COUNT", SCAN_COUNT]);
            let (words, next) = into_page(call.await?);
            let mut words = words.into_iter();
            let entries = std::iter::from_fn(|| words.next().zip(words.next()));
            return Ok((entries.collect(), next));
        }
        let (fields, next) = self.scan_fields(cursor).await?;
        let values = self.get_many(&fields).await?;
        let entries = fields.into_iter().zip(values);
        let entries = entries.filter_map(|(field, value)| Some((field, value?)));
        Ok((entries.collect(), next))
    }

    /// One step of a scan over the fields of a map with a key per entry.
    async fn scan_fields(&self, cursor: &[u8]) -> Result<Page<Vec<u8>>, Error> {
        let prefix = self.key_of(b"");
        let pattern = [&escape(&prefix, b"*?[]\\"), &b"*"[..]].concat();
        let call = self.call(&[
            b"SCAN", cursor, b"MATCH", &pattern, b"COUNT", SCAN_COUNT, b"TYPE", b"string",
        ]);
        let (keys, next) = into_page(call.await?);
        let fields = keys.iter().filter_map(|key| key.strip_prefix(&prefix[..]));
        Ok((fields.map(<[u8]>::to_vec).collect(), next))
    }
}

/// Puts a backslash before each of the `special` bytes.
fn escape(bytes: &[u8], special: &[u8]) -> Vec<u8> {
    let escaped = |byte: &u8| {
        special
            .contains(byte)
            .then_some(b'\\')
            .into_iter()
            .chain([*byte])
    };
    bytes.iter().flat_map(escaped).collect()
}

fn slices(words: &[Vec<u8>]) -> Vec<&[u8]> {
    words.iter().map(Vec::as_slice).collect()
}

pub(super) fn into_bytes(reply: Reply) -> Option<Vec<u8>> {
    match reply {
        Reply::Bytes(bytes) => Some(bytes),
        _ => None,
    }
}

pub(super) fn into_items(reply: Reply) -> Vec<Reply> {
    match reply {
        Reply::Array(items) => items,
        _ => Vec::new(),
    }
}

fn into_page(reply: Reply) -> Page<Vec<u8>> {
    let Ok([cursor, words]) = <[Reply; 2]>::try_from(into_items(reply)) else {
        unreachable!("a scan returns a cursor and an array");
    };
    let words = into_items(words).into_iter().filter_map(into_bytes);
    (
        words.collect(),
        into_bytes(cursor).filter(|next| next != FIRST_CURSOR),
    )
}
