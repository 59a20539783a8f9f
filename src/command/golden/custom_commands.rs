//! The custom commands of the unit tests: a read and a write for each shape of keys and arity. They are in the command
//! table of every unit test, because a process builds that table only once.
//!
//! All take `[key ..] [-- command [argument ..]] ..`. They run the commands, look at the keys, and return every reply.
//! A write also folds the replies into a custom value at each key that ends with [`VALUE_KEY_SUFFIX`].

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::command::custom::{self, CommandContext, CustomHandler};
use crate::command::{Arity, Flags, Keys, Outcome, Spec};
use crate::data::value::custom::CustomData;
use crate::data::value::{Custom, CustomType};
use crate::net::resp::{OwnedArgs, Protocol, Reply, encode};

/// Precedes each command that a test command runs.
pub const CALL_SEPARATOR: &[u8] = b"--";

pub const VALUE_KEY_SUFFIX: &[u8] = b"Scripting";

const fn range(first: i32, last: i32, step: i32) -> Keys {
    Keys::Range { first, last, step }
}

/// The name, arity and keys of each shape. Built-in commands whose name ends with `store` have a destination key.
const SHAPES: [(&str, Arity, Keys); 10] = [
    ("keyless", -1, Keys::None),
    ("keyless.store", -1, Keys::None),
    ("keyless.exact", 3, Keys::None),
    ("optional", -1, range(1, 1, 1)),
    ("single", -2, range(1, 1, 1)),
    ("exact", 3, range(1, 2, 1)),
    ("later", -1, range(2, 3, 1)),
    ("open", -2, range(1, i32::MAX, 1)),
    ("negative", -1, range(1, -2, 1)),
    ("step", -3, range(1, -1, 2)),
];

#[derive(Clone)]
struct Checksum(u64);

static CHECKSUM_TYPE: CustomType = CustomType {
    name: "checksum",
    version: 1,
    read: |_, bytes| match bytes.try_into() {
        Ok(bytes) => Ok(Box::new(Checksum(u64::from_le_bytes(bytes)))),
        Err(_) => Err("a checksum has 8 bytes".into()),
    },
};

impl CustomData for Checksum {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend(self.0.to_le_bytes());
    }

    fn write_digest(&self, out: &mut Vec<u8>) {
        self.write(out);
    }

    fn size_bytes(&self) -> usize {
        size_of::<Checksum>()
    }

    fn copy(&self) -> Box<dyn CustomData> {
        Box::new(self.clone())
    }
}

/// The commands `read.SHAPE` and `write.SHAPE`. Also registers their type.
pub fn definitions() -> Vec<(Spec, CustomHandler)> {
    assert!(CHECKSUM_TYPE.register());
    let mut all = Vec::<(Spec, CustomHandler)>::new();
    for (shape, arity, keys) in SHAPES {
        let spec = |kind: &str, flags| {
            let name = format!("{kind}.{shape}").leak();
            custom::spec(name, arity, flags, keys, "A command of the tests.")
        };
        all.push((spec("read", Flags::READONLY), Box::new(read)));
        all.push((spec("write", Flags::WRITE_DENYOOM), Box::new(write)));
    }
    all
}

fn keys_of<'w>(words: &'w [&'w [u8]]) -> impl Iterator<Item = &'w [u8]> {
    let arguments = words[1..].iter().copied();
    arguments.take_while(|word| *word != CALL_SEPARATOR)
}

fn read(context: &mut dyn CommandContext, words: &[&[u8]]) -> Outcome<'static> {
    let calls = words.split(|word| *word == CALL_SEPARATOR).skip(1);
    let mut replies = Vec::from_iter(calls.map(|call| context.call(OwnedArgs::new(call).args())));
    for key in keys_of(words) {
        let mut checksum = None;
        let result = context.read_value(key, &mut |value| {
            checksum = value.and_then(Custom::get::<Checksum>).cloned();
        });
        let reply = checksum.map_or(Reply::Null, |checksum| Reply::Int(checksum.0 as i64));
        replies.push(result.map_or_else(Reply::Error, |()| reply));
    }
    Ok(Reply::Array(replies))
}

fn write(context: &mut dyn CommandContext, words: &[&[u8]]) -> Outcome<'static> {
    let mut replies = vec![read(context, words)?];
    let mut bytes = [context.random(), context.now_ms()]
        .map(u64::to_le_bytes)
        .concat();
    encode(&replies[0], Protocol::Resp3, &mut bytes);
    for key in keys_of(words).filter(|key| key.ends_with(VALUE_KEY_SUFFIX)) {
        let create = || Custom::new(&CHECKSUM_TYPE, Box::new(Checksum(0)));
        let result = context.update_value(key, &CHECKSUM_TYPE, &create, &mut |value| {
            value.change(|sum: &mut Checksum| sum.0 = xxh3_64_with_seed(&bytes, sum.0));
        });
        replies.push(result.map_or_else(Reply::Error, |()| Reply::Ok));
    }
    Ok(Reply::Array(replies))
}
