//! Stores the `active-time` of a stream's consumers in an RDB auxiliary field that precedes the stream.
//!
//! Nearly every stream with a consumer group has active times, but the RDB type that stores them needs Redis 7.2. With
//! an auxiliary field instead, a file that must preserve all state still loads in Redis 7.0, which skips the field.
//!
//! The field's value has 8 bytes for each consumer, sorted by consumer group name and then by consumer name. They hold
//! the Unix time in ms, little-endian, or all bits set for a consumer that was never active.

use crate::data::value::{EncodingLimits, Stream, Value};

use super::types::RdbDialect;
use super::value::read_value;
use super::write::{RdbFormat, write_value};

pub(super) const AUX_FIELD_NAME: &[u8] = b"quorate-active-times";

const NEVER_ACTIVE: u64 = u64::MAX;

pub(super) fn encode(stream: &Stream) -> Vec<u8> {
    let consumers = stream.groups().flat_map(|(_, group)| group.consumers());
    let times = consumers.map(|consumer| consumer.active_ms.unwrap_or(NEVER_ACTIVE));
    times.flat_map(u64::to_le_bytes).collect()
}

/// Applies the active times in the auxiliary `field` to the encoded stream `content`, and re-encodes the stream as the
/// Redis 7.2 RDB type, which can store them. `None` if `content` is not a stream with one consumer per active time.
pub(super) fn merge_into_stream(
    content: &[u8],
    dialect: RdbDialect,
    field: &[u8],
) -> Option<Vec<u8>> {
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
        let active_ms = Some(u64::from_le_bytes(*time)).filter(|time| *time != NEVER_ACTIVE);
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
