//! The directives: the one place that says what can be set.

use crate::limits::{CORES_MAX, MEMBERS_MAX};

use super::directive::{Directive, Effect, Kind};
use super::eviction::POLICIES;
use super::foreign::{self, FOREIGN};
use super::value::Value;

use Effect::{Cluster, Fixed, Ignored, Live, Only, Start, Users};
use Kind::{Addresses, CoreList, Flag, Lines, List, SavePoints, Text, Word};

/// A directive's place in the table.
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
    SpinUs,
    Durability,
    Consistency,
    Dir,
    LogBackend,
    LogSegmentSize,
    CheckpointLogSize,
    CheckpointSliceUs,
    CheckpointSendRate,
    BackupDir,
    BackupEvery,
    BackupKeep,
    ChangeFeedSize,
    FollowerMode,
    SentinelMasterName,
    ReadLease,
    ClusterPeers,
    Expect,
    Join,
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
    Maxmemory,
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

    /// Whether it says how clients' TLS is.
    pub fn is_of_client_tls(self) -> bool {
        (Name::TlsCertFile as usize..=Name::TlsSessionCaching as usize).contains(&(self as usize))
    }

    pub(super) fn directive(self) -> &'static Directive {
        Place::from(self).directive()
    }
}

/// Where any directive stands: those of [`DIRECTIVES`] first, in the order of [`Name`], then
/// Redis' others ([`FOREIGN`]).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Place(usize);

impl From<Name> for Place {
    fn from(name: Name) -> Place {
        Place(name as usize)
    }
}

impl Place {
    /// The directive of this name, or of this older one, in any case.
    pub fn find(name: &str) -> Option<Place> {
        let name = foreign::present_name(name).unwrap_or(name);
        Place::all().find(|place| place.directive().name.eq_ignore_ascii_case(name))
    }

    pub fn all() -> impl Iterator<Item = Place> {
        (0..DIRECTIVES.len() + FOREIGN.len()).map(Place)
    }

    pub fn index(self) -> usize {
        self.0
    }

    pub fn directive(self) -> &'static Directive {
        match DIRECTIVES.get(self.0) {
            Some(directive) => directive,
            None => &FOREIGN[self.0 - DIRECTIVES.len()],
        }
    }
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

pub(super) const fn int(min: i64, max: i64) -> Kind {
    Kind::Int { min, max }
}

pub(super) const fn memory(min: i64, max: i64) -> Kind {
    Kind::Memory { min, max }
}

const fn directive(
    id: Name,
    name: &'static str,
    default: &'static str,
    kind: Kind,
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

/// A number of elements or bytes.
const LENGTH: Kind = int(0, i64::MAX);

/// Headings of `--help`, each with the first directive under it.
pub(super) const SECTIONS: &[(&str, Name)] = &[
    ("Network", Name::Port),
    ("Users, shared by the whole cluster", Name::Requirepass),
    ("Cores", Name::Cores),
    ("Durability and consistency", Name::Durability),
    ("Cluster", Name::FollowerMode),
    ("Messages and process", Name::Loglevel),
    ("Shared by the whole cluster", Name::HashMaxListpackEntries),
    ("As in Redis, fixed or without effect", Name::Databases),
];

/// In the order of [`Name`], and of `--help`.
#[rustfmt::skip]
pub(super) const DIRECTIVES: &[Directive] = &[
    directive(Name::Port, "port", "6379", int(0, 65535), Start, "TCP port; 0 listens on none."),
    directive(Name::Bind, "bind", "127.0.0.1", List, Start, "Addresses to listen on; a leading - makes one optional."),
    directive(Name::ProtectedMode, "protected-mode", "yes", Flag, Live, "Refuse clients from other hosts while no password is set."),
    directive(Name::TcpBacklog, "tcp-backlog", "511", int(0, i32::MAX as i64), Start, "Connections that the kernel queues before they are accepted."),
    directive(Name::TcpKeepalive, "tcp-keepalive", "300", int(0, i32::MAX as i64), Live, "Seconds between probes of a silent peer; 0 sends none."),
    directive(Name::Timeout, "timeout", "0", int(0, i32::MAX as i64), Live, "Seconds after which an idle client is closed; 0 never."),
    directive(Name::Maxclients, "maxclients", "10000", int(1, u32::MAX as i64), Live, "Clients at a time; further ones are refused."),
    directive(Name::ClientOutputBufferLimit, "client-output-buffer-limit", "normal 1gb 0 0 replica 256mb 64mb 60 pubsub 32mb 8mb 60", Kind::OutputLimits, Live, "Unread replies at which a slow client is closed; 0 is no limit."),
    directive(Name::ClientQueryBufferLimit, "client-query-buffer-limit", "1gb", memory(1 << 20, i64::MAX), Live, "Bytes of one client's requests that wait at which it is closed."),
    directive(Name::MaxmemoryClients, "maxmemory-clients", "25%", Kind::MemoryShare, Live, "Memory of all clients' buffers at which the largest client is closed; 0 is no limit."),
    directive(Name::ProtoMaxBulkLen, "proto-max-bulk-len", "512mb", memory(1 << 20, i64::MAX), Fixed("the decoder's bound is fixed"), "Largest argument."),
    directive(Name::Unixsocket, "unixsocket", "\"\"", Text, Start, "Path of a Unix socket for clients of this machine."),
    directive(Name::Unixsocketperm, "unixsocketperm", "0", Kind::Permissions, Start, "Its permissions, as of chmod; 0: what the process' umask leaves."),
    directive(Name::Unixsocketgroup, "unixsocketgroup", "\"\"", Text, Start, "The group that owns it; empty: that of the process."),
    directive(Name::TlsPort, "tls-port", "0", int(0, 65535), Start, "Port for clients that encrypt; 0 is none. With port 0 all of them have to."),
    directive(Name::TlsCertFile, "tls-cert-file", "\"\"", Text, Live, "This server's certificate, with its chain, PEM."),
    directive(Name::TlsKeyFile, "tls-key-file", "\"\"", Text, Live, "The certificate's private key, PEM."),
    directive(Name::TlsKeyFilePass, "tls-key-file-pass", "\"\"", Text, Live, "The password of that file, where it is encrypted."),
    directive(Name::TlsCaCertFile, "tls-ca-cert-file", "\"\"", Text, Live, "Authorities behind the certificates of clients and other nodes, PEM."),
    directive(Name::TlsCaCertDir, "tls-ca-cert-dir", "\"\"", Text, Live, "A folder of such files, for clients."),
    directive(Name::TlsAuthClients, "tls-auth-clients", "yes", Word(&["yes", "no", "optional"]), Live, "Whether clients have to show a certificate."),
    directive(Name::TlsProtocols, "tls-protocols", "\"\"", Text, Live, "Versions for clients, TLSv1.2 and TLSv1.3; empty: both."),
    directive(Name::TlsCiphers, "tls-ciphers", "\"\"", Text, Live, "Ciphers of TLSv1.2 for clients, with colons between; empty: all."),
    directive(Name::TlsCiphersuites, "tls-ciphersuites", "\"\"", Text, Live, "The same for TLSv1.3."),
    directive(Name::TlsSessionCaching, "tls-session-caching", "yes", Flag, Live, "Let clients come back with a short handshake."),
    directive(Name::HttpPort, "http-port", "0", int(0, 65535), Start, "Port of the HTTP API, the metrics and the console; 0 is none."),
    directive(Name::HttpBind, "http-bind", "127.0.0.1", List, Start, "Addresses to listen on there. Other machines need a user with a password."),
    directive(Name::HttpTls, "http-tls", "no", Flag, Start, "HTTPS there, with tls-cert-file and tls-key-file."),
    directive(Name::Requirepass, "requirepass", "\"\"", Text, Users, "Password of the default user; empty: it needs none."),
    directive(Name::Aclfile, "aclfile", "\"\"", Text, Start, "File of users, a `user name rule ..` a line; ACL LOAD and ACL SAVE use it."),
    directive(Name::User, "user", "\"\"", Lines, Start, "A user with its rules, where there is no aclfile; a line for each."),
    directive(Name::AclPubsubDefault, "acl-pubsub-default", "resetchannels", Word(&["resetchannels", "allchannels"]), Live, "Channels that a new user may use: none, or all."),
    directive(Name::AcllogMaxLen, "acllog-max-len", "128", LENGTH, Live, "Refusals that ACL LOG keeps."),
    directive(Name::ResetDefaultUser, "reset-default-user", "no", Flag, Start, "Give the default user all rights and the password of requirepass, or none."),
    directive(Name::Cores, "cores", "0", int(0, CORES_MAX as i64), Start, "Executors, one shard each; 0: as many as there are CPUs, one where there are two."),
    directive(Name::CoreList, "core-list", "\"\"", CoreList, Start, "CPUs to pin the executors to, in order; empty: all allowed, or none for fewer cores."),
    directive(Name::RaftCore, "raft-core", "auto", Word(&["auto", "shared", "dedicated"]), Start, "Whether the Raft tasks have a core of their own; auto: from three cores on."),
    directive(Name::SpinUs, "spin-us", "50", int(0, 1_000_000), Start, "Microseconds that a core under load looks for work before it sleeps."),
    directive(Name::Durability, "durability", "high", Kind::Durability, Live, "What a write waits for: memory, a sync a second, a synced quorum, every voter."),
    directive(Name::Consistency, "consistency", "linearizable", Kind::Consistency, Live, "How fresh a read is."),
    directive(Name::Dir, "dir", "./quorate-data", Text, Start, "Where the data lies."),
    directive(Name::LogBackend, "log-backend", "segment", Word(&["segment", "fjall"]), Start, "What holds the replicated log."),
    directive(Name::LogSegmentSize, "log-segment-size", "64mb", memory(1 << 20, 1 << 30), Start, "Bytes of one file of the log."),
    directive(Name::CheckpointLogSize, "checkpoint-log-size", "512mb", memory(1 << 20, 1 << 40), Live, "Bytes of log, or as many as the last checkpoint has, at which one is taken."),
    directive(Name::CheckpointSliceUs, "checkpoint-slice-us", "500", int(50, 100_000), Live, "Longest that a checkpoint keeps a shard from serving, in microseconds."),
    directive(Name::CheckpointSendRate, "checkpoint-send-rate", "32mb", memory(0, 1 << 40), Live, "Bytes a second of a checkpoint that another node is sent; 0: as fast as it goes."),
    directive(Name::BackupDir, "backup-dir", "\"\"", Text, Start, "A folder, or s3://bucket/folder, where this node keeps backups of all data; empty: none."),
    directive(Name::BackupEvery, "backup-every", "86400", int(1, i32::MAX as i64), Live, "Seconds from one backup to the next."),
    directive(Name::BackupKeep, "backup-keep", "7", int(0, i32::MAX as i64), Live, "Backups that stay there; 0: all."),
    directive(Name::ChangeFeedSize, "change-feed-size", "0", memory(0, 1 << 40), Start, "Bytes of changes of keys that are kept for who follows them; 0: there is no feed."),
    directive(Name::FollowerMode, "follower-mode", "forward", Word(&["forward", "redirect"]), Live, "What a follower does with commands: has the leader do them, or answers MOVED."),
    directive(Name::SentinelMasterName, "sentinel-master-name", "mymaster", Text, Live, "What clients call the leader that ask for it as they ask Redis' Sentinel."),
    directive(Name::ReadLease, "read-lease", "no", Flag, Live, "Linearizable reads without a round: for nodes whose clocks drift by 1 % at most."),
    directive(Name::ClusterPeers, "cluster-peers", "\"\"", Addresses(MEMBERS_MAX), Start, "Nodes that start a cluster together, this one included; host:port@peerport too."),
    directive(Name::Expect, "expect", "0", int(0, MEMBERS_MAX as i64), Start, "How many nodes become the first voters; 0: all of cluster-peers."),
    directive(Name::Join, "join", "\"\"", Addresses(MEMBERS_MAX), Start, "Members of a cluster to join; a node that is a member already asks nobody."),
    directive(Name::Discover, "discover", "\"\"", List, Start, "What finds nodes to begin with: dns:, kubernetes:, nats://, exec:."),
    directive(Name::ClusterSecret, "cluster-secret", "\"\"", Text, Live, "What the nodes of a cluster know and nobody else. It encrypts what they say."),
    directive(Name::ClusterSecretOld, "cluster-secret-old", "\"\"", Text, Live, "Taken beside cluster-secret, to change that node by node. The same as that: none."),
    directive(Name::ClusterInsecure, "cluster-insecure", "no", Flag, Live, "Take nodes of other machines without cluster-secret or tls-cluster: anybody's."),
    directive(Name::AnnounceAddress, "announce-address", "\"\"", Addresses(1), Start, "Where clients and peers reach this node, if not at bind and port."),
    directive(Name::Zone, "zone", "\"\"", Text, Start, "What fails together: a room, a data centre. Writes are acknowledged by two of them."),
    directive(Name::Witness, "witness", "no", Flag, Start, "Vote and keep no data: the small third beside two nodes. For the node's whole life."),
    directive(Name::PeerPort, "peer-port", "0", int(0, 65535), Start, "TCP port for the other nodes; 0: port + 10000."),
    directive(Name::ClusterHeartbeatMs, "cluster-heartbeat-ms", "50", int(5, 60_000), Start, "Milliseconds between a leader's signs of life."),
    directive(Name::ClusterElectionMs, "cluster-election-ms", "300", int(15, 300_000), Start, "Milliseconds without a leader before an election; more than twice with the lease."),
    directive(Name::ClusterVoteAfterLoss, "cluster-vote-after-loss", "no", Flag, Start, "Vote though a machine crash may have taken writes acknowledged at low or medium."),
    directive(Name::SkipScriptsOfEntry, "skip-scripts-of-entry", "0", int(0, i64::MAX), Start, "Index of a log entry whose scripts do nothing, on every node alike; 0: none."),
    directive(Name::EventualSyncMs, "eventual-sync-ms", "100", int(1, 60_000), Live, "Milliseconds between what nodes tell each other of eventual databases."),
    directive(Name::TlsCluster, "tls-cluster", "no", Flag, Start, "Encrypt what nodes say to each other; each proves itself by its certificate."),
    directive(Name::Loglevel, "loglevel", "notice", Word(&["debug", "verbose", "notice", "warning", "nothing"]), Live, "What is worth a line."),
    directive(Name::Logfile, "logfile", "\"\"", Text, Start, "Where the lines go; empty: standard error."),
    directive(Name::Daemonize, "daemonize", "no", Flag, Start, "Go to the background, unless supervised."),
    directive(Name::Pidfile, "pidfile", "\"\"", Text, Start, "File that holds the process id while it runs; empty: none."),
    directive(Name::Supervised, "supervised", "no", Word(&["no", "systemd", "auto", "upstart"]), Start, "Tell systemd when it serves and when it stops; auto: where systemd listens."),
    directive(Name::SlowlogLogSlowerThan, "slowlog-log-slower-than", "10000", int(-1, i64::MAX), Live, "Microseconds from which a command is kept in the slow log; -1 keeps none."),
    directive(Name::SlowlogMaxLen, "slowlog-max-len", "128", LENGTH, Live, "Commands that the slow log keeps."),
    directive(Name::SlowlogEntryMaxArgc, "slowlog-entry-max-argc", "32", int(2, i32::MAX as i64), Live, "Arguments of a command that the slow log keeps."),
    directive(Name::SlowlogEntryMaxStringLen, "slowlog-entry-max-string-len", "128", memory(1, i64::MAX), Live, "Bytes of an argument that the slow log keeps."),
    directive(Name::Maxmemory, "maxmemory", "0", Kind::MemoryShare, Live, "Memory at which keys go or writes are refused, the least of all voters'; 0: no limit."),
    directive(Name::HashMaxListpackEntries, "hash-max-listpack-entries", "512", LENGTH, Cluster, "Fields up to which a hash is a listpack."),
    directive(Name::HashMaxListpackValue, "hash-max-listpack-value", "64", memory(0, i64::MAX), Cluster, "Bytes of a field or value up to which its hash is a listpack."),
    directive(Name::HllSparseMaxBytes, "hll-sparse-max-bytes", "3000", memory(0, i64::MAX), Cluster, "Bytes up to which a HyperLogLog is sparse."),
    directive(Name::ListMaxListpackSize, "list-max-listpack-size", "-2", int(i32::MIN as i64, i32::MAX as i64), Cluster, "Elements up to which a list is a listpack; -1 to -5: 4 to 64 KiB."),
    directive(Name::SetMaxIntsetEntries, "set-max-intset-entries", "512", LENGTH, Cluster, "Members up to which a set of numbers is an intset."),
    directive(Name::SetMaxListpackEntries, "set-max-listpack-entries", "128", LENGTH, Cluster, "Members up to which another set is a listpack."),
    directive(Name::SetMaxListpackValue, "set-max-listpack-value", "64", LENGTH, Cluster, "Bytes of a member up to which its set is a listpack."),
    directive(Name::StreamIdmpDuration, "stream-idmp-duration", "100", int(1, crate::limits::STREAM_IDMP_DURATION_S_MAX as i64), Cluster, "Seconds for which a new stream remembers the messages of an idempotent producer."),
    directive(Name::StreamIdmpMaxsize, "stream-idmp-maxsize", "100", int(1, crate::limits::STREAM_IDMP_MESSAGES_MAX as i64), Cluster, "Messages of each idempotent producer that a new stream remembers."),
    directive(Name::StreamNodeMaxBytes, "stream-node-max-bytes", "4096", memory(0, i64::MAX), Cluster, "Bytes of a stream's blocks, which approximate trimming takes whole; 0: as many as fit."),
    directive(Name::StreamNodeMaxEntries, "stream-node-max-entries", "100", LENGTH, Cluster, "Entries of a stream's blocks; 0: as many as fit."),
    directive(Name::ZsetMaxListpackEntries, "zset-max-listpack-entries", "128", LENGTH, Cluster, "Members up to which a sorted set is a listpack."),
    directive(Name::ZsetMaxListpackValue, "zset-max-listpack-value", "64", memory(0, i64::MAX), Cluster, "Bytes of a member up to which its sorted set is a listpack."),
    directive(Name::BusyReplyThreshold, "busy-reply-threshold", "5000", int(0, i64::MAX), Live, "Milliseconds after which a script that still runs is logged; 0: never."),
    directive(Name::ScriptMaxMemory, "script-max-memory", "2gb", memory(1 << 20, crate::limits::SCRIPT_MEMORY_BYTES_MAX as i64), Cluster, "Lua memory at which a script is stopped, garbage included."),
    directive(Name::ScriptMaxWork, "script-max-work", "20000000000", int(1_000_000, i64::MAX), Cluster, "Work at which a script is stopped; a unit is about a nanosecond."),
    directive(Name::ScriptUndeclaredKeys, "script-undeclared-keys", "yes", Word(&["yes", "slot", "no"]), Cluster, "Keys that a script may touch and does not name: any, those of its slots, none."),
    directive(Name::MaxmemoryPolicy, "maxmemory-policy", "noeviction", Word(POLICIES), Cluster, "Which keys go when memory is full."),
    directive(Name::MaxmemorySamples, "maxmemory-samples", "5", int(1, 64), Cluster, "Keys that are looked at for each that goes."),
    directive(Name::LfuLogFactor, "lfu-log-factor", "10", int(0, i32::MAX as i64), Cluster, "How many accesses it takes to count one more (LFU)."),
    directive(Name::LfuDecayTime, "lfu-decay-time", "1", int(0, i32::MAX as i64), Cluster, "Minutes after which one access less counts (LFU); 0: never."),
    directive(Name::EventualDatabases, "eventual-databases", "\"\"", Kind::Databases, Cluster, "Databases without a log, which any node writes at once; newest wins."),
    directive(Name::Databases, "databases", "16", int(1, i32::MAX as i64), Fixed("there are always 16"), "Databases that SELECT reaches."),
    directive(Name::Save, "save", "\"\"", SavePoints, Fixed("every write is in the log, checkpoints are taken by checkpoint-log-size"), "Redis' snapshots."),
    directive(Name::Appendonly, "appendonly", "yes", Flag, Fixed("every write goes through the log; for the least waiting use durability low"), "Whether writes are logged."),
    directive(Name::Appendfsync, "appendfsync", "always", Word(&["always", "everysec", "no"]), Live, "Redis' name for durability: high, medium, low."),
    directive(Name::Replicaof, "replicaof", "\"\"", List, Only("the command REPLICAOF says it to the whole cluster"), "Redis' replication."),
    directive(Name::Masterauth, "masterauth", "\"\"", Text, Live, "Password at the server that REPLICAOF names."),
    directive(Name::Masteruser, "masteruser", "\"\"", Text, Live, "User at that server; empty: the default user."),
    directive(Name::TlsReplication, "tls-replication", "no", Flag, Live, "Encrypt what that server is told and sends."),
    directive(Name::ReplBacklogSize, "repl-backlog-size", "1mb", memory(1, i64::MAX), Live, "Bytes of changes that are kept for replicas of Redis which were cut off."),
    directive(Name::ReplBacklogTtl, "repl-backlog-ttl", "3600", int(0, i64::MAX), Live, "Seconds for which they are kept once none follows any more; 0: for ever."),
    directive(Name::ClusterEnabled, "cluster-enabled", "yes", Flag, Fixed("every node is a cluster, of one at the least"), "Redis Cluster, as its clients see it."),
    directive(Name::IoThreads, "io-threads", "1", int(1, 256), Ignored("every core reads and writes its own clients; see cores"), "Redis' I/O threads."),
    directive(Name::Hz, "hz", "10", int(0, i32::MAX as i64), Ignored("nothing is polled"), "Redis' background cycle."),
    directive(Name::LatencyMonitorThreshold, "latency-monitor-threshold", "0", int(0, i64::MAX), Live, "Milliseconds from which LATENCY LATEST keeps what took long; 0 keeps nothing."),
    directive(Name::LatencyTracking, "latency-tracking", "yes", Flag, Fixed("it is always on"), "Latency per command."),
    directive(Name::NotifyKeyspaceEvents, "notify-keyspace-events", "\"\"", Kind::KeyspaceEvents, Live, "Changes of keys that are told to who listens, by Redis' letters; empty: none."),
    directive(Name::TrackingTableMaxKeys, "tracking-table-max-keys", "1000000", int(0, i64::MAX), Live, "Keys that are remembered for client-side caches; 0 is no limit."),
    directive(Name::EnableDebugCommand, "enable-debug-command", "yes", Word(&["no", "yes", "local"]), Start, "Who may use DEBUG; local: clients on loopback or the Unix socket."),
];

/// Every directive's default, by its place.
pub(super) fn defaults() -> Vec<Value> {
    Place::all()
        .map(|place| {
            let directive = place.directive();
            let words = super::words::split(directive.default).unwrap_or_default();
            let none = Value::OutputLimits(Default::default());
            directive.read(&words, &none).unwrap_or_else(|error| {
                // Only a mistake in a table comes here; the test below reads it all.
                unreachable!("default of {}: {error}", directive.name)
            })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_agrees_with_itself() {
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
        for (place, value) in Place::all().zip(&values) {
            let directive = place.directive();
            let found = Place::find(&directive.name.to_uppercase());
            assert_eq!(found, Some(place), "{} stands twice", directive.name);
            let lines = value.lines(directive.kind);
            let mut again = value.clone();
            for line in lines {
                let words = super::super::words::split(&line).unwrap();
                again = directive.read(&words, &again).unwrap();
            }
            assert_eq!(again, *value, "{}", directive.name);
        }
    }
}
