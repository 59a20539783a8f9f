//! The full sync: loads the source's snapshot, which replaces all keys.

use std::cell::RefCell;
use std::io::{self, Read};
use std::time::{Duration, Instant};

use crate::base::clock;
use crate::base::limits::{DATABASES, RDB_PART_BYTES};
use crate::catalog::{Dropped, Phase, Source, SourcePosition};
use crate::data::rdb::{Dialect, Entry, FileReader, Item, read_value, seal, version_for};
use crate::data::value::{EncodingLimits, Value};
use crate::net::resp::parse_int;
use crate::net::resp_client::{RespClient, Trailer};

use super::Cluster;
use super::batch::Batch;
use super::translate::{append, command, database, missing_database};

/// How often a keepalive is sent to the source while loading.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// Reads from a connection that is also used for sending keepalives.
struct Shared<'r>(&'r RefCell<&'r mut RespClient>);

impl Read for Shared<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.borrow_mut().read(buffer)
    }
}

/// Loads the snapshot. Returns the position `to` with the database that the stream has selected there, and the dropped
/// keys if they are counted.
///
/// # Errors
/// The transfer or a batch failed. If any keys were loaded, the next attempt is a full sync again.
pub fn load(
    cluster: &impl Cluster,
    source: &Source,
    remote: &mut RespClient,
    trailer: &Trailer,
    mut to: SourcePosition,
) -> Result<(SourcePosition, Option<Dropped>), String> {
    let (rest, dropped) = {
        let remote = RefCell::new(&mut *remote);
        let reader = FileReader::new(Shared(&remote)).map_err(|damage| damage.to_string())?;
        load_items(cluster, source, reader, &remote, &mut to)?
    };
    remote.put_back(&rest);
    if let Trailer::EofMarker(mark) = trailer {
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

/// Logs all items of the snapshot. Returns the bytes read past its end, and the dropped keys.
fn load_items<'r>(
    cluster: &impl Cluster,
    source: &Source,
    mut reader: FileReader<Shared<'r>>,
    remote: &'r RefCell<&'r mut RespClient>,
    to: &mut SourcePosition,
) -> Result<(Vec<u8>, Option<Dropped>), String> {
    // A random id fences off batches of an earlier attempt that may still reach the log.
    let at = SourcePosition {
        phase: Phase::Loading,
        id: rand::random::<u64>().to_string(),
        offset: 0,
        db: 0,
    };
    let mut batch = Batch::default();
    for words in [&[&b"FLUSHALL"[..]][..], &[b"FUNCTION", b"FLUSH"]] {
        batch.push(command(words, 0)?);
    }
    batch.commit(cluster, source, &source.position, &at, false)?;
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
                if !entry.continues {
                    batch.drop_write(&missing_database(database(entry.db as i64)));
                }
            }
            Item::Entry(entry) => {
                if let Err(why) = add_entry(&entry, dialect, &mut batch) {
                    tracing::warn!("full sync skipped a key: {why}");
                    batch.drop_write("unreadable value in the snapshot");
                }
            }
            Item::Library(code) => {
                batch.push(command(&[b"FUNCTION", b"LOAD", b"REPLACE", code], 0)?)
            }
            Item::Skipped(skipped) => {
                match (skipped.key.escape_ascii(), &skipped.description) {
                    (_, what) if skipped.key.is_empty() => {
                        tracing::warn!("full sync skipped {what}")
                    }
                    (key, what) => tracing::warn!("full sync skipped key '{key}': {what}"),
                }
                batch.drop_write(&format!(
                    "unsupported in the snapshot: {}",
                    skipped.description
                ));
            }
            // A replica passes on its master's stream, which does not select the database again.
            Item::Aux(b"repl-stream-db", text) => {
                let db = parse_int(text).ok_or("invalid repl-stream-db in the snapshot")?;
                to.db = database(db.max(0));
            }
            Item::Aux(..) => {}
        }
        if batch.bytes >= RDB_PART_BYTES {
            std::mem::take(&mut batch).commit(cluster, source, &at, &at, false)?;
        }
        if last_keepalive.elapsed() >= KEEPALIVE_INTERVAL {
            last_keepalive = Instant::now();
            remote
                .borrow_mut()
                .send(b"\n")
                .map_err(|error| error.to_string())?;
            let position = reader.position();
            cluster.report(&mut |report| {
                (report.loaded_bytes, report.last_io_ms) = (position, clock::now_ms());
            });
            if !cluster.should_replicate(source) {
                return Err("full sync cancelled: the source or the leader has changed".into());
            }
        }
    }
    let dropped = batch.commit(cluster, source, &at, to, true)?;
    let position = reader.position();
    cluster.report(&mut |report| report.loaded_bytes = position);
    Ok((reader.into_rest().0, dropped))
}

/// Adds the commands that create one key, whose database must exist here.
fn add_entry(entry: &Entry<'_>, dialect: Dialect, batch: &mut Batch) -> Result<(), String> {
    let db = entry.db as u8;
    let limits = EncodingLimits::default();
    let value = || {
        let value = read_value(entry.content, dialect, &limits);
        value.ok_or_else(|| format!("corrupt value of '{}'", entry.key.escape_ascii()))
    };
    if entry.continues {
        return append(entry.key, &value()?, &mut |words| {
            batch.push(command(words, db)?);
            Ok(())
        });
    }
    let expires_at_ms = entry.expires_at_ms.to_string();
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
        batch.push(command(&words, db)?);
        return Ok(());
    }
    let mut payload = entry.content.to_vec();
    seal(&mut payload, version_for(entry.content, dialect));
    let words = [
        b"RESTORE",
        entry.key,
        expires_at_ms.as_bytes(),
        &payload,
        b"REPLACE",
        b"ABSTTL",
    ];
    batch.push(command(&words, db)?);
    Ok(())
}
