//! Properties of collections under any sequence of operations.
//!
//! - Content and order match those of a plain vector with `swap_remove`, across all encoding changes.
//! - A deserialized copy equals the original, and stays equal under the same operations.

use std::collections::HashMap;

use quorate::data::value::{
    ByteReader, EncodingLimits, Hash, List, Set, SortedSet, Value, ValueVariant,
};

/// The most members that one step adds or removes: enough to cross every encoding threshold.
const MEMBERS_PER_STEP_MAX: usize = 400;

/// The reference model of a hash, set or sorted set: name-value pairs, in the order that insertions and `swap_remove`
/// produce.
#[derive(Default)]
struct Model {
    members: Vec<(Vec<u8>, Vec<u8>)>,
    positions: HashMap<Vec<u8>, usize>,
}

impl Model {
    fn insert(&mut self, name: &[u8], value: &[u8]) -> bool {
        if let Some(slot) = self.positions.get(name) {
            self.members[*slot].1 = value.to_vec();
            return false;
        }
        self.positions.insert(name.to_vec(), self.members.len());
        self.members.push((name.to_vec(), value.to_vec()));
        true
    }

    fn remove(&mut self, name: &[u8]) -> bool {
        let Some(slot) = self.positions.remove(name) else {
            return false;
        };
        self.members.swap_remove(slot);
        if let Some((moved, _)) = self.members.get(slot) {
            self.positions.insert(moved.clone(), slot);
        }
        true
    }
}

/// A collection under test.
trait TestedCollection: ValueVariant + Clone + Default + 'static {
    fn put(&mut self, name: &[u8], value: &[u8]) -> bool;
    fn remove(&mut self, name: &[u8]) -> bool;
    fn members(&self) -> Vec<(Vec<u8>, Vec<u8>)>;
    fn contains_pair(&self, name: &[u8], value: &[u8]) -> bool;
    /// Checks the type's other accessors against the model.
    fn check_against_model(&self, model: &Model);
}

/// Derives a sorted set score from the bytes of a value.
fn score_from_value(value: &[u8]) -> f64 {
    let number = value
        .iter()
        .fold(0u32, |sum, byte| sum * 31 % 9973 + *byte as u32);
    f64::from(number) / if number % 3 == 0 { 4.0 } else { 1.0 } - 2000.0
}

impl TestedCollection for Hash {
    fn put(&mut self, name: &[u8], value: &[u8]) -> bool {
        self.insert(name, value, &EncodingLimits::default())
    }

    fn remove(&mut self, name: &[u8]) -> bool {
        Hash::remove(self, name)
    }

    fn members(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let fields = self.iter();
        fields
            .map(|(name, value)| (name.to_vec(), value.to_vec()))
            .collect()
    }

    fn contains_pair(&self, name: &[u8], value: &[u8]) -> bool {
        self.get(name) == Some(value)
    }

    fn check_against_model(&self, model: &Model) {
        assert_eq!(self.len(), model.members.len());
        let last = model.members.last();
        let last = last.map(|(name, value)| (&name[..], &value[..]));
        assert_eq!(
            self.len().checked_sub(1).and_then(|at| self.get_index(at)),
            last
        );
    }
}

impl TestedCollection for Set {
    fn put(&mut self, name: &[u8], _: &[u8]) -> bool {
        self.insert(name, &EncodingLimits::default())
    }

    fn remove(&mut self, name: &[u8]) -> bool {
        Set::remove(self, name)
    }

    fn members(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let members = self.iter();
        members
            .map(|member| (member.to_bytes().into_owned(), Vec::new()))
            .collect()
    }

    fn contains_pair(&self, name: &[u8], _: &[u8]) -> bool {
        self.contains(name)
    }

    fn check_against_model(&self, model: &Model) {
        assert_eq!(self.len(), model.members.len());
        for (index, (name, _)) in model.members.iter().enumerate().step_by(7) {
            let member = self.get_index(index).map(|member| member.to_bytes());
            assert_eq!(member.as_deref(), Some(&name[..]));
        }
    }
}

impl TestedCollection for SortedSet {
    fn put(&mut self, name: &[u8], value: &[u8]) -> bool {
        self.insert(name, score_from_value(value), &EncodingLimits::default())
            .is_none()
    }

    fn remove(&mut self, name: &[u8]) -> bool {
        SortedSet::remove(self, name).is_some()
    }

    fn members(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let members = self.iter();
        members
            .map(|(name, score)| (name.to_vec(), score.to_le_bytes().to_vec()))
            .collect()
    }

    fn contains_pair(&self, name: &[u8], value: &[u8]) -> bool {
        self.score(name) == Some(score_from_value(value))
    }

    fn check_against_model(&self, model: &Model) {
        let members = model.members.iter();
        let mut ranked: Vec<_> = members
            .map(|(name, value)| (&name[..], score_from_value(value)))
            .collect();
        ranked.sort_by(|a, b| a.1.total_cmp(&b.1).then_with(|| a.0.cmp(b.0)));
        assert!(self.range(0, usize::MAX).eq(ranked.iter().copied()));
        for (rank, (name, score)) in ranked.iter().enumerate().step_by(11) {
            assert_eq!(self.rank(name), Some((rank, *score)));
            let below = self.partition_point(|_, other| other < *score);
            assert!(below <= rank && ranked[below].1 == *score);
        }
    }
}

/// The member name for `number`: an integer, a short string or a long one, depending on `kind`.
fn member_name(kind: u8, number: usize) -> Vec<u8> {
    match kind % 8 {
        0..4 => format!("{}", number as i64 * 37 - 5000).into_bytes(),
        4..7 => format!("name{number}").into_bytes(),
        _ => format!("{number:0width$}", width = number % 700).into_bytes(),
    }
}

/// Interprets `data` as operations of 4 bytes each. The first byte selects the collection type.
///
/// # Panics
/// When one of the properties above does not hold.
pub fn check(data: &[u8]) {
    let Some((kind, steps)) = data.split_first() else {
        return;
    };
    match kind % 4 {
        0 => check_member_collection::<Hash>(*kind, steps),
        1 => check_member_collection::<Set>(*kind, steps),
        2 => check_member_collection::<SortedSet>(*kind, steps),
        _ => check_list(steps),
    }
}

fn round_trip<K: ValueVariant + Clone + 'static>(collection: &K) -> K {
    let mut encoded = Vec::new();
    let value = collection.clone().into_value();
    value.serialize(&mut encoded);
    let decoded = Value::deserialize(&mut ByteReader::new(&encoded)).unwrap();
    assert_eq!(decoded.view().encoding(), value.view().encoding());
    let decoded: &dyn std::any::Any = match &decoded {
        Value::List(list) => list,
        Value::Set(set) => set,
        Value::Hash(hash) => hash,
        Value::SortedSet(set) => set,
        other => other,
    };
    decoded.downcast_ref::<K>().unwrap().clone()
}

fn check_member_collection<S: TestedCollection>(kind: u8, steps: &[u8]) {
    let (mut live, mut replica, mut model) = (S::default(), S::default(), Model::default());
    for [action, low, high, length] in steps.as_chunks::<4>().0 {
        let start = usize::from(*low) + usize::from(*high) % 8 * 256;
        let run = match action % 8 {
            0..5 => 1,
            _ => usize::from(*length) * MEMBERS_PER_STEP_MAX / 255,
        };
        let removes = action / 8 % 5 < 2;
        for number in start..start + run {
            let name = member_name(kind / 4, number);
            let value = vec![*length; usize::from(*length) % 70];
            if removes {
                let existed = model.remove(&name);
                assert_eq!(live.remove(&name), existed);
                assert_eq!(replica.remove(&name), existed);
            } else {
                let is_new = model.insert(&name, &value);
                assert_eq!(live.put(&name, &value), is_new);
                assert_eq!(replica.put(&name, &value), is_new);
                assert!(live.contains_pair(&name, &value));
            }
        }
        if action / 64 == 0 {
            replica = round_trip(&live);
        }
    }
    let found = live.members();
    let names = found.iter().map(|(name, _)| name);
    assert!(names.eq(model.members.iter().map(|(name, _)| name)));
    let mut pairs = model.members.iter();
    assert!(pairs.all(|(name, value)| live.contains_pair(name, value)));
    assert_eq!(replica.members(), found);
    live.check_against_model(&model);
    replica.check_against_model(&model);
}

fn check_list(steps: &[u8]) {
    let (mut list, mut model) = (List::default(), Vec::<Vec<u8>>::new());
    for [action, low, high, length] in steps.as_chunks::<4>().0 {
        let random = usize::from(*low) + usize::from(*high) * 256;
        let index = random % (model.len() + 1);
        let element = vec![b'a' + low % 3; usize::from(*length) * usize::from(*length) / 64];
        match action % 16 {
            0..3 => {
                list.push_back(&element);
                model.push(element);
            }
            3..6 => {
                list.push_front(&element);
                model.insert(0, element);
            }
            6..9 => {
                list.insert(index, &element);
                model.insert(index, element);
            }
            9 => {
                assert_eq!(list.set(index, &element), index < model.len());
                model
                    .get_mut(index)
                    .into_iter()
                    .for_each(|slot| slot.clone_from(&element));
            }
            10 => {
                let popped = list.pop_back().map(|text| text.as_bytes().into_owned());
                assert_eq!(popped, model.pop());
            }
            11 => {
                let popped = list.pop_front().map(|text| text.as_bytes().into_owned());
                assert_eq!(popped, (!model.is_empty()).then(|| model.remove(0)));
            }
            12 => {
                let end = (index + usize::from(*length)).min(model.len());
                list.trim(index, end);
                model = model[index..end].to_vec();
            }
            13 => {
                let element = model.get(index).cloned().unwrap_or_default();
                let matches = model.iter().filter(|other| **other == element).count();
                assert_eq!(
                    list.remove_equal(&element, usize::MAX, *length > 99),
                    matches
                );
                model.retain(|other| *other != element);
            }
            _ => {
                for number in 0..usize::from(*length) {
                    list.push_back(number.to_string().as_bytes());
                    model.push(number.to_string().into_bytes());
                }
            }
        }
        list.update_encoding(&EncodingLimits::default());
        assert_eq!(list.len(), model.len());
        assert_eq!(list.get(index), model.get(index).map(Vec::as_slice));
    }
    let elements = || model.iter().map(Vec::as_slice);
    assert!(list.iter().eq(elements()) && list.iter().rev().eq(elements().rev()));
    assert!(round_trip(&list).iter().eq(elements()));
    let half = model.len() / 2;
    assert!(list.range(half, half + 9).eq(elements().skip(half).take(9)));
}
