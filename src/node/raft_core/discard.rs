//! Empties the directory of a node that ran alone and never took a write, once its settings name a cluster. Installing
//! the package starts such a node. It would otherwise stay a cluster of its own.

use std::io;

use crate::base::config::Config;
use crate::base::error::Fatal;
use crate::catalog::directory::{STORED_FILES, STORED_FOLDERS, check_or_init, raise_version};
use crate::catalog::standalone::Standalone;
use crate::catalog::{CatalogChange, Row, Table, version};
use crate::command::handover::RECORD_RUN_ID;
use crate::command::{CATALOG_CHANGE_ID, mutation};
use crate::node::cluster::membership::{self, BootstrapMode};
use crate::node::order::entry;
use crate::raft::{Committed, EntryDecoder, SurvivorState};
use crate::rt;
use crate::rt::failpoint;
use crate::storage::log::directory::{contents, remove, sync};
use crate::storage::log::{self, Log};

use super::recover::run_offline;
use super::start::log_backend;

const READ_BYTES_MAX: usize = 1 << 20;

/// Call it with the directory locked, and before anything in it is opened.
///
/// # Errors
/// If the directory is unreadable, or the disk fails. The next start resumes the deletion.
pub fn discard_if_never_written(config: &Config) -> Result<(), Fatal> {
    let directory = config.dir();
    let failed = |error| Fatal::io("emptying", directory, error);
    match Standalone::read(directory) {
        Some(Standalone::Discarding) => {}
        Some(Standalone::Unexamined) if is_configured_to_join(config) => {
            if has_been_written(config)? {
                return Ok(());
            }
            membership::check_listed_in_peers(config)?;
            tracing::info!(
                "this node ran alone but never took a write, so it starts as a new node"
            );
            Standalone::Discarding.write(directory).map_err(failed)?;
        }
        _ => return Ok(()),
    }
    delete_files(config).map_err(failed)
}

/// Whether an [unexamined](Standalone::Unexamined) node may have taken a write. If so, that is recorded.
pub(super) fn has_been_written(config: &Config) -> Result<bool, Fatal> {
    let directory = config.dir();
    check_or_init(directory)?;
    // The caller's thread may have a runtime already.
    let examine = || run_offline(config, examine_log(config));
    let examined = std::thread::scope(|scope| {
        rt::spawn_scoped_thread(scope, "load", examine)
            .ok()?
            .join()
            .ok()
    });
    let is_written = examined.ok_or_else(|| Fatal::Setup("cannot read the log".into()))??;
    if is_written {
        let recorded = Standalone::Written.write(directory);
        recorded.map_err(|error| Fatal::io("writing to", directory, error))?;
    }
    Ok(is_written)
}

/// A node that `join` itself names is the one that the others join.
fn is_configured_to_join(config: &Config) -> bool {
    match BootstrapMode::from_config(config) {
        BootstrapMode::Standalone => false,
        BootstrapMode::Join(members) => {
            membership::advertised_address(config).is_none_or(|own| !members.contains(&own))
        }
        BootstrapMode::StaticPeers(..) | BootstrapMode::Discovery(_) => true,
    }
}

/// The folders are only emptied, since one may be a volume or a link. A `logfile` there stays, with its rotations.
fn delete_files(config: &Config) -> io::Result<()> {
    let directory = config.dir();
    let log_file = config
        .log_file()
        .and_then(|path| path.file_name()?.to_str());
    for folder in STORED_FOLDERS.map(|name| directory.join(name)) {
        for path in contents(&folder)? {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if log_file.is_some_and(|log_file| {
                name.starts_with(log_file) && folder.join(log_file).exists()
            }) {
                continue;
            }
            remove(&path)?;
            sync(&folder)?;
        }
        failpoint("folder-discarded");
    }
    STORED_FILES
        .iter()
        .try_for_each(|name| remove(&directory.join(name)))?;
    raise_version(directory, version::FIRST)?;
    Standalone::remove(directory)
}

/// Whether the node may have taken a write.
async fn examine_log(config: &Config) -> Result<bool, Fatal> {
    let directory = config.dir().join("log");
    if !directory.exists() {
        return Ok(true);
    }
    let options = log::Options {
        segment_bytes: config.log_segment_bytes(),
        ..log::Options::default()
    };
    let (log, _) = log::open(&directory, log_backend(config), options, &mut drop)?;
    let has_write = may_have_write(&*log).await;
    let closed = log.close().await;
    closed
        .and(has_write)
        .map_err(|error| Fatal::io("reading", directory, error))
}

async fn may_have_write(log: &dyn Log) -> io::Result<bool> {
    let (Some(last), None) = (log.last(), log.last_purged()) else {
        return Ok(true);
    };
    let (mut decoder, mut next) = (EntryDecoder::default(), 0);
    while next <= last.index {
        let records = log.read(next..last.index + 1, READ_BYTES_MAX).await?;
        next = records
            .last()
            .ok_or(io::ErrorKind::UnexpectedEof)?
            .position
            .index
            + 1;
        for record in records {
            match decoder.decode_record(record)? {
                Committed::Internal(_) => {}
                Committed::Payload(payload) if holds_only_settings(&payload) => {}
                _ => return Ok(true),
            }
        }
    }
    // An earlier release may have added members without removing the file.
    Ok(SurvivorState::read(log, None).await?.voters().len() != 1)
}

/// Whether an entry has only what a node logs by itself: its run, version, memory, settings and configured users.
fn holds_only_settings(payload: &[u8]) -> bool {
    let Some(batches) = entry::decode_batches(payload) else {
        return false;
    };
    let mut batches = batches
        .into_iter()
        .filter(|(id, _)| id.node != entry::DIGEST_REQUEST_NODE_ID);
    batches.all(|(_, range)| {
        let mut commands = &payload[range];
        while let Some(header) = mutation::parse_header(commands)
            .filter(|one| matches!(one.id, CATALOG_CHANGE_ID | RECORD_RUN_ID))
        {
            let change = mutation::first_argument(commands).map(CatalogChange::from_bytes);
            if header.id == CATALOG_CHANGE_ID
                && !matches!(change, Some(Ok(change)) if change.rows.iter().all(is_setting))
            {
                return false;
            }
            commands = &commands[header.length..];
        }
        commands.is_empty()
    })
}

fn is_setting(row: &Row) -> bool {
    // The writes to an eventual database are not logged.
    matches!(
        row.table,
        Table::Cluster | Table::Memory | Table::Application | Table::Settings | Table::Users
    ) && row.name != b"eventual-databases"
}
