//! `DUMP` payloads of the legacy release `1d47c92`: a value serialized as in a checkpoint, then the format version (2
//! bytes), then the CRC-32 of the value and the version. Both numbers are little-endian.

const PAYLOAD_VERSION: u16 = 0x5101;

/// Returns the encoded value in a payload, or `None` if the version or checksum is wrong.
pub fn verify_payload(payload: &[u8]) -> Option<&[u8]> {
    let (checked, checksum) = payload.split_last_chunk()?;
    let encoded = checked.strip_suffix(&PAYLOAD_VERSION.to_le_bytes())?;
    (crc32fast::hash(checked) == u32::from_le_bytes(*checksum)).then_some(encoded)
}

/// Whether the encoded value is a string, list, set, hash or sorted set. The legacy release had no other types.
pub fn has_known_type(encoded: &[u8]) -> bool {
    matches!(encoded.first(), Some(0..=4))
}
