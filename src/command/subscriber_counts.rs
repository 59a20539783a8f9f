//! Subscriber counts for the replies of `PUBLISH` and `PUBSUB NUMSUB` inside a script, and of `PUBLISH` in a transaction.
//!
//! Subscriptions are not replicated, but a script must compute the same result on every replica. So before a script
//! that may publish is proposed, its node queries all nodes for subscriber counts, treating each key and argument as a
//! channel name, and stores the counts in the script's log entry.
//!
//! A script that uses the count of another channel also gets a *listing* of all subscriptions. If they are too many for
//! that, the channel is *uncounted*: its count is at least 1 if it may have a subscriber, else 0. A provisional script
//! (`script_stop.rs`) that has asked for such a count is undone, and runs again with those channels counted. Any other
//! script gets a [full listing](Listing::Full), and its call is refused if even that is too long.
//!
//! | bytes | field of one logged count |
//! |---|---|
//! | 4 | the count, which is not 0 |
//! | 4 | length of what follows |
//! | .. | a [`SubscriberCountKind`] byte, then the channel's name if the kind is counted per channel |

use std::collections::{HashMap, HashSet};

use crate::base::glob::Pattern;
use crate::base::limits::{
    SCRIPT_CHANNEL_NAME_BYTES_MAX, SCRIPT_FULL_LISTING_BYTES_MAX,
    SCRIPT_LISTED_SUBSCRIPTIONS_BYTES_MAX,
};
use crate::catalog::{Catalog, Feature};
use crate::data::value::ByteReader;
use crate::net::resp::Args;

use super::families::pubsub::SPUBLISH_ID;
use super::spec::Spec;

pub use super::script_stop::parse_rerun_request;

use SubscriberCountKind as Kind;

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
    /// The number of nodes that did not reply to the query. Only entries of earlier releases have it.
    UnreachableNodes = 6,
    /// For each of the first three kinds: a name in the listing. Its count is complete unless that kind is uncounted.
    ListedChannel = 7,
    ListedPattern = 8,
    ListedShardChannel = 9,
    /// Nonzero if a listing was requested, and lacks some subscriptions.
    ListingIncomplete = 10,
    /// A channel that was counted because the script's first run asked for it.
    Recounted = 11,
    /// Nonzero if the listing is incomplete although it is [`Listing::Full`].
    ListingRefused = 12,
}

/// How many subscriptions a listing may hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listing {
    /// For a script that can run again.
    Short,
    Full,
}

impl Listing {
    /// Whether the subscriptions with these names are few enough to be listed. O(limit).
    pub fn holds<'n>(self, mut names: impl Iterator<Item = &'n [u8]>) -> bool {
        const COUNT_HEADER_BYTES: usize = 9;
        let bytes_max = match self {
            Listing::Short => SCRIPT_LISTED_SUBSCRIPTIONS_BYTES_MAX,
            Listing::Full => SCRIPT_FULL_LISTING_BYTES_MAX,
        };
        let mut bytes = 0;
        names.all(|name| {
            bytes += COUNT_HEADER_BYTES + name.len();
            bytes <= bytes_max
        })
    }
}

impl SubscriberCountKind {
    /// The key that identifies a count: the kind byte, followed by `channel`.
    pub fn key(self, channel: &[u8]) -> Vec<u8> {
        [&[self as u8], channel].concat()
    }

    pub fn listed_kind(self) -> SubscriberCountKind {
        match self {
            SubscriberCountKind::Channel => SubscriberCountKind::ListedChannel,
            SubscriberCountKind::Pattern => SubscriberCountKind::ListedPattern,
            _ => SubscriberCountKind::ListedShardChannel,
        }
    }

    pub fn uncounted_kind(self) -> SubscriberCountKind {
        match self {
            SubscriberCountKind::Channel => SubscriberCountKind::UncountedChannels,
            SubscriberCountKind::Pattern => SubscriberCountKind::UncountedPatterns,
            _ => SubscriberCountKind::UncountedShardChannels,
        }
    }
}

/// The kinds of subscriber that the messages of `PUBLISH` or `SPUBLISH` reach.
pub(super) fn receiver_kinds(spec: &Spec) -> &'static [Kind] {
    match spec.id {
        SPUBLISH_ID => &[Kind::ShardChannel],
        _ => &[Kind::Channel, Kind::Pattern],
    }
}

/// Encodes `(key, count)` pairs for the log entry. The keys come from [`SubscriberCountKind::key`]. A listing that is
/// too long is left out. `recounted` are the channels that were counted for a script's second run.
pub fn encode<'k>(
    counts: impl Iterator<Item = (&'k [u8], u64)> + Clone,
    recounted: &[Vec<u8>],
    listing: Listing,
) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut put = |key: &[u8], count: u64| {
        bytes.extend_from_slice(&u32::try_from(count).unwrap_or(u32::MAX).to_le_bytes());
        bytes.extend_from_slice(&(key.len() as u32).to_le_bytes());
        bytes.extend_from_slice(key);
    };
    let listing_of = |key: &[u8]| {
        let mut kinds = [Kind::Channel, Kind::Pattern, Kind::ShardChannel].into_iter();
        kinds.find(|kind| key.first() == Some(&(kind.listed_kind() as u8)))
    };
    let listed = counts.clone().filter(|(key, _)| listing_of(key).is_some());
    let is_too_long = !listing.holds(listed.map(|(key, _)| &key[1..]));
    let is_incomplete = |(key, _): (&[u8], u64)| key == [Kind::ListingIncomplete as u8];
    if listing == Listing::Full && (is_too_long || counts.clone().any(is_incomplete)) {
        put(&Kind::ListingRefused.key(b""), 1);
    }
    let mut omitted = Vec::new();
    for (key, count) in counts {
        match listing_of(key).filter(|_| is_too_long) {
            Some(kind) if omitted.contains(&kind) => {}
            Some(kind) => omitted.push(kind),
            None => put(key, count),
        }
    }
    for kind in omitted {
        put(&kind.uncounted_kind().key(b""), 1);
        put(&Kind::ListingIncomplete.key(b""), 1);
    }
    for channel in recounted {
        put(&Kind::Recounted.key(channel), 1);
    }
    bytes
}

/// Each key, which is not empty, with its count.
fn logged_counts(bytes: &[u8]) -> impl Iterator<Item = (&[u8], u32)> {
    let mut reader = ByteReader::new(bytes);
    std::iter::from_fn(move || match (reader.u32(), reader.field()) {
        (Ok(count), Ok(key @ [_, ..])) => Some((key, count)),
        _ => None,
    })
}

/// Whether a script with these encoded counts may have to run again.
pub fn may_need_recount(bytes: &[u8]) -> bool {
    logged_counts(bytes).any(|(key, _)| key[0] == Kind::ListingIncomplete as u8)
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

/// Whether a call that `text` makes uses the count of a channel that is not plainly one of its keys or arguments. A
/// wrong answer costs only speed, or leaves that channel uncounted.
fn uses_computed_channel(text: &[u8]) -> bool {
    let text = text.to_ascii_lowercase();
    let names = [&b"publish"[..], b"pubsub"].into_iter();
    let mut mentions = names.flat_map(|name| memchr::memmem::find_iter(&text, name));
    mentions.any(|offset| {
        let before = text[..offset].strip_suffix(b"s").unwrap_or(&text[..offset]);
        let Some((b'"' | b'\'', before)) = before.split_last() else {
            return false;
        };
        // The name of `PUBLISH` is followed by the channel, and that of `PUBSUB` by a subcommand first.
        let skipped = 1 + usize::from(text[offset..].starts_with(b"pubsub"));
        let mut arguments = text[offset..].split(|byte| *byte == b',').skip(skipped);
        !is_start_of_call_statement(before) && !arguments.next().is_some_and(is_key_or_argument)
    })
}

/// Whether `text` may call `OBJECT`, after whose access clocks a script does not run again.
fn mentions_object(text: &[u8]) -> bool {
    text.windows(8).any(|word| {
        matches!(word, [b'"' | b'\'', name @ .., b'"' | b'\''] if name.eq_ignore_ascii_case(b"object"))
    })
}

fn is_name_byte(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || *byte == b'_'
}

/// Whether `text` ends with `name(`, and no expression takes the result of that call.
fn is_start_of_call_statement(text: &[u8]) -> bool {
    let Some(text) = text.trim_ascii_end().strip_suffix(b"(") else {
        return false;
    };
    let text = text.trim_ascii_end();
    let callee = text.iter().rev();
    let callee_len = callee.take_while(|byte| is_name_byte(byte) || **byte == b'.');
    let before = text[..text.len() - callee_len.count()].trim_ascii_end();
    match before.rsplit(|byte| !is_name_byte(byte)).next() {
        Some(b"return" | b"and" | b"or" | b"not" | b"if" | b"elseif" | b"while" | b"until") => {
            false
        }
        Some([_, ..]) => true,
        _ => before.last().is_none_or(|byte| b";)]}'\"".contains(byte)),
    }
}

/// Whether the text of a call's argument is like `keys[1]`.
fn is_key_or_argument(text: &[u8]) -> bool {
    let mut tables = [&b"keys["[..], b"argv[", b"args["].into_iter();
    let index = tables.find_map(|table| text.trim_ascii_start().strip_prefix(table));
    let rest = index.and_then(|index| Some(&index[memchr::memchr(b']', index)? + 1..]));
    rest.is_some_and(|rest| matches!(rest.trim_ascii_start(), [] | [b')', ..]))
}

/// The subscriber counts that a script needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NeededCounts {
    None,
    /// Those of its keys and arguments.
    Named,
    /// Also a listing of the other subscriptions.
    All,
    /// The same, for a script that may be unable to run again.
    AllInFirstRun,
}

impl NeededCounts {
    fn of_source(text: &[u8]) -> NeededCounts {
        match mentions_pubsub(text) {
            false => NeededCounts::None,
            true if !uses_computed_channel(text) => NeededCounts::Named,
            true if mentions_object(text) => NeededCounts::AllInFirstRun,
            true => NeededCounts::All,
        }
    }
}

/// Detects the scripts that need subscriber counts, and caches the result for the scripts and functions stored in the
/// catalog (the replicated state other than keys).
#[derive(Default)]
pub struct PublishDetector {
    /// Cached results: by script SHA-1, and by function name.
    caches: [HashMap<Vec<u8>, NeededCounts, foldhash::fast::RandomState>; 2],
}

impl PublishDetector {
    /// Clears the cache after a catalog change.
    pub fn invalidate(&mut self) {
        self.caches.iter_mut().for_each(HashMap::clear);
    }

    /// What the script of an `EVAL`, `EVALSHA`, `FCALL` or their read-only forms needs for `PUBLISH` and `PUBSUB`.
    pub fn needed_counts(
        &mut self,
        catalog: &Catalog,
        spec: &Spec,
        args: Args<'_>,
    ) -> NeededCounts {
        let script = args.try_get(1).unwrap_or_default();
        let for_text = match spec.name {
            "eval" | "eval_ro" => NeededCounts::of_source(script),
            "evalsha" | "evalsha_ro" => self.cached(0, script, || {
                Some(catalog.script(&script.to_ascii_lowercase())?.body)
            }),
            "fcall" | "fcall_ro" => self.cached(1, script, || {
                Some(catalog.library(catalog.function(script)?.1)?.code)
            }),
            _ => return NeededCounts::None,
        };
        // The Redisson client library passes the name of the publish command as a script argument.
        let is_command = |word: &[u8]| (6..=8).contains(&word.len()) && mentions_pubsub(word);
        match for_text {
            NeededCounts::None if args.iter_from(3).any(is_command) => NeededCounts::Named,
            NeededCounts::All | NeededCounts::AllInFirstRun
                if !catalog.supports(Feature::ComputedChannels) =>
            {
                NeededCounts::Named
            }
            needed => needed,
        }
    }

    fn cached<'c>(
        &mut self,
        kind: usize,
        name: &[u8],
        text: impl FnOnce() -> Option<&'c [u8]>,
    ) -> NeededCounts {
        /// Bounds the cache, because a client can spell each SHA-1 or function name in many combinations of letter
        /// case.
        const CACHE_ENTRIES_MAX: usize = 4096;
        let known = &mut self.caches[kind];
        if let Some(needed) = known.get(name) {
            return *needed;
        }
        // Assume that an unknown script publishes: a command that is still in flight may load it.
        let Some(needed) = text().map(NeededCounts::of_source) else {
            return NeededCounts::All;
        };
        if known.len() >= CACHE_ENTRIES_MAX {
            known.clear();
        }
        known.insert(name.to_vec(), needed);
        needed
    }
}

/// The decoded subscriber counts of one script or transaction.
pub(super) struct SubscriberCounts<'a> {
    counts: HashMap<&'a [u8], u32>,
    /// Channels that were counted: they have no subscriber unless `counts` says so.
    counted_channels: HashSet<&'a [u8]>,
    listed_patterns: Vec<(Pattern, u32)>,
}

/// A channel's subscribers, as far as the log entry tells.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SubscriberCount {
    /// Never 0 if the channel may have a subscriber.
    pub count: i64,
    /// The count is a guess, because the subscriptions were too many to list.
    pub needs_recount: bool,
}

impl<'a> SubscriberCounts<'a> {
    pub fn decode(bytes: &'a [u8]) -> SubscriberCounts<'a> {
        let mut decoded = SubscriberCounts {
            counts: HashMap::new(),
            counted_channels: HashSet::new(),
            listed_patterns: Vec::new(),
        };
        for (key, count) in logged_counts(bytes) {
            decoded.counts.insert(key, count);
            let (kind, name) = (key[0], &key[1..]);
            if kind <= Kind::ShardChannel as u8 || kind == Kind::Recounted as u8 {
                // The channel may have been counted for another script in the same transaction.
                decoded.counted_channels.insert(name);
            } else if kind == Kind::ListedPattern as u8
                && let Ok(pattern) = Pattern::new(name, false)
            {
                decoded.listed_patterns.push((pattern, count));
            }
        }
        decoded
    }

    /// Like [`SubscriberCounts::decode`], for a script with the arguments `args`.
    pub fn for_script(bytes: &'a [u8], args: Args<'a>) -> SubscriberCounts<'a> {
        let mut decoded = SubscriberCounts::decode(bytes);
        decoded.counted_channels.extend(candidate_channels(args));
        decoded
    }

    fn get(&self, kind: Kind, channel: &[u8]) -> i64 {
        let count = self.counts.get(&kind.key(channel)[..]);
        count.map_or(0, |count| i64::from(*count))
    }

    /// The sum of the counts of these kinds, for a channel that was counted.
    pub fn of_counted(&self, channel: &[u8], kinds: &[Kind]) -> i64 {
        kinds.iter().map(|kind| self.get(*kind, channel)).sum()
    }

    fn of_listed(&self, channel: &[u8], kind: Kind) -> i64 {
        if kind != Kind::Pattern {
            return self.get(kind.listed_kind(), channel);
        }
        let patterns = self.listed_patterns.iter();
        let matching = patterns.filter(|(pattern, _)| pattern.matches(channel) == Ok(true));
        matching.map(|(_, count)| i64::from(*count)).sum()
    }

    /// Whether no further run would learn the counts that are guessed.
    pub fn is_listing_refused(&self) -> bool {
        self.get(Kind::ListingRefused, b"") > 0
    }

    /// The sum of the counts of these kinds for any channel.
    pub fn subscriber_count(&self, channel: &[u8], kinds: &[Kind]) -> SubscriberCount {
        let is_counted = self.counted_channels.contains(channel);
        let is_uncounted = |kind: &Kind| self.get(kind.uncounted_kind(), b"") > 0;
        let is_guess = !is_counted && kinds.iter().any(is_uncounted);
        let known = match is_counted {
            true => self.of_counted(channel, kinds),
            false => kinds
                .iter()
                .map(|kind| self.of_listed(channel, *kind))
                .sum(),
        };
        let may_have_more = is_guess || self.get(Kind::UnreachableNodes, b"") > 0;
        SubscriberCount {
            count: known.max(may_have_more.into()),
            needs_recount: is_guess && self.get(Kind::ListingIncomplete, b"") > 0,
        }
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
    fn only_a_script_that_uses_the_count_of_a_computed_channel_needs_a_listing() {
        for text in [
            "return redis.call('publish', 'user:' .. ARGV[1], 'x')",
            "local n = redis.pcall( \"SPUBLISH\", KEYS[1] .. ':x', 'x')",
            "if redis.call('publish', channel, 'x') > 0 then end",
            "f(redis.call('pubsub', 'numsub', 'news'))",
            "local name = 'publish'",
            "pcall(redis.call, 'publish', 'news', 'x')",
        ] {
            let needed = NeededCounts::of_source(text.as_bytes());
            assert_eq!(needed, NeededCounts::All, "{text}");
        }
        for text in [
            "redis.call('publish', 'user:' .. ARGV[1], 'x')",
            "if a then rcall('PUBLISH', a, b) end f()\nredis.call('publish', a, b)",
            "return redis.call('publish', KEYS[1], 'x') -- publish it",
            "return redis.call('pubsub', 'numsub', ARGV[2])",
        ] {
            let needed = NeededCounts::of_source(text.as_bytes());
            assert_eq!(needed, NeededCounts::Named, "{text}");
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
                &[],
                Listing::Short,
            );
            with_line_args("eval x 1 key arg", |args| {
                let counts = SubscriberCounts::for_script(&bytes, args);
                counts.subscriber_count(channel.as_bytes(), kinds).count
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
