//! Legacy `DUMP` payloads: a value in the checkpoint encoding, the version (2 bytes), and the CRC-32 of both,
//! little-endian.

const VERSION: u16 = 0x5101;

/// Returns the encoded value in a payload, or `None` if the version or checksum is wrong.
pub fn verify_payload(payload: &[u8]) -> Option<&[u8]> {
    let (checked, checksum) = payload.split_last_chunk()?;
    let encoded = checked.strip_suffix(&VERSION.to_le_bytes())?;
    (crc32fast::hash(checked) == u32::from_le_bytes(*checksum)).then_some(encoded)
}

/// Whether the encoded value is a string, list, set, hash or sorted set. The legacy release had no other types.
pub fn has_known_type(encoded: &[u8]) -> bool {
    matches!(encoded.first(), Some(0..=4))
}
