//! Tests when the replication pipeline delays or sends a commit notice (an empty append with a new commit index).

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Instant;

use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use openraft::EntryPayload;

use crate::raft::types::{Entry, LeaderId, Vote};
use crate::storage::log::Position;

use super::super::{AckTracker, InSyncVoters, RaftTransport};
use super::*;

type Request = AppendEntriesRequest<TypeConfig>;

/// A peer that records every append, and accepts it unless it is silent.
#[derive(Default)]
struct RecordingPeer {
    /// The last entry's index and the commit index of each append.
    appends: RefCell<Vec<(Option<u64>, Option<u64>)>>,
    may_be_waiting_for_commit: Cell<bool>,
    is_silent: Cell<bool>,
}

impl RaftTransport for RecordingPeer {
    fn append(&self, _to: &Peer, request: Request) -> RpcFuture<AppendResponse> {
        let last = request.entries.last().map(|entry| entry.log_id.index);
        let committed = request.leader_commit.map(|id| id.index);
        self.appends.borrow_mut().push((last, committed));
        match self.is_silent.get() {
            true => Box::pin(std::future::pending()),
            false => Box::pin(async { Ok(AppendResponse::Success) }),
        }
    }

    fn may_be_waiting_for_commit(&self, _id: u64) -> bool {
        self.may_be_waiting_for_commit.get()
    }
}

fn log_id(index: u64) -> LogId {
    let (term, leader) = (1, 1);
    LogId::from(Position {
        term,
        leader,
        index,
    })
}

/// An append with commit index `committed`. With `has_entry` it carries entry `last`; otherwise it is empty, and `last`
/// is the index of its `prev_log_id`.
fn request(last: u64, has_entry: bool, committed: u64) -> Request {
    let entry = Entry {
        log_id: log_id(last),
        payload: EntryPayload::Blank,
    };
    AppendEntriesRequest {
        vote: Vote {
            leader_id: LeaderId {
                term: 1,
                node_id: 1,
            },
            committed: true,
        },
        prev_log_id: Some(log_id(last - u64::from(has_entry))),
        entries: has_entry.then_some(entry).into_iter().collect(),
        leader_commit: Some(log_id(committed)),
    }
}

fn setup() -> (
    Rc<RecordingPeer>,
    UnboundedSender<Request>,
    Pipeline<UnboundedReceiver<Request>>,
) {
    let peers = Rc::new(RecordingPeer::default());
    let (requests, input) = unbounded();
    let to = Peer {
        id: 2,
        address: "".into(),
    };
    let context = PeerContext {
        peers: peers.clone(),
        acks: AckTracker::default(),
        in_sync: InSyncVoters::new(Duration::from_millis(50), Duration::from_secs(1)),
        lease: Rc::default(),
        is_witness: false,
    };
    context.in_sync.set_members(std::iter::empty());
    let pipeline = Pipeline::new(context, to, input, Duration::from_millis(50));
    (peers, requests, pipeline)
}

#[test]
fn commit_notice_is_merged_into_the_next_append() {
    Glommio::run(async {
        let (peers, requests, mut pipeline) = setup();
        requests.unbounded_send(request(5, true, 4)).unwrap();
        assert_eq!(pipeline.next().await.unwrap().unwrap(), Ok(Some(log_id(5))));
        // The notice that entry 5 is committed is delayed, and then sent as part of the append of entry 6.
        requests.unbounded_send(request(5, false, 5)).unwrap();
        assert!(futures::poll!(pipeline.next()).is_pending());
        assert_eq!(peers.appends.borrow().len(), 1);
        requests.unbounded_send(request(6, true, 5)).unwrap();
        assert_eq!(pipeline.next().await.unwrap().unwrap(), Ok(Some(log_id(6))));
        assert_eq!(
            *peers.appends.borrow(),
            [(Some(5), Some(4)), (Some(6), Some(5))]
        );
    });
}

#[test]
fn commit_notice_is_sent_if_no_append_follows() {
    Glommio::run(async {
        let (peers, requests, mut pipeline) = setup();
        requests.unbounded_send(request(5, true, 4)).unwrap();
        pipeline.next().await.unwrap().unwrap().unwrap();
        let started = Instant::now();
        requests.unbounded_send(request(5, false, 5)).unwrap();
        assert_eq!(pipeline.next().await.unwrap().unwrap(), Ok(Some(log_id(5))));
        assert!(started.elapsed() >= Duration::from_millis(PEER_COMMIT_DELAY_MS));
        assert_eq!(peers.appends.borrow()[1], (None, Some(5)));

        // A peer that may be waiting for a commit gets the notice immediately.
        peers.may_be_waiting_for_commit.set(true);
        requests.unbounded_send(request(5, false, 5)).unwrap();
        let polled = futures::poll!(pipeline.next());
        assert!(matches!(polled, Poll::Ready(Some(Ok(Ok(_))))));
        peers.may_be_waiting_for_commit.set(false);

        // The end of the input flushes a delayed notice.
        requests.unbounded_send(request(5, false, 5)).unwrap();
        drop(requests);
        let polled = futures::poll!(pipeline.next());
        assert!(matches!(polled, Poll::Ready(Some(Ok(Ok(_))))));
        assert!(pipeline.next().await.is_none());
        assert_eq!(peers.appends.borrow().len(), 4);
    });
}

#[test]
fn a_pending_input_is_polled_to_its_next_request_after_a_commit_notice_fills_the_pipeline() {
    Glommio::run(async {
        let (peers, requests, mut pipeline) = setup();
        peers.is_silent.set(true);
        let last = PEER_APPENDS_IN_FLIGHT as u64 - 1;
        for index in 1..=last {
            requests.unbounded_send(request(index, true, 0)).unwrap();
        }
        requests.unbounded_send(request(last, false, last)).unwrap();
        while peers.appends.borrow().len() < PEER_APPENDS_IN_FLIGHT {
            assert!(futures::poll!(pipeline.next()).is_pending());
            Glommio::sleep(Duration::from_millis(1)).await;
        }
        for index in [last + 1, last + 2] {
            requests.unbounded_send(request(index, true, last)).unwrap();
        }
        assert!(futures::poll!(pipeline.next()).is_pending());
        assert_eq!(peers.appends.borrow().len(), PEER_APPENDS_IN_FLIGHT + 1);
    });
}
