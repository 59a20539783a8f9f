//! The settings that are replicated to all nodes, and how their values are parsed and formatted.

use crate::base::config::{Durability, Eviction, KeyspaceEvents};
use crate::base::limits::{SCRIPT_MEMORY_BYTES_DEFAULT, SCRIPT_WORK_DEFAULT};
use crate::data::value::{BloomParameters, EncodingLimits};

use super::{Feature, version};

pub const KEYSPACE_EVENTS_SETTING: &str = "notify-keyspace-events";

/// The parsed settings.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Settings {
    pub encodings: EncodingLimits,
    pub bloom: BloomParameters,
    pub undeclared_keys: UndeclaredKeys,
    pub scripts: ScriptLimits,
    pub eviction: Eviction,
    /// Bitmask of the eventually consistent databases, which bypass the Raft log: bit n for database n.
    pub eventually_consistent_db_mask: u16,
    pub min_durability: MinDurability,
    pub redelivers_pops: bool,
    pub moves: MoveLimits,
    pub is_cluster_scope: bool,
    /// `keyspace-scope` has a row, so it also holds on nodes with `follower-mode redirect`.
    pub is_scope_set: bool,
    pub orders_pipelines: bool,
    /// See [`Catalog::keyspace_events`](super::Catalog::keyspace_events).
    pub keyspace_events: Option<KeyspaceEvents>,
    pub inherited_events: KeyspaceEvents,
}

impl Settings {
    /// The defaults at a cluster version.
    pub fn at_version(version: u16) -> Settings {
        let is_one_server = Feature::OneServerByDefault.is_in(version);
        Settings {
            is_cluster_scope: is_one_server,
            orders_pipelines: is_one_server,
            ..Settings::default()
        }
    }
}

/// The settings whose defaults change with [`Feature::OneServerByDefault`], and their defaults before it.
pub(super) const FORMER_DEFAULTS: [(&str, &str); 2] =
    [("keyspace-scope", "group"), ("ordered-pipelines", "no")];

/// Whether a setting has this value by default only below cluster version 5.
pub fn is_former_default(name: &str, value: &str) -> bool {
    FORMER_DEFAULTS.contains(&(name, value))
}

/// Whether a backup that is taken at cluster version `version` saves this setting. After a rollback, the older release
/// would report a newer setting as skipped. A former default would override the present one when it is restored.
pub fn belongs_in_backup(name: &str, value: &str, version: u16) -> bool {
    version_of_setting(name) <= version
        && (Feature::OneServerByDefault.is_in(version) || !is_former_default(name, value))
}

/// The settings `slot-move-rate` and `slot-move-pause-max`.
#[derive(Debug, Clone, Copy)]
pub struct MoveLimits {
    /// 0 means no limit.
    pub bytes_per_s: u64,
    pub pause_ms_max: u64,
}

impl Default for MoveLimits {
    fn default() -> Self {
        MoveLimits {
            bytes_per_s: 0,
            pause_ms_max: crate::base::limits::MOVE_PAUSE_MS_DEFAULT,
        }
    }
}

/// The `min-durability` setting. It has its own type because its default differs from that of `durability`.
#[derive(Debug, Clone, Copy)]
pub(super) struct MinDurability(pub Durability);

impl Default for MinDurability {
    fn default() -> Self {
        MinDurability(Durability::Low)
    }
}

/// The resource limits of one script execution: the settings `script-max-work` and `script-max-memory`.
#[derive(Debug, Clone, Copy)]
pub struct ScriptLimits {
    /// The limit on a script's computation, in deterministic work units.
    pub work: u64,
    pub memory_bytes: usize,
}

impl Default for ScriptLimits {
    fn default() -> Self {
        ScriptLimits {
            work: SCRIPT_WORK_DEFAULT,
            memory_bytes: SCRIPT_MEMORY_BYTES_DEFAULT,
        }
    }
}

/// The `script-undeclared-keys` setting: which keys a script may access besides those in `KEYS`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum UndeclaredKeys {
    /// Any key. All other shards pause while a script runs, since it may access their keys.
    #[default]
    All,
    /// Keys in the slot of a declared key.
    Slot,
    /// No other keys.
    None,
}

/// The values of `script-undeclared-keys`, as `CONFIG GET` shows them.
const UNDECLARED_KEYS_VALUES: [(&str, UndeclaredKeys); 3] = [
    ("yes", UndeclaredKeys::All),
    ("slot", UndeclaredKeys::Slot),
    ("no", UndeclaredKeys::None),
];

/// A setting that all nodes share.
struct Setting {
    /// The name in the configuration file and in `CONFIG`.
    name: &'static str,
    /// Parses and stores a value. Returns false if it is invalid.
    parse: fn(&mut Settings, &str) -> bool,
    format: fn(&Settings) -> String,
}

macro_rules! numeric_setting {
    ($name:literal, $($field:ident).+) => {
        Setting {
            name: $name,
            parse: |settings, text| {
                let value = text.parse::<i64>();
                if let Ok(value) = value {
                    settings.$($field).+ = value.try_into().unwrap_or_default();
                }
                value.is_ok()
            },
            format: |settings| settings.$($field).+.to_string(),
        }
    };
}

/// All cluster-wide settings. Each must also be marked `Cluster` in the table of configuration directives in
/// `base::config`.
const SETTINGS: &[Setting] = &[
    Setting {
        name: "bf-error-rate",
        parse: |settings, text| {
            let rate = text.parse().ok().filter(|rate| *rate > 0.0 && *rate < 1.0);
            rate.inspect(|rate| settings.bloom.error_rate = *rate)
                .is_some()
        },
        format: |settings| settings.bloom.error_rate.to_string(),
    },
    numeric_setting!("bf-expansion-factor", bloom.expansion),
    numeric_setting!("bf-initial-size", bloom.capacity),
    Setting {
        name: "eventual-databases",
        parse: |settings, text| {
            let numbers = text
                .split_whitespace()
                .map(|number| number.parse::<u32>().ok());
            let bit = |number: Option<u32>| 1u16.checked_shl(number?);
            let bits = numbers.map(bit).collect::<Option<Vec<u16>>>();
            let bits = bits.map(|bits| bits.into_iter().fold(0, |all, bit| all | bit));
            bits.inspect(|bits| settings.eventually_consistent_db_mask = *bits)
                .is_some()
        },
        format: |settings| {
            let numbers = (0..u16::BITS)
                .filter(|number| settings.eventually_consistent_db_mask >> number & 1 != 0);
            numbers
                .map(|number| number.to_string())
                .collect::<Vec<_>>()
                .join(" ")
        },
    },
    numeric_setting!(
        "hash-max-listpack-entries",
        encodings.hash_listpack_entries_max
    ),
    numeric_setting!(
        "hash-max-listpack-value",
        encodings.hash_listpack_value_len_max
    ),
    numeric_setting!("hll-sparse-max-bytes", encodings.hll_sparse_bytes_max),
    Setting {
        name: "keyspace-scope",
        parse: |settings, text| {
            (settings.is_cluster_scope, settings.is_scope_set) = (text == "cluster", true);
            matches!(text, "group" | "cluster")
        },
        format: |settings| match settings.is_cluster_scope {
            true => "cluster".into(),
            false => "group".into(),
        },
    },
    numeric_setting!("lfu-decay-time", eviction.lfu_decay_minutes),
    numeric_setting!("lfu-log-factor", eviction.lfu_log_factor),
    numeric_setting!("list-max-listpack-size", encodings.list_listpack_size_max),
    Setting {
        name: "maxmemory-policy",
        parse: |settings, text| settings.eviction.set_policy(text),
        format: |settings| settings.eviction.name().to_string(),
    },
    numeric_setting!("maxmemory-samples", eviction.samples),
    Setting {
        name: "min-durability",
        parse: |settings, text| {
            let level = Durability::parse(text).map(MinDurability);
            level
                .inspect(|level| settings.min_durability = *level)
                .is_some()
        },
        format: |settings| settings.min_durability.0.to_string(),
    },
    Setting {
        name: KEYSPACE_EVENTS_SETTING,
        parse: |settings, text| {
            settings.keyspace_events = text.parse().ok();
            settings.keyspace_events.is_some()
        },
        format: |settings| {
            let classes = settings.keyspace_events;
            classes.unwrap_or(settings.inherited_events).to_string()
        },
    },
    Setting {
        name: "ordered-pipelines",
        parse: |settings, text| {
            settings.orders_pipelines = text == "yes";
            matches!(text, "yes" | "no")
        },
        format: |settings| {
            if settings.orders_pipelines {
                "yes"
            } else {
                "no"
            }
            .into()
        },
    },
    Setting {
        name: "pop-redelivery",
        parse: |settings, text| {
            settings.redelivers_pops = text == "yes";
            matches!(text, "yes" | "no")
        },
        format: |settings| {
            if settings.redelivers_pops {
                "yes"
            } else {
                "no"
            }
            .to_string()
        },
    },
    numeric_setting!("script-max-memory", scripts.memory_bytes),
    numeric_setting!("script-max-work", scripts.work),
    Setting {
        name: "script-undeclared-keys",
        parse: |settings, text| {
            let found = UNDECLARED_KEYS_VALUES
                .iter()
                .find(|(name, _)| *name == text);
            found
                .inspect(|one| settings.undeclared_keys = one.1)
                .is_some()
        },
        format: |settings| {
            let mut all = UNDECLARED_KEYS_VALUES.iter();
            let found = all.find(|one| one.1 == settings.undeclared_keys);
            found.map_or_else(String::new, |one| one.0.to_string())
        },
    },
    numeric_setting!("set-max-intset-entries", encodings.intset_entries_max),
    numeric_setting!(
        "set-max-listpack-entries",
        encodings.set_listpack_entries_max
    ),
    numeric_setting!(
        "set-max-listpack-value",
        encodings.set_listpack_value_len_max
    ),
    numeric_setting!("slot-move-pause-max", moves.pause_ms_max),
    numeric_setting!("slot-move-rate", moves.bytes_per_s),
    numeric_setting!(
        "stream-idmp-duration",
        encodings.stream_idempotency_window.duration_s
    ),
    numeric_setting!(
        "stream-idmp-maxsize",
        encodings.stream_idempotency_window.messages_max
    ),
    numeric_setting!("stream-node-max-bytes", encodings.stream_node_bytes_max),
    numeric_setting!("stream-node-max-entries", encodings.stream_node_entries_max),
    numeric_setting!(
        "zset-max-listpack-entries",
        encodings.zset_listpack_entries_max
    ),
    numeric_setting!(
        "zset-max-listpack-value",
        encodings.zset_listpack_value_len_max
    ),
];

/// Settings added in cluster version 2. An older node would stop if it found one of them in the catalog.
const SETTINGS_SINCE_V2: &[&str] = &[
    "script-max-memory",
    "script-max-work",
    "stream-idmp-duration",
    "stream-idmp-maxsize",
];

/// Settings added in cluster version 3.
const SETTINGS_SINCE_V3: &[&str] = &[
    "keyspace-scope",
    "min-durability",
    "pop-redelivery",
    "slot-move-pause-max",
    "slot-move-rate",
];

/// Settings added in cluster version 4.
const SETTINGS_SINCE_V4: &[&str] = &[
    "bf-error-rate",
    "bf-expansion-factor",
    "bf-initial-size",
    "ordered-pipelines",
];

/// The cluster version from which a setting may be written to the catalog.
pub fn version_of_setting(name: &str) -> u16 {
    match name {
        KEYSPACE_EVENTS_SETTING => Feature::ClusterWideClients.version(),
        _ if SETTINGS_SINCE_V4.contains(&name) => version::FOURTH,
        _ if SETTINGS_SINCE_V3.contains(&name) => version::THIRD,
        _ if SETTINGS_SINCE_V2.contains(&name) => version::SECOND,
        _ => version::FIRST,
    }
}

/// Every setting with its value, as `CONFIG GET` shows it.
pub(super) fn format_all(settings: &Settings) -> impl Iterator<Item = (&'static str, String)> {
    SETTINGS
        .iter()
        .map(|setting| (setting.name, (setting.format)(settings)))
}

/// Parses a row into `settings`. Returns false for an unknown setting or an invalid value.
pub(super) fn parse_into(name: &[u8], value: &str, settings: &mut Settings) -> bool {
    let setting = SETTINGS.iter().find(|one| one.name.as_bytes() == name);
    setting.is_some_and(|setting| (setting.parse)(settings, value))
}
