//! Connection classes. Each kind of traffic to a peer has its own TCP connection, to avoid head-of-line blocking.

use std::time::Duration;

use super::frame::FrameError;
use crate::base::limits::{
    PEER_CALL_TIMEOUT_MS, PEER_CHUNK_BYTES_MAX, PEER_EVENTUAL_TIMEOUT_MS, PEER_FRAME_BYTES_MAX,
    PEER_VOTE_BYTES_MAX, PEER_VOTE_TIMEOUT_MS,
};

/// The kind of traffic that a connection to a peer carries. Responses return on the same connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum ConnectionClass {
    /// Votes, pre-votes, heartbeats, ReadIndex confirmations, lease promises and leadership transfers.
    Votes,
    /// Log replication (AppendEntries).
    Entries,
    /// Checkpoints.
    CheckpointTransfer,
    /// RPCs between nodes that are not part of Raft.
    NodeRpc,
    /// Replication of eventually consistent databases, which may be bulky but is not latency-sensitive.
    EventualDatabases,
    /// A connection to another node, through this one; see [`tunnel`](super::tunnel). From cluster version 4 on.
    Tunnel,
    /// The keys and scripts of a slot move, and large changes of the shared catalog. From cluster version 4 on.
    MovePieces,
}

/// The kind of a request. The discriminant is the `kind` byte of its frame. A response is matched to its request by the
/// frame's id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestKind {
    Append = 1,
    Heartbeat = 2,
    Vote = 3,
    PreVote = 4,
    TransferLeader = 5,
    /// A non-Raft RPC; see [`PeerCall`](super::PeerCall).
    NodeRpc = 6,
    /// Starts or resumes a checkpoint transfer.
    StartCheckpoint = 7,
    CheckpointChunk = 8,
    /// Completes a checkpoint transfer.
    InstallCheckpoint = 9,
    /// Asks whether the receiver still follows a leader, for ReadIndex. Below cluster version 4, only that leader asks.
    ConfirmLeader = 10,
    /// An append or heartbeat that lets the receiver vote at any time. Sent from cluster version 3 on.
    AppendWithoutLease = 11,
    HeartbeatWithoutLease = 12,
    /// The response echoes the payload. Sent from cluster version 4 on, like the next three.
    Probe = 13,
    /// Asks the receiver to connect to the node whose address is the payload.
    OpenTunnel = 14,
    /// Asks the receiver to hold its next vote, for the sender's read lease.
    RequestPromise = 15,
    /// Tells a follower how far the sender, its leader, has synced the log.
    SyncNotice = 16,
    /// Asks whether the receiver would accept a leadership transfer.
    WouldAcceptLeadership = 30,
}

/// The frame kind of a successful response.
pub(super) const RESPONSE: u8 = 128;
/// The frame kind of a rejection. The payload is the reason.
pub(super) const REFUSAL: u8 = 129;
/// The kind of an unsolicited frame: the follower that sends it cannot call its leader. The payload is empty, or
/// [`ELECTABLE`]; older releases ignore it.
pub(super) const CALLS_FAIL: u8 = 130;
/// The follower could be elected without the leader's vote.
pub(super) const ELECTABLE: &[u8] = &[1];

impl ConnectionClass {
    pub(super) fn to_byte(self) -> u8 {
        match self {
            ConnectionClass::Votes => 1,
            ConnectionClass::Entries => 2,
            ConnectionClass::CheckpointTransfer => 3,
            ConnectionClass::NodeRpc => 4,
            ConnectionClass::EventualDatabases => 5,
            ConnectionClass::Tunnel => 6,
            ConnectionClass::MovePieces => 7,
        }
    }

    pub(super) fn from_byte(number: u8) -> Option<ConnectionClass> {
        let all = [
            ConnectionClass::Votes,
            ConnectionClass::Entries,
            ConnectionClass::CheckpointTransfer,
            ConnectionClass::NodeRpc,
            ConnectionClass::EventualDatabases,
            ConnectionClass::Tunnel,
            ConnectionClass::MovePieces,
        ];
        all.into_iter().find(|class| class.to_byte() == number)
    }

    /// Decodes a request's kind.
    ///
    /// # Errors
    /// If the kind is not allowed on this class of connection.
    pub(super) fn decode_kind(self, number: u8) -> Result<RequestKind, FrameError> {
        let kinds: &[RequestKind] = match self {
            ConnectionClass::Votes => &[
                RequestKind::ConfirmLeader,
                RequestKind::RequestPromise,
                RequestKind::WouldAcceptLeadership,
                RequestKind::Heartbeat,
                RequestKind::HeartbeatWithoutLease,
                RequestKind::Vote,
                RequestKind::PreVote,
                RequestKind::TransferLeader,
            ],
            ConnectionClass::Entries => &[
                RequestKind::Append,
                RequestKind::AppendWithoutLease,
                RequestKind::SyncNotice,
                RequestKind::Probe,
            ],
            ConnectionClass::CheckpointTransfer => &[
                RequestKind::StartCheckpoint,
                RequestKind::CheckpointChunk,
                RequestKind::InstallCheckpoint,
            ],
            ConnectionClass::NodeRpc
            | ConnectionClass::EventualDatabases
            | ConnectionClass::MovePieces => &[RequestKind::NodeRpc, RequestKind::Probe],
            ConnectionClass::Tunnel => &[RequestKind::OpenTunnel],
        };
        let kind = kinds.iter().find(|kind| **kind as u8 == number);
        kind.copied().ok_or(FrameError::UnexpectedKind(number))
    }

    /// The maximum payload size of a frame on this class of connection.
    pub(super) fn frame_bytes_max(self) -> usize {
        match self {
            ConnectionClass::Votes | ConnectionClass::Tunnel => PEER_VOTE_BYTES_MAX,
            ConnectionClass::CheckpointTransfer => PEER_CHUNK_BYTES_MAX,
            ConnectionClass::Entries
            | ConnectionClass::NodeRpc
            | ConnectionClass::EventualDatabases
            | ConnectionClass::MovePieces => PEER_FRAME_BYTES_MAX,
        }
    }

    /// The maximum size of the receive buffer on the side that reads requests.
    pub(super) fn request_buffer_bytes(self) -> usize {
        match self {
            ConnectionClass::Votes | ConnectionClass::Tunnel => 4 * 1024,
            ConnectionClass::NodeRpc | ConnectionClass::EventualDatabases => 64 * 1024,
            ConnectionClass::Entries
            | ConnectionClass::CheckpointTransfer
            | ConnectionClass::MovePieces => 256 * 1024,
        }
    }

    /// The maximum size of the receive buffer on the side that reads responses.
    pub(super) fn response_buffer_bytes(self) -> usize {
        match self {
            ConnectionClass::Votes
            | ConnectionClass::Entries
            | ConnectionClass::CheckpointTransfer
            | ConnectionClass::Tunnel => 4 * 1024,
            ConnectionClass::NodeRpc
            | ConnectionClass::MovePieces
            | ConnectionClass::EventualDatabases => 64 * 1024,
        }
    }

    /// Whether a FIN on such a connection shows that the peer has exited; see [`callers`](super::callers). The others
    /// are closed when idle, and a leader that is cut off closes the connection of its repeater.
    pub(super) fn shows_exit(self) -> bool {
        matches!(self, ConnectionClass::NodeRpc | ConnectionClass::Entries)
    }

    /// Whether a fault of such a link has consequences; see [`repair`](super::repair).
    pub(super) fn is_repaired(self) -> bool {
        self.decode_kind(RequestKind::Probe as u8).is_ok()
    }

    /// How long a connection with pending requests may make no progress before it is considered dead.
    pub(super) fn response_timeout(self) -> Duration {
        Duration::from_millis(match self {
            ConnectionClass::Votes | ConnectionClass::Tunnel => PEER_VOTE_TIMEOUT_MS,
            ConnectionClass::Entries
            | ConnectionClass::CheckpointTransfer
            | ConnectionClass::NodeRpc
            | ConnectionClass::MovePieces => PEER_CALL_TIMEOUT_MS,
            ConnectionClass::EventualDatabases => PEER_EVENTUAL_TIMEOUT_MS,
        })
    }
}
