//! A mutation: the binary encoding of a command, as stored in the Raft log and sent between cores.
//!
//! | bytes | meaning |
//! |---|---|
//! | 4 | total length in bytes, including this field |
//! | 2 | the command's id in the command table |
//! | 2 | hash slot of the command's keys, [`NO_SINGLE_SLOT`] or [`LOCAL_GROUP_SLOTS`] |
//! | 1 | database number; the top bit is flag 256, and the next one flag 512 |
//! | 1 | flags, see below |
//! | 4 | number of arguments, excluding the command name |
//! | .. | each argument: a 4-byte length, then its bytes |
//! | .. | each trailer that is present, in the order of [`Trailer`]: its bytes, then a 4-byte length |
//!
//! Flag bits:
//! - 1: the memory limit was exceeded when the command was accepted from the client.
//! - 2, 4, 8, 32, 256: the [`Trailer`] with that discriminant is present.
//! - 16: the client sent the command name in upper case.
//! - 64: the client has set `CLIENT NO-TOUCH`. Written only from cluster version 3 on.
//! - 128: the command is a provisional script; see `script_stop.rs`. Written only from cluster version 3 on.
//! - 512: a hash that the command writes is a typed map. Written only from cluster version 5 on.
//!
//! All numbers are little-endian.

use std::borrow::Cow;

use crate::catalog::Feature;
use crate::net::resp::{Args, OwnedArgs, Span};

/// The slot value of a command with keys in several slots, or with no key.
pub const NO_SINGLE_SLOT: u16 = u16::MAX;

/// The slot value of a command such as `SCAN` that covers only the keys of the group that runs it, whatever
/// `keyspace-scope` says. Written only from cluster version 3 on.
pub const LOCAL_GROUP_SLOTS: u16 = u16::MAX - 1;

/// The header's flags.
const MEMORY_FULL_FLAG: u16 = 1;
const TRAILER_FLAGS: u16 = Trailer::User as u16
    | Trailer::Name as u16
    | Trailer::SubscriberCounts as u16
    | Trailer::Renames as u16
    | Trailer::PopId as u16;
const UPPER_CASE_NAME_FLAG: u16 = 16;
const NO_TOUCH_FLAG: u16 = 64;
const PROVISIONAL_FLAG: u16 = 128;
const MAP_WRITE_FLAG: u16 = 512;

/// The bits of the database byte that hold the flags from 256 on, in reverse order.
const HIGH_FLAG_BITS: u8 = 0xC0;

/// Optional fields after the arguments. The discriminants are their flag bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u16)]
pub enum Trailer {
    /// The user whose ACL applies to the commands that a script calls. Omitted for an unrestricted user.
    User = 2,
    /// The command's name, if the client sent it in mixed case. Written only from cluster version 2 on.
    Name = 4,
    /// The Pub/Sub subscriber counts that `PUBLISH` returns inside a script; see `subscriber_counts.rs`. Written only
    /// from cluster version 2 on.
    SubscriberCounts = 8,
    /// The [`Renames`](super::Renames) for the scripts in the command. Written only from cluster version 4 on.
    Renames = 256,
    /// The 8-byte id under which a pop awaits confirmation; see `pops.rs`. Written only from cluster version 3 on.
    PopId = 32,
}

/// The trailers from the end of a command backwards.
const TRAILERS_LAST_FIRST: [Trailer; 5] = [
    Trailer::PopId,
    Trailer::Renames,
    Trailer::SubscriberCounts,
    Trailer::Name,
    Trailer::User,
];

pub const HEADER_BYTES: usize = 14;

/// The fixed-size header before the arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MutationHeader {
    /// Total length of the mutation in bytes.
    pub length: usize,
    pub id: u16,
    pub slot: u16,
    pub db: u8,
    /// The memory limit was exceeded when the command was accepted from the client, so the commands that it calls must
    /// not add data.
    pub is_memory_full: bool,
    flags: u16,
    /// Number of arguments, excluding the name.
    pub argument_count: u32,
}

impl MutationHeader {
    /// Whether the command's reads leave the keys' LRU and LFU clocks as they are.
    #[inline]
    pub fn is_no_touch(self) -> bool {
        self.flags & NO_TOUCH_FLAG != 0
    }

    #[inline]
    pub fn is_map_write(self) -> bool {
        self.flags & MAP_WRITE_FLAG != 0
    }

    #[inline]
    pub fn is_provisional(self) -> bool {
        self.flags & PROVISIONAL_FLAG != 0
    }
}

/// Encodes a command and appends it to `out`. `args` begins with the command name, which is not written. O(bytes).
#[inline]
pub fn write(out: &mut Vec<u8>, id: u16, slot: u16, db: u8, args: Args<'_>) {
    let count = args.len().saturating_sub(1);
    let length = HEADER_BYTES + 4 * count + args.skip(1).total_len();
    out.reserve(length);
    let mut header = [0u8; HEADER_BYTES];
    header[0..4].copy_from_slice(&(length as u32).to_le_bytes());
    header[4..6].copy_from_slice(&id.to_le_bytes());
    header[6..8].copy_from_slice(&slot.to_le_bytes());
    header[8] = db;
    header[10..14].copy_from_slice(&(count as u32).to_le_bytes());
    out.extend_from_slice(&header);
    for argument in args.iter_from(1) {
        out.extend_from_slice(&(argument.len() as u32).to_le_bytes());
        out.extend_from_slice(argument);
    }
}

/// Flags the command at the start of `bytes` as accepted while the memory limit was exceeded.
pub fn set_memory_full(bytes: &mut [u8]) {
    set_flag(bytes, MEMORY_FULL_FLAG);
}

/// Flags the command at the start of `bytes` as sent under `CLIENT NO-TOUCH`.
pub fn set_no_touch(bytes: &mut [u8]) {
    set_flag(bytes, NO_TOUCH_FLAG);
}

/// Flags the command at the start of `bytes` as a provisional script.
pub fn set_provisional(bytes: &mut [u8]) {
    set_flag(bytes, PROVISIONAL_FLAG);
}

/// Flags the command at the start of `bytes` as a write of a typed map.
pub fn set_map_write(bytes: &mut [u8]) {
    set_flag(bytes, MAP_WRITE_FLAG);
}

#[inline]
fn set_flag(bytes: &mut [u8], flag: u16) {
    if let Some([db, flags]) = bytes.get_mut(8..10) {
        let [low, high] = flag.to_le_bytes();
        *flags |= low;
        *db |= high.reverse_bits();
    }
}

/// Like [`write()`], but takes the arguments as slices, without the command name.
pub fn write_slices(out: &mut Vec<u8>, id: u16, slot: u16, db: u8, arguments: &[&[u8]]) {
    write(
        out,
        id,
        slot,
        db,
        OwnedArgs::with_empty_name(arguments).args(),
    );
}

/// Parses the header of the command at the start of `bytes`. `None` if it is truncated or its length is invalid.
#[inline]
pub fn parse_header(bytes: &[u8]) -> Option<MutationHeader> {
    let header: &[u8; HEADER_BYTES] = bytes.first_chunk()?;
    let number = |offset: usize| {
        u32::from_le_bytes([
            header[offset],
            header[offset + 1],
            header[offset + 2],
            header[offset + 3],
        ])
    };
    let length = number(0) as usize;
    let flags = u16::from_le_bytes([header[9], (header[8] & HIGH_FLAG_BITS).reverse_bits()]);
    (HEADER_BYTES..=bytes.len())
        .contains(&length)
        .then(|| MutationHeader {
            length,
            id: u16::from_le_bytes([header[4], header[5]]),
            slot: u16::from_le_bytes([header[6], header[7]]),
            db: header[8] & !HIGH_FLAG_BITS,
            is_memory_full: flags & MEMORY_FULL_FLAG != 0,
            flags,
            argument_count: number(10),
        })
}

/// Adds a trailer to the last command in `out`, which is at offset `start`. Trailers must be added in the order of
/// their declaration.
#[inline]
pub fn add_trailer(out: &mut Vec<u8>, start: usize, trailer: Trailer, bytes: &[u8]) {
    debug_assert!(parse_header(&out[start..]).is_some_and(|header| {
        let mut later = TRAILERS_LAST_FIRST
            .iter()
            .take_while(|one| **one != trailer);
        header.flags & trailer as u16 == 0 && later.all(|one| header.flags & *one as u16 == 0)
    }));
    out.extend_from_slice(bytes);
    out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    let length = (out.len() - start) as u32;
    out[start..start + 4].copy_from_slice(&length.to_le_bytes());
    set_flag(&mut out[start..], trailer as u16);
}

/// Splits a command into the bytes before the trailer `wanted`, and that trailer. The second slice is meaningful only
/// if the command has that trailer.
#[inline(never)]
fn split_trailer(bytes: &[u8], header: MutationHeader, wanted: Trailer) -> Option<(&[u8], &[u8])> {
    let (mut rest, mut last) = (bytes.get(..header.length)?, &[][..]);
    for trailer in TRAILERS_LAST_FIRST {
        if header.flags & trailer as u16 != 0 {
            let (before, length) = rest.split_last_chunk::<4>()?;
            let start = before
                .len()
                .checked_sub(u32::from_le_bytes(*length) as usize)?;
            (rest, last) = before.split_at(start);
        }
        if trailer == wanted {
            break;
        }
    }
    Some((rest, last))
}

/// A trailer of the command at the start of `bytes`.
#[inline]
pub fn trailer(bytes: &[u8], header: MutationHeader, trailer: Trailer) -> Option<&[u8]> {
    match header.flags & trailer as u16 {
        0 => None,
        _ => Some(split_trailer(bytes, header, trailer)?.1),
    }
}

/// The user whose ACL applies to the nested commands that the command at the start of `bytes` calls. `None` means
/// unrestricted.
#[inline]
pub fn user(bytes: &[u8], header: MutationHeader) -> Option<&[u8]> {
    trailer(bytes, header, Trailer::User)
}

/// Records how the client capitalized the command name, for [`typed_name`]. The command must be the last one in `out`,
/// at offset `start`.
#[inline]
pub fn record_name_case(out: &mut Vec<u8>, start: usize, name: &[u8], cluster_version: u16) {
    if !name.iter().any(u8::is_ascii_lowercase) {
        set_flag(&mut out[start..], UPPER_CASE_NAME_FLAG);
    } else if name.iter().any(u8::is_ascii_uppercase)
        && Feature::CommandNameCase.is_in(cluster_version)
    {
        add_trailer(out, start, Trailer::Name, name);
    }
}

/// The name of a command as its client typed it, for `SLOWLOG` and `MONITOR`. `args` come from a request or from
/// [`parse_args`]. `name` is the name in the command table.
pub fn typed_name<'a>(name: &'static str, args: Args<'a>) -> Cow<'a, [u8]> {
    if let Some(name @ [_, ..]) = args.try_get(0) {
        return name.into();
    }
    let name = name.split('|').next().unwrap_or_default().as_bytes();
    let bytes = args.buffer();
    match parse_header(bytes) {
        Some(header) if header.flags & UPPER_CASE_NAME_FLAG != 0 => {
            name.to_ascii_uppercase().into()
        }
        Some(header) => trailer(bytes, header, Trailer::Name).unwrap_or(name).into(),
        None => name.into(),
    }
}

/// The first argument of the command at the start of `bytes`, which is usually its key.
#[inline]
pub fn first_argument(bytes: &[u8]) -> Option<&[u8]> {
    let length = bytes.get(HEADER_BYTES..HEADER_BYTES + 4)?;
    let length = u32::from_le_bytes([length[0], length[1], length[2], length[3]]) as usize;
    bytes.get(HEADER_BYTES + 4..HEADER_BYTES + 4 + length)
}

/// Parses the arguments of the command at the start of `bytes` into `spans`. Argument 0, the name, is empty. `None` if
/// the encoding is inconsistent.
#[inline]
pub fn parse_args<'a>(
    bytes: &'a [u8],
    header: MutationHeader,
    spans: &'a mut Vec<Span>,
) -> Option<Args<'a>> {
    Span::recycle(spans);
    spans.push(Span { start: 0, end: 0 });
    let whole = bytes.get(..header.length)?;
    let bytes = match header.flags & TRAILER_FLAGS {
        0 => whole,
        _ => split_trailer(whole, header, Trailer::User)?.0,
    };
    let mut offset = HEADER_BYTES;
    for _ in 0..header.argument_count {
        let length = bytes.get(offset..offset + 4)?;
        let length = u32::from_le_bytes([length[0], length[1], length[2], length[3]]) as usize;
        let start = offset + 4;
        offset = start + length;
        if offset > bytes.len() {
            return None;
        }
        spans.push(Span {
            start: start as u32,
            end: offset as u32,
        });
    }
    (offset == bytes.len()).then(|| Args::new(whole, spans))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::version;

    #[test]
    fn mutation_round_trips_and_corruption_is_rejected() {
        let mut bytes = Vec::new();
        write_slices(&mut bytes, 7, 99, 3, &[b"key", b"", b"value"]);
        let mut spans = Vec::new();
        let found = parse_header(&bytes).unwrap();
        assert_eq!(
            (found.id, found.slot, found.db, found.length),
            (7, 99, 3, bytes.len())
        );
        let read = parse_args(&bytes, found, &mut spans).unwrap();
        let read: Vec<&[u8]> = read.iter_from(1).collect();
        assert_eq!(read, [&b"key"[..], b"", b"value"]);
        for cut in 0..bytes.len() {
            assert!(parse_header(&bytes[..cut]).is_none());
        }
        for offset in [10, 14, 21] {
            let mut bad = bytes.clone();
            bad[offset] ^= 0x40;
            assert!(
                parse_args(&bad, parse_header(&bad).unwrap(), &mut spans).is_none(),
                "a bit flip at offset {offset} was not detected"
            );
        }
    }

    #[test]
    fn every_combination_of_trailers_round_trips() {
        for (user, name, has_counts) in (0..12).map(|n| (n & 1 == 1, n / 4, n & 2 == 2)) {
            let (name, mut bytes) = ([&b"set"[..], b"SET", b"sEt"][name], Vec::new());
            write_slices(&mut bytes, 2, 0, 15, &[b"key", b"value"]);
            if user {
                add_trailer(&mut bytes, 0, Trailer::User, b"alice");
            }
            record_name_case(&mut bytes, 0, name, version::SECOND);
            if has_counts {
                add_trailer(&mut bytes, 0, Trailer::SubscriberCounts, b"");
            }
            add_trailer(&mut bytes, 0, Trailer::Renames, b"names");
            add_trailer(&mut bytes, 0, Trailer::PopId, b"id");
            let (found, mut spans) = (parse_header(&bytes).unwrap(), Vec::new());
            assert_eq!(found.db, 15);
            assert_eq!(
                trailer(&bytes, found, Trailer::Renames),
                Some(&b"names"[..])
            );
            assert_eq!(trailer(&bytes, found, Trailer::PopId), Some(&b"id"[..]));
            let read = parse_args(&bytes, found, &mut spans).unwrap();
            assert_eq!((read.len(), read.get(2)), (3, &b"value"[..]));
            assert_eq!(typed_name("set", read), name);
            assert_eq!(super::user(&bytes, found), user.then_some(&b"alice"[..]));
            let counted = trailer(&bytes, found, Trailer::SubscriberCounts);
            assert_eq!(counted, has_counts.then_some(&b""[..]));
        }
    }

    /// A node that supports only cluster version 1 treats an unknown trailer as corruption.
    #[test]
    fn name_trailer_is_not_written_at_cluster_version_1() {
        let mut bytes = Vec::new();
        write_slices(&mut bytes, 7, 0, 0, &[b"key"]);
        let plain = bytes.clone();
        record_name_case(&mut bytes, 0, b"Get", version::FIRST);
        assert_eq!(bytes, plain);
    }

    #[test]
    fn user_trailer_round_trips() {
        let mut bytes = b"before".to_vec();
        write_slices(&mut bytes, 7, 99, 3, &[b"key", b"value"]);
        assert_eq!(user(&bytes[6..], parse_header(&bytes[6..]).unwrap()), None);
        add_trailer(&mut bytes, 6, Trailer::User, b"alice");
        let (bytes, mut spans) = (&bytes[6..], Vec::new());
        let found = parse_header(bytes).unwrap();
        assert_eq!(found.length, bytes.len());
        assert_eq!(user(bytes, found), Some(&b"alice"[..]));
        let read = parse_args(bytes, found, &mut spans).unwrap();
        assert_eq!(
            read.iter_from(1).collect::<Vec<_>>(),
            [&b"key"[..], b"value"]
        );
        let mut bad = bytes.to_vec();
        bad[bytes.len() - 2] = 0x40;
        assert!(parse_args(&bad, found, &mut spans).is_none() && user(&bad, found).is_none());
    }
}
