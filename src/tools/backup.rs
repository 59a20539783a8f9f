//! `quorate backup`: writes a snapshot with users and settings to a folder or bucket, and prunes old backups. A
//! partitioned cluster gets one file per Raft group. Anything that a backup lacks is reported as an *omission*.

use std::collections::BTreeSet;

use clap::Command;

use crate::base::slot_set::SlotSet;
use crate::catalog::{Catalog, belongs_in_backup};
use crate::data::rdb::AUX_FIELDS_RDB_VERSION;
use crate::net::resp_client::Info;
use crate::storage::backup_store::{
    BackupMetadata, Branch, Content, Inventory, LabelCache, Location, WRITE_ERROR_PREFIX,
};

use super::arguments::Arguments;
use super::cut::{self, ATTEMPT_INTERVAL};
use super::export::{abort_uploads_on_signal, copy_snapshot};
use super::options::{option, positional, with_server_options};
use super::outcome::{Failure, Omissions};
use super::output::{errln, outln};
use super::snapshot::{NO_GROUP_ERROR, Product, SnapshotSource, SyncError, omit_group};
use super::{EntryPoint, Tool};

pub const TOOL: Tool = Tool {
    name: "backup",
    summary: "Write a backup to a folder or bucket, and prune old ones",
    details: "\
Writes quorate-DATE.rdb into the folder: keys, functions, users with their password hashes, and cluster-wide
settings. Only its owner may read the file. `quorate verify` checks it, `quorate restore` creates a data
directory from it, and Redis loads it too. The user needs +sync +replconf +info +acl|list +config|get.

Of a partitioned cluster, each group's file goes into the subfolder slots-FIRST-LAST, all from one instant. That
also needs +cluster|slots. With --allow-partial, a group that is down is left out, and keeps its older backups.

For scheduled backups, set backup-dir on a node.",
    define_arguments,
    run: EntryPoint::Parsed(run),
};

/// How often a backup is started while slots change their owner, if the groups are read one after another.
const ATTEMPTS_MAX: u32 = 5;

/// The first major version of Redis with ACL users.
const ACL_MAJOR_VERSION_MIN: u32 = 6;

fn define_arguments(command: Command) -> Command {
    let folder = "A folder, or s3://bucket/folder, configured by the standard AWS variables\n\
                  (AWS_ACCESS_KEY_ID, AWS_ENDPOINT_URL, AWS_CA_BUNDLE, HTTPS_PROXY, ..)";
    let keep = "Remove this cluster's older backups, so that N remain of each slot; not after one that ends with status 3";
    with_server_options(command.args([
        positional("FOLDER", folder),
        option("--from", "SERVER", "The server to back up").required(true),
        option("--keep", "N", keep),
    ]))
}

fn run(arguments: &Arguments) -> Result<(), Failure> {
    let from = arguments.required("--from")?;
    let keep = arguments.number("--keep")?;
    if keep == Some(0) {
        return Err("--keep must be at least 1".into());
    }
    abort_uploads_on_signal(&arguments.positional[0])?;
    let location = Location::parse(&arguments.positional[0])?;
    let from = arguments.endpoint(from)?;
    let mut attempts = 1..;
    let (written, omissions) = loop {
        let (sources, metadata, mut omissions) = cut::connect(&from, arguments, fetch_metadata)?;
        let (sources, may_repeat) = (
            sources.into_iter().zip(metadata),
            attempts.next() < Some(ATTEMPTS_MAX),
        );
        match write_backups(sources, &location, (arguments, may_repeat), &mut omissions)? {
            Some(written) => break (written, omissions),
            None => std::thread::sleep(ATTEMPT_INTERVAL),
        }
    };
    // Older backups are not pruned after an incomplete one, unless `--allow-partial` is given.
    omissions.finish(arguments)?;
    if written.is_empty() {
        return Err(NO_GROUP_ERROR.into());
    }
    keep.map_or(Ok(()), |keep| {
        prune(&location, &written, keep as usize).map_err(Failure::from)
    })
}

/// Prunes the backups of the cluster that the `written` files are from.
fn prune(location: &Location, written: &[WrittenBackup], keep: usize) -> Result<(), String> {
    let (mut labels, mut other_owners) = (LabelCache::default(), BTreeSet::new());
    // A node without a quorum may have older data than the backups that pruning would remove.
    for (slots, name, _) in written.iter().filter(|(_, _, may_lag)| !may_lag) {
        let inventory = Inventory::list(location, &mut labels)?;
        let mut files = inventory.files().iter();
        // Another process has pruned the location since.
        let Some(file) = files.find(|file| (&file.slots, &file.name) == (slots, name)) else {
            continue;
        };
        let owner = match &file.content {
            Content::Labelled(label) => label.owner(),
            Content::Inaccessible(reason) | Content::Damaged(reason) => {
                return Err(format!(
                    "--keep must read the backups to tell their cluster: {}: {reason}",
                    file.path.display()
                ));
            }
        };
        let branch = file.branch();
        let mut backups = inventory.of_owner(owner);
        if let Some(Branch { history, .. }) = branch {
            // The file is the end of its log, so it also excludes whatever claims to continue it.
            let index = u64::MAX;
            backups = backups.on_branch(&Branch { history, index });
        }
        if let Some(other) = backups.newest_diverged() {
            errln!(
                "not pruning the history of {}, which is another than this cluster's",
                other.path.display()
            );
        }
        backups.prune(slots, keep, name)?;
        other_owners.append(&mut backups.other_owners);
    }
    for owner in other_owners {
        errln!(
            "the backups of cluster {owner} are kept, and restore needs --cluster while they are there"
        );
    }
    Ok(())
}

/// A written file: its slots, its name, and whether its node may lag.
type WrittenBackup = (SlotSet, String, bool);

/// Writes a file for each group. With `may_repeat`, returns `None` if slots have changed their owner meanwhile, so that
/// the files would not hold each slot once.
fn write_backups(
    sources: impl Iterator<Item = (SnapshotSource, BackupMetadata)>,
    location: &Location,
    (arguments, may_repeat): (&Arguments, bool),
    omissions: &mut Omissions,
) -> Result<Option<Vec<WrittenBackup>>, String> {
    let mut written: Vec<WrittenBackup> = Vec::new();
    location.await_later_second(&SlotSet::all());
    for (mut source, metadata) in sources {
        let slots = source.group.slots.clone();
        // The files of one backup share their name.
        let name = written.first().map(|(_, name, _)| name.clone());
        match write_group_backup(
            &mut source,
            &metadata,
            (&location.for_group(&slots), name),
            omissions,
        ) {
            Ok(name) => written.push((slots, name, source.may_lag)),
            Err(BackupError::SlotsChanged(_)) if may_repeat => {
                errln!("slots have changed their owner: starting over");
                return Ok(None);
            }
            Err(BackupError::Source(reason) | BackupError::SlotsChanged(reason)) => {
                omit_group(&slots, reason, arguments, omissions)?;
            }
            Err(BackupError::Target(reason)) => return Err(source.group.add_context(reason)),
        }
    }
    Ok(Some(written))
}

/// Why the backup of a group failed, with the error message.
enum BackupError {
    /// Reading from the server failed.
    Source(String),
    /// The group no longer has the slots with which it was listed.
    SlotsChanged(String),
    /// Writing the file failed. `--allow-partial` does not tolerate this.
    Target(String),
}

impl From<SyncError> for BackupError {
    fn from(error: SyncError) -> BackupError {
        match error {
            SyncError::SlotsChanged(reason) => BackupError::SlotsChanged(reason),
            SyncError::Failed(reason) => BackupError::Source(reason),
        }
    }
}

/// Writes the backup of one Raft group, and returns its file name.
fn write_group_backup(
    source: &mut SnapshotSource,
    metadata: &BackupMetadata,
    (location, name): (&Location, Option<String>),
    omissions: &mut Omissions,
) -> Result<String, BackupError> {
    let started = match name {
        None => location.start_backup(),
        Some(name) => match location.create(&name) {
            Ok(target) => Ok((name, target as _)),
            Err(reason) => Err(format!("{}: {reason}", location.path(&name).display())),
        },
    };
    let (name, mut target) = started.map_err(BackupError::Target)?;
    let path = location.path(&name);
    if source.sync(source.may_need_valkey_rdb_format())? >= AUX_FIELDS_RDB_VERSION {
        target = metadata.wrap_writer(target);
    }
    let copied = copy_snapshot(source, target, omissions).map_err(|reason| {
        let named = format!("{}: {reason}", path.display());
        match reason.starts_with(WRITE_ERROR_PREFIX) {
            true => BackupError::Target(named),
            false => BackupError::Source(named),
        }
    })?;
    let users = metadata.users.len();
    outln!("{}: {} keys, {users} users", path.display(), copied.keys);
    Ok(name)
}

/// Returns `INFO raft`, once the node knows the id that labels its backup. A member learns it just after it has joined.
fn await_cluster_id(source: &mut SnapshotSource) -> Result<Info, String> {
    for _ in 0..ATTEMPTS_MAX {
        let info = Info::from_reply(&source.link.call(&["INFO", "raft"])?);
        let is_known = |id: &str| id.bytes().any(|digit| digit != b'0');
        if source.product != Product::Quorate || info.field("raft_cluster_id").is_none_or(is_known)
        {
            return Ok(info);
        }
        std::thread::sleep(ATTEMPT_INTERVAL);
    }
    Err(format!(
        "{} does not know its cluster id yet: ask another node",
        source.link.endpoint
    ))
}

/// Fetches the users and the cluster-wide settings. If the server refuses either, that is recorded in `omissions`.
fn fetch_metadata(
    source: &mut SnapshotSource,
    omissions: &mut Omissions,
) -> Result<BackupMetadata, String> {
    let mut metadata = BackupMetadata::default();
    let info = await_cluster_id(source)?;
    match source.link.call(&["ACL", "LIST"])?.into_result() {
        Ok(lines) => {
            for line in lines.items() {
                metadata.add_listed_user(line.bytes());
            }
        }
        Err(_)
            if source
                .major_version()
                .is_some_and(|major| major < ACL_MAJOR_VERSION_MIN) => {}
        Err(reason) => omissions.add("list of users", || reason),
    }
    match source.link.call(&["CONFIG", "GET", "*"])?.into_result() {
        Ok(pairs) => {
            let version = info
                .text("raft_cluster_version")
                .parse()
                .unwrap_or(u16::MAX);
            let defaults = Catalog::default();
            for (name, _) in defaults.settings() {
                if let Some(value) = pairs.field(name)
                    && belongs_in_backup(name, &String::from_utf8_lossy(value.bytes()), version)
                {
                    metadata
                        .settings
                        .push((name.into(), value.bytes().to_vec()));
                }
            }
        }
        Err(reason) => omissions.add("list of cluster-wide settings", || reason),
    }
    Ok(metadata)
}
