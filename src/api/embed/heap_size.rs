//! Estimates the heap memory of a value by walking it with serde, for a [`State`](super::State) that does not report
//! its own.

use std::fmt;

use serde::Serialize;
use serde::ser::{self, Serializer};

/// Each change may cost a walk over this many parts of a value: well under the cost of logging the change.
const PARTS_PER_CHANGE: usize = 256;

/// What a string or a collection takes beyond its content: its handle, and the allocator's overhead.
const COLLECTION_BYTES: usize = size_of::<String>() + 16;

/// A map's overhead per entry, and the size of an enum's tag.
const WORD_BYTES: usize = size_of::<usize>();

/// A large value is measured again once it may have grown by 1/8.
const GROWTH_DIVISOR: usize = 8;

/// The heap size of a value that changes. A small value is measured after each change. A large one is measured at
/// intervals that keep the cost per change constant, and extrapolated in between.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct HeapSize {
    measured_bytes: usize,
    part_count: usize,
    /// The mean growth per change between the last two measurements.
    growth_bytes: usize,
    /// Since the last measurement.
    change_count: usize,
    assumed_growth_bytes: usize,
}

impl HeapSize {
    /// Records a change by a command whose arguments have `request_bytes`.
    pub fn record_change(&mut self, request_bytes: usize) {
        self.change_count += 1;
        self.assumed_growth_bytes += request_bytes.max(self.growth_bytes);
    }

    /// The current size of `value`.
    pub fn update(&mut self, value: &impl Serialize) -> usize {
        let is_due = self.change_count * PARTS_PER_CHANGE >= self.part_count
            || self.assumed_growth_bytes > self.measured_bytes / GROWTH_DIVISOR;
        // Even a short walk finds that a large value has been emptied.
        let parts_max = if is_due { usize::MAX } else { PARTS_PER_CHANGE };
        let mut walk = Walk {
            parts_max,
            ..Walk::default()
        };
        let is_complete = value.serialize(&mut walk).is_ok() || is_due;
        // It also sees the lengths of the first collections, which a small request can raise by any amount.
        let expected_parts = self.part_count + self.part_count / GROWTH_DIVISOR;
        if !is_complete && walk.announced_parts > expected_parts {
            self.part_count = 0;
            return self.update(value);
        }
        if is_complete {
            let growth = walk.bytes.saturating_sub(self.measured_bytes);
            *self = HeapSize {
                measured_bytes: walk.bytes,
                part_count: walk.part_count,
                growth_bytes: growth.checked_div(self.change_count).unwrap_or(0),
                ..HeapSize::default()
            };
        }
        self.measured_bytes + self.assumed_growth_bytes
    }
}

/// Adds up the sizes of a value's parts. serde does not reveal their types, so it assumes the standard library's.
#[derive(Default)]
struct Walk {
    parts_max: usize,
    part_count: usize,
    /// The sum of the lengths that collections have stated.
    announced_parts: usize,
    bytes: usize,
}

/// The walk has reached its limit, or the value cannot be serialized.
#[derive(Debug)]
struct Stopped;

impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the value was not measured")
    }
}

impl std::error::Error for Stopped {}

impl ser::Error for Stopped {
    fn custom<T: fmt::Display>(_: T) -> Stopped {
        Stopped
    }
}

impl Walk {
    fn visit<T: Serialize + ?Sized>(&mut self, part: &T) -> Result<(), Stopped> {
        self.part_count += 1;
        match self.part_count > self.parts_max {
            true => Err(Stopped),
            false => part.serialize(self),
        }
    }

    fn add(&mut self, bytes: usize) -> Result<&mut Walk, Stopped> {
        self.bytes += bytes;
        Ok(self)
    }
}

/// Methods for values without parts, each with its size.
macro_rules! leaves {
    ($($method:ident($($argument:tt: $type:ty),*) => $bytes:expr;)+) => {
        $(
            fn $method(self, $($argument: $type),*) -> Result<(), Stopped> {
                self.add($bytes).map(drop)
            }
        )+
    };
}

/// Methods that start a value with several parts, each with its size without them.
macro_rules! containers {
    ($($method:ident($($type:ty),*) -> $walker:ident => $bytes:expr;)+) => {
        $(
            type $walker = Self;

            fn $method(self, $(_: $type),*) -> Result<Self, Stopped> {
                self.add($bytes)
            }
        )+
    };
}

type Name = &'static str;

impl Serializer for &mut Walk {
    type Ok = ();
    type Error = Stopped;

    leaves! {
        serialize_bool(_: bool) => 1;
        serialize_i8(_: i8) => 1;
        serialize_u8(_: u8) => 1;
        serialize_i16(_: i16) => 2;
        serialize_u16(_: u16) => 2;
        serialize_i32(_: i32) => 4;
        serialize_u32(_: u32) => 4;
        serialize_f32(_: f32) => 4;
        serialize_char(_: char) => 4;
        serialize_i64(_: i64) => 8;
        serialize_u64(_: u64) => 8;
        serialize_f64(_: f64) => 8;
        serialize_i128(_: i128) => 16;
        serialize_u128(_: u128) => 16;
        serialize_str(text: &str) => COLLECTION_BYTES + text.len();
        serialize_bytes(bytes: &[u8]) => COLLECTION_BYTES + bytes.len();
        serialize_none() => WORD_BYTES;
        serialize_unit() => 0;
        serialize_unit_struct(_: Name) => 0;
        serialize_unit_variant(_: Name, _: u32, _: Name) => 1;
    }

    type SerializeSeq = Self;
    type SerializeMap = Self;

    fn serialize_seq(self, len: Option<usize>) -> Result<Self, Stopped> {
        self.announced_parts += len.unwrap_or(0);
        self.add(COLLECTION_BYTES)
    }

    fn serialize_map(self, len: Option<usize>) -> Result<Self, Stopped> {
        self.serialize_seq(len)
    }

    containers! {
        serialize_tuple(usize) -> SerializeTuple => 0;
        serialize_struct(Name, usize) -> SerializeStruct => 0;
        serialize_tuple_struct(Name, usize) -> SerializeTupleStruct => 0;
        serialize_tuple_variant(Name, u32, Name, usize) -> SerializeTupleVariant => WORD_BYTES;
        serialize_struct_variant(Name, u32, Name, usize) -> SerializeStructVariant => WORD_BYTES;
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Stopped> {
        self.visit(value)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: Name,
        value: &T,
    ) -> Result<(), Stopped> {
        self.visit(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        _: u32,
        _: Name,
        value: &T,
    ) -> Result<(), Stopped> {
        self.add(WORD_BYTES)?.visit(value)
    }

    /// Types such as addresses and UUIDs then give their bytes, not their text.
    fn is_human_readable(&self) -> bool {
        false
    }
}

/// Implements the traits through which a container passes its parts.
macro_rules! parts {
    ($($walker:ident: $($method:ident($($name:ty)?) => $bytes:expr),+;)+) => {
        $(impl ser::$walker for &mut Walk {
            type Ok = ();
            type Error = Stopped;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? part: &T) -> Result<(), Stopped> {
                self.add($bytes)?.visit(part)
            })+

            fn end(self) -> Result<(), Stopped> {
                Ok(())
            }
        })+
    };
}

parts! {
    SerializeSeq: serialize_element() => 0;
    SerializeMap: serialize_key() => WORD_BYTES, serialize_value() => 0;
    SerializeTuple: serialize_element() => 0;
    SerializeStruct: serialize_field(Name) => 0;
    SerializeTupleStruct: serialize_field() => 0;
    SerializeTupleVariant: serialize_field() => 0;
    SerializeStructVariant: serialize_field(Name) => 0;
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// A number that counts how often it is serialized.
    struct Counted<'c>(&'c Cell<usize>);

    impl Serialize for Counted<'_> {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            self.0.set(self.0.get() + 1);
            serializer.serialize_u64(0)
        }
    }

    #[test]
    fn the_estimate_follows_a_growing_value_at_a_constant_cost_per_change() {
        let (visits, mut size, mut list) = (Cell::new(0), HeapSize::default(), Vec::new());
        for change_count in 1..=5000 {
            // The request says nothing about the growth.
            list.extend(std::iter::repeat_with(|| Counted(&visits)).take(10));
            size.record_change(1);
            let (estimate, exact) = (size.update(&list), COLLECTION_BYTES + 8 * list.len());
            assert!(
                estimate.abs_diff(exact) <= exact / 8,
                "{estimate}, not {exact}"
            );
            assert!(visits.get() <= 3 * PARTS_PER_CHANGE * change_count);
        }
        list.clear();
        size.record_change(1);
        assert_eq!(size.update(&list), COLLECTION_BYTES);
    }

    #[test]
    fn growth_from_a_small_request_is_noticed() {
        let mut size = HeapSize::default();
        size.update(&vec![0u64; 10_000]);
        size.record_change(10);
        assert!(size.update(&vec![0u64; 1_000_000]) > 8_000_000);
    }
}
