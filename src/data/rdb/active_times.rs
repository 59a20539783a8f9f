//! Stores the `active-time` of a stream's consumers in an RDB auxiliary field that precedes the stream.
//!
//! Nearly every stream with a consumer group has active times, but the RDB type that stores them needs Redis 7.2. With
//! an auxiliary field instead, a lossless file still loads in Redis 7.0, which skips the field.
//!
//! The value has 8 bytes for each consumer, in the order of the groups' and the consumers' names: Unix time in ms,
//! little-endian, or all bits set for a consumer that was never active.

use crate::data::value::{EncodingLimits, Stream, Value};

use super::types::Dialect;
use super::value::read_value;
use super::write::{RdbFormat, write_value};

pub(super) const AUX_FIELD: &[u8] = b"quorate-active-times";

const NEVER: u64 = u64::MAX;

pub(super) fn encode(stream: &Stream) -> Vec<u8> {
    let consumers = stream.groups().flat_map(|(_, group)| group.consumers());
    let times = consumers.map(|consumer| consumer.active_ms.unwrap_or(NEVER));
    times.flat_map(u64::to_le_bytes).collect()
}

/// Re-encodes a stream with these active times, as the Redis 7.2 RDB type, which can store them. `None` if they do not
/// match the stream.
pub(super) fn merge(content: &[u8], dialect: Dialect, field: &[u8]) -> Option<Vec<u8>> {
    let Value::Stream(mut stream) = read_value(content, dialect, &EncodingLimits::default())?
    else {
        return None;
    };
    let (times, rest) = field.as_chunks::<8>();
    let mut consumers = Vec::new();
    for (name, group) in stream.groups() {
        consumers.extend(
            group
                .consumers()
                .map(|one| (name.to_vec(), one.name.clone())),
        );
    }
    if consumers.len() != times.len() || !rest.is_empty() {
        return None;
    }
    for ((group, consumer), time) in consumers.iter().zip(times) {
        let active_ms = Some(u64::from_le_bytes(*time)).filter(|time| *time != NEVER);
        stream.update_group(group, |group| group.set_active_time(consumer, active_ms));
    }
    let mut merged = Vec::new();
    write_value(
        Value::Stream(stream).view(),
        RdbFormat::Redis72,
        &mut merged,
    );
    Some(merged)
}
