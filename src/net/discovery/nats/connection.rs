//! A connection in NATS' client protocol: `INFO`, an optional TLS handshake, `CONNECT`, then `SUB`, `PUB` and `MSG`.
//!
//! Every request ends with `PING`. The `PONG` shows that the server is alive and has accepted everything before it.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use rustls::pki_types::ServerName;
use rustls::{ClientConnection, Stream};
use serde_json::{Value, json};

use crate::net::discovery::SOURCE_TIMEOUT;

use super::url::{Login, TlsOptions, Url};

/// Maximum size of a line or message. An address is far shorter.
const LINE_BYTES_MAX: u64 = 64 * 1024;

pub struct Connection(BufReader<Transport>);

struct Transport {
    socket: DeadlineSocket,
    tls: Option<ClientConnection>,
}

/// A socket with one deadline for all reads of a request, so that a server cannot avoid the timeout by sending slowly.
struct DeadlineSocket {
    stream: TcpStream,
    deadline: Instant,
}

impl Connection {
    /// Connects, authenticates and subscribes. Credentials are sent only after the TLS handshake, if there is one.
    ///
    /// # Errors
    /// `PermissionDenied` if the server rejects the login.
    pub fn open(url: &Url, login: &Login) -> io::Result<Connection> {
        let socket = DeadlineSocket::connect(url)?;
        let mut connection = Connection(BufReader::new(Transport { socket, tls: None }));
        let first = url.tls.as_ref().filter(|tls| tls.is_handshake_first);
        if let Some(options) = first {
            connection.start_tls(url, options)?;
        }
        let info = connection.read_info()?;
        let is_set = |name: &str| info[name] == true;
        match &url.tls {
            _ if first.is_some() => {}
            Some(options) if is_set("tls_required") || is_set("tls_available") => {
                connection.start_tls(url, options)?;
            }
            Some(_) => return Err(io::Error::other("the NATS server does not offer TLS")),
            None if is_set("tls_required") => connection.start_tls(url, &TlsOptions::default())?,
            None => {}
        }
        let mut options = json!({
            "verbose": false,
            "pedantic": false,
            "tls_required": connection.0.get_ref().tls.is_some(),
            "name": "quorate",
            "lang": "rust",
            "version": env!("CARGO_PKG_VERSION"),
        });
        match login {
            Login::Anonymous => {}
            Login::Token(token) => options["auth_token"] = json!(token),
            Login::User(user, password) => {
                (options["user"], options["pass"]) = (json!(user), json!(password));
            }
        }
        let handshake = format!("CONNECT {options}\r\nSUB {} 1\r\n", url.subject);
        // Each node publishes again soon, so messages that arrive during the handshake can be ignored.
        connection.request(&handshake, &mut |_| {})?;
        Ok(connection)
    }

    /// Publishes a message, and calls `receive` for each message received since the last call.
    ///
    /// # Errors
    /// If I/O fails or the server reports an error. The connection is unusable afterwards.
    pub fn publish(
        &mut self,
        subject: &str,
        message: &str,
        receive: &mut dyn FnMut(&[u8]),
    ) -> io::Result<()> {
        let length = message.len();
        self.request(&format!("PUB {subject} {length}\r\n{message}\r\n"), receive)
    }

    fn read_info(&mut self) -> io::Result<Value> {
        let (operation, rest) = self.read_line()?;
        let info = serde_json::from_str(&rest).ok();
        let info = info.filter(|_| operation == "INFO");
        info.ok_or_else(|| io::Error::other("not a NATS server: expected INFO"))
    }

    fn start_tls(&mut self, url: &Url, options: &TlsOptions) -> io::Result<()> {
        // Discard buffered plain text, so that it is not mistaken for data of the TLS session.
        self.0.consume(self.0.buffer().len());
        let name = ServerName::try_from(url.host.clone()).map_err(io::Error::other)?;
        let config = options.load_client_config().map_err(io::Error::other)?;
        let mut session = ClientConnection::new(config, name).map_err(io::Error::other)?;
        let transport = self.0.get_mut();
        let failed = |error| io::Error::other(format!("TLS handshake failed: {error}"));
        session.complete_io(&mut transport.socket).map_err(failed)?;
        transport.tls = Some(session);
        Ok(())
    }

    fn request(&mut self, text: &str, receive: &mut dyn FnMut(&[u8])) -> io::Result<()> {
        self.0.get_mut().socket.deadline = Instant::now() + SOURCE_TIMEOUT;
        self.0.get_mut().send(&format!("{text}PING\r\n"))?;
        loop {
            let (operation, rest) = self.read_line()?;
            match operation.as_str() {
                "PONG" => return Ok(()),
                "PING" => self.0.get_mut().send("PONG\r\n")?,
                "MSG" => self.read_message(&rest, receive)?,
                "-ERR" => {
                    let kind = match rest.to_lowercase().contains("authorization violation") {
                        true => ErrorKind::PermissionDenied,
                        false => ErrorKind::Other,
                    };
                    return Err(io::Error::new(kind, format!("NATS error: {rest}")));
                }
                // Ignore `+OK`, and `INFO` updates about the server's cluster.
                _ => {}
            }
        }
    }

    /// Reads the payload of a `MSG`. A payload that is too long for an address is skipped.
    fn read_message(&mut self, fields: &str, receive: &mut dyn FnMut(&[u8])) -> io::Result<()> {
        let length = fields.split_whitespace().next_back();
        let length = length.and_then(|word| word.parse::<u64>().ok());
        let length = length.ok_or_else(|| io::Error::other("invalid NATS message length"))?;
        if length > LINE_BYTES_MAX {
            io::copy(&mut self.0.by_ref().take(length), &mut io::sink())?;
        } else {
            let mut payload = vec![0; length as usize];
            self.0.read_exact(&mut payload)?;
            receive(&payload);
        }
        self.0.read_exact(&mut [0; 2])
    }

    /// Reads the next protocol line. Returns its operation name (such as `MSG`) in upper case, and the rest of the
    /// line.
    fn read_line(&mut self) -> io::Result<(String, String)> {
        let mut line = String::new();
        self.0.by_ref().take(LINE_BYTES_MAX).read_line(&mut line)?;
        if !line.ends_with('\n') {
            return Err(io::Error::other(match line.len() as u64 {
                LINE_BYTES_MAX => "the NATS server sent an overlong line",
                _ => "the NATS server closed the connection",
            }));
        }
        let line = line.trim_end();
        let (operation, rest) = line.split_once([' ', '\t']).unwrap_or((line, ""));
        Ok((operation.to_ascii_uppercase(), rest.into()))
    }
}

impl Transport {
    fn send(&mut self, text: &str) -> io::Result<()> {
        match &mut self.tls {
            None => self.socket.write_all(text.as_bytes()),
            Some(session) => {
                let mut stream = Stream::new(session, &mut self.socket);
                stream.write_all(text.as_bytes())?;
                stream.flush()
            }
        }
    }
}

impl Read for Transport {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.socket.read(buffer),
            Some(session) => Stream::new(session, &mut self.socket).read(buffer),
        }
    }
}

impl DeadlineSocket {
    /// Connects to the first of the host's addresses that accepts the connection.
    fn connect(url: &Url) -> io::Result<DeadlineSocket> {
        let addresses = Vec::from_iter((url.host.as_str(), url.port).to_socket_addrs()?);
        let mut failure = io::Error::other("cannot resolve the NATS server");
        for address in &addresses {
            match TcpStream::connect_timeout(address, SOURCE_TIMEOUT / addresses.len() as u32) {
                Err(error) => failure = error,
                Ok(stream) => {
                    stream.set_nodelay(true)?;
                    stream.set_write_timeout(Some(SOURCE_TIMEOUT))?;
                    let deadline = Instant::now() + SOURCE_TIMEOUT;
                    return Ok(DeadlineSocket { stream, deadline });
                }
            }
        }
        Err(failure)
    }
}

impl Read for DeadlineSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let timed_out = || io::Error::new(ErrorKind::TimedOut, "the NATS server timed out");
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        if remaining == Duration::ZERO {
            return Err(timed_out());
        }
        self.stream.set_read_timeout(Some(remaining))?;
        match self.stream.read(buffer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Err(timed_out()),
            read => read,
        }
    }
}

impl Write for DeadlineSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}
