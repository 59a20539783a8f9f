//! Tests of `REPLICAOF` against a mock source (Redis master), which can send rare and malicious input.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};

use crate::kit::{
    Cluster, Connection, Server, TEST_TIMEOUT, bulk, encode, eventually, field, format_reply, ok,
};

/// An RDB file without keys.
const EMPTY_RDB: &[u8] = b"REDIS0009\xFF\0\0\0\0\0\0\0\0";

/// The source's end of a replication link.
pub(super) struct MockSource {
    stream: TcpStream,
    /// The replica's `PSYNC` command, with its arguments.
    psync_args: Vec<String>,
    /// The replication offset after the last [`MockSource::send_commands`].
    pub offset: usize,
}

impl MockSource {
    /// Accepts the next replica and completes its handshake up to `PSYNC`.
    pub fn accept(listener: &TcpListener) -> MockSource {
        MockSource::try_accept(listener).expect("the replica disconnected")
    }

    /// Accepts a replica that has applied the stream up to `offset`. One that is still replaying its log, or has only
    /// just applied a batch, may ask for an earlier offset first. It would then give up that connection by itself.
    pub fn accept_at(listener: &TcpListener, offset: usize) -> MockSource {
        let mut found = None;
        eventually("the replica asks for the right offset", || {
            found = MockSource::try_accept(listener).filter(|source| source.offset == offset);
            found.is_some()
        });
        found.unwrap()
    }

    fn try_accept(listener: &TcpListener) -> Option<MockSource> {
        let (stream, _) = listener.accept().unwrap();
        stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        let mut lines = BufReader::new(stream.try_clone().unwrap()).lines();
        let mut line = || lines.next().map(Result::unwrap);
        loop {
            let count: usize = line()?[1..].parse().unwrap();
            let args: Vec<String> = (0..count)
                .map(|_| line().and(line()))
                .collect::<Option<_>>()?;
            let reply = match &args[0][..] {
                "PING" => "+PONG\r\n",
                "PSYNC" => {
                    return Some(MockSource {
                        stream,
                        offset: args[2].parse().map_or(0, |next: usize| next - 1),
                        psync_args: args,
                    });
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
        self.offset = offset;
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
        self.offset += bytes.len();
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

/// Starts three nodes that follow a source and have `a` and `b` set to 0. Their log entries hold 1,000 bytes of its writes.
fn follow_with_small_entries() -> (Cluster, TcpListener, MockSource) {
    // An unplanned election would end the link.
    let args = ["--cluster-election-ms", "3000"];
    let mut cluster = Cluster::on_loopback(3, &args).with_cores(&[4, 1, 2]);
    cluster.set_environment(&[("QUORATE_SOURCE_BATCH_BYTES", "1000")]);
    let listener = cluster.endpoint(0).listen();
    let port = listener.local_addr().unwrap().port();
    cluster.bootstrap(3);
    cluster.await_writable_voters(3);
    let line = format!("REPLICAOF 127.0.0.1 {port}");
    let replies = cluster
        .connect(cluster.leader())
        .pipeline(&["FLUSHALL", &line]);
    assert_eq!(replies.unwrap(), [ok(), ok()]);
    let mut source = MockSource::accept(&listener);
    source.full_sync("one", 100, b"");
    source.send_commands(&["MSET a 0 b 0"]);
    await_everywhere(&cluster, "MGET a b", "[0 0]");
    (cluster, listener, source)
}

fn await_everywhere(cluster: &Cluster, line: &str, expected: &str) {
    for node in (0..3).filter(|node| cluster.is_running(*node)) {
        eventually(&format!("{line} replies {expected}"), || {
            let reply = cluster.try_run(node, line);
            reply.is_some_and(|reply| format_reply(&reply).starts_with(expected))
        });
    }
}

const UNFINISHED: &str = "-LOADING a large transaction";

#[test]
fn no_client_reads_a_part_of_a_transaction_that_exceeds_a_log_entry() {
    let (mut cluster, listener, mut source) = follow_with_small_entries();
    let large = format!("APPEND large {}", "x".repeat(2000));
    source.send_commands(&["MULTI", "INCR a", &large]);
    await_everywhere(&cluster, "GET a", UNFINISHED);
    let script = "EVAL return(redis.call('get',KEYS[1])) 1 a";
    for line in ["MGET a b", "KEYS *", "WITH CONSISTENCY stale GET a", script] {
        await_everywhere(&cluster, line, UNFINISHED);
    }

    // All nodes restart, one of them from a checkpoint.
    assert_eq!(cluster.connect(0).run("SAVE"), ok());
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.start(node, &[]));
    await_everywhere(&cluster, "GET a", UNFINISHED);
    let mut source = MockSource::accept(&listener);
    let mut applied = Vec::new();
    for line in ["MSET a 0 b 0", "MULTI", "INCR a"] {
        encode(&Vec::from_iter(line.split(' ')), &mut applied);
    }
    assert_eq!(source.psync_args[2], (101 + applied.len()).to_string());
    source.send(b"+CONTINUE\r\n");
    source.send_commands(&[&large, "INCR b"]);
    let offset = |cluster: &Cluster| {
        let offset = cluster.info_field(0, "replication", "quorate_source_offset");
        offset.parse::<usize>().unwrap()
    };
    eventually("a further part is applied", || offset(&cluster) > 2000);
    assert!(format_reply(&cluster.connect(0).run("MGET a b")).starts_with(UNFINISHED));
    source.send_commands(&["EXEC"]);
    await_everywhere(&cluster, "MGET a b", "[1 1]");
    await_everywhere(&cluster, "STRLEN large", ":2000");
    cluster.expect_equal_digests();
}

#[test]
fn a_part_of_a_transaction_is_replaced_by_a_full_sync_or_served_after_a_confirmation() {
    let (cluster, listener, mut source) = follow_with_small_entries();
    let large = format!("SET large {}", "x".repeat(2000));
    source.send_commands(&["MULTI", "INCR a", &large]);
    await_everywhere(&cluster, "GET a", UNFINISHED);
    drop(source);
    let mut source = MockSource::accept(&listener);
    source.full_sync("two", 100, b"");
    await_everywhere(&cluster, "DBSIZE", ":0");

    source.send_commands(&["MULTI", "INCR a", &large]);
    await_everywhere(&cluster, "GET a", UNFINISHED);
    let mut client = cluster.connect(cluster.follower());
    let refusal = client.run("REPLICAOF NO ONE");
    assert!(refusal.is_error("ERR a large transaction"), "{refusal:?}");
    await_everywhere(&cluster, "GET a", UNFINISHED);
    assert_eq!(client.run("REPLICAOF NO ONE"), ok());
    assert_eq!(client.run("GET a"), bulk("1"));
}
