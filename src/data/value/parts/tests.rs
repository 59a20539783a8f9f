//! Tests that a value written in parts, while it changes, is the value at the snapshot's start.

use super::*;
use crate::data::value::chunk::{self, ChunkReader, EntryHead, Record, ValueStart};
use crate::data::value::{
    Bloom, ByteReader, ConsumerGroup, EncodingLimits, Hash, Json, List, PartJoiner, Set, SortedSet,
    Stream, StreamId, StreamRules, Text, TrimOptions, TrimThreshold, Value, ValueBuilder,
    ValueVariant,
};
use crate::rt::test_rng::{TestRng, scaled_rounds};

const NAMES: u64 = 6000;

/// A value type under random commands.
pub trait Subject: ValueVariant + Clone {
    fn new() -> Self;

    /// Runs a random command, which mostly adds data if `grows`, and otherwise mostly removes some.
    fn mutate(&mut self, rng: &mut TestRng, grows: bool);
}

fn name(rng: &mut TestRng) -> Vec<u8> {
    format!("name {}", rng.below(NAMES)).into_bytes()
}

fn content(rng: &mut TestRng) -> Vec<u8> {
    let len = if rng.below(500) == 0 { 5000 } else { 40 };
    vec![rng.below(256) as u8; rng.below(len) as usize]
}

fn adds(rng: &mut TestRng, grows: bool) -> bool {
    rng.below(10) < if grows { 8 } else { 1 }
}

impl Subject for Text {
    fn new() -> Self {
        Text::from_bytes(&[7; 200_000])
    }

    fn mutate(&mut self, rng: &mut TestRng, _: bool) {
        let (start, byte) = (
            rng.below(self.len() as u64 + 9) as usize,
            rng.below(256) as u8,
        );
        match rng.below(3000) {
            0 => self.make_mut().reverse(),
            1 => drop(self.assign(&vec![byte; self.len()])),
            2..100 => self.append(&content(rng)),
            _ => self.update(start..start + rng.below(20) as usize, |bytes| {
                bytes.fill(byte)
            }),
        }
    }
}

impl Subject for Set {
    fn new() -> Self {
        Set::default()
    }

    fn mutate(&mut self, rng: &mut TestRng, grows: bool) {
        if adds(rng, grows) {
            self.insert(&name(rng), &EncodingLimits::default());
        } else if rng.below(2) == 0 {
            self.remove(&name(rng));
        } else {
            self.remove_at(rng.below(self.len() as u64 + 1) as usize);
        }
    }
}

impl Subject for SortedSet {
    fn new() -> Self {
        SortedSet::default()
    }

    fn mutate(&mut self, rng: &mut TestRng, grows: bool) {
        if adds(rng, grows) {
            self.insert(&name(rng), rng.below(99) as f64, &EncodingLimits::default());
        } else {
            self.remove_at(rng.below(self.len() as u64 + 1) as usize);
        }
    }
}

impl Subject for Hash {
    fn new() -> Self {
        Hash::default()
    }

    fn mutate(&mut self, rng: &mut TestRng, grows: bool) {
        if rng.below(3) == 0 {
            let at_ms = (rng.below(4) > 0).then(|| 1 + rng.below(999));
            self.set_expiry(&name(rng), at_ms);
        } else if adds(rng, grows) {
            self.insert(&name(rng), &content(rng), &EncodingLimits::default());
        } else if let Some((field, _)) = self.get_index(rng.below(self.len() as u64 + 1) as usize) {
            self.remove(&Vec::from(field));
        }
    }
}

impl Subject for List {
    fn new() -> Self {
        List::default()
    }

    fn mutate(&mut self, rng: &mut TestRng, grows: bool) {
        let (index, element) = (rng.below(self.len() as u64 + 1) as usize, content(rng));
        match (adds(rng, grows), rng.below(200)) {
            (true, 0..50) => self.push_front(&element),
            (true, 50..100) => self.push_back(&element),
            (true, 100..150) => self.insert(index, &element),
            (true, _) => drop(self.set(index, &element)),
            (false, 0) if !grows => self.trim(index / 10, self.len() - index / 10),
            (false, 1..5) => drop(self.remove_equal(&element, 99, index % 2 == 0)),
            (false, 5) => drop(self.remove_equal(b"", usize::MAX, false)),
            (false, 6..100) => drop(self.pop_front()),
            (false, _) => drop(self.pop_back()),
        }
    }
}

impl Subject for Stream {
    fn new() -> Self {
        let mut stream = Stream::default();
        stream.put_group(b"a", ConsumerGroup::default());
        stream.put_group(b"b", ConsumerGroup::default());
        stream
    }

    fn mutate(&mut self, rng: &mut TestRng, grows: bool) {
        let last_ms = self.last_id().ms;
        let [id, next] = [rng.below(last_ms + 1), last_ms + 1].map(|ms| StreamId { ms, seq: 0 });
        let (group, consumer) = ([b'a' + rng.below(2) as u8], [rng.below(9) as u8]);
        match (adds(rng, grows), rng.below(200)) {
            (true, 0..150) => {
                let (value, limits) = (content(rng), EncodingLimits::default());
                self.append(next, [(&b"f"[..], &value[..])].into_iter(), &limits);
                let (producer, iid) = (name(rng), name(rng));
                self.idempotency_mut()
                    .record(&producer[..7.min(producer.len())], &iid, next);
            }
            (true, 150..180) => drop(self.deliver(&group, &consumer, 9, true, 5, StreamRules::V2)),
            (true, _) => {
                let deliveries = 1 << rng.below(40);
                self.update_group(&group, |group| {
                    group.assign(&consumer, id, 7, deliveries, 8)
                });
            }
            (false, 0) if !grows => drop(self.trim(self.plan_trim(&TrimOptions {
                threshold: TrimThreshold::MaxLen(self.len() * 3 / 4),
                is_approximate: false,
                limit: usize::MAX,
                references: Default::default(),
            }))),
            (false, 1) if !grows => drop(self.update_group(&group, |group| {
                group.remove_consumer(&consumer);
            })),
            (false, 2) if !grows && rng.below(9) == 0 => {
                self.put_group(&group, ConsumerGroup::default());
            }
            (false, 3..20) => drop(self.update_group(&group, |group| group.release(id, 1))),
            (false, 20..25) => drop(self.update_group(&group, |group| group.oldest_pending(9, 5))),
            (false, 25..100) => drop(self.delete(id)),
            (false, _) => self.remove_from_pending_lists(id),
        }
    }
}

pub fn serialized(value: &Value) -> Vec<u8> {
    let mut bytes = Vec::new();
    value.serialize(&mut bytes);
    bytes
}

pub fn grown<K: Subject>(rng: &mut TestRng) -> K {
    let mut value = K::new();
    (0..12_000).for_each(|_| value.mutate(rng, true));
    value
}

/// A running snapshot with its output.
pub struct Run {
    snapshot: ValueSnapshot,
    sink: Arc<PartSink>,
    joiner: PartJoiner,
}

impl Run {
    pub fn start(value: &mut impl ValueVariant) -> Run {
        let sink = Arc::<PartSink>::default();
        let mut snapshot = ValueSnapshot::new(1, sink.clone());
        value.add_to_snapshot(&mut snapshot).unwrap();
        let head = EntryHead {
            db: 0,
            key: b"key",
            expires_at_ms: 0,
            version: 1,
        };
        let (mut joiner, mut chunk) = (PartJoiner::default(), vec![chunk::CHUNK_VERSION]);
        let (id, value_len) = (1, None);
        chunk::put_value_start(
            &mut chunk,
            ValueStart {
                id,
                head,
                value_len,
            },
        );
        joiner.join(&chunk);
        Run {
            snapshot,
            sink,
            joiner,
        }
    }

    /// Writes one slice. Returns the serialized value once it is complete.
    fn step(&mut self, limit: usize) -> Option<Vec<u8>> {
        let mut chunk = vec![chunk::CHUNK_VERSION];
        self.sink.drain_into(&mut chunk);
        let limit = chunk.len() + limit;
        let is_done = self.snapshot.write(limit, &mut chunk);
        let chunk = self.joiner.join(&chunk);
        match ChunkReader::new(&chunk).unwrap().next_record().unwrap() {
            Some((Record::Entry(entry), _)) if is_done => Some(entry.value.to_vec()),
            None if !is_done => None,
            other => panic!("{other:?}"),
        }
    }

    pub fn finish(mut self) -> Value {
        let bytes = std::iter::repeat_with(|| self.step(4000)).flatten().next();
        Value::deserialize(&mut ByteReader::new(&bytes.unwrap())).unwrap()
    }
}

/// Takes several snapshots of one value, and compares it with a twin that gets the same commands and no snapshot.
fn check_snapshots_during_changes<K: Subject>() {
    for seed in 0..scaled_rounds(2) {
        let mut rng = TestRng(seed);
        let mut value: K = grown(&mut rng);
        let mut twin = value.clone();
        // In the last round the value shrinks to its packed form.
        for (grows, commands_per_slice) in [(true, 3), (false, 10), (true, 200), (false, 9000)] {
            let expected = serialized(&twin.clone().into_value());
            let (mut run, mut slices) = (Run::start(&mut value), 0);
            let bytes = loop {
                for _ in 0..commands_per_slice * usize::from(slices < 3 || commands_per_slice < 999)
                {
                    twin.mutate(&mut TestRng(rng.0), grows);
                    value.mutate(&mut rng, grows);
                }
                slices += 1;
                if let Some(bytes) = run.step(2000) {
                    break bytes;
                }
            };
            assert!(slices > 1 || commands_per_slice > 100, "{slices} slices");
            assert_eq!(bytes.len(), expected.len());
            let whole = Value::deserialize(&mut ByteReader::new(&bytes)).unwrap();
            assert!(serialized(&whole) == expected, "seed {seed}");
            let mut builder = ValueBuilder::default();
            let mut parts = bytes.chunks(1 + rng.below(3000) as usize);
            parts.try_for_each(|part| builder.push(part)).unwrap();
            assert!(serialized(&builder.finish().unwrap()) == expected);
        }
        assert!(serialized(&value.into_value()) == serialized(&twin.into_value()));
    }
}

#[test]
fn a_string_is_written_as_it_was() {
    check_snapshots_during_changes::<Text>();
}

#[test]
fn a_set_is_written_as_it_was() {
    check_snapshots_during_changes::<Set>();
}

#[test]
fn a_sorted_set_is_written_as_it_was() {
    check_snapshots_during_changes::<SortedSet>();
}

#[test]
fn a_hash_with_expiring_fields_is_written_as_it_was() {
    check_snapshots_during_changes::<Hash>();
}

#[test]
fn a_list_is_written_as_it_was() {
    check_snapshots_during_changes::<List>();
}

#[test]
fn a_stream_with_groups_and_producers_is_written_as_it_was() {
    check_snapshots_during_changes::<Stream>();
}

#[test]
fn a_changing_document_is_written_as_it_was() {
    check_snapshots_during_changes::<Json>();
}

#[test]
fn a_changing_bloom_filter_is_written_as_it_was() {
    check_snapshots_during_changes::<Bloom>();
}

#[test]
fn a_value_may_change_and_be_freed_on_another_thread() {
    fn check<K: Subject + Send + 'static>() {
        let mut rng = TestRng(5);
        let mut value: K = grown(&mut rng);
        let expected = serialized(&value.clone().into_value());
        let run = Run::start(&mut value);
        let other_shard =
            std::thread::spawn(move || (0..500).for_each(|_| value.mutate(&mut rng, false)));
        assert!(serialized(&run.finish()) == expected);
        other_shard.join().unwrap();
    }
    check::<Text>();
    check::<SortedSet>();
    check::<Hash>();
    check::<List>();
    check::<Stream>();
    check::<Json>();
    check::<Bloom>();
}

#[test]
fn a_change_saves_only_the_parts_that_it_touches() {
    let mut list = List::default();
    (0..50_000).for_each(|n| list.push_back(format!("element {n}").as_bytes()));
    let expected = serialized(&list.clone().into_value());
    let mut run = Run::start(&mut list);
    list.pop_front();
    list.push_back(b"new");
    assert_eq!(list.remove_equal(b"element 40000", 0x7fff, false), 1);
    list.trim(10_000, 20_000);
    assert!((1..20_000).contains(&run.sink.saved_bytes()));
    let retained_bytes = run.sink.retained_bytes();
    assert!(retained_bytes > list.heap_bytes());
    assert_eq!(run.step(100_000), None);
    assert!(run.sink.retained_bytes() < retained_bytes - 50_000);
    assert!(serialized(&run.finish()) == expected);
}

#[test]
fn the_first_change_in_place_does_not_copy_a_string() {
    let mut text = <Text as Subject>::new();
    let expected = serialized(&text.clone().into_value());
    let run = Run::start(&mut text);
    text.update(5..6, |byte| byte[0] = 1);
    assert_eq!((text.as_bytes()[5], run.sink.retained_bytes()), (1, 0));
    assert!(serialized(&run.finish()) == expected);
}

#[test]
fn a_value_cannot_be_in_two_snapshots_but_recovers_from_an_abandoned_one() {
    let mut rng = TestRng(1);
    let mut set: Set = grown(&mut rng);
    let abandoned = Run::start(&mut set);
    let mut second = ValueSnapshot::new(2, Arc::default());
    assert!(set.add_to_snapshot(&mut second).is_err());
    let sink = abandoned.sink.clone();
    drop(abandoned);
    (0..99).for_each(|_| set.mutate(&mut rng, false));
    assert_eq!(sink.saved_bytes(), 0);
    let expected = serialized(&set.clone().into_value());
    assert!(serialized(&Run::start(&mut set).finish()) == expected);
}

#[test]
fn a_truncated_value_is_an_error_wherever_it_is_cut() {
    let mut hash = Hash::default();
    hash.insert(b"field", b"value", &EncodingLimits::default());
    hash.set_expiry(b"field", Some(5));
    let (mut stream, mut rng) = (<Stream as Subject>::new(), TestRng(1));
    (0..9).for_each(|_| stream.mutate(&mut rng, true));
    let values = [
        hash.into_value(),
        stream.into_value(),
        Text::from_bytes(b"text").into_value(),
    ];
    for bytes in values.iter().map(serialized) {
        for cut in 0..=bytes.len() {
            let mut builder = ValueBuilder::default();
            builder.push(&bytes[..cut]).unwrap();
            assert_eq!(builder.finish().is_ok(), cut == bytes.len(), "cut at {cut}");
        }
    }
}
