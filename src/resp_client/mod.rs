//! A blocking RESP client for other servers, over TCP, TLS or a Unix socket.
//!
//! Invariants
//! - Every call blocks, so nothing here runs on a serving core.
//! - Reads and writes time out ([`RespClient::set_timeout`]).
//! - A length that a server claims reserves no memory.
//!
//! Not done here: parsing (`resp/`), and which commands are sent (`replicaof/`, `tools/`).

mod endpoint;
mod info;
mod reply;
mod url;

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustls::{ClientConnection, StreamOwned};

use crate::limits::BULK_BYTES_MAX;
use crate::resp::{encode_command, parse, reply_bytes};

pub use endpoint::Endpoint;
pub use info::Info;
pub use url::Url;

pub use crate::resp::owned::Reply;

/// Bytes that are read at a time.
const READ_BYTES: usize = 64 * 1024;

/// Bytes of a line, and of an answer: that of the largest value, and what stands around it.
const LINE_BYTES_MAX: usize = 64 * 1024;
const REPLY_BYTES_MAX: usize = 2 * BULK_BYTES_MAX;

enum Stream {
    Plain(TcpStream),
    Unix(UnixStream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

/// A connection to it.
pub struct RespClient {
    stream: Stream,
    /// What came and was not taken.
    input: Vec<u8>,
    consumed: usize,
}

impl RespClient {
    fn new(stream: Stream) -> RespClient {
        RespClient {
            stream,
            input: Vec::new(),
            consumed: 0,
        }
    }

    /// How long the server may be silent, or not read, before it is given up. `None`: for ever.
    ///
    /// # Errors
    /// The socket's.
    pub fn set_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        match &self.stream {
            Stream::Plain(stream) => set_timeout(stream, timeout),
            Stream::Tls(stream) => set_timeout(&stream.sock, timeout),
            Stream::Unix(stream) => {
                stream.set_read_timeout(timeout)?;
                stream.set_write_timeout(timeout)
            }
        }
    }

    /// Sends bytes as they are.
    ///
    /// # Errors
    /// The connection's.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        match &mut self.stream {
            Stream::Plain(stream) => stream.write_all(bytes),
            Stream::Unix(stream) => stream.write_all(bytes),
            Stream::Tls(stream) => stream.write_all(bytes).and_then(|()| stream.flush()),
        }
    }

    /// Sends a request and waits for the answer.
    ///
    /// # Errors
    /// The connection's. An error that the server answers is an [`Reply`].
    pub fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> io::Result<Reply> {
        let mut request = Vec::new();
        encode_command(args, &mut request);
        self.send(&request)?;
        self.reply()
    }

    /// The next answer.
    ///
    /// # Errors
    /// The connection's, its end included.
    pub fn reply(&mut self) -> io::Result<Reply> {
        let length = self.await_reply()?;
        let bytes = &self.input[self.consumed..self.consumed + length];
        let reply = parse(bytes).ok_or(io::ErrorKind::InvalidData)?;
        self.consumed += length;
        Ok(reply)
    }

    /// Takes the next answer, of which only an error is of interest.
    ///
    /// # Errors
    /// As [`RespClient::reply`].
    pub fn skip_reply(&mut self) -> io::Result<Option<String>> {
        let length = self.await_reply()?;
        let bytes = &self.input[self.consumed..self.consumed + length];
        let error = match bytes {
            [b'-', text @ .., _, _] => Some(String::from_utf8_lossy(text).into_owned()),
            _ => None,
        };
        self.consumed += length;
        Ok(error)
    }

    #[inline]
    fn await_reply(&mut self) -> io::Result<usize> {
        loop {
            if let Some(length) = reply_bytes(&self.input[self.consumed..]) {
                return Ok(length);
            }
            self.fill_to(REPLY_BYTES_MAX)?;
        }
    }

    /// The next line, without its end.
    ///
    /// # Errors
    /// As [`RespClient::reply`].
    pub fn line(&mut self) -> io::Result<Vec<u8>> {
        loop {
            let rest = &self.input[self.consumed..];
            if let Some(end) = memchr::memchr(b'\n', rest) {
                let line = rest[..end].trim_ascii_end().to_vec();
                self.consumed += end + 1;
                return Ok(line);
            }
            self.fill_to(LINE_BYTES_MAX)?;
        }
    }

    /// Waits for more of what is no longer than this.
    #[inline]
    fn fill_to(&mut self, bytes_max: usize) -> io::Result<()> {
        if self.pending().len() > bytes_max {
            let text = "reply too large";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        self.fill()
    }

    /// What came and was not taken.
    pub fn pending(&self) -> &[u8] {
        &self.input[self.consumed..]
    }

    /// So many of these bytes are done with.
    pub fn consume(&mut self, count: usize) {
        self.consumed += count;
    }

    /// Bytes that were read and are to be read again.
    pub fn put_back(&mut self, bytes: &[u8]) {
        self.input.drain(..self.consumed);
        self.consumed = 0;
        self.input.splice(0..0, bytes.iter().copied());
    }

    /// Waits for more.
    ///
    /// # Errors
    /// As [`RespClient::reply`].
    pub fn fill(&mut self) -> io::Result<()> {
        if self.consumed > 0 {
            self.input.drain(..self.consumed);
            self.consumed = 0;
        }
        let before = self.input.len();
        // As much as came: a long answer is not looked at anew for each of its packets.
        self.input.resize(before + READ_BYTES.max(before), 0);
        let read = self.stream.read(&mut self.input[before..]);
        self.input.truncate(before + *read.as_ref().unwrap_or(&0));
        match read? {
            0 => Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the server closed the connection",
            )),
            _ => Ok(()),
        }
    }
}

fn set_timeout(stream: &TcpStream, timeout: Option<Duration>) -> io::Result<()> {
    stream.set_read_timeout(timeout)?;
    stream.set_write_timeout(timeout)
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = match self {
                Stream::Plain(stream) => stream.read(buffer),
                Stream::Unix(stream) => stream.read(buffer),
                Stream::Tls(stream) => stream.read(buffer),
            };
            match read {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // As the system says it of a socket with a timeout.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Err(io::Error::new(io::ErrorKind::TimedOut, "read timed out"));
                }
                read => return read,
            }
        }
    }
}

impl Read for RespClient {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let pending = &self.input[self.consumed..];
        if pending.is_empty() {
            return self.stream.read(buffer);
        }
        let count = pending.len().min(buffer.len());
        buffer[..count].copy_from_slice(&pending[..count]);
        self.consumed += count;
        Ok(count)
    }
}

/// Asks a server for all that it holds: an RDB file comes next. What comes behind that is [`Trailer`].
///
/// # Errors
/// Why it does not send that, in one line.
pub fn synchronize(client: &mut RespClient) -> Result<Trailer, String> {
    let failed = |error: io::Error| error.to_string();
    // Where a server does not know one of them, it does without.
    client.call(&["REPLCONF", "capa", "eof"]).map_err(failed)?;
    client
        .call(&["REPLCONF", "rdb-only", "1"])
        .map_err(failed)?;
    client.send(b"SYNC\r\n").map_err(failed)?;
    await_file(client)
}

/// What follows a file that a server sends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trailer {
    /// The stream, at once: the file's length was known.
    Stream,
    /// These bytes, which say that the file was whole.
    EofMarker(Vec<u8>),
}

/// Waits for the head of a file: `$` with its length, or with what stands behind it.
///
/// # Errors
/// The server's, or the connection's.
pub fn await_file(client: &mut RespClient) -> Result<Trailer, String> {
    loop {
        let line = client.line().map_err(|error| error.to_string())?;
        return match &line[..] {
            // Signs of life, while it writes the file.
            [] => continue,
            [b'$', b'E', b'O', b'F', b':', marker @ ..] => Ok(Trailer::EofMarker(marker.to_vec())),
            [b'$', ..] => Ok(Trailer::Stream),
            [b'-', text @ ..] => Err(String::from_utf8_lossy(text).into_owned()),
            other => Err(format!("unexpected reply: {}", other.escape_ascii())),
        };
    }
}
