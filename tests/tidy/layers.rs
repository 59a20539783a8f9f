//! Modules import only from lower layers, and some libraries are confined to specific modules.

use crate::source::{report, sources};

/// The rank of each module. A module imports only from strictly lower ranks.
const RANKS: &[(&str, u32)] = &[
    ("address", 0),
    ("clock", 0),
    ("compat", 0),
    ("disk", 0),
    ("error", 0),
    ("escape", 0),
    ("glob", 0),
    ("http_client", 0),
    ("layout", 0),
    ("limits", 0),
    ("slot", 0),
    ("sync", 0),
    ("version", 0),
    ("acl", 1),
    ("config", 1),
    ("database", 1),
    ("legacy", 1),
    ("merge", 1),
    ("metrics", 1),
    ("resp", 1),
    ("rt", 1),
    ("changes", 2),
    ("log", 2),
    ("lua", 2),
    ("session", 2),
    ("tls", 2),
    ("value", 2),
    ("catalog", 3),
    ("checkpoint", 3),
    ("discovery", 3),
    ("keyspace", 3),
    ("rdb", 3),
    ("resp_client", 3),
    ("backup_store", 4),
    ("command", 4),
    ("raft", 4),
    ("shard", 5),
    ("psync", 6),
    ("client", 7),
    ("eventual", 8),
    ("pubsub", 8),
    ("tracking", 8),
    ("node", 9),
    ("replicaof", 10),
    ("server", 10),
    ("inprocess", 11),
    ("assembly", 12),
    ("embed", 13),
    ("http", 14),
    ("tools", 14),
    ("main", 15),
    ("mimalloc", 15),
];

/// The ranks within `src/node/`.
const NODE_RANKS: &[(&str, u32)] = &[
    ("raft_status", 0),
    ("order", 1),
    ("cluster", 2),
    ("groups", 3),
    ("raft_core", 4),
    ("core", 5),
    ("request", 6),
    ("event_loop", 7),
];

/// Imports within one rank that only tests may use, to follow an image from a shard to the disk.
const TESTS_ONLY: &[(&str, &str)] = &[("checkpoint", "keyspace")];

/// Libraries, and the paths that may use them.
const CONFINED_LIBRARIES: &[(&str, &[&str])] = &[
    ("glommio", &["src/rt/"]),
    ("openraft", &["src/raft/"]),
    ("openraft_rt", &["src/raft/"]),
    ("fjall", &["src/database.rs", "src/log/", "src/checkpoint/"]),
    ("io_uring", &["src/rt/"]),
    ("object_store", &["src/backup_store/"]),
    ("reqwest", &["src/http_client.rs", "src/backup_store/"]),
    ("snow", &["src/raft/network/"]),
];

fn rank(module: &str) -> Option<u32> {
    rank_among(RANKS, module)
}

fn rank_among(ranks: &[(&str, u32)], module: &str) -> Option<u32> {
    let found = ranks.iter().find(|(name, _)| *name == module);
    found.map(|(_, rank)| *rank)
}

/// The modules that a line names after `crate::` (or `quorate::`, in `main.rs`).
fn referenced_modules<'l>(line: &'l str, root: &str) -> Vec<&'l str> {
    let mut found = Vec::new();
    for (at, _) in line.match_indices(root) {
        let is_path = line[..at]
            .chars()
            .next_back()
            .is_none_or(|before| !before.is_alphanumeric() && before != '_' && before != '$');
        let rest = &line[at + root.len()..];
        let end = rest
            .find(|c: char| !c.is_ascii_alphanumeric() && c != '_')
            .unwrap_or(rest.len());
        if is_path && end > 0 {
            found.push(&rest[..end]);
        }
    }
    found
}

#[test]
fn every_module_has_a_rank() {
    let files = sources("src");
    let without = files
        .iter()
        .filter(|file| file.module() != "lib" && rank(file.module()).is_none());
    report(
        "no rank in tests/tidy/layers.rs",
        without.map(|file| file.path.clone()).collect(),
    );
}

#[test]
fn modules_import_downward() {
    let mut violations = Vec::new();
    for file in sources("src") {
        let module = file.module();
        let Some(rank_of_file) = rank(module) else {
            continue;
        };
        let root = if module == "main" || module == "mimalloc" {
            "quorate::"
        } else {
            "crate::"
        };
        for (at, line) in file.lines() {
            if line.trim_start().starts_with("//") {
                continue;
            }
            for target in referenced_modules(line, root) {
                let in_tests = file.is_test() && TESTS_ONLY.contains(&(module, target));
                // A name without a rank is a macro or an item of the crate root.
                let Some(other) = rank(target) else { continue };
                if target != module && other >= rank_of_file && !in_tests {
                    violations.push(format!(
                        "{}:{at}: {module} ({rank_of_file}) names {target} ({other})",
                        file.path
                    ));
                }
            }
            // `use crate::{a, b}` would hide the names from this test.
            if line.contains("crate::{") {
                violations.push(format!(
                    "{}:{at}: name each module in a line of its own",
                    file.path
                ));
            }
        }
    }
    report("imports that do not go down", violations);
}

#[test]
fn parts_of_the_node_import_downward() {
    let mut violations = Vec::new();
    for file in sources("src/node") {
        let rest = file.path.trim_start_matches("src/node/");
        let part = rest.split('/').next().unwrap_or_default();
        let part = part.trim_end_matches(".rs");
        if part == "mod" {
            continue;
        }
        let Some(rank_of_file) = rank_among(NODE_RANKS, part) else {
            violations.push(format!("{}: no rank", file.path));
            continue;
        };
        let code = file
            .lines()
            .filter(|(_, line)| !line.trim_start().starts_with("//"));
        for (at, line) in code {
            for target in referenced_modules(line, "crate::node::") {
                let other = rank_among(NODE_RANKS, target);
                if target != part && other.is_some_and(|other| other >= rank_of_file) {
                    violations.push(format!("{}:{at}: {part} names {target}", file.path));
                }
            }
        }
    }
    report("imports inside the node that do not go down", violations);
}

#[test]
fn libraries_are_confined_to_their_modules() {
    let mut violations = Vec::new();
    for file in sources("src") {
        for (library, allowed) in CONFINED_LIBRARIES {
            if allowed.iter().any(|prefix| file.path.starts_with(prefix)) {
                continue;
            }
            for (at, line) in file.lines() {
                if !line.trim_start().starts_with("//") && uses_library(line, library) {
                    violations.push(format!("{}:{at}: {library}", file.path));
                }
            }
        }
    }
    report("libraries named outside their modules", violations);
}

/// Whether the line has a path that starts with `library::`.
fn uses_library(line: &str, library: &str) -> bool {
    line.match_indices(library).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        line[at + library.len()..].starts_with("::")
            && before.is_none_or(|before| !before.is_alphanumeric() && !"_:\"".contains(before))
    })
}
