//! Sends commands to a server in pipelined batches, and collects their errors.

use std::collections::{BTreeMap, VecDeque};
use std::io;

use crate::limits::RDB_PART_BYTES;
use crate::resp::encode_command;
use crate::resp::{Args, Decoded, Decoder, parse_int};
use crate::resp_client::{Reply, RespClient};

use super::outcome::Omissions;

/// Batches that are sent before the first is answered: one is carried out while the next is made.
const UNDER_WAY_MAX: usize = 2;

/// Errors that would come for all that follows as well.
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

struct Batch {
    bytes: Vec<u8>,
    commands: usize,
    /// The database that is selected at its start.
    db: u64,
    /// How much of the file is done with once it is answered.
    position: u64,
}

/// Sends commands in batches.
pub struct Pipeline {
    remote: RespClient,
    bytes: Vec<u8>,
    commands: usize,
    position: u64,
    under_way: VecDeque<Batch>,
    /// The selected database: now, and at the start of the batch that is being filled.
    db: u64,
    batch_db: u64,
    /// Whether the server has a database.
    databases: BTreeMap<u64, bool>,
    /// Up to here in the file, everything has arrived. It never passes an omission, so that a resumed import
    /// reports it again.
    pub confirmed: u64,
    pub refused_keys: u64,
    pub omissions: Omissions,
}

impl Pipeline {
    pub fn new(remote: RespClient) -> Pipeline {
        Pipeline {
            remote,
            bytes: Vec::new(),
            commands: 0,
            position: 0,
            under_way: VecDeque::new(),
            db: 0,
            batch_db: 0,
            databases: BTreeMap::new(),
            confirmed: 0,
            refused_keys: 0,
            omissions: Omissions::default(),
        }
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
                self.push(&select)?;
            }
            // Not pipelined: after a refusal, the next commands would run in another database.
            None => {
                let exists = self.call(&select)?.ok().is_ok();
                self.databases.insert(db, exists);
                if exists {
                    (self.db, self.batch_db) = (db, db);
                }
            }
        }
        Ok(db == self.db)
    }

    /// Runs a command after all that were pushed, and returns its reply.
    ///
    /// # Errors
    /// As [`Pipeline::push`].
    pub fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Result<Reply, String> {
        self.finish()?;
        self.remote.call(args).map_err(broken)
    }

    /// As [`Pipeline::call`], for several commands in one round trip.
    ///
    /// # Errors
    /// As [`Pipeline::push`].
    pub fn call_all<'w>(
        &mut self,
        commands: impl Iterator<Item = [&'w [u8]; 2]>,
    ) -> Result<Vec<Reply>, String> {
        self.finish()?;
        let (mut requests, mut count) = (Vec::new(), 0);
        for words in commands {
            encode_command(&words, &mut requests);
            count += 1;
        }
        self.remote.send(&requests).map_err(broken)?;
        (0..count)
            .map(|_| self.remote.reply().map_err(broken))
            .collect()
    }

    /// Sends a command, at the latest with the next [`Pipeline::call`].
    ///
    /// # Errors
    /// The connection's, or one of the server's that would come again and again.
    #[inline]
    pub fn push<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Result<(), String> {
        encode_command(args, &mut self.bytes);
        self.commands += 1;
        match self.bytes.len() < RDB_PART_BYTES {
            true => Ok(()),
            false => self.send(),
        }
    }

    /// All up to this byte of the file was pushed.
    #[inline]
    pub fn done_with(&mut self, position: u64) {
        self.position = position;
    }

    /// Waits until all is answered.
    ///
    /// # Errors
    /// As [`Pipeline::push`].
    fn finish(&mut self) -> Result<(), String> {
        self.send()?;
        while !self.under_way.is_empty() {
            self.take_answers()?;
        }
        Ok(())
    }

    fn send(&mut self) -> Result<(), String> {
        if self.commands == 0 {
            return Ok(());
        }
        let batch = Batch {
            bytes: std::mem::take(&mut self.bytes),
            commands: std::mem::take(&mut self.commands),
            db: std::mem::replace(&mut self.batch_db, self.db),
            position: self.position,
        };
        self.remote.send(&batch.bytes).map_err(broken)?;
        self.under_way.push_back(batch);
        match self.under_way.len() > UNDER_WAY_MAX {
            true => self.take_answers(),
            false => Ok(()),
        }
    }

    fn take_answers(&mut self) -> Result<(), String> {
        let Some(batch) = self.under_way.pop_front() else {
            return Ok(());
        };
        let mut errors = Vec::new();
        for number in 0..batch.commands {
            let Some(error) = self.remote.skip_reply().map_err(broken)? else {
                continue;
            };
            if FATAL.iter().any(|code| error.starts_with(code)) {
                return Err(format!("the server rejected the request: {error}"));
            }
            errors.push((number, error));
        }
        self.record(&batch, &errors)?;
        if self.omissions.is_empty() {
            self.confirmed = batch.position;
        }
        Ok(())
    }

    /// Names the keys of the commands that were refused, by their numbers in the batch.
    fn record(&mut self, batch: &Batch, errors: &[(usize, String)]) -> Result<(), String> {
        let (mut decoder, mut rest, mut db) = (Decoder::default(), &batch.bytes[..], batch.db);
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

fn broken(error: io::Error) -> String {
    format!("connection lost: {error}")
}
