//! A minimal blocking RESP connection that returns its errors and never retries, so that a test sees exactly which
//! replies arrived before a node died.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use super::value::encode;
use super::{Value, command};

/// The input buffer is compacted once more than this many of its bytes have been consumed.
const CONSUMED_BYTES_MAX: usize = 1 << 20;

pub struct Connection {
    stream: TcpStream,
    input: Vec<u8>,
    /// Bytes of `input` already consumed.
    consumed: usize,
}

impl Connection {
    /// Connects to a local port, with `timeout` for each read and write.
    pub fn open(port: u16, timeout: Duration) -> io::Result<Connection> {
        Connection::from_stream(TcpStream::connect(("127.0.0.1", port))?, timeout)
    }

    pub fn from_stream(stream: TcpStream, timeout: Duration) -> io::Result<Connection> {
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        stream.set_nodelay(true)?;
        Ok(Connection {
            stream,
            input: Vec::new(),
            consumed: 0,
        })
    }

    pub fn stream(&self) -> &TcpStream {
        &self.stream
    }

    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)
    }

    /// Sends one request and waits for its reply.
    pub fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> io::Result<Value> {
        self.send(&command(args))?;
        self.reply()
    }

    /// Like [`Connection::call`], with the arguments separated by spaces.
    ///
    /// # Panics
    /// When the connection fails.
    pub fn run(&mut self, line: &str) -> Value {
        let args: Vec<&str> = line.split(' ').collect();
        self.call(&args)
            .unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    /// Sends several commands in one write, and reads all replies, even if the write failed. Each line is one command,
    /// with its arguments separated by spaces.
    ///
    /// # Errors
    /// If a reply is missing, or the write failed.
    pub fn pipeline<L: AsRef<str>>(&mut self, lines: &[L]) -> io::Result<Vec<Value>> {
        let mut bytes = Vec::new();
        for line in lines {
            encode(&line.as_ref().split(' ').collect::<Vec<_>>(), &mut bytes);
        }
        let sent = self.send(&bytes);
        let replies = lines.iter().map(|_| self.reply());
        let replies = replies.collect::<io::Result<Vec<Value>>>()?;
        sent.map(|()| replies)
    }

    /// Waits for the next reply.
    ///
    /// # Errors
    /// If the connection fails or closes, or the data is not valid RESP.
    pub fn reply(&mut self) -> io::Result<Value> {
        let value = self.read_value()?;
        if self.consumed == self.input.len() || self.consumed > CONSUMED_BYTES_MAX {
            self.input.drain(..self.consumed);
            self.consumed = 0;
        }
        Ok(value)
    }

    fn read_value(&mut self) -> io::Result<Value> {
        let line = self.read_line()?;
        let Some((kind, text)) = line.split_at_checked(1) else {
            return Err(invalid_reply(&line));
        };
        let number = || text.parse::<i64>().map_err(|_| invalid_reply(&line));
        let length = || text.parse::<usize>().map_err(|_| invalid_reply(&line));
        Ok(match kind {
            "+" => Value::Simple(text.into()),
            "-" => Value::Error(text.into()),
            ":" => Value::Int(number()?),
            "," => Value::Double(text.into()),
            "#" => Value::Bool(text == "t"),
            "_" => Value::Nil,
            "$" | "*" if text == "-1" => Value::Nil,
            "$" => Value::Bulk(self.read_bulk(length()?)?),
            "=" => Value::Verbatim(self.read_bulk(length()?)?),
            "*" => Value::Array(self.read_values(length()?)?),
            "%" => Value::Map(self.read_values(length()? * 2)?),
            "~" => Value::Set(self.read_values(length()?)?),
            ">" => Value::Push(self.read_values(length()?)?),
            _ => return Err(invalid_reply(&line)),
        })
    }

    fn read_values(&mut self, count: usize) -> io::Result<Vec<Value>> {
        (0..count).map(|_| self.read_value()).collect()
    }

    /// Reads the next line, and returns it without its CRLF.
    pub fn read_line(&mut self) -> io::Result<String> {
        let mut seen = 0;
        loop {
            let rest = &self.input[self.consumed..];
            if let Some(offset) = memchr::memmem::find(&rest[seen..], b"\r\n") {
                let line = String::from_utf8_lossy(&rest[..seen + offset]).into_owned();
                self.consumed += seen + offset + 2;
                return Ok(line);
            }
            seen = rest.len().saturating_sub(1);
            self.read_more()?;
        }
    }

    fn read_bulk(&mut self, length: usize) -> io::Result<Vec<u8>> {
        while self.input.len() - self.consumed < length + 2 {
            self.read_more()?;
        }
        let (bytes, rest) = self.input[self.consumed..].split_at(length);
        if !rest.starts_with(b"\r\n") {
            return Err(invalid_reply("bulk string without a trailing CRLF"));
        }
        let bytes = bytes.to_vec();
        self.consumed += length + 2;
        Ok(bytes)
    }

    fn read_more(&mut self) -> io::Result<()> {
        match self.fill()? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Reads from the socket into the input buffer, and returns the number of bytes read; 0 at EOF.
    pub fn fill(&mut self) -> io::Result<usize> {
        let mut buffer = [0; 64 * 1024];
        loop {
            match self.stream.read(&mut buffer) {
                // The kernel does not restart a read on a socket with a timeout, so merely suspending this process
                // causes EINTR.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
                Ok(count) => {
                    self.input.extend_from_slice(&buffer[..count]);
                    return Ok(count);
                }
            }
        }
    }

    /// Reads until the peer closes the connection.
    ///
    /// # Errors
    /// If the read fails or times out.
    pub fn read_to_end(&mut self) -> io::Result<Vec<u8>> {
        loop {
            match self.fill() {
                Ok(0) => break,
                Ok(_) => {}
                // The peer closed the connection while it had unread input, which causes a reset.
                Err(error) if error.kind() == io::ErrorKind::ConnectionReset => break,
                Err(error) => return Err(error),
            }
        }
        let rest = self.input.split_off(self.consumed);
        self.input.clear();
        self.consumed = 0;
        Ok(rest)
    }

    /// Whether no input is pending and the connection is still open.
    pub fn is_quiet(&self) -> bool {
        let set = |nonblocking| self.stream.set_nonblocking(nonblocking).is_ok();
        let mut byte = [0];
        let waits = |error: io::Error| error.kind() == io::ErrorKind::WouldBlock;
        let nothing = set(true) && self.stream.peek(&mut byte).is_err_and(waits);
        set(false) && nothing && self.consumed == self.input.len()
    }
}

fn invalid_reply(line: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("invalid reply: {line:?}"),
    )
}

/// Without the retry loop in [`Connection::fill`], the first signal would fail the read.
#[test]
fn an_interrupted_read_is_retried() {
    use std::os::unix::thread::JoinHandleExt;

    extern "C" fn ignore(_signal: libc::c_int) {}
    // SAFETY: the handler does nothing. Without SA_RESTART it interrupts system calls, but only in the thread below,
    // which is the signal's only target.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = ignore as *const () as usize;
        assert_eq!(
            libc::sigaction(libc::SIGUSR1, &action, std::ptr::null_mut()),
            0
        );
    }
    let listener = std::net::TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    let reading = std::thread::spawn(move || {
        let mut connection = Connection::open(port, super::TEST_TIMEOUT)?;
        connection.reply()
    });
    let (mut other_side, _) = listener.accept().unwrap();
    for _ in 0..20 {
        std::thread::sleep(Duration::from_millis(5));
        // SAFETY: the thread was not joined, so its id is valid.
        unsafe { libc::pthread_kill(reading.as_pthread_t(), libc::SIGUSR1) };
    }
    other_side.write_all(b"+OK\r\n").unwrap();
    assert_eq!(reading.join().unwrap().unwrap(), super::ok());
}
