//! The reply encoder.

use super::number::format_double;
use super::reply::{Error, Reply};

/// A connection's RESP version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Protocol {
    #[default]
    Resp2,
    Resp3,
}

/// Appends `reply` to `out`, encoded for `protocol`. O(bytes of the reply).
#[inline]
pub fn encode(reply: &Reply<'_>, protocol: Protocol, out: &mut Vec<u8>) {
    match reply {
        Reply::Ok => out.extend_from_slice(b"+OK\r\n"),
        Reply::Bulk(bytes) => encode_bulk(bytes, out),
        Reply::Int(value) => encode_int(*value, out),
        Reply::Null if protocol == Protocol::Resp2 => out.extend_from_slice(b"$-1\r\n"),
        other => encode_slow_path(other, protocol, out),
    }
}

fn encode_slow_path(reply: &Reply<'_>, protocol: Protocol, out: &mut Vec<u8>) {
    let resp3 = protocol == Protocol::Resp3;
    match reply {
        Reply::Ok | Reply::Bulk(_) | Reply::Int(_) => encode(reply, protocol, out),
        Reply::Shared(bytes) => encode_bulk(bytes, out),
        Reply::Simple(text) => write_line(b'+', text.as_bytes(), out),
        Reply::BulkInt(value) => {
            encode_bulk(itoa::Buffer::new().format(*value).as_bytes(), out);
        }
        Reply::Double(value) if resp3 => write_line(b',', format_double(*value).as_bytes(), out),
        Reply::Double(value) => encode_bulk(format_double(*value).as_bytes(), out),
        Reply::Bool(value) if resp3 => {
            out.extend_from_slice(if *value { b"#t\r\n" } else { b"#f\r\n" })
        }
        Reply::Bool(value) => encode_int(*value as i64, out),
        Reply::Null | Reply::NullArray if resp3 => out.extend_from_slice(b"_\r\n"),
        Reply::Null => out.extend_from_slice(b"$-1\r\n"),
        Reply::NullArray => out.extend_from_slice(b"*-1\r\n"),
        Reply::Array(items) => write_aggregate(b'*', items.len(), items, protocol, out),
        Reply::Set(items) => {
            write_aggregate(
                if resp3 { b'~' } else { b'*' },
                items.len(),
                items,
                protocol,
                out,
            );
        }
        Reply::Map(items) if resp3 => write_aggregate(b'%', items.len() / 2, items, protocol, out),
        Reply::Map(items) => write_aggregate(b'*', items.len(), items, protocol, out),
        Reply::Push(items) => {
            write_aggregate(
                if resp3 { b'>' } else { b'*' },
                items.len(),
                items,
                protocol,
                out,
            );
        }
        Reply::Verbatim(text) if resp3 => {
            write_header(b'=', text.len() as i64 + 4, out);
            out.extend_from_slice(b"txt:");
            out.extend_from_slice(text.as_bytes());
            out.extend_from_slice(b"\r\n");
        }
        Reply::Verbatim(text) => encode_bulk(text.as_bytes(), out),
        Reply::Error(error) => encode_error(error, out),
        Reply::Raw(bytes) => out.extend_from_slice(bytes),
    }
}

/// Writes a bulk string: `$<length>\r\n<bytes>\r\n`.
#[inline]
pub fn encode_bulk(bytes: &[u8], out: &mut Vec<u8>) {
    out.reserve(bytes.len() + 32);
    write_header(b'$', bytes.len() as i64, out);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// Writes `$<length>\r\n`. The caller appends the bytes and their CRLF.
pub fn encode_bulk_header(length: usize, out: &mut Vec<u8>) {
    write_header(b'$', length as i64, out);
}

/// Writes an integer reply: `:<value>\r\n`.
#[inline]
pub fn encode_int(value: i64, out: &mut Vec<u8>) {
    write_header(b':', value, out);
}

/// Writes `*<count>\r\n`. The caller appends the items.
pub fn encode_array_header(count: usize, out: &mut Vec<u8>) {
    write_header(b'*', count as i64, out);
}

/// Writes a command as clients send it: an array of bulk strings.
pub fn encode_command(words: &[impl AsRef<[u8]>], out: &mut Vec<u8>) {
    encode_array_header(words.len(), out);
    for word in words {
        encode_bulk(word.as_ref(), out);
    }
}

/// Writes an error reply. Line breaks in the text become spaces.
pub fn encode_error(error: &Error, out: &mut Vec<u8>) {
    out.push(b'-');
    out.extend(error.0.bytes().map(|byte| match byte {
        b'\r' | b'\n' => b' ',
        other => other,
    }));
    out.extend_from_slice(b"\r\n");
}

fn write_aggregate(
    kind: u8,
    count: usize,
    items: &[Reply<'_>],
    protocol: Protocol,
    out: &mut Vec<u8>,
) {
    write_header(kind, count as i64, out);
    for item in items {
        encode(item, protocol, out);
    }
}

fn write_line(kind: u8, text: &[u8], out: &mut Vec<u8>) {
    out.push(kind);
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

#[inline]
fn write_header(kind: u8, value: i64, out: &mut Vec<u8>) {
    if (0..100).contains(&value) {
        let (tens, ones) = (value as u8 / 10, value as u8 % 10);
        if tens == 0 {
            out.extend_from_slice(&[kind, b'0' + ones, b'\r', b'\n']);
        } else {
            out.extend_from_slice(&[kind, b'0' + tens, b'0' + ones, b'\r', b'\n']);
        }
        return;
    }
    write_line(kind, itoa::Buffer::new().format(value).as_bytes(), out);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode_to_string(reply: Reply<'_>, protocol: Protocol) -> String {
        let mut out = Vec::new();
        encode(&reply, protocol, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn replies_encode_in_resp2_and_resp3() {
        use Protocol::*;
        let pairs = vec![
            Reply::bulk(b"a"),
            Reply::Int(1),
            Reply::bulk(b"b"),
            Reply::Int(200),
        ];
        assert_eq!(
            encode_to_string(Reply::Map(pairs.clone()), Resp2),
            "*4\r\n$1\r\na\r\n:1\r\n$1\r\nb\r\n:200\r\n"
        );
        assert_eq!(
            encode_to_string(Reply::Map(pairs), Resp3),
            "%2\r\n$1\r\na\r\n:1\r\n$1\r\nb\r\n:200\r\n"
        );
        assert_eq!(encode_to_string(Reply::Null, Resp2), "$-1\r\n");
        assert_eq!(encode_to_string(Reply::Null, Resp3), "_\r\n");
        assert_eq!(encode_to_string(Reply::NullArray, Resp2), "*-1\r\n");
        assert_eq!(encode_to_string(Reply::Double(1.5), Resp2), "$3\r\n1.5\r\n");
        assert_eq!(
            encode_to_string(Reply::Double(f64::INFINITY), Resp3),
            ",inf\r\n"
        );
        assert_eq!(encode_to_string(Reply::Int(-1), Resp2), ":-1\r\n");
        assert_eq!(
            encode_to_string(Reply::BulkInt(12345), Resp2),
            "$5\r\n12345\r\n"
        );
        assert_eq!(
            encode_to_string(Reply::Verbatim("hi".into()), Resp3),
            "=6\r\ntxt:hi\r\n"
        );
        assert_eq!(
            encode_to_string(Error::new("ERR a\r\nb").into(), Resp2),
            "-ERR a  b\r\n"
        );
        assert_eq!(
            encode_to_string(Reply::bulk(&[b'x'; 123]), Resp2).len(),
            1 + 3 + 2 + 123 + 2
        );
    }
}
