//! Opens a checkpoint that says cluster version 3 although it was written at version 4, as release `a270b5b` did after
//! a forced recovery (`catalog/lowered_version.rs`).
//!
//! The directory's version file shows that the node has applied the rise to version 4. If the log after the checkpoint
//! lacks that entry, the checkpoint includes it. Nothing is rewritten: each start decides anew, until the next
//! checkpoint records the version.

use std::io;
use std::sync::Arc;

use crate::base::config::Config;
use crate::base::error::Fatal;
use crate::base::limits::CHECKPOINT_READ_BYTES;
use crate::catalog::version::FOURTH;
use crate::catalog::{Catalog, CatalogChange, directory};
use crate::command::{CATALOG_CHANGE_ID, mutation};
use crate::node::order::call_id::CallMarker;
use crate::node::order::entry;
use crate::raft::{Committed, EntryDecoder};
use crate::rt;
use crate::storage::checkpoint::{CheckpointMeta, Store};
use crate::storage::log::{Log, Position};

use super::recover::run_offline;
use super::start::open_log;
use super::state_machine::meta_of;

/// Makes `store` yield its checkpoint with the version at which it was written. Blocks. Call it before the log is
/// opened.
///
/// # Errors
/// If the checkpoint or the log is unreadable.
pub fn restore_checkpoint_version(config: &Config, store: &Store) -> Result<(), Fatal> {
    let Some((checkpoint, catalog)) = corrected_catalog(store)? else {
        return Ok(());
    };
    let rises_later = run_offline(config, async {
        let (log, _) = open_log(config, store)?;
        let found = has_rise_after(&*log, meta_of(&checkpoint.origin).position).await;
        let closed = log.close().await;
        let failed = |error| Fatal::io("reading", config.dir().join("log"), error);
        closed.and(found).map_err(failed)
    })?;
    if !rises_later {
        replace_catalog(store, &checkpoint, &catalog);
    }
    Ok(())
}

/// Like [`restore_checkpoint_version`], for a checkpoint that has just come from another node. It includes every entry
/// that this node has applied, so the log need not be read.
pub(super) async fn restore_received_version(store: Arc<Store>) -> io::Result<()> {
    let restore = move || {
        if let Some((checkpoint, catalog)) = corrected_catalog(&store).map_err(io::Error::other)? {
            replace_catalog(&store, &checkpoint, &catalog);
        }
        Ok(())
    };
    rt::file::blocking(restore).await
}

/// The newest checkpoint and its catalog at version 4, unless the catalog or the version file rules that out.
fn corrected_catalog(store: &Store) -> Result<Option<(CheckpointMeta, Catalog)>, Fatal> {
    let Some(reached) = store.dir().parent().and_then(directory::stored_version) else {
        return Ok(None);
    };
    // The shards report a catalog that this build cannot read.
    let catalog = store.stored_catalog()?;
    let catalog = catalog.and_then(|bytes| Catalog::from_bytes(&bytes).ok());
    let catalog = catalog.and_then(|catalog| catalog.with_restored_version(reached));
    Ok(store.newest().zip(catalog))
}

fn replace_catalog(store: &Store, checkpoint: &CheckpointMeta, catalog: &Catalog) {
    store.replace_catalog(checkpoint.generation, catalog.to_checkpoint_bytes().into());
    tracing::info!("loading the checkpoint at cluster version 4, at which it was written");
}

/// Whether a leader has logged version 4 after `checkpoint`.
async fn has_rise_after(log: &dyn Log, checkpoint: Position) -> io::Result<bool> {
    let end = log.last().map_or(0, |last| last.index) + 1;
    let (mut next, mut decoder) = (checkpoint.index + 1, EntryDecoder::default());
    if end < next {
        // Only the first open after a reboot accepts so short a log, so purge it now, as Raft would.
        log.purge(checkpoint).await?;
    }
    while next < end {
        let records = log.read(next..end, CHECKPOINT_READ_BYTES).await?;
        let last = records.last().ok_or(io::ErrorKind::UnexpectedEof)?;
        next = last.position.index + 1;
        for record in records {
            if let Committed::Payload(payload) = decoder.decode_record(record)?
                && is_rise(&payload)
            {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

fn is_rise(payload: &[u8]) -> bool {
    let mut spans = Vec::new();
    for (id, range) in entry::decode_batches(payload).unwrap_or_default() {
        // A forced recovery, whose batch has this id, only repeats the version in the directory's file.
        if id == entry::LEADER_BATCH_ID || id.node == entry::DIGEST_REQUEST_NODE_ID {
            continue;
        }
        let batch = &payload[range];
        let mut rest = &batch[CallMarker::decode(batch).map_or(0, |(_, length)| length)..];
        while let Some(header) = mutation::parse_header(rest) {
            if header.id == CATALOG_CHANGE_ID
                && let Some(args) = mutation::parse_args(rest, header, &mut spans)
                && let Ok(change) = CatalogChange::from_bytes(args.get(1))
                && change.version() == Some(FOURTH)
                && !change.only_if_uninitialized
            {
                return true;
            }
            rest = &rest[header.length..];
        }
    }
    false
}
