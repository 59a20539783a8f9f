//! The discovery source `exec:PROGRAM`. It runs a program that prints one address per line.

use std::io::Read;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::rt;

use super::{Discover, SOURCE_TIMEOUT};

/// Maximum amount of output that is read.
const OUTPUT_BYTES_MAX: u64 = 64 * 1024;

pub struct ExecSource(String);

impl ExecSource {
    pub fn new(path: &str) -> ExecSource {
        ExecSource(path.to_string())
    }
}

/// Kills and reaps the child on drop.
struct ChildGuard(Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        // The child may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Discover for ExecSource {
    fn look(&mut self) -> Result<Vec<String>, String> {
        let mut command = Command::new(&self.0);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut running = ChildGuard(command.spawn().map_err(|error| error.to_string())?);
        let output = running
            .0
            .stdout
            .take()
            .ok_or("the program has no standard output")?;
        let read = rt::spawn_thread("discovery", move || {
            let mut text = String::new();
            output
                .take(OUTPUT_BYTES_MAX)
                .read_to_string(&mut text)
                .map(|_| text)
        });
        let read = read.map_err(|error| format!("cannot spawn a thread: {error}"))?;
        let started = Instant::now();
        let status = loop {
            match running.0.try_wait().map_err(|error| error.to_string())? {
                Some(status) => break status,
                None if started.elapsed() > SOURCE_TIMEOUT => {
                    return Err("the program timed out".into());
                }
                None => std::thread::sleep(Duration::from_millis(10)),
            }
        };
        if !status.success() {
            return Err(format!("the program failed: {status}"));
        }
        // The program's children may still hold its stdout open.
        while !read.is_finished() {
            if started.elapsed() > SOURCE_TIMEOUT {
                return Err("timed out reading the program's output".into());
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        let text = read
            .join()
            .map_err(|_| "cannot read the program's output")?;
        let text = text.map_err(|error| error.to_string())?;
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        Ok(lines.map(String::from).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn run_script(script: &str) -> Result<Vec<String>, String> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("find");
        std::fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        ExecSource::new(path.to_str().unwrap()).look()
    }

    #[test]
    fn each_output_line_is_an_address() {
        assert_eq!(
            run_script("echo a:1; echo; echo ' b '"),
            Ok(vec!["a:1".into(), "b".into()])
        );
        assert!(run_script("echo a; exit 3").unwrap_err().contains('3'));
        assert!(ExecSource::new("/nowhere").look().is_err());
    }
}
