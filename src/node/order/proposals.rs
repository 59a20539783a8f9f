//! The Raft log entries that this node has proposed, and when it may propose the next one. A *tag* is the local number
//! that identifies a proposal until it commits or fails.

use std::cell::OnceCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::channel::oneshot;

use crate::base::limits::{ENTRIES_IN_FLIGHT, ENTRIES_PIPELINED_MAX, SYNC_NOTICE_BYTES_MAX};
use crate::command::{Route, by_id, mutation};
use crate::node::raft_status::{Proposer, RaftRole, RaftStatus};

use super::batching::BuiltEntry;
use super::forwarded::ForwardResponder;
use super::group_commit::GroupCommit;
use super::renewals::{PipelinedReads, Renewals, SlotFilter, commands_of_batches};

/// How soon to check again whether the Raft group has appended the previous entry.
const APPEND_POLL_INTERVAL: Duration = Duration::from_micros(100);

/// An entry that this node has proposed, and that has neither committed nor failed yet.
pub struct Proposal {
    tag: u64,
    pub term: u64,
    pub responders: Vec<Rc<ForwardResponder>>,
    pub renewals: Renewals,
    /// Computed when a sync notice first depends on it.
    changes_catalog: OnceCell<bool>,
    /// The followers' requests for a read index that wait for this entry to commit.
    pub read_waiters: Vec<oneshot::Sender<()>>,
}

#[derive(Default)]
pub struct Proposals {
    in_flight: VecDeque<Proposal>,
    /// The cluster version has sync notices.
    pub allows_sync_notices: bool,
    next_tag: u64,
    /// The entry in flight is written locally, so the next may be proposed while it is replicated and applied.
    is_local_write_done: bool,
    group_commit: GroupCommit,
    /// Disables the pipelining of entries that is otherwise used when the round trip to the quorum is long. Set in
    /// tests, because pipelining depends on timing.
    is_pipelining_disabled: bool,
    /// The log's last index when the latest entry was proposed, while entries are pipelined.
    last_index_at_proposal: u64,
    /// The time until which the next entry waits for more commands.
    delay_deadline: Option<Instant>,
}

impl Proposals {
    #[cfg(test)]
    pub fn without_pipelining() -> Self {
        Proposals {
            is_pipelining_disabled: true,
            ..Proposals::default()
        }
    }

    pub fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    pub fn next_tag(&self) -> u64 {
        self.next_tag
    }

    /// Whether another entry may be proposed now. If only the spacing of pipelined entries prevents it, sets
    /// `delay_deadline` to the time of the next attempt.
    pub fn may_propose(
        &mut self,
        group: &impl Proposer,
        role: RaftRole,
        commands_waiting: impl FnOnce() -> usize,
    ) -> bool {
        let Some(at) = self.next_pipelined_proposal_time(role) else {
            return self.has_in_flight_capacity();
        };
        // Allow twice as many entries in flight as pipelining aims for, so that one late commit does not hold up the
        // next entries.
        if self.in_flight.len() >= 2 * ENTRIES_PIPELINED_MAX {
            return false;
        }
        if self.in_flight.is_empty() {
            return true;
        }
        // Wait until the previous entry is appended. Until then it may still be refused, and accepting its successor
        // would reorder writes.
        let now = Instant::now();
        let at = match group.last_index() > self.last_index_at_proposal {
            true => at,
            false => at.max(now + APPEND_POLL_INTERVAL),
        };
        if at > now && commands_waiting() > 0 {
            self.delay_deadline = Some(at);
        }
        at <= now
    }

    /// Records that the entry with [`Proposals::next_tag`] is about to be proposed.
    pub fn start(&mut self, group: &impl Proposer, status: RaftStatus, entry: BuiltEntry) {
        if self.next_pipelined_proposal_time(status.role).is_some() {
            self.last_index_at_proposal = group.last_index();
        } else {
            assert!(
                self.has_in_flight_capacity(),
                "an entry must be written before the next is proposed"
            );
        }
        let tag = self.next_tag;
        self.next_tag += 1;
        self.is_local_write_done = false;
        if status.role != RaftRole::Standalone {
            self.group_commit
                .on_proposed(tag, entry.sync, Instant::now());
        }
        let mut reads = PipelinedReads {
            local: entry.batches_with_reads,
            forwarded: None,
        };
        for slots in entry
            .responders
            .iter()
            .filter_map(|one| one.read_slots.get())
        {
            let forwarded = reads
                .forwarded
                .get_or_insert_with(|| SlotFilter::EMPTY.into());
            forwarded.extend(slots);
        }
        let renewals = Renewals::new(entry.payload, reads, !self.in_flight.is_empty());
        self.in_flight.push_back(Proposal {
            tag,
            term: status.term,
            responders: entry.responders,
            renewals,
            changes_catalog: OnceCell::new(),
            read_waiters: Vec::new(),
        });
    }

    /// If the last proposal has a distant follower's batches and should get a sync notice: the round trip to the quorum.
    /// A change of users or settings gets none, so that the leader enforces it by the time it is acknowledged.
    pub fn round_trip_saved_by_notice(&self, role: RaftRole) -> Option<Duration> {
        let is_forwarded = !self.in_flight.back()?.responders.is_empty();
        let bytes = || {
            self.in_flight
                .iter()
                .map(|one| one.renewals.payload().len())
                .sum::<usize>()
        };
        let changes_catalog = |one: &Proposal| {
            *(one.changes_catalog).get_or_init(|| has_write_for_all_shards(one.renewals.payload()))
        };
        let is_wanted = self.allows_sync_notices
            && is_forwarded
            && self.next_pipelined_proposal_time(role).is_some()
            && bytes() <= SYNC_NOTICE_BYTES_MAX
            && !self.in_flight.iter().any(changes_catalog);
        is_wanted.then(|| self.group_commit.quorum_latency())
    }

    /// The stamp of the oldest entry in flight that the encoded `reads` must wait for, if they run at `read_ms`.
    pub fn oldest_conflict_ms(&self, reads: &[u8], read_ms: u64) -> Option<u64> {
        let cached = OnceCell::new();
        let slots = || cached.get_or_init(|| SlotFilter::of_reads(reads));
        let mut entries = self.in_flight.iter().map(|proposal| &proposal.renewals);
        let oldest = entries.find(|entry| entry.conflict_with(read_ms, slots))?;
        Some(oldest.time_ms())
    }

    /// If reads of `slots` at `read_ms` must wait, returns a signal for the commit of the last entry that they wait for.
    /// It is cancelled if that entry fails.
    pub fn subscribe_to_conflicts(
        &mut self,
        slots: &SlotFilter,
        read_ms: u64,
    ) -> Option<oneshot::Receiver<()>> {
        let mut proposals = self.in_flight.iter_mut();
        let last = proposals.rfind(|one| one.renewals.conflict_with(read_ms, || slots))?;
        let (sender, receiver) = oneshot::channel();
        last.read_waiters.push(sender);
        Some(receiver)
    }

    /// Records that a write to the local log has completed. Returns whether that allows another entry to be proposed.
    pub fn on_log_write_done(&mut self, role: RaftRole) -> bool {
        if self.group_commit.is_measuring() {
            self.group_commit.on_local_write_done(Instant::now());
        }
        let may_follow = role == RaftRole::Standalone || !self.group_commit.waits_for_commit();
        self.is_local_write_done = may_follow && !self.in_flight.is_empty();
        self.is_local_write_done
    }

    /// Removes a proposal that has committed or failed.
    pub fn take(&mut self, tag: u64) -> Option<Proposal> {
        let index = self.in_flight.iter().position(|one| one.tag == tag)?;
        self.is_local_write_done = false;
        if self.group_commit.is_measuring() {
            self.group_commit.on_entry_done(tag, Instant::now());
        }
        self.in_flight.remove(index)
    }

    /// After a commit, briefly delays the next entry until `commands` commands are waiting for it (group commit).
    pub fn open_batch_window(&mut self, commands: usize) {
        self.group_commit
            .open_batch_window(commands, Instant::now());
    }

    /// Whether to delay the next entry so that more commands can join it.
    pub fn should_delay(
        &mut self,
        role: RaftRole,
        commands_waiting: impl FnOnce() -> usize,
    ) -> bool {
        let commands = match role {
            RaftRole::Standalone => 0,
            _ if self.next_pipelined_proposal_time(role).is_some() => 0,
            _ => commands_waiting(),
        };
        if commands > 0 {
            self.delay_deadline = self.group_commit.delay_deadline(commands, Instant::now());
        }
        self.delay_deadline.is_some()
    }

    /// Asks for another poll at `at`, when a follower may send its next call.
    pub fn delay_until(&mut self, at: Instant) {
        self.delay_deadline = Some(at);
    }

    /// The remaining group commit delay.
    pub fn commit_delay(&self) -> Option<Duration> {
        let until = self.delay_deadline?;
        Some(until.saturating_duration_since(Instant::now()))
    }

    pub fn is_commit_delay_over(&self) -> bool {
        self.delay_deadline
            .is_some_and(|until| until <= Instant::now())
    }

    pub fn clear_commit_delay(&mut self) {
        self.delay_deadline = None;
    }

    /// Whether another entry may be in flight without pipelining.
    fn has_in_flight_capacity(&self) -> bool {
        self.in_flight.len() < ENTRIES_IN_FLIGHT + usize::from(self.is_local_write_done)
    }

    fn next_pipelined_proposal_time(&self, role: RaftRole) -> Option<Instant> {
        self.group_commit
            .next_pipelined_proposal_time()
            .filter(|_| !self.is_pipelining_disabled && role != RaftRole::Standalone)
    }
}

fn has_write_for_all_shards(payload: &[u8]) -> bool {
    let is_for_all = |id| by_id(id).is_none_or(|spec| matches!(spec.route, Route::WriteAll(_)));
    let Some(mut batches) = commands_of_batches(payload) else {
        return true;
    };
    batches.any(|mut commands| {
        while let Some(header) = mutation::parse_header(commands) {
            if is_for_all(header.id) {
                return true;
            }
            commands = &commands[header.length..];
        }
        false
    })
}
