//! The payload of `FUNCTION DUMP` and `FUNCTION RESTORE`, interchangeable with Redis'. Each library is encoded as the
//! opcode 245 followed by its source code as an RDB string. The payload ends with the RDB version and a checksum.

use crate::base::limits::LIBRARIES_BYTES_MAX;
use crate::data::rdb::{FUNCTIONS_VERSION, Reader, append_footer, put_string, strip_footer};
use crate::net::resp::Error;

/// The opcode before each library.
const LIBRARY_OPCODE: u8 = 245;

const BAD_FORMAT_ERROR: Error =
    Error::from_static("ERR payload is corrupt or does not contain functions");

/// Encodes libraries' source code as a payload.
pub(super) fn encode<'c>(sources: impl Iterator<Item = &'c [u8]>) -> Vec<u8> {
    let mut payload = Vec::new();
    for code in sources {
        payload.push(LIBRARY_OPCODE);
        put_string(code, &mut payload);
    }
    append_footer(&mut payload, FUNCTIONS_VERSION);
    payload
}

/// Decodes the source code of each library in a payload.
///
/// # Errors
/// The version or checksum is wrong, or the payload contains something other than libraries.
pub(super) fn decode(payload: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
    let (content, _) = strip_footer(payload).ok_or(Error::from_static(
        "ERR DUMP payload version or checksum are wrong",
    ))?;
    let mut reader = Reader::new(content, LIBRARIES_BYTES_MAX);
    let mut sources = Vec::new();
    while !reader.is_empty() {
        let code = match reader.byte() {
            Some(LIBRARY_OPCODE) => reader.string(),
            _ => None,
        };
        sources.push(code.ok_or(BAD_FORMAT_ERROR)?);
    }
    Ok(sources)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn function_payload_round_trips_and_is_rejected_if_corrupt() {
        let sources = [&b"#!lua name=a"[..], &[b'x'; 300]];
        let payload = encode(sources.into_iter());
        assert_eq!(decode(&payload).unwrap(), sources);
        assert_eq!(
            decode(&encode(std::iter::empty())).unwrap(),
            Vec::<Vec<u8>>::new()
        );
        for at in 0..payload.len() {
            let mut bad = payload.clone();
            bad[at] ^= 1;
            assert!(decode(&bad).is_err(), "bit flipped in byte {at}");
            assert!(decode(&payload[..at]).is_err(), "truncated to {at} bytes");
        }
    }
}
