//! The table of configuration directives.

use std::time::Duration;

use crate::base::duration::{MICROSECOND, MILLISECOND, MINUTE, SECOND};
use crate::base::limits::{
    CORES_MAX, HANDOFF_TIMEOUT_S_MAX, MEMBERS_MAX, NO_QUORUM_TIMEOUT_MS_MAX,
    NO_QUORUM_TIMEOUT_MS_MIN,
};

use super::directive::{Directive, Effect, ValueKind};
use super::eviction::POLICY_NAMES;
use super::ignored::{self, IGNORED_DIRECTIVES};
use super::value::Value;

use Effect::{AclUsers, ClusterWide, DefaultOnly, Fixed, Ignored, Runtime, Startup};
use ValueKind::{Addresses, CoreList, Endpoint, Flag, Lines, List, SavePoints, Text, Word};

/// Identifies a directive. The discriminant is its index in the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Name {
    Port,
    Bind,
    ProtectedMode,
    TcpBacklog,
    TcpKeepalive,
    Timeout,
    Maxclients,
    ClientOutputBufferLimit,
    ClientQueryBufferLimit,
    MaxmemoryClients,
    ProtoMaxBulkLen,
    Unixsocket,
    Unixsocketperm,
    Unixsocketgroup,
    TlsPort,
    TlsCertFile,
    TlsKeyFile,
    TlsKeyFilePass,
    TlsCaCertFile,
    TlsCaCertDir,
    TlsAuthClients,
    TlsAuthClientsUser,
    TlsProtocols,
    TlsCiphers,
    TlsCiphersuites,
    TlsSessionCaching,
    HttpPort,
    HttpBind,
    HttpTls,
    Requirepass,
    Aclfile,
    User,
    AclPubsubDefault,
    AcllogMaxLen,
    ResetDefaultUser,
    Cores,
    CoreList,
    RaftCore,
    IoBackend,
    SpinUs,
    Durability,
    MinDurability,
    PopRedelivery,
    SlotMoveRate,
    SlotMovePauseMax,
    KeyspaceScope,
    OrderedPipelines,
    Consistency,
    ReadonlyConsistency,
    Dir,
    LogBackend,
    LogSegmentSize,
    CheckpointLogSize,
    CheckpointSliceUs,
    CheckpointSendRate,
    BackupDir,
    BackupEvery,
    BackupKeep,
    ArchiveDir,
    ArchiveEvery,
    ArchiveKeep,
    ChangeFeedSize,
    FollowerMode,
    ReportedRole,
    NoQuorumError,
    NoQuorumTimeout,
    SentinelMasterName,
    HandoffTimeout,
    HandoffAddress,
    ReadLease,
    ClusterPeers,
    Expect,
    Groups,
    Join,
    JoinAs,
    Discover,
    ClusterSecret,
    ClusterSecretOld,
    ClusterInsecure,
    AnnounceAddress,
    Zone,
    Witness,
    PeerPort,
    ClusterHeartbeatMs,
    ClusterElectionMs,
    ClusterVoteAfterLoss,
    ClusterVersionMax,
    SkipScriptsOfEntry,
    EventualSyncMs,
    TlsCluster,
    Loglevel,
    Logfile,
    Daemonize,
    Pidfile,
    Supervised,
    SlowlogLogSlowerThan,
    SlowlogMaxLen,
    SlowlogEntryMaxArgc,
    SlowlogEntryMaxStringLen,
    CommandlogRequestLargerThan,
    CommandlogLargeRequestMaxLen,
    CommandlogReplyLargerThan,
    CommandlogLargeReplyMaxLen,
    Maxmemory,
    DisableThp,
    Activedefrag,
    ActiveDefragIgnoreBytes,
    ActiveDefragThresholdLower,
    ActiveDefragCycleMax,
    BfErrorRate,
    BfExpansionFactor,
    BfInitialSize,
    HashMaxListpackEntries,
    HashMaxListpackValue,
    HllSparseMaxBytes,
    ListMaxListpackSize,
    SetMaxIntsetEntries,
    SetMaxListpackEntries,
    SetMaxListpackValue,
    StreamIdmpDuration,
    StreamIdmpMaxsize,
    StreamNodeMaxBytes,
    StreamNodeMaxEntries,
    ZsetMaxListpackEntries,
    ZsetMaxListpackValue,
    BusyReplyThreshold,
    ScriptMaxMemory,
    ScriptMaxWork,
    ScriptUndeclaredKeys,
    MaxmemoryPolicy,
    MaxmemorySamples,
    LfuLogFactor,
    LfuDecayTime,
    EventualDatabases,
    Databases,
    Save,
    Appendonly,
    Appendfsync,
    Replicaof,
    Masterauth,
    Masteruser,
    TlsReplication,
    ReplicaModules,
    ReplBacklogSize,
    ReplBacklogTtl,
    ClusterEnabled,
    IoThreads,
    Hz,
    LatencyMonitorThreshold,
    LatencyTracking,
    NotifyKeyspaceEvents,
    TrackingTableMaxKeys,
    EnableDebugCommand,
}

impl Name {
    pub fn as_str(self) -> &'static str {
        self.directive().name
    }

    /// Whether the directive configures TLS, other than by enabling it.
    pub fn is_tls(self) -> bool {
        (Name::TlsCertFile as usize..=Name::TlsSessionCaching as usize).contains(&(self as usize))
    }

    pub(super) fn directive(self) -> &'static Directive {
        DirectiveIndex::from(self).directive()
    }
}

/// The index of a directive among all known directives: [`DIRECTIVES`] come first, in the order of [`Name`], followed
/// by the Redis directives that have no effect ([`IGNORED_DIRECTIVES`]).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct DirectiveIndex(usize);

impl From<Name> for DirectiveIndex {
    fn from(name: Name) -> DirectiveIndex {
        DirectiveIndex(name as usize)
    }
}

impl DirectiveIndex {
    /// Finds a directive by its name or an alias, ignoring case.
    pub fn find(name: &str) -> Option<DirectiveIndex> {
        let name = ignored::canonical_name(name).unwrap_or(name);
        DirectiveIndex::all().find(|index| index.directive().name.eq_ignore_ascii_case(name))
    }

    pub fn all() -> impl Iterator<Item = DirectiveIndex> {
        (0..DIRECTIVES.len() + IGNORED_DIRECTIVES.len()).map(DirectiveIndex)
    }

    pub fn as_usize(self) -> usize {
        self.0
    }

    pub fn directive(self) -> &'static Directive {
        match DIRECTIVES.get(self.0) {
            Some(directive) => directive,
            None => &IGNORED_DIRECTIVES[self.0 - DIRECTIVES.len()],
        }
    }
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

pub(super) const fn int(min: i64, max: i64) -> ValueKind {
    ValueKind::Int { min, max }
}

const fn time(unit: Duration, min: i64, max: i64) -> ValueKind {
    ValueKind::Time { unit, min, max }
}

pub(super) const fn memory(min: i64, max: i64) -> ValueKind {
    ValueKind::Memory { min, max }
}

const fn directive(
    id: Name,
    name: &'static str,
    default: &'static str,
    kind: ValueKind,
    effect: Effect,
    help: &'static str,
) -> Directive {
    Directive {
        id: Some(id),
        name,
        default,
        kind,
        effect,
        help,
    }
}

/// The value type of directives that take a count of elements or bytes.
const NON_NEGATIVE_INT: ValueKind = int(0, i64::MAX);

/// Headings of `--help`, each with the first directive under it.
pub(super) const HELP_SECTIONS: &[(&str, Name)] = &[
    ("Network", Name::Port),
    ("Users (cluster-wide)", Name::Requirepass),
    ("Cores", Name::Cores),
    ("Durability and consistency", Name::Durability),
    ("Cluster", Name::FollowerMode),
    ("Logging and process", Name::Loglevel),
    ("Encodings, scripts and eviction", Name::BfErrorRate),
    ("Redis compatibility", Name::Databases),
];

/// All directives that have a [`Name`], in the order of that enum. `--help` lists them in the same order.
#[rustfmt::skip]
pub(super) const DIRECTIVES: &[Directive] = &[
    directive(Name::Port, "port", "6379", int(0, 65535), Startup, "TCP port for clients; 0 disables it."),
    directive(Name::Bind, "bind", "127.0.0.1", List, Startup, "Addresses to listen on; a leading - makes an address optional."),
    directive(Name::ProtectedMode, "protected-mode", "yes", Flag, Runtime, "Refuse clients from other hosts while no password is set."),
    directive(Name::TcpBacklog, "tcp-backlog", "511", int(0, i32::MAX as i64), Startup, "Length of the kernel's accept queue."),
    directive(Name::TcpKeepalive, "tcp-keepalive", "300", time(SECOND, 0, i32::MAX as i64), Runtime, "TCP keepalive interval in seconds; 0 disables it."),
    directive(Name::Timeout, "timeout", "0", time(SECOND, 0, i32::MAX as i64), Runtime, "Idle client timeout in seconds; 0 disables it."),
    directive(Name::Maxclients, "maxclients", "10000", int(1, u32::MAX as i64), Runtime, "Maximum number of connected clients. Lowered at startup to fit ulimit -n."),
    directive(Name::ClientOutputBufferLimit, "client-output-buffer-limit", "normal 1gb 0 0 replica 256mb 64mb 60 pubsub 32mb 8mb 60", ValueKind::OutputLimits, Runtime, "Output buffer size at which a slow client is disconnected; 0: no limit."),
    directive(Name::ClientQueryBufferLimit, "client-query-buffer-limit", "1gb", memory(1 << 20, i64::MAX), Runtime, "Query buffer size at which a client is disconnected."),
    directive(Name::MaxmemoryClients, "maxmemory-clients", "25%", ValueKind::MemoryOrPercent, Runtime, "Total client buffer memory at which the largest client is evicted; 0: no limit."),
    directive(Name::ProtoMaxBulkLen, "proto-max-bulk-len", "512mb", memory(1 << 20, i64::MAX), Fixed("the parser's limit is a constant"), "Maximum size of an argument."),
    directive(Name::Unixsocket, "unixsocket", "\"\"", Text, Startup, "Path of a Unix socket for local clients; empty: none."),
    directive(Name::Unixsocketperm, "unixsocketperm", "0", ValueKind::Permissions, Startup, "Permissions of the Unix socket, in octal; 0: use the umask."),
    directive(Name::Unixsocketgroup, "unixsocketgroup", "\"\"", Text, Startup, "Group that owns the Unix socket; empty: the process' group."),
    directive(Name::TlsPort, "tls-port", "0", int(0, 65535), Startup, "TLS port for clients; 0 disables it. Set port 0 to require TLS."),
    directive(Name::TlsCertFile, "tls-cert-file", "\"\"", Text, Runtime, "Server certificate and chain, PEM."),
    directive(Name::TlsKeyFile, "tls-key-file", "\"\"", Text, Runtime, "Private key of the certificate, PEM."),
    directive(Name::TlsKeyFilePass, "tls-key-file-pass", "\"\"", Text, Runtime, "Passphrase of tls-key-file, if it is encrypted."),
    directive(Name::TlsCaCertFile, "tls-ca-cert-file", "\"\"", Text, Runtime, "CA certificates that verify clients and peers, PEM."),
    directive(Name::TlsCaCertDir, "tls-ca-cert-dir", "\"\"", Text, Runtime, "Directory of CA certificates that verify clients."),
    directive(Name::TlsAuthClients, "tls-auth-clients", "yes", Word(&["yes", "no", "optional"]), Runtime, "Whether clients must present a certificate."),
    directive(Name::TlsAuthClientsUser, "tls-auth-clients-user", "off", Word(&["CN", "URI", "off"]), Runtime, "Field of a client certificate that names the user as which the client is logged in."),
    directive(Name::TlsProtocols, "tls-protocols", "\"\"", Text, Runtime, "TLS versions for clients, TLSv1.2 and TLSv1.3; empty: both."),
    directive(Name::TlsCiphers, "tls-ciphers", "\"\"", Text, Runtime, "TLSv1.2 ciphers for clients, as an OpenSSL cipher list; empty: all."),
    directive(Name::TlsCiphersuites, "tls-ciphersuites", "\"\"", Text, Runtime, "TLSv1.3 cipher suites for clients, separated by colons; empty: all."),
    directive(Name::TlsSessionCaching, "tls-session-caching", "yes", Flag, Runtime, "Allow TLS session resumption."),
    directive(Name::HttpPort, "http-port", "0", int(0, 65535), Startup, "Port of the HTTP API, metrics and console; 0 disables it."),
    directive(Name::HttpBind, "http-bind", "127.0.0.1", List, Startup, "Addresses for http-port. Remote clients need a user with a password."),
    directive(Name::HttpTls, "http-tls", "no", Flag, Startup, "Serve HTTPS on http-port, with tls-cert-file and tls-key-file."),
    directive(Name::Requirepass, "requirepass", "\"\"", Text, AclUsers, "Password of the default user; empty: none required."),
    directive(Name::Aclfile, "aclfile", "\"\"", Text, Startup, "ACL file with one `user name rule ..` per line, for ACL LOAD and ACL SAVE."),
    directive(Name::User, "user", "\"\"", Lines, Startup, "A user and its ACL rules, one line per user; cannot be combined with aclfile."),
    directive(Name::AclPubsubDefault, "acl-pubsub-default", "resetchannels", Word(&["resetchannels", "allchannels"]), Runtime, "Default channel permissions of a new user."),
    directive(Name::AcllogMaxLen, "acllog-max-len", "128", NON_NEGATIVE_INT, Runtime, "Maximum number of ACL LOG entries."),
    directive(Name::ResetDefaultUser, "reset-default-user", "no", Flag, Startup, "At startup, reset the default user to all permissions and requirepass (or no password)."),
    directive(Name::Cores, "cores", "0", int(0, CORES_MAX as i64), Startup, "Executor threads, one shard each; 0: chosen from the CPUs, their quota and maxmemory."),
    directive(Name::CoreList, "core-list", "\"\"", CoreList, Startup, "CPUs to pin executors to, Raft's first; empty: pinned only if the node fills the host."),
    directive(Name::RaftCore, "raft-core", "auto", Word(&["auto", "shared", "dedicated"]), Startup, "Whether Raft has a dedicated core; auto: with three or more cores."),
    directive(Name::IoBackend, "io-backend", "auto", Word(&["auto", "uring", "epoll"]), Startup, "How cores do I/O; auto: io_uring, or epoll where the kernel refuses it."),
    directive(Name::SpinUs, "spin-us", "50", time(MICROSECOND, 0, 1_000_000), Startup, "Microseconds that a core under load busy-polls before it sleeps."),
    directive(Name::Durability, "durability", "high", ValueKind::Durability, Runtime, "low: page cache; medium: fsync each second; high: fsync on a quorum; all: on all voters."),
    directive(Name::MinDurability, "min-durability", "low", ValueKind::Durability, ClusterWide, "Lowest durability of any write to a replicated database; a lower level is raised to it."),
    directive(Name::PopRedelivery, "pop-redelivery", "no", Flag, ClusterWide, "Put popped elements back unless their delivery is confirmed; may duplicate them."),
    directive(Name::SlotMoveRate, "slot-move-rate", "0", memory(0, 1 << 40), ClusterWide, "Bytes per second that a slot move copies; 0 means no limit."),
    directive(Name::SlotMovePauseMax, "slot-move-pause-max", "1000", time(MILLISECOND, 10, 600_000), ClusterWide, "Milliseconds that a slot move may pause its slots for the last changes."),
    directive(Name::KeyspaceScope, "keyspace-scope", "cluster", Word(&["group", "cluster"]), ClusterWide, "What SCAN and the like cover if partitioned. Unset, follower-mode redirect means group."),
    directive(Name::OrderedPipelines, "ordered-pipelines", "yes", Flag, ClusterWide, "With keyspace-scope cluster, keep a pipeline's commands in order across groups."),
    directive(Name::Consistency, "consistency", "linearizable", ValueKind::Consistency, Runtime, "Default consistency level of reads."),
    directive(Name::ReadonlyConsistency, "readonly-consistency", "linearizable", ValueKind::Consistency, Runtime, "Consistency level of a connection that has sent READONLY."),
    directive(Name::Dir, "dir", "./quorate-data", Text, Startup, "Data directory; one per node."),
    directive(Name::LogBackend, "log-backend", "segment", Word(&["segment", "fjall"]), Startup, "Storage backend of the Raft log."),
    directive(Name::LogSegmentSize, "log-segment-size", "64mb", memory(1 << 20, 1 << 30), Startup, "Size of a log segment file."),
    directive(Name::CheckpointLogSize, "checkpoint-log-size", "512mb", memory(1 << 20, 1 << 40), Runtime, "Log size that triggers a checkpoint, or the last checkpoint's size if that is larger."),
    directive(Name::CheckpointSliceUs, "checkpoint-slice-us", "500", time(MICROSECOND, 50, 100_000), Runtime, "Longest pause of a shard for checkpoint work, in microseconds."),
    directive(Name::CheckpointSendRate, "checkpoint-send-rate", "32mb", memory(0, 1 << 40), Runtime, "Rate limit for sending a checkpoint to a peer, in bytes per second; 0: no limit."),
    directive(Name::BackupDir, "backup-dir", "\"\"", Text, Startup, "Directory or s3://bucket/prefix for this node's scheduled backups; empty: none."),
    directive(Name::BackupEvery, "backup-every", "86400", time(SECOND, 1, i32::MAX as i64), Runtime, "Backup interval in seconds."),
    directive(Name::BackupKeep, "backup-keep", "7", int(0, i32::MAX as i64), Runtime, "Number of backups to retain; 0: all."),
    directive(Name::ArchiveDir, "archive-dir", "\"\"", Text, Startup, "Directory or s3://bucket/prefix that archives the log and checkpoints; empty: none."),
    directive(Name::ArchiveEvery, "archive-every", "10s", ValueKind::Duration { ms_min: 100, default_unit: Some(SECOND) }, Runtime, "How far the archive may lag; at least 100ms."),
    directive(Name::ArchiveKeep, "archive-keep", "7d", ValueKind::Duration { ms_min: 0, default_unit: None }, Runtime, "How far back the archive can restore; 0: never prune."),
    directive(Name::ChangeFeedSize, "change-feed-size", "0", memory(0, 1 << 40), Startup, "Bytes of key changes that the change feed retains; 0 disables the feed."),
    directive(Name::FollowerMode, "follower-mode", "forward", Word(&["forward", "redirect"]), Runtime, "Whether a follower forwards commands to the leader or replies MOVED."),
    directive(Name::ReportedRole, "reported-role", "raft", Word(&["raft", "master"]), Runtime, "With master, a follower that forwards writes is a primary in ROLE, HELLO and INFO."),
    directive(Name::NoQuorumError, "no-quorum-error", "clusterdown", Word(&["clusterdown", "loading"]), Runtime, "Error code for a command that was not applied because there is no quorum."),
    directive(Name::NoQuorumTimeout, "no-quorum-timeout", "3500", time(MILLISECOND, NO_QUORUM_TIMEOUT_MS_MIN, NO_QUORUM_TIMEOUT_MS_MAX), Runtime, "Milliseconds that a command waits for a quorum before it gets an error."),
    directive(Name::SentinelMasterName, "sentinel-master-name", "mymaster", Text, Runtime, "Master name under which Sentinel clients look up the leader."),
    directive(Name::HandoffTimeout, "handoff-timeout", "5", time(SECOND, 0, HANDOFF_TIMEOUT_S_MAX), Runtime, "Seconds that a stopping node waits for notified clients to move; 0: notify none."),
    directive(Name::HandoffAddress, "handoff-address", "\"\"", Endpoint, Runtime, "Where a stopping node sends its clients, such as a load balancer; empty: another member."),
    directive(Name::ReadLease, "read-lease", "no", Flag, Runtime, "Serve linearizable reads from a leader lease; requires clock drift of at most 10 %."),
    directive(Name::ClusterPeers, "cluster-peers", "\"\"", Addresses(MEMBERS_MAX), Startup, "Nodes that bootstrap a cluster, including this one; also host:port@peerport."),
    directive(Name::Expect, "expect", "0", int(0, MEMBERS_MAX as i64), Startup, "Number of initial voters at bootstrap; 0: all of cluster-peers."),
    directive(Name::Groups, "groups", "1", int(1, MEMBERS_MAX as i64), Startup, "Number of Raft groups that the initial voters are divided into at bootstrap."),
    directive(Name::Join, "join", "\"\"", Addresses(MEMBERS_MAX), Startup, "Members of a cluster to join instead of a bootstrap; ignored once this node is a member."),
    directive(Name::JoinAs, "join-as", "voter", Word(&["voter", "learner"]), Startup, "Whether a joining node is promoted to voter, or stays a learner, as for RAFT SPLIT."),
    directive(Name::Discover, "discover", "\"\"", List, Startup, "Peer discovery for bootstrap: dns:, kubernetes:, nats://, tls://, exec:."),
    directive(Name::ClusterSecret, "cluster-secret", "\"\"", Text, Runtime, "Shared secret that authenticates peers and encrypts their traffic."),
    directive(Name::ClusterSecretOld, "cluster-secret-old", "\"\"", Text, Runtime, "Second accepted secret, for rolling rotation; set it to cluster-secret to disable it."),
    directive(Name::ClusterInsecure, "cluster-insecure", "no", Flag, Runtime, "Accept unauthenticated remote peers, without cluster-secret or tls-cluster."),
    directive(Name::AnnounceAddress, "announce-address", "\"\"", Addresses(1), Startup, "Address advertised to clients and peers, if it differs from bind and port."),
    directive(Name::Zone, "zone", "\"\"", Text, Startup, "Failure domain, such as a room or data centre. Writes are acknowledged by two zones."),
    directive(Name::Witness, "witness", "no", Flag, Startup, "Vote but store no data, as a tiebreaker for two nodes. Cannot be changed later."),
    directive(Name::PeerPort, "peer-port", "0", int(0, 65535), Startup, "TCP port for peers; 0: port + 10000."),
    directive(Name::ClusterHeartbeatMs, "cluster-heartbeat-ms", "50", time(MILLISECOND, 5, 60_000), Startup, "Leader heartbeat interval in milliseconds."),
    directive(Name::ClusterElectionMs, "cluster-election-ms", "300", time(MILLISECOND, 15, 300_000), Startup, "Election timeout in milliseconds; a silent leader is replaced after 1.5 times as long."),
    directive(Name::ClusterVoteAfterLoss, "cluster-vote-after-loss", "no", Flag, Startup, "Vote even if a machine crash may have lost writes acknowledged at low or medium."),
    directive(Name::ClusterVersionMax, "cluster-version-max", "0", int(0, 65535), Runtime, "Keeps the cluster version from rising above this, to allow a rollback; 0: no limit."),
    directive(Name::SkipScriptsOfEntry, "skip-scripts-of-entry", "0", int(0, i64::MAX), Startup, "Log index whose scripts are skipped; must be equal on all nodes; 0: none."),
    directive(Name::EventualSyncMs, "eventual-sync-ms", "100", time(MILLISECOND, 1, 60_000), Runtime, "Replication interval of eventual databases in milliseconds."),
    directive(Name::TlsCluster, "tls-cluster", "no", Flag, Startup, "Use mutual TLS between nodes."),
    directive(Name::Loglevel, "loglevel", "notice", Word(&["debug", "verbose", "notice", "warning", "nothing"]), Runtime, "Log verbosity."),
    directive(Name::Logfile, "logfile", "\"\"", Text, Startup, "Log file; empty: standard error."),
    directive(Name::Daemonize, "daemonize", "no", Flag, Startup, "Run in the background, unless supervised."),
    directive(Name::Pidfile, "pidfile", "\"\"", Text, Startup, "File to write the process id to; empty: none."),
    directive(Name::Supervised, "supervised", "no", Word(&["no", "systemd", "auto", "upstart"]), Startup, "Notify systemd of readiness and shutdown; auto: if NOTIFY_SOCKET is set."),
    directive(Name::SlowlogLogSlowerThan, "slowlog-log-slower-than", "10000", time(MICROSECOND, -1, i64::MAX), Runtime, "Slow log threshold in microseconds; -1 disables the slow log."),
    directive(Name::SlowlogMaxLen, "slowlog-max-len", "128", NON_NEGATIVE_INT, Runtime, "Maximum number of slow log entries."),
    directive(Name::SlowlogEntryMaxArgc, "slowlog-entry-max-argc", "32", int(2, i32::MAX as i64), Runtime, "Maximum number of arguments in a slow log entry."),
    directive(Name::SlowlogEntryMaxStringLen, "slowlog-entry-max-string-len", "128", memory(1, i64::MAX), Runtime, "Maximum length of an argument in a slow log entry."),
    directive(Name::CommandlogRequestLargerThan, "commandlog-request-larger-than", "1048576", int(i64::MIN, i64::MAX), Runtime, "Size in bytes from which `COMMANDLOG` records a request; -1 disables that log."),
    directive(Name::CommandlogLargeRequestMaxLen, "commandlog-large-request-max-len", "128", int(i64::MIN, i64::MAX), Runtime, "Maximum number of entries in the log of large requests."),
    directive(Name::CommandlogReplyLargerThan, "commandlog-reply-larger-than", "1048576", int(i64::MIN, i64::MAX), Runtime, "Size in bytes from which `COMMANDLOG` records a reply; -1 disables that log."),
    directive(Name::CommandlogLargeReplyMaxLen, "commandlog-large-reply-max-len", "128", int(i64::MIN, i64::MAX), Runtime, "Maximum number of entries in the log of large replies."),
    directive(Name::Maxmemory, "maxmemory", "0", ValueKind::MemoryOrPercent, Runtime, "Memory limit for eviction or OOM errors; the lowest among voters applies; 0: no limit."),
    directive(Name::DisableThp, "disable-thp", "yes", Flag, Runtime, "No transparent huge pages; no: use them from 256 MB on, unless memory is fragmented."),
    directive(Name::Activedefrag, "activedefrag", "yes", Flag, Runtime, "Move keys and members out of sparsely used pages, to return memory to the OS."),
    directive(Name::ActiveDefragIgnoreBytes, "active-defrag-ignore-bytes", "16mb", memory(0, i64::MAX), Runtime, "Fragmentation in bytes up to which defragmentation does not run."),
    directive(Name::ActiveDefragThresholdLower, "active-defrag-threshold-lower", "6", int(0, 1000), Runtime, "The same as a percentage of the memory in use."),
    directive(Name::ActiveDefragCycleMax, "active-defrag-cycle-max", "25", int(1, 99), Runtime, "Percentage of a core's time that defragmentation takes, unless maxmemory is exceeded."),
    directive(Name::BfErrorRate, "bf-error-rate", "0.01", ValueKind::Probability, ClusterWide, "Default error rate of a new Bloom filter."),
    directive(Name::BfExpansionFactor, "bf-expansion-factor", "2", int(0, crate::base::limits::BLOOM_EXPANSION_MAX as i64), ClusterWide, "Default expansion of a new Bloom filter; 0 turns scaling off."),
    directive(Name::BfInitialSize, "bf-initial-size", "100", int(1, crate::base::limits::BLOOM_DEFAULT_CAPACITY_MAX as i64), ClusterWide, "Default capacity of a new Bloom filter."),
    directive(Name::HashMaxListpackEntries, "hash-max-listpack-entries", "512", NON_NEGATIVE_INT, ClusterWide, "Maximum number of fields in a listpack hash."),
    directive(Name::HashMaxListpackValue, "hash-max-listpack-value", "64", memory(0, i64::MAX), ClusterWide, "Maximum size of a field or value in a listpack hash."),
    directive(Name::HllSparseMaxBytes, "hll-sparse-max-bytes", "3000", memory(0, i64::MAX), ClusterWide, "Maximum size of a sparse HyperLogLog."),
    directive(Name::ListMaxListpackSize, "list-max-listpack-size", "-2", int(i32::MIN as i64, i32::MAX as i64), ClusterWide, "Maximum number of elements in a listpack list; -1 to -5: 4 to 64 KiB."),
    directive(Name::SetMaxIntsetEntries, "set-max-intset-entries", "512", NON_NEGATIVE_INT, ClusterWide, "Maximum number of members in an intset."),
    directive(Name::SetMaxListpackEntries, "set-max-listpack-entries", "128", NON_NEGATIVE_INT, ClusterWide, "Maximum number of members in a listpack set."),
    directive(Name::SetMaxListpackValue, "set-max-listpack-value", "64", NON_NEGATIVE_INT, ClusterWide, "Maximum size of a member in a listpack set."),
    directive(Name::StreamIdmpDuration, "stream-idmp-duration", "100", time(SECOND, 1, crate::base::limits::STREAM_IDMP_DURATION_S_MAX as i64), ClusterWide, "Seconds for which a new stream retains the IDs of an idempotent producer."),
    directive(Name::StreamIdmpMaxsize, "stream-idmp-maxsize", "100", int(1, crate::base::limits::STREAM_IDMP_MESSAGES_MAX as i64), ClusterWide, "Number of IDs per idempotent producer that a new stream retains."),
    directive(Name::StreamNodeMaxBytes, "stream-node-max-bytes", "4096", memory(0, i64::MAX), ClusterWide, "Maximum size of a stream node, the unit of approximate trimming; 0: as many as fit."),
    directive(Name::StreamNodeMaxEntries, "stream-node-max-entries", "100", NON_NEGATIVE_INT, ClusterWide, "Maximum number of entries in a stream node; 0: as many as fit."),
    directive(Name::ZsetMaxListpackEntries, "zset-max-listpack-entries", "128", NON_NEGATIVE_INT, ClusterWide, "Maximum number of members in a listpack sorted set."),
    directive(Name::ZsetMaxListpackValue, "zset-max-listpack-value", "64", memory(0, i64::MAX), ClusterWide, "Maximum size of a member in a listpack sorted set."),
    directive(Name::BusyReplyThreshold, "busy-reply-threshold", "5000", time(MILLISECOND, 0, i64::MAX), Runtime, "Milliseconds after which a script is logged, and other clients get -BUSY; 0: never."),
    directive(Name::ScriptMaxMemory, "script-max-memory", "2gb", memory(1 << 20, crate::base::limits::SCRIPT_MEMORY_BYTES_MAX as i64), ClusterWide, "Lua memory limit of a script, including garbage. Unless set, fitted to the members."),
    directive(Name::ScriptMaxWork, "script-max-work", "20000000000", int(1_000_000, i64::MAX), ClusterWide, "Work limit of a script; one unit is about a nanosecond."),
    directive(Name::ScriptUndeclaredKeys, "script-undeclared-keys", "yes", Word(&["yes", "slot", "no"]), ClusterWide, "Undeclared keys that a script may access: any, those in its declared slots, or none."),
    directive(Name::MaxmemoryPolicy, "maxmemory-policy", "noeviction", Word(POLICY_NAMES), ClusterWide, "Eviction policy at maxmemory."),
    directive(Name::MaxmemorySamples, "maxmemory-samples", "5", int(1, 64), ClusterWide, "Keys sampled per eviction."),
    directive(Name::LfuLogFactor, "lfu-log-factor", "10", int(0, i32::MAX as i64), ClusterWide, "Logarithmic factor of the LFU counter."),
    directive(Name::LfuDecayTime, "lfu-decay-time", "1", time(MINUTE, 0, i32::MAX as i64), ClusterWide, "Minutes per decrement of the LFU counter; 0: no decay."),
    directive(Name::EventualDatabases, "eventual-databases", "\"\"", ValueKind::Databases, ClusterWide, "Databases that bypass the Raft log: any node accepts writes, and the last write wins."),
    directive(Name::Databases, "databases", "16", int(1, i32::MAX as i64), Fixed("there are always 16"), "Number of databases."),
    directive(Name::Save, "save", "\"\"", SavePoints, Fixed("every write is logged, and checkpoint-log-size triggers checkpoints"), "RDB save points."),
    directive(Name::Appendonly, "appendonly", "yes", Flag, Fixed("every write is logged; for the lowest latency use durability low"), "Whether writes are logged."),
    directive(Name::Appendfsync, "appendfsync", "always", Word(&["always", "everysec", "no"]), Runtime, "Durability high, medium or low; a line of it has no effect beside appendonly no."),
    directive(Name::Replicaof, "replicaof", "\"\"", List, DefaultOnly("use the REPLICAOF command, which applies to the whole cluster"), "Replication source."),
    directive(Name::Masterauth, "masterauth", "\"\"", Text, Runtime, "Password for the REPLICAOF source."),
    directive(Name::Masteruser, "masteruser", "\"\"", Text, Runtime, "User for the REPLICAOF source; empty: the default user."),
    directive(Name::TlsReplication, "tls-replication", "no", Flag, Runtime, "Use TLS to connect to the REPLICAOF source."),
    directive(Name::ReplicaModules, "replica-modules", "none", Word(&["none", "json", "bloom", "json+bloom"]), Runtime, "Modules that Redis replicas have; keys that need another are not sent."),
    directive(Name::ReplBacklogSize, "repl-backlog-size", "1mb", memory(1, i64::MAX), Runtime, "Size of the replication backlog for partial resync of Redis replicas."),
    directive(Name::ReplBacklogTtl, "repl-backlog-ttl", "3600", time(SECOND, 0, i64::MAX), Runtime, "Seconds to keep the backlog after the last replica disconnects; 0: forever."),
    directive(Name::ClusterEnabled, "cluster-enabled", "yes", Flag, Fixed("even a single node is a cluster"), "Redis Cluster commands for clients."),
    directive(Name::IoThreads, "io-threads", "1", int(1, 256), Ignored("each core does the I/O of its own clients; see cores"), "Redis' I/O threads."),
    directive(Name::Hz, "hz", "10", int(0, i32::MAX as i64), Ignored("background tasks have their own intervals"), "Frequency of Redis' background tasks."),
    directive(Name::LatencyMonitorThreshold, "latency-monitor-threshold", "0", time(MILLISECOND, 0, i64::MAX), Runtime, "Threshold of the latency monitor (LATENCY LATEST) in milliseconds; 0 disables it."),
    directive(Name::LatencyTracking, "latency-tracking", "yes", Flag, Fixed("it is always on"), "Per-command latency histograms."),
    directive(Name::NotifyKeyspaceEvents, "notify-keyspace-events", "\"\"", ValueKind::KeyspaceEvents, ClusterWide, "Keyspace notification classes, in Redis' letters; empty: none."),
    directive(Name::TrackingTableMaxKeys, "tracking-table-max-keys", "1000000", int(0, i64::MAX), Runtime, "Maximum number of keys tracked for client-side caching; 0: no limit."),
    directive(Name::EnableDebugCommand, "enable-debug-command", "no", Word(&["no", "yes", "local"]), Startup, "Who may use DEBUG; local: clients on loopback or the Unix socket."),
];

/// Every directive's default, indexed by [`DirectiveIndex`].
pub(super) fn defaults() -> Vec<Value> {
    DirectiveIndex::all()
        .map(|index| {
            let directive = index.directive();
            let words = super::words::split(directive.default).unwrap_or_default();
            let none = Value::OutputLimits(Default::default());
            directive.parse(&words, &none).unwrap_or_else(|error| {
                // Reachable only with an invalid default in a table; the test below parses them all.
                unreachable!("default of {}: {error}", directive.name)
            })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directives_are_unique_and_in_name_enum_order_and_their_defaults_round_trip() {
        for (at, directive) in DIRECTIVES.iter().enumerate() {
            assert_eq!(
                directive.id.map(|name| name as usize),
                Some(at),
                "{}",
                directive.name
            );
            assert!(directive.help.ends_with('.') && directive.help.len() < 90);
        }
        let values = defaults();
        for (index, value) in DirectiveIndex::all().zip(&values) {
            let directive = index.directive();
            let found = DirectiveIndex::find(&directive.name.to_uppercase());
            assert_eq!(found, Some(index), "{} is defined twice", directive.name);
            let lines = value.config_file_lines(directive.kind);
            let mut reparsed = value.clone();
            for line in lines {
                let words = super::super::words::split(&line).unwrap();
                reparsed = directive.parse(&words, &reparsed).unwrap();
            }
            assert_eq!(reparsed, *value, "{}", directive.name);
        }
    }
}
