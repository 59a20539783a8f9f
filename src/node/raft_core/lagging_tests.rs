//! Tests a follower that restarts after the leader has purged the log entries that it needs. Three nodes run on one
//! executor, each with a Raft group, a sequencer (which passes committed entries to the shards), checkpoints and two
//! shards.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::base::metrics::Timing;
use crate::base::slot::slot_of;
use crate::command::{Listener, Spec, by_name, mutation};
use crate::data::keyspace::ScanOrderRange;
use crate::data::value::Digest;
use crate::net::resp::{Args, Reply};
use crate::node::Sequencer;
use crate::node::order::entry::RESERVED_HEADER_BYTES;
use crate::node::order::sequencer::Outgoing;
use crate::node::order::submission::{Submission, internal_caller};
use crate::raft::tests::{Lan, MemoryLog, MemoryVotes, start_on_lan};
use crate::raft::{Applier, Group, GroupOptions, Member};
use crate::rt::{self, Doorbell, Parker};
use crate::shard::{Caller, Host, Shard, ShardMessage, SnapshotStep, WaiterId};
use crate::storage::checkpoint::Store;
use crate::storage::checkpoint::tests::crash_copy;

use super::state_machine::StateMachine;

const SHARDS: usize = 2;
const SEED: u64 = 5;

/// A shard [`Host`] that discards replies. These tests send no multi-shard commands.
struct NullHost;

impl Listener for NullHost {}

impl Host for NullHost {
    fn reply(&mut self, _origin: usize, _item: &Caller, _write: &mut dyn FnMut(&mut Vec<u8>)) {}

    fn send(&mut self, _shard: usize, _message: ShardMessage) {
        panic!("unexpected multi-shard command");
    }

    fn report_digest(&mut self, _index: u64, _slice: ScanOrderRange, _digest: Digest, _us: u64) {}

    fn should_yield(&self) -> bool {
        false
    }

    fn start_timing(&mut self, _spec: &Spec, _args: Args<'_>) -> Timing {
        Timing::start(true, &mut 0)
    }

    fn record_command(
        &mut self,
        _: &Spec,
        _: Args<'_>,
        _: Option<&Caller>,
        _: Timing,
        _: &Reply<'_>,
    ) {
    }

    fn on_blocked(&mut self, _: usize, _: &Caller, _: WaiterId, _: bool) -> bool {
        false
    }

    fn on_waiter_served(&mut self, _origin: usize, _caller: &Caller, _index: u64) {}

    fn on_unblock_result(&mut self, _request: (usize, u64), _was_blocked: bool) {}
}

/// The state that survives a node's restarts.
struct NodeDisk {
    id: u64,
    dir: RefCell<tempfile::TempDir>,
    log: Rc<MemoryLog>,
    votes: Rc<MemoryVotes>,
}

struct TestNode {
    group: Group,
    sequencer: Rc<Sequencer>,
    state_machine: Rc<StateMachine>,
    store: Arc<Store>,
    shards: Rc<RefCell<Vec<Shard>>>,
    stopped: Rc<Cell<bool>>,
}

impl TestNode {
    async fn start(lan: &Rc<Lan>, disk: &NodeDisk) -> TestNode {
        let parker = Parker::new(Doorbell::new().unwrap());
        let sequencer = Rc::new(Sequencer::new(disk.id, parker));
        // Start from a copy, as after a crash: the stopped instance of this node still has its files open.
        let left = tempfile::tempdir().unwrap();
        while crash_copy(disk.dir.borrow().path(), left.path()).is_none() {}
        let store = Arc::new(Store::open(left.path()).unwrap());
        *disk.dir.borrow_mut() = left;
        let shards = load_shards(&store);
        let state_machine = Rc::new(StateMachine::new(
            sequencer.clone(),
            store.clone(),
            SHARDS,
            SEED,
            Rc::default(),
        ));
        let members = (1..=3).map(|id| Member::new(id, format!("node-{id}")));
        let options = GroupOptions::member(disk.id, members.collect());
        let (log, votes) = (disk.log.clone(), disk.votes.clone());
        let group = start_on_lan(lan, options, log, votes, state_machine.clone()).await;
        let running = TestNode {
            group,
            sequencer,
            state_machine,
            store,
            shards: Rc::new(RefCell::new(shards)),
            stopped: Rc::default(),
        };
        running.spawn_event_loop();
        running
    }

    /// Stands in for the cores' event loops.
    fn spawn_event_loop(&self) {
        let (group, sequencer) = (self.group.clone(), self.sequencer.clone());
        let (state_machine, shards) = (self.state_machine.clone(), self.shards.clone());
        let stopped = self.stopped.clone();
        rt::spawn(async move {
            while !stopped.get() {
                sequencer.propose(&group, crate::base::clock::monotonic_ms());
                let mut outgoing = Vec::new();
                while let Some(next) = sequencer.next_outgoing() {
                    outgoing.push(next);
                }
                for shard in shards.borrow_mut().iter_mut() {
                    for next in &outgoing {
                        if let Outgoing::Deliver(delivery) = next {
                            shard.deliver(delivery.clone());
                        }
                    }
                    shard.run(&mut NullHost);
                    shard.install_snapshot_step(0, &mut NullHost);
                    if let SnapshotStep::Finished(result) = shard.snapshot_step(16 * 1024) {
                        state_machine.on_shard_snapshot_done(result);
                    }
                }
                rt::sleep(Duration::from_millis(1)).await;
            }
        });
    }

    /// Runs one command for each of `keys`, and waits until they are applied here.
    async fn write_keys(&self, name: &str, keys: std::ops::Range<usize>, value: &[&[u8]]) {
        let before = self.sequencer.position().index;
        let mut submission = Submission {
            commands: vec![0; RESERVED_HEADER_BYTES],
            ..Submission::default()
        };
        submission.local.sync = true;
        let id = by_name(name.as_bytes()).unwrap().id;
        for n in keys {
            let key = format!("key:{n}");
            let arguments = [&[key.as_bytes()], value].concat();
            let slot = slot_of(key.as_bytes());
            mutation::write_slices(&mut submission.commands, id, slot, 0, &arguments);
            submission.local.callers.push(internal_caller(0));
        }
        self.sequencer.submit(submission);
        wait_until("the write to be applied", || {
            self.sequencer.position().index > before
        })
        .await;
    }

    /// The combined checksum of all shards' data; `None` while a shard has entries left to apply.
    fn digest(&self) -> Option<Digest> {
        let mut sum = Digest::default();
        for shard in self.shards.borrow().iter() {
            if shard.backlog() > 0 {
                return None;
            }
            sum += shard.keyspace().digest();
        }
        Some(sum)
    }

    async fn stop(self) {
        self.group.stop().await;
        self.stopped.set(true);
    }
}

/// Loads the shards from the checkpoint, as at startup.
fn load_shards(store: &Store) -> Vec<Shard> {
    let shards: Vec<_> = (0..SHARDS)
        .map(|id| std::sync::Mutex::new(Shard::new(id, SHARDS, SEED)))
        .collect();
    let sink = |shard: usize| {
        let shard = &shards[shard];
        move |chunk: Vec<u8>| {
            let mut shard = shard.lock().unwrap();
            shard.install_chunk(&chunk).unwrap();
            Ok(())
        }
    };
    store.load(SHARDS, sink, |_, _| {}).unwrap();
    let shards = shards.into_iter();
    shards.map(|shard| shard.into_inner().unwrap()).collect()
}

async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(
            started.elapsed() < Duration::from_secs(120),
            "timed out waiting for {what}"
        );
        rt::sleep(Duration::from_millis(2)).await;
    }
}

async fn wait_for_equal_digests(nodes: &[&TestNode]) {
    let equal = || {
        let digests: Vec<_> = nodes.iter().map(|node| node.digest()).collect();
        digests[0].is_some() && digests.iter().all(|other| *other == digests[0])
    };
    wait_until("equal digests", equal).await;
}

fn run(test: impl Future<Output = ()>) {
    rt::file::run_test(test);
}

#[test]
fn follower_lagging_past_the_purged_log_installs_the_checkpoint() {
    run(async {
        let lan = Lan::new();
        let disk: Vec<NodeDisk> = (1..=3)
            .map(|id| NodeDisk {
                id,
                dir: RefCell::new(tempfile::tempdir().unwrap()),
                log: MemoryLog::new(),
                votes: MemoryVotes::new(),
            })
            .collect();
        let mut nodes = Vec::new();
        for disk in &disk {
            nodes.push(TestNode::start(&lan, disk).await);
        }
        wait_until("a leader", || {
            nodes.iter().any(|other| other.group.is_leader())
        })
        .await;
        let leader_index = nodes
            .iter()
            .position(|other| other.group.is_leader())
            .unwrap();
        nodes[leader_index]
            .write_keys("set", 0..500, &[b"first"])
            .await;
        wait_for_equal_digests(&nodes.iter().collect::<Vec<_>>()).await;

        // One node is down while keys are written and deleted, and those entries are purged.
        let lagging = (leader_index + 1) % 3;
        lan.isolate(disk[lagging].id);
        let stopped = nodes.remove(lagging);
        let old = stopped.digest();
        stopped.stop().await;
        let leader_index = nodes
            .iter()
            .position(|other| other.group.is_leader())
            .unwrap();
        let leader = &nodes[leader_index];
        leader.write_keys("set", 300..4000, &[&[7; 200]]).await;
        leader.write_keys("del", 0..100, &[]).await;
        leader.write_keys("expire", 100..200, &[b"1000000"]).await;
        // Both purge: on a slow machine the follower may be elected, and would then replicate from its log.
        wait_for_equal_digests(&[&nodes[0], &nodes[1]]).await;
        let mut checkpoints = Vec::new();
        for node in &nodes {
            let meta = node.group.checkpoint().await.unwrap();
            let purged = || node.group.state().purged_index == Some(meta.position.index);
            wait_until("the log to be purged", purged).await;
            checkpoints.push(meta);
        }
        leader
            .write_keys("set", 4000..4100, &[b"behind the checkpoint"])
            .await;

        let returned = TestNode::start(&lan, &disk[lagging]).await;
        lan.heal(disk[lagging].id);
        wait_for_equal_digests(&[leader, &returned]).await;
        assert_ne!(returned.digest(), old);
        let newest = returned.store.newest().unwrap();
        assert!(newest.is_ahead_of_log);
        let mut sent = checkpoints.into_iter();
        let meta = sent.find(|meta| meta.position.index == newest.origin.index);
        assert!(meta.is_some(), "it installed a checkpoint of a peer");
        leader.write_keys("set", 0..50, &[b"later"]).await;
        wait_for_equal_digests(&[&nodes[0], &nodes[1], &returned]).await;

        // The node restarts from the installed checkpoint.
        returned.stop().await;
        let restarted = TestNode::start(&lan, &disk[lagging]).await;
        assert_eq!(restarted.state_machine.checkpoint(), meta);
        wait_for_equal_digests(&[leader, &restarted]).await;
        for node in nodes.into_iter().chain([restarted]) {
            node.stop().await;
        }
    });
}
