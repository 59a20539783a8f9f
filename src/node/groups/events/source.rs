//! The sending end of event streams.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures::channel::oneshot;
use futures::future::LocalBoxFuture;

use crate::base::clock;
use crate::base::limits::{
    BACKLOG_SHARE, EVENT_POLL_MS, EVENT_STREAM_IDLE_MS, PUBSUB_RPC_BYTES_SOFT,
};
use crate::node::cluster::rpc;
use crate::node::groups::local_node::LocalNode;
use crate::rt::net;

use super::{EventFilter, EventKind, Poll, SharedEventFilter};

#[derive(Default)]
struct Source {
    streams: BTreeMap<u64, Stream>,
    filter: SharedEventFilter,
    /// The effective `maxmemory`. A stream ends once its unacknowledged events exceed their share of it.
    limit_bytes: u64,
}

#[derive(Default)]
struct Stream {
    filter: EventFilter,
    /// The unacknowledged events. All streams of a kind share their memory.
    batches: VecDeque<Bytes>,
    queued_bytes: usize,
    /// The number of acknowledged batches, plus one.
    cursor: u64,
    polled_ms: u64,
    /// Dropping it ends the wait of the pending poll.
    pending_poll: Option<oneshot::Sender<()>>,
}

impl Stream {
    fn acknowledge(&mut self, cursor: u64) -> Option<()> {
        for _ in 0..cursor.checked_sub(self.cursor)? {
            self.queued_bytes -= self.batches.pop_front()?.len();
            self.cursor += 1;
        }
        assert!(
            !self.batches.is_empty() || self.queued_bytes == 0,
            "every queued event is counted once"
        );
        Some(())
    }

    fn response(&self, is_up_to_date: bool) -> Bytes {
        let mut bytes = 0;
        let fits = |batch: &&Bytes| {
            bytes += batch.len();
            bytes <= PUBSUB_RPC_BYTES_SOFT.max(batch.len())
        };
        let count = self.batches.iter().take_while(fits).count();
        let mut response = rpc::ok().to_vec();
        response.put_u64_le(self.cursor + count as u64);
        response.put_u8(is_up_to_date.into());
        for batch in self.batches.range(..count) {
            response.put_slice(batch);
        }
        response.into()
    }
}

impl Source {
    /// Returns a future that ends when `poll` should be answered, or `None` if its stream has ended.
    fn start_poll(&mut self, poll: Poll, now_ms: u64) -> Option<oneshot::Receiver<()>> {
        let (sender, is_due) = oneshot::channel();
        if poll.cursor == 0 {
            self.streams.insert(
                poll.stream,
                Stream {
                    cursor: 1,
                    ..Stream::default()
                },
            );
        }
        let stream = self.streams.get_mut(&poll.stream)?;
        stream.acknowledge(poll.cursor.max(1))?;
        stream.polled_ms = now_ms;
        stream.pending_poll = (poll.cursor > 0 && stream.batches.is_empty()).then_some(sender);
        if std::mem::replace(&mut stream.filter, poll.filter) != poll.filter {
            self.update_filter();
        }
        Some(is_due)
    }

    fn push(&mut self, kind: EventKind, batch: &Bytes) {
        let bytes_max = BACKLOG_SHARE.of(self.limit_bytes);
        self.streams.retain(|_, stream| {
            if stream.filter.has(kind) {
                stream.batches.push_back(batch.clone());
                stream.queued_bytes += batch.len();
                stream.pending_poll = None;
            }
            stream.queued_bytes <= bytes_max
        });
    }

    fn end_idle_streams(&mut self, now_ms: u64) {
        self.streams
            .retain(|_, stream| now_ms <= stream.polled_ms + EVENT_STREAM_IDLE_MS);
        self.update_filter();
    }

    fn update_filter(&self) {
        let bits = self
            .streams
            .values()
            .fold(0, |bits, stream| bits | stream.filter.0);
        self.filter.set(EventFilter(bits));
    }
}

/// Serves other nodes' polls.
pub struct EventSource {
    node: Rc<LocalNode>,
    source: RefCell<Source>,
}

impl EventSource {
    pub fn new(node: &Rc<LocalNode>) -> Rc<EventSource> {
        Rc::new(EventSource {
            node: node.clone(),
            source: RefCell::default(),
        })
    }

    /// Attaches the filter that the cores read. Called once, before they apply the log.
    pub fn attach_event_filter(&self, filter: SharedEventFilter) {
        let mut source = self.source.borrow_mut();
        (source.streams, source.filter) = (BTreeMap::new(), filter);
    }

    pub fn set_memory_limit(&self, limit_bytes: u64) {
        self.source.borrow_mut().limit_bytes = limit_bytes;
    }

    /// The size of the longest stream.
    pub fn backlog_bytes(&self) -> usize {
        let source = self.source.borrow();
        let sizes = source.streams.values().map(|stream| stream.queued_bytes);
        sizes.max().unwrap_or(0)
    }

    /// Called about ten times a second.
    pub fn end_idle_streams(&self) {
        self.source
            .borrow_mut()
            .end_idle_streams(clock::monotonic_ms());
    }

    /// Queues the events that a core has recorded.
    pub fn publish_events(&self, kind: EventKind, batch: &Bytes) {
        self.source.borrow_mut().push(kind, batch);
    }

    /// Ends all streams, because this node has skipped log entries or is quarantined.
    pub fn end_event_streams(&self) {
        self.source.borrow_mut().streams.clear();
    }

    /// The poll's filter applies before this returns, and so to the commands that its node forwards after it.
    pub fn serve_event_poll(self: Rc<Self>, body: Bytes) -> LocalBoxFuture<'static, Bytes> {
        let poll = Poll::decode(&body).filter(|poll| {
            poll.group == self.node.group().id() && !self.node.cluster.local.is_witness
        });
        let is_due = poll.and_then(|poll| {
            self.source
                .borrow_mut()
                .start_poll(poll, clock::monotonic_ms())
        });
        let response = async move {
            net::with_timeout(Duration::from_millis(EVENT_POLL_MS), is_due?).await;
            if self.node.rpc().sequencer.is_quarantined() {
                self.end_event_streams();
            }
            let is_up_to_date = self.node.group().has_quorum()
                && !self.node.rpc().sequencer.is_proxying()
                && !self.node.rpc().misses_entries.get();
            let source = self.source.borrow();
            Some(source.streams.get(&poll?.stream)?.response(is_up_to_date))
        };
        Box::pin(async {
            response
                .await
                .unwrap_or_else(|| rpc::error("no such event stream"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIND: EventKind = EventKind::Invalidation;

    /// The next cursor and the events.
    fn poll(source: &mut Source, cursor: u64) -> Option<(u8, Vec<u8>)> {
        let filter = EventFilter::new(KIND, Default::default());
        drop(source.start_poll(
            Poll {
                group: 0,
                stream: 7,
                cursor,
                filter,
            },
            0,
        )?);
        let response = source.streams[&7].response(true);
        Some((response[1], response[10..].to_vec()))
    }

    #[test]
    fn events_are_repeated_until_they_are_acknowledged() {
        let mut source = Source::default();
        assert_eq!(poll(&mut source, 0), Some((1, vec![])));
        source.push(KIND, &"a".into());
        source.push(EventKind::ReadyKey, &"x".into());
        assert_eq!(poll(&mut source, 1), Some((2, b"a".into())));
        source.push(KIND, &"b".into());
        assert_eq!(poll(&mut source, 1), Some((3, b"ab".into())));
        assert_eq!(poll(&mut source, 2), Some((3, b"b".into())));
        assert_eq!(poll(&mut source, 1), None, "a delayed poll");
        assert_eq!(poll(&mut source, 3), Some((3, vec![])));
    }

    #[test]
    fn a_stream_ends_if_it_overflows_or_is_not_polled() {
        let (mut source, batch) = (Source::default(), Bytes::from(vec![0; (32 << 20) / 64]));
        source.limit_bytes = 256 << 20;
        poll(&mut source, 0);
        (0..64).for_each(|_| source.push(KIND, &batch));
        assert_eq!(poll(&mut source, 1).unwrap().0, 2);
        source.push(KIND, &batch);
        assert_eq!(poll(&mut source, 2), None);

        poll(&mut source, 0);
        source.end_idle_streams(EVENT_STREAM_IDLE_MS);
        assert!(source.filter.get().has(KIND));
        source.end_idle_streams(EVENT_STREAM_IDLE_MS + 1);
        assert!(source.filter.get().is_empty() && poll(&mut source, 1).is_none());
    }
}
