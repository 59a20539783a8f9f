//! The wire format in which nodes exchange the CRDT state of a key in an eventually consistent database.
//!
//! | bytes | meaning |
//! |---|---|
//! | 4 | length of the remainder of the record |
//! | 2 | hash slot of the key |
//! | 1 | database number |
//! | 1 | flags: `HAS_KEY` (1), `HAS_VALUE` (2), `IS_FLOOR` (4), `HAS_RUNS` (8), `IS_SHARED` (16) |
//! | 8 each | timestamps of the last write, the last expiry change and the last change of any kind |
//! | 8 | expiry time in Unix ms |
//! | 4 + n | if `HAS_KEY` is set: the key's length n, and the key |
//! | 8 | if neither `HAS_KEY` nor `IS_FLOOR` is set: the key's scan position |
//! | 8 | if `IS_SHARED` is set: when the deleted data had last changed that an unreachable member may have |
//! | 2 | number of counter contributions (a contribution holds one node's increments) |
//! | 32 each | a counter contribution: id, start timestamp, number of increments, sum of the increments |
//! | 1 + 16 n | if `HAS_RUNS` is set, after each contribution: the number n of its later runs, and the end and sum of each |
//! | remainder | if `HAS_VALUE` is set: the value |
//!
//! All numbers are little-endian. A tombstone does not store its key, so its record has the key's scan position
//! instead, which is a hash that no other key has. A record with `IS_FLOOR` describes no key: it gives the database's
//! *floor*, the timestamp up to which all its data is deleted.

use crate::base::limits::DATABASES;
use crate::base::slot::SLOTS;
use crate::data::value::{ByteReader, DeserializeError};

use super::Stamp;
use super::model::{CounterContribution, CrdtState, KeyStamps, RUNS_MAX, Run};

const HAS_KEY: u8 = 1;
const HAS_VALUE: u8 = 2;
const IS_FLOOR: u8 = 4;
const HAS_RUNS: u8 = 8;
const IS_SHARED: u8 = 16;

/// Identifies the subject of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordKey<'r> {
    Key(&'r [u8]),
    /// The key's scan position: [`Hash64::sort_key`](crate::data::keyspace::Hash64::sort_key).
    ScanPosition(u64),
    /// The database's floor: all data up to the record's write timestamp is deleted.
    Floor,
}

/// The state of one key, or a database's floor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record<'r> {
    pub slot: u16,
    pub db: u8,
    pub subject: RecordKey<'r>,
    pub state: CrdtState,
    /// For a tombstone whose data is shared (`collection.rs`): when that data had last changed.
    pub shared_stamp: Option<Stamp>,
}

/// Appends a record. `may_have_runs` says that every member reads `HAS_RUNS`.
pub fn encode(
    out: &mut Vec<u8>,
    (slot, db): (u16, u8),
    subject: RecordKey<'_>,
    (stamps, shared_stamp): (KeyStamps, Option<Stamp>),
    (value, contributions): (Option<&[u8]>, &[CounterContribution]),
    may_have_runs: bool,
) {
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&slot.to_le_bytes());
    let kind = match subject {
        RecordKey::Key(_) => HAS_KEY,
        RecordKey::ScanPosition(_) => 0,
        RecordKey::Floor => IS_FLOOR,
    };
    let has_runs = may_have_runs && contributions.iter().any(|one| !one.later_runs.is_empty());
    let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
    let flags = kind
        | flag(value.is_some(), HAS_VALUE)
        | flag(has_runs, HAS_RUNS)
        | flag(shared_stamp.is_some(), IS_SHARED);
    out.extend_from_slice(&[db, flags]);
    for number in [
        stamps.write_stamp.0,
        stamps.expiry_stamp.0,
        stamps.newest_stamp.0,
    ] {
        out.extend_from_slice(&number.to_le_bytes());
    }
    out.extend_from_slice(&stamps.expires_at_ms.to_le_bytes());
    match subject {
        RecordKey::Key(key) => {
            out.extend_from_slice(&(key.len() as u32).to_le_bytes());
            out.extend_from_slice(key);
        }
        RecordKey::ScanPosition(position) => out.extend_from_slice(&position.to_le_bytes()),
        RecordKey::Floor => {}
    }
    if let Some(stamp) = shared_stamp {
        out.extend_from_slice(&stamp.0.to_le_bytes());
    }
    out.extend_from_slice(&(contributions.len() as u16).to_le_bytes());
    for contribution in contributions {
        out.extend_from_slice(&contribution.id.to_le_bytes());
        out.extend_from_slice(&contribution.start_stamp.0.to_le_bytes());
        out.extend_from_slice(&contribution.increment_count.to_le_bytes());
        out.extend_from_slice(&contribution.increment_sum.to_le_bytes());
        if has_runs {
            out.push(contribution.later_runs.len() as u8);
            for run in &contribution.later_runs {
                out.extend_from_slice(&run.end.0.to_le_bytes());
                out.extend_from_slice(&run.sum.to_le_bytes());
            }
        }
    }
    out.extend_from_slice(value.unwrap_or_default());
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&length.to_le_bytes());
}

/// Decodes the key records whose slot and database satisfy `is_wanted`, and all floor records.
///
/// # Errors
/// The input is truncated or malformed.
pub fn decode_records(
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
            records.push(decode_record_body(&mut record, slot, db, flags)?);
        }
    }
    Ok(records)
}

fn decode_record_body<'r>(
    record: &mut ByteReader<'r>,
    slot: u16,
    db: u8,
    flags: u8,
) -> Result<Record<'r>, DeserializeError> {
    let stamp = |record: &mut ByteReader<'_>| match Stamp(record.u64()?) {
        stamp if stamp < Stamp::INFINITY => Ok(stamp),
        _ => Err(DeserializeError("invalid timestamp")),
    };
    let (write_stamp, expiry_stamp, newest_stamp) =
        (stamp(record)?, stamp(record)?, stamp(record)?);
    let stamps = KeyStamps {
        write_stamp,
        expiry_stamp,
        newest_stamp,
        expires_at_ms: record.u64()?,
    };
    let subject = match flags & !(HAS_VALUE | HAS_RUNS | IS_SHARED) {
        HAS_KEY => RecordKey::Key(record.field()?),
        0 => RecordKey::ScanPosition(record.u64()?),
        IS_FLOOR => RecordKey::Floor,
        _ => return Err(DeserializeError("unknown flags")),
    };
    let shared_stamp = (flags & IS_SHARED != 0)
        .then(|| stamp(record))
        .transpose()?;
    let mut contributions: Vec<CounterContribution> = Vec::new();
    for _ in 0..record.u16()? {
        let contribution = decode_contribution(record, flags & HAS_RUNS != 0)?;
        if (contributions.last()).is_some_and(|last| last.id >= contribution.id) {
            return Err(DeserializeError("counter contributions out of order"));
        }
        contributions.push(contribution);
    }
    let has_value = flags & HAS_VALUE != 0;
    if !has_value && !record.rest().is_empty() {
        return Err(DeserializeError("trailing bytes"));
    }
    let value = has_value.then(|| record.rest().to_vec());
    let state = CrdtState {
        stamps,
        value,
        contributions,
    };
    Ok(Record {
        slot,
        db,
        subject,
        state,
        shared_stamp,
    })
}

fn decode_contribution(
    record: &mut ByteReader<'_>,
    has_runs: bool,
) -> Result<CounterContribution, DeserializeError> {
    let mut contribution = CounterContribution {
        id: record.u64()?,
        start_stamp: Stamp(record.u64()?),
        increment_count: record.u64()?,
        increment_sum: record.u64()? as i64,
        later_runs: Vec::new(),
    };
    for _ in 0..if has_runs { record.byte()? } else { 0 } {
        let (end, sum) = (Stamp(record.u64()?), record.u64()? as i64);
        if end <= contribution.end_stamp() {
            return Err(DeserializeError("increments out of order"));
        }
        contribution.later_runs.push(Run { end, sum });
    }
    let is_valid =
        contribution.end_stamp() < Stamp::INFINITY && contribution.later_runs.len() < RUNS_MAX;
    (is_valid.then_some(contribution)).ok_or(DeserializeError("invalid counter contribution"))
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
        let increments = [(Stamp(3), -4), (Stamp(5), 1)];
        let contribution = |id| CounterContribution::of(id, &increments, Stamp::default());
        let mut bytes = Vec::new();
        let contributions = [contribution(1), contribution(9)];
        let subjects = [
            RecordKey::Key(b"key"),
            RecordKey::ScanPosition(77),
            RecordKey::Floor,
        ];
        for (subject, value) in subjects.into_iter().zip([Some(&b"value"[..]), None, None]) {
            encode(
                &mut bytes,
                (5, 14),
                subject,
                (stamps, value.is_none().then_some(Stamp(6))),
                (value, &contributions),
                true,
            );
        }
        let records = decode_records(&bytes, |_, _| true).unwrap();
        assert_eq!(
            records
                .iter()
                .map(|record| record.subject)
                .collect::<Vec<_>>(),
            subjects
        );
        assert_eq!(records[0].state.value, Some(b"value".to_vec()));
        assert_eq!(
            (records[0].shared_stamp, records[1].shared_stamp),
            (None, Some(Stamp(6)))
        );
        assert!(records.iter().all(|record| record.state.stamps == stamps));
        assert!(
            records
                .iter()
                .all(|record| record.state.contributions == contributions)
        );
        // A floor record is returned even if the filter rejects its slot.
        assert_eq!(decode_records(&bytes, |_, _| false).unwrap().len(), 1);
        for cut in 1..bytes.len() {
            let found = decode_records(&bytes[..cut], |_, _| true);
            assert!(found.is_err() || found.unwrap().len() < 3, "{cut}");
        }
        for offset in [6, 7, 15, 50] {
            let mut bad = bytes.clone();
            bad[offset] ^= 0xF8;
            assert!(decode_records(&bad, |_, _| true).is_err(), "{offset}");
        }
    }
}
