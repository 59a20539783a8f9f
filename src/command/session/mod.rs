//! One connection's state, independent of its transport: user, protocol, database, transaction, durability and
//! consistency levels, and client names.
//!
//! - A session lives on the core that accepted the connection, and no other core sees it.
//! - Sessions are not replicated: a command in the Raft log carries the session state that it needs.
//!
//! Sockets are handled in `server/`, and the commands that change a session in `node/`.

mod hello;
mod login;
mod maintenance;
mod tracking;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use crate::base::limits::DATABASES;
use crate::net::resp::{Error, Protocol, parse_int};

pub use hello::{HelloArgs, INVALID_NAME, NodeIdentity, is_valid_name, module_list};
pub use login::Login;
pub use maintenance::{EndpointType, Maintenance};
pub use tracking::{Redirect, RedirectLookup, Tracking, TrackingMode};

/// Parses the argument of `SELECT`.
///
/// # Errors
/// It is not the number of a database.
pub fn parse_database(number: &[u8]) -> Result<u8, Error> {
    let number = u8::try_from(parse_int(number).ok_or(Error::NOT_INTEGER)?).ok();
    let number = number.filter(|number| usize::from(*number) < DATABASES);
    number.ok_or(Error::from_static("ERR DB index is out of range"))
}

/// The state of a connection between commands.
#[derive(Debug, Default)]
pub struct Session {
    /// `CLIENT ID`: unique in the node, never reused.
    pub id: u64,
    pub login: Login,
    pub protocol: Protocol,
    pub db: u8,
    /// Set by `CLIENT SETNAME`.
    pub name: Vec<u8>,
    /// The client library's name and version, set by `CLIENT SETINFO`.
    pub library_name: Vec<u8>,
    pub library_version: Vec<u8>,
    /// As `host:port`; empty for the embedding application. See [`Session::peer_address`].
    pub address: String,
    /// The other cores know the address and the current name.
    pub is_label_published: bool,
    pub local_address: String,
    pub is_unix_socket: bool,
    pub link: Link,
    /// When the client connected, in Unix ms.
    pub connected_at_ms: u64,
    pub last_active_ms: u64,
    /// Name of the last command, for `CLIENT LIST`.
    pub last_command: &'static str,
    /// Set by `CLIENT REPLY`.
    pub reply_mode: ReplyMode,
    /// `CLIENT NO-EVICT`: exempt from `maxmemory-clients`.
    pub is_no_evict: bool,
    /// `CLIENT NO-TOUCH`: reads do not update the keys' LRU or LFU clocks.
    pub is_no_touch: bool,
    /// The request is a write of an embedding application's typed map.
    pub is_map_write: bool,
    /// The connection's last write has changed an eventual database, so `WAIT` cannot tell who has it.
    pub is_last_write_eventual: bool,
    pub transaction: Option<Transaction>,
    /// The version of each watched key, by database and key.
    pub watched_keys: BTreeMap<(u8, Vec<u8>), u64>,
    /// The memory used by the watched keys, including those for which `WATCH` is still fetching the version.
    pub watched_bytes: usize,
    /// Overrides the server's durability level.
    pub durability: Option<crate::base::config::Durability>,
    /// Overrides the server's consistency level.
    pub consistency: Option<crate::base::config::Consistency>,
    /// Set by `READONLY`: without a level of its own, the connection reads at `readonly-consistency`.
    pub is_readonly: bool,
    /// Set by `CLIENT CAPA redirect`. `RESET` keeps it, as in Valkey.
    pub follows_redirects: bool,
    /// The connection was accepted by a node that had begun to stop.
    pub is_opened_during_shutdown: bool,
    pub role: Role,
    pub subscriptions: SubscriptionUsage,
    pub tracking: Tracking,
    pub replconf: ReplconfOptions,
    /// Set by `CLIENT MAINT_NOTIFICATIONS ON`.
    pub maintenance: Option<Box<Maintenance>>,
}

/// How a client is connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Link {
    /// By a Unix socket, or from within this process.
    #[default]
    Local,
    Tcp,
    Tls,
}

/// The client libraries whose reactions to a failover or a shutdown need special care.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Library {
    RedisPy,
    NodeRedis,
    GoRedis,
    Other,
}

/// The options that a connection has set with `REPLCONF`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReplconfOptions {
    /// `capa eof`: the client accepts an RDB snapshot that ends with an EOF mark instead of starting with its length.
    pub supports_eof_mark: bool,
    /// The listening port that a replica announced.
    pub port: Option<u16>,
    /// The RDB version that matches the Valkey release that the client announced with `REPLCONF version`.
    pub valkey_rdb_version: Option<u16>,
    /// The client announced `capa rdb-channel-repl`, which identifies Redis 8.0 or later.
    pub is_redis_8: bool,
    /// The client announced `capa quorate`. If it also announced a Valkey version, that is ignored: it is meant for
    /// Valkey servers only.
    pub is_quorate: bool,
    /// The token and the count of `quorate-cut`.
    pub cut: Option<(u64, u16)>,
}

/// The `REPLCONF` option that asks which databases are eventually consistent, and therefore missing from RDB snapshots.
/// Redis rejects the option, and the quorate release at commit `1286908` replies `OK`.
pub const EVENTUAL_DATABASES_QUERY: &str = "quorate-eventual-databases";

/// The client name that quorate's own tools set. They visit each Raft group themselves, so their commands have the
/// `keyspace-scope` `group`, and do not count against `RAFT SPLIT`.
pub const TOOL_CLIENT_NAME: &str = "quorate-tool";

/// The client name of the web console's key list. It says which slots it covers, so it does not count against
/// `RAFT SPLIT` either.
pub const CONSOLE_CLIENT_NAME: &str = "quorate-console";

/// The address of a client that is unknown or internal, as Redis spells it.
pub const UNKNOWN_ADDRESS: &str = "?:0";

/// The mode of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Role {
    #[default]
    Normal,
    /// Subscribed to channels. In RESP2 most other commands are rejected.
    Subscriber,
    /// Receives other clients' commands (`MONITOR`).
    Monitor,
    /// Receives a snapshot and then the replication stream. Its commands get no replies.
    Replica,
}

/// A connection's subscription counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SubscriptionUsage {
    pub channels: usize,
    pub patterns: usize,
    pub shard_channels: usize,
    /// Approximate memory used by the subscriptions.
    pub bytes: usize,
}

/// A key that a connection watches, with the key's version at the time of the `WATCH`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchedKey {
    pub db: u8,
    pub version: u64,
    pub key: Vec<u8>,
}

/// Which replies a connection gets (`CLIENT REPLY`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReplyMode {
    #[default]
    On,
    Off,
    /// Suppress the next reply.
    SkipNext,
}

/// A transaction that is being queued or executed.
#[derive(Debug, Default)]
pub struct Transaction {
    /// The database of the next queued command: the connection's, or that of the last queued `SELECT`.
    pub db: u8,
    /// The queued commands in order, each in the binary encoding of the Raft log (`command/mutation.rs`).
    pub queued_commands: VecDeque<Vec<u8>>,
    pub queued_bytes: usize,
    /// The positions of the commands that the server has queued in a user's session, ascending. No ACL applies to them.
    pub internal_positions: Vec<usize>,
    /// A command was rejected while queueing, so `EXEC` will abort.
    pub has_queue_error: bool,
    /// Whether any queued command writes.
    pub has_writes: bool,
    pub has_flushall: bool,
    /// The same, but a script that declares `no-writes` does not count. Such a transaction waits for a pause.
    pub is_pausable: bool,
    /// Whether any queued command may allocate memory.
    pub may_allocate: bool,
    /// Whether any queued command acts on the node or the connection rather than on keys. `PUBLISH` does not count.
    pub has_session_commands: bool,
    pub has_key_commands: bool,
    /// How many keys the commands may write in eventual databases, until `EXEC` has waited for its turn.
    pub unpaced_keys: u64,
    /// Whether any queued command is `PUBLISH` or `SPUBLISH`.
    pub has_messages: bool,
    /// Whether those count as key commands. `EXEC` decides it.
    pub logs_messages: bool,
    /// The positions in the queue whose session commands have yet to run before the key commands. One that has run is
    /// empty in the queue, and has its reply in `early_replies`.
    pub early_positions: std::ops::Range<usize>,
    pub early_replies: VecDeque<Vec<u8>>,
    /// Whether one of those commands changes something, so that the transaction can no longer fail as a whole.
    pub has_early_effects: bool,
    /// The hash slots that the queued key commands need, taken together. In a cluster of several Raft groups, this
    /// determines which group must run them.
    pub placement: crate::base::slot::Placement,
    pub phase: ExecPhase,
}

/// The phase of a transaction. Its *key commands*, which act on the keyspace, run atomically. Its *session
/// commands*, which act on the node or the connection, run afterwards, except for the *early* ones. Each of those passes
/// through the phases of the key commands. Without session commands, the `Transaction` is dropped at `EXEC`.
#[derive(Debug, Default)]
pub enum ExecPhase {
    #[default]
    Queueing,
    /// An early command must be retried, or one has subscribed the connection, whose messages must wait for the reply.
    BeforeKeyCommands,
    /// `EXEC` was received, and the key commands are in flight.
    KeyCommandsInFlight,
    /// The encoded reply of the key commands has arrived.
    KeyCommandsReplied(Vec<u8>),
    /// The session commands are running, and their replies are interleaved with those of the key commands in queue
    /// order. Holds the key commands' encoded replies and the byte offset of the next one to send.
    SessionCommands(Vec<u8>, usize),
}

impl Session {
    /// Restores the state of a new connection (`RESET`), including its name and its durability and consistency levels.
    pub fn reset(&mut self) {
        self.login.reset();
        self.protocol = Protocol::Resp2;
        self.db = 0;
        self.rename(b"");
        self.reply_mode = ReplyMode::On;
        (self.is_no_evict, self.is_no_touch) = (false, false);
        self.transaction = None;
        self.unwatch();
        self.durability = None;
        (self.consistency, self.is_readonly) = (None, false);
        self.role = Role::Normal;
        self.subscriptions = SubscriptionUsage::default();
        self.tracking = Tracking::default();
        self.replconf = ReplconfOptions::default();
        self.maintenance = None;
    }

    /// Sets the name, which must be valid.
    pub fn rename(&mut self, name: &[u8]) {
        (self.name, self.is_label_published) = (name.to_vec(), false);
    }

    /// The address that replies and logs show. Client libraries parse it, so it always ends with a port.
    pub fn peer_address(&self) -> &str {
        match self.address.is_empty() {
            true => "embedded:0",
            false => &self.address,
        }
    }

    /// Whether the next request can take the fast path: the role is normal and no `CLIENT CACHING` is pending.
    #[inline]
    pub fn allows_fast_path(&self) -> bool {
        self.role as u8 | u8::from(self.tracking.has_caching_override()) == 0
    }

    /// Whether the client is one of quorate's own tools; see [`TOOL_CLIENT_NAME`].
    pub fn is_quorate_tool(&self) -> bool {
        self.name == TOOL_CLIENT_NAME.as_bytes()
    }

    pub fn is_console(&self) -> bool {
        self.name == CONSOLE_CLIENT_NAME.as_bytes()
    }

    /// The library that `CLIENT SETINFO` has named. Frameworks add their own name in parentheses.
    pub fn library(&self) -> Library {
        match self.library_name.split(|byte| *byte == b'(').next() {
            Some(b"redis-py") => Library::RedisPy,
            Some(b"node-redis") => Library::NodeRedis,
            Some(b"go-redis") => Library::GoRedis,
            _ => Library::Other,
        }
    }

    pub fn has_been_sent_moving(&self) -> bool {
        self.maintenance.as_ref().is_some_and(|one| one.is_notified)
    }

    /// Whether the connection watches keys, or is between `MULTI` and the end of `EXEC`.
    pub fn is_in_transaction(&self) -> bool {
        self.transaction.is_some() || self.watched_bytes > 0
    }

    /// Whether the next reply belongs to a transaction's key commands.
    pub fn awaits_key_commands_reply(&self) -> bool {
        let phase = self
            .transaction
            .as_ref()
            .map(|transaction| &transaction.phase);
        matches!(phase, Some(ExecPhase::KeyCommandsInFlight))
    }

    /// Stores the reply of a transaction's key commands.
    pub fn set_key_commands_reply(&mut self, reply: Vec<u8>) {
        if let Some(transaction) = &mut self.transaction {
            transaction.phase = ExecPhase::KeyCommandsReplied(reply);
        }
    }

    /// Whether `EXEC` is in progress.
    pub fn is_exec_in_progress(&self) -> bool {
        let phase = self
            .transaction
            .as_ref()
            .map(|transaction| &transaction.phase);
        phase.is_some_and(|phase| !matches!(phase, ExecPhase::Queueing))
    }

    /// Makes `EXEC` discard the open transaction, if there is one.
    pub fn fail_transaction(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            transaction.has_queue_error = true;
        }
    }

    /// Ends the transaction whose `EXEC` was refused, so that later commands are not queued in it.
    #[cold]
    pub fn discard_refused_transaction(&mut self) {
        if !self.is_exec_in_progress() && self.transaction.take().is_some() {
            self.unwatch();
        }
    }

    /// Adds a key that `watched_bytes` already counts. One that is watched already keeps its first version.
    pub fn watch(&mut self, WatchedKey { db, version, key }: WatchedKey) {
        match self.watched_keys.entry((db, key)) {
            Entry::Vacant(entry) => _ = entry.insert(version),
            Entry::Occupied(entry) => self.watched_bytes -= WatchedKey::bytes_of(&entry.key().1),
        }
    }

    /// Clears and returns the watched keys.
    pub fn unwatch(&mut self) -> Vec<WatchedKey> {
        self.watched_bytes = 0;
        let watched = std::mem::take(&mut self.watched_keys).into_iter();
        Vec::from_iter(watched.map(|((db, key), version)| WatchedKey { db, version, key }))
    }
}

impl WatchedKey {
    /// The memory that watching `key` takes, in the session and later in the encoded transaction.
    pub fn bytes_of(key: &[u8]) -> usize {
        size_of::<WatchedKey>() + key.len()
    }
}

impl SubscriptionUsage {
    /// The fixed memory overhead of one subscription in the Pub/Sub tables of the connection's core.
    const OVERHEAD_BYTES: usize = 160;

    pub fn has_any(&self) -> bool {
        self.channels + self.patterns + self.shard_channels > 0
    }

    /// The memory that a subscription to `name` takes.
    pub fn bytes_of(name: &[u8]) -> usize {
        SubscriptionUsage::OVERHEAD_BYTES + name.len()
    }
}
