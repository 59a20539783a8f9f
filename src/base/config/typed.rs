//! Typed access to the settings. A *core* here is one of the node's event-loop threads, and a *shard* is the partition
//! of the keys that one core owns.

use std::path::Path;
use std::time::Duration;

use crate::base::limits::{DescriptorBudget, REPL_BACKLOG_BLOCK_BYTES};

use super::keyspace_events::KeyspaceEvents;
use super::level::{Consistency, Durability};
use super::output_limit::OutputLimits;
use super::settings::Config;
use super::table::Name;
use super::value::{Value, parse_core_list};

/// Where the Raft tasks run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RaftCore {
    /// On a dedicated core if there are three or more cores.
    Auto,
    /// On the same core as shard 0.
    Shared,
    /// On a dedicated core.
    Dedicated,
}

/// The storage backend of the Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogBackend {
    /// Append-only segment files.
    Segment,
    /// The fjall LSM-tree store.
    Fjall,
}

/// Log verbosity, from most to least verbose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    Debug,
    Verbose,
    Notice,
    Warning,
    Nothing,
}

/// The schedule of a node's automatic backups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupPlan {
    /// A directory, or an S3 bucket and prefix.
    pub destination: String,
    pub interval_s: u64,
    /// Number of backups to retain; 0 retains all.
    pub keep: usize,
}

/// The settings of the archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchivePlan {
    /// A directory, or an S3 bucket and prefix.
    pub destination: String,
    pub interval_ms: u64,
    /// 0 retains everything.
    pub keep_ms: u64,
}

/// When defragmentation runs, and how much time it takes.
#[derive(Debug, Clone, Copy)]
pub struct ActiveDefrag {
    /// Fragmentation must exceed both this many bytes and this percentage of the memory in use.
    pub ignore_bytes: u64,
    pub threshold_percent: u64,
    pub cpu_percent: u32,
}

/// The TLS settings for client connections, as configured and not yet validated. An empty string means unset.
pub struct ClientTls<'c> {
    pub certificate: &'c str,
    pub key: &'c str,
    pub key_password: Option<&'c str>,
    pub ca_file: &'c str,
    pub ca_dir: &'c str,
    /// Whether clients must present a certificate: `yes`, `no` or `optional`.
    pub auth_clients: &'c str,
    /// `CN`, `URI` or `off`.
    pub user_field: &'c str,
    pub protocols: &'c str,
    pub ciphers: &'c str,
    pub cipher_suites: &'c str,
    pub session_caching: bool,
}

impl Config {
    pub(super) fn int_value(&self, name: Name) -> i64 {
        match self.value(name) {
            Value::Int(value) => *value,
            other => unreachable!("{name} is {other:?}"),
        }
    }

    fn text_value(&self, name: Name) -> &str {
        match self.value(name) {
            Value::Text(text) => text,
            Value::Word(word) => word,
            other => unreachable!("{name} is {other:?}"),
        }
    }

    fn nonzero_seconds(&self, name: Name) -> Option<Duration> {
        let seconds = self.int_value(name) as u64;
        (seconds != 0).then(|| Duration::from_secs(seconds))
    }

    pub fn port(&self) -> u16 {
        self.int_value(Name::Port) as u16
    }

    /// The addresses to listen on. `*` is the wildcard, and a leading `-` makes an address optional.
    pub fn bind(&self) -> &[String] {
        match self.value(Name::Bind) {
            Value::List(items) => items,
            other => unreachable!("bind is {other:?}"),
        }
    }

    /// The TLS port for clients; 0 if disabled.
    pub fn tls_port(&self) -> u16 {
        self.int_value(Name::TlsPort) as u16
    }

    /// The HTTP port; 0 if disabled.
    pub fn http_port(&self) -> u16 {
        self.int_value(Name::HttpPort) as u16
    }

    /// Addresses of the HTTP listener, in the syntax of [`Config::bind`].
    pub fn http_bind(&self) -> &[String] {
        match self.value(Name::HttpBind) {
            Value::List(items) => items,
            other => unreachable!("http-bind is {other:?}"),
        }
    }

    /// Whether the HTTP port serves HTTPS.
    pub fn http_tls(&self) -> bool {
        matches!(self.value(Name::HttpTls), Value::Flag(true))
    }

    /// The port advertised to clients: [`Config::port`], or the TLS port if the plain port is disabled.
    pub fn client_port(&self) -> u16 {
        match self.port() {
            0 => self.tls_port(),
            port => port,
        }
    }

    /// The passphrase of `tls-key-file`.
    pub fn key_password(&self) -> Option<&str> {
        Some(self.text_value(Name::TlsKeyFilePass)).filter(|text| !text.is_empty())
    }

    /// The maximum size of the change feed (the stored record of key changes); 0 if it is disabled. A witness (a voter
    /// without data) has no feed.
    pub fn change_feed_bytes(&self) -> u64 {
        match self.is_witness() {
            true => 0,
            false => self.int_value(Name::ChangeFeedSize) as u64,
        }
    }

    /// A build without the feature `s3` could never write to a bucket.
    pub(super) fn check_buckets(&self) -> Result<(), String> {
        let is_bucket = |name: &Name| self.text_value(*name).starts_with("s3://");
        match [Name::BackupDir, Name::ArchiveDir]
            .into_iter()
            .find(is_bucket)
        {
            Some(name) if !cfg!(feature = "s3") => Err(format!(
                "{name} names a bucket, which needs the cargo feature `s3`"
            )),
            _ => Ok(()),
        }
    }

    /// `None` without `archive-dir`.
    pub fn archive_plan(&self) -> Option<ArchivePlan> {
        let duration_ms = |name| match self.value(name) {
            Value::Duration(ms, _) => *ms,
            _ => unreachable!("{name:?} is a duration"),
        };
        let destination = self.text_value(Name::ArchiveDir);
        (!destination.is_empty()).then(|| ArchivePlan {
            destination: destination.into(),
            interval_ms: duration_ms(Name::ArchiveEvery),
            keep_ms: duration_ms(Name::ArchiveKeep),
        })
    }

    /// The backup schedule; `None` if backups are disabled.
    pub fn backup_plan(&self) -> Option<BackupPlan> {
        let destination = self.text_value(Name::BackupDir);
        (!destination.is_empty()).then(|| BackupPlan {
            destination: destination.into(),
            interval_s: self.int_value(Name::BackupEvery) as u64,
            keep: self.int_value(Name::BackupKeep) as usize,
        })
    }

    /// The user and password for authenticating to the server that `REPLICAOF` replicates from (`masteruser` and
    /// `masterauth`).
    pub fn source_login(&self) -> (Option<&str>, Option<&str>) {
        let given = |name| Some(self.text_value(name)).filter(|text| !text.is_empty());
        (given(Name::Masteruser), given(Name::Masterauth))
    }

    /// Whether the connection to the server that `REPLICAOF` replicates from uses TLS (`tls-replication`).
    pub fn source_encrypts(&self) -> bool {
        matches!(self.value(Name::TlsReplication), Value::Flag(true))
    }

    pub fn client_tls(&self) -> ClientTls<'_> {
        ClientTls {
            certificate: self.text_value(Name::TlsCertFile),
            key: self.text_value(Name::TlsKeyFile),
            key_password: self.key_password(),
            ca_file: self.text_value(Name::TlsCaCertFile),
            ca_dir: self.text_value(Name::TlsCaCertDir),
            auth_clients: self.text_value(Name::TlsAuthClients),
            user_field: self.text_value(Name::TlsAuthClientsUser),
            protocols: self.text_value(Name::TlsProtocols),
            ciphers: self.text_value(Name::TlsCiphers),
            cipher_suites: self.text_value(Name::TlsCiphersuites),
            session_caching: matches!(self.value(Name::TlsSessionCaching), Value::Flag(true)),
        }
    }

    /// The path and permissions of the Unix socket for clients, if configured.
    pub fn unix_socket(&self) -> Option<(&str, Option<u32>)> {
        let permissions = u32::from_str_radix(self.text_value(Name::Unixsocketperm), 8);
        let permissions = permissions.ok().filter(|permissions| *permissions != 0);
        Some((self.text_value(Name::Unixsocket), permissions)).filter(|(path, _)| !path.is_empty())
    }

    /// The Unix group that owns the socket file.
    pub fn unix_socket_group(&self) -> Option<&str> {
        Some(self.text_value(Name::Unixsocketgroup)).filter(|group| !group.is_empty())
    }

    /// Whether a client may use `DEBUG`.
    pub fn allows_debug(&self, is_local: bool) -> bool {
        match self.text_value(Name::EnableDebugCommand) {
            "local" => is_local,
            word => word == "yes",
        }
    }

    pub fn protected_mode(&self) -> bool {
        matches!(self.value(Name::ProtectedMode), Value::Flag(true))
    }

    /// The default user's password from `requirepass`.
    pub fn password(&self) -> Option<&[u8]> {
        let password = match self.value(Name::Requirepass) {
            Value::Bytes(bytes) => bytes,
            _ => self.text_value(Name::Requirepass).as_bytes(),
        };
        Some(password).filter(|bytes| !bytes.is_empty())
    }

    /// Resolves the path of a file that the node reads. A relative one is in `dir`, as in Redis, unless the working
    /// directory has it.
    pub fn input_path(&self, path: &str) -> String {
        match path.is_empty() || Path::new(path).exists() {
            true => path.to_string(),
            false => self.dir().join(path).to_string_lossy().into_owned(),
        }
    }

    /// The path of the ACL file.
    pub fn acl_file(&self) -> Option<String> {
        Some(self.input_path(self.text_value(Name::Aclfile))).filter(|path| !path.is_empty())
    }

    /// The arguments of each `user` directive, quoted and joined into one line.
    pub fn user_lines(&self) -> &[String] {
        match self.value(Name::User) {
            Value::List(lines) => lines,
            other => unreachable!("user is {other:?}"),
        }
    }

    /// Whether a new ACL user may use every pub/sub channel (`acl-pubsub-default allchannels`).
    pub fn all_channels(&self) -> bool {
        self.text_value(Name::AclPubsubDefault) == "allchannels"
    }

    /// Maximum number of `ACL LOG` entries per core.
    pub fn acl_log_len_max(&self) -> usize {
        self.int_value(Name::AcllogMaxLen) as usize
    }

    pub fn resets_default_user(&self) -> bool {
        matches!(self.value(Name::ResetDefaultUser), Value::Flag(true))
    }

    pub fn tcp_backlog(&self) -> u32 {
        self.int_value(Name::TcpBacklog) as u32
    }

    /// The TCP keepalive interval.
    pub fn tcp_keepalive(&self) -> Option<Duration> {
        self.nonzero_seconds(Name::TcpKeepalive)
    }

    /// Idle time after which a client is closed.
    pub fn timeout(&self) -> Option<Duration> {
        self.nonzero_seconds(Name::Timeout)
    }

    pub fn clients_max(&self) -> usize {
        self.int_value(Name::Maxclients) as usize
    }

    /// The largest `maxclients` that fits in the file descriptor `budget` of a node with `cores` cores. `None` if the
    /// node has no listener for clients.
    pub fn clients_fitting(&self, budget: DescriptorBudget, cores: usize) -> Option<usize> {
        let listens = self.port() != 0 || self.tls_port() != 0 || self.unix_socket().is_some();
        listens.then(|| budget.clients_max(cores, self.descriptor_shares(budget)))
    }

    /// The number of file descriptors in `budget` that are set aside for HTTP connections and TLS handshakes.
    pub fn descriptor_shares(&self, budget: DescriptorBudget) -> usize {
        usize::from(self.http_port() != 0) * budget.http_descriptors()
            + usize::from(self.tls_port() != 0) * budget.tls_handshakes()
    }

    /// Size of the replication backlog for Redis replicas.
    pub fn backlog_bytes(&self) -> u64 {
        (self.int_value(Name::ReplBacklogSize) as u64).max(REPL_BACKLOG_BLOCK_BYTES as u64)
    }

    /// How long the backlog is kept after the last replica disconnects. `None` means forever.
    pub fn backlog_ttl_ms(&self) -> Option<u64> {
        let seconds = self.int_value(Name::ReplBacklogTtl) as u64;
        (seconds > 0).then_some(seconds.min(i64::MAX as u64 / 1000) * 1000)
    }

    pub fn output_limits(&self) -> OutputLimits {
        match self.value(Name::ClientOutputBufferLimit) {
            Value::OutputLimits(limits) => *limits,
            other => unreachable!("client-output-buffer-limit is {other:?}"),
        }
    }

    /// The enabled classes of keyspace notifications.
    pub fn keyspace_events(&self) -> KeyspaceEvents {
        match self.value(Name::NotifyKeyspaceEvents) {
            Value::KeyspaceEvents(events) => *events,
            other => unreachable!("notify-keyspace-events is {other:?}"),
        }
    }

    /// Whether this node's own configuration lists `db` as an eventually consistent database (`eventual-databases`).
    /// The replicated, cluster-wide value of that setting takes precedence.
    pub fn lists_eventual(&self, db: u8) -> bool {
        let lines = self.lines_for_all().iter();
        let lines = lines.filter(|(name, _)| name == "eventual-databases");
        let mut numbers = lines.flat_map(|(_, text)| text.split_whitespace());
        numbers.any(|number| number.parse() == Ok(db))
    }

    /// The replication interval of eventually consistent databases.
    pub fn eventual_sync_ms(&self) -> u64 {
        self.int_value(Name::EventualSyncMs) as u64
    }

    /// Maximum number of keys tracked for client-side caching; 0 means no limit.
    pub fn tracked_keys_max(&self) -> usize {
        self.int_value(Name::TrackingTableMaxKeys) as usize
    }

    /// The master name under which Sentinel clients look up the leader.
    pub fn sentinel_master_name(&self) -> &str {
        self.text_value(Name::SentinelMasterName)
    }

    /// How long a stopping node waits for its clients to move to other nodes.
    pub fn handoff_timeout_s(&self) -> u64 {
        self.int_value(Name::HandoffTimeout) as u64
    }

    /// The host and port to which a stopping node sends its clients, if configured.
    pub fn handoff_address(&self) -> Option<(String, u16)> {
        let (host, port) = super::value::parse_endpoint(self.text_value(Name::HandoffAddress))?;
        Some((host.to_string(), port))
    }

    /// The maximum size of a client's query buffer (`client-query-buffer-limit`).
    pub fn query_bytes_max(&self) -> usize {
        self.int_value(Name::ClientQueryBufferLimit) as usize
    }

    /// `maxmemory-clients` in bytes. If it is set as a percentage, that is a percentage of `memory_bytes`. 0 means no
    /// limit.
    pub fn clients_bytes_max(&self, memory_bytes: u64) -> usize {
        match self.value(Name::MaxmemoryClients) {
            Value::Percent(share) => (memory_bytes / 100 * u64::from(*share)) as usize,
            _ => self.int_value(Name::MaxmemoryClients) as usize,
        }
    }

    /// This node's `maxmemory` in bytes. If it is set as a percentage, that is a percentage of `memory_bytes`. 0 means
    /// no limit.
    pub fn memory_bytes_max(&self, memory_bytes: u64) -> u64 {
        match self.value(Name::Maxmemory) {
            Value::Percent(share) => memory_bytes / 100 * u64::from(*share),
            _ => self.int_value(Name::Maxmemory) as u64,
        }
    }

    /// Whether `disable-thp` is off.
    pub fn allows_huge_pages(&self) -> bool {
        self.value(Name::DisableThp) == &Value::Flag(false)
    }

    /// `None` if `activedefrag` is off.
    pub fn active_defrag(&self) -> Option<ActiveDefrag> {
        (self.value(Name::Activedefrag) == &Value::Flag(true)).then(|| ActiveDefrag {
            ignore_bytes: self.int_value(Name::ActiveDefragIgnoreBytes) as u64,
            threshold_percent: self.int_value(Name::ActiveDefragThresholdLower) as u64,
            cpu_percent: self.int_value(Name::ActiveDefragCycleMax).clamp(1, 99) as u32,
        })
    }

    /// The number of cores: `cores`, or else the length of `core-list`. `None` selects the default, which
    /// depends on the machine.
    pub fn cores(&self) -> Option<usize> {
        match (self.int_value(Name::Cores), self.core_list().len()) {
            (0, 0) => None,
            (0, listed) => Some(listed.min(crate::base::limits::CORES_MAX)),
            (cores, _) => Some(cores as usize),
        }
    }

    /// The CPUs to pin the cores' threads to, in order; empty if `core-list` is unset.
    pub fn core_list(&self) -> Vec<usize> {
        parse_core_list(self.text_value(Name::CoreList)).unwrap_or_default()
    }

    pub fn raft_core(&self) -> RaftCore {
        match self.text_value(Name::RaftCore) {
            "shared" => RaftCore::Shared,
            "dedicated" => RaftCore::Dedicated,
            _ => RaftCore::Auto,
        }
    }

    /// The configured I/O backend: `auto`, `uring` or `epoll`.
    pub fn io_backend(&self) -> &str {
        self.text_value(Name::IoBackend)
    }

    /// How long a core under load busy-polls before it sleeps.
    pub fn spin(&self) -> Duration {
        Duration::from_micros(self.int_value(Name::SpinUs) as u64)
    }

    pub fn durability(&self) -> Durability {
        match self.value(Name::Durability) {
            Value::Durability(level) => *level,
            other => unreachable!("durability is {other:?}"),
        }
    }

    pub fn consistency(&self) -> Consistency {
        self.consistency_value(Name::Consistency)
    }

    /// The consistency level of a connection that has sent `READONLY`.
    pub fn readonly_consistency(&self) -> Consistency {
        self.consistency_value(Name::ReadonlyConsistency)
    }

    fn consistency_value(&self, name: Name) -> Consistency {
        match self.value(name) {
            Value::Consistency(level) => *level,
            other => unreachable!("{name:?} is {other:?}"),
        }
    }

    /// The threshold of the latency monitor; `None` if disabled.
    pub fn latency_ms_min(&self) -> Option<u64> {
        let ms_min = self.int_value(Name::LatencyMonitorThreshold) as u64;
        (ms_min > 0).then_some(ms_min)
    }

    /// The data directory as configured, which may be relative.
    pub fn dir(&self) -> &Path {
        Path::new(self.text_value(Name::Dir))
    }

    pub fn log_backend(&self) -> LogBackend {
        match self.text_value(Name::LogBackend) {
            "fjall" => LogBackend::Fjall,
            _ => LogBackend::Segment,
        }
    }

    pub fn log_segment_bytes(&self) -> u64 {
        self.int_value(Name::LogSegmentSize) as u64
    }

    /// The log size that triggers a checkpoint.
    pub fn checkpoint_log_bytes(&self) -> u64 {
        self.int_value(Name::CheckpointLogSize) as u64
    }

    /// The longest time slice for which a shard stops serving requests in order to work on a checkpoint.
    pub fn checkpoint_slice(&self) -> Duration {
        Duration::from_micros(self.int_value(Name::CheckpointSliceUs) as u64)
    }

    /// The rate limit for sending a checkpoint to a peer; 0 means no limit.
    pub fn checkpoint_send_bytes_per_second(&self) -> u64 {
        self.int_value(Name::CheckpointSendRate) as u64
    }

    pub fn log_level(&self) -> LogLevel {
        match self.text_value(Name::Loglevel) {
            "debug" => LogLevel::Debug,
            "verbose" => LogLevel::Verbose,
            "warning" => LogLevel::Warning,
            "nothing" => LogLevel::Nothing,
            _ => LogLevel::Notice,
        }
    }

    /// The log file; `None` means standard error.
    pub fn log_file(&self) -> Option<&Path> {
        Some(self.text_value(Name::Logfile))
            .filter(|path| !path.is_empty())
            .map(Path::new)
    }

    /// Whether to run in the background. As in Redis, a supervised process never does.
    pub fn daemonize(&self) -> bool {
        matches!(self.value(Name::Daemonize), Value::Flag(true)) && !self.supervised()
    }

    /// The path of the PID file, if configured.
    pub fn pid_file(&self) -> Option<&Path> {
        Some(self.text_value(Name::Pidfile))
            .filter(|path| !path.is_empty())
            .map(Path::new)
    }

    /// Whether to notify systemd of startup and shutdown.
    pub fn supervised(&self) -> bool {
        match self.text_value(Name::Supervised) {
            "systemd" => true,
            "auto" => std::env::var_os("NOTIFY_SOCKET").is_some(),
            _ => false,
        }
    }

    /// The threshold and the maximum length of the logs of slow commands, large requests and large replies. The
    /// threshold of a disabled log is `u64::MAX`.
    pub fn command_log_limits(&self) -> [(u64, usize); 3] {
        [
            (Name::SlowlogLogSlowerThan, Name::SlowlogMaxLen),
            (
                Name::CommandlogRequestLargerThan,
                Name::CommandlogLargeRequestMaxLen,
            ),
            (
                Name::CommandlogReplyLargerThan,
                Name::CommandlogLargeReplyMaxLen,
            ),
        ]
        .map(|(threshold, len_max)| {
            let threshold = u64::try_from(self.int_value(threshold)).unwrap_or(u64::MAX);
            (threshold, self.int_value(len_max).max(0) as usize)
        })
    }

    /// The maximum number of arguments in a slow log entry, and the maximum size of each.
    pub fn slowlog_entry_max(&self) -> (usize, usize) {
        let arguments = self.int_value(Name::SlowlogEntryMaxArgc) as usize;
        (
            arguments,
            self.int_value(Name::SlowlogEntryMaxStringLen) as usize,
        )
    }

    /// The run time after which a script is logged as slow; 0 means never.
    pub fn slow_script_ms(&self) -> u64 {
        self.int_value(Name::BusyReplyThreshold) as u64
    }
}
