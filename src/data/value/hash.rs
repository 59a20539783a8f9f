//! The Redis hash type. A small hash is *packed* into one allocation; a large one, or one with expiring fields, is
//! stored as a `LargeHash`. This is independent of the encoding that `OBJECT ENCODING` reports.

use crate::base::limits::INLINE_FREE_ELEMENTS_MAX;
use crate::rt::discard;

use super::encoding::EncodingLimits;
use super::expiries::FieldExpiries;
use super::field::{put_count, put_field};
use super::members::{Members, Record, scan_step};
use super::packed::{
    Block, BlockFull, CollectionPtr, Either, PACKED_BYTES_MAX, REPACK_MEMBERS_MAX, View, ViewMut,
    records, should_try_repack,
};
use super::parts::{Indivisible, Trackable, ValueSnapshot};
use super::recording;
use super::type_tag::TYPE_HASH;
use super::undo::{self, Edit, MemberState};
use super::{Relocator, Text, Value, ValueVariant};

/// A map of byte strings with a deterministic order: a new field is appended, and a removal moves the last field into
/// the gap.
#[derive(Debug, Clone)]
pub struct Hash(CollectionPtr<LargeHash>);

#[derive(Debug, Clone)]
struct LargeHash {
    fields: Members<true>,
    /// The same as those of a packed block.
    flags: u8,
    /// Present if any field has an expiry. Such a hash is never packed.
    expiries: Option<Box<FieldExpiries>>,
}

/// A flag in a packed block and in the serialized form: `OBJECT ENCODING` reports `hashtable`. Once set, it is never
/// cleared.
const FLAG_HASHTABLE: u8 = 1;

/// Flag in the serialized form: expiries follow the fields.
pub(super) const FLAG_HAS_EXPIRIES: u8 = 2;

/// A flag in a packed block and in the serialized form: see [`Hash::is_map`].
const FLAG_MAP: u8 = 4;

/// A view of a hash at a given time, which hides expired fields.
#[derive(Clone, Copy)]
pub struct LiveFields<'h> {
    hash: &'h Hash,
    /// The time of the view, or `None` if no field has expired by then, so that nothing needs filtering.
    now_ms: Option<u64>,
}

impl<'h> LiveFields<'h> {
    #[inline]
    fn is_live(self, field: &[u8]) -> bool {
        let Some(now_ms) = self.now_ms else {
            return true;
        };
        let at_ms = self.hash.expiry_ms(field);
        at_ms.is_none_or(|at_ms| at_ms > now_ms)
    }

    /// The value of a field. O(1), or O(log n) if any field has expired.
    #[inline]
    pub fn get(self, field: &[u8]) -> Option<&'h [u8]> {
        self.hash.get(field).filter(|_| self.is_live(field))
    }

    /// All fields with their values, in order.
    pub fn iter(self) -> impl Iterator<Item = (&'h [u8], &'h [u8])> {
        let fields = self.hash.iter();
        fields.filter(move |(field, _)| self.is_live(field))
    }

    /// The number of live fields. O(1 + expired fields).
    pub fn len(self) -> usize {
        let expired = self
            .now_ms
            .map_or(0, |now_ms| self.hash.expired_fields(now_ms).count());
        self.hash.len() - expired
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Like [`Hash::scan`], but skips expired fields.
    pub fn scan(
        self,
        cursor: u64,
        count: usize,
    ) -> (u64, impl Iterator<Item = (&'h [u8], &'h [u8])>) {
        let (next, fields) = self.hash.scan(cursor, count);
        (next, fields.filter(move |(field, _)| self.is_live(field)))
    }

    /// The underlying hash if no field has expired, which allows access by index.
    pub fn hash_if_none_expired(self) -> Option<&'h Hash> {
        self.now_ms.is_none().then_some(self.hash)
    }
}

impl Default for Hash {
    fn default() -> Self {
        Hash(CollectionPtr::packed(Block::new(0)))
    }
}

impl Hash {
    #[inline]
    pub fn len(&self) -> usize {
        match self.0.view() {
            View::Packed(block) => block.count(),
            View::Large(large) => large.fields.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The value of a field. O(1).
    #[inline]
    pub fn get(&self, field: &[u8]) -> Option<&[u8]> {
        match self.0.view() {
            View::Packed(block) => {
                let found = records::find::<true>(block, field)?;
                Some(records::value(block, found))
            }
            View::Large(large) => large.fields.get(field).map(Record::value),
        }
    }

    /// Sets a field. Returns whether it is new. O(1).
    #[inline]
    pub fn insert(&mut self, field: &[u8], value: &[u8], limits: &EncodingLimits) -> bool {
        recording::record(self, |hash| hash.state_of(field));
        let is_new = match self.0.view_mut() {
            ViewMut::Packed(block) => records::insert::<true>(block, field, value),
            ViewMut::Large(large) => Ok(large.fields.insert(field, value)),
        };
        let is_new = is_new.unwrap_or_else(|BlockFull| self.unpack_and_insert(field, value));
        if field.len() > limits.hash_listpack_value_len_max
            || value.len() > limits.hash_listpack_value_len_max
            || (is_new && self.len() > limits.hash_listpack_entries_max)
        {
            self.store_flags(self.stored_flags() | FLAG_HASHTABLE);
        }
        is_new
    }

    /// Removes a field. Returns whether it existed. O(1).
    #[inline]
    pub fn remove(&mut self, field: &[u8]) -> bool {
        recording::record(self, |hash| hash.state_of(field));
        match self.0.view_mut() {
            ViewMut::Packed(block) => records::remove::<true>(block, field),
            ViewMut::Large(large) => {
                let is_removed = large.fields.remove(field).is_some();
                if let Some(expiries) = &mut large.expiries {
                    expiries.set(field, None);
                    if expiries.is_empty() {
                        large.expiries = None;
                    }
                }
                if should_try_repack(large.fields.len()) && large.expiries.is_none() {
                    self.repack();
                }
                is_removed
            }
        }
    }

    #[inline]
    fn expiries(&self) -> Option<&FieldExpiries> {
        match self.0.view() {
            View::Packed(_) => None,
            View::Large(large) => large.expiries.as_deref(),
        }
    }

    /// A view of the fields that are live at `now_ms`. O(1).
    #[inline]
    pub fn live_fields_at(&self, now_ms: u64) -> LiveFields<'_> {
        let next_ms = self.next_expiry_ms();
        LiveFields {
            hash: self,
            now_ms: next_ms.filter(|next| *next <= now_ms).map(|_| now_ms),
        }
    }

    /// The earliest field expiry, in Unix ms.
    #[inline]
    pub fn next_expiry_ms(&self) -> Option<u64> {
        self.expiries()?.earliest_expiry_ms()
    }

    /// The latest field expiry, in Unix ms. O(log n).
    pub fn last_expiry_ms(&self) -> Option<u64> {
        self.expiries()?.latest_expiry_ms()
    }

    /// A field's expiry. `None` if it has none or does not exist. O(log n).
    pub fn expiry_ms(&self, field: &[u8]) -> Option<u64> {
        self.expiries()?.get(field)
    }

    /// Fields that have expired at `now_ms`, earliest expiry first.
    pub fn expired_fields(&self, now_ms: u64) -> impl Iterator<Item = &[u8]> {
        let expiries = self.expiries().into_iter();
        expiries.flat_map(move |expiries| expiries.expired_fields(now_ms))
    }

    /// Sets or removes the expiry of a field, if it exists. O(log n), or O(n) for the first expiry of a packed hash.
    pub fn set_expiry(&mut self, field: &[u8], at_ms: Option<u64>) {
        if (at_ms.is_none() && self.expiries().is_none()) || self.get(field).is_none() {
            return;
        }
        recording::record(self, |hash| hash.state_of(field));
        let large = self.ensure_large();
        large.fields.mark_changed(field);
        let expiries = large.expiries.get_or_insert_default();
        expiries.set(field, at_ms);
        if expiries.is_empty() {
            large.expiries = None;
            if large.fields.len() <= REPACK_MEMBERS_MAX {
                self.repack();
            }
        }
    }

    /// Removes a field if it has expired. Call this before setting the field, so that the new value does not keep the
    /// old expiry. O(1) if no field has an expiry.
    #[inline]
    pub fn remove_if_expired(&mut self, field: &[u8], now_ms: u64) {
        let is_due = |at_ms: u64| at_ms <= now_ms;
        if self.next_expiry_ms().is_some_and(is_due) && self.expiry_ms(field).is_some_and(is_due) {
            self.remove(field);
        }
    }

    /// Returns the earliest field expiry, which the caller must add to the keyspace's expiry index, and records it as
    /// scheduled. With `only_if_earlier`, returns `None` if a check is already scheduled at or before that time.
    pub fn schedule_expiry(&mut self, only_if_earlier: bool) -> Option<u64> {
        let ViewMut::Large(large) = self.0.view_mut() else {
            return None;
        };
        let expiries = large.expiries.as_deref_mut()?;
        let (next_ms, scheduled_check_ms) =
            (expiries.earliest_expiry_ms()?, expiries.scheduled_check_ms);
        let is_scheduled =
            only_if_earlier && scheduled_check_ms != 0 && scheduled_check_ms <= next_ms;
        (!is_scheduled).then(|| {
            expiries.scheduled_check_ms = next_ms;
            next_ms
        })
    }

    /// The time at which the keyspace's expiry index will next check this hash for expired fields.
    pub fn scheduled_check_ms(&self) -> Option<u64> {
        self.expiries().map(|expiries| expiries.scheduled_check_ms)
    }

    /// Field and value at `index`. O(1).
    #[inline]
    pub fn get_index(&self, index: usize) -> Option<(&[u8], &[u8])> {
        match self.0.view() {
            View::Packed(block) => records::get::<true>(block, index),
            View::Large(large) => {
                let record = large.fields.get_index(index);
                record.map(|record| (record.name(), record.value()))
            }
        }
    }

    /// All fields with their values, in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], &[u8])> {
        match self.0.view() {
            View::Packed(block) => Either::Packed(records::iter::<true>(block)),
            View::Large(large) => {
                let records = large.fields.iter();
                Either::Large(records.map(|record| (record.name(), record.value())))
            }
        }
    }

    /// One `HSCAN` iteration. Returns the next cursor (0 at the end) and the fields visited.
    pub fn scan(&self, cursor: u64, count: usize) -> (u64, impl Iterator<Item = (&[u8], &[u8])>) {
        let count = match self.reports_hashtable() {
            true => count,
            false => self.len(),
        };
        let (next, indexes) = scan_step(self.len(), cursor, count);
        (next, indexes.filter_map(|index| self.get_index(index)))
    }

    #[inline]
    pub(super) fn reports_hashtable(&self) -> bool {
        self.stored_flags() & FLAG_HASHTABLE != 0
    }

    /// Whether this is an embedding application's typed map. Its fields are independent, so eviction takes single ones.
    pub fn is_map(&self) -> bool {
        self.stored_flags() & FLAG_MAP != 0
    }

    pub fn mark_as_map(&mut self) {
        self.store_flags(self.stored_flags() | FLAG_MAP);
    }

    #[inline]
    pub(super) fn stored_flags(&self) -> u8 {
        match self.0.view() {
            View::Packed(block) => block.flags(),
            View::Large(large) => large.flags,
        }
    }

    fn store_flags(&mut self, flags: u8) {
        match self.0.view_mut() {
            ViewMut::Packed(block) => block.set_flags(flags),
            ViewMut::Large(large) => large.flags = flags,
        }
    }

    pub(super) fn encoding(&self) -> &'static str {
        match self.reports_hashtable() {
            true => "hashtable",
            false => "listpack",
        }
    }

    pub(super) fn large_members(&mut self) -> Option<&mut dyn Trackable> {
        match self.0.view_mut() {
            ViewMut::Packed(_) => None,
            ViewMut::Large(large) => Some(large.fields.container()),
        }
    }

    fn serialize_header(&self, out: &mut Vec<u8>) {
        let expiries = self.expiries().map_or(0, |_| FLAG_HAS_EXPIRIES);
        out.push(self.stored_flags() | expiries);
        put_count(self.len(), out);
    }

    pub(super) fn serialize(&self, out: &mut Vec<u8>) {
        self.serialize_header(out);
        for (field, value) in self.iter() {
            put_field(field, out);
            put_field(value, out);
        }
        if let Some(expiries) = self.expiries() {
            expiries.serialize(out);
        }
    }

    pub(super) fn with_serialized_flags(mut self, flags: u8) -> Hash {
        self.store_flags(flags & (FLAG_HASHTABLE | FLAG_MAP));
        self
    }

    /// See [`undo::header`].
    pub(super) fn undo_header(&self) -> Option<Edit> {
        matches!(self.0.view(), View::Large(_)).then(|| Edit::Flags(self.stored_flags()))
    }

    fn state_of(&self, field: &[u8]) -> Edit {
        let found = match self.0.view() {
            View::Packed(_) => {
                let mut fields = self.iter().enumerate();
                fields.find_map(|(index, (name, value))| (name == field).then_some((index, value)))
            }
            View::Large(large) => {
                let found = large.fields.get_with_index(field);
                found.map(|(index, record)| (index, record.value()))
            }
        };
        let state = found.map(|(position, value)| MemberState {
            position,
            value: Text::from_bytes(value),
            expires_at_ms: self.expiry_ms(field),
        });
        Edit::Member(Text::from_bytes(field), state)
    }

    pub(super) fn undo(&mut self, edit: Edit) {
        match edit {
            Edit::Flags(flags) => self.store_flags(flags),
            Edit::Member(name, None) => drop(self.remove(&name.as_bytes())),
            Edit::Member(name, Some(state)) => {
                let (name, fields) = (name.as_bytes(), &mut self.ensure_large().fields);
                if fields.insert(&name, &state.value.as_bytes()) {
                    fields.swap_with_last(state.position);
                }
                self.set_expiry(&name, state.expires_at_ms);
            }
            _ => undo::mismatch(),
        }
    }

    fn ensure_large(&mut self) -> &mut LargeHash {
        if matches!(self.0.view(), View::Packed(_)) {
            self.0 = CollectionPtr::large(self.to_large_hash());
        }
        match self.0.view_mut() {
            ViewMut::Large(large) => large,
            ViewMut::Packed(_) => unreachable!("converted to the large form above"),
        }
    }

    /// Copies the fields into the large representation.
    fn to_large_hash(&self) -> LargeHash {
        let mut large = LargeHash {
            fields: Members::new(),
            flags: self.stored_flags(),
            expiries: None,
        };
        for (field, value) in self.iter() {
            large.fields.insert(field, value);
        }
        large
    }

    /// Converts a packed hash to the large representation and sets a field. Returns whether the field is new.
    #[cold]
    fn unpack_and_insert(&mut self, field: &[u8], value: &[u8]) -> bool {
        let mut large = self.to_large_hash();
        let is_new = large.fields.insert(field, value);
        self.0 = CollectionPtr::large(large);
        is_new
    }

    /// Converts back to the packed form if the remaining fields fit.
    #[cold]
    fn repack(&mut self) {
        let mut block = Block::new(self.stored_flags());
        for (field, value) in self.iter() {
            let added = records::push::<true>(&mut block, field, value, records::NO_TAIL);
            if added.is_err() || block.bytes().len() > PACKED_BYTES_MAX / 2 {
                return;
            }
        }
        self.0 = CollectionPtr::packed(block);
    }
}

impl Drop for LargeHash {
    /// Frees a hash with many fields on a background thread.
    fn drop(&mut self) {
        if self.fields.len() > INLINE_FREE_ELEMENTS_MAX {
            let fields = std::mem::replace(&mut self.fields, Members::new());
            discard((fields, self.expiries.take()));
        }
    }
}

impl ValueVariant for Hash {
    fn add_to_snapshot(&mut self, snapshot: &mut ValueSnapshot) -> Result<(), Indivisible> {
        snapshot.literal().push(TYPE_HASH);
        self.serialize_header(snapshot.literal());
        let ViewMut::Large(large) = self.0.view_mut() else {
            return Err(Indivisible);
        };
        large.fields.add_to_snapshot(snapshot, |record, out| {
            put_field(record.name(), out);
            put_field(record.value(), out);
        })?;
        let expiries = large.expiries.as_mut();
        expiries.map_or(Ok(()), |expiries| expiries.add_to_snapshot(snapshot))
    }

    #[inline]
    fn has_volatile_fields(&self) -> bool {
        self.next_expiry_ms().is_some()
    }

    fn defrag(&mut self, cursor: usize, relocator: &mut Relocator<'_>) -> Option<usize> {
        let large = self.0.defrag(cursor, relocator)?;
        relocator.step(cursor, large.fields.len(), |relocator, position| {
            large.fields.defrag(position, relocator);
        })
    }

    fn into_value(self) -> Value {
        Value::Hash(self)
    }

    fn heap_bytes(&self) -> usize {
        match self.0.view() {
            View::Packed(block) => block.heap_bytes(),
            View::Large(large) => {
                let expiries = large.expiries.as_deref();
                CollectionPtr::<LargeHash>::LARGE_BOX_BYTES
                    + large.fields.heap_bytes()
                    + expiries.map_or(0, FieldExpiries::heap_bytes)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::value::{ByteReader, ValueRef};

    fn round_trip(hash: &Hash) -> Hash {
        let mut serialized = Vec::new();
        ValueRef::Hash(hash).serialize(&mut serialized);
        match Value::deserialize(&mut ByteReader::new(&serialized)) {
            Ok(Value::Hash(hash)) => hash,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn fields_expire_independently() {
        let mut hash = Hash::default();
        let limits = EncodingLimits::default();
        for field in [b"a", b"b", b"c", b"d"] {
            hash.insert(field, b"value", &limits);
        }
        let packed = hash.heap_bytes();
        for (field, at_ms) in [(b"a", 30), (b"b", 10), (b"c", 20), (b"x", 5)] {
            hash.set_expiry(field, Some(at_ms));
        }
        let live = |hash: &Hash, now_ms| {
            let fields = hash.live_fields_at(now_ms);
            let names: Vec<u8> = fields.iter().map(|(field, _)| field[0]).collect();
            assert_eq!(names.len(), fields.len());
            assert_eq!(
                fields.hash_if_none_expired().is_some(),
                names.len() == hash.len()
            );
            String::from_utf8(names).unwrap()
        };
        assert_eq!(live(&hash, 9), "abcd");
        assert_eq!(live(&hash, 10), "acd");
        assert_eq!(live(&hash, 99), "d");
        assert_eq!(hash.live_fields_at(20).get(b"c"), None);
        assert_eq!(hash.live_fields_at(20).get(b"a"), Some(&b"value"[..]));
        assert!(hash.expired_fields(20).eq([&b"b"[..], b"c"]));
        let mut restored = round_trip(&hash);
        assert_eq!(restored.expiry_ms(b"c"), Some(20));
        assert_eq!(live(&restored, 10), "acd");
        // Overwriting keeps the expiry; removing and reinserting clears it.
        restored.insert(b"b", b"other", &limits);
        assert_eq!(restored.next_expiry_ms(), Some(10));
        assert!(restored.remove(b"b"));
        restored.insert(b"b", b"value", &limits);
        restored.set_expiry(b"c", None);
        assert_eq!(
            (restored.next_expiry_ms(), live(&restored, 99).len()),
            (Some(30), 3)
        );
        restored.set_expiry(b"a", None);
        assert_eq!(
            (restored.next_expiry_ms(), restored.heap_bytes()),
            (None, packed)
        );
    }

    #[test]
    fn schedule_expiry_with_only_if_earlier_keeps_an_earlier_scheduled_time() {
        let mut hash = Hash::default();
        hash.insert(b"a", b"", &EncodingLimits::default());
        hash.insert(b"b", b"", &EncodingLimits::default());
        assert_eq!(hash.schedule_expiry(true), None);
        for (at_ms, scheduled) in [(50, Some(50)), (60, None), (40, Some(40))] {
            hash.set_expiry(b"a", Some(at_ms));
            assert_eq!(hash.schedule_expiry(true), scheduled);
            assert!(hash.scheduled_check_ms() <= hash.next_expiry_ms());
        }
        hash.set_expiry(b"b", Some(70));
        hash.remove(b"a");
        assert_eq!(
            (hash.schedule_expiry(true), hash.scheduled_check_ms()),
            (None, Some(40))
        );
        assert_eq!(
            (hash.schedule_expiry(false), hash.scheduled_check_ms()),
            (Some(70), Some(70))
        );
    }

    #[test]
    fn serialization_preserves_field_order_and_values() {
        let mut hash = Hash::default();
        for number in 0..600 {
            hash.insert(
                format!("field {number}").as_bytes(),
                &vec![b'v'; number % 40],
                &EncodingLimits::default(),
            );
        }
        for number in (0..600).step_by(5) {
            assert!(hash.remove(format!("field {number}").as_bytes()));
        }
        let restored = round_trip(&hash);
        assert!(hash.iter().eq(restored.iter()));
        assert_eq!(restored.encoding(), "hashtable");
        assert_eq!(restored.get(b"field 39"), Some(&[b'v'; 39][..]));
    }
}
