//! Custom value types defined by the application.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::data::value::custom::CustomData;
use crate::data::value::{Custom, CustomType};
use crate::net::resp;
use crate::server::inprocess::Error;

use super::command::Replica;
use super::heap_size::HeapSize;
use super::map::{Codec, CodecError, MessagePack};

/// A custom value type, for [`Command`](super::Command)s whose data does not fit Redis' types. Each instance is stored
/// under a key. A command reads it with [`Replica::look`] and modifies it with [`Replica::change`].
///
/// ```
/// use std::collections::{BTreeMap, VecDeque};
/// use quorate::{Command, Node, Reply, State};
/// use serde::{Deserialize, Serialize};
///
/// /// The queue of guests for each room.
/// #[derive(Default, Clone, Serialize, Deserialize)]
/// struct Hotel {
///     waiting: BTreeMap<u32, VecDeque<String>>,
/// }
///
/// impl State for Hotel {
///     const NAME: &'static str = "hotel";
/// }
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// // Register the type and the command before this process starts its first node.
/// Hotel::register()?;
/// Command::write("queue", |replica, args| {
///     let [_, hotel, room, guest] = args else { unreachable!("it has three arguments") };
///     let guest = String::from_utf8_lossy(guest).into_owned();
///     let room = String::from_utf8_lossy(room).parse().unwrap_or(0);
///     replica.change(hotel, |hotel: &mut Hotel| {
///         let line = hotel.waiting.entry(room).or_default();
///         line.push_back(guest);
///         Reply::Int(line.len() as i64)
///     })
/// })
/// .args(3)
/// .keys(1, 1)
/// .register()?;
///
/// # let folder = tempfile::tempdir()?;
/// let node = Node::builder().dir(folder.path()).start()?;
/// assert_eq!(node.execute(["QUEUE", "ritz", "7", "ada"]).wait()?, Reply::Int(1));
/// assert_eq!(node.execute(["QUEUE", "ritz", "7", "bob"]).wait()?, Reply::Int(2));
/// assert_eq!(node.execute(["TYPE", "ritz"]).wait()?.as_str(), Some("hotel"));
/// # node.stop().wait()?;
/// # Ok(())
/// # }
/// ```
///
/// Every node holds the value in memory as a Rust value, and serializes it when a checkpoint or another node needs it.
/// Generic commands treat it like any other value: `EXPIRE`, `DEL`, `RENAME`, `COPY`, `WATCH`, `DUMP` and `SCAN` with
/// `TYPE` work, and the `maxmemory` policy may evict it. Type-specific commands such as `GET` reply `WRONGTYPE`.
///
/// Equal values must serialize to equal bytes: a `BTreeMap` does, but a `HashMap` does not. Serializing a value blocks
/// the event-loop thread that owns its key, so keep values under about 10 MB and spread larger data over several keys.
///
/// [`Replica::change`] and `RESTORE` refuse a type until every member has registered it, so an application can be
/// upgraded one node at a time. A node stops with an error if a checkpoint holds an unknown type or a newer format
/// version of a type.
pub trait State: Default + Clone + Serialize + DeserializeOwned + Send + 'static {
    /// The name that `TYPE` returns. It may contain letters, digits and `._-:`.
    const NAME: &'static str;

    /// The format version. Increase it when the output of [`State::encode`] changes. [`State::decode`] must still read
    /// older versions.
    const VERSION: u32 = 1;

    /// Serializes the value. The default is MessagePack with field names.
    ///
    /// # Errors
    /// The value cannot be serialized. Implementations must avoid this, because an error stops the node.
    fn encode(&self) -> Result<Vec<u8>, CodecError> {
        MessagePack::encode(self)
    }

    /// Deserializes bytes in the format `version`, which is [`State::VERSION`] or older.
    ///
    /// # Errors
    /// The bytes are not a valid value of this type. If that happens to the output of [`State::encode`], checkpoints
    /// fail, and the log keeps the data, until the key is deleted or the application is corrected.
    fn decode(version: u32, bytes: &[u8]) -> Result<Self, CodecError> {
        let _ = version;
        MessagePack::decode(bytes)
    }

    /// The bytes that represent this value in the checksums that nodes continuously compare to detect divergence. The
    /// default is the full encoding. The result must be the same in all versions of the type.
    ///
    /// # Errors
    /// The same as for [`State::encode`].
    fn digest(&self) -> Result<Vec<u8>, CodecError> {
        self.encode()
    }

    /// The value's approximate memory usage in bytes, for `MEMORY USAGE` and `maxmemory`. Called after each change.
    ///
    /// If it reports no heap memory, as the default does, or panics, the node estimates that from the parts that serde
    /// sees. Implement it if the value has large fields that serde skips.
    fn memory(&self) -> usize {
        size_of::<Self>()
    }

    /// Registers the type for all nodes that this process starts from now on.
    ///
    /// # Errors
    /// [`Error::Command`] if the name is taken or invalid.
    fn register() -> Result<(), Error> {
        let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"._-:".contains(&byte);
        let is_name = !Self::NAME.is_empty() && Self::NAME.bytes().all(is_name_byte);
        let is_taken = BUILTIN_TYPES.contains(&Self::NAME.to_lowercase().as_str());
        let refuse = |reason: &str| {
            let text = format!("ERR the type '{}' {reason}", Self::NAME);
            Err(Error::Command(text))
        };
        match () {
            () if !is_name => refuse("has an invalid name"),
            () if is_taken || !type_descriptor::<Self>().register() => {
                refuse("is already registered")
            }
            () => Ok(()),
        }
    }
}

/// Caps a wrong result of [`State::memory`], so that the sum over all keys cannot overflow.
const SIZE_BYTES_MAX: usize = 1 << 40;

const BUILTIN_TYPES: [&str; 7] = ["none", "string", "list", "set", "zset", "hash", "stream"];

/// The descriptor under which the server knows the type `T`: its name, format version and deserializer.
fn type_descriptor<T: State>() -> &'static CustomType {
    const {
        &CustomType {
            name: T::NAME,
            version: T::VERSION,
            read: |version, bytes| match T::decode(version, bytes) {
                Ok(state) => Ok(Box::new(CustomDataAdapter::new(state))),
                Err(reason) => Err(reason.to_string()),
            },
        }
    }
}

/// Adapts a [`State`] to the engine's interface for custom values.
struct CustomDataAdapter<T> {
    state: T,
    heap_size: Cell<HeapSize>,
}

impl<T> CustomDataAdapter<T> {
    fn new(state: T) -> Self {
        CustomDataAdapter {
            state,
            heap_size: Cell::default(),
        }
    }
}

fn append_or_panic(bytes: Result<Vec<u8>, CodecError>, out: &mut Vec<u8>) {
    match bytes {
        Ok(bytes) => out.extend_from_slice(&bytes),
        // Continuing without the serialized bytes would lose the value.
        Err(reason) => unreachable!("cannot serialize a custom state: {reason}"),
    }
}

impl<T: State> CustomData for CustomDataAdapter<T> {
    fn write(&self, out: &mut Vec<u8>) {
        append_or_panic(self.state.encode(), out);
    }

    fn write_digest(&self, out: &mut Vec<u8>) {
        append_or_panic(self.state.digest(), out);
    }

    /// Never panics: it also runs while a node loads its data, and after a command's change, which must not fail then.
    fn size_bytes(&self) -> usize {
        let estimate = || {
            let mut size = self.heap_size.get();
            let bytes = size.update(&self.state);
            self.heap_size.set(size);
            bytes
        };
        let reported = catch_unwind(AssertUnwindSafe(|| self.state.memory())).ok();
        let reported = reported.filter(|bytes| *bytes > size_of::<T>());
        let bytes = reported.or_else(|| catch_unwind(AssertUnwindSafe(estimate)).ok());
        bytes.unwrap_or(0).clamp(size_of::<T>(), SIZE_BYTES_MAX)
    }

    fn copy(&self) -> Box<dyn CustomData> {
        Box::new(CustomDataAdapter::new(self.state.clone()))
    }
}

fn to_public_error(error: resp::Error) -> Error {
    Error::Command(error.0.into_owned())
}

impl Replica<'_> {
    /// Reads a custom value: calls `look` with the value stored under `key`, or with `None` if the key is absent. If
    /// the command declares keys, `key` must be one of them.
    ///
    /// # Errors
    /// [`Error::Command`] if the key holds another type or may not be read.
    pub fn look<T: State, R>(
        &mut self,
        key: impl AsRef<[u8]>,
        look: impl FnOnce(Option<&T>) -> R,
    ) -> Result<R, Error> {
        let (mut look, mut output) = (Some(look), None);
        let result = self.context.read_value(key.as_ref(), &mut |custom| {
            let state = custom.map(Custom::get::<CustomDataAdapter<T>>);
            // `Some(None)` means that the key holds another type.
            if state.is_none_or(|state| state.is_some())
                && let Some(look) = look.take()
            {
                output = Some(look(state.flatten().map(|stored| &stored.state)));
            }
        });
        result.map_err(to_public_error)?;
        output.ok_or_else(|| to_public_error(resp::Error::WRONG_TYPE))
    }

    /// Modifies a custom value: calls `change` with the value stored under `key`, after creating a default value if the
    /// key is absent. If the command declares keys, `key` must be one of them. Changes are not rolled back if the
    /// command fails later.
    ///
    /// # Errors
    /// [`Error::Command`] if the key holds another type or may not be written, `maxmemory` is reached, the command is
    /// read-only, or a member has not registered the type.
    pub fn change<T: State, R>(
        &mut self,
        key: impl AsRef<[u8]>,
        change: impl FnOnce(&mut T) -> R,
    ) -> Result<R, Error> {
        let request_bytes = self.args.iter().map(|arg| arg.len()).sum();
        let (mut change, mut output) = (Some(change), None);
        let create = || {
            Custom::new(
                type_descriptor::<T>(),
                Box::new(CustomDataAdapter::new(T::default())),
            )
        };
        let changed = self.context.update_value(
            key.as_ref(),
            type_descriptor::<T>(),
            &create,
            &mut |custom| {
                if let Some(change) = change.take() {
                    output = custom.change(|stored: &mut CustomDataAdapter<T>| {
                        stored.heap_size.get_mut().record_change(request_bytes);
                        change(&mut stored.state)
                    });
                }
            },
        );
        changed.map_err(to_public_error)?;
        output.ok_or_else(|| to_public_error(resp::Error::WRONG_TYPE))
    }
}
