//! How far a consumer group has read: `entries-read` and `lag` of `XINFO GROUPS`.
//!
//! A group counts the entries delivered to it. That count is exact as long as no entry that the group has yet to read
//! is deleted or trimmed. Otherwise it is derived from the stream's `entries-added` and length, which is possible only
//! if the group is at the start or the end of the stream.

use super::{ConsumerGroup, Stream, StreamId, StreamRules};

impl Stream {
    /// The number of entries not yet delivered to a group, if known.
    pub fn lag(&self, group: &ConsumerGroup, rules: StreamRules) -> Option<u64> {
        if self.entries_added == 0 {
            return Some(0);
        }
        if rules == StreamRules::V2 {
            let Some(first) = self.first() else {
                return Some(0);
            };
            if group.last_id.max(self.max_deleted_id) < first.id {
                return Some(self.len as u64);
            }
        }
        let read = match group.entries_read {
            Some(read) if !self.has_deletion_at_or_after_id(group.last_id) => Some(read),
            _ => self.entries_added_up_to(group.last_id, rules),
        };
        Some(self.entries_added.saturating_sub(read?))
    }

    /// A group's `entries-read` after the delivery of `ids`.
    pub(super) fn entries_read_after_delivery(
        &self,
        group: &ConsumerGroup,
        ids: &[StreamId],
        rules: StreamRules,
    ) -> Option<u64> {
        let first = self.first().map_or(StreamId::MIN, |first| first.id);
        let (mut read, mut previous) = (group.entries_read, group.last_id);
        for id in ids {
            let skips_nothing = match rules {
                StreamRules::V1 => !self.has_deletion_at_or_after_id(*id),
                StreamRules::V2 => previous >= first && !self.has_deletion_at_or_after_id(previous),
            };
            read = match read {
                Some(read) if skips_nothing => Some(read.saturating_add(1)),
                _ if self.entries_added > 0 => self.entries_added_up_to(*id, rules),
                read => read,
            };
            previous = *id;
        }
        read
    }

    /// Advances a group's `entries-read` for a delivery replicated from a Redis 7.0 or 7.2 primary. Those versions do
    /// not replicate `entries-read`, so this repeats their calculation.
    pub fn advance_entries_read_like_redis_7(&mut self, name: &[u8], id: StreamId) {
        if let Some(group) = self.group(name).filter(|group| id > group.last_id) {
            let read = self.entries_read_after_delivery(group, &[id], StreamRules::V1);
            self.update_group(name, |group| group.entries_read = read);
        }
    }

    /// The number of entries ever added up to `id`, or `None` if it cannot be derived from the stream's counters.
    pub fn entries_added_up_to(&self, id: StreamId, rules: StreamRules) -> Option<u64> {
        if self.entries_added == 0 {
            return Some(0);
        }
        if self.is_empty() && id <= self.last_id {
            return Some(self.entries_added);
        }
        if rules == StreamRules::V2 && id != StreamId::MIN && id < self.max_deleted_id {
            return None;
        }
        if id == self.last_id {
            return Some(self.entries_added);
        }
        let first = self.first()?.id;
        let has_gap = self.max_deleted_id != StreamId::MIN && self.max_deleted_id >= first;
        if id > first || has_gap {
            return None;
        }
        let before = self.entries_added.saturating_sub(self.len as u64);
        Some(before + u64::from(id == first))
    }

    /// Whether an entry with this id, or a later one, was deleted.
    fn has_deletion_at_or_after_id(&self, id: StreamId) -> bool {
        !self.is_empty() && self.max_deleted_id != StreamId::MIN && id <= self.max_deleted_id
    }
}
