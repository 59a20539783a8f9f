//! A standalone server for one test.

use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::{Node, TEST_TIMEOUT, TestClient, free_port};

/// A single node with a temporary directory.
pub struct Server {
    node: Option<Node>,
    port: u16,
    cores: usize,
    config_file: Option<PathBuf>,
    args: Vec<String>,
    dir: TempDir,
}

impl Server {
    /// Starts a server with extra `args`, and waits until it serves. Durability is `low` unless `args` set it, because
    /// most tests do not depend on the disk.
    pub fn start(args: &[&str]) -> Server {
        Server::with_cores(super::SERVER_CORES, args)
    }

    /// Like [`Server::start`], with `cores` cores.
    pub fn with_cores(cores: usize, args: &[&str]) -> Server {
        Server::create(cores, args, None)
    }

    /// Starts a server that reads this configuration file.
    pub fn start_with_config(file: &Path, cores: usize) -> Server {
        Server::create(cores, &[], Some(file))
    }

    fn create(cores: usize, args: &[&str], file: Option<&Path>) -> Server {
        let mut args: Vec<String> = args.iter().map(ToString::to_string).collect();
        if file.is_none() && !args.iter().any(|arg| arg == "--durability") {
            args.extend(["--durability", "low"].map(String::from));
        }
        let mut server = Server {
            node: None,
            port: 0,
            cores,
            config_file: file.map(Path::to_path_buf),
            args,
            dir: tempfile::tempdir().expect("a directory for the server"),
        };
        server.launch();
        server
    }

    fn node(&self) -> &Node {
        self.node.as_ref().expect("the server runs")
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn pid(&self) -> u32 {
        self.node().process_id()
    }

    /// A raw RESP connection.
    pub fn client(&self) -> TestClient {
        TestClient::connect(self.port)
    }

    /// A connection made with the `redis` crate (redis-rs).
    pub fn redis_rs_connection(&self) -> redis::Connection {
        let client = redis::Client::open(format!("redis://127.0.0.1:{}/", self.port)).unwrap();
        let connection = client.get_connection().expect("redis-rs connects");
        connection.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        connection
    }

    /// Sends `signal`, and waits until the server has stopped.
    ///
    /// # Panics
    /// When it does not stop cleanly.
    pub fn stop(&mut self, signal: i32) {
        self.node().signal(signal);
        self.expect_stop();
    }

    /// Kills the server with SIGKILL.
    ///
    /// # Panics
    /// If it has already exited.
    pub fn kill(&mut self) {
        self.node.take().expect("the server runs").kill();
    }

    /// Waits until the server has stopped by itself.
    ///
    /// # Panics
    /// When it does not stop cleanly.
    pub fn expect_stop(&mut self) {
        let mut node = self.node.take().expect("the server runs");
        node.expect_stop();
    }

    /// Adds command-line arguments, which take effect at the server's next start.
    pub fn add_arguments(&mut self, args: &[&str]) {
        self.args.extend(args.iter().map(ToString::to_string));
    }

    /// The server's temporary directory. The data directory is its subdirectory `data`.
    pub fn directory(&self) -> &Path {
        self.dir.path()
    }

    /// Starts the stopped server again, with `cores` cores.
    pub fn launch_with_cores(&mut self, cores: usize) {
        self.cores = cores;
        self.launch();
    }

    /// Starts the stopped server on its directory, with a new port.
    pub fn launch(&mut self) {
        assert!(self.node.is_none(), "the server is already running");
        self.port = free_port();
        let mut node = self.spawn();
        let mut connection = node.connect();
        // Send `QUIT` and read to EOF, so that the server no longer counts this connection as a client.
        let sent = connection.send(b"QUIT\r\n");
        let rest = sent.and_then(|()| connection.read_to_end());
        assert_eq!(rest.expect("a reply to QUIT"), b"+OK\r\n");
        self.node = Some(node);
    }

    fn spawn(&self) -> Node {
        let cores = self.cores.to_string();
        let mut args = vec!["--cores", &cores];
        args.extend(self.args.iter().map(String::as_str));
        let data = self.dir.path().join("data");
        Node::start_with_config(self.config_file.as_deref(), self.port, &data, &args)
    }

    /// The server's output since its last start.
    pub fn output(&self) -> String {
        self.node().output()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(node) = &self.node
            && std::thread::panicking()
        {
            eprintln!("--- server output ---\n{}", node.output());
        }
    }
}
