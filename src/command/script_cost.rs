//! The work that a script is charged for a command, beyond the call and its reply.
//!
//! Only commands that can be slow yet have a small reply are charged. The estimates depend only on logical sizes, so
//! they are equal on all replicas. They are part of the engine version: see `lua/version.rs`.

use crate::data::keyspace::Database;
use crate::data::value::ValueRef;
use crate::net::resp::{Args, Reply, parse_int};

use super::context::Context;
use super::spec::Spec;

/// Work for each element, at or below the nanoseconds that Redis takes for it.
const LIST_STEP: u64 = 8;
const LOOKUP: u64 = 30;
const INSERTION: u64 = 60;

/// Sizes in the database that a script has selected.
pub(super) struct Sizes<'a, 'c> {
    pub context: &'a Context<'c>,
    pub db: u8,
}

impl Sizes<'_, '_> {
    fn databases(&self) -> impl Iterator<Item = &Database> {
        let shards = std::iter::once(&*self.context.keyspace).chain(&*self.context.others);
        shards.filter_map(|shard| shard.databases().nth(self.db.into()))
    }

    fn keys(&self) -> u64 {
        self.databases().map(Database::len).sum::<usize>() as u64
    }

    /// Applies `size` to a key's value. Returns 0 if the key does not exist.
    pub fn measure(&self, key: &[u8], size: impl FnOnce(ValueRef<'_>) -> usize) -> u64 {
        let found = self
            .databases()
            .find_map(|one| one.peek(key, self.context.now_ms));
        found.map_or(0, |entry| size(entry.value()) as u64)
    }

    /// The number of elements in a collection, or of 64-byte blocks in a string.
    fn elements(&self, key: &[u8]) -> u64 {
        self.measure(key, |value| value.elements())
    }

    fn bytes(&self, key: &[u8]) -> u64 {
        self.measure(key, |value| match value {
            ValueRef::String(string) => string.len(),
            _ => 0,
        })
    }

    /// The element count of each of a command's keys.
    fn of_keys(&self, spec: &Spec, args: Args<'_>) -> Vec<u64> {
        let mut sizes = Vec::new();
        spec.each_key(args, |at| sizes.push(self.elements(args.get(at))));
        sizes
    }

    /// Like `of_keys`, without the destination of a `*STORE` command.
    fn of_sources(&self, spec: &Spec, args: Args<'_>) -> Vec<u64> {
        let mut sizes = self.of_keys(spec, args);
        sizes.drain(..sizes.len().min(spec.name.ends_with("store").into()));
        sizes
    }

    fn smallest_source(&self, spec: &Spec, args: Args<'_>) -> u64 {
        self.of_sources(spec, args).into_iter().min().unwrap_or(0)
    }

    fn scanned_keys(&self, args: Args<'_>) -> u64 {
        self.keys().min(option(args, "count").unwrap_or(0) as u64)
    }

    /// Engine version 1: every element of every key, though the command may stop early.
    pub fn work_v1(&self, spec: &Spec, args: Args<'_>) -> u64 {
        let elements = match spec.name {
            "keys" => self.keys(),
            "scan" => self.scanned_keys(args),
            "bitcount" | "bitop" | "bitpos" | "copy" | "dump" | "lcs" | "linsert" | "lpos"
            | "lrem" | "sdiff" | "sdiffstore" | "sinter" | "sintercard" | "sinterstore"
            | "sort" | "sort_ro" | "sunion" | "sunionstore" | "zdiff" | "zdiffstore" | "zinter"
            | "zintercard" | "zinterstore" | "zunion" | "zunionstore" => {
                self.of_keys(spec, args).iter().sum()
            }
            _ => 0,
        };
        elements * 10
    }

    /// The part of the work that is known before the command runs.
    pub fn work_before(&self, spec: &Spec, args: Args<'_>) -> u64 {
        let number = |at: usize| args.at(at).and_then(parse_int);
        let compares_digest = |at: usize| args.is(at, "ifdeq") || args.is(at, "ifdne");
        let growth = |bytes: Option<i64>| {
            let bytes = bytes.unwrap_or(0).clamp(0, 1 << 29) as u64;
            bytes.saturating_sub(self.bytes(args.get(1))) / 8
        };
        match spec.name {
            "keys" => self.keys() * LOOKUP,
            "scan" => self.scanned_keys(args) * LOOKUP,
            "hscan" | "sscan" | "zscan" => {
                let count = option(args, "count").unwrap_or(0) as u64;
                self.elements(args.get(1)).min(count) * LOOKUP
            }
            "sunion" | "sunionstore" | "zunion" | "zunionstore" => {
                self.of_sources(spec, args).iter().sum::<u64>() * INSERTION
            }
            "sinter" | "sinterstore" | "zinter" | "zinterstore" => {
                self.smallest_source(spec, args) * LOOKUP
            }
            "lindex" | "lset" => {
                let (length, index) = (self.elements(args.get(1)), number(2).unwrap_or(0));
                // Blocks are skipped from the nearer end.
                index
                    .unsigned_abs()
                    .min(length.saturating_sub(index.unsigned_abs()))
                    / 256
            }
            "sdiff" | "sdiffstore" | "zdiff" | "zdiffstore" => {
                self.of_sources(spec, args).first().unwrap_or(&0) * LOOKUP
            }
            "sort" | "sort_ro" => self.elements(args.get(1)) * INSERTION,
            "copy" | "dump" => self.elements(args.get(1)) * 4,
            "bitop" => self.of_keys(spec, args).iter().skip(1).sum::<u64>() * 2,
            "bitcount" => {
                let range = number(2).zip(number(3));
                let range = range.filter(|(first, last)| (*first < 0) == (*last < 0));
                let bytes = range.map_or(u64::MAX, |(first, last)| last.abs_diff(first));
                self.bytes(args.get(1)).min(bytes) / 32
            }
            "digest" => self.bytes(args.get(1)) / 32,
            "set" | "delex" if (2..args.len()).any(compares_digest) => self.bytes(args.get(1)) / 32,
            "lcs" => self.bytes(args.get(1)) * self.bytes(args.get(2)),
            "setrange" => growth(number(2)),
            "setbit" => growth(number(2).map(|bit| bit / 8)),
            "pfmerge" => args.len() as u64 * 2048,
            "pfcount" if args.len() > 2 => args.len() as u64 * 2048,
            _ => 0,
        }
    }

    /// The part of the work that is known only after the command has run.
    pub fn work_after(&self, spec: &Spec, args: Args<'_>, reply: &Reply<'_>) -> u64 {
        let scanned = self.context.sink.scanned as u64 * LIST_STEP;
        match (spec.name, reply) {
            ("zrangestore" | "geosearchstore", Reply::Int(stored)) => {
                stored.unsigned_abs() * INSERTION + scanned
            }
            ("sintercard" | "zintercard", Reply::Int(found)) => {
                match *found > 0 && option(args, "limit") == Some(*found) {
                    true => found.unsigned_abs() * LOOKUP,
                    false => self.smallest_source(spec, args) * LOOKUP,
                }
            }
            _ => scanned,
        }
    }
}

/// The number after the first `word`.
fn option(args: Args<'_>, word: &str) -> Option<i64> {
    let at = (2..args.len()).find(|at| args.is(*at, word))?;
    parse_int(args.at(at + 1)?)
}
