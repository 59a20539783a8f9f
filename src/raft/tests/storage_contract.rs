//! Tests the requirements of openraft's `RaftLogStorage` and `RaftLogReader` that openraft's suite (`conformance.rs`)
//! does not cover, because that suite never stalls a write or reads an entry that is not cached in memory.

use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::{StreamExt, poll};
use openraft::storage::{IOFlushed, RaftLogStorage, RaftLogStorageExt};
use openraft::{AsyncRuntime, EntryPayload, RaftLogReader};

use super::{MemoryLog, MemoryVotes, TestApplier};
use crate::raft::VoteStore;
use crate::raft::proposals::Proposals;
use crate::raft::runtime::Glommio;
use crate::raft::store::LogStore;
use crate::raft::types::{self, Entry, LeaderId, LogId, PayloadPart, Proposal, Vote};
use crate::storage::log::fault::DiskAccess;
use crate::storage::log::{self, Backend, Log, Options};

pub(in crate::raft) fn id(term: u64, index: u64) -> LogId {
    LogId::new(LeaderId { term, node_id: 1 }, index)
}

pub(in crate::raft) fn entry(term: u64, index: u64) -> Entry {
    let proposal = Proposal {
        payload: Bytes::from(vec![7; 1000]),
        sync: true,
        part: PayloadPart::Whole,
    };
    Entry {
        log_id: id(term, index),
        payload: EntryPayload::Normal(proposal),
    }
}

async fn open_log_store(log: Rc<dyn Log>, votes: Rc<MemoryVotes>) -> LogStore {
    let proposals = Proposals::new(TestApplier::new());
    LogStore::open(log, votes, proposals, false).await.unwrap()
}

/// A real log with entries 0 to 19, of which only the last few are cached.
struct Fixture {
    store: LogStore,
    log: Rc<dyn Log>,
    votes: Rc<MemoryVotes>,
    inject_failure: Arc<AtomicBool>,
}

/// Runs `test` once with each log storage backend.
fn on_both_log_backends(test: impl AsyncFn(Fixture)) {
    for backend in [Backend::Segment, Backend::Fjall] {
        let directory = tempfile::tempdir().unwrap();
        Glommio::run(async {
            let inject_failure = Arc::new(AtomicBool::new(false));
            let failing = inject_failure.clone();
            let fault = move |_: DiskAccess| match failing.load(Ordering::SeqCst) {
                true => Err(io::Error::other("bad sector")),
                false => Ok(()),
            };
            let options = Options {
                segment_bytes: 1 << 20,
                cached_bytes_max: 4000,
                fault_hook: Some(Arc::new(fault)),
                ..Options::default()
            };
            let (log, _) = log::open(directory.path(), backend, options, &mut |_| {}).unwrap();
            let votes = MemoryVotes::new();
            let mut store = open_log_store(log.clone(), votes.clone()).await;
            let entries = (0..20).map(|index| entry(1, index));
            store.blocking_append(entries).await.unwrap();
            assert!((1..=4000).contains(&log.cached_bytes()));
            test(Fixture {
                store,
                log,
                votes,
                inject_failure,
            })
            .await;
        });
    }
}

#[test]
fn saving_a_vote_waits_until_earlier_appends_are_synced() {
    on_both_log_backends(async |mut fixture| {
        fixture
            .store
            .append([entry(1, 20)], IOFlushed::noop())
            .await
            .unwrap();
        assert_eq!(fixture.log.synced_index(), 19);
        fixture.store.save_vote(&Vote::new(2, 2)).await.unwrap();
        assert_eq!(fixture.log.synced_index(), 20);
    });
}

#[test]
fn no_vote_is_saved_after_a_failed_append() {
    on_both_log_backends(async |mut fixture| {
        fixture.inject_failure.store(true, Ordering::SeqCst);
        fixture
            .store
            .append([entry(1, 20)], IOFlushed::noop())
            .await
            .unwrap();
        fixture.store.save_vote(&Vote::new(2, 2)).await.unwrap_err();
        assert_eq!(fixture.votes.read().await.unwrap(), None);
    });
}

#[test]
fn an_entry_is_readable_before_it_is_durable() {
    on_both_log_backends(async |mut fixture| {
        let mut reader = fixture.store.get_log_reader().await;
        fixture
            .store
            .append([entry(1, 20)], IOFlushed::noop())
            .await
            .unwrap();
        assert_eq!(reader.try_get_log_entries(20..).await.unwrap().len(), 1);
        assert_eq!(fixture.log.synced_index(), 19);
        fixture.log.sync().await.unwrap();
    });
}

#[test]
fn a_read_returns_every_entry_in_its_range() {
    on_both_log_backends(async |mut fixture| {
        let entries = fixture.store.try_get_log_entries(..).await.unwrap();
        assert!(entries.iter().map(|entry| entry.log_id.index).eq(0..20));
        assert_eq!(fixture.store.entries_stream(..).await.count().await, 20);
    });
}

#[test]
fn a_size_limited_read_returns_one_entry_even_if_it_exceeds_the_limit() {
    on_both_log_backends(async |fixture| {
        for start in [0, 19] {
            assert_eq!(fixture.log.read(start..20, 1).await.unwrap().len(), 1);
        }
    });
}

#[test]
fn entries_read_from_disk_have_the_sync_flag() {
    on_both_log_backends(async |mut fixture| {
        let entries = fixture.store.limited_get_log_entries(0, 5).await.unwrap();
        let flags = entries
            .into_iter()
            .map(|entry| types::entry_to_record(entry).sync);
        assert_eq!(flags.collect::<Vec<_>>(), [true; 5]);
    });
}

#[test]
fn a_read_during_truncation_never_mixes_old_and_new_entries() {
    on_both_log_backends(async |mut fixture| {
        let mut reader = fixture.store.get_log_reader().await;
        let mut read = pin!(futures::future::maybe_done(reader.try_get_log_entries(..)));
        let _ = poll!(&mut read);
        fixture.store.truncate_after(None).await.unwrap();
        let entries = (0..20).map(|index| entry(2, index));
        fixture.store.blocking_append(entries).await.unwrap();
        read.as_mut().await;
        let entries = read.take_output().unwrap().unwrap();
        let terms: Vec<u64> = entries
            .iter()
            .map(|one| one.log_id.leader_id.term)
            .collect();
        assert!(terms == [1; 20] || terms == [2; 20], "{terms:?}");
    });
}

#[test]
fn readers_see_a_vote_once_it_is_saved() {
    Glommio::run(async {
        let log = MemoryLog::new();
        let mut store = open_log_store(log.clone(), MemoryVotes::new()).await;
        let mut reader = store.get_log_reader().await;
        let (old, new) = (Vote::new_committed(1, 1), Vote::new_committed(2, 2));
        store.save_vote(&old).await.unwrap();
        log.stall();
        store
            .append([entry(1, 0)], IOFlushed::noop())
            .await
            .unwrap();
        let mut save = pin!(store.save_vote(&new));
        assert!(poll!(&mut save).is_pending());
        assert_eq!(reader.read_vote().await.unwrap(), Some(old));
        log.resume();
        save.await.unwrap();
        assert_eq!(reader.read_vote().await.unwrap(), Some(new));
        let mut stream = pin!(reader.leader_bounded_stream(old.leader_id, ..).await);
        assert!(stream.next().await.unwrap().is_err());
    });
}

#[test]
fn entries_stream_fails_on_a_gap() {
    on_both_log_backends(async |mut fixture| {
        fixture.store.purge(id(1, 5)).await.unwrap();
        let mut stream = pin!(fixture.store.entries_stream(3..10).await);
        assert!(stream.next().await.unwrap().is_err());
    });
}

#[test]
#[should_panic(expected = "would remove committed entry")]
fn a_committed_entry_is_never_truncated() {
    Glommio::run(async {
        let mut store = open_log_store(MemoryLog::new(), MemoryVotes::new()).await;
        store.save_committed(Some(id(1, 5))).await.unwrap();
        store.truncate_after(Some(id(1, 4))).await.unwrap();
    });
}

#[test]
#[should_panic(expected = "beyond the durable index")]
fn an_append_never_completes_before_its_sync() {
    Glommio::run(async {
        let log = MemoryLog::new();
        let mut store = open_log_store(log.clone(), MemoryVotes::new()).await;
        log.stall();
        let entries = [entry(1, 0), entry(1, 1)];
        store.append(entries, IOFlushed::noop()).await.unwrap();
        log.lose_entries_after(0);
        log.resume();
    });
}
