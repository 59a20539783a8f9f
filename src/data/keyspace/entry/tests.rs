//! Tests of entries against a simple model under random changes.

use crate::data::value::{EncodingLimits, Hash, List, ValueVariant};
use crate::rt::memory::round_up_to_size_class;
use crate::rt::test_rng::TestRng;

use super::shape::{INLINE_BYTES_MAX, unpack_version};
use super::*;

impl TestRng {
    /// Random bytes, with a length near one of the thresholds at which an entry's layout changes.
    fn random_bytes(&mut self) -> Vec<u8> {
        let around = [
            0,
            1,
            22,
            48,
            62,
            109,
            110,
            300,
            INLINE_BYTES_MAX as u64,
            5000,
        ];
        let length = around[self.below(10) as usize] + self.below(3);
        (0..length).map(|_| b'a' + self.below(26) as u8).collect()
    }

    fn random_number(&mut self) -> i64 {
        let sign = [1, -1][self.below(2) as usize];
        let bits = self.below(64) as u32;
        (1i64 << bits)
            .wrapping_sub(self.below(3) as i64)
            .wrapping_mul(sign)
    }

    fn random_expiry(&mut self) -> u64 {
        let (near, span) = (EXPIRY_EPOCH_MS, 1 << 40);
        let times = [
            0,
            1,
            near - 1,
            near,
            near + span - 1,
            near + span,
            u64::MAX >> 1,
        ];
        times[self.below(7) as usize]
    }

    /// A random version. Its log index and write position may each be too large for the header word.
    fn random_version(&mut self) -> u64 {
        let index = [7, (1 << 36) - 1, 1 << 36, (1 << 40) - 1][self.below(4) as usize];
        let write = [0, 4095, 4096, 0xFF_FFFF][self.below(4) as usize];
        index << 24 | write
    }

    fn random_clock(&mut self) -> AccessClock {
        AccessClock::from_idle_time(self.below(1 << 31) * 1000, 0)
    }

    fn random_value(&mut self) -> Value {
        match self.below(6) {
            0 => Value::String(Text::from_int(self.random_number())),
            1 => Value::String(Text::from_bytes_detect_int(
                self.random_number().to_string().as_bytes(),
            )),
            2 => {
                let mut text = Text::from_bytes(&self.random_bytes());
                text.make_mut().push(b'!');
                Value::String(text)
            }
            3 => {
                let mut list = List::default();
                list.push_back(&self.random_bytes());
                list.into_value()
            }
            4 => {
                let mut hash = Hash::default();
                hash.insert(&self.random_bytes(), b"value", &EncodingLimits::default());
                hash.into_value()
            }
            _ => Value::String(Text::from_bytes(&self.random_bytes())),
        }
    }
}

fn serialize(value: &Value) -> Vec<u8> {
    let mut out = value.view().encoding().as_bytes().to_vec();
    value.serialize(&mut out);
    out
}

/// An entry's expected content.
struct Model {
    key: Vec<u8>,
    value: Value,
    meta: EntryMeta,
}

impl Model {
    fn check(&self, entry: &mut Entry) {
        let view = entry.view();
        assert_eq!(view.key(), self.key);
        assert_eq!(view.meta(), self.meta);
        assert_eq!(serialize(&view.value().to_value()), serialize(&self.value));
        assert_eq!(
            view.string().is_some(),
            matches!(self.value, Value::String(_))
        );
        assert!(view.allocated_bytes() >= self.key.len() + WORD_BYTES);
        let key = self.key.clone();
        let serialized = entry.with_value(|name, value| (name == key).then(|| serialize(value)));
        assert_eq!(serialized, Some(serialize(&self.value)));
    }
}

/// Applies one random change to model and entry. Returns the size change, if the entry reports one.
fn apply_random_change(rng: &mut TestRng, model: &mut Model, entry: &mut Entry) -> Option<isize> {
    match rng.below(8) {
        0 => {
            model.meta.version = rng.random_version();
            Some(entry.set_version(model.meta.version))
        }
        1 => {
            model.meta.expires_at_ms = rng.random_expiry();
            Some(entry.set_expiry(model.meta.expires_at_ms))
        }
        2 => {
            let clock = rng.random_clock();
            model.meta.clock = Some(clock);
            Some(entry.set_clock(clock))
        }
        3 | 4 => {
            (model.value, model.meta.expires_at_ms) = (rng.random_value(), rng.random_expiry());
            Some(entry.set(model.value.clone(), model.meta.expires_at_ms))
        }
        5 => {
            let bytes = rng.random_bytes();
            (model.value, model.meta.expires_at_ms) =
                (Value::String(Text::from_bytes_detect_int(&bytes)), 0);
            Some(entry.set_string(&bytes))
        }
        6 => {
            if let Value::String(text) = &mut model.value {
                text.make_mut().push(b'+');
                entry.text_mut().make_mut().push(b'+');
            }
            None
        }
        _ => {
            if let Value::List(list) = &mut model.value {
                list.push_back(b"more");
                entry.structure_mut::<List>().unwrap().push_back(b"more");
            }
            assert!(entry.structure_mut::<crate::data::value::Set>().is_none());
            None
        }
    }
}

#[test]
fn an_entry_matches_its_model_under_random_changes() {
    let rounds = if cfg!(miri) { 20 } else { 3000 };
    for seed in 0..rounds {
        let mut rng = TestRng(seed);
        let mut model = Model {
            key: rng.random_bytes(),
            value: rng.random_value(),
            meta: EntryMeta {
                version: rng.random_version(),
                expires_at_ms: rng.random_expiry(),
                clock: [None, Some(rng.random_clock())][rng.below(2) as usize],
            },
        };
        let mut entry = Entry::new(&model.key, model.value.clone(), model.meta);
        model.check(&mut entry);
        for _ in 0..12 {
            let before = entry.view().allocated_bytes();
            let grown = apply_random_change(&mut rng, &mut model, &mut entry);
            if let Some(grown) = grown {
                assert_eq!(
                    before.wrapping_add_signed(grown),
                    entry.view().allocated_bytes()
                );
            }
            model.check(&mut entry);
        }
        // Drop the entry here, drop it on another thread, or extract its value.
        match seed % 3 {
            0 => drop(entry),
            1 => {
                // SAFETY: the address comes directly from `into_address`.
                let entry = unsafe { Entry::from_address(entry.into_address()) };
                std::thread::spawn(move || drop(entry)).join().unwrap();
            }
            _ => {
                let (value, expires_at_ms) = entry.into_value();
                assert_eq!(serialize(&value), serialize(&model.value));
                assert_eq!(expires_at_ms, model.meta.expires_at_ms);
            }
        }
    }
}

#[test]
fn packed_versions_round_trip() {
    let mut rng = TestRng(1);
    for _ in 0..1000 {
        let version = rng.below(1 << 31) << 33 | rng.below(1 << 31) << 10 | rng.below(1 << 10);
        assert_eq!(unpack_version(pack_version(version)), version);
    }
    let last = ((1 << 36) - 1) << 24 | 4095;
    assert!(!is_wide_version(last) && is_wide_version(last + 1));
}

/// The 16-byte key and 32-byte value are the sizes used in the memory-per-key benchmark.
#[test]
fn a_short_string_with_expiry_and_clock_fits_in_64_bytes() {
    let meta = EntryMeta::with_version(1 << 50);
    let mut entry = Entry::from_string(&[b'k'; 16], &[b'v'; 32], meta);
    assert_eq!(entry.view().allocated_bytes(), round_up_to_size_class(56));
    entry.set_expiry(1_800_000_000_000);
    entry.set_clock(AccessClock::from_idle_time(0, 0));
    assert_eq!(entry.view().allocated_bytes(), 64);
}
