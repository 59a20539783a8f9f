//! The manifest of a multi-part AOF: a line `file NAME seq N type b|i|h` for each of its files.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use crate::net::resp::{Args, Decoded, Decoder};
use crate::storage::backup_store;

/// The read limit. It is far above the size of any real manifest, which has only a few lines.
const MANIFEST_BYTES_MAX: u64 = 16 << 20;

fn is_manifest(path: &Path) -> bool {
    path.extension().is_some_and(|end| end == "manifest")
}

/// Returns `path` if it is a manifest, or the manifest inside it if it is a folder. `None` for any other file.
///
/// # Errors
/// A folder has no manifest, or several.
pub fn find(path: &Path) -> Result<Option<PathBuf>, String> {
    if !path.is_dir() {
        return Ok(is_manifest(path).then(|| path.into()));
    }
    let with_path = |reason: &dyn std::fmt::Display| format!("{}: {reason}", path.display());
    let items = fs::read_dir(path)
        .map_err(|error| with_path(&error))?
        .flatten();
    // Skip `temp-*` files: Redis writes a new manifest under such a name, and then renames it.
    let items = items.filter(|item| !item.file_name().as_encoded_bytes().starts_with(b"temp-"));
    let mut manifests = items
        .map(|item| item.path())
        .filter(|path| is_manifest(path));
    match (manifests.next(), manifests.next()) {
        (Some(manifest), None) => Ok(Some(manifest)),
        (None, _) => Err(with_path(&"a folder without a manifest: name the file")),
        _ => Err(with_path(&"several manifests: name one")),
    }
}

/// Returns the paths of the base file and the incremental files, in load order.
///
/// # Errors
/// The manifest is invalid or truncated.
pub fn listed_files(manifest: &Path) -> Result<Vec<PathBuf>, String> {
    let with_path = |reason: &dyn std::fmt::Display| format!("{}: {reason}", manifest.display());
    let mut text = String::new();
    let file = backup_store::open(manifest).map_err(|reason| with_path(&reason))?;
    let read = file.take(MANIFEST_BYTES_MAX).read_to_string(&mut text);
    read.map_err(|error| with_path(&error))?;
    if !text.ends_with('\n') {
        return Err(with_path(&"truncated: it does not end with a newline"));
    }
    let mut listed = Vec::new();
    for line in text.trim_start_matches('\u{feff}').lines() {
        if !line.trim().is_empty() && !line.starts_with('#') {
            let invalid = || with_path(&format!("invalid line '{line}'"));
            listed.push(ManifestEntry::parse(line).ok_or_else(invalid)?);
        }
    }
    listed.sort();
    if let Some(name) = find_unlisted_incremental_file(manifest, &listed) {
        return Err(with_path(&format!(
            "truncated or outdated: it lacks {name}"
        )));
    }
    let current = listed
        .iter()
        .filter(|file| file.kind != AofFileKind::History);
    let paths: Vec<PathBuf> = current
        .map(|file| manifest.with_file_name(&file.name))
        .collect();
    match paths.is_empty() {
        true => Err(with_path(&"it lists no file")),
        false => Ok(paths),
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum AofFileKind {
    /// Replaced by a rewrite, and about to be deleted.
    History,
    Base,
    Incremental,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ManifestEntry {
    kind: AofFileKind,
    sequence: u64,
    name: String,
}

impl ManifestEntry {
    fn parse(line: &str) -> Option<ManifestEntry> {
        // A name with spaces is quoted, as in an inline command.
        let mut decoder = Decoder::default();
        let Ok(Decoded::Inline(_)) = decoder.decode(format!("{line}\n").as_bytes()) else {
            return None;
        };
        let words = Args::new(decoder.inline_buffer(), decoder.spans());
        let value = |name: &str| {
            let index = (0..words.len())
                .step_by(2)
                .find(|index| words.is(*index, name))?;
            std::str::from_utf8(words.try_get(index + 1)?).ok()
        };
        Some(ManifestEntry {
            kind: match value("type")? {
                "h" => AofFileKind::History,
                "b" => AofFileKind::Base,
                "i" => AofFileKind::Incremental,
                _ => return None,
            },
            sequence: value("seq")?.parse().ok()?,
            name: value("file").filter(|name| !name.contains('/'))?.into(),
        })
    }
}

/// Finds a non-empty incremental AOF file in the manifest's folder that is newer than all listed ones. Such a file is
/// the only sign of a manifest that was truncated between two lines.
fn find_unlisted_incremental_file(manifest: &Path, listed: &[ManifestEntry]) -> Option<String> {
    let prefix = manifest.file_stem()?.to_str()?;
    let increments = listed
        .iter()
        .filter(|file| file.name.ends_with(".incr.aof"));
    let last = increments.map(|file| file.sequence).max();
    let mut items = fs::read_dir(manifest.with_file_name(".")).ok()?.flatten();
    items.find_map(|item| {
        let name = item.file_name().into_string().ok()?;
        let digits = name.strip_prefix(prefix)?.strip_prefix('.')?;
        let sequence: u64 = digits.strip_suffix(".incr.aof")?.parse().ok()?;
        (Some(sequence) > last && item.metadata().ok()?.len() > 0).then_some(name)
    })
}
