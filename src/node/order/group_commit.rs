//! Group commit: when to propose the next entry.
//!
//! An entry costs every node a write, an fsync and two messages, so fewer and larger ones are better.
//!
//! - A single node proposes the next entry as soon as the last write completes.
//! - In a cluster, an entry commits some time after the local write. If that delay is short relative to the
//!   write, as within a rack, the next entry waits for the commit. If it is long, as between sites, the next
//!   entry is proposed at once.
//! - After a commit, clients get their replies and send again. An immediate entry would miss them and split
//!   the clients into two alternating halves. So it waits for as many commands as were just answered, for at
//!   most half an entry's latency. A single client never waits.
//! - If the quorum is distant, a command should not wait for another entry's round trip. Entries are then pipelined,
//!   evenly spaced over the round trip, and no closer than the local write takes.

use std::time::{Duration, Instant};

use crate::clock::usual;
use crate::limits::{DISTANT_US_MIN, ENTRIES_PIPELINED_MAX};

/// The next entry waits for more commands for one part in so many of an entry's usual time.
const COLLECTING_SHARE: u32 = 2;

/// The latency of the leader's entries, sampled one at a time.
#[derive(Default)]
pub struct GroupCommit {
    measured: Option<Measured>,
    /// Usually: from the proposal until the entry is written here, and from there until it is
    /// committed.
    write: Duration,
    rest: Duration,
    /// As `write`, but nothing for an entry that the disk was not waited for.
    sync: Duration,
    /// The least of `rest` lately: the network's part of it, without the queues that load builds.
    distance: Duration,
    last_proposed: Option<Instant>,
    collecting: Option<Collecting>,
}

/// How many commands the next entry waits for, and until when.
struct Collecting {
    commands: usize,
    until: Instant,
}

struct Measured {
    tag: u64,
    sync: bool,
    proposed: Instant,
    written: Option<Instant>,
}

impl GroupCommit {
    /// An entry was proposed. With `sync`, [`GroupCommit::written`] follows.
    pub fn proposed(&mut self, tag: u64, sync: bool, now: Instant) {
        self.last_proposed = Some(now);
        self.measured.get_or_insert(Measured {
            tag,
            sync,
            proposed: now,
            written: None,
        });
    }

    /// The newest entry was written here.
    pub fn written(&mut self, now: Instant) {
        if let Some(measured) = &mut self.measured {
            measured.written.get_or_insert(now);
        }
    }

    /// An entry has ended, one way or the other.
    pub fn ended(&mut self, tag: u64, now: Instant) {
        let Some(measured) = self.measured.take_if(|measured| measured.tag == tag) else {
            return;
        };
        // A quorum of others may have been quicker than this node's disk.
        let written = measured.written.unwrap_or(now);
        self.write = usual(self.write, written - measured.proposed);
        self.rest = usual(self.rest, now - written);
        self.sync = usual(
            self.sync,
            measured
                .written
                .map_or(Duration::from_nanos(1), |at| at - measured.proposed),
        );
        // It falls at once, and rises slowly.
        let remote = now
            - if measured.sync {
                written
            } else {
                measured.proposed
            };
        self.distance = remote.min(self.distance + remote / 16);
    }

    /// When the next entry may follow those in flight; `None` unless the quorum is distant.
    pub fn pipelines_at(&self) -> Option<Instant> {
        let is_distant =
            self.distance >= Duration::from_micros(DISTANT_US_MIN) && self.distance >= self.sync;
        let gap = ((self.write + self.rest) / ENTRIES_PIPELINED_MAX as u32).max(self.sync);
        self.last_proposed
            .filter(|_| is_distant)
            .map(|last| last + gap)
    }

    /// An entry was committed, with which `commands` were answered, or which wait for the next: as many
    /// may be there again soon.
    pub fn collect(&mut self, commands: usize, now: Instant) {
        let longest = (self.write + self.rest) / COLLECTING_SHARE;
        self.collecting = self.waits_for_commit().then(|| Collecting {
            commands,
            until: now + longest,
        });
    }

    /// Until when the next entry waits for more, while `commands` stand in the queue.
    pub fn collects_until(&mut self, commands: usize, now: Instant) -> Option<Instant> {
        self.collecting
            .take_if(|collecting| collecting.commands <= commands || collecting.until <= now);
        self.collecting.as_ref().map(|collecting| collecting.until)
    }

    /// Whether the next entry should wait for the commit of the one that was written.
    pub fn waits_for_commit(&self) -> bool {
        self.rest * 2 < self.write
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(group_commit: &mut GroupCommit, count: u64, write_us: u64, rest_us: u64) {
        let mut now = Instant::now();
        for tag in 0..count {
            group_commit.proposed(tag, true, now);
            // One that leaves meanwhile is not measured.
            group_commit.proposed(tag + 1, true, now);
            now += Duration::from_micros(write_us);
            group_commit.written(now);
            now += Duration::from_micros(rest_us);
            group_commit.written(now);
            group_commit.ended(tag, now);
        }
    }

    #[test]
    fn a_commit_is_waited_for_where_it_follows_soon() {
        let mut group_commit = GroupCommit::default();
        assert!(!group_commit.waits_for_commit());
        entries(&mut group_commit, 20, 400, 100);
        assert!(group_commit.waits_for_commit());
        entries(&mut group_commit, 20, 400, 1000);
        assert!(!group_commit.waits_for_commit());
        entries(&mut group_commit, 40, 400, 100);
        assert!(group_commit.waits_for_commit());
    }

    #[test]
    fn entries_are_pipelined_to_a_distant_quorum_only() {
        let gap = |group_commit: &GroupCommit| {
            Some(group_commit.pipelines_at()? - group_commit.last_proposed?)
        };
        let mut group_commit = GroupCommit::default();
        entries(&mut group_commit, 40, 100, 200);
        assert_eq!(gap(&group_commit), None);
        entries(&mut group_commit, 1, 100, 4000);
        assert_eq!(gap(&group_commit), None, "one slow commit is no distance");
        entries(&mut group_commit, 200, 100, 15_900);
        assert!((999..=1000).contains(&gap(&group_commit).unwrap().as_micros()));
        entries(&mut group_commit, 200, 3000, 13_000);
        assert!((2999..=3000).contains(&gap(&group_commit).unwrap().as_micros()));
        entries(&mut group_commit, 1, 100, 200);
        assert_eq!(gap(&group_commit), None);
    }

    #[test]
    fn an_entry_waits_for_those_who_were_answered_but_not_for_long() {
        let (mut group_commit, now) = (GroupCommit::default(), Instant::now());
        let after = |us| now + Duration::from_micros(us);
        group_commit.collect(10, now);
        assert_eq!(
            group_commit.collects_until(1, now),
            None,
            "nothing was measured yet"
        );
        entries(&mut group_commit, 20, 500, 100);
        group_commit.collect(10, now);
        assert_eq!(group_commit.collects_until(9, after(150)), Some(after(300)));
        assert_eq!(
            group_commit.collects_until(10, after(150)),
            None,
            "all are there"
        );
        assert_eq!(
            group_commit.collects_until(1, after(160)),
            None,
            "they were, once"
        );
        group_commit.collect(10, now);
        assert_eq!(
            group_commit.collects_until(1, after(300)),
            None,
            "time is over"
        );
        entries(&mut group_commit, 40, 400, 1000);
        group_commit.collect(10, now);
        assert_eq!(
            group_commit.collects_until(1, now),
            None,
            "no entry waits here"
        );
    }
}
