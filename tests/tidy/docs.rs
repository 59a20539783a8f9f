//! Checks of the Markdown documentation: links and file paths resolve, the README lists every page, and no document
//! exceeds its word limit.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use crate::source::{assert_no_violations, sources};

/// The documents outside `docs/`.
const OTHER_DOCUMENTS: &[&str] = &[
    "ARCHITECTURE.md",
    "CONTRIBUTING.md",
    "README.md",
    "perf/README.md",
];

/// The most words that a document may have, as `wc -w` counts them.
const WORDS_MAX: &[(&str, usize)] = &[
    ("README.md", 1000),
    ("ARCHITECTURE.md", 1799),
    ("docs/guarantees.md", 800),
];

/// Extensions of the repository files that documents mention.
const FILE_EXTENSIONS: &[&str] = &[".rs", ".md", ".toml", ".py"];

fn repository_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(repository_root().join(path)).unwrap()
}

/// Every Markdown file below a folder, by its path from the root.
fn markdown_files(folder: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(repository_root().join(folder)).unwrap() {
        let path = format!("{folder}/{}", entry.unwrap().file_name().display());
        if repository_root().join(&path).is_dir() {
            found.extend(markdown_files(&path));
        } else if path.ends_with(".md") {
            found.push(path);
        }
    }
    found
}

fn documents() -> impl Iterator<Item = String> {
    let others = OTHER_DOCUMENTS.iter().map(|path| path.to_string());
    others.chain(markdown_files("docs"))
}

#[test]
fn files_named_in_documents_exist() {
    let mut violations = Vec::new();
    for document in documents() {
        let folder = repository_root().join(&document).with_file_name("");
        let bases = [repository_root().to_path_buf(), folder];
        for (line_number, line) in prose_lines(&read(&document)) {
            for path in code_spans(line).filter(|word| looks_like_repository_path(word, &bases)) {
                if !bases.iter().any(|base| base.join(path).exists()) {
                    violations.push(format!("{document}:{line_number}: {path}"));
                }
            }
        }
    }
    assert_no_violations("documents mention missing files", violations);
}

#[test]
fn links_in_documents_resolve() {
    let mut violations = Vec::new();
    for document in documents() {
        for (line_number, line) in prose_lines(&read(&document)) {
            for link in link_targets(line).filter(|link| !link_resolves(&document, link)) {
                violations.push(format!("{document}:{line_number}: {link}"));
            }
        }
    }
    assert_no_violations("broken links", violations);
}

#[test]
fn the_readme_lists_every_page() {
    let readme = read("README.md");
    let rows = prose_lines(&readme).filter(|(_, line)| line.starts_with('|'));
    let listed: Vec<&str> = rows.flat_map(|(_, line)| link_targets(line)).collect();
    let mut missing = markdown_files("docs");
    missing.retain(|page| !listed.contains(&page.as_str()));
    assert_no_violations("pages that the README's table lacks", missing);
}

#[test]
fn documents_are_within_their_word_limits() {
    let mut violations = Vec::new();
    for (document, limit) in WORDS_MAX {
        let words = read(document).split_whitespace().count();
        if words > *limit {
            violations.push(format!("{document}: {words} words, at most {limit}"));
        }
    }
    assert_no_violations("too long; move details to docs/", violations);
}

#[test]
fn anchors_are_derived_as_on_github() {
    let text = "# Pub/sub\n## Live, with `SCAN`\n```\n# code\n```\n#no\n### [Pub](a.md)/sub\n";
    assert_eq!(anchors(text), ["pubsub", "live-with-scan", "pubsub-1"]);
}

#[test]
fn a_link_resolves_relative_to_its_page_and_only_if_its_anchor_exists() {
    let line = "[a](a.md#b) `[c](d)` [`e`](#f) [g](https://example.com)";
    assert_eq!(link_targets(line).collect::<Vec<_>>(), ["a.md#b", "#f"]);
    assert!(link_resolves("docs/install.md", "../README.md#license"));
    assert!(link_resolves("README.md", "#license"));
    assert!(!link_resolves("docs/install.md", "README.md"));
    assert!(!link_resolves("docs/install.md", "../README.md#nothing"));
}

#[test]
fn files_named_in_comments_exist() {
    let mut violations = Vec::new();
    for folder in ["src", "tests", "perf"] {
        for file in sources(folder) {
            let file_path = repository_root().join(&file.path);
            let bases: Vec<PathBuf> = file_path
                .ancestors()
                .skip(1)
                .map(Path::to_path_buf)
                .collect();
            let comments = file
                .lines()
                .filter(|(_, line)| line.trim_start().starts_with("//"));
            for (line_number, line) in comments {
                for path in code_spans(line).filter(|word| word.ends_with(".rs")) {
                    if !bases.iter().any(|base| base.join(path).exists()) {
                        violations.push(format!("{}:{line_number}: {path}", file.path));
                    }
                }
            }
        }
    }
    assert_no_violations("comments mention missing files", violations);
}

/// The spans between backticks in a line.
fn code_spans(line: &str) -> impl Iterator<Item = &str> {
    line.split('`').skip(1).step_by(2)
}

/// The lines outside fenced code blocks, with their 1-based line numbers.
fn prose_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_code = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// The targets of a line's links within the repository, with their anchors.
fn link_targets(line: &str) -> impl Iterator<Item = &str> {
    let outside_code = line.split('`').step_by(2);
    outside_code
        .flat_map(|text| text.split("](").skip(1))
        .filter_map(|rest| rest.split(')').next())
        .filter(|target| !target.contains("://"))
}

/// Whether a link in `document` leads to a file, and to a heading of it if it has an anchor.
fn link_resolves(document: &str, link: &str) -> bool {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = match path {
        "" => repository_root().join(document),
        _ => repository_root()
            .join(document)
            .with_file_name("")
            .join(path),
    };
    let has_heading = || anchors(&read(&target)).iter().any(|one| one == anchor);
    match anchor {
        "" => target.exists(),
        _ => target.is_file() && has_heading(),
    }
}

/// The anchors of a document's headings, as GitHub derives them.
fn anchors(text: &str) -> Vec<String> {
    let mut seen = HashMap::new();
    let mut found = Vec::new();
    for (_, line) in prose_lines(text).filter(|(_, line)| line.starts_with('#')) {
        let Some(title) = line.trim_start_matches('#').strip_prefix(' ') else {
            continue;
        };
        let without_target = |title: String, link| title.replace(&format!("]({link})"), "");
        let title = link_targets(title).fold(title.trim().to_string(), without_target);
        let mut anchor = title.to_lowercase().replace(' ', "-");
        anchor.retain(|c| c.is_alphanumeric() || "-_".contains(c));
        let earlier = seen.entry(anchor.clone()).or_insert(0);
        found.push(match *earlier {
            0 => anchor,
            count => format!("{anchor}-{count}"),
        });
        *earlier += 1;
    }
    found
}

/// Whether a word looks like a repository path, by its extension or its first folder.
fn looks_like_repository_path(word: &str, bases: &[PathBuf]) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./".contains(c);
    let Some((folder, _)) = word.split_once('/') else {
        return word.chars().all(is_plain)
            && FILE_EXTENSIONS
                .iter()
                .any(|extension| word.ends_with(extension));
    };
    let is_in_repository = !folder.is_empty()
        && !folder.starts_with('.')
        && bases.iter().any(|base| base.join(folder).is_dir());
    word.chars().all(is_plain)
        && (is_in_repository
            || FILE_EXTENSIONS
                .iter()
                .any(|extension| word.ends_with(extension)))
}
