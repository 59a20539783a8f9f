//! The server that will load an RDB file or payload (the target server): which RDB types it reads, and which state it
//! cannot store.
//!
//! | target server | RDB version | what this version adds |
//! |---|---|---|
//! | Redis 5 and 6 | 9 | |
//! | Redis 7.0 | 10 | functions; a stream's `entries-added`, `max-deleted-entry-id` and `entries-read` |
//! | Redis 7.2, Valkey 7.2 and 8 | 11 | the `active-time` of stream consumers |
//! | Redis 7.4 to 8.4 | 12 | hash field expiry, as value type 24 |
//! | Redis 8.6 | 13 | idempotent stream producers (`XADD .. IDMP`) |
//! | Redis 8.8 | 14 | pending stream entries without a consumer (`XNACK`) |
//! | Valkey 9 | 80 | compared with version 11: hash field expiry, as value type 22 |
//!
//! A server rejects a whole file for one value of a module that it lacks, and no version implies a module: Redis 8 is
//! often built without them. So a target has only the [`Modules`] that the operator names.

use crate::data::value::{ConsumerGroup, Stream, StreamId, StreamRules, ValueRef};

use super::module::ModuleId;
use super::write::{
    HASH_METADATA, STREAM, STREAM_LISTPACKS_2, STREAM_LISTPACKS_3, STREAM_LISTPACKS_4,
    STREAM_LISTPACKS_5, VALKEY_EXPIRING_HASH,
};
use super::{
    ACTIVE_TIME_VERSION, BASE_VERSION, EXPIRING_FIELDS_VERSION, FUNCTIONS_VERSION,
    REDIS_VERSION_MAX, RdbDialect, STREAM_IDEMPOTENCY_VERSION, STREAM_NACK_VERSION,
    VALKEY_VERSION_MAX, VALKEY_VERSION_MIN,
};

/// The server that will load the output. Each value is written as the oldest RDB type that preserves as much of its
/// state as this server supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TargetServer {
    /// No particular server: all state is kept, in whichever RDB types that takes.
    Lossless,
    /// A Redis that reads up to this RDB version.
    Redis(u16, Modules),
    /// A Valkey that reads up to this RDB version.
    Valkey(u16, Modules),
    /// A replica that announces no version: Redis 7.0 or later. Hash field expiry is still sent, because the replica
    /// may be Redis 7.4 or later; an older replica then rejects the snapshot.
    UnknownRedis(Modules),
}

/// The modules that a target server has loaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Modules {
    pub json: bool,
    /// Redis' module. Valkey's hashes differently, and has another type.
    pub bloom: bool,
}

impl Modules {
    pub const NONE: Modules = Modules {
        json: false,
        bloom: false,
    };

    /// Parses `json`, `bloom` or both, joined by `+`, or `none`.
    pub fn from_names(names: &str) -> Option<Modules> {
        names.split('+').try_fold(Modules::NONE, |modules, name| {
            match name.to_ascii_lowercase().as_str() {
                "json" => Some(Modules {
                    json: true,
                    ..modules
                }),
                "bloom" => Some(Modules {
                    bloom: true,
                    ..modules
                }),
                "none" => Some(modules),
                _ => None,
            }
        })
    }
}

/// A kind of state that is lost because the target server cannot store it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LostState {
    CustomType,
    Json,
    Bloom,
    Functions,
    FieldExpiry,
    StreamCounters,
    ActiveTime,
    Idempotency,
    /// Pending stream entries that `XNACK` has released, so that they have no consumer.
    ReleasedEntries,
}

impl LostState {
    /// A message that names the lost state and the server version that supports it.
    pub fn reason(self) -> &'static str {
        match self {
            LostState::CustomType => "value of an application's custom type (needs quorate)",
            LostState::Json => {
                "JSON document (needs the JSON module; see replica-modules and --target)"
            }
            LostState::Bloom => {
                "Bloom filter (needs Redis' Bloom module; see replica-modules and --target)"
            }
            LostState::Functions => "function library (needs Redis 7.0)",
            LostState::FieldExpiry => "expiry of hash fields (needs Redis 7.4 or Valkey 9)",
            LostState::StreamCounters => {
                "entries-added, max-deleted-entry-id or entries-read of a stream (needs Redis 7.0)"
            }
            LostState::ActiveTime => "active time of stream consumers (needs Redis 7.2)",
            LostState::Idempotency => "idempotent producers of a stream (needs Redis 8.6)",
            LostState::ReleasedEntries => {
                "released state of pending stream entries (needs Redis 8.8)"
            }
        }
    }
}

/// Each stream feature that the oldest RDB stream type (15) cannot store, paired with the first RDB type that can.
/// Sorted from oldest to newest type.
const STREAM_TYPE_BY_FEATURE: [(LostState, u8); 4] = [
    (LostState::StreamCounters, STREAM_LISTPACKS_2),
    (LostState::ActiveTime, STREAM_LISTPACKS_3),
    (LostState::Idempotency, STREAM_LISTPACKS_4),
    (LostState::ReleasedEntries, STREAM_LISTPACKS_5),
];

/// Whether the stream would lose `state` in an older RDB type, because it differs from the default that a server
/// assumes when it loads that type. O(consumers).
fn stream_uses_feature(stream: &Stream, state: LostState) -> bool {
    let any_group =
        |test: &dyn Fn(&ConsumerGroup) -> bool| stream.groups().any(|(_, group)| test(group));
    match state {
        LostState::StreamCounters => {
            let derived =
                |group: &ConsumerGroup| stream.entries_added_up_to(group.last_id, StreamRules::V2);
            stream.entries_added() != stream.len() as u64
                || stream.max_deleted_id() != StreamId::MIN
                || any_group(&|group| group.entries_read != derived(group))
        }
        LostState::ActiveTime => any_group(&|group| {
            let mut consumers = group.consumers();
            consumers.any(|consumer| consumer.active_ms != Some(consumer.seen_ms))
        }),
        LostState::Idempotency => stream.idempotency().is_some(),
        LostState::ReleasedEntries => any_group(&|group| group.released().next().is_some()),
        LostState::CustomType
        | LostState::Json
        | LostState::Bloom
        | LostState::Functions
        | LostState::FieldExpiry => false,
    }
}

/// Parses `X`, `X.Y` or `X.Y.Z` into a major and a minor version. A missing minor version is 0.
fn parse_release(text: &str) -> Option<(u32, u32)> {
    let numbers: Option<Vec<u32>> = text.split('.').map(|part| part.parse().ok()).collect();
    match numbers?[..] {
        [major] => Some((major, 0)),
        [major, minor] | [major, minor, _] => Some((major, minor)),
        _ => None,
    }
}

impl TargetServer {
    /// Redis 7.2, the last release that Redis and Valkey share.
    pub const REDIS_7_2: TargetServer = TargetServer::Redis(ACTIVE_TIME_VERSION, Modules::NONE);

    /// Redis 8.0.
    pub const REDIS_8: TargetServer = TargetServer::Redis(EXPIRING_FIELDS_VERSION, Modules::NONE);

    /// Parses `redis-X[.Y]` or `valkey-X[.Y]`; plain `redis` or `valkey` means the newest release. Modules may follow,
    /// as in `redis-8+json+bloom`. Returns `None` for an unknown name, or a release before Redis 5.
    pub fn from_name(name: &str) -> Option<TargetServer> {
        let (name, modules) = name.split_once('+').unwrap_or((name, "none"));
        let (product, release) = match name.split_once('-') {
            Some((product, text)) => (product, parse_release(text)?),
            None => (name, (u32::MAX, 0)),
        };
        let server = match product.to_ascii_lowercase().as_str() {
            "redis" => TargetServer::from_redis_release(release),
            "valkey" => TargetServer::from_valkey_release(release),
            _ => None,
        };
        Some(server?.with_modules(Modules::from_names(modules)?))
    }

    /// This server with `modules` loaded, as far as it can have them.
    pub fn with_modules(self, modules: Modules) -> TargetServer {
        match self {
            TargetServer::Lossless => self,
            TargetServer::Redis(version, _) => TargetServer::Redis(version, modules),
            TargetServer::Valkey(version, _) => TargetServer::Valkey(
                version,
                Modules {
                    bloom: false,
                    ..modules
                },
            ),
            TargetServer::UnknownRedis(_) => TargetServer::UnknownRedis(modules),
        }
    }

    /// What is lost of a module value with this id, or `None` if the target server can load it.
    pub fn module_loss(self, id: ModuleId) -> Option<LostState> {
        let modules = match self {
            TargetServer::Lossless => return None,
            TargetServer::Redis(_, modules)
            | TargetServer::Valkey(_, modules)
            | TargetServer::UnknownRedis(modules) => modules,
        };
        match id {
            ModuleId::BLOOM => (!modules.bloom).then_some(LostState::Bloom),
            _ if id.has_name_of(ModuleId::JSON_TEXT) => (!modules.json).then_some(LostState::Json),
            _ => Some(LostState::CustomType),
        }
    }

    /// The target server for a Valkey replica that announced `version` with `REPLCONF version`.
    pub fn from_replconf_version(version: &[u8]) -> Option<TargetServer> {
        TargetServer::from_valkey_release(parse_release(std::str::from_utf8(version).ok()?)?)
    }

    fn from_redis_release(release: (u32, u32)) -> Option<TargetServer> {
        let versions = [
            ((8, 12), REDIS_VERSION_MAX),
            ((8, 8), STREAM_NACK_VERSION),
            ((8, 6), STREAM_IDEMPOTENCY_VERSION),
            ((7, 4), EXPIRING_FIELDS_VERSION),
            ((7, 2), ACTIVE_TIME_VERSION),
            ((7, 0), FUNCTIONS_VERSION),
            ((5, 0), BASE_VERSION),
        ];
        let found = versions.iter().find(|(since, _)| release >= *since);
        found.map(|(_, version)| TargetServer::Redis(*version, Modules::NONE))
    }

    fn from_valkey_release(release: (u32, u32)) -> Option<TargetServer> {
        let versions = [
            ((9, 2), VALKEY_VERSION_MAX),
            ((9, 0), VALKEY_VERSION_MIN),
            ((7, 0), ACTIVE_TIME_VERSION),
        ];
        let found = versions.iter().find(|(since, _)| release >= *since);
        found.map(|(_, version)| TargetServer::Valkey(*version, Modules::NONE))
    }

    /// The newest Redis RDB version whose types the target server all supports.
    fn redis_rdb_version(self) -> u16 {
        match self {
            TargetServer::Lossless => REDIS_VERSION_MAX,
            TargetServer::Redis(version, _) => version,
            TargetServer::Valkey(..) => ACTIVE_TIME_VERSION,
            TargetServer::UnknownRedis(_) => FUNCTIONS_VERSION,
        }
    }

    /// The magic string and version that a file begins with. `None` if the target's version is unknown: the file then
    /// gets the lowest version. Such a file may still hold newer types, because Redis does not check types against the
    /// header's version.
    pub(super) fn file_header(self) -> Option<String> {
        match self {
            TargetServer::Lossless | TargetServer::UnknownRedis(_) => None,
            TargetServer::Valkey(VALKEY_VERSION_MIN.., _) => {
                Some(format!("VALKEY{VALKEY_VERSION_MIN:03}"))
            }
            _ => Some(format!(
                "REDIS{:04}",
                self.redis_rdb_version().min(STREAM_NACK_VERSION)
            )),
        }
    }

    /// Whether the target server can load every file that Redis or Valkey writes with this RDB version.
    pub fn supports_rdb_version(self, version: u16) -> bool {
        version <= self.redis_rdb_version()
            || matches!(self, TargetServer::Valkey(newest, _) if (VALKEY_VERSION_MIN..=newest).contains(&version))
    }

    /// Whether the target server can load a value of the RDB type `number`. For a module value, also ask
    /// [`TargetServer::module_loss`].
    pub fn supports_rdb_type(self, number: u8, dialect: RdbDialect) -> bool {
        let since = match (number, dialect) {
            _ if self == TargetServer::Lossless => return true,
            (..=STREAM, _) => BASE_VERSION,
            (..=STREAM_LISTPACKS_2, _) => FUNCTIONS_VERSION,
            (..=STREAM_LISTPACKS_3, _) => ACTIVE_TIME_VERSION,
            (VALKEY_EXPIRING_HASH, RdbDialect::Valkey) | (HASH_METADATA, RdbDialect::Redis) => {
                return self.expiring_hash_type() == Some(number);
            }
            (STREAM_LISTPACKS_4, RdbDialect::Redis) => STREAM_IDEMPOTENCY_VERSION,
            (STREAM_LISTPACKS_5, RdbDialect::Redis) => STREAM_NACK_VERSION,
            _ => return false,
        };
        since <= self.redis_rdb_version()
    }

    pub fn supports_functions(self) -> bool {
        self.redis_rdb_version() >= FUNCTIONS_VERSION
    }

    pub fn supports_field_expiry(self) -> bool {
        self.expiring_hash_type().is_some()
    }

    /// The RDB type for a hash with expiring fields, if the target server supports one.
    pub(super) fn expiring_hash_type(self) -> Option<u8> {
        match self {
            TargetServer::Valkey(VALKEY_VERSION_MIN.., _) => Some(VALKEY_EXPIRING_HASH),
            TargetServer::UnknownRedis(_) => Some(HASH_METADATA),
            _ => (self.redis_rdb_version() >= EXPIRING_FIELDS_VERSION).then_some(HASH_METADATA),
        }
    }

    /// The oldest RDB type that preserves as much of the stream's state as the target server supports.
    pub(super) fn stream_type(self, stream: &Stream) -> u8 {
        let mut newest_first = STREAM_TYPE_BY_FEATURE.into_iter().rev();
        let needed = newest_first.find(|(state, number)| {
            self.supports_rdb_type(*number, RdbDialect::Redis)
                && stream_uses_feature(stream, *state)
        });
        needed.map_or(STREAM, |(_, number)| number)
    }

    /// Calls `on_loss` for each kind of state in `value` that the target server cannot store. Returns false if the
    /// server cannot load the value at all.
    #[inline]
    pub fn report_losses(self, value: ValueRef<'_>, on_loss: &mut dyn FnMut(LostState)) -> bool {
        let mut can_load = |id| self.module_loss(id).map(&mut *on_loss).is_none();
        match value {
            ValueRef::Json(_) => return can_load(ModuleId::JSON_TEXT),
            ValueRef::Bloom(_) => return can_load(ModuleId::BLOOM),
            ValueRef::Custom(_) => return can_load(ModuleId::CUSTOM),
            ValueRef::Hash(hash)
                if !self.supports_field_expiry() && hash.next_expiry_ms().is_some() =>
            {
                on_loss(LostState::FieldExpiry);
            }
            ValueRef::Stream(stream) => {
                for (state, number) in STREAM_TYPE_BY_FEATURE {
                    if !self.supports_rdb_type(number, RdbDialect::Redis)
                        && stream_uses_feature(stream, state)
                    {
                        on_loss(state);
                    }
                }
            }
            _ => {}
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_names_map_to_rdb_file_headers() {
        for (name, header) in [
            ("redis-5", "REDIS0009"),
            ("redis-6.2", "REDIS0009"),
            ("redis-7", "REDIS0010"),
            ("redis-7.2.11", "REDIS0011"),
            ("redis-7.4", "REDIS0012"),
            ("redis-8", "REDIS0012"),
            ("redis-8.6", "REDIS0013"),
            ("redis-8.10", "REDIS0014"),
            ("redis", "REDIS0014"),
            ("valkey-8.1", "REDIS0011"),
            ("valkey-9", "VALKEY080"),
            ("valkey", "VALKEY080"),
        ] {
            let found = TargetServer::from_name(name).and_then(TargetServer::file_header);
            assert_eq!(found.as_deref(), Some(header), "{name}");
        }
        for name in [
            "", "redis-4", "redis-", "redis-x", "valkey-6", "other-7", "redis+", "redis+x",
        ] {
            assert_eq!(TargetServer::from_name(name), None, "{name}");
        }
    }

    #[test]
    fn a_target_has_only_the_modules_that_its_name_lists() {
        let (json, bloom) = (Some(LostState::Json), Some(LostState::Bloom));
        for (name, expected) in [
            ("redis-8.8", [json, bloom]),
            ("redis-7.2+bloom", [json, None]),
            ("redis+json+bloom", [None, None]),
            ("valkey-9+json+bloom", [None, bloom]),
        ] {
            let target = TargetServer::from_name(name).unwrap();
            assert_eq!(
                [ModuleId::JSON_TEXT, ModuleId::BLOOM].map(|id| target.module_loss(id)),
                expected,
                "{name}"
            );
            assert_eq!(
                target.module_loss(ModuleId::CUSTOM),
                Some(LostState::CustomType)
            );
        }
    }
}
