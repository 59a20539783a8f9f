//! `CLIENT TRACKING .. REDIRECT` to a client of another node. The tracking client's node, the *source*, queues the
//! invalidations in a *route* for the target's node, which long-polls it.
//!
//! Invariant: a target gets every invalidation, or is disconnected, upon which its application drops its cache. The
//! target's node polls, because only it can act when the source is cut off.
//!
//! RPC formats:
//!
//! - `AttachRedirect` (111): the route's id and cursor (u64 each), the target (see `client_query`) and the source's
//!   address.
//! - `PollRedirects` (112): the route's id and cursor, which counts the responses with content, and the invalidations
//!   whose targets have closed. The response has the queued invalidations (`features/tracking/peers.rs`).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::rc::Rc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures::channel::oneshot;

use crate::base::address::NodeAddress;
use crate::base::clock;
use crate::base::limits::{
    NODE_QUERY_TIMEOUT_MS, REDIRECT_POLL_MS, REDIRECT_POLL_TIMEOUT_MS, REDIRECT_PROBE_MS,
    REDIRECT_QUEUE_BYTES_MAX, REDIRECT_ROUTE_IDLE_MS,
};
use crate::base::payload::Payload;
use crate::base::retry::Deadline;
use crate::client::ClientFilter;
use crate::command::session::Redirect;
use crate::features::tracking::PeerInvalidation;
use crate::node::groups::GroupOutput;
use crate::node::groups::events::Output;
use crate::node::groups::local_node::{LocalNode, ok_response};
use crate::raft::{PeerCall, response};
use crate::rt::{self, net};

use super::ask_cores;
use crate::node::groups::client_query::{CoreQuery, decode_target, encode_target};

struct Route {
    to: NodeAddress,
    cursor: u64,
    queue: Vec<u8>,
    polled_ms: u64,
    /// Dropping it ends the wait of the pending poll.
    pending_poll: Option<oneshot::Sender<()>>,
}

pub struct Redirects {
    node: Rc<LocalNode>,
    output: Rc<Output>,
    /// As a source: the routes by their random ids, at most one for each node.
    routes: RefCell<BTreeMap<u64, Route>>,
    /// For each route that this node polls, its targets by `CLIENT ID`.
    targets: RefCell<BTreeMap<u64, BTreeMap<u64, Redirect>>>,
}

impl Redirects {
    pub(super) fn new(node: &Rc<LocalNode>, output: &Rc<Output>) -> Rc<Redirects> {
        Rc::new(Redirects {
            node: node.clone(),
            output: output.clone(),
            routes: RefCell::default(),
            targets: RefCell::default(),
        })
    }

    /// Makes the node `to` poll for the invalidations of its client `target`. Returns the id of the route.
    pub(super) async fn attach(&self, to: &NodeAddress, target: Redirect) -> Option<NonZeroU64> {
        let (id, cursor) = self.open_route(to);
        let mut request = self.node.request_header(PeerCall::AttachRedirect);
        request.put_u64_le(id);
        request.put_u64_le(cursor);
        encode_target(target, &mut request);
        request.put_slice(self.node.cluster.address.to_string().as_bytes());
        let timeout = Duration::from_millis(NODE_QUERY_TIMEOUT_MS);
        let attached = net::with_timeout(timeout, self.node.call_node(to, request)).await?;
        response::parse_ok(&attached.ok()?).and(NonZeroU64::new(id))
    }

    fn open_route(&self, to: &NodeAddress) -> (u64, u64) {
        let mut routes = self.routes.borrow_mut();
        let known = routes.iter().find(|(_, route)| route.to == *to);
        let id = known.map_or_else(|| rand::random::<u64>().max(1), |(id, _)| *id);
        let route = routes.entry(id).or_insert_with(|| Route {
            to: to.clone(),
            cursor: 0,
            queue: Vec::new(),
            polled_ms: 0,
            pending_poll: None,
        });
        route.polled_ms = clock::monotonic_ms();
        (id, route.cursor)
    }

    /// Queues a core's invalidations, each for its route.
    pub fn send(&self, invalidations: Vec<(u64, PeerInvalidation)>) {
        let mut undelivered = Vec::new();
        for (id, invalidation) in invalidations {
            match self.routes.borrow_mut().get_mut(&id) {
                Some(route) => {
                    invalidation.encode(&mut route.queue);
                    route.pending_poll = None;
                }
                None => undelivered.push(invalidation),
            }
        }
        self.report_undelivered(undelivered);
        self.drop_routes(|route| route.queue.len() > REDIRECT_QUEUE_BYTES_MAX);
    }

    pub(super) fn drop_idle_routes(&self) {
        self.drop_routes(|route| clock::monotonic_ms() > route.polled_ms + REDIRECT_ROUTE_IDLE_MS);
    }

    fn drop_routes(&self, is_dropped: impl Fn(&Route) -> bool) {
        let mut routes = self.routes.borrow_mut();
        for (_, route) in routes.extract_if(.., |_, route| is_dropped(route)) {
            self.report_undelivered(PeerInvalidation::decode_all(&route.queue).unwrap_or_default());
        }
    }

    fn report_undelivered(&self, undelivered: Vec<PeerInvalidation>) {
        if !undelivered.is_empty() {
            self.output
                .push_output(GroupOutput::Undelivered(undelivered));
        }
    }

    /// Serves `PollRedirects`.
    pub async fn serve_poll(self: Rc<Self>, body: Bytes) -> Bytes {
        let queued = self.take_queue(&body).await;
        queued.map_or_else(|| response::error("no such route"), |one| ok_response(&one))
    }

    async fn take_queue(&self, mut body: &[u8]) -> Option<Vec<u8>> {
        let (id, cursor) = (body.read_u64()?, body.read_u64()?);
        self.report_undelivered(PeerInvalidation::decode_all(body)?);
        let (sender, is_due) = oneshot::channel();
        self.with_route(id, cursor, |route| {
            route.polled_ms = clock::monotonic_ms();
            route.pending_poll = route.queue.is_empty().then_some(sender);
        })?;
        net::with_timeout(Duration::from_millis(REDIRECT_POLL_MS), is_due).await;
        self.with_route(id, cursor, |route| {
            route.cursor += u64::from(!route.queue.is_empty());
            std::mem::take(&mut route.queue)
        })
    }

    /// `None` if the caller has missed invalidations.
    fn with_route<T>(&self, id: u64, cursor: u64, f: impl FnOnce(&mut Route) -> T) -> Option<T> {
        let mut routes = self.routes.borrow_mut();
        let route = routes.get_mut(&id).filter(|route| route.cursor == cursor);
        route.map(f)
    }

    /// Serves `AttachRedirect`.
    pub fn serve_attach(self: &Rc<Self>, body: &[u8]) -> Bytes {
        let attached = self.add_target(body);
        attached.map_or_else(|| response::error("truncated request"), |()| response::ok())
    }

    fn add_target(self: &Rc<Self>, mut body: &[u8]) -> Option<()> {
        let (id, cursor) = (body.read_u64()?, body.read_u64()?);
        let target = decode_target(&mut body)?;
        let source: NodeAddress = str::from_utf8(body).ok()?.parse().ok()?;
        let is_polled = self.targets.borrow().contains_key(&id);
        (self.targets.borrow_mut().entry(id).or_default()).insert(target.session_id, target);
        if !is_polled {
            let redirects = self.clone();
            rt::spawn(async move {
                redirects.follow_route(&source, id, cursor).await;
                let left = redirects.targets.borrow_mut().remove(&id);
                let ids = Vec::from_iter(left.unwrap_or_default().into_keys());
                if !ids.is_empty() {
                    let kill = CoreQuery::Kill(ClientFilter::by_ids(ids));
                    ask_cores(&redirects.node, &redirects.output, kill).await;
                }
            });
        }
        Some(())
    }

    /// Polls until the route has no targets left. Returns `None` if invalidations may have been lost.
    async fn follow_route(&self, source: &NodeAddress, id: u64, mut cursor: u64) -> Option<()> {
        let (mut undelivered, mut probe) = (Vec::new(), Deadline::in_ms(REDIRECT_PROBE_MS));
        while !(undelivered.is_empty() && self.targets.borrow()[&id].is_empty()) {
            let mut request = self.node.request_header(PeerCall::PollRedirects);
            request.put_u64_le(id);
            request.put_u64_le(cursor);
            request.put_slice(&std::mem::take(&mut undelivered));
            let timeout = Duration::from_millis(REDIRECT_POLL_TIMEOUT_MS);
            let polled = net::with_timeout(timeout, self.node.call_node(source, request)).await?;
            let mut batch = PeerInvalidation::decode_all(response::parse_ok(&polled.ok()?)?)?;
            cursor += u64::from(!batch.is_empty());
            if probe.has_passed() {
                probe = Deadline::in_ms(REDIRECT_PROBE_MS);
                let targets = &self.targets.borrow()[&id];
                batch.extend(targets.values().copied().map(PeerInvalidation::probe));
            }
            if batch.is_empty() {
                continue;
            }
            let query = CoreQuery::Invalidate(batch.into());
            let answer = ask_cores(&self.node, &self.output, query).await?;
            for one in answer.undelivered {
                (self.targets.borrow_mut().get_mut(&id)?).remove(&one.target_id);
                if !one.is_probe() {
                    one.encode(&mut undelivered);
                }
            }
        }
        Some(())
    }
}
