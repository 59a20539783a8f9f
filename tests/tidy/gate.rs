//! Tests of the step runner (`scripts/lib/steps.sh`) that `scripts/test` uses: how it counts passes, failures and
//! skips, and runs queued steps. A step is one named command with a timeout.

use std::process::Command;

use crate::source::{assert_no_violations, sources};

/// Runs the shell code `steps` as `scripts/test` does, with the environment variable `CI` set to `ci`. Returns whether
/// the run passed, and its summary.
fn run_steps(ci: &str, steps: &str) -> (bool, String) {
    let script = format!(
        "set -uo pipefail; source scripts/lib/steps.sh; steps_begin; {{ {steps}; }} >&2; steps_end"
    );
    let mut bash = Command::new("bash");
    bash.current_dir(env!("CARGO_MANIFEST_DIR")).env("CI", ci);
    let output = bash.args(["-c", &script]).output().unwrap();
    let summary = String::from_utf8(output.stdout).unwrap();
    (output.status.success(), summary)
}

/// A step with three tests, one of which reports a skip twice.
const STEP_WITH_SKIP: &str = r#"tests unit 60 sh -c '
    printf "a::b: needs root\na::b: needs root\n" >>"$QUORATE_SKIPS"
    echo "test result: ok. 3 passed; 0 failed"'"#;

#[test]
fn a_skipped_test_is_counted_once_and_not_as_a_pass() {
    let next = "tests next 60 echo 'test result: ok. 1 passed; 0 failed'";
    let steps = format!("{STEP_WITH_SKIP}; {next}; skip valkey 'not installed'");
    let summary = "skipped: unit: a::b: needs root\nskipped: valkey: not installed\n\
                   3 passed, 0 failed, 2 skipped\n";
    assert_eq!(run_steps("", &steps), (true, summary.into()));
}

#[test]
fn a_skipped_test_fails_the_run_in_ci() {
    let (passed, summary) = run_steps("true", STEP_WITH_SKIP);
    assert!(!passed && summary.ends_with("2 passed, 1 failed, 1 skipped\n"));
    assert!(run_steps("true", "step fine 60 true").0);
}

#[test]
fn the_summary_says_why_a_test_failed() {
    let steps = r#"tests unit 60 sh -c 'printf "%s\n" "test a ... FAILED" "---- a stdout ----" \
        "thread a panicked at a.rs:1:1:" "no reply" "stack backtrace:" "0: main" \
        "test result: FAILED. 0 passed; 1 failed"; exit 101'"#;
    let summary = "thread a panicked at a.rs:1:1:\nno reply\nfailed: unit: a \n\
                   0 passed, 1 failed, 0 skipped\n";
    assert_eq!(run_steps("", steps), (false, summary.into()));
}

#[test]
fn a_warning_fails_the_run_but_not_the_steps_that_need_the_build() {
    for warning in [
        "warning: `quorate` (lib test) generated 1 warning",
        "warning: 2 warnings emitted",
    ] {
        let steps = format!("prerequisite build 60 echo '{warning}' && step next 60 true");
        let summary = "failed: build: compiler or clippy warnings\n2 passed, 1 failed, 0 skipped\n";
        assert_eq!(run_steps("", &steps), (false, summary.into()));
    }
}

#[test]
fn a_test_step_that_runs_no_tests_fails() {
    for command in [
        "true",
        "false",
        "echo 'test result: ok. 0 passed; 0 failed'",
    ] {
        let (passed, summary) = run_steps("", &format!("tests unit 60 {command}"));
        assert!(!passed && summary.ends_with("0 passed, 1 failed, 0 skipped\n"));
    }
}

#[test]
fn queued_steps_run_in_order_and_concurrently_with_other_steps() {
    let steps = r#"cd "$steps_dir"
        enqueue lane step first 60 sh -c 'until [ -e go ]; do sleep 0.05; done; sleep 0.5; touch first'
        enqueue lane step second 60 test -e first
        step beside 60 touch go"#;
    let summary = "3 passed, 0 failed, 0 skipped\n";
    assert_eq!(run_steps("", steps), (true, summary.into()));
}

#[test]
fn a_failure_timeout_or_crash_of_a_queued_step_fails_the_run() {
    for (job, reason) in [
        ("step lint 60 false", "failed: lint"),
        (
            "step slow 0.1 sleep 60",
            "slow: timed out after 0.1 s\nfailed: slow",
        ),
        ("exit 0", "failed: exit 0 did not finish"),
        ("no_such_job", "failed: no_such_job did not finish"),
    ] {
        let steps = format!("enqueue lane {job}; enqueue lane step next 60 true");
        let summary = format!("{reason}\n1 passed, 1 failed, 0 skipped\n");
        assert_eq!(run_steps("", &steps), (false, summary));
    }
}

#[test]
fn the_deadline_ends_a_step_and_the_summary_names_the_test_that_hangs() {
    let steps = r#"steps_deadline=0; tests unit 600 sh -c '
        printf "test %s has been running for over 60 seconds\n" slow stuck
        echo "test slow ... ok"; exec sleep 600'"#;
    let summary = "unit: timed out after 1 s\nunfinished: stuck\nfailed: unit:  \n\
                   0 passed, 1 failed, 0 skipped\n";
    assert_eq!(run_steps("", steps), (false, summary.into()));
}

#[test]
fn the_duration_of_a_step_is_recorded() {
    let steps = r#"step nap 60 sleep 1
        step timed 60 test "$(steps_times | awk '$4 == "nap" { print $2 }')" -ge 1"#;
    assert!(run_steps("", steps).0);
}

#[test]
fn tests_report_skips_with_the_skip_function_instead_of_println() {
    let mut violations = Vec::new();
    for file in ["src", "tests/it", "perf"].into_iter().flat_map(sources) {
        for (line_number, line) in file.lines() {
            if line.contains("println!(\"skip") {
                violations.push(format!("{}:{line_number}", file.path));
            }
        }
    }
    assert_no_violations("uncounted skips; call `skip` instead", violations);
}

#[test]
fn a_run_of_the_failures_repeats_only_them_and_the_prerequisites() {
    let record = std::env::temp_dir().join(format!("quorate-failed-{}", std::process::id()));
    // Stands for a test binary with the tests `a` and `b`. Alone, `b` passes.
    let binary = r#"sh -c 'if [ "$*" = "--exact b" ]; then echo "test result: ok. 1 passed; 0 failed"
        else printf "%s\n" "test b ... FAILED" "test result: FAILED. 1 passed; 1 failed"; exit 101; fi' /build/unit/0/out/unit"#;
    let run = |only_failed: &str, build: &str, lint: &str| {
        let steps = format!(
            "steps_record={}; steps_only_failed={only_failed}; prerequisite build 60 {build}; step format 60 true; \
             step lint 60 {lint}; tests unit 60 {binary}",
            record.display()
        );
        run_steps("", &steps).1.lines().last().unwrap().to_string()
    };
    assert_eq!(run("no", "true", "false"), "3 passed, 2 failed, 0 skipped");
    assert_eq!(run("yes", "true", "true"), "3 passed, 0 failed, 0 skipped");
    assert_eq!(run("yes", "false", "true"), "0 passed, 1 failed, 0 skipped");
    // After a failed prerequisite, everything runs.
    assert_eq!(run("yes", "true", "true"), "4 passed, 1 failed, 0 skipped");
    std::fs::remove_file(record).unwrap();
}
