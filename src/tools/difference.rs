//! Whether two copies of a key look the same to a client.
//!
//! Not compared: encodings, the order of unordered collections, a HyperLogLog's cached count, and statistics of
//! access (idle times of keys, consumers and pending entries).

use crate::base::clock;
use crate::command::hll_registers;
use crate::data::value::{Group, Hash, IdempotencyWindow, Stream, StreamId, ValueRef};

use super::dump::{Dump, Fetched};

/// For an expiry that was computed from a time to live: clocks differ, and replies take time.
const ESTIMATE_TOLERANCE_MS: u64 = 2000;

pub enum Verdict {
    Same,
    /// The aspect that differs.
    Differs(&'static str),
    /// Why they cannot be compared.
    Unknown(String),
}

/// `Err` names the first difference.
type Check = Result<(), &'static str>;

fn require(is_same: bool, aspect: &'static str) -> Check {
    is_same.then_some(()).ok_or(aspect)
}

struct Rules {
    now_ms: u64,
    tolerance_ms: u64,
    has_stream_counters: bool,
}

pub fn compare_dumps(one: &Fetched, other: &Fetched, tolerance_ms: Option<u64>) -> Verdict {
    let now_ms = clock::now_ms();
    let (one, other) = match (one, other) {
        (Fetched::Unreadable(reason), _) | (_, Fetched::Unreadable(reason)) => {
            return Verdict::Unknown(reason.clone());
        }
        (Fetched::Key(one), Fetched::Key(other)) => (one, other),
        (Fetched::Key(one), _) if !is_fully_expired(one, now_ms) => {
            return Verdict::Differs("only on the first server");
        }
        (_, Fetched::Key(other)) if !is_fully_expired(other, now_ms) => {
            return Verdict::Differs("only on the second server");
        }
        _ => return Verdict::Same,
    };
    let is_estimated = one.is_expiry_estimated || other.is_expiry_estimated;
    let rules = Rules {
        now_ms,
        tolerance_ms: tolerance_ms.unwrap_or(if is_estimated {
            ESTIMATE_TOLERANCE_MS
        } else {
            0
        }),
        has_stream_counters: !one.lacks_stream_counters() && !other.lacks_stream_counters(),
    };
    if !rules.is_same_expiry(one.expires_at_ms, other.expires_at_ms) {
        return Verdict::Differs("expiry");
    }
    if one.content == other.content {
        return Verdict::Same;
    }
    match (one.value(), other.value()) {
        (Some(one), Some(other)) => match rules.values(one.view(), other.view()) {
            Ok(()) => Verdict::Same,
            Err(aspect) => Verdict::Differs(aspect),
        },
        (None, None) => Verdict::Unknown("a type that quorate does not have".into()),
        _ => Verdict::Differs("type"),
    }
}

/// A hash whose fields have all expired, but which the server has not removed yet.
fn is_fully_expired(dump: &Dump, now_ms: u64) -> bool {
    dump.value().is_some_and(
        |value| matches!(value.view(), ValueRef::Hash(hash) if hash.fields_at(now_ms).is_empty()),
    )
}

impl Rules {
    /// 0 means no expiry.
    fn is_same_expiry(&self, one_ms: u64, other_ms: u64) -> bool {
        (one_ms == 0) == (other_ms == 0) && one_ms.abs_diff(other_ms) <= self.tolerance_ms
    }

    fn values(&self, one: ValueRef<'_>, other: ValueRef<'_>) -> Check {
        let is_same = match (one, other) {
            (ValueRef::String(one), ValueRef::String(other)) => {
                let (one, other) = (one.as_bytes(), other.as_bytes());
                let registers = || hll_registers(&one).zip(hll_registers(&other));
                one == other || registers().is_some_and(|(one, other)| one == other)
            }
            (ValueRef::List(one), ValueRef::List(other)) => one.iter().eq(other.iter()),
            (ValueRef::Set(one), ValueRef::Set(other)) => {
                one.len() == other.len() && one.iter().all(|member| other.contains_member(member))
            }
            (ValueRef::SortedSet(one), ValueRef::SortedSet(other)) => {
                let mut members = one.iter();
                one.len() == other.len()
                    && members.all(|(member, score)| other.score(member) == Some(score))
            }
            (ValueRef::Hash(one), ValueRef::Hash(other)) => return self.hashes(one, other),
            (ValueRef::Stream(one), ValueRef::Stream(other)) => return self.streams(one, other),
            // Equal custom values have equal dumps, which were already compared.
            (ValueRef::Custom(one), ValueRef::Custom(other)) if one.name() == other.name() => false,
            _ => return Err("type"),
        };
        require(is_same, "value")
    }

    fn hashes(&self, one: &Hash, other: &Hash) -> Check {
        let (fields, others) = (one.fields_at(self.now_ms), other.fields_at(self.now_ms));
        require(fields.len() == others.len(), "value")?;
        fields.iter().try_for_each(|(field, value)| {
            require(others.get(field) == Some(value), "value")?;
            let [one_ms, other_ms] = [one, other].map(|hash| hash.expiry_ms(field).unwrap_or(0));
            require(self.is_same_expiry(one_ms, other_ms), "expiry of a field")
        })
    }

    fn streams(&self, one: &Stream, other: &Stream) -> Check {
        let [entries, others] =
            [one, other].map(|stream| stream.range(StreamId::MIN, StreamId::MAX));
        let mut pairs = entries.zip(others);
        let is_same =
            pairs.all(|(one, other)| one.id == other.id && one.fields().eq(other.fields()));
        require(is_same && one.len() == other.len(), "entries")?;
        require(one.last_id() == other.last_id(), "last-generated-id")?;
        if self.has_stream_counters {
            require(
                one.entries_added() == other.entries_added(),
                "entries-added",
            )?;
            require(
                one.max_deleted_id() == other.max_deleted_id(),
                "max-deleted-entry-id",
            )?;
        }
        require(
            one.groups().len() == other.groups().len(),
            "consumer groups",
        )?;
        for (name, group) in one.groups() {
            self.groups(group, other.group(name).ok_or("consumer groups")?)?;
        }
        require(
            self.idempotency(one) == self.idempotency(other),
            "idempotent producers",
        )
    }

    fn groups(&self, one: &Group, other: &Group) -> Check {
        require(one.last_id == other.last_id, "last-delivered-id of a group")?;
        let [pending, others] = [one, other].map(|group| {
            let all = group.pending_from(StreamId::MIN);
            all.map(move |entry| {
                (
                    entry.id,
                    entry.deliveries,
                    entry.is_released(),
                    group.consumer_of(entry),
                )
            })
        });
        require(pending.eq(others), "pending entries of a group")?;
        let [names, others] =
            [one, other].map(|group| group.consumers().map(|consumer| &consumer.name));
        require(names.eq(others), "consumers of a group")?;
        let is_same = !self.has_stream_counters || one.entries_read == other.entries_read;
        require(is_same, "entries-read of a group")
    }

    /// The window, and the messages that would still be recognized as duplicates.
    fn idempotency<'s>(&self, stream: &'s Stream) -> impl PartialEq + use<'s> {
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
