//! Ids of a stream's entries.

use crate::data::value::field::{ByteReader, DeserializeError};

/// An entry id: a time in ms and a sequence number. No entry has the id `0-0`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId {
    pub ms: u64,
    pub seq: u64,
}

impl StreamId {
    pub const MIN: StreamId = StreamId { ms: 0, seq: 0 };
    pub const MAX: StreamId = StreamId {
        ms: u64::MAX,
        seq: u64::MAX,
    };

    /// The next id, or `None` for the maximum.
    pub fn next(self) -> Option<StreamId> {
        match self.seq.checked_add(1) {
            Some(seq) => Some(StreamId { seq, ..self }),
            None => Some(StreamId {
                ms: self.ms.checked_add(1)?,
                seq: 0,
            }),
        }
    }

    /// The previous id, or `None` for `0-0`.
    pub fn previous(self) -> Option<StreamId> {
        match self.seq.checked_sub(1) {
            Some(seq) => Some(StreamId { seq, ..self }),
            None => Some(StreamId {
                ms: self.ms.checked_sub(1)?,
                seq: u64::MAX,
            }),
        }
    }

    pub(super) fn serialize(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.ms.to_le_bytes());
        out.extend_from_slice(&self.seq.to_le_bytes());
    }

    pub(super) fn deserialize(reader: &mut ByteReader<'_>) -> Result<StreamId, DeserializeError> {
        Ok(StreamId {
            ms: reader.u64()?,
            seq: reader.u64()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_and_previous_are_inverses() {
        let id = |ms, seq| StreamId { ms, seq };
        for (low, high) in [
            (id(0, 0), id(0, 1)),
            (id(7, 8), id(7, 9)),
            (id(7, u64::MAX), id(8, 0)),
        ] {
            assert_eq!(low.next(), Some(high));
            assert_eq!(high.previous(), Some(low));
        }
        assert_eq!(StreamId::MAX.next(), None);
        assert_eq!(StreamId::MIN.previous(), None);
    }
}
