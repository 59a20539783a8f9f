//! Cluster events for applications that embed a node.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::stream::{self, Stream};

use crate::base::sync::block_on;
use crate::node::{ClusterView, MemberView};
use crate::server::assembly::Ending;
use crate::server::socket::{ConnectionEvent, ConnectionEvents};

use super::node::Node;

/// An event from a [`Watch`]. Members are identified by address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// This node has become the leader.
    Leads,
    /// The leader has changed, and is not this node. Holds the address of the new leader, or `None` if no leader is
    /// known.
    Follows(Option<String>),
    /// The node at this address has become a cluster member, possibly as a learner.
    Added(String),
    /// The member at this address has become a voter (`true`) or a learner (`false`).
    Votes(String, bool),
    /// The member at this address has been removed from the cluster.
    Removed(String),
    /// The interval of [`Watch::every`] has elapsed, and this node is the leader. In a cluster of several Raft groups,
    /// only the leader of the group that owns slot 0 gets ticks.
    Tick,
    /// A client has connected, with this `CLIENT ID` and address. See [`Watch::connections`].
    Connected(u64, String),
    /// The client with this id has disconnected.
    Disconnected(u64),
    /// This many connection events were dropped because the watch was not polled in time.
    Overlooked(u64),
}

/// Cluster events as one node sees them, from [`Node::watch`]. Use it as a blocking iterator, await
/// [`Watch::next_event`], or turn it into a [stream](Watch::into_stream). It ends when the node stops.
///
/// Events come from comparing the node's view of the cluster with the previous one, about ten times a second. A slow
/// consumer sees only the net change; only connection events, if enabled, are buffered. Leadership events may be stale,
/// so guard an action that must happen only once with a write, such as `SET NX`.
///
/// ```no_run
/// # use std::time::Duration;
/// # let node = quorate::Node::builder().start().unwrap();
/// // Runs a periodic task once a minute, only on the leader.
/// for event in node.watch().every(Duration::from_secs(60)) {
///     if event == quorate::Event::Tick {
///         println!("time to tidy up");
///     }
/// }
/// ```
pub struct Watch {
    node: Node,
    node_exit: Ending,
    last_reported_view: ReportedView,
    events: VecDeque<Event>,
    tick_interval: Option<Duration>,
    last_tick: Instant,
    connection_events: Option<Arc<ConnectionEvents>>,
}

/// The cluster state that was last reported.
#[derive(Default)]
struct ReportedView {
    is_leader: bool,
    leader: Option<String>,
    /// Each member's address, and whether it is a voter.
    members: Vec<(String, bool)>,
}

impl Watch {
    pub(super) fn new(node: Node) -> Watch {
        Watch {
            node_exit: node.ended(),
            node,
            last_reported_view: ReportedView::default(),
            events: VecDeque::new(),
            tick_interval: None,
            last_tick: Instant::now(),
            connection_events: None,
        }
    }

    /// Also emits [`Event::Tick`] at this interval while this node is the leader, at most ten times a second. Missed
    /// ticks are skipped.
    pub fn every(mut self, time: Duration) -> Watch {
        self.tick_interval = Some(time);
        self
    }

    /// Also reports Redis clients that connect to or disconnect from this node from now on. The application's sessions
    /// are not reported.
    pub fn connections(mut self) -> Watch {
        self.connection_events = Some(self.node.watch_connections());
        self
    }

    /// Returns the next event, or `None` once the node has stopped.
    ///
    /// # Cancel safety
    /// Dropping the future loses no event.
    pub async fn next_event(&mut self) -> Option<Event> {
        poll_fn(|context| self.poll(context)).await
    }

    /// The events as a `Stream`.
    pub fn into_stream(mut self) -> impl Stream<Item = Event> + Send + Unpin {
        stream::poll_fn(move |context| self.poll(context))
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Event>> {
        if self.events.is_empty() {
            // Register the waker first, so that no update is missed.
            self.node.wake_on_next_cluster_view(context.waker());
            if Pin::new(&mut self.node_exit).poll(context).is_ready() {
                return Poll::Ready(None);
            }
            self.collect_events();
        }
        match self.events.pop_front() {
            Some(event) => Poll::Ready(Some(event)),
            None => Poll::Pending,
        }
    }

    fn collect_events(&mut self) {
        let (view, is_leader) = (self.node.cluster(), self.node.is_leader());
        self.last_reported_view
            .update_and_emit_events(is_leader, &view, &mut self.events);
        if let Some(tick) = self.tick_interval
            && is_leader
            && self.node.group_owns_slot_zero()
            && self.last_tick.elapsed() >= tick
        {
            self.last_tick = Instant::now();
            self.events.push_back(Event::Tick);
        }
        if let Some(connection_events) = &self.connection_events {
            let (received, dropped) = connection_events.take();
            self.events
                .extend(received.into_iter().map(|event| match event {
                    ConnectionEvent::Opened(client, address) => Event::Connected(client, address),
                    ConnectionEvent::Closed(client) => Event::Disconnected(client),
                }));
            let dropped = Some(dropped).filter(|count| *count > 0);
            self.events.extend(dropped.map(Event::Overlooked));
        }
    }
}

impl ReportedView {
    fn update_and_emit_events(
        &mut self,
        is_leader: bool,
        view: &ClusterView,
        events: &mut VecDeque<Event>,
    ) {
        let address = |member: &MemberView| member.address.to_string();
        let leader = view
            .members
            .iter()
            .find(|one| Some(one.id) == view.leader_id);
        let leader = leader.map(address);
        match (is_leader, self.is_leader) {
            (true, false) => events.push_back(Event::Leads),
            (false, _) if self.is_leader || self.leader != leader => {
                events.push_back(Event::Follows(leader.clone()));
            }
            _ => {}
        }
        let members: Vec<_> = view
            .members
            .iter()
            .map(|one| (address(one), one.voter))
            .collect();
        for (address, is_voter) in &members {
            let before = self.members.iter().find(|(other, _)| other == address);
            if before.is_none() {
                events.push_back(Event::Added(address.clone()));
            }
            if before.is_some_and(|(_, before)| before != is_voter)
                || (before.is_none() && *is_voter)
            {
                events.push_back(Event::Votes(address.clone(), *is_voter));
            }
        }
        let removed = self.members.drain(..).map(|(address, _)| address);
        let removed = removed.filter(|one| members.iter().all(|(other, _)| other != one));
        events.extend(removed.map(Event::Removed));
        (self.is_leader, self.leader, self.members) = (is_leader, leader, members);
    }
}

impl Iterator for Watch {
    type Item = Event;

    /// Blocks the thread until the next event, so do not call it from async code.
    fn next(&mut self) -> Option<Event> {
        block_on(self.next_event())
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch")
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}
