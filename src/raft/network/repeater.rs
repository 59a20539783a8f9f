//! Sends a leader's heartbeats from a separate thread while the *core* (event-loop thread) that runs Raft is busy.
//!
//! If Raft shares its core with a shard (a keyspace partition), one long command stops the heartbeats, and the
//! followers would elect another leader.
//!
//! The thread has its own connections. The core opens them with the usual handshake and encryption, then passes them to
//! the thread. So the thread is their only writer, and cannot interleave with a frame that the stalled core has half
//! written.
//!
//! As in openraft, a leader's *vote* is its term and node id. The *keepalive* is a timestamp that the core updates
//! regularly, so that the thread can tell when the core has stalled.
//!
//! Invariants
//! - The thread repeats the leader's last vote without any log information, like a duplicated heartbeat. Such a
//!   heartbeat only resets the follower's election timer.
//! - Reads and quorum checks do not count the responses to these heartbeats (`peers::acks`). A response with a
//!   higher vote stops the heartbeats.
//! - Only members get them, and a node of another group rejects them. Like the core's own heartbeats, they are withheld
//!   from a follower whose link for entries has a fault.
//! - The thread sends for at most [`LEADER_BUSY_MS_MAX`] after the core's last keepalive, and only if the node was
//!   leader then.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use openraft::raft::AppendEntriesRequest;

use crate::base::limits::{LEADER_BUSY_MS_MAX, PEER_CONNECT_TIMEOUT_MS, PEER_VOTE_BYTES_MAX};
use crate::base::sync::Mutex;
use crate::raft::types::{AppendResponse, Vote};
use crate::raft::wire;
use crate::rt::{self, CoreInstant};

use super::channel::Duplex;
use super::connection_class::{RESPONSE, RequestKind};
use super::dial::{Dialer, LinkTarget};
use super::frame::{Deframer, put_frame};
use super::transport::TransportState;

/// The core's handle to the heartbeat thread.
#[derive(Default)]
pub(super) struct HeartbeatRepeater {
    /// The leader's vote in the last request sent to a follower. Cleared each time that the keepalive is updated.
    last_sent_vote: Cell<Option<Vote>>,
    keepalive: Arc<Mutex<Keepalive>>,
    /// Passes new connections to the thread. `None` while the thread is not running.
    connection_sender: RefCell<Option<Sender<HeartbeatConnection>>>,
    connect_attempts: RefCell<BTreeMap<LinkTarget, ConnectAttempt>>,
}

/// The last time that the core was seen running.
#[derive(Clone, Copy)]
struct Keepalive {
    updated_at: Instant,
    /// This node's vote, if it was the leader at that time.
    vote: Option<Vote>,
}

impl Default for Keepalive {
    fn default() -> Self {
        let updated_at = Instant::now();
        Keepalive {
            updated_at,
            vote: None,
        }
    }
}

/// The last attempt to open a connection to one follower for the heartbeat thread.
struct ConnectAttempt {
    started_at: Instant,
    /// Whether the follower gets no heartbeats. Its strong count is nonzero while the attempt is in progress or its
    /// connection is open.
    is_withheld: Weak<AtomicBool>,
}

impl HeartbeatRepeater {
    /// Records that the leader sent a follower a request that carries `vote`.
    pub(super) fn record_send(&self, vote: Vote) {
        self.last_sent_vote.set(Some(vote));
    }

    /// Stops the thread. Clears the vote first, so that the thread does not mistake shutdown for a busy core.
    pub(super) fn stop(&self) {
        *self.keepalive.lock() = Keepalive::default();
        self.connection_sender.take();
    }

    /// Opens a connection to `target` for the thread, unless it has one.
    fn ensure_connection(
        &self,
        shared: &Rc<TransportState>,
        target: &LinkTarget,
        period: Duration,
    ) {
        let mut connections = self.connect_attempts.borrow_mut();
        let connect_timeout = Duration::from_millis(PEER_CONNECT_TIMEOUT_MS);
        let is_current = |last: &ConnectAttempt| {
            last.is_withheld.strong_count() > 0 || last.started_at.elapsed() < connect_timeout
        };
        if connections.get(target).is_some_and(is_current) {
            return;
        }
        let is_withheld = Arc::default();
        let attempt = ConnectAttempt {
            started_at: Instant::now(),
            is_withheld: Arc::downgrade(&is_withheld),
        };
        connections.insert(target.clone(), attempt);
        drop(connections);
        let dialer = Dialer::new(shared.local.clone(), target.clone());
        let shared = shared.clone();
        rt::spawn(async move {
            let Ok((channel, reader)) = dialer.connect(None).await else {
                return;
            };
            drop(reader);
            // If the connection has broken, a later `ensure_connection` opens a new one.
            if let Ok(stream) = channel.detach()
                && !shared.is_stopping()
            {
                shared
                    .repeater
                    .add_connection(HeartbeatConnection::new(stream, is_withheld), period);
            }
        });
    }

    fn set_withheld(&self, target: &LinkTarget, is_withheld: bool) {
        let attempts = self.connect_attempts.borrow();
        if let Some(flag) = attempts
            .get(target)
            .and_then(|one| one.is_withheld.upgrade())
        {
            flag.store(is_withheld, Ordering::Relaxed);
        }
    }

    /// Passes a connection to the thread, and starts the thread if needed.
    fn add_connection(&self, connection: HeartbeatConnection, period: Duration) {
        let mut thread = self.connection_sender.borrow_mut();
        if thread.is_none() {
            let (sender, receiver) = unbounded();
            let keepalive = self.keepalive.clone();
            let spawned = rt::spawn_thread("heartbeat", move || {
                heartbeat_loop(&receiver, &keepalive, period)
            });
            if let Err(error) = spawned {
                return tracing::warn!("cannot start the heartbeat thread: {error}");
            }
            *thread = Some(sender);
        }
        if let Some(thread) = &*thread {
            // Cannot fail: the thread runs until this sender is dropped.
            let _ = thread.send(connection);
        }
    }
}

/// Updates the keepalive and maintains the thread's connections, until the transport stops.
pub(super) async fn keepalive_loop(shared: Rc<TransportState>, heartbeat: Duration) {
    // A leader sends at least one request per period.
    let period = 2 * heartbeat;
    let mut last_led = None;
    while !shared.is_stopping() {
        let repeater = &shared.repeater;
        let now = CoreInstant::now();
        if let Some(vote) = repeater.last_sent_vote.take() {
            last_led = Some((vote, now));
        }
        let leads = |&(_, at): &(Vote, CoreInstant)| now - at < 2 * period && shared.is_leader();
        last_led = last_led.filter(leads);
        *repeater.keepalive.lock() = Keepalive {
            updated_at: now.real,
            vote: last_led.map(|(vote, _)| vote),
        };
        if last_led.is_some() {
            let followers = shared.heartbeat_targets();
            let mut connections = repeater.connect_attempts.borrow_mut();
            connections.retain(|target, _| followers.contains(target));
            drop(connections);
            for follower in &followers {
                repeater.ensure_connection(&shared, follower, period);
                repeater.set_withheld(follower, shared.replication_fault(follower).is_some());
            }
        }
        rt::sleep(period).await;
    }
}

/// The thread's main loop. Sleeps while it has no connections, and otherwise checks the keepalive twice per `period`.
fn heartbeat_loop(
    incoming: &Receiver<HeartbeatConnection>,
    keepalive: &Mutex<Keepalive>,
    period: Duration,
) {
    let busy_max = Duration::from_millis(LEADER_BUSY_MS_MAX);
    let mut connections: Vec<HeartbeatConnection> = Vec::new();
    // This leader's vote, if a follower has responded to it with a higher vote. No more heartbeats are sent with it.
    let mut outvoted = None;
    loop {
        let next = match connections.is_empty() {
            true => incoming.recv().map_err(|_| RecvTimeoutError::Disconnected),
            false => incoming.recv_timeout(period / 2),
        };
        match next {
            Ok(connection) => {
                connections.push(connection);
                continue;
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        let Keepalive { updated_at, vote } = *keepalive.lock();
        let stalled_for = updated_at.elapsed();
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
        if stalled_for >= period * 3 / 2 && outvoted != Some(vote) {
            connections.retain_mut(|connection| {
                connection.is_withheld.load(Ordering::Relaxed)
                    || connection.send_heartbeat(vote).is_ok()
            });
        }
    }
}

/// The thread's connection to one follower.
pub(super) struct HeartbeatConnection {
    stream: Box<dyn Duplex>,
    deframer: Deframer,
    heartbeats_sent: u64,
    /// Shared with the core's [`ConnectAttempt`].
    is_withheld: Arc<AtomicBool>,
}

impl HeartbeatConnection {
    pub(super) fn new(
        stream: Box<dyn Duplex>,
        is_withheld: Arc<AtomicBool>,
    ) -> HeartbeatConnection {
        HeartbeatConnection {
            stream,
            deframer: Deframer::new(PEER_VOTE_BYTES_MAX),
            heartbeats_sent: 0,
            is_withheld,
        }
    }

    /// Reads the available responses. Returns whether any of them reports a higher vote, which means that this leader
    /// is deposed.
    ///
    /// # Errors
    /// If the connection is closed or broken.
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
                let is_higher = matches!(response, Ok(AppendResponse::HigherVote(_)));
                outvoted |= frame.kind == RESPONSE && is_higher;
            };
            let fed = self.deframer.feed(&buffer[..count], response);
            fed.map_err(io::Error::other)?;
        }
    }

    /// Sends a heartbeat that carries only the leader's vote.
    ///
    /// # Errors
    /// As write(2), including when the follower has stopped reading and the socket's buffer is full.
    pub(super) fn send_heartbeat(&mut self, vote: Vote) -> io::Result<()> {
        let request = AppendEntriesRequest {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        self.heartbeats_sent += 1;
        let mut frame = Vec::with_capacity(128);
        put_frame(
            &mut frame,
            RequestKind::Heartbeat as u8,
            self.heartbeats_sent,
            |out| {
                wire::put_append_request(out, &request);
            },
        );
        self.stream.write_all(&frame)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    /// A repeated heartbeat must not make a follower truncate its log, advance its commit index or confirm a log
    /// position.
    #[test]
    fn repeated_heartbeats_carry_no_log_state_and_stop_if_the_core_hangs() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let leader = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        leader.set_nonblocking(true).unwrap();
        let (mut follower, _) = listener.accept().unwrap();
        follower
            .set_read_timeout(Some(Duration::from_secs(60)))
            .unwrap();
        let (repeater, vote) = (HeartbeatRepeater::default(), Vote::new_committed(3, 1));
        repeater.keepalive.lock().vote = Some(vote);
        let connection = HeartbeatConnection::new(Box::new(leader), Arc::default());
        repeater.add_connection(connection, Duration::from_millis(10));

        let (mut bytes, mut heartbeats) = (Vec::new(), 0);
        let bytes_max = LEADER_BUSY_MS_MAX * 100;
        let count = (&mut follower)
            .take(bytes_max)
            .read_to_end(&mut bytes)
            .unwrap();
        assert!((count as u64) < bytes_max, "the heartbeats never stop");
        let check = |frame: super::super::frame::Frame| {
            let request = wire::decode_append_request(&frame.payload).unwrap();
            assert_eq!(
                (frame.kind, request.vote),
                (RequestKind::Heartbeat as u8, vote)
            );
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
