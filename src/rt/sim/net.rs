//! Simulated TCP between nodes: the API of `rt/net.rs`, over links that can be partitioned, slow and lossy.
//!
//! A connection consists of two one-way byte streams, called pipes. A pipe delivers in order, but each packet has a
//! random latency, so packets of different connections overtake each other. A lost packet arrives late, as after a
//! retransmission. A partitioned link delivers nothing until it is healed. A packet that is too large for its
//! link holds up its pipe in the same way.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use futures::future::{Either, select};

use super::{Process, Sleep, below, current, now_ns, world};
use crate::base::limits::{LINK_STALL_MS, PEER_TCP_TIMEOUT_MS};
use crate::rt::socket::TcpProgress;

/// Bytes in flight on a pipe above which the sender waits.
const PIPE_BYTES_MAX: usize = 256 * 1024;

/// Retransmission timeout.
const RETRANSMIT_TIMEOUT_US: u64 = 200_000;

/// The state of the one-way link from one machine to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NetLink {
    pub is_partitioned: bool,
    pub delay_us_min: u64,
    pub delay_us_max: u64,
    /// Packets per thousand that are lost and retransmitted.
    pub loss_permille: u64,
    /// Larger packets are dropped, as with a wrong MTU.
    pub packet_bytes_max: usize,
    /// Packets to a listening port are dropped. The connections that the receiver has opened keep working.
    pub is_port_blocked: bool,
    /// The bandwidth of each connection; 0 is unlimited.
    pub bytes_per_s: u64,
}

impl Default for NetLink {
    fn default() -> Self {
        NetLink {
            is_partitioned: false,
            delay_us_min: 50,
            delay_us_max: 400,
            loss_permille: 0,
            packet_bytes_max: usize::MAX,
            is_port_blocked: false,
            bytes_per_s: 0,
        }
    }
}

/// The network of a simulation.
#[derive(Default)]
pub(super) struct Net {
    listeners: RefCell<BTreeMap<SocketAddr, Rc<ListenerState>>>,
    links: RefCell<BTreeMap<(u64, u64), NetLink>>,
    pipes: RefCell<Vec<std::rc::Weak<Pipe>>>,
    /// Machines on which `connect` and `accept` fail with `EMFILE`.
    machines_out_of_descriptors: RefCell<BTreeSet<u64>>,
    /// Added to the delay of every link.
    distance_us: Cell<u64>,
}

impl Net {
    pub(super) fn clear(&self) {
        self.listeners.take();
        self.pipes.take();
    }
}

struct ListenerState {
    owner: Process,
    backlog: RefCell<VecDeque<Stream>>,
    acceptor_waker: RefCell<Option<Waker>>,
    closed: Cell<bool>,
}

/// One direction of a connection.
struct Pipe {
    from: Process,
    to: Process,
    /// The sender has opened the connection.
    is_to_listener: bool,
    /// Packets in flight, each with its arrival time in ns.
    packets: RefCell<VecDeque<(u64, Vec<u8>)>>,
    bytes_in_flight: Cell<usize>,
    last_arrival_ns: Cell<u64>,
    /// When the sender first sent data while the opposite direction was cut.
    unacknowledged_since_ns: Cell<Option<u64>>,
    /// Set once the sender has closed: the time at which the receiver sees EOF, after all data.
    eof_ns: Cell<Option<u64>>,
    /// The receiver sees an error in place of that EOF.
    ends_with_reset: Cell<bool>,
    /// The connection was reset: sends and receives fail.
    is_reset: Cell<bool>,
    /// The sender has not heard of the reset, so what it sends is lost without an error.
    is_reset_unnoticed: Cell<bool>,
    /// The machine at one end has crashed without closing the connection.
    half_open: Cell<bool>,
    reader_waker: RefCell<Option<Waker>>,
    writer_waker: RefCell<Option<Waker>>,
}

impl Pipe {
    fn new(from: Process, to: Process, is_to_listener: bool) -> Rc<Pipe> {
        let pipe = Rc::new(Pipe {
            from,
            to,
            is_to_listener,
            packets: RefCell::default(),
            bytes_in_flight: Cell::new(0),
            last_arrival_ns: Cell::new(0),
            unacknowledged_since_ns: Cell::new(None),
            eof_ns: Cell::new(None),
            ends_with_reset: Cell::new(false),
            is_reset: Cell::new(false),
            is_reset_unnoticed: Cell::new(false),
            half_open: Cell::new(false),
            reader_waker: RefCell::new(None),
            writer_waker: RefCell::new(None),
        });
        let mut pipes = world().net.pipes.borrow_mut();
        if pipes.len() % 64 == 63 {
            pipes.retain(|pipe| pipe.strong_count() > 0);
        }
        pipes.push(Rc::downgrade(&pipe));
        pipe
    }

    fn wake(&self) {
        if let Some(reader) = self.reader_waker.take() {
            reader.wake();
        }
        if let Some(writer) = self.writer_waker.take() {
            writer.wake();
        }
    }

    /// Whether the link drops the pipe's next packet, which has `bytes`.
    fn drops(&self, bytes: usize) -> bool {
        let link = net_link(self.from.machine, self.to.machine);
        link.is_cut(self.is_to_listener) || bytes > link.packet_bytes_max
    }

    /// For how long the link has been dropping the pipe's first packet, or the acknowledgements of the `reverse` pipe.
    fn stalled_ms(&self, reverse: &Pipe) -> u64 {
        let first = self
            .packets
            .borrow()
            .front()
            .map(|(at, packet)| (*at, packet.len()));
        let since_ns = match first {
            Some((at, bytes)) if self.drops(bytes) || self.half_open.get() => Some(at),
            _ => self
                .unacknowledged_since_ns
                .get()
                .filter(|_| reverse.drops(0)),
        };
        since_ns.map_or(0, |ns| now_ns().unwrap_or(0).saturating_sub(ns) / 1_000_000)
    }

    /// The arrival time of a packet of `bytes` that is sent now.
    fn arrival_ns(&self, bytes: usize) -> u64 {
        let link = net_link(self.from.machine, self.to.machine);
        let transfer_ns = (bytes as u64 * 1_000_000_000).checked_div(link.bytes_per_s);
        let at = now_ns().unwrap_or(0) + link.latency_ns();
        let at = at.max(self.last_arrival_ns.get()) + transfer_ns.unwrap_or(0);
        self.last_arrival_ns.set(at);
        at
    }

    fn send_eof(&self) {
        if self.eof_ns.get().is_none() {
            self.eof_ns.set(Some(self.arrival_ns(0)));
        }
        self.wake();
    }

    fn abort(&self) {
        self.is_reset.set(true);
        self.is_reset_unnoticed.set(false);
        self.wake();
    }
}

impl NetLink {
    fn is_cut(&self, is_to_listener: bool) -> bool {
        self.is_partitioned || self.is_port_blocked && is_to_listener
    }

    fn latency_ns(&self) -> u64 {
        let spread = self.delay_us_max.saturating_sub(self.delay_us_min);
        let mut us = world().net.distance_us.get() + self.delay_us_min + below(spread + 1);
        if below(1000) < self.loss_permille {
            us += RETRANSMIT_TIMEOUT_US * (1 + below(3));
        }
        us * 1000
    }
}

/// The current state of the link from one machine to another.
pub fn net_link(from: u64, to: u64) -> NetLink {
    let links = world().net.links.borrow();
    links.get(&(from, to)).copied().unwrap_or_default()
}

/// Adds `us` to the delay of every link, in each direction.
pub fn set_distance(us: u64) {
    world().net.distance_us.set(us);
}

/// Changes the link from one machine to another.
pub fn set_net_link(from: u64, to: u64, link: NetLink) {
    world().net.links.borrow_mut().insert((from, to), link);
    for pipe in matching_pipes(|pipe| pipe.from.machine == from && pipe.to.machine == to) {
        pipe.wake();
    }
}

/// While set, `connect` and `accept` on `machine` fail with `EMFILE`, without waiting.
pub fn set_out_of_descriptors(machine: u64, is_out: bool) {
    let mut exhausted = world().net.machines_out_of_descriptors.borrow_mut();
    match is_out {
        true => exhausted.insert(machine),
        false => exhausted.remove(&machine),
    };
}

fn check_descriptors() -> io::Result<()> {
    match world()
        .net
        .machines_out_of_descriptors
        .borrow()
        .contains(&current().machine)
    {
        true => Err(io::Error::from_raw_os_error(libc::EMFILE)),
        false => Ok(()),
    }
}

/// Resets every connection between two machines.
pub fn reset_connections_between(one: u64, other: u64) {
    let between = |pipe: &Pipe| {
        let (from, to) = (pipe.from.machine, pipe.to.machine);
        (from, to) == (one, other) || (from, to) == (other, one)
    };
    for pipe in matching_pipes(between) {
        pipe.abort();
    }
}

/// Resets `machine`'s end of every connection to `peer`. What it has already sent still arrives.
pub fn reset_connections_at(machine: u64, peer: u64) {
    for pipe in matching_pipes(|pipe| (pipe.from.machine, pipe.to.machine) == (peer, machine)) {
        pipe.abort();
    }
}

/// Like [`reset_connections_at`], but on the connections that `machine` has opened, `peer` never hears of the reset.
pub fn reset_connections_unnoticed(machine: u64, peer: u64) {
    for pipe in matching_pipes(|pipe| (pipe.from.machine, pipe.to.machine) == (peer, machine)) {
        pipe.abort();
        pipe.is_reset_unnoticed.set(!pipe.is_to_listener);
    }
}

/// Resets the half-open connections of a crashed machine that has restarted.
pub fn reset_half_open_connections(machine: u64) {
    for pipe in matching_pipes(|pipe| pipe.half_open.get() && pipe.to.machine == machine) {
        pipe.abort();
    }
    for pipe in matching_pipes(|pipe| pipe.half_open.get() && pipe.from.machine == machine) {
        pipe.abort();
    }
}

/// Closes the listeners and connections of a killed process. With `machine_crash`, its connections become half-open
/// instead.
pub(super) fn close_process_sockets(process: Process, machine_crash: bool) {
    let ports: BTreeMap<_, _> = {
        let mut listeners = world().net.listeners.borrow_mut();
        let (ended, remaining) = std::mem::take(&mut *listeners)
            .into_iter()
            .partition(|(_, port)| port.owner == process);
        *listeners = remaining;
        ended
    };
    drop(ports);
    for pipe in matching_pipes(|pipe| pipe.from == process || pipe.to == process) {
        if machine_crash {
            pipe.half_open.set(true);
        } else if pipe.from == process {
            pipe.send_eof();
        } else {
            pipe.abort();
        }
    }
}

fn matching_pipes(select: impl Fn(&Pipe) -> bool) -> Vec<Rc<Pipe>> {
    let pipes = world().net.pipes.borrow();
    let alive = pipes.iter().filter_map(std::rc::Weak::upgrade);
    alive.filter(|pipe| select(pipe)).collect()
}

/// One connection. Clones share it.
#[derive(Clone)]
pub struct Stream(Rc<StreamInner>);

struct StreamInner {
    outgoing: Rc<Pipe>,
    incoming: Rc<Pipe>,
    peer: SocketAddr,
    closed: Cell<bool>,
}

impl Drop for StreamInner {
    fn drop(&mut self) {
        if super::try_world().is_some() {
            self.close();
        }
    }
}

impl StreamInner {
    fn close(&self) {
        // A crashed machine sends no FIN.
        if !self.closed.replace(true) && !self.incoming.half_open.get() {
            self.outgoing.send_eof();
            self.incoming.wake();
        }
    }
}

impl Stream {
    fn new(outgoing: &Rc<Pipe>, incoming: &Rc<Pipe>, peer: SocketAddr) -> Stream {
        Stream(Rc::new(StreamInner {
            outgoing: outgoing.clone(),
            incoming: incoming.clone(),
            peer,
            closed: Cell::new(false),
        }))
    }

    /// # Errors
    /// If nothing listens there. Hangs while the link is partitioned.
    pub async fn connect(address: SocketAddr) -> io::Result<Stream> {
        check_descriptors()?;
        let (me, machine) = (current(), machine_of(address));
        wait_for_packet_transit(me.machine, machine, true).await;
        let port = world().net.listeners.borrow().get(&address).cloned();
        wait_for_packet_transit(machine, me.machine, false).await;
        let Some(port) = port.filter(|port| !port.closed.get()) else {
            return Err(io::ErrorKind::ConnectionRefused.into());
        };
        let (outgoing, incoming) = (
            Pipe::new(me, port.owner, true),
            Pipe::new(port.owner, me, false),
        );
        let accepted = Stream::new(&incoming, &outgoing, address_of(me.machine));
        port.backlog.borrow_mut().push_back(accepted);
        if let Some(acceptor) = port.acceptor_waker.take() {
            acceptor.wake();
        }
        Ok(Stream::new(&outgoing, &incoming, address))
    }

    /// # Errors
    /// Never fails; the signature matches the real implementation.
    pub fn set_timeout(&self, _timeout: Duration) -> io::Result<()> {
        Ok(())
    }

    pub fn progress(&self) -> TcpProgress {
        let StreamInner {
            outgoing, incoming, ..
        } = &*self.0;
        // A stall of the peer shows only once its kernel has given up the connection.
        if outgoing.stalled_ms(incoming) >= LINK_STALL_MS
            || incoming.stalled_ms(outgoing) >= PEER_TCP_TIMEOUT_MS
        {
            return TcpProgress::Stalled;
        }
        let is_busy = |pipe: &Pipe| {
            net_link(pipe.from.machine, pipe.to.machine).bytes_per_s > 0
                && Some(pipe.last_arrival_ns.get()) > now_ns()
        };
        match is_busy(outgoing) || is_busy(incoming) {
            true => TcpProgress::Transferring,
            false if outgoing.stalled_ms(incoming) >= LINK_STALL_MS / 3 => {
                TcpProgress::Retransmitting
            }
            false => TcpProgress::Quiet,
        }
    }

    /// # Errors
    /// If the connection was reset.
    pub async fn receive(&self, buffer: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        let mut buffer = buffer;
        loop {
            match self.try_receive(&mut buffer) {
                ReceivePoll::Ready(result) => return (result, buffer),
                ReceivePoll::Pending(None) => {
                    let mut waited = false;
                    poll_fn(|context| {
                        if std::mem::replace(&mut waited, true) {
                            return Poll::Ready(());
                        }
                        *self.0.incoming.reader_waker.borrow_mut() = Some(context.waker().clone());
                        Poll::Pending
                    })
                    .await;
                }
                ReceivePoll::Pending(Some(ns)) => {
                    let remaining = ns.saturating_sub(now_ns().unwrap_or(0));
                    let pause = std::pin::pin!(sleep_exact(remaining));
                    let mut waited = false;
                    let changed = std::pin::pin!(poll_fn(|context| {
                        if std::mem::replace(&mut waited, true)
                            && self.0.incoming.reader_waker.borrow().is_none()
                        {
                            return Poll::Ready(());
                        }
                        *self.0.incoming.reader_waker.borrow_mut() = Some(context.waker().clone());
                        Poll::Pending
                    }));
                    select(pause, changed).await;
                }
            }
        }
    }

    fn try_receive(&self, buffer: &mut [u8]) -> ReceivePoll {
        let pipe = &self.0.incoming;
        if pipe.is_reset.get() {
            return ReceivePoll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        if self.0.closed.get() {
            return ReceivePoll::Ready(Ok(0));
        }
        if pipe.drops(
            pipe.packets
                .borrow()
                .front()
                .map_or(0, |(_, packet)| packet.len()),
        ) {
            return ReceivePoll::Pending(None);
        }
        let now = now_ns().unwrap_or(0);
        let mut packets = pipe.packets.borrow_mut();
        let Some((at, packet)) = packets.front_mut() else {
            return match pipe.eof_ns.get() {
                Some(at) if at <= now && pipe.ends_with_reset.get() => {
                    ReceivePoll::Ready(Err(io::ErrorKind::ConnectionReset.into()))
                }
                Some(at) if at <= now => ReceivePoll::Ready(Ok(0)),
                at => ReceivePoll::Pending(at),
            };
        };
        if *at > now {
            return ReceivePoll::Pending(Some(*at));
        }
        let count = packet.len().min(buffer.len());
        buffer[..count].copy_from_slice(&packet[..count]);
        if count == packet.len() {
            packets.pop_front();
        } else {
            packet.drain(..count);
        }
        drop(packets);
        pipe.bytes_in_flight.set(pipe.bytes_in_flight.get() - count);
        if let Some(writer) = pipe.writer_waker.take() {
            writer.wake();
        }
        ReceivePoll::Ready(Ok(count))
    }

    /// # Errors
    /// If the connection was reset or closed. Some of the bytes may have been sent.
    pub async fn send(&self, bytes: Vec<u8>) -> (io::Result<()>, Vec<u8>) {
        let pipe = &self.0.outgoing;
        if pipe.is_reset_unnoticed.get() {
            return (Ok(()), bytes);
        }
        let sent = poll_fn(|context| {
            if pipe.is_reset.get() || self.0.closed.get() || pipe.eof_ns.get().is_some() {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            }
            if pipe.bytes_in_flight.get() > PIPE_BYTES_MAX {
                *pipe.writer_waker.borrow_mut() = Some(context.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(Ok(()))
        })
        .await;
        if sent.is_ok() && !bytes.is_empty() {
            let since_ns = pipe.unacknowledged_since_ns.get().or(now_ns());
            pipe.unacknowledged_since_ns
                .set(since_ns.filter(|_| self.0.incoming.drops(0)));
            // Sometimes split the bytes into two packets.
            let split_at = match below(8) {
                0 => 1 + below(bytes.len() as u64) as usize,
                _ => bytes.len(),
            };
            for packet in [&bytes[..split_at], &bytes[split_at..]] {
                if !packet.is_empty() {
                    let packet = (pipe.arrival_ns(packet.len()), packet.to_vec());
                    pipe.packets.borrow_mut().push_back(packet);
                }
            }
            pipe.bytes_in_flight
                .set(pipe.bytes_in_flight.get() + bytes.len());
            if let Some(reader) = pipe.reader_waker.take() {
                reader.wake();
            }
        }
        (sent, bytes)
    }

    pub fn shutdown(&self) {
        self.0.close();
    }

    /// What was sent may still arrive, as a packet in flight would.
    pub fn abort(&self) {
        self.0.close();
    }

    pub fn set_reset_on_close(&self, resets: bool) {
        if self.0.outgoing.eof_ns.get().is_none() {
            self.0.outgoing.ends_with_reset.set(resets);
        }
    }

    pub fn is_closed_by_peer(&self) -> bool {
        let pipe = &self.0.incoming;
        pipe.eof_ns.get().is_some() && !pipe.ends_with_reset.get() && !pipe.is_reset.get()
    }

    pub fn peer(&self) -> Option<SocketAddr> {
        Some(self.0.peer)
    }

    /// # Errors
    /// Always: a simulation has no other threads.
    pub fn detach(self) -> io::Result<std::net::TcpStream> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn is_local(&self) -> bool {
        self.0.incoming.from.machine == self.0.incoming.to.machine
    }
}

enum ReceivePoll {
    Ready(io::Result<usize>),
    /// Nothing to read yet; holds the next arrival time, if known.
    Pending(Option<u64>),
}

/// The machine with this address. Machine n has the address 10.0.0.n.
fn machine_of(address: SocketAddr) -> u64 {
    match address.ip() {
        IpAddr::V4(ip) => u64::from(ip.octets()[3]),
        IpAddr::V6(_) => 0,
    }
}

fn address_of(machine: u64) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, machine as u8], 1))
}

/// Waits as long as one packet takes between two machines, retransmitting while they are partitioned.
async fn wait_for_packet_transit(from: u64, to: u64, is_to_listener: bool) {
    sleep_exact(net_link(from, to).latency_ns()).await;
    while net_link(from, to).is_cut(is_to_listener) {
        sleep_exact(RETRANSMIT_TIMEOUT_US * 1000).await;
    }
}

async fn sleep_exact(ns: u64) {
    let mut sleep = Sleep::new(Duration::ZERO);
    sleep.deadline_ns = now_ns().unwrap_or(0) + ns;
    sleep.await;
}

/// A socket that peers connect to. Clones share it.
#[derive(Clone)]
pub struct Listener(SocketAddr, Rc<ListenerState>);

impl Listener {
    /// # Errors
    /// `AddrInUse` if the address already has a listener.
    pub fn bind(address: SocketAddr) -> io::Result<Listener> {
        let mut listeners = world().net.listeners.borrow_mut();
        if listeners.contains_key(&address) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let port = Rc::new(ListenerState {
            owner: current(),
            backlog: RefCell::default(),
            acceptor_waker: RefCell::new(None),
            closed: Cell::new(false),
        });
        listeners.insert(address, port.clone());
        Ok(Listener(address, port))
    }

    /// # Errors
    /// `AddrInUse` if the address already has a listener.
    pub fn bind_shared(address: SocketAddr) -> io::Result<Listener> {
        Listener::bind(address)
    }

    /// # Errors
    /// Never fails; the signature matches the real implementation.
    pub fn address(&self) -> io::Result<SocketAddr> {
        Ok(self.0)
    }

    /// # Errors
    /// Fails once the listener is closed.
    pub async fn accept(&self) -> io::Result<Stream> {
        poll_fn(|context| {
            if self.1.closed.get() {
                return Poll::Ready(Err(io::ErrorKind::InvalidInput.into()));
            }
            check_descriptors()?;
            match self.1.backlog.borrow_mut().pop_front() {
                Some(stream) => Poll::Ready(Ok(stream)),
                None => {
                    *self.1.acceptor_waker.borrow_mut() = Some(context.waker().clone());
                    Poll::Pending
                }
            }
        })
        .await
    }

    pub fn close(&self) {
        self.1.closed.set(true);
        world().net.listeners.borrow_mut().remove(&self.0);
        if let Some(acceptor) = self.1.acceptor_waker.take() {
            acceptor.wake();
        }
    }
}

/// # Errors
/// If `host` is not an IP address: the simulation has no DNS.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let address = host.parse().map_err(io::Error::other)?;
    Ok(vec![SocketAddr::new(address, port)])
}

/// The output of `future`, or `None` if it takes longer than `duration`.
pub async fn with_timeout<T>(duration: Duration, future: impl Future<Output = T>) -> Option<T> {
    let future = std::pin::pin!(future);
    let timer = std::pin::pin!(Sleep::new(duration));
    match select(future, timer).await {
        Either::Left((value, _timer)) => Some(value),
        Either::Right(_) => None,
    }
}
