//! A raw RESP client that panics if its connection fails.

use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use super::{Connection, TEST_TIMEOUT, Value, command, field};

/// A client connection whose reads and writes time out after [`TEST_TIMEOUT`].
pub struct TestClient(Connection);

impl TestClient {
    pub fn connect(port: u16) -> TestClient {
        TestClient(Connection::open(port, TEST_TIMEOUT).expect("the server accepts"))
    }

    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.send(bytes.as_ref()).expect("the server reads");
    }

    /// Sends bytes. Returns false if that fails, as when the server has closed the connection.
    pub fn try_send(&mut self, bytes: impl AsRef<[u8]>) -> bool {
        self.0.send(bytes.as_ref()).is_ok()
    }

    /// Sends one command and reads its reply.
    pub fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Value {
        self.send(command(args));
        self.reply()
    }

    /// Sends one whitespace-separated command, and reads its reply.
    pub fn run(&mut self, words: &str) -> Value {
        self.call(&words.split_whitespace().collect::<Vec<_>>())
    }

    /// Runs the request of each `(request, expected reply)` pair, and asserts that the reply matches when formatted by
    /// [`format_reply`](super::format_reply).
    #[track_caller]
    pub fn expect(&mut self, exchanges: &[(&str, &str)]) {
        for (request, expected) in exchanges {
            assert_eq!(
                super::format_reply(&self.run(request)),
                *expected,
                "{request}"
            );
        }
    }

    /// A field of `INFO`.
    #[track_caller]
    pub fn info_field(&mut self, name: &str) -> String {
        let info = self.run("INFO everything").text();
        field(&info, name).expect(name).to_string()
    }

    /// Reads one reply.
    ///
    /// # Panics
    /// When the server closes the connection or is silent for too long.
    pub fn reply(&mut self) -> Value {
        let reply = self.0.reply();
        reply.unwrap_or_else(|error| panic!("no reply: {error}"))
    }

    /// Reads one reply; `None` when the server closes the connection instead.
    pub fn try_reply(&mut self) -> Option<Value> {
        self.0.reply().ok()
    }

    /// Reads `count` replies.
    pub fn replies(&mut self, count: i64) -> Vec<Value> {
        (0..count).map(|_| self.reply()).collect()
    }

    /// The server's resident memory.
    pub fn rss_bytes(&mut self) -> u64 {
        let info = self.run("INFO memory").text();
        let bytes = field(&info, "used_memory_rss");
        bytes.expect("used_memory_rss").parse().unwrap()
    }

    /// Reads one line; `None` when the server closes the connection instead.
    pub fn try_read_line(&mut self) -> Option<String> {
        self.0.read_line().ok()
    }

    /// Reads until the server closes the connection.
    ///
    /// # Panics
    /// If the connection stays open until the timeout.
    pub fn read_to_end(&mut self) -> Vec<u8> {
        let rest = self.0.read_to_end();
        rest.unwrap_or_else(|error| panic!("the connection was not closed: {error}"))
    }

    /// Asserts that the server closes the connection without sending more.
    pub fn expect_close(&mut self) {
        let rest = self.read_to_end();
        assert!(rest.is_empty(), "{:?}", String::from_utf8_lossy(&rest));
    }

    /// A second handle of the socket, to write from another thread.
    pub fn writer(&self) -> TcpStream {
        self.0.stream().try_clone().unwrap()
    }

    /// Half-closes the connection. Returns false if it is already closed.
    pub fn try_shutdown_write(&self) -> bool {
        self.0.stream().shutdown(Shutdown::Write).is_ok()
    }

    /// Half-closes the connection.
    pub fn shutdown_write(&self) {
        self.0.stream().shutdown(Shutdown::Write).unwrap();
    }

    /// Whether nothing arrives for `time`, and the connection stays open.
    pub fn is_silent_for(&mut self, time: Duration) -> bool {
        std::thread::sleep(time);
        self.0.is_quiet()
    }
}
