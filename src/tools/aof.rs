//! The commands of an AOF. A transaction counts only once its `EXEC` has been read.

use std::io::Read;

use crate::net::resp::{Args, Decoded, Decoder};

use super::records::{InputRecord, RecordVisitor};

/// Bytes that are read at a time.
const READ_BYTES: usize = 1 << 20;

/// Calls `visit` with each command, except `MULTI` and `EXEC`. `position` is the offset at which `file` starts. Returns
/// the end offset.
///
/// # Errors
/// If the file is corrupt (with the offset), or `visit` fails.
pub fn each_command(
    file: impl Read,
    position: u64,
    visit: &mut RecordVisitor<'_>,
) -> Result<u64, String> {
    let mut reader = Reader {
        file,
        buffer: Vec::new(),
        start: 0,
        position,
        decoder: Decoder::default(),
    };
    let truncation = loop {
        let Some(mut length) = reader.decode(0)? else {
            break "unexpected end of file inside a command";
        };
        match reader.args(0) {
            Some(args) if args.is(0, "multi") => match reader.find_end(length)? {
                None => break "unexpected end of file inside a transaction",
                Some((_, true)) => {}
                Some((end, false)) => length = end,
            },
            Some(args) if !args.is(0, "exec") => {
                visit(InputRecord::Command(args), reader.position)?
            }
            _ => {}
        }
        reader.start += length;
        reader.position += length as u64;
    };
    if reader.start < reader.buffer.len() {
        visit(InputRecord::Truncated(truncation), reader.position)?;
    }
    Ok(reader.position)
}

struct Reader<R> {
    file: R,
    buffer: Vec<u8>,
    /// Where the unconsumed bytes begin, in the buffer and in the file.
    start: usize,
    position: u64,
    decoder: Decoder,
}

impl<R: Read> Reader<R> {
    /// Decodes the command or annotation at `ahead` bytes after the start. Returns its length, or `None` if the
    /// file ends first.
    fn decode(&mut self, ahead: usize) -> Result<Option<usize>, String> {
        loop {
            let rest = &self.buffer[self.start + ahead..];
            let corrupt = |reason: &str| {
                let at = self.position + ahead as u64;
                format!("corrupt at byte {at}: {reason}")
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
                    Err(error) => return Err(corrupt(&error.0)),
                },
                Some(_) => return Err(corrupt("expected a command")),
            };
            if length.is_some() || !self.fill()? {
                return Ok(length);
            }
        }
    }

    /// The arguments just decoded at `ahead`, if they are a command.
    fn args(&self, ahead: usize) -> Option<Args<'_>> {
        let (rest, spans) = (&self.buffer[self.start + ahead..], self.decoder.spans());
        (rest[0] == b'*' && !spans.is_empty()).then(|| Args::new(rest, spans))
    }

    /// Where the open transaction ends, and whether with `EXEC`.
    fn find_end(&mut self, mut ahead: usize) -> Result<Option<(usize, bool)>, String> {
        while let Some(length) = self.decode(ahead)? {
            let is = |name| self.args(ahead).is_some_and(|args| args.is(0, name));
            if is("exec") || is("discard") {
                return Ok(Some((ahead + length, is("exec"))));
            }
            if is("multi") {
                let at = self.position + ahead as u64;
                return Err(format!("corrupt at byte {at}: MULTI inside a transaction"));
            }
            ahead += length;
        }
        Ok(None)
    }

    /// Reads more input. Returns false at the end of the file.
    fn fill(&mut self) -> Result<bool, String> {
        self.buffer.drain(..self.start);
        self.start = 0;
        let mut next = self.file.by_ref().take(READ_BYTES as u64);
        let read = next.read_to_end(&mut self.buffer);
        Ok(read.map_err(|error| error.to_string())? > 0)
    }
}
