//! Tests the installation of another node's checkpoint on a real node that has no clients, with one shard and with
//! four. At each stage the data directory is copied as a crash would leave it, and a node is then started from each
//! copy.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use crossbeam::channel::{Receiver, Sender, unbounded};
use futures::future::LocalBoxFuture;
use futures::stream::{self, StreamExt};

use crate::base::config::{Config, Name, Startup};
use crate::base::error::Fatal;
use crate::base::layout::Layout;
use crate::base::slot::slot_of;
use crate::base::sync::block_on;
use crate::client::{Client, ClientView, Clients, INTERNAL_CLIENT, WaitHandle};
use crate::command::{by_name, mutation};
use crate::data::keyspace::{Keyspace, SnapshotProgress};
use crate::data::value::Digest;
use crate::net::resp::Protocol;
use crate::node::order::entry::RESERVED_HEADER_BYTES;
use crate::node::order::submission::Submission;
use crate::node::raft_core::RaftCore;
use crate::node::*;
use crate::raft::{Applier, CheckpointChunks, CheckpointMeta};
use crate::rt::free_port::free_port;
use crate::rt::{self, Completion, Ring};
use crate::shard::{Caller, CallerPath};
use crate::storage::checkpoint::tests::crash_copy;
use crate::storage::checkpoint::{CheckpointPosition, Store};
use crate::storage::log::Position;

/// Long enough for a slow machine that runs other tests meanwhile.
const JOB_TIMEOUT: Duration = Duration::from_secs(180);

/// A job to run on the Raft core, the thread that runs Raft.
type Job = Box<dyn FnOnce(&RaftCore) -> LocalBoxFuture<'static, ()> + Send>;

/// A client front end without clients. About ten times a second it records the digest (checksum) of its core's shard
/// and, on the Raft core, starts the next test job.
struct SamplingFrontend {
    core: usize,
    open: bool,
    closed: bool,
    jobs: Arc<Mutex<Receiver<Job>>>,
    shard_samples: Arc<Mutex<Vec<ShardSample>>>,
}

/// The latest sample of a shard.
#[derive(Debug, Clone, Copy, Default)]
struct ShardSample {
    /// The number of samples so far. One is taken only while the node is serving and the shard has nothing left to
    /// apply.
    sample_count: u64,
    digest: Digest,
}

impl Clients for SamplingFrontend {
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

impl Frontend for SamplingFrontend {
    fn open(&mut self, _ring: &Ring) {
        self.open = true;
    }

    fn complete(&mut self, _ring: &Ring, _completion: Completion, _engine: &mut Engine) {}

    fn resume(&mut self, _ring: &Ring, _engine: &mut Engine) -> bool {
        false
    }

    fn flush(&mut self, _ring: &Ring, _now_ms: u64) {}

    fn tick(&mut self, _ring: &Ring, engine: &mut Engine) {
        if !self.open {
            return;
        }
        if let Some(raft) = &engine.raft
            && let Ok(job) = self.jobs.lock().unwrap().try_recv()
        {
            rt::spawn(job(raft));
        }
        let shard = engine.shard.as_ref().unwrap();
        if shard.backlog() == 0 {
            let state = &mut self.shard_samples.lock().unwrap()[self.core];
            state.sample_count += 1;
            state.digest = shard.keyspace().digest();
        }
    }

    fn close(&mut self, _ring: &Ring, _is_graceful: bool) {
        self.closed = true;
    }

    fn abandon(&mut self) {}

    fn is_closed(&self) -> bool {
        self.closed
    }
}

/// A running node.
struct TestNode {
    node: super::Running,
    jobs: Sender<Job>,
    shard_samples: Arc<Mutex<Vec<ShardSample>>>,
}

impl TestNode {
    fn start(dir: &Path, shards: usize) -> Result<TestNode, Fatal> {
        let port = free_port().to_string();
        // These tests install checkpoints without openraft's knowledge, so it must have no entry left to apply. From
        // cluster version 4 on, a single node logs digests in the background.
        let version = ["--cluster-version-max", "3"];
        let args = [["--dir", dir.to_str().unwrap()], ["--port", &port], version];
        let args = Vec::from_iter(args.as_flattened().iter().map(|word| word.to_string()));
        let Startup::Run(config) = Config::from_args(&args).unwrap() else {
            panic!("expected a configuration to run");
        };
        let (sender, jobs) = unbounded();
        let jobs = Arc::new(Mutex::new(jobs));
        let shard_samples = Arc::new(Mutex::new(vec![ShardSample::default(); shards]));
        let shared_states = shard_samples.clone();
        let front = move |core| {
            Ok(SamplingFrontend {
                core,
                open: false,
                closed: false,
                jobs: jobs.clone(),
                shard_samples: shared_states.clone(),
            })
        };
        let node = start(
            config,
            Layout::new(shards, false),
            &[],
            Default::default(),
            front,
        )?;
        Ok(TestNode {
            node,
            jobs: sender,
            shard_samples,
        })
    }

    /// Runs a job on the Raft core and returns its result.
    fn run_on_raft_core<T: Send + 'static>(
        &self,
        job: impl FnOnce(&RaftCore) -> LocalBoxFuture<'static, T> + Send + 'static,
    ) -> T {
        let (sender, result) = unbounded();
        let job = move |raft: &RaftCore| -> LocalBoxFuture<'static, ()> {
            let work = job(raft);
            Box::pin(async move { sender.send(work.await).unwrap() })
        };
        self.jobs.send(Box::new(job)).unwrap();
        result.recv_timeout(JOB_TIMEOUT).expect("the job finishes")
    }

    /// Sets keys through the log, and waits until they are applied.
    fn write(&self, keys: std::ops::Range<usize>, value: &'static str) -> Position {
        self.run_on_raft_core(move |raft| {
            let sequencer = raft.sequencer.clone();
            let before = sequencer.position();
            let mut submission = Submission {
                commands: vec![0; RESERVED_HEADER_BYTES],
                ..Submission::default()
            };
            submission.local.sync = true;
            let set = by_name(b"set").unwrap().id;
            for n in keys {
                let key = format!("key:{n}");
                let slot = slot_of(key.as_bytes());
                let arguments = [key.as_bytes(), value.as_bytes()];
                mutation::write_slices(&mut submission.commands, set, slot, 0, &arguments);
                submission.local.callers.push(internal_test_caller());
            }
            sequencer.submit(submission);
            raft.sequencer.parker().notify();
            Box::pin(async move {
                while sequencer.position() == before {
                    rt::sleep(Duration::from_millis(1)).await;
                }
                sequencer.position()
            })
        })
    }

    /// The combined digest of all shards, once each has applied all the writes handed to it.
    fn digest(&self) -> Digest {
        let first: Vec<u64> = self
            .shard_samples
            .lock()
            .unwrap()
            .iter()
            .map(|state| state.sample_count)
            .collect();
        for _ in 0..JOB_TIMEOUT.as_millis() / 10 {
            let shard_samples = self.shard_samples.lock().unwrap().clone();
            // Only the second sample is certain to have started after this call.
            if shard_samples
                .iter()
                .zip(&first)
                .all(|(state, first)| state.sample_count > first + 1)
            {
                let mut sum = Digest::default();
                shard_samples.iter().for_each(|state| sum += state.digest);
                return sum;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        panic!("a shard never caught up");
    }

    fn stop(self) -> Result<(), Fatal> {
        // Sending fails if the node has already stopped.
        let _ = self.node.sender().send(Event::StopRequested);
        self.node.wait()
    }
}

fn internal_test_caller() -> Caller {
    Caller {
        client: INTERNAL_CLIENT,
        seq: 0,
        core: 0,
        is_read: false,
        path: CallerPath::Ordered,
        protocol: Protocol::Resp2,
    }
}

/// Builds another node's checkpoint at `position`. Returns its chunks and its digest.
fn build_remote_checkpoint(position: Position, membership: &Bytes) -> (Vec<Bytes>, Digest) {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let mut keyspace = Keyspace::new(3);
    for n in 0..20_000u64 {
        let value = format!("value {n}").repeat((n % 20) as usize);
        let db = keyspace.db_mut((n % 3) as usize);
        db.set_string(format!("key:{n}").as_bytes(), value.as_bytes(), n);
    }
    let writer = store
        .start(CheckpointPosition {
            term: position.term,
            leader: position.leader,
            index: position.index,
            membership: membership.to_vec(),
            seed: 3,
        })
        .unwrap();
    keyspace.start_snapshot(None, 1 << 40);
    let sink = writer.sink();
    loop {
        let mut chunk = Vec::new();
        let slice = keyspace.next_snapshot_chunk(64 * 1024, &mut chunk);
        block_on(sink.put(chunk)).unwrap();
        if slice == SnapshotProgress::Done {
            break;
        }
    }
    block_on(writer.finish()).unwrap();
    let (_, export) = store.export().unwrap();
    let chunks = export.map(|chunk| chunk.unwrap()).collect::<Vec<Bytes>>();
    (block_on(chunks), keyspace.digest())
}

fn chunk_stream(chunks: &[Bytes]) -> CheckpointChunks {
    let chunks = chunks.to_vec();
    stream::iter(chunks.into_iter().map(Ok)).boxed_local()
}

/// Copies the node's directory as a crash would leave it.
fn crash_copy_with_retry(dir: &Path, to: PathBuf) -> PathBuf {
    loop {
        if let Some(copy) = crash_copy(dir, &to) {
            return copy;
        }
    }
}

/// A position far ahead of the node's log.
fn position_far_ahead_of(position: Position) -> Position {
    Position {
        index: position.index + 1000,
        ..position
    }
}

fn check_install_with_crash_at_each_stage(shards: usize) {
    let (dir, copies) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let crash = |name: &str| crash_copy_with_retry(dir.path(), copies.path().join(name));
    let running = TestNode::start(dir.path(), shards).unwrap();
    let position = position_far_ahead_of(running.write(0..3000, "old"));
    let old = running.digest();
    let membership = running.run_on_raft_core(|raft| {
        let membership = raft.state_machine.membership.borrow().clone();
        Box::pin(async move { membership })
    });
    let (chunks, new) = build_remote_checkpoint(position, &membership);
    let meta = CheckpointMeta {
        position,
        membership,
    };

    let mut crashes = vec![(crash("before"), old)];
    // An incomplete transfer changes nothing.
    let half = (meta.clone(), chunks[..chunks.len() / 2].to_vec());
    running.run_on_raft_core(move |raft| {
        let state_machine = raft.state_machine.clone();
        Box::pin(async move {
            let (meta, chunks) = half;
            assert!(
                state_machine
                    .receive(meta, chunk_stream(&chunks))
                    .await
                    .is_err()
            );
        })
    });
    crashes.push((crash("half"), old));
    assert_eq!(running.digest(), old);

    let complete = (meta.clone(), chunks.clone());
    let (proceed, may_proceed) = unbounded::<()>();
    let (received, is_received) = unbounded::<()>();
    let job = move |raft: &RaftCore| -> LocalBoxFuture<'static, ()> {
        let state_machine = raft.state_machine.clone();
        Box::pin(async move {
            let token = state_machine
                .receive(complete.0.clone(), chunk_stream(&complete.1))
                .await
                .unwrap();
            received.send(()).unwrap();
            while may_proceed.try_recv().is_err() {
                rt::sleep(Duration::from_millis(5)).await;
            }
            state_machine.install(complete.0, token).await.unwrap();
            assert_eq!(
                state_machine.checkpoint().unwrap().position.index,
                position.index
            );
            received.send(()).unwrap();
        })
    };
    running.jobs.send(Box::new(job)).unwrap();
    is_received.recv().unwrap();
    crashes.push((crash("received"), old));
    assert_eq!(running.digest(), old);
    proceed.send(()).unwrap();
    is_received.recv_timeout(JOB_TIMEOUT).expect("installed");
    assert_eq!(running.digest(), new);
    // The log is not purged yet, and ends before the checkpoint.
    crashes.push((crash("installed"), new));
    running.run_on_raft_core(move |raft| {
        let log = raft.log.clone();
        Box::pin(async move { log.purge(position).await.unwrap() })
    });
    crashes.push((crash("purged"), new));
    running.stop().unwrap();

    for (dir, digest) in crashes {
        let name = dir.file_name().unwrap().to_owned();
        let running = TestNode::start(&dir, shards).unwrap();
        assert_eq!(running.digest(), digest, "{name:?}");
        let written = running.write(0..1, "later");
        assert_eq!(written.index > position.index, digest == new, "{name:?}");
        running.stop().unwrap();
    }
}

#[test]
fn checkpoint_install_on_one_shard_survives_a_crash_at_each_stage() {
    check_install_with_crash_at_each_stage(1);
}

#[test]
fn checkpoint_install_on_four_shards_survives_a_crash_at_each_stage() {
    check_install_with_crash_at_each_stage(4);
}

/// After the received checkpoint is installed, the next local checkpoint contains the installed state.
#[test]
fn receiving_a_checkpoint_aborts_the_local_checkpoint_in_progress() {
    let dir = tempfile::tempdir().unwrap();
    let running = TestNode::start(dir.path(), 2).unwrap();
    let position = position_far_ahead_of(running.write(0..20_000, "old"));
    let membership = running.run_on_raft_core(|raft| {
        let membership = raft.state_machine.membership.borrow().clone();
        Box::pin(async move { membership })
    });
    let (chunks, digest) = build_remote_checkpoint(position, &membership);
    let meta = CheckpointMeta {
        position,
        membership,
    };
    let (local, next) = running.run_on_raft_core(move |raft| {
        let (state_machine, group) = (raft.state_machine.clone(), raft.group.clone());
        let log = raft.log.clone();
        Box::pin(async move {
            let receive = state_machine.receive(meta.clone(), chunk_stream(&chunks));
            let (local, token) = futures::join!(group.checkpoint(), receive);
            let token = token.unwrap();
            // No local checkpoint starts until the received one is installed.
            let early = state_machine.build_checkpoint(position).await;
            assert_eq!(early.unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
            assert!(
                state_machine
                    .receive(meta.clone(), chunk_stream(&chunks))
                    .await
                    .is_err()
            );
            state_machine.install(meta.clone(), token).await.unwrap();
            // A checkpoint must not get ahead of the log, which openraft purges after an install.
            let ahead = state_machine.build_checkpoint(position).await.unwrap_err();
            assert!(ahead.to_string().contains("not durable"), "{ahead}");
            log.purge(position).await.unwrap();
            let next = state_machine.build_checkpoint(position).await.unwrap();
            // Dropping a received checkpoint without installing it allows local ones again.
            drop(
                state_machine
                    .receive(meta.clone(), chunk_stream(&chunks))
                    .await
                    .unwrap(),
            );
            state_machine.build_checkpoint(position).await.unwrap();
            // An incomplete transfer also allows local checkpoints again.
            assert!(
                state_machine
                    .receive(meta, chunk_stream(&chunks[..3]))
                    .await
                    .is_err()
            );
            state_machine.build_checkpoint(position).await.unwrap();
            (local.map(drop).map_err(|error| error.to_string()), next)
        })
    });
    assert!(local.unwrap_err().contains("aborted"));
    assert_eq!(next.position, position);
    assert_eq!(running.digest(), digest);
    running.stop().unwrap();
}
