//! The receiving end of event streams. A task follows each pair of a kind and a group.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::{Either, LocalBoxFuture, select};

use crate::base::address::NodeAddress;
use crate::base::clock;
use crate::base::config::KeyspaceEvents;
use crate::base::limits::{
    EVENT_SOURCE_TIMEOUT_MS, EVENT_STREAM_IDLE_MS, EVENT_STREAM_START_MS, FORWARD_BACKOFF_MS_MAX,
    GROUP_DOWN_AFTER_MS, TRACKING_LEADERLESS_FLUSH_MS,
};
use crate::base::payload::Payload;
use crate::node::cluster::rpc;
use crate::node::groups::GroupOutput;
use crate::node::groups::gossip::Gossip;
use crate::node::groups::local_node::LocalNode;
use crate::raft::{CallError, PeerCall};
use crate::rt::{self, net};

use super::wait_queues::WaitQueues;
use super::{EventFilter, EventKind, Output, Poll};

#[derive(Default)]
struct Listener {
    demands: BTreeMap<EventKind, Demand>,
    /// This node's `notify-keyspace-events`.
    classes: KeyspaceEvents,
}

/// This node's need for one kind of event.
#[derive(Default)]
struct Demand {
    since_ms: u64,
    renewed_ms: u64,
    /// The cores know that clients need not wait for the streams any more.
    is_announced: bool,
    /// When clients were last told to drop their caches because a stream was late.
    flushed_ms: u64,
    streams: BTreeMap<u16, Rc<Stream>>,
}

struct Stream {
    kind: EventKind,
    group: u16,
    has_started: Cell<bool>,
    is_wanted: Cell<bool>,
    /// When the source was last known to be up to date.
    fresh_ms: Cell<u64>,
    /// Dropping it replaces the poll in flight.
    poll_in_flight: Cell<Option<oneshot::Sender<()>>>,
}

enum PollOutcome {
    Events {
        cursor: u64,
        is_up_to_date: bool,
        events: Bytes,
    },
    Replaced,
    NoResponse,
    Ended,
}

impl PollOutcome {
    fn decode(response: &Bytes) -> Option<PollOutcome> {
        let mut events = response.slice_ref(rpc::parse_ok(response)?);
        Some(PollOutcome::Events {
            cursor: events.read_u64()?,
            is_up_to_date: events.read_bool()?,
            events,
        })
    }
}

/// Polls the other groups for this node's clients.
pub struct EventListener {
    node: Rc<LocalNode>,
    gossip: Rc<Gossip>,
    output: Rc<Output>,
    wait_queues: Rc<WaitQueues>,
    listener: RefCell<Listener>,
}

impl EventListener {
    pub fn new(
        node: &Rc<LocalNode>,
        gossip: &Rc<Gossip>,
        output: &Rc<Output>,
        wait_queues: &Rc<WaitQueues>,
    ) -> Rc<EventListener> {
        Rc::new(EventListener {
            node: node.clone(),
            gossip: gossip.clone(),
            output: output.clone(),
            wait_queues: wait_queues.clone(),
            listener: RefCell::default(),
        })
    }

    /// Follows all groups' events of this kind, for at least another [`EVENT_STREAM_IDLE_MS`].
    pub fn listen(self: &Rc<Self>, kind: EventKind) {
        let (mut listener, now_ms) = (self.listener.borrow_mut(), clock::monotonic_ms());
        let is_new = !listener.demands.contains_key(&kind);
        let demand = listener.demands.entry(kind).or_default();
        demand.renewed_ms = now_ms;
        if is_new {
            demand.since_ms = now_ms;
            drop(listener);
            self.update_event_demands();
        }
    }

    /// Applies `notify-keyspace-events` to the streams.
    pub fn set_notification_classes(&self, classes: KeyspaceEvents) {
        let mut listener = self.listener.borrow_mut();
        if std::mem::replace(&mut listener.classes, classes) != classes
            && let Some(demand) = listener.demands.get(&EventKind::Notification)
        {
            demand
                .streams
                .values()
                .for_each(|stream| stream.poll_in_flight.set(None));
        }
    }

    /// Starts and ends streams as groups and demands come and go.
    pub fn update_event_demands(self: &Rc<Self>) {
        let (now_ms, mut new_streams) = (clock::monotonic_ms(), Vec::new());
        self.listener.borrow_mut().demands.retain(|kind, demand| {
            let is_wanted = now_ms <= demand.renewed_ms + EVENT_STREAM_IDLE_MS;
            if is_wanted {
                self.update_streams(*kind, demand, now_ms, &mut new_streams);
            } else {
                demand
                    .streams
                    .values()
                    .for_each(|stream| stream.is_wanted.set(false));
                self.output
                    .push_output(GroupOutput::Listening(*kind, false));
            }
            is_wanted
        });
        // A task may run at once, and borrow the listener.
        for stream in new_streams {
            rt::spawn(self.clone().follow_group(stream));
        }
    }

    fn update_streams(
        &self,
        kind: EventKind,
        demand: &mut Demand,
        now_ms: u64,
        new_streams: &mut Vec<Rc<Stream>>,
    ) {
        let mut groups = BTreeSet::from_iter(self.node.map().ids());
        // The cores report the local group's events themselves, except to waits that span slots.
        match kind {
            EventKind::ReadyKey => groups.insert(self.node.group().id()),
            _ => groups.remove(&self.node.group().id()),
        };
        let oldest_ms = demand
            .streams
            .values()
            .map(|stream| stream.fresh_ms.get())
            .min();
        if kind == EventKind::Invalidation
            && oldest_ms.is_some_and(|ms| {
                now_ms >= ms.max(demand.flushed_ms) + TRACKING_LEADERLESS_FLUSH_MS
            })
        {
            demand.flushed_ms = now_ms;
            self.report_gap(kind);
        }
        for (_, stream) in demand
            .streams
            .extract_if(.., |group, _| !groups.contains(group))
        {
            stream.is_wanted.set(false);
            // A retired group has had no keys for a while, so only a long outage can have cost notifications.
            if kind != EventKind::Notification
                || now_ms > stream.fresh_ms.get() + GROUP_DOWN_AFTER_MS
            {
                self.report_gap(kind);
            }
        }
        for group in groups {
            demand.streams.entry(group).or_insert_with(|| {
                let stream = Rc::new(Stream {
                    kind,
                    group,
                    has_started: false.into(),
                    is_wanted: true.into(),
                    fresh_ms: now_ms.into(),
                    poll_in_flight: None.into(),
                });
                new_streams.push(stream.clone());
                stream
            });
        }
        let has_started = demand
            .streams
            .values()
            .all(|stream| stream.has_started.get());
        if !demand.is_announced
            && (has_started || now_ms >= demand.since_ms + EVENT_STREAM_START_MS)
        {
            demand.is_announced = true;
            self.output.push_output(GroupOutput::Listening(kind, true));
        }
    }

    async fn follow_group(self: Rc<Self>, stream: Rc<Stream>) {
        while stream.is_wanted.get() && !self.node.has_stopped() {
            if let Some((_, leader)) = self.node.leader_of(stream.group) {
                self.follow_source(&stream, &leader).await;
            }
            self.pause_and_find_leader(stream.group).await;
        }
    }

    async fn pause_and_find_leader(self: &Rc<Self>, group: u16) {
        rt::sleep(Duration::from_millis(FORWARD_BACKOFF_MS_MAX)).await;
        if group != self.node.group().id() {
            self.gossip.poll_group(group, false).await;
        }
    }

    /// Polls `source` until it ends the stream, or fails while its group has another leader.
    async fn follow_source(self: &Rc<Self>, stream: &Stream, source: &NodeAddress) {
        let (id, mut cursor) = (rand::random(), 0);
        // A late poll is not repeated: on a slow link its response may still be arriving.
        let mut late_poll = None;
        while stream.is_wanted.get() && !self.node.has_stopped() {
            let mut poll = late_poll
                .take()
                .unwrap_or_else(|| self.poll_source(stream, source, id, cursor));
            let timeout = Duration::from_millis(EVENT_SOURCE_TIMEOUT_MS);
            let outcome = net::with_timeout(timeout, &mut poll).await;
            late_poll = outcome.is_none().then_some(poll);
            // Only the subscribers of notifications lose anything by a new stream, so only they wait for the old one.
            let mut is_patient = true;
            match outcome.unwrap_or(PollOutcome::NoResponse) {
                _ if !stream.is_wanted.get() => return,
                PollOutcome::Ended => return,
                PollOutcome::Replaced => {}
                // A delayed first poll must not reset a stream that has started, so its id is not used again.
                PollOutcome::NoResponse if cursor == 0 => return,
                PollOutcome::NoResponse => {
                    is_patient = stream.kind == EventKind::Notification;
                    self.pause_and_find_leader(stream.group).await;
                }
                PollOutcome::Events {
                    cursor: next,
                    is_up_to_date,
                    events,
                } => {
                    if is_up_to_date {
                        stream.fresh_ms.set(clock::monotonic_ms());
                    }
                    if std::mem::replace(&mut cursor, next) == 0 {
                        stream.has_started.set(true);
                        self.report_gap(stream.kind);
                        self.update_event_demands();
                    }
                    match stream.kind {
                        _ if events.is_empty() => {}
                        EventKind::ReadyKey => self.wait_queues.on_events(&events),
                        kind => self.output.push_output(GroupOutput::Events(kind, events)),
                    }
                    // The source may have been deposed without knowing its successor.
                    if !is_up_to_date && stream.kind != EventKind::Notification {
                        is_patient = false;
                        self.pause_and_find_leader(stream.group).await;
                    }
                }
            }
            let is_late = clock::monotonic_ms() >= stream.fresh_ms.get() + EVENT_SOURCE_TIMEOUT_MS;
            if (is_late || !is_patient)
                && self
                    .node
                    .leader_of(stream.group)
                    .is_some_and(|(_, leader)| leader != *source)
            {
                return;
            }
        }
    }

    fn poll_source(
        &self,
        stream: &Stream,
        source: &NodeAddress,
        id: u64,
        cursor: u64,
    ) -> LocalBoxFuture<'static, PollOutcome> {
        let classes = match stream.kind {
            EventKind::Notification => self.listener.borrow().classes,
            _ => KeyspaceEvents::default(),
        };
        let mut request = self.node.request_header(PeerCall::PollKeyEvents);
        let filter = EventFilter::new(stream.kind, classes);
        Poll {
            group: stream.group,
            stream: id,
            cursor,
            filter,
        }
        .encode(&mut request);
        let (sender, is_replaced) = oneshot::channel();
        stream.poll_in_flight.set(Some(sender));
        let response = select(self.node.call_node(source, request), is_replaced);
        Box::pin(async {
            match response.await {
                Either::Left((Ok(response), _)) => {
                    PollOutcome::decode(&response).unwrap_or(PollOutcome::Ended)
                }
                Either::Left((Err(CallError::Refused(_)), _)) => PollOutcome::Ended,
                Either::Left((Err(_), _)) => PollOutcome::NoResponse,
                Either::Right(_) => PollOutcome::Replaced,
            }
        })
    }

    fn report_gap(&self, kind: EventKind) {
        #[cfg(feature = "sim")]
        if rt::sim::has_bug(rt::sim::Bug::IgnoreEventGaps) {
            return;
        }
        match kind {
            EventKind::ReadyKey => self.wait_queues.probe_all(),
            kind => self.output.push_output(GroupOutput::Gap(kind)),
        }
    }
}
