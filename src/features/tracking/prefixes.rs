//! One core's `CLIENT TRACKING` connections, and the key prefixes that those in `BCAST` mode have registered.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use indexmap::{IndexMap, IndexSet};

use crate::net::resp::Error;

use super::flags::TrackingFlags;
use super::message::ClientRef;

/// One connection's prefixes. They do not overlap, except for the empty prefix, which `BCAST` without `PREFIX` adds
/// without an overlap check.
type ClientPrefixes = BTreeSet<Arc<[u8]>>;

/// The clients that have registered a prefix, and the matching keys that have changed and are not invalidated yet.
#[derive(Default)]
struct PrefixEntry {
    clients: IndexSet<u64>,
    changed: ChangedKeys,
}

/// Changed keys, sorted, each with the client that changed it. The client is `None` unless a single one made all the
/// changes.
pub(super) type ChangedKeys = BTreeMap<Arc<[u8]>, Option<ClientRef>>;

/// One core's tracking connections and their prefixes.
pub(super) struct TrackingClients {
    core: usize,
    flags: TrackingFlags,
    /// All tracking connections, including those without prefixes.
    clients: IndexMap<u64, ClientPrefixes>,
    by_prefix: BTreeMap<Arc<[u8]>, PrefixEntry>,
    /// How many prefixes there are of each length.
    prefix_length_counts: BTreeMap<usize, usize>,
    /// The prefixes whose entry in `by_prefix` holds at least one changed key.
    changed_prefixes: BTreeSet<Arc<[u8]>>,
    /// The ids of unregistered connections, each with those of its prefixes that have yet to be removed from
    /// `by_prefix`.
    pending_removal: Vec<(u64, ClientPrefixes)>,
}

impl TrackingClients {
    pub fn new(core: usize, flags: TrackingFlags) -> TrackingClients {
        TrackingClients {
            core,
            flags,
            clients: IndexMap::new(),
            by_prefix: BTreeMap::new(),
            prefix_length_counts: BTreeMap::new(),
            changed_prefixes: BTreeSet::new(),
            pending_removal: Vec::new(),
        }
    }

    pub fn flags(&self) -> &TrackingFlags {
        &self.flags
    }

    /// Registers connection `id` as tracking, and adds these prefixes to its existing ones.
    pub fn register(&mut self, id: u64, prefixes: &[&[u8]]) {
        if !self.clients.contains_key(&id) {
            self.flags.add_client();
        }
        let registered = self.clients.entry(id).or_default();
        for prefix in prefixes {
            let prefix: Arc<[u8]> = (*prefix).into();
            if !registered.insert(prefix.clone()) {
                continue;
            }
            let entry = self.by_prefix.entry(prefix.clone()).or_default();
            if entry.clients.insert(id) && entry.clients.len() == 1 {
                *self.prefix_length_counts.entry(prefix.len()).or_default() += 1;
                self.flags.set_has_prefixes(self.core, true);
            }
        }
    }

    /// Unregisters connection `id`. Its prefixes are removed later by [`TrackingClients::clean_up`].
    pub fn unregister(&mut self, id: u64) {
        if let Some(registered) = self.clients.swap_remove(&id) {
            self.flags.remove_client();
            if !registered.is_empty() {
                self.pending_removal.push((id, registered));
            }
        }
    }

    /// Removes up to `prefixes_max` prefixes of unregistered connections. Returns whether more remain.
    pub fn clean_up(&mut self, prefixes_max: usize) -> bool {
        for _ in 0..prefixes_max {
            let Some((id, registered)) = self.pending_removal.last_mut() else {
                return false;
            };
            let id = *id;
            match registered.pop_last() {
                // The connection has registered this prefix again.
                Some(prefix)
                    if self
                        .client_prefixes(id)
                        .is_some_and(|now| now.contains(&prefix)) => {}
                Some(prefix) => self.remove_prefix(id, &prefix),
                None => drop(self.pending_removal.pop()),
            }
        }
        !self.pending_removal.is_empty()
    }

    fn remove_prefix(&mut self, id: u64, prefix: &[u8]) {
        let Some(entry) = self.by_prefix.get_mut(prefix) else {
            return;
        };
        entry.clients.swap_remove(&id);
        if !entry.clients.is_empty() {
            return;
        }
        self.by_prefix.remove(prefix);
        self.flags
            .set_has_prefixes(self.core, !self.by_prefix.is_empty());
        if let Some(count) = self.prefix_length_counts.get_mut(&prefix.len()) {
            *count -= 1;
            if *count == 0 {
                self.prefix_length_counts.remove(&prefix.len());
            }
        }
    }

    pub fn needs_cleanup(&self) -> bool {
        !self.pending_removal.is_empty()
    }

    /// The ids of the connections that have tracking on.
    pub fn clients(&self) -> impl Iterator<Item = u64> {
        self.clients.keys().copied()
    }

    /// The prefixes of connection `id`.
    pub fn client_prefixes(&self, id: u64) -> Option<&ClientPrefixes> {
        self.clients.get(&id)
    }

    /// Every prefix registered on this core.
    pub fn all_prefixes(&self) -> impl Iterator<Item = &Arc<[u8]>> {
        self.by_prefix.keys()
    }

    /// Records a changed key under each matching prefix. O(distinct prefix lengths).
    pub fn record_change(&mut self, key: &Arc<[u8]>, writer: Option<ClientRef>) {
        for (length, _) in self.prefix_length_counts.range(..=key.len()) {
            let found = self.by_prefix.get_key_value(&key[..*length]);
            let Some(prefix) = found.map(|(prefix, _)| prefix.clone()) else {
                continue;
            };
            if let Some(entry) = self.by_prefix.get_mut(&prefix) {
                let changed = entry.changed.entry(key.clone()).or_insert(writer);
                if *changed != writer {
                    *changed = None;
                }
            }
            self.changed_prefixes.insert(prefix);
        }
    }

    /// For each prefix with changed keys, in sorted order: returns the ids of its clients, and takes its changed keys.
    pub fn take_changed_keys(&mut self) -> Vec<(Vec<u64>, ChangedKeys)> {
        let prefixes = std::mem::take(&mut self.changed_prefixes);
        let entries = prefixes.iter().filter_map(|prefix| {
            let entries = self.by_prefix.get_mut(prefix)?;
            let by = entries.clients.iter().copied().collect();
            Some((by, std::mem::take(&mut entries.changed)))
        });
        entries.collect()
    }

    /// Returns the error reply if these prefixes overlap each other or those of connection `id`. An overlap would
    /// invalidate a key twice. O(n log n).
    pub fn check_overlap(&self, id: u64, prefixes: &[&[u8]]) -> Option<Error> {
        let overlaps = mark_overlapping_prefixes(prefixes);
        prefixes.iter().enumerate().find_map(|(index, prefix)| {
            let registered = self
                .client_prefixes(id)
                .and_then(|registered| find_overlapping_prefix(registered, prefix));
            if let Some(other) = registered {
                return Some(overlap_error(prefix, "an existing", other));
            }
            // The search ends at the first prefix that has an overlap, so the prefix that it overlaps must come later
            // in the list.
            let mut later = prefixes[index + 1..].iter().filter(|_| overlaps[index]);
            let other = later.find(|other| other.starts_with(prefix) || prefix.starts_with(other));
            other.map(|other| overlap_error(prefix, "another provided", other))
        })
    }
}

fn overlap_error(prefix: &[u8], which: &str, other: &[u8]) -> Error {
    let text = String::from_utf8_lossy;
    Error::new(format!(
        "ERR Prefix '{}' overlaps with {which} prefix '{}'. Prefixes for a single client must not overlap.",
        text(prefix),
        text(other)
    ))
}

/// A registered prefix that starts with `prefix`, or that `prefix` starts with.
fn find_overlapping_prefix<'o>(registered: &'o ClientPrefixes, prefix: &[u8]) -> Option<&'o [u8]> {
    // Only the neighbours need checking: strings with a common prefix are contiguous in sort order.
    let before = registered.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(prefix)));
    let after = registered.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
    let empty = registered.first().filter(|first| first.is_empty());
    let before = { before }
        .next_back()
        .filter(|other| prefix.starts_with(other));
    let after = { after }.next().filter(|other| other.starts_with(prefix));
    empty.or(before).or(after).map(|other| &**other)
}

/// For each prefix, whether it overlaps another.
fn mark_overlapping_prefixes(prefixes: &[&[u8]]) -> Vec<bool> {
    let mut overlaps = vec![false; prefixes.len()];
    let mut sorted: Vec<usize> = (0..prefixes.len()).collect();
    sorted.sort_by_key(|index| prefixes[*index]);
    // A stack in which each prefix extends the one below it.
    let mut open: Vec<usize> = Vec::new();
    for index in sorted {
        while open
            .pop_if(|last| !prefixes[index].starts_with(prefixes[*last]))
            .is_some()
        {}
        if let Some(last) = open.last() {
            (overlaps[*last], overlaps[index]) = (true, true);
        }
        open.push(index);
    }
    overlaps
}

#[cfg(test)]
mod tests {
    use super::*;

    fn empty_prefixes() -> TrackingClients {
        TrackingClients::new(0, TrackingFlags::new(2))
    }

    fn words(line: &str) -> Vec<&[u8]> {
        line.split_whitespace().map(str::as_bytes).collect()
    }

    #[test]
    fn overlapping_prefixes_of_one_connection_are_rejected() {
        let mut prefixes = empty_prefixes();
        prefixes.register(1, &words("foo bar x"));
        prefixes.register(2, &words("a"));
        for (given, expected) in [
            ("a baz fob", None),
            ("fo", Some("'fo' overlaps with an existing prefix 'foo'")),
            (
                "q foob",
                Some("'foob' overlaps with an existing prefix 'foo'"),
            ),
            ("x", Some("'x' overlaps with an existing prefix 'x'")),
            (
                "q z y zz q",
                Some("'q' overlaps with another provided prefix 'q'"),
            ),
            (
                "qa s q qb",
                Some("'qa' overlaps with another provided prefix 'q'"),
            ),
        ] {
            let error = prefixes.check_overlap(1, &words(given));
            let message = error.map(|error| error.0.to_string()).unwrap_or_default();
            match expected {
                None => assert_eq!(message, "", "{given}"),
                Some(expected) => assert!(message.contains(expected), "{given}: {message}"),
            }
        }
        // As in Redis, the empty prefix is added unchecked, and then overlaps every other.
        prefixes.register(1, &[b""]);
        let message = prefixes.check_overlap(1, &[b"zz"]).unwrap().0;
        assert!(message.contains("existing prefix ''"), "{message}");
    }

    #[test]
    fn a_changed_key_is_reported_once_per_matching_prefix() {
        let mut prefixes = empty_prefixes();
        prefixes.register(1, &words("user: job:"));
        prefixes.register(2, &words("user:"));
        prefixes.register(3, &[b""]);
        let (one, other) = (Some(ClientRef::new(0, 1)), Some(ClientRef::new(0, 2)));
        for (key, by) in [
            ("user:2", one),
            ("user:1", one),
            ("user:2", one),
            ("job:1", one),
            ("job:1", other),
            ("us", None),
        ] {
            prefixes.record_change(&key.as_bytes().into(), by);
        }
        let mut actual = Vec::new();
        for (by, changed) in prefixes.take_changed_keys() {
            let keys = changed.into_iter();
            let keys = keys.map(|(key, by)| (String::from_utf8_lossy(&key).into_owned(), by));
            actual.push((by, keys.collect::<Vec<_>>()));
        }
        let entry = |key: &str, by| (key.to_string(), by);
        let users = [entry("user:1", one), entry("user:2", one)];
        let all = [entry("job:1", None), entry("us", None)];
        let all = all.into_iter().chain(users.clone()).collect();
        let expected = [
            (vec![3], all),
            (vec![1], vec![entry("job:1", None)]),
            (vec![1, 2], users.to_vec()),
        ];
        assert_eq!(actual, expected);
        assert!(prefixes.take_changed_keys().is_empty());
    }

    #[test]
    fn cleanup_removes_all_state_of_unregistered_clients() {
        let mut prefixes = empty_prefixes();
        prefixes.register(1, &words("a b c"));
        prefixes.register(2, &words("c"));
        prefixes.register(3, &[]);
        let flags = prefixes.flags().clone();
        prefixes.unregister(1);
        prefixes.unregister(1);
        // The client registers again before the cleanup.
        prefixes.register(1, &words("b"));
        assert!(prefixes.clean_up(1));
        while prefixes.clean_up(1) {}
        let remaining: Vec<&[u8]> = prefixes.all_prefixes().map(|prefix| &**prefix).collect();
        assert_eq!(remaining, [b"b", b"c"]);
        assert!(flags.has_prefixes(0) && !flags.has_prefixes(1) && flags.is_active());
        (1..4).for_each(|id| prefixes.unregister(id));
        while prefixes.clean_up(1) {}
        assert!(!flags.has_prefixes(0) && !flags.is_active());
        assert!(prefixes.by_prefix.is_empty() && prefixes.prefix_length_counts.is_empty());
    }
}
