//! Divides a search for eviction candidates among the shards, so that it finds the keys that one sample of the whole
//! keyspace would.
//!
//! Sampling `n` keys per eviction evicts about the best `1/n` of the candidates. From time to time a search is also a
//! *survey*, to which every shard responds with its key count and a sample of scores. Together they give the lowest
//! score of that best part. No shard selects a key below it, and a shard's *share* of the victims is the fraction of the
//! best part that it holds. A shard without a share is asked only in surveys.

use std::cmp::Reverse;

use crate::base::limits::{
    EVICTION_SAMPLES_TTL_MS, EVICTION_SCAN_KEYS, EVICTION_SURVEY_INTERVAL_MS,
};
use crate::data::keyspace::{Survey, VictimSearch};

/// The best part is at least 1/8 of the keys. A survey has too few scores to locate a smaller one.
const BEST_PART_DIVISOR_MAX: usize = 8;

/// A share that is within this fraction of the shard's share of all keys is replaced by the latter. Such a difference is
/// mostly sampling error, and would unbalance the work of equal shards.
const SHARE_TOLERANCE: f64 = 0.5;

/// The fractional part of the golden ratio, whose multiples cover the unit interval evenly.
const ROUNDING_STEP: f64 = 0.618_033_988_749_895;

/// What the last survey showed.
#[derive(Debug, Default)]
pub(super) struct Shares {
    /// By shard. They add up to 1.
    shares: Vec<f64>,
    score_min: u64,
    surveyed_at_ms: Option<u64>,
    /// The responses to a running survey, by shard; otherwise empty.
    surveys: Vec<Survey>,
    /// `maxmemory-samples`.
    samples: usize,
    /// Where shares are rounded to whole keys, between 0 and 1. It varies, so that small shares are met on average.
    rounding: f64,
}

impl Shares {
    /// Divides `request` among `shards` shards, and returns those to ask with their requests. The search becomes a
    /// survey if one is due, and selects nothing if there is no recent one. O(shards).
    pub fn divide(
        &mut self,
        mut request: VictimSearch,
        shards: usize,
        samples: usize,
        now_ms: u64,
    ) -> Vec<(usize, VictimSearch)> {
        let shard_keys_max = EVICTION_SCAN_KEYS / samples;
        if shards == 1 {
            request.key_count = request.key_count.min(shard_keys_max);
            request.is_survey = false;
            return vec![(0, request)];
        }
        let age_ms = self
            .surveyed_at_ms
            .map_or(u64::MAX, |at_ms| now_ms.saturating_sub(at_ms));
        if age_ms > EVICTION_SAMPLES_TTL_MS {
            self.shares = vec![1.0 / shards as f64; shards];
            request.key_count = 0;
        }
        request.score_min = self.score_min;
        request.is_survey |= age_ms >= EVICTION_SURVEY_INTERVAL_MS;
        if request.is_survey {
            (self.surveys, self.samples) = (vec![Survey::default(); shards], samples);
        }
        // If one shard could not deliver its share, the others would deliver too much.
        let largest = self.shares.iter().copied().fold(0.0, f64::max);
        let total = (request.key_count as f64).min(shard_keys_max as f64 / largest);
        self.rounding = (self.rounding + ROUNDING_STEP).fract();
        let (mut sum, mut requests) = (self.rounding, Vec::with_capacity(shards));
        for (shard, share) in self.shares.iter().enumerate() {
            let before = sum as usize;
            sum += share * total;
            request.key_count = sum as usize - before;
            if request.is_survey || request.key_count > 0 {
                requests.push((shard, request));
            }
        }
        requests
    }

    /// Records a shard's response, if the search is a survey.
    pub fn add_survey(&mut self, shard: usize, survey: Survey) {
        if let Some(response) = self.surveys.get_mut(shard) {
            *response = survey;
        }
    }

    /// Computes the shares, if the search was a survey.
    pub fn end_search(&mut self, now_ms: u64) {
        let surveys = std::mem::take(&mut self.surveys);
        if surveys.is_empty() {
            return;
        }
        self.surveyed_at_ms = Some(now_ms);
        // Each score stands for this many keys of its shard.
        let weight = |survey: &Survey| survey.key_count as f64 / survey.scores.len() as f64;
        let mut scores: Vec<(u64, f64)> = surveys
            .iter()
            .flat_map(|survey| survey.scores.iter().map(|score| (*score, weight(survey))))
            .collect();
        scores.sort_unstable_by_key(|(score, _)| Reverse(*score));
        let all: f64 = scores.iter().map(|(_, weight)| weight).sum();
        if all == 0.0 {
            (self.shares, self.score_min) = (vec![1.0 / surveys.len() as f64; surveys.len()], 0);
            return;
        }
        let best = all / self.samples.min(BEST_PART_DIVISOR_MAX) as f64;
        // The keys that tie at the lowest score belong to the best part only to the fraction `tied_fraction`.
        let (mut above, mut tied_fraction) = (0.0, 1.0);
        for tied in scores.chunk_by(|a, b| a.0 == b.0) {
            let tied_keys: f64 = tied.iter().map(|(_, weight)| weight).sum();
            (self.score_min, tied_fraction) = (tied[0].0, (best - above) / tied_keys);
            above += tied_keys;
            if above >= best {
                break;
            }
        }
        let share = |survey: &Survey| {
            let fractions = survey.scores.iter().map(|score| match *score {
                score if score == self.score_min => tied_fraction,
                score => f64::from(score > self.score_min),
            });
            let measured = fractions.map(|one| one * weight(survey)).sum::<f64>() / best;
            let even = survey.key_count as f64 / all;
            match (measured - even).abs() <= SHARE_TOLERANCE * even {
                true => even,
                false => measured,
            }
        };
        let sum: f64 = surveys.iter().map(share).sum();
        self.shares = surveys.iter().map(|one| share(one) / sum).collect();
    }
}
