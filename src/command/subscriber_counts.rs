//! Subscriber counts for the replies of `PUBLISH` and `PUBSUB NUMSUB` inside a script.
//!
//! Subscriptions are not replicated, but a script must compute the same result on every replica. So before a script
//! that may publish is proposed, its node queries all nodes for subscriber counts, treating each key and argument as a
//! channel name, and stores the counts in the script's log entry. For an *uncounted* channel, such as one whose name
//! the script computes, the count is 1 if it may have a subscriber, else 0.
//!
//! | bytes | field of one logged count |
//! |---|---|
//! | 4 | the count, which is not 0 |
//! | 4 | length of what follows |
//! | .. | a [`SubscriberCountKind`] byte, then the channel's name if the kind is counted per channel |

use std::collections::{HashMap, HashSet};

use crate::base::limits::SCRIPT_CHANNEL_NAME_BYTES_MAX;
use crate::catalog::Catalog;
use crate::data::value::ByteReader;
use crate::net::resp::Args;

use super::spec::Spec;

/// What a count refers to. The discriminants are stored in the Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum SubscriberCountKind {
    /// The subscribers of one channel.
    Channel = 0,
    /// The pattern subscriptions that match one channel.
    Pattern = 1,
    /// The subscribers of one sharded Pub/Sub channel (`SSUBSCRIBE`).
    ShardChannel = 2,
    /// For each of the three kinds above: nonzero if there may be subscriptions to channels that were not counted.
    UncountedChannels = 3,
    UncountedPatterns = 4,
    UncountedShardChannels = 5,
    /// The number of nodes that did not reply to the query.
    UnreachableNodes = 6,
}

impl SubscriberCountKind {
    /// The key that identifies a count: the kind byte, followed by `channel`.
    pub fn key(self, channel: &[u8]) -> Vec<u8> {
        [&[self as u8], channel].concat()
    }

    fn uncounted_kind(self) -> SubscriberCountKind {
        match self {
            SubscriberCountKind::Channel => SubscriberCountKind::UncountedChannels,
            SubscriberCountKind::Pattern => SubscriberCountKind::UncountedPatterns,
            _ => SubscriberCountKind::UncountedShardChannels,
        }
    }
}

/// Encodes `(key, count)` pairs for the log entry. The keys come from [`SubscriberCountKind::key`].
pub fn encode<'k>(counts: impl Iterator<Item = (&'k [u8], u64)>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (key, count) in counts {
        bytes.extend_from_slice(&u32::try_from(count).unwrap_or(u32::MAX).to_le_bytes());
        bytes.extend_from_slice(&(key.len() as u32).to_le_bytes());
        bytes.extend_from_slice(key);
    }
    bytes
}

/// The keys and arguments of a script call that could be channel names, and whose subscribers are therefore counted.
pub fn candidate_channels<'a>(args: Args<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let words = args.iter_from(3);
    words.filter(|word| word.len() <= SCRIPT_CHANNEL_NAME_BYTES_MAX)
}

/// Whether `text` contains `publish` or `pubsub` in any letter case, so that the script may need the counts.
fn mentions_pubsub(text: &[u8]) -> bool {
    memchr::memchr2_iter(b'b', b'B', text).any(|offset| {
        let is = |word: &[u8]| {
            let found = text.get(offset.wrapping_sub(2)..offset + word.len() - 2);
            found.is_some_and(|found| found.eq_ignore_ascii_case(word))
        };
        is(b"publish") || is(b"pubsub")
    })
}

/// Detects the scripts that need subscriber counts, and caches the result for the scripts and functions stored in the
/// catalog (the replicated state other than keys).
#[derive(Default)]
pub struct PublishDetector {
    /// Cached results: by script SHA-1, and by function name.
    caches: [HashMap<Vec<u8>, bool, foldhash::fast::RandomState>; 2],
}

impl PublishDetector {
    /// Clears the cache after a catalog change.
    pub fn invalidate(&mut self) {
        self.caches.iter_mut().for_each(HashMap::clear);
    }

    /// Whether the script of an `EVAL`, `EVALSHA`, `FCALL` or their read-only forms may call `PUBLISH` or `PUBSUB`.
    pub fn needs_counts(&mut self, catalog: &Catalog, spec: &Spec, args: Args<'_>) -> bool {
        let script = args.try_get(1).unwrap_or_default();
        let in_text = match spec.name {
            "eval" | "eval_ro" => mentions_pubsub(script),
            "evalsha" | "evalsha_ro" => self.cached_mentions_pubsub(0, script, || {
                Some(catalog.script(&script.to_ascii_lowercase())?.body)
            }),
            "fcall" | "fcall_ro" => self.cached_mentions_pubsub(1, script, || {
                Some(catalog.library(catalog.function(script)?.1)?.code)
            }),
            _ => return false,
        };
        // The Redisson client library passes the name of the publish command as a script argument.
        let is_command = |word: &[u8]| (6..=8).contains(&word.len()) && mentions_pubsub(word);
        in_text || args.iter_from(3).any(is_command)
    }

    fn cached_mentions_pubsub<'c>(
        &mut self,
        kind: usize,
        name: &[u8],
        text: impl FnOnce() -> Option<&'c [u8]>,
    ) -> bool {
        /// Bounds the cache, because a client can spell each SHA-1 or function name in many combinations of letter
        /// case.
        const CACHE_ENTRIES_MAX: usize = 4096;
        let known = &mut self.caches[kind];
        if let Some(mentions) = known.get(name) {
            return *mentions;
        }
        // Assume that an unknown script publishes: a command that is still in flight may load it.
        let Some(mentions) = text().map(mentions_pubsub) else {
            return true;
        };
        if known.len() >= CACHE_ENTRIES_MAX {
            known.clear();
        }
        known.insert(name.to_vec(), mentions);
        mentions
    }
}

/// The decoded subscriber counts of one script.
pub(super) struct SubscriberCounts<'a> {
    counts: HashMap<&'a [u8], u32>,
    /// Channels that were counted: they have no subscriber unless `counts` says so.
    counted_channels: HashSet<&'a [u8]>,
}

impl<'a> SubscriberCounts<'a> {
    /// Decodes the logged counts. `args` are the script's arguments.
    pub fn decode(bytes: &'a [u8], args: Args<'a>) -> SubscriberCounts<'a> {
        let (mut reader, mut counts) = (ByteReader::new(bytes), HashMap::new());
        let mut counted_channels: HashSet<_> = candidate_channels(args).collect();
        while let (Ok(count), Ok(key @ [kind, channel @ ..])) = (reader.u32(), reader.field()) {
            counts.insert(key, count);
            if *kind <= SubscriberCountKind::ShardChannel as u8 {
                // The channel may have been counted for another script in the same transaction.
                counted_channels.insert(channel);
            }
        }
        SubscriberCounts {
            counts,
            counted_channels,
        }
    }

    /// The sum of the counts of these kinds for `channel`. Never 0 if it may have a subscriber.
    pub fn subscriber_count(&self, channel: &[u8], kinds: &[SubscriberCountKind]) -> i64 {
        let count = |kind: SubscriberCountKind, channel: &[u8]| {
            let count = self.counts.get(&kind.key(channel)[..]);
            count.map_or(0, |count| i64::from(*count))
        };
        let kinds = kinds.iter();
        let known = match self.counted_channels.contains(channel) {
            true => kinds.map(|kind| count(*kind, channel)).sum(),
            false => kinds
                .map(|kind| count(kind.uncounted_kind(), b""))
                .sum::<i64>()
                .min(1),
        };
        known.max(count(SubscriberCountKind::UnreachableNodes, b"").min(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::golden::grammar::with_line_args;

    #[test]
    fn pubsub_commands_are_detected_in_any_case_and_position() {
        for text in [
            "publish",
            "x('SPUBLISH')",
            "rcall('PubSub'",
            "-- b B pub publish",
        ] {
            assert!(mentions_pubsub(text.as_bytes()), "{text}");
        }
        for text in ["", "b", "ub", "publis", "pubsu", "'pub'..'lish'"] {
            assert!(!mentions_pubsub(text.as_bytes()), "{text}");
        }
    }

    #[test]
    fn a_subscriber_count_is_exact_or_one_if_a_subscriber_may_exist() {
        let both = [SubscriberCountKind::Channel, SubscriberCountKind::Pattern];
        let count_for = |counts: &[(SubscriberCountKind, &str, u64)],
                         channel: &str,
                         kinds: &[SubscriberCountKind]| {
            let key =
                |(kind, name, _): &(SubscriberCountKind, &str, u64)| kind.key(name.as_bytes());
            let keys: Vec<_> = counts.iter().map(key).collect();
            let bytes = encode(
                keys.iter()
                    .zip(counts)
                    .map(|(key, entry)| (&key[..], entry.2)),
            );
            with_line_args("eval x 1 key arg", |args| {
                SubscriberCounts::decode(&bytes, args).subscriber_count(channel.as_bytes(), kinds)
            })
        };
        let counts = [
            (SubscriberCountKind::Channel, "key", 2),
            (SubscriberCountKind::Pattern, "key", 3),
            (SubscriberCountKind::Channel, "neighbour", 4),
            (SubscriberCountKind::UncountedPatterns, "", 7),
        ];
        assert_eq!(count_for(&counts, "key", &both), 5);
        assert_eq!(
            count_for(&counts, "key", &[SubscriberCountKind::Channel]),
            2
        );
        assert_eq!(count_for(&counts, "arg", &both), 0);
        assert_eq!(count_for(&counts, "neighbour", &both), 4);
        assert_eq!(count_for(&counts, "computed", &both), 1);
        assert_eq!(
            count_for(&counts, "computed", &[SubscriberCountKind::ShardChannel]),
            0
        );
        assert_eq!(count_for(&[], "computed", &both), 0);
        assert_eq!(
            count_for(
                &[(SubscriberCountKind::UnreachableNodes, "", 2)],
                "arg",
                &both
            ),
            1
        );
    }
}
