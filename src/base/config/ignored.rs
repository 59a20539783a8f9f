//! Redis directives that have no effect on this server. They are accepted, and `CONFIG GET` shows them, so that
//! configuration files and tools written for Redis work.
//!
//! The default values are those of Redis 7.2. Directives that were added later have the defaults of Redis 8.8 or Valkey
//! 9.1.

use super::directive::{Directive, Effect, ValueKind};
use super::table::{Name, int, memory};

use Effect::{Fixed, Ignored};
use ValueKind::{Flag, List, Text, Word};

const ANY_INTEGER: ValueKind = int(i64::MIN, i64::MAX);
const ANY_BYTE_SIZE: ValueKind = memory(0, i64::MAX);

// Each constant below is named after a topic, and gives the reason why the directives on that topic have no effect.
const TLS_CIPHERS: Effect = Ignored("the client's preference among the supported ciphers is used");
const TLS_SESSIONS: Effect = Ignored("sessions resume by tickets, which clients keep for hours");
const TLS_CLIENT_CERTIFICATE: Effect =
    Ignored("outgoing connections to peers present tls-cert-file");
const REPLICA_BEHAVIOUR: Effect = Ignored("replicas are members of the Raft group");
const REPLICATION_DEFAULTS: Effect = Ignored("Redis replicas are served with Redis' default");
const ANNOUNCE_ADDRESS: Effect = Ignored("see announce-address");
const MIN_REPLICAS: Effect =
    Ignored("every acknowledged write is on a quorum, or on all voters with durability all");
const REDIS_CLUSTER: Effect =
    Ignored("Raft manages membership and failover; see cluster-peers, join and announce-address");
const AOF: Effect = Ignored("there is no AOF; see log-backend and checkpoint-log-size");
const RDB: Effect = Ignored("there is no RDB file");
const WRITE_ERRORS: Effect = Fixed("a log write failure always stops writes");
const LAZY_FREE: Effect = Ignored("lazy freeing is not configurable");
const MEMORY_MANAGEMENT: Effect = Ignored("memory management differs from Redis'");
const DEFRAG_PACE: Effect =
    Ignored("defragmentation runs in short slices, at active-defrag-cycle-max");
const ENCODINGS: Effect = Ignored("this encoding does not exist here");
const CPU_AFFINITY: Effect = Ignored("see core-list");
const OUTGOING_SOCKETS: Effect =
    Ignored("the kernel chooses the source address of connections to peers");
const SYSLOG: Effect = Ignored("messages go to logfile or standard error");
const SHUTDOWN: Effect = Ignored("shutdown always persists acknowledged writes");
const TLS_RELOAD: Effect = Ignored("send SIGHUP or use CONFIG SET to reload certificates");
const IMPORT_MODE: Effect = Ignored("keys always expire; use REPLICAOF or quorate import");
const ZONE: Effect = Ignored("see zone");
const SLOT_MIGRATION_AND_STATS: Effect =
    Ignored("slots move by RAFT SPLIT and RAFT MOVE, and there are no per-slot statistics");
const UNSUPPORTED_TYPES: Effect = Ignored("arrays and vector sets are not supported");
const EVENT_LOOP: Effect = Ignored("each core schedules its own I/O");
const TRANSPORTS: Effect = Ignored("Multipath TCP and RDMA are not supported");
const LOG_FORMAT: Effect = Ignored("the log has one format");
const USER_DATA_IN_LOG: Effect =
    Ignored("the log always includes keys that REPLICAOF skips and the output of redis.log");
const MISSING_FEATURE: Effect = Ignored("the feature does not exist here");

const fn ignored(
    name: &'static str,
    default: &'static str,
    kind: ValueKind,
    effect: Effect,
) -> Directive {
    Directive {
        id: None,
        name,
        default,
        kind,
        effect,
        help: "",
    }
}

/// The ignored directives, grouped by the reason why they have no effect.
#[rustfmt::skip]
pub(super) const IGNORED_DIRECTIVES: &[Directive] = &[
    ignored("tls-prefer-server-ciphers", "no", Flag, TLS_CIPHERS),
    ignored("tls-session-cache-size", "20480", ANY_INTEGER, TLS_SESSIONS),
    ignored("tls-session-cache-timeout", "300", ANY_INTEGER, TLS_SESSIONS),
    ignored("tls-dh-params-file", "\"\"", Text, TLS_CIPHERS),
    ignored("tls-client-cert-file", "\"\"", Text, TLS_CLIENT_CERTIFICATE),
    ignored("tls-client-key-file", "\"\"", Text, TLS_CLIENT_CERTIFICATE),
    ignored("tls-client-key-file-pass", "\"\"", Text, TLS_CLIENT_CERTIFICATE),
    ignored("tls-auto-reload-interval", "0", ANY_INTEGER, TLS_RELOAD),
    ignored("repl-disable-tcp-nodelay", "no", Flag, REPLICATION_DEFAULTS),
    ignored("repl-diskless-load", "disabled", Word(&["disabled", "on-empty-db", "swapdb", "flushdb", "flush-before-load"]), REPLICA_BEHAVIOUR),
    ignored("repl-diskless-sync", "yes", Flag, REPLICATION_DEFAULTS),
    ignored("repl-diskless-sync-delay", "5", ANY_INTEGER, REPLICATION_DEFAULTS),
    ignored("repl-diskless-sync-max-replicas", "0", ANY_INTEGER, REPLICATION_DEFAULTS),
    ignored("repl-ping-replica-period", "10", ANY_INTEGER, REPLICATION_DEFAULTS),
    ignored("repl-timeout", "60", ANY_INTEGER, REPLICATION_DEFAULTS),
    ignored("replica-announced", "yes", Flag, REPLICA_BEHAVIOUR),
    ignored("replica-ignore-disk-write-errors", "no", Flag, REPLICA_BEHAVIOUR),
    ignored("replica-ignore-maxmemory", "yes", Flag, REPLICA_BEHAVIOUR),
    ignored("replica-lazy-flush", "no", Flag, REPLICA_BEHAVIOUR),
    ignored("replica-priority", "100", ANY_INTEGER, REPLICA_BEHAVIOUR),
    ignored("replica-read-only", "yes", Flag, REPLICA_BEHAVIOUR),
    ignored("replica-serve-stale-data", "yes", Flag, REPLICA_BEHAVIOUR),
    ignored("propagation-error-behavior", "ignore", Word(&["ignore", "panic", "panic-on-replicas"]), REPLICA_BEHAVIOUR),
    ignored("dual-channel-replication-enabled", "no", Flag, REPLICA_BEHAVIOUR),
    ignored("repl-rdb-channel", "yes", Flag, REPLICA_BEHAVIOUR),
    ignored("replica-full-sync-buffer-limit", "0", ANY_BYTE_SIZE, REPLICA_BEHAVIOUR),
    ignored("import-mode", "no", Flag, IMPORT_MODE),
    ignored("replica-announce-ip", "\"\"", Text, ANNOUNCE_ADDRESS),
    ignored("replica-announce-port", "0", ANY_INTEGER, ANNOUNCE_ADDRESS),
    ignored("availability-zone", "\"\"", Text, ZONE),
    ignored("min-replicas-max-lag", "10", ANY_INTEGER, MIN_REPLICAS),
    ignored("min-replicas-to-write", "0", ANY_INTEGER, MIN_REPLICAS),
    ignored("cluster-allow-pubsubshard-when-down", "yes", Flag, REDIS_CLUSTER),
    ignored("cluster-allow-reads-when-down", "no", Flag, REDIS_CLUSTER),
    ignored("cluster-allow-replica-migration", "yes", Flag, REDIS_CLUSTER),
    ignored("cluster-announce-bus-port", "0", ANY_INTEGER, REDIS_CLUSTER),
    ignored("cluster-announce-hostname", "\"\"", Text, REDIS_CLUSTER),
    ignored("cluster-announce-human-nodename", "\"\"", Text, REDIS_CLUSTER),
    ignored("cluster-announce-ip", "\"\"", Text, REDIS_CLUSTER),
    ignored("cluster-announce-port", "0", ANY_INTEGER, REDIS_CLUSTER),
    ignored("cluster-announce-tls-port", "0", ANY_INTEGER, REDIS_CLUSTER),
    ignored("cluster-config-file", "nodes.conf", Text, REDIS_CLUSTER),
    ignored("cluster-link-sendbuf-limit", "0", ANY_BYTE_SIZE, REDIS_CLUSTER),
    ignored("cluster-migration-barrier", "1", ANY_INTEGER, REDIS_CLUSTER),
    ignored("cluster-node-timeout", "15000", ANY_INTEGER, REDIS_CLUSTER),
    ignored("cluster-port", "0", ANY_INTEGER, REDIS_CLUSTER),
    ignored("cluster-preferred-endpoint-type", "ip", Word(&["ip", "hostname", "unknown-endpoint"]), REDIS_CLUSTER),
    ignored("cluster-replica-no-failover", "no", Flag, REDIS_CLUSTER),
    ignored("cluster-replica-validity-factor", "10", ANY_INTEGER, REDIS_CLUSTER),
    ignored("cluster-require-full-coverage", "yes", Flag, REDIS_CLUSTER),
    ignored("cluster-announce-client-ipv4", "\"\"", Text, REDIS_CLUSTER),
    ignored("cluster-announce-client-ipv6", "\"\"", Text, REDIS_CLUSTER),
    ignored("cluster-announce-client-port", "0", ANY_INTEGER, REDIS_CLUSTER),
    ignored("cluster-announce-client-tls-port", "0", ANY_INTEGER, REDIS_CLUSTER),
    ignored("cluster-blacklist-ttl", "60", ANY_INTEGER, REDIS_CLUSTER),
    ignored("cluster-compatibility-sample-ratio", "0", ANY_INTEGER, REDIS_CLUSTER),
    ignored("cluster-config-save-behavior", "sync", Word(&["sync", "best-effort"]), REDIS_CLUSTER),
    ignored("cluster-databases", "1", ANY_INTEGER, REDIS_CLUSTER),
    ignored("cluster-manual-failover-timeout", "5000", ANY_INTEGER, REDIS_CLUSTER),
    ignored("cluster-message-gossip-perc", "10", ANY_INTEGER, REDIS_CLUSTER),
    ignored("cluster-ping-interval", "0", ANY_INTEGER, REDIS_CLUSTER),
    ignored("cluster-slot-migration-handoff-max-lag-bytes", "1048576", ANY_BYTE_SIZE, SLOT_MIGRATION_AND_STATS),
    ignored("cluster-slot-migration-log-max-len", "1000", ANY_INTEGER, SLOT_MIGRATION_AND_STATS),
    ignored("cluster-slot-migration-max-archived-tasks", "32", ANY_INTEGER, SLOT_MIGRATION_AND_STATS),
    ignored("cluster-slot-migration-sync-buffer-drain-timeout", "60000", ANY_INTEGER, SLOT_MIGRATION_AND_STATS),
    ignored("cluster-slot-migration-write-pause-timeout", "10000", ANY_INTEGER, SLOT_MIGRATION_AND_STATS),
    ignored("cluster-slot-stats-enabled", "no", List, SLOT_MIGRATION_AND_STATS),
    ignored("slot-migration-max-failover-repl-bytes", "0", ANY_BYTE_SIZE, SLOT_MIGRATION_AND_STATS),
    ignored("aof-disable-auto-gc", "no", Flag, AOF),
    ignored("aof-load-corrupt-tail-max-size", "0", ANY_INTEGER, AOF),
    ignored("aof-load-truncated", "yes", Flag, AOF),
    ignored("aof-rewrite-incremental-fsync", "yes", Flag, AOF),
    ignored("aof-timestamp-enabled", "no", Flag, AOF),
    ignored("aof-use-rdb-preamble", "yes", Flag, AOF),
    ignored("appenddirname", "appendonlydir", Text, AOF),
    ignored("appendfilename", "appendonly.aof", Text, AOF),
    ignored("auto-aof-rewrite-min-size", "67108864", ANY_BYTE_SIZE, AOF),
    ignored("auto-aof-rewrite-percentage", "100", ANY_INTEGER, AOF),
    ignored("no-appendfsync-on-rewrite", "no", Flag, AOF),
    ignored("dbfilename", "dump.rdb", Text, RDB),
    ignored("rdb-del-sync-files", "no", Flag, RDB),
    ignored("rdb-save-incremental-fsync", "yes", Flag, RDB),
    ignored("rdbchecksum", "yes", Flag, RDB),
    ignored("rdbcompression", "yes", Flag, RDB),
    ignored("rdb-key-save-delay", "0", ANY_INTEGER, RDB),
    ignored("rdb-version-check", "strict", Word(&["strict", "relaxed"]), RDB),
    ignored("key-load-delay", "0", ANY_INTEGER, RDB),
    ignored("loading-process-events-interval-bytes", "2097152", ANY_BYTE_SIZE, RDB),
    ignored("sanitize-dump-payload", "no", Word(&["no", "yes", "clients"]), RDB),
    ignored("stop-writes-on-bgsave-error", "yes", Flag, WRITE_ERRORS),
    ignored("lazyfree-lazy-eviction", "no", Flag, LAZY_FREE),
    ignored("lazyfree-lazy-expire", "no", Flag, LAZY_FREE),
    ignored("lazyfree-lazy-server-del", "no", Flag, LAZY_FREE),
    ignored("lazyfree-lazy-user-del", "no", Flag, LAZY_FREE),
    ignored("lazyfree-lazy-user-flush", "no", Flag, LAZY_FREE),
    ignored("lazyexpire-nested-arbitrary-keys", "yes", Flag, LAZY_FREE),
    ignored("active-defrag-cycle-min", "1", ANY_INTEGER, DEFRAG_PACE),
    ignored("active-defrag-cycle-us", "500", ANY_INTEGER, DEFRAG_PACE),
    ignored("active-defrag-max-scan-fields", "1000", ANY_INTEGER, DEFRAG_PACE),
    ignored("active-defrag-threshold-upper", "100", ANY_INTEGER, DEFRAG_PACE),
    ignored("active-expire-effort", "1", ANY_INTEGER, MEMORY_MANAGEMENT),
    ignored("activerehashing", "yes", Flag, MEMORY_MANAGEMENT),
    ignored("dynamic-hz", "yes", Flag, MEMORY_MANAGEMENT),
    ignored("jemalloc-bg-thread", "yes", Flag, MEMORY_MANAGEMENT),
    ignored("maxmemory-eviction-tenacity", "10", ANY_INTEGER, MEMORY_MANAGEMENT),
    ignored("hash-seed", "\"\"", Text, MEMORY_MANAGEMENT),
    ignored("key-memory-histograms", "no", Flag, MEMORY_MANAGEMENT),
    ignored("list-compress-depth", "0", ANY_INTEGER, ENCODINGS),
    ignored("array-slice-size", "4096", ANY_INTEGER, UNSUPPORTED_TYPES),
    ignored("array-sparse-kmax", "10", ANY_INTEGER, UNSUPPORTED_TYPES),
    ignored("array-sparse-kmin", "5", ANY_INTEGER, UNSUPPORTED_TYPES),
    ignored("vset-force-single-threaded-execution", "no", Flag, UNSUPPORTED_TYPES),
    ignored("aof_rewrite_cpulist", "\"\"", Text, CPU_AFFINITY),
    ignored("bgsave_cpulist", "\"\"", Text, CPU_AFFINITY),
    ignored("bio_cpulist", "\"\"", Text, CPU_AFFINITY),
    ignored("server_cpulist", "\"\"", Text, CPU_AFFINITY),
    ignored("io-threads-do-reads", "no", Flag, CPU_AFFINITY),
    ignored("io-threads-always-active", "no", Flag, EVENT_LOOP),
    ignored("lookahead", "16", ANY_INTEGER, EVENT_LOOP),
    ignored("max-new-connections-per-cycle", "10", ANY_INTEGER, EVENT_LOOP),
    ignored("max-new-tls-connections-per-cycle", "1", ANY_INTEGER, EVENT_LOOP),
    ignored("min-io-threads-avoid-copy-reply", "7", ANY_INTEGER, EVENT_LOOP),
    ignored("min-string-size-avoid-copy-reply", "16384", ANY_BYTE_SIZE, EVENT_LOOP),
    ignored("min-string-size-avoid-copy-reply-threaded", "65536", ANY_BYTE_SIZE, EVENT_LOOP),
    ignored("prefetch-batch-max-size", "16", ANY_INTEGER, EVENT_LOOP),
    ignored("bind-source-addr", "\"\"", List, OUTGOING_SOCKETS),
    ignored("socket-mark-id", "0", ANY_INTEGER, OUTGOING_SOCKETS),
    ignored("mptcp", "no", Flag, TRANSPORTS),
    ignored("repl-mptcp", "no", Flag, TRANSPORTS),
    ignored("rdma-bind", "\"\"", List, TRANSPORTS),
    ignored("rdma-completion-vector", "-1", ANY_INTEGER, TRANSPORTS),
    ignored("rdma-port", "0", ANY_INTEGER, TRANSPORTS),
    ignored("rdma-rx-size", "1048576", ANY_BYTE_SIZE, TRANSPORTS),
    ignored("syslog-enabled", "no", Flag, SYSLOG),
    ignored("syslog-facility", "local0", Text, SYSLOG),
    ignored("syslog-ident", "redis", Text, SYSLOG),
    ignored("log-format", "legacy", Word(&["legacy", "logfmt", "json"]), LOG_FORMAT),
    ignored("log-timestamp-format", "legacy", Word(&["legacy", "iso8601", "milliseconds"]), LOG_FORMAT),
    ignored("hide-user-data-from-log", "no", Flag, USER_DATA_IN_LOG),
    ignored("shutdown-on-sigint", "default", List, SHUTDOWN),
    ignored("shutdown-on-sigterm", "default", List, SHUTDOWN),
    ignored("shutdown-timeout", "10", ANY_INTEGER, SHUTDOWN),
    ignored("always-show-logo", "no", Flag, MISSING_FEATURE),
    ignored("crash-log-enabled", "yes", Flag, MISSING_FEATURE),
    ignored("crash-memcheck-enabled", "yes", Flag, MISSING_FEATURE),
    ignored("enable-module-command", "no", Word(&["no", "yes", "local"]), MISSING_FEATURE),
    ignored("enable-protected-configs", "no", Word(&["no", "yes", "local"]), MISSING_FEATURE),
    ignored("ignore-warnings", "\"\"", Text, MISSING_FEATURE),
    ignored("latency-tracking-info-percentiles", "50 99 99.9", List, MISSING_FEATURE),
    ignored("locale-collate", "\"\"", Text, MISSING_FEATURE),
    ignored("oom-score-adj", "no", Word(&["no", "yes", "relative", "absolute"]), MISSING_FEATURE),
    ignored("oom-score-adj-values", "0 200 800", List, MISSING_FEATURE),
    ignored("proc-title-template", "\"{title} {listen-addr} {server-mode}\"", Text, MISSING_FEATURE),
    ignored("set-proc-title", "yes", Flag, MISSING_FEATURE),
    ignored("debug-context", "\"\"", Text, MISSING_FEATURE),
    ignored("enable-debug-assert", "no", Flag, MISSING_FEATURE),
    ignored("extended-redis-compatibility", "no", Flag, MISSING_FEATURE),
    ignored("lua-enable-insecure-api", "no", Flag, MISSING_FEATURE),
    ignored("use-exit-on-panic", "no", Flag, MISSING_FEATURE),
    ignored("watchdog-period", "0", ANY_INTEGER, MISSING_FEATURE),
];

/// Pairs of an alias and its canonical name. `CONFIG GET` shows both, as in Redis.
pub(super) const ALIASES: &[(&str, &str)] = &[
    ("slave-serve-stale-data", "replica-serve-stale-data"),
    ("slave-read-only", "replica-read-only"),
    ("slave-ignore-maxmemory", "replica-ignore-maxmemory"),
    ("slave-lazy-flush", "replica-lazy-flush"),
    ("slave-announce-ip", "replica-announce-ip"),
    ("slave-announce-port", "replica-announce-port"),
    ("slave-priority", "replica-priority"),
    ("slaveof", "replicaof"),
    ("repl-ping-slave-period", "repl-ping-replica-period"),
    ("min-slaves-to-write", "min-replicas-to-write"),
    ("min-slaves-max-lag", "min-replicas-max-lag"),
    ("cluster-slave-no-failover", "cluster-replica-no-failover"),
    (
        "cluster-slave-validity-factor",
        "cluster-replica-validity-factor",
    ),
    ("primaryauth", "masterauth"),
    ("primaryuser", "masteruser"),
    (
        "commandlog-execution-slower-than",
        "slowlog-log-slower-than",
    ),
    ("commandlog-slow-execution-max-len", "slowlog-max-len"),
    ("aof-rewrite-cpulist", "aof_rewrite_cpulist"),
    ("bgsave-cpulist", "bgsave_cpulist"),
    ("bio-cpulist", "bio_cpulist"),
    ("server-cpulist", "server_cpulist"),
    ("lua-enable-deprecated-api", "lua-enable-insecure-api"),
    ("hash-max-ziplist-entries", "hash-max-listpack-entries"),
    ("hash-max-ziplist-value", "hash-max-listpack-value"),
    ("list-max-ziplist-size", "list-max-listpack-size"),
    ("zset-max-ziplist-entries", "zset-max-listpack-entries"),
    ("zset-max-ziplist-value", "zset-max-listpack-value"),
    ("lua-time-limit", "busy-reply-threshold"),
];

/// Obsolete directives that Redis ignores or has removed.
const OBSOLETE_DIRECTIVES: &[&str] = &[
    "events-per-io-thread",
    "gopher-enabled",
    "list-max-ziplist-entries",
    "list-max-ziplist-value",
    "lua-replicate-commands",
];

/// The canonical name for an alias, ignoring case.
pub(super) fn canonical_name(name: &str) -> Option<&'static str> {
    ALIASES
        .iter()
        .find(|(old, _)| old.eq_ignore_ascii_case(name))
        .map(|(_, canonical)| *canonical)
}

/// Whether `name` is an obsolete Redis directive, ignoring case.
pub(super) fn is_obsolete(name: &str) -> bool {
    OBSOLETE_DIRECTIVES
        .iter()
        .any(|old| old.eq_ignore_ascii_case(name))
}

/// Maps a value that only Redis supports to the nearest supported value and the reason for the change. The substitution
/// is made only at startup, so that a node can start with a file written for Redis; `CONFIG SET` rejects such a value.
pub(super) fn nearest_supported_value(name: Name, value: &str) -> Option<(String, &'static str)> {
    match name {
        Name::MaxmemoryPolicy => {
            let value = value.to_ascii_lowercase();
            let reason = "eviction by least recent modification is not supported";
            Some((format!("{}-lru", value.strip_suffix("-lrm")?), reason))
        }
        _ => None,
    }
}
