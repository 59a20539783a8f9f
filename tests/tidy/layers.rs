//! Modules import only from lower layers, and some libraries are confined to specific modules.

use crate::source::{assert_no_violations, sources};

/// The layers of a folder, from the bottom up. Each layer is a space-separated list of modules. A module imports only
/// from lower layers, not from other modules in its own layer.
type Layers = &'static [&'static str];

/// The layers of `src/` (the empty prefix), and of each folder that groups modules, by module path prefix.
#[rustfmt::skip]
pub const LAYERS: &[(&str, Layers)] = &[
    ("", &[
        "base", "rt", "net", "data", "storage", "catalog", "command raft", "shard", "psync", "client", "features",
        "node", "server", "api", "tools", "bin lib",
    ]),
    ("base::", &[
        "address build_info compat disk duration error escape glob hint key_version layout limits shrink slot sync",
        "clock",
        "history murmur payload retry slot_set tombstones",
        "config legacy merge metrics slot_owners",
    ]),
    ("net::", &["http_client resp", "tls", "discovery resp_client"]),
    ("data::", &["acl", "value", "keyspace rdb"]),
    ("storage::", &["lsm", "log", "checkpoint pop_journal", "backup_store", "archive"]),
    ("features::", &["changes", "eventual pubsub tracking", "replicaof"]),
    ("node::", &[
        "raft_status script_watch", "order", "cluster", "archive groups health", "peer_dispatch", "raft_core", "core restore", "request", "event_loop",
    ]),
    ("server::", &["socket", "inprocess", "assembly"]),
    ("api::", &["embed", "http"]),
];

/// Pairs of a module and a path that it must not import outside its tests, although the layers allow it.
const FORBIDDEN_IMPORTS: &[(&str, &str)] = &[
    ("command::lua", "command::"),
    ("command::lua", "data::keyspace"),
    ("command::session", "command::"),
    ("storage::checkpoint", "data::keyspace"),
];

/// Third-party crates, each with the only files and folders that may use it.
const CONFINED_LIBRARIES: &[(&str, &[&str])] = &[
    ("glommio", &["src/rt/"]),
    ("openraft", &["src/raft/"]),
    ("openraft_rt", &["src/raft/"]),
    (
        "fjall",
        &[
            "src/storage/lsm/",
            "src/storage/log/",
            "src/storage/checkpoint/",
        ],
    ),
    ("lsm_tree", &["src/storage/lsm/"]),
    ("io_uring", &["src/rt/"]),
    ("object_store", &["src/storage/backup_store/"]),
    (
        "reqwest",
        &["src/net/http_client.rs", "src/storage/backup_store/"],
    ),
    ("ciborium_ll", &["src/data/rdb/cbor.rs"]),
    ("snow", &["src/raft/network/"]),
];

fn layer_index(layers: Layers, module: &str) -> Option<usize> {
    let has_module = |layer: &&str| layer.split(' ').any(|name| name == module);
    layers.iter().position(has_module)
}

/// The path segments that directly follow the prefix `root` in `line`.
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
fn modules_import_only_from_lower_layers() {
    let mut violations = Vec::new();
    for file in sources("src") {
        let path = file.module();
        for (folder, layers) in LAYERS {
            let Some(module) = path
                .strip_prefix(folder)
                .and_then(|rest| rest.split("::").next())
            else {
                continue;
            };
            let Some(layer_of_file) = layer_index(layers, module) else {
                violations.push(format!(
                    "{}: in no layer of tests/tidy/layers.rs",
                    file.path
                ));
                continue;
            };
            let root = format!("crate::{folder}");
            for (at, line) in file
                .lines()
                .filter(|(_, line)| !line.trim_start().starts_with("//"))
            {
                for target in referenced_modules(line, &root) {
                    let is_allowed = match layer_index(layers, target) {
                        Some(other) => target == module || other < layer_of_file,
                        // `target` is not a module of this folder, so it should be an item, which is allowed. If it is
                        // the name of another folder's module, it is a re-export that would bypass this test.
                        None => LAYERS
                            .iter()
                            .all(|(_, layers)| layer_index(layers, target).is_none()),
                    };
                    if !is_allowed {
                        violations.push(format!("{}:{at}: {module} imports {target}", file.path));
                    }
                }
                // `use crate::{a, b}` would hide the names from this test. `node` is exempt, because it also defines
                // items that are imported this way.
                if *folder != "node::" && line.contains(&format!("{root}{{")) {
                    violations.push(format!("{}:{at}: import one module per line", file.path));
                }
            }
        }
    }
    assert_no_violations("upward imports", violations);
}

#[test]
fn no_module_has_a_forbidden_import() {
    let mut violations = Vec::new();
    for file in sources("src") {
        for (module, other) in FORBIDDEN_IMPORTS
            .iter()
            .filter(|(module, _)| file.module().starts_with(module))
        {
            for (at, line) in file.non_test_code_lines() {
                if line.contains(&format!("crate::{other}")) && !line.contains(module) {
                    violations.push(format!("{}:{at}: {module} imports {other}", file.path));
                }
            }
        }
    }
    assert_no_violations("forbidden imports", violations);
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
    assert_no_violations("libraries named outside their modules", violations);
}

/// Whether the line has a path that starts with `library::`.
fn uses_library(line: &str, library: &str) -> bool {
    line.match_indices(library).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        line[at + library.len()..].starts_with("::")
            && before.is_none_or(|before| !before.is_alphanumeric() && !"_:\"".contains(before))
    })
}
