//! The meta store: a small key-value store for node metadata that must be durable before it is used, such as the Raft
//! vote and the node id.
//!
//! The store is a separate fjall database, written by its own thread (fjall blocks) and synced on every write. Reads
//! come from a copy in memory. To detect lost writes, the write count is stored both in the database and in a
//! `WriteCounter` file, `DIRECTORY.count`. On a full disk the store uses preallocated space (`SpaceReserve`); once that
//! is exhausted, writes wait. If fjall still runs out of disk space or file descriptors, it rejects all further writes
//! (it is *poisoned*), so the database is reopened and the write is repeated.
//!
//! The store is not meant for large values or frequent writes.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, TrySendError, bounded};
use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode};
use futures::channel::oneshot;

use crate::base::disk;
use crate::base::error::Fatal;
use crate::base::limits;
use crate::base::sync::Mutex;
use crate::rt;
use crate::storage::lsm;

use super::directory;
use super::reserve::SpaceReserve;
use super::write_counter::WriteCounter;

type Rows = BTreeMap<String, Vec<u8>>;

/// Key of the row that counts writes.
const WRITE_COUNT_KEY: &str = "count";

struct PutRequest {
    key: String,
    value: Vec<u8>,
    reply: oneshot::Sender<io::Result<()>>,
}

/// Handle to the store; usable from any executor. Dropping it joins the writer thread.
pub struct MetaStore {
    rows: Arc<Mutex<Rows>>,
    requests: Option<Sender<PutRequest>>,
    thread: Option<JoinHandle<()>>,
}

impl MetaStore {
    /// Opens or creates the store in `directory`. Blocks.
    ///
    /// # Errors
    /// `Fatal::Setup` if the directory is unusable or locked. `Fatal::Corrupt` if fjall finds corruption, or has lost
    /// synced writes.
    pub fn open(directory: &Path) -> Result<Self, Fatal> {
        directory::create(directory)?;
        let failed = |error| lsm::to_fatal(directory, error);
        let (database, keyspace) = open_database(directory)?;
        let mut rows = Rows::new();
        lsm::catch_corruption_panic(directory, || {
            for row in keyspace.iter() {
                let (key, value) = row.into_inner().map_err(failed)?;
                rows.insert(String::from_utf8_lossy(&key).into_owned(), value.to_vec());
            }
            Ok(())
        })?;
        let write_count = rows
            .remove(WRITE_COUNT_KEY)
            .map_or(0, |row| decode_write_count(&row));
        let counter_path = directory.with_extension("count");
        let (write_counter, expected) = WriteCounter::open(&counter_path)
            .map_err(|error| Fatal::io("opening", &counter_path, error))?;
        if write_count < expected {
            return Err(Fatal::Corrupt {
                what: format!(
                    "{}: only {write_count} of {expected} writes are present",
                    directory.display()
                ),
            });
        }
        let writer = Writer {
            directory: directory.to_owned(),
            database: Some((database, keyspace)),
            write_count,
            write_counter,
            reserve: SpaceReserve::open(directory)
                .map_err(|error| Fatal::io("opening the reserve of", directory, error))?,
        };
        let rows = Arc::new(Mutex::new(rows));
        let (requests, inbox) = bounded(limits::META_STORE_REQUESTS_MAX);
        let thread = rt::spawn_thread("log-meta", {
            let rows = rows.clone();
            move || writer_loop(writer, &rows, &inbox)
        })
        .map_err(|error| Fatal::io("starting a thread for", directory, error))?;
        Ok(MetaStore {
            rows,
            requests: Some(requests),
            thread: Some(thread),
        })
    }

    /// The value last written durably under `key`.
    pub fn get(&self, key: &str) -> Option<Vec<u8>> {
        self.rows.lock().get(key).cloned()
    }

    /// Durably stores `value` under `key`. Puts take effect in call order, even if the future is dropped.
    ///
    /// # Errors
    /// An I/O error, after which every write fails; or `WouldBlock` if the queue is full and this write was not
    /// accepted.
    pub fn put(&self, key: &str, value: Vec<u8>) -> impl Future<Output = io::Result<()>> + use<> {
        let (reply, receiver) = oneshot::channel();
        let request = PutRequest {
            key: key.to_owned(),
            value,
            reply,
        };
        let refused = match self.requests.as_ref().map(|r| r.try_send(request)) {
            Some(Ok(())) => None,
            Some(Err(TrySendError::Full(_))) => Some(io::ErrorKind::WouldBlock.into()),
            Some(Err(TrySendError::Disconnected(_))) | None => Some(thread_exited_error()),
        };
        async move {
            match refused {
                Some(error) => Err(error),
                None => rt::file::receive_from_thread(receiver)
                    .await
                    .unwrap_or_else(|| Err(thread_exited_error())),
            }
        }
    }
}

impl Drop for MetaStore {
    fn drop(&mut self) {
        self.requests = None;
        if let Some(thread) = self.thread.take() {
            // A panic in the thread has already failed the pending writes.
            let _ = thread.join();
        }
    }
}

fn thread_exited_error() -> io::Error {
    io::Error::other("the meta store thread has exited")
}

fn open_database(directory: &Path) -> Result<(Database, Keyspace), Fatal> {
    // Only a trim flushes and compacts, so no background thread can fail on a full disk and poison the database.
    let database = lsm::open_trimmed(directory, |builder| builder.worker_threads_unchecked(0))?;
    let keyspace = database
        .keyspace("meta", KeyspaceCreateOptions::default)
        .map_err(|error| lsm::to_fatal(directory, error))?;
    Ok((database, keyspace))
}

/// Decodes the row that holds the write count. Returns 0 if the row has the wrong length, which should never happen.
fn decode_write_count(row: &[u8]) -> u64 {
    row.try_into().map_or(0, u64::from_le_bytes)
}

/// The state of the store's writer thread.
struct Writer {
    directory: PathBuf,
    /// `None` after a failure, until the database is reopened.
    database: Option<(Database, Keyspace)>,
    /// The number of writes so far.
    write_count: u64,
    write_counter: WriteCounter,
    reserve: SpaceReserve,
}

impl Writer {
    /// Writes and syncs `requests`. After an error for which [`disk::is_resource_exhausted`] holds, it may be called
    /// again.
    fn write(&mut self, requests: &[PutRequest]) -> io::Result<()> {
        if !self.reserve.release_for_write() {
            return Err(io::Error::from_raw_os_error(libc::ENOSPC));
        }
        let (database, keyspace) = match self.database.take() {
            Some(open) => open,
            None => self.reopen()?,
        };
        let count = self.write_count + requests.len() as u64;
        let mut batch = database.batch().durability(Some(PersistMode::SyncAll));
        for request in requests {
            batch.insert(&keyspace, request.key.as_str(), request.value.as_slice());
        }
        batch.insert(&keyspace, WRITE_COUNT_KEY, count.to_le_bytes());
        batch.commit().map_err(lsm::to_io_error)?;
        (self.database, self.write_count) = (Some((database, keyspace)), count);
        if let Err(error) = self.write_counter.store(count) {
            // Not fatal: the data itself is on disk.
            tracing::warn!("cannot write the meta store's write counter: {error}");
        }
        // A failed refill is retried before the next write.
        let _ = self.reserve.refill();
        Ok(())
    }

    /// Reopens the database once its journal has grown, which frees the space and memory of overwritten values.
    fn trim(&mut self) {
        if self.database.is_some() && lsm::needs_trim(&self.directory) {
            self.database = None;
            // After a failure, the next write reopens it.
            self.database = self.reopen().ok();
        }
    }

    fn reopen(&self) -> io::Result<(Database, Keyspace)> {
        let (database, keyspace) =
            open_database(&self.directory).map_err(lsm::fatal_to_io_error)?;
        let row = keyspace.get(WRITE_COUNT_KEY).map_err(lsm::to_io_error)?;
        match row.map_or(0, |row| decode_write_count(&row)) >= self.write_count {
            true => Ok((database, keyspace)),
            false => Err(io::Error::other("synced writes are missing from the disk")),
        }
    }

    /// Like [`Writer::write`], but retries as long as there is a shortage of disk space or file descriptors, and adds
    /// new requests to `requests` meanwhile. Returns `None` if the store was dropped.
    fn write_or_wait(
        &mut self,
        inbox: &Receiver<PutRequest>,
        requests: &mut Vec<PutRequest>,
    ) -> Option<io::Result<()>> {
        let mut is_logged = false;
        loop {
            let error = match self.write(requests) {
                Err(error) if disk::is_resource_exhausted(&error) => error,
                result => return Some(result),
            };
            match (
                std::mem::replace(&mut is_logged, true),
                disk::is_full(&error),
            ) {
                (false, true) => tracing::error!("disk full: the meta store is waiting for space"),
                (false, false) => {
                    tracing::error!("the meta store is waiting for a file descriptor")
                }
                (true, _) => {}
            }
            match inbox.recv_timeout(Duration::from_millis(limits::LOG_FREE_SPACE_POLL_MS)) {
                Ok(request) if requests.len() < limits::META_STORE_REQUESTS_MAX => {
                    requests.push(request)
                }
                Ok(request) => drop(request.reply.send(Err(io::ErrorKind::WouldBlock.into()))),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return None,
            }
        }
    }
}

fn writer_loop(mut writer: Writer, rows: &Mutex<Rows>, inbox: &Receiver<PutRequest>) {
    let mut poison: Option<String> = None;
    // A directory from an older release has no space reserve yet. A failed refill is retried before the next write.
    let _ = writer.reserve.refill();
    while let Ok(first) = inbox.recv() {
        let mut requests = vec![first];
        requests.extend(inbox.try_iter().take(limits::META_STORE_REQUESTS_MAX));
        if poison.is_none() {
            let Some(result) = writer.write_or_wait(inbox, &mut requests) else {
                return;
            };
            poison = result.err().map(|error| {
                tracing::error!("cannot write the meta store: {error}");
                error.to_string()
            });
        }
        for request in requests {
            let result = match &poison {
                Some(text) => Err(io::Error::other(text.clone())),
                None => {
                    rows.lock().insert(request.key, request.value);
                    Ok(())
                }
            };
            // The caller may have dropped its future.
            let _ = request.reply.send(result);
        }
        writer.trim();
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::ScratchDir;
    use super::*;
    use crate::rt::file::run_test;

    #[test]
    fn values_survive_a_reopen() {
        run_test(async {
            let scratch = ScratchDir::new("meta");
            let directory = scratch.join("meta");
            let meta = MetaStore::open(&directory).expect("open");
            assert_eq!(meta.get("vote"), None);
            let first = meta.put("vote", b"1".to_vec());
            meta.put("vote", b"2".to_vec()).await.expect("put");
            first.await.expect("put");
            meta.put("node", Vec::new()).await.expect("put");
            assert_eq!(meta.get("vote").as_deref(), Some(&b"2"[..]));
            drop(meta);
            let meta = MetaStore::open(&directory).expect("open again");
            assert_eq!(meta.get("vote").as_deref(), Some(&b"2"[..]));
            assert_eq!(meta.get("node").as_deref(), Some(&b""[..]));
        });
    }

    #[test]
    fn overwritten_values_do_not_accumulate() {
        run_test(async {
            let scratch = ScratchDir::new("meta-level");
            let directory = scratch.join("meta");
            let mut meta = MetaStore::open(&directory).expect("open");
            meta.put("node", b"7".to_vec()).await.expect("put");
            for round in 0..3 {
                for vote in 0..=200 {
                    meta.put("vote", vec![vote; 8000]).await.expect("put");
                }
                drop(meta);
                let bytes = lsm::allocated_bytes(&directory).expect("a size");
                assert!(
                    bytes < 2 * limits::FJALL_OVERHEAD_BYTES_MAX,
                    "{round}: {bytes}"
                );
                meta = MetaStore::open(&directory).expect("open again");
                assert_eq!(meta.get("vote"), Some(vec![200; 8000]));
                assert_eq!(meta.get("node").as_deref(), Some(&b"7"[..]));
            }
        });
    }

    #[test]
    fn a_second_open_is_refused() {
        let scratch = ScratchDir::new("meta-twice");
        let directory = scratch.join("meta");
        let meta = MetaStore::open(&directory).expect("open");
        assert!(matches!(MetaStore::open(&directory), Err(Fatal::Setup(_))));
        drop(meta);
    }

    /// Flips a bit in each byte of the last write's journal entry. If that hits the entry's framing, fjall silently
    /// returns the older value, which only the write counter can detect.
    #[test]
    fn open_fails_if_corruption_dropped_a_synced_write() {
        run_test(async {
            let scratch = ScratchDir::new("meta-lost");
            let directory = scratch.join("meta");
            let put = async |value: &str| {
                let meta = MetaStore::open(&directory).expect("open");
                meta.put("vote", value.into()).await.expect("put");
            };
            put("older").await;
            let journal = directory.join("0.jnl");
            let end_of = |bytes: &[u8]| {
                bytes
                    .iter()
                    .rposition(|byte| *byte != 0)
                    .map_or(0, |offset| offset + 1)
            };
            let start = end_of(&std::fs::read(&journal).expect("a journal"));
            put("newer").await;
            let intact = std::fs::read(&journal).expect("a journal");
            let mut counted = 0;
            for offset in start..end_of(&intact) {
                let mut bytes = intact.clone();
                bytes[offset] ^= 1;
                std::fs::write(&journal, &bytes).expect("write the corrupted journal");
                match MetaStore::open(&directory) {
                    // The flip may hit an unused byte.
                    Ok(meta) => assert_eq!(
                        meta.get("vote").as_deref(),
                        Some(&b"newer"[..]),
                        "byte {offset}"
                    ),
                    Err(refused) => {
                        let refused = refused.to_string();
                        counted += usize::from(refused.contains("only 1 of 2 writes are present"));
                    }
                }
                // Restore the journal, which fjall truncates if it looks torn.
                std::fs::write(&journal, &intact).expect("restore the journal");
            }
            assert!(counted > 0, "the write counter never detected a loss");
            let meta = MetaStore::open(&directory).expect("open");
            assert_eq!(meta.get("vote").as_deref(), Some(&b"newer"[..]));
        });
    }
}
