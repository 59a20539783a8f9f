//! What happens to a cluster, for an application that wants to hear of it.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use crate::assembly::Ending;
use crate::node::{ClusterView, MemberView};
use crate::server::{ConnectionEvent, ConnectionEvents};
use crate::sync::block_on;

use super::node::Node;

/// What a [`Watch`] tells. Members are named by their addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// This node leads from now on.
    Leads,
    /// Another node leads, or none is known.
    Follows(Option<String>),
    /// A node has become a member; it may have no vote yet.
    Added(String),
    /// A member has a vote from now on, or has none any more.
    Votes(String, bool),
    /// A node is no member any more.
    Removed(String),
    /// This node leads, and it is time: see [`Watch::every`]. In a partitioned cluster, only the first group's leader
    /// is told.
    Tick,
    /// A client has connected, see [`Watch::connections`]: its `CLIENT ID`, and its address.
    Connected(u64, String),
    /// A client's connection has ended.
    Disconnected(u64),
    /// So many connections more have come or gone, while nobody looked.
    Overlooked(u64),
}

/// What happens to a node's cluster, as the node sees it: from [`Node::watch`]. An iterator for threads, and
/// [`Watch::next_event`] for tasks. It ends with the node.
///
/// It compares what is with what was when it last looked, some ten times a second: who looks seldom hears of
/// the outcome alone, and nothing piles up but connections, if they are asked for. For what must not happen twice, do not go by what leads here:
/// write something instead.
///
/// ```no_run
/// # use std::time::Duration;
/// # let node = quorate::Node::builder().start().unwrap();
/// // Once a minute, on the node that leads.
/// for event in node.watch().every(Duration::from_secs(60)) {
///     if event == quorate::Event::Tick {
///         println!("time to tidy up");
///     }
/// }
/// ```
pub struct Watch {
    node: Node,
    ended: Ending,
    reported: ReportedView,
    events: VecDeque<Event>,
    tick: Option<Duration>,
    last_tick: Instant,
    connection_events: Option<Arc<ConnectionEvents>>,
}

/// What was told.
#[derive(Default)]
struct ReportedView {
    is_leader: bool,
    leader: Option<String>,
    members: Vec<(String, bool)>,
}

impl Watch {
    pub(super) fn new(node: Node) -> Watch {
        Watch {
            ended: node.ended(),
            node,
            reported: ReportedView::default(),
            events: VecDeque::new(),
            tick: None,
            last_tick: Instant::now(),
            connection_events: None,
        }
    }

    /// Also tells [`Event::Tick`] while this node leads, as often as said and at most ten times a second. One
    /// that nobody was there for is not made up for.
    pub fn every(mut self, time: Duration) -> Watch {
        self.tick = Some(time);
        self
    }

    /// Also tells of each client's connection to this node that is opened or closed from now on: those of Redis
    /// clients, not the application's own sessions.
    pub fn connections(mut self) -> Watch {
        self.connection_events = Some(self.node.watch_connections());
        self
    }

    /// The next event; `None` when the node has ended.
    pub async fn next_event(&mut self) -> Option<Event> {
        poll_fn(|context| self.poll(context)).await
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Event>> {
        if self.events.is_empty() {
            // First, so that nothing is missed in between.
            self.node.wake_at_next_view(context.waker());
            if Pin::new(&mut self.ended).poll(context).is_ready() {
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
        self.reported.compare(is_leader, &view, &mut self.events);
        if let Some(tick) = self.tick
            && is_leader
            && self.node.is_in_first_group()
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
    fn compare(&mut self, is_leader: bool, view: &ClusterView, events: &mut VecDeque<Event>) {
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

    /// Not for threads that run an executor.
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
