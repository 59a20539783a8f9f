//! What a replicated write takes at the least: its bytes on their way to the followers, a synced
//! write on every node's disk, the word of a majority. No terms and no elections, and nobody reads
//! what was written: with it the server `bare` shows what a cluster without any logic does on a machine.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

/// What a disk writes at least, and how memory for it lies.
const PAGE: usize = 4096;

/// The log is written from its beginning again where it would grow past this.
const LOG_BYTES: usize = 64 << 20;

/// Entries read at once, at most; more than the clients of a load send together.
const READ_BYTES: usize = 8 << 20;

/// A follower listens so soon after its start.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The leader's view of all nodes, itself among them.
pub struct Replicas {
    nodes: Vec<Node>,
    proposed: usize,
}

/// Where entries go, and how many of them are on its disk.
struct Node {
    socket: File,
    written: usize,
}

impl Replicas {
    /// A node with a log of its own at `log` and followers at these ports of the loopback.
    ///
    /// # Errors
    /// When the log cannot be made or a follower does not listen.
    pub fn connect(log: &Path, followers: &[u16]) -> io::Result<Replicas> {
        let (near, far) = UnixStream::pair()?;
        let log = create(log)?;
        std::thread::spawn(move || follow(&File::from(OwnedFd::from(far)), &log));
        let mut sockets = vec![File::from(OwnedFd::from(near))];
        for port in followers {
            let socket = connect_follower(*port)?;
            socket.set_nodelay(true)?;
            sockets.push(File::from(OwnedFd::from(socket)));
        }
        let nodes = sockets
            .into_iter()
            .map(|socket| Node { socket, written: 0 });
        Ok(Replicas {
            nodes: nodes.collect(),
            proposed: 0,
        })
    }

    /// Descriptors that become readable when a node has written.
    pub fn descriptors(&self) -> impl Iterator<Item = RawFd> {
        self.nodes.iter().map(|node| node.socket.as_raw_fd())
    }

    /// Sends an entry to every node.
    ///
    /// # Errors
    /// When one is gone.
    pub fn propose(&mut self, entry: &[u8]) -> io::Result<()> {
        self.proposed += 1;
        let mut frame = Vec::with_capacity(4 + entry.len());
        frame.extend_from_slice(&(entry.len() as u32).to_le_bytes());
        frame.extend_from_slice(entry);
        // The others first: their way is longer.
        let mut nodes = self.nodes.iter().rev();
        nodes.try_for_each(|node| (&node.socket).write_all(&frame))
    }

    /// Takes the word of the node behind `descriptor`; false where it is none's.
    ///
    /// # Errors
    /// When the node is gone.
    pub fn read_acks(&mut self, descriptor: RawFd) -> io::Result<bool> {
        let mut nodes = self.nodes.iter_mut();
        let Some(node) = nodes.find(|node| node.socket.as_raw_fd() == descriptor) else {
            return Ok(false);
        };
        let count = (&node.socket).read(&mut [0; 256])?;
        node.written += count;
        match count {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(true),
        }
    }

    /// Whether a majority has every entry.
    pub fn is_committed(&self) -> bool {
        let has = |node: &&Node| node.written == self.proposed;
        self.nodes.iter().filter(has).count() * 2 > self.nodes.len()
    }
}

/// A follower that may have been started a moment ago.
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

/// A log at `path`, its blocks written once, as a log that is in use has them.
///
/// # Errors
/// As of the file system.
pub fn create(path: &Path) -> io::Result<File> {
    std::fs::write(path, vec![0; LOG_BYTES])?;
    let flags = libc::O_DIRECT | libc::O_DSYNC;
    let log = OpenOptions::new()
        .write(true)
        .custom_flags(flags)
        .open(path)?;
    log.sync_all()?;
    Ok(log)
}

/// Writes the entries that come from `leader` to `log`, all that wait at once, and answers a byte
/// for each. Until the leader is gone.
///
/// # Errors
/// When either fails.
pub fn follow(mut leader: &File, log: &File) -> io::Result<()> {
    let mut memory = vec![0; READ_BYTES + PAGE];
    let aligned = memory.as_ptr().align_offset(PAGE);
    let buffer = &mut memory[aligned..][..READ_BYTES];
    let (mut buffered, mut at) = (0, 0);
    loop {
        let count = leader.read(&mut buffer[buffered..])?;
        if count == 0 {
            return Ok(());
        }
        buffered += count;
        let (entries, complete_bytes) = entries(&buffer[..buffered]);
        if entries == 0 {
            continue;
        }
        let pages = complete_bytes.next_multiple_of(PAGE);
        if at + pages > LOG_BYTES {
            at = 0;
        }
        log.write_all_at(&buffer[..pages], at as u64)?;
        at += pages;
        leader.write_all(&vec![1; entries])?;
        buffer.copy_within(complete_bytes..buffered, 0);
        buffered -= complete_bytes;
    }
}

/// How many whole entries are in `bytes`, and where the last one ends.
fn entries(bytes: &[u8]) -> (usize, usize) {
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
        let log = create(&folder.join("follower")).expect("a log");
        // The second never says a word.
        let mut replicas = Replicas::connect(&folder.join("leader"), &[port, port]).expect("nodes");
        let (first, _) = listener.accept().expect("the first");
        let _second = listener.accept().expect("the second");
        std::thread::spawn(move || follow(&File::from(OwnedFd::from(first)), &log));
        let descriptors: Vec<_> = replicas.descriptors().collect();
        assert!(replicas.is_committed(), "there is none yet");
        for entry in [&b"first"[..], &[7; 100_000]] {
            replicas.propose(entry).expect("they are there");
            assert!(!replicas.is_committed());
            assert!(replicas.read_acks(descriptors[0]).expect("its own disk"));
            assert!(!replicas.is_committed(), "one of three");
            assert!(
                replicas
                    .read_acks(descriptors[1])
                    .expect("the first follower")
            );
            assert!(replicas.is_committed());
        }
        assert!(!replicas.read_acks(-1).expect("nobody's"));
        let written = std::fs::read(folder.join("follower")).expect("it was written");
        assert_eq!(&written[..9], b"\x05\0\0\0first");
        assert_eq!(
            written[PAGE..][..104],
            [&100_000u32.to_le_bytes()[..], &[7; 100]].concat()
        );
        std::fs::remove_dir_all(&folder).expect("it is ours");
    }
}
