//! `ACL LOG`: failed authentications and ACL denials.

use std::collections::VecDeque;

/// A denial is merged into a matching entry that is at most this old, as in Redis.
const MERGE_WINDOW_MS: u64 = 60_000;

/// How many of the newest entries are searched for a match, as in Redis.
const MERGE_SCAN_ENTRIES: usize = 10;

/// Keys, channels and user names are truncated to this length.
const OBJECT_BYTES_MAX: usize = 1024;

/// One failed authentication or ACL denial, with the number of times that it occurred.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AclLogEntry {
    pub id: u64,
    pub count: u64,
    /// What was denied: `command`, `key`, `channel` or `auth`.
    pub reason: &'static str,
    /// Where the denied command was issued: `toplevel`, `multi` or `lua`.
    pub context: &'static str,
    /// The name of the denied command, key or channel.
    pub object: Vec<u8>,
    pub user: Vec<u8>,
    /// The most recently denied client, formatted as in `CLIENT LIST`.
    pub client: String,
    /// The Unix times of the first and last occurrence.
    pub first_ms: u64,
    pub last_ms: u64,
}

impl AclLogEntry {
    /// Whether both entries describe the same denial within the merge window.
    fn can_merge(&self, other: &AclLogEntry) -> bool {
        self.last_ms.abs_diff(other.last_ms) <= MERGE_WINDOW_MS
            && (self.reason, self.context) == (other.reason, other.context)
            && (&self.object, &self.user) == (&other.object, &other.user)
    }

    /// Merges a later, matching entry into this one.
    fn merge(&mut self, other: AclLogEntry) {
        self.count += other.count;
        (self.client, self.last_ms) = (other.client, other.last_ms);
    }
}

/// The bounded ACL log of a node.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct AclLog {
    entries: VecDeque<AclLogEntry>,
    next_id: u64,
}

impl AclLog {
    /// Adds an entry, or merges it into a matching one, and keeps the newest `len_max` entries.
    pub fn push(&mut self, mut entry: AclLogEntry, len_max: usize) {
        entry.object.truncate(OBJECT_BYTES_MAX);
        entry.user.truncate(OBJECT_BYTES_MAX);
        let mut newest = self.entries.iter().take(MERGE_SCAN_ENTRIES);
        let existing = newest.position(|logged| logged.can_merge(&entry));
        let entry = match existing.and_then(|index| self.entries.remove(index)) {
            Some(mut existing) => {
                existing.merge(entry);
                existing
            }
            None => {
                entry.id = self.next_id;
                self.next_id += 1;
                entry
            }
        };
        self.entries.push_front(entry);
        self.entries.truncate(len_max);
    }

    /// The entries, newest first.
    pub fn entries(&self) -> impl Iterator<Item = &AclLogEntry> {
        self.entries.iter()
    }

    pub fn clear(&mut self) {
        self.entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_denials_are_merged_and_the_log_is_bounded() {
        let mut log = AclLog::default();
        let entry = |object: &str, at_ms| AclLogEntry {
            id: 0,
            count: 1,
            reason: "key",
            context: "toplevel",
            object: object.into(),
            user: b"alice".to_vec(),
            client: format!("at {at_ms}"),
            first_ms: at_ms,
            last_ms: at_ms,
        };
        for (object, at_ms) in [("a", 1), ("b", 2), ("a", 3), ("a", 70_000), ("c", 70_001)] {
            log.push(entry(object, at_ms), 3);
        }
        let retained = log
            .entries()
            .map(|logged| (logged.id, logged.count, logged.first_ms));
        assert_eq!(
            retained.collect::<Vec<_>>(),
            [(3, 1, 70_001), (2, 1, 70_000), (0, 2, 1)]
        );
        assert_eq!(log.entries().last().unwrap().client, "at 3");
        log.push(entry(&"x".repeat(5000), 70_002), 3);
        assert_eq!(log.entries().next().unwrap().object.len(), OBJECT_BYTES_MAX);
        log.clear();
        assert_eq!(log.entries().count(), 0);
    }
}
