//! Tests how one core accounts for its requests in flight and limits them. No Raft group runs: the tests hand committed
//! batches (*deliveries*) directly to the core's `Engine`.

use std::sync::Arc;

use bytes::Bytes;
use crossbeam::channel::unbounded;

use crate::base::config::{Config, Name};
use crate::base::error::Unavailable;
use crate::base::layout::Layout;
use crate::base::limits::{
    EXPIRE_SCAN_KEYS, OUTPUT_PAUSE_BYTES, REPLIES_OUTSTANDING_MAX, TRANSACTION_BYTES_MAX,
};
use crate::base::slot::slot_of;
use crate::client::{Client, ClientView, Clients, Flow, WaitHandle};
use crate::command::session::WatchedKey;
use crate::command::{by_name, mutation};
use crate::data::value::{Text, Value};
use crate::net::resp::{Args, OwnedArgs, Span};
use crate::node::order::submission::internal_caller;
use crate::node::raft_status::RaftRole;
use crate::node::*;
use crate::rt::mesh::create_mesh;
use crate::rt::net::run_test;
use crate::rt::{self, Doorbell, Parker};
use crate::shard::{BatchOrigin, DeliveredBatch, Delivery, Shard};
use crate::storage::checkpoint::{CheckpointPosition, Store};

pub struct NoClients;

impl Clients for NoClients {
    fn client(&mut self, _id: u64) -> Option<&mut Client> {
        None
    }

    fn for_each(&mut self, _show: &mut dyn FnMut(ClientView<'_>)) {}

    fn kill(&mut self, _id: u64) {}

    fn take_cancelled_waits(&mut self) -> Vec<WaitHandle> {
        Vec::new()
    }

    fn configure(&mut self, _config: &Config, _names: &[Name]) {}
}

fn engine(doorbell: &Doorbell) -> Engine {
    first_core_engine(std::slice::from_ref(doorbell))
}

/// Creates the engine of core 0, in a node with one core for each of `doorbells`.
fn first_core_engine(doorbells: &[Doorbell]) -> Engine {
    let cores = doorbells.len();
    let mesh = create_mesh::<Message>(doorbells).remove(0);
    let shard = Shard::new(0, cores, 7);
    let (events, _) = unbounded();
    Engine::new(
        Layout::new(cores, false),
        mesh,
        Some(shard),
        None,
        Config::default(),
        events,
        SharedState::new(cores),
    )
}

/// A `MONITOR` line for a client on the same core as the request stays queued until the next event loop iteration.
#[test]
fn flush_keeps_monitor_lines_for_the_local_core() {
    let mut engine = first_core_engine(&[(); 2].map(|()| Doorbell::new().unwrap()));
    engine.outbox.monitors.set_core_has_monitors(0, true);
    engine.outbox.monitors.set_core_has_monitors(1, true);
    let (word, spans) = (b"get", [Span { start: 0, end: 3 }]);
    let args = Args::new(word, &spans);
    engine.outbox.monitors.record(1, 0, "client", word, args);
    engine.outbox.flush(&mut Default::default());
    let has_lines = [0, 1].map(|core| engine.outbox.monitors.has_lines(core));
    assert_eq!(has_lines, [true, false]);
}

/// Builds a batch of `SET` commands for `keys`, as if this core had submitted it. Returns the batch's metadata and its
/// encoded commands.
fn build_set_batch(keys: std::ops::Range<usize>, value: &[u8]) -> (BatchOrigin, Vec<u8>) {
    let set = by_name(b"set").unwrap().id;
    let (mut local, mut commands) = (BatchOrigin::default(), Vec::new());
    for n in keys {
        let key = format!("key:{n}");
        let slot = slot_of(key.as_bytes());
        mutation::write_slices(&mut commands, set, slot, 0, &[key.as_bytes(), value]);
        local.callers.push(internal_caller(0));
    }
    local.bytes = commands.len();
    (local, commands)
}

/// Counts a batch as in flight and delivers it.
fn deliver(engine: &mut Engine, id: u64, (local, commands): (BatchOrigin, Vec<u8>)) {
    engine.writes.on_submitted(local.bytes);
    let delivery = Delivery {
        id,
        index: id,
        now_ms: 1,
        seed: 1,
        batches: vec![DeliveredBatch::new(
            0..commands.len(),
            Some(Arc::new(local)),
        )],
        payload: Bytes::from(commands),
        snapshot_sink: None,
        digest: None,
        snapshot_to_install: None,
    };
    let message = Message::Deliver(Arc::new(delivery));
    engine.outbox.mailbox.to_self.push_back(message);
    run_until_idle(engine);
}

/// Runs iterations until the shard is idle or waits for an external event.
fn run_until_idle(engine: &mut Engine) {
    loop {
        engine.start_iteration();
        engine.receive(&mut NoClients);
        if !engine.shard.as_ref().unwrap().is_interrupted() {
            break;
        }
    }
}

/// The bytes of other batches still count as in flight. So do the bytes of the rejected batch's reads, if those reads
/// will still run.
#[test]
fn rejected_batch_subtracts_only_its_own_bytes_from_the_in_flight_total() {
    let mut engine = engine(&Doorbell::new().unwrap());
    let local = |bytes, reads| {
        Arc::new(BatchOrigin {
            bytes,
            reads: vec![0; reads],
            ..BatchOrigin::default()
        })
    };
    engine.writes.on_submitted(1000);
    for (refused, reason, remaining) in [
        (local(100, 0), Unavailable::NoLeader, 900),
        (local(100, 30), Unavailable::Uncertain, 800),
        (local(100, 30), Unavailable::NoReplicas, 730),
        (local(30, 30), Unavailable::NoLeader, 700),
    ] {
        let message = Message::BatchRejected(refused, reason);
        engine.outbox.mailbox.to_self.push_back(message);
        engine.receive(&mut NoClients);
        assert_eq!(engine.writes.in_flight_bytes(), remaining);
    }
}

/// Writes pause while a copy-on-write snapshot holds too many old values. The snapshot step that lets them be applied
/// must also stop counting their bytes as in flight, because there may be no later message to trigger that.
#[test]
fn writes_resumed_by_a_snapshot_step_stop_counting_as_in_flight() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().to_path_buf();
    run_test(async move {
        let doorbell = Doorbell::new().unwrap();
        let parker = Parker::new(doorbell.clone());
        let mut engine = engine(&doorbell);
        let store = Store::open(&dir).unwrap();
        let writer = store.start(CheckpointPosition::default()).unwrap();
        deliver(&mut engine, 1, build_set_batch(0..80, &vec![1; 100_000]));
        let snapshot = Delivery {
            id: 2,
            index: 1,
            now_ms: 1,
            seed: 1,
            payload: Bytes::new(),
            batches: Vec::new(),
            snapshot_sink: Some(writer.sink()),
            digest: None,
            snapshot_to_install: None,
        };
        let message = Message::Deliver(Arc::new(snapshot));
        engine.outbox.mailbox.to_self.push_back(message);
        // The overwritten values exceed the snapshot's memory limit for copies of old values, so the last batch waits.
        deliver(&mut engine, 3, build_set_batch(0..80, b"new"));
        deliver(&mut engine, 4, build_set_batch(0..80, b"newer"));
        assert!(engine.shard.as_ref().unwrap().backlog() > 0);
        assert!(engine.writes.in_flight_bytes() > 0);
        while engine.shard.as_ref().unwrap().backlog() > 0 {
            engine.snapshot_step(&mut NoClients, &parker);
            run_until_idle(&mut engine);
            rt::yield_now().await;
        }
        assert_eq!(engine.writes.in_flight_bytes(), 0);
    });
}

fn dispatch(engine: &mut Engine, client: &mut Client, words: &[&str]) -> Flow {
    let words = OwnedArgs::new(words);
    let args = words.args();
    let resolved = engine.resolve(client, args);
    engine.dispatch(client, 1, &resolved, args)
}

/// Completes `count` of the internal requests with which `WATCH` reads a key's version, starting at sequence number
/// `first`.
fn complete_key_version_requests(client: &mut Client, first: u32, count: u32) {
    for number in first..first + count {
        client.complete(number, true, &mut |out| out.extend_from_slice(b":5\r\n"));
    }
}

const TOO_LARGE: &[u8] = b"-ERR the transaction is too large\r\n";

/// Watched keys count towards the transaction's size limit until the transaction ends, even while their versions are
/// still being fetched.
#[test]
fn watch_is_bounded_by_the_transaction_size_limit() {
    let mut engine = engine(&Doorbell::new().unwrap());
    let mut client = Client::default();
    let spare_bytes = 2 * WatchedKey::bytes_of(b"key");
    let ends: [&[&[&str]]; 4] = [
        &[&["unwatch"]],
        &[&["multi"], &["discard"]],
        &[&["multi"], &["exec"]],
        &[&["reset"]],
    ];
    let mut seq = 0;
    for end in ends {
        client.out.clear();
        client.session.watched_bytes = TRANSACTION_BYTES_MAX - spare_bytes;
        for key in ["one", "two"] {
            assert_eq!(
                dispatch(&mut engine, &mut client, &["watch", key]),
                Flow::Continue
            );
        }
        // The versions of the two watched keys have not arrived yet.
        dispatch(&mut engine, &mut client, &["watch", ""]);
        assert!(client.out.is_empty());
        complete_key_version_requests(&mut client, seq, 2);
        seq += 3;
        assert!(client.out.ends_with(TOO_LARGE), "{end:?}");
        assert_eq!(client.session.watched_keys.len(), 2);
        for words in end {
            dispatch(&mut engine, &mut client, words);
        }
        assert_eq!(client.session.watched_bytes, 0, "{end:?}");
        assert!(client.session.watched_keys.is_empty());
        if *end.last().unwrap() == ["exec"] {
            client.complete(seq, true, &mut |_| {});
            seq += 1;
        }
        assert!(client.is_idle());
    }
}

#[test]
fn watch_is_bounded_by_the_outstanding_reply_limit() {
    let mut engine = engine(&Doorbell::new().unwrap());
    let mut client = Client::default();
    let mut words = vec!["key"; REPLIES_OUTSTANDING_MAX + 2];
    words[0] = "watch";
    dispatch(&mut engine, &mut client, &words);
    assert_eq!(std::mem::take(&mut client.out), TOO_LARGE);
    words.pop();
    dispatch(&mut engine, &mut client, &["watch", "key"]);
    assert_eq!(dispatch(&mut engine, &mut client, &words), Flow::Retry);
    complete_key_version_requests(&mut client, 0, 1);
    assert_eq!(dispatch(&mut engine, &mut client, &words), Flow::Continue);
    assert!(client.is_full());
    complete_key_version_requests(&mut client, 1, REPLIES_OUTSTANDING_MAX as u32);
    assert_eq!(client.session.watched_keys.len(), 1);
    assert_eq!(client.session.watched_bytes, WatchedKey::bytes_of(b"key"));
    assert_eq!(client.out, b"+OK\r\n+OK\r\n");
}

/// Finished replies that are queued behind an unfinished one are limited both in number and in bytes.
#[test]
fn replies_queued_behind_an_unfinished_reply_are_limited_in_count_and_bytes() {
    let mut engine = engine(&Doorbell::new().unwrap());
    let large = "x".repeat(1 << 20);
    for (words, fit) in [
        (&["ping"][..], REPLIES_OUTSTANDING_MAX - 1),
        (&["nonsense"], REPLIES_OUTSTANDING_MAX - 1),
        (&["echo", &large], OUTPUT_PAUSE_BYTES / large.len()),
    ] {
        let mut client = Client::default();
        let oldest = client.reserve_reply_held_for_all_voters();
        for _ in 0..fit {
            assert_eq!(dispatch(&mut engine, &mut client, words), Flow::Continue);
        }
        assert_eq!(dispatch(&mut engine, &mut client, words), Flow::Retry);
        client.complete(oldest, true, &mut |out| {
            out.extend_from_slice(large.as_bytes())
        });
        assert!(client.out.is_empty());
        assert_eq!(dispatch(&mut engine, &mut client, words), Flow::Retry);
        client.release_held_reply(oldest, None);
        assert!(client.is_idle() && !client.is_full());
        assert_eq!(dispatch(&mut engine, &mut client, words), Flow::Continue);
    }
}

/// One iteration proposes the removal of a limited number of expired keys, and no more are proposed until that batch is
/// done.
#[test]
fn keys_expiring_together_are_removed_in_bounded_batches() {
    let mut engine = engine(&Doorbell::new().unwrap());
    let keys = 5 * EXPIRE_SCAN_KEYS;
    let database = engine.shard.as_mut().unwrap().keyspace_mut().db_mut(0);
    for n in 0..keys {
        let value = Value::String(Text::from_bytes_detect_int(b"x"));
        database.set(format!("key:{n}").as_bytes(), value, 1000, 1);
    }
    (engine.startup.is_serving, engine.status.raft.role) = (true, RaftRole::Standalone);
    let (mut proposed, mut iterations) = (0, 0);
    while proposed < keys {
        iterations += 1;
        assert!(iterations < 1000, "{proposed} of {keys} keys");
        engine.start_iteration();
        engine.tick();
        engine.poll_key_expiry();
        let [_, _, batch] = engine.writes.take();
        let removals = batch.as_ref().map_or(0, |batch| batch.local.callers.len());
        assert!(removals <= EXPIRE_SCAN_KEYS, "{removals} in one iteration");
        proposed += removals;
        if let Some(batch) = batch {
            assert!(!engine.poll_key_expiry(), "a batch is still in flight");
            engine.deferred.expiry.on_batch_done(batch.local.sequence);
        }
    }
}
