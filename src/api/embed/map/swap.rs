//! The compare-and-swap of one entry, as a script.
//!
//! `WITH ONCE` cannot make a swap safe to retry, because a retry swaps other values, and so is another request. The
//! script therefore reads and writes the receipt itself, in the same format, which eviction spares.

use xxhash_rust::xxh3::xxh3_128;

use crate::base::limits::RECEIPT_TTL_MS_MAX;
use crate::data::value::{Fingerprint, Receipt};
use crate::net::resp::{self, Protocol, encode};
use crate::server::inprocess::{Error, parse};

use super::store::{Layout, Store, into_bytes, into_items};

/// The script's keys are the entry's and, if any, the receipt's. Its arguments:
/// 1. the field
/// 2. `1` if a value is expected, and `0` if none is
/// 3. the expected value
/// 4. `keep` to set the value and keep the expiry, `set` to clear the expiry, `del` to remove the entry
/// 5. the new value
/// 6. the receipt, if any
/// 7. its lifetime in ms
///
/// It returns `{0, value}` if the entry has another value, `{1}` if it swapped, and `{2, receipt}` if that exists.
macro_rules! swap_scripts {
    ($get:literal, $keep:literal, $set:literal, $del:literal) => {{
        macro_rules! swap {
            () => {
                concat!(
                    "local found = redis.call(", $get, ") ",
                    "if found ~= (ARGV[2] == '1' and ARGV[3]) then return {0, found} end ",
                    "if ARGV[4] == 'keep' then redis.call(", $keep, ") ",
                    "elseif ARGV[4] == 'set' then redis.call(", $set, ") ",
                    "else redis.call(", $del, ") end "
                )
            };
        }
        [
            concat!(swap!(), "return {1}"),
            concat!(
                "local receipt = redis.call('GET', KEYS[2]) if receipt then return {2, receipt} end ",
                swap!(),
                "redis.call('SET', KEYS[2], ARGV[6], 'PX', ARGV[7]) return {1}"
            ),
        ]
    }};
}

/// The script for each layout, without and with a receipt.
const HASH_SCRIPTS: [&str; 2] = swap_scripts!(
    "'HGET', KEYS[1], ARGV[1]",
    "'HSETEX', KEYS[1], 'KEEPTTL', 'FIELDS', 1, ARGV[1], ARGV[5]",
    "'HSET', KEYS[1], ARGV[1], ARGV[5]",
    "'HDEL', KEYS[1], ARGV[1]"
);
const KEY_SCRIPTS: [&str; 2] = swap_scripts!(
    "'GET', KEYS[1]",
    "'SET', KEYS[1], ARGV[5], 'KEEPTTL'",
    "'SET', KEYS[1], ARGV[5]",
    "'DEL', KEYS[1]"
);

/// An operation that reads an entry and then writes it. The discriminants are part of stored receipts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    /// Its receipt holds the new value. Those of the others hold the old one.
    Update = 0,
    CompareAndSet = 1,
    Remove = 2,
}

pub(super) struct Swap<'a> {
    pub field: &'a [u8],
    pub before: Option<&'a [u8]>,
    pub after: Option<&'a [u8]>,
    pub keeps_expiry: bool,
    /// What a receipt records.
    pub operation: Operation,
}

pub(super) enum SwapOutcome {
    Swapped,
    /// The entry has this value instead.
    Conflict(Option<Vec<u8>>),
    /// An earlier attempt has run, and left this value in its receipt.
    Repeated(Option<Vec<u8>>),
}

impl Swap<'_> {
    /// # Errors
    /// Those of a call, and those of [`Call::once`](crate::Call::once) if the operation has that option.
    pub async fn run(&self, store: &Store) -> Result<SwapOutcome, Error> {
        let [plain, with_receipt] = match store.layout {
            Layout::Hash => HASH_SCRIPTS,
            Layout::Keys(_) => KEY_SCRIPTS,
        };
        let action = match (self.after, self.keeps_expiry) {
            (None, _) => "del",
            (Some(_), true) => "keep",
            (Some(_), false) => "set",
        };
        let arguments: [&[u8]; 5] = [
            self.field,
            if self.before.is_some() { b"1" } else { b"0" },
            self.before.unwrap_or_default(),
            action.as_bytes(),
            self.after.unwrap_or_default(),
        ];
        let key = store.key_of(self.field);
        let call = match &store.options.once {
            None => {
                store.call(&[&[b"EVAL", plain.as_bytes(), b"1", &key], &arguments[..]].concat())
            }
            Some(once) => {
                let ttl_ms = once.ttl.as_nanos().div_ceil(1_000_000);
                check_once(store, once.key == key, ttl_ms)?;
                let (receipt, ttl_ms) = (self.receipt(&key), ttl_ms.to_string());
                let head: [&[u8]; 5] = [b"EVAL", with_receipt.as_bytes(), b"2", &key, &once.key];
                store.call(&[&head[..], &arguments, &[&receipt, ttl_ms.as_bytes()]].concat())
            }
        };
        let mut items = into_items(call.ignoring_renames().writing_map().await?).into_iter();
        let status = items.next().and_then(|status| status.as_int());
        let value = items.next().and_then(into_bytes);
        match status {
            Some(0) => Ok(SwapOutcome::Conflict(value)),
            Some(1) => Ok(SwapOutcome::Swapped),
            _ => self.read_receipt(&key, &value.unwrap_or_default()),
        }
    }

    fn fingerprint(&self, key: &[u8]) -> Fingerprint {
        let length = (key.len() as u64).to_le_bytes();
        xxh3_128(&[&[self.operation as u8], &length[..], key, self.field].concat()).to_le_bytes()
    }

    fn receipt(&self, key: &[u8]) -> Vec<u8> {
        let value = match self.operation {
            Operation::Update => self.after,
            Operation::CompareAndSet | Operation::Remove => self.before,
        };
        let mut reply = Vec::new();
        encode(
            &value.map_or(resp::Reply::Null, resp::Reply::bulk),
            Protocol::Resp3,
            &mut reply,
        );
        let receipt = Receipt {
            fingerprint: self.fingerprint(key),
            reply: Some((Protocol::Resp3, &reply)),
        };
        receipt.to_bytes()
    }

    fn read_receipt(&self, key: &[u8], stored: &[u8]) -> Result<SwapOutcome, Error> {
        let text = match Receipt::from_bytes(stored) {
            Some(Receipt {
                fingerprint,
                reply: Some((_, reply)),
            }) if fingerprint == self.fingerprint(key) => {
                return Ok(SwapOutcome::Repeated(parse(reply).and_then(into_bytes)));
            }
            Some(_) => {
                "MISMATCH this idempotency key belongs to another request or user; nothing was done"
            }
            None => "WRONGTYPE the key of ONCE holds a value that is not a receipt",
        };
        Err(Error::Command(text.into()))
    }
}

/// Makes the checks of `WITH ONCE`, so that the script cannot fail between its two writes.
fn check_once(store: &Store, is_entry_key: bool, ttl_ms: u128) -> Result<(), Error> {
    let text = if store.node.is_eventual_database(store.database()) {
        "ERR ONCE is not allowed in an eventual database, which has no log to order the attempts"
    } else if is_entry_key {
        "ERR the key of ONCE must differ from the command's keys"
    } else if !(1..=RECEIPT_TTL_MS_MAX.into()).contains(&ttl_ms) {
        "ERR the time of ONCE must be between 1 ms and 30 days"
    } else {
        return Ok(());
    };
    Err(Error::Command(text.into()))
}
