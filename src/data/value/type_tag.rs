//! The first byte of a serialized value (`serialize.rs`).

pub(super) const TYPE_STRING: u8 = 0;
pub(super) const TYPE_LIST: u8 = 1;
pub(super) const TYPE_SET: u8 = 2;
pub(super) const TYPE_HASH: u8 = 3;
pub(super) const TYPE_SORTED_SET: u8 = 4;
pub(super) const TYPE_STREAM: u8 = 5;
pub(super) const TYPE_CUSTOM: u8 = 6;
pub(super) const TYPE_IDEMPOTENT_STREAM: u8 = 7;
pub(super) const TYPE_JSON: u8 = 8;
pub(super) const TYPE_BLOOM: u8 = 9;
