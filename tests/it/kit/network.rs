//! Private test networks: namespaces with their own addresses and ports, joined by a switch that can drop, delay and
//! partition traffic.
//!
//! Namespaces and devices are kept alive only by file descriptors, so they disappear when the test process ends,
//! however it ends. The switch is a thread that forwards packets between the namespaces' TUN devices. It needs only the
//! kernel option `CONFIG_TUN`, and can silently drop the traffic in one direction, as a broken network does.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The largest packet size: the MTU of Ethernet.
const PACKET_BYTES_MAX: usize = 1500;

/// The maximum number of delayed packets in flight. Further packets are dropped, as a real switch would drop them.
const DELAYED_PACKETS_MAX: usize = 10_000;

const QUEUE_DELAY_MAX: Duration = Duration::from_millis(150);

const TUNSETIFF: libc::c_ulong = 0x4004_54ca;

/// A network namespace with its own loopback interface.
pub struct Namespace(File);

fn current_thread_namespace() -> io::Result<File> {
    File::open("/proc/thread-self/ns/net")
}

fn enter_namespace(namespace: RawFd) -> io::Result<()> {
    // SAFETY: setns takes a descriptor, and is allowed between fork and exec.
    match unsafe { libc::setns(namespace, libc::CLONE_NEWNET) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Runs the `ip` command with the space-separated arguments `words`, in this thread's network namespace.
fn run_ip(words: &str) -> io::Result<()> {
    let status = Command::new("ip").args(words.split(' ')).status()?;
    match status.success() {
        true => Ok(()),
        false => Err(io::Error::other(format!("ip {words}: {status}"))),
    }
}

impl Namespace {
    /// # Errors
    /// If this process may not create namespaces.
    pub fn create() -> io::Result<Namespace> {
        // Use a short-lived thread, because `unshare` moves the calling thread into the new namespace.
        let thread = std::thread::spawn(|| {
            // SAFETY: changes nothing but this thread's namespace.
            if unsafe { libc::unshare(libc::CLONE_NEWNET) } != 0 {
                return Err(io::Error::last_os_error());
            }
            run_ip("link set lo up")?;
            current_thread_namespace().map(Namespace)
        });
        thread.join().expect("the thread does not panic")
    }

    /// Runs `action` in the namespace. Sockets created there stay in it.
    pub fn run_inside<T>(&self, action: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let before = current_thread_namespace()?;
        enter_namespace(self.0.as_raw_fd())?;
        let result = action();
        enter_namespace(before.as_raw_fd()).expect("the previous namespace is restored");
        result
    }

    /// A `pre_exec` hook that moves the child into the namespace.
    pub fn enter_hook(&self) -> impl FnMut() -> io::Result<()> + Send + Sync + 'static {
        let namespace = self.0.as_raw_fd();
        move || enter_namespace(namespace)
    }
}

/// The faults applied to packets from one node to another.
#[derive(Debug, Clone, Copy, Default)]
pub struct LinkFaults {
    pub is_partitioned: bool,
    /// Packets to this TCP port are dropped.
    pub blocked_port: Option<u16>,
    /// TCP's opening packets are dropped, so only existing connections work.
    pub drops_new_connections: bool,
    /// Full-size packets are dropped, as with a wrong MTU.
    pub drops_large_packets: bool,
    /// The bandwidth in bytes per second. Packets queue for up to [`QUEUE_DELAY_MAX`], and are dropped beyond that.
    pub bytes_per_s: Option<u64>,
    /// Packets queue for any time instead.
    pub has_unbounded_queue: bool,
    /// Packets dropped per thousand.
    pub packet_loss_permille: u64,
    pub delay: Duration,
    /// Maximum extra random delay, which reorders packets.
    pub jitter: Duration,
}

/// State shared with the switch thread: the faults of each link, indexed by source and then destination node, the
/// packet sniffer, the delivered bytes of each source, and the longest time that a packet has queued.
struct SharedSwitchState(
    Mutex<Vec<Vec<LinkFaults>>>,
    Mutex<Sniffer>,
    Mutex<Vec<usize>>,
    Mutex<Duration>,
);

/// A text to search for in packets, and the number of packets that contained it.
#[derive(Default)]
struct Sniffer {
    text: String,
    matches: usize,
}

/// Namespaces that are joined by a switch.
pub struct Network {
    namespaces: Vec<Arc<Namespace>>,
    links: Arc<SharedSwitchState>,
    stopping: Arc<AtomicBool>,
    switch: Option<JoinHandle<()>>,
}

impl Network {
    /// # Errors
    /// If this process may not create namespaces or devices.
    pub fn create(count: usize) -> io::Result<Network> {
        let mut namespaces = Vec::new();
        let mut devices = Vec::new();
        for node in 0..count {
            let namespace = Namespace::create()?;
            devices.push(namespace.run_inside(|| create_tun_device(node))?);
            namespaces.push(Arc::new(namespace));
        }
        let links = Arc::new(SharedSwitchState(
            Mutex::new(vec![vec![LinkFaults::default(); count]; count]),
            Mutex::default(),
            Mutex::new(vec![0; count]),
            Mutex::default(),
        ));
        let stopping = Arc::new(AtomicBool::new(false));
        let switch = Switch {
            devices,
            links: links.clone(),
            in_flight: BTreeMap::new(),
            busy_until: BTreeMap::new(),
            rng_state: 1,
            sequence: 0,
        };
        let stop_flag = stopping.clone();
        Ok(Network {
            namespaces,
            links,
            stopping,
            switch: Some(std::thread::spawn(move || switch.run(&stop_flag))),
        })
    }

    pub fn namespace(&self, node: usize) -> Arc<Namespace> {
        self.namespaces[node].clone()
    }

    /// Starts counting the packets that contain `text`.
    pub fn sniff_for(&self, text: &str) {
        *self.links.1.lock().unwrap() = Sniffer {
            text: text.to_string(),
            matches: 0,
        };
    }

    pub fn sniffed_packet_count(&self) -> usize {
        self.links.1.lock().unwrap().matches
    }

    /// The longest time that a packet has waited for a link's bandwidth.
    pub fn longest_queue_delay(&self) -> Duration {
        *self.links.3.lock().unwrap()
    }

    /// The bytes of all packets from `node` that were not dropped.
    pub fn delivered_bytes(&self, node: usize) -> usize {
        self.links.2.lock().unwrap()[node]
    }

    /// Drops all packets from one node to another. The reverse direction is unaffected.
    pub fn partition_one_way(&self, from: usize, to: usize) {
        self.links.0.lock().unwrap()[from][to].is_partitioned = true;
    }

    /// Drops the packets from node `from` to `port` of node `to`. The connections that `to` has opened keep working.
    pub fn block_port(&self, from: usize, to: usize, port: u16) {
        self.links.0.lock().unwrap()[from][to].blocked_port = Some(port);
    }

    /// Drops the full-size packets between two nodes.
    pub fn drop_large_packets(&self, first: usize, second: usize) {
        let mut links = self.links.0.lock().unwrap();
        links[first][second].drops_large_packets = true;
        links[second][first].drops_large_packets = true;
    }

    pub fn partition(&self, first: usize, second: usize) {
        self.partition_one_way(first, second);
        self.partition_one_way(second, first);
    }

    /// Partitions a node from all others.
    pub fn isolate(&self, node: usize) {
        let others = (0..self.namespaces.len()).filter(|other| *other != node);
        others.for_each(|other| self.partition(node, other));
    }

    /// Applies `faults` to every link.
    pub fn set_all_links(&self, faults: LinkFaults) {
        let mut links = self.links.0.lock().unwrap();
        links.iter_mut().flatten().for_each(|one| *one = faults);
    }

    /// Delays all packets that `node` sends.
    pub fn delay_packets_from(&self, node: usize, delay: Duration) {
        let mut links = self.links.0.lock().unwrap();
        links[node].iter_mut().for_each(|one| one.delay = delay);
    }

    pub fn heal_link(&self, first: usize, second: usize) {
        let mut links = self.links.0.lock().unwrap();
        (links[first][second], links[second][first]) = Default::default();
    }

    pub fn heal(&self) {
        self.set_all_links(LinkFaults::default());
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::SeqCst);
        if let Some(switch) = self.switch.take() {
            let _ = switch.join();
        }
    }
}

/// A node's IP address.
pub fn host(node: usize) -> String {
    format!("10.77.0.{}", node + 1)
}

/// Creates a node's TUN device in this thread's namespace. Reading it yields the packets that the node sends.
fn create_tun_device(node: usize) -> io::Result<File> {
    let device = OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK)
        .open("/dev/net/tun")?;
    // The interface name, then the flags, in the layout of `struct ifreq`.
    let mut request = [0u8; 40];
    request[..5].copy_from_slice(b"wire0");
    let flags = (libc::IFF_TUN | libc::IFF_NO_PI) as u16;
    request[16..18].copy_from_slice(&flags.to_ne_bytes());
    // SAFETY: the kernel reads and writes a `struct ifreq`, which is no larger.
    if unsafe { libc::ioctl(device.as_raw_fd(), TUNSETIFF, request.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    run_ip(&format!("addr add {}/24 dev wire0", host(node)))?;
    run_ip("link set wire0 up")?;
    Ok(device)
}

/// The destination port of an IPv4 packet that carries TCP or UDP.
fn destination_port(packet: &[u8]) -> Option<u16> {
    let header_bytes = usize::from(packet[0] & 0xf) * 4;
    let port = packet.get(header_bytes + 2..)?.first_chunk()?;
    Some(u16::from_be_bytes(*port))
}

/// Whether an IPv4 packet that carries TCP has the SYN flag.
fn opens_connection(packet: &[u8]) -> bool {
    let header_bytes = usize::from(packet[0] & 0xf) * 4;
    packet
        .get(header_bytes + 13)
        .is_some_and(|flags| flags & 2 != 0)
}

/// Forwards packets between the devices.
struct Switch {
    devices: Vec<File>,
    links: Arc<SharedSwitchState>,
    /// Delayed packets, each with its destination node. The key is the delivery time and a sequence number that breaks
    /// ties.
    in_flight: BTreeMap<(Instant, u64), (usize, Vec<u8>)>,
    /// When each link with a limited bandwidth will have sent its queue.
    busy_until: BTreeMap<(usize, usize), Instant>,
    rng_state: u64,
    sequence: u64,
}

impl Switch {
    fn run(mut self, stopping: &AtomicBool) {
        let mut poll_fds: Vec<libc::pollfd> = self
            .devices
            .iter()
            .map(|device| libc::pollfd {
                fd: device.as_raw_fd(),
                events: libc::POLLIN,
                revents: 0,
            })
            .collect();
        while !stopping.load(Ordering::SeqCst) {
            let next = self.in_flight.keys().next();
            let pause = next.map_or(Duration::from_millis(50), |(due, _)| {
                due.saturating_duration_since(Instant::now())
            });
            let pause_ms = pause.as_micros().div_ceil(1000).min(50) as i32;
            // SAFETY: the array lives across the call.
            unsafe { libc::poll(poll_fds.as_mut_ptr(), poll_fds.len() as u64, pause_ms) };
            for from in 0..self.devices.len() {
                self.forward_from(from);
            }
            self.deliver_due_packets();
        }
    }

    /// Reads and forwards the packets that a node has sent.
    fn forward_from(&mut self, from: usize) {
        let mut packet = [0; PACKET_BYTES_MAX];
        while let Ok(length) = self.devices[from].read(&mut packet) {
            // The last byte of an IPv4 packet's destination address identifies the node. Other packets are dropped.
            let to = match (packet[0] >> 4, length) {
                (4, 20..) => usize::from(packet[19]).wrapping_sub(1),
                _ => continue,
            };
            if to < self.devices.len() {
                self.send(from, to, &packet[..length]);
            }
        }
    }

    fn send(&mut self, from: usize, to: usize, packet: &[u8]) {
        {
            let mut sniffer = self.links.1.lock().unwrap();
            let text = sniffer.text.as_bytes();
            let is_match = !text.is_empty() && memchr::memmem::find(packet, text).is_some();
            sniffer.matches += usize::from(is_match);
        }
        let faults = self.links.0.lock().unwrap()[from][to];
        let is_blocked = faults
            .blocked_port
            .is_some_and(|port| destination_port(packet) == Some(port));
        let is_lost = faults.is_partitioned
            || is_blocked
            || faults.drops_new_connections && opens_connection(packet)
            || faults.drops_large_packets && packet.len() > 1400
            || self.random_below(1000) < faults.packet_loss_permille;
        if is_lost || self.in_flight.len() >= DELAYED_PACKETS_MAX {
            return;
        }
        let jitter_us = self.random_below(faults.jitter.as_micros() as u64 + 1);
        let mut delay = faults.delay + Duration::from_micros(jitter_us);
        if let Some(bytes_per_s) = faults.bytes_per_s {
            let now = Instant::now();
            let busy_until = self.busy_until.entry((from, to)).or_insert(now);
            if *busy_until > now + QUEUE_DELAY_MAX && !faults.has_unbounded_queue {
                return;
            }
            *busy_until = now.max(*busy_until)
                + Duration::from_secs_f64(packet.len() as f64 / bytes_per_s as f64);
            delay += *busy_until - now;
            let mut longest = self.links.3.lock().unwrap();
            *longest = longest.max(*busy_until - now);
        }
        self.links.2.lock().unwrap()[from] += packet.len();
        if delay.is_zero() {
            // A full device queue drops the packet.
            let _ = self.devices[to].write(packet);
            return;
        }
        self.sequence += 1;
        let key = (Instant::now() + delay, self.sequence);
        self.in_flight.insert(key, (to, packet.to_vec()));
    }

    fn deliver_due_packets(&mut self) {
        let now = Instant::now();
        while let Some(first) = self.in_flight.first_entry()
            && first.key().0 <= now
        {
            let (to, packet) = first.remove();
            let _ = self.devices[to].write(&packet);
        }
    }

    fn random_below(&mut self, bound: u64) -> u64 {
        self.rng_state ^= self.rng_state << 13;
        self.rng_state ^= self.rng_state >> 7;
        self.rng_state ^= self.rng_state << 17;
        self.rng_state % bound
    }
}
