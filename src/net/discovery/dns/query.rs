//! Sends one DNS query to one server over UDP or TCP, and parses the response (RFC 1035).

use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use crate::net::discovery::SOURCE_TIMEOUT;

// DNS record types.
pub const A: u16 = 1;
pub const AAAA: u16 = 28;
pub const SRV: u16 = 33;

/// The maximum size of a UDP response; a longer one is fetched over TCP.
const UDP_RESPONSE_BYTES_MAX: usize = 4096;

const HEADER_BYTES: usize = 12;
const NAME_BYTES_MAX: usize = 253;

/// The size of the EDNS (`OPT`) record at the end of a query.
const OPT_RECORD_BYTES: usize = 11;

/// How long to wait for a server before retrying, or trying the next one.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// The DNS response codes for a malformed query and for a name that does not exist.
const FORMERR: u8 = 1;
const NXDOMAIN: u8 = 3;

/// The data of a resource record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    Address(IpAddr),
    /// An SRV record. `host` ends with a dot, or is empty if the target is the root (".").
    Service {
        host: String,
        port: u16,
    },
}

/// Queries the records of `name` that have type `kind`. Returns an empty list if the name does not exist.
///
/// # Errors
/// The server times out or reports a failure.
pub fn lookup(server: SocketAddr, name: &str, kind: u16) -> Result<Vec<Record>, String> {
    let text = |error: io::Error| match error.kind() {
        ErrorKind::WouldBlock => "timed out".to_string(),
        _ => error.to_string(),
    };
    let mut query = encode_query(name, kind)?;
    let mut response = query_udp(server, &query).map_err(text)?;
    if response[3] & 15 == FORMERR {
        // The server lacks EDNS, so retry without it (RFC 6891, 7).
        query.truncate(query.len() - OPT_RECORD_BYTES);
        query[11] = 0;
        response = query_udp(server, &query).map_err(text)?;
    }
    let is_truncated = response[2] & 2 != 0;
    if is_truncated {
        response = query_tcp(server, &query).map_err(text)?;
    }
    parse_response(&response, &query, kind)
}

/// Sends the query and returns the response, which has at least a header. Datagrams that answer another query are
/// ignored.
fn query_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let local: SocketAddr = match server {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(local)?;
    socket.connect(server)?;
    socket.send(query)?;
    let (started, mut response) = (Instant::now(), vec![0; UDP_RESPONSE_BYTES_MAX]);
    loop {
        let remaining = ATTEMPT_TIMEOUT.saturating_sub(started.elapsed());
        if remaining.is_zero() {
            return Err(ErrorKind::WouldBlock.into());
        }
        socket.set_read_timeout(Some(remaining))?;
        let length = socket.recv(&mut response)?;
        if is_response_to_query(&response[..length], query) {
            response.truncate(length);
            return Ok(response);
        }
    }
}

fn query_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&server, ATTEMPT_TIMEOUT)?;
    stream.set_read_timeout(Some(SOURCE_TIMEOUT))?;
    let length = (query.len() as u16).to_be_bytes();
    stream.write_all(&[&length[..], query].concat())?;
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut response = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut response)?;
    Ok(response)
}

/// Encodes a query (RFC 1035, 4.1), with a random id to prevent spoofing.
pub fn encode_query(name: &str, kind: u16) -> Result<Vec<u8>, String> {
    let id: u16 = rand::random();
    // The header sets "recursion desired", and counts one question and one additional record. That record is the EDNS
    // `OPT` record, which advertises the maximum response size.
    let mut bytes = id.to_be_bytes().to_vec();
    bytes.extend([1, 0, 0, 1, 0, 0, 0, 0, 0, 1]);
    let labels = name.trim_end_matches('.');
    for label in labels.split('.') {
        let is_label =
            (1..64).contains(&label.len()) && label.bytes().all(|byte| byte.is_ascii_graphic());
        if !is_label || labels.len() > NAME_BYTES_MAX {
            return Err(format!("invalid DNS name '{name}'"));
        }
        bytes.push(label.len() as u8);
        bytes.extend_from_slice(label.as_bytes());
    }
    bytes.push(0);
    bytes.extend(kind.to_be_bytes());
    bytes.extend([0, 1]);
    bytes.extend([0, 0, 41]);
    bytes.extend((UDP_RESPONSE_BYTES_MAX as u16).to_be_bytes());
    bytes.extend([0; 6]);
    Ok(bytes)
}

/// Whether a message has the query's id and repeats its question (RFC 5452, 9.1). An error response may omit the
/// question.
fn is_response_to_query(response: &[u8], query: &[u8]) -> bool {
    let Some((header, rest)) = response.split_first_chunk::<HEADER_BYTES>() else {
        return false;
    };
    let options_bytes = usize::from(query[11]) * OPT_RECORD_BYTES;
    let question_section = &query[HEADER_BYTES..query.len() - options_bytes];
    let repeated = rest.get(..question_section.len());
    let is_same = header[4..6] == [0, 0]
        || repeated.is_some_and(|one| one.eq_ignore_ascii_case(question_section));
    header[..2] == query[..2] && header[2] & 0x80 != 0 && is_same
}

/// Returns the response's records of type `kind`.
fn parse_response(response: &[u8], query: &[u8], kind: u16) -> Result<Vec<Record>, String> {
    let truncated = || "truncated DNS response".to_string();
    if !is_response_to_query(response, query) {
        return Err("DNS response does not match the query".into());
    }
    match response.get(3).map(|code| code & 15) {
        Some(0) => {}
        Some(NXDOMAIN) => return Ok(Vec::new()),
        code => return Err(format!("DNS query failed with rcode {}", code.unwrap_or(0))),
    }
    let mut reader = MessageReader {
        bytes: response,
        offset: 4,
    };
    let (questions, answers) = (
        reader.read_u16().ok_or_else(truncated)?,
        reader.read_u16().ok_or_else(truncated)?,
    );
    reader.offset += 4;
    for _ in 0..questions {
        reader.read_name().ok_or_else(truncated)?;
        reader.offset += 4;
    }
    let mut found = Vec::new();
    for _ in 0..answers {
        found.extend(reader.read_record(kind).ok_or_else(truncated)?);
    }
    Ok(found)
}

struct MessageReader<'b> {
    bytes: &'b [u8],
    offset: usize,
}

impl MessageReader<'_> {
    fn read_u16(&mut self) -> Option<u16> {
        let (number, _) = self.bytes.get(self.offset..)?.split_first_chunk::<2>()?;
        self.offset += 2;
        Some(u16::from_be_bytes(*number))
    }

    /// Reads a name, following compression pointers.
    fn read_name(&mut self) -> Option<String> {
        let (mut name, mut offset, mut end) = (String::new(), self.offset, None);
        // A name has at most 127 labels. The bound also ends pointer loops.
        for _ in 0..255 {
            let length = usize::from(*self.bytes.get(offset)?);
            match length {
                0 => {
                    self.offset = end.unwrap_or(offset + 1);
                    return Some(name);
                }
                0xC0.. => {
                    end = end.or(Some(offset + 2));
                    offset = (length & 0x3F) << 8 | usize::from(*self.bytes.get(offset + 1)?);
                }
                1..64 => {
                    let label = self.bytes.get(offset + 1..offset + 1 + length)?;
                    name.push_str(std::str::from_utf8(label).ok()?);
                    name.push('.');
                    offset += 1 + length;
                }
                _ => return None,
            }
        }
        None
    }

    /// Reads a resource record. Returns `None` if it is malformed, and `Some(None)` if its type is not `wanted`, as for
    /// an intermediate `CNAME`.
    fn read_record(&mut self, wanted: u16) -> Option<Option<Record>> {
        self.read_name()?;
        let kind = self.read_u16()?;
        // Skip the class and the time to live.
        self.offset += 6;
        let length = usize::from(self.read_u16()?);
        let (start, data) = (
            self.offset,
            self.bytes.get(self.offset..self.offset + length)?,
        );
        let record = match kind {
            _ if kind != wanted => None,
            A => Some(Record::Address(<[u8; 4]>::try_from(data).ok()?.into())),
            AAAA => Some(Record::Address(<[u8; 16]>::try_from(data).ok()?.into())),
            _ => {
                // Skip the priority and the weight.
                self.offset += 4;
                let (port, host) = (self.read_u16()?, self.read_name()?);
                Some(Record::Service { host, port })
            }
        };
        self.offset = start + length;
        Some(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A response with a compressed name, a `CNAME` and two addresses.
    fn sample_response(query: &[u8]) -> Vec<u8> {
        let mut bytes = query[..query.len() - 11].to_vec();
        (bytes[2], bytes[3], bytes[7], bytes[11]) = (0x81, 0x80, 3, 0);
        let alias = [&[0xC0, 12, 0, 5, 0, 1, 0, 0, 0, 9, 0, 4, 1, b'b', 0xC0, 14][..]].concat();
        bytes.extend(alias);
        for last in [1, 2] {
            bytes.extend([0xC0, 12, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 10, 0, 0, last]);
        }
        bytes
    }

    #[test]
    fn responses_are_parsed_and_malformed_ones_rejected() {
        let query = encode_query("a.example", A).unwrap();
        let response = sample_response(&query);
        let address = |last| Record::Address([10, 0, 0, last].into());
        assert_eq!(
            parse_response(&response, &query, A),
            Ok(vec![address(1), address(2)])
        );
        assert_eq!(parse_response(&response, &query, AAAA), Ok(vec![]));
        for cut in 0..response.len() {
            assert!(
                parse_response(&response[..cut], &query, A).is_err(),
                "{cut}"
            );
        }
        let mut cyclic = response.clone();
        (cyclic[12], cyclic[13]) = (0xC0, 12);
        assert!(parse_response(&cyclic, &query, A).is_err());
        let mut other = response;
        other[0] ^= 1;
        assert!(parse_response(&other, &query, A).is_err());
        let mut bytes = other;
        for offset in 0..bytes.len() {
            for value in [0, 0x3F, 0xC0, 0xFF] {
                let before = std::mem::replace(&mut bytes[offset], value);
                let _ = parse_response(&bytes, &query, A);
                bytes[offset] = before;
            }
        }
    }

    #[test]
    fn lookup_retries_without_edns_and_ignores_unrelated_datagrams() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let server = socket.local_addr().unwrap();
        let mock = std::thread::spawn(move || {
            let mut query = [0; 512];
            let (length, client) = socket.recv_from(&mut query).unwrap();
            let right = sample_response(&query[..length]);
            let mut refusal = [0; HEADER_BYTES];
            refusal[..4].copy_from_slice(&[query[0], query[1], 0x81, FORMERR]);
            socket.send_to(&refusal, client).unwrap();
            let (shorter, client) = socket.recv_from(&mut query).unwrap();
            assert_eq!((shorter, query[11]), (length - OPT_RECORD_BYTES, 0));
            for wrong_at in [0, HEADER_BYTES + 1] {
                let mut stray = right.clone();
                stray[wrong_at] ^= 1;
                *stray.last_mut().unwrap() = 99;
                socket.send_to(&stray, client).unwrap();
            }
            socket.send_to(&right, client).unwrap();
        });
        let address = |last| Record::Address([10, 0, 0, last].into());
        assert_eq!(
            lookup(server, "a.example", A),
            Ok(vec![address(1), address(2)])
        );
        mock.join().unwrap();
    }
}
