//! Bounds the memory that a script takes outside Lua's heap: the data that it adds to the dataset, and the reply of
//! each call.
//!
//! All replicas must refuse the same call, so sizes are computed from the data's contents, not from allocations.
//! Allocated sizes differ with a replica's shard count and with whether it has loaded a checkpoint. From cluster
//! version 3 on, the estimates affect the results of log entries, so changing them needs a new cluster version.

use crate::base::limits::{
    SCRIPT_ELEMENT_OVERHEAD_BYTES, SCRIPT_ESTIMATED_WRITE_BYTES_MAX, SCRIPT_KEY_OVERHEAD_BYTES,
};
use crate::catalog::Feature;
use crate::data::value::{StreamId, ValueRef};
use crate::net::resp::{Args, Error, Reply};

use super::context::Context;
use super::script_cost::ValueSizes;
use super::spec::{Flags, Group, Route, Spec};

/// An estimate of the bytes that one script has added to the dataset, less those that it has removed.
pub(super) struct DataGrowth {
    limit: Option<u64>,
    added_bytes: i64,
    /// How many more bytes of writes may be estimated from their arguments alone. That is cheaper than measuring,
    /// because it needs no key lookup.
    estimate_budget_bytes: u64,
}

/// What to add to [`DataGrowth`] once a call has run.
pub(super) enum PendingCharge {
    Nothing,
    /// The change in the shallow size (string lengths and element counts) of the call's keys. Holds that size before
    /// the call.
    ShallowSizeChange(i64),
    /// The change in one key's deep size (including its elements' bytes). Holds the key's argument index and its size
    /// before the call.
    DeepSizeChange(usize, i64),
}

impl DataGrowth {
    pub fn new(limit: Option<u64>) -> DataGrowth {
        DataGrowth {
            limit,
            added_bytes: 0,
            estimate_budget_bytes: SCRIPT_ESTIMATED_WRITE_BYTES_MAX,
        }
    }

    pub fn limit(&self) -> Option<u64> {
        self.limit
    }

    /// Checks a call against the limit, and returns what [`DataGrowth::after_call`] must charge for it.
    ///
    /// # Errors
    /// The command may add data, and its arguments do not fit within the limit.
    #[inline]
    pub fn before_call(
        &mut self,
        sizes: &ValueSizes<'_, '_>,
        spec: &Spec,
        args: Args<'_>,
    ) -> Result<PendingCharge, Error> {
        let Some(limit) = self.limit.filter(|_| spec.flags.has(Flags::WRITE)) else {
            return Ok(PendingCharge::Nothing);
        };
        // The arguments take memory twice while the call runs: in its request and in the dataset.
        if spec.flags.has(Flags::DENYOOM)
            && self.added_bytes + 2 * args.wire_len() as i64 > limit as i64
        {
            return Err(limit_error(sizes.context, limit));
        }
        Ok(match spec.name {
            // The key moves to another database, so no memory is freed.
            "move" => PendingCharge::Nothing,
            // The copy may be in another database, so charge the full size of the source key.
            "copy" => PendingCharge::DeepSizeChange(1, 0),
            "bitfield" | "bitop" | "pfmerge" | "setbit" | "setrange" => {
                PendingCharge::ShallowSizeChange(shallow_size_of_keys(sizes, spec, args))
            }
            _ if matches!(spec.group, Group::Json | Group::Bloom) => {
                PendingCharge::ShallowSizeChange(shallow_size_of_keys(sizes, spec, args))
            }
            _ => match destination_index(sizes, spec, args) {
                Some(arg_index) if is_kept_for_undo(sizes, args.get(arg_index)) => {
                    PendingCharge::DeepSizeChange(arg_index, 0)
                }
                Some(arg_index) => {
                    PendingCharge::DeepSizeChange(arg_index, deep_size(sizes, args.get(arg_index)))
                }
                None if self.charge_arguments(args) => PendingCharge::Nothing,
                None => PendingCharge::ShallowSizeChange(freeable_size_of_keys(sizes, spec, args)),
            },
        })
    }

    /// Charges a message that is held until the script ends.
    ///
    /// # Errors
    /// It does not fit within the limit.
    pub fn before_message(&mut self, context: &Context<'_>, args: Args<'_>) -> Result<(), Error> {
        let added_bytes = self.added_bytes + args.wire_len() as i64;
        if let Some(limit) = self.limit.filter(|limit| added_bytes > *limit as i64) {
            return Err(limit_error(context, limit));
        }
        self.added_bytes = added_bytes;
        Ok(())
    }

    /// Charges the size of the arguments as an estimate. Returns false, charging nothing, if `estimate_budget_bytes` is
    /// used up; the caller must then measure the keys.
    fn charge_arguments(&mut self, args: Args<'_>) -> bool {
        let bytes = args.wire_len() as u64 + args.len() as u64 * SCRIPT_ELEMENT_OVERHEAD_BYTES;
        let fits = bytes <= self.estimate_budget_bytes;
        self.estimate_budget_bytes = self.estimate_budget_bytes.saturating_sub(bytes);
        self.added_bytes += if fits { bytes as i64 } else { 0 };
        fits
    }

    #[inline]
    pub fn after_call(
        &mut self,
        charge: PendingCharge,
        sizes: &ValueSizes<'_, '_>,
        (spec, args): (&Spec, Args<'_>),
        reply: &Reply<'_>,
    ) {
        self.added_bytes += match charge {
            PendingCharge::Nothing => 0,
            _ if matches!(reply, Reply::Error(_)) => 0,
            PendingCharge::DeepSizeChange(..) if spec.name == "copy" && *reply == Reply::Int(0) => {
                0
            }
            PendingCharge::DeepSizeChange(arg_index, before) => {
                deep_size(sizes, args.get(arg_index)) - before
            }
            PendingCharge::ShallowSizeChange(before) => {
                let change = shallow_size_of_keys(sizes, spec, args) - before;
                change + element_bytes_change(sizes, (spec, args), reply, change)
            }
        };
    }
}

fn limit_error(context: &Context<'_>, limit: u64) -> Error {
    let consequence = match context.supports(Feature::UndoneScripts) {
        true => "",
        false => ". Its earlier writes stay",
    };
    Error::new(format!(
        "OOM the script would add more than {limit} bytes of data. Write less at a time, or set \
         script-max-memory{consequence}"
    ))
}

/// Whether a key's value is older than the script, which therefore keeps it for its undo when it replaces it.
fn is_kept_for_undo(sizes: &ValueSizes<'_, '_>, key: &[u8]) -> bool {
    let context = sizes.context;
    let entry = context.dataset.peek(sizes.db.into(), key, context.now_ms);
    context.sink.undo.is_open() && entry.is_some_and(|entry| entry.version() != context.version)
}

/// The argument index of a destination key, whose new value may be much larger than the command's arguments.
fn destination_index(sizes: &ValueSizes<'_, '_>, spec: &Spec, args: Args<'_>) -> Option<usize> {
    match sizes.name_for_estimates(spec, args) {
        "georadius" | "georadiusbymember" | "sort" => {
            let mut last = 1;
            spec.for_each_key(args, |arg_index| last = arg_index);
            (last > 1).then_some(last)
        }
        name => name.ends_with("store").then_some(1),
    }
}

/// The size of a command's keys without the bytes in their elements. O(keys).
fn shallow_size_of_keys(sizes: &ValueSizes<'_, '_>, spec: &Spec, args: Args<'_>) -> i64 {
    let mut bytes = 0;
    spec.for_each_key(args, |arg_index| {
        let key = args.get(arg_index);
        bytes += sizes.measure(key, |value| shallow_size(key, value));
    });
    bytes as i64
}

/// Like [`shallow_size_of_keys`], without the values that a command replaces or deletes but does not free.
fn freeable_size_of_keys(sizes: &ValueSizes<'_, '_>, spec: &Spec, args: Args<'_>) -> i64 {
    let replaces_values = matches!(
        spec.name,
        "del" | "getdel" | "getset" | "mset" | "psetex" | "set" | "setex" | "unlink"
    );
    let mut bytes = 0;
    spec.for_each_key(args, |arg_index| {
        let key = args.get(arg_index);
        if !(replaces_values && is_kept_for_undo(sizes, key)) {
            bytes += sizes.measure(key, |value| shallow_size(key, value));
        }
    });
    bytes as i64
}

fn shallow_size(key: &[u8], value: ValueRef<'_>) -> usize {
    let value = match value {
        ValueRef::String(string) => string.len(),
        ValueRef::Json(json) => json.packed_len(),
        ValueRef::Bloom(filter) => filter.bitmap_bytes(),
        collection => collection.element_count() * SCRIPT_ELEMENT_OVERHEAD_BYTES as usize,
    };
    SCRIPT_KEY_OVERHEAD_BYTES as usize + key.len() + value
}

/// The bytes that a command has put into the elements of a collection, or taken out of them. Collections do not track
/// the total size of their elements, so it is estimated from the arguments and the reply.
fn element_bytes_change(
    sizes: &ValueSizes<'_, '_>,
    (spec, args): (&Spec, Args<'_>),
    reply: &Reply<'_>,
    length_change: i64,
) -> i64 {
    let (mut key_bytes, mut has_string, mut has_collection) = (0, false, false);
    spec.for_each_key(args, |arg_index| {
        key_bytes += args.get(arg_index).len();
        sizes.measure(args.get(arg_index), |value| {
            has_string |= matches!(value, ValueRef::String(_) | ValueRef::Json(_));
            has_collection |= !matches!(
                value,
                ValueRef::String(_) | ValueRef::Json(_) | ValueRef::Bloom(_)
            );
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
fn deep_size(sizes: &ValueSizes<'_, '_>, key: &[u8]) -> i64 {
    let measure = |value: ValueRef<'_>| shallow_size(key, value) + element_bytes(value, usize::MAX);
    sizes.measure(key, measure) as i64
}

/// The bytes in the first `count` elements of a collection. A stream or a custom value is measured whole.
fn element_bytes(value: ValueRef<'_>, count: usize) -> usize {
    let mut digits = itoa::Buffer::new();
    match value {
        ValueRef::String(_) | ValueRef::Json(_) | ValueRef::Bloom(_) => 0,
        ValueRef::List(list) => list.iter().take(count).map(<[u8]>::len).sum(),
        ValueRef::Set(set) => set
            .iter()
            .take(count)
            .map(|one| one.bytes(&mut digits).len())
            .sum(),
        ValueRef::Hash(hash) => hash
            .iter()
            .take(count)
            .map(|(f, v)| f.len() + v.len())
            .sum(),
        ValueRef::SortedSet(set) => set.iter().take(count).map(|(member, _)| member.len()).sum(),
        ValueRef::Stream(_) | ValueRef::Custom(_) => {
            let mut serialized = Vec::new();
            value.serialize(&mut serialized);
            serialized.len()
        }
    }
}

/// The size of a key, extrapolated from its first `samples` elements. O(samples), except for a custom value.
pub(super) fn estimated_size(key: &[u8], value: ValueRef<'_>, samples: usize) -> usize {
    let sampled_bytes = match value {
        ValueRef::Stream(stream) => {
            let entries = stream.range(StreamId::MIN, StreamId::MAX).take(samples);
            let fields = entries.flat_map(|entry| entry.fields());
            fields.map(|(name, value)| name.len() + value.len()).sum()
        }
        _ => element_bytes(value, samples),
    };
    let count = value.element_count();
    shallow_size(key, value) + sampled_bytes.saturating_mul(count) / count.min(samples).max(1)
}

/// The total length of a reply's strings, plus `overhead` bytes for each element of the reply.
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
pub(super) fn reject_oversized_reply<'k>(spec: &Spec, reply: Reply<'k>, limit: u64) -> Reply<'k> {
    let is_exempt = || match spec.route {
        Route::Read => false,
        Route::Write => spec.name != "sort",
        // The size of one shard's partial reply depends on the number of shards, so replicas could disagree.
        _ => true,
    };
    if payload_bytes(&reply, SCRIPT_ELEMENT_OVERHEAD_BYTES) <= limit || is_exempt() {
        return reply;
    }
    Reply::Error(Error::new(format!(
        "{OVERSIZED_REPLY} {limit} bytes. Read less at a time, or set script-max-memory"
    )))
}

const OVERSIZED_REPLY: &str = "OOM the reply to the script's call is larger than";

pub(super) fn is_oversized_reply_error(error: &Error) -> bool {
    error.0.starts_with(OVERSIZED_REPLY)
}
