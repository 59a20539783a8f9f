//! Streams the newest checkpoint as an RDB file, called a *snapshot* here: for `SYNC` (`redis-cli --rdb`,
//! `quorate export`), for scheduled backups, and for the full sync of a replica, whose command stream follows it.

use std::sync::Arc;

use crate::base::clock;
use crate::base::compat::REDIS_VERSION;
use crate::base::error::Fatal;
use crate::base::limits::RDB_PART_BYTES;
use crate::base::slot::slot_of;
use crate::base::slot_set::SlotSet;
use crate::catalog::{Catalog, belongs_in_backup};
use crate::command::users;
use crate::data::rdb::{
    FileWriter, LargeEntry, Parts, RdbFormat, TargetServer, corrupt_value_error,
};
use crate::data::value::chunk::{ChunkReader, EntryRecord, Record};
use crate::data::value::{ByteReader, Value, ValueRef, string_from_serialized};
use crate::raft::{epoch_of, group_of};
use crate::rt;
use crate::storage::backup_store::{
    BackupMetadata, CUT_FIELD, HISTORY_FIELD, ORIGIN_FIELD, Origin, SLOTS_FIELD,
};
use crate::storage::checkpoint::{CheckpointReader, Store};

use super::pipe::PipeWriter;
use super::{LossCounter, Replica};

/// The error for a snapshot that is requested while a new cluster is still dividing its slots among Raft groups.
pub const GROUPS_FORMING_ERROR: &str = "the cluster is still forming its groups";

/// The recipient of a snapshot. `eof_mark` is the random delimiter that is sent before (`$EOF:<mark>`) and after the
/// file.
pub enum Destination {
    /// A client that sent `SYNC`.
    Client { eof_mark: Vec<u8> },
    /// A Redis replica. `uses_psync` is set if it sent `PSYNC` rather than `SYNC`, and so expects `+FULLRESYNC`.
    Replica {
        replica: Replica,
        eof_mark: Vec<u8>,
        uses_psync: bool,
    },
    /// This node's backup thread. Only backups include users and settings.
    Backup,
}

/// A snapshot to be sent.
pub struct SnapshotJob {
    destination: Destination,
    receiver: TargetServer,
    /// 0 on a member that has only just joined.
    cluster_id: u64,
    has_functions: bool,
    /// The Raft group's slots at the time of the request. The snapshot fails if the checkpoint records other slots in
    /// its catalog (the replicated state other than keys), which is read only after the keys.
    slots: SlotSet,
    /// See [`CUT_FIELD`].
    cut: Option<u64>,
    is_cluster_scope: bool,
}

/// Checks that the keyspace is complete enough to be sent as a snapshot.
///
/// # Errors
/// The cluster is loading a backup or the snapshot of its `REPLICAOF` source, or is still dividing its slots among Raft
/// groups.
pub fn check_keyspace_complete(catalog: &Catalog) -> Result<(), String> {
    match catalog.incomplete_keys_error() {
        Some(error) => Err(error.trim_start_matches("LOADING ").into()),
        None if catalog.planned_group_count() > 1 => Err(GROUPS_FORMING_ERROR.into()),
        None => Ok(()),
    }
}

/// The origin of a snapshot of `checkpoint`.
pub fn origin_of(cluster_id: u64, checkpoint: &CheckpointReader) -> Origin {
    let term = checkpoint.origin().term;
    Origin {
        cluster_id,
        group: group_of(term),
        epoch: epoch_of(term),
        index: checkpoint.index(),
    }
}

impl SnapshotJob {
    pub fn new(
        destination: Destination,
        receiver: TargetServer,
        cluster_id: u64,
        catalog: &Catalog,
    ) -> SnapshotJob {
        SnapshotJob {
            destination,
            receiver,
            cluster_id,
            has_functions: catalog.libraries().next().is_some(),
            slots: catalog.owned_slots().clone(),
            cut: None,
            is_cluster_scope: catalog.is_cluster_scope(),
        }
    }

    pub fn in_cut(self, cut: Option<u64>, slots: SlotSet) -> SnapshotJob {
        SnapshotJob {
            cut: cut.filter(|_| self.is_cluster_scope),
            slots,
            ..self
        }
    }

    /// Starts a thread that writes the newest checkpoint to `pipe`. If that fails, the file is truncated.
    ///
    /// # Errors
    /// There is no checkpoint, or the thread cannot be spawned.
    pub fn spawn(self, store: &Store, pipe: Arc<PipeWriter>) -> Result<(), String> {
        let scan = store
            .newest_checkpoint_reader()
            .ok_or("there is no checkpoint to read")?;
        self.spawn_reading(scan, pipe)
    }

    /// Like [`SnapshotJob::spawn`], for a pinned checkpoint.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub fn spawn_reading(
        self,
        scan: CheckpointReader,
        pipe: Arc<PipeWriter>,
    ) -> Result<(), String> {
        let send = move || {
            if let Err(why) = self.send(scan, &pipe) {
                tracing::warn!("snapshot for {} failed: {why}", self.destination_name());
            }
        };
        let thread = rt::spawn_thread("full-sync", send).map_err(|error| error.to_string());
        thread.map(drop)
    }

    fn destination_name(&self) -> &'static str {
        match self.destination {
            Destination::Client { .. } => "SYNC",
            Destination::Replica { .. } => "a replica",
            Destination::Backup => "a backup",
        }
    }

    fn send(&self, scan: CheckpointReader, pipe: &PipeWriter) -> Result<(), Fatal> {
        let framing = |eof_mark: &[u8]| [b"$EOF:", eof_mark, b"\r\n"].concat();
        let (header, eof_mark) = match &self.destination {
            Destination::Backup => (Vec::new(), Vec::new()),
            Destination::Client { eof_mark } => (framing(eof_mark), eof_mark.clone()),
            Destination::Replica {
                replica,
                eof_mark,
                uses_psync,
            } => {
                let Some((id, offset)) = replica.start_at_checkpoint(scan.index()) else {
                    return Ok(());
                };
                let mut header = Vec::new();
                if *uses_psync {
                    header = format!("+FULLRESYNC {id} {offset}\r\n").into_bytes();
                }
                header.extend(framing(eof_mark));
                (header, eof_mark.clone())
            }
        };
        if !pipe.put(header) {
            return Ok(());
        }
        let Some(omitted) = self.write_rdb(scan, pipe)? else {
            return Ok(());
        };
        if let Destination::Replica { replica, .. } = &self.destination {
            // This must happen before the pipe is closed, so that the connection stays open for the command stream.
            replica.mark_snapshot_sent(omitted);
        }
        pipe.put(eof_mark);
        Ok(())
    }

    /// Writes the RDB file. Returns the number of values and databases that were omitted in whole or in part, or `None`
    /// if the receiver has disconnected.
    fn write_rdb(&self, scan: CheckpointReader, pipe: &PipeWriter) -> Result<Option<u64>, Fatal> {
        let now_s = (clock::now_ms() / 1000).to_string();
        let (slots, cut) = (
            self.slots.to_string(),
            self.cut.unwrap_or_default().to_string(),
        );
        let origin = origin_of(self.cluster_id, &scan).to_string();
        let catalog = scan.catalog()?.map(|bytes| Catalog::from_bytes(&bytes));
        let catalog = catalog.transpose().map_err(Fatal::Setup)?;
        let history = catalog.map_or(String::new(), |catalog| catalog.history().to_string());
        let has_origin =
            self.cluster_id != 0 && !matches!(self.destination, Destination::Replica { .. });
        let aux = [
            (SLOTS_FIELD, &slots[..]),
            (CUT_FIELD, &cut),
            (HISTORY_FIELD, &history),
            (ORIGIN_FIELD, &origin),
            ("redis-ver", REDIS_VERSION),
            ("redis-bits", "64"),
            ("ctime", &now_s),
            ("quorate-ver", env!("CARGO_PKG_VERSION")),
        ];
        let has_all_slots = self.slots.is_all();
        let is_present = |(name, _): &(&str, &str)| match *name {
            SLOTS_FIELD => !has_all_slots,
            CUT_FIELD => !has_all_slots && self.cut.is_some(),
            HISTORY_FIELD => has_origin && !history.is_empty(),
            ORIGIN_FIELD => has_origin,
            _ => true,
        };
        let aux = &Vec::from_iter(aux.into_iter().filter(is_present));
        let mut writer =
            FileWriter::new(RdbFormat::ForServer(self.receiver), self.has_functions, aux);
        let (mut losses, mut eventual) = (LossCounter::default(), 0);
        let mut is_connected = true;
        let mut flush = |writer: &mut FileWriter| {
            is_connected = writer.len() < RDB_PART_BYTES || pipe.put(writer.take());
            let disconnected = || Fatal::Setup("the client disconnected".into());
            is_connected.then_some(()).ok_or_else(disconnected)
        };
        // A leftover key whose slot has moved to another Raft group is skipped.
        let is_owned = |key: &[u8]| has_all_slots || self.slots.contains(slot_of(key));
        let read = scan.read(|chunk| {
            let mut reader = ChunkReader::new(&chunk).map_err(corrupt_value_error)?;
            while let Some((record, _)) = reader.next_record().map_err(corrupt_value_error)? {
                match record {
                    Record::Entry(entry) if is_owned(entry.key) => {
                        self.write_entry(&entry, &mut writer, &mut losses)?;
                    }
                    // The entry reads its parts itself, so those that follow here are ignored.
                    Record::ValueStart(start) if is_owned(start.head.key) => {
                        let entry = LargeEntry {
                            head: start.head,
                            read_parts: &|| -> Parts<'_> { Box::new(scan.read_value(start)) },
                            flush: &mut flush,
                        };
                        let name = self.destination_name();
                        let mut lose = |loss| losses.add(name, loss, start.head.key);
                        entry.write(&mut writer, self.receiver, &mut lose)?;
                    }
                    Record::Catalog(bytes) => {
                        let catalog = Catalog::from_bytes(bytes).map_err(Fatal::Setup)?;
                        eventual = catalog.eventually_consistent_db_mask().count_ones();
                        self.write_catalog(&catalog, &mut writer)?;
                    }
                    _ => {}
                }
                flush(&mut writer)?;
            }
            Ok(())
        });
        if !is_connected {
            return Ok(None);
        }
        read?;
        let omitted = losses.count() + u64::from(eventual);
        Ok(pipe.put(writer.finish()).then_some(omitted))
    }

    fn write_entry(
        &self,
        entry: &EntryRecord<'_>,
        writer: &mut FileWriter,
        losses: &mut LossCounter,
    ) -> Result<(), Fatal> {
        let mut put =
            |value| writer.write_entry(entry.db.into(), entry.key, entry.expires_at_ms, value);
        if let Some(string) = string_from_serialized(entry.value) {
            put(ValueRef::String(string));
            return Ok(());
        }
        let value =
            Value::deserialize(&mut ByteReader::new(entry.value)).map_err(corrupt_value_error)?;
        let mut lose = |loss| losses.add(self.destination_name(), loss, entry.key);
        writer.write_entry_for(self.receiver, entry.head(), value.view(), &mut lose);
        Ok(())
    }

    fn write_catalog(&self, catalog: &Catalog, writer: &mut FileWriter) -> Result<(), Fatal> {
        if *catalog.owned_slots() != self.slots {
            let (before, after) = (&self.slots, catalog.owned_slots());
            return Err(Fatal::Setup(format!(
                "the group was split meanwhile, or slots have moved: its slots were {before}, and are {after}"
            )));
        }
        // A file with all slots has no cut id by which a restore could tell that it was taken without the other groups.
        if matches!(self.destination, Destination::Backup)
            && self.slots.is_all()
            && catalog.locked_slots().is_some()
        {
            let reason = "a transaction waits for a group that has given its slots away";
            return Err(Fatal::Setup(reason.into()));
        }
        // A replica may get an incomplete snapshot: the keys still loading from the `REPLICAOF` source follow in its
        // command stream.
        if !matches!(self.destination, Destination::Replica { .. }) {
            check_keyspace_complete(catalog).map_err(Fatal::Setup)?;
        }
        for (_, library) in catalog.libraries() {
            writer.write_library(library.code);
        }
        if matches!(self.destination, Destination::Backup) {
            for (name, value) in backup_metadata(catalog).to_aux_fields() {
                writer.write_aux(name, &value);
            }
        }
        let eventual = (0..u16::BITS as usize).filter(|db| catalog.is_eventually_consistent(*db));
        let eventual: Vec<usize> = eventual.collect();
        if !eventual.is_empty() {
            let name = self.destination_name();
            tracing::warn!("snapshot for {name} omits the keys of eventual databases {eventual:?}");
        }
        Ok(())
    }
}

fn backup_metadata(catalog: &Catalog) -> BackupMetadata {
    let (users, settings) = (users(catalog).iter(), catalog.settings());
    let users = users.map(|user| (user.name().to_vec(), user.rules()));
    let settings =
        settings.filter(|(name, value)| belongs_in_backup(name, value, catalog.version()));
    let settings = settings.map(|(name, value)| (name.into(), value.into()));
    BackupMetadata {
        users: users.collect(),
        settings: settings.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{Attempt, CatalogChange, Lock};
    use crate::command::cross_group::PREPARE_ID;
    use crate::command::mutation;

    #[test]
    fn a_backup_of_all_slots_fails_while_one_is_locked() {
        let is_written = |catalog: &Catalog| {
            let mut writer =
                FileWriter::new(RdbFormat::ForServer(TargetServer::Lossless), false, &[]);
            let job = SnapshotJob::new(Destination::Backup, TargetServer::Lossless, 1, catalog);
            job.write_catalog(catalog, &mut writer).is_ok()
        };
        let (mut catalog, mut command) = (Catalog::default(), Vec::new());
        assert!(is_written(&catalog));
        mutation::write_slices(&mut command, PREPARE_ID, mutation::NO_SINGLE_SLOT, 0, &[]);
        let lock = Lock {
            locked_ms: 0,
            attempt: Attempt {
                id: [1; 16],
                epoch: 0,
                timeout_ms: 1000,
                is_resp3: false,
                is_only_if_absent: false,
                is_revocable: false,
                participants: vec![0],
                decider: 8192,
            },
            slots: SlotSet::from_slots([7]),
            command: &command,
            script_rows: &[],
        };
        catalog
            .apply_change(CatalogChange::add_lock(&lock))
            .unwrap();
        assert!(!is_written(&catalog));
    }
}
