//! The full sync: loads the RDB snapshot of the *source* (the Redis server that `REPLICAOF` replicates), which replaces
//! all keys.

use std::cell::RefCell;
use std::io::{self, Read};
use std::time::{Duration, Instant};

use crate::base::clock;
use crate::base::limits::{DATABASES, RDB_PART_BYTES};
use crate::catalog::{DroppedWrites, Source, SourcePhase, SourcePosition};
use crate::data::rdb::{
    Entry, FileReader, Item, RdbDialect, append_footer, payload_version_for_dialect, read_value,
};
use crate::data::value::{EncodingLimits, Value};
use crate::net::resp::parse_int;
use crate::net::resp_client::{RdbTrailer, RespClient};

use super::Cluster;
use super::batch::Batch;
use super::translate::{
    clamp_db_index, emit_append_commands, encode_mutation, encode_mutation_for_version,
    missing_database_reason,
};

/// How often a keepalive is sent to the source while loading.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// The expiry of a collection until its last part has been loaded. Nothing expires during replication, so this deletes
/// the key only if replication ends first.
const INCOMPLETE_KEY_EXPIRY_MS: u64 = 1;

/// Reads from a connection that is also used for sending keepalives.
struct SharedReader<'r>(&'r RefCell<&'r mut RespClient>);

impl Read for SharedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.borrow_mut().read(buffer)
    }
}

/// Loads the snapshot. Returns `to`, the replication position after the snapshot, with its selected database filled in.
/// Also returns the counts of keys that could not be loaded, if the cluster's protocol version records them.
///
/// # Errors
/// The transfer failed, or a batch could not be committed. If any keys were loaded, the next attempt is a full sync
/// again.
pub fn load_snapshot(
    cluster: &impl Cluster,
    source: &Source,
    remote: &mut RespClient,
    trailer: &RdbTrailer,
    mut to: SourcePosition,
) -> Result<(SourcePosition, Option<DroppedWrites>), String> {
    let (rest, dropped) = {
        let remote = RefCell::new(&mut *remote);
        let reader = FileReader::new(SharedReader(&remote)).map_err(|damage| damage.to_string())?;
        load_items(cluster, source, reader, &remote, &mut to)?
    };
    remote.put_back(&rest);
    if let RdbTrailer::EofMarker(mark) = trailer {
        while remote.pending().len() < mark.len() {
            remote.fill().map_err(|error| error.to_string())?;
        }
        if !remote.pending().starts_with(mark) {
            return Err("full sync failed: the EOF mark does not match".into());
        }
        remote.consume(mark.len());
    }
    Ok((to, dropped))
}

/// Writes all items of the snapshot to the Raft log. Returns the bytes read past the snapshot's end, and the counts of
/// keys that could not be loaded.
fn load_items<'r>(
    cluster: &impl Cluster,
    source: &Source,
    mut reader: FileReader<SharedReader<'r>>,
    remote: &'r RefCell<&'r mut RespClient>,
    to: &mut SourcePosition,
) -> Result<(Vec<u8>, Option<DroppedWrites>), String> {
    // The random replication id invalidates any batches of an earlier attempt that may still reach the Raft log.
    let loading = SourcePosition {
        phase: SourcePhase::Loading,
        replication_id: rand::random::<u64>().to_string(),
        offset: 0,
        db: 0,
        is_in_transaction: false,
    };
    let mut batch = Batch::default();
    for words in [&[&b"FLUSHALL"[..]][..], &[b"FUNCTION", b"FLUSH"]] {
        batch.push(encode_mutation(words, 0)?);
    }
    batch.commit(cluster, source, &source.position, &loading, false)?;
    let mut batch = Batch::default();
    let (mut last_keepalive, mut has_more_databases) = (Instant::now(), false);
    loop {
        let dialect = reader.dialect();
        match reader.next_item().map_err(|damage| damage.to_string())? {
            Item::End => break,
            Item::Entry(entry) if entry.db >= DATABASES as u64 => {
                if !has_more_databases {
                    tracing::warn!("full sync skipped the keys of databases {DATABASES} and above");
                }
                has_more_databases = true;
                if !entry.is_continuation {
                    batch.count_dropped_write(&missing_database_reason(clamp_db_index(
                        entry.db as i64,
                    )));
                }
            }
            Item::Entry(entry) => {
                if let Err(reason) = add_commands_for_key(cluster, &entry, dialect, &mut batch) {
                    tracing::warn!("full sync skipped a key: {reason}");
                    batch.count_dropped_write("unreadable value in the snapshot");
                }
            }
            Item::Library(code) => batch.push(encode_mutation(
                &[b"FUNCTION", b"LOAD", b"REPLACE", code],
                0,
            )?),
            Item::Skipped(skipped) => {
                match (skipped.key.escape_ascii(), &skipped.description) {
                    (_, description) if skipped.key.is_empty() => {
                        tracing::warn!("full sync skipped {description}")
                    }
                    (key, description) => {
                        tracing::warn!("full sync skipped key '{key}': {description}")
                    }
                }
                batch.count_dropped_write(&format!(
                    "unsupported in the snapshot: {}",
                    skipped.description
                ));
            }
            // If the source is itself a replica, it forwards its master's stream without a new `SELECT`. This field
            // gives the database that is already selected.
            Item::Aux(b"repl-stream-db", text) => {
                let db = parse_int(text).ok_or("invalid repl-stream-db in the snapshot")?;
                to.db = clamp_db_index(db.max(0));
            }
            Item::Aux(..) => {}
        }
        if batch.bytes >= RDB_PART_BYTES {
            std::mem::take(&mut batch).commit(cluster, source, &loading, &loading, false)?;
        }
        if last_keepalive.elapsed() >= KEEPALIVE_INTERVAL {
            last_keepalive = Instant::now();
            remote
                .borrow_mut()
                .send(b"\n")
                .map_err(|error| error.to_string())?;
            let position = reader.position();
            cluster.update_link_status(&mut |status| {
                (status.loaded_bytes, status.last_io_ms) = (position, clock::now_ms());
            });
        }
    }
    let dropped = batch.commit(cluster, source, &loading, to, true)?;
    let position = reader.position();
    cluster.update_link_status(&mut |status| status.loaded_bytes = position);
    Ok((reader.into_rest().0, dropped))
}

/// Adds the commands that recreate one key of the snapshot to `batch`. The key's database number must be below
/// `DATABASES`.
fn add_commands_for_key(
    cluster: &impl Cluster,
    entry: &Entry<'_>,
    dialect: RdbDialect,
    batch: &mut Batch,
) -> Result<(), String> {
    let db = entry.db as u8;
    let limits = EncodingLimits::default();
    let value = || {
        let value = read_value(entry.content, dialect, &limits);
        value.ok_or_else(|| format!("corrupt value of '{}'", entry.key.escape_ascii()))
    };
    let expires_at_ms = match entry.has_more {
        true => INCOMPLETE_KEY_EXPIRY_MS,
        false => entry.expires_at_ms,
    }
    .to_string();
    if entry.is_continuation || entry.is_large_module_value() {
        emit_append_commands(entry.key, &value()?, &mut |words| {
            batch.push(encode_mutation_for_version(words, db, || {
                cluster.version()
            })?);
            Ok(())
        })?;
        if !entry.has_more {
            let words: &[&[u8]] = match entry.expires_at_ms {
                0 => &[b"PERSIST", entry.key],
                _ => &[b"PEXPIREAT", entry.key, expires_at_ms.as_bytes()],
            };
            batch.push(encode_mutation(words, db)?);
        }
        return Ok(());
    }
    if entry.content.first() == Some(&0) {
        let Value::String(text) = value()? else {
            return Err("corrupt string value".into());
        };
        let mut words = vec![&b"SET"[..], entry.key];
        let text = text.as_bytes();
        words.push(&text);
        if entry.expires_at_ms != 0 {
            words.extend([&b"PXAT"[..], expires_at_ms.as_bytes()]);
        }
        batch.push(encode_mutation(&words, db)?);
        return Ok(());
    }
    let mut payload = entry.content.to_vec();
    append_footer(
        &mut payload,
        payload_version_for_dialect(entry.content, dialect),
    );
    let words = [
        b"RESTORE",
        entry.key,
        expires_at_ms.as_bytes(),
        &payload,
        b"REPLACE",
        b"ABSTTL",
    ];
    batch.push(encode_mutation(&words, db)?);
    Ok(())
}
