//! Builds a random log, and runs each entry on a single reference shard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::catalog::CatalogChange;
use crate::command::golden::custom_commands::CALL_SEPARATOR;
use crate::command::mutation::{self, NO_SINGLE_SLOT, Trailer};
use crate::command::session::WatchedKey;
use crate::command::{
    CATALOG_CHANGE_ID, EXEC_ID, EXPIRE_ID, Flags, Group, KEY_VERSION_ID, Rng, Route, Spec, custom,
    decode_queued_command, encode_renames, encode_watched_keys, may_run_scripts, pops, resolve,
};
use crate::net::resp::{Args, OwnedArgs, Protocol};
use crate::shard::tests::generator::{reply_check_for, slot_for_log_header};
use crate::shard::tests::{NOW_MS, Replies, ReplyCheck, TestHost};
use crate::shard::{
    BatchOrigin, Caller, CallerPath, DeliveredBatch, Delivery, REMOTE_ORIGIN_CORE, Shard,
};

use super::requests::{self, CALL_SCRIPT, DATABASES, NODE_LOCAL_COMMANDS, RENAMES, TAGS, Words};

const ENTRY_INTERVAL_MS: u64 = 200;

pub struct RandomLog {
    rng: Rng,
    pub reference: Shard,
    pub entries: Vec<Arc<Delivery>>,
    replies: Replies,
    /// The encoded commands, by number.
    commands: BTreeMap<u64, (&'static Spec, Vec<u8>)>,
    /// Most logs have no flush or `SWAPDB`, after which a checkpoint is a full one.
    may_flush: bool,
    command_count: u64,
    pop_ids: Vec<u64>,
    payload: Vec<u8>,
    origin: BatchOrigin,
}

impl RandomLog {
    pub fn new(seed: u64, cluster_version: u16) -> RandomLog {
        let mut log = RandomLog {
            rng: Rng::new(seed),
            reference: Shard::new(0, 1, 1),
            entries: Vec::new(),
            replies: Replies::default(),
            commands: BTreeMap::new(),
            may_flush: seed % 3 == 2,
            command_count: 0,
            pop_ids: Vec::new(),
            payload: Vec::new(),
            origin: BatchOrigin::default(),
        };
        let undeclared_keys = ["yes", "yes", "slot", "yes", "no"][seed as usize % 5];
        let policy = ["allkeys-lru", "allkeys-lfu"][seed as usize % 2];
        let settings = [
            ("script-undeclared-keys".into(), undeclared_keys.into()),
            ("maxmemory-policy".into(), policy.into()),
        ];
        let mut change = CatalogChange::from_settings(&settings).with_version(cluster_version);
        let catalog = crate::catalog::Catalog::default();
        catalog.publish_registrations((1, &custom::registrations()), Some(&[1]), &mut change);
        log.push_internal(CATALOG_CHANGE_ID, 0, &[change.to_bytes()]);
        log.end_entry();
        // A large base keeps the later checkpoints incremental.
        let ballast = ["SETRANGE", "ballast", "500000", "x"].map(Vec::from).into();
        log.push(encode(DATABASES as u8, &ballast));
        for words in requests::setup() {
            log.push(encode(0, &words));
        }
        log.end_entry();
        log
    }

    fn now_ms(&self) -> u64 {
        NOW_MS + self.entries.len() as u64 * ENTRY_INTERVAL_MS
    }

    pub fn add_entry(&mut self) {
        if self.rng.below(4) == 0 {
            self.add_loans_of_one_slot();
        }
        for _ in 0..1 + self.rng.below(30) {
            let db = u8::from(self.rng.below(5) == 0);
            let keys = [(); 3].map(|()| requests::key(&mut self.rng, Group::Generic));
            match self.rng.below(20) {
                0..=3 => self.add_transaction(db, &keys),
                4 | 5 => self.push_internal(KEY_VERSION_ID, db, &keys[..1]),
                6 => self.push_internal(EXPIRE_ID, db, &keys),
                7 if !self.pop_ids.is_empty() => {
                    let id = self.pop_ids.swap_remove(self.rng.below(self.pop_ids.len()));
                    let command = [pops::CONFIRM_ID, pops::RETURN_ID][self.rng.below(2)];
                    self.push(pops::encode_settlement(command, 0..=0, [id].into_iter()));
                }
                _ => {
                    let command = self.random_command(db);
                    self.push(command);
                }
            }
        }
        self.end_entry();
    }

    /// Adds transactions that each watch and delete keys, all in the same two slots, so that their loans overlap.
    fn add_loans_of_one_slot(&mut self) {
        for _ in 0..4 {
            let keys = ["{a}", "{x}"].map(|tag| format!("{tag}{}", self.rng.below(9)).into_bytes());
            let command = |name: &str| encode(0, &vec![name.into(), keys[1].clone()]);
            let arguments = [self.watch(0, &keys), command("INCR"), command("DEL")];
            self.push_internal(EXEC_ID, 0, &arguments);
        }
    }

    /// An encoded command, or a script that calls one.
    fn random_command(&mut self, db: u8) -> Vec<u8> {
        let (spec, now_ms) = (requests::command(&mut self.rng), self.now_ms());
        let words = requests::request(&mut self.rng, spec, now_ms);
        let is_flush = |word: &Vec<u8>| matches!(&word[..], b"flushall" | b"flushdb" | b"swapdb");
        if !self.may_flush && words.iter().any(is_flush) {
            return self.random_command(db);
        }
        let script_one_in = if NODE_LOCAL_COMMANDS.contains(&spec.name) || spec.is_custom() {
            2
        } else {
            5
        };
        if self.rng.below(script_one_in) > 0 {
            // Releases up to 0.3.0 logged slot 0 for a custom command without keys.
            let is_old = spec.is_custom() && !spec.has_keys() && self.rng.below(2) == 0;
            return encode_with_slot(db, &words, is_old.then_some(0));
        }
        let mut keys = vec![format!("{}fold", TAGS[self.rng.below(TAGS.len())]).into_bytes()];
        spec.for_each_key(OwnedArgs::new(&words).args(), |at| {
            keys.push(words[at].clone())
        });
        let head = ["EVAL", CALL_SCRIPT, &keys.len().to_string()].map(Vec::from);
        encode(db, &[&head[..], &keys, &words].concat())
    }

    /// The argument of a transaction that has watched `keys` since the previous entry.
    fn watch(&self, db: u8, keys: &[Vec<u8>]) -> Vec<u8> {
        let now_ms = self.now_ms();
        let watch = |key: &Vec<u8>| WatchedKey {
            db,
            version: self.reference.catalog().watch_token(
                self.reference.keyspace().db(db.into()),
                key,
                now_ms,
            ),
            key: key[..].into(),
        };
        encode_watched_keys(&Vec::from_iter(keys.iter().map(watch)))
    }

    /// Adds a transaction that watches some of `keys`.
    fn add_transaction(&mut self, db: u8, keys: &[Vec<u8>]) {
        let watched_count = self.rng.below(keys.len());
        let mut arguments = vec![self.watch(db, &keys[..watched_count])];
        for _ in 0..1 + self.rng.below(4) {
            let other_db = db ^ u8::from(self.rng.below(10) == 0);
            arguments.push(self.random_command(other_db));
        }
        self.push_internal(EXEC_ID, db, &arguments);
    }

    fn push_internal(&mut self, id: u16, db: u8, arguments: &[Vec<u8>]) {
        let (mut bytes, arguments) = (
            Vec::new(),
            Vec::from_iter(arguments.iter().map(Vec::as_slice)),
        );
        mutation::write_slices(&mut bytes, id, NO_SINGLE_SLOT, db, &arguments);
        self.push(bytes);
    }

    fn push(&mut self, mut command: Vec<u8>) {
        self.command_count += 1;
        let number = self.command_count;
        let spec = decode_queued_command(&command, &mut Vec::new()).unwrap().0;
        if may_run_scripts(spec.id) {
            let renames = encode_renames(RENAMES[self.rng.below(8).saturating_sub(5)]);
            mutation::add_trailer(&mut command, 0, Trailer::Renames, &renames);
        }
        if spec.flags.has(Flags::POP) {
            mutation::add_trailer(&mut command, 0, Trailer::PopId, &number.to_le_bytes());
            self.pop_ids.push(number);
        }
        let is_read = matches!(spec.route, Route::Read | Route::ReadAll(_));
        match is_read {
            true => self.origin.reads.extend(&command),
            false => self.payload.extend(&command),
        }
        self.origin.callers.push(Caller {
            client: number,
            seq: 0,
            core: 0,
            is_read,
            path: CallerPath::Ordered,
            protocol: [Protocol::Resp2, Protocol::Resp3][self.rng.below(2)],
        });
        self.commands.insert(number, (spec, command));
    }

    fn end_entry(&mut self) {
        let (index, payload) = (
            self.entries.len() as u64 + 1,
            std::mem::take(&mut self.payload),
        );
        // The commands of another node's clients never block.
        self.origin.core = REMOTE_ORIGIN_CORE;
        let origin = Arc::new(std::mem::take(&mut self.origin));
        let entry = Arc::new(Delivery {
            id: index,
            index,
            now_ms: self.now_ms(),
            seed: self.rng.next_u64(),
            batches: vec![DeliveredBatch::new(0..payload.len(), Some(origin))],
            payload: payload.into(),
            snapshot_sink: None,
            digest: None,
            snapshot_to_install: None,
        });
        self.entries.push(entry.clone());
        self.reference.configure_access_tracking(entry.now_ms);
        self.reference.deliver(entry);
        self.reference
            .run(&mut TestHost::unlimited(&mut self.replies));
        assert_eq!(
            (self.reference.fatal_error(), self.reference.backlog()),
            (None, 0)
        );
    }

    /// The names of the commands that have replied without an error.
    pub fn successful_commands(&self) -> BTreeSet<&'static str> {
        let commands = self.commands.iter();
        let successful = commands.filter(|(number, _)| self.replies.0[number].1[0] != b'-');
        successful.map(|(_, (spec, _))| spec.name).collect()
    }

    /// Compares a node's replies with the reference's, except those that show the node's own random numbers or layout.
    pub fn check_replies(&self, replies: &Replies, first_number: u64) {
        for (number, (spec, command)) in self.commands.range(first_number..) {
            let (expected, actual) = (&self.replies.0[number].1, &replies.0[number].1);
            assert!(
                expected == actual
                    || reply_check_for(spec) != ReplyCheck::SameBytes
                    || shows_layout(command),
                "the replies differ: {:.300} instead of {:.300}, for {} {:.900}",
                actual.escape_ascii().to_string(),
                expected.escape_ascii().to_string(),
                spec.name,
                command.escape_ascii().to_string(),
            );
        }
    }
}

/// Whether a command passes a node-local reply to its client, itself or in a transaction.
fn shows_layout(command: &[u8]) -> bool {
    let mut spans = Vec::new();
    let (spec, _, args) = decode_queued_command(command, &mut spans).unwrap();
    NODE_LOCAL_COMMANDS.contains(&spec.name)
        || spec.id == EXEC_ID && args.iter_from(2).any(shows_layout)
        || spec.is_custom() && calls_node_local_command(spec, args)
        // The script's `DEL` may be a renamed `KEYS`.
        || spec.name.ends_with("_ro") && spec.group == Group::Scripting
}

/// Whether a custom command calls a command whose reply depends on the node. A write sees only its access clocks.
fn calls_node_local_command(spec: &Spec, args: Args<'_>) -> bool {
    let words = Vec::from_iter(args.iter_from(1));
    let mut calls = words.split(|word| *word == CALL_SEPARATOR).skip(1);
    calls.any(|call| {
        resolve(OwnedArgs::new(call).args()).is_ok_and(|called| match spec.writes() {
            true => matches!(called.name, "object|freq" | "object|idletime"),
            false => {
                NODE_LOCAL_COMMANDS.contains(&called.name)
                    || reply_check_for(called) != ReplyCheck::SameBytes
            }
        })
    })
}

pub fn encode(db: u8, words: &Words) -> Vec<u8> {
    encode_with_slot(db, words, None)
}

/// Encodes a command with `slot` in its header, or else with the one that a node stores.
fn encode_with_slot(db: u8, words: &Words, slot: Option<u16>) -> Vec<u8> {
    let (args, mut bytes) = (OwnedArgs::new(words), Vec::new());
    let spec = resolve(args.args()).unwrap();
    let slot = slot.unwrap_or_else(|| slot_for_log_header(spec, args.args()));
    match spec.is_custom() {
        true => custom::encode_command(&mut bytes, spec.id, slot, db, args.args()),
        false => mutation::write(&mut bytes, spec.id, slot, db, args.args()),
    }
    bytes
}
