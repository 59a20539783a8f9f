//! The `redis-server` that some tests compare with or migrate from. `REDIS_SERVER` selects another binary, such as
//! Valkey or another version.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use super::{Connection, NodeEndpoint, TEST_TIMEOUT, Value, eventually, free_port};

/// A `redis-server` process; killed when dropped.
pub struct Redis {
    process: Child,
    port: u16,
    directory: Option<tempfile::TempDir>,
}

impl Redis {
    /// Starts a server without persistence.
    pub fn start() -> Redis {
        let directory = tempfile::tempdir().expect("a directory");
        let mut redis = Redis::spawn(directory.path(), &[], |_| {});
        redis.directory = Some(directory);
        eventually("redis-server listens", || {
            Connection::open(redis.port, TEST_TIMEOUT).is_ok()
        });
        redis
    }

    /// Starts a server on `directory`, and waits until it has loaded its data.
    pub fn start_in_directory(directory: &Path, args: &[&str]) -> Redis {
        let redis = Redis::spawn(directory, args, |_| {});
        eventually("redis-server has loaded its data", || {
            Connection::open(redis.port, TEST_TIMEOUT).is_ok_and(replies_to_ping)
        });
        redis
    }

    /// Starts the pinned Redis or Valkey version that `scripts/install` installs under `name`. If that is not
    /// installed, reports the test as skipped and returns `None`.
    pub fn start_pinned(name: &str, directory: &Path, args: &[&str]) -> Option<Redis> {
        let servers = Path::new(env!("CARGO_MANIFEST_DIR")).join(".cache/servers");
        let program = servers.join(name).join("bin/redis-server");
        if !program.exists() {
            super::skip(&format!(
                "{name} is not installed; scripts/install needs micromamba for it"
            ));
            return None;
        }
        let redis = Redis::spawn_program(Command::new(program), directory, args, |_| {});
        eventually("redis-server has loaded its data", || {
            Connection::open(redis.port, TEST_TIMEOUT).is_ok_and(replies_to_ping)
        });
        Some(redis)
    }

    /// Starts a server in a cluster node's namespace, and also returns its endpoint.
    pub fn start_in_namespace(
        endpoint: &NodeEndpoint,
        directory: &Path,
        prepare: impl FnOnce(&mut Command),
    ) -> (Redis, NodeEndpoint) {
        let redis = Redis::spawn(directory, &[], prepare);
        let endpoint = endpoint.with_address(([127, 0, 0, 1], redis.port).into());
        eventually("redis-server serves", || {
            endpoint.open(TEST_TIMEOUT).is_ok_and(replies_to_ping)
        });
        (redis, endpoint)
    }

    fn spawn(directory: &Path, args: &[&str], prepare: impl FnOnce(&mut Command)) -> Redis {
        let program = std::env::var_os("REDIS_SERVER");
        let command = Command::new(program.unwrap_or("redis-server".into()));
        Redis::spawn_program(command, directory, args, prepare)
    }

    fn spawn_program(
        mut command: Command,
        directory: &Path,
        args: &[&str],
        prepare: impl FnOnce(&mut Command),
    ) -> Redis {
        let port = free_port();
        command
            .args(["--port", &port.to_string(), "--bind", "127.0.0.1"])
            .args(["--save", "", "--appendonly", "no", "--dir"])
            .arg(directory)
            .args(["--enable-debug-command", "yes"])
            .args(["--repl-diskless-sync-delay", "0"])
            // Allows a partial resync even after a long disconnection.
            .args(["--repl-backlog-size", "100mb"])
            .args(args)
            .stdout(Stdio::null());
        // SAFETY: prctl is async-signal-safe and touches nothing of this process.
        unsafe {
            command.pre_exec(|| {
                // Kill the server if the test dies.
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
                Ok(())
            });
        }
        prepare(&mut command);
        let process = command
            .spawn()
            .expect("redis-server; scripts/install installs it");
        Redis {
            process,
            port,
            directory: None,
        }
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn connect(&self) -> Connection {
        Connection::open(self.port, TEST_TIMEOUT).expect("redis-server accepts")
    }
}

fn replies_to_ping(mut connection: Connection) -> bool {
    connection.call(&["PING"]).ok() == Some(Value::Simple("PONG".into()))
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
