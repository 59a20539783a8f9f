//! A child program that a test drives line by line, over stdin and stdout.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use super::signal;

/// A running program; terminated when dropped.
pub struct ChildProgram {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl ChildProgram {
    /// Starts `command`, which must run the program under coreutils' `timeout`.
    pub fn start(mut command: Command) -> ChildProgram {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().expect("coreutils' timeout runs");
        let input = child.stdin.take().expect("the child's stdin");
        let output = BufReader::new(child.stdout.take().expect("the child's stdout"));
        ChildProgram {
            child,
            input,
            output,
        }
    }

    /// Reads the next line of output.
    ///
    /// # Panics
    /// If the program exits instead.
    pub fn read_line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).expect("a line");
        assert!(
            !line.is_empty(),
            "the program exited; scripts/install installs its dependencies"
        );
        line.trim().to_string()
    }

    pub fn send_line(&mut self, line: &str) {
        // Append the newline first, so that the line is sent in a single write.
        let line = format!("{line}\n");
        self.input
            .write_all(line.as_bytes())
            .expect("the program reads its input");
    }
}

impl Drop for ChildProgram {
    fn drop(&mut self) {
        // `timeout` forwards the signal to the program.
        signal(&self.child, libc::SIGTERM);
        let _ = self.child.wait();
    }
}
