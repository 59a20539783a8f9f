//! The content of an input file, whatever its format: RDB, AOF, both in one, or JSON lines.

use std::io::{Cursor, Read};

use crate::rdb::{Dialect, FileReader, Item};
use crate::resp::Args;

use super::aof::each_command;
use super::input::{Input, peek};
use super::json_read::each_line;

/// Length of the delimiter that follows a diskless snapshot. `redis-cli --rdb -` leaves it in its output.
const EOF_MARK_BYTES: usize = 40;

/// The next thing in a file.
pub enum Piece<'p> {
    Item(Item<'p>, Dialect),
    /// A command, its name first. Of a transaction: its commands, if it is complete.
    Command(Args<'p>),
    /// The file ends too early, but what came before is usable. The text says how it ends.
    Truncated(&'p str),
    /// The RDB file that has just ended has no checksum.
    NoChecksum,
    /// The JSON lines that have just ended do not state their format.
    NoFormat,
}

impl Piece<'_> {
    /// Whether progress counts it: a key or a command.
    #[inline]
    pub fn is_counted(&self) -> bool {
        match self {
            Piece::Item(Item::Entry(entry), _) => !entry.continues,
            piece => matches!(piece, Piece::Command(_)),
        }
    }
}

/// Takes a piece and the offset at which it begins.
pub type Each<'e> = dyn FnMut(Piece<'_>, u64) -> Result<(), String> + 'e;

/// Calls `each` with all that a file holds. Returns its length after decompression.
///
/// # Errors
/// The file is damaged, with the offset; or those of `each`.
pub fn each_piece(input: &Input, each: &mut Each<'_>) -> Result<u64, String> {
    let mut is_callers = false;
    let read = read(input, &mut |piece, at| {
        each(piece, at).inspect_err(|_| is_callers = true)
    });
    read.map_err(|why| match is_callers {
        true => why,
        false => format!("{input}: {why}"),
    })
}

fn read(input: &Input, each: &mut Each<'_>) -> Result<u64, String> {
    let (magic, file) = peek(input.read()?, 6).map_err(|error| error.to_string())?;
    match magic.first() {
        None if input.may_be_empty => Ok(0),
        None => Err("empty input: end of file at byte 0".into()),
        Some(b'*' | b'#') => each_command(file, 0, each),
        // 0xEF begins a byte order mark.
        Some(b'{' | b' ' | b'\r' | b'\n' | 0xEF) => each_line(file, each),
        _ if magic.starts_with(b"REDIS") || magic == b"VALKEY" => read_rdb(file, each),
        _ => Err("unknown format at byte 0: expected RDB, AOF or JSON lines in UTF-8".into()),
    }
}

fn read_rdb(file: impl Read, each: &mut Each<'_>) -> Result<u64, String> {
    let mut reader = FileReader::new(file).map_err(|damage| damage.to_string())?;
    loop {
        let (dialect, begin) = (reader.dialect(), reader.position());
        match reader.next_item().map_err(|damage| damage.to_string())? {
            Item::End => break,
            item => each(Piece::Item(item, dialect), begin)?,
        }
    }
    let position = reader.position();
    if !reader.has_checksum() {
        each(Piece::NoChecksum, position)?;
    }
    let (buffered, file) = reader.into_rest();
    let rest = peek(Cursor::new(buffered).chain(file), EOF_MARK_BYTES + 1);
    let (head, rest) = rest.map_err(|error| error.to_string())?;
    match head.len() == EOF_MARK_BYTES && head.iter().all(u8::is_ascii_alphanumeric) {
        true => Ok(position),
        false => each_command(rest, position, each),
    }
}
