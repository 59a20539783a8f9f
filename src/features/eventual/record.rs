//! The wire format of a key's CRDT state.
//!
//! | bytes | meaning |
//! |---|---|
//! | 4 | length of the rest |
//! | 2 | slot of the key |
//! | 1 | database |
//! | 1 | flags: `HAS_KEY` (1), `HAS_VALUE` (2), `IS_FLOOR` (4) |
//! | 8 each | stamps of the last write, last expiry change and last change of any kind; expiry in Unix ms |
//! | varies | `HAS_KEY`: key length (4 bytes), key. `IS_FLOOR`: nothing. Otherwise: scan position (8 bytes) |
//! | 2 | number of counter parts (a part holds one node's increments) |
//! | 32 each | a counter part: id, start stamp, number of increments, their sum |
//! | rest | the value, if `HAS_VALUE` is set |
//!
//! All numbers are little-endian. A tombstone is identified by its scan position, a hash that no other key has. A
//! record with `IS_FLOOR` describes no key: it gives the database's *floor*, the stamp up to which all its data is
//! deleted.

use crate::base::limits::DATABASES;
use crate::base::slot::SLOTS;
use crate::data::value::{ByteReader, DeserializeError};

use super::Stamp;
use super::state::{CounterPart, CrdtState, KeyStamps};

const HAS_KEY: u8 = 1;
const HAS_VALUE: u8 = 2;
const IS_FLOOR: u8 = 4;

/// Identifies the subject of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordKey<'r> {
    Key(&'r [u8]),
    /// The key's scan position: [`Hash64::sort_key`](crate::data::keyspace::Hash64::sort_key).
    Position(u64),
    /// The database's floor: all data up to the record's write stamp is deleted.
    Floor,
}

/// The state of one key, or a database's floor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record<'r> {
    pub slot: u16,
    pub db: u8,
    pub name: RecordKey<'r>,
    pub state: CrdtState,
}

/// Appends a record.
pub fn encode(
    out: &mut Vec<u8>,
    (slot, db): (u16, u8),
    name: RecordKey<'_>,
    stamps: KeyStamps,
    (value, parts): (Option<&[u8]>, &[CounterPart]),
) {
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&slot.to_le_bytes());
    let kind = match name {
        RecordKey::Key(_) => HAS_KEY,
        RecordKey::Position(_) => 0,
        RecordKey::Floor => IS_FLOOR,
    };
    out.extend_from_slice(&[db, kind | if value.is_some() { HAS_VALUE } else { 0 }]);
    for number in [
        stamps.write_stamp.0,
        stamps.expiry_stamp.0,
        stamps.newest_stamp.0,
    ] {
        out.extend_from_slice(&number.to_le_bytes());
    }
    out.extend_from_slice(&stamps.expires_at_ms.to_le_bytes());
    match name {
        RecordKey::Key(key) => {
            out.extend_from_slice(&(key.len() as u32).to_le_bytes());
            out.extend_from_slice(key);
        }
        RecordKey::Position(position) => out.extend_from_slice(&position.to_le_bytes()),
        RecordKey::Floor => {}
    }
    out.extend_from_slice(&(parts.len() as u16).to_le_bytes());
    for part in parts {
        out.extend_from_slice(&part.id.to_le_bytes());
        out.extend_from_slice(&part.start_stamp.0.to_le_bytes());
        out.extend_from_slice(&part.increment_count.to_le_bytes());
        out.extend_from_slice(&part.amount.to_le_bytes());
    }
    out.extend_from_slice(value.unwrap_or_default());
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&length.to_le_bytes());
}

/// Decodes the records whose slot and database satisfy `is_wanted`, and all floors.
///
/// # Errors
/// The input is truncated or malformed.
pub fn decode_all(
    bytes: &[u8],
    is_wanted: impl Fn(u16, u8) -> bool,
) -> Result<Vec<Record<'_>>, DeserializeError> {
    let (mut all, mut records) = (ByteReader::new(bytes), Vec::new());
    while !all.rest().is_empty() {
        let mut record = ByteReader::new(all.field()?);
        let (slot, db, flags) = (record.u16()?, record.byte()?, record.byte()?);
        if usize::from(slot) >= SLOTS || usize::from(db) >= DATABASES {
            return Err(DeserializeError("slot or database out of range"));
        }
        if is_wanted(slot, db) || flags & IS_FLOOR != 0 {
            records.push(decode_one(&mut record, slot, db, flags)?);
        }
    }
    Ok(records)
}

fn decode_one<'r>(
    record: &mut ByteReader<'r>,
    slot: u16,
    db: u8,
    flags: u8,
) -> Result<Record<'r>, DeserializeError> {
    let mut stamp = || match Stamp(record.u64()?) {
        stamp if stamp < Stamp::INFINITY => Ok(stamp),
        _ => Err(DeserializeError("invalid timestamp")),
    };
    let (write_stamp, expiry_stamp, newest_stamp) = (stamp()?, stamp()?, stamp()?);
    let stamps = KeyStamps {
        write_stamp,
        expiry_stamp,
        newest_stamp,
        expires_at_ms: record.u64()?,
    };
    let name = match flags & !HAS_VALUE {
        HAS_KEY => RecordKey::Key(record.field()?),
        0 => RecordKey::Position(record.u64()?),
        IS_FLOOR => RecordKey::Floor,
        _ => return Err(DeserializeError("unknown flags")),
    };
    let mut parts: Vec<CounterPart> = Vec::new();
    for _ in 0..record.u16()? {
        let part = CounterPart {
            id: record.u64()?,
            start_stamp: Stamp(record.u64()?),
            increment_count: record.u64()?,
            amount: record.u64()? as i64,
        };
        if part.start_stamp >= Stamp::INFINITY
            || parts.last().is_some_and(|last| last.id >= part.id)
        {
            return Err(DeserializeError("counter parts out of order"));
        }
        parts.push(part);
    }
    let has_value = flags & HAS_VALUE != 0;
    if !has_value && !record.rest().is_empty() {
        return Err(DeserializeError("trailing bytes"));
    }
    let value = has_value.then(|| record.rest().to_vec());
    let state = CrdtState {
        stamps,
        value,
        parts,
    };
    Ok(Record {
        slot,
        db,
        name,
        state,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_round_trip_and_corruption_is_rejected() {
        let stamps = KeyStamps {
            write_stamp: Stamp(1),
            expiry_stamp: Stamp(2),
            newest_stamp: Stamp(3),
            expires_at_ms: 4,
        };
        let part = |id| CounterPart {
            id,
            start_stamp: Stamp(3),
            increment_count: 2,
            amount: -3,
        };
        let mut bytes = Vec::new();
        let parts = [part(1), part(9)];
        let names = [
            RecordKey::Key(b"key"),
            RecordKey::Position(77),
            RecordKey::Floor,
        ];
        for (name, value) in names.into_iter().zip([Some(&b"value"[..]), None, None]) {
            encode(&mut bytes, (5, 14), name, stamps, (value, &parts));
        }
        let records = decode_all(&bytes, |_, _| true).unwrap();
        assert_eq!(
            records.iter().map(|record| record.name).collect::<Vec<_>>(),
            names
        );
        assert_eq!(records[0].state.value, Some(b"value".to_vec()));
        assert!(records.iter().all(|record| record.state.stamps == stamps));
        assert!(records.iter().all(|record| record.state.parts == parts));
        // Floors bypass the slot filter.
        assert_eq!(decode_all(&bytes, |_, _| false).unwrap().len(), 1);
        for cut in 1..bytes.len() {
            let found = decode_all(&bytes[..cut], |_, _| true);
            assert!(found.is_err() || found.unwrap().len() < 3, "{cut}");
        }
        for offset in [6, 7, 15, 50] {
            let mut bad = bytes.clone();
            bad[offset] ^= 0xF8;
            assert!(decode_all(&bad, |_, _| true).is_err(), "{offset}");
        }
    }
}
