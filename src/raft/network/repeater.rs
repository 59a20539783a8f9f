//! Heartbeats of a leader whose core is busy.
//!
//! Where Raft shares its core with a shard, one long command stops the heartbeats, and the followers would
//! elect another leader. While the core stands still, a thread sends them.
//!
//! The thread has connections of its own. The core makes them, with the same handshake and encryption as
//! any other, and hands them over. So nobody else writes to them, whatever the core was doing when it
//! stopped.
//!
//! Invariants
//! - The thread repeats what the leader has sent last, without a word about the log: as if the network had
//!   delivered a heartbeat twice. A follower waits longer, and nothing else changes.
//! - No lease, no read and no look for a quorum counts the answers (`peers::answered`). An
//!   answer that names a later vote ends the thread's work.
//! - The thread speaks for [`LEADER_BUSY_MS_MAX`] after the core's last sign of life at most, and only if
//!   the node led then.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};

use crate::limits::{LEADER_BUSY_MS_MAX, PEER_CONNECT_MS, PEER_VOTE_BYTES_MAX};
use crate::raft::types::Vote;
use crate::raft::wire;
use crate::rt::{self, CoreInstant, net};
use crate::sync::Mutex;

use super::channel::Duplex;
use super::frame::{Deframer, put_frame};
use super::lane::{Kind, RESPONSE};
use super::link::{Link, Target};
use super::transport::Shared;

/// The core's side.
#[derive(Default)]
pub(super) struct Repeater {
    /// Under which vote something was sent to followers since the last sign of life.
    sent: Cell<Option<Vote>>,
    keepalive: Arc<Mutex<Keepalive>>,
    thread: RefCell<Option<Sender<HeartbeatConnection>>>,
    attempts: RefCell<BTreeMap<Target, Attempt>>,
}

/// The core's last sign of life.
#[derive(Clone, Copy)]
struct Keepalive {
    at: Instant,
    /// The vote under which this node led.
    vote: Option<Vote>,
}

impl Default for Keepalive {
    fn default() -> Self {
        let at = Instant::now();
        Keepalive { at, vote: None }
    }
}

/// The last attempt to give the thread a connection.
struct Attempt {
    started: Instant,
    /// Held by the attempt, then by the connection.
    token: Weak<()>,
}

impl Repeater {
    /// A leader sends something to a follower, under `vote`.
    pub(super) fn record_send(&self, vote: Vote) {
        self.sent.set(Some(vote));
    }

    /// Ends the thread, which is not to take this for a busy core.
    pub(super) fn stop(&self) {
        *self.keepalive.lock() = Keepalive::default();
        self.thread.take();
    }

    /// Has the thread get a connection to `target`, where it has none.
    fn ensure_connection(&self, shared: &Rc<Shared>, target: &Target, period: Duration) {
        let mut connections = self.attempts.borrow_mut();
        let connect_timeout = Duration::from_millis(PEER_CONNECT_MS);
        let is_current = |last: &Attempt| {
            last.token.strong_count() > 0 || last.started.elapsed() < connect_timeout
        };
        if connections.get(target).is_some_and(is_current) {
            return;
        }
        let token = Arc::new(());
        let attempt = Attempt {
            started: Instant::now(),
            token: Arc::downgrade(&token),
        };
        connections.insert(target.clone(), attempt);
        drop(connections);
        let link = Link::new(shared.local.clone(), target.clone());
        let shared = shared.clone();
        rt::spawn(async move {
            let connected = net::with_timeout(connect_timeout, link.connect()).await;
            let Some(Ok((channel, reader))) = connected else {
                return;
            };
            drop(reader);
            // What broke meanwhile is made anew.
            if let Ok(stream) = channel.detach()
                && !shared.is_stopping()
            {
                shared
                    .repeater
                    .add_connection(HeartbeatConnection::new(stream, token), period);
            }
        });
    }

    /// Gives a connection to the thread, which begins with the first.
    fn add_connection(&self, connection: HeartbeatConnection, period: Duration) {
        let mut thread = self.thread.borrow_mut();
        if thread.is_none() {
            let (sender, receiver) = unbounded();
            let keepalive = self.keepalive.clone();
            let spawned = std::thread::Builder::new()
                .name("heartbeat".into())
                .spawn(move || repeat(&receiver, &keepalive, period));
            if let Err(error) = spawned {
                return tracing::warn!("cannot start the heartbeat thread: {error}");
            }
            *thread = Some(sender);
        }
        if let Some(thread) = &*thread {
            // The thread ends after this.
            let _ = thread.send(connection);
        }
    }
}

/// Shows the thread that the core lives, and sees to its connections, until the transport stops.
pub(super) async fn run_keepalive(shared: Rc<Shared>, heartbeat: Duration) {
    // In this time a leader sends something.
    let period = 2 * heartbeat;
    let mut last_led = None;
    while !shared.is_stopping() {
        let repeater = &shared.repeater;
        let now = CoreInstant::now();
        if let Some(vote) = repeater.sent.take() {
            last_led = Some((vote, now));
        }
        let leads = |&(_, at): &(Vote, CoreInstant)| now - at < 2 * period && shared.leads();
        last_led = last_led.filter(leads);
        *repeater.keepalive.lock() = Keepalive {
            at: now.real,
            vote: last_led.map(|(vote, _)| vote),
        };
        if last_led.is_some() {
            let followers = shared.followers();
            let mut connections = repeater.attempts.borrow_mut();
            connections.retain(|target, _| followers.contains(target));
            drop(connections);
            for follower in &followers {
                repeater.ensure_connection(&shared, follower, period);
            }
        }
        rt::sleep(period).await;
    }
}

/// The thread. Sleeps while there is nobody to tell anything, and looks at the core every `period`
/// otherwise.
fn repeat(
    incoming: &Receiver<HeartbeatConnection>,
    keepalive: &Mutex<Keepalive>,
    period: Duration,
) {
    let busy_max = Duration::from_millis(LEADER_BUSY_MS_MAX);
    let mut connections: Vec<HeartbeatConnection> = Vec::new();
    // In answer to this one a later one was named.
    let mut outvoted = None;
    loop {
        let next = match connections.is_empty() {
            true => incoming.recv().map_err(|_| RecvTimeoutError::Disconnected),
            false => incoming.recv_timeout(period),
        };
        match next {
            Ok(connection) => {
                connections.push(connection);
                continue;
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        let Keepalive { at, vote } = *keepalive.lock();
        let stalled_for = at.elapsed();
        let Some(vote) = vote.filter(|_| stalled_for < busy_max) else {
            connections.clear();
            continue;
        };
        connections.retain_mut(|connection| {
            let polled = connection.poll_responses();
            if matches!(polled, Ok(true)) {
                outvoted = Some(vote);
            }
            polled.is_ok()
        });
        if stalled_for >= 2 * period && outvoted != Some(vote) {
            connections.retain_mut(|connection| connection.send_heartbeat(vote).is_ok());
        }
    }
}

/// A connection of the thread's to one follower.
pub(super) struct HeartbeatConnection {
    stream: Box<dyn Duplex>,
    deframer: Deframer,
    sent: u64,
    _token: Arc<()>,
}

impl HeartbeatConnection {
    pub(super) fn new(stream: Box<dyn Duplex>, token: Arc<()>) -> HeartbeatConnection {
        HeartbeatConnection {
            stream,
            deframer: Deframer::new(PEER_VOTE_BYTES_MAX),
            sent: 0,
            _token: token,
        }
    }

    /// Looks at the answers that have come. Answers whether one names a later vote.
    ///
    /// # Errors
    /// Where the connection is of no further use.
    pub(super) fn poll_responses(&mut self) -> io::Result<bool> {
        let mut outvoted = false;
        let mut buffer = [0; 1024];
        loop {
            let count = match self.stream.read(&mut buffer) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(outvoted),
                Err(error) => return Err(error),
            };
            let response = |frame: super::frame::Frame| {
                let response = wire::decode_append_response(&frame.payload);
                let is_higher = matches!(response, Ok(AppendEntriesResponse::HigherVote(_)));
                outvoted |= frame.kind == RESPONSE && is_higher;
            };
            let fed = self.deframer.feed(&buffer[..count], response);
            fed.map_err(io::Error::other)?;
        }
    }

    /// Sends a heartbeat that says nothing but who leads.
    ///
    /// # Errors
    /// As write(2); where the follower has long read nothing.
    pub(super) fn send_heartbeat(&mut self, vote: Vote) -> io::Result<()> {
        let request = AppendEntriesRequest {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        self.sent += 1;
        let mut frame = Vec::with_capacity(128);
        put_frame(&mut frame, Kind::Heartbeat as u8, self.sent, |out| {
            wire::put_append(out, &request);
        });
        self.stream.write_all(&frame)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    /// A repeated heartbeat must not truncate, commit or confirm anything at a follower.
    #[test]
    fn repeated_heartbeats_carry_no_log_state_and_stop_if_the_core_hangs() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let leader = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        leader.set_nonblocking(true).unwrap();
        let (mut follower, _) = listener.accept().unwrap();
        follower
            .set_read_timeout(Some(Duration::from_secs(60)))
            .unwrap();
        let (repeater, vote) = (Repeater::default(), Vote::new_committed(3, 1));
        repeater.keepalive.lock().vote = Some(vote);
        let connection = HeartbeatConnection::new(Box::new(leader), Arc::default());
        repeater.add_connection(connection, Duration::from_millis(10));

        let (mut bytes, mut heartbeats) = (Vec::new(), 0);
        let bytes_max = LEADER_BUSY_MS_MAX * 100;
        let count = (&mut follower)
            .take(bytes_max)
            .read_to_end(&mut bytes)
            .unwrap();
        assert!((count as u64) < bytes_max, "it never stops");
        let check = |frame: super::super::frame::Frame| {
            let request = wire::decode_append(&frame.payload).unwrap();
            assert_eq!((frame.kind, request.vote), (Kind::Heartbeat as u8, vote));
            assert_eq!((request.prev_log_id, request.leader_commit), (None, None));
            assert!(request.entries.is_empty());
            heartbeats += 1;
        };
        Deframer::new(PEER_VOTE_BYTES_MAX)
            .feed(&bytes, check)
            .unwrap();
        assert!(heartbeats > 0);
    }
}
