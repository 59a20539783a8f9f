//! `nats://[USER:PASSWORD@]HOST[:PORT]/SUBJECT`: nodes that say on a subject of a NATS server where they are.
//!
//! Each publishes its address whenever it looks, and takes for there whom it has heard lately. The protocol is
//! NATS' own, in the clear: lines, and messages of as many bytes as their line says.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use serde_json::json;

use crate::address::NodeAddress;

use super::{ADDRESSES_MAX, Discover, TIMEOUT};

const PORT: u16 = 4222;

/// How long a node counts that says nothing more.
const HEARD_FOR: Duration = Duration::from_secs(30);

/// How long is listened for at a time.
const LISTEN: Duration = Duration::from_millis(300);

/// Bytes of a line, and of a message: an address is far shorter.
const LINE_BYTES_MAX: u64 = 64 * 1024;

pub struct Subject {
    server: String,
    /// A name and a password, where the server wants them.
    login: Option<(String, String)>,
    subject: String,
    own: String,
    connection: Option<BufReader<TcpStream>>,
    heard: BTreeMap<String, Instant>,
}

impl Subject {
    /// # Errors
    /// What is missing in the address.
    pub fn new(text: &str, own: &NodeAddress) -> Result<Subject, String> {
        let wrong = || format!("'nats:{text}' is not nats://HOST/SUBJECT");
        let (host, subject) = text
            .strip_prefix("//")
            .and_then(|rest| rest.split_once('/'))
            .ok_or_else(wrong)?;
        let (login, host) = match host.rsplit_once('@') {
            Some((login, host)) => (Some(login.split_once(':').ok_or_else(wrong)?), host),
            None => (None, host),
        };
        let is_subject = !subject.is_empty()
            && subject
                .bytes()
                .all(|byte| byte.is_ascii_graphic() && !b"*>".contains(&byte));
        if host.is_empty() || !is_subject {
            return Err(wrong());
        }
        let has_port = host
            .rsplit_once(':')
            .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        Ok(Subject {
            server: if has_port {
                host.into()
            } else {
                format!("{host}:{PORT}")
            },
            login: login.map(|(name, password)| (name.into(), password.into())),
            subject: subject.into(),
            own: own.to_string(),
            connection: None,
            heard: BTreeMap::new(),
        })
    }

    fn connect(&self) -> Result<BufReader<TcpStream>, String> {
        let text = |error: std::io::Error| format!("{}: {error}", self.server);
        let mut addresses = self.server.to_socket_addrs().map_err(text)?;
        let address = addresses.next().ok_or("cannot resolve the NATS server")?;
        let mut stream = TcpStream::connect_timeout(&address, TIMEOUT).map_err(text)?;
        stream.set_read_timeout(Some(TIMEOUT)).map_err(text)?;
        stream.set_write_timeout(Some(TIMEOUT)).map_err(text)?;
        let (name, password) = self.login.clone().unzip();
        let options = json!({ "verbose": false, "pedantic": false, "name": "quorate", "user": name, "pass": password });
        let greeting = format!("CONNECT {options}\r\nSUB {} 1\r\nPING\r\n", self.subject);
        stream.write_all(greeting.as_bytes()).map_err(text)?;
        Ok(BufReader::new(stream))
    }

    /// Takes what the server says until it is silent for a moment.
    fn listen(&mut self, connection: &mut BufReader<TcpStream>) -> Result<(), String> {
        let text = |error: std::io::Error| error.to_string();
        let begun = Instant::now();
        while begun.elapsed() < TIMEOUT {
            connection
                .get_ref()
                .set_read_timeout(Some(LISTEN))
                .map_err(text)?;
            match connection.fill_buf() {
                Ok([]) => return Err("the NATS server closed the connection".into()),
                Ok(_) => {}
                Err(error)
                    if matches!(
                        error.kind(),
                        std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut
                    ) =>
                {
                    return Ok(());
                }
                Err(error) => return Err(text(error)),
            }
            connection
                .get_ref()
                .set_read_timeout(Some(TIMEOUT))
                .map_err(text)?;
            let mut line = String::new();
            connection
                .by_ref()
                .take(LINE_BYTES_MAX)
                .read_line(&mut line)
                .map_err(text)?;
            if let Some(why) = line.strip_prefix("-ERR") {
                return Err(format!("NATS error:{}", why.trim_end()));
            }
            if line.starts_with("PING") {
                connection.get_mut().write_all(b"PONG\r\n").map_err(text)?;
            }
            if line.starts_with("MSG ") {
                let length = line
                    .trim_end()
                    .rsplit(' ')
                    .next()
                    .and_then(|word| word.parse::<u64>().ok());
                let length = length
                    .filter(|length| *length <= LINE_BYTES_MAX)
                    .ok_or("invalid NATS message length")?;
                let mut message = vec![0; length as usize + 2];
                connection.read_exact(&mut message).map_err(text)?;
                if let Ok(address) = std::str::from_utf8(&message[..length as usize])
                    && address.parse::<NodeAddress>().is_ok()
                    && self.heard.len() < ADDRESSES_MAX
                {
                    self.heard.insert(address.to_string(), Instant::now());
                }
            }
        }
        Ok(())
    }
}

impl Discover for Subject {
    fn look(&mut self) -> Result<Vec<String>, String> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect()?,
        };
        let said = format!(
            "PUB {} {}\r\n{}\r\n",
            self.subject,
            self.own.len(),
            self.own
        );
        connection
            .get_mut()
            .write_all(said.as_bytes())
            .map_err(|error| error.to_string())?;
        self.listen(&mut connection)?;
        self.connection = Some(connection);
        self.heard.retain(|_, heard| heard.elapsed() < HEARD_FOR);
        Ok(self.heard.keys().cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_servers_are_read() {
        let own = "a:1@2".parse().unwrap();
        let read = |text: &str| {
            Subject::new(text, &own).map(|one| (one.server, one.login.is_some(), one.subject))
        };
        assert_eq!(
            read("//host/nodes"),
            Ok(("host:4222".into(), false, "nodes".into()))
        );
        assert_eq!(
            read("//me:p@ss@host:7/a.b"),
            Ok(("host:7".into(), true, "a.b".into()))
        );
        for wrong in [
            "host/nodes",
            "//host",
            "//host/",
            "///nodes",
            "//host/a b",
            "//me@host/a",
            "//host/>",
        ] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
