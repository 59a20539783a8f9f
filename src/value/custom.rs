//! Values of an application's custom types, like Redis module types.
//!
//! The engine knows such a value's type name, its size, and how to serialize and deserialize it. So it behaves
//! like any other value: it expires, moves between shards and nodes, and is stored in checkpoints. Only the
//! application's custom commands interpret it (`command/custom.rs`).

use std::any::Any;
use std::cell::Cell;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use super::field::{ImageError, ImageReader, put_field};
use super::{Kind, Structure, Type, Value};

/// The application's data in a value.
pub trait Held: Any + Send {
    /// Appends what its type reads back: equal states give equal bytes, on every replica.
    fn write(&self, out: &mut Vec<u8>);

    /// Appends what replicas compare.
    fn write_digest(&self, out: &mut Vec<u8>);

    /// Bytes that it takes, about, itself included.
    fn bytes(&self) -> usize;

    fn copy(&self) -> Box<dyn Held>;
}

/// Reads a state that a version of its type has written.
///
/// # Errors
/// The bytes are none.
pub type Read = fn(u32, &[u8]) -> Result<Box<dyn Held>, String>;

/// A custom value type.
#[derive(Debug)]
pub struct CustomType {
    /// What `TYPE` answers.
    pub name: &'static str,
    /// Rises when the bytes are others. Those of older versions are read.
    pub version: u32,
    pub read: Read,
}

/// The types that this process knows.
static TYPES: RwLock<Types> = RwLock::new(Types {
    known: Vec::new(),
    carries_others: false,
});

struct Types {
    known: Vec<&'static CustomType>,
    carries_others: bool,
}

fn types() -> RwLockReadGuard<'static, Types> {
    TYPES.read().unwrap_or_else(PoisonError::into_inner)
}

impl CustomType {
    /// The type of this name. O(types).
    pub fn find(name: &[u8]) -> Option<&'static CustomType> {
        let types = types();
        types
            .known
            .iter()
            .find(|one| one.name.as_bytes() == name)
            .copied()
    }

    /// Makes a type known to this process. Answers whether there was none of its name.
    pub fn register(&'static self) -> bool {
        let mut types = TYPES.write().unwrap_or_else(PoisonError::into_inner);
        let is_new = types.known.iter().all(|one| one.name != self.name);
        if is_new {
            types.known.push(self);
        }
        is_new
    }
}

/// From now on, this process takes values of types that it does not know as they are: a program that moves data
/// from one server to another need not know what it means.
pub fn carry_others() {
    TYPES
        .write()
        .unwrap_or_else(PoisonError::into_inner)
        .carries_others = true;
}

/// What is only carried: the version that wrote it, and its bytes.
struct Carried(u32, Vec<u8>);

impl Held for Carried {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.1);
    }

    fn write_digest(&self, out: &mut Vec<u8>) {
        self.write(out);
    }

    fn bytes(&self) -> usize {
        self.1.len()
    }

    fn copy(&self) -> Box<dyn Held> {
        Box::new(Carried(self.0, self.1.clone()))
    }
}

/// A value of a custom type.
pub struct Custom {
    of: &'static CustomType,
    held: Box<dyn Held>,
    /// As it was behind the last change: what is counted must not change by itself.
    bytes: usize,
    /// Of what replicas compare, until the next change.
    sum: Cell<Option<u128>>,
}

impl Custom {
    pub fn new(of: &'static CustomType, held: Box<dyn Held>) -> Custom {
        Custom {
            of,
            bytes: held.bytes(),
            held,
            sum: Cell::new(None),
        }
    }

    /// The value that a version of a type has written.
    ///
    /// # Errors
    /// This process does not know the type, or an older version of it; or the bytes are none.
    pub fn read(name: &[u8], version: u32, bytes: &[u8]) -> Result<Custom, String> {
        let shown = name.escape_ascii();
        let Some(of) = CustomType::find(name) else {
            if types().carries_others {
                let name = String::from_utf8_lossy(name).into_owned().leak();
                let read = |version, bytes: &[u8]| -> Result<Box<dyn Held>, String> {
                    Ok(Box::new(Carried(version, bytes.to_vec())))
                };
                let of = CustomType {
                    name,
                    version: u32::MAX,
                    read,
                };
                // Once for each type: from here on it is known.
                Box::leak(Box::new(of)).register();
                return Custom::read(name.as_bytes(), version, bytes);
            }
            return Err(format!(
                "a value of the type '{shown}' of an application, which this one has not registered: run the \
                 one that has, or register it"
            ));
        };
        if version > of.version {
            return Err(format!(
                "a value of the type '{shown}' in version {version}, and this application knows it up to \
                 version {}: run the newer one",
                of.version
            ));
        }
        // The bytes may be a client's, and what reads them the application's.
        let read = catch_unwind(|| Ok(Custom::new(of, (of.read)(version, bytes)?)));
        let read = read.unwrap_or_else(|_| Err("it makes the application panic".into()));
        read.map_err(|why: String| format!("a value of the type '{shown}' that is none: {why}"))
    }

    /// The type's name.
    pub fn name(&self) -> &'static str {
        self.of.name
    }

    /// The version that [`Custom::write`] writes.
    pub fn version(&self) -> u32 {
        let held: &dyn Any = &*self.held;
        match held.downcast_ref::<Carried>() {
            Some(Carried(version, _)) => *version,
            None => self.of.version,
        }
    }

    /// Appends what [`Custom::read`] reads. O(size of the value).
    pub fn write(&self, out: &mut Vec<u8>) {
        self.held.write(out);
    }

    /// The state, where it is a `T`.
    pub fn get<T: Held>(&self) -> Option<&T> {
        let held: &dyn Any = &*self.held;
        held.downcast_ref()
    }

    /// Changes the state, where it is a `T`.
    pub fn change<T: Held, R>(&mut self, change: impl FnOnce(&mut T) -> R) -> Option<R> {
        let held: &mut dyn Any = &mut *self.held;
        let changed = catch_unwind(AssertUnwindSafe(|| held.downcast_mut().map(change)));
        // Also where it was changed halfway.
        self.sum.set(None);
        self.bytes = self.held.bytes();
        changed.unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// Appends what stands for the value where replicas compare. O(size of the value) behind a change.
    pub(super) fn write_sample(&self, out: &mut Vec<u8>) {
        let sum = self.sum.get().unwrap_or_else(|| {
            let mut bytes = Vec::new();
            self.held.write_digest(&mut bytes);
            xxhash_rust::xxh3::xxh3_128(&bytes)
        });
        self.sum.set(Some(sum));
        put_field(self.of.name.as_bytes(), out);
        out.extend_from_slice(&sum.to_le_bytes());
    }

    pub(super) fn write_image(&self, out: &mut Vec<u8>) {
        put_field(self.of.name.as_bytes(), out);
        out.extend_from_slice(&self.version().to_le_bytes());
        let length_at = out.len();
        out.extend_from_slice(&[0; 4]);
        self.write(out);
        let length = (out.len() - length_at - 4) as u32;
        out[length_at..length_at + 4].copy_from_slice(&length.to_le_bytes());
    }

    pub(super) fn read_image(reader: &mut ImageReader<'_>) -> Result<Custom, ImageError> {
        let (name, version) = (reader.field()?, reader.u32()?);
        let read = Custom::read(name, version, reader.field()?);
        // Whoever reads an image and cannot ends the node: this text is its last.
        read.map_err(|why| ImageError(why.leak()))
    }
}

impl Clone for Custom {
    fn clone(&self) -> Custom {
        Custom::new(self.of, self.held.copy())
    }
}

impl fmt::Debug for Custom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Own")
            .field("of", &self.of.name)
            .field("bytes", &self.bytes)
            .finish_non_exhaustive()
    }
}

impl Kind for Custom {
    fn into_value(self) -> Value {
        Value::Custom(Box::new(self))
    }

    fn heap_bytes(&self) -> usize {
        size_of::<Custom>() + self.bytes
    }
}

// SAFETY: no other structure has this type.
unsafe impl Structure for Custom {
    const TYPE: Type = Type::Custom;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Clone, PartialEq)]
    struct Count(u64);

    impl Held for Count {
        fn write(&self, out: &mut Vec<u8>) {
            out.extend_from_slice(&self.0.to_le_bytes());
        }

        fn write_digest(&self, out: &mut Vec<u8>) {
            self.write(out);
        }

        fn bytes(&self) -> usize {
            self.0 as usize
        }

        fn copy(&self) -> Box<dyn Held> {
            Box::new(self.clone())
        }
    }

    static COUNT: CustomType = CustomType {
        name: "count",
        version: 2,
        read: |_, bytes| {
            assert!(bytes != b"panic");
            let bytes = bytes.try_into().map_err(|_| "no 8 bytes".to_string())?;
            Ok(Box::new(Count(u64::from_le_bytes(bytes))))
        },
    };

    #[test]
    fn a_state_is_written_read_and_compared() {
        COUNT.register();
        assert!(!COUNT.register());
        let mut own = Custom::new(&COUNT, Box::new(Count(7)));
        let sample = |own: &Custom| {
            let mut out = Vec::new();
            own.write_sample(&mut out);
            out
        };
        let before = sample(&own);
        assert_eq!(own.change(|count: &mut Count| count.0 += 1), Some(()));
        assert!(sample(&own) != before);
        assert_eq!(own.heap_bytes(), size_of::<Custom>() + 8);
        let value = own.clone().into_value();
        let mut image = Vec::new();
        value.write_image(&mut image);
        let read = Value::read_image(&mut ImageReader::new(&image)).unwrap();
        assert!(matches!(&read, Value::Custom(read) if read.get() == Some(&Count(8))));
        assert_eq!((read.type_name(), read.view().encoding()), ("count", "raw"));
        for cut in 0..image.len() {
            assert!(Value::read_image(&mut ImageReader::new(&image[..cut])).is_err());
        }
        let why =
            |name: &[u8], version, bytes: &[u8]| Custom::read(name, version, bytes).unwrap_err();
        assert!(
            why(b"other", 1, b"").contains("'other' of an application, which this one has not")
        );
        assert!(why(b"count", 3, &[0; 8]).contains("version 3"));
        assert!(why(b"count", 1, b"x").contains("no 8 bytes"));
        assert!(why(b"count", 1, b"panic").contains("panic"));
    }
}
