//! Modules that come with Redis 8 and Valkey 9, and their settings.
//!
//! This server cannot load modules. The bundled ones only add commands, which are either built in here or fail with a
//! visible error. So their lines are ignored, unless the table has the setting, and do not prevent startup. Any other
//! module may restrict access, for example by authenticating clients, so a `loadmodule` line for it is rejected.

use std::path::Path;

/// The bundled modules' file names, without the `lib` prefix and the `.so` suffix.
const BUNDLED_MODULES: &[&str] = &[
    "redisbloom",
    "redisearch",
    "redistimeseries",
    "rejson",
    "vset",
    "json",
    "search",
    "valkey_bloom",
    "valkeylua",
];

/// Prefixes of the bundled modules' settings. The `ts-` prefixes are listed one by one, because `ts-` alone would also
/// match a mistyped `tls-`.
const SETTING_PREFIXES: &[&str] = &[
    "bf-",
    "cf-",
    "search-",
    "ts-chunk-",
    "ts-compaction-",
    "ts-duplicate-",
    "ts-encoding",
    "ts-ignore-",
    "ts-libmr-",
    "ts-num-",
    "ts-retention-",
    "bf.",
    "json.",
    "lua.",
    "search.",
];

/// Whether `path` names a bundled module.
pub(super) fn is_bundled(path: &str) -> bool {
    let stem = Path::new(path).file_stem().and_then(|stem| stem.to_str());
    stem.is_some_and(|stem| BUNDLED_MODULES.contains(&stem.strip_prefix("lib").unwrap_or(stem)))
}

/// Whether `name`, in lower case, is a setting of a bundled module.
pub(super) fn is_setting(name: &str) -> bool {
    SETTING_PREFIXES
        .iter()
        .any(|prefix| name.starts_with(prefix))
}
