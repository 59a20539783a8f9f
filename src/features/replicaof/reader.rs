//! Splits the replication stream of the *source* (the Redis server that `REPLICAOF` replicates) into commands.
//!
//! Unlike a client, a source cannot be disconnected for a request that is too large: it would send the same request
//! again. Such a command is skipped in constant memory, and its bytes still count towards the replication offset.

use crate::base::limits::{
    BULK_BYTES_MAX, INLINE_BYTES_MAX, RDB_PART_BYTES, SOURCE_COMMAND_BYTES_MAX,
};
use crate::net::resp::parse_int;

/// The length of the CRLF that follows each argument.
const CRLF_BYTES: usize = 2;

/// Why the arguments of a command were not kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SkipReason {
    TooLarge,
    /// The command is in the inline protocol, which no server sends to a replica.
    Inline,
}

/// An incremental parser that reads one command at a time, in linear time. The input may arrive in chunks of any size.
#[derive(Debug)]
pub struct CommandReader {
    argument_bytes_max: usize,
    command_bytes_max: u64,
    /// The arguments read so far, each followed by its CRLF.
    bytes: Vec<u8>,
    /// The offset in `bytes` at which each argument ends, before its CRLF.
    argument_ends: Vec<usize>,
    /// The number of arguments not yet started. `None` before the array header.
    remaining_arguments: Option<u64>,
    /// Bytes of the current argument that are still to be read.
    remaining_argument_bytes: u64,
    wire_bytes: u64,
    skip_reason: Option<SkipReason>,
}

impl Default for CommandReader {
    fn default() -> Self {
        CommandReader {
            argument_bytes_max: BULK_BYTES_MAX,
            command_bytes_max: SOURCE_COMMAND_BYTES_MAX as u64,
            bytes: Vec::new(),
            argument_ends: Vec::new(),
            remaining_arguments: None,
            remaining_argument_bytes: 0,
            wire_bytes: 0,
            skip_reason: None,
        }
    }
}

impl CommandReader {
    /// Consumes input up to the end of the current command, and returns how many bytes that was. An incomplete
    /// header line is left in the input.
    ///
    /// # Errors
    /// The input is not RESP.
    pub fn feed(&mut self, input: &[u8]) -> Result<usize, String> {
        let mut rest = input;
        while !self.is_complete() && !rest.is_empty() {
            let used = if self.remaining_argument_bytes > 0 {
                let used = self.remaining_argument_bytes.min(rest.len() as u64) as usize;
                if self.skip_reason.is_none() {
                    self.bytes.extend_from_slice(&rest[..used]);
                }
                self.remaining_argument_bytes -= used as u64;
                used
            } else if let Some(end) = memchr::memchr(b'\n', rest) {
                self.parse_header(rest[..end].trim_ascii_end())?;
                end + 1
            } else if rest.len() > INLINE_BYTES_MAX {
                return Err("a header line is too long".into());
            } else {
                break;
            };
            self.wire_bytes += used as u64;
            rest = &rest[used..];
        }
        Ok(input.len() - rest.len())
    }

    fn parse_header(&mut self, line: &[u8]) -> Result<(), String> {
        let number = |digits| {
            let number = parse_int(digits).and_then(|number| u64::try_from(number).ok());
            number.ok_or("invalid length")
        };
        match (self.remaining_arguments, line) {
            (None, [b'*', digits @ ..]) => self.remaining_arguments = Some(number(digits)?),
            // An empty line is a keep-alive.
            (None, _) => {
                self.remaining_arguments = Some(0);
                self.skip_reason = (!line.is_empty()).then_some(SkipReason::Inline);
            }
            (Some(missing), [b'$', digits @ ..]) => {
                let length = number(digits)?;
                self.remaining_arguments = Some(missing - 1);
                self.remaining_argument_bytes = length + CRLF_BYTES as u64;
                if length > self.argument_bytes_max as u64
                    || self.wire_bytes + length > self.command_bytes_max
                {
                    self.skip_reason = Some(SkipReason::TooLarge);
                }
                if self.skip_reason.is_none() {
                    self.argument_ends.push(self.bytes.len() + length as usize);
                }
            }
            (Some(_), _) => return Err("expected '$'".into()),
        }
        Ok(())
    }

    pub fn is_complete(&self) -> bool {
        self.remaining_arguments == Some(0) && self.remaining_argument_bytes == 0
    }

    /// The number of stream bytes consumed for the current command.
    pub fn wire_bytes(&self) -> u64 {
        self.wire_bytes
    }

    pub fn skip_reason(&self) -> Option<SkipReason> {
        self.skip_reason
    }

    /// The arguments of a complete command. For a skipped command, only those read before the size limit was exceeded.
    pub fn arguments(&self) -> Vec<&[u8]> {
        let mut start = 0;
        let argument =
            |&end: &usize| &self.bytes[std::mem::replace(&mut start, end + CRLF_BYTES)..end];
        self.argument_ends.iter().map(argument).collect()
    }

    /// Prepares for the next command.
    pub fn reset(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(RDB_PART_BYTES);
        self.argument_ends.clear();
        self.argument_ends
            .shrink_to(RDB_PART_BYTES / size_of::<usize>());
        (self.remaining_arguments, self.wire_bytes, self.skip_reason) = (None, 0, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::resp::encode_command;

    fn read_in_chunks(stream: &[u8], chunk_bytes: usize) -> Vec<(String, Option<SkipReason>, u64)> {
        let mut reader = CommandReader {
            argument_bytes_max: 10,
            command_bytes_max: 50,
            ..CommandReader::default()
        };
        let (mut pending, mut commands) = (Vec::new(), Vec::new());
        for chunk in stream.chunks(chunk_bytes) {
            pending.extend_from_slice(chunk);
            loop {
                let used = reader.feed(&pending).unwrap();
                pending.drain(..used);
                if !reader.is_complete() {
                    break;
                }
                let line = String::from_utf8(reader.arguments().join(&b' ')).unwrap();
                commands.push((line, reader.skip_reason(), reader.wire_bytes()));
                reader.reset();
            }
        }
        assert!(pending.is_empty());
        commands
    }

    #[test]
    fn oversized_commands_are_skipped_however_the_input_is_chunked() {
        let mut stream = b"\nSET k v\r\n".to_vec();
        encode_command(&["SET", "k", "eleven\r\n*1\n", "NX"], &mut stream);
        encode_command(
            &["DEL", "0123456789", "0123456789", "0123456789"],
            &mut stream,
        );
        encode_command(&["SET", "", "a\r\nb"], &mut stream);
        let expected = [
            (String::new(), None, 1),
            (String::new(), Some(SkipReason::Inline), 9),
            ("SET k".into(), Some(SkipReason::TooLarge), 46),
            (
                "DEL 0123456789 0123456789".into(),
                Some(SkipReason::TooLarge),
                64,
            ),
            ("SET  a\r\nb".into(), None, 29),
        ];
        for chunk_bytes in 1..=stream.len() {
            assert_eq!(read_in_chunks(&stream, chunk_bytes), expected);
        }
    }

    #[test]
    fn malformed_input_is_an_error() {
        let endless = vec![b'*'; INLINE_BYTES_MAX + 1];
        for input in [&b"*x\r\n"[..], b"*1\r\n:1\r\n", b"*1\r\n$-1\r\n", &endless] {
            assert!(CommandReader::default().feed(input).is_err());
        }
    }
}
