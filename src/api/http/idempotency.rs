//! The `Idempotency-Key` header, which runs a request's write with `WITH ONCE`.
//!
//! The server names the receipt: `idempotency:{TAG}:HASH`. The hash covers the user and the header, so users cannot
//! collide. The tag puts the receipt in the slot of the request's first key, so that a retry finds it after a split.
//! Receipts outlive an upgrade, so this name must not change.

use std::sync::LazyLock;
use std::time::Duration;

use hyper::header::{HeaderMap, HeaderName};
use sha2::{Digest, Sha256};

use crate::base::slot::{SLOTS, slot_of};

use super::limits::{HTTP_IDEMPOTENCY_KEY_BYTES_MAX, HTTP_IDEMPOTENCY_TTL_S};
use super::response::HttpError;

pub const EVENTUAL_UNSUPPORTED: &str = "Idempotency-Key is refused in an eventual database: it has no log to order the \
                                        attempts. Use a database with a log";

const HEADER: HeaderName = HeaderName::from_static("idempotency-key");

/// For each slot, the lowest number whose decimal form hashes to it.
static TAG_BY_SLOT: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let (mut tags, mut missing) = (vec![None; SLOTS], SLOTS);
    let (mut number, mut text) = (0u32, itoa::Buffer::new());
    while missing > 0 {
        let tag = &mut tags[usize::from(slot_of(text.format(number).as_bytes()))];
        missing -= usize::from(tag.is_none());
        tag.get_or_insert(number);
        number += 1;
    }
    tags.into_iter().flatten().collect()
});

/// How long a request's reply is kept.
pub const RECEIPT_TTL: Duration = Duration::from_secs(HTTP_IDEMPOTENCY_TTL_S);

/// The value of a request's `Idempotency-Key`.
pub struct IdempotencyKey(Vec<u8>);

impl IdempotencyKey {
    /// Reads the header, if the request has it.
    ///
    /// # Errors
    /// The header is empty, too long or repeated.
    pub fn from_headers(headers: &HeaderMap) -> Result<Option<IdempotencyKey>, HttpError> {
        let mut values = headers.get_all(HEADER).into_iter();
        let Some(value) = values.next() else {
            return Ok(None);
        };
        // Some clients send the key in quotation marks, as a structured header field.
        let value = match value.as_bytes() {
            [b'"', quoted @ .., b'"'] => quoted,
            bare => bare,
        };
        if values.next().is_some() || !(1..=HTTP_IDEMPOTENCY_KEY_BYTES_MAX).contains(&value.len()) {
            return Err(HttpError::bad_request(format!(
                "Idempotency-Key should appear once, with 1 to {HTTP_IDEMPOTENCY_KEY_BYTES_MAX} bytes"
            )));
        }
        Ok(Some(IdempotencyKey(value.to_vec())))
    }

    /// The receipt's key for a request by `user`, whose first key is `key`. Without one, the receipt is in slot 0.
    pub fn receipt_key(&self, user: &[u8], key: Option<&[u8]>) -> String {
        let tag = TAG_BY_SLOT[usize::from(key.map_or(0, slot_of))];
        let hash = Sha256::new()
            .chain_update((user.len() as u64).to_le_bytes())
            .chain_update(user)
            .chain_update(&self.0)
            .finalize();
        let hex: String = hash[..16]
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        format!("idempotency:{{{tag}}}:{hex}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receipt_names_are_fixed_and_share_the_slot_of_the_key() {
        let header = IdempotencyKey(b"id".to_vec());
        assert_eq!(
            header.receipt_key(b"ada", Some(b"k")),
            "idempotency:{25578}:0cf4677ae249b5bc3299abe8f3d9b0e4"
        );
        for key in [&b""[..], b"plain", b"a{tag}b", b"a{}b", b"a{b"] {
            let name = header.receipt_key(b"ada", Some(key));
            assert_eq!(slot_of(name.as_bytes()), slot_of(key));
        }
    }
}
