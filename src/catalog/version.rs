//! Cluster versions, and which of them this build supports. The cluster version is the level of features and formats
//! that all members support.

use std::sync::LazyLock;

/// The initial cluster version.
pub const FIRST: u16 = 1;

/// Adds `PUBLISH` in scripts, configurable script limits, the commands of Redis 8.8 and Valkey 9.1, a count of the
/// writes replicated by `REPLICAOF` that could not be applied, and partitioning into several Raft groups.
pub const SECOND: u16 = 2;

/// Adds `min-durability`, a default `script-max-memory` that is capped by the lowest limit of any node, the counters
/// (epochs and generations) that tell a Raft group's logs apart after a retried split or a forced recovery, group
/// splits that can be aborted, `WITH ONCE` and `pop-redelivery`.
pub const THIRD: u16 = 3;

/// A script that may write sees only logical state, and carries its node's `rename-command` lines. A `SCAN` cursor no
/// longer names a shard.
pub const FOURTH: u16 = 4;

/// The version of release 0.4.0. [`Feature`](super::Feature) lists what it adds.
pub const FIFTH: u16 = 5;

/// The newest version that this build supports. All earlier ones are supported too.
pub const NEWEST: u16 = FIFTH;

/// Advice for the operator when a version is unsupported.
pub const ADVICE: &str = "start this node with the build that the cluster's other nodes run, or a \
                          later one";

/// In debug builds, this environment variable overrides the supported version, so that tests can upgrade a cluster with
/// a single build.
const SUPPORTED_VERSION_ENV_VAR: &str = "QUORATE_SPEAKS";

static SUPPORTED_VERSION: LazyLock<u16> = LazyLock::new(|| {
    let overridden = std::env::var(SUPPORTED_VERSION_ENV_VAR).ok();
    let overridden = overridden.filter(|_| cfg!(debug_assertions));
    overridden
        .and_then(|text| text.parse().ok())
        .unwrap_or(NEWEST)
});

/// The newest version that this node supports.
pub fn supported() -> u16 {
    *SUPPORTED_VERSION
}

/// # Errors
/// This node does not support `version`. The message includes advice.
pub fn check(version: u16) -> Result<(), String> {
    match version > supported() {
        true => Err(unsupported_message(version, supported())),
        false => Ok(()),
    }
}

/// The error message for a node whose `supported` version is below the cluster's.
pub fn unsupported_message(version: u16, supported: u16) -> String {
    format!(
        "the cluster is at version {version}, but this node supports only up to {supported}: {ADVICE}"
    )
}
