//! Versions of the cluster, and which of them this build speaks.

use std::sync::LazyLock;

/// The first one.
pub const FIRST: u16 = 1;

/// Adds `PUBLISH` and configurable limits in scripts, the commands of Redis 8.8 and Valkey 9.1, the count
/// of a source's dropped writes, and partitioning.
pub const SECOND: u16 = 2;

/// Adds `min-durability`, a default `script-max-memory` that fits the members, epochs and generations of groups, and
/// splits that can be aborted.
pub const THIRD: u16 = 3;

/// The newest that this build speaks. It speaks every earlier one as well.
pub const NEWEST: u16 = THIRD;

/// What to do where a version is too high.
pub const ADVICE: &str = "start this node with the build that the cluster's other nodes run, or a \
                          later one";

/// In a debug build, the newest version that it says to speak: so that a test can upgrade a cluster
/// without a second build.
const OVERRIDE_VAR: &str = "QUORATE_SPEAKS";

static SUPPORTED: LazyLock<u16> = LazyLock::new(|| {
    let overridden = std::env::var(OVERRIDE_VAR).ok();
    let overridden = overridden.filter(|_| cfg!(debug_assertions));
    overridden
        .and_then(|text| text.parse().ok())
        .unwrap_or(NEWEST)
});

/// The newest version that this node speaks.
pub fn supported() -> u16 {
    *SUPPORTED
}

/// # Errors
/// Where this node does not speak the cluster's `version`, with what to do.
pub fn check(version: u16) -> Result<(), String> {
    match version > supported() {
        true => Err(unsupported_message(version, supported())),
        false => Ok(()),
    }
}

/// What is said of a node that speaks `supported` at most, in a cluster of `version`.
pub fn unsupported_message(version: u16, supported: u16) -> String {
    format!(
        "the cluster is at version {version}, but this node supports only up to {supported}: {ADVICE}"
    )
}
