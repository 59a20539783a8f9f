//! The list, set, hash and sorted set commands of the reference model that the crash tests compare the node with.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{
    Bytes, CommandResult, Content, Deadline, ExpectedReply, KeyState, Model, WrongType,
    parse_number,
};
use crate::kit::{Value, bulk, ok};

/// Defines a method that returns the collection of one type at a key, and creates an empty one if the key is missing.
macro_rules! define_collection_accessor {
    ($name:ident, $variant:ident, $type:ty) => {
        fn $name(&mut self, key: &[u8]) -> Result<&mut $type, WrongType> {
            let empty = || KeyState {
                content: Content::$variant(Default::default()),
                deadline: Deadline::Never,
            };
            match &mut self.keys.entry(key.to_vec()).or_insert_with(empty).content {
                Content::$variant(collection) => Ok(collection),
                _ => Err(WrongType),
            }
        }
    };
}

impl Model {
    define_collection_accessor!(list_mut, List, VecDeque<Bytes>);
    define_collection_accessor!(set_mut, Set, BTreeSet<Bytes>);
    define_collection_accessor!(hash_mut, Hash, BTreeMap<Bytes, Bytes>);
    define_collection_accessor!(sorted_set_mut, SortedSet, BTreeMap<Bytes, i64>);

    pub(super) fn collection_command(&mut self, name: &str, args: &[&[u8]]) -> CommandResult {
        let outcome = match name.as_bytes()[0] {
            b'H' => self.hash_command(name, args),
            b'Z' => self.sorted_set_command(name, args),
            b'S' => self.set_command(name, args),
            _ => self.list_command(name, args),
        };
        // Remove empty collections: those that a lookup created, and those that the command emptied.
        args.iter().for_each(|arg| self.remove_if_empty(arg));
        outcome
    }

    fn list_command(&mut self, name: &str, args: &[&[u8]]) -> CommandResult {
        Ok(match (name, args) {
            ("RPUSH", [key, items @ ..]) => {
                let list = self.list_mut(key)?;
                list.extend(items.iter().map(|item| item.to_vec()));
                list.len().into()
            }
            ("LPUSH", [key, items @ ..]) => {
                let list = self.list_mut(key)?;
                items.iter().for_each(|item| list.push_front(item.to_vec()));
                list.len().into()
            }
            ("LPOP", [key]) => self.list_mut(key)?.pop_front().into(),
            ("RPOP", [key]) => self.list_mut(key)?.pop_back().into(),
            ("LTRIM", [key, b"0", last]) => {
                let keep = parse_number(last) as usize + 1;
                self.list_mut(key)?.truncate(keep);
                ExpectedReply::Value(ok())
            }
            ("LREM", [key, b"0", item]) => {
                let list = self.list_mut(key)?;
                let before = list.len();
                list.retain(|one| one != item);
                (before - list.len()).into()
            }
            ("LINSERT", [key, b"BEFORE", pivot, item]) => {
                let list = self.list_mut(key)?;
                match list.iter().position(|one| one == pivot) {
                    _ if list.is_empty() => 0i64.into(),
                    None => (-1i64).into(),
                    Some(index) => {
                        list.insert(index, item.to_vec());
                        list.len().into()
                    }
                }
            }
            ("LMOVE", [from, to, b"LEFT", b"RIGHT"]) => {
                let item = self.list_mut(from)?.pop_front();
                if let Some(item) = &item {
                    self.list_mut(to)?.push_back(item.clone());
                }
                item.into()
            }
            ("LRANGE", [key, b"0", b"-1"]) => {
                let items = self.list_mut(key)?.iter().map(bulk).collect();
                ExpectedReply::Value(Value::Array(items))
            }
            _ => unreachable!("{name} with {} arguments", args.len()),
        })
    }

    fn set_command(&mut self, name: &str, args: &[&[u8]]) -> CommandResult {
        Ok(match (name, args) {
            ("SADD", [key, members @ ..]) => {
                let set = self.set_mut(key)?;
                let new = members.iter().filter(|member| set.insert(member.to_vec()));
                new.count().into()
            }
            ("SREM", [key, members @ ..]) => {
                let set = self.set_mut(key)?;
                let removed = members.iter().filter(|member| set.remove(**member));
                removed.count().into()
            }
            ("SPOP", [key]) => {
                self.set_mut(key)?;
                ExpectedReply::RandomSetMember(key.to_vec())
            }
            ("SMOVE", [from, to, member]) => {
                let moved = self.set_mut(from)?.remove(*member);
                if moved {
                    self.set_mut(to)?.insert(member.to_vec());
                }
                moved.into()
            }
            ("SUNIONSTORE" | "SINTERSTORE" | "SDIFFSTORE", [to, one, other]) => {
                let (one, other) = (self.set_mut(one)?.clone(), self.set_mut(other)?.clone());
                let result = match name {
                    "SUNIONSTORE" => &one | &other,
                    "SINTERSTORE" => &one & &other,
                    _ => &one - &other,
                };
                let count = result.len();
                self.put_without_expiry(to, Content::Set(result));
                count.into()
            }
            _ => unreachable!("{name} with {} arguments", args.len()),
        })
    }

    fn hash_command(&mut self, name: &str, args: &[&[u8]]) -> CommandResult {
        Ok(match (name, args) {
            ("HSET", [key, pairs @ ..]) => {
                let hash = self.hash_mut(key)?;
                let new = pairs
                    .chunks(2)
                    .filter(|pair| hash.insert(pair[0].to_vec(), pair[1].to_vec()).is_none());
                new.count().into()
            }
            ("HSETNX", [key, field, value]) => {
                let hash = self.hash_mut(key)?;
                let new = !hash.contains_key(*field);
                if new {
                    hash.insert(field.to_vec(), value.to_vec());
                }
                new.into()
            }
            ("HDEL", [key, fields @ ..]) => {
                let hash = self.hash_mut(key)?;
                let removed = fields.iter().filter(|field| hash.remove(**field).is_some());
                removed.count().into()
            }
            ("HINCRBY", [key, field, by]) => {
                let hash = self.hash_mut(key)?;
                let old = hash.get(*field).map_or(0, |text| parse_number(text));
                let new = old + parse_number(by);
                hash.insert(field.to_vec(), new.to_string().into_bytes());
                new.into()
            }
            ("HGET", [key, field]) => self.hash_mut(key)?.get(*field).cloned().into(),
            _ => unreachable!("{name} with {} arguments", args.len()),
        })
    }

    fn sorted_set_command(&mut self, name: &str, args: &[&[u8]]) -> CommandResult {
        Ok(match (name, args) {
            ("ZADD", [key, pairs @ ..]) => {
                let members = self.sorted_set_mut(key)?;
                let new = pairs.chunks(2).filter(|pair| {
                    members
                        .insert(pair[1].to_vec(), parse_number(pair[0]))
                        .is_none()
                });
                new.count().into()
            }
            ("ZINCRBY", [key, by, member]) => {
                let score = self
                    .sorted_set_mut(key)?
                    .entry(member.to_vec())
                    .or_default();
                *score += parse_number(by);
                Some(score.to_string().into_bytes()).into()
            }
            ("ZREM", [key, removed @ ..]) => {
                let members = self.sorted_set_mut(key)?;
                let removed = removed
                    .iter()
                    .filter(|member| members.remove(**member).is_some());
                removed.count().into()
            }
            ("ZPOPMIN", [key]) => {
                let members = self.sorted_set_mut(key)?;
                // Of members with equal scores, the lexicographically smallest is popped, which is also the first in
                // the map.
                let least = members.iter().min_by_key(|(_, score)| **score);
                let mut reply = Vec::new();
                if let Some((member, score)) = least.map(|(member, score)| (member.clone(), *score))
                {
                    members.remove(&member);
                    reply = vec![Value::Bulk(member), bulk(score.to_string())];
                }
                ExpectedReply::Value(Value::Array(reply))
            }
            ("ZUNIONSTORE", [to, b"2", one, other]) => {
                let mut sum = self.sorted_set_mut(one)?.clone();
                for (member, score) in self.sorted_set_mut(other)?.clone() {
                    *sum.entry(member).or_default() += score;
                }
                let count = sum.len();
                self.put_without_expiry(to, Content::SortedSet(sum));
                count.into()
            }
            _ => unreachable!("{name} with {} arguments", args.len()),
        })
    }
}
