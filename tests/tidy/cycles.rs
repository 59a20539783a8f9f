//! No import cycle crosses a folder boundary.
//!
//! Files in one folder may import each other freely. A subfolder must not be in a cycle with its siblings, so that it
//! can be read without the modules that depend on it.

use std::collections::{BTreeMap, BTreeSet};

use crate::source::{SourceFile, assert_no_violations, sources};

/// Maps each file or subfolder of one folder to the siblings that it imports.
type ImportGraph = BTreeMap<String, BTreeSet<String>>;

/// The module path of a file below `src/`. A folder's module file has the folder's path.
fn module_path(file: &SourceFile) -> Vec<String> {
    let path = file.path.trim_start_matches("src/").trim_end_matches(".rs");
    let mut parts: Vec<String> = path.split('/').map(String::from).collect();
    parts.pop_if(|last| last == "mod" || last == "lib");
    parts
}

/// The `crate::` and `super::` paths in a file, made relative to the crate root, with `{..}` import lists expanded.
fn referenced_paths(file: &SourceFile) -> Vec<Vec<String>> {
    let module = module_path(file);
    let text: Vec<&str> = file
        .lines()
        .map(|(_, line)| line.trim())
        .filter(|line| !line.starts_with("//"))
        .collect();
    let text = text.join(" ");
    let mut found = Vec::new();
    for (root, up) in [
        ("crate::", usize::MAX),
        ("super::", 1),
        ("super::super::", 2),
    ] {
        for (at, _) in text.match_indices(root) {
            let before = text[..at].chars().next_back();
            let is_path = before.is_none_or(|c| !c.is_alphanumeric() && !":_$".contains(c));
            let rest = &text[at + root.len()..];
            if !is_path || rest.starts_with("super::") {
                continue;
            }
            let base = &module[..module.len().saturating_sub(up)];
            let base = if up == usize::MAX { &[][..] } else { base };
            found.extend(
                expand_import_list(rest)
                    .into_iter()
                    .map(|end| [base, &end].concat()),
            );
        }
    }
    found
}

/// Expands `a::b::{C, d::E}` to `a::b::C` and `a::b::d`.
fn expand_import_list(rest: &str) -> Vec<Vec<String>> {
    let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
    let path = &rest[..end.unwrap_or(rest.len())];
    let parts: Vec<String> = path
        .split("::")
        .filter(|part| !part.is_empty())
        .map(String::from)
        .collect();
    let Some(group) = rest[path.len()..].strip_prefix('{') else {
        return vec![parts];
    };
    let group = &group[..group.find('}').unwrap_or(group.len())];
    let names = group.split(',').map(|name| {
        let name = name.trim().split("::").next().unwrap_or_default();
        [&parts[..], &[name.to_string()]].concat()
    });
    names.collect()
}

/// Maps a folder's re-exports to their modules: `pub use queue::Queue` gives `Queue` -> `queue`.
fn reexports(folder: &SourceFile) -> BTreeMap<String, String> {
    let text: Vec<&str> = folder.lines().map(|(_, line)| line.trim()).collect();
    let text = text.join(" ");
    let mut from = BTreeMap::new();
    for (at, uses) in text.match_indices("use ") {
        let rest = &text[at + uses.len()..];
        for end in expand_import_list(rest) {
            if let [module, .., name] = &end[..] {
                from.insert(name.clone(), module.clone());
            }
        }
    }
    from
}

/// Whether the edge from `from` to `to` is part of a cycle.
fn is_edge_in_cycle(graph: &ImportGraph, from: &str, to: &str) -> bool {
    let (mut seen, mut open) = (BTreeSet::new(), vec![to]);
    while let Some(at) = open.pop() {
        if at == from {
            return true;
        }
        if seen.insert(at) {
            open.extend(graph.get(at).into_iter().flatten().map(String::as_str));
        }
    }
    false
}

#[test]
fn no_import_cycle_crosses_a_folder() {
    let files = sources("src");
    let folders: BTreeSet<Vec<String>> = files
        .iter()
        .filter(|file| file.path.ends_with("/mod.rs"))
        .map(module_path)
        .collect();
    let mut violations = Vec::new();
    for folder in &folders {
        let inside = |file: &&SourceFile| module_path(file).starts_with(folder);
        let mod_file = files.iter().find(|file| module_path(file) == *folder);
        let origins = mod_file.map(reexports).unwrap_or_default();
        let mut graph = ImportGraph::new();
        for file in files.iter().filter(inside).filter(|file| !file.is_test()) {
            let Some(from) = module_path(file).get(folder.len()).cloned() else {
                continue;
            };
            for path in referenced_paths(file)
                .iter()
                .filter(|path| path.starts_with(folder))
            {
                let Some(name) = path.get(folder.len()) else {
                    continue;
                };
                let to = origins.get(name).unwrap_or(name).clone();
                if to != from {
                    graph.entry(from.clone()).or_default().insert(to);
                }
            }
        }
        for (from, all) in &graph {
            let is_folder = |name: &String| {
                folders.contains(&[&folder[..], std::slice::from_ref(name)].concat())
            };
            for to in all.iter().filter(|to| is_folder(from) || is_folder(to)) {
                if is_edge_in_cycle(&graph, from, to) {
                    violations.push(format!("{}: {from} imports {to}", folder.join("/")));
                }
            }
        }
    }
    assert_no_violations("import cycles that cross a folder", violations);
}
