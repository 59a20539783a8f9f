//! Implements openraft's log storage traits on top of a [`Log`] and a [`VoteStore`].
//!
//! - openraft's entries are converted to and from log records; payloads are shared, never copied.
//! - Writes complete in order. The log orders its own writes, and a vote is saved only after all earlier appends have
//!   completed. It counts as saved only once this node's promise to its leader has ended (`lease.rs`).
//! - Every storage failure marks the Raft group as failed (*poisons* it) before openraft sees the error.
//! - The commit index is not persisted. After a restart, the next leader commits the entries after this node's last
//!   checkpoint (snapshot) again, and [`Group::wait_leader_and_recovered`] waits for that.
//!
//! [`Group::wait_leader_and_recovered`]: super::Group::wait_leader_and_recovered

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::rc::Rc;

use futures::FutureExt;
use futures::stream::{self, Stream, StreamExt, TryStreamExt};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftLogReader};

use super::applier::VoteStore;
use super::codec;
use super::lease::Lease;
use super::pending_io::PendingIo;
use super::prefetch::placeholder;
use super::proposals::Proposals;
use super::runtime;
use super::types::{self, Entry, LogId, TypeConfig, Vote};
use crate::base::limits::{APPLY_READ_BYTES, REPLICATE_BYTES_MAX};
use crate::rt;
use crate::storage::log::{Log, Record};

/// Adapts a [`Log`] and a [`VoteStore`] to openraft's storage traits. Clones share the same log.
#[derive(Clone)]
pub(super) struct LogStore {
    log: Rc<dyn Log>,
    votes: Rc<dyn VoteStore>,
    /// The last saved vote, cached because replication reads it often.
    vote: Rc<Cell<Option<Vote>>>,
    proposals: Rc<Proposals>,
    pending_io: Rc<PendingIo>,
    lease: Rc<Lease>,
    /// The last entry known to be committed since startup. Set only in the clone that openraft's core task owns.
    committed: Option<LogId>,
    /// Whether this node is a witness: a voter that stores entries without their payloads.
    is_witness: bool,
}

impl LogStore {
    /// # Errors
    /// If the stored vote cannot be read.
    pub(super) async fn open(
        log: Rc<dyn Log>,
        votes: Rc<dyn VoteStore>,
        proposals: Rc<Proposals>,
        is_witness: bool,
    ) -> io::Result<Self> {
        let stored = votes.read().await?;
        let vote = stored.map(|bytes| codec::decode_vote(&bytes)).transpose()?;
        Ok(LogStore {
            log,
            votes,
            vote: Rc::new(Cell::new(vote)),
            proposals,
            pending_io: Rc::default(),
            lease: Rc::default(),
            committed: None,
            is_witness,
        })
    }

    pub(super) fn vote(&self) -> Option<Vote> {
        self.vote.get()
    }

    /// A shared handle to the last saved vote. This node has sent no later vote to any peer.
    pub(super) fn saved_vote(&self) -> Rc<Cell<Option<Vote>>> {
        self.vote.clone()
    }

    pub(super) fn pending_io(&self) -> Rc<PendingIo> {
        self.pending_io.clone()
    }

    pub(super) fn lease(&self) -> Rc<Lease> {
        self.lease.clone()
    }

    fn poison_on_error<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| self.proposals.poison(error))
    }

    async fn read_records(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Record>> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        loop {
            let removals = self.pending_io.removal_count.get();
            let records = self.log.read(range.clone(), bytes_max).await;
            // A read from disk that overlaps a truncation or purge may fail, or mix old and new entries. In that case,
            // repeat the read.
            if self.pending_io.removal_count.get() == removals {
                return self.poison_on_error(records);
            }
        }
    }

    /// Waits for all earlier appends.
    ///
    /// # Errors
    /// If an append failed: a later successful write would make openraft consider that append durable.
    async fn drain_appends(&self) -> io::Result<()> {
        self.pending_io.wait_for_pending_appends().await;
        match self.proposals.poison_reason() {
            Some(reason) => Err(io::Error::other(reason)),
            None => Ok(()),
        }
    }

    /// Returns an error if storage has failed and `range` extends past `end`, the index after the log's last entry.
    fn error_if_past_end_of_failed_log(&self, end: u64, range: &Range<u64>) -> Option<io::Error> {
        let reason = self.proposals.poison_reason()?;
        let text = format!(
            "the log ends before {} and accepts no writes: {reason}",
            range.end
        );
        (end < range.end && !range.is_empty()).then(|| io::Error::other(text))
    }

    async fn read_entries(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let records = self.read_records(range, bytes_max).await?;
        let entries = records.into_iter().map(types::record_to_entry).collect();
        self.poison_on_error(entries)
    }

    /// Reads about [`APPLY_READ_BYTES`] from the start of `range`. Returns those entries and the rest of the range.
    pub(super) async fn read_to_apply(
        &self,
        range: Range<u64>,
    ) -> io::Result<(Vec<Entry>, Range<u64>)> {
        let entries = self.read_entries(range.clone(), APPLY_READ_BYTES).await?;
        let rest = remaining_range(&entries, &range)?;
        runtime::yield_if_needed().await;
        Ok((entries, rest))
    }

    /// The entries that stand for `range` in an apply batch: a placeholder for its end and for each local proposal, and
    /// the membership entries that a caller may wait for.
    async fn placeholders(&self, range: &Range<u64>) -> io::Result<Vec<Entry>> {
        let mut indexes = self.proposals.committed_indexes(range);
        indexes.push(range.end - 1);
        let memberships = self.proposals.prefetch.memberships(range);
        let after_start = memberships.iter().filter(|index| **index > range.start);
        indexes.extend(after_start.map(|index| index - 1));
        let placeholders = indexes.into_iter().map(|index| (index, placeholder(index)));
        let mut entries: BTreeMap<u64, Entry> = placeholders.collect();
        for index in memberships {
            let (read, _) = self.read_to_apply(index..index + 1).await?;
            entries.extend(read.into_iter().map(|entry| (index, entry)));
        }
        Ok(entries.into_values().collect())
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let range = to_half_open_range(&range);
        let (mut entries, mut removals) =
            (Vec::<Entry>::new(), self.pending_io.removal_count.get());
        // A read may return fewer entries than requested: one from disk stops where the log's in-memory cache begins.
        loop {
            let next = entries.last().map(|last| last.log_id.index + 1);
            let rest = next.unwrap_or(range.start)..range.end;
            let more = self.read_entries(rest, usize::MAX).await?;
            if self.pending_io.removal_count.get() != removals {
                (entries, removals) = (Vec::new(), self.pending_io.removal_count.get());
            } else if more.is_empty() {
                return Ok(entries);
            } else {
                entries.extend(more);
            }
        }
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read_entries(start..end, REPLICATE_BYTES_MAX).await
    }

    /// Reads committed entries for the state machine, as far as [`Prefetch`](super::prefetch::Prefetch) has room. A gap
    /// is an error. So is a range past the end of a failed log: a quorum may have committed the entries that this log
    /// could not store, and openraft treats entries missing from the stream as applied.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let mut range = to_half_open_range(&range);
        let end = self.log.last().map_or(0, |last| last.index + 1);
        let refused = self.error_if_past_end_of_failed_log(end, &range);
        range.end = range.end.min(end);
        // The state machine skips what the fast path has applied, so none of that is read. openraft expects the
        // range's last entry, though.
        let fast_path = &self.proposals.fast_path;
        let applied_end = fast_path.applied_index().map_or(0, |index| index + 1);
        let skipped = (range.start..range.end.min(applied_end)).next_back();
        range.start = skipped.map_or(range.start, |index| index + 1);
        let skipped = skipped.map(|index| Entry {
            log_id: LogId::new(fast_path.leader(), index),
            payload: EntryPayload::Blank,
        });
        let slices = stream::try_unfold(
            (self.clone(), range),
            async |(store, range)| -> io::Result<_> {
                if range.is_empty() {
                    return Ok(None);
                }
                let (entries, rest) = match store.proposals.prefetch.is_full() {
                    true => (store.placeholders(&range).await?, range.end..range.end),
                    false => store.read_to_apply(range).await?,
                };
                Ok(Some((entries, (store, rest))))
            },
        );
        let read = slices
            .map_ok(|entries| stream::iter(entries).map(Ok))
            .try_flatten();
        let prefetch = &self.proposals.prefetch;
        stream::iter(skipped.map(Ok))
            .chain(read)
            .chain(stream::iter(refused.map(Err)))
            .inspect_ok(|entry| prefetch.add(entry))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.vote.get())
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        Ok(LogState {
            last_purged_log_id: self.log.last_purged().map(LogId::from),
            last_log_id: self.log.last().map(LogId::from),
        })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let save = async {
            #[cfg(feature = "sim")]
            if crate::rt::sim::has_bug(crate::rt::sim::Bug::VoteOvertakesAppends) {
                return self.votes.save(codec::encode_vote(vote)).await;
            }
            self.drain_appends().await?;
            #[cfg(feature = "sim")]
            if crate::rt::sim::has_bug(crate::rt::sim::Bug::VoteSavedInBackground) {
                let (votes, vote) = (self.votes.clone(), codec::encode_vote(vote));
                crate::rt::spawn(async move { drop(votes.save(vote).await) });
                return Ok(());
            }
            self.poison_on_error(self.votes.save(codec::encode_vote(vote)).await)
        };
        let save = self.pending_io.await_inline_write(save);
        match self
            .vote()
            .is_some_and(|saved| saved.leader_id == vote.leader_id)
        {
            true => save.await?,
            false => self.lease.change_vote(*vote, save).await?,
        }
        self.vote.set(Some(*vote));
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        assert!(
            committed >= self.committed,
            "the commit index moved backwards"
        );
        self.committed = committed;
        self.lease.expose(committed);
        #[cfg(feature = "sim")]
        if let Some(last) = committed {
            super::probe::report(super::probe::Guarantee::Committed(last.into()));
        }
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let (fast_path, mut entries) = (&self.proposals.fast_path, entries.into_iter().peekable());
        let mut last_appended = None;
        while let Some(entry) = entries.next_if(|entry| fast_path.has_appended(entry.log_id)) {
            assert!(
                matches!(entry.payload, EntryPayload::Normal(_)),
                "openraft assigned the index of an appended entry to {entry}"
            );
            last_appended = Some(entry.log_id.index);
        }
        if let (Some(index), None) = (last_appended, entries.peek()) {
            let done = move |result| callback.io_completed(result);
            match self.proposals.poison_reason() {
                Some(reason) => done(Err(io::Error::other(reason))),
                None => fast_path.when_written(index, Box::new(done)),
            }
            return Ok(());
        }
        let entries = entries.map(|mut entry| {
            if self.is_witness {
                types::strip_payload(&mut entry);
            }
            if let EntryPayload::Membership(_) = entry.payload {
                self.lease.on_membership_appended(entry.log_id);
            }
            self.proposals.prefetch.on_appended(&entry);
            entry
        });
        let records: Vec<Record> = entries.map(types::entry_to_record).collect();
        let Some(first) = records.first().map(|first| LogId::from(first.position)) else {
            callback.io_completed(self.drain_appends().await);
            return Ok(());
        };
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::LeaderCountsPendingAppend)
            && super::probe::is_first_node_to_append(&records)
        {
            self.log.append(records, Box::new(drop));
            callback.io_completed(Ok(()));
            return Ok(());
        }
        let last_synced = records.iter().rfind(|record| record.sync);
        let sync_index = last_synced.map_or(0, |record| record.position.index);
        let (proposals, pending) = (self.proposals.clone(), self.pending_io.clone());
        let log = Rc::downgrade(&self.log);
        let last = records.last().map_or(first, |last| last.position.into());
        let subscriber = self.pending_io.take_append_subscriber();
        let done = move |result: io::Result<()>| {
            proposals.check_append(&result, &log, sync_index);
            if let Some(subscriber) = subscriber.filter(|_| result.is_ok()) {
                // The subscriber's task may have ended.
                let _ = subscriber.send(last);
            }
            callback.io_completed(result);
            pending.complete_append(first);
        };
        self.pending_io.register_append(self.vote.get(), first);
        self.log.append(records, Box::new(done));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let index = |id: Option<LogId>| id.map(|id| id.index);
        let committed = self.committed.max(self.proposals.last_complete_entry.get());
        assert!(
            index(last) >= index(committed),
            "truncation after {last:?} would remove committed entry {committed:?}: the leader lacks \
             writes that this node has applied"
        );
        let truncate = async {
            self.drain_appends().await?;
            self.pending_io.removal_count.update(|count| count + 1);
            self.poison_on_error(self.log.truncate_after(last.map(Into::into)).await)
        };
        self.pending_io.await_inline_write(truncate).await
    }

    /// Waits for the disk only if the purge moves the log's end, as after a received checkpoint. Any other purge just
    /// frees space, and openraft would commit nothing while it waited for the sync and for the removal of files.
    async fn purge(&mut self, through: LogId) -> io::Result<()> {
        self.pending_io.removal_count.update(|count| count + 1);
        let store = self.clone();
        let mut purge =
            Box::pin(async move { store.poison_on_error(store.log.purge(through.into()).await) });
        if self
            .log
            .last()
            .is_none_or(|last| last.index < through.index)
        {
            return self.pending_io.await_inline_write(purge).await;
        }
        // The first poll orders the purge before all later writes.
        if let Some(result) = purge.as_mut().now_or_never() {
            return result;
        }
        let pending = self.pending_io.clone();
        pending.background_purge_count.update(|count| count + 1);
        rt::spawn(async move {
            if purge.await.is_err() {
                pending.report_purge_failure();
            }
            pending.background_purge_count.update(|count| count - 1);
        });
        Ok(())
    }
}

/// Returns the rest of `range` after `entries`. Fails unless the entries are contiguous from the start of `range`,
/// because openraft does not detect entries that are missing from a stream.
fn remaining_range(entries: &[Entry], range: &Range<u64>) -> io::Result<Range<u64>> {
    let indexes = entries.iter().map(|entry| entry.log_id.index);
    if entries.is_empty() || !indexes.eq((range.start..range.end).take(entries.len())) {
        let text = format!("the log has a gap in {range:?}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    Ok(range.start + entries.len() as u64..range.end)
}

fn to_half_open_range(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

#[cfg(test)]
mod tests {
    use openraft::AsyncRuntime;
    use openraft::entry::RaftEntry;
    use openraft::storage::RaftLogStorageExt;

    use super::*;
    use crate::raft::runtime::Glommio;
    use crate::raft::tests::{MemoryLog, MemoryVotes, TestApplier};
    use crate::storage::log::Position;

    fn entry(index: u64) -> Entry {
        let position = Position {
            index,
            ..Position::default()
        };
        Entry::new(position.into(), openraft::EntryPayload::Blank)
    }

    /// Streams the entries in `range`. Returns their indexes, and the error that ended the stream, if any.
    async fn read_indexes(store: &mut LogStore, range: Range<u64>) -> (Vec<u64>, Option<String>) {
        let mut stream = std::pin::pin!(store.entries_stream(range).await);
        let mut indexes = Vec::new();
        loop {
            match stream.next().await {
                Some(Ok(entry)) => indexes.push(entry.log_id.index),
                Some(Err(error)) => return (indexes, Some(error.to_string())),
                None => return (indexes, None),
            }
        }
    }

    #[test]
    fn reading_past_the_end_of_a_failed_log_is_an_error() {
        Glommio::run(async {
            let log = MemoryLog::new();
            let proposals = Proposals::new(TestApplier::new());
            let opened = LogStore::open(log.clone(), MemoryVotes::new(), proposals, false).await;
            let mut store = opened.expect("an empty store");
            let stored = store.blocking_append((0..3).map(entry)).await;
            stored.expect("a healthy log accepts the append");
            assert_eq!(read_indexes(&mut store, 0..9).await, (vec![0, 1, 2], None));

            log.poison("disk full");
            let refused = store.blocking_append([entry(3)]).await;
            refused.expect_err("a failed log rejects the append");
            assert_eq!(read_indexes(&mut store, 1..3).await, (vec![1, 2], None));
            let (indexes, error) = read_indexes(&mut store, 2..4).await;
            assert_eq!(indexes, [2]);
            assert!(
                error
                    .expect("the stream ends with an error")
                    .contains("disk full")
            );
            let (indexes, error) = read_indexes(&mut store, 3..4).await;
            assert!(indexes.is_empty() && error.is_some(), "{error:?}");
        });
    }
}
