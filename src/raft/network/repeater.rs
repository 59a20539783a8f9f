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
use crate::rt::{self, Moment, net};
use crate::sync::Mutex;

use super::channel::Duplex;
use super::frame::{Deframer, put_frame};
use super::lane::{ANSWER, Kind};
use super::link::{Link, Target};
use super::transport::Shared;

/// The core's side.
#[derive(Default)]
pub(super) struct Repeater {
    /// Under which vote something was sent to followers since the last sign of life.
    sent: Cell<Option<Vote>>,
    sign: Arc<Mutex<Sign>>,
    thread: RefCell<Option<Sender<Line>>>,
    lines: RefCell<BTreeMap<Target, Attempt>>,
}

/// The core's last sign of life.
#[derive(Clone, Copy)]
struct Sign {
    at: Instant,
    /// The vote under which this node led.
    vote: Option<Vote>,
}

impl Default for Sign {
    fn default() -> Self {
        let at = Instant::now();
        Sign { at, vote: None }
    }
}

/// The last attempt to give the thread a connection.
struct Attempt {
    begun: Instant,
    /// Held by the attempt, then by the connection.
    held: Weak<()>,
}

impl Repeater {
    /// A leader sends something to a follower, under `vote`.
    pub(super) fn sends(&self, vote: Vote) {
        self.sent.set(Some(vote));
    }

    /// Ends the thread, which is not to take this for a busy core.
    pub(super) fn stop(&self) {
        *self.sign.lock() = Sign::default();
        self.thread.take();
    }

    /// Has the thread get a connection to `target`, where it has none.
    fn reach(&self, shared: &Rc<Shared>, target: &Target, period: Duration) {
        let mut lines = self.lines.borrow_mut();
        let again = Duration::from_millis(PEER_CONNECT_MS);
        let has = |last: &Attempt| last.held.strong_count() > 0 || last.begun.elapsed() < again;
        if lines.get(target).is_some_and(has) {
            return;
        }
        let held = Arc::new(());
        let attempt = Attempt {
            begun: Instant::now(),
            held: Arc::downgrade(&held),
        };
        lines.insert(target.clone(), attempt);
        drop(lines);
        let link = Link::new(shared.own.clone(), target.clone());
        let shared = shared.clone();
        rt::spawn(async move {
            let connected = net::within(again, link.connect()).await;
            let Some(Ok((channel, reader))) = connected else {
                return;
            };
            drop(reader);
            // What broke meanwhile is made anew.
            if let Ok(way) = channel.detach()
                && !shared.is_stopping()
            {
                shared.repeater.hand_over(Line::new(way, held), period);
            }
        });
    }

    /// Gives a connection to the thread, which begins with the first.
    fn hand_over(&self, line: Line, period: Duration) {
        let mut thread = self.thread.borrow_mut();
        if thread.is_none() {
            let (sender, receiver) = unbounded();
            let sign = self.sign.clone();
            let began = std::thread::Builder::new()
                .name("heartbeat".into())
                .spawn(move || repeat(&receiver, &sign, period));
            if let Err(error) = began {
                return tracing::warn!("cannot start the heartbeat thread: {error}");
            }
            *thread = Some(sender);
        }
        if let Some(thread) = &*thread {
            // The thread ends after this.
            let _ = thread.send(line);
        }
    }
}

/// Shows the thread that the core lives, and sees to its connections, until the transport stops.
pub(super) async fn show_life(shared: Rc<Shared>, heartbeat: Duration) {
    // In this time a leader sends something.
    let period = 2 * heartbeat;
    let mut led = None;
    while !shared.is_stopping() {
        let repeater = &shared.repeater;
        let now = Moment::now();
        if let Some(vote) = repeater.sent.take() {
            led = Some((vote, now));
        }
        let leads = |&(_, at): &(Vote, Moment)| now - at < 2 * period && shared.leads();
        led = led.filter(leads);
        *repeater.sign.lock() = Sign {
            at: now.real,
            vote: led.map(|(vote, _)| vote),
        };
        if led.is_some() {
            let followers = shared.followers();
            let mut lines = repeater.lines.borrow_mut();
            lines.retain(|target, _| followers.contains(target));
            drop(lines);
            for follower in &followers {
                repeater.reach(&shared, follower, period);
            }
        }
        rt::sleep(period).await;
    }
}

/// The thread. Sleeps while there is nobody to tell anything, and looks at the core every `period`
/// otherwise.
fn repeat(handed: &Receiver<Line>, sign: &Mutex<Sign>, period: Duration) {
    let busy_max = Duration::from_millis(LEADER_BUSY_MS_MAX);
    let mut lines: Vec<Line> = Vec::new();
    // In answer to this one a later one was named.
    let mut outvoted = None;
    loop {
        let next = match lines.is_empty() {
            true => handed.recv().map_err(|_| RecvTimeoutError::Disconnected),
            false => handed.recv_timeout(period),
        };
        match next {
            Ok(line) => {
                lines.push(line);
                continue;
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        let Sign { at, vote } = *sign.lock();
        let silence = at.elapsed();
        let Some(vote) = vote.filter(|_| silence < busy_max) else {
            lines.clear();
            continue;
        };
        lines.retain_mut(|line| {
            let heard = line.hear();
            if matches!(heard, Ok(true)) {
                outvoted = Some(vote);
            }
            heard.is_ok()
        });
        if silence >= 2 * period && outvoted != Some(vote) {
            lines.retain_mut(|line| line.tell(vote).is_ok());
        }
    }
}

/// A connection of the thread's to one follower.
pub(super) struct Line {
    way: Box<dyn Duplex>,
    deframer: Deframer,
    told: u64,
    _held: Arc<()>,
}

impl Line {
    pub(super) fn new(way: Box<dyn Duplex>, held: Arc<()>) -> Line {
        Line {
            way,
            deframer: Deframer::new(PEER_VOTE_BYTES_MAX),
            told: 0,
            _held: held,
        }
    }

    /// Looks at the answers that have come. Answers whether one names a later vote.
    ///
    /// # Errors
    /// Where the connection is of no further use.
    pub(super) fn hear(&mut self) -> io::Result<bool> {
        let mut outvoted = false;
        let mut buffer = [0; 1024];
        loop {
            let count = match self.way.read(&mut buffer) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(outvoted),
                Err(error) => return Err(error),
            };
            let answer = |frame: super::frame::Frame| {
                let answer = wire::appended(&frame.payload);
                let later = matches!(answer, Ok(AppendEntriesResponse::HigherVote(_)));
                outvoted |= frame.kind == ANSWER && later;
            };
            let fed = self.deframer.feed(&buffer[..count], answer);
            fed.map_err(io::Error::other)?;
        }
    }

    /// Sends a heartbeat that says nothing but who leads.
    ///
    /// # Errors
    /// As write(2); where the follower has long read nothing.
    pub(super) fn tell(&mut self, vote: Vote) -> io::Result<()> {
        let request = AppendEntriesRequest {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        self.told += 1;
        let mut frame = Vec::with_capacity(128);
        put_frame(&mut frame, Kind::Heartbeat as u8, self.told, |out| {
            wire::put_append(out, &request);
        });
        self.way.write_all(&frame)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    /// A repeated heartbeat must not truncate, commit or confirm anything at a follower.
    #[test]
    fn a_repeated_heartbeat_says_nothing_about_the_log_and_ends_with_a_hung_core() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let leader = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        leader.set_nonblocking(true).unwrap();
        let (mut follower, _) = listener.accept().unwrap();
        follower
            .set_read_timeout(Some(Duration::from_secs(60)))
            .unwrap();
        let (repeater, vote) = (Repeater::default(), Vote::new_committed(3, 1));
        repeater.sign.lock().vote = Some(vote);
        let line = Line::new(Box::new(leader), Arc::default());
        repeater.hand_over(line, Duration::from_millis(10));

        let (mut bytes, mut heartbeats) = (Vec::new(), 0);
        let bytes_max = LEADER_BUSY_MS_MAX * 100;
        let count = (&mut follower)
            .take(bytes_max)
            .read_to_end(&mut bytes)
            .unwrap();
        assert!((count as u64) < bytes_max, "it never stops");
        let check = |frame: super::super::frame::Frame| {
            let request = wire::append(&frame.payload).unwrap();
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
