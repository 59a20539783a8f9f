//! One connection's state, whatever carries it: its user, protocol, database, transaction, levels, names.
//!
//! - It lives on the core that accepted the connection, and no other core sees it.
//! - Nothing of it is replicated: what a command needs of it travels with the command.
//!
//! Not done here: sockets (`server/`), and which commands change it (`node/`).

mod login;
mod tracking;

use std::collections::VecDeque;

use crate::resp::Protocol;

pub use login::Login;
pub use tracking::{Redirect, RedirectLookup, Tracking, TrackingMode};

/// What is kept of a connection between its commands.
#[derive(Debug, Default)]
pub struct Session {
    /// `CLIENT ID`: unique in the node, never reused.
    pub id: u64,
    pub login: Login,
    pub protocol: Protocol,
    pub db: u8,
    pub name: Vec<u8>,
    pub library: Vec<u8>,
    pub library_version: Vec<u8>,
    pub address: String,
    pub local_address: String,
    /// It came by the Unix socket.
    pub is_local: bool,
    /// Unix time in ms.
    pub connected_at_ms: u64,
    pub last_active_ms: u64,
    /// Name of the last command, for `CLIENT LIST`.
    pub last_command: &'static str,
    /// Replies are left out (`CLIENT REPLY OFF`), or the next one is (`SKIP`).
    pub reply_mode: ReplyMode,
    pub transaction: Option<Transaction>,
    pub watched: Vec<Watched>,
    /// Bytes of what is watched, keys included of which the version is still awaited.
    pub watched_bytes: usize,
    /// Level of writes where it differs from the server's.
    pub durability: Option<crate::config::Durability>,
    /// Level of reads where it differs from the server's.
    pub consistency: Option<crate::config::Consistency>,
    pub role: Role,
    pub subscriptions: SubscriptionUsage,
    pub tracking: Tracking,
    pub replication: Replication,
}

/// What a connection has said with `REPLCONF`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Replication {
    /// It takes data whose length is known in the end.
    pub supports_eof_mark: bool,
    /// It is a replica that wants to follow, and serves at this port.
    pub port: Option<u16>,
    /// The RDB version of the Valkey release that it has announced.
    pub valkey_rdb_version: Option<u16>,
    /// It has announced a capability that Redis has since 8.0.
    pub is_redis_8: bool,
    /// It has announced `capa quorate`. The version that it announces is meant for Valkey.
    pub is_quorate: bool,
}

/// The `REPLCONF` option that asks which databases are eventual, and so in no snapshot. Redis refuses it, and release
/// 1286908 answers `OK`.
pub const EVENTUAL_DATABASES_QUERY: &str = "quorate-eventual-databases";

/// The connection name of quorate's own tools and console. They cope with a split, so their commands never make
/// `RAFT SPLIT` require `FORCE`.
pub const TOOL_NAME: &str = "quorate-tool";

/// What a connection is there for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Role {
    #[default]
    Normal,
    /// It listens to channels. Where it speaks RESP2 it can do little besides.
    Subscriber,
    /// It is shown what others ask (`MONITOR`).
    Monitor,
    /// It is sent all data and then every change. What it says is not answered.
    Replica,
}

/// How much a connection listens to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SubscriptionUsage {
    pub channels: usize,
    pub patterns: usize,
    pub shard_channels: usize,
    /// What remembering it takes, about.
    pub bytes: usize,
}

/// A key that a connection watches, with the version it had then.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watched {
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
    /// Leave the next reply out.
    SkipNext,
}

/// A transaction being queued, or carried out.
#[derive(Debug, Default)]
pub struct Transaction {
    /// Database of what is queued next: the connection's, or that of the last SELECT in the queue.
    pub db: u8,
    /// Commands as mutations, in order.
    pub queued: VecDeque<Vec<u8>>,
    /// Bytes queued.
    pub bytes: usize,
    /// A command was refused while queueing: EXEC will refuse all.
    pub broken: bool,
    /// Whether one of them writes.
    pub writes: bool,
    /// Some may take more memory.
    pub grows: bool,
    /// Whether one of them is the node's or the connection's own, and not on keys.
    pub has_session_commands: bool,
    /// That of the queued commands on keys.
    pub placement: crate::slot::Placement,
    pub progress: ExecPhase,
}

/// How far a transaction is. One without own commands is gone once EXEC has come.
#[derive(Debug, Default)]
pub enum ExecPhase {
    #[default]
    Queueing,
    /// EXEC has come; its commands on keys are under way.
    KeysInFlight,
    /// This is the encoded reply to them.
    KeysReplied(Vec<u8>),
    /// The queue's own commands are being carried out, the replies of the others put between theirs:
    /// these are left, from this byte on.
    SessionCommands(Vec<u8>, usize),
}

impl Session {
    /// Back to what it was when the connection was made (`RESET`); name and levels included.
    pub fn reset(&mut self) {
        self.login.reset();
        self.protocol = Protocol::Resp2;
        self.db = 0;
        self.name.clear();
        self.reply_mode = ReplyMode::On;
        self.transaction = None;
        self.unwatch();
        self.durability = None;
        self.consistency = None;
        self.role = Role::Normal;
        self.subscriptions = SubscriptionUsage::default();
        self.tracking = Tracking::default();
        self.replication = Replication::default();
    }

    /// Whether the next request is like any other: the connection is there for requests, and has announced no
    /// exception.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.role as u8 | u8::from(self.tracking.has_override()) == 0
    }

    pub fn is_tool(&self) -> bool {
        self.name == TOOL_NAME.as_bytes()
    }

    /// Whether the next reply is that to a transaction's commands on keys.
    pub fn awaits_keys(&self) -> bool {
        let progress = self.transaction.as_ref().map(|one| &one.progress);
        matches!(progress, Some(ExecPhase::KeysInFlight))
    }

    /// Takes that reply.
    pub fn set_keys_reply(&mut self, reply: Vec<u8>) {
        if let Some(transaction) = &mut self.transaction {
            transaction.progress = ExecPhase::KeysReplied(reply);
        }
    }

    /// Whether EXEC has come and is being carried out.
    pub fn is_executing(&self) -> bool {
        let progress = self.transaction.as_ref().map(|one| &one.progress);
        progress.is_some_and(|progress| !matches!(progress, ExecPhase::Queueing))
    }

    /// Watches nothing any more. Answers what it watched.
    pub fn unwatch(&mut self) -> Vec<Watched> {
        self.watched_bytes = 0;
        std::mem::take(&mut self.watched)
    }
}

impl Watched {
    /// What watching `key` takes, here and in the transaction.
    pub fn bytes_of(key: &[u8]) -> usize {
        size_of::<Watched>() + key.len()
    }
}

impl SubscriptionUsage {
    /// Bytes that one name takes besides its own: its places in the tables of its core.
    const NAME_BYTES: usize = 160;

    pub fn is_any(&self) -> bool {
        self.channels + self.patterns + self.shard_channels > 0
    }

    /// What listening to `name` takes.
    pub fn bytes_of(name: &[u8]) -> usize {
        SubscriptionUsage::NAME_BYTES + name.len()
    }
}
