//! Converts the Raft votes, memberships and log entries of the legacy release `1d47c92` to format version 2, which
//! `raft/codec.rs` decodes. The legacy formats are:
//!
//! ```text
//! vote                version u8 (1) | term u64 | node u64 | committed u8
//! membership          version u8 (1) | config count u16 | per config: voter count u16, then a u64 id per voter
//!                     | node count u16 | per node: id u64, address length u16, address
//! stored membership   version u8 (1) | has log id u8 | term u64 | leader u64 | index u64 | membership
//! ```

/// The key of the Raft vote in the meta store (the node's small durable key-value store).
pub const VOTE_KEY: &str = "vote";

/// The meta store key that records where this node's legacy entries end: the first log index that the legacy release
/// did not write.
pub const LOG_END_KEY: &str = "legacy-log-end";

/// The version byte that marks a legacy entry after it has been read from the log. On disk such an entry has version 2,
/// and looks like an entry of the later release `1286908`.
pub const ENTRY_VERSION: u8 = 1;

const LEGACY_VERSION: u8 = 1;
const CONVERTED_VERSION: u8 = 2;

const RECORD_KIND_NORMAL: u8 = 1;
const RECORD_KIND_MEMBERSHIP: u8 = 2;

/// Whether the legacy release wrote this log entry, so that its commands must behave as they did in that release.
#[inline]
pub fn is_legacy_entry(payload: &[u8]) -> bool {
    payload.first() == Some(&ENTRY_VERSION)
}

/// Converts a vote; `None` if it is not a legacy one.
pub fn convert_vote(bytes: &[u8]) -> Option<Vec<u8>> {
    Some(
        [
            &[CONVERTED_VERSION][..],
            bytes.strip_prefix(&[LEGACY_VERSION])?,
        ]
        .concat(),
    )
}

/// Converts the payload of a log record. Returns `None` if it needs no conversion, or if it is malformed, in which case
/// the current decoder rejects it.
pub fn convert_record(kind: u8, payload: &[u8]) -> Option<Vec<u8>> {
    match (kind, payload) {
        (RECORD_KIND_NORMAL, [2, rest @ ..]) => Some([&[ENTRY_VERSION], rest].concat()),
        (RECORD_KIND_MEMBERSHIP, _) => convert_membership(payload),
        _ => None,
    }
}

/// Converts the membership stored with a checkpoint; `None` if it is malformed.
pub(super) fn convert_stored_membership(bytes: &[u8]) -> Option<Vec<u8>> {
    if bytes.is_empty() {
        return Some(Vec::new());
    }
    let (log_id, rest) = bytes
        .strip_prefix(&[LEGACY_VERSION])?
        .split_at_checked(1 + 3 * 8)?;
    Some([&[CONVERTED_VERSION][..], log_id, &convert_membership(rest)?].concat())
}

fn convert_membership(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut copier = FieldCopier {
        rest: bytes.strip_prefix(&[LEGACY_VERSION])?,
        out: vec![CONVERTED_VERSION],
    };
    for _ in 0..copier.copy_u16_count()? {
        let voters = copier.copy_u16_count()?;
        copier.copy(8 * voters)?;
    }
    for _ in 0..copier.copy_u16_count()? {
        copier.copy(8)?;
        let address_bytes = copier.copy_u16_count()?;
        copier.copy(address_bytes)?;
        // An empty zone, and not a witness.
        copier.out.extend([0, 0, 0]);
    }
    copier.rest.is_empty().then_some(copier.out)
}

/// Copies the fields that are the same in the legacy and the current format from `rest` to `out`.
struct FieldCopier<'a> {
    rest: &'a [u8],
    out: Vec<u8>,
}

impl<'a> FieldCopier<'a> {
    fn copy(&mut self, bytes: usize) -> Option<&'a [u8]> {
        let field = self.rest.split_off(..bytes)?;
        self.out.extend_from_slice(field);
        Some(field)
    }

    fn copy_u16_count(&mut self) -> Option<usize> {
        Some(u16::from_le_bytes(self.copy(2)?.try_into().ok()?).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_joint_membership_is_converted_and_a_truncated_one_is_not() {
        let [a, b] = [7u64, 8].map(u64::to_le_bytes);
        let encode = |version: u8, tail: &[u8]| {
            let configs = [&[version, 2, 0, 1, 0][..], &a, &[2, 0], &a, &b].concat();
            let nodes = [&[2, 0][..], &a, b"\x03\0a:1", tail, &b, b"\x03\0b:2", tail].concat();
            [configs, nodes].concat()
        };
        let (old, new) = (encode(1, &[]), encode(2, &[0; 3]));
        assert_eq!(convert_membership(&new), None);
        assert_eq!(convert_membership(&old), Some(new));
        for length in 0..old.len() {
            assert_eq!(convert_membership(&old[..length]), None, "{length}");
        }
    }
}
