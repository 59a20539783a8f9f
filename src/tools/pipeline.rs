//! Sends commands to a server in pipelined batches, and collects their errors. In a partitioned cluster each
//! command goes to the leader of its key's group.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::time::Duration;

use crate::base::limits::RDB_PART_BYTES;
use crate::base::slot::slot_of;
use crate::net::resp::encode_command;
use crate::net::resp::{Args, Decoded, Decoder, parse_int};
use crate::net::resp_client::{Endpoint, Info, Reply, RespClient};

use super::groups::{Group, local_slots};
use super::link::Link;
use super::outcome::Omissions;

/// Maximum batches in flight: the server runs one while the next is built.
const IN_FLIGHT_MAX: usize = 2;

/// Errors that all later commands would get too.
const FATAL: &[&str] = &[
    "CLUSTERDOWN",
    "LOADING",
    "MISCONF",
    "MOVED",
    "NOAUTH",
    "NOPERM",
    "NOREPLICAS",
    "OOM",
    "READONLY",
    "UNCERTAIN",
];

/// The commands of a batch that go to one group.
#[derive(Clone, Default)]
struct GroupBatch {
    bytes: Vec<u8>,
    commands: usize,
}

struct Batch {
    /// By group.
    parts: Vec<GroupBatch>,
    /// The database that is selected at its start.
    db: u64,
    /// The input offset that is confirmed once all its replies have arrived.
    position: u64,
}

/// Sends commands in batches.
pub struct Pipeline {
    /// In slot order. `remotes` and `parts` have an element for each.
    groups: Vec<Group>,
    remotes: Vec<RespClient>,
    parts: Vec<GroupBatch>,
    /// Total size of `parts`.
    bytes: usize,
    position: u64,
    in_flight: VecDeque<Batch>,
    /// The selected database: now, and at the start of the batch that is being filled.
    db: u64,
    batch_db: u64,
    /// For each database tried so far, whether the server has it.
    databases: BTreeMap<u64, bool>,
    /// The input offset up to which the server has acknowledged everything. It never passes an omission, so that a
    /// resumed import reports it again.
    pub confirmed: u64,
    pub refused_keys: u64,
    pub omissions: Omissions,
}

impl Pipeline {
    /// Connects to a server, or to all groups if it is a node of a partitioned cluster.
    ///
    /// # Errors
    /// If a server is unreachable, or the groups cannot be listed.
    pub fn connect(seed: &Endpoint, timeout: Duration) -> Result<Pipeline, String> {
        let mut link = Link::connect(seed.clone(), timeout)?;
        let groups = Group::of_target(&mut link)?;
        if groups.len() == 1 {
            return Ok(Pipeline::new(groups, vec![link.remote]));
        }
        let connect = |group: &Group| {
            let link = Link::connect(group.endpoint.clone(), timeout);
            link.map(|link| link.remote)
                .map_err(|reason| group.add_context(reason))
        };
        let remotes = groups.iter().map(connect).collect::<Result<_, _>>()?;
        let mut pipeline = Pipeline::new(groups, remotes);
        pipeline.check_groups()?;
        Ok(pipeline)
    }

    fn new(groups: Vec<Group>, remotes: Vec<RespClient>) -> Pipeline {
        Pipeline {
            parts: vec![GroupBatch::default(); groups.len()],
            groups,
            remotes,
            bytes: 0,
            position: 0,
            in_flight: VecDeque::new(),
            db: 0,
            batch_db: 0,
            databases: BTreeMap::new(),
            confirmed: 0,
            refused_keys: 0,
            omissions: Omissions::default(),
        }
    }

    pub fn group_count(&self) -> usize {
        self.groups.len()
    }

    /// Checks that the groups still have their slots, so that a command sent to each has reached all keys.
    ///
    /// # Errors
    /// If a group was split, or as [`Pipeline::push`].
    pub fn check_groups(&mut self) -> Result<(), String> {
        let infos = self.call_groups(&["INFO", "cluster"])?;
        let mut groups = self.groups.iter().zip(infos);
        groups.try_for_each(|(group, info)| {
            local_slots(&Info::of(&info)).map_or(Ok(()), |slots| group.check_slots(slots))
        })
    }

    /// The index of the group that serves a key.
    #[inline]
    fn group_of(&self, key: &[u8]) -> usize {
        if self.groups.len() == 1 {
            return 0;
        }
        let slot = slot_of(key);
        self.groups.partition_point(|group| group.slots.end <= slot)
    }

    /// Selects a database for the commands that follow. False if the server does not have it.
    ///
    /// # Errors
    /// As [`Pipeline::push`].
    #[inline]
    pub fn select(&mut self, db: u64) -> Result<bool, String> {
        if db == self.db {
            return Ok(true);
        }
        let select = ["SELECT", &db.to_string()];
        match self.databases.get(&db) {
            Some(false) => {}
            Some(true) => {
                self.db = db;
                (0..self.groups.len()).for_each(|group| self.append(group, &select));
            }
            // Not pipelined: after a refusal, the next commands would run in another database.
            None => {
                let replies = self.call_groups(&select)?.into_iter();
                let accepted = replies.filter_map(|reply| reply.ok().ok()).count();
                let exists = accepted == self.groups.len();
                if accepted > 0 && !exists {
                    return Err(format!("SELECT {db} failed in some groups"));
                }
                self.databases.insert(db, exists);
                if exists {
                    (self.db, self.batch_db) = (db, db);
                }
            }
        }
        Ok(db == self.db)
    }

    /// Runs a command after all that were pushed, and returns its reply. It goes to the first group, which has the
    /// catalog that all share.
    ///
    /// # Errors
    /// As [`Pipeline::push`].
    pub fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Result<Reply, String> {
        self.call_group(0, args)
    }

    /// As [`Pipeline::call`], in the group with this index.
    ///
    /// # Errors
    /// As [`Pipeline::push`].
    pub fn call_group<A: AsRef<[u8]>>(
        &mut self,
        group: usize,
        args: &[A],
    ) -> Result<Reply, String> {
        self.finish()?;
        let reply = self.remotes[group].call(args);
        reply.map_err(|error| self.groups[group].add_context(connection_lost(error)))
    }

    /// As [`Pipeline::call`], in every group.
    ///
    /// # Errors
    /// As [`Pipeline::push`].
    pub fn call_groups<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Result<Vec<Reply>, String> {
        let groups = 0..self.groups.len();
        groups.map(|group| self.call_group(group, args)).collect()
    }

    /// As [`Pipeline::call`], for several commands in one round trip. Each is a name and a key.
    ///
    /// # Errors
    /// As [`Pipeline::push`].
    pub fn call_all<'w>(
        &mut self,
        commands: impl Iterator<Item = [&'w [u8]; 2]>,
    ) -> Result<Vec<Reply>, String> {
        self.finish()?;
        let (mut requests, mut order) = (vec![Vec::new(); self.groups.len()], Vec::new());
        for words in commands {
            let group = self.group_of(words[1]);
            encode_command(&words, &mut requests[group]);
            order.push(group);
        }
        for (remote, requests) in self.remotes.iter_mut().zip(requests) {
            remote.send(&requests).map_err(connection_lost)?;
        }
        let reply = |group: usize| self.remotes[group].reply().map_err(connection_lost);
        order.into_iter().map(reply).collect()
    }

    /// Sends a command whose first argument is its only key, at the latest with the next [`Pipeline::call`].
    ///
    /// # Errors
    /// If the connection fails, or the server replies with one of the `FATAL` errors.
    #[inline]
    pub fn push<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Result<(), String> {
        self.append(self.group_of(args[1].as_ref()), args);
        match self.bytes < RDB_PART_BYTES {
            true => Ok(()),
            false => self.send(),
        }
    }

    #[inline]
    fn append<A: AsRef<[u8]>>(&mut self, group: usize, args: &[A]) {
        let part = &mut self.parts[group];
        let before = part.bytes.len();
        encode_command(args, &mut part.bytes);
        part.commands += 1;
        self.bytes += part.bytes.len() - before;
    }

    /// Records that all input up to this offset was pushed.
    #[inline]
    pub fn set_position(&mut self, position: u64) {
        self.position = position;
    }

    /// Sends the current batch and waits for all replies.
    ///
    /// # Errors
    /// As [`Pipeline::push`].
    fn finish(&mut self) -> Result<(), String> {
        self.send()?;
        while !self.in_flight.is_empty() {
            self.read_replies()?;
        }
        Ok(())
    }

    fn send(&mut self) -> Result<(), String> {
        if std::mem::take(&mut self.bytes) == 0 {
            return Ok(());
        }
        let batch = Batch {
            parts: self.parts.iter_mut().map(std::mem::take).collect(),
            db: std::mem::replace(&mut self.batch_db, self.db),
            position: self.position,
        };
        for (group, part) in batch.parts.iter().enumerate() {
            let sent = self.remotes[group].send(&part.bytes);
            sent.map_err(|error| self.groups[group].add_context(connection_lost(error)))?;
        }
        self.in_flight.push_back(batch);
        match self.in_flight.len() > IN_FLIGHT_MAX {
            true => self.read_replies(),
            false => Ok(()),
        }
    }

    fn read_replies(&mut self) -> Result<(), String> {
        let Some(batch) = self.in_flight.pop_front() else {
            return Ok(());
        };
        for (group, part) in batch.parts.iter().enumerate() {
            let errors = self.read_errors(group, part.commands);
            let errors = errors.map_err(|reason| self.groups[group].add_context(reason))?;
            self.record_errors(part, batch.db, &errors)?;
        }
        if self.omissions.is_empty() {
            self.confirmed = batch.position;
        }
        Ok(())
    }

    /// Reads `count` replies of a group, and returns the errors with their indexes.
    fn read_errors(&mut self, group: usize, count: usize) -> Result<Vec<(usize, String)>, String> {
        let mut errors = Vec::new();
        for number in 0..count {
            let Some(error) = self.remotes[group].skip_reply().map_err(connection_lost)? else {
                continue;
            };
            if FATAL.iter().any(|code| error.starts_with(code)) {
                return Err(format!("the server rejected the request: {error}"));
            }
            errors.push((number, error));
        }
        Ok(errors)
    }

    /// Records the keys of rejected commands as omissions. `errors` has indexes into `part`, which starts in `db`.
    fn record_errors(
        &mut self,
        part: &GroupBatch,
        mut db: u64,
        errors: &[(usize, String)],
    ) -> Result<(), String> {
        let (mut decoder, mut rest) = (Decoder::default(), &part.bytes[..]);
        let mut errors = errors.iter().peekable();
        for number in 0.. {
            let Some((_, next)) = errors.peek() else {
                break;
            };
            let Ok(Decoded::Request(length)) = decoder.decode(rest) else {
                return Err(format!("the server rejected the request: {next}"));
            };
            let args = Args::new(rest, decoder.spans());
            match errors.next_if(|(refused, _)| *refused == number) {
                Some((_, error)) if args.is(0, "select") => {
                    return Err(format!("SELECT failed: {error}"));
                }
                Some((_, error)) => {
                    self.refused_keys += u64::from(args.is(0, "set") || args.is(0, "restore"));
                    let reason = format!("key rejected by the target: {error}");
                    self.omissions.add_key(&reason, db, args.get(1));
                }
                None if args.is(0, "select") => db = parse_int(args.get(1)).unwrap_or(0) as u64,
                None => {}
            }
            rest = &rest[length..];
        }
        Ok(())
    }
}

fn connection_lost(error: io::Error) -> String {
    format!("connection lost: {error}")
}
