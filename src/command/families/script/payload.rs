//! The payload of `FUNCTION DUMP` and `FUNCTION RESTORE`, interchangeable with Redis'. For each library it has the byte
//! 245 and the source code as a string.

use crate::base::limits::LIBRARIES_BYTES_MAX;
use crate::data::rdb::{FUNCTIONS_VERSION, Reader, put_string, seal, unseal};
use crate::net::resp::Error;

/// The opcode before each library.
const LIBRARY: u8 = 245;

const BAD_FORMAT: Error = Error::fixed("ERR payload is corrupt or does not contain functions");

/// Encodes libraries' source code as a payload.
pub(super) fn write<'c>(codes: impl Iterator<Item = &'c [u8]>) -> Vec<u8> {
    let mut payload = Vec::new();
    for code in codes {
        payload.push(LIBRARY);
        put_string(code, &mut payload);
    }
    seal(&mut payload, FUNCTIONS_VERSION);
    payload
}

/// Decodes the source code of each library in a payload.
///
/// # Errors
/// The version or checksum is wrong, or the payload contains something other than libraries.
pub(super) fn read(payload: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
    let (content, _) = unseal(payload).ok_or(Error::fixed(
        "ERR DUMP payload version or checksum are wrong",
    ))?;
    let mut reader = Reader::new(content, LIBRARIES_BYTES_MAX);
    let mut codes = Vec::new();
    while !reader.is_empty() {
        let code = match reader.byte() {
            Some(LIBRARY) => reader.string(),
            _ => None,
        };
        codes.push(code.ok_or(BAD_FORMAT)?);
    }
    Ok(codes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_round_trip_and_corruption_is_rejected() {
        let codes = [&b"#!lua name=a"[..], &[b'x'; 300]];
        let payload = write(codes.into_iter());
        assert_eq!(read(&payload).unwrap(), codes);
        assert_eq!(
            read(&write(std::iter::empty())).unwrap(),
            Vec::<Vec<u8>>::new()
        );
        for at in 0..payload.len() {
            let mut bad = payload.clone();
            bad[at] ^= 1;
            assert!(read(&bad).is_err(), "flip at {at}");
            assert!(read(&payload[..at]).is_err(), "cut at {at}");
        }
    }
}
