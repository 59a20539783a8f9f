//! Pattern subscriptions (`PSUBSCRIBE`), indexed by each pattern's literal prefix.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use indexmap::IndexMap;

use crate::base::glob::{Pattern, PatternError};
use crate::base::shrink::ShrinkIfSparse;

use super::subscriptions::SubscriberIds;

struct PatternEntry {
    pattern: Pattern,
    subscribers: SubscriberIds,
}

/// The patterns that one core's connections are subscribed to.
#[derive(Default)]
pub(super) struct Patterns {
    /// Indexed by the text before the first `*`, `?` or `[`, then by the full pattern.
    by_prefix: HashMap<Vec<u8>, IndexMap<Arc<[u8]>, PatternEntry>>,
    /// How many prefixes there are of each length.
    prefix_length_counts: BTreeMap<usize, usize>,
}

impl Patterns {
    /// # Errors
    /// The pattern is too long or too complex.
    pub fn subscribe(&mut self, name: &Arc<[u8]>, id: u64) -> Result<(), PatternError> {
        let pattern = Pattern::new(name, false)?;
        let prefix = pattern.prefix();
        let length = prefix.len();
        let bucket = self.by_prefix.entry(prefix).or_insert_with(|| {
            *self.prefix_length_counts.entry(length).or_default() += 1;
            IndexMap::new()
        });
        let entry = bucket.entry(name.clone()).or_insert_with(|| PatternEntry {
            pattern,
            subscribers: SubscriberIds::new(),
        });
        entry.subscribers.insert(id);
        Ok(())
    }

    pub fn unsubscribe(&mut self, name: &[u8], id: u64) {
        let Ok(pattern) = Pattern::new(name, false) else {
            return;
        };
        let prefix = pattern.prefix();
        let Some(bucket) = self.by_prefix.get_mut(&prefix) else {
            return;
        };
        if let Some(entry) = bucket.get_mut(name) {
            entry.subscribers.swap_remove(&id);
            if entry.subscribers.is_empty() {
                bucket.swap_remove(name);
                bucket.shrink_if_sparse();
            }
        }
        if bucket.is_empty() {
            self.by_prefix.remove(&prefix);
            self.by_prefix.shrink_if_sparse();
            if let Some(count) = self.prefix_length_counts.get_mut(&prefix.len()) {
                *count -= 1;
                if *count == 0 {
                    self.prefix_length_counts.remove(&prefix.len());
                }
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.by_prefix.is_empty()
    }

    /// Every pattern with its subscribers.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<[u8]>, &SubscriberIds)> {
        let all = self.by_prefix.values().flatten();
        all.map(|(name, entry)| (name, &entry.subscribers))
    }

    /// The patterns that match a channel, with their subscribers. The time taken is linear in the number of distinct
    /// prefix lengths plus the number of patterns with a matching prefix.
    pub fn matching<'p>(
        &'p self,
        channel: &'p [u8],
    ) -> impl Iterator<Item = (&'p [u8], &'p SubscriberIds)> {
        let lengths = self.prefix_length_counts.range(..=channel.len());
        let found = lengths.filter_map(|(length, _)| self.by_prefix.get(&channel[..*length]));
        found.flatten().filter_map(move |(name, entry)| {
            // A pattern that exceeds the glob matcher's work limit is treated as not matching.
            let matches = entry.pattern.matches(channel) == Ok(true);
            matches.then_some((&**name, &entry.subscribers))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_found_by_prefix() {
        let mut patterns = Patterns::default();
        let texts = ["news.*", "news.?", "*", "*.a", "news.a", "n[a-e]ws.a", "x*"];
        let names = texts.map(|text| Arc::<[u8]>::from(text.as_bytes()));
        for (id, name) in names.iter().enumerate() {
            patterns.subscribe(name, id as u64).unwrap();
            patterns.subscribe(name, 99).unwrap();
        }
        let found = |patterns: &Patterns, channel: &str| {
            let found = patterns.matching(channel.as_bytes());
            let mut found: Vec<String> = found
                .map(|(name, ids)| format!("{} {}", name.escape_ascii(), ids.len()))
                .collect();
            found.sort();
            found
        };
        assert_eq!(
            found(&patterns, "news.a"),
            [
                "* 2",
                "*.a 2",
                "n[a-e]ws.a 2",
                "news.* 2",
                "news.? 2",
                "news.a 2"
            ]
        );
        assert_eq!(found(&patterns, ""), ["* 2"]);
        for (id, name) in names.iter().enumerate() {
            patterns.unsubscribe(name, id as u64);
        }
        assert_eq!(found(&patterns, "xyz"), ["* 1", "x* 1"]);
        names.iter().for_each(|name| patterns.unsubscribe(name, 99));
        assert!(patterns.is_empty() && patterns.prefix_length_counts.is_empty());
    }
}
