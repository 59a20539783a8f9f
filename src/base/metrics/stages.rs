//! Write latency, broken down by stage.

use std::time::Instant;

use super::histogram::Histogram;

/// The stages of one write, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Waiting to be batched into a log entry.
    Queue,
    /// Submitting the entry to the log.
    Append,
    /// Waiting for the entry to be written to the local disk, and fsynced if its durability level requires that.
    Sync,
    /// Waiting for a quorum to have the entry.
    Commit,
    /// Executing the entry on the shards.
    Apply,
    /// Delivering the reply to the socket.
    Reply,
}

impl Stage {
    pub const ALL: [Stage; 6] = [
        Stage::Queue,
        Stage::Append,
        Stage::Sync,
        Stage::Commit,
        Stage::Apply,
        Stage::Reply,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Stage::Queue => "queue",
            Stage::Append => "append",
            Stage::Sync => "sync",
            Stage::Commit => "commit",
            Stage::Apply => "apply",
            Stage::Reply => "reply",
        }
    }
}

/// A latency histogram for each stage, with one sample per batch of writes.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StageLatencies {
    histograms: [Histogram; 6],
}

impl StageLatencies {
    /// Records one duration of a stage.
    #[inline]
    pub fn record(&mut self, stage: Stage, ns: u64) {
        self.histograms[stage as usize].record(ns);
    }

    /// Records the time elapsed since `since`.
    pub fn record_since(&mut self, stage: Stage, since: Instant) {
        self.record(stage, since.elapsed().as_nanos() as u64);
    }

    pub fn histogram(&self, stage: Stage) -> &Histogram {
        &self.histograms[stage as usize]
    }

    pub fn iter(&self) -> impl Iterator<Item = (Stage, &Histogram)> {
        Stage::ALL.into_iter().zip(&self.histograms)
    }

    pub fn merge(&mut self, other: &StageLatencies) {
        for (to, from) in self.histograms.iter_mut().zip(&other.histograms) {
            to.merge(from);
        }
    }

    pub fn reset(&mut self) {
        self.histograms.iter_mut().for_each(Histogram::reset);
    }
}
