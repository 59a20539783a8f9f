//! Tests the contracts of openraft's network traits, against a peer whose responses the test controls.

use std::cell::RefCell;
use std::time::Duration;

use futures::channel::oneshot;
use futures::{poll, stream};
use openraft::AsyncRuntime;
use openraft::raft::StreamAppendError;

use crate::raft::runtime::Glommio;
use crate::raft::tests::storage_contract::{entry, id};

use super::*;

type Response = AppendEntriesResponse<TypeConfig>;

#[derive(Default)]
struct ManualPeer {
    appends: RefCell<Vec<Option<oneshot::Sender<Response>>>>,
}

impl ManualPeer {
    fn respond(&self, index: usize, response: Response) {
        let sender = self.appends.borrow_mut()[index].take();
        sender.unwrap().send(response).unwrap();
    }
}

impl Peers for ManualPeer {
    fn append(&self, _: &Peer, _: AppendEntriesRequest<TypeConfig>) -> RpcFuture<Response> {
        let (sender, receiver) = oneshot::channel();
        self.appends.borrow_mut().push(Some(sender));
        Box::pin(async { receiver.await.map_err(io::Error::other) })
    }

    fn heartbeat(&self, _: &Peer, _: AppendEntriesRequest<TypeConfig>) -> RpcFuture<Response> {
        Box::pin(async { Ok(Response::Success) })
    }

    fn install_checkpoint(
        &self,
        _: &Peer,
        _: Vote,
        _: Checkpoint,
    ) -> RpcFuture<SnapshotResponse<TypeConfig>> {
        Box::pin(std::future::pending())
    }
}

async fn client() -> (Rc<ManualPeer>, Client) {
    let peers = Rc::new(ManualPeer::default());
    let mut network = Network {
        peers: peers.clone(),
        addresses: Addresses::default(),
        acks: AckTracker::default(),
        in_sync: InSyncVoters::new(Duration::from_millis(50), Duration::from_secs(1)),
    };
    network.in_sync.set_members(std::iter::empty());
    (peers, network.new_client(2, &Node::default()).await)
}

fn option() -> RPCOption {
    RPCOption::new(Duration::from_secs(1))
}

fn append(index: u64) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote: Vote::new_committed(1, 1),
        prev_log_id: Some(id(1, index - 1)),
        entries: vec![entry(1, index)],
        leader_commit: None,
    }
}

/// Sends entries 1 and 2 in separate appends.
async fn send_two(client: &mut Client) -> AppendResponses<'_> {
    let input = stream::iter([append(1), append(2)]);
    let mut responses = client.stream_append(input, option()).await.unwrap();
    assert!(poll!(responses.next()).is_pending());
    responses
}

#[test]
fn responses_are_in_request_order() {
    Glommio::run(async {
        let (peers, mut client) = client().await;
        let mut responses = send_two(&mut client).await;
        peers.respond(1, Response::Success);
        assert!(poll!(responses.next()).is_pending());
        peers.respond(0, Response::Success);
        let responses: Vec<_> = responses.map(Result::unwrap).collect().await;
        assert_eq!(responses, [Ok(Some(id(1, 1))), Ok(Some(id(1, 2)))]);
    });
}

#[test]
fn a_stream_whose_next_entries_are_purged_ends() {
    Glommio::run(async {
        let (peers, mut client) = client().await;
        let stuck = || AppendEntriesRequest {
            entries: Vec::new(),
            leader_commit: Some(id(1, 9)),
            ..append(5)
        };
        let input = stream::iter([stuck(), stuck()]).chain(stream::pending());
        let mut responses = client.stream_append(input, option()).await.unwrap();
        assert!(poll!(responses.next()).is_pending());
        peers.respond(0, Response::Success);
        assert_eq!(responses.next().await.unwrap().unwrap(), Ok(Some(id(1, 4))));
        assert!(matches!(
            poll!(responses.next()),
            std::task::Poll::Ready(None)
        ));
    });
}

#[test]
fn a_rejection_ends_the_stream_and_confirms_no_leadership() {
    Glommio::run(async {
        let higher = Vote::new(2, 3);
        for (response, expected) in [
            (
                Response::Conflict,
                Some(StreamAppendError::Conflict(id(1, 0))),
            ),
            (
                Response::HigherVote(higher),
                Some(StreamAppendError::HigherVote(higher)),
            ),
            // The peer acknowledges more than was sent.
            (Response::PartialSuccess(Some(id(1, 2))), None),
        ] {
            let (peers, mut client) = client().await;
            let responses = send_two(&mut client).await;
            peers.respond(0, response);
            peers.respond(1, Response::Success);
            let responses: Vec<_> = responses.map(Result::ok).collect().await;
            assert_eq!(responses, [expected.map(Err)]);
            assert_eq!(client.context.acks.last_acked_at(2), None);
        }
    });
}

#[test]
fn a_response_confirms_leadership_as_of_its_request() {
    Glommio::run(async {
        let (peers, mut client) = client().await;
        let acks = client.context.acks.clone();
        let before = acks.mark();
        let mut responses = send_two(&mut client).await;
        let after = acks.mark();
        peers.respond(0, Response::Success);
        responses.next().await.unwrap().unwrap().unwrap();
        assert!(acks.has_acked_after(2, before) && !acks.has_acked_after(2, after));
    });
}

/// A follower acknowledges heartbeats without waiting for its disk, so replication must not use them.
#[test]
fn only_the_heartbeat_worker_uses_the_heartbeat_connection() {
    Glommio::run(async {
        let (peers, mut client) = client().await;
        let empty = || AppendEntriesRequest {
            entries: Vec::new(),
            ..append(1)
        };
        let heartbeat = Box::pin(stream::once(async move { empty() }));
        let responses = client.stream_append(heartbeat, option()).await;
        assert!(poll!(responses.unwrap().count()).is_ready());
        let probe = stream::iter([empty()]).chain(stream::poll_fn(|_| std::task::Poll::Pending));
        let mut responses = client.stream_append(probe, option()).await.unwrap();
        assert!(poll!(responses.next()).is_pending());
        assert_eq!(peers.appends.borrow().len(), 1);
    });
}

#[test]
fn an_unreachable_peer_grants_no_pre_vote() {
    Glommio::run(async {
        let request = VoteRequest::new(Vote::new(2, 1), None);
        client()
            .await
            .1
            .pre_vote(request, option())
            .await
            .unwrap_err();
    });
}

#[test]
fn a_snapshot_transfer_ends_when_it_is_cancelled() {
    Glommio::run(async {
        let (_, mut client) = client().await;
        let snapshot = Snapshot {
            meta: Default::default(),
            snapshot: stream::empty().boxed_local(),
        };
        let cancel = async { ReplicationClosed::new("cancelled") };
        let sent = client.full_snapshot(Vote::new_committed(1, 1), snapshot, cancel, option());
        let sent = futures::FutureExt::now_or_never(sent);
        assert!(matches!(sent, Some(Err(StreamingError::Closed(_)))));
    });
}
