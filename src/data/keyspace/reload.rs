//! Serializes and deserializes every value in place, for `DEBUG RELOAD`.

use crate::data::value::{ByteReader, Text, Value};

use super::{Database, Keyspace};

impl Keyspace {
    /// Round-trips every value through its checkpoint encoding, which should have no visible effect. O(bytes of the
    /// keyspace).
    ///
    /// # Errors
    /// Names the first key whose value cannot be deserialized. That key and the remaining ones are unchanged.
    pub fn reload(&mut self) -> Result<(), String> {
        self.databases.iter_mut().try_for_each(Database::reload)
    }
}

impl Database {
    fn reload(&mut self) -> Result<(), String> {
        let keys = self.table.iter().map(|entry| Text::from_bytes(entry.key()));
        let (keys, mut encoded) = (keys.collect::<Vec<Text>>(), Vec::new());
        for key in keys {
            let key = key.as_bytes();
            let hash = self.table.hash(&key);
            let Some(mut entry) = self.table.slot(hash, &key) else {
                continue;
            };
            encoded.clear();
            entry.view().value().serialize(&mut encoded);
            let value = Value::deserialize(&mut ByteReader::new(&encoded));
            let value = value.map_err(|error| format!("'{}': {error:?}", key.escape_ascii()))?;
            let expires_at_ms = entry.view().expires_at_ms();
            let delta_bytes = entry.modify(|entry| entry.set(value, expires_at_ms));
            self.add_heap_bytes(delta_bytes);
            self.schedule_field_expiry(&key, false);
        }
        Ok(())
    }
}
