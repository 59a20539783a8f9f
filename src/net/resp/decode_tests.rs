use super::super::args::Args;
use super::*;

/// Decodes `input` as if it arrived in two reads, the first of `split` bytes. Returns the requests and any error.
fn decode_in_two_reads(input: &[u8], split: usize) -> (Vec<Vec<Vec<u8>>>, Option<String>) {
    let mut decoder = Decoder::default();
    let (mut start, mut found) = (0, Vec::new());
    for end in [split, input.len()] {
        loop {
            let rest = &input[start..end];
            let (buffer, used) = match decoder.decode(rest) {
                Ok(Decoded::Request(used)) => (rest, used),
                Ok(Decoded::Inline(used)) => (decoder.inline_buffer(), used),
                Ok(Decoded::Incomplete) => break,
                Err(error) => return (found, Some(error.message)),
            };
            let args = Args::new(buffer, decoder.spans());
            found.push(args.iter_from(0).map(<[u8]>::to_vec).collect());
            start += used;
        }
    }
    (found, None)
}

#[test]
fn decoding_does_not_depend_on_where_a_read_ends() {
    let mut input =
        b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$12\r\nhello\r\nworld\r\nPING \"a b\\x41\"\r\n*0\r\n"
            .to_vec();
    input.extend_from_slice(format!("*1\r\n$300\r\n{}\r\n", "x".repeat(300)).as_bytes());
    input.extend_from_slice(b"\r\n*2\r\n$4\r\nECHO\r\n$0\r\n\r\nget k\n");
    let unsplit = decode_in_two_reads(&input, input.len());
    assert_eq!(unsplit.1, None);
    assert_eq!(unsplit.0.len(), 7);
    assert_eq!(unsplit.0[0], [&b"SET"[..], b"k", b"hello\r\nworld"]);
    assert_eq!(unsplit.0[1], [&b"PING"[..], b"a bA"]);
    assert!(unsplit.0[2].is_empty() && unsplit.0[4].is_empty());
    assert_eq!(unsplit.0[5], [&b"ECHO"[..], b""]);
    for split in 0..input.len() {
        assert_eq!(
            decode_in_two_reads(&input, split),
            unsplit,
            "cut at {split}"
        );
    }
}

#[test]
fn malformed_input_returns_redis_errors() {
    let long = vec![b'a'; INLINE_BYTES_MAX + 2];
    for (input, text) in [
        (&b"*x\r\n"[..], "invalid multibulk length"),
        (b"*2147483648\r\n", "invalid multibulk length"),
        (b"*1\r\n!3\r\n", "expected '$', got '!'"),
        (b"*1\r\n$-5\r\n", "invalid bulk length"),
        (b"*1\r\n$536870913\r\n", "invalid bulk length"),
        (b"*1\r\n$abc\r\n", "invalid bulk length"),
        (b"PING \"a\r\n", "unbalanced quotes in request"),
        (&long, "too big inline request"),
    ] {
        assert_eq!(
            decode_in_two_reads(input, input.len()).1.as_deref(),
            Some(text)
        );
        // The decoder must be reusable for another connection.
        let mut decoder = Decoder::default();
        assert!(decoder.decode(input).is_err() && !decoder.has_partial_request());
        assert_eq!(decoder.decode(b"PING\r\n"), Ok(Decoded::Inline(6)));
    }
}

#[test]
fn declared_lengths_reserve_no_memory() {
    let mut decoder = Decoder::default();
    let input = b"*1000000\r\n$536870912\r\nabc";
    assert_eq!(decoder.decode(input), Ok(Decoded::Incomplete));
    assert!(decoder.spans.capacity() < 64);
    assert_eq!(decoder.missing_bytes(input.len()), 536870912 + 2 - 3);
}
