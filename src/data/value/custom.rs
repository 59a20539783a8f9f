//! Values of the custom types that an embedding application defines, similar to Redis module types.
//!
//! The server knows such a value's type name, its size, and how to serialize and deserialize it. So it behaves like any
//! other value: it expires, moves between shards and nodes, and is stored in checkpoints. Only the application's custom
//! commands interpret it (`command/custom.rs`).

use std::any::Any;
use std::cell::Cell;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use super::field::{ByteReader, DeserializeError, put_field};
use super::type_tag::TYPE_CUSTOM;
use super::{NonStringType, NonStringValue, Value, ValueVariant};

/// The application-defined state inside a custom value.
pub trait CustomData: Any + Send {
    /// Serializes the state. Equal states must give equal bytes on every replica.
    fn write(&self, out: &mut Vec<u8>);

    /// Appends the bytes that replicas hash and compare to detect divergence.
    fn write_digest(&self, out: &mut Vec<u8>);

    /// The approximate size in bytes, including `self`.
    fn size_bytes(&self) -> usize;

    fn copy(&self) -> Box<dyn CustomData>;
}

/// A function that deserializes a custom value, given the format version in which it was written.
///
/// # Errors
/// The bytes are invalid.
pub type DeserializeFn = fn(u32, &[u8]) -> Result<Box<dyn CustomData>, String>;

/// A custom value type.
#[derive(Debug)]
pub struct CustomType {
    /// The name that `TYPE` returns.
    pub name: &'static str,
    /// The format version, raised when the encoding changes. Older versions must stay readable.
    pub version: u32,
    pub read: DeserializeFn,
}

/// The types that this process knows.
static TYPE_REGISTRY: RwLock<TypeRegistry> = RwLock::new(TypeRegistry {
    registered_types: Vec::new(),
    allows_unknown_types: false,
});

struct TypeRegistry {
    registered_types: Vec<&'static CustomType>,
    allows_unknown_types: bool,
}

fn registry() -> RwLockReadGuard<'static, TypeRegistry> {
    TYPE_REGISTRY.read().unwrap_or_else(PoisonError::into_inner)
}

impl CustomType {
    /// Looks up a registered type by name. O(types).
    pub fn find(name: &[u8]) -> Option<&'static CustomType> {
        let types = registry();
        types
            .registered_types
            .iter()
            .find(|custom_type| custom_type.name.as_bytes() == name)
            .copied()
    }

    /// The registered types.
    pub fn all() -> Vec<&'static CustomType> {
        registry().registered_types.clone()
    }

    /// The number of registered types. It never decreases.
    pub fn count() -> usize {
        registry().registered_types.len()
    }

    /// Registers the type in this process. Returns false if its name is taken.
    pub fn register(&'static self) -> bool {
        let mut types = TYPE_REGISTRY
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        let is_new = types
            .registered_types
            .iter()
            .all(|custom_type| custom_type.name != self.name);
        if is_new {
            types.registered_types.push(self);
        }
        is_new
    }
}

/// Makes this process accept values of unregistered types as opaque bytes, for tools that only move data between
/// servers.
pub fn allow_unknown_types() {
    TYPE_REGISTRY
        .write()
        .unwrap_or_else(PoisonError::into_inner)
        .allows_unknown_types = true;
}

/// A value of an unregistered type: its format version and bytes.
struct OpaqueValue(u32, Vec<u8>);

impl CustomData for OpaqueValue {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.1);
    }

    fn write_digest(&self, out: &mut Vec<u8>) {
        self.write(out);
    }

    fn size_bytes(&self) -> usize {
        self.1.len()
    }

    fn copy(&self) -> Box<dyn CustomData> {
        Box::new(OpaqueValue(self.0, self.1.clone()))
    }
}

/// A value of a custom type.
pub struct Custom {
    custom_type: &'static CustomType,
    data: Box<dyn CustomData>,
    /// The size that `data` reported after its last modification. It is cached so that memory accounting later
    /// subtracts the same size that it added.
    cached_size: usize,
    /// The cached digest, cleared by each change.
    digest: Cell<Option<u128>>,
}

impl Custom {
    pub fn new(custom_type: &'static CustomType, data: Box<dyn CustomData>) -> Custom {
        Custom {
            custom_type,
            cached_size: data.size_bytes(),
            data,
            digest: Cell::new(None),
        }
    }

    /// Deserializes a value of type `name` in format `version`.
    ///
    /// # Errors
    /// The type is unregistered, `version` is newer than the registered one, or the bytes are invalid.
    pub fn read(name: &[u8], version: u32, bytes: &[u8]) -> Result<Custom, String> {
        let escaped = name.escape_ascii();
        let Some(custom_type) = CustomType::find(name) else {
            if registry().allows_unknown_types {
                let name = String::from_utf8_lossy(name).into_owned().leak();
                let read = |version, bytes: &[u8]| -> Result<Box<dyn CustomData>, String> {
                    Ok(Box::new(OpaqueValue(version, bytes.to_vec())))
                };
                let custom_type = CustomType {
                    name,
                    version: u32::MAX,
                    read,
                };
                // This leaks only once per type, because the type is registered from now on.
                Box::leak(Box::new(custom_type)).register();
                return Custom::read(name.as_bytes(), version, bytes);
            }
            return Err(format!(
                "a value of the type '{escaped}' of an application, which this one has not registered: run the \
                 one that has, or register it"
            ));
        };
        if version > custom_type.version {
            return Err(format!(
                "a value of the type '{escaped}' in version {version}, and this application knows it up to \
                 version {}: run the newer one",
                custom_type.version
            ));
        }
        // Application code parses bytes that may come from a client, so catch panics.
        let read = catch_unwind(|| {
            Ok(Custom::new(
                custom_type,
                (custom_type.read)(version, bytes)?,
            ))
        });
        let read = read.unwrap_or_else(|_| Err("it makes the application panic".into()));
        read.map_err(|reason: String| {
            format!("a value of the type '{escaped}' that is none: {reason}")
        })
    }

    /// The type's name.
    pub fn name(&self) -> &'static str {
        self.custom_type.name
    }

    /// The format version in which [`Custom::write`] serializes the value.
    pub fn version(&self) -> u32 {
        let data: &dyn Any = &*self.data;
        match data.downcast_ref::<OpaqueValue>() {
            Some(OpaqueValue(version, _)) => *version,
            None => self.custom_type.version,
        }
    }

    /// Appends the serialized state, which [`Custom::read`] parses. O(size of the value).
    pub fn write(&self, out: &mut Vec<u8>) {
        self.data.write(out);
    }

    /// The state, if it is a `T`.
    pub fn get<T: CustomData>(&self) -> Option<&T> {
        let data: &dyn Any = &*self.data;
        data.downcast_ref()
    }

    /// Calls `change` with mutable access to the state. `None` if the state is not a `T`.
    pub fn change<T: CustomData, R>(&mut self, change: impl FnOnce(&mut T) -> R) -> Option<R> {
        let data: &mut dyn Any = &mut *self.data;
        let changed = catch_unwind(AssertUnwindSafe(|| data.downcast_mut().map(change)));
        // Refresh the caches even if `change` panicked midway.
        self.digest.set(None);
        self.cached_size = self.data.size_bytes();
        changed.unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// Appends the type name and the state's digest, which replicas compare to detect divergence. O(size of the value)
    /// if the state was modified since the last call.
    pub(super) fn write_sample(&self, out: &mut Vec<u8>) {
        let sum = self.digest.get().unwrap_or_else(|| {
            let mut bytes = Vec::new();
            self.data.write_digest(&mut bytes);
            xxhash_rust::xxh3::xxh3_128(&bytes)
        });
        self.digest.set(Some(sum));
        put_field(self.custom_type.name.as_bytes(), out);
        out.extend_from_slice(&sum.to_le_bytes());
    }

    pub(super) fn serialize(&self, out: &mut Vec<u8>) {
        put_field(self.custom_type.name.as_bytes(), out);
        out.extend_from_slice(&self.version().to_le_bytes());
        let length_at = out.len();
        out.extend_from_slice(&[0; 4]);
        self.write(out);
        let length = (out.len() - length_at - 4) as u32;
        out[length_at..length_at + 4].copy_from_slice(&length.to_le_bytes());
    }

    /// Whether `bytes` are the start of a serialized [`Value`] of a custom type.
    pub fn starts_serialized_value(bytes: &[u8]) -> bool {
        bytes.first() == Some(&TYPE_CUSTOM)
    }

    /// Decodes a serialized [`Value`] and discards it, if it is of a custom type.
    ///
    /// # Errors
    /// See [`Custom::read`].
    pub fn check_serialized_value(bytes: &[u8]) -> Result<(), String> {
        let Some(rest) = bytes.strip_prefix(&[TYPE_CUSTOM]) else {
            return Ok(());
        };
        let mut reader = ByteReader::new(rest);
        let mut read_fields = || Ok((reader.field()?, reader.u32()?, reader.field()?));
        let (name, version, content) = read_fields().map_err(|error: DeserializeError| error.0)?;
        Custom::read(name, version, content).map(drop)
    }

    pub(super) fn deserialize(reader: &mut ByteReader<'_>) -> Result<Custom, DeserializeError> {
        let (name, version) = (reader.field()?, reader.u32()?);
        let read = Custom::read(name, version, reader.field()?);
        // An unreadable value stops the node, so leaking the message is harmless.
        read.map_err(|reason| DeserializeError(reason.leak()))
    }
}

impl Clone for Custom {
    fn clone(&self) -> Custom {
        Custom::new(self.custom_type, self.data.copy())
    }
}

impl fmt::Debug for Custom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Custom")
            .field("type", &self.custom_type.name)
            .field("bytes", &self.cached_size)
            .finish_non_exhaustive()
    }
}

impl ValueVariant for Custom {
    fn into_value(self) -> Value {
        Value::Custom(Box::new(self))
    }

    fn heap_bytes(&self) -> usize {
        size_of::<Custom>() + self.cached_size
    }
}

// SAFETY: no other implementor of `NonStringValue` uses `NonStringType::Custom`.
unsafe impl NonStringValue for Custom {
    const TYPE: NonStringType = NonStringType::Custom;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Clone, PartialEq)]
    struct Count(u64);

    impl CustomData for Count {
        fn write(&self, out: &mut Vec<u8>) {
            out.extend_from_slice(&self.0.to_le_bytes());
        }

        fn write_digest(&self, out: &mut Vec<u8>) {
            self.write(out);
        }

        fn size_bytes(&self) -> usize {
            self.0 as usize
        }

        fn copy(&self) -> Box<dyn CustomData> {
            Box::new(self.clone())
        }
    }

    static COUNT_TYPE: CustomType = CustomType {
        name: "count",
        version: 2,
        read: |_, bytes| {
            assert!(bytes != b"panic");
            let bytes = bytes.try_into().map_err(|_| "no 8 bytes".to_string())?;
            Ok(Box::new(Count(u64::from_le_bytes(bytes))))
        },
    };

    #[test]
    fn a_custom_value_round_trips_and_its_digest_tracks_changes() {
        COUNT_TYPE.register();
        assert!(!COUNT_TYPE.register());
        let mut custom = Custom::new(&COUNT_TYPE, Box::new(Count(7)));
        let sample = |custom: &Custom| {
            let mut out = Vec::new();
            custom.write_sample(&mut out);
            out
        };
        let before = sample(&custom);
        assert_eq!(custom.change(|count: &mut Count| count.0 += 1), Some(()));
        assert!(sample(&custom) != before);
        assert_eq!(custom.heap_bytes(), size_of::<Custom>() + 8);
        let value = custom.clone().into_value();
        let mut serialized = Vec::new();
        value.serialize(&mut serialized);
        let read = Value::deserialize(&mut ByteReader::new(&serialized)).unwrap();
        assert!(matches!(&read, Value::Custom(read) if read.get() == Some(&Count(8))));
        assert_eq!((read.type_name(), read.view().encoding()), ("count", "raw"));
        for cut in 0..serialized.len() {
            assert!(Value::deserialize(&mut ByteReader::new(&serialized[..cut])).is_err());
        }
        let reason =
            |name: &[u8], version, bytes: &[u8]| Custom::read(name, version, bytes).unwrap_err();
        assert!(
            reason(b"other", 1, b"").contains("'other' of an application, which this one has not")
        );
        assert!(reason(b"count", 3, &[0; 8]).contains("version 3"));
        assert!(reason(b"count", 1, b"x").contains("no 8 bytes"));
        assert!(reason(b"count", 1, b"panic").contains("panic"));
    }
}
