//! The cluster pub/sub relay: messages to and from the other nodes, on the Raft core.
//!
//! | first byte of a call | then | answer |
//! |---|---|---|
//! | 10 published | `PUBLISH` and `SPUBLISH` commands, as `command::mutation` lays them out | 0, how many hear each: u32 |
//! | 11 audience | a question, see `audience.rs` | 0, its answer |
//! | 14 gap | what was dropped for this node, see `gap.rs` | 0 |
//! | 15 after script | a log index: u64 | 0, once this node has delivered what scripts published up to there |
//!
//! To each node there is one call at a time; what is published meanwhile goes with the next. When publishers
//! wait, and when messages are dropped: `peer_queue.rs`.
//!
//! Invariants
//! - Each node gets the messages in order, or learns of a gap. None is repeated.
//! - A message does not overtake what a script has published on this node before, unless the other node's log
//!   lags by [`PUBLISH_ORDER_MS`].

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use futures::channel::oneshot;
use futures::future::LocalBoxFuture;

use crate::address::NodeAddress;
use crate::command::census::Tally;
use crate::limits::{CENSUS_TIMEOUT_MS, PUBLISH_ORDER_MS, PUBLISH_PATIENCE_MS};
use crate::raft::answer::{done, ok, text};
use crate::raft::{CallError, Group, Transport};
use crate::rt::{self, Parker, net};

use super::audience::{Audience, Query, Which};
use super::gap::Gap;
use super::peer_queue::{Batch, Ended, MessageQueue, Outcomes};
use super::progress::Progress;
use super::published::Published;
use super::subscriber_filter::SubscriberFilter;

pub const PUBLISHED: u8 = 10;
pub const AUDIENCE: u8 = 11;
pub const GAP: u8 = 14;
pub const AFTER_SCRIPT: u8 = 15;

/// The node's part in pub/sub between nodes; on the Raft core.
pub struct Relay {
    group: Group,
    transport: Transport,
    address: NodeAddress,
    parker: Parker,
    /// What this node's cores share.
    cores: OnceCell<(SubscriberFilter, Progress)>,
    /// By node id.
    peers: RefCell<BTreeMap<u64, Rc<Peer>>>,
    /// The membership that these are of.
    membership: Cell<Option<u64>>,
    /// In a partitioned cluster: the group, id and address of every node.
    groups: RefCell<Vec<(u16, u64, NodeAddress)>>,
    inbox: RefCell<Inbox>,
}

/// What the core's main task is to take.
#[derive(Default)]
pub struct Inbox {
    /// What became of the messages of this node's cores.
    pub outcomes: Outcomes,
    /// What other nodes have dropped for this one. It precedes `published`.
    pub gaps: Vec<Gap>,
    /// Commands that another node published, and where its answer goes.
    pub published: Vec<(Bytes, oneshot::Sender<Bytes>)>,
    /// What another node asks.
    pub asked: Vec<(Query, PeerAnswer)>,
}

/// Takes the answer to a question of another node.
#[derive(Debug, Clone)]
pub struct PeerAnswer(Rc<RefCell<Option<oneshot::Sender<Bytes>>>>);

/// Another member.
struct Peer {
    address: NodeAddress,
    queue: RefCell<MessageQueue>,
}

impl Relay {
    pub fn new(group: Group, transport: Transport, address: NodeAddress, parker: Parker) -> Relay {
        Relay {
            group,
            transport,
            address,
            parker,
            cores: OnceCell::new(),
            peers: RefCell::default(),
            membership: Cell::new(None),
            groups: RefCell::default(),
            inbox: RefCell::default(),
        }
    }

    /// Takes what this node's cores share. Once, before they serve.
    pub(super) fn attach(&self, filter: SubscriberFilter, progress: Progress) {
        self.cores.get_or_init(|| (filter, progress));
    }

    /// Takes what there is for the main task, which was woken.
    pub fn take_inbox(&self) -> Inbox {
        self.inbox.take()
    }

    pub fn has_mail(&self) -> bool {
        let inbox = self.inbox.borrow();
        let has_outcomes = !inbox.outcomes.heard.is_empty() || inbox.outcomes.dropped > 0;
        let has_messages = !inbox.published.is_empty() || !inbox.gaps.is_empty();
        has_outcomes || has_messages || !inbox.asked.is_empty()
    }

    /// Has messages reach these nodes too, each given with its group and its id.
    pub fn set_groups(&self, nodes: Vec<(u16, u64, NodeAddress)>) {
        self.groups.replace(nodes);
        self.membership.set(None);
    }

    /// The other nodes by their ids: the address of each, and whether it lacks this node's log.
    ///
    /// Each address stands once, and this node's not at all. An outdated map or membership has a wiped node under its old
    /// id, and it would get each message twice.
    fn others(&self) -> BTreeMap<u64, (NodeAddress, bool)> {
        let (state, own) = (self.group.state(), self.group.id());
        let groups = self.groups.borrow();
        let foreign = groups.iter().filter(|(group, ..)| *group != own);
        let mut others = BTreeMap::new();
        let mut add = |id: u64, address: NodeAddress, lacks_log: bool| {
            others.retain(|_, (known, _)| *known != address);
            others.insert(id, (address, lacks_log));
        };
        foreign
            .clone()
            .for_each(|(_, id, address)| add(*id, address.clone(), true));
        for one in &state.members {
            let has_left =
                one.leaves_for.is_some() && foreign.clone().any(|(_, id, _)| *id == one.member.id);
            if let (false, Ok(address)) = (has_left, one.member.address.parse()) {
                add(one.member.id, address, one.member.is_witness);
            }
        }
        others.retain(|id, (address, _)| *id != state.node_id && *address != self.address);
        others
    }

    /// Follows the membership, where it has changed.
    fn follow_members(&self) {
        let membership = self.group.membership_index();
        if self.membership.replace(membership) == membership {
            return;
        }
        let (others, own) = (self.others(), self.group.id());
        // Just after a fork, the old group is neither in the membership nor among the groups.
        let is_forking = own != 0 && self.groups.borrow().iter().all(|(group, ..)| *group != own);
        let mut peers = self.peers.borrow_mut();
        peers.retain(|id, peer| {
            let is_replaced = || others.values().any(|(address, _)| *address == peer.address);
            let stays = match others.get(id) {
                Some((address, _)) => *address == peer.address,
                None => is_forking && !is_replaced(),
            };
            if !stays {
                self.with_queue(peer, MessageQueue::close);
            }
            stays
        });
        for (id, (address, lacks_log)) in others {
            let queue = MessageQueue::new(lacks_log).into();
            let peer = peers.entry(id).or_insert(Peer { address, queue }.into());
            peer.queue.borrow_mut().set_lacks_log(lacks_log);
        }
    }

    fn peers(&self) -> Vec<Rc<Peer>> {
        self.follow_members();
        self.peers.borrow().values().cloned().collect()
    }

    /// Changes a node's queue, and wakes the main task for what comes of it.
    fn with_queue(&self, peer: &Peer, change: impl FnOnce(&mut MessageQueue, &mut Outcomes)) {
        change(
            &mut peer.queue.borrow_mut(),
            &mut self.inbox.borrow_mut().outcomes,
        );
        if self.has_mail() {
            self.parker.notify();
        }
    }

    /// Sends what `core` published to all other nodes.
    pub fn publish(self: &Rc<Self>, core: usize, published: Published) {
        let progress = self.cores.get().map(|(_, progress)| progress);
        let batch = Batch::new(
            core,
            published,
            progress.map_or(0, Progress::published_index),
        );
        let peers = self.peers();
        for peer in &peers {
            self.with_queue(peer, |queue, outcomes| queue.push(&batch, outcomes));
        }
        batch.release(&mut self.inbox.borrow_mut().outcomes);
        for peer in peers {
            if !peer.queue.borrow().is_failing() {
                self.call(peer);
            }
        }
    }

    /// Makes the calls to one node, as long as there is something for it and it answers.
    fn call(self: &Rc<Self>, peer: Rc<Peer>) {
        let mut next = peer.queue.borrow_mut().begin_call();
        if next.is_none() {
            return;
        }
        let relay = self.clone();
        rt::spawn(async move {
            while let Some(request) = next {
                let answer = relay.transport.call(&peer.address, request).await;
                let ended = match &answer {
                    Ok(answer) => Ended::Answered(done(answer)),
                    Err(CallError::NotSent(_)) => Ended::NotSent,
                    Err(_) => Ended::Unanswered,
                };
                relay.with_queue(&peer, |queue, outcomes| queue.end_call(ended, outcomes));
                if let Err(error) = answer {
                    return tracing::debug!("messages for {}: {error}", peer.address);
                }
                next = peer.queue.borrow_mut().begin_call();
            }
        });
    }

    /// Stops waiting for nodes that are silent, and retries those that have failed. About ten times a second.
    pub fn tick(self: &Rc<Self>) {
        for peer in self.peers() {
            self.with_queue(&peer, MessageQueue::tick);
            self.call(peer);
        }
    }

    /// Takes the word of another node that it has dropped messages for this one.
    pub fn take_gap(&self, gap: &[u8]) -> Option<Bytes> {
        self.inbox.borrow_mut().gaps.push(Gap::read(gap)?);
        self.parker.notify();
        Some(ok())
    }

    /// Answers once the messages of scripts up to a log index are delivered here, or nobody listens.
    pub fn after_script(&self, index: &[u8]) -> Option<LocalBoxFuture<'static, Bytes>> {
        let index = u64::from_le_bytes(index.try_into().ok()?);
        let (filter, progress) = self.cores.get()?.clone();
        let deadline = Instant::now() + Duration::from_millis(PUBLISH_ORDER_MS);
        Some(Box::pin(async move {
            while progress.delivered_index() < index
                && filter.subscribed_cores().next().is_some()
                && Instant::now() < deadline
            {
                rt::sleep(Duration::from_micros(250)).await;
            }
            ok()
        }))
    }

    /// Takes what another node published. It is answered once it was counted.
    pub fn take_published(&self, commands: Bytes) -> LocalBoxFuture<'static, Bytes> {
        let (answer, counted) = oneshot::channel();
        self.inbox.borrow_mut().published.push((commands, answer));
        self.parker.notify();
        answered(counted)
    }

    /// Takes a question of another node.
    pub fn take_question(&self, question: &[u8]) -> Option<LocalBoxFuture<'static, Bytes>> {
        let query = Query::read(question)?;
        let (answer, found) = oneshot::channel();
        let answer = PeerAnswer(Rc::new(RefCell::new(Some(answer))));
        self.inbox.borrow_mut().asked.push((query, answer));
        self.parker.notify();
        Some(answered(found))
    }

    /// Asks the other nodes who is listened to, those that answer in time. A census counts the others as
    /// unreachable, and does not wait for one that is known to be silent.
    pub async fn audience(&self, query: Query) -> Audience {
        let mut request = vec![AUDIENCE];
        query.write(&mut request);
        let request = Bytes::from(request);
        let is_census = matches!(query.which, Which::Census(_));
        let timeout = Duration::from_millis(match is_census {
            true => CENSUS_TIMEOUT_MS,
            false => PUBLISH_PATIENCE_MS,
        });
        let ask = async |peer: Rc<Peer>| -> Option<Audience> {
            if is_census && !peer.queue.borrow().answers() {
                return None;
            }
            let call = self.transport.call(&peer.address, request.clone());
            let answer = net::within(timeout, call).await;
            if is_census && answer.is_none() {
                self.with_queue(&peer, MessageQueue::suspect);
            }
            Audience::read(done(&answer?.ok()?)?)
        };
        let mut all = Audience::default();
        for told in futures::future::join_all(self.peers().into_iter().map(ask)).await {
            match told {
                Some(told) => all.merge(&told),
                None if is_census => all.add(&Tally::Unreachable.key(b""), 1),
                None => {}
            }
        }
        all
    }
}

/// What the main task says, behind "done".
fn answered(told: oneshot::Receiver<Bytes>) -> LocalBoxFuture<'static, Bytes> {
    Box::pin(async move {
        match told.await {
            Ok(told) => {
                let mut answer = BytesMut::from(&ok()[..]);
                answer.put_slice(&told);
                answer.freeze()
            }
            Err(_) => text("this node is stopping"),
        }
    })
}

impl PeerAnswer {
    pub fn give(&self, audience: &Audience) {
        if let Some(answer) = self.0.take() {
            let mut bytes = Vec::new();
            audience.write(&mut bytes);
            // Who asked may have given up.
            let _ = answer.send(bytes.into());
        }
    }
}
