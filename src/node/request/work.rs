//! Questions to the Raft core whose answers take a while: a task works for each.

use std::sync::Arc;
use std::time::Duration;

use crate::node::core::engine::Engine;
use crate::node::core::scatter_gather::{Answer, Question};
use crate::node::raft_core::Raft;
use crate::psync::{Asked, Destination, Pipe, PipeWriter, Replica, Snapshot, check_complete};
use crate::pubsub::Audience;
use crate::rdb::Receiver;
use crate::resp::Error;
use crate::rt;

/// How often a newline is sent while a snapshot is prepared.
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(1);

/// Sends a newline now and then, from now until the snapshot begins.
fn keep_alive(feeder: &Arc<PipeWriter>) {
    feeder.keep_alive();
    let feeder = Arc::downgrade(feeder);
    rt::spawn(async move {
        loop {
            rt::sleep(KEEP_ALIVE_EVERY).await;
            if !feeder.upgrade().is_some_and(|feeder| feeder.keep_alive()) {
                return;
            }
        }
    });
}

impl Engine {
    /// Raft core: writes a checkpoint, and gives it as an RDB file for a scheduled backup.
    pub fn back_up(&self, give: impl FnOnce(Result<Pipe, String>) + 'static) {
        let raft = match self.snapshot_source() {
            Ok(raft) => raft,
            Err(why) => return give(Err(why)),
        };
        let snapshot = self.snapshot_for(Destination::Backup, Receiver::Lossless);
        let store = raft.state_machine.store.clone();
        raft.save_shared(move |saved| {
            let (feed, feeder) = Pipe::new();
            let begun = saved.and_then(|()| snapshot.spawn(&store, feeder.into()));
            give(begun.map(|()| feed));
        });
    }

    /// The Raft core's state, if a snapshot of this node would hold all data.
    fn snapshot_source(&self) -> Result<&Raft, String> {
        let raft = self.raft.as_ref().ok_or("another core has the log")?;
        if raft.group.is_witness() {
            return Err("a witness has no data: ask another node".into());
        }
        check_complete(&self.catalog).map(|()| raft)
    }

    fn snapshot_for(&self, destination: Destination, receiver: Receiver) -> Snapshot {
        Snapshot {
            destination,
            receiver,
            has_functions: self.catalog.libraries().next().is_some(),
        }
    }

    /// Raft core: writes a checkpoint and sends it to a connection. A failure before the file begins is an error reply
    /// with `code`.
    fn send_snapshot(&self, raft: &Raft, snapshot: Snapshot, code: &'static str) -> Pipe {
        let (feed, feeder) = Pipe::new();
        let (feeder, store) = (Arc::new(feeder), raft.state_machine.store.clone());
        keep_alive(&feeder);
        raft.save_shared(move |saved| {
            if let Err(why) = saved.and_then(|()| snapshot.spawn(&store, feeder.clone())) {
                feeder.put(format!("-{code} {why}\r\n").into_bytes());
            }
        });
        feed
    }

    /// Raft core: lets a replica of Redis follow. Where it cannot go on where it was, what is there comes first, as an
    /// RDB file with `mark` behind it.
    fn let_follow(&self, raft: &Raft, asked: Asked, mark: Vec<u8>) -> (Replica, Option<Pipe>) {
        let (knows_offsets, receiver) = (asked.knows_offsets, asked.receiver);
        let (replica, goes_on) = raft.state_machine.replicas.attach(asked, self.now_ms);
        // From here on every shard writes down what it changes, and the checkpoint begins later.
        self.out.followed.set(true);
        if goes_on {
            return (replica, None);
        }
        let destination = Destination::Replica {
            replica: replica.clone(),
            mark,
            knows_offsets,
        };
        // On `LOADING` it tries again later.
        let feed = self.send_snapshot(raft, self.snapshot_for(destination, receiver), "LOADING");
        (replica, Some(feed))
    }

    /// Works for a question of core `from`; the answer goes the way of
    /// [`Worked`](crate::node::core::scatter_gather::Worked).
    pub(super) fn work_for(&self, from: usize, number: u64, question: Question) {
        let Some(raft) = &self.raft else {
            return;
        };
        let (worked, parker) = (self.gathers.worked.clone(), raft.sequencer.parker.clone());
        let answer = move |answer| {
            worked.push(from, number, answer);
            parker.notify();
        };
        match question {
            Question::Copies(awaited, round_ms) => {
                let copies = raft.copies.clone();
                let patience = Duration::from_millis(round_ms);
                rt::spawn(async move {
                    answer(match copies.awaited(awaited, patience).await {
                        Ok(others) => Answer::Copies(others),
                        Err(error) => Answer::Done(Err(error.to_string())),
                    });
                });
            }
            Question::Members => {
                let mut view = Box::new(raft.cluster_view());
                let cluster = raft.cluster.clone();
                rt::spawn(async move {
                    if let Some(cluster) = cluster {
                        cluster.rpc.complete(&mut view).await;
                    }
                    answer(Answer::Cluster(view));
                });
            }
            Question::Change(asked) => {
                let cluster = raft.cluster.clone();
                rt::spawn(async move {
                    let made = match cluster {
                        Some(cluster) => cluster.change(&asked.to_string()).await,
                        None => Err(Error::fixed(
                            "ERR this node has no port for peers: give a peer-port",
                        )),
                    };
                    answer(match made {
                        Ok(()) => Answer::Done(Ok(())),
                        Err(error) => Answer::Refused(error),
                    });
                });
            }
            Question::PeersAudience(query) => {
                let relay = raft.relay().cloned();
                rt::spawn(async move {
                    answer(Answer::Audience(match relay {
                        Some(relay) => relay.audience(query).await,
                        None => Audience::default(),
                    }));
                });
            }
            Question::PourOut(mark, receiver) => answer(match self.snapshot_source() {
                Ok(raft) => {
                    let snapshot = self.snapshot_for(Destination::Client { mark }, receiver);
                    Answer::Pipe(self.send_snapshot(raft, snapshot, "ERR"))
                }
                Err(why) => Answer::Done(Err(why)),
            }),
            Question::Follow(..) if raft.group.is_witness() => {
                answer(Answer::Refused(Error::fixed(
                    "ERR a witness has no data: follow another node",
                )));
            }
            Question::Follow(asked, mark) => {
                let (replica, feed) = self.let_follow(raft, asked, mark);
                answer(Answer::Follows(replica, feed));
            }
            Question::Checkpoint(asked) => raft.save(asked, move |said| {
                answer(match said {
                    Ok(None) => Answer::Done(Ok(())),
                    Ok(Some(status)) => Answer::Status(status),
                    Err(why) => Answer::Done(Err(why)),
                });
            }),
            _ => {}
        }
    }
}
