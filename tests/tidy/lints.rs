//! Banned names and constructs, and required comments.

use crate::layers::LAYERS;
use crate::source::{assert_no_violations, sources};

/// Words that file names must not contain, because they say nothing about the content.
const BANNED_FILE_NAME_WORDS: &[&str] = &[
    "utils", "util", "common", "helpers", "helper", "manager", "misc",
];

/// Macros and calls that are banned outside test code.
const BANNED_MACROS_AND_CALLS: &[&str] =
    &[".unwrap()", "panic!(", "todo!(", "unimplemented!(", "dbg!("];

/// Exceptions to that ban. Each has the file, a substring of the line, and the justification.
const ALLOWED_PANICS: &[(&str, &str, &str)] = &[(
    "src/storage/log/segment/state.rs",
    "a record was written where index {expected} should be",
    "the index was checked when the record was appended, and continuing would leave a gap in the log",
)];

#[test]
fn no_file_has_a_generic_name() {
    let mut violations = Vec::new();
    for folder in ["src", "tests", "perf"] {
        for file in sources(folder) {
            for part in file.path.split('/') {
                let name = part.strip_suffix(".rs").unwrap_or(part);
                if name
                    .split('_')
                    .any(|word| BANNED_FILE_NAME_WORDS.contains(&word))
                {
                    violations.push(file.path.clone());
                }
            }
        }
    }
    assert_no_violations("generic file names", violations);
}

/// Words that identifiers must not contain, each with the standard term to use instead.
const BANNED_IDENTIFIER_WORDS: &[(&str, &str)] = &[
    ("anew", "reset"),
    ("census", "counts"),
    ("founding", "bootstrap"),
    ("heard", "received"),
    ("patience", "timeout"),
    ("standing", "status"),
    ("stranger", "unauthenticated"),
    ("tell", "notify"),
    ("told", "notified"),
    ("trouble", "error"),
];

/// The lowercase words of an identifier in snake case or camel case.
fn identifier_words(identifier: &str) -> Vec<String> {
    let (mut snake_case, mut previous) = (String::new(), '_');
    for letter in identifier.chars() {
        if letter.is_uppercase() && previous.is_lowercase() {
            snake_case.push('_');
        }
        snake_case.push(letter.to_ascii_lowercase());
        previous = letter;
    }
    snake_case.split('_').map(String::from).collect()
}

#[test]
fn declared_names_contain_no_banned_words() {
    assert_eq!(
        identifier_words("BatchId_TTL_ms"),
        ["batch", "id", "ttl", "ms"]
    );
    let keywords = [
        "const", "enum", "fn", "let", "mod", "mut", "static", "struct", "trait", "type",
    ];
    let mut violations = Vec::new();
    for file in ["src", "tests/it", "tests/sim", "perf"]
        .into_iter()
        .flat_map(sources)
    {
        for (line_number, line) in file.lines() {
            let code = line.split(['/', '"']).next().unwrap_or_default();
            let tokens: Vec<&str> = code
                .split(|c: char| !c.is_alphanumeric() && c != '_')
                .collect();
            let declarations = tokens.windows(2).filter(|pair| keywords.contains(&pair[0]));
            for word in declarations.flat_map(|pair| identifier_words(pair[1])) {
                if let Some((_, term)) = BANNED_IDENTIFIER_WORDS
                    .iter()
                    .find(|(banned, _)| *banned == word)
                {
                    violations.push(format!("{}:{line_number}: {word}, for {term}", file.path));
                }
            }
        }
    }
    assert_no_violations("paraphrases in names", violations);
}

#[test]
fn non_test_code_has_only_allowed_panics() {
    let mut violations = Vec::new();
    for file in sources("src") {
        for (line_number, line) in file.non_test_code_lines() {
            let reviewed =
                |(path, part, _): &(&str, &str, &str)| file.path == *path && line.contains(part);
            if BANNED_MACROS_AND_CALLS
                .iter()
                .any(|word| line.contains(word))
                && !ALLOWED_PANICS.iter().any(reviewed)
            {
                violations.push(format!("{}:{line_number}: {}", file.path, line.trim()));
            }
        }
    }
    assert_no_violations("panics in the product", violations);
}

/// Calls that start threads, each with the only file that may make it. There the threads are kept off the CPU of a
/// pinned core (`src/rt/cpus.rs`). A single-threaded tokio runtime starts threads only from the one that drives it,
/// which is never a core.
const THREAD_STARTING_CALLS: &[(&str, Option<&str>)] = &[
    ("thread::Builder", Some("src/rt/background.rs")),
    ("thread::{Builder", Some("src/rt/background.rs")),
    (".spawn_scoped(", Some("src/rt/background.rs")),
    ("LocalExecutorBuilder", Some("src/rt/executor.rs")),
    ("Database::builder", Some("src/storage/lsm/mod.rs")),
    ("thread::spawn", None),
    ("scope.spawn(", None),
    ("pthread_create", None),
    ("new_multi_thread", None),
];

#[test]
fn threads_are_started_only_where_their_cpus_are_set() {
    let mut violations = Vec::new();
    for file in sources("src") {
        for (line_number, line) in file.non_test_code_lines() {
            let is_misplaced = |(call, path): &(&str, Option<&str>)| {
                line.contains(call) && *path != Some(file.path.as_str())
            };
            if THREAD_STARTING_CALLS.iter().any(is_misplaced) {
                violations.push(format!("{}:{line_number}: {}", file.path, line.trim()));
            }
        }
    }
    assert_no_violations("use `rt::spawn_thread`", violations);
}

/// The only file that may call a command's handler.
const COMMAND_RUNNER_PATH: &str = "src/command/runner.rs";

#[test]
fn only_the_command_runner_calls_command_handlers() {
    let (mut calls, mut violations) = (0, Vec::new());
    // In layers below `command`, a `.handler` field is not a command handler.
    let checked_modules = ["command", "shard", "node", "server", "api"];
    for file in sources("src") {
        let module = file.module();
        if !checked_modules.iter().any(|name| module.starts_with(name))
            || module.starts_with("command::lua")
        {
            continue;
        }
        let uses = file
            .non_test_code_lines()
            .filter(|(_, line)| line.contains(".handler"));
        for (line_number, line) in uses {
            match file.path == COMMAND_RUNNER_PATH {
                true => calls += 1,
                false => violations.push(format!("{}:{line_number}: {}", file.path, line.trim())),
            }
        }
    }
    assert_no_violations("handlers called outside the runner", violations);
    assert_eq!(
        calls, 1,
        "{COMMAND_RUNNER_PATH} must call handlers in exactly one place"
    );
}

#[test]
fn the_list_of_allowed_panics_has_no_stale_entries() {
    let files = sources("src");
    let stale = ALLOWED_PANICS.iter().filter(|(path, part, _)| {
        !files
            .iter()
            .any(|file| file.path == *path && file.text.contains(part))
    });
    assert_no_violations(
        "reviewed panics that no longer exist",
        stale
            .map(|(path, part, _)| format!("{path}: {part}"))
            .collect(),
    );
}

#[test]
fn unsafe_code_has_a_safety_comment() {
    let mut violations = Vec::new();
    for file in sources("src") {
        let lines: Vec<&str> = file.text.lines().collect();
        for (line_number, line) in file.non_test_code_lines() {
            if needs_safety_comment(line) && !has_safety_comment(&lines[..line_number - 1]) {
                violations.push(format!("{}:{line_number}: {}", file.path, line.trim()));
            }
        }
    }
    assert_no_violations("unsafe without // SAFETY:", violations);
}

fn needs_safety_comment(line: &str) -> bool {
    let code = line.split("//").next().unwrap_or_default();
    code.contains("unsafe {") || code.contains("unsafe impl") || code.trim_end().ends_with("unsafe")
}

/// Whether a `SAFETY:` comment precedes the line, with at most four lines of the statement in between.
fn has_safety_comment(above: &[&str]) -> bool {
    let mut between = 0;
    for line in above.iter().rev() {
        let line = line.trim();
        if line.starts_with("//") {
            if line.contains("SAFETY:") {
                return true;
            }
        } else if line.is_empty() || between == 4 {
            return false;
        } else {
            between += 1;
        }
    }
    false
}

#[test]
fn every_mod_rs_has_a_header_comment() {
    let mut violations = Vec::new();
    for file in sources("src") {
        if !file.path.ends_with("/mod.rs") || file.is_test() {
            continue;
        }
        let prose = file
            .text
            .lines()
            .take_while(|line| line.starts_with("//!"))
            .count();
        // The header of a top-level component (see `is_component`) must also state its invariants, so it needs more
        // lines. Other headers need only state the module's purpose.
        let enough = if is_component(&file.module()) { 5 } else { 1 };
        if prose < enough {
            violations.push(format!("{}: {prose} lines of prose", file.path));
        }
    }
    assert_no_violations("mod.rs without its purpose", violations);
}

/// Whether a module is a component: a direct child of `src/`, or of a folder that only groups modules.
fn is_component(module: &str) -> bool {
    let is_group = |name: &str| {
        name != "node"
            && LAYERS
                .iter()
                .any(|(folder, _)| *folder == format!("{name}::"))
    };
    match module.rsplit_once("::") {
        Some((parent, _)) => is_group(parent),
        None => !is_group(module),
    }
}

#[test]
fn source_has_no_todo_markers() {
    let mut violations = Vec::new();
    for file in sources("src") {
        for (line_number, line) in file.lines() {
            if ["TODO", "FIXME", "XXX:", "HACK"]
                .iter()
                .any(|word| line.contains(word))
            {
                violations.push(format!("{}:{line_number}: {}", file.path, line.trim()));
            }
        }
    }
    assert_no_violations("leftover markers", violations);
}

/// The codes of errors that refuse a command or leave its outcome open.
const OUTCOME_ERROR_CODES: &[&str] = &[
    "BUSY",
    "CLUSTERDOWN",
    "LOADING",
    "MISCONF",
    "MOVED",
    "NOREPLICAS",
    "SHUTDOWN",
    "TRYAGAIN",
    "UNCERTAIN",
];

/// Written as text, such an error would count as a command's result, and a test for it would trust a script's text.
#[test]
fn refusals_and_unknown_outcomes_are_not_written_as_text() {
    let folders = [
        "src/api",
        "src/client",
        "src/features/eventual",
        "src/node",
        "src/server",
        "src/shard",
    ];
    let mut violations = Vec::new();
    // That file answers a connection before it has sent a command.
    for file in folders
        .into_iter()
        .flat_map(sources)
        .filter(|file| file.path != "src/server/socket/accepting.rs")
    {
        for (number, line) in file.non_test_code_lines() {
            let has_code = |code: &&str| {
                [format!("\"{code} "), format!("\"-{code}")]
                    .iter()
                    .any(|text| line.contains(text))
            };
            if OUTCOME_ERROR_CODES.iter().any(has_code) {
                violations.push(format!("{}:{number}", file.path));
            }
        }
    }
    assert_no_violations("error codes as text: use `Unavailable`", violations);
}

#[test]
fn cluster_versions_are_not_compared_with_constants() {
    let mut violations = Vec::new();
    for file in sources("src") {
        for (number, line) in file.non_test_code_lines() {
            let is_compared = |version: &&str| {
                let before = line.split_once(version).map_or("", |(before, _)| before);
                let before = before
                    .trim_end_matches("crate::catalog::")
                    .trim_end_matches("Some(");
                [" < ", " <= ", " > ", " >= "]
                    .iter()
                    .any(|operator| before.ends_with(operator))
            };
            if [
                "version::SECOND",
                "version::THIRD",
                "version::FOURTH",
                "version::FIFTH",
            ]
            .iter()
            .any(is_compared)
            {
                violations.push(format!("{}:{number}", file.path));
            }
        }
    }
    assert_no_violations(
        "comparisons of the cluster version: name a `Feature`",
        violations,
    );
}

#[test]
fn peer_payloads_are_read_by_one_reader() {
    let mut violations = Vec::new();
    for file in sources("src/node") {
        let lines = file
            .non_test_code_lines()
            .filter(|(_, line)| line.contains(".try_get_u"));
        violations.extend(lines.map(|(number, _)| format!("{}:{number}", file.path)));
    }
    assert_no_violations("use `base::payload::Payload`", violations);
}
