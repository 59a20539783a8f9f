//! Estimates a command's CPU cost in *work units*. The cost is charged to the calling script's budget, in addition to
//! the cost of the call and its reply.
//!
//! Only commands that can be slow yet have a small reply are charged. The estimates depend only on logical sizes, so
//! they are equal on all replicas. Changing them needs a new version of the Lua engine: see `lua/version.rs`.

use crate::catalog::Feature;
use crate::data::value::ValueRef;
use crate::net::resp::{Args, Reply, parse_int};

use super::context::Context;
use super::spec::{Group, Spec};

/// Work units charged per element scanned, looked up or inserted. One unit stands for 1 ns; each value is at most the
/// time that Redis takes for the operation.
const ELEMENT_SCAN_WORK: u64 = 8;
const LOOKUP_WORK: u64 = 30;
const INSERTION_WORK: u64 = 60;

/// Looks up the sizes of values, on any shard, in the database that a script has selected.
pub(super) struct ValueSizes<'a, 'c> {
    pub context: &'a Context<'c>,
    pub db: u8,
}

impl ValueSizes<'_, '_> {
    /// The name that selects the estimates for a call; empty for a custom command, whose name says nothing about its
    /// arguments. Older cluster versions go by that name too, which works only if the call has an argument.
    pub fn name_for_estimates(&self, spec: &Spec, args: Args<'_>) -> &'static str {
        let is_anonymous = spec.is_custom()
            && (args.len() < 2 || self.context.supports(Feature::NestedCustomCommands));
        if is_anonymous { "" } else { spec.name }
    }

    fn key_count(&self) -> u64 {
        self.context.dataset.key_count(self.db.into()) as u64
    }

    /// Applies `size` to a key's value. Returns 0 if the key does not exist.
    pub fn measure(&self, key: &[u8], size: impl FnOnce(ValueRef<'_>) -> usize) -> u64 {
        let context = self.context;
        let found = context.dataset.peek(self.db.into(), key, context.now_ms);
        found.map_or(0, |entry| size(entry.value()) as u64)
    }

    /// The number of elements in a collection, or of 64-byte blocks in a string.
    fn element_count(&self, key: &[u8]) -> u64 {
        self.measure(key, |value| value.element_count())
    }

    fn string_len(&self, key: &[u8]) -> u64 {
        self.measure(key, |value| match value {
            ValueRef::String(string) => string.len(),
            _ => 0,
        })
    }

    /// The bits of a Bloom filter that one item can touch.
    fn probe_count(&self, key: &[u8]) -> u64 {
        self.measure(key, |value| match value {
            ValueRef::Bloom(filter) => filter
                .layers()
                .map(|(layer, _)| layer.hash_count as usize)
                .sum(),
            _ => 0,
        })
    }

    /// The element count of each of a command's keys.
    fn key_sizes(&self, spec: &Spec, args: Args<'_>) -> Vec<u64> {
        let mut sizes = Vec::new();
        spec.for_each_key(args, |arg_index| {
            sizes.push(self.element_count(args.get(arg_index)))
        });
        sizes
    }

    /// Like `key_sizes`, without the destination of a `*STORE` command.
    fn source_sizes(&self, spec: &Spec, args: Args<'_>) -> Vec<u64> {
        let mut sizes = self.key_sizes(spec, args);
        sizes.drain(..sizes.len().min(spec.name.ends_with("store").into()));
        sizes
    }

    fn smallest_source_size(&self, spec: &Spec, args: Args<'_>) -> u64 {
        self.source_sizes(spec, args).into_iter().min().unwrap_or(0)
    }

    fn scanned_key_count(&self, args: Args<'_>) -> u64 {
        self.key_count()
            .min(int_option_value(args, "count").unwrap_or(0) as u64)
    }

    /// The work in version 1 of the Lua engine, which charges for every element of every key even if the command stops
    /// early.
    pub fn work_v1(&self, spec: &Spec, args: Args<'_>) -> u64 {
        let elements = match spec.name {
            "keys" => self.key_count(),
            "scan" => self.scanned_key_count(args),
            "bitcount" | "bitop" | "bitpos" | "copy" | "dump" | "lcs" | "linsert" | "lpos"
            | "lrem" | "sdiff" | "sdiffstore" | "sinter" | "sintercard" | "sinterstore"
            | "sort" | "sort_ro" | "sunion" | "sunionstore" | "zdiff" | "zdiffstore" | "zinter"
            | "zintercard" | "zinterstore" | "zunion" | "zunionstore" => {
                self.key_sizes(spec, args).iter().sum()
            }
            _ => 0,
        };
        elements * 10
    }

    /// The part of the work that is known before the command runs.
    pub fn work_known_before_run(&self, spec: &Spec, args: Args<'_>) -> u64 {
        let number = |arg_index: usize| args.try_get(arg_index).and_then(parse_int);
        let compares_digest =
            |arg_index: usize| args.is(arg_index, "ifdeq") || args.is(arg_index, "ifdne");
        let growth = |bytes: Option<i64>| {
            let bytes = bytes.unwrap_or(0).clamp(0, 1 << 29) as u64;
            bytes.saturating_sub(self.string_len(args.get(1))) / 8
        };
        match self.name_for_estimates(spec, args) {
            "keys" => self.key_count() * LOOKUP_WORK,
            "scan" => self.scanned_key_count(args) * LOOKUP_WORK,
            "hscan" | "sscan" | "zscan" => {
                let count = int_option_value(args, "count").unwrap_or(0) as u64;
                self.element_count(args.get(1)).min(count) * LOOKUP_WORK
            }
            "sunion" | "sunionstore" | "zunion" | "zunionstore" => {
                self.source_sizes(spec, args).iter().sum::<u64>() * INSERTION_WORK
            }
            "sinter" | "sinterstore" | "zinter" | "zinterstore" => {
                self.smallest_source_size(spec, args) * LOOKUP_WORK
            }
            "lindex" | "lset" => {
                let (length, index) = (self.element_count(args.get(1)), number(2).unwrap_or(0));
                // The lookup starts at the nearer end of the list and skips whole blocks.
                index
                    .unsigned_abs()
                    .min(length.saturating_sub(index.unsigned_abs()))
                    / 256
            }
            "sdiff" | "sdiffstore" | "zdiff" | "zdiffstore" => {
                self.source_sizes(spec, args).first().unwrap_or(&0) * LOOKUP_WORK
            }
            "sort" | "sort_ro" => self.element_count(args.get(1)) * INSERTION_WORK,
            "copy" | "dump" => self.element_count(args.get(1)) * 4,
            "bitop" => self.key_sizes(spec, args).iter().skip(1).sum::<u64>() * 2,
            "bitcount" => {
                let range = number(2).zip(number(3));
                let range = range.filter(|(first, last)| (*first < 0) == (*last < 0));
                let bytes = range.map_or(u64::MAX, |(first, last)| last.abs_diff(first));
                self.string_len(args.get(1)).min(bytes) / 32
            }
            "digest" => self.string_len(args.get(1)) / 32,
            "set" | "delex" if (2..args.len()).any(compares_digest) => {
                self.string_len(args.get(1)) / 32
            }
            "lcs" => self.string_len(args.get(1)) * self.string_len(args.get(2)),
            "setrange" => growth(number(2)),
            "setbit" => growth(number(2).map(|bit| bit / 8)),
            "pfmerge" => args.len() as u64 * 2048,
            "pfcount" if args.len() > 2 => args.len() as u64 * 2048,
            _ => 0,
        }
    }

    /// The part of the work that is known only after the command has run.
    pub fn work_known_after_run(&self, spec: &Spec, args: Args<'_>, reply: &Reply<'_>) -> u64 {
        let scanned = self.context.sink.scanned_units as u64 * ELEMENT_SCAN_WORK;
        match (spec.name, reply) {
            ("zrangestore" | "geosearchstore", Reply::Int(stored)) => {
                stored.unsigned_abs() * INSERTION_WORK + scanned
            }
            ("sintercard" | "zintercard", Reply::Int(found)) => {
                match *found > 0 && int_option_value(args, "limit") == Some(*found) {
                    true => found.unsigned_abs() * LOOKUP_WORK,
                    false => self.smallest_source_size(spec, args) * LOOKUP_WORK,
                }
            }
            // Only now does the filter have the layers that the command has added.
            _ if spec.group == Group::Bloom => {
                let item_count = args.len().saturating_sub(2) as u64;
                item_count * self.probe_count(args.get(1)) * ELEMENT_SCAN_WORK
            }
            _ => scanned,
        }
    }
}

/// The integer value of the first option named `word`.
fn int_option_value(args: Args<'_>, word: &str) -> Option<i64> {
    let arg_index = (2..args.len()).find(|arg_index| args.is(*arg_index, word))?;
    parse_int(args.try_get(arg_index + 1)?)
}
