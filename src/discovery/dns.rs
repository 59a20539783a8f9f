//! `dns:NAME[@SERVER]`: every address that a name has. Of a name that begins with `_`, the nodes and ports of its
//! SRV records.
//!
//! Without a server, the machine's own way to look up names is taken for addresses, with its search list and
//! `/etc/hosts`; for SRV, which that does not know, the servers in `/etc/resolv.conf` are asked.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs, UdpSocket};
use std::time::Duration;

use super::{Discover, TIMEOUT};

const A: u16 = 1;
const AAAA: u16 = 28;
const SRV: u16 = 33;

/// Bytes of an answer that comes in one piece; a longer one is asked for by TCP.
const ANSWER_BYTES: usize = 4096;

/// How long a server may take before it is asked again, or the next one.
const TRY: Duration = Duration::from_secs(1);
const TRIES: usize = 2;

/// The answer says that there is no such name.
const NO_NAME: u8 = 3;

pub struct Names {
    name: String,
    server: Option<SocketAddr>,
}

/// What a record says.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Record {
    Address(IpAddr),
    Service { host: String, port: u16 },
}

impl Names {
    /// # Errors
    /// No name can look so, or the server is no address.
    pub fn new(text: &str) -> Result<Names, String> {
        let (name, server) = match text.split_once('@') {
            Some((name, server)) => (name, Some(server)),
            None => (text, None),
        };
        let server = server.map(|text| {
            let with_port = text
                .parse()
                .or_else(|_| text.parse().map(|host: IpAddr| (host, 53).into()));
            with_port.map_err(|_| format!("invalid name server address '{text}'"))
        });
        question(name, A)?;
        Ok(Names {
            name: name.to_string(),
            server: server.transpose()?,
        })
    }

    fn servers(&self) -> Result<Vec<SocketAddr>, String> {
        if let Some(server) = self.server {
            return Ok(vec![server]);
        }
        let text = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
        let servers = text
            .lines()
            .filter_map(|line| line.trim().strip_prefix("nameserver"));
        let servers = servers.filter_map(|rest| rest.trim().parse::<IpAddr>().ok());
        let servers: Vec<SocketAddr> = servers.map(|host| (host, 53).into()).collect();
        match servers.is_empty() {
            true => Err("no nameserver in /etc/resolv.conf".into()),
            false => Ok(servers),
        }
    }

    fn ask(&self, name: &str, kind: u16) -> Result<Vec<Record>, String> {
        let mut why = String::new();
        for server in self
            .servers()?
            .iter()
            .cycle()
            .take(TRIES * self.servers()?.len())
        {
            match ask(*server, name, kind) {
                Ok(records) => return Ok(records),
                Err(error) => why = format!("{server}: {error}"),
            }
        }
        Err(why)
    }

    /// The addresses of a name, as hosts.
    fn addresses(&self, name: &str) -> Result<Vec<String>, String> {
        if self.server.is_none() {
            let found = (name, 0)
                .to_socket_addrs()
                .map_err(|error| error.to_string())?;
            return Ok(found.map(|address| address.ip().to_string()).collect());
        }
        let found = [self.ask(name, A)?, self.ask(name, AAAA)?].concat();
        let hosts = found.into_iter().filter_map(|record| match record {
            Record::Address(address) => Some(address.to_string()),
            Record::Service { .. } => None,
        });
        Ok(hosts.collect())
    }
}

impl Discover for Names {
    fn look(&mut self) -> Result<Vec<String>, String> {
        if !self.name.starts_with('_') {
            return self.addresses(&self.name);
        }
        let mut found = Vec::new();
        for record in self.ask(&self.name, SRV)? {
            let Record::Service { host, port } = record else {
                continue;
            };
            for address in self.addresses(&host)? {
                found.push(match address.contains(':') {
                    true => format!("[{address}]:{port}"),
                    false => format!("{address}:{port}"),
                });
            }
        }
        Ok(found)
    }
}

/// Asks one server, by UDP, and by TCP where the answer is too long for that.
fn ask(server: SocketAddr, name: &str, kind: u16) -> Result<Vec<Record>, String> {
    let text = |error: std::io::Error| error.to_string();
    let question = question(name, kind)?;
    let own: SocketAddr = match server {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(own).map_err(text)?;
    socket.connect(server).map_err(text)?;
    socket.set_read_timeout(Some(TRY)).map_err(text)?;
    socket.send(&question).map_err(text)?;
    let mut answer = vec![0; ANSWER_BYTES];
    let length = socket.recv(&mut answer).map_err(text)?;
    answer.truncate(length);
    let is_cut = answer.get(2).is_some_and(|flags| flags & 2 != 0);
    if is_cut {
        let mut stream = TcpStream::connect_timeout(&server, TRY).map_err(text)?;
        stream.set_read_timeout(Some(TIMEOUT)).map_err(text)?;
        let length = (question.len() as u16).to_be_bytes();
        stream
            .write_all(&[&length[..], &question].concat())
            .map_err(text)?;
        let mut length = [0; 2];
        stream.read_exact(&mut length).map_err(text)?;
        answer = vec![0; u16::from_be_bytes(length).into()];
        stream.read_exact(&mut answer).map_err(text)?;
    }
    read(&answer, &question, kind)
}

/// A question (RFC 1035, 4.1), with an id that a stranger cannot guess.
fn question(name: &str, kind: u16) -> Result<Vec<u8>, String> {
    let id: u16 = rand::random();
    // Recursion is desired; one question; one record more, which says how long an answer may be.
    let mut bytes = id.to_be_bytes().to_vec();
    bytes.extend([1, 0, 0, 1, 0, 0, 0, 0, 0, 1]);
    let labels = name.trim_end_matches('.').split('.');
    for label in labels {
        let is_label =
            (1..64).contains(&label.len()) && label.bytes().all(|byte| byte.is_ascii_graphic());
        if !is_label || bytes.len() > 255 {
            return Err(format!("invalid DNS name '{name}'"));
        }
        bytes.push(label.len() as u8);
        bytes.extend_from_slice(label.as_bytes());
    }
    bytes.push(0);
    bytes.extend(kind.to_be_bytes());
    bytes.extend([0, 1]);
    bytes.extend([0, 0, 41]);
    bytes.extend((ANSWER_BYTES as u16).to_be_bytes());
    bytes.extend([0; 6]);
    Ok(bytes)
}

/// What an answer says of the kind that was asked for.
fn read(answer: &[u8], question: &[u8], kind: u16) -> Result<Vec<Record>, String> {
    let cut = || "truncated DNS response".to_string();
    if answer.get(..2) != question.get(..2) || answer.get(2).is_none_or(|flags| flags & 0x80 == 0) {
        return Err("DNS response does not match the query".into());
    }
    match answer.get(3).map(|code| code & 15) {
        Some(0) => {}
        Some(NO_NAME) => return Ok(Vec::new()),
        code => return Err(format!("DNS query failed with rcode {}", code.unwrap_or(0))),
    }
    let mut reader = Reader {
        bytes: answer,
        at: 4,
    };
    let (questions, answers) = (
        reader.number().ok_or_else(cut)?,
        reader.number().ok_or_else(cut)?,
    );
    reader.at += 4;
    for _ in 0..questions {
        reader.name().ok_or_else(cut)?;
        reader.at += 4;
    }
    let mut found = Vec::new();
    for _ in 0..answers {
        found.extend(reader.record(kind).ok_or_else(cut)?);
    }
    Ok(found)
}

struct Reader<'b> {
    bytes: &'b [u8],
    at: usize,
}

impl Reader<'_> {
    fn number(&mut self) -> Option<u16> {
        let (number, _) = self.bytes.get(self.at..)?.split_first_chunk::<2>()?;
        self.at += 2;
        Some(u16::from_be_bytes(*number))
    }

    /// A name, which may go on elsewhere in the answer.
    fn name(&mut self) -> Option<String> {
        let (mut name, mut at, mut end) = (String::new(), self.at, None);
        // Each step leads further back, or is one of at most 127 labels.
        for _ in 0..255 {
            let length = usize::from(*self.bytes.get(at)?);
            match length {
                0 => {
                    self.at = end.unwrap_or(at + 1);
                    return Some(name);
                }
                0xC0.. => {
                    end = end.or(Some(at + 2));
                    at = (length & 0x3F) << 8 | usize::from(*self.bytes.get(at + 1)?);
                }
                1..64 => {
                    let label = self.bytes.get(at + 1..at + 1 + length)?;
                    name.push_str(std::str::from_utf8(label).ok()?);
                    name.push('.');
                    at += 1 + length;
                }
                _ => return None,
            }
        }
        None
    }

    /// A record; the inner `None` is one of another kind (`CNAME` on the way).
    fn record(&mut self, wanted: u16) -> Option<Option<Record>> {
        self.name()?;
        let kind = self.number()?;
        // Class and time to live.
        self.at += 6;
        let length = usize::from(self.number()?);
        let (begin, data) = (self.at, self.bytes.get(self.at..self.at + length)?);
        let record = match kind {
            _ if kind != wanted => None,
            A => Some(Record::Address(<[u8; 4]>::try_from(data).ok()?.into())),
            AAAA => Some(Record::Address(<[u8; 16]>::try_from(data).ok()?.into())),
            _ => {
                // Priority and weight.
                self.at += 4;
                let (port, host) = (self.number()?, self.name()?);
                Some(Record::Service { host, port })
            }
        };
        self.at = begin + length;
        Some(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An answer with a name that goes on elsewhere, an alias on the way, and two addresses.
    fn answer(question: &[u8]) -> Vec<u8> {
        let mut bytes = question[..question.len() - 11].to_vec();
        (bytes[2], bytes[3], bytes[7], bytes[11]) = (0x81, 0x80, 3, 0);
        let alias = [&[0xC0, 12, 0, 5, 0, 1, 0, 0, 0, 9, 0, 4, 1, b'b', 0xC0, 14][..]].concat();
        bytes.extend(alias);
        for last in [1, 2] {
            bytes.extend([0xC0, 12, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 10, 0, 0, last]);
        }
        bytes
    }

    #[test]
    fn answers_are_read_and_none_goes_in_circles() {
        let question = question("a.example", A).unwrap();
        let answer = answer(&question);
        let address = |last| Record::Address([10, 0, 0, last].into());
        assert_eq!(
            read(&answer, &question, A),
            Ok(vec![address(1), address(2)])
        );
        assert_eq!(read(&answer, &question, AAAA), Ok(vec![]));
        for cut in 0..answer.len() {
            assert!(read(&answer[..cut], &question, A).is_err(), "{cut}");
        }
        let mut circle = answer.clone();
        (circle[12], circle[13]) = (0xC0, 12);
        assert!(read(&circle, &question, A).is_err());
        let mut other = answer;
        other[0] ^= 1;
        assert!(read(&other, &question, A).is_err());
        let mut bytes = other;
        for at in 0..bytes.len() {
            for value in [0, 0x3F, 0xC0, 0xFF] {
                let before = std::mem::replace(&mut bytes[at], value);
                let _ = read(&bytes, &question, A);
                bytes[at] = before;
            }
        }
    }

    #[test]
    fn names_are_names() {
        for wrong in [
            "",
            "a..b",
            &"a".repeat(64),
            "a b",
            "a@nowhere",
            &"a.".repeat(200),
        ] {
            assert!(Names::new(wrong).is_err(), "{wrong}");
        }
        let names = Names::new("_redis._tcp.example@10.0.0.1").unwrap();
        assert_eq!(names.servers(), Ok(vec!["10.0.0.1:53".parse().unwrap()]));
        let found = Names::new("localhost").unwrap().look().unwrap();
        assert!(
            found
                .iter()
                .any(|host| host == "127.0.0.1" || host == "::1"),
            "{found:?}"
        );
    }
}
