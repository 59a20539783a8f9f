//! The in-memory view of the Raft log: its first and last positions, and a cache of its most recent entries
//! (*records*).
//!
//! Appends, truncations and purges are visible here immediately, before they reach the disk.

use std::collections::VecDeque;
use std::ops::Range;

use super::{Position, Record};

/// The approximate memory overhead of a record, in addition to its payload.
const RECORD_OVERHEAD_BYTES: usize = 96;

pub(crate) struct LogCache {
    /// The last record that was purged from the front of the log.
    last_purged: Option<Position>,
    /// The last record of the log or, if the log is empty, the last purged record.
    last: Option<Position>,
    /// The index of the log's first record, cached or not. Meaningful only if the log is not empty.
    first_index: u64,
    /// The cached records: a contiguous suffix of the log.
    recent_records: VecDeque<Record>,
    cached_bytes: usize,
    cached_bytes_max: usize,
}

fn memory_cost(record: &Record) -> usize {
    record.payload.len() + RECORD_OVERHEAD_BYTES
}

impl LogCache {
    /// An empty cache for a log whose first record, if any, has index `start`.
    pub(crate) fn new(
        purged: Option<Position>,
        last: Option<Position>,
        start: Option<u64>,
        cached_bytes_max: usize,
    ) -> Self {
        let last = last.max_by_index(purged);
        LogCache {
            last_purged: purged,
            last,
            first_index: start.unwrap_or(last.map_or(0, |last| last.index + 1)),
            recent_records: VecDeque::new(),
            cached_bytes: 0,
            cached_bytes_max,
        }
    }

    pub(crate) fn last(&self) -> Option<Position> {
        self.last
    }

    pub(crate) fn purged(&self) -> Option<Position> {
        self.last_purged
    }

    /// Appends records. Panics if an index does not follow the last one.
    pub(crate) fn append(&mut self, records: &[Record]) {
        for record in records {
            match self.last {
                Some(last) => assert_eq!(
                    record.position.index,
                    last.index + 1,
                    "a log record must follow the last one"
                ),
                None => self.first_index = record.position.index,
            }
            self.last = Some(record.position);
            self.cached_bytes += memory_cost(record);
            self.recent_records.push_back(record.clone());
        }
    }

    /// The size of the cached records.
    pub(crate) fn cached_bytes(&self) -> usize {
        self.cached_bytes
    }

    /// Sets the size limit for the next [`LogCache::evict`].
    pub(crate) fn set_limit(&mut self, bytes_max: usize) {
        self.cached_bytes_max = bytes_max;
    }

    /// Removes the records after `last`, which is clamped to the log's bounds.
    pub(crate) fn truncate_after(&mut self, last: Option<Position>) {
        let last = last.max_by_index(self.last_purged);
        let Some(end) = self.last else { return };
        if last.is_some_and(|last| last.index >= end.index) {
            return;
        }
        let keep = last.map_or(0, |last| last.index + 1);
        while let Some(record) = self.recent_records.back() {
            if record.position.index < keep {
                break;
            }
            self.cached_bytes -= memory_cost(record);
            self.recent_records.pop_back();
        }
        self.first_index = self.first_index.min(keep);
        self.last = last;
    }

    /// Removes the records up to and including `through`.
    pub(crate) fn purge(&mut self, through: Position) {
        if self
            .last_purged
            .is_some_and(|old| old.index >= through.index)
        {
            return;
        }
        self.last_purged = Some(through);
        self.first_index = self.first_index.max(through.index + 1);
        self.last = self.last.max_by_index(self.last_purged);
        self.evict_before(through.index + 1);
    }

    /// Evicts the oldest records while over the size limit, but only up to `written`, the last index readable from
    /// disk.
    pub(crate) fn evict(&mut self, written: u64) {
        while self.cached_bytes > self.cached_bytes_max {
            match self.recent_records.front() {
                Some(record) if record.position.index <= written => {
                    self.evict_before(record.position.index + 1);
                }
                _ => break,
            }
        }
    }

    fn evict_before(&mut self, index: u64) {
        while let Some(record) = self.recent_records.front() {
            if record.position.index >= index {
                break;
            }
            self.cached_bytes -= memory_cost(record);
            self.recent_records.pop_front();
        }
    }

    /// Clamps `range` to the indexes that the log holds.
    pub(crate) fn clamp(&self, range: Range<u64>) -> Range<u64> {
        let start = range.start.max(self.first_index);
        let end = self.last.map_or(0, |last| range.end.min(last.index + 1));
        start..end.max(start)
    }

    /// The index of the oldest cached record or, if none is cached, the index after the end of the log.
    pub(crate) fn first_cached_index(&self) -> u64 {
        match self.recent_records.front() {
            Some(record) => record.position.index,
            None => self.last.map_or(0, |last| last.index + 1),
        }
    }

    /// Appends the records in `range` to `records`, if the first of them is cached. Stops before the payloads exceed
    /// `bytes_max`, unless `records` is still empty.
    pub(crate) fn read_into(&self, range: Range<u64>, bytes_max: usize, records: &mut Vec<Record>) {
        let base = self.first_cached_index();
        if range.start < base {
            return;
        }
        let mut bytes: usize = records.iter().map(|record| record.payload.len()).sum();
        let skip = (range.start - base) as usize;
        let count = range.end.saturating_sub(range.start) as usize;
        for record in self.recent_records.iter().skip(skip).take(count) {
            bytes += record.payload.len();
            if bytes > bytes_max && !records.is_empty() {
                break;
            }
            records.push(record.clone());
        }
    }
}

/// Picks the position with the higher index. Terms are not compared, since a truncated record may have any term.
pub(crate) trait MaxByIndex {
    fn max_by_index(self, other: Self) -> Self;
}

impl MaxByIndex for Option<Position> {
    fn max_by_index(self, other: Self) -> Self {
        match (self, other) {
            (Some(a), Some(b)) => Some(if b.index >= a.index { b } else { a }),
            (a, b) => a.or(b),
        }
    }
}
