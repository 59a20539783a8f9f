//! Files that are named in prose exist: whoever moves one mends what speaks of it.

use std::path::{Path, PathBuf};

use crate::source::{report, sources};

/// The documents, and where a path in them may begin besides the repository's root.
const PAPERS: &[(&str, &str)] = &[
    ("ARCHITECTURE.md", ""),
    ("DECISIONS.md", "perf/records"),
    ("README.md", ""),
    ("perf/README.md", "perf"),
];

/// Endings of files of this repository, of those that prose speaks of.
const ENDINGS: &[&str] = &[".rs", ".md", ".toml", ".py"];

#[test]
fn files_named_in_documents_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut places = Vec::new();
    let pages = std::fs::read_dir(root.join("docs")).unwrap();
    let pages = pages.map(|page| format!("docs/{}", page.unwrap().file_name().display()));
    let pages: Vec<String> = pages.filter(|page| page.ends_with(".md")).collect();
    let pages = pages.iter().map(|page| (page.as_str(), "docs"));
    for (paper, folder) in PAPERS.iter().copied().chain(pages) {
        let text = std::fs::read_to_string(root.join(paper)).unwrap();
        let starts = [root.to_path_buf(), root.join(folder)];
        let mut is_code = false;
        for (at, line) in text.lines().enumerate() {
            if line.starts_with("```") {
                is_code = !is_code;
                continue;
            }
            let quoted = quoted(line).filter(|word| !is_code && is_path(word, &starts));
            for path in quoted.chain(linked(line)) {
                if !starts.iter().any(|start| start.join(path).exists()) {
                    places.push(format!("{paper}:{}: {path}", at + 1));
                }
            }
        }
    }
    report("documents name what is not there", places);
}

#[test]
fn files_named_in_comments_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut places = Vec::new();
    for folder in ["src", "tests", "perf"] {
        for file in sources(folder) {
            let own = root.join(&file.path);
            let starts: Vec<PathBuf> = own.ancestors().skip(1).map(Path::to_path_buf).collect();
            let comments = file
                .lines()
                .filter(|(_, line)| line.trim_start().starts_with("//"));
            for (at, line) in comments {
                for path in quoted(line).filter(|word| word.ends_with(".rs")) {
                    if !starts.iter().any(|start| start.join(path).exists()) {
                        places.push(format!("{}:{at}: {path}", file.path));
                    }
                }
            }
        }
    }
    report("comments name what is not there", places);
}

/// What stands between backticks in a line.
fn quoted(line: &str) -> impl Iterator<Item = &str> {
    line.split('`').skip(1).step_by(2)
}

/// Where the links of a line lead within the repository.
fn linked(line: &str) -> impl Iterator<Item = &str> {
    let targets = line.split("](").skip(1);
    targets
        .filter_map(|rest| rest.split([')', '#']).next())
        .filter(|target| !target.contains("://") && !target.is_empty())
}

/// Whether a word names a file or folder of the repository: by how it ends, or by the folder in
/// which it begins.
fn is_path(word: &str, starts: &[PathBuf]) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./".contains(c);
    let Some((folder, _)) = word.split_once('/') else {
        return word.chars().all(is_plain) && ENDINGS.iter().any(|ending| word.ends_with(ending));
    };
    let begins_here = !folder.is_empty()
        && !folder.starts_with('.')
        && starts.iter().any(|start| start.join(folder).is_dir());
    word.chars().all(is_plain)
        && (begins_here || ENDINGS.iter().any(|ending| word.ends_with(ending)))
}
