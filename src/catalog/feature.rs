//! The behaviours that depend on the cluster version. Code asks for a [`Feature`], and never compares versions.
//!
//! A log entry replays under the version of its time, so a feature's version never changes. A new command or setting
//! needs no feature: its version is in its table.

use super::Catalog;
use super::version::{FIFTH, FOURTH, SECOND, THIRD};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// The options, errors and limits of Redis 8.8 and Valkey 9.1 in commands that version 1 has.
    ExtendedCommands,
    /// More arguments than `ARGS_MAX_VERSION_1`.
    LongRequests,
    /// The log keeps the case of a command's name.
    CommandNameCase,
    /// Scripts can publish and call more commands, and have configurable limits.
    ScriptExtensions,
    /// `FCALL` finds a function whatever the case of its name.
    FunctionNamesIgnoreCase,
    /// While the cluster replicates from a source, a transaction or script is refused only if it writes.
    SourceTransactions,
    /// A source's messages and stream reads are replicated, its batches are larger, and dropped writes are counted.
    SourceFidelity,
    /// No expiry exceeds `EXPIRY_MS_MAX`.
    ClampedExpiry,
    /// The consumer group semantics of `StreamRules::V2`.
    StreamRules2,
    /// A checkpoint packs a slot's short entries into few rows.
    PackedCheckpointRows,
    /// Pops have ids, and can be returned or redelivered.
    ConfirmedPops,
    /// `keyspace-scope cluster`, and the commands on the keys of a slot or of one group.
    ClusterScope,
    /// The default `script-max-memory` is capped by the lowest node's limit.
    SharedScriptMemoryLimit,
    /// The users on disk are current.
    SavedUsers,
    /// A script that has had no effect can be stopped.
    ProvisionalScripts,
    /// Epochs and generations tell a group's logs apart after an aborted split or a forced recovery.
    Epochs,
    /// `RAFT MOVE` and `RAFT RETIRE`.
    SlotMoves,
    /// Each replica drops the keys of other groups on its own.
    LocalKeyDrop,
    /// A follower has several forward calls in flight.
    CallPipelining,
    /// Any member can tell the outcome of a call.
    CallIds,
    /// Followers can elect a successor without waiting for the lease.
    LeaseWaiver,
    /// `WITH ONCE`.
    Once,
    /// `CLIENT NO-TOUCH` is logged.
    NoTouch,
    /// The wording of help, documentation and errors.
    RevisedTexts,
    /// Hexadecimal floats are accepted, `HPERSIST` revives no field, and a value `get` is no option of `SET`.
    CorrectedCommands,
    /// A digest covers only a part of a large value.
    BoundedDigests,
    /// Confirmed digests are in the log.
    LoggedDigests,
    /// A script runs under the `rename-command` lines of its client's node.
    LoggedRenames,
    /// A script that may write sees no state that depends on the number of shards.
    LogicalState,
    /// A `SCAN` cursor names no shard.
    ShardlessScanCursor,
    /// Nodes probe their links, relay each other's calls, and report failing calls to the leader.
    LinkRepair,
    /// The keys of a slot move have their own connection.
    MoveConnection,
    /// Voters promise to hold their next vote, which gives the leader a read lease.
    ReadLease,
    /// A follower confirms the leader with other voters itself, while it asks for a read index.
    ParallelConfirmation,
    /// A follower of three commits an entry that it and the leader have written.
    SyncNotices,
    /// A transaction over several groups checks its scripts before it commits, and runs them as they were checked.
    PreparedScripts,
    /// A step of a transaction or a move records the positions in other groups' logs that it depends on.
    LoggedCauses,
    /// The groups take the checkpoints of a backup at one instant.
    BackupCuts,
    /// A call with commands names their clients.
    ClientTables,
    /// `RAFT MOVE .. EVICT` and `RAFT MOVE CAPACITY`.
    EvictingMoves,
    /// A slot move sends large values in patches, and the keys' access clocks.
    MovePatches,
    /// JSON documents and Bloom filters, which `RESTORE` and a source's snapshot can bring without their commands.
    ModuleTypes,
    /// A flush counts as a deletion only in the hash slots that have keys.
    FlushBySlot,
    /// Version 3 of the Lua engine.
    LuaEngine3,
    /// A change cannot lower the version that the catalog's row, and so a checkpoint, holds.
    MonotonicVersionRow,
    /// A custom command sees only logical state if the script that calls it may write. The script is never charged for
    /// it as for a built-in command with a similar name.
    NestedCustomCommands,
    /// A source's custom command without keys is dropped, like any other write, if its database is eventual.
    EventualCustomCommands,
    /// `COMMAND INFO` reports -1 as the last key of a custom command whose keys end with its arguments.
    OpenKeyRanges,
    /// Every leader grants leases on the users.
    UserLeases,
    /// The catalog records that a restore is unfinished, and when the last one began.
    MarkedRestores,
    /// Each process that leads a group logs a random id, which tells the log from that of a copy.
    LoggedRuns,
    /// `REPLICAOF` exposes the keys of an unfinished full sync only after a confirmation, and no script runs on them.
    GuardedFullSync,
    /// No client reads between the log entries of a source's transaction.
    GuardedSourceTransactions,
    /// The messages of a transaction with key commands are in its log entry.
    LoggedMessages,
    /// A script that the server stops is undone, and one with an effect cannot read an access clock.
    UndoneScripts,
    /// A script gets the subscriber counts of channels that are not among its arguments.
    ComputedChannels,
    /// `notify-keyspace-events` and `CLIENT PAUSE` hold for the whole cluster.
    ClusterWideClients,
    /// Unless they are set, `keyspace-scope` is `cluster` and `ordered-pipelines` is `yes`. A pop keeps its key's expiry,
    /// and `WATCH` of an absent key ignores the deletion of other keys.
    OneServerByDefault,
    /// A flush of several groups is a transaction.
    AtomicFlush,
    /// Blocking commands over several slots, `KEYS` and `DBSIZE` see all groups at one instant.
    OneInstant,
    /// A node asks a slow group whether it is working, and if so keeps waiting for it.
    Liveness,
    /// A node asks the other groups for a script that it does not know.
    ScriptLookups,
    /// A slot lists its last deleted keys, so that `WATCH` of an absent key ignores the others.
    DeletedKeyLists,
    /// An unconfirmed pop keeps its key's expiry.
    PopExpiry,
    /// Deleting or replacing a key drops its unconfirmed pops.
    PurgedPops,
    /// `SWAPDB` changes the `OBJECT VERSION` of every key in both databases.
    SwappedVersions,
    /// The log may use only the custom commands and types that all members have.
    DeployedRegistrations,
    /// The hash of a typed map is marked as such, and loses single entries to eviction.
    EvictableMaps,
    /// A receipt and a calling script get a NaN as `nan`.
    NanReplies,
    /// A script cannot call `FLUSHALL` while there are eventual databases, which it would skip.
    CompleteFlushall,
    /// The record of an eventual counter has the times of its increments, and nodes exchange what they know of deleted
    /// keys. Only then are tombstones dropped during an outage.
    EventualHistory,
}

impl Feature {
    /// The first cluster version that has this feature.
    #[inline]
    pub const fn version(self) -> u16 {
        match self {
            Feature::ExtendedCommands
            | Feature::LongRequests
            | Feature::CommandNameCase
            | Feature::ScriptExtensions
            | Feature::FunctionNamesIgnoreCase
            | Feature::SourceTransactions
            | Feature::SourceFidelity
            | Feature::ClampedExpiry
            | Feature::StreamRules2
            | Feature::PackedCheckpointRows => SECOND,
            Feature::ConfirmedPops
            | Feature::ClusterScope
            | Feature::SharedScriptMemoryLimit
            | Feature::SavedUsers
            | Feature::ProvisionalScripts
            | Feature::Epochs
            | Feature::SlotMoves
            | Feature::LocalKeyDrop
            | Feature::CallPipelining
            | Feature::CallIds
            | Feature::LeaseWaiver
            | Feature::Once
            | Feature::NoTouch
            | Feature::RevisedTexts
            | Feature::CorrectedCommands
            | Feature::BoundedDigests => THIRD,
            Feature::LoggedDigests
            | Feature::LoggedRenames
            | Feature::LogicalState
            | Feature::ShardlessScanCursor
            | Feature::LinkRepair
            | Feature::MoveConnection
            | Feature::EvictingMoves
            | Feature::MovePatches
            | Feature::ModuleTypes
            | Feature::FlushBySlot
            | Feature::LuaEngine3
            | Feature::ReadLease
            | Feature::ParallelConfirmation
            | Feature::SyncNotices
            | Feature::PreparedScripts
            | Feature::LoggedCauses
            | Feature::BackupCuts
            | Feature::ClientTables => FOURTH,
            Feature::MonotonicVersionRow
            | Feature::UserLeases
            | Feature::MarkedRestores
            | Feature::LoggedRuns
            | Feature::GuardedFullSync
            | Feature::GuardedSourceTransactions
            | Feature::LoggedMessages
            | Feature::UndoneScripts
            | Feature::ComputedChannels
            | Feature::ClusterWideClients
            | Feature::OneServerByDefault
            | Feature::AtomicFlush
            | Feature::OneInstant
            | Feature::Liveness
            | Feature::ScriptLookups
            | Feature::DeletedKeyLists
            | Feature::PopExpiry
            | Feature::PurgedPops
            | Feature::SwappedVersions
            | Feature::DeployedRegistrations
            | Feature::EvictableMaps
            | Feature::NanReplies
            | Feature::CompleteFlushall
            | Feature::EventualHistory
            | Feature::NestedCustomCommands
            | Feature::EventualCustomCommands
            | Feature::OpenKeyRanges => FIFTH,
        }
    }

    #[inline]
    pub const fn is_in(self, cluster_version: u16) -> bool {
        cluster_version >= self.version()
    }
}

impl Catalog {
    #[inline]
    pub fn supports(&self, feature: Feature) -> bool {
        #[cfg(feature = "sim")]
        if is_withheld_by_bug(feature) {
            return false;
        }
        feature.is_in(self.version())
    }
}

/// Whether a planted bug brings back the fault that `feature` has removed.
#[cfg(feature = "sim")]
fn is_withheld_by_bug(feature: Feature) -> bool {
    use crate::rt::sim::{Bug, has_bug};
    has_bug(match feature {
        Feature::UndoneScripts => Bug::KeepStoppedScript,
        Feature::LoggedMessages => Bug::PublishOutsideLog,
        Feature::AtomicFlush => Bug::FlushGroupsSeparately,
        // Its further rounds would hide most gaps in the coverage.
        Feature::OneInstant => Bug::SkipCoverageCheck,
        Feature::DeletedKeyLists => Bug::WatchWholeSlot,
        _ => return false,
    })
}
