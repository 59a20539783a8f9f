//! The version and commit of this build.

pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The commit that was built, or empty if it is unknown. The build script sets it.
pub const COMMIT: &str = env!("QUORATE_BUILD_COMMIT");

/// Formats a version with its commit, if that is known: `0.2.0 (1a2b3c4d)`.
pub fn version_label(version: &str, commit: &str) -> String {
    match commit {
        "" => version.to_string(),
        _ => format!("{version} ({commit})"),
    }
}
