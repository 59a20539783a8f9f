//! Reads the keys of a live server, or of all masters of a Redis Cluster or of a quorate cluster with several Raft
//! groups, with ordinary commands. Data that cannot be read is recorded as an *omission*, which the tool reports at the
//! end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::clock;
use crate::base::limits::DATABASES;
use crate::base::slot::{SLOTS, slot_of};
use crate::net::resp::encode_command;
use crate::net::resp_client::{Endpoint, Info, Reply};

use super::dump::{Dump, FetchResult};
use super::groups::own_group_slots;
use super::link::{Link, SlotOwner};
use super::outcome::Omissions;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The initial and the maximum number of keys per round trip, and the target total size of their values.
const BATCH_KEYS_INITIAL: usize = 8;
const BATCH_KEYS_MAX: usize = 500;
const BATCH_BYTES: usize = 4 << 20;

/// The maximum number of databases to probe with `SELECT` if `INFO` is forbidden.
const PROBED_DATABASES_MAX: u64 = 4096;

type Libraries = BTreeMap<String, Vec<u8>>;

/// A standalone server, or the masters of a cluster.
pub struct Servers {
    /// The server named on the command line.
    seed: Endpoint,
    masters: Vec<Master>,
    /// The cluster's slot ranges with their masters. Empty for a standalone server.
    slot_ranges: Vec<SlotOwner>,
    /// For each slot, the index of its master in `masters`.
    slot_owners: Vec<Option<usize>>,
    keys_per_batch: usize,
}

struct Master {
    link: Link,
    db: u64,
    /// Whether the server supports `PEXPIRETIME`, which was added in Redis 7.0.
    has_pexpiretime: bool,
}

enum SelectOutcome {
    Selected,
    NoSuchDatabase,
    Rejected,
}

/// The position of a scan of one database, over all masters.
pub struct Scan<'p> {
    db: u64,
    pattern: Option<&'p str>,
    /// The scan of a master stops after about this many keys.
    keys_max: u64,
    master_index: usize,
    cursor: String,
    scanned_keys: u64,
}

impl Servers {
    /// Connects to a server, and to all masters if it is a node of a cluster.
    ///
    /// # Errors
    /// If one of them is unreachable.
    pub fn connect(seed: &Endpoint) -> Result<Servers, String> {
        let mut first = Master::connect(seed.clone())?;
        let mut servers = Servers {
            seed: seed.clone(),
            masters: Vec::new(),
            slot_ranges: Vec::new(),
            slot_owners: vec![Some(0); SLOTS],
            keys_per_batch: BATCH_KEYS_INITIAL,
        };
        let info = Info::from_reply(&first.link.call(&["INFO", "cluster"])?);
        if !first.link.is_cluster_node(info.is_cluster())? {
            servers.masters.push(first);
            return Ok(servers);
        }
        servers.slot_ranges = first.link.slot_ranges(seed)?;
        servers.slot_owners.fill(None);
        for (start, end, host, port) in &servers.slot_ranges {
            let mut known = servers.masters.iter();
            let index = known.position(|master| {
                (&master.link.endpoint.host, master.link.endpoint.port) == (host, *port)
            });
            let index = index.unwrap_or(servers.masters.len());
            if index == servers.masters.len() {
                let (host, port) = (host.clone(), *port);
                servers.masters.push(Master::connect(Endpoint {
                    host,
                    port,
                    ..seed.clone()
                })?);
            }
            servers.slot_owners[*start..=*end].fill(Some(index));
        }
        match servers.masters.is_empty() {
            true => Err(format!("{seed}: no slot of the cluster has a master")),
            false => Ok(servers),
        }
    }

    pub fn describe(&self) -> String {
        match self.slot_ranges.is_empty() {
            true => self.seed.to_string(),
            false => format!(
                "the cluster of {} ({} masters)",
                self.seed,
                self.masters.len()
            ),
        }
    }

    /// Records as omissions the conditions under which a scan may miss keys. Call it before and after the scan.
    ///
    /// # Errors
    /// If a connection fails.
    pub fn record_coverage_risks(&mut self, omissions: &mut Omissions) -> Result<(), String> {
        let (seed, mut problems) = (&self.seed, BTreeSet::new());
        if self.slot_ranges.is_empty() {
            let link = &mut self.masters[0].link;
            let info = Info::from_reply(&link.call(&["INFO", "cluster"])?);
            if link.is_cluster_node(info.is_cluster())? {
                omissions.add_once(&format!("possibly keys of {seed}: it was split meanwhile"));
            }
            return Ok(());
        }
        let unassigned = self
            .slot_owners
            .iter()
            .filter(|owner| owner.is_none())
            .count();
        if unassigned > 0 {
            problems.insert(format!("{unassigned} slots have no master"));
        }
        for (index, master) in self.masters.iter_mut().enumerate() {
            // A quorate node knows of its own group's split before the other groups do.
            let local =
                own_group_slots(&Info::from_reply(&master.link.call(&["INFO", "cluster"])?));
            let mut slot_owners = (0..).zip(&self.slot_owners);
            if local.is_some_and(|local| {
                slot_owners.any(|(slot, owner)| local.contains(slot) != (*owner == Some(index)))
            }) {
                problems.insert("slots have changed their master".into());
            }
            let nodes = master.link.call(&["CLUSTER", "NODES"])?.text();
            if nodes.contains("->-") || nodes.contains("-<-") {
                problems.insert("slots are being migrated".into());
            }
        }
        if self.masters[0].link.slot_ranges(seed)? != self.slot_ranges {
            problems.insert("slots have changed their master".into());
        }
        for problem in problems {
            omissions.add_once(&format!(
                "possibly keys of the cluster of {seed}: {problem}"
            ));
        }
        Ok(())
    }

    /// Whether the server is a replica whose link to its master is down, or that is still syncing.
    ///
    /// # Errors
    /// If the connection fails.
    pub fn is_stale_replica(&mut self) -> Result<bool, String> {
        let info = self.masters[0].link.call(&["INFO", "replication"])?;
        Ok(Info::from_reply(&info).text("master_link_status") == "down")
    }

    /// The databases that may hold keys and that `wants` selects. An unreadable one is an omission.
    ///
    /// # Errors
    /// If a connection fails.
    pub fn databases(
        &mut self,
        wants: &dyn Fn(u64) -> bool,
        omissions: &mut Omissions,
    ) -> Result<BTreeSet<u64>, String> {
        let mut databases = BTreeSet::new();
        for master in &mut self.masters {
            let info = master.link.call(&["INFO", "keyspace"])?.into_result().ok();
            let text = info.as_ref().map(Reply::text).unwrap_or_default();
            let number = |line: &str| line.strip_prefix("db")?.split_once(':')?.0.parse().ok();
            let listed: BTreeSet<u64> = text.lines().filter_map(number).collect();
            // A follower's INFO may lag behind its reads, so the first `DATABASES` databases are probed even if INFO
            // does not list them.
            let probed = if info.is_some() {
                DATABASES as u64
            } else {
                PROBED_DATABASES_MAX
            };
            let mut refused = Vec::new();
            for db in (0..probed)
                .chain(listed.range(probed..).copied())
                .filter(|db| wants(*db))
            {
                match master.try_select(db)? {
                    SelectOutcome::Selected => drop(databases.insert(db)),
                    _ if listed.contains(&db) => refused.push(db),
                    SelectOutcome::Rejected if info.is_none() => refused.push(db),
                    SelectOutcome::NoSuchDatabase if info.is_none() => break,
                    _ => {}
                }
                if info.is_none() && refused.len() >= DATABASES {
                    break;
                }
            }
            if !refused.is_empty() {
                let (endpoint, qualifier) =
                    (&master.link.endpoint, info.map_or(", if any", |_| ""));
                omissions.add_once(&format!(
                    "the keys of databases {refused:?} of {endpoint}{qualifier}: SELECT is refused"
                ));
            }
        }
        Ok(databases)
    }

    /// The code of the function libraries, by name. `None` if a server refuses to list them.
    ///
    /// # Errors
    /// If a connection fails.
    pub fn libraries(&mut self, omissions: &mut Omissions) -> Result<Option<Libraries>, String> {
        let mut libraries = BTreeMap::new();
        for master in &mut self.masters {
            let listed = master.link.call(&["FUNCTION", "LIST", "WITHCODE"])?;
            // Before Redis 7.0, "unknown command" means that there are no functions. From 7.0 on (`has_pexpiretime`),
            // it means that `FUNCTION` was renamed.
            if let Reply::Error(reason) = &listed
                && (master.has_pexpiretime || !reason.starts_with("ERR unknown command"))
            {
                omissions.add_once(&format!(
                    "the functions of {}, if any: {reason}",
                    master.link.endpoint
                ));
                return Ok(None);
            }
            for library in listed.items() {
                let name = library
                    .field("library_name")
                    .map(Reply::text)
                    .unwrap_or_default();
                let code = library.field("library_code").map_or(&[][..], Reply::bytes);
                if libraries
                    .entry(name.clone())
                    .or_insert_with(|| code.to_vec())
                    != code
                {
                    let example = || format!("'{name}' on {}", master.link.endpoint);
                    omissions.add("function library that differs between the masters", example);
                }
            }
        }
        Ok(Some(libraries))
    }

    /// The next keys of a scan, or `None` at its end. A key may be returned twice.
    ///
    /// # Errors
    /// If `SCAN` is refused, or a connection fails.
    pub fn next_keys(&mut self, scan: &mut Scan<'_>) -> Result<Option<Vec<Vec<u8>>>, String> {
        let Some(master) = self.masters.get_mut(scan.master_index) else {
            self.keys_per_batch = BATCH_KEYS_INITIAL;
            return Ok(None);
        };
        let (mut keys, mut cursor) = (Vec::new(), "0".to_string());
        if master.select(scan.db)? {
            let count = self.keys_per_batch.to_string();
            let mut words = vec!["SCAN", &scan.cursor, "COUNT", &count];
            words.extend(scan.pattern.iter().flat_map(|pattern| ["MATCH", pattern]));
            let page = master.link.call(&words)?;
            let [next, names] = page.items() else {
                return Err(format!(
                    "{}: SCAN failed: {}",
                    master.link.endpoint,
                    page.text()
                ));
            };
            keys.extend(names.items().iter().map(|name| name.bytes().to_vec()));
            cursor = next.text();
        }
        // `fetch` shrinks the batch again if the values are large.
        self.keys_per_batch = (self.keys_per_batch * 2).min(BATCH_KEYS_MAX);
        (scan.scanned_keys, scan.cursor) = (scan.scanned_keys + keys.len() as u64, cursor);
        if scan.cursor == "0" || scan.scanned_keys >= scan.keys_max {
            (scan.master_index, scan.cursor, scan.scanned_keys) =
                (scan.master_index + 1, "0".into(), 0);
        }
        Ok(Some(keys))
    }

    /// For each key, whether it exists.
    ///
    /// # Errors
    /// If a connection fails.
    pub fn keys_exist(&mut self, db: u64, keys: &[Vec<u8>]) -> Result<Vec<bool>, String> {
        let mut found = vec![false; keys.len()];
        self.for_each_master(db, keys, |master, indexes| {
            let replies =
                master.call_for_each_key(&["EXISTS"], indexes.iter().map(|index| &keys[*index]))?;
            for (index, reply) in indexes.iter().zip(replies) {
                found[*index] = reply.as_int() == Some(1);
            }
            Ok(())
        })?;
        Ok(found)
    }

    /// The values and expiries of these keys.
    ///
    /// # Errors
    /// If a connection fails.
    pub fn fetch(&mut self, db: u64, keys: &[Vec<u8>]) -> Result<Vec<FetchResult>, String> {
        let mut found: Vec<FetchResult> = keys.iter().map(|_| FetchResult::Absent).collect();
        let mut bytes = 0;
        self.for_each_master(db, keys, |master, indexes| {
            let expiry = if master.has_pexpiretime {
                "PEXPIRETIME"
            } else {
                "PTTL"
            };
            let replies = master
                .call_for_each_key(&["DUMP", expiry], indexes.iter().map(|index| &keys[*index]))?;
            let (mut replies, now_ms) = (replies.into_iter(), clock::now_ms());
            let ttl_base_ms = (!master.has_pexpiretime).then_some(now_ms);
            for &index in indexes {
                let (Some(payload), Some(expiry)) = (replies.next(), replies.next()) else {
                    break;
                };
                bytes += payload.bytes().len();
                found[index] = Dump::from_replies(payload, &expiry, ttl_base_ms);
                if let FetchResult::Key(dump) = &mut found[index]
                    && dump.lacks_stream_counters()
                {
                    let stream = master
                        .link
                        .call(&[b"XINFO", &b"STREAM"[..], &keys[index]])?;
                    let groups = master
                        .link
                        .call(&[b"XINFO", &b"GROUPS"[..], &keys[index]])?;
                    if let Err(reason) = dump.add_stream_counters(stream, groups) {
                        found[index] = FetchResult::Unreadable(reason);
                    }
                }
            }
            Ok(())
        })?;
        if let Some(fitting) = (BATCH_BYTES * keys.len()).checked_div(bytes) {
            self.keys_per_batch = fitting.clamp(1, self.keys_per_batch);
        }
        Ok(found)
    }

    /// Calls `visit` for each master that has the database and owns some of `keys`, with the indexes of those keys.
    fn for_each_master(
        &mut self,
        db: u64,
        keys: &[Vec<u8>],
        mut visit: impl FnMut(&mut Master, &[usize]) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut per_master = vec![Vec::new(); self.masters.len()];
        for (index, key) in keys.iter().enumerate() {
            if let Some(owner) = self.slot_owners[usize::from(slot_of(key))] {
                per_master[owner].push(index);
            }
        }
        for (master, indexes) in self.masters.iter_mut().zip(per_master) {
            if !indexes.is_empty() && master.select(db)? {
                visit(master, &indexes)?;
            }
        }
        Ok(())
    }
}

impl<'p> Scan<'p> {
    pub fn new(db: u64, pattern: Option<&'p str>, keys_max: u64) -> Scan<'p> {
        Scan {
            db,
            pattern,
            keys_max,
            master_index: 0,
            cursor: "0".into(),
            scanned_keys: 0,
        }
    }
}

impl Master {
    fn connect(endpoint: Endpoint) -> Result<Master, String> {
        let mut master = Master {
            link: Link::connect(endpoint, TIMEOUT)?,
            db: 0,
            has_pexpiretime: false,
        };
        let probe = master.link.call(&["PEXPIRETIME", "probe"])?.text();
        if probe.starts_with("NOAUTH") {
            return Err(format!(
                "{}: {probe} (--help has the options for credentials)",
                master.link.endpoint
            ));
        }
        // The command is unavailable only if the error names it. Other errors may just mean that the key is forbidden,
        // or on another node.
        master.has_pexpiretime = !probe.to_ascii_lowercase().contains("pexpiretime");
        Ok(master)
    }

    /// Pipelines each of the commands for each key.
    fn call_for_each_key<'k>(
        &mut self,
        commands: &[&str],
        keys: impl ExactSizeIterator<Item = &'k Vec<u8>>,
    ) -> Result<Vec<Reply>, String> {
        let (count, mut requests) = (keys.len() * commands.len(), Vec::new());
        for key in keys {
            for command in commands {
                encode_command(&[command.as_bytes(), key], &mut requests);
            }
        }
        let sent = self.link.client.send(&requests);
        let replies =
            sent.and_then(|()| (0..count).map(|_| self.link.client.read_reply()).collect());
        replies.map_err(|error| format!("{}: {error}", self.link.endpoint))
    }

    fn select(&mut self, db: u64) -> Result<bool, String> {
        Ok(matches!(self.try_select(db)?, SelectOutcome::Selected))
    }

    fn try_select(&mut self, db: u64) -> Result<SelectOutcome, String> {
        if db != self.db
            && let Err(reason) = self.link.call(&["SELECT", &db.to_string()])?.into_result()
        {
            if !reason.starts_with("ERR") && !reason.starts_with("NOPERM") {
                return Err(format!("{}: {reason}", self.link.endpoint));
            }
            if reason.contains("out of range") || reason.contains("cluster mode") {
                return Ok(SelectOutcome::NoSuchDatabase);
            }
            if db != 0 {
                return Ok(SelectOutcome::Rejected);
            }
            // `SELECT 0` was rejected, so reconnect: a new connection starts in database 0.
            self.link = Link::connect(self.link.endpoint.clone(), TIMEOUT)?;
        }
        self.db = db;
        Ok(SelectOutcome::Selected)
    }
}
