//! Bounds the memory that a script takes outside Lua's heap: the data that it adds, and the reply of each call.
//!
//! All replicas must refuse the same call, so sizes are computed from the data's contents, not from allocations.
//! Allocated sizes differ with a replica's shard count and with whether it has loaded a checkpoint. The estimates
//! decide the results of log entries from cluster version 3 on: changing them needs a new version.

use crate::base::limits::{SCRIPT_ELEMENT_BYTES, SCRIPT_KEY_BYTES, SCRIPT_UNMEASURED_BYTES};
use crate::data::value::ValueRef;
use crate::net::resp::{Args, Error, Reply};

use super::script_cost::KeySizes;
use super::spec::{Flags, Route, Spec};

/// An estimate of the bytes that one script has added to the dataset, less those that it has removed.
pub(super) struct DataGrowth {
    limit: Option<u64>,
    bytes: i64,
    /// How many more bytes of writes may be estimated from their arguments alone. That is cheaper than measuring,
    /// because it needs no key lookup.
    estimate_budget_bytes: u64,
}

/// How a call is charged once it has run.
pub(super) enum Charge {
    Nothing,
    /// Charge the change in its keys' shallow size (string lengths and element counts). Holds that size before the
    /// call.
    Keys(i64),
    /// Charge the change in one key's deep size (including its elements' bytes). Holds the key's argument index and its
    /// size before the call.
    Contents(usize, i64),
}

impl DataGrowth {
    pub fn new(limit: Option<u64>) -> DataGrowth {
        DataGrowth {
            limit,
            bytes: 0,
            estimate_budget_bytes: SCRIPT_UNMEASURED_BYTES,
        }
    }

    pub fn limit(&self) -> Option<u64> {
        self.limit
    }

    /// # Errors
    /// The command may add data, and its arguments do not fit within the limit.
    #[inline]
    pub fn before_call(
        &mut self,
        sizes: &KeySizes<'_, '_>,
        spec: &Spec,
        args: Args<'_>,
    ) -> Result<Charge, Error> {
        let Some(limit) = self.limit.filter(|_| spec.flags.has(Flags::WRITE)) else {
            return Ok(Charge::Nothing);
        };
        // Arguments exist twice while the call runs: in its request and in the dataset.
        if spec.flags.has(Flags::DENYOOM) && self.bytes + 2 * args.wire_len() as i64 > limit as i64
        {
            return Err(Error::new(format!(
                "OOM the script would add more than {limit} bytes of data. Write less at a time, or set \
                 script-max-memory. Its earlier writes stay"
            )));
        }
        Ok(match spec.name {
            // The key moves to another database, so no memory is freed.
            "move" => Charge::Nothing,
            // The copy may be in another database.
            "copy" => Charge::Contents(1, 0),
            "bitfield" | "bitop" | "pfmerge" | "setbit" | "setrange" => {
                Charge::Keys(shallow_size_of_keys(sizes, spec, args))
            }
            _ => match destination_index(spec, args) {
                Some(arg_index) => {
                    Charge::Contents(arg_index, deep_size(sizes, args.get(arg_index)))
                }
                None if self.charge_arguments(args) => Charge::Nothing,
                None => Charge::Keys(shallow_size_of_keys(sizes, spec, args)),
            },
        })
    }

    /// Charges the size of the arguments as an estimate. Returns false once the budget for estimates is used up, so
    /// that keys must be measured.
    fn charge_arguments(&mut self, args: Args<'_>) -> bool {
        let bytes = args.wire_len() as u64 + args.len() as u64 * SCRIPT_ELEMENT_BYTES;
        let fits = bytes <= self.estimate_budget_bytes;
        self.estimate_budget_bytes = self.estimate_budget_bytes.saturating_sub(bytes);
        self.bytes += if fits { bytes as i64 } else { 0 };
        fits
    }

    #[inline]
    pub fn after_call(
        &mut self,
        charge: Charge,
        sizes: &KeySizes<'_, '_>,
        (spec, args): (&Spec, Args<'_>),
        reply: &Reply<'_>,
    ) {
        self.bytes += match charge {
            Charge::Nothing => 0,
            _ if matches!(reply, Reply::Error(_)) => 0,
            Charge::Contents(..) if spec.name == "copy" && *reply == Reply::Int(0) => 0,
            Charge::Contents(arg_index, before) => deep_size(sizes, args.get(arg_index)) - before,
            Charge::Keys(before) => {
                let change = shallow_size_of_keys(sizes, spec, args) - before;
                change + element_bytes_change(sizes, (spec, args), reply, change)
            }
        };
    }
}

/// The argument index of a destination key, whose new value may be much larger than the command's arguments.
fn destination_index(spec: &Spec, args: Args<'_>) -> Option<usize> {
    match spec.name {
        "georadius" | "georadiusbymember" | "sort" => {
            let mut last = 1;
            spec.for_each_key(args, |arg_index| last = arg_index);
            (last > 1).then_some(last)
        }
        name => name.ends_with("store").then_some(1),
    }
}

/// The size of a command's keys without the bytes in their elements. O(keys).
fn shallow_size_of_keys(sizes: &KeySizes<'_, '_>, spec: &Spec, args: Args<'_>) -> i64 {
    let mut bytes = 0;
    spec.for_each_key(args, |arg_index| {
        let key = args.get(arg_index);
        bytes += sizes.measure(key, |value| shallow_size(key, value));
    });
    bytes as i64
}

fn shallow_size(key: &[u8], value: ValueRef<'_>) -> usize {
    let value = match value {
        ValueRef::String(string) => string.len(),
        collection => collection.element_count() * SCRIPT_ELEMENT_BYTES as usize,
    };
    SCRIPT_KEY_BYTES as usize + key.len() + value
}

/// The bytes that a command has put into the elements of a collection, or taken out of them. Collections do not track
/// the total size of their elements, so it is estimated from the arguments and the reply.
fn element_bytes_change(
    sizes: &KeySizes<'_, '_>,
    (spec, args): (&Spec, Args<'_>),
    reply: &Reply<'_>,
    length_change: i64,
) -> i64 {
    let (mut key_bytes, mut has_string, mut has_collection) = (0, false, false);
    spec.for_each_key(args, |arg_index| {
        key_bytes += args.get(arg_index).len();
        sizes.measure(args.get(arg_index), |value| {
            has_string |= matches!(value, ValueRef::String(_));
            has_collection |= !matches!(value, ValueRef::String(_));
            0
        });
    });
    let values = args.skip(1).total_len().saturating_sub(key_bytes) as i64;
    match spec.flags.has(Flags::DENYOOM) {
        true if has_collection => values,
        false if length_change < 0 && !has_string && spec.name != "getdel" => {
            -values - payload_bytes(reply, 0) as i64
        }
        _ => 0,
    }
}

/// The size of a key including its elements' bytes. O(size of the value).
fn deep_size(sizes: &KeySizes<'_, '_>, key: &[u8]) -> i64 {
    let mut digits = itoa::Buffer::new();
    let measure = |value: ValueRef<'_>| {
        let elements = match value {
            ValueRef::String(_) => 0,
            ValueRef::List(list) => list.iter().map(<[u8]>::len).sum(),
            ValueRef::Set(set) => set.iter().map(|one| one.bytes(&mut digits).len()).sum(),
            ValueRef::Hash(hash) => hash.iter().map(|(f, v)| f.len() + v.len()).sum(),
            ValueRef::SortedSet(set) => set.iter().map(|(member, _)| member.len()).sum(),
            ValueRef::Stream(_) | ValueRef::Custom(_) => {
                let mut serialized = Vec::new();
                value.serialize(&mut serialized);
                serialized.len()
            }
        };
        shallow_size(key, value) + elements
    };
    sizes.measure(key, measure) as i64
}

/// The bytes of a reply's strings, and `overhead` for each element.
fn payload_bytes(reply: &Reply<'_>, overhead: u64) -> u64 {
    let bytes = match reply {
        Reply::Bulk(bytes) | Reply::Raw(bytes) => bytes.len() as u64,
        Reply::Shared(bytes) => bytes.len() as u64,
        Reply::BulkInt(number) => itoa::Buffer::new().format(*number).len() as u64,
        Reply::Array(items) | Reply::Set(items) | Reply::Map(items) => {
            items.iter().map(|item| payload_bytes(item, overhead)).sum()
        }
        _ => 0,
    };
    bytes + overhead
}

/// Rejects an oversized reply before it is copied out of the keyspace. A reply can reference one large value many
/// times.
///
/// A write's reply is exempt: the write has already happened, and its reply holds no more data than it removed.
pub(super) fn limit_reply<'k>(spec: &Spec, reply: Reply<'k>, limit: u64) -> Reply<'k> {
    let is_exempt = || match spec.route {
        Route::Read => false,
        Route::Write => spec.name != "sort",
        // The size of one shard's partial reply depends on the number of shards, so replicas could disagree.
        _ => true,
    };
    if payload_bytes(&reply, SCRIPT_ELEMENT_BYTES) <= limit || is_exempt() {
        return reply;
    }
    Reply::Error(Error::new(format!(
        "OOM the reply to the script's call is larger than {limit} bytes. Read less at a time, or set \
         script-max-memory"
    )))
}
