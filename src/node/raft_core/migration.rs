//! Opens a log that starts with records in the format of an earlier, *legacy* release ([`crate::base::legacy`]).
//!
//! The log is not rewritten. The meta store records the index at which the legacy records end, and they are converted
//! when read. That index is recorded before the stored Raft vote is converted. The legacy release refuses to start with
//! a converted vote, so it cannot append more records once the index is final.

use std::cell::Cell;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;

use futures::future::LocalBoxFuture;

use crate::base::error::Fatal;
use crate::base::legacy;
use crate::base::legacy::raft::{LOG_END_KEY, VOTE_KEY};
use crate::catalog::{directory, version};
use crate::rt::failpoint;
use crate::storage::log::meta::MetaStore;
use crate::storage::log::{AppendCallback, Log, Position, Record, forward_to_log};

/// Converts the stored Raft vote. If `log` holds legacy records, returns a wrapper that converts them when read.
///
/// # Errors
/// If the disk fails. The next start resumes the migration.
pub(super) async fn migrate(
    log: Rc<dyn Log>,
    meta: &Rc<MetaStore>,
    dir: &Path,
) -> Result<Rc<dyn Log>, Fatal> {
    let failed = |error| Fatal::io("migrating", dir, error);
    let is_versioned = dir.join(directory::VERSION_FILE).exists();
    let vote = meta.get(VOTE_KEY);
    let converted = vote.as_deref().and_then(legacy::raft::convert_vote);
    if converted.is_some() || (vote.is_none() && !is_versioned) {
        tracing::info!("migrating the log of release 1d47c92");
        failpoint("log-opened");
        let saved = save_legacy_end(meta, index_after(log.last()));
        saved.await.map_err(failed)?;
        failpoint("log-end-saved");
    }
    if let Some(vote) = converted {
        meta.put(VOTE_KEY, vote).await.map_err(failed)?;
        failpoint("vote-saved");
    }
    let Some(end) = meta.get(LOG_END_KEY) else {
        return Ok(log);
    };
    let end = end.try_into().map_err(|_| Fatal::Corrupt {
        what: format!("{}: malformed {LOG_END_KEY}", dir.join("meta").display()),
    })?;
    let legacy = LegacyLog {
        log,
        meta: meta.clone(),
        end: Cell::new(u64::from_le_bytes(end)),
    };
    // A crash may have lost an unsynced tail, or interrupted a truncation.
    legacy
        .lower_legacy_end(legacy.last())
        .await
        .map_err(failed)?;
    if index_after(legacy.last_purged()) < legacy.end.get() {
        return Ok(Rc::new(legacy));
    }
    // Write the version file only now: its absence stops the release at commit `1286908` from opening the directory,
    // because that release would replay legacy entries wrongly.
    if !is_versioned {
        directory::raise_version(dir, version::FIRST).map_err(failed)?;
    }
    Ok(legacy.log)
}

fn index_after(position: Option<Position>) -> u64 {
    position.map_or(0, |position| position.index + 1)
}

async fn save_legacy_end(meta: &MetaStore, end: u64) -> io::Result<()> {
    meta.put(LOG_END_KEY, end.to_le_bytes().to_vec()).await
}

/// A log whose records before index `end` are converted when read.
struct LegacyLog {
    log: Rc<dyn Log>,
    meta: Rc<MetaStore>,
    end: Cell<u64>,
}

impl LegacyLog {
    /// Persists that no record after `last` is in the legacy format. Must complete before the next append.
    async fn lower_legacy_end(&self, last: Option<Position>) -> io::Result<()> {
        let end = index_after(last);
        if end < self.end.get() {
            save_legacy_end(&self.meta, end).await?;
            self.end.set(end);
        }
        Ok(())
    }
}

impl Log for LegacyLog {
    fn append(&self, records: Vec<Record>, done: AppendCallback) {
        let is_new = |record: &Record| record.position.index >= self.end.get();
        assert!(
            records.first().is_none_or(is_new),
            "append before the truncation of legacy records completed"
        );
        self.log.append(records, done);
    }

    fn truncate_after(&self, last: Option<Position>) -> LocalBoxFuture<'_, io::Result<()>> {
        let truncated = self.log.truncate_after(last);
        Box::pin(async move {
            truncated.await?;
            self.lower_legacy_end(last).await
        })
    }

    fn read(
        &self,
        range: Range<u64>,
        bytes_max: usize,
    ) -> LocalBoxFuture<'_, io::Result<Vec<Record>>> {
        let end = self.end.get();
        if range.start >= end {
            return self.log.read(range, bytes_max);
        }
        let read = self.log.read(range, bytes_max);
        Box::pin(async move {
            let mut records = read.await?;
            for record in records.iter_mut().filter(|one| one.position.index < end) {
                if let Some(payload) = legacy::raft::convert_record(record.kind, &record.payload) {
                    record.payload = payload.into();
                }
            }
            Ok(records)
        })
    }

    forward_to_log!();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt::file::run_test;
    use crate::storage::log::{self, Backend, Options};

    fn position(index: u64) -> Position {
        Position {
            term: 1,
            leader: 1,
            index,
        }
    }

    async fn append(log: &dyn Log, indexes: Range<u64>) {
        let record = |index| Record {
            position: position(index),
            kind: 1,
            sync: true,
            payload: vec![2].into(),
        };
        log.append(indexes.map(record).collect(), Box::new(Result::unwrap));
        log.sync().await.unwrap();
    }

    async fn which_records_are_legacy(log: &dyn Log) -> Vec<bool> {
        let records = log.read(0..9, usize::MAX).await.unwrap();
        records
            .iter()
            .map(|record| legacy::raft::is_legacy_entry(&record.payload))
            .collect()
    }

    #[test]
    fn entries_appended_after_truncating_legacy_records_are_not_converted() {
        run_test(async {
            let home = tempfile::tempdir().unwrap();
            let dir = home.path();
            let opened = log::open(
                &dir.join("log"),
                Backend::Fjall,
                Options::default(),
                &mut drop,
            );
            let (disk, _) = opened.unwrap();
            let meta = Rc::new(MetaStore::open(&dir.join("meta")).unwrap());
            let restart = async || migrate(disk.clone(), &meta, dir).await.unwrap();
            meta.put(VOTE_KEY, vec![1; 18]).await.unwrap();
            append(&*disk, 0..3).await;

            let log = restart().await;
            assert_eq!(which_records_are_legacy(&*log).await, [true; 3]);
            log.truncate_after(Some(position(1))).await.unwrap();
            append(&*log, 2..4).await;
            assert_eq!(
                which_records_are_legacy(&*log).await,
                [true, true, false, false]
            );
            assert_eq!(
                which_records_are_legacy(&*restart().await).await,
                [true, true, false, false]
            );

            // A crash between a truncation and the update of the meta store.
            disk.truncate_after(Some(position(0))).await.unwrap();
            append(&*restart().await, 1..2).await;
            assert_eq!(
                which_records_are_legacy(&*restart().await).await,
                [true, false]
            );
            disk.close().await.unwrap();
        });
    }
}
