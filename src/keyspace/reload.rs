//! Values that are written down and read back where they lie, for `DEBUG RELOAD`.

use crate::value::{ImageReader, Text, Value};

use super::{Database, Keyspace};

impl Keyspace {
    /// Reads every value anew from its image, which is that of a checkpoint. Nobody should see a difference.
    /// O(bytes of the keyspace).
    ///
    /// # Errors
    /// A key whose image cannot be read. It stays as it is, and so do those behind it.
    pub fn reload(&mut self) -> Result<(), String> {
        self.databases.iter_mut().try_for_each(Database::reload)
    }
}

impl Database {
    fn reload(&mut self) -> Result<(), String> {
        let keys = self.table.iter().map(|entry| Text::key(entry.key()));
        let (keys, mut image) = (keys.collect::<Vec<Text>>(), Vec::new());
        for key in keys {
            let key = key.as_bytes();
            let hash = self.table.hash(&key);
            let Some(mut entry) = self.table.slot(hash, &key) else {
                continue;
            };
            image.clear();
            entry.view().value().write_image(&mut image);
            let value = Value::read_image(&mut ImageReader::new(&image));
            let value = value.map_err(|error| format!("'{}': {error:?}", key.escape_ascii()))?;
            let expires_at_ms = entry.view().expires_at_ms();
            let grown = entry.change(|entry| entry.set(value, expires_at_ms));
            self.add_heap_bytes(grown);
            self.schedule_field_expiry(&key, false);
        }
        Ok(())
    }
}
