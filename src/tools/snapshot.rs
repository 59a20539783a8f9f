//! Asks a server for a snapshot with `SYNC`, and records the data that the snapshot will lack as *omissions*.
//!
//! The ACL user needs only `+sync +replconf`, and `+cluster|slots` in a cluster of several Raft groups. Every other
//! command here may be refused.

use std::time::Duration;

use crate::base::slot_set::SlotSet;
use crate::command::session::EVENTUAL_DATABASES_QUERY;
use crate::data::rdb::{FileReader, Item};
use crate::net::resp_client::{Endpoint, Info, Reply, request_full_sync};
use crate::psync::REPLCONF_SLOTS_OPTION;
use crate::storage::backup_store::SLOTS_FIELD;

use super::arguments::Arguments;
use super::groups::{Group, unknown_owner_error};
use super::link::{Link, other_masters};
use super::outcome::{ALLOW_PARTIAL, Omissions};

/// Read timeout. It is long because an older quorate release sends nothing while it writes its checkpoint.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Read timeout for a group's node until its snapshot is requested. A node without a quorum replies within 4 s.
const GROUP_TIMEOUT: Duration = Duration::from_secs(20);

/// The error when `--allow-partial` has skipped every Raft group.
pub const NO_GROUP_ERROR: &str = "no group could be read";

/// The newest Valkey release whose RDB files this build can read.
const VALKEY_RELEASE: &str = "9.2.0";

/// Bytes of an RDB file's magic and version.
const HEADER_BYTES: usize = 9;

/// The number of leading bytes to read so as to get a [`SLOTS_FIELD`] with one range. More than this
/// follows that field in every snapshot of a quorate node.
const SLOTS_HEADER_BYTES: usize = 48;
const SLOTS_HEADER_BYTES_MAX: usize = 1024;

/// The RDB type of a stream without entry counters and consumers' active times.
const RDB_TYPE_STREAM_LISTPACKS: u8 = 15;

/// The kind of server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Product {
    Quorate,
    /// A release that writes every stream as [`RDB_TYPE_STREAM_LISTPACKS`].
    OlderQuorate,
    /// Redis or Valkey.
    Other,
}

impl Product {
    /// Records an omission if this kind of server writes `item` incompletely.
    pub fn record_if_incomplete(self, item: &Item<'_>, omissions: &mut Omissions) {
        if self == Product::OlderQuorate
            && let Item::Entry(entry) = item
            && entry.content.first() == Some(&RDB_TYPE_STREAM_LISTPACKS)
        {
            let reason = "counters and consumers' active times of a stream (this older release does not send them)";
            omissions.add_key(reason, entry.db, entry.key);
        }
    }
}

/// Records an unreadable group as an omission.
///
/// # Errors
/// Returns `reason` if `--allow-partial` was not given, or if this is the only group.
pub fn omit_group(
    slots: &SlotSet,
    reason: String,
    arguments: &Arguments,
    omissions: &mut Omissions,
) -> Result<(), String> {
    if slots.is_all() {
        return Err(reason);
    }
    if !arguments.has(ALLOW_PARTIAL) {
        return Err(format!(
            "the group of slots {slots}: {reason}; {ALLOW_PARTIAL} saves the other groups"
        ));
    }
    // Omissions are grouped by the first argument, so include the slots in it to get every group printed.
    omissions.add(&format!("the group of slots {slots}"), || reason);
    Ok(())
}

/// Why [`SnapshotSource::sync`] failed, with the error message.
pub enum SyncError {
    /// A split or a move has changed the group's slots since it was listed.
    SlotsChanged(String),
    Failed(String),
}

impl From<String> for SyncError {
    fn from(reason: String) -> SyncError {
        SyncError::Failed(reason)
    }
}

impl From<SyncError> for String {
    fn from(error: SyncError) -> String {
        let (SyncError::SlotsChanged(reason) | SyncError::Failed(reason)) = error;
        reason
    }
}

/// A connection to the server whose data is copied.
pub struct SnapshotSource {
    pub link: Link,
    pub product: Product,
    pub group: Group,
    /// The node could not confirm that it has every acknowledged write.
    pub may_lag: bool,
    /// `link` already delivers the snapshot, as part of a cut.
    pub has_started: bool,
    /// `None` if `INFO` was refused.
    info: Option<Info>,
}

impl SnapshotSource {
    /// Connects to the server, or to the leader of each group if it is a node of a partitioned cluster, in slot order.
    /// Records the keys that their snapshots will not have.
    ///
    /// # Errors
    /// If a connection fails, or the groups cannot be listed. See [`omit_group`] for a group that is down.
    pub fn connect_all(
        seed: &Endpoint,
        arguments: &Arguments,
        omissions: &mut Omissions,
    ) -> Result<Vec<SnapshotSource>, String> {
        let mut link = Link::connect(seed.clone(), TIMEOUT)?;
        let reply = link
            .call(&["REPLCONF", REPLCONF_SLOTS_OPTION, "?"])?
            .into_result();
        let slots = reply
            .ok()
            .and_then(|reply| reply.text().parse::<SlotSet>().ok());
        if slots.unwrap_or_default().is_all() {
            return Ok(vec![SnapshotSource::new(
                link,
                Group::with_all_slots(seed),
                omissions,
            )?]);
        }
        let (groups, missing) = Group::list_with_missing_slots(&mut link)?;
        for slots in missing {
            omit_group(
                &slots,
                unknown_owner_error(seed, &slots),
                arguments,
                omissions,
            )?;
        }
        let mut sources = Vec::new();
        for group in groups {
            match SnapshotSource::connect_to_group(&group, omissions) {
                Ok(source) => sources.push(source),
                Err(reason) => omit_group(&group.slots, reason, arguments, omissions)?,
            }
        }
        Ok(sources)
    }

    fn connect_to_group(
        group: &Group,
        omissions: &mut Omissions,
    ) -> Result<SnapshotSource, String> {
        let link = Link::connect(group.endpoint.clone(), GROUP_TIMEOUT)?;
        let source = SnapshotSource::new(link, group.clone(), omissions)?;
        let result = source.link.client.set_timeout(Some(TIMEOUT));
        result.map_err(|error| format!("{}: {error}", group.endpoint))?;
        Ok(source)
    }

    fn new(link: Link, group: Group, omissions: &mut Omissions) -> Result<SnapshotSource, String> {
        let mut source = SnapshotSource {
            link,
            group,
            product: Product::Other,
            may_lag: false,
            has_started: false,
            info: None,
        };
        let eventual = match source
            .link
            .call(&["REPLCONF", EVENTUAL_DATABASES_QUERY, "?"])?
        {
            Reply::Error(_) => String::new(),
            // An older quorate release replies `OK` to any `REPLCONF` option.
            reply if reply.bytes() == b"OK" => {
                source.product = Product::OlderQuorate;
                let reply = source.link.call(&["CONFIG", "GET", "eventual-databases"])?;
                reply.items().get(1).map_or(String::new(), Reply::text)
            }
            reply => {
                source.product = Product::Quorate;
                reply.text()
            }
        };
        if source.product != Product::Other {
            source.check_up_to_date(omissions)?;
        }
        source.info = source
            .link
            .call(&["INFO"])?
            .into_result()
            .ok()
            .as_ref()
            .map(Info::from_reply);
        source.record_eventually_consistent_databases(&eventual, omissions);
        if source.product == Product::Other {
            source.record_other_shards(omissions)?;
        }
        Ok(source)
    }

    /// Sends a read as a barrier: the node replies once it has applied every acknowledged write, so the snapshot
    /// includes them all.
    fn check_up_to_date(&mut self, omissions: &mut Omissions) -> Result<(), String> {
        if let Reply::Error(reason) = self.link.call(&["DBSIZE"])?
            && !reason.starts_with("NOPERM")
        {
            self.may_lag = true;
            omissions.add("recent writes, if this node lags behind", || {
                self.group.add_context(reason)
            });
        }
        Ok(())
    }

    /// Records the non-empty eventually consistent databases as omissions: no snapshot contains their keys.
    fn record_eventually_consistent_databases(&self, databases: &str, omissions: &mut Omissions) {
        for db in databases.split_whitespace() {
            let keys = match &self.info {
                None => Some("keys=unknown"),
                Some(info) => info
                    .field(&format!("db{db}"))
                    .and_then(|all| all.split(',').next()),
            };
            if let Some(keys) = keys {
                let reason = "eventual database (its keys are in no snapshot)";
                omissions.add(reason, || format!("database {db}: {keys}"));
            }
        }
    }

    /// Records the other shards as omissions: a Redis Cluster node has only its own shard's keys.
    fn record_other_shards(&mut self, omissions: &mut Omissions) -> Result<(), String> {
        let from_info = self
            .info
            .as_ref()
            .map(|info| info.is_cluster() == Some(true));
        if self.link.is_cluster_node(from_info)? {
            let reason = "other shard of this Redis Cluster";
            match self.link.call(&["CLUSTER", "NODES"])?.into_result() {
                Ok(nodes) => {
                    for address in other_masters(&nodes.text()) {
                        omissions.add(reason, || address.into());
                    }
                }
                Err(error) => omissions.add(reason, || format!("cannot list them: {error}")),
            }
        }
        Ok(())
    }

    /// The major Redis version that the server reports. `None` if `INFO` was refused.
    pub fn major_version(&self) -> Option<u32> {
        let version = self.info.as_ref()?.field("redis_version")?;
        version.split('.').next()?.parse().ok()
    }

    /// Whether the server may be Valkey with hash field TTLs, which it sends only in the Valkey RDB format.
    pub fn may_need_valkey_rdb_format(&self) -> bool {
        self.info.as_ref().is_none_or(|info| {
            let mut counts = info.0.split(['\r', '\n', ',']);
            counts.any(|count| {
                let count = count.strip_prefix("keys_with_volatile_items=");
                count.is_some_and(|count| count != "0")
            })
        })
    }

    /// Sends `SYNC`, unless the snapshot has started, and returns the RDB version of the file that `link` then delivers.
    ///
    /// # Errors
    /// If the server rejects `SYNC`, the RDB header is missing or unsupported, or the snapshot's slot range differs
    /// from the group's.
    pub fn sync(&mut self, accepts_valkey_rdb_format: bool) -> Result<u16, SyncError> {
        if accepts_valkey_rdb_format && self.product == Product::Other {
            // Ignore the reply: Redis rejects this Valkey option.
            self.link.call(&["REPLCONF", "version", VALKEY_RELEASE])?;
        }
        if !self.has_started {
            request_full_sync(&mut self.link.client)
                .map_err(|reason| format!("{}: {reason}", self.link.endpoint))?;
        }
        let (version, slots) = self.peek_header()?;
        self.group
            .check_slots(&slots)
            .map_err(SyncError::SlotsChanged)?;
        Ok(version)
    }

    /// The RDB version and the slots of the file that `link` is about to deliver.
    ///
    /// # Errors
    /// The header is missing or unsupported.
    pub fn peek_header(&mut self) -> Result<(u16, SlotSet), String> {
        let with_endpoint =
            |reason: &dyn std::fmt::Display| format!("{}: {reason}", self.link.endpoint);
        let mut header_bytes = match self.product {
            Product::Quorate => SLOTS_HEADER_BYTES,
            _ => HEADER_BYTES,
        };
        loop {
            while self.link.client.pending().len() < header_bytes {
                self.link
                    .client
                    .fill()
                    .map_err(|error| with_endpoint(&error))?;
            }
            let header = FileReader::new(&self.link.client.pending()[..header_bytes]);
            let mut header = header.map_err(|error| with_endpoint(&error))?;
            let slots = match header.next_item() {
                Ok(Item::Aux(name, slots)) if name == SLOTS_FIELD.as_bytes() => {
                    String::from_utf8_lossy(slots).parse()?
                }
                // The field has several ranges, and ends later.
                Err(_)
                    if self.product == Product::Quorate
                        && header_bytes < SLOTS_HEADER_BYTES_MAX =>
                {
                    header_bytes += SLOTS_HEADER_BYTES;
                    continue;
                }
                _ => SlotSet::all(),
            };
            return Ok((header.version(), slots));
        }
    }
}
