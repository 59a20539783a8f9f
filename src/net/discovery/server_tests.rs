//! A third-party server on loopback, for testing a discovery source.

use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

pub struct TestServer {
    child: Child,
    pub address: SocketAddr,
}

impl TestServer {
    /// Starts a program with the arguments that `prepare` adds for a free port, and waits until it accepts connections.
    pub fn start(program: &str, prepare: impl FnOnce(&mut Command, u16)) -> TestServer {
        let address = SocketAddr::from(([127, 0, 0, 1], crate::rt::free_port::free_port()));
        // `--pdeathsig` kills the server when the test's thread ends, even if the test process is killed.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", program]);
        prepare(&mut command, address.port());
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let child = command.stderr(Stdio::null()).spawn().expect("setpriv");
        let mut server = TestServer { child, address };
        let started = Instant::now();
        while TcpStream::connect(address).is_err() {
            let is_running = server.child.try_wait().is_ok_and(|ended| ended.is_none());
            let may_retry = is_running && started.elapsed() < Duration::from_secs(60);
            assert!(may_retry, "{program} failed: scripts/install installs it");
            std::thread::sleep(Duration::from_millis(10));
        }
        server
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
