//! Compares two copies of a key, for differences that a client could observe.
//!
//! Not compared: encodings, the order of unordered collections and of a JSON object's members, a HyperLogLog's cached
//! count, and access statistics (idle times of keys, consumers and pending entries).

use crate::base::clock;
use crate::command::hll_registers;
use crate::data::value::{ConsumerGroup, Hash, IdempotencyWindow, Stream, StreamId, ValueRef};

use super::dump::{Dump, FetchResult};

/// The tolerance for an expiry that was computed from a TTL, because clocks differ and replies take time.
const ESTIMATED_EXPIRY_TOLERANCE_MS: u64 = 2000;

pub enum Verdict {
    Same,
    /// The keys differ. The text names the property that differs, such as "type" or "expiry".
    Differs(&'static str),
    /// The keys cannot be compared, for this reason.
    Incomparable(String),
}

/// `Err` names the first difference.
type ComparisonResult = Result<(), &'static str>;

fn require_same(is_same: bool, aspect: &'static str) -> ComparisonResult {
    is_same.then_some(()).ok_or(aspect)
}

struct Comparator {
    now_ms: u64,
    expiry_tolerance_ms: u64,
    /// Whether both dumps include the stream counters `entries-added`, `max-deleted-entry-id` and `entries-read`.
    has_stream_counters: bool,
}

pub fn compare_dumps(
    left: &FetchResult,
    right: &FetchResult,
    expiry_tolerance_ms: Option<u64>,
) -> Verdict {
    let now_ms = clock::now_ms();
    let (left, right) = match (left, right) {
        (FetchResult::Unreadable(reason), _) | (_, FetchResult::Unreadable(reason)) => {
            return Verdict::Incomparable(reason.clone());
        }
        (FetchResult::Key(left), FetchResult::Key(right)) => (left, right),
        (FetchResult::Key(left), _) if !is_fully_expired_hash(left, now_ms) => {
            return Verdict::Differs("only on the first server");
        }
        (_, FetchResult::Key(right)) if !is_fully_expired_hash(right, now_ms) => {
            return Verdict::Differs("only on the second server");
        }
        _ => return Verdict::Same,
    };
    let is_estimated = left.is_expiry_estimated || right.is_expiry_estimated;
    let rules = Comparator {
        now_ms,
        expiry_tolerance_ms: expiry_tolerance_ms.unwrap_or(if is_estimated {
            ESTIMATED_EXPIRY_TOLERANCE_MS
        } else {
            0
        }),
        has_stream_counters: !left.lacks_stream_counters() && !right.lacks_stream_counters(),
    };
    if !rules.is_same_expiry(left.expires_at_ms, right.expires_at_ms) {
        return Verdict::Differs("expiry");
    }
    if left.content == right.content {
        return Verdict::Same;
    }
    match (left.value(), right.value()) {
        (Some(left), Some(right)) => match rules.compare_values(left.view(), right.view()) {
            Ok(()) => Verdict::Same,
            Err(aspect) => Verdict::Differs(aspect),
        },
        (None, None) => Verdict::Incomparable("a value that quorate cannot load".into()),
        _ => Verdict::Differs("type"),
    }
}

/// Whether the key is a hash whose fields have all expired, but which the server has not removed yet.
fn is_fully_expired_hash(dump: &Dump, now_ms: u64) -> bool {
    dump.value().is_some_and(
        |value| matches!(value.view(), ValueRef::Hash(hash) if hash.live_fields_at(now_ms).is_empty()),
    )
}

impl Comparator {
    /// Whether two expiry times are equal within the tolerance. 0 means no expiry.
    fn is_same_expiry(&self, left_ms: u64, right_ms: u64) -> bool {
        (left_ms == 0) == (right_ms == 0) && left_ms.abs_diff(right_ms) <= self.expiry_tolerance_ms
    }

    fn compare_values(&self, left: ValueRef<'_>, right: ValueRef<'_>) -> ComparisonResult {
        let is_same = match (left, right) {
            (ValueRef::String(left), ValueRef::String(right)) => {
                let (left, right) = (left.as_bytes(), right.as_bytes());
                let registers = || hll_registers(&left).zip(hll_registers(&right));
                left == right || registers().is_some_and(|(left, right)| left == right)
            }
            (ValueRef::List(left), ValueRef::List(right)) => left.iter().eq(right.iter()),
            (ValueRef::Set(left), ValueRef::Set(right)) => {
                left.len() == right.len() && left.iter().all(|member| right.contains_member(member))
            }
            (ValueRef::SortedSet(left), ValueRef::SortedSet(right)) => {
                let mut members = left.iter();
                left.len() == right.len()
                    && members.all(|(member, score)| right.score(member) == Some(score))
            }
            (ValueRef::Hash(left), ValueRef::Hash(right)) => {
                return self.compare_hashes(left, right);
            }
            (ValueRef::Stream(left), ValueRef::Stream(right)) => {
                return self.compare_streams(left, right);
            }
            (ValueRef::Json(left), ValueRef::Json(right)) => left.root().equals(right.root()),
            (ValueRef::Bloom(left), ValueRef::Bloom(right)) => left == right,
            // Equal values of an application-defined type have equal dumps. The dumps were already found to differ, so
            // these values differ too.
            (ValueRef::Custom(left), ValueRef::Custom(right)) if left.name() == right.name() => {
                false
            }
            _ => return Err("type"),
        };
        require_same(is_same, "value")
    }

    fn compare_hashes(&self, left: &Hash, right: &Hash) -> ComparisonResult {
        let (fields, others) = (
            left.live_fields_at(self.now_ms),
            right.live_fields_at(self.now_ms),
        );
        require_same(fields.len() == others.len(), "value")?;
        fields.iter().try_for_each(|(field, value)| {
            require_same(others.get(field) == Some(value), "value")?;
            let [left_ms, right_ms] = [left, right].map(|hash| hash.expiry_ms(field).unwrap_or(0));
            require_same(self.is_same_expiry(left_ms, right_ms), "expiry of a field")
        })
    }

    fn compare_streams(&self, left: &Stream, right: &Stream) -> ComparisonResult {
        let [entries, others] =
            [left, right].map(|stream| stream.range(StreamId::MIN, StreamId::MAX));
        let mut pairs = entries.zip(others);
        let is_same =
            pairs.all(|(left, right)| left.id == right.id && left.fields().eq(right.fields()));
        require_same(is_same && left.len() == right.len(), "entries")?;
        require_same(left.last_id() == right.last_id(), "last-generated-id")?;
        if self.has_stream_counters {
            require_same(
                left.entries_added() == right.entries_added(),
                "entries-added",
            )?;
            require_same(
                left.max_deleted_id() == right.max_deleted_id(),
                "max-deleted-entry-id",
            )?;
        }
        require_same(
            left.groups().len() == right.groups().len(),
            "consumer groups",
        )?;
        for (name, group) in left.groups() {
            self.compare_consumer_groups(group, right.group(name).ok_or("consumer groups")?)?;
        }
        require_same(
            self.idempotency_state(left) == self.idempotency_state(right),
            "idempotent producers",
        )
    }

    fn compare_consumer_groups(
        &self,
        left: &ConsumerGroup,
        right: &ConsumerGroup,
    ) -> ComparisonResult {
        require_same(
            left.last_id == right.last_id,
            "last-delivered-id of a group",
        )?;
        let [pending, others] = [left, right].map(|group| {
            let all = group.pending_from_id(StreamId::MIN);
            all.map(move |entry| {
                (
                    entry.id,
                    entry.delivery_count,
                    entry.is_released(),
                    group.pending_owner_name(entry),
                )
            })
        });
        require_same(pending.eq(others), "pending entries of a group")?;
        let [names, others] =
            [left, right].map(|group| group.consumers().map(|consumer| &consumer.name));
        require_same(names.eq(others), "consumers of a group")?;
        let is_same = !self.has_stream_counters || left.entries_read == right.entries_read;
        require_same(is_same, "entries-read of a group")
    }

    /// A stream's idempotency window, and the messages that would still be recognized as duplicates.
    fn idempotency_state<'s>(&self, stream: &'s Stream) -> impl PartialEq + use<'s> {
        let mut messages = Vec::new();
        let idempotency = stream.idempotency();
        for (producer, queue) in idempotency.iter().flat_map(|state| state.producers()) {
            let is_live =
                |iid| idempotency.and_then(|state| state.find(producer, iid, self.now_ms));
            messages.extend(
                queue
                    .filter(|(iid, _)| is_live(iid).is_some())
                    .map(|message| (producer, message)),
            );
        }
        let window = idempotency.map_or(IdempotencyWindow::DEFAULT, |state| state.window());
        (window, messages)
    }
}
