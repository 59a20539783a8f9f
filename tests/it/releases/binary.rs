//! Server binaries of earlier releases, for the long-running tests. Releases are named by commit hash.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::RELEASES;

/// The path of a release's server binary: `quorate-COMMIT` in the folder that `QUORATE_RELEASE_BINARIES` names, or else
/// a debug build from the git history, cached in the target directory.
pub fn release_binary(commit: &str) -> PathBuf {
    assert!(RELEASES.contains(&commit), "{commit} is not a release");
    let name = format!("quorate-{commit}");
    if let Some(folder) = std::env::var_os("QUORATE_RELEASE_BINARIES") {
        let path = Path::new(&folder).join(name);
        assert!(path.is_file(), "{} is missing", path.display());
        return path;
    }
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR")).join("releases");
    let (source, path) = (cache.join(commit), cache.join(name));
    fs::create_dir_all(&source).unwrap();
    let lock = File::create(cache.join("lock")).unwrap();
    lock.lock().unwrap();
    if !path.exists() {
        let (archive, target) = (cache.join("source.tar"), cache.join("target"));
        let repository = env!("CARGO_MANIFEST_DIR");
        run_checked(
            Command::new("git")
                .args(["-C", repository, "archive", commit, "-o"])
                .arg(&archive),
        );
        // `-m` gives the files fresh modification times. Otherwise cargo would reuse another release's build.
        run_checked(
            Command::new("tar")
                .arg("-xmf")
                .arg(&archive)
                .current_dir(&source),
        );
        // Through rustup's proxy, which pins the toolchain. Otherwise a dependency's `rust-toolchain` file would apply.
        run_checked(
            Command::new("cargo")
                .args(["build", "--locked", "--bin", "quorate", "--target-dir"])
                .arg(&target)
                .current_dir(&source),
        );
        fs::rename(target.join("debug/quorate"), &path).unwrap();
    }
    path
}

/// Runs a command that must succeed, and returns its standard output.
pub(super) fn run_checked(command: &mut Command) -> String {
    let output = command.output();
    let output = output.unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}:\n{errors}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
