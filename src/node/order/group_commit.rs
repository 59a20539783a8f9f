//! Group commit: decides when to propose the next Raft log entry.
//!
//! An entry costs every node a write, an fsync and two messages, so fewer and larger ones are better.
//!
//! - A single node proposes the next entry as soon as the last write completes.
//! - In a cluster, an entry commits some time after the local write. If that delay is short relative to the write, as
//!   within a rack, the next entry waits for the commit. If it is long, as between sites, the next entry is proposed as
//!   soon as the local write completes.
//! - After a commit, clients get their replies and send their next commands. An entry proposed at once would miss those
//!   commands, and divide the clients into two halves that take turns. So the next entry waits for as many commands as
//!   were just answered, for at most half of the average time from proposal to commit. This wait is the *batch window*.
//!   A single client never waits.
//! - If the round trip to the quorum is long (the quorum is *distant*), a command should not wait for another entry's
//!   round trip. Entries are then pipelined, evenly spaced over the round trip, and no closer than the local write
//!   takes.

use std::time::{Duration, Instant};

use crate::base::clock::moving_average;
use crate::base::limits::{BATCH_WINDOW_MS_MAX, DISTANT_QUORUM_US_MIN, ENTRIES_PIPELINED_MAX};

/// The batch window lasts at most the average time from proposal to commit, divided by this.
const BATCH_WINDOW_DIVISOR: u32 = 2;

/// Decides when the leader proposes, from the measured latency of its entries. One entry at a time is measured.
#[derive(Default)]
pub struct GroupCommit {
    sample: Option<EntrySample>,
    /// The average time from an entry's proposal until it is written to the local log.
    write_time: Duration,
    /// The average time from the local write to the commit.
    write_to_commit_time: Duration,
    /// The average time from proposal to local fsync. An entry that did not wait for the disk counts as zero.
    sync_time: Duration,
    /// The recent minimum of `write_to_commit_time`: the network latency, without queueing under load.
    quorum_latency: Duration,
    last_proposed_at: Option<Instant>,
    batch_window: Option<BatchWindow>,
}

/// How many commands the next entry waits for, and until when.
struct BatchWindow {
    commands: usize,
    until: Instant,
}

/// The timestamps of the entry whose latency is being measured. `tag` is the local id of its proposal.
struct EntrySample {
    tag: u64,
    sync: bool,
    proposed_at: Instant,
    written_at: Option<Instant>,
}

impl GroupCommit {
    /// Records that an entry was proposed. With `sync`, a call to [`GroupCommit::on_local_write_done`] follows.
    pub fn on_proposed(&mut self, tag: u64, sync: bool, now: Instant) {
        self.last_proposed_at = Some(now);
        self.sample.get_or_insert(EntrySample {
            tag,
            sync,
            proposed_at: now,
            written_at: None,
        });
    }

    /// Whether an entry in flight is being measured.
    pub fn is_measuring(&self) -> bool {
        self.sample.is_some()
    }

    /// Records that the newest entry was written locally.
    pub fn on_local_write_done(&mut self, now: Instant) {
        if let Some(sample) = &mut self.sample {
            sample.written_at.get_or_insert(now);
        }
    }

    /// Records that an entry was committed or has failed.
    pub fn on_entry_done(&mut self, tag: u64, now: Instant) {
        let Some(sample) = self.sample.take_if(|sample| sample.tag == tag) else {
            return;
        };
        // The entry may have committed before the local write, if a quorum of followers was faster than this disk.
        let written = sample.written_at.unwrap_or(now);
        self.write_time = moving_average(self.write_time, written - sample.proposed_at);
        self.write_to_commit_time = moving_average(self.write_to_commit_time, now - written);
        self.sync_time = moving_average(
            self.sync_time,
            sample
                .written_at
                .map_or(Duration::from_nanos(1), |at| at - sample.proposed_at),
        );
        // The estimate of the quorum's latency drops to a lower sample at once, but rises only slowly.
        let remote = now
            - if sample.sync {
                written
            } else {
                sample.proposed_at
            };
        self.quorum_latency = remote.min(self.quorum_latency + remote / 16);
    }

    /// The earliest time to propose the next entry while others are in flight; `None` unless the quorum is distant.
    pub fn next_pipelined_proposal_time(&self) -> Option<Instant> {
        let is_distant = self.quorum_latency >= Duration::from_micros(DISTANT_QUORUM_US_MIN)
            && self.quorum_latency >= self.sync_time;
        let gap = ((self.write_time + self.write_to_commit_time) / ENTRIES_PIPELINED_MAX as u32)
            .max(self.sync_time);
        self.last_proposed_at
            .filter(|_| is_distant)
            .map(|last| last + gap)
    }

    pub fn quorum_latency(&self) -> Duration {
        self.quorum_latency
    }

    /// After a commit, makes the next entry wait for `commands` commands: those just answered plus those queued.
    pub fn open_batch_window(&mut self, commands: usize, now: Instant) {
        let delay_max = (self.write_time + self.write_to_commit_time) / BATCH_WINDOW_DIVISOR;
        let delay_max = delay_max.min(Duration::from_millis(BATCH_WINDOW_MS_MAX));
        self.batch_window = self.waits_for_commit().then(|| BatchWindow {
            commands,
            until: now + delay_max,
        });
    }

    /// The time until which to delay the next entry, given that `commands` commands are queued; `None` for no delay.
    pub fn delay_deadline(&mut self, commands: usize, now: Instant) -> Option<Instant> {
        self.batch_window
            .take_if(|window| window.commands <= commands || window.until <= now);
        self.batch_window.as_ref().map(|window| window.until)
    }

    /// Whether the next entry should wait until the previous one is committed, rather than only written locally.
    pub fn waits_for_commit(&self) -> bool {
        self.write_to_commit_time * 2 < self.write_time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn simulate_entries(group_commit: &mut GroupCommit, count: u64, write_us: u64, commit_us: u64) {
        let mut now = Instant::now();
        for tag in 0..count {
            group_commit.on_proposed(tag, true, now);
            // A second entry in flight is not sampled.
            group_commit.on_proposed(tag + 1, true, now);
            now += Duration::from_micros(write_us);
            group_commit.on_local_write_done(now);
            now += Duration::from_micros(commit_us);
            group_commit.on_local_write_done(now);
            group_commit.on_entry_done(tag, now);
        }
    }

    #[test]
    fn next_entry_waits_for_commit_only_if_it_follows_the_write_closely() {
        let mut group_commit = GroupCommit::default();
        assert!(!group_commit.waits_for_commit());
        simulate_entries(&mut group_commit, 20, 400, 100);
        assert!(group_commit.waits_for_commit());
        simulate_entries(&mut group_commit, 20, 400, 1000);
        assert!(!group_commit.waits_for_commit());
        simulate_entries(&mut group_commit, 40, 400, 100);
        assert!(group_commit.waits_for_commit());
    }

    #[test]
    fn entries_are_pipelined_to_a_distant_quorum_only() {
        let gap = |group_commit: &GroupCommit| {
            Some(group_commit.next_pipelined_proposal_time()? - group_commit.last_proposed_at?)
        };
        let mut group_commit = GroupCommit::default();
        simulate_entries(&mut group_commit, 40, 100, 200);
        assert_eq!(gap(&group_commit), None);
        simulate_entries(&mut group_commit, 1, 100, 4000);
        assert_eq!(
            gap(&group_commit),
            None,
            "one slow commit does not make the quorum distant"
        );
        simulate_entries(&mut group_commit, 200, 100, 15_900);
        assert!((999..=1000).contains(&gap(&group_commit).unwrap().as_micros()));
        simulate_entries(&mut group_commit, 200, 3000, 13_000);
        assert!((2999..=3000).contains(&gap(&group_commit).unwrap().as_micros()));
        simulate_entries(&mut group_commit, 1, 100, 200);
        assert_eq!(gap(&group_commit), None);
    }

    #[test]
    fn next_entry_waits_for_answered_clients_until_a_deadline() {
        let (mut group_commit, now) = (GroupCommit::default(), Instant::now());
        let after = |us| now + Duration::from_micros(us);
        group_commit.open_batch_window(10, now);
        assert_eq!(
            group_commit.delay_deadline(1, now),
            None,
            "entries are not delayed before any latency was measured"
        );
        simulate_entries(&mut group_commit, 20, 500, 100);
        group_commit.open_batch_window(10, now);
        assert_eq!(group_commit.delay_deadline(9, after(150)), Some(after(300)));
        assert_eq!(
            group_commit.delay_deadline(10, after(150)),
            None,
            "the delay ends once all expected commands have arrived"
        );
        assert_eq!(
            group_commit.delay_deadline(1, after(160)),
            None,
            "a batch window that has ended does not reopen"
        );
        group_commit.open_batch_window(10, now);
        assert_eq!(
            group_commit.delay_deadline(1, after(300)),
            None,
            "the delay ends at the deadline"
        );
        simulate_entries(&mut group_commit, 40, 400, 1000);
        group_commit.open_batch_window(10, now);
        assert_eq!(
            group_commit.delay_deadline(1, now),
            None,
            "entries are not delayed if the commit takes long after the write"
        );
    }

    #[test]
    fn a_disk_stall_does_not_stretch_later_batch_windows() {
        let (mut group_commit, now) = (GroupCommit::default(), Instant::now());
        simulate_entries(&mut group_commit, 1, 3_000_000, 100);
        group_commit.open_batch_window(2, now);
        let deadline = now + Duration::from_millis(BATCH_WINDOW_MS_MAX);
        assert_eq!(group_commit.delay_deadline(1, now), Some(deadline));
    }
}
