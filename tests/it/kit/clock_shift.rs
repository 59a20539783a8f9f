//! Gives a node a wrong wall clock.

use std::path::{Path, PathBuf};
use std::process::Command;

/// C source of an `LD_PRELOAD` library that shifts the wall clock by `SECONDS`.
const CLOCK_SHIFT_SOURCE: &str = r"
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *time) {
    long result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += SECONDS;
    return result;
}
";

pub fn build_clock_shift_library(folder: &Path, seconds: i64) -> PathBuf {
    let (source, library) = (folder.join("shift.c"), folder.join(format!("{seconds}.so")));
    std::fs::write(&source, CLOCK_SHIFT_SOURCE).unwrap();
    let mut cc = Command::new("cc");
    cc.args(["-shared", "-fPIC", &format!("-DSECONDS={seconds}"), "-o"]);
    assert!(cc.args([&library, &source]).status().unwrap().success());
    library
}
