//! Adds up the shards' digests, and checks the sums against those in the log.

use std::collections::{BTreeMap, VecDeque};

use crate::base::limits::DIGESTS_RETAINED;
use crate::data::value::Digest;

use super::sample::{DigestSample, Mark, decode_from_log};

/// The samples of one node, or of a restore.
pub struct OwnSamples {
    shards: usize,
    /// The samples to which some shards have yet to add their digests, by log index.
    partial: BTreeMap<u64, PartialSample>,
    /// The most recent complete samples, oldest first.
    history: VecDeque<DigestSample>,
    /// The logged samples that the shards have not reached yet, by log index.
    awaited: BTreeMap<u64, DigestSample>,
    /// The samples before this index do not count.
    first_index: u64,
    /// The index of the last sample in the log, or on its way there.
    pub(super) logged_index: u64,
    mark: Option<Mark>,
}

struct PartialSample {
    digest: Digest,
    missing_shards: usize,
    slowest_shard_us: u64,
}

impl OwnSamples {
    pub fn new(shards: usize, mark: Option<Mark>) -> OwnSamples {
        OwnSamples {
            shards,
            partial: BTreeMap::new(),
            history: VecDeque::new(),
            awaited: BTreeMap::new(),
            first_index: 0,
            logged_index: 0,
            mark,
        }
    }

    /// The first sample that has differed from the log.
    pub fn mark(&self) -> Option<Mark> {
        self.mark
    }

    /// Forgets the mark, and the samples of the data that it was about.
    pub(super) fn clear(&mut self) {
        self.mark = None;
        self.history.clear();
    }

    /// Disregards the samples before `index`, and a mark that one of them has caused.
    pub fn forget_before(&mut self, index: u64) {
        if index > self.first_index {
            self.first_index = index;
            self.mark.take_if(|mark| mark.logged.index < index);
            self.history.retain(|sample| sample.index >= index);
        }
    }

    pub(super) fn history(&self) -> &VecDeque<DigestSample> {
        &self.history
    }

    /// Adds a shard's part of a sample, which took it `elapsed_us`. If that was the last part, returns the sample and the
    /// time of the slowest shard.
    pub fn add_shard_digest(
        &mut self,
        part: DigestSample,
        elapsed_us: u64,
    ) -> Option<(DigestSample, u64)> {
        let partial = self.partial.entry(part.index).or_insert(PartialSample {
            digest: Digest::default(),
            missing_shards: self.shards,
            slowest_shard_us: 0,
        });
        partial.digest += part.digest;
        partial.slowest_shard_us = partial.slowest_shard_us.max(elapsed_us);
        partial.missing_shards -= 1;
        if partial.missing_shards > 0 {
            return None;
        }
        let (digest, slowest_shard_us) = (partial.digest, partial.slowest_shard_us);
        let sample = DigestSample { digest, ..part };
        if sample.index < self.first_index {
            self.partial.remove(&sample.index);
            return None;
        }
        if let Some(logged) = self.awaited.remove(&sample.index) {
            self.check(sample, logged);
        }
        // Each shard reports in log order, so earlier samples were skipped: they lie before a loaded checkpoint.
        self.partial = self.partial.split_off(&(sample.index + 1));
        self.awaited = self.awaited.split_off(&sample.index);
        if self.history.len() == DIGESTS_RETAINED {
            self.history.pop_front();
        }
        self.history.push_back(sample);
        Some((sample, slowest_shard_us))
    }

    /// Checks the confirmed digests of a log entry, now or when the shards have computed theirs.
    pub fn add_logged_digests(&mut self, encoded: &[u8]) {
        for logged in decode_from_log(encoded) {
            self.logged_index = self.logged_index.max(logged.index);
            match self
                .history
                .binary_search_by_key(&logged.index, |own| own.index)
            {
                Ok(position) => self.check(self.history[position], logged),
                Err(position) if position == self.history.len() => {
                    _ = self.awaited.insert(logged.index, logged)
                }
                Err(_) => {}
            }
        }
    }

    fn check(&mut self, own: DigestSample, logged: DigestSample) {
        if own == logged {
            // A replay has got right what an earlier run got wrong.
            self.mark.take_if(|mark| mark.logged == logged);
        } else if own.is_comparable(&logged) {
            let found = own.digest;
            self.mark.get_or_insert(Mark { logged, found });
        }
    }
}
