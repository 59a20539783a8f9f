//! The opcodes of *calls*: the RPCs between nodes that are not part of Raft. `node/peer_dispatch.rs` maps them to
//! handlers.
//!
//! Nodes of different releases call each other, so an opcode is never changed or reused. A node responds to an unknown
//! opcode with [`unsupported`](super::response::unsupported).
//!
//! A *group* is a Raft group; a *split* moves some of a group's nodes and hash slots into a new group. The *shared
//! catalog* is the replicated state that all groups have a copy of: settings, users, libraries and loaded scripts.

/// Defines the enum and its decoder from one list, so that the decoder cannot miss a variant.
macro_rules! peer_calls {
    ($($(#[$doc:meta])* $name:ident = $opcode:literal,)*) => {
        /// The kind of a call between nodes: the first byte of its request.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[repr(u8)]
        pub enum PeerCall {
            $($(#[$doc])* $name = $opcode,)*
        }

        impl PeerCall {
            /// Decodes a request's first byte. Returns `None` if the request is empty or the opcode is unknown.
            pub fn from_request(request: &[u8]) -> Option<PeerCall> {
                match *request.first()? {
                    $($opcode => Some(PeerCall::$name),)*
                    _ => None,
                }
            }
        }
    };
}

// The comment above each section names the module that documents the payloads of its calls.
peer_calls! {
    // node/cluster/rpc.rs
    /// Forwards a follower's batches of writes to the leader, which proposes them.
    ForwardWrites = 1,
    /// Asks the leader up to which index each member has replicated the log.
    ReplicationProgress = 7,
    /// Makes a node fsync its log up to a given index.
    SyncLog = 8,
    /// Asks whether a node is busy with a long-running script, or leads without a quorum.
    IsBusyWithScript = 16,
    /// Runs client requests on the leader, on behalf of a node that cannot apply the log.
    RunOnLeader = 24,
    /// Makes the leader log an empty batch after all batches that it has accepted from the caller.
    FenceWrites = 25,
    /// As `RunOnLeader`, with an id by which the outcome can be queried.
    RunOnLeaderWithId = 26,
    /// As `ForwardWrites`, with the id of the call that must be logged first.
    ForwardWritesPipelined = 28,
    KillScripts = 29,

    // node/cluster/read_index.rs
    /// Asks the leader for a read index.
    ReadIndex = 2,
    /// As `ReadIndex`, with the voters that the caller asks to confirm the leader.
    ReadIndexWithVoters = 33,

    // node/cluster/group_time.rs
    /// Asks for a voter's system clock, and for the group's time.
    VoterClock = 37,

    // node/cluster/digests/
    /// Fetches the checksums of a node's keys and values, which are compared to detect replicas that have diverged.
    KeyspaceDigests = 6,
    /// As `KeyspaceDigests`, and also whether the node has found itself to differ.
    CompareDigests = 30,
    /// Fetches a node's checksum of each key in a range.
    KeyDigests = 31,
    /// Runs `RAFT DIFF` on the leader.
    DiffKeys = 32,

    // node/cluster/settle.rs
    /// Asks what became of commands that were sent with an id.
    CallOutcome = 27,

    // node/cluster/membership_rpc.rs
    /// Asks for a node's identity.
    Hello = 3,
    /// Asks the leader to add the caller as a member.
    AdmitMember = 4,
    /// Runs a `RAFT` subcommand on the leader.
    ChangeMembership = 5,
    /// Asks for the position of a node's last log entry.
    LogEnd = 9,
    /// Asks the leader to add the caller as a learner.
    AdmitLearner = 17,
    /// Tells a node that an operator adds it as a learner, so that it does not ask for a vote.
    KeepRole = 19,

    // node/cluster/initial_settings.rs
    /// Exchanges the cluster-wide settings of the nodes of a bootstrap.
    InitialSettings = 43,

    // node/cluster/witness_users.rs
    /// Asks for the cluster's users.
    ClusterUsers = 44,

    // node/cluster/rival.rs
    /// Asks whether a node serves in another cluster that is configured as the caller's.
    IsRival = 45,

    // node/cluster/presence.rs
    /// Asks the leader which members it can reach.
    ReachableMembers = 12,

    // node/cluster/access_reports.rs
    /// Reports a follower's key accesses to the leader, which uses them to choose the keys to evict.
    AccessReport = 13,

    // node/cluster/checkpoint_turn.rs
    /// Asks the leader for the turn to write a checkpoint, or releases it.
    CheckpointTurn = 18,

    // node/cluster/removal.rs
    /// Asks whether the caller is still a member.
    IsMember = 23,

    // node/cluster/bootstrap.rs
    /// Asks a node to promise that it will bootstrap a new cluster only with the caller. This is not a Raft vote.
    BootstrapPromise = 42,

    // node/cluster/referral.rs
    /// Asks whether a node would take the clients of the caller, which is stopping.
    HandoffOffer = 60,
    /// Tells the leader that a Sentinel client is being sent to it.
    SentinelReferral = 61,

    // node/cluster/info_requests.rs
    /// Asks for the `INFO` fields from which the cluster's health is evaluated.
    NodeInfo = 62,

    // raft/network/checkpoint_progress.rs
    /// Announces the estimated size of the checkpoint that the caller is sending.
    CheckpointSize = 63,

    // features/pubsub/relay.rs
    /// Delivers pub/sub messages.
    PubSubMessages = 10,
    /// Asks for a node's subscriber counts.
    ChannelCounts = 11,
    /// Announces that pub/sub messages were dropped.
    PubSubMessagesDropped = 14,
    /// Waits until the receiver has delivered the messages that scripts published up to a log index, so that later
    /// pub/sub messages cannot overtake them.
    WaitForScriptMessages = 15,
    /// Waits until the receiver has delivered the pub/sub messages that it has queued for the caller.
    WaitForQueuedMessages = 120,

    // features/eventual/sync/
    /// Synchronizes the eventually consistent databases.
    EventualConsistencySync = 72,

    // node/groups/mod.rs
    /// Asks what a node knows about the cluster's Raft groups.
    GroupReports = 80,
    /// Runs client commands that a node of another group has forwarded.
    RunForwardedCommands = 81,
    /// Waits until replicas have acknowledged a write that another group forwarded, for `WAIT`.
    WaitForForwardedWriteAcks = 82,
    /// Asks for the differences that bring the caller's copy of the shared catalog up to date.
    CatalogDifference = 83,
    /// Makes a group update its copy of the shared catalog to a given revision.
    UpdateSharedCatalog = 84,
    /// Asks for the risks that block `RAFT SPLIT` unless `FORCE` is given.
    SplitObjections = 85,
    /// Asks for a node's slot range, which it reports only once it has deleted all keys outside that range.
    SlotsIfNoUnownedKeys = 86,
    /// Asks the group that is being split to hand over the new group's slots. The response says whether the split is
    /// committed or aborted.
    DecideSplit = 87,
    /// Fetches a node's copy of the shared catalog.
    SharedCatalog = 88,
    /// Reserved and never sent. A receiver checks the cluster id, then rejects the call.
    GroupReserved = 89,
    /// As `RunForwardedCommands`, with an id by which the outcome can be queried.
    RunForwardedCommandsWithId = 90,
    /// Asks a group's leader for its part in a slot move.
    MoveSlots = 91,
    /// Waits for a group's next key events.
    PollKeyEvents = 92,
    /// As `CatalogDifference`, but fails if the response would delay the connection's other calls.
    SmallCatalogDifference = 93,
    /// A step towards checkpoints of all groups at one instant.
    BackupCut = 94,

    // node/groups/user_leases/
    /// Asks a leader to renew the caller's lease on the users.
    RenewUserLease = 95,
    /// Waits until no node holds a lease from a group on users that have changed.
    SettleUsers = 96,

    // node/groups/clients/
    /// Lists, kills, unblocks or finds a node's clients, or makes it catch up with its log.
    QueryClients = 110,
    /// Makes a node poll the caller for the invalidations that are redirected to one of its clients.
    AttachRedirect = 111,
    /// Waits for such invalidations.
    PollRedirects = 112,
}

impl PeerCall {
    /// Whether the call is a *fence*: after it, the receiver serves no call that the caller has sent before it, not even
    /// one that is still in flight on a broken connection.
    pub fn is_fence(self) -> bool {
        matches!(self, PeerCall::FenceWrites | PeerCall::CallOutcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn opcodes_keep_their_released_values() {
        let released = [
            (1, PeerCall::ForwardWrites),
            (2, PeerCall::ReadIndex),
            (3, PeerCall::Hello),
            (4, PeerCall::AdmitMember),
            (5, PeerCall::ChangeMembership),
            (6, PeerCall::KeyspaceDigests),
            (7, PeerCall::ReplicationProgress),
            (8, PeerCall::SyncLog),
            (9, PeerCall::LogEnd),
            (10, PeerCall::PubSubMessages),
            (11, PeerCall::ChannelCounts),
            (12, PeerCall::ReachableMembers),
            (13, PeerCall::AccessReport),
            (14, PeerCall::PubSubMessagesDropped),
            (15, PeerCall::WaitForScriptMessages),
            (16, PeerCall::IsBusyWithScript),
            (17, PeerCall::AdmitLearner),
            (18, PeerCall::CheckpointTurn),
            (19, PeerCall::KeepRole),
            (23, PeerCall::IsMember),
            (24, PeerCall::RunOnLeader),
            (25, PeerCall::FenceWrites),
            (26, PeerCall::RunOnLeaderWithId),
            (27, PeerCall::CallOutcome),
            (28, PeerCall::ForwardWritesPipelined),
            (29, PeerCall::KillScripts),
            (30, PeerCall::CompareDigests),
            (31, PeerCall::KeyDigests),
            (32, PeerCall::DiffKeys),
            (33, PeerCall::ReadIndexWithVoters),
            (37, PeerCall::VoterClock),
            (42, PeerCall::BootstrapPromise),
            (43, PeerCall::InitialSettings),
            (44, PeerCall::ClusterUsers),
            (45, PeerCall::IsRival),
            (60, PeerCall::HandoffOffer),
            (61, PeerCall::SentinelReferral),
            (62, PeerCall::NodeInfo),
            (63, PeerCall::CheckpointSize),
            (72, PeerCall::EventualConsistencySync),
            (80, PeerCall::GroupReports),
            (81, PeerCall::RunForwardedCommands),
            (82, PeerCall::WaitForForwardedWriteAcks),
            (83, PeerCall::CatalogDifference),
            (84, PeerCall::UpdateSharedCatalog),
            (85, PeerCall::SplitObjections),
            (86, PeerCall::SlotsIfNoUnownedKeys),
            (87, PeerCall::DecideSplit),
            (88, PeerCall::SharedCatalog),
            (89, PeerCall::GroupReserved),
            (90, PeerCall::RunForwardedCommandsWithId),
            (91, PeerCall::MoveSlots),
            (92, PeerCall::PollKeyEvents),
            (93, PeerCall::SmallCatalogDifference),
            (94, PeerCall::BackupCut),
            (95, PeerCall::RenewUserLease),
            (96, PeerCall::SettleUsers),
            (110, PeerCall::QueryClients),
            (111, PeerCall::AttachRedirect),
            (112, PeerCall::PollRedirects),
            (120, PeerCall::WaitForQueuedMessages),
        ];
        let decode = |opcode| Some((opcode, PeerCall::from_request(&[opcode])?));
        let decoded: Vec<_> = (0..=u8::MAX).filter_map(decode).collect();
        assert_eq!(decoded, released);
        assert!(released.iter().all(|(opcode, call)| *call as u8 == *opcode));
        assert_eq!(PeerCall::from_request(&[]), None);
    }
}
