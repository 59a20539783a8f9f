//! Properties of the request decoder for any input.
//!
//! - The decoder never panics, and never reads past the input.
//! - The requests and the error do not depend on how the input is split across reads.
//! - A decoded request survives encoding and decoding again.

use quorate::net::resp::{Args, Decoded, Decoder};

/// The result of decoding a byte stream.
#[derive(Debug, PartialEq, Eq)]
struct DecodedStream {
    requests: Vec<Vec<Vec<u8>>>,
    error: Option<String>,
}

/// Decodes `bytes` all at once and in chunks, and compares the results. `split` selects the chunk size.
///
/// # Panics
/// When one of the properties above does not hold.
pub fn check(split: u8, bytes: &[u8]) {
    let whole = decode(bytes, bytes.len().max(1));
    let pieces = decode(bytes, usize::from(split % 61) + 1);
    assert_eq!(whole, pieces, "split into chunks of {}", split % 61 + 1);
    let again = decode(&encode(&whole.requests), usize::MAX);
    assert_eq!(again.requests, whole.requests);
    assert_eq!(again.error, None);
}

/// Decodes `bytes` as if they arrived in chunks of `step` bytes. Drains consumed bytes from the buffer, as a connection
/// does.
fn decode(bytes: &[u8], step: usize) -> DecodedStream {
    let mut decoder = Decoder::default();
    let mut requests = Vec::new();
    let mut buffer = Vec::new();
    for piece in bytes.chunks(step.min(bytes.len().max(1))) {
        buffer.extend_from_slice(piece);
        let mut offset = 0;
        loop {
            let rest = &buffer[offset..];
            let (used, args) = match decoder.decode(rest) {
                Ok(Decoded::Request(used)) => (used, Args::new(rest, decoder.spans())),
                Ok(Decoded::Inline(used)) => {
                    (used, Args::new(decoder.inline_buffer(), decoder.spans()))
                }
                Ok(Decoded::Incomplete) => break,
                Err(error) => {
                    return DecodedStream {
                        requests,
                        error: Some(error.message),
                    };
                }
            };
            assert!(used > 0 && used <= rest.len());
            if !args.is_empty() {
                requests.push(
                    (0..args.len())
                        .map(|offset| args.get(offset).to_vec())
                        .collect(),
                );
            }
            offset += used;
        }
        buffer.drain(..offset);
    }
    DecodedStream {
        requests,
        error: None,
    }
}

fn encode(requests: &[Vec<Vec<u8>>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for request in requests {
        bytes.extend_from_slice(format!("*{}\r\n", request.len()).as_bytes());
        for argument in request {
            bytes.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
            bytes.extend_from_slice(argument);
            bytes.extend_from_slice(b"\r\n");
        }
    }
    bytes
}
