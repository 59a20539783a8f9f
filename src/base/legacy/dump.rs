//! Legacy `DUMP` payloads: a value image, the version (2 bytes), and CRC-32 of both, little-endian.

const VERSION: u16 = 0x5101;

/// The value image in a payload; `None` if the version or checksum is wrong.
pub fn unseal(payload: &[u8]) -> Option<&[u8]> {
    let (checked, checksum) = payload.split_last_chunk()?;
    let image = checked.strip_suffix(&VERSION.to_le_bytes())?;
    (crc32fast::hash(checked) == u32::from_le_bytes(*checksum)).then_some(image)
}

/// Whether the image is a string, list, set, hash or sorted set: the release had no other types.
pub fn has_known_type(image: &[u8]) -> bool {
    matches!(image.first(), Some(0..=4))
}
