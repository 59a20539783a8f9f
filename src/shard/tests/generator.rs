//! Generates test scenarios: sequences of deliveries (log entries, with reads between their writes) of random commands.
//! Each delivery runs on a single reference shard as soon as it is generated.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use crate::base::key_version::Version;
use crate::base::slot::slot_of;
use crate::catalog::Catalog;
use crate::command::clients::PAUSE_STEP_ID;
use crate::command::golden::grammar::{
    COLLECTION_TEMPLATES, STRING_TEMPLATES, generate, with_args,
};
use crate::command::group_split::{ALLOW_KEY_DROP_ID, RELEASE_SLOTS_ID};
use crate::command::session::WatchedKey;
use crate::command::{
    EVICT_ID, by_id, by_name, encode_watched_keys, mutation, resolve, single_slot,
};
use crate::command::{EXEC_ID, KEY_VERSION_ID, Rng, Route, Spec};
use crate::command::{ONCE_ID, Once, OnceSender, check_supports_once};
use crate::data::keyspace::{DigestRequest, ScanOrderRange, SnapshotProgress};
use crate::data::value::Digest;
use crate::net::resp::{Args, Protocol};
use crate::shard::{BatchOrigin, Caller, CallerPath, DeliveredBatch, Delivery, Shard};

use super::{
    ATOMIC_KEY_COUNT, ATOMIC_KEYS_DB, NOW_MS, Replies, ReplyCheck, SEQUENCE_DB, Scenario, TestHost,
    atomic_key,
};

/// Extra command templates: those that move keys between shards, use randomness, or find their keys at run time.
const EXTRA_COMMANDS: &[&str] = &[
    "SPOP k [n]",
    "SRANDMEMBER k n",
    "HRANDFIELD k n",
    "ZRANDMEMBER k n",
    "MGET k k k k",
    "MSET k v k v k v",
    "RENAME k k",
    "COPY k k DB b REPLACE",
    "MOVE k b",
    "DEL k k k",
    "SINTERSTORE k k k",
    "ZUNIONSTORE k 2 k k",
    "SADD k m m m m m",
    "SORT k BY nosort GET * GET *->a STORE k",
    "SORT k BY a* GET # GET * [STORE k]",
    "SORT k ALPHA GET {a}* GET {a}b [STORE k]",
    "SORT_RO k ALPHA GET * GET *->b",
    "EVAL return{redis.pcall('append',KEYS[1],ARGV[1]),redis.pcall('get','a'),redis.pcall('incr','b')} 1 k v",
    "EVAL redis.call('mset','a',1,'b',2)return{redis.call('mget','a','b','c'),redis.call('dbsize')} 0",
    "EVAL return{redis.pcall('rename',KEYS[1],KEYS[2]),redis.pcall('sadd','ab',math.random(99))} 2 k k",
    "EVAL return{redis.pcall('append',KEYS[1],ARGV[1]),tostring({}),math.random(99)} 1 k v",
    "EVAL return{redis.pcall('rename',KEYS[1],KEYS[2])} 2 k k",
    "EXISTS k k k",
    "UNLINK k k",
    "MSET k v k",
    "EVALSHA c4f53a1a31b152601f69ef8d54ad3ce92e176c01 0",
    "EVAL_RO return{redis.call('type',KEYS[1]),redis.call('exists','a','b','c')} 1 k",
];

/// Placeholder for a watched key's version until it is known.
const UNKNOWN_VERSION: u64 = u64::MAX;

/// Generates a scenario and runs it on the reference shard, which supplies the versions of watched keys.
pub(super) struct Generator {
    pub(super) rng: Rng,
    pub(super) scenario: Scenario,
    pub(super) reference: Shard,
    replies: Replies,
    log_index: u64,
    command_count: u64,
    /// Whether writes omit the hash slot from their log header, as on a single-shard node.
    omits_slots: bool,
    /// Whether FLUSHALL and similar commands may be generated. If so, no keys are written to `SEQUENCE_DB`.
    may_flush: bool,
    /// A counter for the writes to the keys in `ATOMIC_KEYS_DB`, which are always written together. If it is even, all
    /// those keys have the counter as their value; if it is odd, they are deleted.
    atomic_keys_state: u64,
    watched: Vec<(u64, WatchedKey)>,
    batches: Vec<DeliveredBatch>,
    pub(super) payload: Vec<u8>,
    pub(super) batch_origin: BatchOrigin,
}

impl Generator {
    pub(super) fn new(seed: u64, shards: usize) -> Generator {
        let mut rng = Rng::new(seed);
        Generator {
            omits_slots: rng.below(4) == 0,
            may_flush: rng.below(2) == 0,
            rng,
            scenario: Scenario {
                shards,
                deliveries: Vec::new(),
                checks: BTreeMap::new(),
                sequence: Vec::new(),
            },
            reference: Shard::new(0, 1, 1),
            replies: Replies::default(),
            log_index: 0,
            command_count: 0,
            atomic_keys_state: 1,
            watched: Vec::new(),
            batches: Vec::new(),
            payload: Vec::new(),
            batch_origin: BatchOrigin::default(),
        }
    }

    pub(super) fn into_random_scenario(mut self) -> (Scenario, Replies, Digest) {
        let deliveries = 10 + self.rng.below(10);
        self.generate(deliveries);
        self.finish()
    }

    pub(super) fn generate(&mut self, deliveries: usize) {
        for _ in 0..deliveries {
            for _ in 0..1 + self.rng.below(3) {
                let start = self.payload.len();
                for _ in 0..1 + self.rng.below(6) {
                    self.add_random_commands();
                }
                self.end_batch(start..self.payload.len());
            }
            self.end_delivery();
        }
    }

    pub(super) fn finish(self) -> (Scenario, Replies, Digest) {
        let digest = self.reference.keyspace.digest();
        (self.scenario, self.replies, digest)
    }

    /// The number of commands generated so far. Commands are numbered from 1, so this is also the last command's
    /// number.
    pub(super) fn command_count(&self) -> u64 {
        self.command_count
    }

    /// The current state as checkpoint chunks.
    pub(super) fn checkpoint_chunks(&mut self) -> Vec<Vec<u8>> {
        let catalog = self.reference.first_chunk(0);
        let keyspace = &mut self.reference.keyspace;
        keyspace.start_snapshot(None, Version::last_in_entry(self.log_index).0);
        let mut chunks = Vec::from_iter(catalog);
        loop {
            let mut chunk = Vec::new();
            let slice = keyspace.next_snapshot_chunk(400, &mut chunk);
            chunks.push(chunk);
            if slice == SnapshotProgress::Done {
                keyspace.end_snapshot();
                return chunks;
            }
        }
    }

    pub(super) fn end_batch(&mut self, commands: Range<usize>) {
        let mut local = std::mem::take(&mut self.batch_origin);
        local.core = self.batches.len();
        // A batch that another node proposed gets no replies on this node.
        let is_remote = local.reads.is_empty() && self.rng.below(8) == 0;
        if is_remote {
            for caller in &local.callers {
                self.scenario.checks.remove(&caller.client);
            }
        }
        let local = (!is_remote).then(|| Arc::new(local));
        self.batches.push(DeliveredBatch::new(commands, local));
    }

    pub(super) fn end_delivery(&mut self) {
        let writes = !self.payload.is_empty();
        self.log_index += u64::from(writes);
        let digested = writes && self.log_index.is_multiple_of(3);
        let prefix_bits = (self.log_index % 4) as u8;
        let id = self.scenario.deliveries.len() as u64 + 1;
        let delivery = Arc::new(Delivery {
            id,
            index: self.log_index,
            now_ms: NOW_MS + id * 1000,
            seed: self.rng.next_u64(),
            payload: std::mem::take(&mut self.payload).into(),
            batches: std::mem::take(&mut self.batches),
            snapshot_sink: None,
            digest: digested
                .then(|| DigestRequest::Sum(ScanOrderRange::starting_at(0, prefix_bits))),
            snapshot_to_install: None,
        });
        self.scenario.deliveries.push(delivery.clone());
        self.reference.deliver(delivery);
        self.reference
            .run(&mut TestHost::unlimited(&mut self.replies));
        assert_eq!(self.reference.backlog(), 0);
        for (number, watched) in &mut self.watched {
            if let Some((_, version)) = self.replies.0.get(number) {
                let text = std::str::from_utf8(version).unwrap();
                watched.version = text.trim_matches([':', '\r', '\n']).parse().unwrap();
            }
        }
    }

    /// Adds one command, or a few related ones.
    fn add_random_commands(&mut self) {
        match self.rng.below(20) {
            0..=2 => self.write_atomic_keys(),
            3 if !self.may_flush => self.add_sequence_command(),
            3 => self.flush(),
            4 => self.list_keys(),
            5 => self.watch(),
            6..=8 => self.transaction(Self::random_queued_command),
            9 => {
                let keys: Vec<String> = (0..ATOMIC_KEY_COUNT).map(atomic_key).collect();
                self.push(ATOMIC_KEYS_DB, &words(&format!("MGET {}", keys.join(" "))));
            }
            _ => {
                let db = self.rng.below(2) as u8;
                let words = self.random_command();
                self.push(db, &words);
            }
        }
    }

    fn random_command(&mut self) -> Vec<String> {
        loop {
            let commands =
                [STRING_TEMPLATES, COLLECTION_TEMPLATES, EXTRA_COMMANDS][self.rng.below(3)];
            let words = generate(&mut self.rng, commands);
            let spec = by_name(words[0].to_lowercase().as_bytes()).unwrap();
            let flushes = spec.name == "swapdb" && !self.may_flush;
            if spec.route != Route::Session && spec.arity_matches(words.len()) && !flushes {
                return words;
            }
        }
    }

    pub(super) fn write_atomic_keys(&mut self) {
        if self.rng.below(2) == 0 && self.atomic_keys_state.is_multiple_of(2) {
            self.atomic_keys_state += 1;
            self.push(ATOMIC_KEYS_DB, &words("FLUSHDB"));
            return;
        }
        self.atomic_keys_state += 2 - self.atomic_keys_state % 2;
        let pairs: Vec<String> = (0..ATOMIC_KEY_COUNT)
            .map(|n| format!("{} {}", atomic_key(n), self.atomic_keys_state))
            .collect();
        self.push(ATOMIC_KEYS_DB, &words(&format!("MSET {}", pairs.join(" "))));
    }

    fn flush(&mut self) {
        if self.rng.below(2) == 0 {
            self.push(0, &words("FLUSHDB"));
            return;
        }
        self.atomic_keys_state |= 1;
        self.push(0, &words("FLUSHALL"));
    }

    /// Creates the next key in `SEQUENCE_DB`, or counts its keys with `DBSIZE`.
    fn add_sequence_command(&mut self) {
        if self.rng.below(3) == 0 {
            let number = self.push(SEQUENCE_DB, &words("DBSIZE"));
            self.scenario
                .checks
                .insert(number, ReplyCheck::SequenceKeyCount);
            return;
        }
        let name = format!("row{}", self.scenario.sequence.len());
        let number = self.push(SEQUENCE_DB, &words(&format!("SET {name} x")));
        self.scenario.sequence.push(number);
    }

    /// Lists keys in three ways: SCAN on each shard, RANDOMKEY and KEYS.
    fn list_keys(&mut self) {
        let shards = self.scenario.shards;
        for shard in 0..shards {
            let cursor = shard << 7 | (shards - 1);
            let number = self.push(0, &words(&format!("SCAN {cursor} COUNT 1000")));
            self.scenario.checks.insert(number, ReplyCheck::Scan);
        }
        let number = self.push(0, &words("RANDOMKEY"));
        self.scenario.checks.insert(number, ReplyCheck::RandomKey);
        let number = self.push(0, &words("KEYS *"));
        self.scenario.checks.insert(number, ReplyCheck::AllKeys);
    }

    pub(super) fn watch(&mut self) {
        let key = ["a", "b", "c", "ab", "abc"][self.rng.below(5)];
        let number = self.next_command_number();
        let watched = WatchedKey {
            db: 0,
            version: UNKNOWN_VERSION,
            key: key.into(),
        };
        mutation::write_slices(
            &mut self.batch_origin.reads,
            KEY_VERSION_ID,
            slot_of(key.as_bytes()),
            0,
            &[key.as_bytes()],
        );
        self.register_caller_and_check(number, true, ReplyCheck::SameBytes);
        self.watched.push((number, watched));
    }

    fn random_queued_command(&mut self) -> Vec<String> {
        match self.rng.below(12) {
            0 => words("DBSIZE"),
            1 => words("KEYS *"),
            2 if self.may_flush => words("FLUSHDB"),
            _ => self.random_command(),
        }
    }

    pub(super) fn transaction(&mut self, next_command: fn(&mut Self) -> Vec<String>) {
        let db = self.rng.below(2) as u8;
        let (mut writes, mut supports_once) = (false, true);
        let mut checks = Vec::new();
        let mut queued = Vec::new();
        for _ in 0..1 + self.rng.below(5) {
            let words = next_command(self);
            let spec = spec_of(&words).unwrap();
            writes |= matches!(spec.route, Route::Write | Route::WriteAll(_));
            supports_once &= check_supports_once(spec).is_ok();
            checks.push(reply_check_for(spec));
            let mut bytes = Vec::new();
            with_args(&words, |args| {
                mutation::write(&mut bytes, spec.id, mutation::NO_SINGLE_SLOT, db, args);
            });
            queued.push(bytes);
        }
        if writes {
            // A transaction with writes goes through the log, so it gets the same random numbers on every replica and
            // its replies must match exactly.
            let random = checks
                .iter_mut()
                .filter(|check| **check == ReplyCheck::SameCount);
            random.for_each(|check| *check = ReplyCheck::SameBytes);
        }
        // A watched key's version is known only once the delivery of its `WATCH` has run.
        let known = |(_, watched): &&(u64, WatchedKey)| watched.version != UNKNOWN_VERSION;
        let watched: Vec<WatchedKey> = match self.rng.below(3) {
            0 => self
                .watched
                .iter()
                .rev()
                .filter(known)
                .take(2)
                .map(|one| one.1.clone())
                .collect(),
            _ => Vec::new(),
        };
        let list = encode_watched_keys(&watched);
        let mut arguments: Vec<&[u8]> = vec![&list];
        arguments.extend(queued.iter().map(|bytes| &bytes[..]));
        if writes && supports_once && self.rng.below(3) == 0 {
            return self.transaction_with_retry(db, &arguments);
        }
        let number = self.next_command_number();
        let out = if writes {
            &mut self.payload
        } else {
            &mut self.batch_origin.reads
        };
        mutation::write_slices(out, EXEC_ID, mutation::NO_SINGLE_SLOT, db, &arguments);
        self.register_caller_and_check(number, !writes, ReplyCheck::Transaction(checks));
    }

    /// Logs a transaction twice with `ONCE`. Its receipt is usually on another shard than its keys.
    fn transaction_with_retry(&mut self, db: u8, arguments: &[&[u8]]) {
        let key = format!("receipt:{}", self.command_count);
        let once = Once {
            key: key.as_bytes(),
            key_index: 0,
            ttl_ms: 60_000,
        };
        let sender = OnceSender {
            user: b"",
            protocol: crate::net::resp::Protocol::Resp2,
            is_single_command: false,
        };
        let transaction = crate::net::resp::OwnedArgs::with_empty_name(arguments);
        let wrapped = once.wrap(sender, transaction.args());
        for _ in 0..2 {
            let number = self.next_command_number();
            let slot = mutation::NO_SINGLE_SLOT;
            mutation::write(&mut self.payload, ONCE_ID, slot, db, wrapped.args());
            self.register_caller_and_check(number, false, ReplyCheck::SameBytes);
        }
    }

    pub(super) fn next_command_number(&mut self) -> u64 {
        self.command_count += 1;
        self.command_count
    }

    pub(super) fn push(&mut self, db: u8, words: &[String]) -> u64 {
        let number = self.next_command_number();
        let name = words[0].to_lowercase();
        let internal = || {
            (RELEASE_SLOTS_ID..=ALLOW_KEY_DROP_ID)
                .chain([PAUSE_STEP_ID, EVICT_ID])
                .filter_map(by_id)
                .find(|spec| spec.name == name)
        };
        let spec = spec_of(words).or_else(internal).unwrap();
        let read = !matches!(spec.route, Route::Write | Route::WriteAll(_));
        let omits_slot = self.omits_slots && !read;
        let out = if read {
            &mut self.batch_origin.reads
        } else {
            &mut self.payload
        };
        with_args(words, |args| {
            let slot = match omits_slot {
                true => mutation::NO_SINGLE_SLOT,
                false => slot_for_log_header(spec, args),
            };
            mutation::write(out, spec.id, slot, db, args);
        });
        self.register_caller_and_check(number, read, reply_check_for(spec));
        number
    }

    pub(super) fn register_caller_and_check(
        &mut self,
        number: u64,
        is_read: bool,
        check: ReplyCheck,
    ) {
        self.scenario.checks.insert(number, check);
        self.batch_origin.callers.push(Caller {
            client: number,
            seq: 0,
            core: 0,
            is_read,
            path: CallerPath::Ordered,
            protocol: match self.rng.below(2) {
                0 => Protocol::Resp2,
                _ => Protocol::Resp3,
            },
        });
    }
}

fn spec_of(words: &[String]) -> Option<&'static Spec> {
    match words[0].to_lowercase().as_bytes() {
        b"script" => with_args(words, |args| resolve(args).ok()),
        name => by_name(name),
    }
}

pub(super) fn reply_check_for(spec: &Spec) -> ReplyCheck {
    match spec.name {
        "keys" => ReplyCheck::SameElements,
        "srandmember" | "hrandfield" | "zrandmember" => ReplyCheck::SameCount,
        _ => ReplyCheck::SameBytes,
    }
}

/// The hash slot that a node with several shards stores in a command's log header.
pub(super) fn slot_for_log_header(spec: &Spec, args: Args<'_>) -> u16 {
    single_slot(&Catalog::default(), spec, args).unwrap_or(mutation::NO_SINGLE_SLOT)
}

pub(super) fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_string).collect()
}
