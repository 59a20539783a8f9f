//! Converts a checkpoint of the legacy release ([`crate::base::legacy`]) to the current format, by copying it into a
//! new fjall keyspace with the next generation (checkpoint sequence number).
//!
//! The legacy keyspace is kept until the manifest (the row that identifies the newest checkpoint) references the new
//! one, so a crash only restarts the copy.

use std::path::Path;

use fjall::{Database, Keyspace, KeyspaceCreateOptions};

use crate::base::error::Fatal;
use crate::base::legacy::checkpoint::{Manifest, RowReader};
use crate::base::limits::CHECKPOINT_READ_BYTES;
use crate::data::value::Digest;
use crate::data::value::chunk::{ChunkReader, Record, start_chunk};
use crate::rt::failpoint;
use crate::storage::lsm::to_fatal;

use super::database::{MANIFEST_KEYSPACE, NEWEST_CHECKPOINT_KEY, advance_seqno, write_manifest};
use super::layer_pool::layer_keyspace_options;
use super::meta::{CheckpointMeta, CheckpointPosition, keyspace_name};
use super::run_writer::{LayerSummary, SortedRunWriter};

/// Migrates the checkpoint if the manifest is a legacy one. The legacy keyspace is emptied later, as unreferenced.
/// Blocks.
pub(super) fn migrate(dir: &Path, database: &Database) -> Result<(), Fatal> {
    if !database.keyspace_exists(MANIFEST_KEYSPACE) {
        return Ok(());
    }
    let failed = |error| to_fatal(dir, error);
    let manifest = database.keyspace(MANIFEST_KEYSPACE, KeyspaceCreateOptions::default);
    let manifest = manifest.map_err(failed)?;
    let row = manifest.get(NEWEST_CHECKPOINT_KEY).map_err(failed)?;
    let Some(old) = row.and_then(|row| Manifest::decode(&row)) else {
        return Ok(());
    };
    tracing::info!("migrating the checkpoint of release 1d47c92");
    let generation = old.generation + 1;
    let [source, target] = [old.generation, generation].map(keyspace_name);
    if !database.keyspace_exists(&source) {
        return Err(corrupt_error(dir, &format!("{source} is missing")));
    }
    let open = |name: &str| {
        database
            .keyspace(name, layer_keyspace_options)
            .map_err(failed)
    };
    advance_seqno(database).map_err(failed)?;
    if database.keyspace_exists(&target) {
        database.delete_keyspace(open(&target)?).map_err(failed)?;
        failpoint("partial-image-removed");
        advance_seqno(database).map_err(failed)?;
    }
    let target_keyspace = open(&target)?;
    failpoint("image-created");
    let digest = Digest::from_bytes(&old.digest);
    let written = copy_and_verify_records(
        dir,
        &open(&source)?,
        SortedRunWriter::new(&target_keyspace, generation, false),
        digest,
    )?;
    failpoint("image-written");
    let meta = CheckpointMeta {
        is_verified: false,
        origin: CheckpointPosition {
            term: old.term,
            leader: old.leader,
            index: old.index,
            seed: old.seed,
            membership: old.membership,
        },
        generation,
        entry_count: written.total_entries,
        is_ahead_of_log: old.is_from_peer,
        layers: vec![written.layer],
    };
    write_manifest(database, &meta).map_err(failed)?;
    failpoint("manifest-written");
    Ok(())
}

/// Copies all records, and verifies them against the legacy manifest's digest.
fn copy_and_verify_records(
    dir: &Path,
    source: &Keyspace,
    mut writer: SortedRunWriter<'_>,
    expected: Digest,
) -> Result<LayerSummary, Fatal> {
    let mut digest = Digest::default();
    let mut flush = |chunk: Vec<u8>| {
        let mut records =
            ChunkReader::new(&chunk).map_err(|reason| corrupt_error(dir, reason.0))?;
        while let Some((record, _)) = records
            .next_record()
            .map_err(|reason| corrupt_error(dir, reason.0))?
        {
            if let Record::Entry(entry) = record {
                digest += entry.digest();
            }
        }
        writer
            .add_chunk(chunk)
            .map_err(|error| write_error(dir, error))
    };
    let (mut reader, mut chunk) = (RowReader::default(), Vec::new());
    start_chunk(&mut chunk);
    for row in source.iter() {
        let (key, value) = row.into_inner().map_err(|error| to_fatal(dir, error))?;
        reader
            .append_row(&key, &value, &mut chunk)
            .map_err(|reason| {
                let key = key[..key.len().min(64)].escape_ascii();
                corrupt_error(dir, &format!("row \"{key}\": {reason}"))
            })?;
        if reader.is_complete() && chunk.len() >= CHECKPOINT_READ_BYTES {
            flush(std::mem::take(&mut chunk))?;
            start_chunk(&mut chunk);
        }
    }
    flush(chunk)?;
    if digest != expected {
        let what = format!("digest {digest} does not match the manifest's {expected}");
        return Err(corrupt_error(dir, &what));
    }
    writer.complete().map_err(|error| write_error(dir, error))
}

fn corrupt_error(dir: &Path, what: &str) -> Fatal {
    let what = format!("checkpoint {}: {what}", dir.display());
    Fatal::Corrupt { what }
}

fn write_error(dir: &Path, error: std::io::Error) -> Fatal {
    Fatal::io("migrating the checkpoint in", dir, error)
}
