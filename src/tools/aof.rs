//! Reads the commands of an AOF. The commands of a transaction are passed to the caller only if the file contains the
//! transaction's `EXEC`.

use std::io::Read;

use crate::net::resp::{Args, Decoded, Decoder};

use super::records::{InputRecord, RecordVisitor};

/// The size of one read from the file.
const READ_BYTES: usize = 1 << 20;

/// Calls `visit` with each command, except `MULTI` and `EXEC`. `file_offset` is the reader's current offset in the AOF,
/// which is nonzero after an RDB preamble. Returns the offset after the last complete command or transaction.
///
/// # Errors
/// If `visit` fails, or if the file is corrupt. The message for a corrupt file includes the offset.
pub fn for_each_aof_command(
    file: impl Read,
    file_offset: u64,
    visit: &mut RecordVisitor<'_>,
) -> Result<u64, String> {
    let mut reader = AofReader {
        file,
        buffer: Vec::new(),
        start: 0,
        file_offset,
        decoder: Decoder::default(),
    };
    let truncation = loop {
        let Some(mut length) = reader.decode(0)? else {
            break "unexpected end of file inside a command";
        };
        match reader.args(0) {
            Some(args) if args.is(0, "multi") => match reader.find_transaction_end(length)? {
                None => break "unexpected end of file inside a transaction",
                Some((_, true)) => {}
                Some((end, false)) => length = end,
            },
            Some(args) if !args.is(0, "exec") => {
                visit(InputRecord::Command(args), reader.file_offset)?
            }
            _ => {}
        }
        reader.start += length;
        reader.file_offset += length as u64;
    };
    if reader.start < reader.buffer.len() {
        visit(InputRecord::Truncated(truncation), reader.file_offset)?;
    }
    Ok(reader.file_offset)
}

struct AofReader<R> {
    file: R,
    buffer: Vec<u8>,
    /// The offset of the first unconsumed byte in `buffer`. `file_offset` is its offset in the file.
    start: usize,
    file_offset: u64,
    decoder: Decoder,
}

impl<R: Read> AofReader<R> {
    /// Decodes the command or annotation that begins `ahead` bytes after `self.start`. Returns its length, or `None` if
    /// the file ends first.
    fn decode(&mut self, ahead: usize) -> Result<Option<usize>, String> {
        loop {
            let rest = &self.buffer[self.start + ahead..];
            let corrupt = |reason: &str| {
                let offset = self.file_offset + ahead as u64;
                format!("corrupt at byte {offset}: {reason}")
            };
            let length = match rest.first() {
                None => None,
                Some(b'#') => memchr::memchr(b'\n', rest).map(|end| end + 1),
                Some(b'*') => match self.decoder.decode(rest) {
                    Ok(Decoded::Request(length)) if rest[..length].ends_with(b"\r\n") => {
                        Some(length)
                    }
                    Ok(Decoded::Incomplete) => None,
                    Ok(_) => return Err(corrupt("a command does not end with CRLF")),
                    Err(error) => return Err(corrupt(&error.message)),
                },
                Some(_) => return Err(corrupt("expected a command")),
            };
            if length.is_some() || !self.fill_buffer()? {
                return Ok(length);
            }
        }
    }

    /// The arguments of the command that `decode(ahead)` has just decoded. `None` for an annotation or an empty
    /// command.
    fn args(&self, ahead: usize) -> Option<Args<'_>> {
        let (rest, spans) = (&self.buffer[self.start + ahead..], self.decoder.spans());
        (rest[0] == b'*' && !spans.is_empty()).then(|| Args::new(rest, spans))
    }

    /// Scans for the end of the open transaction, beginning `ahead` bytes after `self.start`. Returns the end's offset
    /// from `self.start`, and whether the transaction ends with `EXEC` rather than `DISCARD`. `None` if the file ends
    /// first.
    fn find_transaction_end(&mut self, mut ahead: usize) -> Result<Option<(usize, bool)>, String> {
        while let Some(length) = self.decode(ahead)? {
            let is = |name| self.args(ahead).is_some_and(|args| args.is(0, name));
            if is("exec") || is("discard") {
                return Ok(Some((ahead + length, is("exec"))));
            }
            if is("multi") {
                let offset = self.file_offset + ahead as u64;
                return Err(format!(
                    "corrupt at byte {offset}: MULTI inside a transaction"
                ));
            }
            ahead += length;
        }
        Ok(None)
    }

    /// Reads more input. Returns false at the end of the file.
    fn fill_buffer(&mut self) -> Result<bool, String> {
        self.buffer.drain(..self.start);
        self.start = 0;
        let mut next = self.file.by_ref().take(READ_BYTES as u64);
        let read = next.read_to_end(&mut self.buffer);
        Ok(read.map_err(|error| error.to_string())? > 0)
    }
}
