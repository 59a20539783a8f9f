//! Test helpers that change a database through a write handle and discard the resulting keyspace events. Tests outside
//! this module use them too.

use crate::data::value::Value;

use super::{ChangeSink, Database, Entry, EntryRef, Keyspace, WriteHandle};

impl Database {
    /// Calls `change` with a write handle to this database, which is treated as database number 0.
    pub fn with_write_handle<T>(
        &mut self,
        now_ms: u64,
        version: u64,
        change: impl FnOnce(WriteHandle<'_>) -> T,
    ) -> T {
        let mut sink = ChangeSink::default();
        change(WriteHandle::new(self, &mut sink, 0, now_ms, version))
    }

    /// Looks up a key as a write command would, without modifying it. This removes the key if it has expired.
    pub fn lookup_for_write(&mut self, key: &[u8], now_ms: u64, version: u64) {
        self.with_write_handle(now_ms, version, |handle| {
            handle.entry(key);
        });
    }

    pub fn set(&mut self, key: &[u8], value: Value, expires_at_ms: u64, version: u64) {
        self.with_write_handle(0, version, |mut handle| {
            handle.set(key, value, expires_at_ms)
        });
    }

    pub fn set_string(&mut self, key: &[u8], bytes: &[u8], version: u64) {
        self.with_write_handle(0, version, |mut handle| handle.set_string(key, bytes));
    }

    pub fn set_expiry(&mut self, key: &[u8], expires_at_ms: u64, version: u64) -> bool {
        self.with_write_handle(0, version, |mut handle| {
            handle.set_expiry(key, expires_at_ms)
        })
    }

    pub fn remove(&mut self, key: &[u8], now_ms: u64, version: u64) -> Option<Entry> {
        self.with_write_handle(now_ms, version, |mut handle| handle.take(key))
    }

    pub fn remove_expired(&mut self, key: &[u8], now_ms: u64, version: u64) -> bool {
        self.with_write_handle(now_ms, version, |mut handle| handle.remove_expired(key))
    }
}

impl Keyspace {
    /// Asserts that each database's running totals (entry bytes, hashes with expiring fields) match a full recount.
    pub fn check_memory_accounting(&self) {
        for database in self.databases() {
            let counted: usize = database.table().iter().map(EntryRef::allocated_bytes).sum();
            assert_eq!(database.entry_bytes(), counted);
            let entries = database.table().iter();
            let volatile = entries.filter(|entry| super::database::is_volatile_hash(*entry));
            assert_eq!(database.volatile_hashes(), volatile.count());
        }
    }
}
