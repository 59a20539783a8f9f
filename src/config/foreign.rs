//! Redis' directives that change nothing here: taken and shown, so that its files and tools work.
//!
//! The defaults are Redis 7.2's, or those of Redis 8.8 or Valkey 9.1 for later directives.

use super::directive::{Directive, Effect, Kind};
use super::keyspace_events::UNSUPPORTED_CLASSES;
use super::table::{Name, int, memory};

use Effect::{Fixed, Ignored, Only};
use Kind::{Flag, List, Text, Word};

const NUMBER: Kind = int(i64::MIN, i64::MAX);
const BYTES: Kind = memory(0, i64::MAX);

const CLIENT_TLS: Effect = Ignored("the client's preference among the supported ciphers is used");
const TLS_SESSIONS: Effect = Ignored("sessions resume by tickets, which clients keep for hours");
const TLS_OUTGOING: Effect = Ignored("outgoing connections to peers present tls-cert-file");
const REPLICAS: Effect = Ignored("replicas are members of the Raft group");
const AS_REDIS: Effect = Ignored("Redis replicas are served with Redis' default");
const ANNOUNCED: Effect = Ignored("see announce-address");
const ACKNOWLEDGED: Effect =
    Ignored("every acknowledged write is on a quorum, or on all voters with durability all");
const CLUSTER: Effect =
    Ignored("the cluster is a Raft group; see cluster-peers, join and announce-address");
const AOF: Effect = Ignored("there is no AOF; see log-backend and checkpoint-log-size");
const RDB: Effect = Ignored("there is no RDB file");
const STOPS: Effect = Fixed("a log write failure always stops writes");
const FREEING: Effect = Ignored("lazy freeing is not configurable");
const MEMORY: Effect = Ignored("memory management differs from Redis'");
const FORMS: Effect = Ignored("this encoding does not exist here");
const CPUS: Effect = Ignored("see core-list");
const SOCKETS: Effect = Ignored("the kernel chooses the source address of connections to peers");
const SYSLOG: Effect = Ignored("messages go to logfile or standard error");
const STOP: Effect = Ignored("shutdown always persists acknowledged writes");
const CERTIFICATE_USERS: Effect = Only(
    "a client certificate does not select a user here, so its client would get the default user's \
     permissions; use AUTH",
);
const TLS_RELOAD: Effect = Ignored("send SIGHUP or use CONFIG SET to reload certificates");
const IMPORT: Effect = Ignored("keys always expire; use REPLICAOF or quorate import");
const ZONE: Effect = Ignored("see zone");
const SLOTS: Effect = Ignored("the leader serves all slots");
const TYPES: Effect = Ignored("arrays and vector sets are not supported");
const EVENT_LOOP: Effect = Ignored("each core schedules its own I/O");
const TRANSPORTS: Effect = Ignored("Multipath TCP and RDMA are not supported");
const LOG_FORMAT: Effect = Ignored("the log has one format");
const USER_DATA: Effect =
    Ignored("the log always includes keys that REPLICAOF skips and the output of redis.log");
const COMMAND_LOG: Effect = Ignored("only slow commands are logged; see SLOWLOG");
const OTHER: Effect = Ignored("the feature does not exist here");

const fn foreign(
    name: &'static str,
    default: &'static str,
    kind: Kind,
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

/// In groups of one reason.
#[rustfmt::skip]
pub(super) const FOREIGN: &[Directive] = &[
    foreign("tls-prefer-server-ciphers", "no", Flag, CLIENT_TLS),
    foreign("tls-session-cache-size", "20480", NUMBER, TLS_SESSIONS),
    foreign("tls-session-cache-timeout", "300", NUMBER, TLS_SESSIONS),
    foreign("tls-dh-params-file", "\"\"", Text, CLIENT_TLS),
    foreign("tls-client-cert-file", "\"\"", Text, TLS_OUTGOING),
    foreign("tls-client-key-file", "\"\"", Text, TLS_OUTGOING),
    foreign("tls-client-key-file-pass", "\"\"", Text, TLS_OUTGOING),
    foreign("tls-auth-clients-user", "off", Word(&["off", "CN", "URI"]), CERTIFICATE_USERS),
    foreign("tls-auto-reload-interval", "0", NUMBER, TLS_RELOAD),
    foreign("repl-disable-tcp-nodelay", "no", Flag, AS_REDIS),
    foreign("repl-diskless-load", "disabled", Word(&["disabled", "on-empty-db", "swapdb", "flushdb", "flush-before-load"]), REPLICAS),
    foreign("repl-diskless-sync", "yes", Flag, AS_REDIS),
    foreign("repl-diskless-sync-delay", "5", NUMBER, AS_REDIS),
    foreign("repl-diskless-sync-max-replicas", "0", NUMBER, AS_REDIS),
    foreign("repl-ping-replica-period", "10", NUMBER, AS_REDIS),
    foreign("repl-timeout", "60", NUMBER, AS_REDIS),
    foreign("replica-announced", "yes", Flag, REPLICAS),
    foreign("replica-ignore-disk-write-errors", "no", Flag, REPLICAS),
    foreign("replica-ignore-maxmemory", "yes", Flag, REPLICAS),
    foreign("replica-lazy-flush", "no", Flag, REPLICAS),
    foreign("replica-priority", "100", NUMBER, REPLICAS),
    foreign("replica-read-only", "yes", Flag, REPLICAS),
    foreign("replica-serve-stale-data", "yes", Flag, REPLICAS),
    foreign("propagation-error-behavior", "ignore", Word(&["ignore", "panic", "panic-on-replicas"]), REPLICAS),
    foreign("dual-channel-replication-enabled", "no", Flag, REPLICAS),
    foreign("repl-rdb-channel", "yes", Flag, REPLICAS),
    foreign("replica-full-sync-buffer-limit", "0", BYTES, REPLICAS),
    foreign("import-mode", "no", Flag, IMPORT),
    foreign("replica-announce-ip", "\"\"", Text, ANNOUNCED),
    foreign("replica-announce-port", "0", NUMBER, ANNOUNCED),
    foreign("availability-zone", "\"\"", Text, ZONE),
    foreign("min-replicas-max-lag", "10", NUMBER, ACKNOWLEDGED),
    foreign("min-replicas-to-write", "0", NUMBER, ACKNOWLEDGED),
    foreign("cluster-allow-pubsubshard-when-down", "yes", Flag, CLUSTER),
    foreign("cluster-allow-reads-when-down", "no", Flag, CLUSTER),
    foreign("cluster-allow-replica-migration", "yes", Flag, CLUSTER),
    foreign("cluster-announce-bus-port", "0", NUMBER, CLUSTER),
    foreign("cluster-announce-hostname", "\"\"", Text, CLUSTER),
    foreign("cluster-announce-human-nodename", "\"\"", Text, CLUSTER),
    foreign("cluster-announce-ip", "\"\"", Text, CLUSTER),
    foreign("cluster-announce-port", "0", NUMBER, CLUSTER),
    foreign("cluster-announce-tls-port", "0", NUMBER, CLUSTER),
    foreign("cluster-config-file", "nodes.conf", Text, CLUSTER),
    foreign("cluster-link-sendbuf-limit", "0", BYTES, CLUSTER),
    foreign("cluster-migration-barrier", "1", NUMBER, CLUSTER),
    foreign("cluster-node-timeout", "15000", NUMBER, CLUSTER),
    foreign("cluster-port", "0", NUMBER, CLUSTER),
    foreign("cluster-preferred-endpoint-type", "ip", Word(&["ip", "hostname", "unknown-endpoint"]), CLUSTER),
    foreign("cluster-replica-no-failover", "no", Flag, CLUSTER),
    foreign("cluster-replica-validity-factor", "10", NUMBER, CLUSTER),
    foreign("cluster-require-full-coverage", "yes", Flag, CLUSTER),
    foreign("cluster-announce-client-ipv4", "\"\"", Text, CLUSTER),
    foreign("cluster-announce-client-ipv6", "\"\"", Text, CLUSTER),
    foreign("cluster-announce-client-port", "0", NUMBER, CLUSTER),
    foreign("cluster-announce-client-tls-port", "0", NUMBER, CLUSTER),
    foreign("cluster-blacklist-ttl", "60", NUMBER, CLUSTER),
    foreign("cluster-compatibility-sample-ratio", "0", NUMBER, CLUSTER),
    foreign("cluster-config-save-behavior", "sync", Word(&["sync", "best-effort"]), CLUSTER),
    foreign("cluster-databases", "1", NUMBER, CLUSTER),
    foreign("cluster-manual-failover-timeout", "5000", NUMBER, CLUSTER),
    foreign("cluster-message-gossip-perc", "10", NUMBER, CLUSTER),
    foreign("cluster-ping-interval", "0", NUMBER, CLUSTER),
    foreign("cluster-slot-migration-handoff-max-lag-bytes", "1048576", BYTES, SLOTS),
    foreign("cluster-slot-migration-log-max-len", "1000", NUMBER, SLOTS),
    foreign("cluster-slot-migration-max-archived-tasks", "32", NUMBER, SLOTS),
    foreign("cluster-slot-migration-sync-buffer-drain-timeout", "60000", NUMBER, SLOTS),
    foreign("cluster-slot-migration-write-pause-timeout", "10000", NUMBER, SLOTS),
    foreign("cluster-slot-stats-enabled", "no", List, SLOTS),
    foreign("slot-migration-max-failover-repl-bytes", "0", BYTES, SLOTS),
    foreign("aof-disable-auto-gc", "no", Flag, AOF),
    foreign("aof-load-corrupt-tail-max-size", "0", NUMBER, AOF),
    foreign("aof-load-truncated", "yes", Flag, AOF),
    foreign("aof-rewrite-incremental-fsync", "yes", Flag, AOF),
    foreign("aof-timestamp-enabled", "no", Flag, AOF),
    foreign("aof-use-rdb-preamble", "yes", Flag, AOF),
    foreign("appenddirname", "appendonlydir", Text, AOF),
    foreign("appendfilename", "appendonly.aof", Text, AOF),
    foreign("auto-aof-rewrite-min-size", "67108864", BYTES, AOF),
    foreign("auto-aof-rewrite-percentage", "100", NUMBER, AOF),
    foreign("no-appendfsync-on-rewrite", "no", Flag, AOF),
    foreign("dbfilename", "dump.rdb", Text, RDB),
    foreign("rdb-del-sync-files", "no", Flag, RDB),
    foreign("rdb-save-incremental-fsync", "yes", Flag, RDB),
    foreign("rdbchecksum", "yes", Flag, RDB),
    foreign("rdbcompression", "yes", Flag, RDB),
    foreign("rdb-key-save-delay", "0", NUMBER, RDB),
    foreign("rdb-version-check", "strict", Word(&["strict", "relaxed"]), RDB),
    foreign("key-load-delay", "0", NUMBER, RDB),
    foreign("loading-process-events-interval-bytes", "2097152", BYTES, RDB),
    foreign("sanitize-dump-payload", "no", Word(&["no", "yes", "clients"]), RDB),
    foreign("stop-writes-on-bgsave-error", "yes", Flag, STOPS),
    foreign("lazyfree-lazy-eviction", "no", Flag, FREEING),
    foreign("lazyfree-lazy-expire", "no", Flag, FREEING),
    foreign("lazyfree-lazy-server-del", "no", Flag, FREEING),
    foreign("lazyfree-lazy-user-del", "no", Flag, FREEING),
    foreign("lazyfree-lazy-user-flush", "no", Flag, FREEING),
    foreign("lazyexpire-nested-arbitrary-keys", "yes", Flag, FREEING),
    foreign("active-defrag-cycle-max", "25", NUMBER, MEMORY),
    foreign("active-defrag-cycle-min", "1", NUMBER, MEMORY),
    foreign("active-defrag-cycle-us", "500", NUMBER, MEMORY),
    foreign("active-defrag-ignore-bytes", "104857600", BYTES, MEMORY),
    foreign("active-defrag-max-scan-fields", "1000", NUMBER, MEMORY),
    foreign("active-defrag-threshold-lower", "10", NUMBER, MEMORY),
    foreign("active-defrag-threshold-upper", "100", NUMBER, MEMORY),
    foreign("active-expire-effort", "1", NUMBER, MEMORY),
    foreign("activedefrag", "no", Flag, MEMORY),
    foreign("activerehashing", "yes", Flag, MEMORY),
    foreign("dynamic-hz", "yes", Flag, MEMORY),
    foreign("jemalloc-bg-thread", "yes", Flag, MEMORY),
    foreign("maxmemory-eviction-tenacity", "10", NUMBER, MEMORY),
    foreign("hash-seed", "\"\"", Text, MEMORY),
    foreign("key-memory-histograms", "no", Flag, MEMORY),
    foreign("list-compress-depth", "0", NUMBER, FORMS),
    foreign("array-slice-size", "4096", NUMBER, TYPES),
    foreign("array-sparse-kmax", "10", NUMBER, TYPES),
    foreign("array-sparse-kmin", "5", NUMBER, TYPES),
    foreign("vset-force-single-threaded-execution", "no", Flag, TYPES),
    foreign("aof_rewrite_cpulist", "\"\"", Text, CPUS),
    foreign("bgsave_cpulist", "\"\"", Text, CPUS),
    foreign("bio_cpulist", "\"\"", Text, CPUS),
    foreign("server_cpulist", "\"\"", Text, CPUS),
    foreign("io-threads-do-reads", "no", Flag, CPUS),
    foreign("io-threads-always-active", "no", Flag, EVENT_LOOP),
    foreign("lookahead", "16", NUMBER, EVENT_LOOP),
    foreign("max-new-connections-per-cycle", "10", NUMBER, EVENT_LOOP),
    foreign("max-new-tls-connections-per-cycle", "1", NUMBER, EVENT_LOOP),
    foreign("min-io-threads-avoid-copy-reply", "7", NUMBER, EVENT_LOOP),
    foreign("min-string-size-avoid-copy-reply", "16384", BYTES, EVENT_LOOP),
    foreign("min-string-size-avoid-copy-reply-threaded", "65536", BYTES, EVENT_LOOP),
    foreign("prefetch-batch-max-size", "16", NUMBER, EVENT_LOOP),
    foreign("bind-source-addr", "\"\"", List, SOCKETS),
    foreign("socket-mark-id", "0", NUMBER, SOCKETS),
    foreign("mptcp", "no", Flag, TRANSPORTS),
    foreign("repl-mptcp", "no", Flag, TRANSPORTS),
    foreign("rdma-bind", "\"\"", List, TRANSPORTS),
    foreign("rdma-completion-vector", "-1", NUMBER, TRANSPORTS),
    foreign("rdma-port", "0", NUMBER, TRANSPORTS),
    foreign("rdma-rx-size", "1048576", BYTES, TRANSPORTS),
    foreign("syslog-enabled", "no", Flag, SYSLOG),
    foreign("syslog-facility", "local0", Text, SYSLOG),
    foreign("syslog-ident", "redis", Text, SYSLOG),
    foreign("log-format", "legacy", Word(&["legacy", "logfmt", "json"]), LOG_FORMAT),
    foreign("log-timestamp-format", "legacy", Word(&["legacy", "iso8601", "milliseconds"]), LOG_FORMAT),
    foreign("hide-user-data-from-log", "no", Flag, USER_DATA),
    foreign("commandlog-large-reply-max-len", "128", NUMBER, COMMAND_LOG),
    foreign("commandlog-large-request-max-len", "128", NUMBER, COMMAND_LOG),
    foreign("commandlog-reply-larger-than", "1048576", NUMBER, COMMAND_LOG),
    foreign("commandlog-request-larger-than", "1048576", NUMBER, COMMAND_LOG),
    foreign("shutdown-on-sigint", "default", List, STOP),
    foreign("shutdown-on-sigterm", "default", List, STOP),
    foreign("shutdown-timeout", "10", NUMBER, STOP),
    foreign("always-show-logo", "no", Flag, OTHER),
    foreign("crash-log-enabled", "yes", Flag, OTHER),
    foreign("crash-memcheck-enabled", "yes", Flag, OTHER),
    foreign("disable-thp", "yes", Flag, OTHER),
    foreign("enable-module-command", "no", Word(&["no", "yes", "local"]), OTHER),
    foreign("enable-protected-configs", "no", Word(&["no", "yes", "local"]), OTHER),
    foreign("ignore-warnings", "\"\"", Text, OTHER),
    foreign("latency-tracking-info-percentiles", "50 99 99.9", List, OTHER),
    foreign("locale-collate", "\"\"", Text, OTHER),
    foreign("oom-score-adj", "no", Word(&["no", "yes", "relative", "absolute"]), OTHER),
    foreign("oom-score-adj-values", "0 200 800", List, OTHER),
    foreign("proc-title-template", "\"{title} {listen-addr} {server-mode}\"", Text, OTHER),
    foreign("set-proc-title", "yes", Flag, OTHER),
    foreign("debug-context", "\"\"", Text, OTHER),
    foreign("enable-debug-assert", "no", Flag, OTHER),
    foreign("extended-redis-compatibility", "no", Flag, OTHER),
    foreign("lua-enable-insecure-api", "no", Flag, OTHER),
    foreign("use-exit-on-panic", "no", Flag, OTHER),
    foreign("watchdog-period", "0", NUMBER, OTHER),
];

/// Other names of directives, each with the one that is used here. Both are shown, as in Redis.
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

/// Directives of older versions that Redis itself takes and forgets, or had for a while.
const RETIRED: &[&str] = &[
    "events-per-io-thread",
    "gopher-enabled",
    "list-max-ziplist-entries",
    "list-max-ziplist-value",
    "lua-replicate-commands",
];

/// The present name of a directive that `name`, in any case, is an older name of.
pub(super) fn present_name(name: &str) -> Option<&'static str> {
    ALIASES
        .iter()
        .find(|(old, _)| old.eq_ignore_ascii_case(name))
        .map(|(_, present)| *present)
}

/// Whether only older versions of Redis have a directive of this name, in any case.
pub(super) fn is_retired(name: &str) -> bool {
    RETIRED.iter().any(|old| old.eq_ignore_ascii_case(name))
}

/// For a value that Redis accepts and this server lacks: the nearest one that it has, and why. For files only,
/// so that a node starts; `CONFIG SET` refuses such a value.
pub(super) fn substitute(name: Name, value: &str) -> Option<(String, &'static str)> {
    match name {
        Name::MaxmemoryPolicy => {
            let value = value.to_ascii_lowercase();
            let why = "eviction by least recent modification is not supported";
            Some((format!("{}-lru", value.strip_suffix("-lrm")?), why))
        }
        Name::NotifyKeyspaceEvents if value.contains(UNSUPPORTED_CLASSES) => {
            let why = "overwrite, type-change and subkey events are not supported";
            Some((value.replace(UNSUPPORTED_CLASSES, ""), why))
        }
        _ => None,
    }
}
