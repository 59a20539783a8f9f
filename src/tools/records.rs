//! Reads the records of an input file in any format: RDB, AOF, AOF with an RDB preamble, or JSON lines.

use std::io::{Cursor, Read};

use crate::data::rdb::{FileReader, Item, RdbDialect};
use crate::net::resp::Args;

use super::aof::for_each_aof_command;
use super::input::{Input, peek};
use super::json_read::each_line;

/// Length of the delimiter that follows a diskless snapshot. `redis-cli --rdb -` leaves it in its output.
const EOF_MARK_BYTES: usize = 40;

/// One element of an input file.
pub enum InputRecord<'p> {
    Item(Item<'p>, RdbDialect),
    /// An AOF command, as its name and arguments. The commands of a transaction appear only if it is complete.
    Command(Args<'p>),
    /// The file ends too early, but the preceding records are usable. The text describes the truncation.
    Truncated(&'p str),
    /// Follows the last item of an RDB file that has no checksum.
    NoChecksum,
    /// Follows the last item of a JSON lines file that has no format version.
    NoFormatVersion,
}

impl InputRecord<'_> {
    /// Whether the progress output counts this record: true for keys and commands.
    #[inline]
    pub fn counts_toward_progress(&self) -> bool {
        match self {
            InputRecord::Item(Item::Entry(entry), _) => !entry.is_continuation,
            record => matches!(record, InputRecord::Command(_)),
        }
    }
}

/// A callback for a record and its start offset.
pub type RecordVisitor<'e> = dyn FnMut(InputRecord<'_>, u64) -> Result<(), String> + 'e;

/// Calls `visit` with every record of a file. Returns the file's length after decompression.
///
/// # Errors
/// If the file is corrupt (the message has the offset), or `visit` fails.
pub fn each_record(input: &Input, visit: &mut RecordVisitor<'_>) -> Result<u64, String> {
    let mut is_visitor_error = false;
    let read = read_records(input, &mut |record, offset| {
        visit(record, offset).inspect_err(|_| is_visitor_error = true)
    });
    read.map_err(|reason| match is_visitor_error {
        true => reason,
        false => format!("{input}: {reason}"),
    })
}

fn read_records(input: &Input, visit: &mut RecordVisitor<'_>) -> Result<u64, String> {
    let (magic, file) = peek(input.read()?, 6).map_err(|error| error.to_string())?;
    match magic.first() {
        None if input.may_be_empty => Ok(0),
        None => Err("empty input: end of file at byte 0".into()),
        Some(b'*' | b'#') => for_each_aof_command(file, 0, visit),
        // 0xEF begins a byte order mark.
        Some(b'{' | b' ' | b'\r' | b'\n' | 0xEF) => each_line(file, visit),
        _ if magic.starts_with(b"REDIS") || magic == b"VALKEY" => read_rdb(file, visit),
        _ => Err("unknown format at byte 0: expected RDB, AOF or JSON lines in UTF-8".into()),
    }
}

fn read_rdb(file: impl Read, visit: &mut RecordVisitor<'_>) -> Result<u64, String> {
    let mut reader = FileReader::new(file).map_err(|damage| damage.to_string())?;
    loop {
        let (dialect, start) = (reader.dialect(), reader.position());
        match reader.next_item().map_err(|damage| damage.to_string())? {
            Item::End => break,
            item => visit(InputRecord::Item(item, dialect), start)?,
        }
    }
    let position = reader.position();
    if !reader.has_checksum() {
        visit(InputRecord::NoChecksum, position)?;
    }
    let (buffered, file) = reader.into_rest();
    let rest = peek(Cursor::new(buffered).chain(file), EOF_MARK_BYTES + 1);
    let (head, rest) = rest.map_err(|error| error.to_string())?;
    match head.len() == EOF_MARK_BYTES && head.iter().all(u8::is_ascii_alphanumeric) {
        true => Ok(position),
        false => for_each_aof_command(rest, position, visit),
    }
}
