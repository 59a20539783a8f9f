//! Length limits for files and functions.

use crate::source::{assert_no_violations, sources};

/// The most lines that a file may have, including its tests.
const FILE_LINES_MAX: usize = 1000;

/// The most lines that a function may have, from its `fn` to its closing brace.
const FUNCTION_LINES_MAX: usize = 90;

/// Functions that may exceed the limit, by file and name. Each must be a single table, or a `match` with one arm per
/// command, that would be harder to read if it were divided.
const ALLOWED_LONG_FUNCTIONS: &[(&str, &str)] =
    &[("src/node/request/report.rs", "handle_core_request")];

#[test]
fn files_are_within_the_line_limit() {
    let mut violations = Vec::new();
    for folder in ["src", "tests", "perf"] {
        for file in sources(folder) {
            let lines = file.text.lines().count();
            if lines > FILE_LINES_MAX {
                violations.push(format!("{}: {lines} lines", file.path));
            }
        }
    }
    assert_no_violations(
        &format!("files over {FILE_LINES_MAX} lines: split them by responsibility"),
        violations,
    );
}

#[test]
fn functions_are_within_the_line_limit() {
    let mut violations = Vec::new();
    for file in sources("src") {
        let lines: Vec<&str> = file.text.lines().collect();
        for (index, line) in lines.iter().enumerate() {
            let Some(name) = function_name(line) else {
                continue;
            };
            let indent = &line[..line.len() - line.trim_start().len()];
            let close = format!("{indent}}}");
            // Where the signature ends: at the body, or at the `;` of a trait's method.
            let signature = lines[index..]
                .iter()
                .find(|line| line.ends_with('{') || line.ends_with(';'));
            if signature.is_some_and(|line| line.ends_with(';')) {
                continue;
            }
            // rustfmt indents the closing brace like the signature.
            let length = lines[index..]
                .iter()
                .position(|line| *line == close)
                .unwrap_or(0);
            let one_line = line.ends_with('}');
            let listed = ALLOWED_LONG_FUNCTIONS.contains(&(file.path.as_str(), name));
            if !one_line && length > FUNCTION_LINES_MAX && !listed {
                violations.push(format!(
                    "{}:{}: {name}, {length} lines",
                    file.path,
                    index + 1
                ));
            }
        }
    }
    assert_no_violations(
        &format!("functions over {FUNCTION_LINES_MAX} lines"),
        violations,
    );
}

/// The name of the function that begins on this line.
fn function_name(line: &str) -> Option<&str> {
    let mut rest = line.trim_start();
    if rest.starts_with("pub(") {
        rest = rest.split_once(") ")?.1;
    }
    for word in ["pub ", "const ", "async ", "unsafe ", "extern \"C\" "] {
        rest = rest.strip_prefix(word).unwrap_or(rest);
    }
    let rest = rest.strip_prefix("fn ")?;
    let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_')?;
    Some(&rest[..end])
}

/// Types that could reach all of a node's state, with the most files that may add methods to them. New state gets a type
/// of its own, and a handler takes only what it uses.
const IMPL_FILES_MAX: &[(&str, usize)] = &[("Engine", 18), ("Groups", 3)];

#[test]
fn central_types_are_implemented_in_few_files() {
    for (name, files_max) in IMPL_FILES_MAX {
        let header = format!("impl {name} {{");
        let mut files = sources("src/node");
        files.retain(|file| file.non_test_code_lines().any(|(_, line)| line == header));
        let paths = Vec::from_iter(files.iter().map(|file| &file.path));
        assert!(
            (1..=*files_max).contains(&paths.len()),
            "`{header}` is in {paths:#?}"
        );
    }
}
