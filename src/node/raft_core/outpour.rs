//! The newest checkpoint as an RDB file, for who asks with `SYNC`: `redis-cli --rdb`, `quorate export`; and for
//! replicas of Redis, which go on behind it.

use std::sync::Arc;

use crate::catalog::Catalog;
use crate::checkpoint::{Store, Walk};
use crate::clock;
use crate::compat::REDIS_VERSION;
use crate::error::Fatal;
use crate::limits::RDB_PART_BYTES;
use crate::node::feed::{Feed, Feeder};
use crate::node::replicas::Replica;
use crate::rdb::{FileWriter, Form};
use crate::value::chunk::{ChunkReader, Record};
use crate::value::{ImageReader, Value, ValueRef, string_of_image};

/// Begins to write the newest checkpoint, on a thread of its own; `mark` is to stand behind it, once it is whole.
///
/// # Errors
/// There is none, or no thread.
pub fn pour_out(store: &Store, has_functions: bool, mark: Vec<u8>) -> Result<Feed, String> {
    let walk = store.walk().ok_or("there is no checkpoint to read")?;
    let (feed, feeder) = Feed::new();
    let write = move || {
        match write(walk, has_functions, true, &feeder) {
            Ok(true) => drop(feeder.put(mark)),
            // Without the mark, who reads it knows that it is not whole.
            Ok(false) => {}
            Err(why) => tracing::warn!("a client that asked for all data is not sent it: {why}"),
        }
    };
    let thread = std::thread::Builder::new().name("outpour".into());
    thread.spawn(write).map_err(|error| error.to_string())?;
    Ok(feed)
}

/// The same for a replica that follows: it is told where the stream goes on behind the checkpoint.
///
/// # Errors
/// As [`pour_out`].
pub fn pour_into(
    store: &Store,
    has_functions: bool,
    feeder: Arc<Feeder>,
    replica: Replica,
    mark: Vec<u8>,
    knows_offsets: bool,
) -> Result<(), String> {
    let walk = store.walk().ok_or("there is no checkpoint to read")?;
    let write = move || {
        let Some((id, offset)) = replica.begin_at(walk.index()) else {
            return;
        };
        let mut head = Vec::new();
        if knows_offsets {
            head.extend_from_slice(format!("+FULLRESYNC {id} {offset}\r\n").as_bytes());
        }
        head.extend([b"$EOF:", &mark[..], b"\r\n"].concat());
        if !feeder.put(head) {
            return;
        }
        match write(walk, has_functions, false, &feeder) {
            Ok(true) => {
                // Before the end of the feed: the connection stays for what follows.
                replica.loads();
                feeder.put(mark);
            }
            Ok(false) => {}
            Err(why) => tracing::warn!("a replica is not sent all data: {why}"),
        }
    };
    let thread = std::thread::Builder::new().name("outpour".into());
    let thread = thread.spawn(write).map_err(|error| error.to_string());
    thread.map(drop)
}

/// False where the client has gone. `takes_own`: it knows the types of an application, which a Redis does not load.
fn write(walk: Walk, has_functions: bool, takes_own: bool, feeder: &Feeder) -> Result<bool, Fatal> {
    let now_s = (clock::now_ms() / 1000).to_string();
    let about = [
        ("redis-ver", REDIS_VERSION),
        ("redis-bits", "64"),
        ("ctime", &now_s),
        ("quorate-ver", env!("CARGO_PKG_VERSION")),
    ];
    let form = if takes_own {
        Form::Plain
    } else {
        Form::Replica
    };
    let mut writer = FileWriter::new(form, has_functions, &about);
    let mut is_there = true;
    let read = walk.read(|chunk| {
        let damaged = |why: crate::value::ImageError| Fatal::Corrupt {
            what: format!("a value of the checkpoint: {}", why.0),
        };
        let mut reader = ChunkReader::new(&chunk).map_err(damaged)?;
        while let Some((record, _)) = reader.next_record().map_err(damaged)? {
            match record {
                Record::Entry(entry) => {
                    let mut put =
                        |value| writer.entry(entry.db, entry.key, entry.expires_at_ms, value);
                    match string_of_image(entry.value) {
                        Some(string) => put(ValueRef::String(string)),
                        None => {
                            let value = Value::read_image(&mut ImageReader::new(entry.value));
                            let value = value.map_err(damaged)?;
                            if takes_own || !matches!(value, Value::Own(_)) {
                                put(value.view());
                            }
                        }
                    }
                }
                Record::Catalog(image) => {
                    let catalog = Catalog::from_image(image).map_err(Fatal::Setup)?;
                    catalog
                        .libraries()
                        .for_each(|(_, library)| writer.library(library.code));
                }
                _ => {}
            }
            if writer.len() >= RDB_PART_BYTES && !feeder.put(writer.take()) {
                is_there = false;
                return Err(Fatal::Setup("the client has gone".into()));
            }
        }
        Ok(())
    });
    if !is_there {
        return Ok(false);
    }
    read?;
    Ok(feeder.put(writer.finish()))
}
