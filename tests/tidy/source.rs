//! Reads the source tree as text.

use std::path::{Path, PathBuf};

/// One source file.
pub struct SourceFile {
    /// Relative to the repository root, with `/` as separator.
    pub path: String,
    pub text: String,
}

impl SourceFile {
    /// The file's lines with their 1-based line numbers.
    pub fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        self.text
            .lines()
            .enumerate()
            .map(|(at, line)| (at + 1, line))
    }

    /// The numbered lines before the inline test module, without comment lines. Empty if the whole file is test code.
    pub fn non_test_code_lines(&self) -> impl Iterator<Item = (usize, &str)> {
        let whole_file = !self.is_test();
        let end = self.test_module_line().unwrap_or(usize::MAX);
        self.lines()
            .filter(move |(at, _)| whole_file && *at < end)
            .filter(|(_, line)| !line.trim_start().starts_with("//"))
    }

    /// The line of the `#[cfg(test)]` that starts the file's inline test module.
    fn test_module_line(&self) -> Option<usize> {
        let lines: Vec<&str> = self.text.lines().collect();
        let is_module = |line: &str| {
            (line.starts_with("mod ") || line.contains(" mod ")) && line.ends_with('{')
        };
        let at = (0..lines.len()).find(|&at| {
            lines[at] == "#[cfg(test)]" && lines.get(at + 1).is_some_and(|next| is_module(next))
        })?;
        Some(at + 1)
    }

    /// Whether the whole file is test code, by its name or its folder.
    pub fn is_test(&self) -> bool {
        let name = self.path.rsplit('/').next().unwrap_or_default();
        name == "tests.rs"
            || name.ends_with("_tests.rs")
            || TEST_ONLY_PATHS
                .iter()
                .any(|folder| self.path.starts_with(folder))
    }

    /// The file's path below `src/`, as a module path.
    pub fn module(&self) -> String {
        let path = self.path.trim_start_matches("src/").trim_end_matches(".rs");
        path.trim_end_matches("/mod").replace('/', "::")
    }
}

/// Folders and files of `src/` that are compiled only for tests or the feature `sim`.
const TEST_ONLY_PATHS: &[&str] = &[
    "src/storage/checkpoint/simulated.rs",
    "src/command/golden/",
    "src/storage/log/simulated_meta.rs",
    "src/node/event_loop/simulated.rs",
    "src/raft/runtime/simulated.rs",
    "src/command/lua/tests/",
    "src/raft/tests/",
    "src/rt/sim/",
    "src/raft/conformance.rs",
    "src/shard/tests/",
];

/// Every Rust file below this folder of the repository.
pub fn sources(folder: &str) -> Vec<SourceFile> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut paths = Vec::new();
    collect_rust_files(&root.join(folder), &mut paths);
    paths.sort();
    let read = |path: &PathBuf| SourceFile {
        path: path
            .strip_prefix(root)
            .unwrap()
            .to_string_lossy()
            .into_owned(),
        text: std::fs::read_to_string(path).unwrap(),
    };
    let found: Vec<SourceFile> = paths.iter().map(read).collect();
    assert!(!found.is_empty(), "nothing below {folder}");
    found
}

fn collect_rust_files(folder: &Path, paths: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.is_dir() {
            if name != "target" && name != "node_modules" && !name.starts_with('.') {
                collect_rust_files(&path, paths);
            }
        } else if name.ends_with(".rs") {
            paths.push(path);
        }
    }
}

/// Fails with one line for each violation of `rule`.
pub fn assert_no_violations(rule: &str, mut violations: Vec<String>) {
    violations.sort();
    assert!(
        violations.is_empty(),
        "{rule}:\n  {}",
        violations.join("\n  ")
    );
}
