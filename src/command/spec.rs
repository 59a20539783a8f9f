//! Command metadata: the entries of the command table.

use crate::catalog::version;
use crate::net::resp::{Args, Error, Reply};

use super::blocking::BlockingSpec;
use super::context::Context;

/// A handler's result: a reply that may borrow from the keyspace, or an error reply.
pub type Outcome<'k> = Result<Reply<'k>, Error>;

/// The function that runs a command against the keyspace.
pub type Handler = for<'k, 'c> fn(&'k mut Context<'c>, Args<'_>) -> Outcome<'k>;

/// Where a command is executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// On the connection's core, using connection or node state rather than a keyspace (`node/`).
    Session,
    /// On the shards that own its keys, without a Raft log entry.
    Read,
    /// Appended to the Raft log, then applied by the shards that own its keys.
    Write,
    /// As a read on every shard, all at the same log position; the replies are combined.
    ReadAll(Combine),
    /// Appended to the Raft log, then applied by every shard; the replies are combined.
    WriteAll(Combine),
}

/// How the replies of all shards are merged into one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Combine {
    /// Integers are added.
    Sum,
    /// Arrays are concatenated.
    Concat,
    /// All replies are equal, so the first is used.
    First,
    /// Like `First`, for a command that changes only the catalog (the replicated state other than keys). Inside a
    /// transaction or script, such a command runs once rather than on every shard.
    Catalog,
    /// Like `First`, for a command that touches no key. The shards do not wait for each other.
    Unsynchronized,
    /// For `RANDOMKEY`: each reply is null, or a random key and the number of keys on that shard. One reply is picked,
    /// weighted so that every key is equally likely.
    RandomPick,
    /// For `DEBUG DIGEST`: the shards' digests are summed, and the sum is formatted as text.
    Digest,
    /// For `SCAN`: the page ends where the first shard has stopped. A shard does not wait for the others.
    ScanPage,
    /// For `SCAN` before cluster version 4: only the shard encoded in the cursor (argument 1) runs the command.
    ShardInCursor,
}

/// Which arguments are keys. Positions count the command's name as 0.
#[derive(Debug, Clone, Copy)]
pub enum Keys {
    None,
    /// Every `step`th argument from `first` to `last`. A negative `last` counts from the end: -1 is the last argument.
    Range {
        first: i32,
        last: i32,
        step: i32,
    },
    /// A key count at argument `numkeys_index`, followed by the keys. `destination_index` is the index of a destination
    /// key before them, or 0.
    Counted {
        numkeys_index: usize,
        destination_index: usize,
    },
    /// A count at argument 1, then that many pairs of a key and its value.
    CountedPairs,
    /// The keys are the first half of the arguments after the `STREAMS` keyword; the second half are stream ids. The
    /// search for the keyword starts at argument `from`.
    Streams {
        from: usize,
    },
    /// The function appends the keys' argument positions to the vector, and returns which other keys may be touched.
    Custom(fn(Args<'_>, &mut Vec<usize>) -> KeyScope),
}

/// Which keys a request may touch. Some commands determine keys only at run time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyScope {
    /// Only the keys in its arguments.
    Named,
    /// Also other keys in the same slots.
    Slot,
    /// Any key.
    All,
}

impl Keys {
    /// Every `step`th argument from 1 to `last` is a key.
    pub const fn range_from_first_arg(last: i32, step: i32) -> Keys {
        Keys::Range {
            first: 1,
            last,
            step,
        }
    }
}

/// The number of arguments including the name, as in Redis: exactly `n`, or at least `-n` if negative.
pub type Arity = i32;

/// Redis' command groups, as `COMMAND DOCS` shows them. It shows the last two, which are modules in Redis, as `module`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Group {
    Generic,
    String,
    List,
    Set,
    SortedSet,
    Hash,
    PubSub,
    Transactions,
    Connection,
    Server,
    Scripting,
    HyperLogLog,
    Cluster,
    Geo,
    Stream,
    Bitmap,
    Json,
    Bloom,
}

/// A set of Redis' command flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flags(pub u32);

impl Flags {
    pub const NONE: Flags = Flags(0);
    pub const WRITE: Flags = Flags(1);
    pub const READONLY: Flags = Flags(1 << 1);
    pub const DENYOOM: Flags = Flags(1 << 2);
    pub const ADMIN: Flags = Flags(1 << 3);
    pub const PUBSUB: Flags = Flags(1 << 4);
    pub const NOSCRIPT: Flags = Flags(1 << 5);
    pub const BLOCKING: Flags = Flags(1 << 6);
    pub const LOADING: Flags = Flags(1 << 7);
    pub const STALE: Flags = Flags(1 << 8);
    pub const SKIP_MONITOR: Flags = Flags(1 << 9);
    pub const ASKING: Flags = Flags(1 << 10);
    pub const FAST: Flags = Flags(1 << 11);
    pub const NO_AUTH: Flags = Flags(1 << 12);
    pub const NO_MULTI: Flags = Flags(1 << 13);
    pub const MOVABLE_KEYS: Flags = Flags(1 << 14);
    pub const ALLOW_BUSY: Flags = Flags(1 << 15);
    pub const SKIP_SLOWLOG: Flags = Flags(1 << 16);
    pub const NO_ASYNC_LOADING: Flags = Flags(1 << 17);
    pub const NO_MANDATORY_KEYS: Flags = Flags(1 << 18);
    /// Not a Redis flag: the command's running time depends on a numeric argument after the key, so it may be slow.
    pub const VARIABLE_COST: Flags = Flags(1 << 31);
    /// Not a Redis flag: the command takes elements out of a list or sorted set, and only its reply has them.
    pub const POP: Flags = Flags(1 << 30);

    /// Names of Redis' flags in the order of the bits, as `COMMAND INFO` gives them.
    pub const NAMES: [&'static str; 19] = [
        "write",
        "readonly",
        "denyoom",
        "admin",
        "pubsub",
        "noscript",
        "blocking",
        "loading",
        "stale",
        "skip_monitor",
        "asking",
        "fast",
        "no_auth",
        "no_multi",
        "movablekeys",
        "allow_busy",
        "skip_slowlog",
        "no_async_loading",
        "no_mandatory_keys",
    ];

    /// Common combinations of flags.
    pub const READ: Flags = Flags::READONLY;
    pub const READ_FAST: Flags = Flags::READ.or(Flags::FAST);
    pub const WRITE_FAST: Flags = Flags::WRITE.or(Flags::FAST);
    pub const WRITE_DENYOOM: Flags = Flags::WRITE.or(Flags::DENYOOM);
    pub const WRITE_DENYOOM_FAST: Flags = Flags::WRITE_DENYOOM.or(Flags::FAST);

    pub const fn or(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }

    #[inline]
    pub const fn has(self, other: Flags) -> bool {
        self.0 & other.0 == other.0
    }
}

/// A set of Redis' ACL categories. [`Spec::categories`] adds those implied by the flags (`@read`, `@write`, `@fast`,
/// `@slow`, `@admin`, and `@dangerous` with admin) and by the command group. As in Redis, a container command such as
/// `CONFIG` gets no category from its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Category(pub u32);

impl Category {
    pub const NONE: Category = Category(0);
    pub const KEYSPACE: Category = Category(1);
    pub const READ: Category = Category(1 << 1);
    pub const WRITE: Category = Category(1 << 2);
    pub const SET: Category = Category(1 << 3);
    pub const SORTEDSET: Category = Category(1 << 4);
    pub const LIST: Category = Category(1 << 5);
    pub const HASH: Category = Category(1 << 6);
    pub const STRING: Category = Category(1 << 7);
    pub const BITMAP: Category = Category(1 << 8);
    pub const HYPERLOGLOG: Category = Category(1 << 9);
    pub const GEO: Category = Category(1 << 10);
    pub const STREAM: Category = Category(1 << 11);
    pub const PUBSUB: Category = Category(1 << 12);
    pub const ADMIN: Category = Category(1 << 13);
    pub const FAST: Category = Category(1 << 14);
    pub const SLOW: Category = Category(1 << 15);
    pub const BLOCKING: Category = Category(1 << 16);
    pub const DANGEROUS: Category = Category(1 << 17);
    pub const CONNECTION: Category = Category(1 << 18);
    pub const TRANSACTION: Category = Category(1 << 19);
    pub const SCRIPTING: Category = Category(1 << 20);
    pub const JSON: Category = Category(1 << 21);
    pub const BLOOM: Category = Category(1 << 22);

    /// Whether the set includes the category of a collection type.
    const fn has_collection_type(self) -> bool {
        let types = Category::SET.0 | Category::SORTEDSET.0 | Category::LIST.0 | Category::HASH.0;
        self.0 & types != 0
    }

    /// Names in the order of the bits, as `COMMAND INFO` gives them.
    pub const NAMES: [&'static str; 23] = [
        "@keyspace",
        "@read",
        "@write",
        "@set",
        "@sortedset",
        "@list",
        "@hash",
        "@string",
        "@bitmap",
        "@hyperloglog",
        "@geo",
        "@stream",
        "@pubsub",
        "@admin",
        "@fast",
        "@slow",
        "@blocking",
        "@dangerous",
        "@connection",
        "@transaction",
        "@scripting",
        "@json",
        "@bloom",
    ];
}

/// Commands that consume stream entries for a consumer group, or move its cursor. They count as reads for `keymiss`
/// notifications.
const STREAM_CONSUMING_COMMANDS: &[&str] = &[
    "xack",
    "xackdel",
    "xautoclaim",
    "xclaim",
    "xgroup|setid",
    "xreadgroup",
];

/// Stream commands that can unblock a client blocked on the stream.
const STREAM_UNBLOCKING_COMMANDS: &[&str] = &["xadd", "xgroup|create", "xgroup|destroy", "xnack"];

/// A command's metadata and handler.
#[derive(Debug)]
pub struct Spec {
    /// The id that represents the command in the Raft log. Unique and never reused; see the ranges in `table.rs`.
    pub id: u16,
    /// The name in lower case. A subcommand's has the form `config|get`.
    pub name: &'static str,
    pub arity: Arity,
    pub flags: Flags,
    pub keys: Keys,
    /// ACL categories in addition to those that the flags and the group imply.
    pub category: Category,
    pub group: Group,
    pub route: Route,
    /// `None` for [`Route::Session`] commands, and for those that the command runner (`runner.rs`) or the shard
    /// executes itself, such as scripts and transactions.
    pub handler: Option<Handler>,
    /// The blocking behaviour, if any; see `blocking.rs`.
    pub blocking: Option<&'static BlockingSpec>,
    /// The Redis version that introduced the command, as `COMMAND DOCS` shows it.
    pub since: &'static str,
    /// The cluster version that introduced the command; see `catalog`.
    pub version: u16,
    pub complexity: &'static str,
    /// The description in `COMMAND DOCS`. Scripts can read it and must get the same text on every replica, so changing
    /// a released summary needs a new cluster version (`docs.rs`). The same holds for `complexity`.
    pub summary: &'static str,
    pub subcommands: &'static [Spec],
}

impl Spec {
    /// A base spec for a command on the key at argument 1, routed as a read or a write according to `flags`. The caller
    /// fills in the handler and the other fields.
    pub const fn for_single_key(
        group: Group,
        id: u16,
        name: &'static str,
        arity: Arity,
        flags: Flags,
    ) -> Spec {
        Spec {
            id,
            name,
            arity,
            flags,
            keys: Keys::range_from_first_arg(1, 1),
            category: Category::NONE,
            group,
            route: if flags.has(Flags::WRITE) {
                Route::Write
            } else {
                Route::Read
            },
            handler: None,
            blocking: None,
            since: "1.0.0",
            version: version::FIRST,
            complexity: "O(1)",
            summary: "",
            subcommands: &[],
        }
    }

    /// Whether `count` arguments, including the name, satisfy the arity.
    #[inline]
    pub fn arity_matches(&self, count: usize) -> bool {
        if self.arity >= 0 {
            count == self.arity as usize
        } else {
            count >= -self.arity as usize
        }
    }

    /// Calls `visit` with the position of every key, in order, and returns which other keys the command may touch.
    /// Malformed arguments may yield fewer keys; the handler reports the error.
    pub fn for_each_key(&self, args: Args<'_>, mut visit: impl FnMut(usize)) -> KeyScope {
        match self.keys {
            Keys::None => {}
            Keys::Range { first, last, step } => {
                let end = if last < 0 {
                    args.len() as i32 + last
                } else {
                    last
                };
                let mut index = first;
                while index <= end && (index as usize) < args.len() {
                    visit(index as usize);
                    index += step;
                }
            }
            Keys::Counted {
                numkeys_index,
                destination_index,
            } => {
                if destination_index != 0 && destination_index < args.len() {
                    visit(destination_index);
                }
                let count = args
                    .try_get(numkeys_index)
                    .and_then(crate::net::resp::parse_int)
                    .unwrap_or(0);
                let end = (numkeys_index + 1)
                    .saturating_add(count.max(0) as usize)
                    .min(args.len());
                (numkeys_index + 1..end).for_each(visit);
            }
            Keys::CountedPairs => {
                let count = args
                    .try_get(1)
                    .and_then(crate::net::resp::parse_int)
                    .unwrap_or(0);
                let keys = (2..args.len()).step_by(2);
                keys.take(count.max(0) as usize).for_each(visit);
            }
            Keys::Streams { from } => {
                let word = (from..args.len()).find(|index| args.is(*index, "streams"));
                let first_key = word.map_or(args.len(), |index| index + 1);
                (first_key..first_key + (args.len() - first_key) / 2).for_each(visit);
            }
            Keys::Custom(positions) => {
                let mut found = Vec::new();
                let scope = positions(args, &mut found);
                found.into_iter().for_each(visit);
                return scope;
            }
        }
        KeyScope::Named
    }

    /// Whether this request blocks if no data is available.
    #[inline]
    pub fn blocks(&self, args: Args<'_>) -> bool {
        self.blocking
            .is_some_and(|blocking| (blocking.timeout_ms)(args).is_some())
    }

    /// Whether the command has key arguments.
    pub fn has_keys(&self) -> bool {
        !matches!(self.keys, Keys::None)
    }

    /// Whether every request has exactly one key, at argument 1, which is the fast path for routing. False if the arity
    /// lets a client omit that key, as a custom command's can.
    #[inline]
    pub fn is_single_key(&self) -> bool {
        matches!(
            self.keys,
            Keys::Range {
                first: 1,
                last: 1,
                ..
            }
        ) && self.arity.unsigned_abs() > 1
    }

    /// Whether this request is certain to run quickly, so that its duration need not be measured: it does little work
    /// per byte and has fewer than `bytes_max` bytes.
    #[inline]
    pub fn is_cheap(&self, args: Args<'_>, bytes_max: usize) -> bool {
        (self.flags.has(Flags::FAST) || self.complexity == "O(1)")
            && args.wire_len() < bytes_max
            && !(self.flags.has(Flags::VARIABLE_COST) && args.len() > 2)
    }

    /// Whether the command is routed through the log. This includes script commands, which lack [`Flags::WRITE`] as in
    /// Redis.
    #[inline]
    pub fn writes(&self) -> bool {
        matches!(self.route, Route::Write | Route::WriteAll(_))
    }

    /// Whether the command consumes stream entries for a consumer group, or moves that group's cursor.
    pub fn consumes_stream(&self) -> bool {
        STREAM_CONSUMING_COMMANDS.contains(&self.name)
    }

    /// Whether the command's changes may unblock a blocked client. False for the commands of types on which no client
    /// blocks, even though such a command may replace or remove a stream that a client is blocked on.
    pub fn may_unblock_clients(&self) -> bool {
        use Group::{Bitmap, Bloom, Hash, HyperLogLog, Json, Set, String};
        match self.group {
            String | Hash | Set | Bitmap | HyperLogLog | Json | Bloom => false,
            // As in Redis, only commands that make a stream entry available, or create or destroy a consumer group.
            Group::Stream => STREAM_UNBLOCKING_COMMANDS.contains(&self.name),
            _ => self.writes(),
        }
    }

    /// All ACL categories of the command.
    pub fn categories(&self) -> Category {
        let mut bits = self.category.0;
        let mut add = |applies: bool, category: Category| {
            if applies {
                bits |= category.0;
            }
        };
        add(self.flags.has(Flags::WRITE), Category::WRITE);
        add(
            self.flags.has(Flags::READONLY) && self.group != Group::Scripting,
            Category::READ,
        );
        add(self.flags.has(Flags::ADMIN), Category::ADMIN);
        add(self.flags.has(Flags::ADMIN), Category::DANGEROUS);
        add(self.flags.has(Flags::PUBSUB), Category::PUBSUB);
        add(self.flags.has(Flags::FAST), Category::FAST);
        add(!self.flags.has(Flags::FAST), Category::SLOW);
        add(self.flags.has(Flags::BLOCKING), Category::BLOCKING);
        let of_group = match self.group {
            _ if !self.subcommands.is_empty() => Category::NONE,
            // Generic commands are in `@keyspace` only if they act on keys (`WAIT` does not).
            Group::Generic if self.route == Route::Session => Category::NONE,
            // A generic command with categories of data types (`SORT`) is not also in `@keyspace`.
            Group::Generic if self.category.has_collection_type() => Category::NONE,
            Group::Generic => Category::KEYSPACE,
            Group::String => Category::STRING,
            Group::List => Category::LIST,
            Group::Set => Category::SET,
            Group::SortedSet => Category::SORTEDSET,
            Group::Hash => Category::HASH,
            Group::Transactions => Category::TRANSACTION,
            Group::Connection => Category::CONNECTION,
            Group::Scripting => Category::SCRIPTING,
            Group::HyperLogLog => Category::HYPERLOGLOG,
            Group::Geo => Category::GEO,
            Group::Stream => Category::STREAM,
            Group::Bitmap => Category::BITMAP,
            Group::Json => Category::JSON,
            Group::Bloom => Category::BLOOM,
            // `@pubsub` comes from the flag, which `PUBSUB HELP` lacks.
            Group::PubSub | Group::Server | Group::Cluster => Category::NONE,
        };
        Category(bits | of_group.0)
    }
}
