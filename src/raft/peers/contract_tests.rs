//! Tests the contracts of openraft's network traits, against a peer whose responses the test controls.

use std::cell::RefCell;
use std::time::Duration;

use futures::channel::oneshot;
use futures::{poll, stream};
use openraft::AsyncRuntime;
use openraft::raft::AppendError;

use crate::raft::runtime::Glommio;
use crate::raft::tests::storage_contract::{entry, id};

use super::*;

type Response = AppendResponse;

/// A mock peer that responds to an append only when the test calls `respond`.
#[derive(Default)]
struct ManuallyAnsweredPeer {
    response_senders: RefCell<Vec<Option<oneshot::Sender<Response>>>>,
}

impl ManuallyAnsweredPeer {
    fn respond(&self, index: usize, response: Response) {
        let sender = self.response_senders.borrow_mut()[index].take();
        sender.unwrap().send(response).unwrap();
    }
}

impl RaftTransport for ManuallyAnsweredPeer {
    fn append(&self, _: &Peer, _: AppendEntriesRequest<TypeConfig>) -> RpcFuture<Response> {
        let (sender, receiver) = oneshot::channel();
        self.response_senders.borrow_mut().push(Some(sender));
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

async fn mock_peer_and_client() -> (Rc<ManuallyAnsweredPeer>, Client) {
    let peers = Rc::new(ManuallyAnsweredPeer::default());
    let mut network = ClientFactory {
        peers: peers.clone(),
        addresses: MemberAddresses::default(),
        acks: AckTracker::default(),
        in_sync: InSyncVoters::new(Duration::from_millis(50), Duration::from_secs(1)),
        lease: Rc::default(),
        heartbeat_timeout: Duration::from_secs(1),
    };
    network.in_sync.set_members(std::iter::empty());
    (peers, network.new_client(2, &Node::default()).await)
}

fn rpc_option() -> RPCOption {
    RPCOption::new(Duration::from_secs(1))
}

fn append_request(index: u64) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote: Vote::new_committed(1, 1),
        prev_log_id: Some(id(1, index - 1)),
        entries: vec![entry(1, index)],
        leader_commit: None,
    }
}

/// Sends entries 1 and 2 in separate appends.
async fn send_two_appends(client: &mut Client) -> AppendResponses<'_> {
    let input = stream::iter([append_request(1), append_request(2)]);
    let mut responses = client.stream_append(input, rpc_option()).await.unwrap();
    assert!(poll!(responses.next()).is_pending());
    responses
}

#[test]
fn append_responses_are_yielded_in_request_order() {
    Glommio::run(async {
        let (peers, mut client) = mock_peer_and_client().await;
        let mut responses = send_two_appends(&mut client).await;
        peers.respond(1, Response::Success);
        assert!(poll!(responses.next()).is_pending());
        peers.respond(0, Response::Success);
        let responses: Vec<_> = responses.map(Result::unwrap).collect().await;
        assert_eq!(responses, [Ok(Some(id(1, 1))), Ok(Some(id(1, 2)))]);
    });
}

#[test]
fn a_rejected_append_ends_the_stream_and_does_not_count_as_an_ack() {
    Glommio::run(async {
        let higher = Vote::new(2, 3);
        for (response, expected) in [
            (
                Response::Conflict,
                Some(AppendError::Conflict {
                    log_id: id(1, 0),
                    hint: None,
                }),
            ),
            (
                Response::HigherVote(higher),
                Some(AppendError::HigherVote(higher)),
            ),
            // The peer acknowledges more than was sent.
            (Response::PartialSuccess(Some(id(1, 2))), None),
        ] {
            let (peers, mut client) = mock_peer_and_client().await;
            let responses = send_two_appends(&mut client).await;
            peers.respond(0, response);
            peers.respond(1, Response::Success);
            let responses: Vec<_> = responses.map(Result::ok).collect().await;
            assert_eq!(responses, [expected.map(Err)]);
            assert_eq!(client.context.acks.last_acked_send_time(2), None);
        }
    });
}

#[test]
fn an_ack_confirms_leadership_only_as_of_the_time_its_append_was_sent() {
    Glommio::run(async {
        let (peers, mut client) = mock_peer_and_client().await;
        let acks = client.context.acks.clone();
        let before = acks.send_watermark();
        let mut responses = send_two_appends(&mut client).await;
        let after = acks.send_watermark();
        peers.respond(0, Response::Success);
        responses.next().await.unwrap().unwrap().unwrap();
        assert!(acks.has_acked_after(2, before) && !acks.has_acked_after(2, after));
    });
}

/// A follower acknowledges heartbeats without waiting for its disk. So an empty append from the replication stream must
/// not be sent as a heartbeat, or entries would count as replicated before they are durable.
#[test]
fn an_empty_append_from_the_replication_stream_is_not_sent_as_a_heartbeat() {
    Glommio::run(async {
        let (peers, mut client) = mock_peer_and_client().await;
        let empty = || AppendEntriesRequest {
            entries: Vec::new(),
            ..append_request(1)
        };
        let heartbeat = Box::pin(stream::once(async move { empty() }));
        let responses = client.stream_append(heartbeat, rpc_option()).await;
        assert!(poll!(responses.unwrap().count()).is_ready());
        let probe = stream::iter([empty()]).chain(stream::poll_fn(|_| std::task::Poll::Pending));
        let mut responses = client.stream_append(probe, rpc_option()).await.unwrap();
        assert!(poll!(responses.next()).is_pending());
        assert_eq!(peers.response_senders.borrow().len(), 1);
    });
}

#[test]
fn an_unreachable_peer_grants_no_pre_vote() {
    Glommio::run(async {
        let request = VoteRequest::new(Vote::new(2, 1), None);
        mock_peer_and_client()
            .await
            .1
            .pre_vote(request, rpc_option())
            .await
            .unwrap_err();
    });
}

#[test]
fn a_snapshot_transfer_ends_when_it_is_cancelled() {
    Glommio::run(async {
        let (_, mut client) = mock_peer_and_client().await;
        let snapshot = Snapshot {
            meta: Default::default(),
            snapshot: stream::empty().boxed_local(),
        };
        let cancel = async { ReplicationClosed::new("cancelled") };
        let sent = client.full_snapshot(Vote::new_committed(1, 1), snapshot, cancel, rpc_option());
        let sent = futures::FutureExt::now_or_never(sent);
        assert!(matches!(sent, Some(Err(StreamingError::Closed(_)))));
    });
}
