use std::collections::BTreeMap;

use crate::rt::test_rng::{TestRng, scaled_rounds};

use super::*;
use crate::data::value::{ByteReader, DeserializeError};

type Fields = Vec<(Vec<u8>, Vec<u8>)>;

/// A stream's expected state.
#[derive(Default)]
struct Model {
    entries: Vec<(StreamId, Fields)>,
    last_id: StreamId,
    max_deleted_id: StreamId,
    entries_added: u64,
}

fn id(ms: u64, seq: u64) -> StreamId {
    StreamId { ms, seq }
}

fn to_owned_entry(entry: StreamEntry<'_>) -> (StreamId, Fields) {
    let fields = entry.fields();
    (
        entry.id,
        fields
            .map(|(name, value)| (name.to_vec(), value.to_vec()))
            .collect(),
    )
}

fn pairs(fields: &Fields) -> impl Iterator<Item = (&[u8], &[u8])> + Clone {
    fields.iter().map(|(name, value)| (&name[..], &value[..]))
}

fn serialize(stream: &Stream) -> Vec<u8> {
    let mut serialized = vec![stream.serialized_type()];
    stream.serialize(&mut serialized);
    serialized
}

fn deserialize(serialized: &[u8]) -> Result<Stream, DeserializeError> {
    let mut reader = ByteReader::new(serialized);
    let stream = read_stream(&mut reader)?;
    assert!(reader.rest().is_empty());
    Ok(stream)
}

fn read_stream(reader: &mut ByteReader<'_>) -> Result<Stream, DeserializeError> {
    match Value::deserialize(reader)? {
        Value::Stream(stream) => Ok(*stream),
        _ => Err(DeserializeError("not a stream")),
    }
}

/// Random fields: mostly common names, and sometimes unique, empty or large ones.
fn random_fields(rng: &mut TestRng) -> Fields {
    let value = |rng: &mut TestRng| match rng.below(30) {
        0 => vec![b'v'; 200],
        1 => vec![b'v'; 5000],
        _ => rng.below(100_000).to_string().into_bytes(),
    };
    let names: &[&str] = match rng.below(12) {
        0 => &[""],
        1 => &["a", "a"],
        2..5 => &["event", "jobId"],
        5 => return vec![(rng.below(1000).to_string().into(), value(rng))],
        _ => &["event", "jobId", "prev"],
    };
    names
        .iter()
        .map(|name| (name.as_bytes().to_vec(), value(rng)))
        .collect()
}

impl Model {
    fn append(&mut self, rng: &mut TestRng, streams: &mut [Stream], limits: &EncodingLimits) {
        let ms = rng.below(3) as u64;
        let id = match ms {
            0 => self.last_id.next().unwrap(),
            _ => id(self.last_id.ms + ms * ms * ms, rng.below(5) as u64),
        };
        let fields = random_fields(rng);
        for stream in streams {
            stream.append(id, pairs(&fields), limits);
        }
        self.entries.push((id, fields));
        self.last_id = id;
        self.entries_added += 1;
    }

    /// A random id, usually of an existing entry.
    fn random_id(&self, rng: &mut TestRng) -> StreamId {
        let ids = self.entries.len();
        match rng.below(8) {
            0 => id(rng.below(200) as u64, 0),
            1 => StreamId::MAX,
            _ if ids == 0 => self.last_id,
            2..5 => self.entries[rng.below(ids.min(5))].0,
            _ => self.entries[rng.below(ids)].0,
        }
    }

    fn delete(&mut self, rng: &mut TestRng, streams: &mut [Stream]) {
        let id = self.random_id(rng);
        let index = self.entries.iter().position(|(found, _)| *found == id);
        for stream in streams {
            assert_eq!(stream.contains(id), index.is_some());
            assert_eq!(stream.delete(id), index.is_some());
        }
        if let Some(index) = index {
            self.entries.remove(index);
            self.max_deleted_id = self.max_deleted_id.max(id);
        }
    }

    fn trim(&mut self, rng: &mut TestRng, streams: &mut [Stream]) {
        let len = self.entries.len();
        let (threshold, exact) = match rng.below(2) {
            0 => {
                let length = len.saturating_sub(rng.below(12));
                (TrimThreshold::MaxLen(length), len - length)
            }
            _ => {
                let id = self.random_id(rng).min(self.last_id);
                (
                    TrimThreshold::MinId(id),
                    self.entries.partition_point(|entry| entry.0 < id),
                )
            }
        };
        let is_approximate = rng.below(2) == 0;
        let limit = match is_approximate {
            true => rng.below(20),
            false => usize::MAX,
        };
        let trim = TrimOptions {
            threshold,
            is_approximate,
            limit,
            references: ReferencePolicy::Keep,
        };
        let trimmed = streams.iter_mut().map(|stream| {
            let plan = stream.plan_trim(&trim);
            let is_empty = plan.is_empty();
            let trimmed = stream.trim(plan);
            assert_eq!(is_empty, trimmed == 0);
            trimmed
        });
        let trimmed: Vec<usize> = trimmed.collect();
        assert!(trimmed.iter().all(|other| *other == trimmed[0]));
        match is_approximate {
            true => assert!(trimmed[0] <= exact.min(limit)),
            false => assert_eq!(trimmed[0], exact),
        }
        self.entries.drain(..trimmed[0]);
    }

    fn assert_matches_stream(&self, rng: &mut TestRng, stream: &Stream) {
        assert_eq!(stream.len(), self.entries.len());
        assert_eq!(stream.last_id(), self.last_id);
        assert_eq!(stream.max_deleted_id(), self.max_deleted_id);
        assert_eq!(stream.entries_added(), self.entries_added);
        assert_eq!(
            stream.first().map(to_owned_entry).as_ref(),
            self.entries.first()
        );
        assert_eq!(
            stream.last().map(to_owned_entry).as_ref(),
            self.entries.last()
        );
        let bytes: usize = stream.blocks.iter().map(Block::byte_len).sum();
        assert_eq!(stream.entry_bytes, bytes);
        assert!(stream.blocks.iter().all(|block| block.live_count > 0));
        let (from, to) = (self.random_id(rng), self.random_id(rng));
        let inside = self
            .entries
            .iter()
            .filter(|entry| (from..=to).contains(&entry.0));
        let inside: Vec<_> = inside.cloned().collect();
        assert!(
            stream
                .range(from, to)
                .map(to_owned_entry)
                .eq(inside.iter().cloned())
        );
        assert!(
            stream
                .reverse_range(from, to)
                .map(to_owned_entry)
                .eq(inside.into_iter().rev())
        );
    }
}

/// Applies the same operations to a second stream that is periodically serialized and reloaded.
#[test]
fn stream_matches_a_vector_model() {
    for seed in 0..24 {
        let mut rng = TestRng(seed);
        let limits = EncodingLimits {
            stream_node_entries_max: [0, 3, 20, 100][seed as usize % 4],
            stream_node_bytes_max: [4096, 0, 150][seed as usize % 3],
            ..EncodingLimits::default()
        };
        let (mut model, mut streams) = (Model::default(), [Stream::default(), Stream::default()]);
        for step in 0..1500 {
            match rng.below(20) {
                0..4 => model.delete(&mut rng, &mut streams),
                4 => model.trim(&mut rng, &mut streams),
                5 if step % 7 == 0 => {
                    // An id can be reused once its entry is deleted.
                    let newest = model.entries.last().map_or(StreamId::MIN, |entry| entry.0);
                    model.last_id = newest.max(id(model.last_id.ms, 0));
                    (model.max_deleted_id, model.entries_added) = (id(0, 1), 5000);
                    for stream in &mut streams {
                        stream.set_id_metadata(model.last_id, Some(id(0, 1)), Some(5000));
                    }
                }
                _ => model.append(&mut rng, &mut streams, &limits),
            }
            if step % 10 == 0 {
                model.assert_matches_stream(&mut rng, &streams[step % 20 / 10]);
            }
            if step % 100 == 0 {
                let serialized = serialize(&streams[0]);
                assert_eq!(serialized, serialize(&streams[1]), "seed {seed}");
                streams[1] = deserialize(&serialized).unwrap();
            }
        }
    }
}

/// A group's expected pending entries: consumer, delivery time and delivery count.
type PendingModel = BTreeMap<StreamId, (String, u64, u64)>;

fn pending_model(group: &ConsumerGroup) -> PendingModel {
    let pending = group.pending_from_id(StreamId::MIN);
    let to_item = |pending: PendingEntry| {
        let name = String::from_utf8_lossy(group.pending_owner_name(pending)).into_owned();
        (
            pending.id,
            (name, pending.delivered_ms, pending.delivery_count),
        )
    };
    pending.map(to_item).collect()
}

fn check_group(group: &ConsumerGroup, expected: &PendingModel) {
    assert_eq!(pending_model(group), *expected);
    assert_eq!(group.pending_count(), expected.len());
    let names: Vec<&[u8]> = group.consumers().map(|entry| &*entry.name).collect();
    assert!(names.is_sorted() && names.len() == group.consumer_count());
    for consumer in group.consumers() {
        let ids = group
            .pending_of_consumer(consumer, StreamId::MIN)
            .map(|entry| entry.id);
        let expected_entries = expected
            .iter()
            .filter(|(_, model)| model.0.as_bytes() == &*consumer.name);
        assert!(ids.eq(expected_entries.map(|(id, _)| *id)));
    }
}

/// Applies the same operations to a second group that is periodically serialized and reloaded.
#[test]
fn consumer_group_matches_a_map_model() {
    for seed in 0..8 {
        let mut rng = TestRng(seed);
        let (mut expected, mut streams) =
            (PendingModel::new(), [Stream::default(), Stream::default()]);
        for stream in &mut streams {
            stream.put_group(b"g", ConsumerGroup::new(StreamId::MIN, None));
        }
        for step in 0..5000u64 {
            let name = ["a", "b", "c", "d"][rng.below(4)];
            let id = match rng.below(3) {
                0 => id(step, 0),
                _ => id(rng.below(1 + step as usize) as u64, 0),
            };
            let existing = expected.range(id..).next().map(|(id, _)| *id);
            let id = if rng.below(2) == 0 {
                id
            } else {
                existing.unwrap_or(id)
            };
            let action = rng.below(if step % 2000 < 1000 { 40 } else { 100 });
            let count = [1, 2, u32::MAX.into(), 1 << 40][rng.below(4)];
            for stream in &mut streams {
                stream.update_group(b"g", |group| match action {
                    0..30 => group.assign(name.as_bytes(), id, step, count, step),
                    30..35 => group.redeliver(id, step, StreamRules::V2),
                    35 => drop(group.touch_consumer(name.as_bytes(), step)),
                    36 if step % 7 == 0 => drop(group.remove_consumer(name.as_bytes())),
                    _ => assert_eq!(group.acknowledge(id), expected.contains_key(&id)),
                });
            }
            match action {
                0..30 => drop(expected.insert(id, (name.into(), step, count))),
                30..35 => {
                    if let Some(model) = expected.get_mut(&id) {
                        (model.1, model.2) = (step, model.2 + 1);
                    }
                }
                35 => {}
                36 if step % 7 == 0 => expected.retain(|_, model| model.0 != name),
                _ => drop(expected.remove(&id)),
            }
            if step % 150 == 0 {
                check_group(streams[1].group(b"g").unwrap(), &expected);
                let serialized = serialize(&streams[0]);
                assert_eq!(serialized, serialize(&streams[1]), "seed {seed}");
                streams[1] = deserialize(&serialized).unwrap();
                let bytes: usize = streams[0].groups().map(|(_, one)| one.heap_bytes()).sum();
                assert!(streams[0].group_bytes >= bytes);
            }
        }
        assert!(expected.len() > 20);
        assert!(streams[0].remove_group(b"g"));
        assert_eq!(streams[0].group_bytes, 0);
    }
}

/// For comparison, Redis needs about 170 bytes per pending entry.
#[test]
fn a_pending_entry_takes_under_60_bytes() {
    let mut stream = job_event_stream(200_000);
    stream.put_group(b"g", ConsumerGroup::new(StreamId::MIN, Some(0)));
    let before = stream.heap_bytes();
    for n in 0..200_000 / 10 {
        let consumer = format!("consumer {}", n % 20);
        let delivered = stream.deliver(b"g", consumer.as_bytes(), 10, true, n, StreamRules::V2);
        assert!(delivered.is_some());
    }
    let group = stream.group(b"g").unwrap();
    assert_eq!(
        (group.pending_count(), stream.lag(group, StreamRules::V2)),
        (200_000, Some(0))
    );
    let bytes_per_entry = (stream.heap_bytes() - before) / 200_000;
    assert!((48..60).contains(&bytes_per_entry), "{bytes_per_entry}");
}

fn job_event_stream(count: u64) -> Stream {
    let mut stream = Stream::default();
    for n in 1..=count {
        let (job, prev) = (n.to_string(), ["waiting", "active"][n as usize % 2]);
        let fields = [("event", "completed"), ("jobId", &job), ("prev", prev)];
        let fields = fields.into_iter();
        stream.append(
            id(1_700_000_000_000 + 7 * n, 0),
            fields.map(|(name, value)| (name.as_bytes(), value.as_bytes())),
            &EncodingLimits::default(),
        );
    }
    stream
}

#[test]
fn field_names_are_shared_and_trimming_and_deleting_free_memory() {
    let mut stream = job_event_stream(50_000);
    let full = stream.heap_bytes();
    // An entry's three values take 9 + 5 + 7 bytes, plus 8 for lengths and other overhead.
    assert!(full / 50_000 <= 30, "{full}");
    let trim = |length, is_approximate| TrimOptions {
        threshold: TrimThreshold::MaxLen(length),
        is_approximate,
        limit: usize::MAX,
        references: ReferencePolicy::Keep,
    };
    let plan = stream.plan_trim(&trim(1050, true));
    assert_eq!(
        stream.trim(plan),
        48_900,
        "approximate trimming removes only whole blocks"
    );
    assert!(stream.heap_bytes() < full / 30);
    let plan = stream.plan_trim(&trim(1050, false));
    assert_eq!(stream.trim(plan), 50);
    let remaining: Vec<StreamId> = stream
        .range(StreamId::MIN, StreamId::MAX)
        .map(|e| e.id)
        .collect();
    for id in remaining.iter().filter(|id| id.ms % 9 != 0) {
        assert!(stream.delete(*id));
    }
    assert!(
        stream.heap_bytes() < full / 100,
        "sparse blocks are compacted"
    );
    for id in &remaining {
        stream.delete(*id);
    }
    assert!(stream.is_empty() && stream.heap_bytes() < 2048);
    assert_eq!(stream.last_id(), *remaining.last().unwrap());
}

#[test]
fn a_corrupted_serialized_stream_is_rejected_or_loads_consistently() {
    let mut rng = TestRng(1);
    let mut stream = job_event_stream(150);
    for n in 1..50 {
        assert!(stream.delete(id(1_700_000_000_000 + 21 * n, 0)));
    }
    for group in ["g", "h"] {
        stream.put_group(group.as_bytes(), ConsumerGroup::new(StreamId::MIN, Some(0)));
        for consumer in ["one", "two"] {
            stream.deliver(
                group.as_bytes(),
                consumer.as_bytes(),
                20,
                true,
                7,
                StreamRules::V2,
            );
        }
    }
    let serialized = serialize(&stream);
    let mut accepted = 0;
    for _ in 0..scaled_rounds(3000) {
        let mut forged = serialized.clone();
        for _ in 0..1 + rng.below(3) {
            let index = rng.below(forged.len());
            forged[index] = match rng.below(2) {
                0 => forged[index] ^ 1 << rng.below(8),
                _ => rng.below(256) as u8,
            };
        }
        let mut reader = ByteReader::new(&forged);
        let Ok(mut stream) = read_stream(&mut reader) else {
            continue;
        };
        accepted += 1;
        let entries = stream.range(StreamId::MIN, StreamId::MAX);
        let ids: Vec<StreamId> = entries.map(|entry| entry.id).collect();
        assert_eq!(ids.len(), stream.len());
        assert!(ids.is_sorted_by(|a, b| a < b));
        for id in ids.iter().step_by(3) {
            assert!(stream.delete(*id));
        }
        let names: Vec<Box<[u8]>> = stream.groups().map(|(name, _)| name.into()).collect();
        for name in names {
            stream.deliver(&name, b"three", 5, true, 8, StreamRules::V2);
            stream.update_group(&name, |group| {
                let model = pending_model(group);
                assert!(model.keys().step_by(2).all(|id| group.acknowledge(*id)));
                group.remove_consumer(b"one");
            });
        }
        if let Some(next) = stream.last_id().next() {
            let field = [(&b"event"[..], &b"x"[..])];
            stream.append(next, field.into_iter(), &EncodingLimits::default());
            assert_eq!(stream.last().unwrap().id, next);
        }
        deserialize(&serialize(&stream)).unwrap();
    }
    assert!(accepted > scaled_rounds(200), "{accepted}");
}
