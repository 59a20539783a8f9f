//! Asks a server for a snapshot with `SYNC`, and finds out what the snapshot will lack.
//!
//! A user needs only `+sync +replconf`, and `+cluster|slots` in a partitioned cluster. Every other command here may be
//! refused.

use std::time::Duration;

use crate::base::slot::SlotRange;
use crate::command::session::EVENTUAL_DATABASES_QUERY;
use crate::data::rdb::{FileReader, Item};
use crate::net::resp_client::{Endpoint, Info, Reply, synchronize};
use crate::psync::SLOTS_QUERY;
use crate::storage::backup_store::{SLOTS_FIELD, parse_slots};

use super::arguments::Arguments;
use super::groups::{Group, unknown_owner};
use super::link::{Link, other_masters};
use super::outcome::{ALLOW_PARTIAL, Omissions};

/// Read timeout. An older release sends nothing while it writes its checkpoint.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Read timeout for a group's node until its snapshot is requested. A node without a quorum replies after 5 s.
const GROUP_TIMEOUT: Duration = Duration::from_secs(20);

/// The error of a tool that has left out every group.
pub const NO_GROUP: &str = "no group could be read";

/// The newest Valkey whose files are read.
const VALKEY_RELEASE: &str = "9.2.0";

/// Bytes of an RDB file's magic and version.
const HEADER_BYTES: usize = 9;

/// Bytes within which [`SLOTS_FIELD`] ends. Every snapshot of a quorate node is longer.
const SLOTS_HEAD_BYTES: usize = 48;

/// The RDB type of a stream without counters and active times.
const PLAIN_STREAM: u8 = 15;

/// The kind of server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Product {
    Quorate,
    /// A release that writes every stream as [`PLAIN_STREAM`].
    OlderQuorate,
    /// Redis or Valkey.
    Other,
}

impl Product {
    /// Records an item that this server did not write in full.
    pub fn check(self, item: &Item<'_>, omissions: &mut Omissions) {
        if self == Product::OlderQuorate
            && let Item::Entry(entry) = item
            && entry.content.first() == Some(&PLAIN_STREAM)
        {
            let reason = "counters and consumers' active times of a stream (this older release does not send them)";
            omissions.add_key(reason, entry.db, entry.key);
        }
    }
}

/// Records a group that cannot be read, if the user accepts that.
///
/// # Errors
/// Returns `reason` if the user does not, or if this is the only group.
pub fn omit_group(
    slots: SlotRange,
    reason: String,
    arguments: &Arguments,
    omissions: &mut Omissions,
) -> Result<(), String> {
    if slots == SlotRange::ALL {
        return Err(reason);
    }
    if !arguments.has(ALLOW_PARTIAL) {
        return Err(format!(
            "the group of slots {slots}: {reason}; {ALLOW_PARTIAL} saves the other groups"
        ));
    }
    // A separate reason per group, so that all are printed.
    omissions.add(&format!("the group of slots {slots}"), || reason);
    Ok(())
}

/// A connection to the server whose data is copied.
pub struct Source {
    pub link: Link,
    pub product: Product,
    pub group: Group,
    /// The node could not confirm that it has every acknowledged write.
    pub may_lag: bool,
    /// `None` if `INFO` was refused.
    info: Option<Info>,
}

impl Source {
    /// Connects to the server, or to the leader of each group if it is a node of a partitioned cluster, in slot order.
    /// Records the keys that their snapshots will not have.
    ///
    /// # Errors
    /// If a connection fails, or the groups cannot be listed. See [`omit_group`] for a group that is down.
    pub fn connect_all(
        seed: &Endpoint,
        arguments: &Arguments,
        omissions: &mut Omissions,
    ) -> Result<Vec<Source>, String> {
        let mut link = Link::connect(seed.clone(), TIMEOUT)?;
        let slots = parse_slots(link.call(&["REPLCONF", SLOTS_QUERY, "?"])?.bytes());
        if slots.unwrap_or_default() == SlotRange::ALL {
            return Ok(vec![Source::new(
                link,
                Group::with_all_slots(seed),
                omissions,
            )?]);
        }
        let (groups, missing) = Group::list_known(&mut link)?;
        for slots in missing {
            omit_group(slots, unknown_owner(seed, slots), arguments, omissions)?;
        }
        let mut sources = Vec::new();
        for group in groups {
            match Source::of_group(&group, omissions) {
                Ok(source) => sources.push(source),
                Err(reason) => omit_group(group.slots, reason, arguments, omissions)?,
            }
        }
        Ok(sources)
    }

    fn of_group(group: &Group, omissions: &mut Omissions) -> Result<Source, String> {
        let link = Link::connect(group.endpoint.clone(), GROUP_TIMEOUT)?;
        let source = Source::new(link, group.clone(), omissions)?;
        let result = source.link.remote.set_timeout(Some(TIMEOUT));
        result.map_err(|error| format!("{}: {error}", group.endpoint))?;
        Ok(source)
    }

    fn new(link: Link, group: Group, omissions: &mut Omissions) -> Result<Source, String> {
        let mut source = Source {
            link,
            group,
            product: Product::Other,
            may_lag: false,
            info: None,
        };
        let eventual = match source
            .link
            .call(&["REPLCONF", EVENTUAL_DATABASES_QUERY, "?"])?
        {
            Reply::Error(_) => String::new(),
            // An older release accepts every option.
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
            source.check_current(omissions)?;
        }
        source.info = source
            .link
            .call(&["INFO"])?
            .ok()
            .ok()
            .as_ref()
            .map(Info::of);
        source.check_eventual(&eventual, omissions);
        if source.product == Product::Other {
            source.check_cluster(omissions)?;
        }
        Ok(source)
    }

    /// A node answers a read once it has applied every acknowledged write, so the snapshot then has them all.
    fn check_current(&mut self, omissions: &mut Omissions) -> Result<(), String> {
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

    fn check_eventual(&self, databases: &str, omissions: &mut Omissions) {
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

    /// A node of a Redis Cluster has only the keys of its shard.
    fn check_cluster(&mut self, omissions: &mut Omissions) -> Result<(), String> {
        let from_info = self
            .info
            .as_ref()
            .map(|info| info.is_cluster() == Some(true));
        if self.link.is_cluster_node(from_info)? {
            let reason = "other shard of this Redis Cluster";
            match self.link.call(&["CLUSTER", "NODES"])?.ok() {
                Ok(nodes) => {
                    for address in other_masters(&nodes.text()) {
                        omissions.add(reason, || address.into());
                    }
                }
                Err(why) => omissions.add(reason, || format!("cannot list them: {why}")),
            }
        }
        Ok(())
    }

    /// The major Redis version that the server reports. `None` if `INFO` was refused.
    pub fn major_version(&self) -> Option<u32> {
        let version = self.info.as_ref()?.field("redis_version")?;
        version.split('.').next()?.parse().ok()
    }

    /// Whether a Valkey may have hashes with expiring fields, which it sends only in its own dialect.
    pub fn may_need_valkey_dialect(&self) -> bool {
        self.info.as_ref().is_none_or(|info| {
            let mut counts = info.0.split(['\r', '\n', ',']);
            counts.any(|count| {
                let count = count.strip_prefix("keys_with_volatile_items=");
                count.is_some_and(|count| count != "0")
            })
        })
    }

    /// Sends `SYNC` and returns the RDB version of the file that `link` then delivers.
    ///
    /// # Errors
    /// The server refuses, sends no file that this build reads, or one with other slots than the group's.
    pub fn sync(&mut self, accepts_valkey_dialect: bool) -> Result<u16, String> {
        if accepts_valkey_dialect && self.product == Product::Other {
            // Redis refuses the option.
            self.link.call(&["REPLCONF", "version", VALKEY_RELEASE])?;
        }
        let with_endpoint =
            |reason: &dyn std::fmt::Display| format!("{}: {reason}", self.link.endpoint);
        synchronize(&mut self.link.remote).map_err(|reason| with_endpoint(&reason))?;
        let head_bytes = match self.product {
            Product::Quorate => SLOTS_HEAD_BYTES,
            _ => HEADER_BYTES,
        };
        while self.link.remote.pending().len() < head_bytes {
            self.link
                .remote
                .fill()
                .map_err(|error| with_endpoint(&error))?;
        }
        let head = FileReader::new(&self.link.remote.pending()[..head_bytes]);
        let mut head = head.map_err(|damage| with_endpoint(&damage))?;
        let slots = match head.next_item() {
            Ok(Item::Aux(name, slots)) if name == SLOTS_FIELD.as_bytes() => parse_slots(slots)?,
            _ => SlotRange::ALL,
        };
        self.group.check_slots(slots)?;
        Ok(head.version())
    }
}
