//! The string commands of the reference model that the crash tests compare the node with.

use super::{
    Bytes, CommandResult, Content, Deadline, ExpectedReply, KeyState, Model, WrongType,
    is_short_lived, parse_number,
};
use crate::kit::{Value, ok};

impl Model {
    pub(super) fn string_command(&mut self, name: &str, args: &[&[u8]]) -> CommandResult {
        Ok(match (name, args) {
            ("GET", [key]) if is_short_lived(key) => ExpectedReply::Anything,
            ("GET", [key]) => self.get_string(key)?.into(),
            ("SET", [key, value, options @ ..]) => self.set_with_options(key, value, options),
            ("APPEND", [key, tail]) => {
                let mut bytes = self.get_string(key)?.unwrap_or_default();
                bytes.extend_from_slice(tail);
                self.put_string_keeping_expiry(key, bytes).into()
            }
            ("SETRANGE", [key, offset, patch]) => {
                let mut bytes = self.get_string(key)?.unwrap_or_default();
                let offset = parse_number(offset) as usize;
                if patch.is_empty() {
                    return Ok(bytes.len().into());
                }
                bytes.resize(bytes.len().max(offset + patch.len()), 0);
                bytes[offset..offset + patch.len()].copy_from_slice(patch);
                self.put_string_keeping_expiry(key, bytes).into()
            }
            ("GETSET", [key, value]) => {
                let old = self.get_string(key)?;
                self.put_without_expiry(key, Content::String(value.to_vec()));
                old.into()
            }
            ("GETDEL", [key]) => {
                let old = self.get_string(key)?;
                self.keys.remove(*key);
                old.into()
            }
            ("MSET", pairs) => {
                self.set_pairs(pairs);
                ExpectedReply::Value(ok())
            }
            ("MSETNX", pairs) => {
                let free = !pairs.chunks(2).any(|pair| self.keys.contains_key(pair[0]));
                if free {
                    self.set_pairs(pairs);
                }
                free.into()
            }
            ("MGET", keys) => {
                let one = |key: &&[u8]| match self.get_string(key) {
                    Ok(Some(bytes)) => Value::Bulk(bytes),
                    Ok(None) | Err(WrongType) => Value::Nil,
                };
                ExpectedReply::Value(Value::Array(keys.iter().map(one).collect()))
            }
            // Other connections increment this key too.
            ("INCRBY", [b"shared:ticks", _]) => ExpectedReply::Anything,
            ("INCRBY", [key, by]) => {
                let old = self
                    .get_string(key)?
                    .map_or(0, |bytes| parse_number(&bytes));
                let new = old + parse_number(by);
                self.put_string_keeping_expiry(key, new.to_string().into_bytes());
                new.into()
            }
            _ => unreachable!("{name} with {} arguments", args.len()),
        })
    }

    fn set_with_options(&mut self, key: &[u8], value: &[u8], options: &[&[u8]]) -> ExpectedReply {
        let content = Content::String(value.to_vec());
        let exists = self.keys.contains_key(key);
        match options {
            [] => self.put_without_expiry(key, content),
            [b"NX"] if exists => return ExpectedReply::Value(Value::Nil),
            [b"XX"] if !exists => return ExpectedReply::Value(Value::Nil),
            [b"NX"] | [b"XX"] => self.put_without_expiry(key, content),
            [b"KEEPTTL"] => match self.keys.get_mut(key) {
                Some(entry) => entry.content = content,
                None => self.put_without_expiry(key, content),
            },
            [b"PXAT", at_ms] => {
                let deadline = Deadline::At(parse_number(at_ms) as u64);
                self.keys
                    .insert(key.to_vec(), KeyState { content, deadline });
            }
            _ => unreachable!("options of SET"),
        }
        ExpectedReply::Value(ok())
    }

    fn set_pairs(&mut self, pairs: &[&[u8]]) {
        for pair in pairs.chunks(2) {
            self.put_without_expiry(pair[0], Content::String(pair[1].to_vec()));
        }
    }

    fn get_string(&self, key: &[u8]) -> Result<Option<Bytes>, WrongType> {
        match self.keys.get(key).map(|entry| &entry.content) {
            None => Ok(None),
            Some(Content::String(bytes)) => Ok(Some(bytes.clone())),
            Some(_) => Err(WrongType),
        }
    }

    /// Replaces a string and keeps its expiry. Returns the new length.
    fn put_string_keeping_expiry(&mut self, key: &[u8], bytes: Bytes) -> usize {
        let length = bytes.len();
        match self.keys.get_mut(key) {
            Some(entry) => entry.content = Content::String(bytes),
            None => self.put_without_expiry(key, Content::String(bytes)),
        }
        length
    }
}
