//! State of the application's own, under keys.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::inprocess::Error;
use crate::resp;
use crate::value::custom::CustomData;
use crate::value::{Custom, CustomType};

use super::command::Replica;
use super::map::{Codec, CodecError, MessagePack};

/// What [`Command`](super::Command)s of the application work on where commands of Redis do not fit: any type, one
/// or many of it, each under a key. [`Replica::look`] shows it to a command, and [`Replica::change`] lets one
/// change it.
///
/// ```
/// use std::collections::{BTreeMap, VecDeque};
/// use quorate::{Command, Node, Reply, State};
/// use serde::{Deserialize, Serialize};
///
/// /// Who waits for which room.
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
/// // Before the first node of the process starts.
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
/// It lies in memory as it is, on every node, and is written down where a checkpoint or another node needs it. To
/// everybody else it is a value like others: `EXPIRE`, `DEL`, `RENAME`, `COPY`, `WATCH`, `DUMP` and `SCAN .. TYPE`
/// work on it, and so does `maxmemory`, whose policy may evict it. `GET` and its like answer `WRONGTYPE`.
///
/// Equal states have to have equal bytes: a `BTreeMap` does, and a `HashMap` does not. It is written as a whole,
/// while its core does nothing else: some 10 MB at most, and more of them instead.
///
/// All nodes know the same types before one is used. One that is given a value of a type that it lacks, or of a newer
/// version, with a checkpoint, stops, and says so. `RESTORE` of such a value is an error on a node that lacks it: do not
/// restore dumps while nodes know different types, or they differ, which `raft_digest_alarm` shows.
pub trait State: Default + Clone + Serialize + DeserializeOwned + Send + 'static {
    /// What `TYPE` answers: letters, digits and `._-:`.
    const NAME: &'static str;

    /// Rises when [`State::encode`] writes something else. [`State::decode`] is given what older versions wrote.
    const VERSION: u32 = 1;

    /// The state as bytes: MessagePack with the names of fields, unless said otherwise.
    ///
    /// # Errors
    /// What of it cannot be written. There is to be nothing: a node that has to write it stops.
    fn encode(&self) -> Result<Vec<u8>, CodecError> {
        MessagePack::encode(self)
    }

    /// The state that this `version`, or an older one, has written.
    ///
    /// # Errors
    /// The bytes are none.
    fn decode(version: u32, bytes: &[u8]) -> Result<Self, CodecError> {
        let _ = version;
        MessagePack::decode(bytes)
    }

    /// What nodes compare all the time, to notice where they differ: all of it, unless said otherwise. Nodes of
    /// different versions have to give the same.
    ///
    /// # Errors
    /// As [`State::encode`].
    fn digest(&self) -> Result<Vec<u8>, CodecError> {
        self.encode()
    }

    /// Bytes that it takes, about, for `MEMORY USAGE` and `maxmemory`. Asked behind each change.
    fn memory(&self) -> usize {
        size_of::<Self>()
    }

    /// Makes the type known to all nodes that this process starts from now on.
    ///
    /// # Errors
    /// [`Error::Command`]: there is a type of this name, or it is no name.
    fn register() -> Result<(), Error> {
        let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"._-:".contains(&byte);
        let is_name = !Self::NAME.is_empty() && Self::NAME.bytes().all(is_name_byte);
        let is_taken = BUILTIN_TYPES.contains(&Self::NAME.to_lowercase().as_str());
        let refuse = |reason: &str| {
            let text = format!("ERR the type '{}' {reason}", Self::NAME);
            Err(Error::Command(text))
        };
        match () {
            () if !is_name => refuse("has a name that cannot be one"),
            () if is_taken || !type_of::<Self>().register() => refuse("is there already"),
            () => Ok(()),
        }
    }
}

const BUILTIN_TYPES: [&str; 7] = ["none", "string", "list", "set", "zset", "hash", "stream"];

/// The type as the engine knows it.
fn type_of<T: State>() -> &'static CustomType {
    const {
        &CustomType {
            name: T::NAME,
            version: T::VERSION,
            read: |version, bytes| match T::decode(version, bytes) {
                Ok(state) => Ok(Box::new(StoredState(state))),
                Err(reason) => Err(reason.to_string()),
            },
        }
    }
}

/// A state in a value.
struct StoredState<T>(T);

fn append_or_panic(bytes: Result<Vec<u8>, CodecError>, out: &mut Vec<u8>) {
    match bytes {
        Ok(bytes) => out.extend_from_slice(&bytes),
        // To go on would lose it.
        Err(reason) => unreachable!("a state of the application that cannot be written: {reason}"),
    }
}

impl<T: State> CustomData for StoredState<T> {
    fn write(&self, out: &mut Vec<u8>) {
        append_or_panic(self.0.encode(), out);
    }

    fn write_digest(&self, out: &mut Vec<u8>) {
        append_or_panic(self.0.digest(), out);
    }

    fn bytes(&self) -> usize {
        self.0.memory()
    }

    fn copy(&self) -> Box<dyn CustomData> {
        Box::new(StoredState(self.0.clone()))
    }
}

fn error_of(error: resp::Error) -> Error {
    Error::Command(error.0.into_owned())
}

impl Replica<'_> {
    /// Shows the state under a key, which has to be one of those that the command names, or any where it names
    /// none; `None` where the key is absent.
    ///
    /// # Errors
    /// [`Error::Command`]: the key holds something else, or may not be read.
    pub fn look<T: State, R>(
        &mut self,
        key: impl AsRef<[u8]>,
        look: impl FnOnce(Option<&T>) -> R,
    ) -> Result<R, Error> {
        let (mut look, mut output) = (Some(look), None);
        let result = self.0.look(key.as_ref(), &mut |custom| {
            let state = custom.map(Custom::get::<StoredState<T>>);
            // `Some(None)` holds another type.
            if state.is_none_or(|state| state.is_some())
                && let Some(look) = look.take()
            {
                output = Some(look(state.flatten().map(|stored| &stored.0)));
            }
        });
        result.map_err(error_of)?;
        output.ok_or_else(|| error_of(resp::Error::WRONG_TYPE))
    }

    /// Changes the state under a key, of which the same holds as for [`Replica::look`]. An absent key gets the
    /// default one first. What `change` has done stays, also where the command fails later.
    ///
    /// # Errors
    /// [`Error::Command`]: the key holds something else, or may not be changed; memory is full; the command only
    /// reads; the type is not registered.
    pub fn change<T: State, R>(
        &mut self,
        key: impl AsRef<[u8]>,
        change: impl FnOnce(&mut T) -> R,
    ) -> Result<R, Error> {
        if CustomType::find(T::NAME.as_bytes()).is_none() {
            let text = format!("ERR the type '{}' is not registered", T::NAME);
            return Err(Error::Command(text));
        }
        let (mut change, mut output) = (Some(change), None);
        let create = || Custom::new(type_of::<T>(), Box::new(StoredState(T::default())));
        let changed = self
            .0
            .change(key.as_ref(), type_of::<T>(), &create, &mut |custom| {
                if let Some(change) = change.take() {
                    output = custom.change(|stored: &mut StoredState<T>| change(&mut stored.0));
                }
            });
        changed.map_err(error_of)?;
        output.ok_or_else(|| error_of(resp::Error::WRONG_TYPE))
    }
}
