//! Tests of `REPLICAOF` against a mock source (Redis master), which can send rare and malicious input.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};

use crate::kit::{Connection, Server, TEST_TIMEOUT, bulk, encode, eventually, field, ok};

/// An RDB file without keys.
const EMPTY_RDB: &[u8] = b"REDIS0009\xFF\0\0\0\0\0\0\0\0";

/// The source's end of a replication link.
pub(super) struct MockSource {
    stream: TcpStream,
    /// The replica's `PSYNC` command, with its arguments.
    psync_args: Vec<String>,
}

impl MockSource {
    /// Accepts the next replica and completes its handshake up to `PSYNC`.
    pub fn accept(listener: &TcpListener) -> MockSource {
        let (stream, _) = listener.accept().unwrap();
        stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        let mut reader = BufReader::new(stream.try_clone().unwrap());
        let mut line = || {
            let mut line = String::new();
            assert!(
                reader.read_line(&mut line).unwrap() > 0,
                "the replica disconnected"
            );
            line.trim_end().to_string()
        };
        loop {
            let count: usize = line()[1..].parse().unwrap();
            let args: Vec<String> = (0..count).map(|_| (line(), line()).1).collect();
            let reply = match &args[0][..] {
                "PING" => "+PONG\r\n",
                "PSYNC" => {
                    return MockSource {
                        stream,
                        psync_args: args,
                    };
                }
                _ => "+OK\r\n",
            };
            (&stream).write_all(reply.as_bytes()).unwrap();
        }
    }

    /// Answers `PSYNC` with a full sync at this replication id and offset. `records` is the body of the RDB file.
    pub fn full_sync(&mut self, id: &str, offset: usize, records: &[u8]) {
        let (magic, end) = EMPTY_RDB.split_at(9);
        let file = [magic, records, end].concat();
        self.send(format!("+FULLRESYNC {id} {offset}\r\n${}\r\n", file.len()).as_bytes());
        self.send(&file);
    }

    /// Waits for the replica's next periodic `REPLCONF ACK`, and returns the highest offset among all unread ones. It
    /// does not request one with `GETACK`, because that command would itself advance the offset.
    pub fn highest_acknowledged_offset(&mut self) -> usize {
        let mut bytes = Vec::new();
        self.stream.set_nonblocking(true).unwrap();
        self.stream
            .read_to_end(&mut bytes)
            .expect_err("the link stays up");
        self.stream.set_nonblocking(false).unwrap();
        let mut reader = BufReader::new(&self.stream);
        // In RESP, `REPLCONF ACK <offset>` takes seven lines.
        for _ in 0..7 {
            assert!(
                reader.read_until(b'\n', &mut bytes).unwrap() > 0,
                "the replica disconnected"
            );
        }
        let text = String::from_utf8(bytes).unwrap();
        text.lines()
            .filter_map(|line| line.parse().ok())
            .max()
            .unwrap()
    }

    pub fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).unwrap();
    }

    /// Ends the stream after all that was sent. Closing the socket could reset the connection, and discard some of it.
    pub fn end_stream(&self) {
        self.stream.shutdown(Shutdown::Write).unwrap();
    }

    /// Waits until the replica ends the connection, which must not take its idle timeout of a minute.
    pub fn expect_disconnect(&mut self) {
        let timeout = std::time::Duration::from_secs(30);
        self.stream.set_read_timeout(Some(timeout)).unwrap();
        if let Err(error) = self.stream.read_to_end(&mut Vec::new()) {
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
        }
    }

    /// Sends commands, and returns their size in bytes.
    pub fn send_commands(&mut self, lines: &[&str]) -> usize {
        let mut bytes = Vec::new();
        for line in lines {
            encode(&line.split(' ').collect::<Vec<_>>(), &mut bytes);
        }
        self.send(&bytes);
        bytes.len()
    }
}

fn replication_field(client: &mut Connection, name: &str) -> String {
    let info = client.run("INFO replication").text();
    field(&info, name).unwrap_or("").into()
}

#[test]
fn replication_survives_unusual_and_forbidden_commands() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let server = Server::with_cores(2, &[]);
    let mut client = Connection::open(server.port(), TEST_TIMEOUT).unwrap();
    assert_eq!(client.run(&format!("REPLICAOF 127.0.0.1 {port}")), ok());
    let mut source = MockSource::accept(&listener);
    source.full_sync("one", 100, b"");
    let sent = source.send_commands(&[
        "SELECT 0",
        "XADD stream 1-1 a 1",
        // This expiry time has already passed on the replica, but the source extended the TTL before the key expired.
        "PEXPIREAT stream 1000",
        "XADD stream 2-1 a 2",
        "PEXPIREAT stream 4000000000000",
        "PUBLISH channel text",
        "EVAL return(redis.call('SET',KEYS[1],1)) 1 written",
        // Commands that the replica must not accept from a source.
        "ACL SETUSER intruder on nopass +@all ~*",
        "REPLICAOF 127.0.0.1 1",
        "__EXEC x",
        "SELECT 200",
        "SET elsewhere 1",
        "SELECT 0",
        "SET last 1",
    ]);
    eventually("the last write is applied", || {
        client.run("GET last") == bulk("1")
    });
    assert_eq!(client.run("XLEN stream").int(), 2);
    assert_eq!(client.run("GET written"), bulk("1"));
    assert_eq!(client.run("DBSIZE").int(), 3);
    assert_eq!(client.run("ACL USERS").elements().len(), 1);
    // Dropped: the three forbidden commands, and the write to a database that does not exist.
    assert_eq!(
        replication_field(&mut client, "quorate_source_left_out"),
        "4"
    );

    // Reads work, also in transactions. A Sentinel's `SLAVEOF` inside `MULTI` is rejected.
    for line in ["MULTI", "GET last", "GET written"] {
        assert!(!client.run(line).is_error(""));
    }
    assert_eq!(client.run("EXEC").elements().len(), 2);
    client.run("MULTI");
    assert!(client.run("SLAVEOF 127.0.0.1 1").is_error("ERR"));
    client.run("DISCARD");

    // After a failover, the source continues under a new replication id.
    drop(source);
    let mut source = MockSource::accept(&listener);
    assert_eq!(
        source.psync_args,
        ["PSYNC", "one", &(101 + sent).to_string()]
    );
    source.send(b"+CONTINUE two\r\n");
    source.send_commands(&["SET last 2"]);
    eventually("replication continues under the new id", || {
        client.run("GET last") == bulk("2")
    });
}

#[test]
fn a_transaction_that_exceeds_a_log_entry_is_counted() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let server = Server::with_cores(2, &[]);
    let mut client = Connection::open(server.port(), TEST_TIMEOUT).unwrap();
    assert_eq!(client.run(&format!("REPLICAOF 127.0.0.1 {port}")), ok());
    let mut source = MockSource::accept(&listener);
    source.full_sync("one", 100, b"");
    source.send_commands(&["MULTI", "SET small 1", "SET small 2", "EXEC", "MULTI"]);
    let mut write = Vec::new();
    encode(&["SET", "large", &"x".repeat(8 << 20)], &mut write);
    (0..65).for_each(|_| source.send(&write));
    source.send_commands(&["SET last 1", "EXEC"]);
    eventually("the last write is applied", || {
        client.run("GET last") == bulk("1")
    });
    for (name, count) in [("divided", "1"), ("left_out", "0")] {
        let name = format!("quorate_source_{name}");
        assert_eq!(replication_field(&mut client, &name), count);
    }
}
