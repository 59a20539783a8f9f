//! The payload of `FUNCTION DUMP` and `FUNCTION RESTORE`, interchangeable with Redis'. For each library it has the byte
//! 245 and the source code as a string.

use crate::base::limits::LIBRARIES_BYTES_MAX;
use crate::data::rdb::{FUNCTIONS_VERSION, Reader, append_footer, put_string, strip_footer};
use crate::net::resp::Error;

/// The opcode before each library.
const LIBRARY_OPCODE: u8 = 245;

const BAD_FORMAT: Error = Error::fixed("ERR payload is corrupt or does not contain functions");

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
    let (content, _) = strip_footer(payload).ok_or(Error::fixed(
        "ERR DUMP payload version or checksum are wrong",
    ))?;
    let mut reader = Reader::new(content, LIBRARIES_BYTES_MAX);
    let mut sources = Vec::new();
    while !reader.is_empty() {
        let code = match reader.byte() {
            Some(LIBRARY_OPCODE) => reader.string(),
            _ => None,
        };
        sources.push(code.ok_or(BAD_FORMAT)?);
    }
    Ok(sources)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_round_trip_and_corruption_is_rejected() {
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
            assert!(decode(&bad).is_err(), "flip at {at}");
            assert!(decode(&payload[..at]).is_err(), "cut at {at}");
        }
    }
}
