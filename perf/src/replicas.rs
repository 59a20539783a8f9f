//! Stub replication that does only the minimum work of a replicated write: a send to the followers, a synced write on
//! every node, and acknowledgements from a majority. There are no terms or elections, and the log is never read. The
//! minimal server in `bare.rs` uses it to show the highest write throughput that any cluster can reach on a machine.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

/// The block size and buffer alignment for direct I/O.
const PAGE_BYTES: usize = 4096;

/// The log wraps around at this size.
const LOG_FILE_BYTES: usize = 64 << 20;

/// The size of a follower's read buffer. It is larger than what all benchmark clients together send at once.
const READ_BUFFER_BYTES: usize = 8 << 20;

/// How long a follower may take to start listening.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The leader's view of all nodes, including itself.
pub struct Replicas {
    nodes: Vec<Node>,
    proposed_entries: usize,
}

/// A node's connection, and the number of entries on its disk.
struct Node {
    socket: File,
    written_entries: usize,
}

impl Replicas {
    /// Creates the leader's log at `log`, and connects to the followers at these loopback ports.
    ///
    /// # Errors
    /// If the log cannot be created or a follower does not listen.
    pub fn connect(log: &Path, followers: &[u16]) -> io::Result<Replicas> {
        let (near, far) = UnixStream::pair()?;
        let log = create_log(log)?;
        std::thread::spawn(move || run_follower(&File::from(OwnedFd::from(far)), &log));
        let mut sockets = vec![File::from(OwnedFd::from(near))];
        for port in followers {
            let socket = connect_follower(*port)?;
            socket.set_nodelay(true)?;
            sockets.push(File::from(OwnedFd::from(socket)));
        }
        let nodes = sockets.into_iter().map(|socket| Node {
            socket,
            written_entries: 0,
        });
        Ok(Replicas {
            nodes: nodes.collect(),
            proposed_entries: 0,
        })
    }

    /// The nodes' sockets. One becomes readable when its node acknowledges a write.
    pub fn descriptors(&self) -> impl Iterator<Item = RawFd> {
        self.nodes.iter().map(|node| node.socket.as_raw_fd())
    }

    /// Sends an entry to every node.
    ///
    /// # Errors
    /// If a node has disconnected.
    pub fn propose(&mut self, entry: &[u8]) -> io::Result<()> {
        self.proposed_entries += 1;
        let mut frame = Vec::with_capacity(4 + entry.len());
        frame.extend_from_slice(&(entry.len() as u32).to_le_bytes());
        frame.extend_from_slice(entry);
        // Followers first, because their latency is higher.
        let mut nodes = self.nodes.iter().rev();
        nodes.try_for_each(|node| (&node.socket).write_all(&frame))
    }

    /// Reads acknowledgements from `descriptor`. Returns false if it belongs to no node.
    ///
    /// # Errors
    /// If the node has disconnected.
    pub fn read_acks(&mut self, descriptor: RawFd) -> io::Result<bool> {
        let mut nodes = self.nodes.iter_mut();
        let Some(node) = nodes.find(|node| node.socket.as_raw_fd() == descriptor) else {
            return Ok(false);
        };
        let count = (&node.socket).read(&mut [0; 256])?;
        node.written_entries += count;
        match count {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(true),
        }
    }

    /// Whether a majority of the nodes has every proposed entry on disk.
    pub fn are_all_entries_committed(&self) -> bool {
        let has = |node: &&Node| node.written_entries == self.proposed_entries;
        self.nodes.iter().filter(has).count() * 2 > self.nodes.len()
    }
}

/// Connects to a follower, and retries while it starts.
fn connect_follower(port: u16) -> io::Result<TcpStream> {
    let started = Instant::now();
    loop {
        match TcpStream::connect(("127.0.0.1", port)) {
            Err(_) if started.elapsed() < CONNECT_TIMEOUT => {
                std::thread::sleep(Duration::from_millis(10));
            }
            connected => return connected,
        }
    }
}

/// Creates a log file at `path` and fills it with zeros, so that later writes allocate no blocks, as in a log in steady
/// state.
///
/// # Errors
/// Any file system error.
pub fn create_log(path: &Path) -> io::Result<File> {
    std::fs::write(path, vec![0; LOG_FILE_BYTES])?;
    let flags = libc::O_DIRECT | libc::O_DSYNC;
    let log = OpenOptions::new()
        .write(true)
        .custom_flags(flags)
        .open(path)?;
    log.sync_all()?;
    Ok(log)
}

/// Writes the entries from `leader` to `log` in batches, and acknowledges each entry with one byte, until the leader
/// disconnects.
///
/// # Errors
/// If the socket or the log fails.
pub fn run_follower(mut leader: &File, log: &File) -> io::Result<()> {
    let mut memory = vec![0; READ_BUFFER_BYTES + PAGE_BYTES];
    let aligned = memory.as_ptr().align_offset(PAGE_BYTES);
    let buffer = &mut memory[aligned..][..READ_BUFFER_BYTES];
    let (mut buffered, mut offset) = (0, 0);
    loop {
        let count = leader.read(&mut buffer[buffered..])?;
        if count == 0 {
            return Ok(());
        }
        buffered += count;
        let (entries, complete_bytes) = count_complete_entries(&buffer[..buffered]);
        if entries == 0 {
            continue;
        }
        let pages = complete_bytes.next_multiple_of(PAGE_BYTES);
        if offset + pages > LOG_FILE_BYTES {
            offset = 0;
        }
        log.write_all_at(&buffer[..pages], offset as u64)?;
        offset += pages;
        leader.write_all(&vec![1; entries])?;
        buffer.copy_within(complete_bytes..buffered, 0);
        buffered -= complete_bytes;
    }
}

/// How many whole entries are in `bytes`, and where the last one ends.
fn count_complete_entries(bytes: &[u8]) -> (usize, usize) {
    let (mut count, mut end) = (0, 0);
    while let Some((length, rest)) = bytes[end..].split_first_chunk() {
        let length = u32::from_le_bytes(*length) as usize;
        if rest.len() < length {
            break;
        }
        count += 1;
        end += 4 + length;
    }
    (count, end)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn an_entry_commits_once_a_majority_has_written_it() {
        let folder = std::env::temp_dir().join(format!("quorate-perf-{}", std::process::id()));
        std::fs::create_dir_all(&folder).expect("a folder");
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let log = create_log(&folder.join("follower")).expect("a log");
        // The second follower never acknowledges.
        let mut replicas = Replicas::connect(&folder.join("leader"), &[port, port]).expect("nodes");
        let (first, _) = listener.accept().expect("the first follower");
        let _second = listener.accept().expect("the second follower");
        std::thread::spawn(move || run_follower(&File::from(OwnedFd::from(first)), &log));
        let descriptors: Vec<_> = replicas.descriptors().collect();
        assert!(
            replicas.are_all_entries_committed(),
            "no entry is proposed yet"
        );
        for entry in [&b"first"[..], &[7; 100_000]] {
            replicas.propose(entry).expect("the nodes are connected");
            assert!(!replicas.are_all_entries_committed());
            assert!(
                replicas
                    .read_acks(descriptors[0])
                    .expect("the leader's ack")
            );
            assert!(
                !replicas.are_all_entries_committed(),
                "one of three is no majority"
            );
            assert!(
                replicas
                    .read_acks(descriptors[1])
                    .expect("the first follower")
            );
            assert!(replicas.are_all_entries_committed());
        }
        assert!(
            !replicas
                .read_acks(-1)
                .expect("unknown descriptors are ignored")
        );
        let written = std::fs::read(folder.join("follower")).expect("the follower's log");
        assert_eq!(&written[..9], b"\x05\0\0\0first");
        assert_eq!(
            written[PAGE_BYTES..][..104],
            [&100_000u32.to_le_bytes()[..], &[7; 100]].concat()
        );
        std::fs::remove_dir_all(&folder).expect("the folder is removed");
    }
}
