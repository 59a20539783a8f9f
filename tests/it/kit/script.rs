//! A program that tells by lines how far it is, and is told by lines how to go on.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use super::signal;

/// A running program, ended with its test.
pub struct Script {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Script {
    /// Starts a command, which is coreutils' `timeout` with the program in question behind it.
    pub fn start(mut command: Command) -> Script {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().expect("coreutils' timeout runs");
        let input = child.stdin.take().expect("its input");
        let output = BufReader::new(child.stdout.take().expect("its output"));
        Script {
            child,
            input,
            output,
        }
    }

    /// The next line that it says.
    ///
    /// # Panics
    /// When it ends instead.
    pub fn line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).expect("a line");
        assert!(
            !line.is_empty(),
            "it ended; scripts/install installs what it needs"
        );
        line.trim().to_string()
    }

    pub fn send_line(&mut self, line: &str) {
        // In one piece.
        let line = format!("{line}\n");
        self.input.write_all(line.as_bytes()).expect("it listens");
    }
}

impl Drop for Script {
    fn drop(&mut self) {
        // To `timeout`, which passes it on.
        signal(&self.child, libc::SIGTERM);
        let _ = self.child.wait();
    }
}
