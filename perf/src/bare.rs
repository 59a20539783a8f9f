//! A minimal server that only receives and replies. It shows the highest throughput that any server can reach when the
//! client is the bottleneck, as `redis-benchmark` is without pipelining.
//!
//! Like redis-server, it has one thread on epoll. It stores nothing: `GET` always returns the same value, `CONFIG`
//! returns a fixed setting for `redis-benchmark`, `PING` returns `+PONG_REPLY`, and all other commands return
//! `+OK_REPLY`. By contrast, the server in `ceiling.rs` busy-polls, and works only with this crate's load generator.
//!
//! With followers, it replies to a `SET` once a majority has it on disk ([`Replicas`]). Writes that arrive while a log
//! entry is in flight form the next entry.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsRawFd, RawFd};

use crate::replicas::Replicas;

/// The maximum number of events per `epoll_wait`.
const EVENTS_MAX: usize = 128;

/// The size of the buffer for socket reads.
const RECEIVE_BUFFER_BYTES: usize = 64 * 1024;

const OK_REPLY: &[u8] = b"+OK\r\n";
const PONG_REPLY: &[u8] = b"+PONG\r\n";
const CONFIG_REPLY: &[u8] = b"*2\r\n$4\r\nsave\r\n$0\r\n\r\n";

/// A connection, with its incomplete request and pending replies.
struct Client {
    socket: TcpStream,
    partial_request: Vec<u8>,
    replies: Vec<u8>,
}

/// The writes that are not committed yet. Clients are identified by their file descriptors.
#[derive(Default)]
struct PendingWrites {
    /// The `SET` requests collected for the next log entry.
    next_entry: Vec<u8>,
    /// The clients that sent the requests in `next_entry`.
    next_entry_clients: Vec<usize>,
    /// The clients that wait for the entry in flight to commit.
    in_flight_clients: Vec<usize>,
}

/// Serves `listener` until the process is killed. `GET` returns a value of `value_bytes` bytes.
///
/// # Errors
/// If epoll or the listener fails, or a follower disconnects.
pub fn serve(
    listener: &TcpListener,
    value_bytes: usize,
    mut replicas: Option<Replicas>,
) -> io::Result<()> {
    let mut value = format!("${value_bytes}\r\n").into_bytes();
    value.resize(value.len() + value_bytes, b'x');
    value.extend_from_slice(b"\r\n");
    // SAFETY: epoll_create1(2) takes no pointers.
    let epoll = unsafe { libc::epoll_create1(libc::EPOLL_CLOEXEC) };
    if epoll < 0 {
        return Err(io::Error::last_os_error());
    }
    epoll_add(epoll, listener.as_raw_fd())?;
    for descriptor in replicas.iter().flat_map(Replicas::descriptors) {
        epoll_add(epoll, descriptor)?;
    }
    let mut clients: Vec<Option<Client>> = Vec::new();
    let (mut received, mut writes) = (vec![0; RECEIVE_BUFFER_BYTES], PendingWrites::default());
    let mut events = [libc::epoll_event { events: 0, u64: 0 }; EVENTS_MAX];
    loop {
        // SAFETY: `events` has room for `EVENTS_MAX` events.
        let count = unsafe { libc::epoll_wait(epoll, events.as_mut_ptr(), EVENTS_MAX as i32, -1) };
        for event in &events[..usize::try_from(count).unwrap_or(0)] {
            let descriptor = event.u64 as usize;
            if descriptor == listener.as_raw_fd() as usize {
                let (socket, _) = listener.accept()?;
                socket.set_nodelay(true)?;
                let index = socket.as_raw_fd() as usize;
                epoll_add(epoll, socket.as_raw_fd())?;
                clients.resize_with(clients.len().max(index + 1), || None);
                clients[index] = Some(Client {
                    socket,
                    partial_request: Vec::new(),
                    replies: Vec::new(),
                });
                continue;
            }
            if let Some(replicas) = &mut replicas
                && replicas.read_acks(descriptor as RawFd)?
            {
                continue;
            }
            let Some(client) = clients.get_mut(descriptor).and_then(Option::as_mut) else {
                continue;
            };
            let (before, waits) = (writes.next_entry.len(), !client.replies.is_empty());
            let result = client.receive(&mut received, &value, &mut writes.next_entry);
            let writes_more = replicas.is_some() && writes.next_entry.len() > before;
            if writes_more {
                writes.next_entry_clients.push(descriptor);
            }
            // Dropping the client closes its socket, which also removes it from the epoll set.
            if result.is_err() || !writes_more && !waits && client.send_replies().is_err() {
                clients[descriptor] = None;
            }
        }
        match &mut replicas {
            Some(replicas) => writes.advance_replication(replicas, &mut clients)?,
            None => writes.next_entry.clear(),
        }
    }
}

impl PendingWrites {
    /// Once a majority has the entry in flight, proposes the next one and replies to the waiting clients.
    fn advance_replication(
        &mut self,
        replicas: &mut Replicas,
        clients: &mut [Option<Client>],
    ) -> io::Result<()> {
        if !replicas.are_all_entries_committed() {
            return Ok(());
        }
        let answered = std::mem::replace(
            &mut self.in_flight_clients,
            std::mem::take(&mut self.next_entry_clients),
        );
        if !self.in_flight_clients.is_empty() {
            replicas.propose(&self.next_entry)?;
            self.next_entry.clear();
        }
        for index in answered {
            if let Some(client) = &mut clients[index]
                && client.send_replies().is_err()
            {
                clients[index] = None;
            }
        }
        Ok(())
    }
}

fn epoll_add(epoll: RawFd, descriptor: RawFd) -> io::Result<()> {
    let mut event = libc::epoll_event {
        events: libc::EPOLLIN as u32,
        u64: descriptor as u64,
    };
    // SAFETY: the event is read only during the call.
    match unsafe { libc::epoll_ctl(epoll, libc::EPOLL_CTL_ADD, descriptor, &mut event) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

impl Client {
    /// Reads requests and queues their replies. Appends `SET`s to `writes`.
    fn receive(&mut self, buffer: &mut [u8], value: &[u8], writes: &mut Vec<u8>) -> io::Result<()> {
        let count = self.socket.read(buffer)?;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut bytes = &buffer[..count];
        let joined;
        if !self.partial_request.is_empty() {
            self.partial_request.extend_from_slice(bytes);
            joined = std::mem::take(&mut self.partial_request);
            bytes = &joined;
        }
        while let Some((command, length)) = parse_request(bytes) {
            if command == b"SET" {
                writes.extend_from_slice(&bytes[..length]);
            }
            self.replies.extend_from_slice(match command {
                b"GET" => value,
                b"PING" => PONG_REPLY,
                b"CONFIG" => CONFIG_REPLY,
                _ => OK_REPLY,
            });
            bytes = &bytes[length..];
        }
        self.partial_request = bytes.to_vec();
        Ok(())
    }

    fn send_replies(&mut self) -> io::Result<()> {
        self.socket.write_all(&self.replies)?;
        self.replies.clear();
        Ok(())
    }
}

/// The command name and length of the first request in `bytes`, if it is complete.
fn parse_request(bytes: &[u8]) -> Option<(&[u8], usize)> {
    let (arguments, mut offset) = parse_length(bytes, 0)?;
    let mut command = &bytes[..0];
    for index in 0..arguments {
        let (length, start) = parse_length(bytes, offset)?;
        offset = start + length + 2;
        let argument = bytes.get(start..offset)?;
        if index == 0 {
            command = &argument[..length];
        }
    }
    Some((command, offset))
}

/// Parses the RESP length line at `offset`. Returns its number and the offset of the next line.
fn parse_length(bytes: &[u8], offset: usize) -> Option<(usize, usize)> {
    let digits = bytes.get(offset + 1..)?;
    let end = digits.iter().position(|byte| *byte == b'\r')?;
    let number = std::str::from_utf8(&digits[..end]).ok()?.parse().ok()?;
    Some((number, offset + 1 + end + 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_answered_when_fragmented_at_any_byte() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        // The thread runs until the test process exits.
        std::thread::spawn(move || serve(&listener, 3, None));
        let mut socket = TcpStream::connect(address).expect("a connection");
        let requests = b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n*1\r\n$4\r\nPING\r\n*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\nb\r\n";
        let expected = b"$3\r\nxxx\r\n+PONG\r\n+OK\r\n";
        for cut in 0..requests.len() {
            for part in [&requests[..cut], &requests[cut..]] {
                socket.write_all(part).expect("the socket is open");
            }
            let mut replies = vec![0; expected.len()];
            socket.read_exact(&mut replies).expect("all replies");
            assert_eq!(replies, expected, "cut at {cut}");
        }
    }
}
